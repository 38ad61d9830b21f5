//! What the engines of one system tell each other.

use std::time::Duration;

use daos_xstream::Address;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::target::{Order, Question};
use crate::access::Revocation;

/// Procedures of [`module::ENGINE`](super::module::ENGINE).
pub mod procedure {
    /// The leader of the services tells a target something, or asks it.
    pub const ORDER: u8 = 1;
    /// A target asks the leader.
    pub const QUESTION: u8 = 2;
    /// An engine is there. Repeated for as long as it is.
    pub const JOIN: u8 = 3;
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
    /// An engine whose storage is copied asks whether it may serve with it. It sends a [`TurnAsked`](super::TurnAsked), and hears a
    /// [`Turn`](super::Turn).
    pub const TURN: u8 = 9;
    /// The same engine says how far its storage is copied. It sends a [`DutiesAsked`](super::DutiesAsked), and hears its
    /// [`Duties`](super::Duties). Repeated for as long as it serves: without an answer its writes may wait for a copy that is gone.
    pub const COPY: u8 = 10;
    /// An engine asks who holds cells. It sends a [`HoldersAsked`](crate::rpc::cells::HoldersAsked).
    pub const HOLDERS: u8 = 11;
    /// The same as [`PEER`] between two primaries. The order follows a [`VpoolName`](crate::rpc::hosting::VpoolName).
    pub const HOSTED_PEER: u8 = 12;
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
    /// With which storage it serves, and how far that is copied; `None` if it has no copies.
    pub copies: Option<CopyAsked>,
}

/// With which storage an engine serves, and how far that is copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyAsked {
    /// Its rank.
    pub rank: u32,
    /// It serves with a copy of the storage of its rank.
    pub stands_in: bool,
    /// The number of the [`Turn`] that it was given.
    pub turn: u64,
    /// So many copies there shall be of its storage.
    pub wanted: u8,
    /// How far those are that it is told to make.
    pub reports: Vec<CopyReport>,
    /// A number that grows while none of its devices stands still.
    pub moves: u64,
}

impl CopyAsked {
    /// How far a session of copying is; `None`: the engine does not know it.
    pub fn state_of(&self, session: u64) -> Option<CopyState> {
        Some(self.reports.iter().find(|report| report.session == session)?.state)
    }
}

/// An engine wants to serve.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TurnAsked {
    /// Its rank.
    pub rank: u32,
    /// Identity of its storage.
    pub storage: Uuid,
    /// Its incarnation.
    pub life: Uuid,
    /// The turn in which it stands in with a copy; `None`: it is the engine itself.
    pub stands_in: Option<u64>,
    /// Addresses of each of its targets; none while it still has pools open.
    pub targets: Vec<Vec<Address>>,
}

/// Whether a storage may serve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    /// Sessions of copying before this one must not write to the storage that serves.
    pub number: u64,
    /// It is this one. Otherwise it is a copy now, and asks again.
    pub is_its: bool,
    /// For whom the engine has to stand in, also while its own storage is a copy.
    pub stand_ins: Vec<StandIn>,
    /// A whole copy is about to take over. An engine that has just started does well to wait for that.
    pub has_heir: bool,
    /// Storages that had everything when this turn began. Those that are equal to this one can stay whole.
    pub resumed: Vec<CopyTo>,
    /// An administrator has stopped this incarnation.
    pub has_to_stop: bool,
}

/// How far a copy of an engine's storage is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    /// The session of copying.
    pub session: u64,
    /// How far it is.
    pub state: CopyState,
    /// The same in bytes.
    pub progress: CopyProgress,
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

/// What an engine has to do for copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Duties {
    /// Where it has to copy its storage to. Any other copy does not matter any more.
    pub copies: Vec<CopyTo>,
    /// For whom it has to stand in.
    pub stand_ins: Vec<StandIn>,
    /// Copies that it has for nothing: others have newer ones.
    pub former: Vec<FormerCopy>,
    /// An administrator has stopped the making of its copies.
    pub is_stopped: bool,
}

/// An engine whose storage is copied asks what it has to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DutiesAsked {
    /// How far its own storage is copied.
    pub own: CopyAsked,
    /// Ranks of engines of whose storage it may have a copy.
    pub holds: Vec<u32>,
}

/// A copy that nobody needs any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FormerCopy {
    /// Rank of the engine whose storage it is.
    pub rank: u32,
    /// The session of copying that has made the one that counts.
    pub session: u64,
}

/// Where a storage is copied to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyTo {
    /// The session of copying.
    pub session: u64,
    /// Addresses of the targets there. None: if this session has begun it goes on.
    pub targets: Vec<Vec<Address>>,
    /// The storage there had everything until this engine began to serve.
    pub is_behind: bool,
}

/// An engine whose storage is served from its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandIn {
    /// Its rank.
    pub rank: u32,
    /// Sessions of copying before this one must not write to the copy any more.
    pub turn: u64,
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

/// Revocations in an answer, at most.
pub const REVOCATIONS_AT_ONCE: usize = 100;

/// For how long an engine may serve after it has asked the leader, and was answered.
pub const LEASE: Duration = Duration::from_secs(2);
/// How long the leader waits for an engine that is silent. Then its lease has ended, also if its clock is slow.
pub const LEASE_WAITED: Duration = Duration::from_millis(2200);
