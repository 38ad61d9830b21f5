//! Connecting: a client of a system, and the calls that need no pool handle.

use std::{future::Future, path::Path, rc::Rc, time::Duration};

use daos_dsm::{
    access::{Capabilities, Identity},
    client::{Caller, ClientConfig, ContainerHandle, DsmError, PoolHandle, PoolSpec, Service, new_uuid},
    rpc::{
        control::{Name, PoolEntry, PoolSummary, StorageReply},
        members::{Event as SystemEvent, Members, Rebuild},
        notices::{Finding, Notice},
        properties::{SystemProperties, SystemProperty},
        redundancy::{PoolProperties, PoolProperty, Redundancy},
        sizes::{PoolSize, TargetCache, Tiers},
        users::UserEntry,
        vpools::VpoolEntry,
    },
};
use daos_xstream::{
    Address, Clock, Env, Pair, boxed,
    rpc::{Call, Endpoint, EndpointConfig, Opcode, Status},
};
use daos_xstream_local::LocalFabric;
use uuid::Uuid;

use crate::{
    ClientEnv, Container, DaosError, Pool, System,
    env::{ClientClock, ClientRng},
    key::Network,
};

/// Whether it is reached over shared memory.
pub(crate) fn is_local(address: &Address) -> bool {
    address.fabric() == "local"
}

/// Which fabric a client uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FabricChoice {
    /// Shared memory if the engine offers it, else the network.
    #[default]
    Nearest,
    /// Shared memory only.
    Local,
    /// The network only.
    Network,
}

/// A client of a system. A cheap handle; it stays on the thread that made it.
///
/// Generic over the world: programs use [`ClientEnv`], the simulator its own.
pub struct Client<E: Env = ClientEnv> {
    caller: Caller<E>,
    pub(crate) service: Rc<Service<E>>,
    /// Addresses of the first target of each.
    engines: Rc<[Vec<Address>]>,
    ranks: Rc<[u32]>,
    /// What it was connected with, in the real world.
    system: Option<Rc<(System, FabricChoice)>>,
}

impl<E: Env> Clone for Client<E> {
    fn clone(&self) -> Self {
        Self {
            caller: self.caller.clone(),
            service: self.service.clone(),
            engines: self.engines.clone(),
            ranks: self.ranks.clone(),
            system: self.system.clone(),
        }
    }
}

impl Client<ClientEnv> {
    /// Connects to the system of a development engine's folder, or of a client file (a copy of the `daos.json` that an
    /// engine writes).
    pub fn connect(path: impl AsRef<Path>) -> Result<Self, DaosError> {
        Self::connect_to(&System::read(path.as_ref())?, FabricChoice::Nearest)
    }

    /// Connects to a system. The variable `DAOS_TIMEOUT` sets the time limit of its calls, in seconds.
    pub fn connect_to(system: &System, choice: FabricChoice) -> Result<Self, DaosError> {
        Self::connect_with(system, choice, crate::client_config(None)?)
    }

    /// Connects to a system, with the caller's patience.
    pub fn connect_with(
        system: &System,
        choice: FabricChoice,
        config: ClientConfig,
    ) -> Result<Self, DaosError> {
        let engines = system.engines();
        let has_local = |addresses: &Vec<Address>| addresses.iter().any(is_local);
        let local = choice != FabricChoice::Network && engines.iter().any(has_local);
        // Opening the network takes milliseconds: only who needs it pays for it.
        let remote = match choice {
            // The only replica of the metadata lists no other engine, though its system may have some.
            FabricChoice::Nearest => !engines.iter().all(has_local) || system.may_have_more_engines(),
            FabricChoice::Local => false,
            FabricChoice::Network => true,
        };
        let clock = ClientClock::default();
        let rng = ClientRng::from_system()
            .map_err(|error| daos_xstream::FabricError::Failed(format!("no randomness: {error}")))?;
        let network = match engines.iter().flatten().any(|address| remote && !is_local(address)) {
            true => Some(Network::open(system, (&clock, &rng), config.call_timeout)?),
            false if local => None,
            false => {
                let what = "the engine offers no address of the fabric that was asked for";
                return Err(daos_xstream::FabricError::Unreachable(what.to_owned()).into());
            }
        };
        let (network, fabric) = network.unzip();
        let identity = network.as_ref().and_then(Network::identity_by_agent).unwrap_or(config.identity);
        let env = ClientEnv::new(clock, rng, Pair::new(LocalFabric::client()?, "local", fabric));
        network.into_iter().for_each(|network| env.locals().insert(Rc::new(network)));
        let is_usable = |address: &Address| if is_local(address) { local } else { remote };
        let usable = |addresses: Vec<Address>| addresses.into_iter().filter(is_usable).collect();
        let near =
            system.ranks.iter().filter(|rank| rank.targets.iter().any(|target| has_local(&target.addresses)));
        // An engine that is alone is all there is.
        let near = (system.secured || system.ranks.len() > 1).then(|| near.map(|rank| rank.rank).collect());
        let endpoint = Endpoint::new(&env, EndpointConfig::default());
        let config = ClientConfig { near, identity, resumes: true, ..config };
        let client = Self::with_engines(endpoint, config, engines.into_iter().map(usable).collect());
        client.caller.expect_old_addresses();
        if choice == FabricChoice::Nearest && !remote {
            let system = system.clone();
            client.caller.open_network_with(move || crate::growth::open_network(&env, &system));
        }
        let ranks = system.ranks.iter().map(|rank| rank.rank).collect();
        client.caller.send_warnings_to(crate::settings::warn, system.ranks_by_address());
        Ok(Self { ranks, system: Some(Rc::new((system.clone(), choice))), ..client })
    }

    /// Connects once more, in the same way. Another thread can call that.
    pub fn connector(&self) -> impl FnOnce() -> Result<Self, DaosError> + Send + use<> {
        let (system, config) = (self.system.as_deref().cloned(), self.caller.config().clone());
        move || {
            let (system, choice) = system.ok_or(DaosError::NotNamed)?;
            Self::connect_with(&system, choice, config)
        }
    }

    /// Runs until `future` is done: the blocking form of every call of this library.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.env().block_on(future)
    }
}

impl<E: Env> Client<E> {
    /// A client over an endpoint of any world. `addresses` are those of an engine's first target, nearest first.
    pub fn with_endpoint(endpoint: Endpoint<E>, config: ClientConfig, addresses: Vec<Address>) -> Self {
        Self::with_engines(endpoint, config, vec![addresses])
    }

    /// The same for a system of several engines.
    pub fn with_engines(endpoint: Endpoint<E>, config: ClientConfig, engines: Vec<Vec<Address>>) -> Self {
        let caller = Caller::new(endpoint, config);
        let service = Rc::new(Service::of_engines(caller.clone(), engines.clone()));
        let ranks = (0..).take(engines.len()).collect();
        Self { caller, service, engines: engines.into(), ranks, system: None }
    }

    /// The world.
    pub fn env(&self) -> &E {
        self.caller.env()
    }

    /// Calls of any procedure, repeated until they are answered.
    pub fn caller(&self) -> &Caller<E> {
        &self.caller
    }

    /// Makes a pool.
    pub async fn pool_create(&self, spec: &PoolSpec) -> Result<PoolEntry, DaosError> {
        Ok(self.service.pool_create(spec).await?)
    }

    /// Makes a pool that has its own redundancy. It has `size` without its replicas, whatever `spec.bytes` says. A percentage is of the
    /// largest pool that can still be repaired after the loss of an engine.
    pub async fn pool_create_redundant(
        &self,
        spec: &PoolSpec,
        size: PoolSize,
        redundancy: Redundancy,
    ) -> Result<PoolEntry, DaosError> {
        Ok(self.service.pool_create_redundant(spec, size, redundancy).await?)
    }

    /// The properties of a pool.
    pub async fn pool_properties(&self, pool: &str) -> Result<PoolProperties, DaosError> {
        Ok(self.service.pool_properties(name(pool)?).await?)
    }

    /// The properties of a pool that has its own redundancy. `None` for any other.
    #[boxed]
    pub async fn pool_redundancy(&self, pool: &str) -> Result<Option<PoolProperties>, DaosError> {
        Ok(Some(self.pool_properties(pool).await?).filter(|properties| properties.has_own_redundancy))
    }

    /// Changes a property of a pool while it serves, and returns all. Replicas are added or removed in the background. Unless forced, a
    /// lower `rd_fac` is refused while the pool has containers.
    pub async fn pool_set_property(
        &self,
        pool: &str,
        change: PoolProperty,
        force: bool,
    ) -> Result<PoolProperties, DaosError> {
        Ok(self.service.pool_set_property(name(pool)?, change, force).await?)
    }

    /// Has more engines take part in a pool: those of these ranks, or all that are there. A pool with its own redundancy is rebalanced in
    /// the background. In any other what is stored stays where it is, and new objects go where there is room.
    pub async fn pool_extend(&self, pool: &str, ranks: &[u32]) -> Result<PoolEntry, DaosError> {
        Ok(self.service.pool_extend(name(pool)?, ranks.to_vec()).await?)
    }

    /// Makes a pool larger while it serves, on the targets that it has. Its tiers share one space from then on, also if the size
    /// stays. A smaller size is refused. An engine that is away grows its shares when it returns.
    pub async fn pool_resize(&self, pool: &str, size: PoolSize) -> Result<PoolEntry, DaosError> {
        Ok(self.service.pool_resize(name(pool)?, size).await?)
    }

    /// How a pool divides its space between the tiers. For administrators, and for users who may read the pool.
    pub async fn pool_tiers(&self, pool: &str) -> Result<Tiers, DaosError> {
        Ok(self.service.pool_tiers(name(pool)?).await?)
    }

    /// Budget, resident bytes and misses of each target's page cache, for administrators. Targets that do not answer are left out.
    pub async fn cache_query(&self) -> Result<Vec<TargetCache>, DaosError> {
        Ok(self.service.cache_query().await?)
    }

    /// The busiest users and containers of the last seconds, for administrators. It takes a second unless it was called shortly before.
    pub async fn system_top(&self) -> Result<crate::Top, DaosError> {
        Ok(self.service.top().await?)
    }

    /// Gives up the acknowledged writes that vpools of a pool lack after a disk has gone back, and returns how many vpools that are.
    /// They go on from the state on engine `keep`; without it, from the one that serves, or else the newest that runs.
    pub async fn pool_accept_loss(&self, pool: &str, keep: Option<u32>) -> Result<u32, DaosError> {
        Ok(self.service.pool_accept_loss(name(pool)?, keep).await?)
    }

    /// Has the lost vpools of a pool go on from the older state of a copy, on the engine `keep` or the newest. Returns how many do.
    /// The pool is read-only from then on.
    pub async fn pool_revert(&self, pool: &str, keep: Option<u32>) -> Result<u32, DaosError> {
        Ok(self.service.pool_revert(name(pool)?, keep).await?)
    }

    /// The vpools of a pool and their replicas, by ordinal, for administrators.
    pub async fn pool_vpools(&self, pool: &str) -> Result<Vec<VpoolEntry>, DaosError> {
        Ok(self.service.pool_vpools(name(pool)?).await?)
    }

    /// Which engines fail together, as far as a pool is concerned. For administrators.
    pub async fn pool_fault_domains(&self, pool: &str) -> Result<crate::FaultDomains, DaosError> {
        Ok(self.service.pool_fault_domains(name(pool)?).await?)
    }

    /// Orders engines to stop. They end within some seconds. Refused if data would become unavailable, unless forced.
    pub async fn members_stop(&self, ranks: &[u32], force: bool) -> Result<(), DaosError> {
        Ok(self.service.members_stop(ranks.to_vec(), force).await?)
    }

    /// Has these 1, 3 or 5 engines keep the system's metadata, and returns when they do. The system serves meanwhile.
    /// Once begun, the move goes on without the caller.
    pub async fn system_set_replicas(&self, ranks: &[u32]) -> Result<(), DaosError> {
        Ok(self.service.set_replicas(ranks).await?)
    }

    /// The properties of the system, for administrators.
    pub async fn system_properties(&self) -> Result<SystemProperties, DaosError> {
        Ok(self.service.system_properties().await?)
    }

    /// Changes a property of the system, and returns all.
    pub async fn system_set_property(&self, change: SystemProperty) -> Result<SystemProperties, DaosError> {
        Ok(self.service.system_set_property(change).await?)
    }

    /// The engine's pools.
    pub async fn pool_list(&self) -> Result<Vec<PoolEntry>, DaosError> {
        Ok(self.service.pool_list().await?)
    }

    /// Space and containers of a pool, for who manages the system: it takes no connection to the pool.
    pub async fn pool_summary(&self, pool: &str) -> Result<PoolSummary, DaosError> {
        Ok(self.service.pool_summary(name(pool)?).await?)
    }

    /// Destroys a pool with all it holds; refused while somebody is connected, unless forced.
    pub async fn pool_destroy(&self, pool: &str, force: bool) -> Result<(), DaosError> {
        Ok(self.service.pool_destroy(name(pool)?, force).await?)
    }

    /// Closes handles of a pool, of whomever they are; returns how many.
    pub async fn pool_evict(&self, pool: &str, handle: Option<Uuid>) -> Result<u64, DaosError> {
        Ok(self.service.pool_evict(name(pool)?, handle).await?)
    }

    /// Gives a container to another user, group or both, and returns the new owner. `None` keeps that part.
    ///
    /// Only administrators may call this, and they need no entry in any access list. Users call [`Container::set_owner`].
    pub async fn container_set_owner(
        &self,
        pool: &str,
        container: &str,
        uid: Option<u32>,
        gid: Option<u32>,
    ) -> Result<Identity, DaosError> {
        Ok(self.service.container_set_owner(name(pool)?, name(container)?, uid, gid).await?)
    }

    /// Space of the engine's targets.
    pub async fn storage_query(&self) -> Result<StorageReply, DaosError> {
        Ok(self.service.storage_query().await?)
    }

    /// The engines of the system, and what they are to it.
    pub async fn members(&self) -> Result<Members, DaosError> {
        Ok(self.service.members().await?)
    }

    /// Takes engines out of service, or lets them in again. Returns when those that are out serve nobody.
    pub async fn members_exclude(&self, ranks: &[u32], is_out: bool) -> Result<(), DaosError> {
        Ok(self.service.members_exclude(ranks, is_out).await?)
    }

    /// Drains engines or takes them back, stops a rebuild or starts it. [`members`](Self::members) says how far that is.
    pub async fn members_rebuild(&self, wish: Rebuild) -> Result<(), DaosError> {
        Ok(self.service.members_rebuild(wish).await?)
    }

    /// Gives up the storage of an engine for lost. Refused with `NOT_EMPTY` if a pool would lose data.
    /// Returns how many pools had lost something with it before.
    pub async fn members_replace(&self, rank: u32) -> Result<u32, DaosError> {
        Ok(self.service.members_replace(rank).await?)
    }

    /// Gives up the storage of an engine, whatever is lost with it. Returns how many pools have lost something.
    pub async fn members_replace_forced(&self, rank: u32) -> Result<u32, DaosError> {
        Ok(self.service.members_replace_forced(rank).await?)
    }

    /// Has mounts store what they have gathered, if stopping these engines takes data out of service.
    /// Refused with `IN_USE` while some are not done; it may be repeated.
    pub async fn prepare_stop(&self, ranks: &[u32]) -> Result<(), DaosError> {
        Ok(self.service.prepare_stop(ranks.to_vec()).await?)
    }

    /// Refuses unless all engines have this client's release, or a later one. Containers are made and opened only then.
    #[boxed]
    pub async fn check_feature_level(&self) -> Result<(), DaosError> {
        Ok(self.service.check_feature_level().await?)
    }

    /// Takes an engine out of the system for good. It has to be drained or given up, and must have no metadata replica.
    pub async fn members_remove(&self, rank: u32) -> Result<(), DaosError> {
        Ok(self.service.members_remove(rank).await?)
    }

    /// Where engines run, or ran last. For administrators.
    pub async fn machines(&self) -> Result<crate::Machines, DaosError> {
        Ok(self.service.machines().await?)
    }

    /// The removed ranks, in order. An older `daos.json` may still name them.
    pub async fn members_removed(&self) -> Result<Vec<u32>, DaosError> {
        Ok(self.service.members_removed().await?)
    }

    /// Notes that a user is given a key, good until `expires`: seconds since 1970, or 0 for ever.
    pub async fn user_add(&self, uid: u32, expires: u64) -> Result<(), DaosError> {
        Ok(self.service.user_add(uid, expires).await?)
    }

    /// Has no engine let a user in any more with the keys that he has. Returns when that is so.
    pub async fn user_revoke(&self, uid: u32) -> Result<(), DaosError> {
        Ok(self.service.user_revoke(uid).await?)
    }

    /// Users who were given keys, or whose keys were revoked.
    pub async fn users(&self) -> Result<Vec<UserEntry>, DaosError> {
        Ok(self.service.users().await?)
    }

    /// What has happened to the engines, oldest first.
    pub async fn events(&self) -> Result<Vec<SystemEvent>, DaosError> {
        Ok(self.service.events().await?)
    }

    /// The further events, which have a text of their own, oldest first.
    pub async fn notices(&self) -> Result<Vec<Notice>, DaosError> {
        Ok(self.service.notices().await?)
    }

    /// Takes the engines' clocks for right, which ends the findings about their jumps. Refused unless this machine's clock agrees.
    /// Returns the system's time in milliseconds since 1970.
    pub async fn system_set_time(&self) -> Result<u64, DaosError> {
        Ok(self.service.set_time().await?)
    }

    /// What an administrator should know of the system now, beyond the states of its engines and vpools.
    pub async fn findings(&self) -> Result<Vec<Finding>, DaosError> {
        Ok(self.service.findings().await?)
    }

    /// Connects to a pool by label or UUID, for reading and, as far as its access list permits, for writing.
    ///
    /// Permission `r` on the pool is enough to open containers, also for writing: their own lists decide that.
    /// [`pool_connect_as`](Self::pool_connect_as) insists on given permissions.
    #[boxed]
    pub async fn pool_connect(&self, pool: &str) -> Result<Pool<E>, DaosError> {
        match self.pool_connect_as(pool, Capabilities::READ.with(Capabilities::WRITE)).await {
            Err(error) if error.status() == Status::ACCESS_DENIED.0 => {
                self.pool_connect_as(pool, Capabilities::READ).await
            }
            connected => connected,
        }
    }

    /// Connects to a pool for what `capabilities` say.
    pub async fn pool_connect_as(
        &self,
        pool: &str,
        capabilities: Capabilities,
    ) -> Result<Pool<E>, DaosError> {
        let connected = self.service.pool_connect(name(pool)?, capabilities).await;
        if connected.as_ref().is_err_and(|error| error.status() == Status::NO_SUCH_PROCEDURE) {
            // That says which engines to upgrade.
            self.check_feature_level().await?;
        }
        Ok(Pool { client: self.clone(), handle: connected? })
    }

    /// A container handle that another process has [packed](Container::to_bytes).
    pub fn container_from_bytes(&self, bytes: &[u8]) -> Result<Container<E>, DaosError> {
        let parts = bytes
            .split_first_chunk()
            .and_then(|(length, rest)| rest.split_at_checked(u32::from_le_bytes(*length) as usize));
        let (pool, container) = parts.ok_or(DsmError::Invalid("this is no container handle".to_owned()))?;
        let pool = PoolHandle::global_to_local(self.caller().clone(), pool)?;
        Ok(Container::new(self.clone(), ContainerHandle::global_to_local(pool, container)?))
    }

    /// How many engines the system is known to have.
    pub fn engine_count(&self) -> usize {
        self.engines.len()
    }

    /// The rank of one of them.
    pub fn rank_of(&self, engine: usize) -> u32 {
        self.ranks.get(engine).copied().unwrap_or_default()
    }

    /// One attempt at a procedure of the first engine's system module, such as telemetry or stop; returns the reply's body.
    pub async fn system_call(
        &self,
        opcode: Opcode,
        body: &[u8],
        timeout: Duration,
    ) -> Result<Vec<u8>, DaosError> {
        self.system_call_to(0, opcode, body, timeout).await
    }

    /// The same, of one of the system's engines.
    #[boxed]
    pub async fn system_call_to(
        &self,
        engine: usize,
        opcode: Opcode,
        body: &[u8],
        timeout: Duration,
    ) -> Result<Vec<u8>, DaosError> {
        self.system_call_at(self.engines.get(engine).map_or(&[], Vec::as_slice), opcode, body, timeout).await
    }

    /// The same, of any engine on this machine: only those give keys. Last the first engine is asked over the network, and says so.
    pub async fn local_system_call(
        &self,
        opcode: Opcode,
        body: &[u8],
        timeout: Duration,
    ) -> Result<Vec<u8>, DaosError> {
        let local = self.engines.iter().flatten().filter(|address| is_local(address));
        let remote = self.engines.iter().take(1).flatten().filter(|address| !is_local(address));
        self.system_call_at(&local.chain(remote).cloned().collect::<Vec<_>>(), opcode, body, timeout).await
    }

    /// Tries one address after the other, until an engine answers. The first refusal tells more than any other error.
    async fn system_call_at(
        &self,
        addresses: &[Address],
        opcode: Opcode,
        body: &[u8],
        timeout: Duration,
    ) -> Result<Vec<u8>, DaosError> {
        let call = Call { opcode, timeout, ..Call::default() };
        let refused = |error: daos_xstream::rpc::RpcError| {
            let message = error.to_string();
            DaosError::Service(match error {
                daos_xstream::rpc::RpcError::Refused { status, message, .. } => {
                    daos_dsm::client::DsmError::Refused { status, message }
                }
                _ => daos_dsm::client::DsmError::TimedOut { last: message },
            })
        };
        let endpoint = self.caller.endpoint();
        let (mut refusal, mut last) = (None, None);
        for address in addresses {
            let attempt = async {
                let peer = endpoint.connect(address).await?;
                endpoint.call(peer, &call, &[body]).await
            };
            let clock = self.env().clock();
            let result = daos_xstream::timeout(clock, clock.now() + timeout, attempt).await;
            match result.unwrap_or(Err(daos_xstream::rpc::RpcError::TimedOut)) {
                Ok(reply) => return Ok(reply.body().to_vec()),
                Err(error @ daos_xstream::rpc::RpcError::Refused { .. }) => {
                    refusal = refusal.or(Some(refused(error)))
                }
                Err(error) => last = Some(refused(error)),
            }
        }
        Err(refusal.or(last).unwrap_or(DaosError::NotNamed))
    }
}

/// A UUID or a label.
pub(crate) fn name(text: &str) -> Result<Name, DaosError> {
    text.parse().map_err(|error| DaosError::Service(daos_dsm::client::DsmError::from(error)))
}

/// A new random UUID from the client's world.
pub fn random_uuid<E: Env>(client: &Client<E>) -> Uuid {
    new_uuid(client.env())
}
