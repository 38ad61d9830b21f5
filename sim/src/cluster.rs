//! The simulated cluster: one engine of two targets, or several of one, client nodes, and what both know of the run.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::{Rc, Weak},
    time::Duration,
};

use daos_dsm::{
    access::{Capabilities, Identity},
    client::{Caller, ClientConfig, PoolSpec, Service},
    rpc::{
        control::{ContainerProperties, History, Label, Name},
        hosting::VpoolName,
        redundancy::Redundancy,
        sizes::PoolSize,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_control::{ServiceConfig, SystemConfig};
use daos_dsm_target::{Host, ScrubConfig};
use daos_vos::{MediaKind, ScrubRate};
use daos_xstream::{
    Env,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_sim::{Loss, Node, SimEnv, Simulation, Stopped};
use uuid::Uuid;

use crate::{
    administrator, aggregation, brief_containers, brief_pools, crowd, decay, dynamic, encoded,
    hits::{Hit, Hits},
    machines::{Machines, Owner, Then},
    model::{HandleKey, Model},
    plan::{Helper, Plan},
    quota, registers, timeouts, transfers, tree,
    violation::Rule,
    workload::{self, Parked},
};

/// The pool.
pub const POOL: &str = "tank";
/// Several passes in a run, each over many of its changes.
const SCRUB: ScrubConfig =
    ScrubConfig { period: Duration::from_millis(700), rate: ScrubRate { bytes_per_second: 2 << 20 } };
/// An engine that takes longer to stop is killed.
const STOP_MAX: Duration = Duration::from_secs(20);
/// No call of a client ends before it is answered: a run is shorter than this.
const FOREVER: Duration = Duration::from_secs(24 * 3600);

/// One client slot: a client, in all its lives.
#[derive(Default)]
pub struct Slot {
    /// Rounds left to do.
    pub rounds: Cell<u32>,
    /// Everything is done.
    pub done: Cell<bool>,
    /// Handles of this life, and the pool handles that they were opened with. It may have had several.
    pub handles: RefCell<Vec<(HandleKey, Uuid)>>,
    /// A shared handle that this slot has open, in whichever life.
    pub parked: RefCell<Option<Parked>>,
    /// A shared handle is being opened: if the client dies now, nobody will know of it.
    pub opening_shared: Cell<bool>,
    /// The pool handle of this life, and the container handles opened with it.
    pub pool_handle: Cell<Option<Uuid>>,
}

impl Slot {
    /// The handles that end with a pool handle of this life.
    pub fn opened_with(&self, pool_handle: Uuid) -> Vec<HandleKey> {
        let parked = self.parked.borrow();
        let parked = parked.as_ref().filter(|parked| parked.pool_handle == pool_handle);
        let handles = self.handles.borrow();
        let handles = handles.iter().filter(|(_, with)| *with == pool_handle).map(|(key, _)| *key);
        handles.chain(parked.map(|parked| parked.key)).collect()
    }
}

/// What clients and the outside share.
pub struct Shared {
    own: Weak<Shared>,
    /// What ought to be stored.
    pub model: RefCell<Model>,
    /// By slot.
    pub slots: Vec<Slot>,
    /// What the seed has decided.
    pub plan: Plan,
    /// Faults are over.
    pub calm: Cell<bool>,
    /// The file system, if there is one.
    pub tree: RefCell<tree::State>,
    /// What a crowd knows, if there is one.
    pub crowd: RefCell<crowd::Known>,
    /// How often each fault hit.
    pub hits: RefCell<Hits>,
    /// Containers that the helper makes and destroys, if it does.
    pub brief_containers: brief_containers::State,
    /// Attributes that all clients change, in a system of several engines.
    pub registers: registers::State,
    /// An array with an erasure code, if there is one.
    pub encoded: encoded::State,
    /// What has decayed, with several engines.
    pub decay: decay::State,
    /// Objects of a dynamic class, if there are some.
    pub dynamic: dynamic::State,
    /// Optimistic transactions, if there are some.
    pub transfers: transfers::State,
    /// Changes of the time until an engine counts as dead.
    pub timeouts: timeouts::State,
    /// A container with a quota, if there is one.
    pub quota: quota::State,
    /// An owner with a hard quota, if there is one.
    pub hard_quota: crate::hard_quota::State,
    /// Where the metadata is.
    pub seats: crate::seats::State,
    /// Who has storages move.
    pub administrator: administrator::State,
    /// Aggregation, where there is some.
    pub aggregation: aggregation::State,
    /// Reads under way: container and epoch.
    pub readers: RefCell<BTreeMap<(usize, u64), usize>>,
    /// Pools that the engine lists when all is over.
    pub pools: RefCell<BTreeSet<Uuid>>,
    /// The helper has done everything; or there is none.
    pub helper_done: Cell<bool>,
    /// A shared handle may be open that nobody uses.
    pub orphans: Cell<bool>,
    /// Whether operations are printed.
    pub log: bool,
    /// Of each engine: it is switched on, and was told to start.
    on: Vec<Cell<bool>>,
    /// Of each engine: cores that serve.
    started: Vec<Cell<u32>>,
    engines: Vec<Node>,
    /// What the storages of engines are called. One that is lost gets another name with the next disk.
    pub storages: Vec<Cell<Uuid>>,
}

impl Shared {
    /// Prints a line of the log.
    #[allow(clippy::print_stderr, reason = "the log is for people who look at one seed")]
    pub fn log(&self, line: impl FnOnce() -> String) {
        if self.log {
            eprintln!("{}", line());
        }
    }

    /// Counts a fault.
    pub fn hit(&self, hit: Hit) {
        self.hits.borrow_mut().add(hit);
    }

    /// Begins a read: at `epoch`, or at the next one that has not been aggregated away. It can be read until the read ends.
    pub fn begin_read(self: &Rc<Self>, container: usize, epoch: u64) -> Reading {
        let epoch = self.model.borrow().containers[container].readable(epoch);
        *self.readers.borrow_mut().entry((container, epoch)).or_insert(0) += 1;
        Reading { shared: self.clone(), container, epoch }
    }

    /// The services, from a client node.
    pub fn service(&self, env: &SimEnv) -> Service<SimEnv> {
        let endpoint = Endpoint::of(env).unwrap_or_else(|| Endpoint::new(env, EndpointConfig::default()));
        let config = ClientConfig {
            attempt_timeout: Duration::from_secs(3),
            call_timeout: FOREVER,
            ..ClientConfig::new(Identity { uid: 1000, gid: 1000 })
        };
        let engines = self.engines.iter().map(|engine| vec![engine.address(0)]).collect();
        Service::of_engines(Caller::new(endpoint, config), engines)
    }
}

impl Owner for Shared {
    fn config(&self, rank: usize) -> ServiceConfig {
        let config = ServiceConfig {
            founds: false,
            rank: 0,
            storage: Uuid::nil(),
            fault_domain: "node0".to_owned(),
            media: MediaKind::Wal,
            bytes: 0,
            memory_bytes: self.plan.memory_bytes,
            trust_stated_identity: true,
            administrators: None,
            grace: self.plan.grace,
            // The simulated network vouches for peers; both times are the same here, so that one rule can be checked.
            grace_verified: self.plan.grace,
            scrub: Some(SCRUB),
            system: None,
            ..ServiceConfig::default()
        };
        if self.plan.engines == 1 {
            return config;
        }
        let config = daos_sim_engine::member(&self.engines[..self.plan.replicas], rank, &config);
        let system = config.system.map(|system| SystemConfig {
            log_bytes: self.plan.metadata_log_bytes,
            copies: self.plan.copies,
            // From feature level 4 on, each pool has a table.
            feature_level: (!self.plan.has_table()).then_some(3),
            contacts: self.seats.books[rank].borrow().clone(),
            ..system
        });
        ServiceConfig { storage: self.storages[rank].get(), system, ..config }
    }

    fn started(&self, env: SimEnv, rank: usize, result: Result<(), Refusal>) -> Then {
        match result {
            Ok(()) => {
                self.started[rank].set(self.started[rank].get() + 1);
                if self.plan.aggregates {
                    return Box::pin(aggregation::live(env, self.own.clone()));
                }
            }
            Err(_) if self.model.borrow().sick => {}
            Err(refusal) => {
                let story = format!("the engine does not start: {}", refusal.message);
                self.model.borrow_mut().violate(Rule::Start, story);
            }
        }
        Box::pin(async {})
    }

    fn takes_over(&self, rank: usize, vpool: VpoolName) {
        if self.aggregation.pool.get() != Some(vpool.pool) {
            return;
        }
        self.log(|| format!("-- engine {rank} takes vpool {} over", vpool.ordinal));
        self.hit(Hit::VpoolTakenOver);
        // What was acknowledged from memory may be gone.
        self.model.borrow_mut().crashed();
    }
}

/// A read under way.
pub struct Reading {
    shared: Rc<Shared>,
    container: usize,
    /// Its epoch.
    pub epoch: u64,
}

impl Drop for Reading {
    fn drop(&mut self) {
        let mut readers = self.shared.readers.borrow_mut();
        if let Some(count) = readers.get_mut(&(self.container, self.epoch)) {
            *count -= 1;
            if *count == 0 {
                readers.remove(&(self.container, self.epoch));
            }
        }
    }
}

/// The pool's name.
pub fn pool_name() -> Name {
    Name::Label(POOL.parse::<Label>().expect("a label"))
}

/// The cluster.
pub struct Cluster {
    /// The world.
    pub sim: Simulation,
    /// The engines.
    pub engines: Vec<Node>,
    /// The node that sets up and checks.
    pub admin: Node,
    /// The node of the helper.
    pub helper: Node,
    /// Client nodes, by slot.
    pub clients: Vec<Node>,
    /// What all share.
    pub shared: Rc<Shared>,
    machines: Machines,
}

impl Cluster {
    /// A cluster; nothing runs yet.
    pub fn new(seed: u64, plan: Plan, log: bool) -> Self {
        let sim = Simulation::new(seed, plan.world.clone());
        let engines: Vec<Node> = (0..plan.engines).map(|_| sim.add_node(plan.targets_of_each())).collect();
        if plan.engines > 1 {
            engines.iter().for_each(Node::trust);
        }
        let admin = sim.add_node(1);
        let helper = sim.add_node(1);
        let clients: Vec<Node> = (0..plan.clients).map(|_| sim.add_node(1)).collect();
        // One more, for the admin node: it has no rounds to do.
        let slots =
            (0..=plan.clients).map(|_| Slot { rounds: Cell::new(plan.rounds), ..Slot::default() }).collect();
        let mut model = Model::default();
        model.is_of_several = plan.engines > 1;
        let shared = Rc::new_cyclic(|own| Shared {
            own: own.clone(),
            model: RefCell::new(model),
            slots,
            tree: RefCell::default(),
            crowd: RefCell::default(),
            hits: RefCell::default(),
            brief_containers: brief_containers::State::default(),
            registers: registers::State::default(),
            seats: crate::seats::State::new(&plan),
            administrator: administrator::State::default(),
            aggregation: aggregation::State::default(),
            readers: RefCell::default(),
            encoded: encoded::State::default(),
            decay: decay::State::default(),
            dynamic: dynamic::State::default(),
            transfers: transfers::State::default(),
            timeouts: timeouts::State::default(),
            quota: quota::State::default(),
            hard_quota: crate::hard_quota::State::default(),
            pools: RefCell::default(),
            orphans: Cell::new(false),
            helper_done: Cell::new(plan.helper.is_none()),
            plan,
            calm: Cell::new(false),
            log,
            on: engines.iter().map(|_| Cell::new(false)).collect(),
            started: engines.iter().map(|_| Cell::new(0)).collect(),
            engines: engines.clone(),
            storages: (1..=engines.len() as u128).map(|name| Cell::new(Uuid::from_u128(name))).collect(),
        });
        let owner: Rc<dyn Owner> = shared.clone();
        let machines = Machines::new(&engines, Rc::downgrade(&owner));
        Self { sim, engines, admin, helper, clients, shared, machines }
    }

    /// Starts all engines that do not run, on what their disks hold. They serve some time later.
    pub fn start_engine(&self) {
        (0..self.engines.len()).for_each(|rank| self.start_one(rank));
    }

    fn start_one(&self, rank: usize) {
        if self.shared.on[rank].replace(true) {
            return;
        }
        if !self.engines[rank].is_alive() {
            self.engines[rank].restart();
        }
        self.machines.start(rank);
    }

    /// Stops an engine in order, so that it hands its vpools over.
    pub fn stop(&self, rank: usize) -> Result<(), Stopped> {
        if !self.engines[rank].is_alive() {
            return Ok(());
        }
        self.shared.log(|| format!("{:?} -- engine {rank} stops in order", self.sim.elapsed()));
        self.shared.hit(Hit::EngineStopped);
        self.shared.model.borrow_mut().crashed();
        let has_stopped = Rc::new(Cell::new(false));
        self.engines[rank].start(|env| {
            let has_stopped = has_stopped.clone();
            async move {
                // Trouble keeps nobody from ending.
                let _ = daos_sim_engine::stop(env).await;
                has_stopped.set(true);
            }
        });
        match self.sim.run_until(STOP_MAX, || has_stopped.get()) {
            Ok(()) | Err(Stopped::TimeLimit(_)) => self.crash(rank, Loss::Process),
            stopped => stopped?,
        }
        Ok(())
    }

    /// Crashes an engine of the seed's choice.
    pub fn crash_engine(&self, loss: Loss) {
        let rank = match self.engines.len() {
            1 => 0,
            engines => self.sim.choose(engines as u64) as usize,
        };
        self.crash(rank, loss);
    }

    /// Crashes an engine.
    pub fn crash(&self, rank: usize, loss: Loss) {
        self.shared.log(|| format!("{:?} -- engine {rank} crashes: {loss:?}", self.sim.elapsed()));
        self.shared.hit(match loss {
            Loss::Process => Hit::EngineKilled,
            _ => Hit::EngineWithoutPower,
        });
        self.check_scrubbers();
        let cut_short = &self.shared.aggregation.cut_short;
        cut_short.set(cut_short.get() + self.slices_waiting_on(rank).0);
        self.engines[rank].kill(loss);
        self.shared.started[rank].set(0);
        self.shared.on[rank].set(false);
        self.shared.model.borrow_mut().crashed();
    }

    /// The hosts of the engines that live, by rank and xstream.
    fn hosts(&self) -> impl Iterator<Item = (usize, u32, Rc<Host<SimEnv>>)> {
        let engines = self.engines.iter().enumerate().filter(|(_, engine)| engine.is_alive());
        let all = engines.flat_map(|(rank, engine)| {
            (0..self.shared.plan.targets_of_each()).map(move |core| (rank, core, engine))
        });
        all.filter_map(|(rank, core, engine)| {
            Some((rank, core, engine.env(core).locals().get::<Host<SimEnv>>()?))
        })
    }

    /// Long work of the targets that waits between two slices, and how often any has in this life of their engines.
    pub fn slices_waiting(&self) -> (u64, u64) {
        let all = (0..self.engines.len()).map(|rank| self.slices_waiting_on(rank));
        all.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    }

    fn slices_waiting_on(&self, engine: usize) -> (u64, u64) {
        let mut sum = (0, 0);
        let hosts = self.hosts().filter(|(rank, ..)| *rank == engine);
        for target in
            hosts.flat_map(|(.., host)| host.all_hosted().into_iter().chain([host.target().clone()]))
        {
            if let Some(pool) = self.shared.aggregation.pool.get()
                && let Ok(pool) = target.vpool(pool)
            {
                let (waiting, waits) = pool.slices_waiting();
                sum = (sum.0 + waiting, sum.1 + waits);
            }
        }
        sum
    }

    /// In this life of their engines scrubbers have found damage only where there can be some.
    pub fn check_scrubbers(&self) {
        let mut model = self.shared.model.borrow_mut();
        let has_decayed = model.damaged || !self.shared.decay.bytes.borrow().is_empty();
        // A host counts what its primaries have found.
        for (rank, core, host) in self.hosts() {
            let found = host.usage().scrub;
            model.scrub_passes += found.passes;
            if found.faults + found.passes_failed > 0 && !has_decayed && !model.may_be_sick() {
                let story = format!(
                    "the scrubber of target {rank}.{core} finds damage where there is none: {found:?}"
                );
                model.violate(Rule::Scrub, story);
            }
        }
    }

    /// Makes the pool and the containers, before there is any fault.
    pub fn set_up(&self) -> Result<(), Stopped> {
        self.start_engine();
        self.sim.run_until(Duration::from_secs(600), || {
            let each = self.shared.plan.targets_of_each();
            self.shared.started.iter().all(|started| started.get() == each)
                || self.shared.model.borrow().violation().is_some()
        })?;
        let shared = self.shared.clone();
        let made = self.sim.block_on(&self.admin, |env| async move {
            let service = shared.service(&env);
            let spec = PoolSpec {
                label: POOL.parse().ok(),
                bytes: shared.plan.pool_bytes,
                ranks: (0..shared.plan.engines_at_first as u32).collect(),
                ..PoolSpec::default()
            };
            let made = match shared.plan.vpools_per_target {
                None => service.pool_create(&spec).await?,
                count => {
                    let mut redundancy = Redundancy::new(shared.plan.copies);
                    redundancy.vpools_per_target = count;
                    service.pool_create_redundant(&spec, PoolSize::Bytes(spec.bytes), redundancy).await?
                }
            };
            shared.aggregation.pool.set(Some(made.uuid));
            let pool = service.pool_connect(pool_name(), Capabilities::ALL).await?;
            for number in 0..shared.plan.containers {
                let label = format!("box{number}").parse().ok();
                let rd_fac = if number == 0 && shared.plan.has_level { shared.plan.most_copies() } else { 0 };
                // Only one side may choose what history goes. A target takes any aggregation for a cut, and drops what is older.
                let history = if shared.plan.aggregates { History::All } else { History::default() };
                let properties =
                    ContainerProperties { rd_fac, history, ..ContainerProperties::transactional() };
                let uuid = pool.container_create(label, properties, None).await?;
                let model = &mut *shared.model.borrow_mut();
                model.container_made(uuid);
                if history == History::All {
                    // Targets have their own records in the first epoch, and aggregate it.
                    model.containers[number].aggregated.push((1, 1));
                }
            }
            if shared.plan.helper == Some(Helper::Tree) {
                let label = "files".parse().ok();
                let uuid = pool.container_create(label, ContainerProperties::transactional(), None).await?;
                shared.tree.borrow_mut().container = Some(uuid);
            }
            if shared.plan.helper == Some(Helper::Crowd) {
                crowd::set_up(&env, &shared, &pool).await?;
            }
            if shared.plan.encoded.is_some() {
                encoded::set_up(&shared, &pool).await?;
            }
            if shared.plan.has_dynamic {
                dynamic::set_up(&pool).await?;
            }
            if shared.plan.has_transfers {
                transfers::set_up(&pool).await?;
            }
            if shared.plan.has_quota {
                quota::set_up(&pool).await?;
            }
            if shared.plan.has_hard_quota {
                crate::hard_quota::set_up(&service, &pool).await?;
            }
            pool.disconnect().await
        })?;
        if let Err(error) = made {
            let story = format!("the pool cannot be made: {error}");
            self.shared.model.borrow_mut().violate(Rule::Start, story);
        }
        Ok(())
    }

    /// Starts a life of a client.
    pub fn start_client(&self, slot: usize) {
        if !self.clients[slot].is_alive() {
            self.clients[slot].restart();
        }
        let (node, shared) = (&self.clients[slot], &self.shared);
        node.start(|env| workload::live(env, shared.clone(), slot));
        if self.engines.len() > 1 {
            node.start(|env| registers::live(env, shared.clone(), slot));
        }
        if shared.plan.has_dynamic {
            node.start(|env| dynamic::live(env, shared.clone()));
        }
        if shared.plan.has_transfers {
            node.start(|env| transfers::live(env, shared.clone()));
        }
    }

    /// Starts a life of the helper, if there is one.
    pub fn start_helper(&self) {
        let Some(helper) = self.shared.plan.helper else { return };
        if !self.helper.is_alive() {
            self.helper.restart();
        }
        let shared = Rc::downgrade(&self.shared);
        self.helper.start(move |env| {
            let shared = shared.clone();
            async move {
                match (shared.upgrade(), helper) {
                    (Some(shared), Helper::Tree) => tree::live(env, shared).await,
                    (Some(shared), Helper::BriefPools) => brief_pools::live(env, shared).await,
                    (Some(shared), Helper::BriefContainers) => brief_containers::live(env, shared).await,
                    (Some(shared), Helper::Crowd) => crowd::live(env, shared).await,
                    (None, _) => {}
                }
            }
        });
    }

    /// Kills a client.
    pub fn kill_client(&self, slot: usize) {
        self.shared.log(|| format!("{:?} -- client {slot} dies", self.sim.elapsed()));
        self.shared.hit(Hit::ClientKilled);
        self.clients[slot].kill(Loss::Process);
        let handles = self.shared.slots[slot].handles.take();
        if self.shared.slots[slot].opening_shared.take() {
            self.shared.orphans.set(true);
        }
        self.shared.slots[slot].pool_handle.set(None);
        let mut model = self.shared.model.borrow_mut();
        handles.into_iter().for_each(|(handle, _)| model.died(handle));
    }
}
