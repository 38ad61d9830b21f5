//! History that goes before its time, for lack of space.

use daos_types::Epoch;
use serde::{Deserialize, Serialize};

/// Which dead files lose their data. Their names, and all smaller files, stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rung {
    /// Those of over 16 MiB that were written within the history, such as checkpoints.
    Fleeting,
    /// All of over 16 MiB.
    Huge,
    /// All of over 1 MiB.
    Large,
}

impl Rung {
    /// In the order in which they go.
    pub const ALL: [Self; 3] = [Self::Fleeting, Self::Huge, Self::Large];
}

/// What a container has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cut {
    /// The data of large files that were removed or overwritten up to this epoch.
    Large(Epoch),
    /// All moments before this epoch.
    Moments(Epoch),
}

/// What was short of space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CutCause {
    /// A vpool of the container's pool.
    Pool,
    /// A quota of the container, or of its owner.
    Quota,
}

/// The reply to [`REACH`](super::container::REACH).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryReach {
    /// Before this epoch large files may have lost their data, except in snapshots. 0: none has.
    pub whole_from: Epoch,
    /// Why the history is shorter than its property says, if it is and the leader knows.
    pub cause: Option<CutCause>,
}
