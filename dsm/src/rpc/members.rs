//! What an administrator hears of the engines of a system.

use std::fmt;

use daos_types::show_size;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{control::Name, engine::CopyProgress};
use crate::access::Identity;

/// MANAGEMENT / MEMBERS. The reply is a [`Members`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersRequest {
    /// Who asks.
    pub identity: Identity,
    /// The last engine of the answer before.
    pub after: Option<u32>,
}

/// The engines of a system, by rank.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// Rank of the engine that leads the services.
    pub leader: u32,
    /// The metadata have so many replicas. [`MemberEntry::replica`] says where.
    pub replicas: u32,
    /// The engines.
    pub members: Vec<MemberEntry>,
    /// Whether there are more.
    pub more: bool,
}

/// An engine in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberEntry {
    /// Its rank.
    pub rank: u32,
    /// Identity of its storage.
    pub storage: Uuid,
    /// Its state.
    pub state: MemberState,
    /// What it has of the metadata.
    pub replica: ReplicaState,
    /// The other engines that have replicas of the vpools whose home it is.
    pub copies: Vec<CopyEntry>,
    /// How far it is drained, if an administrator wants that.
    pub drain: Option<Drain>,
    /// An administrator has stopped repairs and moves in its pools.
    pub is_rebuild_stopped: bool,
    /// How the data of its targets is that lies in cells; `None`: it has not said so yet.
    pub cells: Option<super::cells::CellState>,
    /// Its room, and what its replicas take.
    pub room: Room,
}

impl MemberEntry {
    /// Whether it may stay switched off: it is drained, and has no metadata replica.
    pub fn is_retired(&self) -> bool {
        self.replica == ReplicaState::None && matches!(self.drain, Some(Drain::Done { .. }))
    }
}

/// What counts when replicas have to find other engines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    /// Bytes that the engine has for all its replicas. 0 if it is away, or if nobody has set a limit.
    pub bytes: u64,
    /// Bytes of all its replicas, once their pools are full.
    pub storage_bytes: u64,
    /// Its default for the `rd_fac` of new pools.
    pub copies: u8,
}

/// How far an engine is drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Drain {
    /// The system still needs something that it has.
    UnderWay,
    /// No pool needs it. It keeps its replica of the metadata, if it has one.
    Done {
        /// Rank of one of the engines that serve what it had.
        to: u32,
    },
}

impl fmt::Display for Drain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnderWay => f.write_str("being drained"),
            Self::Done { .. } => f.write_str("drained"),
        }
    }
}

/// MANAGEMENT / MEMBERS_REBUILD. The reply is empty, and comes when the wish is agreed on. The work goes on after that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersRebuild {
    /// Who asks.
    pub identity: Identity,
    /// What he wants.
    pub wish: Rebuild,
}

/// What an administrator can want of the places where replicas lie.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rebuild {
    /// Others take over all that these engines have.
    Drain(Vec<u32>),
    /// These engines take part in their pools again.
    Reintegrate(Vec<u32>),
    /// Repairs and moves on the engines of this pool stay as far as they are.
    Stop(Name),
    /// They go on. Engines of the pool that are away are replaced by others at once.
    Start(Name),
}

/// The replicas that one engine has of the vpools whose home is another, summed up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyEntry {
    /// Rank of the engine that has them.
    pub holder: u32,
    /// One of them is primary instead of the replica at home.
    pub serves: bool,
    /// All are in sync. For one that is primary, the replica at home counts.
    pub is_whole: bool,
    /// How far their resyncs are.
    pub progress: CopyProgress,
    /// The engine that has them runs.
    pub is_there: bool,
}

impl fmt::Display for CopyEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let holder = self.holder;
        match (self.serves, self.is_whole) {
            _ if !self.is_there => return write!(f, "waits for engine {holder}"),
            (_, true) => return write!(f, "on engine {holder}"),
            (false, false) => write!(f, "being made on engine {holder}")?,
            (true, false) => write!(f, "serves on engine {holder}")?,
        }
        let CopyProgress { done, bytes, elapsed_ms } = self.progress;
        if let Some(percent) = done.saturating_mul(100).checked_div(bytes) {
            write!(f, ": {percent} %")?;
        }
        if let Some(rate) = done.saturating_mul(1000).checked_div(elapsed_ms) {
            write!(f, " at {}/s", show_size(rate))?;
        }
        match bytes.saturating_sub(done).saturating_mul(elapsed_ms).checked_div(done) {
            Some(left) if left > 0 => write!(f, ", {} s left", left.div_ceil(1000)),
            _ => Ok(()),
        }
    }
}

/// What an engine has of the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaState {
    /// Nothing.
    None,
    /// A replica that votes: most of these have to be there.
    Votes,
    /// A replica that is being filled, and votes then.
    Learns,
}

impl fmt::Display for ReplicaState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::None => "-",
            Self::Votes => "votes",
            Self::Learns => "learns",
        })
    }
}

/// What an engine is to its system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// It is expected, or its pools are being opened.
    Starting,
    /// It serves.
    Joined,
    /// It was stopped.
    Stopped,
    /// It does not answer: the system goes on without it until it does.
    Excluded,
    /// An administrator has taken it out of service.
    AdminExcluded,
    /// Its storage is lost, and an empty one may take its rank.
    Awaited,
    /// It and another engine do not reach each other: the system goes on without it until they do.
    Apart,
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Starting => "starting",
            Self::Joined => "joined",
            Self::Stopped => "stopped",
            Self::Excluded => "excluded (no answer)",
            Self::AdminExcluded => "excluded by an administrator",
            Self::Awaited => "given up; an empty engine may take its rank",
            Self::Apart => "excluded (another engine does not reach it)",
        })
    }
}

/// MANAGEMENT / MEMBERS_EXCLUDE. The reply is empty, and comes when those that are out serve nobody.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersExclude {
    /// Who asks.
    pub identity: Identity,
    /// Which engines.
    pub ranks: Vec<u32>,
    /// Out of service; false: they may come in again.
    pub is_out: bool,
}

/// MANAGEMENT / MEMBERS_STOP. The reply is empty, and comes when the stop is agreed on. The engines end after that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersStop {
    /// The caller.
    pub identity: Identity,
    /// The engines.
    pub ranks: Vec<u32>,
    /// Also if data becomes unavailable.
    pub force: bool,
}

/// MANAGEMENT / PREPARE_STOP. The reply is empty. `IN_USE` names the mounts that are not done; the request may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrepareStop {
    /// The caller.
    pub identity: Identity,
    /// The engines that are about to stop.
    pub ranks: Vec<u32>,
}

/// MANAGEMENT / MEMBERS_REPLACE. The reply is the number of pools that have lost something, as a `u32`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersReplace {
    /// Who asks.
    pub identity: Identity,
    /// Which engine.
    pub rank: u32,
}

/// MANAGEMENT / EVENTS. The reply is an [`Events`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsRequest {
    /// Who asks.
    pub identity: Identity,
    /// Number of the last event of the answer before.
    pub after: Option<u64>,
}

/// What has happened, oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Events {
    /// The events.
    pub events: Vec<Event>,
    /// Whether there are more.
    pub more: bool,
}

/// Something that has happened to an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Counts up.
    pub number: u64,
    /// When, in milliseconds of the time of day.
    pub at_ms: u64,
    /// To which engine.
    pub rank: u32,
    /// What.
    pub kind: EventKind,
}

/// What can happen to an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// It leads the services now.
    Leads,
    /// It has joined, for the first time or again.
    Joined,
    /// It was stopped.
    Stopped,
    /// It does not answer.
    Silent,
    /// An administrator has taken it out of service.
    Excluded,
    /// An administrator lets it in again.
    Readmitted,
    /// An administrator has given up its storage.
    GivenUp,
    /// It and another engine do not reach each other.
    Apart,
    /// What it has stored is served from a copy. Only stored events of release 0.1.0 have this.
    StoodIn,
    /// An administrator has given up its storage, of which there is a copy.
    Replaced,
    /// An administrator has others take over all that it has.
    Drained,
    /// An administrator takes it back into its pools.
    Reintegrated,
}

impl Event {
    /// What an administrator can do about it.
    pub fn advice(&self) -> Option<String> {
        let rank = self.rank;
        match self.kind {
            EventKind::Silent => Some(
                "look at its node and its log; it joins again by itself once it runs and is reached".into(),
            ),
            EventKind::Apart => {
                Some("look at the network between the engines; it joins again by itself once they reach each other".into())
            }
            EventKind::Stopped => Some("start it again; until then, what has no replica elsewhere cannot be reached".into()),
            EventKind::Excluded => Some(format!("dmg system clear-exclude {rank} lets it in again")),
            EventKind::GivenUp => Some(
                "an empty engine may take its rank; copy what is left of its pools into others, then destroy them"
                    .into(),
            ),
            EventKind::StoodIn => {
                Some("nothing is lost; look at its node: once it runs it gets everything again".into())
            }
            EventKind::Replaced => {
                Some("nothing is lost: the others repair its replicas, and an empty engine may take its rank".into())
            }
            EventKind::Drained => Some("once dmg system query calls it drained it may be switched off, unless it has a replica of the metadata: dmg system set-replicas moves that".into()),
EventKind::Leads | EventKind::Joined | EventKind::Readmitted | EventKind::Reintegrated => None,
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rank = self.rank;
        match self.kind {
            EventKind::Leads => write!(f, "engine {rank} leads the services now"),
            EventKind::Joined => write!(f, "engine {rank} has joined"),
            EventKind::Stopped => write!(f, "engine {rank} was stopped"),
            EventKind::Silent => write!(f, "engine {rank} does not answer: the system goes on without it"),
            EventKind::Apart => {
                write!(
                    f,
                    "engine {rank} and another one do not reach each other: the system goes on without engine {rank}"
                )
            }
            EventKind::Excluded => write!(f, "an administrator has taken engine {rank} out of service"),
            EventKind::Readmitted => write!(f, "an administrator lets engine {rank} in again"),
            EventKind::StoodIn => write!(f, "what engine {rank} has stored is served from its copy"),
            EventKind::Drained => write!(f, "an administrator drains engine {rank}"),
            EventKind::Reintegrated => write!(f, "an administrator takes engine {rank} back into its pools"),
            EventKind::GivenUp | EventKind::Replaced => {
                write!(f, "an administrator has given up the storage of engine {rank}")
            }
        }
    }
}
