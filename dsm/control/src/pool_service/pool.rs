//! One pool: connections, queries, lists.

use std::{rc::Rc, time::Duration};

use daos_dsm::{
    access::{Capabilities, Resource, User},
    rpc::{
        control::{
            ContainerEntry, ContainerList, ContainerListRequest, Name, PoolConnect, PoolConnected, PoolEvict,
            PoolQuery, PoolQueryReply, SetAcl, TargetSpace, page,
        },
        pool,
    },
};
use daos_xstream::{Bug, Env, rpc::Status};
use uuid::Uuid;

use super::{Ask, PoolService, answer, command::Command, permissions::access_denied, state::PoolState};
use crate::{rdb::records::PoolHandleRecord, refusal::Refusal};

impl<E: Env> PoolService<E> {
    pub async fn pool(self: &Rc<Self>, ask: &Ask<E>) -> Result<Vec<u8>, Refusal> {
        match ask.procedure {
            pool::CONNECT => answer(&self.connect(ask).await?),
            pool::DISCONNECT => match self.pool_of(ask.handle, &ask.responder) {
                Ok(pool) if pool.tables.borrow().container_of.contains_key(&ask.handle) => {
                    Err(Refusal::new(Status::INVALID, "this is a container handle; close it instead"))
                }
                Ok(pool) => answer(&self.disconnect(&pool, ask.handle).await?),
                // It was closed, and the reply was lost.
                Err(refusal) if refusal.status == Status::BAD_HANDLE => {
                    answer(&self.closed_before(ask.handle).await?)
                }
                Err(refusal) => Err(refusal),
            },
            pool::QUERY | pool::QUERY_SPACE => answer(&self.query(ask).await?),
            pool::SPACE => answer(&Box::pin(self.space_summary(ask)).await?),
            pool::LIST_CONTAINERS => answer(&self.list_containers(ask).await?),
            pool::EVICT => answer(&self.evict(ask).await?),
            pool::SET_ACL => {
                let SetAcl { acl, request } = ask.body()?;
                let pool = self.pool_of(ask.handle, &ask.responder)?;
                self.apply_once(ask, &pool, request, &Command::Acl { asking: ask.handle, acl })?;
                answer(&pool.rdb.settled().await?)
            }
            pool::SWAP_ACL => answer(&self.swap_acl(ask, Resource::Pool).await?),
            pool::QUOTAS => answer(&Box::pin(self.own_quotas(ask)).await?),
            pool::GET_ACL => {
                let pool = self.pool_of(ask.handle, &ask.responder)?;
                let ownership = {
                    let tables = pool.tables.borrow();
                    let user = tables.pool_handle(ask.handle, Capabilities::NONE)?.user();
                    tables.pool_rights(user).require(Capabilities::GET_ACL)?;
                    tables.record.ownership.clone()
                };
                pool.rdb.settled().await?;
                answer(&ownership)
            }
            pool::ATTRIBUTES_SET => {
                let pool = self.pool_of(ask.handle, &ask.responder)?;
                pool.tables.borrow().pool_handle(ask.handle, Capabilities::WRITE)?;
                answer(&self.attributes_set(ask, &pool, None).await?)
            }
            pool::ATTRIBUTES_GET => {
                let pool = self.pool_of(ask.handle, &ask.responder)?;
                pool.tables.borrow().pool_handle(ask.handle, Capabilities::READ)?;
                answer(&self.attributes_get(ask, &pool, None).await?)
            }
            _ => Err(Status::NO_SUCH_PROCEDURE.into()),
        }
    }

    async fn connect(&self, ask: &Ask<E>) -> Result<PoolConnected, Refusal> {
        let request: PoolConnect = ask.body()?;
        let identity = self.identity(&ask.responder, request.identity)?;
        if ask.handle.is_nil() {
            return Err(Refusal::new(Status::INVALID, "a handle needs a UUID"));
        }
        let pool = self.pool_named(&request.pool)?;
        self.unless_busy(pool.uuid)?;
        self.unless_taken(ask.handle, pool.uuid, None)?;
        let groups = ask.responder.groups();
        let user = User::new(identity, &groups);
        let rights = pool.tables.borrow().pool_rights(user);
        let record =
            PoolHandleRecord::new(user, rights.connect(request.capabilities).map_err(access_denied)?);
        Self::unless_gone(&ask.responder)?;
        self.apply(&pool, &Command::Connect { handle: ask.handle, record })?;
        self.used(&pool, ask.handle, &ask.responder);
        // Not afterwards: a newer one may get lost with this leader, and the next one gives its version to another map (seed 3255).
        let read_map = || pool.tables.borrow().map.changes_since(0);
        let map = read_map();
        pool.rdb.settled().await?;
        let map = if self.env.planted(Bug::ProposedMap) { read_map() } else { map };
        Ok(PoolConnected { uuid: pool.uuid, map, granted: rights.granted() })
    }

    /// Whether a request connects for reading and writing, and its caller may read. Clients try that before they ask for reading alone.
    pub fn is_first_try_of_reader(&self, ask: &Ask<E>) -> Result<bool, Refusal> {
        let request: PoolConnect = ask.body()?;
        let (identity, groups) = (self.identity(&ask.responder, request.identity)?, ask.responder.groups());
        let rights =
            self.pool_named(&request.pool)?.tables.borrow().pool_rights(User::new(identity, &groups));
        Ok(request.capabilities == Capabilities::READ.with(Capabilities::WRITE)
            && rights.connect(Capabilities::READ).is_ok())
    }

    /// Closes a pool handle: first the container handles that were opened with it. Meanwhile no others are opened with it
    /// (simulator, seed 123: one was, and stayed open as long as its user's connection).
    pub(super) async fn disconnect(&self, pool: &Rc<PoolState<E>>, handle: Uuid) -> Result<(), Refusal> {
        let first = pool.tables.borrow_mut().leaving.insert(handle);
        let result = self.disconnect_everywhere(pool, handle).await;
        if first {
            pool.tables.borrow_mut().leaving.remove(&handle);
        }
        result
    }

    async fn disconnect_everywhere(&self, pool: &Rc<PoolState<E>>, handle: Uuid) -> Result<(), Refusal> {
        let opened_with_it: Vec<_> = pool.tables.borrow().opened_with(handle).collect();
        let mut outcome = Ok(());
        for container_handle in opened_with_it {
            // One that cannot be closed keeps the others no longer open.
            outcome = self.close(pool, container_handle).await.and(outcome);
        }
        outcome?;
        let removal = self.apply(pool, &Command::Disconnect { handle })?;
        pool.rdb.settled().await?;
        if let Some(removal) = removal {
            pool.tables.borrow_mut().removal_settled(removal);
        }
        Ok(())
    }

    /// The pool of this name.
    pub fn pool_named(&self, name: &Name) -> Result<Rc<PoolState<E>>, Refusal> {
        let pools = self.pools.borrow();
        let found = match name {
            Name::Uuid(uuid) => pools.get(uuid),
            Name::Label(label) => {
                pools.values().find(|pool| pool.tables.borrow().record.label.as_ref() == Some(label))
            }
        };
        let missing = || {
            let message = format!("there is no pool {name}; dmg pool list shows what there is");
            Refusal::new(Status::NOT_FOUND, message)
        };
        found.cloned().ok_or_else(|| match name {
            Name::Uuid(uuid) => self.broken.borrow().get(uuid).cloned().unwrap_or_else(missing),
            // The label of a pool that could not be opened is not known.
            Name::Label(_) => self.unless_broken(missing()),
        })
    }

    /// Space of a pool on every target.
    pub async fn space(&self, pool: &PoolState<E>) -> Result<Vec<TargetSpace>, Refusal> {
        let survey = Box::pin(self.survey(pool, Duration::ZERO)).await?;
        let spaces = survey.vpools.iter().map(|(target, space)| TargetSpace {
            rank: target.rank,
            index: target.index,
            scm_bytes: space.scm.0,
            scm_bytes_free: space.scm.1,
            block_bytes: space.block.0,
            block_bytes_free: space.block.1,
            history_bytes: space.history,
        });
        Ok(spaces.collect())
    }

    async fn query(&self, ask: &Ask<E>) -> Result<PoolQueryReply, Refusal> {
        let request: PoolQuery = ask.body()?;
        let pool = self.pool_of(ask.handle, &ask.responder)?;
        pool.tables.borrow().pool_handle(ask.handle, Capabilities::READ)?;
        let mut space = if request.space { self.space(&pool).await? } else { Vec::new() };
        if request.space && ask.procedure == pool::QUERY {
            Box::pin(self.limit_free_space(&pool, ask.handle, &mut space)).await?;
        }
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

    async fn list_containers(&self, ask: &Ask<E>) -> Result<ContainerList, Refusal> {
        use std::ops::Bound::{Excluded, Unbounded};
        let request: ContainerListRequest = ask.body()?;
        let pool = self.pool_of(ask.handle, &ask.responder)?;
        let (containers, more) = {
            let tables = pool.tables.borrow();
            tables.pool_handle(ask.handle, Capabilities::READ)?;
            let after = request.after.map_or(Unbounded, Excluded);
            let rest = tables.containers.range((after, Unbounded));
            let rest = rest.filter(|(uuid, _)| !tables.destroying.contains_key(*uuid));
            let rest =
                rest.map(|(uuid, state)| ContainerEntry { uuid: *uuid, label: state.record.label.clone() });
            page(rest, ask.responder.body_bytes_max())
        };
        pool.rdb.settled().await?;
        Ok(ContainerList { containers, more })
    }

    async fn evict(&self, ask: &Ask<E>) -> Result<u64, Refusal> {
        let request: PoolEvict = ask.body()?;
        let identity = self.identity(&ask.responder, request.identity)?;
        let pool = self.pool_named(&request.pool)?;
        let groups = ask.responder.groups();
        let (rights, mut handles): (_, Vec<_>) = {
            let tables = pool.tables.borrow();
            (tables.pool_rights(User::new(identity, &groups)), tables.handles.keys().copied().collect())
        };
        rights.require(Capabilities::SET_PROPERTIES)?;
        if let Some(count) = self.eviction_outcome(&pool, ask.request())? {
            ask.is_known.set(true);
            // Clients that have connected since then stay.
            pool.rdb.settled().await?;
            self.leads_still().await?;
            return Ok(count);
        }
        if let Some(only) = request.handle {
            handles.retain(|handle| *handle == only);
        }
        for handle in &handles {
            self.disconnect(&pool, *handle).await?;
        }
        self.log_eviction(&pool, ask.request(), handles.len() as u64)?;
        // Those that are gone already may have been closed just now, by a request that was repeated.
        pool.rdb.settled().await?;
        Ok(handles.len() as u64)
    }
}
