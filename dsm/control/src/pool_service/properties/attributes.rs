//! The attributes of pools and containers.

use daos_dsm::{
    access::Capabilities,
    rpc::control::{AttributesGet, AttributesReply, AttributesSet, page},
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::Table;
use daos_xstream::Env;
use uuid::Uuid;

use super::Properties;
use crate::pool_service::{Ask, command::Command, state::PoolState};

impl<E: Env> Properties<E> {
    /// Changes attributes of a pool.
    pub async fn set_pool_attributes(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        let pool = self.pools.pool_of(ask.handle, &ask.responder)?;
        pool.tables.borrow().pool_handle(ask.handle, Capabilities::WRITE)?;
        self.attributes_set(ask, &pool, None).await
    }

    /// Reads attributes of a pool.
    pub async fn pool_attributes(&self, ask: &Ask<E>) -> Result<AttributesReply, Refusal> {
        let pool = self.pools.pool_of(ask.handle, &ask.responder)?;
        pool.tables.borrow().pool_handle(ask.handle, Capabilities::READ)?;
        self.attributes_get(ask, &pool, None).await
    }

    /// Changes attributes of a container.
    pub async fn set_container_attributes(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        let (pool, container) = self.pools.open_container(ask, Capabilities::WRITE)?;
        self.attributes_set(ask, &pool, Some(container)).await
    }

    /// Reads attributes of a container.
    pub async fn container_attributes(&self, ask: &Ask<E>) -> Result<AttributesReply, Refusal> {
        let (pool, container) = self.pools.open_container(ask, Capabilities::READ)?;
        self.attributes_get(ask, &pool, Some(container)).await
    }

    /// Changes attributes of a container, or of the pool.
    async fn attributes_set(
        &self,
        ask: &Ask<E>,
        pool: &PoolState<E>,
        container: Option<Uuid>,
    ) -> Result<(), Refusal> {
        let AttributesSet { attributes, request } = ask.body()?;
        self.commands.apply_once(ask, pool, request, &Command::Attributes { container, attributes })?;
        pool.rdb.settled().await
    }

    /// Reads attributes of a container, or of the pool.
    async fn attributes_get(
        &self,
        ask: &Ask<E>,
        pool: &PoolState<E>,
        container: Option<Uuid>,
    ) -> Result<AttributesReply, Refusal> {
        let request: AttributesGet = ask.body()?;
        let table = container.map_or(Table::PoolAttributes, Table::Attributes);
        let mut names = request.names;
        if names.is_empty() {
            let all = pool.rdb.keys(table, b"")?.into_iter();
            names = all.map(|name| String::from_utf8_lossy(&name).into_owned()).collect();
        }
        names.retain(|name| request.after.as_ref().is_none_or(|after| name > after));
        names.sort_unstable();
        names.dedup();
        let mut failed = None;
        let read = names.into_iter().map_while(|name| match pool.rdb.get(table, name.as_bytes()) {
            Ok(value) => Some(value.map(|value| (name, value))),
            Err(error) => {
                failed = Some(error);
                None
            }
        });
        let (attributes, more) = page(read.flatten(), ask.responder.body_bytes_max());
        if let Some(error) = failed {
            return Err(error);
        }
        pool.rdb.settled().await?;
        Ok(AttributesReply { attributes, more })
    }
}
