//! Bodies of the management procedures for pools that have their own redundancy.

use serde::{Deserialize, Serialize};

use super::{
    control::{Name, PoolCreate},
    sizes::PoolSize,
};
use crate::access::Identity;

/// How a new pool keeps its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Redundancy {
    /// How many engines may fail at once without a loss. Each vpool has one replica more.
    pub rd_fac: u8,
    /// Vpools for each target. `None`: as many as give each engine four, or two in a pool of up to three engines, if the pool is large enough.
    pub vpools_per_target: Option<u8>,
}

impl Redundancy {
    /// The highest `rd_fac`.
    pub const RD_FAC_MAX: u8 = 5;
    /// Most vpools for each target.
    pub const VPOOLS_PER_TARGET_MAX: u8 = 16;

    /// This `rd_fac`, with the usual number of vpools.
    pub fn new(rd_fac: u8) -> Self {
        Self { rd_fac, vpools_per_target: None }
    }
}

/// MANAGEMENT / POOL_CREATE_REDUNDANT. The reply is a [`PoolEntry`](super::control::PoolEntry).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedundantPoolCreate {
    /// The pool. Its `bytes` do not count.
    pub pool: PoolCreate,
    /// Its size without the replicas. A percentage is of the largest pool that can still be repaired after the loss of an engine.
    pub size: PoolSize,
    /// Its redundancy.
    pub redundancy: Redundancy,
}

/// MANAGEMENT / POOL_PROPERTIES. The reply is the [`PoolProperties`] after the change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolPropertiesRequest {
    /// The pool.
    pub pool: Name,
    /// The caller.
    pub identity: Identity,
    /// What to change; `None` only reads.
    pub change: Option<PoolProperty>,
    /// Also lower the `rd_fac` of a pool that has containers.
    pub force: bool,
}

/// A property of a pool, with a new value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PoolProperty {
    /// See [`Redundancy::rd_fac`]. Replicas are added or removed in the background.
    RdFac(u8),
}

/// The properties of a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PoolProperties {
    /// See [`Redundancy::rd_fac`].
    pub rd_fac: u8,
    /// Vpools for each target.
    pub vpools_per_target: u8,
    /// The pool has a table of its vpools, as each pool with replicas does. Any other gets one when its `rd_fac` is set.
    pub has_own_redundancy: bool,
    /// An administrator has stopped repairs and moves.
    pub is_rebuild_stopped: bool,
}
