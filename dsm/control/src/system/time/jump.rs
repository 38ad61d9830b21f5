//! Which engines are taken in after epochs have jumped ahead. Nothing here reads a clock.
//!
//! | Since the jump | Taken in |
//! |---|---|
//! | less than the default lease | none |
//! | then, while an engine may serve by the old time | only such engines: they hear of the new time in no other way |
//! | then | all |

use std::{collections::BTreeSet, time::Duration};

use daos_dsm::rpc::engine::LEASE_WAITED;
use daos_xstream::Time;

/// The last jump.
#[derive(Default)]
pub struct Jump {
    closed_until: Time,
    /// All leases of before the jump have ended then.
    over_at: Time,
    /// The engines that may serve by the old time.
    behind: BTreeSet<u32>,
}

impl Jump {
    pub fn new(now: Time, waited: Duration, behind: BTreeSet<u32>) -> Self {
        Self { closed_until: now + LEASE_WAITED, over_at: now + waited, behind }
    }

    /// An engine has the new time, or none.
    pub fn note_current(&mut self, rank: u32) {
        self.behind.remove(&rank);
    }

    pub fn admits(&self, rank: u32, now: Time) -> bool {
        now >= self.over_at
            || now >= self.closed_until && (self.behind.is_empty() || self.behind.contains(&rank))
    }
}
