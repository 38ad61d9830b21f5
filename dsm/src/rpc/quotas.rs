//! Hard quotas of a pool: what administrators set, and what users are told.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::control::{Label, Name};
use crate::access::Identity;

/// What a quota applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum QuotaSubject {
    /// Each user but root, where the user has no limit of their own.
    DefaultUser,
    /// Each group but that of root, where the group has no limit of its own.
    DefaultGroup,
    /// All containers that this user owns.
    User(u32),
    /// All containers that this group owns.
    Group(u32),
    /// One container, whoever owns it.
    Container(Uuid),
}

impl fmt::Display for QuotaSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DefaultUser => f.write_str("the default user"),
            Self::DefaultGroup => f.write_str("the default group"),
            Self::User(uid) => write!(f, "user {uid}"),
            Self::Group(gid) => write!(f, "group {gid}"),
            Self::Container(uuid) => write!(f, "container {uuid}"),
        }
    }
}

/// One limit, as an administrator sets it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaLimit {
    /// The default applies.
    #[default]
    Inherited,
    /// No limit, whatever the default is.
    Unlimited,
    /// At most this much.
    AtMost(u64),
}

/// A change of a subject's limits. Those that are `None` stay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaChange {
    /// Space, as [`QuotaUse::bytes`] counts it.
    pub bytes: Option<QuotaLimit>,
    /// Containers that a user owns. Only for users.
    pub containers: Option<QuotaLimit>,
    /// A user's connections to the pool, and as many open containers. Only for users.
    pub handles: Option<QuotaLimit>,
    /// Accept a limit below the present use. The next write then drops all history that may go.
    pub force: bool,
}

/// How much of something is used, and may be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaAmount {
    /// The present use.
    pub used: u64,
    /// The limit in force, if there is one.
    pub limit: Option<u64>,
    /// The subject has no limit of its own.
    pub is_inherited: bool,
}

/// The use and the limits of one subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaUse {
    /// Whose they are.
    pub subject: QuotaSubject,
    /// The label, if the subject is a container that has one.
    pub label: Option<Label>,
    /// Data with history and snapshots, and 200 bytes for each record. Copies do not count.
    pub bytes: QuotaAmount,
    /// The part of that which is data of the past, as last counted.
    pub history_bytes: u64,
    /// Containers.
    pub containers: QuotaAmount,
    /// A user's connections to the pool, or open containers: whichever is more.
    pub handles: QuotaAmount,
}

/// A subject, as a request names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubjectName {
    /// By itself.
    Subject(QuotaSubject),
    /// A container, by label or UUID.
    Container(Name),
}

/// MANAGEMENT / QUOTA_SET. The reply is the [`QuotaUse`] after the change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaSet {
    /// The caller.
    pub identity: Identity,
    /// The pool.
    pub pool: Name,
    /// Whose limits change.
    pub subject: SubjectName,
    /// How.
    pub change: QuotaChange,
}

/// MANAGEMENT / QUOTA_LIST. The reply is a [`QuotaPage`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaList {
    /// The caller.
    pub identity: Identity,
    /// The pool.
    pub pool: Name,
    /// The last subject of the page before.
    pub after: Option<QuotaSubject>,
}

/// Subjects in ascending order, and whether more follow.
pub type QuotaPage = (Vec<QuotaUse>, bool);

/// MANAGEMENT / BUDGET_SET. The reply is the [`QuotaAmount`] of the subject's metadata after the change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BudgetSet {
    /// The caller.
    pub identity: Identity,
    /// The pool.
    pub pool: Name,
    /// A user, or the default user.
    pub subject: QuotaSubject,
    /// Bytes of metadata.
    pub limit: QuotaLimit,
}

/// Subjects that one [`BudgetQuery`] may name.
pub const BUDGETS_AT_ONCE: usize = 128;

/// MANAGEMENT / BUDGET_QUERY. The reply has a [`QuotaAmount`] for each subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BudgetQuery {
    /// The caller.
    pub identity: Identity,
    /// The pool.
    pub pool: Name,
    /// Users, or the default user.
    pub subjects: Vec<QuotaSubject>,
}
