//! Engines that stop or fall silent.
//!
//! # Invariants
//!
//! * The leader goes on without an engine when its lease has surely ended, and not before, whatever the reason is.
//! * What the maps of pools say of an engine follows: its targets are `DOWN` after the end of its lease. They are `UP_IN` again before it
//!   serves.

use std::time::Duration;

use daos_dsm::{
    pool_map::{StateChange, TargetId, TargetState},
    rpc::{engine::Join, members::EventKind},
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::group::{MemberChange, Session};
use daos_xstream::{Clock, Env};
use uuid::Uuid;

use super::{joining::Membership, roster::Member};
use crate::pool_service::command::Command;

/// How often it is looked who is silent.
pub const LOOK_INTERVAL: Duration = Duration::from_millis(250);

impl<E: Env> Membership<E> {
    /// Has those who have taken the place of a lost replica vote instead of it. One changes at a time; it is called again and again.
    fn keep_replicas(&self, session: &Session<E>) -> Result<(), Refusal> {
        let (count, voters, learners) = (self.seats.replica_count(), session.voters(), session.learners());
        for place in 0..count {
            let Some(successor) = self.register.successor_at(place, count)? else { continue };
            let is_at = |replica: &&u64| (**replica - 1) % u64::from(count) == u64::from(place);
            if let Some(lost) = learners.iter().filter(is_at).find(|replica| **replica != successor) {
                return session.change(MemberChange::Leave(*lost));
            }
            match voters.iter().find(is_at) {
                Some(replica) if *replica == successor => {}
                Some(lost) => return session.change(MemberChange::Leave(*lost)),
                // It may never answer, so the others do not wait for it.
                None if !voters.is_empty() => session.change(MemberChange::Vote(successor))?,
                None => {}
            }
        }
        Ok(())
    }

    /// An engine has stopped, and serves nobody.
    pub fn engine_left(&self, rank: u32, life: Uuid) {
        if self.roster.engines.borrow().get(&rank).is_some_and(|member| member.join.life == life) {
            tracing::info!(rank, "an engine has stopped");
            self.end_life(rank);
            self.go_on_without(rank, true);
        }
    }

    /// Goes on without engines that are silent, for as long as this engine has the services.
    pub async fn watch_engines(&self) {
        let clock = self.service.env.clock();
        // A later rise does not concern the leases of earlier leaders.
        let settled = clock.now() + self.roster.timeout.waited();
        // Of them nothing has been heard yet.
        let mut expected: Vec<u32> = self.register.engines().unwrap_or_default().keys().copied().collect();
        loop {
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
            if let Some(session) = &self.service.leadership.session
                && !self.seats.is_seated()
                && let Err(refusal) = self.keep_replicas(session)
            {
                tracing::warn!(
                    error = refusal.message,
                    "the replicas of the metadata are not those that there should be"
                );
            }
            if let Err(refusal) = self.seats.spread_metadata() {
                tracing::debug!(error = refusal.message, "the metadata cannot get further replicas yet");
            }
            // After a failure the longer wait stays until the next look.
            let _ = self.roster.timeout.end_fall();
            let (now, waited) = (clock.now(), self.roster.timeout.waited());
            let is_silent = |member: &Member| member.is_in && now.since(member.heard) > waited;
            let engines = self.roster.engines.borrow();
            let silent = engines.iter().filter(|(_, member)| is_silent(member)).map(|(rank, _)| *rank);
            let mut silent: Vec<u32> = silent.collect();
            if now > settled {
                silent.extend(
                    expected
                        .drain(..)
                        .filter(|rank| !engines.contains_key(rank) && !self.register.is_removed(*rank)),
                );
            }
            drop(engines);
            for rank in silent {
                // It may have said so to an earlier leader, or have been that leader.
                let has_stopped = self.roster.chronicle.has_stopped(rank);
                if !has_stopped {
                    tracing::warn!(
                        rank,
                        "an engine is silent: the system goes on without it until it is back"
                    );
                }
                self.go_on_without(rank, has_stopped);
            }
        }
    }

    /// Goes on without an engine that serves nobody.
    fn go_on_without(&self, rank: u32, has_stopped: bool) {
        let heard = self.roster.engines.borrow_mut().remove(&rank).map(|member| member.heard);
        let (now, bound) = (self.service.env.clock().now(), self.roster.timeout.bound());
        assert!(
            has_stopped || heard.is_none_or(|heard| now.since(heard) > bound),
            "the system goes on without engine {rank} only after the end of its lease"
        );
        self.service.reach.lose(rank);
        self.roster.gone.borrow_mut().insert(rank, has_stopped);
        let (is_excluded, is_apart) =
            (self.roster.is_excluded(rank), self.roster.apart.borrow().contains(&rank));
        let is_noted = self.roster.chronicle.has_stopped(rank);
        match (has_stopped, is_apart) {
            _ if is_excluded || is_noted => {}
            (true, _) => self.roster.chronicle.note(EventKind::Stopped, rank),
            (false, true) => self.roster.chronicle.note(EventKind::Apart, rank),
            (false, false) => self.roster.chronicle.note(EventKind::Silent, rank),
        }
        if let Err(refusal) = self.mark(rank, None) {
            tracing::warn!(rank, error = refusal.message, "the pools do not know yet that an engine is gone");
        }
    }

    /// Writes into the maps of the pools where the targets of an engine are, or that they are not there. Tells everybody.
    pub fn mark(&self, rank: u32, join: Option<&Join>) -> Result<(), Refusal> {
        self.steering.planner.steer_soon();
        let pools: Vec<_> =
            self.service.pools.served().values().filter(|pool| !pool.has_table()).cloned().collect();
        let mut changed = Vec::new();
        for pool in pools {
            // An engine says itself that what it had is lost, so clients have to know where it is.
            let is_lost = pool.tables.borrow().lost.contains(&rank);
            let mut map = pool.tables.borrow().map.clone();
            let before = map.version();
            let targets = map.targets().iter().filter(|target| target.id.rank == rank);
            let targets: Vec<(TargetId, TargetState)> =
                targets.map(|target| (target.id, target.state)).collect();
            for (id, state) in targets {
                match join.and_then(|join| join.targets.get(id.index as usize)) {
                    Some(addresses) => {
                        map.set_addresses(id, addresses)?;
                        if state == TargetState::Down && !is_lost {
                            // It has all that it had: others have taken nothing over.
                            map.change(id, StateChange::Reintegrate)?;
                            map.change(id, StateChange::Filled)?;
                        }
                    }
                    None if state.has_place() && !is_lost => drop(map.change(id, StateChange::Exclude)?),
                    None => {}
                }
            }
            if map.version() != before {
                pool.apply(&Command::Map(map), &self.service.leadership.config.limits)?;
                changed.push(pool);
            }
        }
        self.maps.tell_soon(changed);
        Ok(())
    }
}
