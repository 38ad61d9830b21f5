//! The name space of a transactional container: the tree belongs to one client at a time, or to a job whose processes co-operate.
//!
//! Requests have no conditions here. The operations of one mount exclude each other with [`locks`], and write into the epoch that the client holds.
//! [`calls`] is the way in. [`names`], [`rename`], [`attributes`] and [`files`] change the tree. [`unsupported`] lists the calls that are refused.
//!
//! # Invariants
//!
//! * Every change goes into the epoch held at the moment; [`Fs::sync`](crate::Fs::sync) moves to the next epoch, waits for what is under
//!   way in the old one, flushes and commits it. So a committed epoch holds whole operations only, and after a crash the
//!   tree is the one of the last sync.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Weak,
};

use daos_dsr::client::Record;
use daos_types::ObjectId;

use crate::{
    FsError, Superblock,
    file::OpenFile,
    format::folder::ALIVE,
    fs::{Shared, weak_map::WeakMap},
};

mod attributes;
mod calls;
mod files;
mod locks;
mod names;
mod rename;
mod unsupported;

pub(crate) use calls::Transactional;
use locks::Locks;
pub(crate) use unsupported::TimedOnly;

/// The records that a new root directory keeps about itself.
pub(crate) const NEW_ROOT: &[Record<'static>] = &[(ALIVE, b"1")];

/// Open files by directory and name.
type OpenFiles<T> = WeakMap<(ObjectId, Vec<u8>), OpenFile<T>>;

/// The state that the operations of one mount share.
pub(crate) struct State<T> {
    locks: Locks,
    /// Changes whenever a directory is moved or removed, so that a handle can tell that its place may be another.
    moves: Cell<u64>,
    /// Directories that were removed while this mount lasts: nothing may be made in them any more.
    removed: RefCell<BTreeSet<ObjectId>>,
    open_files: RefCell<OpenFiles<T>>,
}

impl<T> Default for State<T> {
    fn default() -> Self {
        Self {
            locks: Locks::default(),
            moves: Cell::new(0),
            removed: RefCell::default(),
            open_files: RefCell::default(),
        }
    }
}

impl<T> State<T> {
    /// How many directories this mount has moved or removed.
    pub(crate) fn moves(&self) -> u64 {
        self.moves.get()
    }

    /// The open files, and some that were closed.
    pub(crate) fn open_files(&self) -> Vec<Weak<OpenFile<T>>> {
        self.open_files.borrow().values().cloned().collect()
    }
}

/// Refuses packed attributes, which cannot be changed safely without conditions.
pub(crate) fn check_mountable(superblock: &Superblock) -> Result<(), FsError> {
    if superblock.options.packed_attributes {
        return Err(FsError::NotMountable(
            "it was made in a timed container, and this one is not".to_owned(),
        ));
    }
    Ok(())
}
