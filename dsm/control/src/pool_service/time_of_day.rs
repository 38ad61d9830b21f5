//! The system's time of day, as pools and containers use it. `system/clocks` keeps it.

use daos_dsm::{rpc::clocks::ClockReply, timeline::Break};
use daos_xstream::{Clock, Env};

use super::{Ask, PoolService};
use crate::refusal::Refusal;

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

impl<E: Env> PoolService<E> {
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

    pub(super) async fn clock_reply(&self, ask: &Ask<E>) -> Result<ClockReply, Refusal> {
        self.pool_of(ask.handle, &ask.responder)?;
        let log = self.clock_log.borrow().clone();
        self.leads_still().await?;
        Ok(ClockReply { now_ms: self.epoch_ms(), log })
    }
}
