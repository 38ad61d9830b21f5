//! Container handles by the rules of DAOS's `daos_cont_open`, and what it tells of a container.

use daos_types::Epoch;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::access::Identity;

/// CONTAINER / OPEN carries this behind a [`ContainerOpen`](super::control::ContainerOpen).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenTerms {
    /// The rules of DAOS, if they apply.
    pub mode: Option<OpenMode>,
    /// The handle takes the place of one that was opened after so many [evictions](Standing::evictions). After a further one it is refused.
    pub resumes: Option<u64>,
    /// An administrator opens it whatever its list says. The handle reads, takes snapshots, and destroys those of such handles.
    pub as_administrator: bool,
}

/// What the service knows of a new handle, and its client does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// The handle's user. In a user namespace, or with a key, the client's kernel names another one.
    pub user: Identity,
    /// How often handles of the container or of its pool have been closed on somebody's request.
    pub evictions: u64,
}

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
