//! Changing the owner of a container: by a user with permission `o`, or by an administrator.

use std::rc::Rc;

use daos_dsm::{
    access::{Capabilities, Identity},
    rpc::control::{ContainerSetOwner, SetOwner},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::Env;
use uuid::Uuid;

use super::Properties;
use crate::pool_service::{
    Ask,
    command::Command,
    state::{PoolState, no_container},
};

impl<E: Env> Properties<E> {
    /// For the user of a container handle. Returns the new owner.
    pub async fn set_owner(&self, ask: &Ask<E>) -> Result<Identity, Refusal> {
        let (pool, container) = self.pools.open_container(ask, Capabilities::NONE)?;
        self.change_owner(ask, &pool, container, Some(ask.handle), ask.body()?).await
    }

    /// For a caller that was verified to be an administrator: no list is consulted. Returns the new owner.
    pub async fn set_owner_as_administrator(
        &self,
        ask: &Ask<E>,
        request: &ContainerSetOwner,
    ) -> Result<Identity, Refusal> {
        let pool = self.pools.named(&request.pool)?;
        self.pools.unless_busy(pool.uuid)?;
        let named = pool.tables.borrow().container_named(&request.container);
        let Some(container) = named else {
            // The container's destruction may not be settled yet.
            pool.rdb.settled().await?;
            return Err(no_container(&request.container));
        };
        self.change_owner(ask, &pool, container, None, request.set).await
    }

    async fn change_owner(
        &self,
        ask: &Ask<E>,
        pool: &Rc<PoolState<E>>,
        container: Uuid,
        asking: Option<Uuid>,
        SetOwner { uid, gid, request }: SetOwner,
    ) -> Result<Identity, Refusal> {
        // A repetition must not be checked again: the first attempt may have taken the caller's `o` away.
        let is_new = pool.calls.borrow().outcome(request).is_none();
        let recalled = match is_new {
            true => Box::pin(self.quotas.prepare_owner(pool, (container, asking), (uid, gid))).await?,
            false => None,
        };
        if recalled.is_some() {
            self.admission.admit(ask)?;
        }
        self.commands.apply_once(ask, pool, request, &Command::Owner { container, asking, uid, gid })?;
        drop(recalled);
        let owner = pool.tables.borrow_mut().container(container)?.record.ownership.owner;
        Box::pin(self.handles.enforce_lists(pool, Some(container), asking.unwrap_or_default())).await?;
        Ok(owner)
    }
}
