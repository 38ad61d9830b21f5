//! Removes what a scan has found, unless it has changed since.
//!
//! A name is read again and compared with what the scan has seen. The transaction that removes it has three conditions:
//!
//! | Condition | Keeps a file that |
//! |---|---|
//! | its attributes are as they were read | was written, replaced, renamed or linked. Each of these raises its time of change |
//! | nobody uses it | is open. The transaction recalls leases, and a mount first stores its changes and tells what it has open |
//! | the entry of each folder on its path is as it was read | was taken elsewhere with a folder above it |
//!
//! # Invariants
//!
//! * A file with the mark of a writer is never removed, because its data can change without its entry.
//! * A pipe, socket or device goes only if the scan has asked for its kind. The kernel serves those, so no mount sees their use.
//! * No symbolic link is followed, so nobody can lead a purge out of its tree.
//! * One transaction runs at a time. Each holds the entries of the folders above, so several would only wait for each other.

use std::collections::{BTreeMap, BTreeSet};

use bumpalo::Bump;
use daos_dsm::rpc::object::flags;
use daos_dsr::client::{Array, Change, Container, DsrError, TargetObjects};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{Defect, Env, boxed, join_all};

use super::Found;
use crate::{
    Directory, FileType, Fs, FsError, Inode, Kind, Timestamp,
    directory::{entry::Read, stat},
    format::{
        folder::{NameChange, Touch, subfolder},
        inode::{InodeInternals, akeys_without_data, records_of},
        layout::akey,
    },
    timed::{in_use::is_in_use, is_not_empty, is_outdated, transaction::Transaction},
    transactional::TimedOnly,
};

/// A canary: a purge removes a file that has changed since the scan.
pub const BLIND_PURGE: Defect = Defect::Named("blind-purge");
/// A canary: a purge removes a file whose folder has moved since its path was followed.
pub const UNANCHORED_PURGE: Defect = Defect::Named("unanchored-purge");

/// Names that one transaction removes.
const NAMES_AT_ONCE: usize = 64;
/// Refused transactions of a single name, after which it counts as changed.
const ATTEMPTS_MAX: u32 = 16;
/// Folders on a path, at most. The conditions for so many fit into a transaction.
const DEPTH_MAX: usize = 1024;

/// What a purge has done with a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Purged {
    /// It is gone.
    Removed,
    /// Nothing: it was changed, moved, replaced or removed since the scan.
    Changed,
    /// It stays because it is open, or was being written. If its writer has died, it counts as written now.
    InUse,
    /// Nothing: it or its folder is immutable or append-only, as `chattr` sets that. Or it lies more than 1,024 folders deep, or is
    /// of the S3 gateway's folder `/.daos-s3`, unless the scan has begun in there. Or it is a pipe, socket or device, and the scan
    /// has not asked for that [kind](super::ScanOptions::kind).
    Protected,
    /// Nothing: it is a folder with entries.
    NotEmpty,
}

impl Purged {
    /// `removed`, `changed`, `in_use`, `protected` or `not_empty`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Removed => "removed",
            Self::Changed => "changed",
            Self::InUse => "in_use",
            Self::Protected => "protected",
            Self::NotEmpty => "not_empty",
        }
    }
}

/// Removes the matches of one scan.
pub struct Purge<E: Env> {
    fs: Fs<Container<E>>,
    /// Files that have lost some of their names to this purge: the inode that the scan has seen, and what has become of it.
    unlinked: BTreeMap<ObjectId, (Inode, Inode)>,
}

/// The folder at a path.
struct Way<E: Env> {
    folder: Directory<Container<E>>,
    file_flags: u32,
    /// The entries that lead to it from the root.
    entries: Vec<Read<Container<E>>>,
}

impl<E: Env> Way<E> {
    /// Whether a name in this folder stays, changed or not.
    fn protects(&self, found: &Found) -> bool {
        let is_special = !matches!(found.inode.kind(), Kind::File | Kind::Directory | Kind::Symlink);
        found.is_reserved
            || is_special && !found.is_of_asked_kind
            || (self.file_flags | found.inode.file_flags()) & crate::attributes::flags::PROTECTING != 0
    }
}

/// Ways by their paths; an error says why the names there stay.
type Ways<'a, E> = BTreeMap<&'a [u8], Result<Way<E>, Purged>>;

/// A name that is as the scan has seen it, with its index among all.
type Unchanged<E> = (usize, Read<Container<E>>);

impl<E: Env> Fs<Container<E>> {
    /// Begins a purge. Only timed containers have the conditions for it. Like every call of this library, it checks no permissions of files.
    pub fn purge(&self) -> Result<Purge<E>, FsError> {
        self.0.check_writable()?;
        self.0.require(TimedOnly::Purges)?;
        Ok(Purge { fs: self.clone(), unlinked: BTreeMap::new() })
    }
}

impl<E: Env> Purge<E> {
    /// Removes the files, links and empty folders that are unchanged, durably. Returns an outcome for each. After an error, some may be gone.
    ///
    /// A name counts as changed if its path has a symbolic link.
    #[boxed]
    pub async fn remove(&mut self, found: &[Found]) -> Result<Vec<Purged>, FsError> {
        let mut outcomes = vec![Purged::Changed; found.len()];
        // Most folders are refused, and two names of one file would change the same record.
        let (alone, together): (Vec<_>, Vec<_>) = (0..found.len()).partition(|index| {
            found[*index].inode.file_type == FileType::Directory || found[*index].inode.links() > 1
        });
        let batches = together.chunks(NAMES_AT_ONCE).chain(alone.chunks(1));
        let mut batches = Vec::from_iter(batches.rev().map(|batch| (batch.to_vec(), 1)));
        while let Some((batch, attempt)) = batches.pop() {
            let ways = self.ways(batch.iter().map(|index| found[*index].split().0).collect()).await?;
            let entries = self.unchanged((found, &ways), &batch, &mut outcomes).await?;
            let outcome = match (self.commit(found, &entries, &ways).await, &entries[..]) {
                (Ok(()), _) => Purged::Removed,
                // A refusal does not say which name is in the way.
                (Err(FsError::Storage(error)), [_, _, ..])
                    if error.nothing_changed() || is_outdated(&error) =>
                {
                    let halves = entries.chunks(entries.len().div_ceil(2));
                    batches.extend(halves.map(|half| (half.iter().map(|(index, _)| *index).collect(), 1)));
                    continue;
                }
                (Err(FsError::Storage(error)), [(index, entry)]) => match self.refusal(error, entry).await? {
                    None if attempt < ATTEMPTS_MAX => {
                        batches.push((vec![*index], attempt + 1));
                        continue;
                    }
                    outcome => outcome.unwrap_or(Purged::Changed),
                },
                (Err(error), _) => return Err(error),
            };
            entries.iter().for_each(|(index, _)| outcomes[*index] = outcome);
        }
        Ok(outcomes)
    }

    /// Why a name stays; `None` if another attempt may remove it.
    async fn refusal(&self, error: DsrError, entry: &Read<Container<E>>) -> Result<Option<Purged>, FsError> {
        match error {
            // If this client has just closed the file, its target may not know yet.
            _ if is_in_use(&error) => {
                Ok((!self.fs.0.uses.end_use(entry.inode.object).await).then_some(Purged::InUse))
            }
            _ if is_not_empty(&error) => Ok(Some(Purged::NotEmpty)),
            _ if is_outdated(&error) => Ok(None),
            _ => Err(error.into()),
        }
    }

    /// Reads the names of a batch again. Returns those that may go, and notes the outcomes of the others.
    async fn unchanged(
        &self,
        (found, ways): (&[Found], &Ways<'_, E>),
        batch: &[usize],
        outcomes: &mut [Purged],
    ) -> Result<Vec<Unchanged<E>>, FsError> {
        let check = async |found: &Found| match &ways[found.split().0] {
            Err(outcome) => Ok(Err(*outcome)),
            Ok(way) if way.folder.object() != found.parent => Ok(Err(Purged::Changed)),
            Ok(way) if way.protects(found) => Ok(Err(Purged::Protected)),
            Ok(way) => self.read_unchanged(&way.folder, found).await,
        };
        let mut entries = Vec::new();
        for (index, checked) in
            batch.iter().zip(join_all(batch.iter().map(|index| check(&found[*index]))).await)
        {
            match checked? {
                Ok(entry) => entries.push((*index, entry)),
                Err(outcome) => outcomes[*index] = outcome,
            }
        }
        Ok(entries)
    }

    async fn ways<'a>(&self, paths: BTreeSet<&'a [u8]>) -> Result<Ways<'a, E>, FsError> {
        let ways = join_all(paths.iter().map(|path| self.way(path))).await;
        paths.into_iter().zip(ways).map(|(path, way)| Ok((path, way?))).collect()
    }

    /// Follows a path as it is now, through folders only.
    async fn way(&self, path: &[u8]) -> Result<Result<Way<E>, Purged>, FsError> {
        let mut names = Vec::new();
        for name in path.split(|byte| *byte == b'/') {
            match name {
                b"" | b"." => {}
                b".." => names.truncate(names.len().saturating_sub(1)),
                _ => names.push(name),
            }
        }
        if names.len() > DEPTH_MAX {
            return Ok(Err(Purged::Protected));
        }
        let mut way = Way { folder: self.fs.root(), file_flags: 0, entries: Vec::new() };
        if names.is_empty() {
            way.file_flags = way.folder.own_inode().await?.file_flags();
        }
        for name in names {
            let entry = self.fs.0.read(&way.folder.place_of(name), Epoch::MAX, akeys_without_data()).await?;
            let Some(entry) = entry.filter(|entry| entry.inode.file_type == FileType::Directory) else {
                return Ok(Err(Purged::Changed));
            };
            (way.folder, way.file_flags) = (way.folder.child(name, &entry.inode)?, entry.inode.file_flags());
            way.entries.push(entry);
        }
        Ok(Ok(way))
    }

    /// The entry of a name, or why it stays.
    async fn read_unchanged(
        &self,
        folder: &Directory<Container<E>>,
        found: &Found,
    ) -> Result<Result<Read<Container<E>>, Purged>, FsError> {
        let (shared, place) = (&self.fs.0, folder.place_of(found.split().1));
        let Some(entry) = shared.read(&place, Epoch::MAX, akeys_without_data()).await? else {
            return Ok(Err(Purged::Changed));
        };
        let expected = match self.unlinked.get(&found.inode.object) {
            Some((seen, now)) if *seen == found.inode => now,
            _ => &found.inode,
        };
        let now = stat::completed(folder, entry.inode.clone()).await?;
        if now != *expected && !shared.targets.has_defect(BLIND_PURGE) {
            return Ok(Err(Purged::Changed));
        }
        if now.is_being_written() {
            return match self.end_abandoned_write(&entry, now).await {
                // It is in use, has changed, or the pool is full. None of these may end the purge.
                Err(FsError::Storage(error)) if error.nothing_changed() || is_outdated(&error) => {
                    Ok(Err(Purged::InUse))
                }
                ended => ended.map(|()| Err(Purged::InUse)),
            };
        }
        Ok(Ok(entry))
    }

    /// Takes the mark off a file that nobody has open, so that a later purge can remove it. The time of its last write is not known,
    /// so its age begins now.
    async fn end_abandoned_write(&self, entry: &Read<Container<E>>, mut inode: Inode) -> Result<(), FsError> {
        let (shared, arena) = (&self.fs.0, Bump::new());
        let alone = shared.uses.check_alone(inode.object, shared.uses.user_or_new(0)).await?;
        inode.size =
            entry.inode.size.max(Array::open(&shared.targets, inode.object)?.size(Epoch::MAX).await?);
        inode.set_times(None, Some(Timestamp::from_nanoseconds(shared.now())))?;
        inode.mark_changed(shared.now());
        inode.set_writing(false);
        inode.set_dense(false);
        let fields = inode.fields_unlike(&entry.inode);
        let (same, written) = entry.stored.change(akeys_without_data(), &records_of(&fields));
        let mut transaction = Transaction::new(&arena);
        transaction.at(&entry.at, same, Change::Set(&written.records()))?;
        transaction.add(&alone);
        Ok(transaction.commit_sole(&shared.targets, &[0, flags::UNREAD]).await?)
    }

    /// Removes all entries, or none.
    async fn commit(
        &mut self,
        found: &[Found],
        entries: &[Unchanged<E>],
        ways: &Ways<'_, E>,
    ) -> Result<(), FsError> {
        let (shared, arena) = (&self.fs.0, Bump::new());
        let (mut transaction, mut touched, mut unlinked) = (Transaction::new(&arena), BTreeSet::new(), None);
        for (index, entry) in entries {
            let (inode, name_at) = (&entry.inode, entry.name_at());
            transaction.at(&entry.at, entry.stored.same(akeys_without_data()), Change::Nothing)?;
            if touched.insert(name_at.document.id()) {
                let change = NameChange { leaves: subfolder(inode), ..NameChange::default() };
                shared.touch(&mut transaction, name_at, Touch::at(shared.now()), change)?;
            }
            if entry.pointer.is_some() && inode.links() > 1 {
                transaction.remove(name_at, entry.same_name(&[]))?;
                shared.tell_move(&mut transaction, inode, None)?;
                let left = shared.count_links(&mut transaction, entry, inode.links() - 1)?;
                unlinked = Some((inode.object, (found[*index].inode.clone(), left)));
            } else {
                shared.remove_name(&mut transaction, entry, false).await?;
            }
        }
        let ways = entries.iter().filter_map(|(index, _)| ways[found[*index].split().0].as_ref().ok());
        let mut anchored = BTreeSet::new();
        for above in ways.flat_map(|way| &way.entries) {
            if anchored.insert((above.at.document.id(), &above.at.dkey))
                && !shared.targets.has_defect(UNANCHORED_PURGE)
            {
                transaction.at(
                    &above.at,
                    above.stored.same(&[akey::OBJECT, akey::EXTRA]),
                    Change::Nothing,
                )?;
            }
        }
        transaction.commit(&shared.targets).await?;
        for (_, entry) in entries {
            shared.note_removed(&entry.inode, false);
            self.unlinked.remove(&entry.inode.object);
        }
        self.unlinked.extend(unlinked);
        Ok(())
    }
}
