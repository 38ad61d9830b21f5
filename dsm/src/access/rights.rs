//! What a user may do with one pool or container, and why a request is denied.
//!
//! # Invariants
//!
//! * The rules are those of DAOS, but for the letters that others imply: stored lists rely on those.
//! * A supplementary group never takes a permission away.
//! * The only pool permission that reaches into a container is `d`.

use std::fmt;

use daos_xstream::{Groups, TooManyGroups};

use super::{Capabilities, Identity, LETTERS, Ownership, Principal};

/// An authenticated user.
#[derive(Clone, Copy, Debug)]
pub struct User<'a> {
    /// User ID and primary group.
    pub identity: Identity,
    /// Supplementary groups. If there are too many, none of them counts, and denials say so.
    pub groups: Result<&'a Groups, TooManyGroups>,
}

/// What an access list protects. The letters mean different things in the two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// A pool.
    Pool,
    /// A container.
    Container,
}

/// The permissions of one user on one pool or container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rights {
    resource: Resource,
    uid: u32,
    owner: u32,
    /// The letters of the matching entries.
    listed: Capabilities,
    /// The entry that an administrator would add or change for this user.
    entry: Principal,
    ignored_groups: Option<TooManyGroups>,
}

/// A request needs permissions that are missing. Nothing changed. The text names them, and who can grant them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Denied {
    rights: Rights,
    missing: Capabilities,
}

const CREATE_AND_DELETE: Capabilities = Capabilities::CREATE_CONTAINER.with(Capabilities::DELETE_CONTAINER);
const POOL_READ: Capabilities = Capabilities::READ.with(Capabilities::GET_PROPERTIES);
const POOL_WRITE: Capabilities = Capabilities::WRITE.with(CREATE_AND_DELETE);

impl<'a> User<'a> {
    /// A user with the groups that a fabric has reported.
    pub fn new(identity: Identity, groups: &'a Result<Groups, TooManyGroups>) -> Self {
        Self { identity, groups: groups.as_ref().map_err(|too_many| *too_many) }
    }
}

impl Resource {
    /// `letters` and all that they imply, in a list or in a handle.
    ///
    /// In a pool `r` equals `t`, and `w` equals `c` with `d`. In a container `r` includes `t`, and `w` includes `T`.
    pub fn implied_by(self, letters: Capabilities) -> Capabilities {
        let rules: &[(Capabilities, Capabilities)] = match self {
            Self::Pool => &[
                (Capabilities::READ, POOL_READ),
                (Capabilities::GET_PROPERTIES, POOL_READ),
                (Capabilities::WRITE, POOL_WRITE),
                (CREATE_AND_DELETE, POOL_WRITE),
            ],
            Self::Container => &[
                (Capabilities::READ, Capabilities::GET_PROPERTIES),
                (Capabilities::WRITE, Capabilities::SET_PROPERTIES),
            ],
        };
        let applying = rules.iter().filter(|(condition, _)| letters.permits(*condition));
        applying.fold(letters, |all, (_, implied)| all.with(*implied))
    }

    fn meaning(self, letter: char) -> &'static str {
        match (self, letter) {
            (Self::Pool, 'r' | 't') => "connect",
            (Self::Pool, 'w') => "create and destroy containers, set attributes",
            (Self::Pool, 'd') => "destroy any container",
            (Self::Pool, 'T') => "evict connections",
            (_, 'r') => "read",
            (_, 'w') => "write",
            (_, 'c') => "create containers",
            (_, 'd') => "destroy",
            (_, 't') => "read properties",
            (_, 'T') => "change properties",
            (_, 'a') => "read the access list",
            (_, 'A') => "change the access list",
            _ => "change the owner",
        }
    }
}

impl Rights {
    /// The permissions of `user` on the `resource` that has this owner and list.
    pub fn of(user: User<'_>, resource: Resource, ownership: &Ownership) -> Self {
        let (uid, owner) = (user.identity.uid, ownership.owner.uid);
        let none = Groups::default();
        let listed = ownership.acl.matching(user.identity, user.groups.unwrap_or(&none), ownership.owner);
        let entry = if uid == owner { Principal::Owner } else { Principal::User(uid) };
        Self { resource, uid, owner, listed, entry, ignored_groups: user.groups.err() }
    }

    /// Everything that the user may do. The owner of a container can always read and change its list.
    pub fn granted(self) -> Capabilities {
        let granted = self.resource.implied_by(self.listed);
        match self.resource == Resource::Container && self.uid == self.owner {
            true => granted.with(Capabilities::GET_ACL).with(Capabilities::SET_ACL),
            false => granted,
        }
    }

    /// Denies unless all of `needed` is granted.
    pub fn require(self, needed: Capabilities) -> Result<(), Denied> {
        match needed.without(self.granted()) {
            Capabilities::NONE => Ok(()),
            missing => Err(Denied { rights: self, missing }),
        }
    }

    /// The capabilities of a new pool handle that asks for `asked`.
    ///
    /// Either `c` or `d` is enough to connect for writing. The handle then carries only that one.
    pub fn connect(self, asked: Capabilities) -> Result<Capabilities, Denied> {
        assert_eq!(self.resource, Resource::Pool, "only pools have connections");
        let granted = self.granted();
        let needed = match granted.within(CREATE_AND_DELETE) {
            Capabilities::NONE => asked,
            _ => asked.without(Capabilities::WRITE),
        };
        self.require(needed.with(Capabilities::READ))?;
        Ok(Resource::Pool.implied_by(asked).within(granted))
    }

    /// Denies the destruction of this container, unless its list or the user's pool handle has `d`.
    pub fn destroy(self, pool_handle: Capabilities) -> Result<(), Denied> {
        assert_eq!(self.resource, Resource::Container, "administrators destroy pools");
        match Resource::Pool.implied_by(pool_handle).permits(Capabilities::DELETE_CONTAINER) {
            true => Ok(()),
            false => self.require(Capabilities::DELETE_CONTAINER),
        }
    }
}

impl fmt::Display for Denied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Rights { resource, uid, owner, listed, entry, ignored_groups } = self.rights;
        let missing = LETTERS.iter().filter(|(_, capability)| self.missing.permits(*capability));
        let missing: Vec<_> =
            missing.map(|(letter, _)| format!("{letter} ({})", resource.meaning(*letter))).collect();
        write!(f, "user {uid} lacks permission {} on the ", missing.join(" and "))?;
        let entry = super::Entry { principal: entry, capabilities: listed.with(self.missing) };
        match resource {
            Resource::Pool => write!(
                f,
                "pool; a user with permission A on the pool, usually its owner (user {owner}), can grant it: \
                 dmg pool update-acl --entry {entry} POOL"
            )?,
            Resource::Container => {
                write!(
                    f,
                    "container; its owner (user {owner}) can grant it: \
                     daos container update-acl --entry {entry} POOL CONT"
                )?;
                if self.missing.permits(Capabilities::DELETE_CONTAINER) {
                    f.write_str("; permission d on the pool works too")?;
                }
                let takes_over =
                    Capabilities::GET_ACL.with(Capabilities::SET_ACL).with(Capabilities::SET_OWNER);
                if self.missing.within(takes_over) != Capabilities::NONE {
                    f.write_str("; an administrator can name another owner with dmg container set-owner")?;
                }
            }
        }
        match ignored_groups {
            Some(too_many) => write!(f, "; only the primary group was counted, because {too_many}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Denied {}
