//! Pools, containers, targets and epochs.
//!
//! DSM turns many targets into pools with containers, timed or transactional. It knows objects of *one* target only; spreading
//! an object over targets is the layer above.
//!
//! # Parts
//!
//! * Sans-IO cores, usable without any world: [`pool_map`], [`epochs`], [`access`], [`sketch`].
//! * [`client`]: pools, containers and objects as callers see them.
//! * [`rpc`]: what travels between the halves, parsed so that what exists is valid.
//!
//! The service half is the crates `daos-dsm-base`, `daos-dsm-rdb`, `daos-dsm-target` and `daos-dsm-control`.
//!
//! # Invariants
//!
//! * A client's word is never enough: what a handle may do is decided by the pool and container service and told to the
//!   targets by it. A target refuses a handle that it was not told of.
//! * Every procedure may be repeated until its answer arrives: handles, containers and pools are named by UUIDs that the
//!   client makes, and object operations are idempotent in the store.
//! * A committed epoch never changes and is never lost; of an epoch that is not committed nothing remains once its
//!   handle is closed, evicted or dead.

#![forbid(unsafe_code)]

pub mod access;
pub mod alias;
pub mod client;
pub mod epochs;
pub mod fault_domains;
pub mod levels;
pub mod pool_map;
pub mod rpc;
pub mod sketch;
pub mod timeline;

#[cfg(test)]
mod golden;
