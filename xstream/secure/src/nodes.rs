//! Keys of nodes. With one, an agent makes keys for the users of its machine, without asking an engine.
//!
//! # Invariants
//!
//! * A handshake carries the claims of both node and user, and the key depends on both.
//! * The engine enforces the node's limits. Root on the node can make a key for any claim, so what the agent checks protects nobody.

use std::{fmt, str::FromStr};

use daos_xstream::Groups;
use zerocopy::{
    FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned,
    little_endian::{U32, U64},
};

use crate::{
    BadKey, Role, Secret, UserKey, Who,
    keys::{Claim, Key, from_hex},
};

const PREFIX: &str = "daos-node-1-";
/// No user has this ID.
const NOBODY: u32 = u32::MAX;

/// For whom a node may vouch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeClaim {
    /// Stands in the place of a user's ID when the node's keys are revoked.
    pub subject: u32,
    /// As [`Who::serial`].
    pub serial: u64,
    /// As [`Who::expires`].
    pub expires: u64,
    /// The first and the last ID of its users.
    pub uids: (u32, u32),
    /// The same of its groups.
    pub gids: (u32, u32),
    /// The user and group that the node's root acts as.
    pub root_as: Option<(u32, u32)>,
}

/// A [`NodeClaim`] as it travels, and as it goes into the key.
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Packed {
    subject: U32,
    serial: U64,
    expires: U64,
    uids: [U32; 2],
    gids: [U32; 2],
    root_as: [U32; 2],
}

/// Whom no node can claim to be, except by its [`root_as`](NodeClaim::root_as). Root and group 0 need not be listed.
#[derive(Clone, Debug, Default)]
pub struct Protected {
    /// The administrators.
    pub users: Vec<u32>,
    /// The engine's group, which can write to a pool that its user has made.
    pub groups: Vec<u32>,
}

impl NodeClaim {
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let pair = |(one, other): (u32, u32)| [one.into(), other.into()];
        let (uids, root_as) = (pair(self.uids), pair(self.root_as.unwrap_or((NOBODY, NOBODY))));
        let (subject, serial, expires) = (self.subject.into(), self.serial.into(), self.expires.into());
        Packed { subject, serial, expires, uids, gids: pair(self.gids), root_as }.as_bytes().to_vec()
    }

    pub(crate) fn from_prefix(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (packed, rest) = Packed::read_from_prefix(bytes).ok()?;
        let pair = |[one, other]: [U32; 2]| (one.get(), other.get());
        let root_as = Some(pair(packed.root_as)).filter(|(uid, _)| *uid != NOBODY);
        let (subject, serial, expires) = (packed.subject.get(), packed.serial.get(), packed.expires.get());
        Some((
            Self { subject, serial, expires, uids: pair(packed.uids), gids: pair(packed.gids), root_as },
            rest,
        ))
    }

    /// The node as the holder of a key that can expire and be revoked.
    pub fn holder(&self) -> Who {
        Who { role: Role::User, uid: self.subject, gid: NOBODY, serial: self.serial, expires: self.expires }
    }

    /// Those of `groups` that count for a user for whom the node vouches, or why it may not.
    pub fn admit(
        &self,
        (uid, gid): (u32, u32),
        groups: &Groups,
        protected: &Protected,
    ) -> Result<Groups, String> {
        let (first, last) = self.uids;
        let is_protected = |gid: &u32| {
            *gid == 0 || protected.groups.contains(gid) || !(self.gids.0..=self.gids.1).contains(gid)
        };
        match self.root_as {
            Some(account) if account == (uid, gid) => {}
            _ if uid == 0 => {
                return Err("this node's key admits no root; an administrator can give it an account with dmg node add --root-as".into());
            }
            _ if protected.users.contains(&uid) => {
                return Err(format!(
                    "user {uid} is an administrator, and needs a key file from dmg user add"
                ));
            }
            _ if !(first..=last).contains(&uid) => {
                return Err(format!(
                    "this node's key admits the users {first} to {last}, and not {uid}; see dmg node add --uids"
                ));
            }
            _ if is_protected(&gid) => {
                return Err(format!(
                    "this node's key admits nobody whose primary group is {gid}; see newgrp, and dmg node add --gids"
                ));
            }
            _ => {}
        }
        let kept: Vec<_> = groups.ids().iter().copied().filter(|gid| !is_protected(gid)).collect();
        Ok(kept.try_into().expect("they are no more than before"))
    }
}

/// What an agent makes keys from. As text it is one line, for a file that only root can read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeKey {
    claim: NodeClaim,
    key: Key,
}

impl Secret {
    /// Gives a node its key.
    pub fn give_to_node(&self, claim: NodeClaim) -> NodeKey {
        NodeKey { claim, key: self.0.derive(b"daos-rs node 1 ", &claim.to_bytes()) }
    }
}

impl NodeKey {
    /// For whom it may vouch.
    pub fn claim(&self) -> NodeClaim {
        self.claim
    }

    /// Makes a user's key. Whether an engine [admits](NodeClaim::admit) it is not checked.
    pub fn vouch(&self, who: Who, groups: Groups) -> UserKey {
        let claim = Claim { who: Who { role: Role::User, ..who }, groups, node: Some(self.claim) };
        UserKey { key: self.key_of(&claim), claim }
    }

    pub(crate) fn key_of(&self, claim: &Claim) -> Key {
        self.key.derive(b"daos-rs vouch 1 ", &claim.to_bytes())
    }
}

impl fmt::Display for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(PREFIX)?;
        self.claim.to_bytes().iter().chain(&self.key.0).try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for NodeKey {
    type Err = BadKey;

    fn from_str(text: &str) -> Result<Self, BadKey> {
        let parse = || {
            let bytes = from_hex(text.trim().strip_prefix(PREFIX)?)?;
            let (claim, key) = NodeClaim::from_prefix(&bytes)?;
            Some(Self { claim, key: Key(key.try_into().ok()?) })
        };
        parse().ok_or(BadKey::Malformed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeClaim =
        NodeClaim { subject: 5, serial: 6, expires: 7, uids: (1000, 2000), gids: (0, 5000), root_as: None };
    const ALICE: Who = Who { role: Role::User, uid: 1000, gid: 100, serial: 7, expires: 9 };

    #[test]
    fn each_limit_of_a_node_is_part_of_its_users_keys() {
        let secret = Secret::new(b"0123456789abcdef").unwrap();
        let node = secret.give_to_node(NODE);
        let key = node.vouch(ALICE, Groups::default());
        assert_eq!((node.to_string().parse(), key.to_string().parse()), (Ok(node), Ok(key.clone())));
        assert_eq!(secret.key(&key.claim), key.key);
        for wider in [
            None,
            Some(NodeClaim { subject: 6, ..NODE }),
            Some(NodeClaim { serial: 7, ..NODE }),
            Some(NodeClaim { expires: 0, ..NODE }),
            Some(NodeClaim { uids: (0, 2000), ..NODE }),
            Some(NodeClaim { gids: (0, 5001), ..NODE }),
            Some(NodeClaim { root_as: Some((0, 0)), ..NODE }),
        ] {
            assert_ne!(secret.key(&Claim { node: wider, ..key.claim.clone() }), key.key, "{wider:?}");
        }
    }

    #[test]
    fn a_node_vouches_for_ordinary_users_of_its_range_and_for_its_root() {
        let protected = Protected { users: vec![1500], groups: vec![990] };
        let groups = Groups::try_from(vec![0, 7, 990, 5001]).unwrap();
        let admits = |root_as, ids| {
            let admitted = NodeClaim { root_as, ..NODE }.admit(ids, &groups, &protected);
            admitted.inspect(|groups| assert_eq!(groups.ids(), [7])).is_ok()
        };
        assert!(admits(None, (1000, 100)) && admits(None, (2000, 100)));
        for ids in
            [(0, 0), (0, 100), (999, 100), (2001, 100), (1500, 100), (1000, 0), (1000, 990), (1000, 5001)]
        {
            assert!(!admits(None, ids) && !admits(Some((50, 50)), ids), "{ids:?}");
            assert!(admits(Some(ids), ids), "{ids:?}");
        }
        assert!(!admits(Some((50, 50)), (50, 0)) && !admits(None, (NOBODY, NOBODY)));
    }
}
