//! Makes removed names again, each from its own moment.
//!
//! # Invariants
//!
//! * Nothing is replaced. So a second run makes only what the first has left.
//! * It ends as the first would have: a folder that has only these names gets its times back, and hard links are kept.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map},
    rc::Rc,
};

use daos_dsp::{Fs, FsError, Inode, NewEntry};
use daos_dsr::client::Anchor;
use daos_types::{Epoch, ObjectId};
use daos_xstream::{Env, boxed};

use super::{DROPPED, Folder, Place, Step, Walk, find, original_of};
use crate::{
    Container, DaosError, Objects,
    copy::{
        CopyError, Progress,
        between::{PAGE_NAMES, shown, split},
        container, import,
    },
    history::Missing,
};

/// Folders of the past that are kept open.
const SOURCES_MAX: usize = 4096;

/// Names that are to be there again, in a timed container.
pub struct Undelete<E: Env> {
    container: Container<E>,
    present: Fs<Objects<E>>,
    missing: Vec<Missing>,
    paths: BTreeSet<Vec<u8>>,
}

/// The folders that one pass has found.
struct Folders<E: Env> {
    /// By path; `None` for one that is only planned.
    present: BTreeMap<Vec<u8>, Option<Folder<E>>>,
    states: BTreeMap<Epoch, Fs<Objects<E>>>,
    past: BTreeMap<(Epoch, Vec<u8>), Folder<E>>,
}

impl<E: Env> Undelete<E> {
    /// Prepares to make those of these names that are not there. Each folder comes before what is in it. Nothing is changed yet.
    #[boxed]
    pub async fn new(container: &Container<E>, missing: Vec<Missing>) -> Result<Self, DaosError> {
        let writes = container.handle().capabilities().permits(crate::Capabilities::WRITE);
        let present = if writes { container.mount().await? } else { container.mount_newest().await? };
        let paths = missing.iter().map(|missing| missing.path.clone()).collect();
        Ok(Self { container: container.clone(), present, missing, paths })
    }

    /// Tells `planner` of each path that a [run](Self::run) would make.
    pub async fn plan(&self, planner: impl FnMut(&[u8], Step) + 'static) -> Result<(), CopyError> {
        let walk = Walk::new(&self.container, &self.present, Some(Box::new(planner)), |_| {});
        let walked = self.pass(&walk).await;
        walk.job.finish(walked).await.map(drop)
    }

    /// Makes them, in a container that is open for writing. `report` is called after every file.
    pub async fn run(&self, report: impl FnMut(&Progress) + 'static) -> Result<Progress, CopyError> {
        let walk = Walk::new(&self.container, &self.present, None, report);
        let walked = self.pass(&walk).await;
        walk.end(walked, b"/").await
    }

    #[boxed]
    async fn pass(&self, walk: &Rc<Walk<E>>) -> Result<(), CopyError> {
        let mut names: BTreeMap<ObjectId, u64> = BTreeMap::new();
        self.missing
            .iter()
            .filter_map(|missing| missing.file)
            .for_each(|file| *names.entry(file).or_default() += 1);
        let mut folders =
            Folders { present: BTreeMap::new(), states: BTreeMap::new(), past: BTreeMap::new() };
        for missing in self.missing.iter().filter(|_| walk.planner.is_none()) {
            if let Some(file) = missing.file.filter(|file| names[file] > 1)
                && let Ok(Some(place)) = self.earlier_copy(&mut folders, missing).await
            {
                let turn = walk.job.stored_copies.turn(file.to_parts().into(), names[&file]).await;
                turn.iter().for_each(|turn| turn.note(place.clone()));
            }
        }
        for missing in self.missing.iter().take_while(|_| !walk.job.has_failed()) {
            let names = missing.file.map_or(1, |file| names[&file]);
            let started = self.start(walk, &mut folders, missing, names).await;
            walk.unless_dropped(
                &missing.path,
                started.map_err(|error| container(shown(&missing.path), error)),
            )?;
        }
        Ok(())
    }

    /// The folder and name of a file, if an earlier run has made it.
    async fn earlier_copy(
        &self,
        folders: &mut Folders<E>,
        missing: &Missing,
    ) -> Result<Option<(Folder<E>, Vec<u8>)>, FsError> {
        let (above, name) = split(&missing.path);
        let (Some(parent), Some(source)) = (folders.present_at(&self.present, above).await?, &missing.source)
        else {
            return Ok(None);
        };
        let (now, (from, old_name)) = (parent.stat(name).await?, split(source));
        let old = folders.past_at(&self.present, missing.epoch, from).await?.stat(old_name).await?;
        let content = |inode: &Inode| (inode.file_type, inode.size, inode.modification_time());
        Ok((content(&old) == content(&now)).then(|| (parent, name.to_vec())))
    }

    /// Whether a folder holds no name but those that are to be made in it.
    async fn has_only_ours(&self, folder: &Folder<E>, path: &[u8]) -> Result<bool, FsError> {
        let mut anchor = Some(Anchor::default());
        while let Some(from) = anchor {
            let page = folder.list(&from, PAGE_NAMES).await?;
            if !page.items.iter().all(|name| self.paths.contains(&[path, b"/", name].concat())) {
                return Ok(false);
            }
            anchor = page.next;
        }
        Ok(true)
    }

    /// Makes a folder, or begins to make a file that has so many `names`.
    async fn start(
        &self,
        walk: &Rc<Walk<E>>,
        folders: &mut Folders<E>,
        missing: &Missing,
        names: u64,
    ) -> Result<(), FsError> {
        let (path, (above, name)) = (missing.path.clone(), split(&missing.path));
        let leave = |why: &str| walk.left.borrow_mut().push((path.clone(), why.to_owned()));
        let parent = match folders.present_at(&self.present, above).await {
            Err(FsError::NotFound(_) | FsError::NotADirectory(_)) => {
                leave("its folder is not there");
                return Ok(());
            }
            parent => parent?,
        };
        let is_there = async |parent: Option<&Folder<E>>, name: &[u8]| match parent {
            Some(parent) => match parent.peek(name).await {
                Err(FsError::NotFound(_)) => Ok(false),
                found => found.map(|_| true),
            },
            None => Ok(false),
        };
        let Some(source) = &missing.source else {
            if !is_there(parent.as_ref(), name).await? {
                leave(DROPPED);
            }
            return Ok(());
        };
        let Some(file) = missing.file else {
            if is_there(parent.as_ref(), name).await? {
                if walk.planner.is_none()
                    && let Ok(Some(now)) = folders.present_at(&self.present, &path).await
                    && self.has_only_ours(&now, &path).await?
                {
                    let times = import::times_of(&folders.original(&self.present, missing, source).await?);
                    walk.job.state.borrow_mut().made.push((shown(&path).to_owned(), now, times));
                }
                return Ok(());
            }
            let mut made = None;
            if let (true, Some(parent)) = (walk.takes(&path, Step::Make), parent) {
                let original = folders.original(&self.present, missing, source).await?;
                let (folder, is_new) =
                    import::make_directory(&walk.job, (&parent, name), &original, shown(&path)).await?;
                if !is_new {
                    // Another restore is under way, and may end first.
                    let times = import::times_of(&original);
                    walk.job.state.borrow_mut().made.push((shown(&path).to_owned(), folder.clone(), times));
                }
                made = Some(folder);
                walk.job.done(|progress| progress.directories += u64::from(is_new));
            }
            folders.present.insert(path, made);
            return Ok(());
        };
        let (from, old_name) = split(source);
        let from = if walk.planner.is_none() {
            Some(folders.past_at(&self.present, missing.epoch, from).await?)
        } else {
            None
        };
        let (task, name, old_name) = (walk.clone(), name.to_vec(), old_name.to_vec());
        let make = async move {
            let (walk, failed) = (&task, |error| container(shown(&path), error));
            let make = async {
                let turn = walk.job.stored_copies.turn(file.to_parts().into(), names).await;
                let is_missing = !is_there(parent.as_ref(), &name).await.map_err(failed)?;
                let (true, Some(parent), Some(from)) =
                    (is_missing && walk.takes(&path, Step::Make), &parent, &from)
                else {
                    return Ok(());
                };
                let Some(old) = find(Some(from), &old_name).await.map_err(failed)? else {
                    return Err(failed(FsError::NotFound("it was not where history says".to_owned())));
                };
                if let Some((folder, first)) = turn.as_ref().and_then(|turn| turn.place()) {
                    parent.link(&name, (&folder, &first)).await.map_err(failed)?;
                    walk.job.count_further_name(old.original.kind);
                } else if walk.put(&old, (parent, &name), Place::Kept, shown(&path)).await? {
                    walk.count(&old);
                    turn.iter().for_each(|turn| turn.note((parent.clone(), name.clone())));
                }
                Ok(())
            };
            match make.await {
                // Somebody else was faster.
                Err(CopyError::Container { error: FsError::Exists(_), .. }) => Ok(()),
                made => walk.unless_dropped(&path, made),
            }
        };
        walk.job.start(make).await;
        Ok(())
    }
}

impl<E: Env> Folders<E> {
    /// The folder at a path. No symbolic link is followed: it would lead the restore elsewhere.
    async fn present_at(&mut self, fs: &Fs<Objects<E>>, path: &[u8]) -> Result<Option<Folder<E>>, FsError> {
        let path = path.strip_suffix(b"/").unwrap_or(path);
        if let Some(known) = self.present.get(path) {
            return Ok(known.clone());
        }
        let mut folder = fs.root();
        for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            folder = folder.open_directory(name).await?;
        }
        Ok(self.present.entry(path.to_vec()).or_insert(Some(folder)).clone())
    }

    /// What a missing folder is to be like.
    async fn original(
        &mut self,
        fs: &Fs<Objects<E>>,
        missing: &Missing,
        source: &[u8],
    ) -> Result<NewEntry, FsError> {
        let old = self.past_at(fs, missing.epoch, source).await?;
        let mut original = original_of(&old.own_inode().await?, old.extended_attributes().await?);
        if let Some((epoch, path)) = &missing.times {
            let untouched =
                original_of(&self.past_at(fs, *epoch, path).await?.own_inode().await?, Default::default());
            (original.accessed, original.modified) = (untouched.accessed, untouched.modified);
        }
        Ok(original)
    }

    async fn past_at(
        &mut self,
        fs: &Fs<Objects<E>>,
        epoch: Epoch,
        path: &[u8],
    ) -> Result<Folder<E>, FsError> {
        if self.past.len() >= SOURCES_MAX {
            (self.past, self.states) = Default::default();
        }
        let state = match self.states.entry(epoch) {
            btree_map::Entry::Occupied(known) => known.into_mut(),
            btree_map::Entry::Vacant(free) => free.insert(fs.at(epoch).await?),
        };
        Ok(match self.past.entry((epoch, path.to_vec())) {
            btree_map::Entry::Occupied(known) => known.get().clone(),
            btree_map::Entry::Vacant(free) => {
                free.insert(state.open_directory([b"/", path].concat()).await?).clone()
            }
        })
    }
}
