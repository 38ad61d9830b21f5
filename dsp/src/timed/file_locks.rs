//! Locks of parts of files, between all who have a timed container open.
//!
//! # Invariants
//!
//! * The locks of a file are one record. Who changes it, has seen what is in it, or tries again.
//! * A lock counts while the container handle is open through which it was taken. Who finds it in his way asks whether it is, so
//!   a dead process keeps nobody out for longer than its handle lasts.
//! * The record belongs to the file's object, whatever name the file has.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use daos_dsr::client::{Change, Condition, Document, Fetched, Punch};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{boxed, rpc::Status};
use zerocopy::{
    FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned,
    little_endian::{U32, U64, U128},
};

use crate::{
    File, Fs, FsError,
    directory::Place,
    error::shown,
    format::layout,
    fs::{Shared, Store},
    timed::has_status,
    transactional::TimedOnly,
};

/// akey of a file's locks.
pub(crate) const LOCKS: &[u8] = b"locks";
/// Most locks of a file.
const LOCKS_MAX: usize = 1024;

/// The two kinds of locks that Linux has. A lock is in the way of its own kind only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LockKind {
    /// As `fcntl` takes them.
    Range,
    /// As `flock` takes them.
    Flock,
}

/// A lock of some bytes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileLock {
    /// Who has it, among all of this mount.
    pub owner: u64,
    /// The process that asked for it, to be told to others.
    pub process: u32,
    /// First byte.
    pub first: u64,
    /// Last byte.
    pub last: u64,
    /// Nobody else may have a lock of these bytes. Otherwise others may have one like this.
    pub exclusive: bool,
}

#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Stored {
    handle: U128,
    owner: U64,
    first: U64,
    last: U64,
    process: U32,
    /// [`EXCLUSIVE`] and [`FLOCK`].
    flags: U32,
}

const EXCLUSIVE: u32 = 1;
const FLOCK: u32 = 2;

const _: () = assert!(size_of::<Stored>() == 48);

/// A lock, and the public name of its mount's container handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) handle: u128,
    pub(crate) kind: LockKind,
    pub(crate) lock: FileLock,
}

impl Held {
    fn of(stored: &Stored) -> Self {
        let lock = FileLock {
            owner: stored.owner.get(),
            process: stored.process.get(),
            first: stored.first.get(),
            last: stored.last.get(),
            exclusive: stored.flags.get() & EXCLUSIVE != 0,
        };
        let kind = if stored.flags.get() & FLOCK != 0 { LockKind::Flock } else { LockKind::Range };
        Self { handle: stored.handle.get(), kind, lock }
    }

    fn stored(&self) -> Stored {
        Stored {
            handle: self.handle.into(),
            owner: self.lock.owner.into(),
            first: self.lock.first.into(),
            last: self.lock.last.into(),
            process: self.lock.process.into(),
            flags: (u32::from(self.lock.exclusive) * EXCLUSIVE
                + u32::from(self.kind == LockKind::Flock) * FLOCK)
                .into(),
        }
    }

    fn has_same_owner(&self, other: &Self) -> bool {
        (self.handle, self.kind, self.lock.owner) == (other.handle, other.kind, other.lock.owner)
    }

    pub(super) fn is_in_the_way_of(&self, other: &Self) -> bool {
        self.overlaps(other) && !self.has_same_owner(other) && (self.lock.exclusive || other.lock.exclusive)
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.kind == other.kind && self.lock.first <= other.lock.last && other.lock.first <= self.lock.last
    }
}

/// The locks that are left when the owner of `gone` has none of its bytes any more.
pub(super) fn without(locks: &[Held], gone: &Held) -> Vec<Held> {
    let (first, last) = (gone.lock.first, gone.lock.last);
    let mut left = Vec::with_capacity(locks.len() + 1);
    for held in locks {
        if !held.has_same_owner(gone) || held.lock.last < first || held.lock.first > last {
            left.push(*held);
            continue;
        }
        if held.lock.first < first {
            left.push(Held { lock: FileLock { last: first - 1, ..held.lock }, ..*held });
        }
        if held.lock.last > last {
            left.push(Held { lock: FileLock { first: last + 1, ..held.lock }, ..*held });
        }
    }
    left
}

/// The locks when `new` has come, in place of what its owner had there. Neighbours of the same kind become one.
pub(super) fn with(locks: &[Held], mut new: Held) -> Vec<Held> {
    let mut all = without(locks, &new);
    all.retain(|held| {
        let is_own = held.has_same_owner(&new);
        let (own, lock) = (&mut new.lock, &held.lock);
        let touches =
            lock.last.checked_add(1) == Some(own.first) || own.last.checked_add(1) == Some(lock.first);
        let joins = touches && is_own && lock.exclusive == own.exclusive;
        if joins {
            (own.first, own.last) = (own.first.min(lock.first), own.last.max(lock.last));
        }
        !joins
    });
    all.push(new);
    all
}

/// What a caller wants of the locks of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockCall {
    Lock,
    /// Takes a lock only if no other container handle has one of these bytes, not even a shared one.
    LockForOneHandle,
    Test,
    Unlock,
}

pub(crate) enum Outcome {
    /// This lock is in the way.
    Refused(Held),
    /// These are the locks afterwards.
    Granted(Vec<Held>),
}

impl LockCall {
    pub(crate) fn apply(self, locks: &[Held], own: Held) -> Result<Outcome, FsError> {
        let conflicts = |held: &&Held| {
            held.is_in_the_way_of(&own)
                || self == Self::LockForOneHandle && held.handle != own.handle && held.overlaps(&own)
        };
        let after = match (self, locks.iter().find(conflicts)) {
            (Self::Unlock, _) => without(locks, &own),
            (_, Some(other)) => return Ok(Outcome::Refused(*other)),
            (Self::Test, None) => locks.to_vec(),
            (Self::Lock | Self::LockForOneHandle, None) => with(locks, own),
        };
        match after.len() > LOCKS_MAX.max(locks.len()) {
            true => Err(FsError::TooManyLocks(shown(b"the file"))),
            false => Ok(Outcome::Granted(after)),
        }
    }
}

/// The record of some locks.
pub(crate) fn encode(locks: &[Held]) -> Vec<u8> {
    locks.iter().flat_map(|held| held.stored().as_bytes().to_vec()).collect()
}

impl<T: Store> Fs<T> {
    /// The stored locks of a file, each with the public name of its container handle. One whose handle is closed does not count.
    #[boxed]
    pub async fn locks_of(&self, file: ObjectId) -> Result<Vec<(u128, LockKind, FileLock)>, FsError> {
        let locks = read_locks(&place_of_locks(&self.0, file)?).await?;
        Ok(locks.into_iter().map(|held| (held.handle, held.kind, held.lock)).collect())
    }
}

impl<T: Store> File<T> {
    /// Takes a lock, in place of what its owner has of these bytes. If another one is in the way, says which; nothing has changed
    /// then. It is a lock as `fcntl` takes them.
    #[boxed]
    pub async fn lock(&self, lock: FileLock) -> Result<Option<FileLock>, FsError> {
        self.change_locks(LockCall::Lock, lock).await
    }

    /// Says which lock would be in the way.
    #[boxed]
    pub async fn test_lock(&self, lock: FileLock) -> Result<Option<FileLock>, FsError> {
        self.change_locks(LockCall::Test, lock).await
    }

    /// Gives up what an owner has locked of some bytes.
    #[boxed]
    pub async fn unlock(&self, owner: u64, first: u64, last: u64) -> Result<(), FsError> {
        let gone = FileLock { owner, process: 0, first, last, exclusive: false };
        self.change_locks(LockCall::Unlock, gone).await.map(drop)
    }

    async fn change_locks(&self, call: LockCall, lock: FileLock) -> Result<Option<FileLock>, FsError> {
        let shared = &self.0.shared;
        let has_none = shared.own_locks.0.borrow().is_empty();
        // Another task may have taken a lock meanwhile.
        let is_only_one = || {
            let all = shared.own_locks.0.borrow();
            all.iter().all(|(file, locks)| {
                call == LockCall::Lock && *file == self.object() && locks.iter().all(|held| held.lock == lock)
            })
        };
        match self.change_own_locks(call, lock).await {
            // The handle has lapsed before its first lock. A read resumes it, and the lock then names the new one.
            Err(FsError::Storage(error))
                if has_none && is_only_one() && has_status(&error, Status::BAD_HANDLE) =>
            {
                shared.note_own_locks(self.object(), Vec::new());
                read_locks(&place_of_locks(shared, self.object())?).await?;
                self.change_own_locks(call, lock).await
            }
            outcome => outcome,
        }
    }

    #[boxed]
    async fn change_own_locks(&self, call: LockCall, lock: FileLock) -> Result<Option<FileLock>, FsError> {
        let shared = &self.0.shared;
        let own = Held { handle: shared.targets.public_number(), kind: LockKind::Range, lock };
        // It counts as held from before the request, and after one that has failed.
        let before = shared.own_locks.0.borrow().get(&self.object()).cloned().unwrap_or_default();
        if call == LockCall::Lock {
            shared.note_own_locks(self.object(), with(&before, own));
        }
        let other = change_locks(shared, self.object(), call, own).await?;
        let now = shared.own_locks.0.borrow().get(&self.object()).cloned().unwrap_or_default();
        match (call, other) {
            (LockCall::Unlock, _) => shared.note_own_locks(self.object(), without(&now, &own)),
            (LockCall::Lock, Some(_)) if now == with(&before, own) => {
                shared.note_own_locks(self.object(), before)
            }
            _ => {}
        }
        Ok(other)
    }
}

/// The locks that a library may hold, by file. They end with its container handle, so that is not resumed while there are any.
#[derive(Default)]
pub(crate) struct OwnLocks(RefCell<BTreeMap<ObjectId, Vec<Held>>>);

impl<T: Store> Shared<T> {
    fn note_own_locks(&self, file: ObjectId, locks: Vec<Held>) {
        let (mut all, has_some) = (self.own_locks.0.borrow_mut(), !locks.is_empty());
        let had_some = if has_some { all.insert(file, locks) } else { all.remove(&file) }.is_some();
        if has_some != had_some {
            self.targets.block_resumption(has_some);
        }
    }
}

/// Where the locks of a file are stored.
pub(crate) fn place_of_locks<T: Store>(shared: &Shared<T>, file: ObjectId) -> Result<Place<T>, FsError> {
    shared.require(TimedOnly::FileLocks)?;
    let document =
        Document::open(&shared.targets, layout::locks_object(shared.superblock.options.file_class))?;
    Ok(Place { document: Rc::new(document), dkey: file.to_bytes().to_vec() })
}

pub(crate) async fn read_locks<T: Store>(at: &Place<T>) -> Result<Vec<Held>, FsError> {
    let record = at.document.fetch(Epoch::MAX, &at.dkey, &[LOCKS]).await?.pop().and_then(Fetched::value);
    let stored = <[Stored]>::ref_from_bytes(record.as_deref().unwrap_or_default());
    let stored = stored.map_err(|_| FsError::Corrupt("the locks of a file make no sense".to_owned()))?;
    Ok(stored.iter().map(Held::of).collect())
}

/// Carries out a call on the stored locks of a file. Returns the lock that is in the way.
pub(crate) async fn change_locks<T: Store>(
    shared: &Shared<T>,
    file: ObjectId,
    call: LockCall,
    own: Held,
) -> Result<Option<FileLock>, FsError> {
    let (at, mut closed) = (place_of_locks(shared, file)?, Vec::new());
    loop {
        let stored = read_locks(&at).await?;
        let locks: Vec<Held> = stored.iter().filter(|held| !closed.contains(&held.handle)).copied().collect();
        let after = match call.apply(&locks, own)? {
            Outcome::Granted(after) if call == LockCall::Test || after == stored => return Ok(None),
            Outcome::Granted(after) => after,
            Outcome::Refused(other) if other.handle == own.handle => return Ok(Some(other.lock)),
            Outcome::Refused(other) => {
                let gone = shared.targets.closed(&[other.handle]).await?;
                if gone.is_empty() {
                    return Ok(Some(other.lock));
                }
                closed.extend(gone);
                continue;
            }
        };
        if swap_locks(&at, &stored, &after).await? {
            return Ok(None);
        }
    }
}

/// Stores the locks of a file, if they are still as `before`.
pub(super) async fn swap_locks<T: Store>(
    at: &Place<T>,
    before: &[Held],
    after: &[Held],
) -> Result<bool, FsError> {
    let (before, after) = (encode(before), encode(after));
    let records = [(LOCKS, &after[..])];
    let same = if before.is_empty() { Condition::Free(LOCKS) } else { Condition::Holds(LOCKS, &before) };
    let change = match after.is_empty() {
        true => Change::Remove(Punch::Dkey(&at.dkey)),
        false => Change::Set(&records),
    };
    Ok(at.document.change_if(&at.dkey, &[same], change).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(handle: u128, owner: u64, (first, last): (u64, u64), exclusive: bool) -> Held {
        Held { handle, kind: LockKind::Range, lock: FileLock { owner, process: 1, first, last, exclusive } }
    }

    fn ranges(locks: &[Held]) -> Vec<(u64, u64, bool)> {
        let mut ranges: Vec<_> =
            locks.iter().map(|held| (held.lock.first, held.lock.last, held.lock.exclusive)).collect();
        ranges.sort_unstable();
        ranges
    }

    #[test]
    fn locks_of_one_owner_are_cut_and_joined() {
        let mut locks = with(&[], held(1, 1, (10, 19), true));
        locks = with(&locks, held(1, 1, (20, 29), true));
        assert_eq!(ranges(&locks), [(10, 29, true)]);
        locks = with(&locks, held(1, 1, (15, 17), false));
        assert_eq!(ranges(&locks), [(10, 14, true), (15, 17, false), (18, 29, true)]);
        locks = without(&locks, &held(1, 1, (0, 20), false));
        assert_eq!(ranges(&locks), [(21, 29, true)]);
        locks = with(&locks, held(1, 1, (0, u64::MAX), false));
        assert_eq!(ranges(&locks), [(0, u64::MAX, false)]);
        // Another mount may have an owner of the same number.
        let other = held(2, 1, (5, 5), false);
        assert!(!locks[0].is_in_the_way_of(&other));
        assert!(locks[0].is_in_the_way_of(&held(2, 1, (5, 5), true)));
        assert!(!locks[0].is_in_the_way_of(&held(1, 1, (5, 5), true)));
        locks = with(&locks, other);
        assert_eq!(without(&locks, &held(1, 1, (0, u64::MAX), false)), [other]);
    }
}
