//! Whether a change may be gathered in a system below feature level 3, which gives no credits.
//!
//! No target sets space aside there. The mount gathers at most half of what the fullest target had free a second ago. So it loses
//! gathered data to a full pool only if other clients fill the other half meanwhile.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_xstream::{Env, Time, sync::Semaphore};

use super::Inner;

/// How long an answer about room is good, and how soon it is asked for again when it is used up.
const GOOD_FOR: Duration = Duration::from_secs(1);
const ASKED_AGAIN: Duration = Duration::from_millis(50);
/// Room that is never counted on.
const SPARE_BYTES: u64 = 8 << 20;
/// What any change counts for, beside its bytes.
const CHANGE_BYTES: u64 = 512;

/// What is left of the room that was told last.
pub(super) struct OldRoom {
    left: Cell<u64>,
    asked: Cell<Option<Time>>,
    asking: Rc<Semaphore>,
}

impl Default for OldRoom {
    fn default() -> Self {
        Self { left: Cell::new(0), asked: Cell::new(None), asking: Semaphore::new(1) }
    }
}

impl OldRoom {
    fn is_younger_than(&self, age: Duration, now: Time) -> bool {
        self.asked.get().is_some_and(|asked| now.since(asked) < age)
    }

    fn take(&self, bytes: u64, now: Time) -> bool {
        let left = self.left.get().checked_sub(bytes).filter(|_| self.is_younger_than(GOOD_FOR, now));
        left.inspect(|left| self.left.set(*left)).is_some()
    }
}

impl<E: Env> Inner<E> {
    /// Whether the pool seems to have room to spare for a change of so many bytes.
    pub(super) async fn seems_to_fit(&self, bytes: usize) -> bool {
        let (room, bytes) = (&self.old_room, bytes as u64 + CHANGE_BYTES);
        if room.take(bytes, self.now()) {
            return true;
        }
        let _one = room.asking.acquire().await;
        if !room.is_younger_than(ASKED_AGAIN, self.now()) {
            let unstored =
                self.gathered_bytes.get() + self.dirty.borrow().len() as u64 * self.shared.first_block();
            let free = (self.options.room)().await;
            room.left.set((free / 2).saturating_sub(unstored + SPARE_BYTES));
            room.asked.set(Some(self.now()));
        }
        room.take(bytes, self.now())
    }
}
