//! How many bytes a user may add to the audit log.

use std::time::Duration;

use daos_xstream::Time;

/// A user has one budget for each, so a flood of one kind hides no line of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Always logged, before it is made. Beyond the budget the request has to wait.
    Change,
    /// A change that programs make all the time. Beyond the budget it is only counted.
    Routine,
    /// A denial of anything but a `Change`. Beyond the budget it is only counted.
    Denial,
}

/// Administrators get this many budgets: their mounts and S3 gateways act for all users.
const ADMINISTRATOR_SHARES: u64 = 16;

impl Kind {
    /// Bytes at once, and bytes a second from then on.
    fn limits(self) -> (u64, u64) {
        match self {
            Self::Change => (16 << 20, 1 << 10),
            Self::Routine | Self::Denial => (256 << 10, 64),
        }
    }
}

/// A token bucket, kept as the time at which it is full again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    full_at: Time,
    burst: Duration,
    byte: Duration,
}

impl Budget {
    pub fn new(kind: Kind, is_administrator: bool) -> Self {
        let (at_once, each_second) = kind.limits();
        let shares = if is_administrator { ADMINISTRATOR_SHARES } else { 1 };
        let byte = Duration::from_nanos(1_000_000_000 / (each_second * shares));
        Self { full_at: Time(0), burst: Duration::from_secs(at_once / each_second), byte }
    }

    pub fn is_spent(&self, now: Time) -> bool {
        self.full_at.since(now) >= self.burst
    }

    /// It may be overdrawn.
    pub fn spend(&mut self, bytes: usize, now: Time) {
        self.full_at = self.full_at.max(now) + self.byte * bytes as u32;
    }
}
