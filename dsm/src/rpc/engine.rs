//! What the engines of one system tell each other.

use std::time::Duration;

use daos_xstream::{Address, Capacity};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::target::{Order, Question};
use crate::{access::Revocation, pool_map::TargetId};

/// Procedures of [`module::ENGINE`](super::module::ENGINE). Numbers 3, 9 and 10 are retired.
pub mod procedure {
    /// The leader of the services tells a target something, or asks it.
    pub const ORDER: u8 = 1;
    /// A target asks the leader.
    pub const QUESTION: u8 = 2;
    /// An engine is there. Repeated for as long as it is.
    pub const JOIN: u8 = 14;
    /// A target tells another one something about a transaction of both.
    pub const PEER: u8 = 4;
    /// An engine serves nobody any more, and says so. It names its rank and its life.
    pub const LEAVE: u8 = 6;
    /// An engine that has no rank yet asks for one. It names its storage.
    pub const ENROL: u8 = 5;
    /// A new leader asks the engines with replicas what time it is. The answer is a [`TimeTold`](super::TimeTold).
    pub const TIME: u8 = 7;
    /// An engine whose storage is new asks for the number of a replica that takes the place of a lost one. It sends a
    /// [`Successor`](super::Successor).
    pub const SUCCEED: u8 = 8;
    /// An engine whose replica differs from its seat sends a [`SeatRequest`](crate::rpc::contacts::SeatRequest).
    pub const SEAT: u8 = 33;
    /// [`ENROL`] in a system that has seats. The addresses of the engine's first target follow its storage.
    pub const ENROL_AT: u8 = 34;
    /// An engine asks who holds cells. It sends a [`HoldersAsked`](crate::rpc::cells::HoldersAsked).
    pub const HOLDERS: u8 = 11;
    /// The same as [`PEER`] between two primaries. The order follows a [`VpoolName`](crate::rpc::hosting::VpoolName).
    pub const HOSTED_PEER: u8 = 12;
    /// The leader has an engine pass orders on. It sends some [`Relayed`](super::Relayed), and gets an answer or none for each.
    pub const RELAY: u8 = 13;
    /// The leader asks for an engine's rank, and its clock in milliseconds since 1970.
    pub const WALL_CLOCK: u8 = 15;
    /// An engine asks which pools are paused.
    pub const PAUSED_POOLS: u8 = 44;
    /// An engine reports [`Weaknesses`](crate::rpc::cells::Weaknesses).
    pub const WEAKNESSES: u8 = 32;
    /// The leader has an engine [gather](crate::rpc::gather) the figures of its targets, and of further engines.
    pub const GATHER: u8 = 45;
}

/// Names an order among all that a target gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderNumber {
    /// The term of who sends it: a target does nothing that an older leader says.
    pub term: u64,
    /// Counts up in a term.
    pub number: u64,
    /// The leader waits for no answer to an earlier order than this one.
    pub oldest: u64,
}

/// An order on its way to another engine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Told {
    /// Which it is.
    pub number: OrderNumber,
    /// For which start of the engine it is meant.
    pub life: Uuid,
    /// The order.
    pub order: Order,
}

/// An order on its way through a relay.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Relayed {
    /// The xstream that it is for.
    pub target: TargetId,
    /// Where that is.
    pub addresses: Vec<Address>,
    /// The order.
    pub told: Told,
}

/// A question on its way to the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Asked {
    /// Rank of the engine that asks.
    pub rank: u32,
    /// Which of its starts this is.
    pub life: Uuid,
    /// The question.
    pub question: Question,
}

/// An engine says what it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// Its rank.
    pub rank: u32,
    /// Identity of its storage.
    pub storage: Uuid,
    /// Names this start of the engine: another one has another UUID.
    pub life: Uuid,
    /// Path of its fault domains.
    pub fault_domain: String,
    /// Bytes that pools may take of it; 0 for no limit but the device's.
    pub bytes: u64,
    /// Addresses of each of its targets.
    pub targets: Vec<Vec<Address>>,
    /// The `rd_fac` of new pools for which none is named.
    pub copies: u8,
    /// The [`FEATURE_LEVEL`] of its release.
    pub feature_level: u32,
    /// How many of its drives are out; `None`: its files lie in a folder. It begins a new life when this changes.
    pub drive_faults: Option<u32>,
}

impl Join {
    /// The same with what the engine's drives offer now, if it has drives.
    pub fn with_capacity(self, capacity: Option<Capacity>) -> Self {
        let Some(Capacity { bytes, faults }) = capacity else { return self };
        Self { bytes, drive_faults: Some(faults), ..self }
    }
}

/// An engine is there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Present {
    /// What it is.
    pub join: Join,
    /// The time of timed containers when it asked, in microseconds; 0: it does not know it.
    pub epoch_us: u64,
    /// The newest revocation of keys that it knows; 0: none.
    pub revoked_us: u64,
    /// Addresses of targets that do not answer it.
    pub unreached: Vec<Address>,
    /// It held replicas or cells when it started, or has served since.
    pub may_hold_data: bool,
}

/// How much of a storage has been copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyProgress {
    /// Bytes that the copy has.
    pub done: u64,
    /// Bytes of all files.
    pub bytes: u64,
    /// For how long it has been copied, in milliseconds.
    pub elapsed_ms: u64,
}

impl CopyProgress {
    /// With that of a resync that runs beside it.
    pub fn and(self, other: Self) -> Self {
        Self {
            done: self.done + other.done,
            bytes: self.bytes + other.bytes,
            elapsed_ms: self.elapsed_ms.max(other.elapsed_ms),
        }
    }
}

/// How far a session of copying is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyState {
    /// It has not ended yet.
    #[default]
    None,
    /// The copy has all that is acknowledged.
    Whole,
    /// The holder does not take changes any more. They wait until the system has agreed to go on without that copy.
    Lost,
}

/// Who wants to take the place of a lost replica of the metadata.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Successor {
    /// Rank of the engine.
    pub rank: u32,
    /// Identity of its storage.
    pub storage: Uuid,
    /// Which of its starts this is.
    pub life: Uuid,
}

/// What time it is for an engine.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct TimeTold {
    /// Its rank.
    pub rank: u32,
    /// The time of timed containers, in microseconds; 0: it does not know it.
    pub epoch_us: u64,
}

/// The engine is in: all of its pools are open. It may serve for [`LEASE`], counted from when it asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// The time of timed containers when the leader answered, in microseconds.
    pub epoch_us: u64,
    /// For how long the leader has had the request before that, in microseconds.
    pub held_us: u64,
    /// Revocations of keys that the engine did not know, oldest first. If there are [`REVOCATIONS_AT_ONCE`] it has to ask for more.
    pub revocations: Vec<Revocation>,
    /// An administrator has stopped this incarnation.
    pub has_to_stop: bool,
}

/// Counts the releases that add messages, or stored formats.
///
/// `docs/dev/protocol.md` has the rules for a release that raises it.
pub const FEATURE_LEVEL: u32 = 4;
/// The feature level of the release before this one. An engine works at no lower level.
pub const FEATURE_LEVEL_MIN: u32 = 3;

/// Revocations in an answer, at most.
pub const REVOCATIONS_AT_ONCE: usize = 100;

/// For how long an engine may serve after it has asked the leader, and was answered, unless its [`Grant`] says more.
pub const LEASE: Duration = Duration::from_secs(2);
/// How long the leader waits for an engine that is silent. Then its lease has ended, also if its clock is slow.
pub const LEASE_WAITED: Duration = Duration::from_millis(2200);

/// The same for a lease of any length.
pub fn lease_waited(lease: Duration) -> Duration {
    lease + lease / 10
}

/// The reply to [`procedure::JOIN`]. A leader that works below [`FEATURE_LEVEL_MIN`] leaves the optional fields out, so nothing may follow it in a body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The time, and the news for this engine.
    pub joined: Joined,
    /// The length of the lease.
    #[serde(deserialize_with = "unless_ended")]
    pub lease_seconds: Option<u64>,
    /// The feature level at which the system works.
    #[serde(deserialize_with = "unless_ended")]
    pub feature_level: Option<u32>,
    /// Changes with the blocks that targets have to enforce. Left out while there are none, as below feature level 4.
    #[serde(deserialize_with = "unless_ended", skip_serializing_if = "Option::is_none")]
    pub blocks: Option<u64>,
}

impl Grant {
    /// A grant of the usual [`LEASE`], unless the system's `engine_timeout` gives its seconds.
    pub fn new(joined: Joined, lease_seconds: Option<u64>, feature_level: u32) -> Self {
        let lease_seconds = lease_seconds.or(Some(LEASE.as_secs()));
        Self { joined, lease_seconds, feature_level: Some(feature_level), blocks: None }
    }
}

fn unless_ended<'de, D, T>(rest: D) -> Result<Option<T>, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Deserialize<'de>,
{
    Ok(Option::deserialize(rest).unwrap_or_default())
}
