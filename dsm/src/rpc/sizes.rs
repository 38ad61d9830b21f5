//! Bodies of the management procedures for the size of a pool and the page caches of targets.

use serde::{Deserialize, Serialize};

use super::control::Name;
use crate::{access::Identity, pool_map::TargetId};

/// The size that a pool shall have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PoolSize {
    /// Bytes of all targets together.
    Bytes(u64),
    /// A percentage, 1 to 100, of the largest possible size: the pool's present size and the free space of its engines.
    Percent(u8),
}

/// MANAGEMENT / POOL_RESIZE. The reply is a [`PoolEntry`](super::control::PoolEntry). A repeated request changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolResize {
    /// The pool.
    pub pool: Name,
    /// The caller.
    pub identity: Identity,
    /// The new size, not below the present one.
    pub size: PoolSize,
}

/// How a pool divides its space between the tiers. Reply to MANAGEMENT / POOL_TIERS, whose request is a
/// [`PoolLookup`](super::control::PoolLookup).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tiers {
    /// Each tier has a fixed size, and either can be full alone.
    Fixed,
    /// Both tiers take from one space. Only the sums of their sizes and of their free bytes are limits.
    Shared,
}

/// MANAGEMENT / CACHE_QUERY. The reply is a [`CacheList`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheQuery {
    /// The caller.
    pub identity: Identity,
    /// [`CacheList::next`] of the previous reply.
    pub from: Option<TargetId>,
}

/// The page caches of the targets that answered, by rank and index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheList {
    /// The caches.
    pub caches: Vec<TargetCache>,
    /// The first target of the next page, if there is one.
    pub next: Option<TargetId>,
}

/// The page cache of a target. It holds the memory tiers of all its pools. Counts begin when the engine starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TargetCache {
    /// Rank of the engine.
    pub rank: u32,
    /// Index of the target.
    pub index: u32,
    /// Bytes that the cache may hold; `u64::MAX` for no limit.
    pub budget_bytes: u64,
    /// Bytes that it holds.
    pub resident_bytes: u64,
    /// Operations on the store.
    pub lookups: u64,
    /// Of these, the operations that waited for the disk.
    pub misses: u64,
    /// Pages that could not be read since the engine started, and that no copy had.
    pub damaged_pages: u64,
}

impl TargetCache {
    /// The part of the operations that did not wait for the disk, from 0 to 1. `None` before the first operation.
    pub fn hit_rate(&self) -> Option<f64> {
        (self.lookups > 0).then(|| self.lookups.saturating_sub(self.misses) as f64 / self.lookups as f64)
    }
}
