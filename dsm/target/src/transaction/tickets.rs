//! Under which name a participant draws on a credit for the transaction of another vpool.
//!
//! The leader counts a name once. A participant does not know the client's call, so it gives each draw a *ticket*.
//! If the transaction ends without a change here, the handle's next draw has the same ticket, and attempts do not use a credit up.
//!
//! # Invariant
//!
//! * A ticket pays for one change at most: it belongs to one transaction at a time, and none gets it after a change.

use std::{
    cell::RefCell,
    collections::{BTreeSet, VecDeque},
    rc::Rc,
};

use uuid::Uuid;

/// Unspent tickets that a target keeps. The oldest one goes first.
const UNSPENT_MAX: usize = 2048;

/// The tickets of one target.
#[derive(Default)]
pub(super) struct Tickets {
    /// Each with the transaction that has it.
    taken: RefCell<BTreeSet<(Uuid, u64)>>,
    /// Each with its handle.
    unspent: RefCell<VecDeque<(Uuid, u64)>>,
}

/// A ticket that a transaction has.
pub(super) struct Ticket {
    pub number: u64,
    transaction: Uuid,
    handle: Uuid,
    tickets: Rc<Tickets>,
}

impl Tickets {
    /// An unspent ticket of the handle, or one with the number `new`.
    pub fn take(self: &Rc<Self>, transaction: Uuid, handle: Uuid, new: u64) -> Ticket {
        let mut unspent = self.unspent.borrow_mut();
        let place = unspent.iter().rposition(|(of, _)| *of == handle);
        let number = place.and_then(|place| unspent.remove(place)).map_or(new, |(_, number)| number);
        self.taken.borrow_mut().insert((transaction, number));
        Ticket { number, transaction, handle, tickets: self.clone() }
    }

    /// The transaction makes its change.
    pub fn spend(&self, transaction: Uuid) {
        let mut taken = self.taken.borrow_mut();
        while let Some(ticket) = taken.range((transaction, 0)..=(transaction, u64::MAX)).next().copied() {
            taken.remove(&ticket);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.tickets.taken.borrow_mut().remove(&(self.transaction, self.number)) {
            let mut unspent = self.tickets.unspent.borrow_mut();
            if unspent.len() == UNSPENT_MAX {
                unspent.pop_front();
            }
            unspent.push_back((self.handle, self.number));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mount repeated a transaction while its other vpool failed over. Each attempt drew again, until the credit had ended.
    #[test]
    fn attempts_share_a_ticket_until_one_makes_its_change() {
        let (tickets, id) = (Rc::new(Tickets::default()), Uuid::from_u128);
        let (mine, other) = (id(100), id(101));
        for attempt in 1..50 {
            assert_eq!(tickets.take(id(attempt), mine, attempt as u64).number, 1);
        }
        assert_eq!(tickets.take(id(50), other, 50).number, 50);
        let (first, beside) = (tickets.take(id(51), mine, 51), tickets.take(id(52), mine, 52));
        assert_eq!((first.number, beside.number), (1, 52));
        tickets.spend(id(51));
        drop((beside, first));
        let next = [53, 54].map(|number| tickets.take(id(number), mine, number as u64));
        assert_eq!(next.map(|ticket| ticket.number), [52, 54]);
    }
}
