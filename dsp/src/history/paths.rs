//! What has changed between two epochs, as paths.
//!
//! A **pass** goes through the differences of the objects, and notes for each inode which of its entries have changed. So it pairs
//! the two names of a move, whichever targets have them. It keeps the first [`INODES_MAX`] inodes, and leaves the rest to the next pass.
//!
//! # Invariants
//!
//! * Changes come in the order of their inodes' objects, and all of one inode in one page. So a listing can go on behind an object.
//! * A folder that has moved is one change, whatever is in it.
//! * A read, and the times of a folder, are no change.

use std::collections::{BTreeMap, BTreeSet};

use daos_dsr::client::{ChangeList, Compared, Container};
use daos_types::{Among, Content, Difference, ObjectId, ObjectType};
use daos_xstream::{Env, both, boxed, join_all};

use super::{Hints, Spot, is_entry, locating::Locator};
use crate::{
    FileType, Fs, FsError, Inode,
    directory::entry::Read,
    directory::entry::fetch_entry,
    format::{
        inode::{ALL, akeys_without_data},
        layout::{self, akey},
    },
};

const INODES_MAX: usize = 1 << 18;
/// Inodes of one page, and entries that are read at once.
const AT_ONCE: usize = 256;

/// What has happened to a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ChangeKind {
    /// It is new.
    Made,
    /// It has other bytes or attributes, or another file has taken its name.
    Changed,
    /// It is gone.
    Removed,
    /// It had another path. If it has changed besides, that is a change of its own.
    Moved,
}

/// A change of one path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct PathChange {
    /// The path in the second state; of what was removed, in the first.
    pub path: Vec<u8>,
    /// What has happened.
    pub kind: ChangeKind,
    /// The path in the first state, of what was moved.
    pub from: Option<Vec<u8>>,
    /// What it is.
    pub file_type: FileType,
}

/// What a pass has found about one inode.
#[derive(Default)]
struct Touched {
    /// For each of both states, its entries among those that have changed.
    entries: [Vec<Spot>; 2],
    /// Its array has new data.
    has_data: bool,
    /// It lies in the table of links, or is the root, and has changed there.
    is_changed_apart: bool,
}

/// A change whose paths are not known yet.
struct Unplaced {
    kind: ChangeKind,
    /// The entry in each of both states.
    entries: [Option<Spot>; 2],
    file_type: FileType,
}

/// A listing of changes under way.
pub struct PathChanges<E: Env> {
    states: [Locator<E>; 2],
    hints: Hints,
    /// The last inode that was given.
    after: Option<ObjectId>,
    touched: BTreeMap<ObjectId, Touched>,
    needs_pass: bool,
    inodes_max: usize,
}

impl<E: Env> Fs<Container<E>> {
    /// Lists what has changed from this state to a later one, behind the [cursor](PathChanges::cursor) `after`. Both are mounted at
    /// an epoch in which nothing changes any more.
    ///
    /// It costs what has changed, except in two cases that scan all entries. One is a changed file that has several names, or is being
    /// written in both states. The other is a folder of a transactional container, or one stored by release 0.1.0.
    pub fn changes_until(
        &self,
        later: &Self,
        after: Option<ObjectId>,
        hints: &Hints,
    ) -> Result<PathChanges<E>, FsError> {
        if self.0.options.read_at.is_none() || later.0.options.read_at.is_none() {
            return Err(FsError::Invalid("changes are listed between two mounts of the past".to_owned()));
        }
        let states = [self, later].map(|fs| Locator::new(fs.clone(), hints));
        Ok(PathChanges {
            states,
            hints: hints.clone(),
            after,
            touched: BTreeMap::new(),
            needs_pass: true,
            inodes_max: INODES_MAX,
        })
    }

    /// The path of a folder, without symbolic links and without a slash at the end; `None` if it has none.
    #[boxed]
    pub async fn path_of_folder(&self, folder: ObjectId, hints: &Hints) -> Result<Option<Vec<u8>>, FsError> {
        let locator = Locator::new(self.clone(), hints);
        if locator.lacks_folder(folder).await? {
            return Ok(None);
        }
        Ok(locator.paths_of([folder].into()).await?.remove(&folder))
    }

    /// One path for each of these files, folders and parts of folders that has one. A file costs a scan of all entries.
    #[boxed]
    pub async fn paths_of_objects(
        &self,
        objects: BTreeSet<ObjectId>,
    ) -> Result<BTreeMap<ObjectId, Vec<u8>>, FsError> {
        let locator = Locator::new(self.clone(), &Hints::default());
        let (folders, files): (BTreeSet<_>, _) =
            objects.into_iter().partition(|object| object.object_type() == daos_types::ObjectType::Document);
        let names = locator.names_of(files).await?;
        let above = names.values().filter_map(|spots| Some(spots.first()?.0));
        let mut paths = locator.paths_of(folders.into_iter().chain(above).collect()).await?;
        for (file, spots) in names {
            let path =
                spots.first().and_then(|(folder, name)| Some([&paths.get(folder)?[..], b"/", name].concat()));
            paths.extend(path.map(|path| (file, path)));
        }
        Ok(paths)
    }
}

impl<E: Env> PathChanges<E> {
    /// The same with less memory and more passes.
    #[must_use]
    pub fn keeping_at_most(self, inodes: usize) -> Self {
        Self { inodes_max: inodes.max(1), ..self }
    }

    /// Where another listing of the same epochs goes on behind all that this one has given.
    pub fn cursor(&self) -> Option<ObjectId> {
        self.after
    }

    /// The next changes, sorted by path: those of `inodes_max` inodes at most. There is at least one, or none at the end. An error
    /// ends the listing.
    #[boxed]
    pub async fn next(&mut self, inodes_max: usize) -> Result<Vec<PathChange>, FsError> {
        loop {
            if self.touched.is_empty() && self.needs_pass {
                self.pass().await?;
            }
            let inodes: Vec<_> =
                (0..inodes_max.clamp(1, AT_ONCE)).map_while(|_| self.touched.pop_first()).collect();
            let Some((last, _)) = inodes.last() else { return Ok(Vec::new()) };
            let changes = self.changes_of(&inodes).await?;
            self.after = Some(*last);
            if !changes.is_empty() {
                return Ok(changes);
            }
        }
    }

    async fn pass(&mut self) -> Result<(), FsError> {
        let shared = self.states[1].fs.0.clone();
        let [from, to] = [0, 1].map(|state| self.states[state].epoch());
        let compared = Compared { from, to, among: Among::All, value_bytes_max: 0 };
        let (mut list, mut end) = (ChangeList::new(&shared.targets, compared, Default::default()), None);
        while let page @ [_, ..] = &list.next().await?[..] {
            let mut spots = BTreeSet::new();
            for Difference { object, dkey, akey, content } in page {
                if object.object_type() == ObjectType::Array {
                    // Data goes only with a change of its entry, or after its file.
                    if matches!(content, Content::Data(_)) {
                        self.note(*object, &mut end, |touched| touched.has_data = true);
                    }
                } else if is_entry(*object, dkey) && akey != akey::ATIME {
                    spots.insert((*object, dkey.clone()));
                } else if let Some(inode) = self.inode_apart(*object, dkey) {
                    self.note(inode, &mut end, |touched| touched.is_changed_apart = true);
                }
            }
            for spots in Vec::from_iter(spots).chunks(AT_ONCE) {
                for state in [0, 1] {
                    let objects = join_all(spots.iter().map(|spot| self.object_at(state, spot))).await;
                    for (spot, object) in spots.iter().zip(objects) {
                        let Some(object) = object? else { continue };
                        self.note(object, &mut end, |touched| touched.entries[state].push(spot.clone()));
                    }
                }
            }
        }
        // The akeys of an entry may have come in two pages.
        for entries in self.touched.values_mut().flat_map(|touched| &mut touched.entries) {
            entries.sort_unstable();
            entries.dedup();
        }
        self.needs_pass = end.is_some();
        // All names are searched for at once, and not for each page.
        let unnamed = self
            .touched
            .iter()
            .filter(|(_, touched)| touched.has_data && touched.entries.iter().all(Vec::is_empty));
        self.states[1]
            .names_of(unnamed.map(|(object, _)| *object).take(AT_ONCE * AT_ONCE).collect())
            .await
            .map(drop)
    }

    /// Changes what is known of an inode, if it belongs to this pass. From `end` on they are left to the next.
    fn note(&mut self, inode: ObjectId, end: &mut Option<ObjectId>, change: impl FnOnce(&mut Touched)) {
        if Some(inode) > self.after && end.is_none_or(|end| inode < end) {
            change(self.touched.entry(inode).or_default());
            if self.touched.len() > self.inodes_max {
                *end = self.touched.pop_last().map(|(last, _)| last);
            }
        }
    }

    /// The inode that lies at a dkey which is no name.
    fn inode_apart(&self, document: ObjectId, dkey: &[u8]) -> Option<ObjectId> {
        let fs = &self.states[1].fs;
        match document == fs.0.links.id() {
            true => str::from_utf8(dkey).ok()?.parse().ok(),
            false => ((document, dkey) == (layout::superblock_object(), layout::ROOT_DKEY))
                .then(|| fs.root().object()),
        }
    }

    /// The object that an entry names in one state.
    async fn object_at(&self, state: usize, spot: &Spot) -> Result<Option<ObjectId>, FsError> {
        let (shared, epoch) = (&self.states[state].fs.0, self.states[state].epoch());
        let stored =
            fetch_entry(shared.form(), &shared.place_at(spot)?.document, epoch, &spot.1, &[akey::OBJECT])
                .await?;
        Ok(stored.get(akey::OBJECT).and_then(ObjectId::from_bytes))
    }

    async fn read(
        &self,
        state: usize,
        spot: &Spot,
        akeys: &[&'static [u8]],
    ) -> Result<Option<Read<Container<E>>>, FsError> {
        let (shared, epoch) = (&self.states[state].fs.0, self.states[state].epoch());
        shared.read(&shared.place_at(spot)?, epoch, akeys).await
    }

    async fn changes_of(&self, inodes: &[(ObjectId, Touched)]) -> Result<Vec<PathChange>, FsError> {
        let (mut unplaced, mut unnamed) = (Vec::new(), BTreeMap::new());
        let judged = join_all(inodes.iter().map(|(object, touched)| self.judge(*object, touched))).await;
        for ((object, touched), judged) in inodes.iter().zip(judged) {
            let (changes, has_other_names) = judged?;
            unplaced.extend(changes);
            unnamed.extend(has_other_names.map(|file_type| (*object, (file_type, touched))));
        }
        for (object, spots) in self.states[1].names_of(unnamed.keys().copied().collect()).await? {
            let (file_type, touched) = unnamed[&object];
            let others = spots.into_iter().filter(|spot| !touched.entries[1].contains(spot));
            unplaced.extend(others.map(|spot| Unplaced {
                kind: ChangeKind::Changed,
                entries: [None, Some(spot)],
                file_type,
            }));
        }
        let paths_in = |state: usize| {
            let documents = unplaced.iter().filter_map(|change| Some(change.entries[state].as_ref()?.0));
            self.states[state].paths_of(documents.collect())
        };
        let (before, after) = both(paths_in(0), paths_in(1)).await;
        let folders = [before?, after?];
        let mut changes = Vec::new();
        for Unplaced { kind, entries, file_type } in unplaced {
            let [from, to] = [0, 1].map(|state| {
                let (document, name) = entries[state].as_ref()?;
                Some([&folders[state].get(document)?[..], b"/", name].concat())
            });
            match (from, to) {
                (from, to) if kind == ChangeKind::Moved && from == to => {}
                (Some(from), Some(path)) => {
                    changes.push(PathChange { path, kind, from: Some(from), file_type })
                }
                (Some(path), None) | (None, Some(path)) => {
                    changes.push(PathChange { path, kind, from: None, file_type })
                }
                (None, None) => {}
            }
        }
        changes.sort_unstable();
        Ok(changes)
    }

    /// The changes at the known entries of an inode. With them its type, if it has changed and may have further names.
    async fn judge(
        &self,
        object: ObjectId,
        touched: &Touched,
    ) -> Result<(Vec<Unplaced>, Option<FileType>), FsError> {
        let is_root = object == self.states[1].fs.root().object();
        let inode_in = async |state: usize| {
            let links = (self.states[state].fs.0.links.id(), object.to_string().into_bytes());
            let apart =
                if is_root { (layout::superblock_object(), layout::ROOT_DKEY.to_vec()) } else { links };
            match touched.entries[state].first() {
                Some(spot) => self.read(state, spot, &ALL).await,
                None if touched.is_changed_apart || touched.has_data => self.read(state, &apart, &ALL).await,
                None => Ok(None),
            }
        };
        let (before, after) = both(inode_in(0), inode_in(1)).await;
        let (before, after) = (before?, after?);
        let Some(file_type) = after.as_ref().or(before.as_ref()).map(|read| read.inode.file_type) else {
            return Ok((Vec::new(), touched.has_data.then_some(FileType::File)));
        };
        let is_changed = before
            .as_ref()
            .zip(after.as_ref())
            .is_some_and(|(before, after)| touched.has_data || differs(before, after));
        let (mut changes, [old, new]) = (Vec::new(), &touched.entries);
        let mut add = |kind, from: Option<&Spot>, to: Option<&Spot>| {
            changes.push(Unplaced { kind, entries: [from.cloned(), to.cloned()], file_type });
        };
        if is_root && is_changed {
            add(ChangeKind::Changed, None, Some(&(object, Vec::new())));
        }
        let mut gone = old.iter().filter(|spot| new.binary_search(spot).is_err());
        for spot in new {
            let stays = old.binary_search(spot).is_ok();
            let from = if stays { None } else { gone.next() };
            if from.is_some() {
                add(ChangeKind::Moved, from, Some(spot));
            }
            if !stays && from.is_none() {
                let replaces = self.is_file_at(0, spot).await? && file_type != FileType::Directory;
                add(if replaces { ChangeKind::Changed } else { ChangeKind::Made }, None, Some(spot));
            } else if is_changed {
                add(ChangeKind::Changed, None, Some(spot));
            }
        }
        for spot in gone {
            if file_type == FileType::Directory || !self.is_file_at(1, spot).await? {
                add(ChangeKind::Removed, Some(spot), None);
            }
        }
        let after = after.map(|read| read.inode);
        if after.as_ref().is_some_and(|inode| inode.is_being_written()) && !new.is_empty() {
            self.hints.set(object, new.clone());
        }
        let has_other_names =
            !is_root && is_changed && after.is_some_and(|inode| inode.links() as usize > new.len());
        Ok((changes, has_other_names.then_some(file_type)))
    }

    /// Whether the name of an entry is that of anything but a folder in one state.
    async fn is_file_at(&self, state: usize, spot: &Spot) -> Result<bool, FsError> {
        let found = self.read(state, spot, akeys_without_data()).await?;
        Ok(found.is_some_and(|read| read.inode.file_type != FileType::Directory))
    }
}

/// Whether people would say that an inode has changed.
fn differs<T>(before: &Read<T>, after: &Read<T>) -> bool {
    let what = |inode: &Inode| {
        let content =
            (inode.file_type != FileType::Directory).then(|| (inode.size, inode.modification_time()));
        (inode.permissions, inode.uid, inode.gid, inode.file_flags(), inode.options, content)
    };
    what(&before.inode) != what(&after.inode)
        || (before.stored.first(), before.stored.xattrs()) != (after.stored.first(), after.stored.xattrs())
}
