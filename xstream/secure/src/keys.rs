//! The system's secret, and the keys that are made from it.

use std::{fmt, str::FromStr};

use blake2::{
    Blake2s256, Blake2sMac256, Digest,
    digest::{KeyInit, Mac},
};
use daos_xstream::{GROUPS_MAX, Groups};
use serde::{Deserialize, Serialize};
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::NodeClaim;

/// Bytes that a secret has at least.
const SECRET_BYTES_MIN: usize = 16;

/// What a key proves that one is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// An engine of the system.
    Engine,
    /// A user.
    User,
}

/// Who somebody is. It says nothing by itself: the key that belongs to it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Who {
    /// An engine or a user.
    pub role: Role,
    /// The user's ID.
    pub uid: u32,
    /// The ID of his group.
    pub gid: u32,
    /// Names the key, so that it can be revoked.
    pub serial: u64,
    /// Until when the key is good, in seconds since 1970; 0 for ever. It may have the bit [`Who::KEEPS_CONNECTIONS`].
    pub expires: u64,
}

/// Everything that a key proves. All of it goes into the key, so no part can be changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub who: Who,
    pub groups: Groups,
    /// The node whose agent has made the key.
    pub node: Option<NodeClaim>,
}

/// The fixed part of a [`Claim`] as it travels, and as it goes into the key. The group IDs follow it, and with role 3 a node's claim.
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct ClaimHeader {
    role: U32,
    uid: U32,
    gid: U32,
    /// Zero in the stored keys of release 0.1.0, which so have no supplementary groups.
    group_count: U32,
    serial: U64,
    expires: U64,
}

impl Who {
    /// An engine.
    pub const ENGINE: Self = Self { role: Role::Engine, uid: 0, gid: 0, serial: 0, expires: 0 };
    /// A bit of `expires`: the key's end refuses new connections, and ends none. An idle program would lose its handles otherwise.
    pub const KEEPS_CONNECTIONS: u64 = 1 << 63;

    /// When the key expires, in seconds since 1970.
    pub fn end(&self) -> Option<u64> {
        Some(self.expires & !Self::KEEPS_CONNECTIONS).filter(|end| *end != 0)
    }
}

impl Claim {
    pub fn to_bytes(&self) -> Vec<u8> {
        let (who, groups) = (self.who, self.groups.ids());
        let role = match who.role {
            Role::Engine => 1,
            Role::User if self.node.is_none() => 2,
            Role::User => 3,
        };
        let header = ClaimHeader {
            role: U32::new(role),
            uid: U32::new(who.uid),
            gid: U32::new(who.gid),
            group_count: U32::new(groups.len() as u32),
            serial: U64::new(who.serial),
            expires: U64::new(who.expires),
        };
        let groups = groups.iter().flat_map(|gid| gid.to_le_bytes());
        let node = self.node.into_iter().flat_map(NodeClaim::to_bytes);
        header.as_bytes().iter().copied().chain(groups).chain(node).collect()
    }

    /// The claim at the start of `bytes`, and the rest.
    pub fn from_prefix(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (header, rest) = ClaimHeader::read_from_prefix(bytes).ok()?;
        let role = match header.role.get() {
            1 => Role::Engine,
            2 | 3 => Role::User,
            _ => return None,
        };
        let count = Some(header.group_count.get() as usize).filter(|count| *count <= GROUPS_MAX)?;
        let (ids, rest) = <[U32]>::ref_from_prefix_with_elems(rest, count).ok()?;
        let groups = Groups::try_from(ids.iter().map(|gid| gid.get()).collect::<Vec<_>>()).ok()?;
        let (uid, gid) = (header.uid.get(), header.gid.get());
        let who = Who { role, uid, gid, serial: header.serial.get(), expires: header.expires.get() };
        let (node, rest) = match header.role.get() {
            3 => NodeClaim::from_prefix(rest).map(|(node, rest)| (Some(node), rest))?,
            _ => (None, rest),
        };
        Some((Self { who, groups, node }, rest))
    }
}

/// A key of 32 bytes. It is never printed by accident.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Key(pub [u8; 32]);

impl Key {
    /// The key for `claim`. Each kind of claim has a `purpose` of its own.
    pub fn derive(&self, purpose: &[u8], claim: &[u8]) -> Self {
        let mut mac = Blake2sMac256::new_from_slice(&self.0).expect("BLAKE2s takes keys of 32 bytes");
        mac.update(purpose);
        mac.update(claim);
        Self(mac.finalize().into_bytes().into())
    }
}

pub(crate) fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |digit: u8| char::from(digit).to_digit(16).map(|value| value as u8);
    let (pairs, []) = text.as_bytes().as_chunks() else { return None };
    pairs.iter().map(|[high, low]| Some(digit(*high)? << 4 | digit(*low)?)).collect()
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key")
    }
}

/// What all engines of a system know, and nobody else.
#[derive(Clone, Debug)]
pub struct Secret(pub(crate) Key);

/// A text or a file that holds no key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadKey {
    /// Too short to be secret.
    #[error("a secret has {SECRET_BYTES_MIN} bytes or more")]
    Short,
    /// Not what `dmg user add` writes.
    #[error("this is no key of a user")]
    Malformed,
}

impl Secret {
    /// The secret that a file holds. Space at its ends does not count, so that an editor does no harm.
    pub fn new(bytes: &[u8]) -> Result<Self, BadKey> {
        let bytes = bytes.trim_ascii();
        if bytes.len() < SECRET_BYTES_MIN {
            return Err(BadKey::Short);
        }
        Ok(Self(Key(Blake2s256::digest(bytes).into())))
    }

    /// The key that proves `claim` in this system.
    pub(crate) fn key(&self, claim: &Claim) -> Key {
        match claim.node {
            Some(node) => self.give_to_node(node).key_of(claim),
            None => self.0.derive(b"daos-rs key 1 ", &claim.to_bytes()),
        }
    }

    /// Gives a user a key without supplementary groups.
    pub fn give(&self, who: Who) -> UserKey {
        self.give_with_groups(who, Groups::default())
    }

    /// Gives a user a key that also proves membership in `groups`.
    pub fn give_with_groups(&self, who: Who, groups: Groups) -> UserKey {
        let claim = Claim { who, groups, node: None };
        UserKey { key: self.key(&claim), claim }
    }
}

/// What a user proves by who he is. As text it is one line, for a file that only he can read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct UserKey {
    pub(crate) claim: Claim,
    pub(crate) key: Key,
}

impl UserKey {
    /// Whose it is.
    pub fn who(&self) -> Who {
        self.claim.who
    }

    /// Whether an agent has made it, and no engine.
    pub fn is_from_agent(&self) -> bool {
        self.claim.node.is_some()
    }
}

impl fmt::Display for UserKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("daos-user-1-")?;
        self.claim.to_bytes().iter().chain(&self.key.0).try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for UserKey {
    type Err = BadKey;

    fn from_str(text: &str) -> Result<Self, BadKey> {
        let parsed = text.trim().strip_prefix("daos-user-1-").and_then(from_hex).and_then(|bytes| {
            let (claim, key) =
                Claim::from_prefix(&bytes).filter(|(claim, _)| claim.who.role == Role::User)?;
            Some(Self { claim, key: Key(key.try_into().ok()?) })
        });
        parsed.ok_or(BadKey::Malformed)
    }
}

impl TryFrom<String> for UserKey {
    type Error = BadKey;

    fn try_from(text: String) -> Result<Self, BadKey> {
        text.parse()
    }
}

impl From<UserKey> for String {
    fn from(key: UserKey) -> Self {
        key.to_string()
    }
}

/// What an endpoint proves by who it is.
#[derive(Clone, Debug)]
pub enum Keys {
    /// An engine: it may call others, and be called.
    Engine(Secret),
    /// A user: he calls engines.
    User(UserKey),
}

impl Keys {
    /// Who calls, and with which key.
    pub(crate) fn own(&self) -> (Claim, Key) {
        match self {
            Self::Engine(secret) => {
                let claim = Claim { who: Who::ENGINE, groups: Groups::default(), node: None };
                let key = secret.key(&claim);
                (claim, key)
            }
            Self::User(user) => (user.claim.clone(), user.key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALICE: Who = Who { role: Role::User, uid: 1000, gid: 100, serial: 7, expires: 9 };

    #[test]
    fn a_key_belongs_to_one_user_of_one_system() {
        let (one, other) =
            (Secret::new(b"0123456789abcdef").unwrap(), Secret::new(b"0123456789abcdeF").unwrap());
        let key = one.give(ALICE);
        assert_ne!(key, other.give(ALICE));
        for who in [
            Who { uid: 0, ..ALICE },
            Who { gid: 0, ..ALICE },
            Who { serial: 8, ..ALICE },
            Who { expires: 0, ..ALICE },
            Who { role: Role::Engine, ..ALICE },
        ] {
            assert_ne!(one.give(who).key, key.key, "{who:?}");
        }
        assert_eq!(Secret::new(b"0123456789abcdef\n").unwrap().give(ALICE), key);
        assert_eq!(Secret::new(b"0123456789 \n        ").err(), Some(BadKey::Short));
    }

    #[test]
    fn a_stored_key_of_release_0_1_0_is_a_key_without_groups() {
        let released = "daos-user-1-02000000e8030000640000000000000007000000000000000900000000000000\
                        4868a05178e9f1392b5ecb404a95c081a252fb051bc25896fa45597b7bf8da45";
        let key = Secret::new(b"0123456789abcdef").unwrap().give(ALICE);
        assert_eq!(released.parse(), Ok(key.clone()));
        assert_eq!(key.to_string(), released);
    }

    #[test]
    fn groups_are_part_of_the_key() {
        let secret = Secret::new(b"0123456789abcdef").unwrap();
        let with = |groups: &[u32]| secret.give_with_groups(ALICE, groups.to_vec().try_into().unwrap());
        let key = with(&[5, 6]);
        for other in [&[][..], &[5], &[5, 7], &[5, 6, 7]] {
            assert_ne!(with(other).key, key.key, "{other:?}");
        }
        let text = key.to_string();
        assert_eq!(text.parse(), Ok(key));
        // The count of groups, which follows group 100, does not match the length any more.
        for count in ["01000000", "03000000", "ffffffff"] {
            let wrong = text.replacen("6400000002000000", &format!("64000000{count}"), 1);
            assert_eq!(wrong.parse::<UserKey>(), Err(BadKey::Malformed), "{count}");
        }
    }

    #[test]
    fn a_key_is_one_line_of_text() {
        let key = Secret::new(b"0123456789abcdef").unwrap().give(ALICE);
        let text = key.to_string();
        assert_eq!(format!(" {text}\n").parse(), Ok(key.clone()));
        assert!(!format!("{key:?}").contains(&text[80..]), "it is not printed by accident");
        for wrong in [
            "",
            "daos-user-1-",
            &text[1..],
            &text[..text.len() - 1],
            &text[..text.len() - 2],
            &text.replace("-1-", "-2-"),
        ] {
            assert_eq!(wrong.parse::<UserKey>(), Err(BadKey::Malformed), "{wrong}");
        }
        let engine = text.replacen("daos-user-1-02", "daos-user-1-01", 1);
        assert_eq!(engine.parse::<UserKey>(), Err(BadKey::Malformed), "nobody is given the key of an engine");
    }
}
