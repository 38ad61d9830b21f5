//! What was removed at and below a path, in bursts, and what has to be made to undo one.
//!
//! A search follows the names of the path from the root, through folders that are there and through removed ones of the same name.
//! So it also finds what a folder has lost that was made again since.
//!
//! # Invariants
//!
//! * Paths are those of the present, or those that a removed folder would have now. Only a [`Missing::source`] is a path of the past.
//! * A folder is entered once as a removed one, and once as one that is there.

use std::collections::{BTreeMap, BTreeSet};

use daos_dsp::{
    FsError,
    history::{Hints, Removal, RemovalsCursor, is_gone},
};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{Env, both, join_all};

use crate::{Fs, Objects};

/// Removals that are less far apart belong to one burst.
const GAP_MS: u64 = 10_000;
/// Folders that are read at once.
const AT_ONCE: usize = 16;

/// A way to the removals of a container: its file system, or a mount of that.
#[expect(async_fn_in_trait, reason = "a client belongs to one thread")]
pub trait RemovalSource {
    /// A folder, be it there or removed.
    type Folder;
    /// Why a call has failed.
    type Error;

    /// The root folder.
    fn root(&self) -> Self::Folder;
    /// The object of a folder, where forged entries could lead to it twice.
    fn object_of(&self, _folder: &Self::Folder) -> Option<ObjectId> {
        None
    }
    /// The removals from a folder, or those of `only` one name.
    async fn removals(&self, folder: &Self::Folder, only: Option<&[u8]>)
    -> Result<Vec<Removal>, Self::Error>;
    /// The folders in one that is there, or `only` that of one name.
    async fn subfolders(
        &self,
        folder: &Self::Folder,
        only: Option<&[u8]>,
    ) -> Result<Vec<(Vec<u8>, Self::Folder)>, Self::Error>;
    /// A folder that was removed from `parent`, unless it is out of reach.
    async fn enter(
        &self,
        parent: &Self::Folder,
        removal: &Removal,
    ) -> Result<Option<Self::Folder>, Self::Error>;
    /// The path of a folder at an epoch, if it had one and that epoch is kept. That of the root is empty.
    async fn path_at(&self, folder: &Self::Folder, epoch: Epoch) -> Result<Option<Vec<u8>>, Self::Error>;
}

/// A folder is its object, and an epoch in which it is there.
impl<E: Env> RemovalSource for Fs<Objects<E>> {
    type Folder = (ObjectId, Epoch);
    type Error = FsError;

    fn root(&self) -> Self::Folder {
        let root = Fs::root(self);
        (root.object(), root.read_at().unwrap_or(Epoch::MAX))
    }

    fn object_of(&self, folder: &Self::Folder) -> Option<ObjectId> {
        Some(folder.0)
    }

    async fn removals(&self, folder: &Self::Folder, only: Option<&[u8]>) -> Result<Vec<Removal>, FsError> {
        let (mut all, mut next) = (Vec::new(), Some(RemovalsCursor::default()));
        while let Some(cursor) = next {
            let page;
            (page, next) = match Fs::removals(self, *folder, only, &cursor).await {
                Err(error) if is_gone(&error) => break,
                listed => listed?,
            };
            all.extend(page);
        }
        Ok(all)
    }

    async fn subfolders(
        &self,
        folder: &Self::Folder,
        only: Option<&[u8]>,
    ) -> Result<Vec<(Vec<u8>, Self::Folder)>, FsError> {
        let found = Fs::subfolders(self, folder.0, only).await?;
        Ok(found.into_iter().map(|(name, object)| (name, (object, folder.1))).collect())
    }

    async fn enter(&self, _: &Self::Folder, removal: &Removal) -> Result<Option<Self::Folder>, FsError> {
        Ok(Some((removal.object, removal.before())))
    }

    async fn path_at(&self, folder: &Self::Folder, epoch: Epoch) -> Result<Option<Vec<u8>>, FsError> {
        match async { self.at(epoch).await?.path_of_folder(folder.0, &Hints::default()).await }.await {
            Err(FsError::NotMountable(_)) => Ok(None),
            Err(error) if is_gone(&error) => Ok(None),
            path => path,
        }
    }
}

/// A folder that a search has entered.
struct Entered<F> {
    folder: F,
    path: Vec<u8>,
    /// How many names that has.
    depth: usize,
    parent: Option<usize>,
    /// The epoch of its removal.
    removed: Option<Epoch>,
}

/// A removal at or below the path of a search.
pub struct Removed {
    /// The path that it would have now.
    pub path: Vec<u8>,
    /// What it was, and when it went.
    pub removal: Removal,
    /// The folder that had it, and itself if it is one that was entered.
    from: usize,
    own: Option<usize>,
}

/// What one folder has lost in one burst, with all that was below that.
pub struct Loss<'a> {
    /// The path of the folder.
    pub folder: &'a [u8],
    /// The names that it has lost, sorted.
    pub names: Vec<&'a [u8]>,
    /// Files and folders, and the bytes of the files.
    pub count: u64,
    /// See `count`.
    pub bytes: u64,
    /// The epoch before the first of these removals.
    pub before: Epoch,
    /// The path that the folder had then.
    pub source: Option<Vec<u8>>,
}

/// A name that has to be there to undo a burst.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// Where.
    pub path: Vec<u8>,
    /// The epoch to take it from.
    pub epoch: Epoch,
    /// Its path in that epoch; `None` if that is out of reach.
    pub source: Option<Vec<u8>>,
    /// Of a folder: the epoch and the path to take its times from, since its removals have changed them.
    pub times: Option<(Epoch, Vec<u8>)>,
    /// Of anything but a folder: its object. Hard links share theirs.
    pub file: Option<ObjectId>,
}

/// The result of a search.
pub struct Removals<'s, S: RemovalSource> {
    source: &'s S,
    entered: Vec<Entered<S::Folder>>,
    /// Those that left their name free, and then those that were replaced; each oldest first.
    found: Vec<Removed>,
}

fn joined(folder: &[u8], name: &[u8]) -> Vec<u8> {
    [folder, b"/", name].concat()
}

impl<'s, S: RemovalSource> Removals<'s, S> {
    /// Finds the removals of a path without symbolic links, and those in it. It enters removed folders, and with `is_recursive` also
    /// those that are there. That costs requests for these folders and their removals, and none for other files.
    pub async fn search(source: &'s S, path: &[u8], is_recursive: bool) -> Result<Self, S::Error> {
        let names =
            Vec::from_iter(path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")));
        let root = Entered { folder: source.root(), path: Vec::new(), depth: 0, parent: None, removed: None };
        let (mut entered, mut found, mut seen, mut done) = (vec![root], Vec::new(), BTreeSet::new(), 0);
        while done < entered.len() {
            let some = done..entered.len().min(done + AT_ONCE);
            done = some.end;
            let read =
                entered[some.clone()].iter().map(async |Entered { folder, depth, removed, .. }| {
                    let only = names.get(*depth).copied();
                    let descends = removed.is_none() && (is_recursive || only.is_some());
                    let subfolders = async {
                        if descends { source.subfolders(folder, only).await } else { Ok(Vec::new()) }
                    };
                    both(source.removals(folder, only), subfolders).await
                });
            for (index, (removals, subfolders)) in some.zip(join_all(read).await) {
                let (above, depth, parent) =
                    (entered[index].path.clone(), entered[index].depth + 1, Some(index));
                for removal in removals? {
                    let (path, mut own) = (joined(&above, &removal.name), None);
                    if removal.is_folder
                        && seen.insert((removal.object, false))
                        && let Some(folder) = source.enter(&entered[index].folder, &removal).await?
                    {
                        own = Some(entered.len());
                        entered.push(Entered {
                            folder,
                            path: path.clone(),
                            depth,
                            parent,
                            removed: Some(removal.epoch),
                        });
                    }
                    found.extend((depth >= names.len()).then_some(Removed {
                        path,
                        removal,
                        from: index,
                        own,
                    }));
                }
                for (name, folder) in subfolders? {
                    if source.object_of(&folder).is_none_or(|object| seen.insert((object, true))) {
                        entered.push(Entered {
                            folder,
                            path: joined(&above, &name),
                            depth,
                            parent,
                            removed: None,
                        });
                    }
                }
            }
        }
        // A rollback can bring a removed folder back, so that it was read twice.
        fn key(removed: &Removed) -> (bool, Epoch, &[u8]) {
            (removed.removal.is_replaced, removed.removal.epoch, &removed.path)
        }
        found.sort_by(|one, other| key(one).cmp(&key(other)));
        found.dedup_by(|one, other| key(one) == key(other));
        Ok(Self { source, entered, found })
    }

    /// The bursts, newest first. Each has only removals that left their name free, or only those that did not.
    pub fn bursts(&self) -> Vec<&[Removed]> {
        let mut bursts = Vec::from_iter(self.found.chunk_by(
            |Removed { removal: one, .. }, Removed { removal: next, .. }| {
                one.is_replaced == next.is_replaced && next.epoch.0 - one.epoch.0 < GAP_MS
            },
        ));
        bursts.sort_by_key(|burst| std::cmp::Reverse(burst.last().map(|last| last.removal.epoch)));
        bursts
    }

    /// The burst that a number names: the epoch before its first removal, also as the search of a folder above has it.
    pub fn burst_at(&self, epoch: Epoch) -> Option<&[Removed]> {
        let distance = |burst: &[Removed]| match burst[burst.len() - 1].removal.epoch > epoch {
            true => burst[0].removal.before().0.saturating_sub(epoch.0),
            false => u64::MAX,
        };
        let near = self.bursts().into_iter().filter(|burst| distance(burst) < GAP_MS);
        near.min_by_key(|burst| (burst[0].removal.before().0.abs_diff(epoch.0), burst[0].removal.is_replaced))
    }

    /// A burst by the folders that have outlasted it.
    pub async fn losses<'a>(&'a self, burst: &'a [Removed]) -> Result<Vec<Loss<'a>>, S::Error> {
        let gone = BTreeSet::from_iter(burst.iter().filter_map(|removed| removed.own));
        let mut losses = BTreeMap::new();
        for Removed { removal, from, .. } in burst {
            let mut top = *from;
            while let Some(parent) = self.entered[top].parent.filter(|_| gone.contains(&top)) {
                top = parent;
            }
            let (folder, before) = (&self.entered[top].path[..], removal.before());
            let new = || Loss { folder, names: Vec::new(), count: 0, bytes: 0, before, source: None };
            let loss = losses.entry((folder, top)).or_insert_with(new);
            loss.names.extend((top == *from).then_some(&removal.name[..]));
            (loss.count, loss.bytes) = (loss.count + 1, loss.bytes.saturating_add(removal.bytes));
        }
        for ((_, top), loss) in &mut losses {
            loss.names.sort_unstable();
            loss.names.dedup();
            loss.source = self.source.path_at(&self.entered[*top].folder, loss.before).await?;
        }
        Ok(losses.into_values().collect())
    }

    /// What undoes a burst, each folder before what is in it, and each from just before its last removal. Removed folders above are
    /// included; `with_present`, also those that are there.
    pub async fn missing(&self, burst: &[Removed], with_present: bool) -> Result<Vec<Missing>, S::Error> {
        let mut folders: BTreeMap<usize, Epoch> = BTreeMap::new();
        for removed in burst.iter().rev() {
            let mut next = removed.own.or(Some(removed.from));
            while let Some(index) = next.filter(|index| !folders.contains_key(index)) {
                folders
                    .insert(index, Epoch(self.entered[index].removed.unwrap_or(removed.removal.epoch).0 - 1));
                next = self.entered[index].parent;
            }
        }
        folders.retain(|index, _| with_present || self.entered[*index].removed.is_some());
        let last_of_names = BTreeMap::from_iter(
            burst.iter().map(|one| ((one.from, &one.removal.name), one.removal.before())),
        );
        let mut untouched: BTreeMap<usize, Epoch> = BTreeMap::new();
        for ((from, _), before) in
            last_of_names.into_iter().filter(|((from, _), _)| folders.contains_key(from))
        {
            untouched.entry(from).and_modify(|first| *first = before.min(*first)).or_insert(before);
        }
        let (files, mut paths) = (burst.iter().filter(|removed| removed.own.is_none()), BTreeMap::new());
        let wanted = files.clone().map(|removed| (removed.from, removed.removal.before()));
        let wanted =
            Vec::from_iter(BTreeSet::from_iter(wanted.chain(folders.clone()).chain(untouched.clone())));
        for some in wanted.chunks(AT_ONCE) {
            let found = join_all(
                some.iter().map(|(index, epoch)| self.source.path_at(&self.entered[*index].folder, *epoch)),
            );
            for (key, path) in some.iter().zip(found.await) {
                paths.insert(*key, path?);
            }
        }
        // Of those that had one path, the last one counts.
        let mut all = BTreeMap::new();
        for (index, epoch) in folders {
            let (Entered { path, removed, .. }, source) =
                (&self.entered[index], paths[&(index, epoch)].clone());
            let times =
                untouched.get(&index).and_then(|first| Some((*first, paths[&(index, *first)].clone()?)));
            all.insert(
                (path, removed.unwrap_or(Epoch::MAX)),
                Missing { path: path.clone(), epoch, source, times, file: None },
            );
        }
        for Removed { path, removal, from, .. } in files {
            let (epoch, file) = (removal.before(), (!removal.is_folder).then_some(removal.object));
            let source = paths[&(*from, epoch)].as_ref().map(|folder| joined(folder, &removal.name));
            all.insert(
                (path, removal.epoch),
                Missing { path: path.clone(), epoch, source, times: None, file },
            );
        }
        let last = BTreeMap::from_iter(all.into_iter().map(|((path, _), missing)| (path, missing)));
        // A file may have changed between the removals of its names.
        let mut newest = BTreeMap::new();
        for Missing { file, epoch, source, .. } in last.values().filter(|missing| missing.source.is_some()) {
            let known = newest.entry(*file).or_insert((*epoch, source.clone()));
            if *epoch > known.0 {
                *known = (*epoch, source.clone());
            }
        }
        let renewed =
            |missing: Missing| match newest.get(&missing.file).filter(|_| missing.file.is_some()).cloned() {
                Some((epoch, source)) => Missing { epoch, source, ..missing },
                None => missing,
            };
        Ok(last.into_values().map(renewed).collect())
    }
}
