//! The table of a pool that has its own redundancy: one row for each vpool, which says where its replicas are.
//!
//! This crate stores rows and does what they say. How they change is up to a [`Policy`], which DSR provides.

use std::collections::{BTreeMap, BTreeSet};

use daos_dsm::pool_map::TargetId;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The state of a replica. Stored: new ones go to the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum State {
    /// The primary, which has acknowledged nothing yet in this term.
    Opening,
    /// The primary, which may serve.
    Serving,
    /// A secondary that gets every write before it is acknowledged.
    InSync,
    /// It has all acknowledged writes, and no primary serves.
    Former,
    /// The same, but it has failed as the primary. It is tried again only if there is no other.
    Damaged,
    /// It lacks only what was written in this term.
    Behind,
    /// It was behind, and is being resynced.
    CatchingUp,
    /// It has no files yet.
    Empty,
    /// It may lack anything.
    Stale,
    /// It was empty or stale, and is being resynced.
    Syncing,
    /// Its files are to be removed.
    Leaving,
}

impl State {
    /// Whether this is the primary.
    pub fn is_primary(self) -> bool {
        matches!(self, Self::Opening | Self::Serving)
    }

    /// Whether it has all acknowledged writes.
    pub fn is_complete(self) -> bool {
        matches!(self, Self::Opening | Self::Serving | Self::InSync | Self::Former | Self::Damaged)
    }

    /// Whether it is being resynced.
    pub fn is_resyncing(self) -> bool {
        matches!(self, Self::CatchingUp | Self::Syncing)
    }

    /// Whether it waits for a resync.
    pub fn awaits_resync(self) -> bool {
        matches!(self, Self::Behind | Self::Empty | Self::Stale)
    }

    /// Whether a serving primary sends its writes there.
    pub fn is_mirrored(self) -> bool {
        self == Self::InSync || self.is_resyncing()
    }
}

/// One replica of a vpool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Replica {
    /// Rank of its engine.
    pub engine: u32,
    /// Its xstream there.
    pub core: u32,
    /// Its state.
    pub state: State,
    /// The number of its term, of its session of mirroring, or of its removal.
    pub number: u64,
    /// The incarnation of its engine for which that term or session is meant.
    pub life: Uuid,
    /// It goes as soon as the vpool has enough other replicas in sync.
    pub is_retiring: bool,
}

/// The replicas of one vpool.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Row {
    /// Grows with each change. Terms, sessions and removals take their numbers from it, so a replica can refuse whatever is older.
    pub revision: u64,
    /// At most one for each engine.
    pub replicas: Vec<Replica>,
}

impl Row {
    /// The primary. Its number is the term.
    pub fn primary(&self) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.state.is_primary())
    }

    /// The primary, if it may serve.
    pub fn serving(&self) -> Option<&Replica> {
        self.primary().filter(|primary| primary.state == State::Serving)
    }

    /// The replica on an engine.
    pub fn on(&self, engine: u32) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.engine == engine)
    }

    /// The replicas that are not being removed.
    pub fn kept(&self) -> impl Iterator<Item = &Replica> + Clone {
        self.replicas.iter().filter(|replica| replica.state != State::Leaving)
    }

    /// Whether the last complete replica was given up.
    pub fn is_lost(&self) -> bool {
        !self.replicas.iter().any(|replica| replica.state.is_complete())
    }
}

/// What can happen to a vpool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A complete replica becomes the primary, in a new term.
    Appoint {
        /// Its engine.
        engine: u32,
        /// That engine's incarnation.
        life: Uuid,
    },
    /// The primary has opened its store.
    Opened {
        /// Its term.
        term: u64,
        /// The engines that it mirrors to already, and their incarnations.
        resumed: Vec<(u32, Uuid)>,
    },
    /// The primary serves nobody any more: it has closed, or its engine has no lease.
    Ended {
        /// Its term.
        term: u64,
        /// Its files or its drive are the reason.
        is_damaged: bool,
    },
    /// An engine gets a replica.
    Add {
        /// The engine.
        engine: u32,
        /// Its xstream.
        core: u32,
    },
    /// A resync begins.
    Sync {
        /// The secondary's engine.
        engine: u32,
        /// That engine's incarnation.
        life: Uuid,
    },
    /// The resync of this session has ended.
    Synced(u64),
    /// The primary goes on without the secondary of this session.
    Dropped(u64),
    /// The replica on this engine is to be replaced.
    Retire(u32),
    /// It stays after all.
    Keep(u32),
    /// It is needed no more.
    Remove(u32),
    /// The removal of this number is done.
    Removed(u64),
    /// An administrator has given up the storage of this engine.
    GivenUp(u32),
    /// The vpool goes on from the replica on this engine: by an administrator's choice, or because its mark shows that it lacks nothing.
    Choose(u32),
}

/// Whether an engine is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// It has joined, in this incarnation.
    In(Uuid),
    /// A new leader has not heard of it yet. It may still have a lease.
    Unknown,
    /// It serves nobody, and is expected back.
    Away,
    /// It is not expected back.
    Gone,
}

/// An engine, as the policy sees it.
#[derive(Clone, Debug)]
pub struct Engine {
    /// Whether it is there.
    pub presence: Presence,
    /// It has reported a moment ago, so it has not failed together with another one.
    pub is_lively: bool,
    /// Path of its fault domains.
    pub fault_domain: String,
    /// Its xstreams.
    pub targets: u32,
    /// Bytes that no replica has reserved; `None` for no limit.
    pub free_bytes: Option<u64>,
    /// An administrator wants it empty.
    pub is_drained: bool,
    /// It is about to stop.
    pub is_stopping: bool,
    /// Resyncs of all pools that it takes part in.
    pub resyncs: u32,
}

impl Engine {
    /// Its incarnation, if it is there.
    pub fn life(&self) -> Option<Uuid> {
        match self.presence {
            Presence::In(life) => Some(life),
            _ => None,
        }
    }
}

/// What the leader remembers of a vpool, beside its row. A new leader has forgotten it.
#[derive(Clone, Debug, Default)]
pub struct Hints {
    /// The primary is closing in order.
    pub is_closing: bool,
    /// The engine that is to follow it.
    pub heir: Option<u32>,
    /// Engines whose replica has failed a moment ago.
    pub resting: BTreeSet<u32>,
    /// Engines whose replica fails again and again.
    pub unfit: BTreeSet<u32>,
    /// Engines whose replica may have gone back, or may be newer than the others. It is neither appointed, nor resynced, nor removed.
    pub held: BTreeSet<u32>,
}

/// A pool, as the policy sees it.
#[derive(Clone, Debug)]
pub struct View {
    /// The rows, by ordinal.
    pub rows: Vec<Row>,
    /// The same of the hints.
    pub hints: Vec<Hints>,
    /// The same of the vpools' names. Each names the target for which it was made: its home.
    pub homes: Vec<TargetId>,
    /// How many vpools there were when the pool was made, and after each growth.
    pub generations: Vec<u32>,
    /// The pool's engines, by rank.
    pub engines: BTreeMap<u32, Engine>,
    /// Each vpool shall have one replica more than this, or than its level.
    pub rd_fac: u8,
    /// Bytes that a replica reserves.
    pub replica_bytes: u64,
    /// An administrator has stopped repairs and moves.
    pub is_paused: bool,
}

impl View {
    /// How many replicas a vpool shall have.
    pub fn wanted(&self, ordinal: usize) -> usize {
        usize::from(self.rd_fac.max(self.homes[ordinal].level())) + 1
    }
}

/// What is to be done about one vpool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Its row changes.
    Change(Event),
    /// Its primary closes in order, and this engine follows it, if one can.
    HandOver(Option<u32>),
}

/// Decides where replicas lie, and which of them serve.
pub trait Policy {
    /// The row after an event; `None` if the event is late, or not allowed in this state.
    fn apply(&self, row: &Row, event: &Event) -> Option<Row>;

    /// The next steps towards what the pool should be, with the ordinals of their vpools.
    fn plan(&self, view: View) -> Vec<(u32, Step)>;

    /// The replicas, as engine and xstream, of the vpools that have a home and no row yet. `None`: they do not fit.
    fn place(&self, view: View) -> Option<Vec<Vec<(u32, u32)>>>;
}
