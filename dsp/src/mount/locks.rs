//! Locks of files. Under the write lease of a file's record of locks they are kept here, and stored when that lease is given back.
//!
//! # Invariant
//!
//! * Locks are kept here only while the stored record has none of another handle.

use std::{cell::RefCell, rc::Rc};

use daos_dsr::client::{Change, ContainerEpochs, Punch};
use daos_types::ObjectId;
use daos_xstream::{Env, boxed, sync::Semaphore};

use super::{
    DROPPED_LOCKS, Mount, Node,
    patience::{patiently, pause},
    storing::Reach,
};
use crate::{
    FileLock, FsError, LockKind,
    fs::Shared,
    lease::{Lease, Leases, Mode},
    timed::{
        file_locks,
        file_locks::{Held, LOCKS, LockCall, Outcome, encode},
    },
};
use daos_dsr::client::Container;
use daos_xstream::Clock;
use std::collections::BTreeMap;

/// The locks that a mount keeps.
pub(super) struct Locks<E: Env> {
    env: E,
    shared: Rc<Shared<Container<E>>>,
    leases: Rc<Leases<E>>,
    files: RefCell<BTreeMap<ObjectId, Rc<LocalLocks>>>,
}

/// The locks of one file.
struct LocalLocks {
    /// One call at a time.
    turn: Rc<Semaphore>,
    kept: RefCell<Option<Kept>>,
}

struct Kept {
    lease: Rc<Lease>,
    locks: Vec<Held>,
    stored: Vec<Held>,
}

impl<E: Env> Mount<E> {
    /// See [`File::lock`](crate::File::lock). Locks of different kinds are never in each other's way.
    #[boxed]
    pub async fn lock(
        &self,
        node: &Node<E>,
        kind: LockKind,
        lock: FileLock,
    ) -> Result<Option<FileLock>, FsError> {
        self.0.locks.change_locks(node.object(), LockCall::Lock, kind, lock).await
    }

    /// Takes a lock that only owners on this mount can share. Any lock of another client on these bytes is in its way.
    #[boxed]
    pub async fn lock_for_one_mount(
        &self,
        node: &Node<E>,
        kind: LockKind,
        lock: FileLock,
    ) -> Result<Option<FileLock>, FsError> {
        self.0.locks.change_locks(node.object(), LockCall::LockForOneHandle, kind, lock).await
    }

    /// Says which lock would be in the way.
    #[boxed]
    pub async fn test_lock(
        &self,
        node: &Node<E>,
        kind: LockKind,
        lock: FileLock,
    ) -> Result<Option<FileLock>, FsError> {
        self.0.locks.change_locks(node.object(), LockCall::Test, kind, lock).await
    }

    /// Gives up what an owner has locked between two bytes, both included. What the file has gathered is stored first.
    #[boxed]
    pub async fn unlock(
        &self,
        node: &Node<E>,
        kind: LockKind,
        owner: u64,
        first: u64,
        last: u64,
    ) -> Result<(), FsError> {
        self.0.store(node, Reach::Data).await;
        let gone = FileLock { owner, process: 0, first, last, exclusive: false };
        self.0.locks.change_locks(node.object(), LockCall::Unlock, kind, gone).await.map(drop)
    }
}

impl<E: Env> Locks<E> {
    pub(super) fn new(env: &E, shared: &Rc<Shared<Container<E>>>, leases: &Rc<Leases<E>>) -> Self {
        Self { env: env.clone(), shared: shared.clone(), leases: leases.clone(), files: RefCell::default() }
    }

    fn locks_of(&self, file: ObjectId) -> Rc<LocalLocks> {
        let new = || Rc::new(LocalLocks { turn: Semaphore::new(1), kept: RefCell::default() });
        self.files.borrow_mut().entry(file).or_insert_with(new).clone()
    }

    fn let_go_of_locks(&self, file: ObjectId, local: Rc<LocalLocks>) {
        if Rc::strong_count(&local) == 2 && local.kept.borrow().is_none() {
            self.files.borrow_mut().remove(&file);
        }
    }

    async fn change_locks(
        &self,
        file: ObjectId,
        call: LockCall,
        kind: LockKind,
        lock: FileLock,
    ) -> Result<Option<FileLock>, FsError> {
        let local = self.locks_of(file);
        let changed = async {
            let _one = local.turn.acquire().await;
            let own = Held { handle: self.shared.targets.public_number(), kind, lock };
            if let Some(outcome) = self.change_kept(&local, call, own) {
                return outcome;
            }
            Box::pin(self.lease_locks(file, &local, own.handle)).await?;
            if let Some(outcome) = self.change_kept(&local, call, own) {
                return outcome;
            }
            Box::pin(self.store_kept(file, &local)).await?;
            Box::pin(file_locks::change_locks(&self.shared, file, call, own)).await
        };
        let changed = changed.await;
        self.let_go_of_locks(file, local);
        changed
    }

    fn change_kept(
        &self,
        local: &LocalLocks,
        call: LockCall,
        own: Held,
    ) -> Option<Result<Option<FileLock>, FsError>> {
        let mut kept = local.kept.borrow_mut();
        let kept = kept.as_mut().filter(|kept| kept.lease.excludes_others(self.env.clock().now()))?;
        Some(call.apply(&kept.locks, own).map(|outcome| match outcome {
            Outcome::Refused(other) => Some(other.lock),
            Outcome::Granted(locks) => {
                kept.locks = locks;
                None
            }
        }))
    }

    async fn lease_locks(&self, file: ObjectId, local: &LocalLocks, own: u128) -> Result<(), FsError> {
        self.store_kept(file, local).await?;
        let at = file_locks::place_of_locks(&self.shared, file)?;
        let Some(lease) = self.leases.acquire(at.address()?, Some(&at.dkey), Mode::Write).await else {
            return Ok(());
        };
        let stamp = self.leases.stamp();
        let stored = file_locks::read_locks(&at).await?;
        if lease.is_held_since(stamp) && stored.iter().all(|held| held.handle == own) {
            local.kept.replace(Some(Kept { lease, locks: stored.clone(), stored }));
        }
        Ok(())
    }

    /// Stores the locks that are kept here, and keeps them no more. The caller has the file's turn.
    async fn store_kept(&self, file: ObjectId, local: &LocalLocks) -> Result<(), FsError> {
        let changed = local
            .kept
            .borrow()
            .as_ref()
            .filter(|kept| kept.locks != kept.stored)
            .map(|kept| encode(&kept.locks));
        if let Some(record) = changed {
            let (at, records) = (file_locks::place_of_locks(&self.shared, file)?, [(LOCKS, &record[..])]);
            let change =
                if record.is_empty() { Change::Remove(Punch::Dkey(&at.dkey)) } else { Change::Set(&records) };
            patiently(&self.env, async || Ok(at.document.change_if(&at.dkey, &[], change).await?)).await?;
        }
        local.kept.take();
        Ok(())
    }

    /// Stores the locks that are kept under a lease. While a full pool refuses that, the lease keeps other clients out instead.
    pub(super) async fn store_locks(&self, lease: &Rc<Lease>) {
        let is_under = |local: &LocalLocks| {
            local.kept.borrow().as_ref().is_some_and(|kept| Rc::ptr_eq(&kept.lease, lease))
        };
        let Some(file) = lease.dkey().and_then(ObjectId::from_bytes) else { return };
        let Some(local) = self.files.borrow().get(&file).cloned() else { return };
        if self.leases.is_suspended() && self.env.has_defect(DROPPED_LOCKS) {
            local.kept.take();
        }
        while is_under(&local) {
            let turn = local.turn.acquire().await;
            let stored = if is_under(&local) { self.store_kept(file, &local).await } else { Ok(()) };
            drop(turn);
            match stored {
                Err(_) if self.leases.is_over() => drop(local.kept.take()),
                Err(_) => pause(&self.env).await,
                Ok(()) => {}
            }
        }
        self.let_go_of_locks(file, local);
    }
}
