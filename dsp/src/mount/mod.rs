//! A file system as a mount sees it: nodes, caches under leases, read-ahead and write-back.
//!
//! Each call takes one of three ways:
//!
//! | The mount holds | A read | A change |
//! |---|---|---|
//! | no lease | asks the targets | is made by the library, as for any other client |
//! | a read lease | is answered from memory | the same, and the cache is dropped |
//! | a write lease | the same | is made in memory and then stored: before the call returns, or with write-back within a second |
//!
//! Its parts have their own state: the [`cache`] of nodes, the [`unstored`] changes, their [`credit`], the [`young`] open files, and
//! [`locks`]. The other modules make calls of them.
//!
//! # Invariants
//!
//! * What one process has written, every other sees when the call has returned.
//! * Before the library reads or changes a node, all that was gathered for it is stored.
//! * An open file is in use at its home, or under a lease. Its use begins before that lease is given back, and is
//!   stored by then if the file was written.
//! * A change is gathered only within the mount's credit, so it finds room.
//! * Gathered changes that cannot be stored are reported: to the next write, sync and close of their file, and to the log.
//!
//! The future of a call has to be run to its end. A change that is dropped half-way could land after the cache was filled again.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use daos_dsr::client::{Container, TargetObjects};
use daos_xstream::{
    Clock, Env, Time, boxed,
    sync::{Budget, Semaphore},
};

use crate::{Fs, FsError, Inode, fs::Shared, lease::Leases};

mod attributes;
mod cache;
mod credit;
mod exclusive;
mod gathered;
mod handover;
mod locks;
mod lookup;
mod names;
mod new_folders;
mod node;
mod open;
mod patience;
mod read_ahead;
mod reading;
mod resting;
mod room;
mod schedule;
mod storing;
mod succession;
mod unstored;
mod writing;
mod young;

pub use handover::{DROPPED_LOCKS, FORGOTTEN_USE, MountImage};
pub use node::Node;
pub use resting::Whereabouts;
pub use succession::Hold;

/// Bytes that all files together hold from reading ahead.
const READ_AHEAD_BYTES_MAX: u64 = 256 << 20;
/// Nodes that are stored at once.
const STORES_AT_ONCE: usize = 64;

/// How a mount behaves.
#[derive(Clone)]
pub struct MountOptions {
    /// Changes are on media after a sync, and soon in any case. Otherwise they are when their call returns.
    pub write_back: bool,
    /// Takes a line for the log.
    pub warn: Rc<dyn Fn(&str)>,
}

/// What is known of a node.
#[derive(Clone, Debug)]
pub struct Seen {
    /// Its attributes, with exact size and times.
    pub inode: Inode,
    /// `st_nlink`.
    pub links: u32,
    /// The space that it takes, without holes.
    pub stored_bytes: u64,
    /// No other client changes this before that time.
    pub until: Time,
    /// The same number means the same bytes. `None`: another client is writing them.
    pub data_version: Option<u64>,
}

/// What a mount holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    /// Its leases.
    pub leases: usize,
    /// Bytes of data that are not stored yet.
    pub gathered_bytes: u64,
}

/// A mount. Clones share it. One container handle serves one mount of the present.
pub struct Mount<E: Env>(Rc<Inner<E>>);

impl<E: Env> Clone for Mount<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

struct Inner<E: Env> {
    env: E,
    shared: Rc<Shared<Container<E>>>,
    options: MountOptions,
    leases: Rc<Leases<E>>,
    root: Node<E>,
    cache: cache::Cache<E>,
    unstored: unstored::Unstored<E>,
    young: young::Young<E>,
    /// Gathered `mkdir` calls that are being stored.
    unmade_folders: Cell<usize>,
    is_tended: Cell<bool>,
    stores: Rc<Semaphore>,
    credit: credit::Credit<E>,
    /// Why gathered changes were lost since the last sync of a folder.
    unreported: RefCell<Option<FsError>>,
    read_ahead: Rc<Budget>,
    locks: locks::Locks<E>,
}

impl<E: Env> Mount<E> {
    /// A mount of this file system. Nothing else may change the file system through the same container handle from now on.
    pub fn new(fs: Fs<Container<E>>, options: MountOptions) -> Self {
        Self::with_read_ahead(fs, options, Budget::new(READ_AHEAD_BYTES_MAX))
    }

    /// A mount of a state of the past, with the options of this one. They share the memory for reading ahead.
    pub fn of_past(&self, fs: Fs<Container<E>>) -> Self {
        let options = MountOptions { write_back: false, ..self.0.options.clone() };
        Self::with_read_ahead(fs, options, self.0.read_ahead.clone())
    }

    fn with_read_ahead(fs: Fs<Container<E>>, options: MountOptions, read_ahead: Rc<Budget>) -> Self {
        let (shared, io) = (fs.0.clone(), fs.0.targets.handle().objects());
        shared.spreads_folders.set(false);
        shared.protection.is_off.set(true);
        // Leases, credits and locks end with the handle.
        shared.targets.handle().block_resumption(true);
        let (env, leases) = (io.env().clone(), Leases::new(io, shared.options.read_at.is_some()));
        let (cache, unstored) = (cache::Cache::new(&env, &shared, &leases), unstored::Unstored::new());
        let inner = Rc::new(Inner {
            root: Node::root(fs.root(), &cache.dropped_at),
            young: young::Young::new(&shared.uses),
            credit: credit::Credit::new(&env, &shared, &leases, &unstored.stored),
            locks: locks::Locks::new(&env, &shared, &leases),
            env,
            shared,
            options,
            leases,
            cache,
            unstored,
            unmade_folders: Cell::new(0),
            is_tended: Cell::new(false),
            stores: Semaphore::new(STORES_AT_ONCE),
            unreported: RefCell::default(),
            read_ahead,
        });
        let weak = Rc::downgrade(&inner);
        inner.leases.settle_with(Box::new(move |lease| {
            let inner = weak.upgrade();
            Box::pin(async move {
                if let Some(inner) = inner {
                    inner.settle(&lease).await;
                }
            })
        }));
        Self(inner)
    }

    /// The root directory.
    pub fn root(&self) -> Node<E> {
        self.0.root.clone()
    }

    /// Whether its container handle was closed, so that every call fails. That happens to a mount that is silent for ten seconds while
    /// another client waits for one of its write leases.
    pub fn is_lost(&self) -> bool {
        self.0.leases.is_over()
    }

    /// Tells it that its handle was closed. By itself it learns that only from a request about leases.
    pub fn note_lost(&self) {
        self.0.leases.note_over();
    }

    /// What it holds.
    pub fn counts(&self) -> Counts {
        Counts { leases: self.0.leases.count(), gathered_bytes: self.0.unstored.gathered_bytes.get() }
    }

    /// Whether calls have returned whose changes are not stored, or were lost since the last [`sync_all`](Self::sync_all).
    pub fn has_unsynced(&self) -> bool {
        self.0.unreported.borrow().is_some()
            || self.0.unstored.dirty.borrow().values().any(|(node, _)| node.0.has_gathered.get())
    }

    /// Stores all that was gathered until now. What fails is left for a sync to report.
    #[boxed]
    pub async fn store_all(&self) {
        let dirty: Vec<_> = self.0.unstored.dirty.borrow().values().map(|(node, _)| node.clone()).collect();
        self.0.store_each(&dirty, storing::Reach::All).await;
    }

    /// The same, but fails if anything was lost since the last such call.
    #[boxed]
    pub async fn sync_all(&self) -> Result<(), FsError> {
        self.store_all().await;
        self.0.unreported.take().map_or(Ok(()), Err)
    }

    /// Stores all that was gathered, and gives the credit and all leases back.
    #[boxed]
    pub async fn end(&self) -> Result<(), FsError> {
        let synced = self.sync_all().await;
        self.0.credit.end().await;
        self.0.leases.end().await;
        synced.and(self.0.unreported.take().map_or(Ok(()), Err))
    }
}

impl<E: Env> Inner<E> {
    fn now(&self) -> Time {
        self.env.clock().now()
    }

    /// Cells that one stream reads or writes at once: enough to keep all targets busy.
    fn cells_at_once(&self) -> usize {
        (3 * self.shared.targets.placement().targets().len()).clamp(8, 128)
    }
}
