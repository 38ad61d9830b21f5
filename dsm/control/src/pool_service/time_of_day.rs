//! The system's time of day, as pools and containers use it. `system/time/clocks` keeps it.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use daos_dsm::timeline::{Break, ClockLog};
use daos_dsm_target::epoch_at;
use daos_types::Epoch;
use daos_xstream::{Clock, Env, sync::Notify};

/// Defects in the handling of clocks that the simulator can plant.
pub mod canaries {
    use daos_xstream::Defect;

    /// The epochs that a start has skipped count as the age of history.
    pub const COUNTED_GAP: Defect = Defect::Named("counted-gap");
    /// A start with clocks that are behind relies on the epochs that it finds on media.
    pub const NO_CEILING: Defect = Defect::Named("no-ceiling");
    /// The leader believes its own clock against the others.
    pub const LEADERS_CLOCK: Defect = Defect::Named("leaders-clock");
    /// A schedule waits for the time of its last snapshot to come again.
    pub const STUCK_SCHEDULE: Defect = Defect::Named("stuck-schedule");
    /// A revocation reaches only as far as the leader's clock.
    pub const LOW_REVOCATION: Defect = Defect::Named("low-revocation");
}

/// The present epoch of timed containers, and its time of day.
pub struct TimeOfDay<E: Env> {
    env: E,
    /// How far epochs of timed containers are ahead of the engine's clock, in milliseconds.
    pub ahead: Cell<u64>,
    /// How those epochs are related to the time of day.
    pub clock_log: RefCell<ClockLog>,
    /// A lone engine cannot read the stored one. No history ages meanwhile.
    pub is_clock_log_unread: Cell<bool>,
    /// Told when a container may have another schedule of snapshots.
    pub(super) rescheduled: Notify,
}

impl<E: Env> TimeOfDay<E> {
    pub fn new(env: &E) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            ahead: Cell::new(0),
            clock_log: RefCell::default(),
            is_clock_log_unread: Cell::new(false),
            rescheduled: Notify::new(),
        })
    }

    /// The present epoch of timed containers.
    pub fn epoch_now(&self) -> Epoch {
        epoch_at(self.env.clock().now(), self.ahead.get())
    }

    /// The present epoch, not rounded to a tick.
    pub fn epoch_ms(&self) -> u64 {
        self.env.clock().now().0 / 1_000_000 + self.ahead.get()
    }

    /// The time of the present epoch, in milliseconds since 1970.
    pub fn time_of_day_ms(&self) -> u64 {
        self.epoch_now().0.saturating_add_signed(self.clock_log.borrow().offset_ms())
    }

    /// Changes the time of day. Schedules follow.
    pub fn note_break(&self, entry: Break) {
        self.clock_log.borrow_mut().push(entry);
        self.rescheduled.notify_one();
    }
}
