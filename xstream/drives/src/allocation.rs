//! Files get clusters, and give them back.
//!
//! ```text
//! free ──► reserved ──► zeroed ──► recorded ──► in the inode ──► released ──► free
//! ```

use std::{
    future::Future,
    ops::Range,
    rc::Rc,
    sync::{Arc, Weak},
    time::Duration,
};

use daos_xstream::{Bug, Clock, Env, MediaError, join_all};

use crate::{
    CLUSTER_BYTES, Manager,
    extents::Run,
    inode::Inode,
    placement::{self, Offer, Role},
    set::each,
    table::Record,
};

const RECLAIM_INTERVAL: Duration = Duration::from_secs(1);

/// Why a file wants clusters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Need {
    Write,
    /// Writes are expected. A drive that is nearly full gives nothing for that.
    Ahead,
    Preallocation,
    /// They replace clusters of a drive that is being emptied.
    Move,
}

/// Clusters whose release is durable.
pub enum Released {
    /// Those of a removed file, once it is closed.
    File(Arc<Inode>),
    /// These, once the transfers with these pins have ended.
    Runs(Vec<Run>, Vec<Weak<()>>),
}

impl<E: Env> Manager<E> {
    pub(crate) fn offers(&self) -> Vec<Offer> {
        let offer = |drive: u8| {
            let label = &self.set().drive(drive).label;
            Offer {
                drive,
                roles: label.roles,
                clusters: self.set().clusters_of(drive) as u32,
                free: self.spaces.borrow()[&drive].free(),
            }
        };
        each(self.set().staying()).map(offer).collect()
    }

    /// Refuses so many more runs for a file if the table would grow too large for the smallest drive.
    /// Columns are refused first, and their data stays copied. Heaps and stamps are refused last.
    pub(crate) fn check_table_room(&self, path: &str, runs: usize) -> Result<(), MediaError> {
        let sixteenths = match Role::of(path) {
            Role::Data if placement::is_column(path) => 8,
            Role::Data | Role::Wal => 10,
            Role::Meta => 12,
        };
        self.check_table_within(sixteenths, runs)
    }

    /// The same for clusters that move. They leave room for heaps.
    pub(crate) fn check_table_for_move(&self, runs: usize) -> Result<(), MediaError> {
        self.check_table_within(11, runs)
    }

    fn check_table_within(&self, sixteenths: u64, runs: usize) -> Result<(), MediaError> {
        match each(self.set().live()).map(|drive| self.set().drive(drive).label.area_bytes()).min() {
            Some(room) if self.table.borrow().bytes() + 32 * runs as u64 <= room / 16 * sixteenths => Ok(()),
            Some(_) => Err(MediaError::Full("the file table on the smallest drive".to_owned())),
            None => self.set().check(u64::MAX),
        }
    }

    /// Runs one change of a file's clusters at a time.
    pub(crate) async fn in_turn<T>(&self, inode: &Inode, change: impl Future<Output = T>) -> T {
        while !self.busy.borrow_mut().insert(inode.file) {
            self.less_busy.notified().await;
        }
        let outcome = change.await;
        self.busy.borrow_mut().remove(&inode.file);
        self.less_busy.notify_all();
        outcome
    }

    /// Fills the holes among these clusters of a file.
    pub(crate) async fn allocate(
        &self,
        inode: &Inode,
        clusters: Range<u32>,
        need: Need,
    ) -> Result<(), MediaError> {
        let change = async {
            let runs = loop {
                self.set().check(inode.lock().extents.drives())?;
                let mut runs = Vec::new();
                let prepared = async {
                    self.reserve(inode, clusters.clone(), need, &mut runs)?;
                    self.zero(&runs, need).await
                };
                let Err(error) = prepared.await else { break runs };
                self.free(runs.iter().map(|(_, run)| *run));
                // If a drive has failed just now, another one may serve.
                if !matches!(error, MediaError::Lost(_)) || self.set().live() == 0 {
                    return Err(error);
                }
            };
            self.thawed().await;
            if !runs.is_empty() && self.is_linked(inode) {
                runs.iter()
                    .for_each(|&(at, run)| drop(self.record(Record::Assign { file: inode.file, at, run })));
                if !self.ports.env.planted(Bug::UnrecordedCluster) {
                    self.settle_or_lose(inode, &runs).await?;
                }
            }
            runs.into_iter().for_each(|(at, run)| inode.lock().extents.assign(at, run));
            Ok(())
        };
        self.in_turn(inode, change).await
    }

    /// A commit fails only with all drives out. Then the inode gets the runs all the same, and is lost like its entry in the table.
    async fn settle_or_lose(&self, inode: &Inode, runs: &[(u32, Run)]) -> Result<(), MediaError> {
        self.settle()
            .await
            .inspect_err(|_| runs.iter().for_each(|&(at, run)| inode.lock().extents.assign(at, run)))
    }

    pub(crate) fn is_linked(&self, inode: &Inode) -> bool {
        self.table.borrow().files.contains_key(&inode.file)
    }

    pub(crate) fn reserve(
        &self,
        inode: &Inode,
        clusters: Range<u32>,
        need: Need,
        runs: &mut Vec<(u32, Run)>,
    ) -> Result<(), MediaError> {
        self.reclaim();
        let extents = &inode.lock().extents;
        let home = self.table.borrow().files.get(&inode.file).map_or(inode.home, |entry| entry.home);
        for (mut hole, _) in extents.parts(clusters).filter(|(_, run)| run.is_none() || need == Need::Move) {
            while !hole.is_empty() {
                match need {
                    Need::Move => self.check_table_for_move(runs.len())?,
                    _ => self.check_table_room(&inode.path, runs.len())?,
                }
                let offer = placement::next_drive(&self.offers(), inode.role, home, extents.drives());
                let offer = offer.filter(|offer| need != Need::Ahead || offer.free > offer.clusters / 8);
                let offer = offer.ok_or_else(|| MediaError::Full(inode.path.clone()))?;
                let (drive, count) = (offer.drive, offer.free_for(inode.role).min(hole.len() as u32));
                let near = extents
                    .before(hole.start)
                    .filter(|(_, run)| run.drive == drive)
                    .map(|(_, run)| run.end());
                let taken = self.spaces.borrow_mut().entry(drive).or_default().take(count, near);
                let taken = taken.expect("the drive has offered a cluster");
                runs.push((hole.start, Run { drive, start: taken.start, count: taken.len() as u32 }));
                hole.start += taken.len() as u32;
            }
        }
        self.publish_room();
        Ok(())
    }

    async fn zero(&self, runs: &[(u32, Run)], need: Need) -> Result<(), MediaError> {
        let on_drive = async |drive: u8| {
            for (_, run) in runs.iter().filter(|(_, run)| run.drive == drive) {
                self.ports.zero(drive, run.bytes(), need == Need::Preallocation).await?;
            }
            if self.ports.env.planted(Bug::StaleCluster) { Ok(()) } else { self.ports.flush(drive).await }
        };
        let drives = runs.iter().fold(0, |all, (_, run)| all | 1 << run.drive);
        join_all(each(drives).map(&on_drive)).await.into_iter().collect()
    }

    /// Takes these clusters from a file.
    pub(crate) async fn release(&self, inode: &Inode, clusters: Range<u32>) -> Result<(), MediaError> {
        let change = async {
            self.thawed().await;
            // A discard promises nothing. So one that splits a run is left out before it takes the table's room from heaps.
            let around = inode.lock().extents.before(clusters.start);
            if around.is_some_and(|(at, run)| clusters.end < at + run.count)
                && self.check_table_within(11, 1).is_err()
            {
                return Ok(());
            }
            let released = {
                let mut mapping = inode.lock();
                Released::Runs(mapping.extents.release(clusters.clone()), mapping.retire_pin())
            };
            if self.is_linked(inode) {
                self.record(Record::Release { file: inode.file, clusters });
            }
            self.settle().await.map(|()| self.released.borrow_mut().push(released))
        };
        self.in_turn(inode, change).await
    }

    /// Frees the released clusters that no transfer can reach any more.
    pub(crate) fn reclaim(&self) {
        let is_idle = |released: &mut Released| match released {
            _ if self.ports.env.planted(Bug::EarlyReuse) => true,
            Released::File(inode) => Arc::strong_count(inode) == 1,
            Released::Runs(_, pins) => pins.iter().all(|pin| pin.strong_count() == 0),
        };
        for released in self.released.borrow_mut().extract_if(.., is_idle) {
            match released {
                Released::File(inode) => self.free(inode.lock().extents.runs().map(|(_, run)| run)),
                Released::Runs(runs, _) => self.free(runs.into_iter()),
            }
        }
        self.publish_room();
    }

    fn publish_room(&self) {
        let offers = self.offers().into_iter().filter(|offer| offer.roles.meta || offer.roles.data);
        self.set().set_room(offers.map(|offer| u64::from(offer.free_for(Role::Data)) * CLUSTER_BYTES).sum());
    }

    /// Frees clusters whose last user has gone, also while nobody asks for any.
    pub(crate) async fn keep_reclaiming(self: Rc<Self>) {
        let clock = self.ports.env.clock();
        loop {
            clock.sleep_until(clock.now() + RECLAIM_INTERVAL).await;
            self.reclaim();
        }
    }

    pub(crate) fn free(&self, runs: impl Iterator<Item = Run>) {
        runs.for_each(|run| {
            self.spaces.borrow_mut().entry(run.drive).or_default().give(run.start..run.end())
        });
    }
}
