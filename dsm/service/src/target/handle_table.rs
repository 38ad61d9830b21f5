//! The handles that a target knows: installing, revoking and forgetting them.

use std::rc::Rc;

use daos_dsm::rpc::target::HandleInfo;
use daos_vos::Error;
use daos_xstream::{Bug, Env, rpc::Status};
use uuid::Uuid;

use super::{Handle, LOST, STOPPING, Target};
use crate::{
    rdb::is_reserved,
    refusal::{Refusal, reserved},
};

impl<E: Env> Target<E> {
    /// The handle, if the target knows it.
    pub fn handle(&self, handle: Uuid) -> Option<Rc<Handle<E>>> {
        self.handles.borrow().get(&handle).cloned()
    }

    /// Keeps a handle that the service tells of, or changes what is known of it. The container's store is made if this is
    /// the first that the target hears of the container.
    pub fn install(&self, info: &HandleInfo) -> Result<Rc<Handle<E>>, Refusal> {
        if self.stopping.get() {
            return Err(Refusal::new(Status::SHUTTING_DOWN, STOPPING));
        }
        self.check_serves()?;
        if self.revoked.has(info.handle) {
            return Err(Refusal::new(Status::BAD_HANDLE, "the handle was closed"));
        }
        if is_reserved(info.container) {
            return Err(reserved());
        }
        if let Some(handle) = self.handle(info.handle) {
            if (handle.pool, handle.container_uuid) != (info.pool, info.container) {
                return Err(Refusal::new(Status::EXISTS, "the handle is open for another container"));
            }
            handle.learn(info);
            return Ok(handle);
        }
        if self.has_lost(info.pool) {
            return Err(Refusal::new(Status::MEDIA_FAILED, LOST));
        }
        let (vpool, transactions) = (self.vpool(info.pool)?, self.transactions(info.pool)?);
        transactions.check_serving()?;
        // One of the same UUID may have been made since.
        self.destroyed.borrow_mut().remove(&(info.pool, info.container));
        let container = match vpool.container_open(info.container) {
            Err(Error::NotFound(_)) => {
                let _ = vpool.container_create(info.container)?;
                vpool.container_open(info.container)?
            }
            result => result?,
        };
        let shared =
            self.pools.borrow().get(&info.pool).map(|pool| (pool.settling.clone(), pool.map_version.clone()));
        let (settling, map_version) = shared.unwrap_or_default();
        let has_quota = info.has_quota && !self.env.planted(Bug::ForgottenLimit);
        let allowance = self.allowances.of((info.pool, info.container), has_quota);
        let handle = Rc::new(Handle::new(
            info,
            container,
            self.shared.traffic.clone(),
            (settling, transactions),
            map_version,
            allowance,
        ));
        self.handles.borrow_mut().insert(info.handle, handle.clone());
        self.identify(&handle);
        Ok(handle)
    }

    /// Refuses a handle from now on.
    pub(super) fn revoke(&self, handle: Uuid) {
        if let Some(known) = self.handles.borrow_mut().remove(&handle) {
            let stopping = self.stopping.get();
            known.revoke(if stopping { Status::SHUTTING_DOWN } else { Status::BAD_HANDLE });
        }
        self.revoked.note(handle);
    }

    /// Forgets a handle. It is asked for again if somebody uses it.
    pub(super) fn set_aside(&self, handle: &Uuid) {
        if let Some(known) = self.handles.borrow_mut().remove(handle) {
            known.revoke(Status::TRY_AGAIN);
        }
    }

    pub(super) fn handles_where(&self, wanted: impl Fn(&Handle<E>) -> bool) -> Vec<Uuid> {
        let handles = self.handles.borrow();
        handles.iter().filter(|(_, handle)| wanted(handle)).map(|(uuid, _)| *uuid).collect()
    }
}
