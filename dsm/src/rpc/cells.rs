//! What engines and their leader tell each other about cells: parts of large data that lie on other engines than their target.

use daos_xstream::Address;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::hosting::VpoolName;

/// An engine that may hold cells.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellHolder {
    /// Its rank.
    pub rank: u32,
    /// Identity of its storage. What it held under another one is lost.
    pub storage: Uuid,
    /// Path of its fault domains; `None`: it has never served, or is drained.
    pub fault_domain: Option<String>,
    /// Addresses of each of its targets; none while it is away.
    pub targets: Vec<Vec<Address>>,
    /// Its cells have to be made elsewhere: it is drained, it cannot store anything, or nobody waits for it any more.
    pub is_leaving: bool,
    /// An administrator has stopped the repairs of its pools.
    pub is_stopped: bool,
    /// Its present life, if it lacks a drive in that. Only it knows which columns lay there.
    pub lacks_drive_in: Option<Uuid>,
}

/// Names a set of primaries, each by vpool and term, in 16 bytes: the sum of their hashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Primaries {
    count: u64,
    sum: u64,
}

impl Primaries {
    /// The set of this one.
    pub fn one(vpool: VpoolName, term: u64) -> Self {
        // The finalizer of SplitMix64.
        let mix = |hash: u64, word: u64| {
            let hash = (hash ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
            let hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
            hash ^ hash >> 31
        };
        let (high, low) = vpool.pool.as_u64_pair();
        Self { count: 1, sum: [high, low, vpool.ordinal.into(), term].into_iter().fold(0, mix) }
    }

    /// The union with a set that has none of these.
    pub fn and(self, other: Self) -> Self {
        Self { count: self.count + other.count, sum: self.sum.wrapping_add(other.sum) }
    }
}

/// What an engine has found by one edition of the list. A list that is `None` was too long for a message, and may name anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellCount {
    /// The primaries whose cells were counted.
    pub primaries: Primaries,
    /// How those cells are.
    pub state: CellState,
    /// Holders that are leaving, and still have some of them.
    pub used: Option<Vec<u32>>,
    /// Holders that are away, and without whose storage a pool would lose data.
    pub needed: Option<Vec<(u32, Uuid)>>,
    /// Pools of which the engine itself holds cells, or has held some.
    pub held: Option<Vec<Uuid>>,
}

/// An engine that serves says how its cells are, and asks who holds some.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HoldersAsked {
    /// Its rank.
    pub rank: u32,
    /// Which of its starts this is.
    pub life: Uuid,
    /// The edition of the list that it knows.
    pub edition: Uuid,
    /// So many holders of a newer one it has got.
    pub skip: u32,
    /// How its cells are by the edition that it knows.
    pub count: Option<CellCount>,
    /// Pools of which it holds cells.
    pub pools: Vec<Uuid>,
}

/// Encoded data that survives less than it seems to: its code has less parity than `rd_fac`, or its cells share fault domains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Weakness {
    /// So many fault domains may fail now.
    pub may_fail: u8,
    /// The pool.
    pub pool: Uuid,
    /// Cells of data, and of parity.
    pub code: (u8, u8),
    /// That of its vpool.
    pub rd_fac: u8,
}

/// What an engine has found in its primaries. It is sent before each count, unless it was empty and still is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Weaknesses {
    /// Its rank.
    pub rank: u32,
    /// Its incarnation.
    pub life: Uuid,
    /// The worst first.
    pub found: Vec<Weakness>,
}

/// Who holds cells.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Holders {
    /// Names this state of the list.
    pub edition: Uuid,
    /// Part of the list, unless that edition is known.
    pub holders: Vec<CellHolder>,
    /// Others follow.
    pub more: bool,
    /// Some pool has a table. Otherwise nothing is encoded, and engines ask seldom.
    pub has_tables: bool,
    /// Those of the pools that are destroyed.
    pub destroyed: Vec<Uuid>,
}

/// How data is that lies in cells.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellState {
    /// Bytes of data.
    pub bytes: u64,
    /// Bytes that their cells take on devices.
    pub cell_bytes: u64,
    /// Bytes of data of which cells are missing, or have to move.
    pub degraded_bytes: u64,
    /// Of these, what cannot be read now.
    pub unreadable_bytes: u64,
    /// Bytes of data whose cells were made anew since the pools were opened.
    pub repaired_bytes: u64,
    /// So many engines may fail now; `None` without cells.
    pub may_fail: Option<u8>,
    /// Something stays copied that should be encoded: its class needs more engines or fault domains.
    pub lacks_engines: bool,
}

impl std::ops::Add for CellState {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            cell_bytes: self.cell_bytes + other.cell_bytes,
            degraded_bytes: self.degraded_bytes + other.degraded_bytes,
            unreadable_bytes: self.unreadable_bytes + other.unreadable_bytes,
            repaired_bytes: self.repaired_bytes + other.repaired_bytes,
            may_fail: self.may_fail.into_iter().chain(other.may_fail).min(),
            lacks_engines: self.lacks_engines || other.lacks_engines,
        }
    }
}

impl CellState {
    /// That of several engines together. While one has not said its own, nothing may fail.
    pub fn of_all(engines: impl Iterator<Item = Option<Self>>) -> Self {
        let unknown = Self { may_fail: Some(0), ..Self::default() };
        engines.fold(Self::default(), |all, one| all + one.unwrap_or(unknown))
    }

    /// The same, when nobody knows what has happened since.
    pub fn in_doubt(self) -> Self {
        Self { may_fail: self.may_fail.and(Some(0)), ..self }
    }
}
