//! What the metadata knows of how far a vpool has come, and which replicas may serve by that. All of it is pure.
//!
//! A row says which replicas were given all acknowledged writes. A disk can go back while its engine is down, so the row is believed
//! only of an engine that has run since. Other replicas are asked for their [`Mark`]. `docs/dev/replicas.md` has the rules.
//!
//! # Invariants
//!
//! * Each complete replica has had the floor on its media, but for one frame.
//! * The floor changes in the same step as its row, and only an administrator lowers it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use daos_dsm::rpc::marks::Mark;
use serde::{Deserialize, Serialize};

use crate::replication::table::{Event, Replica, Row, State};

/// How long a vpool waits for a replica that may be newer than those that have answered.
pub const PATIENCE: Duration = Duration::from_secs(15);
/// How long it waits for the answers of running engines, if one replica is known to have everything.
const COURTESY: Duration = Duration::from_secs(1);
const ATTEMPTS_MAX: usize = 16;
const DEPARTURES_MAX: usize = 16;

/// The record of one vpool. Stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floor {
    /// Of the last term that has served.
    mark: Mark,
    /// That term has closed cleanly at this mark.
    is_final: bool,
    /// Later terms, which have not served, each with the mark at which it began. `None`: its primary had everything.
    attempts: Vec<(u64, Option<Mark>)>,
    /// The replicas that are not complete, and that no resync has touched, by engine.
    absent: BTreeMap<u32, Absent>,
    /// The last engines that have left the row, each with the revision then. A restored disk may bring their files back.
    departures: Vec<(u32, u64)>,
    /// An administrator has accepted a loss.
    pub has_lost: bool,
    /// Only in the record of vpool 0.
    pub pool: PoolFacts,
}

/// What holds for all vpools of a pool. Stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolFacts {
    /// Files of earlier terms are of failed attempts to make the pool.
    pub first_term: u64,
    /// An administrator has reverted some of its vpools.
    pub is_read_only: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Absent {
    /// How far the vpool is known to have come while it was complete.
    had: Mark,
    /// A term that began from this mark without it, with a primary that may have gone back.
    unheard: Option<(u64, Mark)>,
    /// It has writes that this primary lacked.
    is_forked: bool,
    /// An administrator has chosen a fork over it, so it is none itself.
    is_given_up: bool,
    /// A resync may have changed its files. Without a stamp they prove nothing then.
    is_overwritten: bool,
}

/// What the leader has heard of the files of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// Its engine is away, and expected back.
    Awaited,
    /// Its engine runs, and has not answered yet.
    Pending,
    /// Its files cannot be read, or its engine is not expected back.
    Nothing,
    /// Its mark, and whether its engine's process has run since the replica was in sync.
    Mark(Mark, bool),
}

impl Heard {
    /// The mark, if the replica has named one.
    pub fn mark(self) -> Option<Mark> {
        if let Self::Mark(mark, _) = self { Some(mark) } else { None }
    }
}

/// Whether a replica lacks more than `slack` frames of what it has had.
fn is_before(mark: Mark, had: Mark, slack: u64) -> bool {
    (1..had.term).contains(&mark.term) || mark.frame + slack < had.frame
}

/// How many frames `mark` has beyond `base`, of the same opening of the store.
fn lead(mark: Mark, base: Mark) -> u64 {
    match mark.generation.checked_sub(base.generation) {
        _ if mark.term < base.term.max(1) || base.generation == 0 => 0,
        Some(0) => mark.frame.saturating_sub(base.frame),
        Some(1) => mark.earlier_frame.saturating_sub(base.frame),
        _ => 0,
    }
}

impl Floor {
    /// Whether nothing is known of the vpool.
    pub fn is_blank(&self) -> bool {
        *self == Self { pool: self.pool, ..Self::default() }
    }

    /// Whether the last term began with a primary that may have gone back, and has not served.
    pub fn is_in_doubt(&self) -> bool {
        self.last_base().is_some()
    }

    fn last_base(&self) -> Option<Mark> {
        self.attempts.last().and_then(|(_, base)| *base)
    }

    /// A mark without what terms have written that never served.
    pub fn served_part(&self, mark: Mark) -> Mark {
        let base = self.attempts.iter().rfind(|(term, _)| *term <= mark.term).and_then(|(_, base)| *base);
        base.map_or(mark, |base| Mark { frame: base.frame.min(mark.frame), has_gaps: mark.has_gaps, ..base })
    }

    /// Whether a complete replica with this mark lacks acknowledged writes.
    pub fn is_above(&self, mark: Mark) -> bool {
        is_before(mark, self.mark, u64::from(!self.is_final))
    }

    /// Whether a replica that is not complete has all acknowledged writes all the same: the last term has closed cleanly, with no frame after its last one.
    pub fn is_reached_by(&self, engine: u32, mark: Mark) -> bool {
        let place = |mark: Mark| (mark.term, mark.generation, mark.frame);
        let is_untouched = self.absent.get(&engine).is_some_and(|absent| !absent.is_overwritten);
        self.is_final
            && is_untouched
            && !self.may_have_fork()
            && !mark.has_gaps
            && place(mark) == place(self.mark)
    }

    /// Whether a replica with this mark has lost what it had.
    pub fn has_gone_back(&self, replica: &Replica, mark: Mark) -> bool {
        match self.absent.get(&replica.engine) {
            Some(absent) => is_before(mark, absent.had, 1) && (mark.term > 0 || !absent.is_overwritten),
            None => replica.state.is_complete() && self.is_above(mark),
        }
    }

    /// Takes the mark of a vpool that serves, or has just closed.
    pub fn raise(&mut self, mark: Mark, is_final: bool) {
        if mark.frame > self.mark.frame || mark.term > self.mark.term || is_final {
            (self.mark, self.is_final) = (mark, is_final);
        }
    }

    /// Takes the mark from which a primary goes on without a secondary that was in sync.
    pub fn note_drop(&mut self, engine: u32, mark: Mark) {
        if let Some(absent) = self.absent.get_mut(&engine).filter(|absent| absent.had.term == mark.term) {
            absent.had = mark;
        }
    }

    /// Takes the mark of a replica that was inspected.
    pub fn hear(&mut self, row: &Row, engine: u32, mark: Mark) {
        if row.primary().is_none()
            && let frames @ 1.. = lead(mark, self.mark)
        {
            (self.mark.frame, self.is_final) = (self.mark.frame + frames, false);
        }
        if let Some(absent) = self.absent.get_mut(&engine)
            && let Some((term, base)) = absent.unheard
            && !absent.is_given_up
        {
            // A later term than one without it can only be of a time that the metadata has forgotten.
            absent.is_forked |= lead(mark, base) >= 2 || mark.term >= term;
            // So is a term beyond its own number. The new term is higher still if it was heard before that began.
            absent.is_forked |= row.on(engine).is_some_and(|own| mark.term > own.number.max(base.term));
        }
    }

    /// The order of marks: the newest is the greatest.
    pub fn rank(&self, mark: Mark) -> impl Ord + Copy + use<> {
        let term = if mark.term == 0 { self.mark.term } else { mark.term };
        (term, mark.frame, mark.term != 0, !mark.has_gaps, mark.checkpoint_steps)
    }

    /// The engines that may be appointed, when the vpool has waited so long for the answers.
    pub fn candidates(&self, heard: &[(Replica, Heard)], waited: Duration) -> BTreeSet<u32> {
        let complete = heard.iter().filter(|(replica, _)| replica.state.is_complete());
        let fit = complete.clone().filter_map(|(replica, heard)| match *heard {
            Heard::Mark(mark, has_run) if !self.is_above(mark) => Some((replica, mark, has_run)),
            _ => None,
        });
        let is_proven = fit.clone().any(|(.., has_run)| self.is_final || has_run && !self.is_in_doubt());
        let is_pending = heard.iter().any(|(_, heard)| *heard == Heard::Pending);
        let has_to_wait = match is_proven {
            true => is_pending && waited < COURTESY,
            false => {
                (is_pending || complete.clone().any(|(_, heard)| *heard == Heard::Awaited))
                    && waited < PATIENCE
            }
        };
        // Those that have failed as the primary are all alike, and take turns if there is no other.
        let worth = |replica: &Replica, mark| (replica.state == State::Former).then(|| self.rank(mark));
        let best = fit.clone().map(|(replica, mark, _)| worth(replica, mark)).max().filter(|_| !has_to_wait);
        fit.filter(|(replica, mark, _)| Some(worth(replica, *mark)) == best)
            .map(|(replica, ..)| replica.engine)
            .collect()
    }

    /// Whether a replica that is not complete has to be inspected before its files are changed.
    pub fn wants_to_hear(&self, engine: u32, has_restarted: bool) -> bool {
        self.absent
            .get(&engine)
            .is_some_and(|absent| !absent.is_forked && (has_restarted || absent.unheard.is_some()))
    }

    /// The engines whose replicas have writes that the vpool lacks.
    pub fn forks(&self) -> impl Iterator<Item = u32> {
        self.absent.iter().filter(|(_, absent)| absent.is_forked).map(|(engine, _)| *engine)
    }

    /// Whether there is one, or a replica may still turn out to be one.
    pub fn may_have_fork(&self) -> bool {
        self.absent.values().any(|absent| absent.is_forked || absent.unheard.is_some() && !absent.is_given_up)
    }

    /// The engines of such replicas that were replaced, and have not been heard since.
    pub fn unheard_leavers(&self, row: &Row) -> Vec<u32> {
        let leaving = row.replicas.iter().filter(|replica| replica.state == State::Leaving);
        let is_unheard = |absent: &Absent| absent.unheard.is_some() && !absent.is_given_up;
        leaving
            .map(|replica| replica.engine)
            .filter(|engine| self.absent.get(engine).is_some_and(is_unheard))
            .collect()
    }

    /// Adds one of which the table knew nothing, or that cannot be read.
    pub fn add_fork(&mut self, engine: u32) {
        self.absent.entry(engine).or_default().is_forked = true;
    }

    /// The revision at which an engine has left the row last, or 0.
    pub fn left_at(&self, engine: u32) -> u64 {
        self.departures.iter().find(|(other, _)| *other == engine).map_or(0, |(_, revision)| *revision)
    }

    /// Lets the forked replicas be overwritten.
    pub fn give_up_forks(&mut self) {
        self.absent.retain(|_, absent| !absent.is_forked);
        self.has_lost = true;
    }

    /// Goes on from whatever the next primary has.
    pub fn lower(&mut self) {
        let Self { absent, departures, pool, .. } = std::mem::take(self);
        *self = Self { absent, departures, pool, has_lost: true, ..Self::default() };
    }

    /// Follows a change of the row. `mark` is that of the new primary, for `Appoint`, `Opened` and `Choose`, if it was asked.
    pub fn follow(&mut self, (before, after): (&Row, &Row), event: &Event, mark: Option<Mark>) {
        if let Event::Choose(engine) = *event
            && !mark.is_some_and(|mark| self.is_reached_by(engine, mark))
        {
            self.lower();
        }
        let chooses_fork = matches!(*event, Event::Choose(engine) if self.forks().any(|fork| fork == engine));
        // One that is added again before its removal may still have its files.
        let has_left = |was: &&Replica| {
            after.on(was.engine).is_none_or(|now| (was.state, now.state) == (State::Leaving, State::Empty))
        };
        for gone in before.replicas.iter().filter(has_left) {
            self.departures.retain(|(engine, _)| *engine != gone.engine);
            self.departures.insert(0, (gone.engine, after.revision));
            self.departures.truncate(DEPARTURES_MAX);
        }
        let incomplete =
            after.kept().filter(|replica| replica.state.awaits_resync() && replica.state != State::Empty);
        for replica in incomplete.clone() {
            if let Some(was) = before.on(replica.engine).filter(|was| was.state.is_complete()) {
                // It was given all that the new primary has found of the last term.
                let opened_at =
                    mark.filter(|_| matches!(event, Event::Opened { .. }) && was.state == State::Former);
                let frame = self.mark.frame + opened_at.map_or(0, |mark| lead(mark, self.mark));
                let absent = self.absent.entry(replica.engine).or_default();
                (absent.had, absent.is_given_up) = (Mark { frame, ..self.mark }, chooses_fork);
            }
        }
        match *event {
            Event::Appoint { .. } if self.last_base() != mark => {
                self.attempts.drain(..self.attempts.len().saturating_sub(ATTEMPTS_MAX));
                self.attempts.extend(after.primary().map(|primary| (primary.number, mark)));
            }
            Event::Opened { term, .. } => {
                if let Some(base) = self.last_base() {
                    for replica in incomplete {
                        self.absent.entry(replica.engine).or_default().unheard.get_or_insert((term, base));
                    }
                }
                (self.mark, self.is_final, self.attempts) = (mark.unwrap_or(self.mark), false, Vec::new());
            }
            Event::Sync { engine, .. } => {
                assert!(self.forks().all(|fork| fork != engine), "a forked replica is resynced: {after:?}");
            }
            _ => {}
        }
        self.absent.retain(|engine, absent| match after.on(*engine).map(|replica| replica.state) {
            Some(State::Leaving) => {
                // Its files may be half removed when it is heard of next.
                absent.had = Mark::default();
                absent.unheard.is_some()
            }
            // Its disk may go back before that has ended (seed 8947).
            Some(state) if state.is_resyncing() => {
                *absent = Absent { had: absent.had, is_overwritten: true, ..Absent::default() };
                true
            }
            state => state.is_some_and(State::awaits_resync),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(term: u64, generation: u64, frame: u64) -> Mark {
        Mark { term, generation, frame, ..Mark::default() }
    }

    #[test]
    fn the_discards_of_a_term_that_never_served_do_not_make_an_old_replica_new() {
        let mut floor =
            Floor { mark: mark(1, 5, 80), attempts: vec![(7, Some(mark(1, 5, 90)))], ..Floor::default() };
        let old = floor.served_part(mark(7, 6, 110));
        assert!(!floor.is_above(old));
        floor.hear(&Row::default(), 2, floor.served_part(mark(1, 5, 100)));
        assert!(floor.is_above(old));
    }

    #[test]
    fn a_replica_that_has_opened_once_more_is_forked_by_its_earlier_frames_only() {
        for (earlier_frame, forks) in [(91, 0), (92, 1)] {
            let absent = Absent { unheard: Some((9, mark(1, 5, 90))), ..Absent::default() };
            let mut floor = Floor { mark: mark(9, 6, 95), absent: [(2, absent)].into(), ..Floor::default() };
            floor.hear(&Row::default(), 2, Mark { earlier_frame, ..mark(7, 6, 120) });
            assert_eq!(floor.forks().count(), forks);
        }
    }
}
