//! Brings a file or tree of the past back, within one container.
//!
//! # Invariants
//!
//! * A file gets its name only when it is whole. It is a new file, because the data of a removed one may still be being freed.
//! * What is as it was is left alone, so a second run does only what the first has left. So is what the past does not have.
//! * A file whose data history has dropped is left out, and named at the end.

mod undelete;

use std::{cell::RefCell, path::Path, rc::Rc};

use daos_dsp::{
    Changes, Directory, File, FileType, Fs, FsError, Inode, Kind, NewEntry, Presence, Visited,
    history::is_gone,
};
use daos_dsr::client::Anchor;
use daos_types::{Epoch, ObjectId};
use daos_xstream::{Env, IoBuffer, both, boxed, join_all};

use super::{
    CopyError, CopyOptions, Progress, Trust,
    between::{PAGE_NAMES, copy_chunks, shown, split},
    commit, container, import,
    job::Job,
    originals,
};
use crate::{Container, DaosError, Objects};
pub use undelete::Undelete;

type Folder<E> = Directory<Objects<E>>;

/// Why a file of the past is not restored.
pub const DROPPED: &str = "history no longer has its data";

/// What a restore does at one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing is there, and it is made.
    Make,
    /// Something else is there, and is replaced. A folder only gets its attributes back.
    Replace,
}

/// A file or tree of the past, and the place where it shall be.
pub struct Restore<E: Env> {
    container: Container<E>,
    past: Fs<Objects<E>>,
    present: Fs<Objects<E>>,
    from: Vec<u8>,
    to: Vec<u8>,
}

/// Hears of each step, in place of carrying it out.
type Planner = Box<dyn FnMut(&[u8], Step)>;

/// One pass through the tree.
struct Walk<E: Env> {
    job: Rc<Job<E, Objects<E>>>,
    planner: Option<RefCell<Planner>>,
    /// Folders whose entries are still to be done.
    found: RefCell<Vec<Level<E>>>,
    visited: Visited,
    /// Paths that were left out, each with the reason.
    left: RefCell<Vec<(Vec<u8>, String)>>,
}

/// A folder of the past, its counterpart unless that is only planned, and the path of that.
type Level<E> = (Folder<E>, Option<Folder<E>>, Vec<u8>);

/// How things stand at the name of a file that is made.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// Nothing was seen there. What has come since is replaced.
    Free,
    /// Something is there, and is replaced in one step.
    Taken,
    /// Nothing was seen there. What has come since stays, and the call fails.
    Kept,
}

/// An entry of either time.
struct Found<E: Env> {
    inode: Inode,
    first: Vec<u8>,
    /// A file that has more than `first`.
    file: Option<File<Objects<E>>>,
    /// What a copy of it is like.
    original: NewEntry,
}

impl<E: Env> Restore<E> {
    /// Prepares to restore the path `from` as it was at `epoch`, at the same path or at `to`. A file goes into a folder that `to`
    /// names. Nothing is changed yet. A snapshot of the epoch makes sure that history does not end meanwhile.
    #[boxed]
    pub async fn new(
        container: &Container<E>,
        epoch: Epoch,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Self, DaosError> {
        let past = container.mount_at(container.settle(Some(epoch)).await?).await?;
        let writes = container.handle().capabilities().permits(crate::Capabilities::WRITE);
        let present = if writes { container.mount().await? } else { container.mount_newest().await? };
        let is_folder = past.lstat(from).await?.file_type == FileType::Directory;
        let to = match to {
            Some(to) if !is_folder && (to.ends_with(b"/") || present.open_directory(to).await.is_ok()) => {
                [to, b"/", split(from).1].concat()
            }
            to => to.unwrap_or(from).to_vec(),
        };
        Ok(Self { container: container.clone(), past, present, from: tidy(from), to: tidy(&to) })
    }

    /// The path at which it will be.
    pub fn path(&self) -> &[u8] {
        &self.to
    }

    /// Tells `planner` of each path that a [run](Self::run) would change. Fails where a folder is in the place of a file.
    pub async fn plan(&self, planner: impl FnMut(&[u8], Step) + 'static) -> Result<(), CopyError> {
        let walk = Walk::new(&self.container, &self.present, Some(Box::new(planner)), |_| {});
        let walked = self.start(&walk).await;
        walk.job.finish(walked).await.map(drop)
    }

    /// Restores it, in a container that is open for writing. `report` is called after every file. In a transactional container it
    /// is one commit, and a failure commits nothing.
    pub async fn run(&self, report: impl FnMut(&Progress) + 'static) -> Result<Progress, CopyError> {
        let walk = Walk::new(&self.container, &self.present, None, report);
        let walked = self.start(&walk).await;
        if self.present.is_timed() {
            return walk.end(walked, &self.to).await;
        }
        // A file that could not be read has taken the place of the present one.
        walk.job.finish(walked).await?;
        commit(&walk.job, Ok(()), shown(&self.to)).await
    }

    #[boxed]
    async fn start(&self, walk: &Rc<Walk<E>>) -> Result<(), CopyError> {
        let failed = |error| container(shown(&self.to), error);
        let ((from_parent, from_name), (to_parent, name)) = (split(&self.from), split(&self.to));
        let old = self.past.lstat(&self.from).await.map_err(failed)?;
        let parent = self.folder_at(walk, to_parent).await.map_err(failed)?;
        if old.file_type == FileType::Directory {
            let old = self.past.open_directory(&self.from).await.map_err(failed)?;
            old.visit(&walk.visited).await.map_err(failed)?;
            let new = match self.present.open_directory(&self.to).await {
                Ok(new) if matches!(name, b"" | b"." | b"..") => {
                    walk.adjust(&old, new, &self.to).await.map(Some)
                }
                _ => walk.folder(&old, parent.as_ref(), name, &self.to).await,
            };
            walk.found.borrow_mut().push((old, new.map_err(failed)?, self.to.clone()));
            return walk.trees().await;
        }
        let old = self.past.open_directory(from_parent).await.map_err(failed)?;
        walk.entry((&old, from_name), (parent.as_ref(), name), self.to.clone()).await
    }

    /// The folder at a path. Where that is the path of the past, missing ones are made as they were.
    async fn folder_at(&self, walk: &Walk<E>, path: &[u8]) -> Result<Option<Folder<E>>, FsError> {
        match self.present.open_directory(path).await {
            Err(FsError::NotFound(_)) if self.from == self.to => {
                let (above, name) = split(path);
                let parent = Box::pin(self.folder_at(walk, above)).await?;
                walk.folder(&self.past.open_directory(path).await?, parent.as_ref(), name, &tidy(path)).await
            }
            opened => opened.map(Some),
        }
    }
}

/// A path without doubled slashes, and without one at the end.
fn tidy(path: &[u8]) -> Vec<u8> {
    let names = Vec::from_iter(path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()));
    [b"/", &names.join(&b'/')[..]].concat()
}

fn original_of(inode: &Inode, xattrs: daos_dsp::ExtendedAttributes) -> NewEntry {
    let mut original = originals::of_inode(inode, xattrs);
    original.device = inode.device();
    original
}

/// Whether two entries have the same attributes, times apart.
fn is_alike(one: &NewEntry, other: &NewEntry) -> bool {
    let what = |entry: &NewEntry| {
        let attributes = &entry.attributes;
        (
            entry.kind,
            attributes.permissions,
            attributes.uid,
            attributes.gid,
            attributes.options,
            entry.device,
            entry.file_flags,
        )
    };
    what(one) == what(other) && (&one.target, &one.xattrs) == (&other.target, &other.xattrs)
}

async fn find<E: Env>(folder: Option<&Folder<E>>, name: &[u8]) -> Result<Option<Found<E>>, FsError> {
    let Some(folder) = folder else { return Ok(None) };
    match folder.open_and_read_all(name).await {
        Ok((inode, first, file, xattrs)) => {
            Ok(Some(Found { original: original_of(&inode, xattrs), inode, first, file }))
        }
        Err(FsError::NotFound(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

impl<E: Env> Walk<E> {
    fn new(
        container: &Container<E>,
        present: &Fs<Objects<E>>,
        planner: Option<Planner>,
        report: impl FnMut(&Progress) + 'static,
    ) -> Rc<Self> {
        // Each file keeps its owner and its container, so its privileges mean what they meant.
        let job =
            Job::new(container.env(), present, (CopyOptions::default(), Trust::Trusted), Box::new(report));
        let (found, visited, left) = Default::default();
        Rc::new(Self { job, planner: planner.map(RefCell::new), found, visited, left })
    }

    /// Ends a run in a timed container.
    async fn end(&self, walked: Result<(), CopyError>, path: &[u8]) -> Result<Progress, CopyError> {
        let (done, mut left) = (commit(&self.job, walked, shown(path)).await?, self.left.take());
        left.sort_unstable();
        if left.is_empty() { Ok(done) } else { Err(CopyError::Partial { done, left }) }
    }

    /// Leaves a path out if it has failed because history has dropped its data.
    fn unless_dropped(&self, path: &[u8], outcome: Result<(), CopyError>) -> Result<(), CopyError> {
        match outcome {
            Err(CopyError::Container { error, .. }) if is_gone(&error) && self.job.fs.is_timed() => {
                self.left.borrow_mut().push((path.to_vec(), DROPPED.to_owned()));
                Ok(())
            }
            outcome => outcome,
        }
    }

    fn count(&self, old: &Found<E>) {
        self.job.done(|progress| match old.original.kind {
            Kind::Symlink => progress.links += 1,
            _ => (progress.files, progress.bytes) = (progress.files + 1, progress.bytes + old.inode.size),
        });
    }

    /// Whether a step is to be carried out now.
    fn takes(&self, path: &[u8], step: Step) -> bool {
        self.planner.as_ref().map(|planner| planner.borrow_mut()(path, step)).is_none()
    }

    async fn trees(self: &Rc<Self>) -> Result<(), CopyError> {
        let job = &self.job;
        while !job.has_failed() {
            let next = self.found.borrow_mut().pop();
            let Some((old, new, path)) = next else {
                // Names under way may still turn out to be folders.
                drop(join_all((0..job.options.files_in_flight).map(|_| job.files.acquire())).await);
                match self.found.borrow().is_empty() {
                    true => break,
                    false => continue,
                }
            };
            let mut anchor = Some(Anchor::default());
            while let Some(start) = anchor.take().filter(|_| !job.has_failed()) {
                let page = match old.list(&start, PAGE_NAMES).await {
                    Ok(page) => page,
                    Err(error) => {
                        job.note(Err(container(shown(&path), error)));
                        break;
                    }
                };
                for name in page.items {
                    let (walk, old, new, path) =
                        (self.clone(), old.clone(), new.clone(), tidy(&[&path[..], b"/", &name].concat()));
                    job.start(async move { walk.entry((&old, &name), (new.as_ref(), &name), path).await })
                        .await;
                }
                anchor = page.next;
            }
        }
        Ok(())
    }

    /// Gives a folder of the past its counterpart.
    async fn folder(
        &self,
        old: &Folder<E>,
        parent: Option<&Folder<E>>,
        name: &[u8],
        path: &[u8],
    ) -> Result<Option<Folder<E>>, FsError> {
        let now = find(parent, name).await?;
        if let (Some(parent), Some(now)) =
            (parent, now.as_ref().filter(|now| now.inode.file_type == FileType::Directory))
        {
            return self.adjust(old, parent.child(name, &now.inode)?, path).await.map(Some);
        }
        let step = if now.is_some() { Step::Replace } else { Step::Make };
        let (true, Some(parent)) = (self.takes(path, step), parent) else { return Ok(None) };
        if now.is_some() {
            parent.unlink(name).await?;
        }
        let original = original_of(&old.own_inode().await?, old.extended_attributes().await?);
        let (made, _) = import::make_directory(&self.job, (parent, name), &original, shown(path)).await?;
        self.job.done(|progress| progress.directories += 1);
        Ok(Some(made))
    }

    /// Gives a folder that is there the attributes of the past, and its times at the end.
    async fn adjust(&self, old: &Folder<E>, new: Folder<E>, path: &[u8]) -> Result<Folder<E>, FsError> {
        let read = async |folder: &Folder<E>| {
            Ok::<_, FsError>(original_of(&folder.own_inode().await?, folder.extended_attributes().await?))
        };
        let (then, now) = both(read(old), read(&new)).await;
        let (then, now) = (then?, now?);
        if !is_alike(&then, &now) && self.takes(path, Step::Replace) {
            let (mut changes, attributes) = (Changes::default(), then.attributes);
            (changes.permissions, changes.uid, changes.gid) =
                (Some(attributes.permissions), Some(attributes.uid), Some(attributes.gid));
            (changes.options, changes.file_flags) = (Some(attributes.options), Some(then.file_flags));
            let names =
                then.xattrs.keys().chain(now.xattrs.keys().filter(|name| !then.xattrs.contains_key(*name)));
            changes.xattrs =
                names.map(|name| (name.clone(), then.xattrs.get(name).cloned(), Presence::Any)).collect();
            new.apply_own(&changes).await?;
            self.job.done(|progress| progress.directories += 1);
        }
        if self.planner.is_none() {
            self.job.state.borrow_mut().made.push((
                shown(path).to_owned(),
                new.clone(),
                import::times_of(&then),
            ));
        }
        Ok(new)
    }

    async fn entry(
        self: &Rc<Self>,
        (folder, old_name): (&Folder<E>, &[u8]),
        (parent, name): (Option<&Folder<E>>, &[u8]),
        path: Vec<u8>,
    ) -> Result<(), CopyError> {
        let (job, failed) = (&self.job, |error| container(shown(&path), error));
        let Some(old) = find(Some(folder), old_name).await.map_err(failed)? else { return Ok(()) };
        if old.inode.file_type == FileType::Directory {
            let inner = folder.child(old_name, &old.inode).map_err(failed)?;
            inner.visit(&self.visited).await.map_err(failed)?;
            let new = self.folder(&inner, parent, name, &path).await.map_err(failed)?;
            self.found.borrow_mut().push((inner, new, path));
            return Ok(());
        }
        let links = if self.planner.is_none() { old.inode.links() } else { 1 };
        let turn = job.stored_copies.turn(old.inode.object.to_parts().into(), links.into()).await;
        let now = find(parent, name).await.map_err(failed)?;
        if now.as_ref().is_some_and(|now| now.inode.file_type == FileType::Directory) {
            let what =
                "a folder is there now, and is never replaced; move it away, or restore to another path";
            return Err(failed(FsError::Invalid(what.to_owned())));
        }
        if let (Some(parent), Some((first_folder, first))) =
            (parent, turn.as_ref().and_then(originals::Turn::place))
        {
            let object: ObjectId = first_folder.peek(&first).await.map_err(failed)?.object;
            let is_linked = now.as_ref().is_some_and(|now| now.inode.object == object);
            if is_linked
                || import::link_to_copy(job, turn.as_ref(), (parent, name), old.original.kind)
                    .await
                    .map_err(failed)?
            {
                return Ok(());
            }
        }
        let step = match &now {
            Some(now) => match self.is_same(&old, now).await {
                Err(error) if is_gone(&error) => Some(Step::Replace),
                is_same => (!is_same.map_err(failed)?).then_some(Step::Replace),
            },
            None => Some(Step::Make),
        };
        let (takes, Some(parent)) = (step.is_some_and(|step| self.takes(&path, step)), parent) else {
            return Ok(());
        };
        if takes {
            let place = if now.is_some() { Place::Taken } else { Place::Free };
            match self.put(&old, (parent, name), place, shown(&path)).await {
                Ok(true) => self.count(&old),
                Ok(false) => {}
                Err(error) => return self.unless_dropped(&path, Err(error)),
            }
        }
        turn.iter().for_each(|turn| turn.note((parent.clone(), name.to_vec())));
        Ok(())
    }

    /// Whether two entries have the same attributes and bytes.
    async fn is_same(&self, old: &Found<E>, now: &Found<E>) -> Result<bool, FsError> {
        // Zeros at the end of a first block may be left out.
        let first = |found: &Found<E>| {
            found.first[..found.first.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)].to_vec()
        };
        let what = |found: &Found<E>| (found.inode.size, found.original.modified, first(found));
        if !is_alike(&old.original, &now.original) || what(old) != what(now) {
            return Ok(false);
        }
        let identity = |inode: &Inode| (inode.object, inode.change_time());
        let is_closed = !old.inode.is_being_written() && !now.inode.is_being_written();
        let (Some(one), Some(other)) = (&old.file, &now.file) else {
            return Ok(old.file.is_none() == now.file.is_none());
        };
        let (mut at, size, chunk_bytes) = (0, old.inode.size, self.job.options.chunk_bytes as u64);
        while !(is_closed && identity(&old.inode) == identity(&now.inode)) {
            let (ours, theirs) =
                both(originals::stored_data(one, at..size), originals::stored_data(other, at..size)).await;
            let Some(data) = [ours?, theirs?].into_iter().flatten().min_by_key(|data| data.start) else {
                break;
            };
            for start in data.clone().step_by(chunk_bytes as usize) {
                let _permit = self.job.chunks.acquire().await;
                let room = || IoBuffer::zeroed(chunk_bytes.min(data.end - start) as usize);
                let ((ours, read), (theirs, also_read)) =
                    both(one.read(start, room()), other.read(start, room())).await;
                if read? != also_read? || ours.as_slice() != theirs.as_slice() {
                    return Ok(false);
                }
            }
            at = data.end;
        }
        Ok(true)
    }

    /// Makes a copy of what is no folder. Returns whether that is whole.
    async fn put(
        &self,
        old: &Found<E>,
        (parent, name): (&Folder<E>, &[u8]),
        place: Place,
        path: &Path,
    ) -> Result<bool, CopyError> {
        let (job, failed) = (&self.job, |error| container(path, error));
        let (original, size, is_timed) = (&old.original, old.inode.size, job.fs.is_timed());
        let fill = async |made: &File<Objects<E>>| match &old.file {
            Some(source) => copy_chunks(job, source, made, path.as_os_str().as_encoded_bytes(), size).await,
            None => Ok(true),
        };
        let unnamed = match old.file.as_ref().filter(|_| is_timed) {
            Some(_) => {
                let (made, _) = parent.create_unnamed(original).await.map_err(failed)?;
                let mut length = Changes::default();
                length.size = Some(size);
                made.apply(&length).await.map_err(failed)?;
                made.write_at(0, &old.first).await.map_err(failed)?;
                if !fill(&made).await? {
                    return Ok(false);
                }
                made.sync().await.map_err(failed)?;
                made.apply(&import::times_of(original)).await.map_err(failed)?;
                Some(made)
            }
            None => None,
        };
        // The name is always the same, so the next run removes what a killed one has left.
        let beside = (place == Place::Taken && is_timed)
            .then(|| import::name_beside(name, xxhash_rust::xxh3::xxh3_64(name)));
        let first_name = beside.as_deref().unwrap_or(name);
        let make = async || match (&unnamed, original.kind) {
            (Some(made), _) => made.link(parent, first_name).await.map(|()| None),
            (None, Kind::File) => {
                parent.create_from(first_name, original, (&old.first, size), false).await.map(Some)
            }
            (None, _) => parent.make(first_name, original).await.map(|_| None),
        };
        let named = match place {
            Place::Kept => make().await,
            Place::Free | Place::Taken => import::replace(parent, first_name, make).await,
        };
        let named = named.map_err(failed)?;
        if let Some(made) = &named
            && !fill(made).await?
        {
            return Ok(false);
        }
        if let Some(made) = named.or(unnamed) {
            made.close().await.map_err(failed)?;
        }
        let Some(beside) = beside else { return Ok(true) };
        match job.fs.rename_between((parent, &beside), (parent, name), "/", true).await {
            // Another restore has taken the name.
            Err(FsError::NotFound(_)) if parent.peek(name).await.is_ok() => Ok(true),
            moved => moved.map(|()| true).map_err(failed),
        }
    }
}
