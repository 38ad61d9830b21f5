//! What administrators ask about pools that have a table, and about the engines of such pools.

use std::{collections::BTreeSet, rc::Rc};

use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use super::{System, making::check_rd_fac};
use crate::{
    pool_map::TargetId,
    pool_service::{command::Command, state::PoolState},
    rdb::records::TableRecord,
    refusal::Refusal,
    rpc::{
        engine::{CopyProgress, CopyState},
        hosting::VpoolName,
        members::Drain,
        redundancy::{PoolProperties, PoolPropertiesRequest, PoolProperty},
        vpools::{VpoolEntry, VpoolState},
    },
    table::{Engine, Event, Replica, Row, State},
};

fn ranks<'a>(replicas: impl Iterator<Item = &'a Replica>) -> Vec<u32> {
    replicas.map(|replica| replica.engine).collect::<BTreeSet<u32>>().into_iter().collect()
}

impl<E: Env> System<E> {
    /// Makes a change, if there is one, and returns all properties. The caller settles it.
    pub(in crate::system) async fn pool_properties(
        self: &Rc<Self>,
        request: &PoolPropertiesRequest,
        number: u64,
    ) -> Result<PoolProperties, Refusal> {
        let pool = self.pool_named(&request.pool)?;
        if let Some(PoolProperty::RdFac(rd_fac)) = request.change {
            if !pool.has_table() {
                self.policy()?;
                check_rd_fac(rd_fac, self.reach.engine_count.get())?;
                self.upgrade_pool(&pool, 0).await?;
                self.steer_soon();
            }
            self.change_system_once(number, || self.set_rd_fac(&pool, rd_fac, request.force))?;
            self.steer_soon();
        }
        let tables = pool.tables.borrow();
        Ok(PoolProperties {
            rd_fac: pool.rd_fac(),
            vpools_per_target: tables.redundancy.map_or(1, |own| own.vpools_per_target),
            has_own_redundancy: tables.redundancy.is_some(),
            is_rebuild_stopped: self.is_paused(&tables.map),
        })
    }

    fn set_rd_fac(&self, pool: &PoolState<E>, rd_fac: u8, force: bool) -> Result<(), Refusal> {
        let before = pool.tables.borrow().redundancy.expect("the pool has a table");
        self.unless_growing(pool.uuid)?;
        let view = self.view_with(pool, rd_fac.max(before.rd_fac), &self.totals())?;
        let staying = view.engines.values().filter(|engine| !engine.is_drained);
        if rd_fac > before.rd_fac {
            check_rd_fac(rd_fac, staying.clone().count())?;
            let fitting = |bytes: Option<u64>| bytes.map_or(u64::MAX, |bytes| bytes / view.replica_bytes);
            let room = staying.fold(0u64, |sum, engine| sum.saturating_add(fitting(engine.free_bytes)));
            let more = |home: &TargetId| u64::from(rd_fac.saturating_sub(before.rd_fac.max(home.level())));
            let needed: u64 = view.homes.iter().map(more).sum();
            if needed > room {
                let text = format!(
                    "rd_fac:{rd_fac} takes {needed} more replicas, and the engines have room for {room}; add engines with dmg pool extend, or raise their bdev_size"
                );
                return Err(Refusal::new(Status::NO_SPACE, text));
            }
        }
        if rd_fac < before.rd_fac && !force && !pool.tables.borrow().containers.is_empty() {
            let text = format!(
                "the pool's containers and classes may count on rd_fac:{}; --force lowers it all the same",
                before.rd_fac
            );
            return Err(Refusal::new(Status::IN_USE, text));
        }
        pool.apply(&Command::Redundancy(TableRecord { rd_fac, ..before }), &self.config.limits).map(drop)
    }

    /// The engines that could serve a vpool now.
    pub(in crate::system) fn available(&self, row: &Row) -> Vec<u32> {
        let is_sound = |replica: &&Replica| replica.state.is_complete() && replica.state != State::Damaged;
        ranks(row.replicas.iter().filter(is_sound).filter(|replica| self.life_of(replica.engine).is_some()))
    }

    /// Takes the steps that are due, so that a pool does not look healthy right before a move.
    pub(in crate::system) fn steer_now(self: &Rc<Self>, pool: &Rc<PoolState<E>>) -> Result<(), Refusal> {
        self.steer(pool, &self.totals()).map(drop)
    }

    /// What an administrator hears of a vpool.
    pub(in crate::system) fn vpool_entry(
        &self,
        pool: &PoolState<E>,
        ordinal: u32,
        bytes: Option<u64>,
        is_paused: bool,
    ) -> VpoolEntry {
        let (tables, progress) =
            (pool.tables.borrow(), self.steering.of(VpoolName { pool: pool.uuid, ordinal }));
        let row = &tables.rows[ordinal as usize];
        let is_there = |replica: &&Replica| self.life_of(replica.engine).is_some();
        let primary = row.primary().filter(is_there);
        let is_changing = primary.is_none_or(|primary| {
            primary.number != progress.served_term
                || progress.closing.is_some_and(|(term, _)| term == primary.number)
        });
        let is_filling = row.kept().filter(is_there).any(|replica| !replica.state.is_complete());
        let is_shedding = row
            .replicas
            .iter()
            .filter(is_there)
            .any(|replica| replica.is_retiring || replica.state == State::Leaving);
        let rd_fac = pool.rd_fac().max(tables.map.targets()[ordinal as usize].id.level());
        let state = match (primary, self.available(row).len() > usize::from(rd_fac)) {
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
        VpoolEntry {
            ordinal,
            bytes,
            primary: primary.map(|primary| primary.engine),
            replicas: ranks(row.kept()),
            in_sync,
            state,
            resync,
            rd_fac,
        }
    }

    /// Forgets the replicas of an engine whose storage is given up. Returns whether the pool has lost a vpool with them.
    pub(in crate::system) fn give_up_replicas(
        &self,
        pool: &PoolState<E>,
        rank: u32,
    ) -> Result<bool, Refusal> {
        let lost = || pool.tables.borrow().rows.iter().filter(|row| row.is_lost()).count();
        let (before, count) = (lost(), pool.tables.borrow().rows.len() as u32);
        self.change_rows(pool, (0..count).map(|ordinal| (ordinal, Event::GivenUp(rank))).collect())?;
        Ok(lost() > before)
    }

    /// How far the resync of a replica is, if one runs.
    pub(super) fn progress_of(&self, pool: Uuid, ordinal: u32, replica: &Replica) -> Option<CopyProgress> {
        let progress = replica.state.is_resyncing().then(|| self.steering.of(VpoolName { pool, ordinal }))?;
        let report = progress
            .sessions
            .iter()
            .find(|report| (report.session, report.state) == (replica.number, CopyState::None));
        report.map(|report| report.progress)
    }

    /// Refuses to drain engines without which a pool would have too few.
    pub(in crate::system) fn check_enough_left(&self, going: &[u32]) -> Result<(), Refusal> {
        for pool in self.table_pools() {
            self.check_levels_stay(&pool, going)?;
            let (totals, delay) = (self.totals(), self.repair_delay()?);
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
            let moving = view
                .rows
                .iter()
                .flat_map(Row::kept)
                .filter(|replica| going.contains(&replica.engine))
                .count() as u64;
            let fitting = staying
                .map(|(_, engine)| engine.free_bytes.map_or(u64::MAX, |bytes| bytes / view.replica_bytes));
            let room = fitting.fold(0, u64::saturating_add);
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
    pub(in crate::system) fn drain_of_replicas(&self, rank: u32) -> Drain {
        let mut to = None;
        for pool in self.table_pools() {
            let tables = pool.tables.borrow();
            let is_left = |replica: &Replica| replica.state != State::Leaving || self.life_of(rank).is_some();
            if tables.rows.iter().any(|row| row.on(rank).is_some_and(is_left)) {
                return Drain::UnderWay;
            }
            let mut homeless = tables
                .map
                .targets_of(rank)
                .filter_map(|(_, ordinal)| tables.rows[ordinal as usize].primary());
            to = to.or(homeless.next().map(|primary| primary.engine));
        }
        Drain::Done { to: to.unwrap_or(self.config.rank) }
    }
}
