//! A mount is killed while it has a lock and a removed open file. Its successor has both, through a new handle.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use daos_dsm::client::{ContainerHandle, PoolHandle};
use daos_dsp::{
    FsError, LockKind, LockSet,
    mount::{Mount, Node, Whereabouts},
};
use daos_dsr::client::{Container, DsrError};
use daos_types::ObjectId;
use daos_xstream::{Clock, Env, both};
use daos_xstream_sim::SimEnv;

use super::{
    actor::Life,
    handover::Held,
    model::Promise,
    system::{Door, caller},
    work::whole_lock,
};

/// What outlives a killed mount.
#[derive(Default)]
pub(super) struct Legacy {
    will: RefCell<Option<Will>>,
    /// The newest life has all that the will names.
    pub(super) is_taken: Cell<bool>,
    /// No further kill comes.
    pub(super) is_last: Cell<bool>,
}

#[derive(Clone)]
struct Will {
    pool: Vec<u8>,
    container: Vec<u8>,
    removed: (ObjectId, u64),
    /// The file, and the owner of its lock.
    locked: (ObjectId, u64),
}

impl Life {
    /// Takes a lock and a file, or inherits them. Then it works until it is killed, or no kill comes any more.
    pub(super) async fn work_until_killed(
        &self,
        objects: &Container<SimEnv>,
        legacy: &Legacy,
    ) -> Result<(), FsError> {
        let model = &self.actor.model;
        let held = match legacy.will.take() {
            Some(will) => self.succeed(objects, will).await?,
            None => {
                let mut held = self.hold_files().await?;
                while held.lock.is_none() {
                    self.pause(300).await;
                    held.lock = self.take_lock(self.current()).await?;
                }
                // The holder is no life, and so is never doomed.
                model.lock_holder.set(Some(model.next()));
                held
            }
        };
        let (handle, (locked, owner)) = (objects.handle(), held.lock.as_ref().expect("it has the lock"));
        legacy.will.replace(Some(Will {
            pool: handle.pool().local_to_global(),
            container: handle.local_to_global(),
            removed: (held.file.object(), held.value),
            locked: (locked.object(), *owner),
        }));
        legacy.is_taken.set(true);
        let release = async {
            while !legacy.is_last.get() {
                self.pause(300).await;
            }
            model.lock_holder.set(Some(self.number));
            self.check_and_release(held).await
        };
        let (worked, released) = both(self.work_twice(), release).await;
        worked.and(released)
    }

    /// The steps of `dfuse`.
    async fn succeed(&self, objects: &Container<SimEnv>, will: Will) -> Result<Held, FsError> {
        let (mount, own) = (self.current(), objects.handle());
        let pool = PoolHandle::global_to_local(caller(&self.env), &will.pool).map_err(DsrError::from)?;
        let old = ContainerHandle::global_to_local(pool, &will.container).map_err(DsrError::from)?;
        old.block_resumption(true);
        let (file, locked) = (revived(mount, will.removed.0)?, revived(mount, will.locked.0)?);
        let (hold, mut locks) = (mount.hold(&file).await?, LockSet::default());
        locks.lock(LockKind::Flock, whole_lock(will.locked.1));
        let former = Door::files(&self.env, &Container::new(&old)).await?;
        let is_passed = former.bequeath_locks(locked.object(), &locks, own.public_name().as_u128()).await?;
        let name = old.public_name();
        old.close().await.map_err(DsrError::from)?;
        while own.closed(vec![name]).await.map_err(DsrError::from)?.is_empty() {
            self.env.clock().sleep_until(self.env.clock().now() + Duration::from_millis(20)).await;
        }
        if !(is_passed && self.files.inherit_locks(locked.object(), name.as_u128()).await?) {
            self.actor
                .model
                .breach(Promise::OneLockHolder, format!("life {} has not inherited the lock", self.number));
        }
        mount.reopen(&file, &hold).await?;
        self.log(|| "has succeeded a killed mount".to_owned());
        Ok(Held { file, value: will.removed.1, lock: Some((locked, will.locked.1)) })
    }
}

fn revived(mount: &Mount<SimEnv>, file: ObjectId) -> Result<Node<SimEnv>, FsError> {
    mount.node_at(file, false, Whereabouts::default())
}
