//! What administrators want of the places where storages lie: engines that are drained, and rebuilds that are stopped or started.
//!
//! A wish is a record of the metadata, and no task. Whoever leads takes the next step when an engine asks for its duties. So the work goes on
//! after any crash.
//!
//! # Invariants
//!
//! * A storage on a drained engine is *leaving*. It stays until there are enough whole ones without it.
//! * An engine that does not serve keeps no copies of others up to date. So those leave first, and its own storage last.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use daos_xstream::{Bug, Env, rpc::Status};
use serde::{Deserialize, Serialize};

use super::{
    System,
    storages::{Content, Other, Place, Storages},
    turns::DRAINED,
};
use crate::{
    refusal::Refusal,
    rpc::{
        control::Name,
        members::{Drain, EventKind, Rebuild},
    },
};

/// What an administrator wants of one engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wish {
    /// It shall have nothing.
    pub is_drained: bool,
    /// Copies of its storage that are being made stay as far as they are.
    pub is_stopped: bool,
    /// It is away, and nobody waits for its return.
    pub is_unawaited: bool,
}

/// The wishes that replicas have agreed on, by rank.
#[derive(Default)]
pub struct Wishes(RefCell<BTreeMap<u32, Wish>>);

impl Wishes {
    pub fn new(known: BTreeMap<u32, Wish>) -> Self {
        Self(RefCell::new(known))
    }

    pub fn of(&self, rank: u32) -> Wish {
        self.0.borrow().get(&rank).copied().unwrap_or_default()
    }

    /// Whether a storage of this rank lies on an engine that is drained.
    pub fn is_leaving(&self, rank: u32, place: Place) -> bool {
        self.of(place.engine(rank)).is_drained
    }
}

impl<E: Env> System<E> {
    /// Takes a wish of an administrator. Returns when replicas have agreed on it.
    pub async fn rebuild(&self, wish: &Rebuild, number: u64) -> Result<(), Refusal> {
        let Some(session) = &self.session else {
            let text = "this engine is alone, and nobody can take over its storage; that takes a system of several engines";
            return Err(Refusal::new(Status::INVALID, text));
        };
        self.change_system_once(number, || match wish {
            Rebuild::Drain(ranks) => self.set_drained(ranks, true),
            Rebuild::Reintegrate(ranks) => self.set_drained(ranks, false),
            Rebuild::Stop(pool) => self.set_stopped(pool, true),
            Rebuild::Start(pool) => self.set_stopped(pool, false),
        })?;
        session.settled().await
    }

    fn set_drained(&self, ranks: &[u32], is_drained: bool) -> Result<(), Refusal> {
        self.check_known(ranks)?;
        if is_drained && ranks.iter().any(|rank| !self.wishes.of(*rank).is_drained) {
            self.check_dispensable(ranks)?;
        }
        for &rank in ranks.iter().filter(|rank| self.wishes.of(**rank).is_drained != is_drained) {
            self.wish(rank, |wish| Wish { is_drained, ..wish })?;
            self.note(if is_drained { EventKind::Drained } else { EventKind::Reintegrated }, rank);
        }
        Ok(())
    }

    fn set_stopped(&self, pool: &Name, is_stopped: bool) -> Result<(), Refusal> {
        let ranks: BTreeSet<u32> = self.pool_named(pool)?.targets().ids.iter().map(|id| id.rank).collect();
        if is_stopped {
            return ranks
                .into_iter()
                .try_for_each(|rank| self.wish(rank, |wish| Wish { is_stopped, ..wish }));
        }
        // All go on: the pool for which one was stopped may be gone. And any engine may hold cells of this one.
        self.register.engines()?.keys().try_for_each(|&rank| {
            let is_away = self.is_stood_in(rank) || self.reach.is_out(rank);
            self.wish(rank, |wish| Wish { is_stopped, is_unawaited: wish.is_unawaited || is_away, ..wish })
        })
    }

    /// Changes what is wanted of an engine. The session settles it.
    pub(super) fn wish(&self, rank: u32, change: impl FnOnce(Wish) -> Wish) -> Result<(), Refusal> {
        let before = self.wishes.of(rank);
        let wish = change(before);
        if wish != before {
            self.register.note_wish(rank, wish)?;
            self.wishes.0.borrow_mut().insert(rank, wish);
        }
        Ok(())
    }

    /// Refuses to drain engines without which there would be too few copies.
    fn check_dispensable(&self, ranks: &[u32]) -> Result<(), Refusal> {
        let refuse = |text: String| Err(Refusal::new(Status::INVALID, text));
        if let Some(rank) =
            ranks.iter().find(|rank| self.copies.of(**rank).wanted == 0 && !self.has_only_replicas(**rank))
        {
            return refuse(format!(
                "the storage of engine {rank} is not copied; put `copies: 1` into all server files first"
            ));
        }
        let engines = self.register.engines()?;
        if let Some(rank) = ranks.iter().find(|rank| self.is_excluded(**rank)) {
            return refuse(format!(
                "nobody serves for engine {rank} while it is excluded; dmg system clear-exclude {rank} ends that"
            ));
        }
        let staying =
            engines.keys().filter(|rank| !ranks.contains(rank) && !self.wishes.of(**rank).is_drained);
        if let Some(rank) = staying.clone().find(|rank| self.is_stood_in(**rank) || self.reach.is_out(**rank))
        {
            return refuse(format!("engine {rank} is away; start it first, or drain it too"));
        }
        self.check_enough_left(ranks)?;
        let left = staying.count();
        let places =
            1 + engines.keys().map(|rank| usize::from(self.copies.of(*rank).wanted)).max().unwrap_or(0);
        if left < places {
            return refuse(format!(
                "each storage lies on {places} engines, and {left} would be left; add an engine first"
            ));
        }
        Ok(())
    }

    /// How far an engine is drained.
    pub fn drain_of(&self, rank: u32) -> Option<Drain> {
        self.wishes.of(rank).is_drained.then(|| {
            let storages = self.copies.of(rank);
            match storages.serves {
                _ if self.has_only_replicas(rank) => self.drain_of_replicas(rank),
                Place::At(to)
                    if !storages.is_at(Place::Own) && self.held_by(rank) == 0 && self.is_released(rank) =>
                {
                    Drain::Done { to }
                }
                _ => Drain::UnderWay,
            }
        })
    }

    /// Lets those storages of a rank go that are leaving, and not needed. Takes the engine's own one back if it is drained no more.
    pub(super) fn follow_drains(&self, rank: u32, storages: &mut Storages) {
        // Who has been told to go counts on all storages that were whole then (seed 58027). An earlier leader may have told one that is not in.
        let is_in = self.engines.borrow().get(&rank).is_some_and(|member| member.is_in);
        let hands_over = self.wishes.is_leaving(rank, storages.serves)
            && (!is_in || self.copies.dismissed.borrow().contains(&rank));
        for index in (0..storages.others.len()).rev().filter(|_| !hands_over) {
            let other = storages.others[index];
            let without = storages.whole() - usize::from(other.content == Content::Whole);
            let is_relieved =
                without >= usize::from(storages.wanted) || self.env.planted(Bug::ForgottenRelief);
            if is_relieved && self.wishes.is_leaving(rank, other.place) {
                storages.others.remove(index);
                storages.new_session();
            }
        }
        if !storages.is_at(Place::Own) && !self.wishes.of(rank).is_drained {
            storages.add(Place::Own);
        }
    }

    /// Refuses a further lease to a storage that is leaving, once enough others are whole. Then one of those takes over.
    pub fn check_staying(&self, rank: u32) -> Result<(), Refusal> {
        let storages = self.copies.of(rank);
        let is_heir = |other: &&Other| {
            other.content == Content::Whole
                && !self.wishes.is_leaving(rank, other.place)
                && self.targets_at(rank, other.place).is_some()
        };
        let has_to_go = self.wishes.is_leaving(rank, storages.serves)
            && !self.wishes.of(rank).is_stopped
            && !self.has_just_fallen_back(rank)
            && self.engines.borrow().get(&rank).is_some_and(|member| member.is_in)
            && storages.others.iter().filter(is_heir).count() > usize::from(storages.wanted)
            && (storages.stands_in() || self.held_by(rank) == 0);
        if has_to_go {
            self.copies.dismissed.borrow_mut().insert(rank);
            return Err(Refusal::new(DRAINED, "this engine is drained: another one takes over"));
        }
        self.copies.dismissed.borrow_mut().remove(&rank);
        Ok(())
    }
}
