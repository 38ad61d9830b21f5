//! A connection to a pool.

use std::{
    any::Any,
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos_xstream::{
    Address, Env, boxed,
    rpc::{Call, Opcode},
    sync::Semaphore,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

use super::{Caller, ContainerHandle, DsmError, OpenOptions, container::Opening, new_uuid};
use crate::{
    access::{Acl, Capabilities, Ownership},
    pool_map::{PoolMap, PoolMapError},
    rpc::{
        Malformed, container,
        control::{
            self, AttributesGet, AttributesSet, ContainerCreate, ContainerDestroy, ContainerEntry,
            ContainerList, ContainerListRequest, ContainerLookup, ContainerProperties, Label, Name,
            PoolConnect, PoolConnected, PoolQuery, PoolQueryReply, SetAcl, SwapAcl,
        },
        handles::OpenMode,
        module, pool,
        quotas::{QuotaPage, QuotaUse},
        space::{EXACT_VPOOLS_MAX, PoolSpace, SpaceRequest},
    },
};

mod reconnecting;

/// An open handle of a pool. Clones are the same handle.
///
/// Dropping it does not close it: [`disconnect`](Self::disconnect) does, and so does the end of the process.
pub struct PoolHandle<E: Env>(Rc<Inner<E>>);

struct Inner<E: Env> {
    caller: Caller<E>,
    service: Rc<[Vec<Address>]>,
    handle: Cell<Uuid>,
    /// What it connects with again. `None` once it is disconnected, and for the handle of another process.
    capabilities: Cell<Option<Capabilities>>,
    reconnecting: Rc<Semaphore>,
    pool: Uuid,
    map: RefCell<Rc<PoolMap>>,
    /// See [`PoolHandle::derived_from_map`].
    derived: RefCell<Option<Rc<dyn Any>>>,
}

impl<E: Env> Clone for PoolHandle<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// What another process needs to use the handle.
#[derive(Deserialize)]
struct Global {
    service: Vec<Vec<Address>>,
    handle: Uuid,
    map: PoolMap,
}

impl<E: Env> PoolHandle<E> {
    pub(super) async fn connect(
        caller: Caller<E>,
        service: Rc<[Vec<Address>]>,
        pool: Name,
        capabilities: Capabilities,
    ) -> Result<Self, DsmError> {
        let (handle, connected) = connect(&caller, &service, pool, capabilities).await?;
        let map = PoolMap::from_changes(&connected.map).map_err(bad_map)?;
        Ok(Self(Rc::new(Inner {
            caller,
            service,
            handle: Cell::new(handle),
            capabilities: Cell::new(Some(capabilities)),
            reconnecting: Semaphore::new(1),
            pool: connected.uuid,
            map: RefCell::new(Rc::new(map)),
            derived: RefCell::default(),
        })))
    }

    /// Packs the handle, so that another process of the group can use it.
    pub fn local_to_global(&self) -> Vec<u8> {
        [&control::encode(&(&*self.0.service, self.handle()))[..], &self.map().encoded()].concat()
    }

    /// Rebuilds a handle that another process has packed.
    pub fn global_to_local(caller: Caller<E>, bytes: &[u8]) -> Result<Self, DsmError> {
        let Global { service, handle, map } = control::decode(bytes)?;
        let (service, pool) = (service.into(), map.pool());
        let (map, derived) = (RefCell::new(Rc::new(map)), RefCell::default());
        let (handle, capabilities, reconnecting) = (Cell::new(handle), Cell::new(None), Semaphore::new(1));
        Ok(Self(Rc::new(Inner { caller, service, handle, capabilities, reconnecting, pool, map, derived })))
    }

    /// Closes the handle, and the container handles opened with it.
    pub async fn disconnect(self) -> Result<(), DsmError> {
        self.0.capabilities.take();
        let _no_reconnection = self.0.reconnecting.acquire().await;
        self.call(module::POOL, pool::DISCONNECT, &()).await
    }

    /// Has administrators see this process as the client of a handle that it has taken over.
    pub async fn describe(&self) -> Result<(), DsmError> {
        match &self.caller().config().description {
            Some(own) => self.call(module::POOL, pool::DESCRIBE, own).await,
            None => Ok(()),
        }
    }

    /// The handle's UUID. It gets another one when it connects again.
    pub fn handle(&self) -> Uuid {
        self.0.handle.get()
    }

    /// The pool.
    pub fn pool(&self) -> Uuid {
        self.0.pool
    }

    /// The newest pool map that this client knows.
    pub fn map(&self) -> Rc<PoolMap> {
        self.0.map.borrow().clone()
    }

    /// What `build` makes of the newest map. It is built once for each version, as long as all callers ask for one type.
    pub fn derived_from_map<T: 'static>(&self, build: impl FnOnce(&PoolMap) -> T) -> Rc<T> {
        let known = self.0.derived.borrow().clone().and_then(|known| known.downcast().ok());
        known.unwrap_or_else(|| {
            let built = Rc::new(build(&self.map()));
            self.0.derived.replace(Some(built.clone()));
            built
        })
    }

    /// Fetches what is new in the pool map. Returns the map.
    #[boxed]
    pub async fn refresh_map(&self) -> Result<Rc<PoolMap>, DsmError> {
        self.query(false).await?;
        Ok(self.map())
    }

    /// The pool's state, and the space of its targets if asked for.
    #[boxed]
    pub async fn query(&self, space: bool) -> Result<PoolQueryReply, DsmError> {
        let request = PoolQuery { map_version: self.map().version(), space };
        let procedure = if space { pool::QUERY_SPACE } else { pool::QUERY };
        let reply: PoolQueryReply = self.call(module::POOL, procedure, &request).await?;
        // Another answer may have come meanwhile. The map of another pool fails to apply.
        if reply.map.version > self.map().version() || reply.map.pool != self.map().pool() {
            let mut map = (*self.map()).clone();
            map.apply(&reply.map).map_err(bad_map)?;
            self.0.map.replace(Rc::new(map));
            self.0.derived.take();
        }
        Ok(reply)
    }

    /// A summary of the pool's space that is at most `age_max` old. `None`: the pool has so few vpools that
    /// [`query`](Self::query) is as cheap.
    #[boxed]
    pub async fn space(&self, age_max: Duration) -> Result<Option<PoolSpace>, DsmError> {
        if self.map().targets().len() <= EXACT_VPOOLS_MAX {
            return Ok(None);
        }
        let request = SpaceRequest { age_ms_max: u32::try_from(age_max.as_millis()).unwrap_or(u32::MAX) };
        self.call(module::POOL, pool::SPACE, &request).await.map(Some)
    }

    /// Use and hard quotas of the handle's user, then of the user's groups and containers that have one.
    pub async fn quotas(&self) -> Result<Vec<QuotaUse>, DsmError> {
        let mut all: Vec<QuotaUse> = Vec::new();
        loop {
            let after = all.last().map(|last| last.subject);
            let (some, more): QuotaPage = self.call(module::POOL, pool::QUOTAS, &after).await?;
            let is_last = !more || some.is_empty();
            all.extend(some);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// Owner and access control list.
    pub async fn get_acl(&self) -> Result<Ownership, DsmError> {
        self.call(module::POOL, pool::GET_ACL, &()).await
    }

    /// Replaces the access control list.
    pub async fn set_acl(&self, acl: Acl) -> Result<(), DsmError> {
        let request = self.new_request();
        self.change(self.handle(), (module::POOL, pool::SET_ACL), request, &SetAcl { acl, request }).await
    }

    /// The same if the list is still `before`. False: nothing was changed.
    pub async fn swap_acl(&self, before: Acl, acl: Acl) -> Result<bool, DsmError> {
        let swap = SwapAcl { before, acl, request: self.new_request() };
        self.change(self.handle(), (module::POOL, pool::SWAP_ACL), swap.request, &swap).await
    }

    /// Sets attributes of the pool, or removes those whose value is `None`.
    pub async fn attributes_set(&self, attributes: Vec<(String, Option<Vec<u8>>)>) -> Result<(), DsmError> {
        let request = self.new_request();
        let set = AttributesSet { attributes, request };
        self.change(self.handle(), (module::POOL, pool::ATTRIBUTES_SET), request, &set).await
    }

    /// The pool's attributes of these names that are there, by name; of all names if none is given.
    pub async fn attributes_get(&self, names: Vec<String>) -> Result<Vec<(String, Vec<u8>)>, DsmError> {
        let ask =
            async |request: AttributesGet| self.call(module::POOL, pool::ATTRIBUTES_GET, &request).await;
        super::container::attributes(names, ask).await
    }

    /// All containers of the pool.
    pub async fn list_containers(&self) -> Result<Vec<ContainerEntry>, DsmError> {
        let mut containers: Vec<ContainerEntry> = Vec::new();
        loop {
            let request = ContainerListRequest { after: containers.last().map(|entry| entry.uuid) };
            let list: ContainerList = self.call(module::POOL, pool::LIST_CONTAINERS, &request).await?;
            let advanced = !list.containers.is_empty();
            containers.extend(list.containers);
            if !list.more || !advanced {
                return Ok(containers);
            }
        }
    }

    /// Makes a container. Returns its UUID.
    #[boxed]
    pub async fn container_create(
        &self,
        label: Option<Label>,
        properties: ContainerProperties,
        acl: Option<Acl>,
    ) -> Result<Uuid, DsmError> {
        let uuid = new_uuid(self.0.caller.env());
        let request = ContainerCreate { uuid, label, properties, acl, request: self.new_request() };
        let procedure = (module::CONTAINER, container::CREATE_LEVELLED);
        // A repetition has the same UUID and number, so it makes no second container.
        let create = async || self.change(self.handle(), procedure, request.request, &request).await;
        self.reconnecting(create).await.map(|()| uuid)
    }

    /// Destroys a container with all it holds; refused while somebody has it open, unless forced.
    pub async fn container_destroy(&self, container: Name, force: bool) -> Result<(), DsmError> {
        let container = self.reconnecting(async || self.container_lookup(container.clone()).await).await?;
        let (procedure, request) =
            ((module::CONTAINER, container::DESTROY), ContainerDestroy { container, force });
        self.reconnecting(async || self.change(self.handle(), procedure, 0, &request).await).await
    }

    /// The UUID of the container that has a label now. A UUID is its own answer.
    pub async fn container_lookup(&self, container: Name) -> Result<Uuid, DsmError> {
        match container {
            Name::Uuid(uuid) => Ok(uuid),
            label => {
                self.call(module::CONTAINER, container::LOOKUP, &ContainerLookup { container: label }).await
            }
        }
    }

    /// Opens a container.
    #[boxed]
    pub async fn container_open(
        &self,
        container: Name,
        options: OpenOptions,
    ) -> Result<ContainerHandle<E>, DsmError> {
        ContainerHandle::open(self.clone(), container, options, Opening::Plain).await
    }

    /// Opens a container by the rules of DAOS: `mode` may exclude or evict other handles.
    pub async fn container_open_with(
        &self,
        container: Name,
        options: OpenOptions,
        mode: OpenMode,
    ) -> Result<ContainerHandle<E>, DsmError> {
        ContainerHandle::open(self.clone(), container, options, Opening::WithMode(mode)).await
    }

    /// Opens a container to roll it back, or to receive into it. It has one such handle at a time, and gets no new writer meanwhile.
    /// Refused while others have it open for writing, unless forced.
    #[boxed]
    pub async fn container_claim(
        &self,
        container: Name,
        force: bool,
    ) -> Result<ContainerHandle<E>, DsmError> {
        ContainerHandle::open(self.clone(), container, OpenOptions::WRITE, Opening::Claimed { force }).await
    }

    /// Makes a read-only copy that shows nothing yet. It has the redundancy of its pool.
    pub async fn copy_create(&self, label: Label, properties: ContainerProperties) -> Result<Uuid, DsmError> {
        let uuid = new_uuid(self.0.caller.env());
        let properties = ContainerProperties { rd_fac: 0, ..properties };
        let request =
            ContainerCreate { uuid, label: Some(label), properties, acl: None, request: self.new_request() };
        let procedure = (module::CONTAINER, container::CREATE_COPY);
        let create = async || self.change(self.handle(), procedure, request.request, &request).await;
        self.reconnecting(create).await.map(|()| uuid)
    }

    /// Ranks of the engines on this node; `None` if all are.
    pub fn near_ranks(&self) -> Option<&[u32]> {
        self.caller().config().near.as_deref()
    }

    /// A number for a request that may be repeated.
    pub(super) fn new_request(&self) -> u64 {
        self.0.caller.new_request()
    }

    pub(super) fn caller(&self) -> &Caller<E> {
        &self.0.caller
    }

    pub(super) async fn call<Request: Serialize, Answer: DeserializeOwned>(
        &self,
        module: u8,
        procedure: u8,
        request: &Request,
    ) -> Result<Answer, DsmError> {
        self.call_with(self.handle(), module, procedure, request).await
    }

    /// See [`Caller::change`].
    pub(super) async fn change<Request: Serialize, Answer: DeserializeOwned>(
        &self,
        handle: Uuid,
        (module, procedure): (u8, u8),
        number: u64,
        request: &Request,
    ) -> Result<Answer, DsmError> {
        let map_version = self.map().version();
        let call = Call { opcode: Opcode::new(module, procedure), handle, map_version, ..Call::default() };
        self.0.caller.change(&self.0.service, call, number, request).await
    }

    pub(super) async fn call_with<Request: Serialize, Answer: DeserializeOwned>(
        &self,
        handle: Uuid,
        module: u8,
        procedure: u8,
        request: &Request,
    ) -> Result<Answer, DsmError> {
        let map_version = self.map().version();
        let call = Call { opcode: Opcode::new(module, procedure), handle, map_version, ..Call::default() };
        self.0.caller.control(&self.0.service, call, request).await
    }
}

/// Opens a pool handle under a new UUID.
async fn connect<E: Env>(
    caller: &Caller<E>,
    service: &[Vec<Address>],
    pool: Name,
    capabilities: Capabilities,
) -> Result<(Uuid, PoolConnected), DsmError> {
    let handle = new_uuid(caller.env());
    let request = PoolConnect { pool, identity: caller.config().identity, capabilities };
    let call = |procedure| Call { opcode: Opcode::new(module::POOL, procedure), handle, ..Call::default() };
    let connected = match &caller.config().description {
        Some(own) => caller.control(service, call(pool::CONNECT_DESCRIBED), &(request, own)).await,
        None => caller.control(service, call(pool::CONNECT), &request).await,
    };
    Ok((handle, connected?))
}

fn bad_map(_: PoolMapError) -> DsmError {
    DsmError::BadReply(Malformed("its pool map is none"))
}
