//! Takes a whole container back to an older state, as a new change.
//!
//! # Invariants
//!
//! * Nothing is changed before both states are snapshots. The one of the state before stays, so a rollback can be undone.
//! * Targets have stopped freeing the data of removed files before the state that is compared is taken.
//! * Locks, the superblock and the count of allocated numbers stay as they are.
//! * Beside writers a rollback ends only when a comparison finds nothing left to do. A writer may have removed what it had restored.

use daos_dsp::{
    history::{MarkedEntry, is_of_clients},
    layout::{SUPERBLOCK_DKEY, superblock_object},
};
use daos_dsr::client::{Action, Patch};
use daos_types::Epoch;
use daos_xstream::{Bug, Env, rpc::Status};

use super::{Traffic, refused, rewinding::Rewind};
use crate::{Container, DaosError, Pool};

/// Names of the snapshot that stays, and of those that last as long as a rollback.
const BEFORE: &str = "before-rollback-";
const TARGET: &str = "rollback-to-";
const ROUND: &str = "rollback-round-";
/// Comparisons beside writers.
const ROUNDS_MAX: usize = 5;

/// What a rollback has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RolledBack {
    /// A snapshot of the state before. A rollback to it undoes this one.
    pub before: Epoch,
    /// What was changed.
    pub traffic: Traffic,
}

impl<E: Env> Pool<E> {
    /// Gives a container the objects or files that it had at `epoch`. Snapshots, attributes and properties stay. It is refused while
    /// others have the container open for writing, unless forced. `report` hears of the progress.
    ///
    /// A transactional container changes in one step. A timed one shows parts of both states until the call returns; after a failure,
    /// repeat it.
    pub async fn container_rollback(
        &self,
        container: &str,
        epoch: Epoch,
        force: bool,
        report: impl FnMut(&Traffic),
    ) -> Result<RolledBack, DaosError> {
        let container = self.container_claim(container, force).await?;
        let outcome = container.roll_back(epoch, force, report).await;
        container.close_after(outcome).await
    }
}

impl<E: Env> Container<E> {
    async fn roll_back(
        &self,
        to: Epoch,
        force: bool,
        mut report: impl FnMut(&Traffic),
    ) -> Result<RolledBack, DaosError> {
        if self.handle().copy_state().await?.is_some() {
            let message = "the container is a copy of another one; daos container promote makes it writable";
            return Err(refused(Status::READ_ONLY, message));
        }
        let (is_posix, is_timed) = (self.is_posix(), self.handle().is_timed());
        self.settle(Some(to)).await?;
        if is_posix {
            // There was a file system then.
            self.mount_at(to).await?;
        }
        if force && !is_timed {
            self.close_others().await?;
        }
        self.keep(to, TARGET).await?;
        let takes = |patch: &Patch| {
            let is_superblock = (patch.object, &patch.dkey[..]) == (superblock_object(), SUPERBLOCK_DKEY);
            !(patch.counts_numbers() || is_posix && (is_superblock || is_of_clients(patch.object)))
        };
        let (mut traffic, mut marked) = (Traffic::default(), Vec::new());
        let mut note = |patch: &Patch| {
            if let (true, Action::Set(value)) = (is_posix, &patch.action) {
                marked.extend(MarkedEntry::of(patch.object, &patch.dkey, &patch.akey, value));
            }
            traffic.add(patch);
            report(&traffic);
        };
        let before = self.stop_and_keep(BEFORE).await?;
        self.rewind(Rewind { from: before, to, compares: false }, takes, &mut note).await?;
        let mut is_done = !(force && is_timed);
        for _ in 0..ROUNDS_MAX {
            if !is_done {
                let from = self.stop_and_keep(ROUND).await?;
                is_done = !self.rewind(Rewind { from, to, compares: true }, takes, &mut note).await?;
            }
        }
        self.release(ROUND, &[]).await?;
        if !is_done {
            let message = "others keep changing the container, so it has parts of both states; stop them, and run this again";
            return Err(refused(Status::IN_USE, message));
        }
        if is_posix && is_timed {
            let fs = self.mount().await?;
            fs.clear_marks(&marked).await?;
            fs.release_orphans(to).await?;
        }
        self.release(TARGET, &[]).await?;
        Ok(RolledBack { before, traffic })
    }

    /// Stops the freeing of data, and takes a snapshot.
    async fn stop_and_keep(&self, prefix: &str) -> Result<Epoch, DaosError> {
        if self.handle().is_timed() && !self.env().planted(Bug::UnstoppedFreeing) {
            // What mounts have gathered may remove files, too.
            self.settle(None).await?;
            self.handle().forget_notes().await?;
        }
        self.keep_present(prefix).await
    }
}
