//! Bodies of the management procedure for the properties of a system.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::access::Identity;

/// MANAGEMENT / ALL_PROPERTIES. The reply is the [`SystemProperties`] after the change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PropertiesRequest {
    /// The caller.
    pub identity: Identity,
    /// What to change; `None` only reads.
    pub change: Option<SystemProperty>,
}

/// A property of a system, with a new value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SystemProperty {
    /// See [`SystemProperties::repair_delay_seconds`].
    RepairDelaySeconds(Option<u64>),
    /// See [`SystemProperties::engine_timeout_seconds`].
    EngineTimeoutSeconds(Option<u64>),
    /// See [`SystemProperties::resync_rate`].
    ResyncRate(Option<u64>),
}

/// The properties of a system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SystemProperties {
    /// How long an engine may be away before its replicas and cells are repaired on other engines.
    ///
    /// `None` is the default: 10 minutes.
    pub repair_delay_seconds: Option<u64>,
    /// The feature level at which the system works. It cannot be set: it rises when all engines have a release with the next one.
    pub feature_level: u32,
    /// How many engines have such a release already.
    pub engines_upgraded: u32,
    /// How long an engine may be silent before it counts as dead. Its vpools fail over after 1.1 times that.
    ///
    /// `None` is the default: 2 seconds. A reply has it behind this type.
    #[serde(skip)]
    pub engine_timeout_seconds: Option<u64>,
    /// Bytes a second that all resyncs together copy from or to each drive, whatever applications do.
    ///
    /// `None` is the default: resyncs give way to applications. It is not serialised either.
    #[serde(skip)]
    pub resync_rate: Option<u64>,
}

impl SystemProperties {
    /// The delays that can be set. A shorter one would start a repair at every restart of an engine.
    pub const REPAIR_DELAY_SECONDS: RangeInclusive<u64> = 10..=30 * 86_400;
    /// The timeouts that can be set. With the longest, a failover still ends within the default time limit of a call.
    pub const ENGINE_TIMEOUT_SECONDS: RangeInclusive<u64> = 2..=30;
    /// The rates that can be set.
    pub const RESYNC_RATE: RangeInclusive<u64> = 1 << 20..=100 << 30;
}
