//! Pool handles: connected, disconnected, and evicted on request.

use std::rc::Rc;

use daos_dsm::{
    access::{Capabilities, User},
    rpc::{
        clients::ClientDescription,
        control::{PoolConnect, PoolEvict, encode},
        pool::CONNECT_DESCRIBED,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Bug, Env, rpc::Status};
use uuid::Uuid;

use super::Handles;
use crate::{
    pool_service::{
        Ask,
        command::Command,
        state::{PoolState, access_denied},
    },
    records::PoolHandleRecord,
};

/// The body of a request that connects, and what its client says of itself.
pub fn connect_request<E: Env>(ask: &Ask<E>) -> Result<(PoolConnect, Option<ClientDescription>), Refusal> {
    match ask.procedure {
        CONNECT_DESCRIBED => ask.body().map(|(request, client)| (request, Some(client))),
        _ => Ok((ask.body()?, None)),
    }
}

impl<E: Env> Handles<E> {
    /// Returns the bytes of a [`PoolConnected`](daos_dsm::rpc::control::PoolConnected), around those that the map has ready.
    pub async fn connect(&self, ask: &Ask<E>) -> Result<Vec<u8>, Refusal> {
        let (request, client) = connect_request(ask)?;
        let identity = self.leadership.identity(&ask.responder, request.identity)?;
        if ask.handle.is_nil() {
            return Err(Refusal::new(Status::INVALID, "a handle needs a UUID"));
        }
        let pool = self.pools.named(&request.pool)?;
        self.pools.unless_busy(pool.uuid)?;
        self.unless_taken(ask.handle, pool.uuid, None)?;
        let groups = ask.responder.groups();
        let user = User::new(identity, &groups);
        let rights = pool.tables.borrow().pool_rights(user);
        let mut record =
            PoolHandleRecord::new(user, rights.connect(request.capabilities).map_err(access_denied)?);
        record.client = client;
        self.blocks.check(&record.client_name(ask.handle))?;
        Self::unless_gone(&ask.responder)?;
        self.commands.apply(&pool, &Command::Connect { handle: ask.handle, record })?;
        self.pools.used(&pool, ask.handle, &ask.responder);
        // Not afterwards: a newer one may get lost with this leader, and the next one gives its version to another map (seed 3255).
        let read_map = || pool.tables.borrow().map.encoded();
        let map = read_map();
        pool.rdb.settled().await?;
        let map = if self.env.planted(Bug::ProposedMap) { read_map() } else { map };
        Ok([&encode(&pool.uuid)[..], &map, &encode(&rights.granted())].concat())
    }

    /// Answers [`DESCRIBE`](daos_dsm::rpc::pool::DESCRIBE). It leads neither out of a block nor into one.
    pub async fn describe(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        let (client, handle): (ClientDescription, _) = (ask.body()?, ask.handle);
        let pool = self.pools.pool_of(handle, &ask.responder)?;
        let mut record = pool.tables.borrow().pool_handle(handle, Capabilities::NONE)?.clone();
        self.blocks.check(&record.client_name(handle))?;
        if record.client.replace(client.clone()).as_ref() != Some(&client) {
            self.blocks.check(&record.client_name(handle))?;
            self.commands.apply(&pool, &Command::Describe { handle, client })?;
        }
        pool.rdb.settled().await
    }

    /// Whether a request connects for reading and writing, and its caller may read. Clients try that before they ask for reading alone.
    pub fn is_first_try_of_reader(&self, ask: &Ask<E>) -> Result<bool, Refusal> {
        let (request, _) = connect_request(ask)?;
        let (identity, groups) =
            (self.leadership.identity(&ask.responder, request.identity)?, ask.responder.groups());
        let rights =
            self.pools.named(&request.pool)?.tables.borrow().pool_rights(User::new(identity, &groups));
        Ok(request.capabilities == Capabilities::READ.with(Capabilities::WRITE)
            && rights.connect(Capabilities::READ).is_ok())
    }

    /// Closes the pool handle of a request.
    pub async fn disconnect_own(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        match self.pools.pool_of(ask.handle, &ask.responder) {
            Ok(pool) if pool.tables.borrow().container_of.contains_key(&ask.handle) => {
                Err(Refusal::new(Status::INVALID, "this is a container handle; close it instead"))
            }
            Ok(pool) => self.disconnect(&pool, ask.handle).await,
            // It was closed, and the reply was lost.
            Err(refusal) if refusal.status == Status::BAD_HANDLE => self.closed_before(ask.handle).await,
            Err(refusal) => Err(refusal),
        }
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
        let removal = self.commands.apply(pool, &Command::Disconnect { handle })?;
        pool.rdb.settled().await?;
        if let Some(removal) = removal {
            pool.tables.borrow_mut().removal_settled(removal);
        }
        Ok(())
    }

    pub async fn evict(&self, ask: &Ask<E>) -> Result<u64, Refusal> {
        let request: PoolEvict = ask.body()?;
        let identity = self.leadership.identity(&ask.responder, request.identity)?;
        let pool = self.pools.named(&request.pool)?;
        let groups = ask.responder.groups();
        let (rights, mut handles): (_, Vec<_>) = {
            let tables = pool.tables.borrow();
            (tables.pool_rights(User::new(identity, &groups)), tables.handles.keys().copied().collect())
        };
        rights.require(Capabilities::SET_PROPERTIES)?;
        if let Some(count) = self.admission.eviction_outcome(&pool, ask.request())? {
            ask.is_known.set(true);
            // Clients that have connected since then stay.
            pool.rdb.settled().await?;
            self.leadership.leads_still().await?;
            return Ok(count);
        }
        self.count_eviction(&pool, Uuid::nil())?;
        if let Some(only) = request.handle {
            handles.retain(|handle| *handle == only);
        }
        for handle in &handles {
            self.disconnect(&pool, *handle).await?;
        }
        self.admission.log_eviction(&pool, ask.request(), handles.len() as u64)?;
        // Those that are gone already may have been closed just now, by a request that was repeated.
        pool.rdb.settled().await?;
        Ok(handles.len() as u64)
    }
}
