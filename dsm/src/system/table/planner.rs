//! Shows each pool to the policy, takes the steps that it proposes, and starts the work that follows from the rows.

use std::{collections::BTreeMap, rc::Rc, time::Duration};

use daos_xstream::{Bug, Class, Clock, Env, Spawn, race};

use super::{Progress, SETBACKS_COUNT, System};
use crate::{
    pool_map::PoolMap,
    pool_service::state::PoolState,
    refusal::Refusal,
    rpc::hosting::VpoolName,
    table::{Engine, Hints, Row, Step, View},
};

/// How often the planner looks by itself.
const INTERVAL: Duration = Duration::from_millis(250);
/// News that comes within this time is dealt with in one round.
const TOGETHER: Duration = Duration::from_micros(500);
/// An engine that runs is heard within this time.
const HEARD_WITHIN: Duration = Duration::from_millis(600);
/// Engines that ask to stop within this time do not hand vpools to each other.
pub(super) const STOP_TOGETHER: Duration = Duration::from_millis(300);
/// One that is still there after this time is taken to stay.
const STOP_MAX: Duration = Duration::from_secs(30);
/// How long a replica rests after its first failure, and at most. The time doubles with each.
const REST: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));
/// A replica that has failed so often is replaced.
const UNFIT_AFTER: u32 = 3;

/// What all pools take of each engine, by rank.
pub(super) struct Totals {
    bytes: BTreeMap<u32, u64>,
    resyncs: BTreeMap<u32, u32>,
}

impl Totals {
    pub fn bytes_of(&self, rank: u32) -> u64 {
        self.bytes.get(&rank).copied().unwrap_or_default()
    }
}

impl<E: Env> System<E> {
    /// Has the planner look at all pools. It begins with the first pool that has a table.
    pub(in crate::system) fn steer_soon(self: &Rc<Self>) {
        self.steering.wake.notify_one();
        if !self.table_pools().is_empty() && !self.steering.is_running.replace(true) {
            let system = self.clone();
            self.env.scheduler().spawn(Class::Service, "plan vpools", async move {
                let _ = race(system.over(), system.keep_steering()).await;
            });
        }
    }

    async fn keep_steering(self: &Rc<Self>) {
        let (clock, scheduler) = (self.env.clock(), self.env.scheduler());
        loop {
            let mut totals = self.totals();
            for pool in self.table_pools() {
                let steered = self.steer(&pool, &totals);
                if let Err(refusal) = &steered {
                    tracing::debug!(pool = %pool.uuid, error = refusal.message, "the table of a pool stays as it is");
                }
                let has_to_yield = scheduler.should_yield();
                if has_to_yield {
                    scheduler.yield_now().await;
                }
                if has_to_yield || steered.unwrap_or(false) {
                    totals = self.totals();
                }
            }
            let _ = race(self.steering.wake.notified(), clock.sleep_until(clock.now() + INTERVAL)).await;
            clock.sleep_until(clock.now() + TOGETHER).await;
        }
    }

    /// One round for one pool. Returns whether a row has changed.
    pub(super) fn steer(self: &Rc<Self>, pool: &Rc<PoolState<E>>, totals: &Totals) -> Result<bool, Refusal> {
        let (view, mut events) = (self.view(pool, totals)?, Vec::new());
        let (count, is_paused) = (view.rows.len() as u32, view.is_paused);
        for (ordinal, step) in self.policy()?.plan(view) {
            match step {
                Step::Change(event) => events.push((ordinal, event)),
                Step::HandOver(heir) => self.begin_hand_over(pool, ordinal, heir),
            }
        }
        let has_changed = !events.is_empty();
        self.change_rows(pool, events)?;
        for ordinal in 0..count {
            self.set_route(pool, ordinal, true);
            self.begin_tasks(pool, ordinal, is_paused);
        }
        Ok(has_changed)
    }

    pub(super) fn totals(&self) -> Totals {
        let mut resyncs = BTreeMap::<u32, u32>::new();
        for pool in self.table_pools() {
            for row in &pool.tables.borrow().rows {
                for replica in row.replicas.iter().filter(|replica| replica.state.is_resyncing()) {
                    for end in row.primary().into_iter().chain([replica]) {
                        *resyncs.entry(end.engine).or_default() += 1;
                    }
                }
            }
        }
        Totals { bytes: self.bytes_taken(), resyncs }
    }

    /// For how long an engine has wanted to stop.
    pub(super) fn stopping_for(&self, rank: u32) -> Option<Duration> {
        let (life, since) = self.steering.stopping.borrow().get(&rank).copied()?;
        let time = self.env.clock().now().since(since);
        (self.life_of(rank) == Some(life) && time < STOP_MAX).then_some(time)
    }

    /// Whether an administrator has stopped the repairs of a pool.
    pub(in crate::system) fn is_paused(&self, map: &PoolMap) -> bool {
        map.targets().iter().any(|target| target.id.index == 0 && self.wishes.of(target.id.rank).is_stopped)
    }

    pub(super) fn view(&self, pool: &PoolState<E>, totals: &Totals) -> Result<View, Refusal> {
        let tables = pool.tables.borrow();
        let redundancy = tables.redundancy.expect("the pool has a table");
        let hints = |(ordinal, row): (u32, &Row)| {
            self.hints(&self.steering.of(VpoolName { pool: pool.uuid, ordinal }), row)
        };
        Ok(View {
            rows: tables.rows.clone(),
            hints: (0..).zip(&tables.rows).map(hints).collect(),
            rd_fac: redundancy.rd_fac,
            replica_bytes: tables.record.bytes / tables.rows.len() as u64,
            ..self.view_without_rows(&tables.map, redundancy.vpools_per_target, totals)?
        })
    }

    /// What follows from a map alone.
    pub(super) fn view_without_rows(
        &self,
        map: &PoolMap,
        per_target: u8,
        totals: &Totals,
    ) -> Result<View, Refusal> {
        let (now, delay, mut engines) = (self.env.clock().now(), self.repair_delays()?.own, BTreeMap::new());
        for first in map.targets().iter().filter(|target| target.id.index == 0) {
            let (rank, presence) = (first.id.rank, self.presence(first.id.rank, delay)?);
            let members = self.engines.borrow();
            let member = members.get(&rank);
            let offer = member
                .map(|member| member.join.bytes)
                .filter(|bytes| *bytes > 0 && !self.env.planted(Bug::UnreservedReplica));
            let engine = Engine {
                presence,
                is_lively: member.is_some_and(|member| now.since(member.heard) < HEARD_WITHIN),
                fault_domain: member
                    .map_or_else(|| map.domain_path(first.domain), |member| member.join.fault_domain.clone()),
                targets: member.map_or(map.targets_of(rank).count() / usize::from(per_target), |member| {
                    member.join.targets.len()
                }) as u32,
                free_bytes: offer.map(|offer| offer.saturating_sub(totals.bytes_of(rank))),
                is_drained: self.wishes.of(rank).is_drained,
                is_stopping: self.stopping_for(rank).is_some_and(|time| time >= STOP_TOGETHER),
                resyncs: totals.resyncs.get(&rank).copied().unwrap_or_default(),
            };
            engines.insert(rank, engine);
        }
        let mut generations: Vec<u32> = map.spans().into_iter().map(|span| span.end).collect();
        generations.dedup();
        Ok(View {
            rows: Vec::new(),
            hints: Vec::new(),
            homes: map.targets().iter().map(|target| target.id).collect(),
            generations,
            engines,
            rd_fac: 0,
            replica_bytes: 0,
            is_paused: self.is_paused(map),
        })
    }

    fn hints(&self, progress: &Progress, row: &Row) -> Hints {
        let is_closing =
            progress.closing.zip(row.primary()).is_some_and(|((term, _), primary)| term == primary.number);
        let mut hints = Hints { is_closing, ..Hints::default() };
        hints.heir = progress.closing.and_then(|(term, heir)| heir.filter(|_| term == progress.served_term));
        for (engine, setback) in &progress.setbacks {
            let age = self.env.clock().now().since(setback.last);
            if self.life_of(*engine) == Some(setback.life) && age < SETBACKS_COUNT {
                let rest = REST.0.saturating_mul(1 << (setback.count - 1).min(16)).min(REST.1);
                hints.resting.extend((age < rest).then_some(*engine));
                hints.unfit.extend((setback.count >= UNFIT_AFTER).then_some(*engine));
            }
        }
        hints
    }
}
