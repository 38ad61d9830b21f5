//! What the leader and an xstream tell each other about the vpools of pools with their own redundancy.

use std::fmt;

use daos_xstream::{Address, rpc::Status};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    engine::{CopyProgress, CopyState},
    target::Order,
};
use crate::pool_map::TargetId;

/// The folder of an engine that holds all its replicas of such vpools.
pub const FOLDER: &str = "vpools";

/// The refusal of an xstream that is not the primary of a vpool in that term, and never will be.
pub const ENDED: Status = Status::STALE_HANDLE;

/// Names a vpool, wherever it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VpoolName {
    /// Its pool.
    pub pool: Uuid,
    /// Its place in the pool map.
    pub ordinal: u32,
}

impl VpoolName {
    /// Where each replica has its files.
    pub fn folder(self) -> String {
        format!("{FOLDER}/{self}")
    }
}

impl fmt::Display for VpoolName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.pool, self.ordinal)
    }
}

/// What the leader tells an xstream about one term of a vpool.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum HostOrder {
    /// Become the primary, and serve nobody yet. The answer is [`Answer::Resumed`](super::target::Answer::Resumed).
    Open(Opening),
    /// Give this order to the primary.
    Pass(Box<Order>),
    /// Finish the transactions that were decided, then serve.
    Serve,
    /// Mirror to these replicas from now on, and to no others.
    Mirror(Mirroring),
    /// Stop being the primary. The answer is [`Answer::Closed`](super::target::Answer::Closed).
    Close {
        /// First let transactions end, and flush everything.
        in_order: bool,
    },
    /// Remove the replica here, unless it was written in a later term or session.
    Remove,
    /// Move the files of this target from where they lay before the pool had a table, if they are still there.
    Adopt(TargetId),
    /// Carry out this order, and add the primary's mark to the answer if it has one: [`Answer::Marked`](super::target::Answer::Marked).
    Marked(Box<HostOrder>),
    /// Take no more writes of earlier terms and sessions, and answer with [`Answer::Inspected`](super::target::Answer::Inspected).
    Inspect {
        /// The vpool's name in the pool map.
        id: TargetId,
        /// The incarnation in which the replica was in sync last.
        life: Uuid,
    },
    /// The same after undoing an unfinished resync. The answer is `Done` if the replica has no whole state.
    Revert(TargetId),
    /// As `Mirror`. Also ask these replicas, which have no session, for what is damaged at the primary.
    MirrorAndConsult(Mirroring, Vec<SessionTo>),
    /// Verify all files, and take what is damaged from this replica, which is to be removed. The answer is `Unfinished` or `Done`.
    Salvage(SessionTo),
    /// As `MirrorAndConsult`, while a replica is forked or may be. Until that order or `Mirror` comes, free no cells that it may name.
    MirrorBesideFork(Mirroring, Vec<SessionTo>),
    /// Carry out this order, which has a [`Mirroring`], and go by this policy.
    WithPolicy(Box<HostOrder>, ResyncPolicy),
}

/// What a primary has to know for its resyncs.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ResyncPolicy {
    /// See [`Mirroring::revision`].
    pub revision: u64,
    /// The system's `resync_rate`.
    pub rate: Option<u64>,
    /// No replica lacks writes and may come back.
    pub is_complete: bool,
}

/// What a primary has to know to begin.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Opening {
    /// The vpool's name in the pool map, by which clients ask for it.
    pub id: TargetId,
    /// The pool's `rd_fac`.
    pub rd_fac: u8,
    /// Addresses of the xstreams of this engine.
    pub siblings: Vec<Vec<Address>>,
    /// How many other replicas there are.
    pub secondaries: u8,
    /// Those of them that have all acknowledged writes, and run.
    pub sessions: Vec<SessionTo>,
    /// Those that lack writes or have failed, and run. They may still have what is damaged at the primary.
    pub behind: Vec<SessionTo>,
    /// The order that makes the vpool, if it is new. Its secondaries are made with it.
    pub make: Option<Box<Order>>,
}

/// The secondaries of a vpool.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mirroring {
    /// Grows with each change. An order with a lower number is a late one.
    pub revision: u64,
    /// The pool's `rd_fac`.
    pub rd_fac: u8,
    /// Those that are in sync, or are to be resynced.
    pub sessions: Vec<SessionTo>,
    /// An administrator has paused full resyncs.
    pub is_paused: bool,
}

/// One session of mirroring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionTo {
    /// Its number.
    pub session: u64,
    /// Rank of the secondary's engine.
    pub engine: u32,
    /// The incarnation of that engine. A later one has forgotten which sessions are over, and refuses.
    pub life: Uuid,
    /// Addresses of the secondary's xstream. None: the session goes on if it has begun.
    pub addresses: Vec<Address>,
    /// The secondary had all acknowledged writes when this term began. In an [`Opening`]: its disk may have gone back since.
    pub is_behind: bool,
}

/// How far a session of mirroring is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionReport {
    /// Its number.
    pub session: u64,
    /// Its state.
    pub state: CopyState,
    /// The same in bytes.
    pub progress: CopyProgress,
}

/// What a primary tells the leader when something has changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PrimaryReport {
    /// The vpool.
    pub vpool: VpoolName,
    /// The primary's term.
    pub term: u64,
    /// Its sessions.
    pub sessions: Vec<SessionReport>,
    /// It has given up, because its drive refuses writes.
    pub has_failed: bool,
}
