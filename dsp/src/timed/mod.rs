//! The name space of a timed container: many processes change one tree, and do not notice each other.
//!
//! # Invariants
//!
//! * Every call is one transaction: all of its steps are made, or none, whoever dies. So the tree is whole at any moment.
//! * A transaction states what it was built upon. If that has changed meanwhile it is refused, and built anew.
//! * A directory is there as long as its own document says so ([`ALIVE`](crate::format::folder::ALIVE)). Who makes something in it, sees to that in the
//!   same transaction.

use daos_dsr::client::DsrError;
use daos_xstream::rpc::Status;

use crate::{
    directory::Place,
    format::layout::{FileOptions, WRITING, akey},
};

pub(crate) mod appends;
pub(crate) mod attempts;
pub(crate) mod attributes;
mod calls;
pub(crate) mod closing;
pub(crate) mod cuts;
pub(crate) mod drafts;
pub(crate) mod edits;
pub(crate) mod entry_change;
pub(crate) mod file_locks;
mod folders;
mod freeing;
pub(crate) mod in_use;
pub(crate) mod links;
pub(crate) mod lock_heirs;
pub(crate) mod names;
mod old_names;
pub(crate) mod opening;
pub(crate) mod remembered;
pub(crate) mod rename;
mod reserve;
pub(crate) mod sizes;
pub(crate) mod spread;
pub(crate) mod timed_file;
pub(crate) mod tracker;
pub(crate) mod transaction;
pub(crate) mod uses;

pub(crate) use calls::Timed;

/// The akeys that say which file an entry is, and where its bytes lie.
pub(crate) const PLACE: &[&[u8]] = &[akey::OBJECT, akey::SIZE, akey::FLAGS, akey::EXTRA];

/// Whether a transaction has to be built anew, because what it was built upon has changed.
pub(crate) fn is_outdated(error: &DsrError) -> bool {
    match error {
        DsrError::StaleMap { .. } => true,
        DsrError::Target { status, in_doubt, .. } => match Status(*status) {
            Status::CHANGED | Status::EXISTS => true,
            Status::TRY_AGAIN => !in_doubt,
            _ => false,
        },
        _ => false,
    }
}

pub(crate) fn has_status(error: &DsrError, wanted: Status) -> bool {
    matches!(error, DsrError::Target { status, .. } if Status(*status) == wanted)
}

pub(crate) fn is_not_empty(error: &DsrError) -> bool {
    has_status(error, Status::NOT_EMPTY)
}

/// When a name counts as taken, after a transaction that adds it has found some key taken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Taken {
    /// When its entry was read.
    Checked,
    /// At once, although the folder may only have spread. The caller reads the entry next.
    Presumed,
}

/// The flags of an entry.
pub(crate) fn flags_of(options: FileOptions, writing: bool) -> [u8; 4] {
    (options.to_flags() | if writing { WRITING } else { 0 }).to_le_bytes()
}
