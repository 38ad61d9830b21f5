//! What administrators ask about pools that have a table, and about the engines of such pools.

use std::rc::Rc;

use daos_dsm::rpc::{
    engine::{CopyProgress, CopyState},
    hosting::VpoolName,
    members::Drain,
    vpools::{VpoolEntry, VpoolState},
};
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use super::Steering;
use crate::{
    pool_service::state::PoolState,
    refusal::Refusal,
    system::membership::ranks,
    table::{Engine, Event, Replica, State},
};

impl<E: Env> Steering<E> {
    /// Takes the steps that are due, so that a pool does not look healthy right before a move.
    pub fn steer_now(self: &Rc<Self>, pool: &Rc<PoolState<E>>) -> Result<(), Refusal> {
        self.steer(pool, &self.totals()).map(drop)
    }

    /// What an administrator hears of a vpool.
    pub fn vpool_entry(
        &self,
        pool: &PoolState<E>,
        ordinal: u32,
        bytes: Option<u64>,
        is_paused: bool,
    ) -> VpoolEntry {
        let (tables, progress) =
            (pool.tables.borrow(), self.progress(VpoolName { pool: pool.uuid, ordinal }));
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
            .filter(|replica| !self.is_abandoned(&progress, replica))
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
            .filter_map(|replica| self.progress_of(pool.uuid, ordinal, replica))
            .reduce(CopyProgress::and);
        let in_sync = ranks(row.replicas.iter().filter(|replica| replica.state.is_complete()));
        let mut entry = VpoolEntry::new(ordinal, state);
        (entry.bytes, entry.primary) = (bytes, primary.map(|primary| primary.engine));
        (entry.replicas, entry.in_sync) = (ranks(row.kept()), in_sync);
        (entry.resync, entry.rd_fac) = (resync, rd_fac);
        entry
    }

    /// Forgets the replicas of an engine whose storage is given up. Returns whether the pool has lost a vpool with them.
    pub fn give_up_replicas(&self, pool: &PoolState<E>, rank: u32) -> Result<bool, Refusal> {
        let lost = || pool.tables.borrow().rows.iter().filter(|row| row.is_lost()).count();
        let (before, count) = (lost(), pool.tables.borrow().rows.len() as u32);
        self.change_rows(pool, (0..count).map(|ordinal| (ordinal, Event::GivenUp(rank))).collect())?;
        Ok(lost() > before)
    }

    /// How far the resync of a replica is, if one runs.
    pub(super) fn progress_of(&self, pool: Uuid, ordinal: u32, replica: &Replica) -> Option<CopyProgress> {
        let progress = replica.state.is_resyncing().then(|| self.progress(VpoolName { pool, ordinal }))?;
        let report = progress
            .sessions
            .iter()
            .find(|report| (report.session, report.state) == (replica.number, CopyState::None));
        report.map(|report| report.progress)
    }

    /// Refuses to drain engines without which a pool would have too few.
    pub fn check_enough_left(&self, going: &[u32]) -> Result<(), Refusal> {
        for pool in self.service.pools.with_table() {
            self.check_levels_stay(&pool, going)?;
            let (totals, delay) = (self.totals(), self.properties.repair_delay()?);
            let mut view = self.view(&pool, &totals)?;
            let is_staying = |rank: &u32, engine: &Engine| !engine.is_drained && !going.contains(rank);
            if view.engines.iter().filter(|(rank, engine)| is_staying(rank, engine)).count()
                <= usize::from(view.rd_fac)
            {
                // It borrows other engines then.
                for rank in self.register.engines()?.keys() {
                    view.engines.insert(*rank, self.engine_view(*rank, delay, &totals)?);
                }
            }
            let staying = view.engines.iter().filter(|(rank, engine)| is_staying(rank, engine));
            let (name, wanted) = (pool.name(), usize::from(view.rd_fac) + 1);
            if staying.clone().count() < wanted {
                let text = format!(
                    "each vpool of pool {name} lies on {wanted} engines, and {} would be left; add an engine with dmg pool extend first",
                    staying.count()
                );
                return Err(Refusal::new(Status::INVALID, text));
            }
            // A move that is under way has a replica at both ends. One of them needs no room in the end.
            let (mut moving, mut surplus) = (0, 0);
            for (ordinal, row) in view.rows.iter().enumerate() {
                let stays =
                    |rank: u32| view.engines.get(&rank).is_some_and(|engine| is_staying(&rank, engine));
                let placed = row.replicas.iter().filter(|replica| stays(replica.engine)).count();
                let leaving = row.kept().filter(|replica| going.contains(&replica.engine)).count();
                moving += leaving.min(view.wanted(ordinal).saturating_sub(placed)) as u64;
                surplus += placed.saturating_sub(view.wanted(ordinal)) as u64;
            }
            let fitting = staying
                .map(|(_, engine)| engine.free_bytes.map_or(u64::MAX, |bytes| bytes / view.replica_bytes));
            let room = fitting.fold(surplus, u64::saturating_add);
            if moving > room {
                let text = format!(
                    "{moving} replicas of pool {name} would move, and its other engines have room for {room}; add an engine with dmg pool extend first"
                );
                return Err(Refusal::new(Status::NO_SPACE, text));
            }
        }
        Ok(())
    }

    /// How far the replicas of a drained engine have left it.
    pub fn drain_of_replicas(&self, rank: u32) -> Drain {
        let mut to = None;
        for pool in self.service.pools.with_table() {
            let tables = pool.tables.borrow();
            let is_left =
                |replica: &Replica| replica.state != State::Leaving || self.roster.life_of(rank).is_some();
            let waits = |(ordinal, row): (u32, &crate::table::Row)| {
                let progress = self.progress(VpoolName { pool: pool.uuid, ordinal });
                !row.is_lost()
                    && row
                        .on(rank)
                        .is_some_and(|replica| is_left(replica) && !self.is_abandoned(&progress, replica))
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

    /// Refuses to drain engines without which a level of the pool would have too few.
    fn check_levels_stay(&self, pool: &PoolState<E>, going: &[u32]) -> Result<(), Refusal> {
        let engines = self.roster.own_engines(pool);
        let left = engines.iter().filter(|rank| !going.contains(rank)).count();
        match pool.tables.borrow().map.levels().iter().map(|(level, _)| usize::from(*level)).max() {
            Some(level) if left <= level && left < engines.len() => {
                let text = format!(
                    "pool {} has data with rd_fac:{level}, and {left} engines would be left; add an engine with dmg pool extend first",
                    pool.name()
                );
                Err(Refusal::new(Status::INVALID, text))
            }
            _ => Ok(()),
        }
    }
}
