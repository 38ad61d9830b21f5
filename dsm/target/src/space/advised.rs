//! The advice about history that a vpool has asked for, and has not followed to its end.
//!
//! | State of a container's advice | A snapshot of the past | Less history is to be kept |
//! |---|---|---|
//! | asked for, or waiting for its turn | voids it | voids it |
//! | being followed | waits for its end | has the next pass look again |
//!
//! # Invariant
//!
//! * Advice that is void when its turn comes is asked for again. So a snapshot never waits for the aggregation of other containers.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
};

use daos_types::Epoch;
use uuid::Uuid;

use crate::transaction::under_way::{Turn, UnderWay};

#[derive(Default)]
pub(super) struct Advised {
    /// Containers of the last batch whose advice is not void.
    valid: RefCell<BTreeSet<Uuid>>,
    /// The container whose turn has begun last, and whether that turn lasts.
    followed: (Cell<Uuid>, Rc<UnderWay>),
}

impl Advised {
    /// To be called before the questions of a batch are asked.
    pub fn expect(&self, containers: impl Iterator<Item = Uuid>) {
        self.valid.replace(containers.collect());
    }

    pub fn void(&self, container: Uuid) {
        self.valid.borrow_mut().remove(&container);
    }

    pub fn void_all(&self) {
        self.valid.take();
    }

    pub fn is_valid(&self, container: Uuid) -> bool {
        self.valid.borrow().contains(&container)
    }

    /// Begins the turn of a container, and tells whether its advice is valid. If not, the caller asks again within the turn.
    pub fn begin_turn(&self, container: Uuid, now: Epoch) -> (Turn, bool) {
        assert!(self.followed.1.is_idle(), "two containers of a vpool are aggregated at a time");
        self.followed.0.set(container);
        (self.followed.1.begin(now), !self.valid.borrow_mut().insert(container))
    }

    /// Returns when a turn of the container has ended that began until `now`.
    pub async fn await_turn(&self, container: Uuid, now: Epoch) {
        if self.followed.0.get() == container {
            self.followed.1.wait(now).await;
        }
    }
}
