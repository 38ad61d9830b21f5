//! Shows a pool and its engines as the policy needs to see them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{pool_map::PoolMap, rpc::hosting::VpoolName};
use daos_dsm_base::{
    refusal::Refusal,
    replication::table::{Engine, Hints, Presence, Row, View},
};
use daos_xstream::{Bug, Clock, Env};

use super::{
    hosts::Hosts,
    inspection::Inspector,
    stops::STOP_TOGETHER,
    tracker::{Progress, Tracker, UNFIT_AFTER},
};
use crate::{
    pool_service::{PoolService, state::PoolState},
    records::TableRecord,
    system::{
        membership::{Properties, Roster},
        pools::{FIRST_TABLE, alone},
        register::Register,
        space::Accounts,
    },
};

/// An engine that runs is heard within this time.
const HEARD_WITHIN: Duration = Duration::from_millis(600);
/// How long a replica rests after its first failure, and at most. The time doubles with each.
const REST: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));

/// What all pools take of each engine, by rank.
pub struct Totals {
    bytes: BTreeMap<u32, u64>,
    resyncs: BTreeMap<u32, u32>,
}

impl Totals {
    pub fn bytes_of(&self, rank: u32) -> u64 {
        self.bytes.get(&rank).copied().unwrap_or_default()
    }
}

/// Makes views of pools, and answers what follows from them alone.
pub struct Views<E: Env> {
    pub(super) service: Rc<PoolService<E>>,
    pub(super) register: Rc<Register<E>>,
    pub(super) roster: Rc<Roster<E>>,
    pub(super) properties: Rc<Properties<E>>,
    pub(super) accounts: Rc<Accounts<E>>,
    pub(super) hosts: Rc<Hosts<E>>,
    pub(super) tracker: Rc<Tracker<E>>,
    pub(super) inspector: Rc<Inspector<E>>,
}

impl<E: Env> Views<E> {
    pub fn totals(&self) -> Totals {
        let mut resyncs = BTreeMap::<u32, u32>::new();
        for pool in self.service.pools.with_table() {
            for row in &pool.tables.borrow().rows {
                for replica in row.replicas.iter().filter(|replica| replica.state.is_resyncing()) {
                    for end in row.primary().into_iter().chain([replica]) {
                        *resyncs.entry(end.engine).or_default() += 1;
                    }
                }
            }
        }
        Totals { bytes: self.accounts.bytes_taken(), resyncs }
    }

    pub fn view(&self, pool: &PoolState<E>, totals: &Totals) -> Result<View, Refusal> {
        self.view_with(pool, pool.rd_fac(), totals)
    }

    /// The same if the pool had this `rd_fac`. A pool without a table is shown with the one that it would get.
    pub fn view_with(&self, pool: &PoolState<E>, rd_fac: u8, totals: &Totals) -> Result<View, Refusal> {
        let tables = pool.tables.borrow();
        let hints = |(ordinal, row): (u32, &Row)| {
            let (progress, floor) =
                (self.tracker.progress(VpoolName { pool: pool.uuid, ordinal }), pool.floor(ordinal));
            let mut hints =
                Hints { held: self.inspector.held(&progress, row, &floor), ..self.hints(&progress, row) };
            // Another engine gets a replica in its place.
            hints.unfit.extend(floor.forks());
            hints
        };
        let record = TableRecord { rd_fac, ..tables.redundancy.unwrap_or(FIRST_TABLE) };
        if tables.redundancy.is_none() {
            let rows: Vec<Row> = tables.map.targets().iter().map(|target| alone(target.id)).collect();
            let (hints, replica_bytes) =
                (vec![Hints::default(); rows.len()], tables.record.bytes / rows.len() as u64);
            return Ok(View { hints, replica_bytes, ..self.view_of(&tables.map, record, rows, totals)? });
        }
        Ok(View {
            hints: (0..).zip(&tables.rows).map(hints).collect(),
            replica_bytes: tables.record.bytes / tables.rows.len() as u64,
            ..self.view_of(&tables.map, record, tables.rows.clone(), totals)?
        })
    }

    /// The same without hints and sizes, of a pool that need not exist.
    pub fn view_of(
        &self,
        map: &PoolMap,
        record: TableRecord,
        rows: Vec<Row>,
        totals: &Totals,
    ) -> Result<View, Refusal> {
        let (delay, mut engines) = (self.properties.repair_delay()?, BTreeMap::new());
        for first in map.targets().iter().filter(|target| target.id.index == 0) {
            let mut engine = self.engine_view(first.id.rank, delay, totals)?;
            if engine.life().is_none() {
                engine.fault_domain = map.domain_path(first.domain);
                let usual = map.targets_of(first.id.rank).filter(|(id, _)| id.level() == 0);
                engine.targets = usual.count() as u32 / u32::from(record.vpools_per_target);
            }
            engines.insert(first.id.rank, engine);
        }
        // Other engines hold replicas only while the pool has too few of its own.
        let counts = |engine: &Engine| !engine.is_drained && engine.presence != Presence::Gone;
        let mut missing = (usize::from(record.rd_fac) + 1)
            .saturating_sub(engines.values().filter(|engine| counts(engine)).count());
        let holders: BTreeSet<u32> =
            rows.iter().flat_map(|row| &row.replicas).map(|replica| replica.engine).collect();
        let mut spares: Vec<u32> =
            if missing > 0 { self.roster.engines.borrow().keys().copied().collect() } else { Vec::new() };
        spares.retain(|rank| self.roster.life_of(*rank).is_some() && !holders.contains(rank));
        spares.sort_by_cached_key(|rank| {
            let free = self.engine_view(*rank, delay, totals).map_or(Some(0), |engine| engine.free_bytes);
            (Reverse(free.unwrap_or(u64::MAX)), totals.bytes_of(*rank))
        });
        for rank in holders.iter().copied().chain(spares) {
            if let Entry::Vacant(place) = engines.entry(rank) {
                let engine = self.engine_view(rank, delay, totals)?;
                let is_borrowed = missing > 0 && counts(&engine);
                missing -= usize::from(is_borrowed);
                if is_borrowed || holders.contains(&rank) {
                    place.insert(Engine { is_drained: !is_borrowed, ..engine });
                }
            }
        }
        // An engine that has just started again may have failed together with one that is still silent.
        let members = self.roster.engines.borrow();
        let last_join = engines.keys().filter_map(|rank| Some(members.get(rank)?.joined)).max();
        for (rank, engine) in &mut engines {
            engine.is_lively &= members.get(rank).map(|member| member.heard) >= last_join;
        }
        let mut generations: Vec<u32> = map.spans().into_iter().map(|span| span.end).collect();
        generations.dedup();
        let (homes, is_paused) =
            (map.targets().iter().map(|target| target.id).collect(), self.roster.is_paused(map));
        Ok(View {
            rows,
            hints: Vec::new(),
            homes,
            generations,
            engines,
            rd_fac: record.rd_fac,
            replica_bytes: 0,
            is_paused,
        })
    }

    pub(super) fn engine_view(&self, rank: u32, delay: Duration, totals: &Totals) -> Result<Engine, Refusal> {
        let (presence, members, now) =
            (self.hosts.presence(rank, delay)?, self.roster.engines.borrow(), self.service.env.clock().now());
        let member = members.get(&rank);
        // Of an engine that has been away since release 0.1.0 nothing is stored. It counts as the smallest one that runs.
        let smallest = || members.values().map(|member| member.join.bytes).min();
        let offer = match member {
            Some(member) => Some(member.join.bytes),
            None => self.register.offer(rank)?.or_else(smallest),
        };
        let offer = offer.filter(|bytes| *bytes > 0 && !self.service.env.planted(Bug::ForgottenReserve));
        Ok(Engine {
            presence,
            is_lively: member.is_some_and(|member| now.since(member.heard) < HEARD_WITHIN),
            fault_domain: member
                .filter(|_| !self.service.env.planted(Bug::NewRack))
                .map(|member| member.join.fault_domain.clone())
                .unwrap_or_default(),
            targets: member.map_or(1, |member| member.join.targets.len() as u32),
            free_bytes: offer.map(|offer| offer.saturating_sub(totals.bytes_of(rank))),
            is_drained: self.roster.wishes.of(rank).is_drained,
            is_stopping: self.hosts.stopping_for(rank).is_some_and(|time| time >= STOP_TOGETHER)
                && !self.service.credits.delay_a_stop(),
            resyncs: totals.resyncs.get(&rank).copied().unwrap_or_default(),
        })
    }

    fn hints(&self, progress: &Progress, row: &Row) -> Hints {
        let is_closing =
            progress.closing.zip(row.primary()).is_some_and(|((term, _), primary)| term == primary.number);
        let mut hints = Hints { is_closing, ..Hints::default() };
        hints.heir = progress.closing.and_then(|(term, heir)| heir.filter(|_| term == progress.served_term));
        for (engine, setback) in &progress.setbacks {
            let age = self.service.env.clock().now().since(setback.last);
            if self.tracker.counts(*engine, setback) {
                let rest = REST.0.saturating_mul(1 << (setback.count - 1).min(16)).min(REST.1);
                hints.resting.extend((age < rest).then_some(*engine));
                let is_unfit = setback.count >= UNFIT_AFTER && !self.service.env.planted(Bug::EndlessWait);
                hints.unfit.extend(is_unfit.then_some(*engine));
            }
        }
        hints
    }
}
