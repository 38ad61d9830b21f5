//! Which engines hold the copies of a storage.
//!
//! # Invariants
//!
//! * A copy moves in two steps: first there is one more, and one goes when all are whole.
//! * Holders share as few fault domains as they can. After that they have room, and then as few copies as they can.
//! * If nobody has room a copy is made all the same: pools are seldom full, and files take only what is written.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use daos_xstream::{Bug, Clock, Env};

use super::{
    Member, System,
    storages::{Content, Other, Place, Storages},
};

/// Who could not take a copy, as his disk is full, is not asked again to relieve others for so long.
const REFUSAL_COUNTS: Duration = Duration::from_secs(3600);

/// How many fault domains two engines have in common.
fn domains_shared(one: &Member, other: &Member) -> usize {
    let domains = one.join.fault_domain.split('/').zip(other.join.fault_domain.split('/'));
    domains.take_while(|(one, other)| one == other).count()
}

impl<E: Env> System<E> {
    /// Adds the copies that a storage lacks, and removes those that are too many. `is_lost`: its engine is not expected back.
    pub fn choose_holders(&self, rank: u32, storages: &mut Storages, is_lost: bool) {
        let wanted = usize::from(storages.wanted);
        let moves = self.wishes.is_leaving(rank, storages.serves);
        let goes = |other: &Other| {
            self.wishes.is_leaving(rank, other.place) || (is_lost && other.place == Place::Own)
        };
        let count = wanted + usize::from(wanted > 0 && (moves || storages.others.iter().any(goes)));
        while storages.others.len() < count
            && let Some(next) = self.next_holder(rank, storages, None)
        {
            storages.add(Place::At(next));
        }
        while storages.others.len() > count
            && storages.has_surplus()
            && let Some(last) = self.dispensable(rank, storages)
        {
            storages.others.remove(last);
            storages.new_session();
        }
        if let Some(next) = self.less_laden(rank, storages) {
            tracing::info!(rank, to = next, "a copy moves to a better place");
            storages.add(Place::At(next));
        }
    }

    /// How many copies an engine has, those among them that are still being made.
    pub fn held_by(&self, holder: u32) -> usize {
        let known = self.copies.known.borrow();
        known.values().filter(|storages| storages.is_at(Place::At(holder))).count()
    }

    /// How many fault domains an engine has in common with one that has this storage, too. `without`: that one does not count.
    fn shared(&self, rank: u32, storages: &Storages, holder: u32, without: Option<u32>) -> usize {
        let engines = self.engines.borrow();
        let Some(holder_there) = engines.get(&holder) else { return 0 };
        let has_it = |(other, _): &(&u32, &Member)| {
            **other != holder
                && Some(**other) != without
                && !self.wishes.of(**other).is_drained
                && (**other == rank || storages.is_at(Place::At(**other)))
        };
        engines.iter().filter(has_it).map(|(_, one)| domains_shared(one, holder_there)).max().unwrap_or(0)
    }

    /// Whether an engine has not taken a copy to its end lately.
    fn has_refused(&self, holder: u32) -> bool {
        let refused = self.copies.refused.borrow().get(&holder).copied();
        refused.is_some_and(|since| self.env.clock().now().since(since) < REFUSAL_COUNTS)
    }

    /// An engine has started: it may have another disk by now.
    pub fn has_room_again(&self, holder: u32) {
        self.copies.refused.borrow_mut().remove(&holder);
    }

    /// Engines on which a copy of this storage would not fit, once all pools are full.
    fn without_room_for(&self, rank: u32) -> BTreeSet<u32> {
        if self.env.planted(Bug::ForgottenReserve) {
            return BTreeSet::new();
        }
        let (taken, mut loads) = (self.bytes_taken(), BTreeMap::<u32, u64>::new());
        for (other, bytes) in taken.iter().filter(|(other, _)| **other != rank) {
            let storages = self.copies.of(*other);
            for place in storages.others.iter().map(|other| other.place).chain([storages.serves]) {
                let load = loads.entry(place.engine(*other)).or_default();
                *load = load.saturating_add(*bytes);
            }
        }
        let needed = self.room_of(rank, &taken).storage_bytes;
        let is_crowded = |holder: &u32| {
            let (bytes, load) =
                (self.room_of(*holder, &taken).bytes, loads.get(holder).copied().unwrap_or_default());
            bytes > 0 && load.saturating_add(needed) > bytes
        };
        self.engines.borrow().keys().copied().filter(is_crowded).collect()
    }

    /// The next engine that can hold a copy of this one's storage: after the present holder, which may be full. Rather one that does not share
    /// much with those that have the storage already, then one that has room, and then one that has few copies.
    pub fn next_holder(&self, rank: u32, storages: &Storages, present: Option<u32>) -> Option<u32> {
        let engines = self.engines.borrow();
        let has_it = |other: u32| other == rank || storages.is_at(Place::At(other));
        let can_hold = |(other, member): &(&u32, &Member)| {
            !has_it(**other)
                && member.is_in
                && !self.is_stood_in(**other)
                && !self.wishes.of(**other).is_drained
        };
        let last = present.unwrap_or(rank);
        let after = engines.range(last + 1..).chain(engines.range(..=last)).filter(can_hold);
        let crowded = self.without_room_for(rank);
        after.map(|(other, _)| *other).min_by_key(|other| {
            let shared = self.shared(rank, storages, *other, None);
            (
                Some(*other) == present,
                self.has_refused(*other),
                shared,
                crowded.contains(other),
                self.held_by(*other),
            )
        })
    }

    /// Which copy may go, if there are more than there shall be. First the one that has least, then the one that is lost most easily with others. Else that
    /// of an engine without room, or with the most copies.
    fn dispensable(&self, rank: u32, storages: &Storages) -> Option<usize> {
        let crowded = self.without_room_for(rank);
        let worth = |other: &Other| match other.place {
            Place::Own => None,
            Place::At(holder) => {
                let shared = self.shared(rank, storages, holder, None);
                Some((Reverse(other.content), shared, crowded.contains(&holder), self.held_by(holder)))
            }
        };
        let copies = storages.others.iter().enumerate();
        copies.filter_map(|(index, other)| Some((worth(other)?, index))).max().map(|(_, index)| index)
    }

    /// An engine to which a copy of this storage should move, because the one that has it has no room, or two copies more. Or it shares more fault domains
    /// with the storage than one that has room. They move one at a time, when all is whole.
    fn less_laden(&self, rank: u32, storages: &Storages) -> Option<u32> {
        let known = self.copies.known.borrow();
        let is_settled = |storages: &Storages| {
            storages.others.iter().all(|other| other.place != Place::Own)
                && storages.others.len() == usize::from(storages.wanted)
                && storages.others.iter().all(|other| other.content == Content::Whole)
        };
        if !is_settled(storages) || !known.iter().all(|(one, known)| *one == rank || is_settled(known)) {
            return None;
        }
        let next = self.next_holder(rank, storages, None).filter(|next| !self.has_refused(*next))?;
        let most = self.held_by(next) + 2;
        let crowded = self.without_room_for(rank);
        // Rather full than lost with others.
        let is_worse = |holder: u32| {
            let shared = self.shared(rank, storages, next, Some(holder));
            let is_fuller = match (crowded.contains(&holder), crowded.contains(&next)) {
                (one, other) if one == other => self.held_by(holder) >= most,
                (one, _) => one,
            };
            let at_present = self.shared(rank, storages, holder, None);
            let is_safer = shared < at_present && !crowded.contains(&next);
            (is_fuller && shared <= at_present) || (is_safer && !self.env.planted(Bug::NewRack))
        };
        let mut places = storages.others.iter().map(|other| other.place);
        places.any(|place| matches!(place, Place::At(holder) if is_worse(holder))).then_some(next)
    }
}
