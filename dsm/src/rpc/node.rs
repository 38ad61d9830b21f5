//! Bodies of the management procedure for the hardware of one engine: its drives, and its links to other engines.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::notices::Finding;
use crate::access::Identity;

/// The module at which a link test arrives.
pub const LINK_MODULE: u8 = 11;

/// MANAGEMENT / NODE. The leader passes the request on, and replies with that engine's [`NodeReply`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCall {
    /// The caller.
    pub identity: Identity,
    /// The engine.
    pub rank: u32,
    /// What it is asked.
    pub request: NodeRequest,
}

/// What an engine is asked about its hardware.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeRequest {
    /// List a page of the drives.
    Drives {
        /// How many the caller has already.
        skip: u32,
    },
    /// Read the server file again, and take in the listed drives that are new.
    AddDrives {
        /// Random, and the same in all attempts.
        number: u64,
        /// Also overwrite foreign data.
        force: bool,
        /// A missing or faulty drive to forget.
        replaces: Option<Uuid>,
    },
    /// Move messages and bulk data over the network, and compare the bytes.
    TestLink {
        /// Rank of the other engine. With the engine's own rank the test runs between two of its targets.
        to: u32,
    },
    /// Report on itself.
    Vitals,
    /// Tell the bytes that the drives offer to pools.
    Offer,
    /// Have drives grow or leave.
    Reshape(Reshape),
}

/// A request about drives that grow or leave. Each is safe to repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reshape {
    /// Have one drive, or each, use all of its device. The reply is `Done`.
    Grow(Option<Uuid>),
    /// Refuse a drive that cannot be emptied. The reply is the `Offer` without it.
    CheckRemoval(Uuid),
    /// Begin to empty a drive, and take it out then. The reply is `Done`.
    Remove(Uuid),
    /// Cease to empty it. The reply is `Done`.
    Keep(Uuid),
    /// The reply is its `Removal`.
    Progress(Uuid),
}

/// How far the removal of a drive has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum DriveRemoval {
    /// Nobody has asked for it, or it was cancelled.
    Staying,
    /// Its data moves to the other drives of its engine.
    Moving {
        /// What is still on it.
        bytes_left: u64,
    },
    /// Some data cannot move. The engine keeps trying.
    Blocked {
        /// What is still on it.
        bytes_left: u64,
        /// Why, and what to do.
        reason: String,
    },
    /// The engine has no such drive.
    Gone,
}

/// The reply to the [`NodeRequest`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeReply {
    /// A page of the drives.
    Drives {
        /// The drives.
        drives: Vec<DriveEntry>,
        /// Whether there are more.
        more: bool,
    },
    /// The drives that were taken in.
    AddDrives(Vec<Uuid>),
    /// The figures of a link that works. `None`: there are not two network endpoints to test between.
    TestLink(Option<LinkFigures>),
    /// The engine's report.
    Vitals(Vitals),
    /// Bytes that pools may take; 0 without drives.
    Offer(u64),
    /// The change is durable.
    Done,
    /// How far a drive has been emptied.
    Removal(DriveRemoval),
}

/// What only an engine itself knows of its health.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Vitals {
    /// Version of its program.
    pub version: String,
    /// Number of its targets.
    pub targets: u32,
    /// Its clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// Vpools in which a read or the scrubber's last pass has found damage.
    pub damaged_vpools: u64,
    /// The other alerts that hold for it. They are few, and fit into one message.
    pub findings: Vec<Finding>,
}

/// A drive of an engine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveEntry {
    /// The UUID in its label; nil for a new drive.
    pub uuid: Uuid,
    /// Its path on the engine's machine.
    pub path: String,
    /// Its class in the server file, [`FOLDER`](Self::FOLDER) or [`EMULATED`](Self::EMULATED).
    pub class: String,
    /// What it stores.
    pub roles: DriveRoles,
    /// Whether it works.
    pub state: DriveState,
    /// Why it is not in use. For a normal drive it is empty, unless that is being emptied, or was enlarged.
    pub reason: String,
    /// Its size.
    pub total_bytes: u64,
    /// Its free space.
    pub free_bytes: u64,
    /// Reads since the engine started.
    pub reads: DriveOperations,
    /// Writes since then.
    pub writes: DriveOperations,
    /// Flushes since then.
    pub flushes: DriveOperations,
}

impl DriveEntry {
    /// The class of the folder of an engine without drives.
    pub const FOLDER: &str = "folder";
    /// The class of ordinary memory that stands for persistent memory. It is not durable.
    pub const EMULATED: &str = "dcpm-emulated";

    /// Failed operations of all kinds.
    pub fn errors(&self) -> u64 {
        self.reads.errors.saturating_add(self.writes.errors).saturating_add(self.flushes.errors)
    }
}

/// What a drive stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveRoles {
    /// Write-ahead logs.
    pub wal: bool,
    /// Heaps: metadata and small values.
    pub meta: bool,
    /// Large values.
    pub data: bool,
}

impl DriveRoles {
    /// All three roles.
    pub const ALL: Self = Self { wal: true, meta: true, data: true };
}

impl fmt::Display for DriveRoles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = [(self.wal, "wal"), (self.meta, "meta"), (self.data, "data")];
        let names: Vec<_> = all.into_iter().filter_map(|(has, name)| has.then_some(name)).collect();
        f.write_str(&names.join(","))
    }
}

/// Whether a drive works.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DriveState {
    /// It is in use.
    #[default]
    Normal,
    /// It belongs to the engine, and was not found.
    Missing,
    /// It has failed.
    Faulty,
    /// The server file lists it, and the engine has not taken it in.
    New,
}

impl fmt::Display for DriveState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Normal => "normal",
            Self::Missing => "missing",
            Self::Faulty => "faulty",
            Self::New => "new",
        })
    }
}

/// Totals of one kind of operation on a drive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveOperations {
    /// Operations that have ended.
    pub count: u64,
    /// Operations that have failed.
    pub errors: u64,
    /// Bytes moved.
    pub bytes: u64,
    /// The sum of their latencies, in nanoseconds.
    pub latency_sum_ns: u64,
}

impl DriveOperations {
    /// The mean latency in nanoseconds, if there was an operation.
    pub fn latency_mean_ns(&self) -> Option<u64> {
        self.latency_sum_ns.checked_div(self.count)
    }
}

/// What a link test has measured, with one operation under way at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkFigures {
    /// The address that was called.
    pub address: String,
    /// The median round trip of a small message, in nanoseconds.
    pub round_trip_ns: u64,
    /// The rate at which the called engine reads the caller's memory.
    pub read_bytes_per_second: u64,
    /// The rate at which it writes there.
    pub write_bytes_per_second: u64,
    /// Bytes that were sent, came back and were equal.
    pub compared_bytes: u64,
}
