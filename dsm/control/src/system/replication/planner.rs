//! Shows each pool to the policy, takes the steps that it proposes, and starts the work that follows from the rows.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm_base::{
    refusal::Refusal,
    replication::table::{Event, Row, Step},
};
use daos_xstream::{Bug, Class, Clock, Env, Spawn, race};

use super::{
    floors::Floors,
    hosts::Hosts,
    sets::ReplicaSets,
    strays::Strays,
    terms::Terms,
    tracker::Tracker,
    views::{Totals, Views},
};
use crate::{
    pool_service::{PoolService, state::PoolState},
    system::membership::Roster,
};

/// How often the planner looks by itself.
const INTERVAL: Duration = Duration::from_millis(250);
/// News that comes within this time is dealt with in one round.
const TOGETHER: Duration = Duration::from_micros(500);

/// Drives all pools towards what the policy wants.
pub struct Planner<E: Env> {
    pub(super) service: Rc<PoolService<E>>,
    pub(super) roster: Rc<Roster<E>>,
    pub(super) hosts: Rc<Hosts<E>>,
    pub(super) tracker: Rc<Tracker<E>>,
    pub(super) floors: Rc<Floors<E>>,
    pub(super) sets: Rc<ReplicaSets<E>>,
    pub(super) views: Rc<Views<E>>,
    pub(super) terms: Rc<Terms<E>>,
    pub(super) strays: Rc<Strays<E>>,
    /// Its task has begun.
    pub(super) is_running: Cell<bool>,
}

impl<E: Env> Planner<E> {
    /// Has the planner look at all pools. It begins with the first pool that has a table.
    pub fn steer_soon(self: &Rc<Self>) {
        self.sets.wake.notify_one();
        if !self.service.pools.with_table().is_empty() && !self.is_running.replace(true) {
            let planner = self.clone();
            self.service.env.scheduler().spawn(Class::Service, "plan vpools", async move {
                let _ = race(
                    planner.service.leadership.over(),
                    race(planner.keep_steering(), planner.tracker.keep_pardoning()),
                )
                .await;
            });
        }
    }

    async fn keep_steering(self: &Rc<Self>) {
        let (clock, scheduler) = (self.service.env.clock(), self.service.env.scheduler());
        loop {
            let mut totals = self.views.totals();
            for pool in self.service.pools.with_table() {
                let steered = self.steer(&pool, &totals);
                if let Err(refusal) = &steered {
                    tracing::debug!(pool = %pool.uuid, error = refusal.message, "the table of a pool stays as it is");
                }
                let has_to_yield = scheduler.should_yield();
                if has_to_yield {
                    scheduler.yield_now().await;
                }
                if has_to_yield || steered.unwrap_or(false) {
                    totals = self.views.totals();
                }
            }
            let _ = race(self.sets.wake.notified(), clock.sleep_until(clock.now() + INTERVAL)).await;
            clock.sleep_until(clock.now() + TOGETHER).await;
        }
    }

    /// Takes the steps that are due, so that a pool does not look healthy right before a move.
    pub fn steer_now(self: &Rc<Self>, pool: &Rc<PoolState<E>>) -> Result<(), Refusal> {
        self.steer(pool, &self.views.totals()).map(drop)
    }

    /// One round for one pool. Returns whether a row has changed.
    pub(super) fn steer(self: &Rc<Self>, pool: &Rc<PoolState<E>>, totals: &Totals) -> Result<bool, Refusal> {
        let has_ended = self.end_lost_terms(pool)? | self.sets.choose_equal_replicas(pool)?;
        let (mut view, mut events) = (self.views.view(pool, totals)?, Vec::new());
        if self.service.env.planted(Bug::ForgottenRelief)
            && view.engines.values().any(|engine| engine.is_drained)
        {
            view.rd_fac = 0;
        }
        let (count, is_paused) = (view.rows.len() as u32, view.is_paused);
        for (ordinal, step) in self.sets.policy()?.plan(view) {
            match step {
                Step::Change(event) => events.push((ordinal, event)),
                Step::HandOver(heir) => self.terms.begin_hand_over(pool, ordinal, heir),
            }
        }
        let has_changed = has_ended || !events.is_empty();
        self.sets.change_rows(pool, events)?;
        for ordinal in 0..count {
            self.sets.set_route(pool, ordinal, true);
            self.terms.begin_tasks(pool, ordinal, is_paused);
        }
        self.strays.begin_removing_strays(pool);
        Ok(has_changed)
    }

    /// Ends the terms of incarnations that have ended. The hints of this round then hold the replicas that may have gone back.
    fn end_lost_terms(&self, pool: &PoolState<E>) -> Result<bool, Refusal> {
        let if_lost = |(ordinal, row): (u32, &Row)| {
            let primary = row.primary().filter(|primary| !self.roster.is_unknown(primary.engine))?;
            (self.roster.life_of(primary.engine) != Some(primary.life))
                .then_some((ordinal, Event::Ended { term: primary.number, is_damaged: false }))
        };
        let events: Vec<_> = (0..).zip(&pool.tables.borrow().rows).filter_map(if_lost).collect();
        let has_any = !events.is_empty();
        self.sets.change_rows(pool, events).map(|()| has_any)
    }
}
