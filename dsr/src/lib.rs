//! Sharding and resilience: one object made of many target-local shards.
//!
//! Most of it is arithmetic. Object ID, object class and pool map say where a shard lives ([`placement`]). Offset or
//! key say which shard holds what ([`striping`]). The client half spreads I/O over the shards.

#![forbid(unsafe_code)]

pub mod class;
pub mod client;
#[cfg(any(test, feature = "memory"))]
pub mod memory;
pub mod placement;
pub mod stream;
pub mod striping;
