//! The clusters of a file move off a drive, a few at a time. Reads go on throughout.
//!
//! ```text
//! reserved ──► writes held ──► transfers ended ──► copied ──► flushed ──► recorded ──► in the inode; writes go on
//! ```
//!
//! # Invariants
//!
//! * The old and the new clusters are equal from the copy until the record is durable. So a crash may leave either.
//! * Nobody waits for a file's turn while holding a pin of it.

use std::{ops::Range, time::Duration};

use daos_xstream::{Clock, Durability, Env, IoBuffer, MediaError, join_all};

use crate::{
    CLUSTER_BYTES, Manager,
    allocation::{Need, Released},
    canaries::{UNAWAITED_WRITE, UNFLUSHED_MOVE, UNHELD_WRITE, UNREAD_SECTOR},
    extents::Run,
    inode::Inode,
    removal::Stage,
    set::each,
    table::Record,
};

/// A write waits for the copy of so many clusters at most.
const STEP_CLUSTERS: u32 = 8;
const LOOK_INTERVAL: Duration = Duration::from_micros(200);

impl<E: Env> Manager<E> {
    /// Moves what a file has on a drive, for as long as that is leaving.
    pub(crate) async fn move_file(&self, inode: &Inode, drive: u8) -> Result<(), MediaError> {
        let (clock, mut next) = (self.ports.env.clock(), 0);
        while self.is_leaving(drive) {
            let begun = clock.now();
            let Some(end) = self.in_turn(inode, self.move_some(inode, drive, next)).await? else { break };
            next = end;
            self.removals.borrow_mut().insert(drive, Stage::Moving);
            // The writes that were held get their turn, and clients get the drives.
            clock.sleep_until(clock.now() + (clock.now().since(begun) / 2).max(LOOK_INTERVAL)).await;
        }
        Ok(())
    }

    /// Moves the first clusters from `first` on that lie on the drive. Returns their end, if there are any.
    async fn move_some(&self, inode: &Inode, drive: u8, first: u32) -> Result<Option<u32>, MediaError> {
        let on_drive = |(part, run): (Range<u32>, Option<Run>)| {
            Some((part.start, run.filter(|run| run.drive == drive)?))
        };
        let Some((at, old)) = inode.lock().extents.parts(first..u32::MAX).find_map(on_drive) else {
            return Ok(None);
        };
        let old = Run { count: old.count.min(STEP_CLUSTERS), ..old };
        let (clusters, mut new) = (at..at + old.count, Vec::new());
        let moved = async {
            self.reserve(inode, clusters.clone(), Need::Move, &mut new)?;
            self.hold_writes(inode, clusters.clone()).await;
            self.copy(old, &new).await?;
            self.commit_place(inode, clusters.clone(), &new).await?;
            // The commit may have found a new drive dead. The old clusters still have all.
            let survived = self.set().check(drives_of(&new));
            if survived.is_err() {
                self.commit_place(inode, clusters.clone(), &[(at, old)]).await?;
            }
            survived
        };
        let moved = moved.await;
        let mut mapping = inode.lock();
        mapping.moving = 0..0;
        moved.inspect_err(|_| self.free(new.iter().map(|(_, run)| *run)))?;
        let released = Released::Runs(mapping.extents.release(clusters.clone()), mapping.retire_pin());
        new.iter().for_each(|&(at, run)| mapping.extents.assign(at, run));
        self.released.borrow_mut().push(released);
        Ok(Some(clusters.end))
    }

    /// Returns when no write can reach these clusters.
    async fn hold_writes(&self, inode: &Inode, clusters: Range<u32>) {
        let env = &self.ports.env;
        if !env.has_defect(UNHELD_WRITE) {
            let before = std::mem::replace(&mut inode.lock().moving, clusters);
            assert!(before.is_empty(), "a file has one move at a time");
        }
        let pins = inode.lock().retire_pin();
        while pins.iter().any(|pin| pin.strong_count() > 0) && !env.has_defect(UNAWAITED_WRITE) {
            env.clock().sleep_until(env.clock().now() + LOOK_INTERVAL).await;
        }
        // On persistent memory those writes were plain stores of other cores.
        std::sync::atomic::fence(std::sync::atomic::Ordering::Acquire);
    }

    async fn copy(&self, old: Run, new: &[(u32, Run)]) -> Result<(), MediaError> {
        let offsets = |run: &Run| run.bytes().step_by(CLUSTER_BYTES as usize);
        let copy = async |(from, (drive, to)): (u64, (u8, u64))| {
            let (bytes, read) =
                self.ports.read(old.drive, from, IoBuffer::for_overwrite(CLUSTER_BYTES as usize)).await;
            if !self.ports.env.has_defect(UNREAD_SECTOR) {
                read?;
            }
            self.ports.write(drive, to, bytes, Durability::Volatile).await.1
        };
        let places = new.iter().flat_map(|(_, run)| offsets(run).map(|offset| (run.drive, offset)));
        join_all(offsets(&old).zip(places).map(&copy)).await.into_iter().collect::<Result<(), _>>()?;
        if self.ports.env.has_defect(UNFLUSHED_MOVE) {
            return Ok(());
        }
        join_all(each(drives_of(new)).map(|drive| self.ports.flush(drive))).await.into_iter().collect()
    }

    /// Puts these runs into the table in place of a file's clusters, in one commit. That fails only with all drives out.
    async fn commit_place(
        &self,
        inode: &Inode,
        clusters: Range<u32>,
        runs: &[(u32, Run)],
    ) -> Result<(), MediaError> {
        self.thawed().await;
        if self.is_linked(inode) {
            self.record(Record::Release { file: inode.file, clusters });
            runs.iter()
                .for_each(|&(at, run)| drop(self.record(Record::Assign { file: inode.file, at, run })));
        }
        self.settle().await
    }
}

fn drives_of(runs: &[(u32, Run)]) -> u64 {
    runs.iter().fold(0, |all, (_, run)| all | 1 << run.drive)
}
