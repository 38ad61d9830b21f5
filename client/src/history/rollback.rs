//! Takes a whole container back to an older state, as a new change.
//!
//! # Invariants
//!
//! * Nothing is changed before both states are snapshots. The one of the state before stays, so a rollback can be undone.
//! * Targets have stopped freeing the data of removed files before the state that is compared is taken.
//! * A timed container has the snapshot of a round for as long as it has parts of both states. The next rollback ends that one.
//! * Locks, the superblock, limits, sums, the settings of an S3 bucket and the count of allocated numbers stay as they are.
//! * Beside writers a rollback ends only when a comparison finds nothing left to do. A writer may have removed what it had restored.

use daos_dsp::{
    FsError, accounting,
    history::{BucketFolder, MarkedEntry, is_of_clients},
    layout::{SUPERBLOCK_DKEY, superblock_object},
};
use daos_dsr::client::{Action, Patch};
use daos_types::Epoch;
use daos_xstream::{Bug, Env, boxed, rpc::Status};

use super::{
    Traffic, has_prefix, refused,
    rewinding::{Rewind, Writing},
};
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
    /// The same snapshot of an earlier rollback, if that was not finished: `before` then has parts of two states.
    pub unfinished: Option<Epoch>,
    /// What was changed.
    pub traffic: Traffic,
}

impl<E: Env> Pool<E> {
    /// Gives a container the objects or files that it had at `epoch`. Snapshots, attributes, properties and S3 settings stay. It is refused while
    /// others have the container open for writing, unless forced. `report` hears of the progress.
    ///
    /// A transactional container changes in one step. A timed one shows parts of both states until the call returns; after a failure,
    /// repeat it.
    pub async fn container_rollback(
        &self,
        container: &str,
        epoch: Epoch,
        force: bool,
        mut report: impl FnMut(&Traffic),
    ) -> Result<RolledBack, DaosError> {
        let container = self.container_claim(container, force).await?;
        let outcome = container.roll_back(epoch, force, &mut report).await;
        container.close_after(outcome).await
    }
}

impl<E: Env> Container<E> {
    #[boxed]
    async fn roll_back(
        &self,
        to: Epoch,
        force: bool,
        report: &mut dyn FnMut(&Traffic),
    ) -> Result<RolledBack, DaosError> {
        if self.handle().copy_state().await?.is_some() {
            let message = "the container is a copy of another one; daos container promote makes it writable";
            return Err(refused(Status::READ_ONLY, message));
        }
        let (is_posix, is_timed) = (self.is_posix(), self.handle().is_timed());
        self.settle(Some(to)).await?;
        self.check_lasting(to).await?;
        let mut old_bucket = BucketFolder::default();
        if is_posix {
            // There was a file system then.
            let fs = self.mount_at(to).await?;
            if is_timed {
                old_bucket = fs.bucket_folder().await?;
            }
        }
        if force && !is_timed {
            self.close_others().await?;
        }
        self.keep(to, TARGET).await?;
        let takes = |patch: &Patch| {
            let is_superblock = (patch.object, &patch.dkey[..]) == (superblock_object(), SUPERBLOCK_DKEY);
            let stays =
                is_superblock || is_of_clients(patch.object) || accounting::is_own_object(patch.object);
            !(patch.counts_numbers() || is_posix && stays || old_bucket.is_revived_by(patch))
        };
        let (mut traffic, mut marked) = (Traffic::default(), Vec::new());
        let mut note = |patch: &Patch| {
            if let (true, Action::Set(value)) = (is_posix, &patch.action) {
                marked.extend(MarkedEntry::of(patch.object, &patch.dkey, &patch.akey, value));
            }
            traffic.add(patch);
            report(&traffic);
        };
        let snapshots = self.snapshot_list().await?;
        let newest = |prefix| {
            snapshots.iter().rfind(|snapshot| has_prefix(snapshot, prefix)).map(|snapshot| snapshot.epoch)
        };
        let unfinished = newest(ROUND).and(newest(BEFORE));
        if !is_timed && self.snapshots().await?.contains(&self.epochs().await?.container_hce) {
            // An epoch has one snapshot, and whoever has taken that may destroy it.
            Writing::begin(self).await?.end(Ok(())).await?;
        }
        let before = self.keep_present(BEFORE).await?;
        let bucket = self.bucket_to_keep([Some(before), unfinished]).await?;
        for round in 0.. {
            if round > ROUNDS_MAX {
                let message = "others keep changing the container, so it has parts of both states; stop them, and run this again";
                return Err(refused(Status::IN_USE, message));
            }
            let from = if is_timed { self.stop_and_keep().await? } else { before };
            let has_changed = self.rewind(Rewind { from, to, compares: round > 0 }, takes, &mut note).await?;
            if !(force && is_timed) || round > 0 && !has_changed {
                break;
            }
        }
        if is_posix && is_timed {
            let fs = self.mount().await?;
            match newest(ROUND) {
                Some(_) => fs.clear_all_marks(to, |_| {}).await?,
                None => fs.clear_marks(&marked).await?,
            }
            fs.release_orphans(to).await?;
            fs.keep_bucket_settings(&old_bucket, &bucket).await?;
        }
        self.release(ROUND, &[]).await?;
        self.release(TARGET, &[]).await?;
        Ok(RolledBack { before, unfinished, traffic })
    }

    /// The gateway's folder in the first of these states that has settings. An unfinished rollback may have removed them.
    async fn bucket_to_keep(&self, states: [Option<Epoch>; 2]) -> Result<BucketFolder, DaosError> {
        for epoch in states.into_iter().flatten().filter(|_| self.is_posix() && self.handle().is_timed()) {
            match self.mount_at(epoch).await?.bucket_folder().await {
                Ok(folder) if folder.has_settings() => return Ok(folder),
                // An entry may have parts of two states.
                Ok(_) | Err(FsError::Corrupt(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(BucketFolder::default())
    }

    /// Stops the freeing of data, and takes the snapshot of a round.
    async fn stop_and_keep(&self) -> Result<Epoch, DaosError> {
        if !self.env().planted(Bug::UnstoppedFreeing) {
            // What mounts have gathered may remove files, too.
            self.settle(None).await?;
            self.handle().forget_notes().await?;
        }
        let epoch = self.keep_present(ROUND).await?;
        self.release(ROUND, &[epoch]).await.map(|()| epoch)
    }
}
