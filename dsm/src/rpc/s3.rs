//! What S3 gateways need of the services: the keys of users, and the containers that are served.

use std::{fmt, time::Duration};

use daos_xstream::{Groups, Rng};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::control::{Label, Name};
use crate::access::{Identity, Ownership};

/// How long a gateway relies on a key, an export or an access list that it has fetched.
pub const CACHED_FOR: Duration = Duration::from_millis(500);

/// The ID of a key is this prefix and eight random digits.
pub fn id_prefix(uid: u32) -> String {
    format!("DAOS{uid:08X}")
}

/// An S3 key of a user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3Key {
    /// The access key ID: 20 characters.
    pub id: String,
    /// The secret access key.
    pub secret: String,
    /// Its user.
    pub user: Identity,
    /// The supplementary groups of its user.
    pub groups: Groups,
    /// Its end in seconds since 1970, or 0 for none.
    pub expires: u64,
}

impl S3Key {
    /// A new key with a secret of 192 bits. `rng` must be fit for secrets.
    pub fn new(rng: &impl Rng, user: Identity, groups: Groups, expires: u64) -> Self {
        let id = format!("{}{:08X}", id_prefix(user.uid), rng.next_u64() as u32);
        let secret = format!("{:016x}{:016x}{:016x}", rng.next_u64(), rng.next_u64(), rng.next_u64());
        Self { id, secret, user, groups, expires }
    }

    /// Whether a text has the form of an ID.
    pub fn is_id(text: &str) -> bool {
        text.strip_prefix("DAOS")
            .is_some_and(|rest| rest.len() == 16 && rest.bytes().all(|byte| byte.is_ascii_hexdigit()))
    }
}

impl fmt::Debug for S3Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Key").field("id", &self.id).finish_non_exhaustive()
    }
}

/// MANAGEMENT / S3, after the caller's [`Identity`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum S3Request {
    /// Stores a key. The reply is empty.
    AddKey(S3Key),
    /// Looks for the key with this ID. The reply is an `Option<S3Key>`.
    Key(String),
    /// Lists the IDs of a user's keys, with their ends. The reply is a `Vec<(String, u64)>`.
    Keys(u32),
    /// Removes the user's key with this ID, or all. The reply is empty.
    RevokeKeys(u32, Option<String>),
    /// The owner and list of a pool. The reply is an [`Ownership`].
    PoolAccess(Name),
    /// Looks for an exported container of a pool. The reply is an `Option<Export>`.
    Export(Name, Label),
    /// Lists a pool's exports after a container. The reply is a `Vec<Export>`, and whether there are more.
    Exports(Name, Option<Uuid>),
}

/// A container with the property `s3:on`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export {
    /// The container.
    pub uuid: Uuid,
    /// The name of its bucket.
    pub label: Label,
    /// Its owner and list.
    pub ownership: Ownership,
    /// When the property was set, in seconds since 1970.
    pub since: u64,
}
