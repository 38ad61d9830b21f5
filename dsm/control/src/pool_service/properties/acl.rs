//! The access lists of pools and containers: read, replaced, or swapped.

use daos_dsm::{
    access::{Capabilities, Ownership, Resource},
    rpc::{
        container,
        control::{SetAcl, SwapAcl},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::Table;
use daos_xstream::Env;

use super::Properties;
use crate::{
    pool_service::{Ask, command::Command, state::PoolState},
    records,
};

impl<E: Env> Properties<E> {
    /// The owner and the access list of a pool.
    pub async fn pool_acl(&self, ask: &Ask<E>) -> Result<Ownership, Refusal> {
        let pool = self.pools.pool_of(ask.handle, &ask.responder)?;
        let ownership = {
            let tables = pool.tables.borrow();
            let user = tables.pool_handle(ask.handle, Capabilities::NONE)?.user();
            tables.pool_rights(user).require(Capabilities::GET_ACL)?;
            tables.record.ownership.clone()
        };
        pool.rdb.settled().await?;
        Ok(ownership)
    }

    /// Gives a stored pool the present default list if it still has the former one. That happens once, and closes no handle.
    pub fn migrate_list(&self, pool: &PoolState<E>) -> Result<(), Refusal> {
        if pool.rdb.get(Table::Main, records::LIST_MIGRATED)?.is_none() {
            self.commands.apply(pool, &Command::MigrateList)?;
        }
        Ok(())
    }

    /// Replaces the access list of a pool.
    pub async fn set_pool_acl(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        let SetAcl { acl, request } = ask.body()?;
        let pool = self.pools.pool_of(ask.handle, &ask.responder)?;
        self.commands.apply_once(ask, &pool, request, &Command::Acl { asking: ask.handle, acl })?;
        Box::pin(self.handles.enforce_lists(&pool, None, ask.handle)).await
    }

    /// The owner and the access list of a container.
    pub async fn container_acl(&self, ask: &Ask<E>) -> Result<Ownership, Refusal> {
        let needed =
            if ask.procedure == container::GET_ACL { Capabilities::GET_ACL } else { Capabilities::SET_ACL };
        let (pool, _) = self.pools.open_container(ask, Capabilities::NONE)?;
        let ownership = pool.tables.borrow().container_ownership(ask.handle, needed)?.0.clone();
        pool.rdb.settled().await?;
        Ok(ownership)
    }

    /// Replaces the access list of a container.
    pub async fn set_container_acl(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        let SetAcl { acl, request } = ask.body()?;
        let (pool, container) = self.pools.open_container(ask, Capabilities::NONE)?;
        self.commands.apply_once(ask, &pool, request, &Command::ContainerAcl { asking: ask.handle, acl })?;
        Box::pin(self.handles.enforce_lists(&pool, Some(container), ask.handle)).await
    }

    /// Replaces the access list of a container, unless it has changed.
    pub async fn swap_container_acl(&self, ask: &Ask<E>) -> Result<bool, Refusal> {
        self.pools.open_container(ask, Capabilities::NONE)?;
        self.swap_acl(ask, Resource::Container).await
    }

    /// Replaces a list only if it is still the one that the client has edited.
    /// Returns whether this request has replaced the list, now or in an earlier attempt.
    pub async fn swap_acl(&self, ask: &Ask<E>, resource: Resource) -> Result<bool, Refusal> {
        let (SwapAcl { before, acl, request }, asking) = (ask.body()?, ask.handle);
        let pool = self.pools.pool_of(asking, &ask.responder)?;
        // The answer tells something about the list, so the permission is checked first.
        let is_unchanged = || {
            let tables = pool.tables.borrow();
            let ownership = match resource {
                Resource::Pool => {
                    let user = tables.pool_handle(asking, Capabilities::NONE)?.user();
                    tables.pool_rights(user).require(Capabilities::SET_ACL)?;
                    &tables.record.ownership
                }
                Resource::Container => tables.container_ownership(asking, Capabilities::SET_ACL)?.0,
            };
            Ok::<_, Refusal>(ownership.acl == before)
        };
        let is_repeat = pool.calls.borrow().outcome(request).is_some();
        let swaps = is_repeat || is_unchanged()?;
        if swaps {
            let command = match resource {
                Resource::Pool => Command::Acl { asking, acl },
                Resource::Container => Command::ContainerAcl { asking, acl },
            };
            self.commands.apply_once(ask, &pool, request, &command)?;
            let container = pool.tables.borrow().container_of.get(&asking).copied();
            Box::pin(self.handles.enforce_lists(&pool, container, asking)).await?;
        }
        pool.rdb.settled().await.map(|()| swaps)
    }
}
