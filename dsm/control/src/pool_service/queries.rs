//! What a pool or a container tells of itself. Nothing here changes metadata.

use std::rc::Rc;

use daos_dsm::{
    access::Capabilities,
    rpc::{
        control::{ContainerQuery, ContainerQueryReply, PoolQuery, PoolQueryReply},
        handles::{ContainerInfo, Origin},
        pool,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_types::Epoch;
use daos_xstream::{Env, rpc::Status};

use super::{Ask, command::stranger_of, handles::Handles, pools::Pools, surveys::Surveyor};
use crate::records::Activity;

/// Answers queries of pools and containers.
pub struct Queries<E: Env> {
    pools: Rc<Pools<E>>,
    surveyor: Rc<Surveyor<E>>,
    handles: Rc<Handles<E>>,
}

impl<E: Env> Queries<E> {
    pub fn new(pools: &Rc<Pools<E>>, surveyor: &Rc<Surveyor<E>>, handles: &Rc<Handles<E>>) -> Rc<Self> {
        Rc::new(Self { pools: pools.clone(), surveyor: surveyor.clone(), handles: handles.clone() })
    }

    pub async fn pool(&self, ask: &Ask<E>) -> Result<PoolQueryReply, Refusal> {
        let request: PoolQuery = ask.body()?;
        let pool = self.pools.pool_of(ask.handle, &ask.responder)?;
        pool.tables.borrow().pool_handle(ask.handle, Capabilities::READ)?;
        if request.space && ask.procedure == pool::QUERY {
            return Err(Refusal::new(
                Status::BAD_PROTOCOL,
                "this client is too old for the engines; upgrade it",
            ));
        }
        let space = if request.space { self.surveyor.space(&pool).await? } else { Vec::new() };
        let reply = {
            let tables = pool.tables.borrow();
            PoolQueryReply {
                uuid: pool.uuid,
                label: tables.record.label.clone(),
                owner: tables.record.ownership.owner,
                acl: tables.record.ownership.acl.clone(),
                map: tables.map.changes_since(request.map_version),
                containers: tables.containers.len().saturating_sub(tables.destroying.len()) as u64,
                handles: tables.handles.len() as u64,
                space,
            }
        };
        pool.rdb.settled().await?;
        Ok(reply)
    }

    pub async fn container(&self, ask: &Ask<E>) -> Result<ContainerQueryReply, Refusal> {
        let request: ContainerQuery = ask.body()?;
        let (pool, container) = self.pools.open_container(ask, Capabilities::GET_PROPERTIES)?;
        let space = match request.space {
            true => Some(self.surveyor.held(&pool, container).await?),
            false => None,
        };
        let epochs = self.handles.epochs_of(&pool, container, ask.handle)?;
        let rd_fac = pool.rd_fac();
        let reply = {
            let mut tables = pool.tables.borrow_mut();
            let state = tables.container(container)?;
            ContainerQueryReply {
                uuid: container,
                label: state.record.label.clone(),
                owner: state.record.ownership.owner,
                properties: state.properties(rd_fac),
                epochs,
                handles: state.handles.len() as u64,
                snapshots: state.snapshots.len() as u64,
                schedule: state.schedule,
                space,
            }
        };
        pool.rdb.settled().await?;
        Ok(reply)
    }

    pub async fn container_info(&self, ask: &Ask<E>) -> Result<ContainerInfo, Refusal> {
        let (pool, container) = self.pools.open_container(ask, Capabilities::NONE)?;
        let info = {
            let mut tables = pool.tables.borrow_mut();
            if !tables.open_handle(ask.handle)?.1.flags.has_mode() {
                tables.container_handle(ask.handle, Capabilities::GET_PROPERTIES)?;
            }
            let Activity { opened, modified, .. } =
                tables.activities.get(&container).copied().unwrap_or_default();
            let state = tables.container(container)?;
            ContainerInfo {
                handles: state.handles.len() as u64,
                snapshots: state.snapshots.len() as u64,
                last_snapshot: state.snapshots.keys().next_back().copied().unwrap_or(Epoch::ZERO),
                opened: Epoch(opened),
                modified: Epoch(modified),
            }
        };
        pool.rdb.settled().await.map(|()| info)
    }

    /// Answers [`ORIGIN`](daos_dsm::rpc::container::ORIGIN).
    pub async fn container_origin(&self, ask: &Ask<E>) -> Result<Origin, Refusal> {
        let (pool, container) = self.pools.open_container(ask, Capabilities::GET_PROPERTIES)?;
        let owner = pool.tables.borrow_mut().container(container)?.record.ownership.owner.uid;
        let stranger = stranger_of(&pool, container)?;
        pool.rdb.settled().await.map(|()| Origin { owner, stranger })
    }
}
