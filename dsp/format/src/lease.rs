//! What a mount and the lease service of a vpool tell each other, as postcard. Every request may arrive twice, or late.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How long leases hold after the mount has sent a request that renews them.
pub const TERM: Duration = Duration::from_millis(1500);
/// How long the service keeps a poll waiting if it has nothing to recall.
pub const POLL: Duration = Duration::from_millis(400);
/// Leases of one mount. The service allows as many in each vpool.
pub const LEASES_MAX: usize = 65_536;
/// Leases that one request puts aside.
pub const PUT_ASIDE_MAX: usize = 256;

/// What a lease allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Mode {
    /// No other handle changes the key.
    Read,
    /// No other handle reads it either.
    Write,
}

/// What a lease covers: one dkey of a document, or without one the whole document.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    pub object: [u8; 24],
    pub dkey: Option<Vec<u8>>,
}

/// A lease, with the number that its holder has chosen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub id: u64,
    pub key: Key,
    pub mode: Mode,
}

/// A request within a session. The sessions of a handle have rising numbers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    pub session: u64,
    pub verb: Verb,
}

/// `opening` names one opening of the vpool, as its last reply has said.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Verb {
    /// Begins the session, in place of the handle's earlier ones.
    Open,
    /// Asks for a lease, or for a stronger mode of one. It never waits for another holder.
    Acquire(Claim),
    /// Renews all leases but the recalled ones. The mount has heard of `seen` recalls.
    Poll {
        opening: u64,
        seen: u64,
        waits: bool,
    },
    Release(u64),
    /// Some of the write leases that the mount had from an earlier opening. With the last ones, its read leases have ended.
    Reclaim {
        opening: u64,
        claims: Vec<Claim>,
        is_last: bool,
    },
    /// Ends the session, which has no leases.
    Close,
    /// Releases leases whose holder keeps what it has cached. The reply has their [versions](Reply::Versions).
    PutAside(Vec<u64>),
    /// Like `Acquire`, and asks whether the document still has this version.
    Resume {
        claim: Claim,
        version: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Done {
        opening: u64,
    },
    Denied,
    /// The next recalls, and the count with them. Leases are renewed only if these are all.
    Recalls {
        leases: Vec<u64>,
        seen: u64,
        renews: bool,
    },
    /// The vpool was opened again, and knows of the session only that it exists.
    Reclaim {
        opening: u64,
    },
    /// The session has ended, with all its leases.
    Unknown,
    /// For each lease the version of its document at its end, if a later change is sure to give another one.
    Versions(Vec<Option<u64>>),
    /// The lease is granted, and nobody has changed its document since that version.
    Resumed {
        opening: u64,
    },
}
