//! Whether a change may be gathered: the mount has memory for it, and the pool has room to spare.
//!
//! No target sets space aside. The mount gathers at most half of what the fullest target had free a second ago. So it loses gathered
//! data to a full pool only if other clients fill the other half meanwhile.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsr::class::CELL_BYTES;
use daos_xstream::{Env, Time, sync::Semaphore};

use super::Inner;

/// How long an answer about room is good, and how soon it is asked for again when it is used up.
const GOOD_FOR: Duration = Duration::from_secs(1);
const ASKED_AGAIN: Duration = Duration::from_millis(50);
/// Room that is never counted on.
const SPARE_BYTES: u64 = 8 << 20;
/// What any change counts for, beside its bytes.
const CHANGE_BYTES: u64 = 512;
/// Dirty nodes beyond which callers wait.
const DIRTY_MAX: usize = 2048;

/// What is left of the room that was told last.
pub(super) struct Room {
    left: Cell<u64>,
    asked: Cell<Option<Time>>,
    asking: Rc<Semaphore>,
}

impl Default for Room {
    fn default() -> Self {
        Self { left: Cell::new(0), asked: Cell::new(None), asking: Semaphore::new(1) }
    }
}

impl Room {
    fn is_younger_than(&self, age: Duration, now: Time) -> bool {
        self.asked.get().is_some_and(|asked| now.since(asked) < age)
    }

    fn take(&self, bytes: u64, now: Time) -> bool {
        let left = self.left.get().checked_sub(bytes).filter(|_| self.is_younger_than(GOOD_FOR, now));
        left.inspect(|left| self.left.set(*left)).is_some()
    }
}

impl<E: Env> Inner<E> {
    /// Gathered bytes beyond which writers wait: several rounds of a stream.
    fn gathered_bytes_max(&self) -> u64 {
        (self.cells_at_once() as u64 * 4 * CELL_BYTES).clamp(64 << 20, 512 << 20)
    }

    /// Waits until a change of so many bytes fits into memory. False: it has to be stored before its call returns.
    pub(super) async fn reserve(self: &Rc<Self>, bytes: usize) -> bool {
        if !self.options.write_back {
            return false;
        }
        let mut has_scheduled = false;
        while self.gathered_bytes.get() >= self.gathered_bytes_max() || self.dirty.borrow().len() >= DIRTY_MAX
        {
            if !std::mem::replace(&mut has_scheduled, true) {
                self.schedule_older_than(Duration::ZERO);
            }
            self.stored.notified().await;
        }
        let (room, bytes) = (&self.room, bytes as u64 + CHANGE_BYTES);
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
