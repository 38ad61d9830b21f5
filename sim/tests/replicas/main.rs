//! Engines are lost. Their vpools are served by other replicas, and go back to them when they return.

mod admin;
mod call_costs;
mod clocks;
mod data_threads;
mod distance;
mod drains;
mod drives;
mod engine_timeout;
mod founding;
mod going_back;
mod growth;
mod heap_damage;
mod moves;
mod paging;
mod parity;
mod racks;
mod removal;
mod repairs;
mod replacement;
mod resize;
mod restarts;
mod resyncs;
mod returns;
mod schedules;
mod scrub_orders;
mod space;
mod stalls;
mod stopped_leader;
mod table;
mod vpools;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use daos_drives::simulated::SimDrive;
use daos_dsm::{
    access::{Capabilities, Identity},
    client::{Caller, ClientConfig, OpenOptions, PoolSpec, Service},
    rpc::{
        control::{ContainerProperties, Name},
        hosting::VpoolName,
        members::MemberState,
        object::EPOCH_NOW,
        vpools::{VpoolEntry, VpoolState},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_control::{ServiceConfig, SystemConfig};
use daos_dsm_target::ScrubConfig;
use daos_dsr::{
    class::SX,
    client::{Array, Change, Container, DsrError, Kv, ObjectAddress, Step, TargetObjects},
};
use daos_sim::machines::{Machines, Owner, Then};
use daos_types::{KeyOrder, ObjectId, ObjectType};
use daos_xstream::{
    Bug, Clock, Env, IoBuffer, Media,
    rpc::{Endpoint, EndpointConfig, Status},
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation, seeds_of};
use uuid::Uuid;

use admin::ordinal_of;

const ENGINES: usize = 3;
const CORES: u32 = 2;
const WRITERS: u64 = 3;
/// Keys of each writer: so many that what is lost is not written again before somebody looks.
const KEYS: u64 = 4096;

struct System {
    sim: Simulation,
    engines: Vec<Node>,
    /// Of each engine.
    cores: Vec<u32>,
    machines: Machines,
    owner: Rc<Engines>,
}

struct Engines {
    nodes: Vec<Node>,
    /// How often the disk of each was replaced. What its storage is called follows from that.
    replaced: Vec<Cell<u128>>,
    /// In which each is at its next start.
    racks: Vec<Cell<char>>,
    scrub: ScrubConfig,
    /// The `rd_fac` of new pools, from the next start of each on.
    copies: Cell<u8>,
    /// The feature level of each from its next start on, if it passes for another release.
    feature_levels: Vec<Cell<Option<u32>>>,
    /// The engines that their system has refused for their release.
    misfits: RefCell<Vec<(usize, String)>>,
    /// What each offers to pools at its next start; 0: no limit.
    bytes: Cell<u64>,
    /// The memory budget of each target at its next start.
    memory_bytes: Cell<u64>,
    /// Those of each engine at its next start.
    drives: Vec<RefCell<Vec<Arc<SimDrive>>>>,
    /// How often an engine has started.
    starts: Cell<u64>,
    /// The replicas that were made primaries, with their engines, in order.
    takeovers: RefCell<Vec<(usize, VpoolName)>>,
}

impl Owner for Engines {
    fn config(&self, rank: usize) -> ServiceConfig {
        let config = ServiceConfig { scrub: Some(self.scrub), ..ServiceConfig::default() };
        let config = daos_sim_engine::member(&self.nodes[..self.nodes.len().min(7)], rank, &config);
        let storage = Uuid::from_u128(config.storage.as_u128() + 100 * self.replaced[rank].get());
        let fault_domain = format!("{}/{}", self.racks[rank].get(), config.fault_domain);
        let (copies, feature_level) = (self.copies.get(), self.feature_levels[rank].get());
        ServiceConfig {
            storage,
            system: config.system.clone().map(|system| SystemConfig { copies, feature_level, ..system }),
            fault_domain,
            bytes: self.bytes.get(),
            memory_bytes: self.memory_bytes.get(),
            ..config
        }
    }

    fn drives(&self, rank: usize) -> Vec<Arc<SimDrive>> {
        self.drives[rank].borrow().clone()
    }

    fn started(&self, env: SimEnv, rank: usize, result: Result<(), Refusal>) -> Then {
        match result {
            Err(refusal) if refusal.status == Status::BAD_PROTOCOL => {
                self.misfits.borrow_mut().push((rank, refusal.message))
            }
            result => result.expect("the services start"),
        }
        self.starts.update(|starts| starts + u64::from(env.core().0 == 0));
        Box::pin(async {})
    }

    fn takes_over(&self, rank: usize, vpool: VpoolName) {
        self.takeovers.borrow_mut().push((rank, vpool));
    }
}

impl System {
    fn new(seed: u64, engines: usize) -> Self {
        Self::with_copies(seed, engines, 1)
    }

    fn with_copies(seed: u64, engines: usize, copies: u8) -> Self {
        Self::scrubbed(seed, engines, copies, ScrubConfig::default())
    }

    fn scrubbed(seed: u64, engines: usize, copies: u8, scrub: ScrubConfig) -> Self {
        Self::build(seed, &vec![CORES; engines], copies, scrub, None)
    }

    /// An engine for each of these numbers of cores.
    fn with_cores(seed: u64, cores: &[u32], copies: u8) -> Self {
        Self::build(seed, cores, copies, ScrubConfig::default(), None)
    }

    /// A system below feature level 4. Its pools have no table unless they get an `rd_fac`.
    fn without_tables(seed: u64, engines: usize) -> Self {
        Self::of_feature_level(seed, engines, 3)
    }

    /// Engines that pass for another release.
    fn of_feature_level(seed: u64, engines: usize, level: u32) -> Self {
        Self::build(seed, &vec![CORES; engines], 0, ScrubConfig::default(), Some(level))
    }

    fn build(seed: u64, cores: &[u32], copies: u8, scrub: ScrubConfig, level: Option<u32>) -> Self {
        // With RUST_LOG a test tells what its engines and clients do.
        if let Ok(filter) = tracing_subscriber::EnvFilter::try_from_default_env() {
            drop(
                tracing_subscriber::fmt()
                    .with_env_filter(filter)
                    .with_test_writer()
                    .without_time()
                    .try_init(),
            );
        }
        let (sim, engines) = (Simulation::new(seed, Config::default()), cores.len());
        let nodes: Vec<Node> = cores.iter().map(|cores| sim.add_node(*cores)).collect();
        nodes.iter().for_each(Node::trust);
        let owner = Rc::new(Engines {
            nodes: nodes.clone(),
            replaced: vec![Cell::new(0); engines],
            racks: vec![Cell::new('a'); engines],
            scrub,
            copies: Cell::new(copies),
            feature_levels: vec![Cell::new(level); engines],
            misfits: RefCell::default(),
            bytes: Cell::new(0),
            memory_bytes: Cell::new(u64::MAX),
            drives: vec![RefCell::default(); engines],
            starts: Cell::new(0),
            takeovers: RefCell::default(),
        });
        let seen: Rc<dyn Owner> = owner.clone();
        let machines = Machines::new(&nodes, Rc::downgrade(&seen));
        let system = Self { sim, engines: nodes, cores: cores.to_vec(), machines, owner };
        (0..engines).for_each(|rank| system.machines.start(rank));
        system.run(Duration::from_secs(5));
        system
    }

    fn run(&self, duration: Duration) {
        self.sim.run_for(duration).expect("it goes on");
    }

    /// Runs a task of a client, and the world with it.
    fn do_task<T: 'static, F: Future<Output = T> + 'static>(
        &self,
        task: impl FnOnce(SimEnv, Service<SimEnv>) -> F,
    ) -> T {
        let client = self.sim.add_node(1);
        let service = self.client(&client.env(0));
        self.sim.block_on(&client, |env| task(env, service)).expect("it ends")
    }

    /// An administrator gives up the storage of an engine, as soon as he may. Returns how many pools have lost something.
    fn give_up(&self, lost: usize) -> u32 {
        self.do_task(async move |env, service| {
            let until = env.clock().now() + Duration::from_secs(30);
            loop {
                match service.members_replace(lost as u32).await {
                    Ok(pools_with_losses) => return pools_with_losses,
                    Err(error) if error.status() == Status::NOT_EMPTY => {
                        let members = service.members().await.expect("an answer").members;
                        let others_run = members
                            .iter()
                            .all(|member| member.rank == lost as u32 || member.state == MemberState::Joined);
                        let poorer = service.members_replace_forced(lost as u32).await.expect("given up");
                        assert!(poorer > 0 || !others_run, "it was refused, and loses nothing: {error}");
                        return poorer;
                    }
                    // It was there until a moment ago.
                    Err(error) => assert!(env.clock().now() < until, "{error}"),
                }
                env.clock().sleep_until(env.clock().now() + Duration::from_millis(10)).await;
            }
        })
    }

    /// Starts engines on empty disks.
    fn replace_disks(&self, ranks: &[usize]) {
        for rank in ranks {
            self.owner.replaced[*rank].update(|replaced| replaced + 1);
            self.engines[*rank].restart();
            let emptied = self.sim.block_on(&self.engines[*rank], async |env| {
                for folder in ["system", "pools", "vpools", "cells"] {
                    env.media().remove(folder).await.expect("removed");
                }
            });
            emptied.expect("it ends");
            self.machines.start(*rank);
        }
    }

    fn client(&self, env: &SimEnv) -> Service<SimEnv> {
        let endpoint = Endpoint::of(env).unwrap_or_else(|| Endpoint::new(env, EndpointConfig::default()));
        let caller = Caller::new(endpoint, ClientConfig::new(Identity { uid: 1000, gid: 1000 }));
        Service::of_engines(caller, self.engines.iter().map(|engine| vec![engine.address(0)]).collect())
    }
}

fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

/// Opens an object that lies on all targets.
async fn open(service: &Service<SimEnv>) -> Kv<Container<SimEnv>> {
    let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
    let handle = pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened");
    let object = ObjectId::new(ObjectType::KeyValue, KeyOrder::Hashed, KeyOrder::Hashed, SX, (0, 0, 1));
    Kv::open(&Container::new(&handle), object).expect("a KV")
}

async fn array(service: &Service<SimEnv>) -> Array<Container<SimEnv>> {
    let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
    let handle = pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened");
    let object = ObjectId::new(ObjectType::Array, KeyOrder::Hashed, KeyOrder::Hashed, SX, (0, 0, 2));
    Array::open(&Container::new(&handle), object).expect("an array")
}

/// What clients were told, and how long they have waited.
#[derive(Default)]
struct Told {
    values: RefCell<BTreeMap<(u64, u64), u64>>,
    longest: Cell<Duration>,
    stops: Cell<bool>,
    ended: Cell<u64>,
}

/// Writes to all targets until it is stopped.
async fn write(env: SimEnv, service: Service<SimEnv>, writer: u64, told: Rc<Told>) {
    let kv = open(&service).await;
    for number in 1u64.. {
        let (key, begun) = (number % KEYS, env.clock().now());
        let put = kv.put(EPOCH_NOW, format!("{writer}.{key}").as_bytes(), &number.to_le_bytes()).await;
        put.expect("written");
        told.values.borrow_mut().insert((writer, key), number);
        told.longest.set(told.longest.get().max(env.clock().now().since(begun)));
        if told.stops.get() {
            break;
        }
        env.clock().sleep_until(env.clock().now() + Duration::from_millis(3)).await;
    }
    told.ended.set(told.ended.get() + 1);
}

/// Changes what two engines have, at once, until it is stopped: one of them asks the other.
async fn change_two(env: SimEnv, service: Service<SimEnv>, told: Rc<Told>) {
    let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
    let handle = pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened");
    let container = Container::new(&handle);
    let object = ObjectId::new(ObjectType::KeyValue, KeyOrder::Hashed, KeyOrder::Hashed, SX, (0, 0, 3));
    for number in 0u64.. {
        let (begun, value) = (env.clock().now(), number.to_le_bytes());
        let records = [(&b"number"[..], &value[..])];
        let targets = (ENGINES * CORES as usize) as u64;
        let steps = [number % targets, (number + targets / 2) % targets].map(|ordinal| Step {
            at: ObjectAddress { ordinal: ordinal as u32, object, map_version: 0 },
            dkey: b"",
            conditions: Vec::new(),
            change: Change::Set(&records),
        });
        container.transact(&steps).await.expect("changed");
        told.longest.set(told.longest.get().max(env.clock().now().since(begun)));
        if told.stops.get() {
            break;
        }
    }
    told.ended.set(told.ended.get() + 1);
}

async fn make(service: Service<SimEnv>) {
    make_on(service, Vec::new()).await;
}

async fn make_on(service: Service<SimEnv>, ranks: Vec<u32>) {
    let label = Some("tank".parse().expect("a label"));
    let spec = PoolSpec { label, bytes: 256 << 20, ranks, ..PoolSpec::default() };
    service.pool_create(&spec).await.expect("a pool");
    let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
    let label = Some("box".parse().expect("a label"));
    pool.container_create(label, ContainerProperties::default(), None).await.expect("a container");
    pool.disconnect().await.expect("disconnected");
}

/// Clients that write for as long as the test wants.
fn begin_writing(system: &System) -> Rc<Told> {
    system.do_task(|_, service| make(service));
    let told = Rc::new(Told::default());
    for writer in 0..WRITERS {
        let node = system.sim.add_node(1);
        let (service, told) = (Cell::new(Some(system.client(&node.env(0)))), told.clone());
        node.start(move |env| write(env, service.take().expect("one xstream"), writer, told.clone()));
    }
    let node = system.sim.add_node(1);
    let (service, changer) = (Cell::new(Some(system.client(&node.env(0)))), told.clone());
    node.start(move |env| change_two(env, service.take().expect("one xstream"), changer.clone()));
    told
}

/// Ends them, and looks for what they were told. Returns how much is missing.
fn lost_by(system: &System, told: &Told) -> usize {
    told.stops.set(true);
    system.run(Duration::from_secs(1));
    assert_eq!(told.ended.get(), WRITERS + 1, "all go on");
    let (values, longest) = (told.values.take(), told.longest.get());
    println!("{} values; the longest call took {longest:?}", values.len());
    assert!(longest < Duration::from_secs(10), "{longest:?}");
    system.do_task(async |_, service| {
        let (kv, mut lost) = (open(&service).await, 0);
        for ((writer, key), number) in values {
            let found = kv.get(EPOCH_NOW, format!("{writer}.{key}").as_bytes()).await.expect("an answer");
            let is_there = found.value().is_some_and(|found| found == number.to_le_bytes());
            lost += usize::from(!is_there);
        }
        lost
    })
}

fn check_all(system: &System, told: &Told) {
    assert_eq!(lost_by(system, told), 0, "nothing is lost");
}

/// A system of so many engines whose clients write, and which has just lost one.
fn lose_one(seed: u64, engines: usize) -> (System, Rc<Told>, usize) {
    println!("seed {seed}");
    let system = System::new(seed, engines);
    let told = begin_writing(&system);
    system.run(Duration::from_secs(5));
    let lost = system.sim.choose(engines as u64) as usize;
    println!("engine {lost} is lost");
    system.engines[lost].kill(Loss::Power);
    (system, told, lost)
}

#[test]
fn a_lost_engine_is_served_from_its_copy() {
    for seed in seeds_of(0..6) {
        let (system, told, lost) = lose_one(seed, ENGINES);
        system.run(Duration::from_secs(12));
        assert!(system.primaries().iter().all(|primary| primary.is_some_and(|rank| rank != lost)));
        check_all(&system, &told);
    }
}

/// Each engine is lost in turn, and comes back. Then it has what was written meanwhile, and serves again.
#[test]
fn an_engine_that_returns_gets_what_it_has_missed() {
    for seed in seeds_of(0..6) {
        println!("seed {seed}");
        let system = System::new(seed, ENGINES);
        let told = begin_writing(&system);
        for _ in 0..4 {
            system.run(Duration::from_secs(5));
            let lost = system.sim.choose(ENGINES as u64) as usize;
            let time = Duration::from_millis(system.sim.choose(12_000));
            if system.sim.choose(2) == 0 {
                println!("engine {lost} stands still for {time:?}");
                system.engines[lost].freeze(time);
                system.run(time);
            } else {
                println!("engine {lost} is lost for {time:?}");
                system.engines[lost].kill(Loss::Power);
                system.run(time);
                system.start_again(lost);
            }
            println!("engine {lost} is back");
            system.run(Duration::from_secs(10));
            assert!(system.is_at_home(), "{:?}", system.vpools());
        }
        check_all(&system, &told);
    }
}

/// An engine stands still until another storage is about to serve. What it cannot write any more is no failure of its media.
#[test]
fn who_has_lost_his_turn_refuses_nobody_for_good() {
    for seed in seeds_of(0..8) {
        println!("seed {seed}");
        let system = System::new(seed, ENGINES);
        let told = begin_writing(&system);
        for _ in 0..6 {
            let slow = system.sim.choose(ENGINES as u64) as usize;
            let time = Duration::from_millis(1500 + system.sim.choose(3000));
            println!("engine {slow} stands still for {time:?}");
            system.engines[slow].freeze(time);
            system.run(time + Duration::from_secs(8));
        }
        check_all(&system, &told);
    }
}

/// With two copies two engines may be lost, at once or one after the other. Those that hold the copies of one are the worst.
#[test]
fn two_copies_survive_two_losses() {
    for seed in seeds_of(0..4) {
        println!("seed {seed}");
        let system = System::with_copies(seed, 5, 2);
        let told = begin_writing(&system);
        system.run(Duration::from_secs(5));
        assert!(system.vpools().iter().all(|vpool| vpool.in_sync.len() == 3));
        let one = system.sim.choose(5) as usize;
        let holder = system.partners(one)[system.sim.choose(2) as usize];
        let pause = Duration::from_secs([0, 12][seed as usize % 2]);
        println!("engine {one} is lost, and engine {holder} after {pause:?}");
        system.engines[one].kill(Loss::Power);
        system.run(pause);
        system.engines[holder].kill(Loss::Power);
        system.run(Duration::from_secs(15));
        assert!(system.primaries().iter().all(Option::is_some));
        for back in [one, holder] {
            system.start_again(back);
        }
        system.run(Duration::from_secs(15));
        assert!(system.is_at_home(), "{:?}", system.vpools());
        check_all(&system, &told);
    }
}

/// An administrator gives up an engine while another one is about to serve what it had.
#[test]
fn what_is_copied_is_never_given_up() {
    for seed in seeds_of(0..6) {
        let (system, told, lost) = lose_one(seed, ENGINES);
        assert_eq!(system.give_up(lost), 0);
        system.run(Duration::from_secs(10));
        check_all(&system, &told);
    }
}

/// An engine stands still. Meanwhile the disk is lost that has its copy, and an empty one takes the place of that. Nobody takes the empty one for
/// the copy.
#[test]
fn an_empty_disk_is_no_copy() {
    for seed in seeds_of(0..4) {
        println!("seed {seed}");
        let system = System::new(seed, 5);
        let told = begin_writing(&system);
        system.run(Duration::from_secs(5));
        let still = system.sim.choose(5) as usize;
        let holder = system.partner(still);
        println!("engine {still} stands still, and the disk of engine {holder} is lost");
        system.engines[still].freeze(Duration::from_secs(15));
        system.engines[holder].kill(Loss::Power);
        system.give_up(holder);
        system.replace_disks(&[holder]);
        system.run(Duration::from_secs(20));
        // Clients have waited for the one that stood still: nobody else had everything.
        told.longest.set(Duration::ZERO);
        check_all(&system, &told);
    }
}

/// An engine is lost, and one that has taken over from it starts again. It has the only complete replica of some vpools.
#[test]
fn the_last_complete_replica_serves_again_after_a_restart() {
    for seed in seeds_of(0..4) {
        let (system, told, first) = lose_one(seed, 5);
        system.run(Duration::from_secs(12));
        let second = system.primaries()[first * CORES as usize].expect("another replica serves");
        println!("engine {second} is away for a while, too");
        system.engines[second].kill(Loss::Power);
        system.run(Duration::from_secs(7));
        system.start_again(second);
        system.run(Duration::from_secs(10));
        told.longest.set(Duration::ZERO);
        check_all(&system, &told);
    }
}

/// An engine is lost, another one serves its first vpool, and nobody writes any more. Returns both.
fn failed_over(seed: u64) -> (System, Rc<Told>, usize, usize) {
    let (system, told, first) = lose_one(seed, 5);
    system.run(Duration::from_secs(12));
    let second = system.primaries()[first * CORES as usize].expect("another replica serves");
    told.stops.set(true);
    (system, told, first, second)
}

/// An engine is lost, and then one that has taken over from it. What only that one had is gone, and an administrator hears it. Both begin anew.
#[test]
fn engines_that_are_lost_with_all_replicas_of_a_vpool_begin_anew() {
    for seed in seeds_of(0..4) {
        let (system, told, first, second) = failed_over(seed);
        system.run(Duration::from_secs(1));
        println!("engine {second} is lost, too");
        system.engines[second].kill(Loss::Power);
        assert_eq!(system.give_up(second), 1, "pools with losses");
        assert_eq!(system.give_up(first), 0, "it had no complete replica");
        assert_eq!(system.give_up(second), 1, "a loss stays reported");
        system.replace_disks(&[second, first]);
        system.run(Duration::from_secs(10));
        system.do_task(async |_, service| {
            let members = service.members().await.expect("an answer").members;
            assert!(members.iter().all(|member| member.state == MemberState::Joined), "{members:?}");
            let spec = PoolSpec { label: "new".parse().ok(), bytes: 256 << 20, ..PoolSpec::default() };
            assert_eq!(service.pool_create(&spec).await.expect("a pool").targets, 5 * CORES);
        });
        // A client that asks for a lost vpool hears that, and does not wait for a primary that is gone.
        let values: Vec<_> = told.values.take().into_iter().collect();
        let (found, lost) = system.do_task(async move |env, service| {
            let (kv, begun, mut found, mut lost) = (open(&service).await, env.clock().now(), 0, 0);
            for ((writer, key), number) in values.into_iter().take(200) {
                match kv.get(EPOCH_NOW, format!("{writer}.{key}").as_bytes()).await {
                    Ok(value) => {
                        assert_eq!(value.value().as_deref(), Some(&number.to_le_bytes()[..]));
                        found += 1;
                    }
                    Err(DsrError::Target { status, message, .. }) => {
                        assert_eq!(Status(status), Status::MEDIA_FAILED, "{message}");
                        lost += 1;
                    }
                    Err(error) => panic!("{error}"),
                }
            }
            assert!(env.clock().now().since(begun) < Duration::from_secs(5), "nobody waits");
            (found, lost)
        });
        assert!(found > 0 && lost > 0, "{found} values are there, and {lost} lost");
    }
}

/// Damages what lies on the media of engines in files with such names. Returns how often.
fn damage(system: &System, engines: &[Node], folder: &str, end: &str) -> usize {
    let files = engines
        .iter()
        .flat_map(|engine| engine.disk().files().into_iter().map(|(path, _)| (engine.clone(), path)));
    damage_files(
        system,
        &Vec::from_iter(files.filter(|(_, path)| path.starts_with(folder) && path.ends_with(end))),
    )
}

fn damage_files(system: &System, files: &[(Node, String)]) -> usize {
    let mut damaged = 0;
    for (engine, path) in files {
        let disk = engine.disk();
        for _ in 0..8 {
            let Some(byte) = disk.written_byte(path, 1) else { continue };
            damaged += usize::from(match system.sim.choose(4) {
                0 => disk.break_sector(path, byte),
                _ => disk.flip_bit(path, byte * 8),
            });
        }
    }
    damaged
}

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Primary,
    Secondary,
}

/// The files with such names of the replicas that have a role now, on these engines.
fn files_of(system: &System, ranks: Range<usize>, role: Role, end: &str) -> Vec<(Node, String)> {
    let mut files = Vec::new();
    for (ordinal, primary) in (0..).zip(system.primaries()) {
        for rank in ranks.clone().filter(|rank| (primary == Some(*rank)) == (role == Role::Primary)) {
            let paths =
                system.replica_files(rank, ordinal).into_iter().filter(|(path, _)| path.ends_with(end));
            files.extend(paths.map(|(path, _)| (system.engines[rank].clone(), path)));
        }
    }
    files
}

/// What has decayed in a storage is taken from its copy, and is whole again: then the copy may decay.
#[test]
fn what_decays_is_mended_from_the_copy() {
    const BYTES: usize = 3 << 20;
    for seed in seeds_of(0..4) {
        let system = System::new(seed, ENGINES);
        system.do_task(|_, service| make(service));
        let bytes: Vec<u8> = (0..BYTES).map(|at| (at * at / 999) as u8).collect();
        let written = bytes.clone();
        system.do_task(async move |_, service| {
            let data = IoBuffer::copy_of(&written);
            array(&service).await.write(EPOCH_NOW, 0, data).await.1.expect("written");
        });
        system.run(Duration::from_secs(5));
        for role in [Role::Primary, Role::Secondary] {
            assert!(damage_files(&system, &files_of(&system, 0..ENGINES, role, "/blocks")) > 20);
            let read = system.do_task(async |_, service| {
                let (read, outcome) = array(&service).await.read(EPOCH_NOW, 0, IoBuffer::zeroed(BYTES)).await;
                outcome.expect("read");
                read.as_slice().to_vec()
            });
            assert!(read == bytes, "what was read is not what was written");
        }
    }
}

/// Chunks of a write that begins within a block share blocks. The scrubber must not bring one to the copy that it has verified in part only.
#[test]
fn a_block_of_two_chunks_is_mended_from_the_copy() {
    assert!(survives_decay_of_all_blocks(None));
    assert!(!survives_decay_of_all_blocks(Some(Bug::SpreadDecay)), "nobody notices decay that spreads");
}

fn survives_decay_of_all_blocks(bug: Option<Bug>) -> bool {
    const BYTES: usize = 600 << 10;
    let scrub = ScrubConfig { period: Duration::from_secs(10), ..ScrubConfig::default() };
    let system = System::scrubbed(0, ENGINES, 1, scrub);
    bug.into_iter().for_each(|bug| system.sim.plant(bug));
    system.do_task(|_, service| make(service));
    let bytes: Vec<u8> = (0..BYTES).map(|at| (at * at / 999) as u8).collect();
    let written = IoBuffer::copy_of(&bytes);
    system.do_task(async |_, service| {
        array(&service).await.write(EPOCH_NOW, 100, written).await.1.expect("written")
    });
    system.run(Duration::from_secs(5));
    for (engine, path) in files_of(&system, 0..ENGINES, Role::Primary, "/blocks") {
        for end in (1..=BYTES as u64 / 4096).map(|block| block * 4096) {
            engine.disk().flip_bit(&path, end * 8 - 1);
        }
    }
    system.run(Duration::from_secs(15));
    let (read, outcome) = system.do_task(async |_, service| {
        array(&service).await.read(EPOCH_NOW, 100, IoBuffer::zeroed(BYTES)).await
    });
    outcome.is_ok() && read.as_slice() == bytes
}

/// Copies decay. Then a storage is lost, and its copy serves. Returns whether everything is there.
fn survives_decay(seed: u64, files: &[&str], bug: Option<Bug>) -> bool {
    const BYTES: usize = 3 << 20;
    let scrub = ScrubConfig { period: Duration::from_secs(10), ..ScrubConfig::default() };
    let system = System::scrubbed(seed, ENGINES, 1, scrub);
    bug.into_iter().for_each(|bug| system.sim.plant(bug));
    system.do_task(|_, service| make(service));
    let bytes: Vec<u8> = (0..BYTES).map(|at| (at * at / 999) as u8).collect();
    let written = bytes.clone();
    system.do_task(async move |_, service| {
        let data = IoBuffer::copy_of(&written);
        array(&service).await.write(EPOCH_NOW, 0, data).await.1.expect("written");
    });
    system.run(Duration::from_secs(12));
    for file in files {
        assert!(damage_files(&system, &files_of(&system, 0..ENGINES, Role::Secondary, file)) > 20);
    }
    system.run(Duration::from_secs(15));
    let lost = system.sim.choose(ENGINES as u64) as usize;
    system.engines[lost].kill(Loss::Power);
    system.run(Duration::from_secs(10));
    system.do_task(async move |_, service| {
        let (read, outcome) = array(&service).await.read(EPOCH_NOW, 0, IoBuffer::zeroed(BYTES)).await;
        outcome.is_ok() && read.as_slice() == bytes
    })
}

#[test]
fn what_decays_in_a_copy_is_found_before_it_serves() {
    assert!((0..4).all(|seed| survives_decay(seed, &["/blocks", "/heap"], None)));
    let noticed = (0..10).find(|seed| !survives_decay(*seed, &["/blocks"], Some(Bug::ForgottenDecay)));
    assert!(noticed.is_some(), "nobody notices copies that have decayed");
}

/// An engine is lost, and does not return. After a while another one has a copy, too. Then the one that has taken over may be lost.
#[test]
fn who_does_not_return_is_copied_elsewhere() {
    for seed in seeds_of(0..2) {
        let (system, told, _, second) = failed_over(seed);
        system.run(Duration::from_secs(630));
        println!("engine {second} is lost, too");
        system.engines[second].kill(Loss::Power);
        system.run(Duration::from_secs(15));
        assert_eq!(lost_by(&system, &told), 0);
    }
}

/// An engine cannot open what it has stored. Its copy serves until that is mended.
#[test]
fn a_damaged_storage_is_served_from_its_copy() {
    for seed in seeds_of(0..4) {
        println!("seed {seed}");
        let system = System::new(seed, ENGINES);
        let told = begin_writing(&system);
        system.run(Duration::from_secs(5));
        let one = system.sim.choose(ENGINES as u64) as usize;
        let heaps = files_of(&system, one..one + 1, Role::Primary, "/heap");
        system.engines[one].kill(Loss::Power);
        assert!(damage_files(&system, &heaps) > 8);
        system.start_again(one);
        system.run(Duration::from_secs(20));
        assert!(system.is_at_home(), "{:?}", system.vpools());
        check_all(&system, &told);
    }
}

/// Two faults within a moment. Whatever is acknowledged in between is on a storage that may take over. Returns how much is lost.
fn lost_within_a_moment(seed: u64, bug: Option<Bug>, faults: impl Fn(&System, usize, usize)) -> usize {
    let system = System::new(seed, ENGINES);
    let told = begin_writing(&system);
    system.run(Duration::from_secs(4));
    let one = system.sim.choose(ENGINES as u64) as usize;
    let holder = system.partner(one);
    if let Some(bug) = bug {
        system.plant_in_table(bug);
    }
    faults(&system, one, holder);
    if !system.engines[one].is_alive() {
        // The holder has restarted, so the metadata and then the vpools wait for the replica that may be newer.
        system.run(Duration::from_secs(30));
        assert!(told.longest.take() < Duration::from_secs(30));
    }
    system.run(Duration::from_secs(12));
    lost_by(&system, &told)
}

/// The faults as they are survived, and with a planted bug, which must be noticed: something is lost, or cannot be served.
fn check_rule(bug: Bug, faults: impl Fn(&System, usize, usize)) {
    assert!((0..4).all(|seed| lost_within_a_moment(seed, None, &faults) == 0), "nothing is lost");
    let is_survived = |seed: &u64| {
        let lost = AssertUnwindSafe(|| lost_within_a_moment(*seed, Some(bug), &faults));
        catch_unwind(lost).is_ok_and(|lost| lost == 0)
    };
    let noticed = (0..40).find(|seed| !is_survived(seed));
    println!("{bug:?} is noticed with seed {noticed:?}");
    assert!(noticed.is_some(), "nobody notices {bug:?}");
}

impl System {
    /// Plants a bug that makes the table wrong. The marks of the replicas would make up for it, so they are not compared.
    fn plant_in_table(&self, bug: Bug) {
        self.sim.plant(bug);
        self.sim.plant(daos_dsm_control::BELIEVED_ROW);
        self.sim.plant(daos_dsr_service::BELIEVED_REGIONS);
    }

    fn run_a_moment(&self) {
        self.run(Duration::from_millis(self.sim.choose(500)));
    }
}

/// An engine and the one that has its copy lose power together, and only that other one comes back.
///
/// It was back so soon that the leader took the dead primary for alive, and dropped the only replica that could serve.
#[test]
fn what_is_acknowledged_is_on_media_at_the_copy() {
    check_rule(Bug::ForgottenCopy, |system, one, holder| {
        system.run_a_moment();
        system.engines[one].kill(Loss::Power);
        system.restart(holder);
    });
}

/// The holder starts again, and has forgotten the copy. Later the engine dies whose copy that was.
#[test]
fn nobody_goes_on_without_a_copy_before_that_is_agreed_on() {
    check_rule(Bug::ForgottenStrike, |system, one, holder| {
        // The leader does not hear of the restart, unless it is one of the two.
        let third = ENGINES - one - holder;
        system.sim.partition(&system.engines[holder], &system.engines[third]);
        system.engines[holder].kill(Loss::Process);
        system.start_again(holder);
        system.run_a_moment();
        system.engines[one].kill(Loss::Power);
        system.sim.heal_all();
        system.run(Duration::from_secs(7));
        // Unless the copy was struck off, it has taken over by now.
        system.start_again(one);
    });
}

#[test]
fn what_an_engine_has_missed_is_found_by_comparing() {
    check_rule(Bug::ForgottenDifference, |system, one, _| {
        system.engines[one].kill(Loss::Power);
        system.run(Duration::from_secs(6));
        system.start_again(one);
        let is_back = || system.hosted(one).len() == CORES as usize;
        system.sim.run_until(Duration::from_secs(8), is_back).expect("it can open what it has got");
        // Pages that it lacks would be taken from the copy, and no client would notice.
        system.run(Duration::from_secs(3));
        assert!(system.is_at_home(), "{:?}", system.vpools());
        assert!(system.hosted(one).iter().all(|target| target.usage().cache.mended_pages == 0));
    });
}
