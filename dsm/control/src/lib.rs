//! The service half of DSM. Its parts, from below:
//!
//! ```text
//! target/        the host of an xstream, and its targets: objects, handles, history; knows no service
//! rdb/           the metadata store of a pool, and replicas that agree on it
//! engines.rs     the way to other engines
//! pool_service/  pools and containers: commands, and orders to targets that follow from them
//! audit/         the log of changes and denials
//! system/        pools made and destroyed; requests of clients; start
//! ```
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

use daos_dsm_base::{
    engines, refusal,
    replication::{floor, mirroring},
    user_places,
};
pub use daos_dsm_base::{
    quota_canaries, replication::table, rogue_canaries, timeout_canaries, wait_canaries,
};
use daos_dsm_target as target;
pub use daos_dsm_target::start as start_host;
mod rdb {
    pub(crate) use crate::records;
    pub use daos_dsm_base::reserved::is_reserved;
    pub use daos_dsm_rdb::*;
}

pub use daos_vos::DiskAlarm;

pub use crate::{
    audit::{Audit, AuditLog, Record as AuditRecord, UNAWAITED_AUDIT},
    engines::Engines,
    mirroring::{Mirror, MirrorNews, Replicas, Replication, Work},
    pool_service::{
        Limits, MirrorLag, NO_METADATA_RESERVE, ServiceConfig, SystemConfig,
        time_of_day::canaries as clock_canaries,
    },
    rdb::{
        Batch, Rdb, Room, Table,
        group::{
            Carrier, Founding, Group, MemberChange, News, Session, canaries as metadata_canaries,
            open as open_replica,
        },
        is_reserved,
    },
    refusal::{LOST_CELLS, Refusal},
    system::{
        BELIEVED_ROW, EARLY_DRAIN, FindingKind, HASTY_VERDICT, LATE_OFFER, OVERWRITTEN_FORK, REUSED_RANK,
        STOP_GRACE, Survey, SystemUsage, ask_for_holders, ask_for_paused_pools, enrol, find_system,
        report_weaknesses, start, stop, stop_ordered, take_over,
    },
    target::{
        Access, AgingUsage, Caps, Chore, Failed, Gate, GateHost, GateRecord, Gates, Handle, Hardware, Host,
        OpenFileLimits, OpenVpool, Reservation, ScrubConfig, ScrubUsage, Target, TargetUsage, Tender,
        Tending, UseHost, UseModule, UseTable, Uses, is_block_tier, is_heap, is_log, offer_hardware,
        own_object, own_values, put_own, read_mark,
    },
};
