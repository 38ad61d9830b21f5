//! Bodies of the procedures about the time of day. They are postcard.

use serde::{Deserialize, Serialize};

use crate::{access::Identity, timeline::ClockLog};

/// The reply to CONTAINER / CLOCK_LOG.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReply {
    /// The present epoch, not rounded to a tick.
    pub now_ms: u64,
    /// What the system's clocks have done.
    pub log: ClockLog,
}

/// MANAGEMENT / SET_TIME. The reply is the system's time of day, in the same unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTime {
    /// The caller.
    pub identity: Identity,
    /// The caller's clock, in milliseconds since 1970.
    pub wall_ms: u64,
}
