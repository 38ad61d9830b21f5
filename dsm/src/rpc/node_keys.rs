//! What an administrator says and hears of nodes that have keys.

use serde::{Deserialize, Serialize};

use super::users::UserEntry;
use crate::access::Identity;

/// The most bytes of a node's name.
pub const NODE_NAME_BYTES_MAX: usize = 64;

/// Whether `name` can be that of a node, or of nodes that share a key.
pub fn is_node_name(name: &str) -> bool {
    (1..=NODE_NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// For whom a node's key vouches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLimits {
    /// The first and the last ID of its users.
    pub uids: (u32, u32),
    /// The same of its groups.
    pub gids: (u32, u32),
    /// The user and group that the node's root acts as.
    pub root_as: Option<(u32, u32)>,
}

/// MANAGEMENT / NODE_ADD: a node is given a key. The reply is its [subject](crate::access::NODE_SUBJECTS).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAdd {
    /// Who asks.
    pub identity: Identity,
    /// Who gets it.
    pub name: String,
    /// What it allows.
    pub limits: NodeLimits,
    /// Until when it is good, in seconds since 1970; 0 for ever.
    pub expires: u64,
}

/// MANAGEMENT / NODE_REVOKE. The reply is empty, and comes when no engine admits the node's keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRevoke {
    /// Who asks.
    pub identity: Identity,
    /// Whose keys.
    pub name: String,
}

/// A node that was given a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    /// Its name.
    pub name: String,
    /// Those of its last key.
    pub limits: NodeLimits,
    /// The times of its keys. The user's ID is its subject.
    pub keys: UserEntry,
}
