//! Pools of an engine: made, listed, destroyed, connected to.

use std::{cell::Cell, rc::Rc};

use crate::rpc::{engine::FEATURE_LEVEL, members::PrepareStop};

use daos_xstream::{
    Address, Clock, Env, boxed,
    rpc::{Call, Opcode},
};

use super::{Caller, DsmError, PoolHandle, new_uuid};
use crate::{
    access::{Acl, Capabilities, Identity},
    fault_domains::FaultDomains,
    rpc::{
        clocks::SetTime,
        control::{
            ContainerSetOwner, Label, ManagementQuery, Name, PoolCreate, PoolDestroy, PoolEntry, PoolEvict,
            PoolExtend, PoolList, PoolListRequest, PoolLookup, PoolSummary, SetOwner, StorageReply,
        },
        machines::{Machine, Machines},
        management,
        marks::AcceptLoss,
        members::{
            Event, Events, EventsRequest, Members, MembersExclude, MembersRebuild, MembersReplace,
            MembersRequest, MembersStop, Rebuild,
        },
        module,
        notices::{Finding, Notice},
        pool,
        properties::{PropertiesRequest, SystemProperties, SystemProperty},
        redundancy::{PoolProperties, PoolPropertiesRequest, PoolProperty, Redundancy, RedundantPoolCreate},
        sizes::{CacheList, CacheQuery, PoolResize, PoolSize, TargetCache, Tiers},
        users::{UserAdd, UserEntry, UserList, UserRevoke, Users},
        vpools::{VpoolEntry, VpoolList, VpoolQuery},
    },
};

mod clients;
mod node;
mod node_keys;
mod quotas;
mod replicas;
mod s3;

/// What a new pool shall be.
#[derive(Clone, Debug, Default)]
pub struct PoolSpec {
    /// Its label.
    pub label: Option<Label>,
    /// Bytes of all targets together.
    pub bytes: u64,
    /// Of these, bytes of a fixed memory tier, for small data and metadata; `None`: both tiers share one space.
    pub scm_bytes: Option<u64>,
    /// Whom it shall belong to; `None` for who asks.
    pub owner: Option<Identity>,
    /// Who may do what; `None` for [`Acl::of_new_pool`].
    pub acl: Option<Acl>,
    /// Ranks of the engines that it shall lie on; none: all that are there.
    pub ranks: Vec<u32>,
}

/// The services of a system, as the addresses of its engines reach them.
pub struct Service<E: Env> {
    caller: Caller<E>,
    engines: Rc<[Vec<Address>]>,
    /// The system is known to work at the feature level of this release. That level never falls.
    has_feature_level: Cell<bool>,
}

fn with_later_ones(
    (properties, engine_timeout_seconds, resync_rate): (SystemProperties, Option<u64>, Option<u64>),
) -> SystemProperties {
    SystemProperties { engine_timeout_seconds, resync_rate, ..properties }
}

impl<E: Env> Service<E> {
    /// The services at `addresses` (of an engine's first target), nearest first.
    pub fn new(caller: Caller<E>, addresses: Vec<Address>) -> Self {
        Self::of_engines(caller, vec![addresses])
    }

    /// The services of a system, of which one of `engines` leads them at a time. Each is named by its first target's addresses,
    /// nearest first.
    pub fn of_engines(caller: Caller<E>, engines: Vec<Vec<Address>>) -> Self {
        Self { caller, engines: engines.into(), has_feature_level: Cell::new(false) }
    }

    /// What makes its calls. A [packed pool handle](PoolHandle::global_to_local) is rebuilt with it.
    pub fn caller(&self) -> &Caller<E> {
        &self.caller
    }

    /// Makes a pool.
    pub async fn pool_create(&self, spec: &PoolSpec) -> Result<PoolEntry, DsmError> {
        let request = self.new_pool(spec);
        self.change_as(request.number(), module::MANAGEMENT, management::POOL_CREATE, &request).await
    }

    /// Makes a pool that has its own redundancy. It has `size`, whatever `spec.bytes` says.
    pub async fn pool_create_redundant(
        &self,
        spec: &PoolSpec,
        size: PoolSize,
        redundancy: Redundancy,
    ) -> Result<PoolEntry, DsmError> {
        let request = RedundantPoolCreate { pool: self.new_pool(spec), size, redundancy };
        let number = request.pool.number();
        self.change_as(number, module::MANAGEMENT, management::POOL_CREATE_REDUNDANT, &request).await
    }

    fn new_pool(&self, spec: &PoolSpec) -> PoolCreate {
        PoolCreate {
            uuid: new_uuid(self.caller.env()),
            label: spec.label.clone(),
            identity: self.identity(),
            owner: spec.owner,
            acl: spec.acl.clone(),
            bytes: spec.bytes,
            scm_bytes: spec.scm_bytes,
            ranks: spec.ranks.clone(),
        }
    }

    /// The properties of a pool.
    pub async fn pool_properties(&self, pool: Name) -> Result<PoolProperties, DsmError> {
        let request = PoolPropertiesRequest { pool, identity: self.identity(), change: None, force: false };
        self.call(module::MANAGEMENT, management::POOL_PROPERTIES, &request).await
    }

    /// Changes a property of a pool, and returns all. Unless forced, a lower `rd_fac` is refused with `IN_USE` while the pool has containers.
    pub async fn pool_set_property(
        &self,
        pool: Name,
        change: PoolProperty,
        force: bool,
    ) -> Result<PoolProperties, DsmError> {
        let request = PoolPropertiesRequest { pool, identity: self.identity(), change: Some(change), force };
        self.change(module::MANAGEMENT, management::POOL_PROPERTIES, &request).await
    }

    /// Has more engines take part in a pool: those of these ranks, or all that are there.
    pub async fn pool_extend(&self, pool: Name, ranks: Vec<u32>) -> Result<PoolEntry, DsmError> {
        let request = PoolExtend { pool, identity: self.identity(), ranks };
        self.change_as(0, module::MANAGEMENT, management::POOL_EXTEND, &request).await
    }

    /// Makes a pool larger on the targets that it has. Its tiers share one space from then on.
    pub async fn pool_resize(&self, pool: Name, size: PoolSize) -> Result<PoolEntry, DsmError> {
        let request = PoolResize { pool, identity: self.identity(), size };
        self.change_as(0, module::MANAGEMENT, management::POOL_RESIZE, &request).await
    }

    /// How a pool divides its space between the tiers.
    pub async fn pool_tiers(&self, pool: Name) -> Result<Tiers, DsmError> {
        let request = PoolLookup { pool, identity: self.identity() };
        self.call(module::MANAGEMENT, management::POOL_TIERS, &request).await
    }

    /// The page caches of the targets that answer.
    pub async fn cache_query(&self) -> Result<Vec<TargetCache>, DsmError> {
        let (mut caches, mut from) = (Vec::new(), None);
        loop {
            let request = CacheQuery { identity: self.identity(), from };
            let list: CacheList = self.call(module::MANAGEMENT, management::CACHE_QUERY, &request).await?;
            caches.extend(list.caches);
            if list.next <= from {
                return Ok(caches);
            }
            from = list.next;
        }
    }

    /// Has the vpools of a pool go on that have gone back, or have forked. Returns how many do.
    pub async fn pool_accept_loss(&self, pool: Name, keep: Option<u32>) -> Result<u32, DsmError> {
        let request = AcceptLoss { pool, identity: self.identity(), keep };
        self.change(module::MANAGEMENT, management::POOL_ACCEPT_LOSS, &request).await
    }

    /// Has the lost vpools of a pool go on from the older state of a copy, on the engine `keep` or the newest. Returns how many do.
    /// The pool is read-only from then on.
    pub async fn pool_revert(&self, pool: Name, keep: Option<u32>) -> Result<u32, DsmError> {
        let request = AcceptLoss { pool, identity: self.identity(), keep };
        self.change(module::MANAGEMENT, management::POOL_REVERT, &request).await
    }

    /// The vpools of a pool, by ordinal.
    pub async fn pool_vpools(&self, pool: Name) -> Result<Vec<VpoolEntry>, DsmError> {
        let mut vpools = Vec::new();
        loop {
            let request =
                VpoolQuery { pool: pool.clone(), identity: self.identity(), skip: vpools.len() as u32 };
            let list: VpoolList = self.call(module::MANAGEMENT, management::POOL_VPOOLS, &request).await?;
            let is_last = !list.more || list.vpools.is_empty();
            vpools.extend(list.vpools);
            if is_last {
                return Ok(vpools);
            }
        }
    }

    /// The fault domains of a pool.
    pub async fn pool_fault_domains(&self, pool: Name) -> Result<FaultDomains, DsmError> {
        let mut all = FaultDomains::default();
        loop {
            let known = all.shared.len();
            let request = VpoolQuery { pool: pool.clone(), identity: self.identity(), skip: known as u32 };
            let (page, more): (FaultDomains, bool) =
                self.call(module::MANAGEMENT, management::POOL_FAULT_DOMAINS, &request).await?;
            all.shared.extend(page.shared);
            all.encoded_may_fail = page.encoded_may_fail;
            if !more || all.shared.len() == known {
                return Ok(all);
            }
        }
    }

    /// Orders engines to stop. Refused with `IN_USE` if data would become unavailable, unless forced.
    pub async fn members_stop(&self, ranks: Vec<u32>, force: bool) -> Result<(), DsmError> {
        let request = MembersStop { identity: self.identity(), ranks, force };
        self.change(module::MANAGEMENT, management::MEMBERS_STOP, &request).await
    }

    /// Has mounts store what they have gathered, if stopping these engines takes data out of service.
    /// Refused with `IN_USE` while some are not done; it may be repeated.
    pub async fn prepare_stop(&self, ranks: Vec<u32>) -> Result<(), DsmError> {
        self.call(
            module::MANAGEMENT,
            management::PREPARE_STOP,
            &PrepareStop { identity: self.identity(), ranks },
        )
        .await
    }

    /// Refuses unless all engines have this client's release, or a later one. It asks only until that is so.
    pub async fn check_feature_level(&self) -> Result<(), DsmError> {
        if !self.has_feature_level.get() {
            self.call::<_, ()>(module::MANAGEMENT, management::CHECK_FEATURE_LEVEL, &FEATURE_LEVEL).await?;
            self.has_feature_level.set(true);
        }
        Ok(())
    }

    /// The properties of the system.
    pub async fn system_properties(&self) -> Result<SystemProperties, DsmError> {
        let request = PropertiesRequest { identity: self.identity(), change: None };
        self.call(module::MANAGEMENT, management::ALL_PROPERTIES, &request).await.map(with_later_ones)
    }

    /// Changes a property of the system, and returns all.
    pub async fn system_set_property(&self, change: SystemProperty) -> Result<SystemProperties, DsmError> {
        let request = PropertiesRequest { identity: self.identity(), change: Some(change) };
        self.change(module::MANAGEMENT, management::ALL_PROPERTIES, &request).await.map(with_later_ones)
    }

    /// Destroys a pool with all it holds; refused while somebody is connected, unless forced.
    pub async fn pool_destroy(&self, pool: Name, force: bool) -> Result<(), DsmError> {
        let pool = match pool {
            Name::Uuid(uuid) => uuid,
            label => {
                let request = PoolLookup { pool: label, identity: self.identity() };
                self.call(module::MANAGEMENT, management::POOL_LOOKUP, &request).await?
            }
        };
        let request = PoolDestroy { pool, identity: self.identity(), force };
        self.change_as(0, module::MANAGEMENT, management::POOL_DESTROY, &request).await
    }

    /// All pools of the engine.
    pub async fn pool_list(&self) -> Result<Vec<PoolEntry>, DsmError> {
        let mut pools: Vec<PoolEntry> = Vec::new();
        loop {
            let after = pools.last().map(|pool| pool.uuid);
            let request = PoolListRequest { identity: self.identity(), after };
            let list: PoolList = self.call(module::MANAGEMENT, management::POOL_LIST, &request).await?;
            let advanced = !list.pools.is_empty();
            pools.extend(list.pools);
            if !list.more || !advanced {
                return Ok(pools);
            }
        }
    }

    /// Space and containers of a pool. Takes no handle of it.
    pub async fn pool_summary(&self, pool: Name) -> Result<PoolSummary, DsmError> {
        let request = PoolLookup { pool, identity: self.identity() };
        self.call(module::MANAGEMENT, management::POOL_QUERY, &request).await
    }

    /// Changes the owning user or group of a container as an administrator, and returns the new owner.
    pub async fn container_set_owner(
        &self,
        pool: Name,
        container: Name,
        uid: Option<u32>,
        gid: Option<u32>,
    ) -> Result<Identity, DsmError> {
        let set = SetOwner { uid, gid, request: self.caller.new_request() };
        let request = ContainerSetOwner { pool, container, identity: self.identity(), set };
        self.change_as(set.request, module::MANAGEMENT, management::CONTAINER_SET_OWNER, &request).await
    }

    /// Space of the engine's targets.
    pub async fn storage_query(&self) -> Result<StorageReply, DsmError> {
        let request = ManagementQuery { identity: self.identity() };
        self.call(module::MANAGEMENT, management::STORAGE_QUERY, &request).await
    }

    /// The engines of the system.
    pub async fn members(&self) -> Result<Members, DsmError> {
        let mut all: Option<Members> = None;
        loop {
            let after = all.as_ref().and_then(|all| all.members.last()).map(|member| member.rank);
            let request = MembersRequest { identity: self.identity(), after };
            let some: Members = self.call(module::MANAGEMENT, management::MEMBERS, &request).await?;
            let is_last = !some.more || some.members.is_empty();
            let all = match &mut all {
                Some(all) => {
                    all.members.extend(some.members);
                    all
                }
                None => all.insert(some),
            };
            if is_last {
                return Ok(Members { more: false, ..all.clone() });
            }
        }
    }

    /// Takes engines out of service, or lets them in again. Returns when those that are out serve nobody.
    pub async fn members_exclude(&self, ranks: &[u32], is_out: bool) -> Result<(), DsmError> {
        let request = MembersExclude { identity: self.identity(), ranks: ranks.to_vec(), is_out };
        self.change(module::MANAGEMENT, management::MEMBERS_EXCLUDE, &request).await
    }

    /// Says where storages shall lie, or whether they are copied now. The work goes on after the return.
    pub async fn members_rebuild(&self, wish: Rebuild) -> Result<(), DsmError> {
        let request = MembersRebuild { identity: self.identity(), wish };
        self.change(module::MANAGEMENT, management::MEMBERS_REBUILD, &request).await
    }

    /// Gives up the storage of an engine for lost. Refused with `NOT_EMPTY` if a pool would lose data.
    /// Returns how many pools had lost something with it before.
    pub async fn members_replace(&self, rank: u32) -> Result<u32, DsmError> {
        let request = MembersReplace { identity: self.identity(), rank };
        self.change(module::MANAGEMENT, management::MEMBERS_REPLACE, &request).await
    }

    /// Gives up the storage of an engine, whatever is lost with it. Returns how many pools have lost something.
    pub async fn members_replace_forced(&self, rank: u32) -> Result<u32, DsmError> {
        let request = MembersReplace { identity: self.identity(), rank };
        self.change(module::MANAGEMENT, management::MEMBERS_REPLACE_FORCED, &request).await
    }

    /// Takes an engine out for good that is drained or given up.
    pub async fn members_remove(&self, rank: u32) -> Result<(), DsmError> {
        let request = MembersReplace { identity: self.identity(), rank };
        self.change(module::MANAGEMENT, management::MEMBERS_REMOVE, &request).await
    }

    /// Where engines run, or ran last.
    pub async fn machines(&self) -> Result<Machines, DsmError> {
        let after = |known: &[Machine]| known.last().map(|machine| u64::from(machine.rank));
        self.pages(management::MACHINES, after).await.map(Machines::from_iter)
    }

    /// The removed ranks, in order.
    pub async fn members_removed(&self) -> Result<Vec<u32>, DsmError> {
        self.pages(management::MEMBERS_REMOVED, |known: &[u32]| known.last().map(|rank| u64::from(*rank)))
            .await
    }

    /// Notes that a user is given a key, good until `expires`: seconds since 1970, or 0 for ever.
    pub async fn user_add(&self, uid: u32, expires: u64) -> Result<(), DsmError> {
        let request = UserAdd { identity: self.identity(), uid, expires };
        self.change(module::MANAGEMENT, management::USER_ADD, &request).await
    }

    /// Has no engine let a user in any more with the keys that he has. Returns when that is so.
    pub async fn user_revoke(&self, uid: u32) -> Result<(), DsmError> {
        let request = UserRevoke { identity: self.identity(), uid };
        self.change(module::MANAGEMENT, management::USER_REVOKE, &request).await
    }

    /// Users who were given keys, or whose keys were revoked.
    pub async fn users(&self) -> Result<Vec<UserEntry>, DsmError> {
        let mut users: Vec<UserEntry> = Vec::new();
        loop {
            let after = users.last().map(|user| user.uid);
            let request = UserList { identity: self.identity(), after };
            let some: Users = self.call(module::MANAGEMENT, management::USER_LIST, &request).await?;
            let is_last = !some.more || some.users.is_empty();
            users.extend(some.users);
            if is_last {
                return Ok(users);
            }
        }
    }

    /// What has happened to the engines, oldest first.
    pub async fn events(&self) -> Result<Vec<Event>, DsmError> {
        let mut events: Vec<Event> = Vec::new();
        loop {
            let after = events.last().map(|event| event.number);
            let request = EventsRequest { identity: self.identity(), after };
            let some: Events = self.call(module::MANAGEMENT, management::EVENTS, &request).await?;
            let is_last = !some.more || some.events.is_empty();
            events.extend(some.events);
            if is_last {
                return Ok(events);
            }
        }
    }

    /// The events that have a text, oldest first.
    pub async fn notices(&self) -> Result<Vec<Notice>, DsmError> {
        self.pages(management::NOTICES, |known: &[Notice]| known.last().map(|notice| notice.number)).await
    }

    /// Takes the engines' clocks for right after a jump, if this machine's agrees. Returns their time in milliseconds since 1970.
    pub async fn set_time(&self) -> Result<u64, DsmError> {
        let request =
            SetTime { identity: self.identity(), wall_ms: self.caller.env().clock().wall().0 / 1_000_000 };
        self.call(module::MANAGEMENT, management::SET_TIME, &request).await
    }

    /// What an administrator should know of the system now.
    pub async fn findings(&self) -> Result<Vec<Finding>, DsmError> {
        self.pages(management::FINDINGS, |known| Some(known.len() as u64)).await
    }

    /// All pages of a list.
    async fn pages<T: serde::de::DeserializeOwned>(
        &self,
        procedure: u8,
        after: fn(&[T]) -> Option<u64>,
    ) -> Result<Vec<T>, DsmError> {
        let mut all = Vec::new();
        loop {
            let request = EventsRequest { identity: self.identity(), after: after(&all) };
            let (some, more): (Vec<T>, bool) = self.call(module::MANAGEMENT, procedure, &request).await?;
            let is_last = !more || some.is_empty();
            all.extend(some);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// Closes handles of a pool, of whomever they are; returns how many.
    pub async fn pool_evict(&self, pool: Name, handle: Option<uuid::Uuid>) -> Result<u64, DsmError> {
        let request = PoolEvict { pool, identity: self.identity(), handle };
        self.change(module::POOL, pool::EVICT, &request).await
    }

    /// Connects to a pool.
    #[boxed]
    pub async fn pool_connect(
        &self,
        pool: Name,
        capabilities: Capabilities,
    ) -> Result<PoolHandle<E>, DsmError> {
        PoolHandle::connect(self.caller.clone(), self.engines.clone(), pool, capabilities).await
    }

    fn identity(&self) -> Identity {
        self.caller.config().identity
    }

    /// Makes a change that is applied once.
    async fn change<Request: serde::Serialize, Answer: serde::de::DeserializeOwned>(
        &self,
        module: u8,
        procedure: u8,
        request: &Request,
    ) -> Result<Answer, DsmError> {
        self.change_as(self.caller.new_request(), module, procedure, request).await
    }

    /// See [`Caller::change`].
    async fn change_as<Request: serde::Serialize, Answer: serde::de::DeserializeOwned>(
        &self,
        number: u64,
        module: u8,
        procedure: u8,
        request: &Request,
    ) -> Result<Answer, DsmError> {
        let call = Call { opcode: Opcode::new(module, procedure), ..Call::default() };
        self.caller.change(&self.engines, call, number, request).await
    }

    async fn call<Request: serde::Serialize, Answer: serde::de::DeserializeOwned>(
        &self,
        module: u8,
        procedure: u8,
        request: &Request,
    ) -> Result<Answer, DsmError> {
        let call = Call { opcode: Opcode::new(module, procedure), ..Call::default() };
        self.caller.control(&self.engines, call, request).await
    }
}
