//! The control plane of DSM. Each part uses only those before it:
//!
//! ```text
//! records.rs     the records of a pool in the metadata store
//! pool_service/  pools and containers: commands, and orders to targets that follow from them
//! audit/         the log of changes and denials
//! system/        membership, pools made and destroyed, failover and repair; requests of clients; start
//! ```
//!
//! The metadata store is the crate `dsm/rdb`, and the targets are `dsm/target`.
//!
//! # Invariants
//!
//! * Before a client hears that something was opened, closed, committed or made, it is stored for good and every target
//!   has been told of it.
//! * A pool exists from the moment its marker file is there: what a crash left without one is removed at the next start.
//! * Everything here is bounded by what pools hold; requests in progress are bounded by the endpoint.

#![forbid(unsafe_code)]

mod audit;
mod pool_service;
mod records;
mod system;

pub use crate::{
    audit::{Audit, AuditLog, Record as AuditRecord, UNAWAITED_AUDIT},
    pool_service::{
        Limits, MirrorLag, NO_METADATA_RESERVE, ServiceConfig, SystemConfig,
        time_of_day::canaries as clock_canaries,
    },
    system::{
        BELIEVED_ROW, EARLY_DRAIN, FindingKind, HASTY_VERDICT, LATE_OFFER, OVERWRITTEN_FORK, REUSED_RANK,
        STOP_GRACE, Survey, SystemUsage, UNUSED_EQUAL, ask_for_holders, enrol, find_system, start, stop,
        stop_ordered, take_over,
    },
};
