//! What engines and their leader tell each other about cells: parts of large data that lie on other engines than their target.

use daos_xstream::Address;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// An engine that may hold cells.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellHolder {
    /// Its rank.
    pub rank: u32,
    /// Identity of its storage. What it held under another one is lost.
    pub storage: Uuid,
    /// Path of its fault domains; `None`: it has never served, or is drained.
    pub fault_domain: Option<String>,
    /// Addresses of each of its targets; none while it is away. A stand-in has no cells.
    pub targets: Vec<Vec<Address>>,
    /// Its cells have to be made elsewhere: it is drained, or nobody waits for it any more.
    pub is_leaving: bool,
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
    pub state: Option<CellState>,
    /// Holders that are leaving, and have none of its cells any more.
    pub released: Vec<u32>,
    /// Holders without whose storage a pool would lose data.
    pub needed: Vec<(u32, Uuid)>,
    /// Pools of which it holds cells.
    pub pools: Vec<Uuid>,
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
    /// An administrator has stopped repairs.
    pub is_stopped: bool,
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
