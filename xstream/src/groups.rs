//! The supplementary groups of a user, as the kernel or a key reports them.

use serde::{Deserialize, Serialize};

/// Most supplementary groups of one user. A key with this many fits into one message of every fabric.
pub const GROUPS_MAX: usize = 512;

/// Group IDs in ascending order, each once, at most [`GROUPS_MAX`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<u32>", into = "Vec<u32>")]
pub struct Groups(Vec<u32>);

/// A user has this many supplementary groups, which is more than [`GROUPS_MAX`]. A retry cannot help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} supplementary groups are more than the limit of {GROUPS_MAX}")]
pub struct TooManyGroups(pub u32);

impl Groups {
    /// The groups among `all` other than the `primary` one, which systems often list there too.
    pub fn besides(primary: u32, mut all: Vec<u32>) -> Result<Self, TooManyGroups> {
        all.retain(|gid| *gid != primary);
        all.try_into()
    }

    /// The group IDs.
    pub fn ids(&self) -> &[u32] {
        &self.0
    }

    /// Whether `gid` is one of the groups.
    pub fn contains(&self, gid: u32) -> bool {
        self.0.binary_search(&gid).is_ok()
    }
}

impl TryFrom<Vec<u32>> for Groups {
    type Error = TooManyGroups;

    fn try_from(mut ids: Vec<u32>) -> Result<Self, TooManyGroups> {
        ids.sort_unstable();
        ids.dedup();
        if ids.len() > GROUPS_MAX {
            return Err(TooManyGroups(u32::try_from(ids.len()).unwrap_or(u32::MAX)));
        }
        // Open handles keep the list, so it must not hold the room of the duplicates.
        ids.shrink_to_fit();
        Ok(Self(ids))
    }
}

impl From<Groups> for Vec<u32> {
    fn from(groups: Groups) -> Self {
        groups.0
    }
}
