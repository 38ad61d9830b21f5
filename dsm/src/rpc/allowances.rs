//! What services and targets tell each other about quotas.

use serde::{Deserialize, Serialize};

/// The strictest kind of quota that a container is under.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaKind {
    /// It has none.
    None,
    /// Only that of its properties.
    Own,
    /// One that an administrator has set.
    Hard,
}

/// What a change is for. Each purpose may go further beyond a hard quota than the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Purpose {
    /// It stores new data, or a new name.
    Write,
    /// It renames or shortens something, or changes attributes.
    Tidy,
    /// It removes something, and changes attributes at most.
    Remove,
}

/// What a change may add under a hard quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cost {
    /// Bytes, with those that its records count for.
    pub bytes: u64,
    /// What they are for.
    pub purpose: Purpose,
}

/// What a container counts for in hard quotas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weight {
    /// Bytes of data, and those that its records count for.
    pub bytes: u64,
    /// Of these, bytes of data.
    pub data_bytes: u64,
    /// Of these, what only reads of the past see, as last counted.
    pub history_bytes: u64,
    /// The cost of changes that were admitted, and have not ended.
    pub pending_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::control::encode;

    #[test]
    fn the_first_kinds_of_quota_travel_as_the_released_flag() {
        assert_eq!([encode(&QuotaKind::None), encode(&QuotaKind::Own)], [encode(&false), encode(&true)]);
    }
}
