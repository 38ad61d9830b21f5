//! Container handles by the rules of DAOS's `daos_cont_open`, and what it tells of a container.

use daos_types::Epoch;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// CONTAINER / OPEN_WITH_MODE carries this behind a [`ContainerOpen`](super::control::ContainerOpen).
///
/// The handle gets as many of the asked permissions as the user has. Reading needs one of `rta`, and writing also one of `wTAo`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenMode {
    /// The container has no other handle meanwhile. Only for its owner.
    pub is_exclusive: bool,
    /// An exclusive handle that shares the container with this one.
    pub beside: Option<Uuid>,
    /// Which handles are closed first.
    pub evicts: Evicts,
    /// Opening and closing it leaves the container's times as they are.
    pub is_quiet: bool,
}

/// Whose handles an open closes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Evicts {
    /// Nobody's.
    #[default]
    None,
    /// Those of the same user.
    Own,
    /// All. Only for the container's owner.
    All,
}

/// The reply to CONTAINER / INFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerInfo {
    /// Open handles.
    pub handles: u64,
    /// Snapshots.
    pub snapshots: u64,
    /// The newest of them, or zero.
    pub last_snapshot: Epoch,
    /// When it was last opened, as an epoch of timed containers; zero if that is not known.
    pub opened: Epoch,
    /// The same for the last change of its metadata. Closing a handle is one.
    pub modified: Epoch,
}

/// The reply to [`ORIGIN`](super::container::ORIGIN). Both fields are of one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The user who owns the container.
    pub owner: u32,
    /// An ordinary user who has given the container to its owner, or has changed its label without owning it.
    /// `None` again once the owner, root or an administrator has set the owning user.
    pub stranger: Option<u32>,
}
