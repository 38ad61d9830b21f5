//! From two states of a tree to the new records of the ledger.
//!
//! One pass lists the entries that have changed as they were, and subtracts them. Another lists them as they are, and adds them. So
//! memory grows with the folders, hard links and open files that have changed, and not with other files.
//!
//! # Invariant
//!
//! * The result depends only on the two snapshots. So every attempt at a round stores the same values.

use std::collections::{BTreeMap, BTreeSet};

use daos_dsr::client::{Array, ChangeList, Compared, Container, Document, Fetched};
use daos_types::{Among, Content, Difference, Epoch, ObjectId, ObjectType};
use daos_xstream::{Env, both, boxed, join_all};

use super::{
    Counted, UNCOUNTED_GROWTH,
    folders::FolderChanges,
    ledger::{self, AT_ONCE, EXCEEDED, GROUPS, HEAD, Ledger, MEMBER, OPEN, Sum, USERS, Writes},
};
use crate::{
    FileType, Fs, FsError, Inode, accounting,
    directory::entry::{fetch_entry, pointer_of},
    format::{
        folder::{OWN_DKEY, PARTS},
        inode::{InodeInternals, akeys_without_data},
        layout::{self, akey},
        stored::{Form, Stored},
    },
};

/// Holds the attributes of a file, and the parts of a folder.
const VALUE_BYTES_MAX: u32 = 512;

/// A document, and a dkey in it.
type Spot = (ObjectId, Vec<u8>);

fn key_of((document, name): &Spot) -> Vec<u8> {
    [&document.to_bytes()[..], name].concat()
}

/// The document that a file with these names counts for. Numbers are given out in ascending blocks.
pub(super) fn oldest<'a>(names: impl Iterator<Item = &'a Spot>) -> Option<ObjectId> {
    names.map(|spot| spot.0).min_by_key(|folder| folder.to_parts().2)
}

pub(super) fn spot_of(key: &[u8]) -> Result<Spot, FsError> {
    let (document, name) = key.split_at_checked(24).ok_or_else(ledger::inconsistent)?;
    let document = ObjectId::from_bytes(document).filter(|id| id.object_type() == ObjectType::Document);
    Ok((document.ok_or_else(ledger::inconsistent)?, name.to_vec()))
}

/// One of the two states. It is an index.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Before,
    After,
}

const SIDES: [Side; 2] = [Side::Before, Side::After];

/// What a round has to store.
pub(super) struct Tallied {
    pub writes: Writes,
    /// The tree was not whole.
    pub is_torn: bool,
    /// Records of the tree that were read.
    pub records: u64,
}

struct Tally<'a, E: Env> {
    fs: &'a Fs<Container<E>>,
    epochs: [Epoch; 2],
    /// The sums of the first state.
    ledger: Ledger<E>,
    users: BTreeMap<u32, Sum>,
    groups: BTreeMap<u32, Sum>,
    folders: FolderChanges,
    /// Files in the table of links that have changed, with their changed names in each state.
    linked: BTreeMap<ObjectId, [Vec<Spot>; 2]>,
    /// Entries that are marked in one of the states. Their files grow while they stay the same.
    open: BTreeSet<Spot>,
    /// What a count of everything replaces.
    replaced: BTreeMap<(Vec<u8>, Vec<u8>), Content>,
    writes: Writes,
    records: u64,
}

fn is_open(inode: &Inode) -> bool {
    inode.is_being_written() && inode.file_type == FileType::File
}

impl<E: Env> Tally<'_, E> {
    /// Counts what one state has where the other has something else.
    async fn pass(&mut self, side: Side, report: &mut dyn FnMut(u64)) -> Result<(), FsError> {
        let (fs, to, from) = (self.fs, self.epochs[side as usize], self.epochs[1 - side as usize]);
        let compared = Compared { from, to, among: Among::Keyed, value_bytes_max: VALUE_BYTES_MAX };
        let mut list = ChangeList::new(&fs.0.targets, compared, Default::default());
        // Where attributes are apart, several records name one entry.
        let mut named = BTreeSet::new();
        while let page = list.next().await?
            && !page.is_empty()
        {
            let mut unread = Vec::new();
            self.records += page.iter().filter(|one| has_inodes(fs, one.object)).count() as u64;
            for Difference { object, dkey, akey, content } in page {
                if object == layout::sums_object() && from == Epoch::ZERO {
                    self.replaced.insert((dkey, akey), content);
                    continue;
                }
                let spot = (object, dkey);
                match (fs.0.form(), &akey[..], content) {
                    _ if !has_inodes(fs, object) => {}
                    (_, PARTS, content) if spot.1 == OWN_DKEY => {
                        self.count_parts(side, object, content).await?
                    }
                    _ if spot.1 == OWN_DKEY => {}
                    (Form::Packed, akey::ATTRIBUTES, Content::Value(value)) => {
                        Stored::packed(value).inspect(|stored| self.count_entry(side, spot, stored));
                    }
                    (Form::Packed, akey::ATTRIBUTES, Content::LongValue(_)) => unread.push(spot),
                    (Form::Apart, akey::MODE, _) if from == Epoch::ZERO => unread.push(spot),
                    (Form::Apart, ..) if from != Epoch::ZERO && named.insert(spot.clone()) => {
                        unread.push(spot)
                    }
                    _ => {}
                }
            }
            for spots in unread.chunks(AT_ONCE) {
                for (spot, stored) in
                    spots.iter().zip(join_all(spots.iter().map(|at| stored_at(fs, at, to))).await)
                {
                    stored?.inspect(|stored| self.count_entry(side, spot.clone(), stored));
                }
            }
            report(self.records);
        }
        Ok(())
    }

    async fn count_parts(&mut self, side: Side, folder: ObjectId, content: Content) -> Result<(), FsError> {
        let parts = match content {
            Content::Value(parts) => parts,
            _ => {
                let document = Document::open(&self.fs.0.targets, folder)?;
                let mut fetched = document.fetch(self.epochs[side as usize], OWN_DKEY, &[PARTS]).await?;
                fetched.pop().and_then(Fetched::value).unwrap_or_default()
            }
        };
        for part in parts.chunks(24).filter_map(ObjectId::from_bytes) {
            self.folders.place(side, part, folder);
        }
        Ok(())
    }

    fn count_entry(&mut self, side: Side, spot: Spot, stored: &Stored) {
        if let Some(file) = pointer_of(stored) {
            return self.linked.entry(file).or_default()[side as usize].push(spot);
        }
        let Ok(Some(inode)) = Inode::decode(stored) else { return };
        if is_open(&inode) {
            self.open.insert(spot);
        } else if spot.0 == self.fs.0.links.id() {
            self.linked.entry(inode.object).or_default();
        } else {
            self.count(side, &inode, Some(spot.0));
        }
    }

    /// Counts an inode for its user, its group, and the document that has its name.
    fn count(&mut self, side: Side, inode: &Inode, document: Option<ObjectId>) {
        let sum = match (inode.file_type, inode.counted()) {
            (FileType::Directory, _) => Sum { folders: 1, ..Sum::default() },
            (_, Counted::File) => Sum { files: 1, ..Sum::default() },
            (_, Counted::Bytes) => Sum { bytes: inode.size.into(), ..Sum::default() },
            _ => Sum { bytes: inode.size.into(), files: 1, folders: 0 },
        };
        let sum = if side == Side::Before { -sum } else { sum };
        *self.users.entry(inode.uid).or_default() += sum;
        *self.groups.entry(inode.gid).or_default() += sum;
        if let Some(document) = document.filter(|document| layout::is_folder(*document)) {
            self.folders.add(document, sum);
            if inode.file_type == FileType::Directory {
                self.folders.place(side, inode.object, document);
            }
        }
    }

    /// The inode at a spot in each state.
    async fn inodes_at(&self, spot: &Spot) -> Result<[Option<Inode>; 2], FsError> {
        let [before, after] = self.epochs.map(|epoch| exact_at(self.fs, spot, epoch));
        let (before, after) = both(before, after).await;
        Ok([before?, after?])
    }

    async fn count_open(&mut self, was_open: Vec<Vec<u8>>) -> Result<(), FsError> {
        let mut closed = BTreeSet::from_iter(was_open);
        for spots in Vec::from_iter(std::mem::take(&mut self.open)).chunks(AT_ONCE) {
            let found = join_all(spots.iter().map(|spot| self.inodes_at(spot))).await;
            for (spot, inodes) in spots.iter().zip(found) {
                for (side, inode) in SIDES.into_iter().zip(inodes?) {
                    let Some(inode) = inode.filter(is_open) else { continue };
                    if spot.0 == self.fs.0.links.id() {
                        self.linked.entry(inode.object).or_default();
                    } else {
                        self.count(side, &inode, Some(spot.0));
                    }
                    if side == Side::After && !closed.remove(&key_of(spot)) {
                        self.writes.insert((OPEN.to_vec(), key_of(spot)), Some(MEMBER.to_vec()));
                    }
                }
            }
        }
        self.writes.extend(closed.into_iter().map(|key| ((OPEN.to_vec(), key), None)));
        Ok(())
    }

    async fn count_linked(&mut self) -> Result<(), FsError> {
        for files in Vec::from_iter(std::mem::take(&mut self.linked)).chunks(AT_ONCE) {
            let read = async |(file, _): &(ObjectId, _)| {
                let (spot, dkey) =
                    ((self.fs.0.links.id(), file.to_string().into_bytes()), ledger::names_key(*file));
                both(self.inodes_at(&spot), self.ledger.akeys(&dkey)).await
            };
            let found = join_all(files.iter().map(read)).await;
            for ((file, [gone, come]), (inodes, names)) in files.iter().zip(found) {
                let before = names?.iter().map(|key| spot_of(key)).collect::<Result<BTreeSet<_>, _>>()?;
                let mut after = before.clone();
                if !gone.iter().all(|spot| after.remove(spot)) {
                    return Err(ledger::inconsistent());
                }
                after.extend(come.iter().cloned());
                for spot in before.symmetric_difference(&after) {
                    let value = after.contains(spot).then(|| MEMBER.to_vec());
                    self.writes.insert((ledger::names_key(*file), key_of(spot)), value);
                }
                for ((side, inode), names) in SIDES.into_iter().zip(inodes?).zip([before, after]) {
                    let oldest = oldest(names.iter());
                    inode.inspect(|inode| self.count(side, inode, oldest));
                }
            }
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<Tallied, FsError> {
        for (dkey, mut changes) in [(USERS, self.users), (GROUPS, self.groups)] {
            changes.retain(|_, change| !change.is_zero());
            let sums = self.ledger.sums(dkey, &Vec::from_iter(changes.keys().copied())).await?;
            for ((id, change), mut sum) in changes.into_iter().zip(sums) {
                sum += change;
                if sum.is_negative() {
                    return Err(ledger::inconsistent());
                }
                let value = (!sum.is_zero()).then(|| ledger::encode(&sum));
                self.writes.insert((dkey.to_vec(), id.to_be_bytes().to_vec()), value);
            }
        }
        let is_torn = !self.folders.apply(&self.ledger, &mut self.writes).await?;
        self.replaced.retain(|(dkey, _), _| dkey != HEAD && dkey != EXCEEDED);
        for (key, stored) in self.replaced {
            match (self.writes.get(&key), stored) {
                (Some(Some(value)), Content::Value(stored)) if *value == stored => self.writes.remove(&key),
                (Some(_), _) => None,
                (None, _) => self.writes.insert(key, None),
            };
        }
        Ok(Tallied { writes: self.writes, is_torn, records: self.records })
    }
}

/// Compares two snapshots; the first may be 0. `sums_at` is an epoch in which the ledger shows the first one.
#[boxed]
pub(super) async fn tally<E: Env>(
    fs: &Fs<Container<E>>,
    epochs: [Epoch; 2],
    sums_at: Epoch,
    report: &mut dyn FnMut(u64),
) -> Result<Tallied, FsError> {
    let is_first = epochs[0] == Epoch::ZERO;
    let ledger = Ledger::open(&fs.0.targets, if is_first { Epoch::ZERO } else { sums_at })?;
    let (users, groups, folders, linked, open, replaced, writes, records) = Default::default();
    let mut tally =
        Tally { fs, epochs, ledger, users, groups, folders, linked, open, replaced, writes, records };
    let was_open = tally.ledger.akeys(OPEN).await?;
    if !accounting::env_of(fs).has_defect(UNCOUNTED_GROWTH) {
        tally.open = was_open.iter().map(|key| spot_of(key)).collect::<Result<_, _>>()?;
    }
    for side in &SIDES[usize::from(is_first)..] {
        tally.pass(*side, report).await?;
    }
    tally.count_open(was_open).await?;
    tally.count_linked().await?;
    tally.finish().await
}

/// Whether the sums of `base` may differ from those of the present, or a limit has changed.
pub(super) async fn has_changed_since<E: Env>(fs: &Fs<Container<E>>, base: Epoch) -> Result<bool, FsError> {
    let compared = Compared { from: base, to: Epoch::MAX, among: Among::Keyed, value_bytes_max: 0 };
    let mut list = ChangeList::new(&fs.0.targets, compared, Default::default());
    while let page @ [_, ..] = &list.next().await?[..] {
        if page.iter().any(|one| has_inodes(fs, one.object) || one.object == layout::limits_object()) {
            return Ok(true);
        }
    }
    let has_grown = async |key: &Vec<u8>| {
        let spot = spot_of(key)?;
        let (before, after) = both(exact_at(fs, &spot, base), exact_at(fs, &spot, Epoch::MAX)).await;
        Ok::<_, FsError>(before? != after?)
    };
    for keys in accounting::ledger_of(fs)?.akeys(OPEN).await?.chunks(AT_ONCE) {
        for has_grown in join_all(keys.iter().map(has_grown)).await {
            if has_grown? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Whether an object is a folder, a part of one, the orphans, or the table of links.
fn has_inodes<E: Env>(fs: &Fs<Container<E>>, object: ObjectId) -> bool {
    let orphans = layout::orphans_object(fs.superblock().options.directory_class);
    object.object_type() == ObjectType::Document
        && (layout::is_folder(object) || [orphans, fs.0.links.id()].contains(&object))
}

/// `None` if the entry is damaged. Such an entry counts in no state.
async fn stored_at<E: Env>(
    fs: &Fs<Container<E>>,
    (document, name): &Spot,
    epoch: Epoch,
) -> Result<Option<Stored>, FsError> {
    let document = Document::open(&fs.0.targets, *document)?;
    match fetch_entry(fs.0.form(), &document, epoch, name, akeys_without_data()).await {
        Err(FsError::Corrupt(_)) => Ok(None),
        stored => stored.map(Some),
    }
}

/// The inode that lies at a spot, with its true size.
async fn exact_at<E: Env>(
    fs: &Fs<Container<E>>,
    spot: &Spot,
    epoch: Epoch,
) -> Result<Option<Inode>, FsError> {
    let stored = if epoch == Epoch::ZERO { None } else { stored_at(fs, spot, epoch).await? };
    let Some(mut inode) = stored.and_then(|stored| Inode::decode(&stored).ok()?) else { return Ok(None) };
    if is_open(&inode)
        && let Ok(array) = Array::open(&fs.0.targets, inode.object)
    {
        inode.size = inode.size.max(array.size(epoch).await?);
    }
    Ok(Some(inode))
}
