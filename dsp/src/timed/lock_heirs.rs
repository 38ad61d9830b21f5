//! Passes the locks of a killed mount from its container handle to that of its successor, the *heir*.
//!
//! ```text
//! bequeath, through the old handle ──► the old handle is closed ──► inherit, through the new one
//! ```
//!
//! # Invariants
//!
//! * The heir's locks are stored while the old handle still keeps others out, by its locks or by its lease. So nobody comes between.
//! * A late write of the killed mount can remove them. After the close none lands any more, and the heir looks.

use std::collections::BTreeSet;

use daos_types::ObjectId;
use daos_xstream::{Defect, boxed};

use super::file_locks::{Held, place_of_locks, read_locks, swap_locks, with, without};
use crate::{FileLock, Fs, FsError, LockKind, fs::Store};

/// A canary: the successor of a killed mount goes on without its locks.
pub const UNBEQUEATHED_LOCKS: Defect = Defect::Named("unbequeathed-locks");

/// The locks that the owners of one mount have of one file.
#[derive(Clone, Default)]
pub struct LockSet(Vec<Held>);

impl LockSet {
    /// Adds a lock, in place of what its owner has of these bytes.
    pub fn lock(&mut self, kind: LockKind, lock: FileLock) {
        self.0 = with(&self.0, Held { handle: 0, kind, lock });
    }

    /// Removes what an owner has between two bytes, both included.
    pub fn unlock(&mut self, kind: LockKind, owner: u64, (first, last): (u64, u64)) {
        let lock = FileLock { owner, process: 0, first, last, exclusive: false };
        self.0 = without(&self.0, &Held { handle: 0, kind, lock });
    }

    /// All of them.
    pub fn iter(&self) -> impl Iterator<Item = (LockKind, FileLock)> {
        self.0.iter().map(|held| (held.kind, held.lock))
    }
}

impl<T: Store> Fs<T> {
    /// Stores locks of this handle also under the public name of its heir. False: another client has one that is in their way.
    #[doc(hidden)]
    #[boxed]
    pub async fn bequeath_locks(&self, file: ObjectId, locks: &LockSet, heir: u128) -> Result<bool, FsError> {
        let (targets, at) = (&self.0.targets, place_of_locks(&self.0, file)?);
        let locks = Vec::from_iter(locks.0.iter().map(|held| Held { handle: heir, ..*held }));
        while !targets.has_defect(UNBEQUEATHED_LOCKS) {
            let stored = read_locks(&at).await?;
            let is_in_the_way = |other: &&Held| {
                ![heir, targets.public_number()].contains(&other.handle)
                    && locks.iter().any(|own| other.is_in_the_way_of(own))
            };
            let others = Vec::from_iter(BTreeSet::from_iter(
                stored.iter().filter(is_in_the_way).map(|other| other.handle),
            ));
            if !others.is_empty() && targets.closed(&others).await?.len() < others.len() {
                return Ok(false);
            }
            let kept = stored.iter().filter(|held| held.handle != heir && !others.contains(&held.handle));
            if swap_locks(&at, &stored, &Vec::from_iter(kept.chain(&locks).copied())).await? {
                break;
            }
        }
        Ok(true)
    }

    /// Removes the locks of a closed handle. False: those that it has bequeathed to this one are not there.
    #[doc(hidden)]
    #[boxed]
    pub async fn inherit_locks(&self, file: ObjectId, former: u128) -> Result<bool, FsError> {
        let (targets, at) = (&self.0.targets, place_of_locks(&self.0, file)?);
        loop {
            let stored = read_locks(&at).await?;
            let kept = Vec::from_iter(stored.iter().filter(|held| held.handle != former).copied());
            if kept == stored || swap_locks(&at, &stored, &kept).await? {
                return Ok(kept.iter().any(|held| held.handle == targets.public_number())
                    || targets.has_defect(UNBEQUEATHED_LOCKS));
            }
        }
    }
}
