//! Bodies of the management procedure that lists the vpools of a pool.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{control::Name, engine::CopyProgress};
use crate::access::Identity;

/// MANAGEMENT / POOL_VPOOLS. The reply is a [`VpoolList`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VpoolQuery {
    /// The pool.
    pub pool: Name,
    /// The caller.
    pub identity: Identity,
    /// The number of vpools in the previous replies.
    pub skip: u32,
}

/// Vpools of a pool, by ordinal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VpoolList {
    /// The vpools.
    pub vpools: Vec<VpoolEntry>,
    /// Whether there are more.
    pub more: bool,
}

/// A vpool, and where its replicas are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct VpoolEntry {
    /// Place of its target in the pool map.
    pub ordinal: u32,
    /// Bytes in use in one replica, without the log and without cells. `None` while it has no primary.
    pub bytes: Option<u64>,
    /// Rank of the engine that serves it.
    pub primary: Option<u32>,
    /// Ranks of the engines that have a replica or are getting one, the primary's included.
    pub replicas: Vec<u32>,
    /// Of these, the engines whose replica has all acknowledged writes, whether they run or not.
    pub in_sync: Vec<u32>,
    /// Its state.
    pub state: VpoolState,
    /// How far its running resyncs are, together. Only pools with their own redundancy say so.
    pub resync: Option<CopyProgress>,
    /// It should have one replica more than this: the `rd_fac` of its pool, or its [level](crate::levels).
    pub rd_fac: u8,
}

impl VpoolEntry {
    /// An entry without replicas or figures.
    pub fn new(ordinal: u32, state: VpoolState) -> Self {
        let (replicas, in_sync) = (Vec::new(), Vec::new());
        Self { ordinal, bytes: None, primary: None, replicas, in_sync, state, resync: None, rd_fac: 0 }
    }
}

/// The state of a vpool, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum VpoolState {
    /// It has all the replicas that it should have, in sync and on running engines.
    Healthy,
    /// The same, and a further replica is being resynced.
    Moving,
    /// It lacks a replica, and one is being resynced.
    Repairing,
    /// It lacks a replica, and none is being resynced.
    Degraded,
    /// It has no primary. Calls wait for a failover, or for an engine to return.
    Unavailable,
    /// An administrator has given up its last replica.
    Lost,
}

impl fmt::Display for VpoolState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Healthy => "healthy",
            Self::Moving => "moving",
            Self::Repairing => "repairing",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
            Self::Lost => "lost",
        })
    }
}
