//! Engines that the leader reaches, and that do not reach each other.
//!
//! What needs two such engines would wait for ever. So the system goes on without one of them.
//!
//! # Invariants
//!
//! * Of two engines that do not reach each other one stays out, for as long as that lasts. It is the one that more others do not reach, be
//!   these in or out. Of equals it is the one that is out already, then the one that is not the leader's, then the one of the higher rank.
//! * Nobody loses his place for one who has just come back: what is said of that one may be old.
//! * A new leader hears all engines before it leaves any out, or takes in one that was left out before.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use daos_dsm::rpc::engine::{LEASE_WAITED, Present};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Address, Bug, Clock, Env, Time, rpc::Status};
use uuid::Uuid;

use super::joining::Membership;

/// For how long an engine has to be there before another one can have to go for it. A complaint about it that is old has ended by then.
const SETTLED: Duration = Duration::from_secs(5);

/// What engines have said last, whether they are in or not.
#[derive(Default)]
pub(super) struct Said {
    by_rank: BTreeMap<u32, Statement>,
    /// Which of them do not reach each other.
    pairs: BTreeSet<Pair>,
    /// When the first one was heard.
    begun: Option<Time>,
}

struct Statement {
    life: Uuid,
    /// Where the engine's targets are.
    places: Vec<Address>,
    /// Which others do not answer it.
    unreached: Vec<Address>,
    /// When it was heard first in this life, and last.
    heard: (Time, Time),
}

/// Ranks of two engines, the lower one first.
type Pair = (u32, u32);

impl Said {
    fn note(&mut self, present: &Present, now: Time) {
        let Present { join, unreached, .. } = present;
        self.begun.get_or_insert(now);
        let known = self.by_rank.get_mut(&join.rank).filter(|known| known.life == join.life);
        let first = known.as_ref().map_or(now, |known| known.heard.0);
        if let Some(known) = known
            && known.unreached == *unreached
        {
            known.heard.1 = now;
        } else {
            let places = join.targets.iter().flatten().cloned().collect();
            let statement =
                Statement { life: join.life, places, unreached: unreached.clone(), heard: (first, now) };
            self.by_rank.insert(join.rank, statement);
            self.pairs = pairs_of(&self.by_rank);
        }
        if self.pairs.is_empty() {
            return;
        }
        // Who is silent is out for that reason, when its lease ends. That may be much later, and nobody goes for it meanwhile.
        let before = self.by_rank.len();
        self.by_rank.retain(|_, said| now.since(said.heard.1) <= LEASE_WAITED);
        if self.by_rank.len() < before {
            self.pairs = pairs_of(&self.by_rank);
        }
    }

    fn is_settled(&self, rank: u32, now: Time) -> bool {
        self.by_rank.get(&rank).is_some_and(|said| now.since(said.heard.0) > SETTLED)
    }
}

impl<E: Env> Membership<E> {
    /// Refuses an engine that has to stay out because it does not reach others, or they it.
    pub(super) fn check_reach(&self, present: &Present) -> Result<(), Refusal> {
        let (rank, now) = (present.join.rank, self.service.env.clock().now());
        let mut said = self.said.borrow_mut();
        said.note(present, now);
        let (engines, mut apart) = (self.roster.engines.borrow(), self.roster.apart.borrow_mut());
        let is_in = |rank: u32| engines.get(&rank).is_some_and(|member| member.is_in);
        let counts = |(one, other): &&Pair| {
            let is_there = |rank: u32| is_in(rank) || said.is_settled(rank, now);
            is_there(*one) && is_there(*other)
        };
        let is_new = said.begun.is_none_or(|begun| now.since(begun) < LEASE_WAITED);
        let others: Vec<u32> = said
            .pairs
            .iter()
            .filter(|(one, other)| rank == *one || rank == *other)
            .map(|(one, other)| one + other - rank)
            .collect();
        // Who comes in waits until the other one has no lease any more.
        let has_to_wait = !is_in(rank) && others.iter().any(|other| is_in(*other));
        let is_left_out = || {
            let pairs = said.pairs.iter().filter(counts).copied().collect();
            let out = left_out(&pairs, |rank| (!is_in(rank), rank != self.service.leadership.config.rank));
            debug_assert!(
                pairs.iter().all(|(one, other)| out.contains(one) || out.contains(other)),
                "of two engines that do not reach each other one stays out"
            );
            out.contains(&rank)
        };
        let stays_out = match is_new {
            true => !is_in(rank) && apart.contains(&rank),
            false => !others.is_empty() && (has_to_wait || is_left_out()),
        };
        if !stays_out || self.service.env.planted(Bug::ForgottenPair) {
            apart.remove(&rank);
            return Ok(());
        }
        apart.insert(rank);
        let others: Vec<_> = others.iter().map(u32::to_string).collect();
        let text = match others.is_empty() {
            true => "this engine and others did not reach each other; a new leader finds out".to_owned(),
            false => format!("this engine and engine {} do not reach each other", others.join(", ")),
        };
        Err(Refusal::new(Status::TRY_AGAIN, text))
    }
}

/// Which engines do not reach each other, by what each of them says.
fn pairs_of(all: &BTreeMap<u32, Statement>) -> BTreeSet<Pair> {
    let mut pairs = BTreeSet::new();
    for (rank, said) in all.iter().filter(|(_, said)| !said.unreached.is_empty()) {
        let is_unreached =
            |other: &Statement| other.places.iter().any(|place| said.unreached.contains(place));
        let others = all.iter().filter(|(other, said)| *other != rank && is_unreached(said));
        pairs.extend(others.map(|(other, _)| (*rank.min(other), *rank.max(other))));
    }
    pairs
}

/// Whom to go on without, so that all who are left reach each other. Of equals the one with the greater `order`.
fn left_out(pairs: &BTreeSet<Pair>, order: impl Fn(u32) -> (bool, bool)) -> BTreeSet<u32> {
    let (mut pairs, mut out) = (pairs.clone(), BTreeSet::new());
    while !pairs.is_empty() {
        let mut missed: BTreeMap<u32, u32> = BTreeMap::new();
        for (one, other) in &pairs {
            *missed.entry(*one).or_default() += 1;
            *missed.entry(*other).or_default() += 1;
        }
        let worst = missed.into_iter().max_by_key(|(rank, missed)| (*missed, order(*rank), *rank));
        let worst = worst.expect("there is a pair").0;
        pairs.retain(|(one, other)| worst != *one && worst != *other);
        out.insert(worst);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_missed_most_is_left_out() {
        let out = |pairs: &[Pair], leader| {
            let out = left_out(&pairs.iter().copied().collect(), |rank| (rank == 4, rank != leader));
            out.into_iter().collect::<Vec<_>>()
        };
        assert!(out(&[], 0).is_empty());
        assert_eq!(out(&[(1, 2)], 0), [2]);
        assert_eq!(out(&[(1, 2)], 2), [1]);
        assert_eq!(out(&[(1, 2), (1, 3), (0, 1)], 0), [1]);
        assert_eq!(out(&[(1, 2), (1, 3), (0, 1)], 1), [1]);
        assert_eq!(out(&[(1, 2), (3, 4)], 0), [2, 4]);
        assert_eq!(out(&[(4, 5)], 0), [4], "it is out already");
    }
}
