//! What administrators ask about pools that have a table, and about the engines of such pools.

use std::{collections::BTreeMap, rc::Rc};

use daos_dsm::rpc::{
    engine::CopyProgress,
    hosting::VpoolName,
    members::{CopyEntry, Drain},
    vpools::{VpoolEntry, VpoolState},
};
use daos_dsm_base::replication::table::{Replica, State};
use daos_xstream::Env;

use super::tracker::Tracker;
use crate::{
    pool_service::{PoolService, state::PoolState},
    system::membership::{Roster, ranks},
};

/// Describes vpools to administrators.
pub struct VpoolStatus<E: Env> {
    pub(super) service: Rc<PoolService<E>>,
    pub(super) roster: Rc<Roster<E>>,
    pub(super) tracker: Rc<Tracker<E>>,
}

impl<E: Env> VpoolStatus<E> {
    /// What an administrator hears of a vpool.
    pub fn vpool_entry(
        &self,
        pool: &PoolState<E>,
        ordinal: u32,
        bytes: Option<u64>,
        is_paused: bool,
    ) -> VpoolEntry {
        let (tables, progress) =
            (pool.tables.borrow(), self.tracker.progress(VpoolName { pool: pool.uuid, ordinal }));
        let row = &tables.rows[ordinal as usize];
        let is_there = |replica: &&Replica| self.roster.life_of(replica.engine).is_some();
        let primary = row.primary().filter(is_there);
        let is_changing = primary.is_none_or(|primary| {
            primary.number != progress.served_term
                || progress.closing.is_some_and(|(term, _)| term == primary.number)
        });
        let is_fork = |replica: &Replica| pool.floor(ordinal).forks().any(|fork| fork == replica.engine);
        let needs_resync =
            |replica: &Replica| !replica.state.is_complete() || self.roster.has_lost_session(row, replica);
        let is_filling =
            row.kept().filter(is_there).any(|replica| needs_resync(replica) && !is_fork(replica));
        let is_shedding = row
            .replicas
            .iter()
            .filter(is_there)
            .filter(|replica| !self.tracker.is_abandoned(&progress, replica))
            .any(|replica| replica.is_retiring || replica.state == State::Leaving);
        let rd_fac = pool.rd_fac().max(tables.map.targets()[ordinal as usize].id.level());
        let state = match (primary, self.roster.available(row).len() > usize::from(rd_fac)) {
            _ if row.is_lost() => VpoolState::Lost,
            (None, _) => VpoolState::Unavailable,
            (_, true) if is_changing || ((is_filling || is_shedding) && !is_paused) => VpoolState::Moving,
            (_, true) => VpoolState::Healthy,
            (_, false) if is_filling && !is_paused => VpoolState::Repairing,
            (_, false) => VpoolState::Degraded,
        };
        drop(progress);
        let resync = row
            .replicas
            .iter()
            .filter_map(|replica| self.tracker.progress_of(pool.uuid, ordinal, replica))
            .reduce(CopyProgress::and);
        let in_sync = ranks(row.replicas.iter().filter(|replica| replica.state.is_complete()));
        let mut entry = VpoolEntry::new(ordinal, state);
        (entry.bytes, entry.primary) = (bytes, primary.map(|primary| primary.engine));
        (entry.replicas, entry.in_sync) = (ranks(row.kept()), in_sync);
        (entry.resync, entry.rd_fac) = (resync, rd_fac);
        entry
    }

    /// How far the replicas of a drained engine have left it.
    pub fn drain_of_replicas(&self, rank: u32) -> Drain {
        let mut to = None;
        for pool in self.service.pools.with_table() {
            let tables = pool.tables.borrow();
            let is_left =
                |replica: &Replica| replica.state != State::Leaving || self.roster.life_of(rank).is_some();
            let waits = |(ordinal, row): (u32, &daos_dsm_base::replication::table::Row)| {
                let progress = self.tracker.progress(VpoolName { pool: pool.uuid, ordinal });
                !row.is_lost()
                    && row.on(rank).is_some_and(|replica| {
                        is_left(replica) && !self.tracker.is_abandoned(&progress, replica)
                    })
            };
            if (0..).zip(&tables.rows).any(waits) {
                return Drain::UnderWay;
            }
            let mut homeless = tables
                .map
                .targets_of(rank)
                .filter_map(|(_, ordinal)| tables.rows[ordinal as usize].primary());
            to = to.or(homeless.next().map(|primary| primary.engine));
        }
        Drain::Done { to: to.unwrap_or(self.service.leadership.config.rank) }
    }

    /// For each engine, by rank: the other engines that have replicas of its vpools.
    pub fn copies_by_home(&self) -> BTreeMap<u32, Vec<CopyEntry>> {
        let mut all = BTreeMap::<(u32, u32), CopyEntry>::new();
        for pool in self.service.pools.with_table() {
            let tables = pool.tables.borrow();
            for ((ordinal, row), target) in (0..).zip(&tables.rows).zip(tables.map.targets()) {
                let home = target.id.rank;
                for replica in row.kept().filter(|replica| replica.engine != home) {
                    let (holder, is_there) = (replica.engine, self.roster.life_of(replica.engine).is_some());
                    let blank = CopyEntry {
                        holder,
                        serves: false,
                        is_whole: true,
                        progress: CopyProgress::default(),
                        is_there,
                    };
                    let entry = all.entry((home, holder)).or_insert(blank);
                    // A primary elsewhere stands for the home's replica, which it resyncs.
                    let at_home = row.on(home).filter(|_| replica.state.is_primary());
                    let copied = at_home.unwrap_or(replica);
                    entry.serves |= at_home.is_some();
                    entry.is_whole &= copied.state.is_complete();
                    entry.progress = entry
                        .progress
                        .and(self.tracker.progress_of(pool.uuid, ordinal, copied).unwrap_or_default());
                }
            }
        }
        let mut by_home = BTreeMap::<u32, Vec<CopyEntry>>::new();
        all.into_iter().for_each(|((home, _), entry)| by_home.entry(home).or_default().push(entry));
        by_home
    }
}
