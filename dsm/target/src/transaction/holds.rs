//! Keys that are held by a transaction over several targets, from before it is decided until all of it is done.
//!
//! # Invariants
//!
//! * Who changes or reads a held key waits. So nobody sees such a transaction half done.
//! * A transaction takes all its keys in a vpool in one step. If it may wait for them, it comes to vpools in ascending order:
//!   no two wait for each other.
//! * Holds are volatile. After a crash, what was decided is done before anybody is served.
//! * History is not aggregated up to the time of a hold: the change to come must still find its epoch.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use daos_dsm_base::refusal::Refusal;
use daos_types::{Epoch, ObjectId};
use daos_xstream::{
    Bug, Clock, Env, Time, race,
    rpc::{Responder, Status},
    sync::Notify,
    timeout,
};
use uuid::Uuid;

use crate::{Reservation, object::settling::Part};

/// How long a transaction waits for its keys.
const TAKE_WAIT_MAX: Duration = Duration::from_secs(60);
/// How often a waiting request checks that its caller is still connected.
const CALLER_CHECK: Duration = Duration::from_secs(1);

/// A key of an object of a container; without a key, the whole object.
pub(crate) type HoldKey = (Uuid, ObjectId, Option<Vec<u8>>);

/// The held keys of one vpool.
#[derive(Default)]
pub(crate) struct Holds {
    held: RefCell<BTreeMap<HoldKey, Uuid>>,
    /// The container of each transaction, and when it has taken its keys.
    since: RefCell<BTreeMap<Uuid, (Uuid, Epoch)>>,
    /// Room for the notes that each transaction will leave.
    reserved: RefCell<BTreeMap<Uuid, Reservation>>,
    count: Cell<usize>,
    released: Notify,
}

/// The key to hold for a part of an object.
pub(crate) fn hold_key(container: Uuid, object: ObjectId, part: Part<'_>) -> HoldKey {
    match part {
        Part::Key(key) => (container, object, Some(key.to_vec())),
        Part::Object => (container, object, None),
    }
}

impl Holds {
    /// Whether nothing is held: the usual case, and all that most requests have to know.
    #[inline]
    pub fn are_none(&self) -> bool {
        self.count.get() == 0
    }

    /// Whether somebody holds this, or a part of it.
    pub fn is_held(&self, (container, object, key): &HoldKey) -> bool {
        let held = self.held.borrow();
        let whole = (*container, *object, None);
        match key {
            Some(_) => held.contains_key(&whole) || held.contains_key(&(*container, *object, key.clone())),
            // All keys of an object come after the object itself.
            None => held
                .range(whole..)
                .next()
                .is_some_and(|((other, id, _), _)| (other, id) == (container, object)),
        }
    }

    /// Holds all of these for a transaction, once nobody else holds any.
    pub async fn take(&self, transaction: Uuid, keys: BTreeSet<HoldKey>) {
        while keys.iter().any(|key| self.is_held(key)) {
            self.released.notified().await;
        }
        let mut held = self.held.borrow_mut();
        let count = held.len() + keys.len();
        held.extend(keys.into_iter().map(|key| (key, transaction)));
        assert_eq!(held.len(), count, "two transactions hold one key");
        self.count.set(held.len());
    }

    /// The same, unless it takes longer than any client waits. The transaction's leader holds memory meanwhile.
    pub async fn take_in_time<E: Env>(
        &self,
        env: &E,
        transaction: Uuid,
        keys: BTreeSet<HoldKey>,
    ) -> Result<(), Refusal> {
        let deadline = if self.are_none() { Time::NEVER } else { env.clock().now() + TAKE_WAIT_MAX };
        let taken = timeout(env.clock(), deadline, self.take(transaction, keys)).await;
        taken.map_err(|_| Refusal::new(Status::TRY_AGAIN, "an unfinished transaction holds some of the keys"))
    }

    /// Says that a transaction has taken its keys now. To be called in the same step.
    pub fn begin(&self, transaction: Uuid, (container, now): (Uuid, Epoch)) {
        self.since.borrow_mut().insert(transaction, (container, now));
    }

    /// Keeps room for a transaction's notes until its keys are released: once decided, it cannot be refused.
    pub fn reserve(&self, transaction: Uuid, room: Option<Reservation>) {
        // The transaction may have been released while it was being prepared.
        if let Some(room) = room
            && self.since.borrow().contains_key(&transaction)
        {
            self.reserved.borrow_mut().insert(transaction, room);
        }
    }

    /// When the first of the transactions began that hold something of a container. None of them has an earlier epoch.
    pub fn oldest(&self, container: Uuid) -> Option<Epoch> {
        let since = self.since.borrow();
        since.values().filter(|(of, _)| *of == container).map(|(_, epoch)| *epoch).min()
    }

    /// Waits until nobody holds any of these.
    pub async fn wait(&self, keys: &[HoldKey]) {
        while keys.iter().any(|key| self.is_held(key)) {
            self.released.notified().await;
        }
    }

    /// The same for a request, but only while its caller waits. Keys may stay held for as long as an engine is away, and
    /// the request holds a place and memory. The caller of this finds out by `check_awaited` whether to go on.
    pub async fn wait_as<E: Env>(&self, env: &E, responder: &Responder<E>, keys: &[HoldKey]) {
        while keys.iter().any(|key| self.is_held(key)) {
            let (now, deadline) = (env.clock().now(), responder.deadline());
            if env.planted(Bug::EndlessWait) {
                return self.wait(keys).await;
            }
            if !responder.is_wanted() || now >= deadline {
                return;
            }
            race(self.released.notified(), env.clock().sleep_until(deadline.min(now + CALLER_CHECK))).await;
        }
    }

    /// Lets go of everything, because the vpool closes. Waiting requests wake up, and find their handles gone.
    pub fn release_all(&self) {
        drop((self.held.take(), self.since.take(), self.reserved.take()));
        self.count.set(0);
        self.released.notify_all();
    }

    /// Lets go of all that a transaction holds.
    pub fn release(&self, transaction: Uuid) {
        let mut held = self.held.borrow_mut();
        held.retain(|_, holder| *holder != transaction);
        self.since.borrow_mut().remove(&transaction);
        self.reserved.borrow_mut().remove(&transaction);
        self.count.set(held.len());
        drop(held);
        self.released.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Waker},
    };

    use daos_types::{KeyOrder, ObjectClass, ObjectType};

    use super::*;

    #[test]
    fn a_key_and_its_object_exclude_each_other() {
        let object = |low| {
            ObjectId::new(
                ObjectType::Document,
                KeyOrder::Lexical,
                KeyOrder::Lexical,
                ObjectClass(1),
                (0, 0, low),
            )
        };
        let container = Uuid::from_u128(1);
        let key = |low, key| hold_key(container, object(low), key);
        let (holds, first) = (Holds::default(), Uuid::from_u128(7));
        let mut context = Context::from_waker(Waker::noop());
        let taken = pin!(holds.take(first, [key(1, Part::Key(b"a")), key(2, Part::Object)].into()));
        assert!(taken.poll(&mut context).is_ready() && !holds.are_none());
        assert!(holds.is_held(&key(1, Part::Key(b"a"))) && holds.is_held(&key(1, Part::Object)));
        assert!(!holds.is_held(&key(1, Part::Key(b"b"))) && !holds.is_held(&key(3, Part::Object)));
        assert!(holds.is_held(&key(2, Part::Key(b"b"))) && holds.is_held(&key(2, Part::Object)));
        let mut second = pin!(holds.take(Uuid::from_u128(8), [key(1, Part::Object)].into()));
        assert!(second.as_mut().poll(&mut context).is_pending());
        holds.release(first);
        assert!(second.poll(&mut context).is_ready());
        assert!(holds.is_held(&key(1, Part::Key(b"b"))) && !holds.is_held(&key(2, Part::Object)));
    }
}
