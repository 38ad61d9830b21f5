//! Which replica of each vpool is the primary: failover, and hand-overs in order.
//!
//! # Invariants
//!
//! * A term is ended here only if its engine has no lease any more, or has started again.
//! * A secondary in sync is dropped only for a primary that lives. If both have failed, either may return first and serve.

use daos_dsm_base::replication::table::{Event, Presence, Replica, Row, State};

use super::round::{Placer, per_target};

/// Hand-overs for the sake of balance that one engine begins in one round. Each makes some calls wait.
const HAND_OVERS_AT_ONCE: usize = 2;

impl Placer {
    /// Whether the incarnation has ended for which a term or session was meant.
    fn has_ended(&self, replica: &Replica) -> bool {
        match self.engine(replica.engine).presence {
            Presence::In(life) => life != replica.life,
            Presence::Unknown => false,
            Presence::Away | Presence::Gone => true,
        }
    }

    /// Until a pool grows, primaries are even if each is at home. There, clients on its machine reach it over shared memory.
    fn is_home(&self, ordinal: usize, rank: u32) -> bool {
        self.view.homes[ordinal].rank == rank && !self.has_grown()
    }

    /// How much an engine would have to serve with this vpool, too. The least is best.
    fn burden(&self, ordinal: usize, replica: &Replica) -> (bool, bool, u64, u64) {
        let (primaries, engine) = (&self.loads[&replica.engine].primaries, self.engine(replica.engine));
        (
            !self.stays(ordinal, replica),
            !self.is_home(ordinal, replica.engine),
            per_target(primaries[self.generation(ordinal)] + 1, engine),
            per_target(primaries.iter().sum::<u32>() + 1, engine),
        )
    }

    /// Ends the terms and sessions of engines that are gone, and appoints primaries.
    pub fn fail_over(&mut self) {
        for ordinal in self.ordinals() {
            if let Some(primary) =
                self.row(ordinal).primary().copied().filter(|primary| self.has_ended(primary))
            {
                self.change(ordinal, Event::Ended { term: primary.number, is_damaged: false });
            }
            self.drop_secondaries(ordinal);
        }
        let mut open: Vec<usize> =
            self.ordinals().filter(|ordinal| self.row(*ordinal).primary().is_none()).collect();
        // Those without a choice first.
        open.sort_by_key(|ordinal| {
            self.row(*ordinal)
                .kept()
                .filter(|replica| replica.state.is_complete() && self.is_up(replica.engine))
                .count()
        });
        open.into_iter().for_each(|ordinal| self.appoint(ordinal));
        debug_assert!(
            self.view.rows.iter().filter_map(Row::primary).all(|primary| !self.has_ended(primary)),
            "a term outlasts the incarnation of its engine"
        );
    }

    fn drop_secondaries(&mut self, ordinal: usize) {
        let Some(primary) = self.row(ordinal).serving().map(|primary| self.engine(primary.engine)) else {
            return;
        };
        let (lives, stays) = (primary.life().is_some() && primary.is_lively, !primary.is_stopping);
        let goes = |replica: &&Replica| {
            let is_stopping =
                self.engine(replica.engine).is_stopping && stays && !self.view.hints[ordinal].is_closing;
            replica.state.is_mirrored()
                && (self.has_ended(replica) || is_stopping)
                && (lives || replica.state.is_resyncing())
        };
        let sessions: Vec<u64> =
            self.row(ordinal).replicas.iter().filter(goes).map(|replica| replica.number).collect();
        sessions.into_iter().for_each(|session| self.change(ordinal, Event::Dropped(session)));
    }

    fn appoint(&mut self, ordinal: usize) {
        let (row, hints) = (self.row(ordinal), &self.view.hints[ordinal]);
        let complete = row.replicas.iter().filter(|replica| replica.state.is_complete());
        // It will be heard in a moment, and need no resync if it is there when the term begins.
        if complete.clone().any(|replica| self.engine(replica.engine).presence == Presence::Unknown) {
            return;
        }
        let can_serve = |replica: &&Replica| {
            self.is_up(replica.engine)
                && !hints.held.contains(&replica.engine)
                && (replica.state == State::Former || !hints.resting.contains(&replica.engine))
        };
        let cost = |replica: &&Replica| {
            (
                replica.state == State::Damaged,
                hints.heir != Some(replica.engine),
                self.burden(ordinal, replica),
            )
        };
        let best = complete.filter(can_serve).min_by_key(cost).map(|replica| replica.engine);
        if let Some((engine, life)) = best.and_then(|engine| Some((engine, self.engine(engine).life()?))) {
            self.change(ordinal, Event::Appoint { engine, life });
        }
    }

    /// Has primaries close that have to go, or that another engine should have.
    pub fn hand_over(&mut self) {
        let mut begun: Vec<u32> = self
            .ordinals()
            .filter(|ordinal| self.view.hints[*ordinal].is_closing)
            .filter_map(|ordinal| Some(self.row(ordinal).primary()?.engine))
            .collect();
        for ordinal in self.ordinals() {
            let Some(primary) = self.steady_primary(ordinal) else { continue };
            let can_follow = |replica: &&Replica| {
                replica.state == State::InSync && self.is_up(replica.engine) && !self.has_ended(replica)
            };
            let heir = self
                .row(ordinal)
                .replicas
                .iter()
                .filter(can_follow)
                .min_by_key(|replica| self.burden(ordinal, replica))
                .copied();
            if self.engine(primary.engine).is_stopping {
                self.hand_to(ordinal, heir.map(|heir| heir.engine));
            } else if let Some(heir) = heir.filter(|heir| self.is_better(ordinal, &primary, heir))
                && begun.iter().filter(|engine| **engine == primary.engine).count() < HAND_OVERS_AT_ONCE
            {
                begun.push(primary.engine);
                self.hand_to(ordinal, Some(heir.engine));
            }
        }
    }

    fn is_better(&self, ordinal: usize, primary: &Replica, heir: &Replica) -> bool {
        // A new term would begin the resyncs anew.
        let is_filling = |replica: &Replica| !replica.state.is_complete() && self.is_up(replica.engine);
        if self.view.is_paused || self.row(ordinal).kept().any(is_filling) || !self.stays(ordinal, heir) {
            return false;
        }
        if self.view.hints[ordinal].resting.contains(&heir.engine) {
            return false;
        }
        let present = per_target(
            self.loads[&primary.engine].primaries[self.generation(ordinal)],
            self.engine(primary.engine),
        );
        !self.stays(ordinal, primary)
            || self.is_home(ordinal, heir.engine)
            || (!self.is_home(ordinal, primary.engine) && self.burden(ordinal, heir).2 < present)
    }
}
