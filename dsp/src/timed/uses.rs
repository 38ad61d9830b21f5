//! Which files this mount uses, and telling that to their targets.
//!
//! # Invariants
//!
//! * A use lasts as long as its [`InUse`]. Then its target is told, if need be in the background: nobody waits for a target that has
//!   nothing to do with him.
//! * Each target is told by one task at a time. What ends meanwhile goes with the next request, all of it together.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::{Rc, Weak},
};

use daos_dsr::client::{Array, Change, Condition, DsrError, ObjectAddress, Step};
use daos_types::ObjectId;
use daos_xstream::{boxed, sync::Notify};

use crate::{
    FsError,
    format::layout,
    fs::{Shared, Store},
};

/// Uses, each with its number.
type Ended = Vec<(ObjectId, u64)>;

/// A file that this mount uses, until this is dropped.
pub(crate) struct InUse {
    object: ObjectId,
    /// Names the use among all others.
    pub(crate) number: u64,
    ended: Rc<RefCell<Ended>>,
}

impl InUse {
    /// The step that tells the target of it, as a part of the transaction that makes the file.
    pub(crate) fn step<T: Store>(&self, shared: &Shared<T>) -> Result<Step<'static>, FsError> {
        shared.step_for_users(self.object, vec![Condition::Used(self.number)], Change::Nothing)
    }

    /// Tells the target of it.
    #[boxed]
    pub(crate) async fn tell<T: Store>(&self, shared: &Shared<T>) -> Result<Vec<u8>, FsError> {
        loop {
            match shared.targets.begin_use(shared.home_of(self.object)?, self.number).await {
                Err(DsrError::StaleMap { .. }) => {}
                told => return Ok(told?),
            }
        }
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        self.ended.borrow_mut().push((self.object, self.number));
    }
}

/// What a target is to hear.
#[derive(Default)]
struct Outbox {
    ended: Ended,
    is_telling: bool,
}

/// The files that a mount uses.
#[derive(Default)]
pub(crate) struct Uses {
    /// Those in use, and those whose end a target has not confirmed.
    known: RefCell<BTreeMap<ObjectId, Weak<InUse>>>,
    /// Not sorted by target yet.
    ended: Rc<RefCell<Ended>>,
    /// By ordinal of the target.
    outboxes: RefCell<BTreeMap<u32, Outbox>>,
    /// Requests have left, or were answered.
    told: Notify,
    count: Cell<u64>,
}

impl Uses {
    /// The use of a file that lasts already.
    pub(crate) fn of(&self, object: ObjectId) -> Option<Rc<InUse>> {
        self.known.borrow().get(&object).and_then(Weak::upgrade)
    }

    /// Makes a use that ends when it is dropped. Its target has to be told that it begins.
    pub(crate) fn begin(&self, object: ObjectId, random: u64) -> Rc<InUse> {
        if let Some(known) = self.of(object) {
            return known;
        }
        self.count.set(self.count.get() + 1);
        let number = random.wrapping_add(self.count.get()).max(1);
        let new = Rc::new(InUse { object, number, ended: self.ended.clone() });
        self.known.borrow_mut().insert(object, Rc::downgrade(&new));
        new
    }

    fn is_ending(&self, object: ObjectId) -> bool {
        self.known.borrow().get(&object).is_some_and(|known| known.strong_count() == 0)
    }

    /// Files whose uses have ended, as far as targets have not confirmed that.
    fn closed(&self) -> Vec<ObjectId> {
        let known = self.known.borrow();
        known.iter().filter(|(_, known)| known.strong_count() == 0).map(|(object, _)| *object).collect()
    }

    fn has_to_be_sent(&self, object: ObjectId) -> bool {
        self.outboxes.borrow().values().any(|outbox| outbox.ended.iter().any(|(other, _)| *other == object))
    }

    /// What the next request tells a target. If that is nothing, no task tells it any more.
    fn next_for(&self, target: u32) -> Ended {
        let mut outboxes = self.outboxes.borrow_mut();
        let outbox = outboxes.entry(target).or_default();
        outbox.is_telling = !outbox.ended.is_empty();
        std::mem::take(&mut outbox.ended)
    }
}

impl<T: Store> Shared<T> {
    /// The vpool that knows the uses of a file.
    fn home_of(&self, file: ObjectId) -> Result<ObjectAddress, FsError> {
        Ok(match layout::number_and_home(file) {
            (_, Some(ordinal)) => {
                let placement = self.targets.placement();
                ObjectAddress {
                    ordinal: placement.named_target(ordinal),
                    map_version: placement.map_version(),
                    object: file,
                }
            }
            (_, None) => Array::open(&self.targets, file)?.first_shard()?,
        })
    }

    /// A step of a transaction that is about the users of a file.
    pub(crate) fn step_for_users<'a>(
        &self,
        file: ObjectId,
        conditions: Vec<Condition<'a>>,
        change: Change<'a>,
    ) -> Result<Step<'a>, FsError> {
        Ok(Step { at: self.home_of(file)?, dkey: b"", conditions, change })
    }

    /// Has targets told of what was closed. What they do not hear they find out when the container is closed.
    pub(crate) fn end_uses_soon(self: &Rc<Self>) {
        for (object, number) in self.uses.ended.take() {
            match self.home_of(object) {
                Ok(home) => {
                    let mut outboxes = self.uses.outboxes.borrow_mut();
                    outboxes.entry(home.ordinal).or_default().ended.push((object, number));
                }
                // A target that was lost knows no users any more.
                Err(_) => self.forget_closed(object),
            }
        }
        let idle = |(target, outbox): (&u32, &mut Outbox)| {
            let begins = !outbox.ended.is_empty() && !std::mem::replace(&mut outbox.is_telling, true);
            begins.then_some(*target)
        };
        let idle: Vec<u32> = self.uses.outboxes.borrow_mut().iter_mut().filter_map(idle).collect();
        for target in idle {
            let shared = self.clone();
            self.targets.spawn(async move { shared.tell(target).await });
        }
    }

    async fn tell(&self, target: u32) {
        loop {
            let ended = self.uses.next_for(target);
            if ended.is_empty() {
                return;
            }
            // Whoever waits for that runs after the request has left.
            self.uses.told.notify_all();
            while let Ok(home) = self.home_of(ended[0].0)
                && let Err(DsrError::StaleMap { .. }) = self.targets.end_uses(home, &ended).await
            {
            }
            ended.iter().for_each(|(object, _)| self.forget_closed(*object));
            self.uses.told.notify_all();
        }
    }

    /// Returns when the end of the use of `object` is on its way: a program that has closed a file may do nothing else for long.
    pub(crate) async fn end_use_at_once(self: &Rc<Self>, object: ObjectId) {
        self.end_uses_soon();
        while self.uses.has_to_be_sent(object) {
            self.uses.told.notified().await;
        }
    }

    /// Returns when the target knows of the end. False if there was nothing to tell.
    pub(crate) async fn end_use(self: &Rc<Self>, object: ObjectId) -> bool {
        self.end_uses_soon();
        let ends = self.uses.is_ending(object);
        while self.uses.is_ending(object) {
            self.uses.told.notified().await;
        }
        ends
    }

    /// The same for all that was closed until now.
    pub(crate) async fn end_uses(self: &Rc<Self>) -> bool {
        self.end_uses_soon();
        let closed = self.uses.closed();
        for object in &closed {
            self.end_use(*object).await;
        }
        !closed.is_empty()
    }

    fn forget_closed(&self, object: ObjectId) {
        if self.uses.is_ending(object) {
            self.uses.known.borrow_mut().remove(&object);
        }
    }
}
