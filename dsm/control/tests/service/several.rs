//! A system of several engines.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::machines::Description;
use daos_dsm::{
    access::{Capabilities, Identity, Revocations},
    client::{
        Caller, ClientConfig, ContainerHandle, ObjectIo, OpenOptions, Parts, PoolHandle, PoolSpec, Service,
    },
    rpc::{
        control::ContainerProperties,
        object::{EPOCH_NOW, UpdateRecord, flags},
    },
};
use daos_dsm_control::ServiceConfig;
use daos_xstream::{
    Clock, CoreId, Env, Rng,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation};

use crate::common::{at, kv, label, name, seeds};

const ENGINES: usize = 3;
pub const CORES: u32 = 2;
const POOL_BYTES: u64 = 256 << 20;

pub struct Engines {
    pub sim: Simulation,
    pub engines: Vec<Node>,
    /// How many engines have come up, each time that they were started.
    pub up: Rc<Cell<u32>>,
    /// What each engine knows of revoked keys, since its last start.
    pub revocations: RefCell<Vec<Revocations>>,
    is_described: bool,
}

impl Engines {
    pub fn new(seed: u64) -> Self {
        Self::with(seed, Config::default())
    }

    pub fn with(seed: u64, config: Config) -> Self {
        Self::of(Simulation::new(seed, config), false)
    }

    /// Engines that tell their host names, `host0` and so on.
    pub fn described(seed: u64) -> Self {
        Self::of(Simulation::new(seed, Config::default()), true)
    }

    fn of(sim: Simulation, is_described: bool) -> Self {
        let engines: Vec<Node> = (0..ENGINES).map(|_| sim.add_node(CORES)).collect();
        engines.iter().for_each(Node::trust);
        let revocations = RefCell::new(vec![Revocations::default(); ENGINES]);
        let system = Self { sim, engines, up: Rc::default(), revocations, is_described };
        (0..ENGINES).for_each(|rank| system.start(rank));
        system.wait_for(ENGINES as u32);
        system
    }

    pub fn start(&self, rank: usize) {
        self.start_with(rank, uuid::Uuid::from_u128(rank as u128 + 1));
    }

    /// Starts the engine of a rank with a storage of this name.
    pub fn start_with(&self, rank: usize, storage: uuid::Uuid) {
        let config = daos_sim_engine::member(&self.engines, rank, &ServiceConfig::default());
        let description = Description { host: format!("host{rank}"), version: "1.0".to_owned() };
        let config =
            ServiceConfig { storage, description: self.is_described.then_some(description), ..config };
        self.revocations.borrow_mut()[rank] = config.system.as_ref().expect("a member").revocations.clone();
        let up = self.up.clone();
        self.engines[rank].start(move |env| {
            let (config, up) = (config.clone(), up.clone());
            async move {
                let core = env.core();
                daos_sim_engine::serve(env, config).await.expect("the services start");
                if core == CoreId(0) {
                    up.set(up.get() + 1);
                }
            }
        });
    }

    pub fn wait_for(&self, up: u32) {
        self.sim.run_until(Duration::from_secs(120), || self.up.get() >= up).expect("the engines come up");
    }

    pub fn restart(&self, rank: usize) {
        self.engines[rank].kill(Loss::Power);
        self.engines[rank].restart();
        self.start(rank);
    }

    /// Something happens to an engine, or between two.
    fn trouble(&self) {
        self.sim.run_for(Duration::from_millis(500 + self.sim.choose(2000))).expect("it goes on");
        let [one, other] = [(); 2].map(|()| self.sim.choose(ENGINES as u64) as usize);
        match self.sim.choose(4) {
            0 => self.engines[one].freeze(Duration::from_millis(self.sim.choose(3000))),
            1 if one != other => {
                self.sim.partition(&self.engines[one], &self.engines[other]);
                self.sim.run_for(Duration::from_millis(self.sim.choose(4000))).expect("it goes on");
                self.sim.heal_all();
            }
            _ => {
                let before = self.up.get();
                self.restart(one);
                self.wait_for(before + 1);
            }
        }
    }

    /// Whether an engine leads the services.
    pub fn leads(&self, rank: usize) -> bool {
        let node = self.sim.add_node(1);
        let endpoint = Endpoint::new(&node.env(0), EndpointConfig::default());
        let config = ClientConfig {
            call_timeout: Duration::from_millis(100),
            ..ClientConfig::new(Identity { uid: 1000, gid: 1000 })
        };
        let service = Service::new(Caller::new(endpoint, config), vec![self.engines[rank].address(0)]);
        let listed = self.sim.block_on(&node, |_| async move { service.pool_list().await.is_ok() });
        listed.expect("it ends")
    }

    /// Engines that do not lead the services.
    pub fn followers(&self) -> Vec<usize> {
        (0..ENGINES).filter(|rank| !self.leads(*rank)).collect()
    }

    /// What a client process works with.
    pub fn client(&self, env: &SimEnv) -> Service<SimEnv> {
        let endpoint = Endpoint::of(env).unwrap_or_else(|| Endpoint::new(env, EndpointConfig::default()));
        let caller = Caller::new(endpoint, ClientConfig::new(Identity { uid: 1000, gid: 1000 }));
        Service::of_engines(caller, self.engines.iter().map(|engine| vec![engine.address(0)]).collect())
    }
}

pub async fn make(service: &Service<SimEnv>) {
    let spec = PoolSpec { label: Some(label("tank")), bytes: POOL_BYTES, ..PoolSpec::default() };
    service.pool_create(&spec).await.expect("a pool");
    let pool = connect(service).await;
    pool.container_create(Some(label("box")), ContainerProperties::default(), None)
        .await
        .expect("a container");
    pool.disconnect().await.expect("disconnected");
}

pub async fn connect(service: &Service<SimEnv>) -> PoolHandle<SimEnv> {
    service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected")
}

pub async fn open(service: &Service<SimEnv>) -> (ContainerHandle<SimEnv>, ObjectIo<SimEnv>) {
    let handle =
        connect(service).await.container_open(name("box"), OpenOptions::WRITE).await.expect("opened");
    let io = handle.objects();
    (handle, io)
}

pub async fn put(io: &ObjectIo<SimEnv>, ordinal: u32, key: &str, value: u64) -> bool {
    let records = [UpdateRecord::Value { key: key.as_bytes(), value: &value.to_le_bytes() }];
    io.update(at(ordinal, kv(1)), EPOCH_NOW, flags::LAST_WINS, b"", &records).await.is_ok()
}

pub async fn get(io: &ObjectIo<SimEnv>, ordinal: u32, key: &str) -> Option<u64> {
    let value = crate::common::get(io, ordinal, EPOCH_NOW.0, key).await?;
    Some(u64::from_le_bytes(value.try_into().expect("eight bytes")))
}

/// What clients were told.
#[derive(Default)]
struct Told {
    /// The last value of each key, by target and writer.
    values: BTreeMap<(u32, u64), u64>,
    /// Containers that were made (`true`) or destroyed.
    containers: BTreeMap<u64, bool>,
    /// Of these, some whose last change may or may not have been made.
    doubtful: BTreeSet<u64>,
}

/// Writes to all targets, until it is stopped.
async fn write(
    env: SimEnv,
    service: Service<SimEnv>,
    writer: u64,
    told: Rc<RefCell<Told>>,
    stop: Rc<Cell<bool>>,
) {
    let (_handle, io) = open(&service).await;
    for number in 1.. {
        let ordinal = (number % u64::from(CORES * ENGINES as u32)) as u32;
        if put(&io, ordinal, &format!("key {writer}"), number).await {
            told.borrow_mut().values.insert((ordinal, writer), number);
        }
        if stop.get() {
            return;
        }
        env.clock().sleep_until(env.clock().now() + Duration::from_millis(5)).await;
    }
}

/// Makes containers and destroys them, until it is stopped.
async fn manage(env: SimEnv, service: Service<SimEnv>, told: Rc<RefCell<Told>>, stop: Rc<Cell<bool>>) {
    let pool = connect(&service).await;
    for number in 0.. {
        let name_of = |number| name(&format!("c{number}"));
        let made =
            pool.container_create(label(&format!("c{number}")).into(), ContainerProperties::default(), None);
        if made.await.is_err() {
            told.borrow_mut().doubtful.insert(number);
        }
        told.borrow_mut().containers.insert(number, true);
        if number % 3 == 2 {
            let gone = number - 1;
            if pool.container_destroy(name_of(gone), false).await.is_err() {
                told.borrow_mut().doubtful.insert(gone);
            }
            told.borrow_mut().containers.insert(gone, false);
        }
        if stop.get() {
            return;
        }
        env.clock().sleep_until(env.clock().now() + Duration::from_millis(30)).await;
    }
}

/// A pool spans all engines. What was acknowledged, and whatever was made, outlives each of them, whoever leads the services.
/// `SEVERAL_SEEDS=100..200` runs these.
#[test]
fn engines_are_one_system_while_some_fail() {
    let (mut values, mut containers) = (0, 0);
    for seed in seeds("SEVERAL_SEEDS", 0..6) {
        println!("seed {seed}");
        let system = Engines::new(seed);
        let client = system.sim.add_node(1);
        let service = system.client(&client.env(0));
        system.sim.block_on(&client, |_| async move { make(&service).await }).expect("it ends");
        let told: Rc<RefCell<Told>> = Rc::default();
        let (stop, ended) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(0)));
        for number in 0..4u64 {
            let node = system.sim.add_node(1);
            let (told, stop, ended) = (told.clone(), stop.clone(), ended.clone());
            let service = Cell::new(Some(system.client(&node.env(0))));
            node.start(move |env| {
                let (told, stop, ended) = (told.clone(), stop.clone(), ended.clone());
                let service = service.take().expect("a client has one xstream");
                async move {
                    match number {
                        0 => manage(env, service, told, stop).await,
                        _ => write(env, service, number, told, stop).await,
                    }
                    ended.set(ended.get() + 1);
                }
            });
        }
        (0..6).for_each(|_| system.trouble());
        stop.set(true);
        system.sim.run_until(Duration::from_secs(200), || ended.get() == 4).expect("the clients end");
        let service = system.client(&client.env(0));
        let told = told.take();
        assert!(told.values.len() == 18 && told.values.values().max() > Some(&100), "{:?}", told.values);
        values += told.values.len();
        containers += told.containers.len();
        let checked = system.sim.block_on(&client, move |_| async move {
            let (handle, io) = open(&service).await;
            for ((ordinal, writer), number) in told.values {
                let found = get(&io, ordinal, &format!("key {writer}")).await;
                assert!(
                    found >= Some(number),
                    "target {ordinal}, writer {writer}: {found:?} instead of {number}"
                );
            }
            let list = handle.pool().list_containers().await.expect("a list");
            let listed: BTreeSet<String> =
                list.into_iter().filter_map(|entry| Some(entry.label?.to_string())).collect();
            for (number, is_there) in told.containers {
                let found = listed.contains(&format!("c{number}"));
                assert!(found == is_there || told.doubtful.contains(&number), "container c{number}: {found}");
            }
            handle.close().await.expect("closed");
            service.pool_destroy(name("tank"), true).await.expect("destroyed");
            assert!(service.pool_list().await.expect("a list").is_empty());
        });
        checked.expect("it ends");
        for engine in &system.engines {
            let files = engine.disk().files().into_iter();
            let left: Vec<_> = files.filter(|(path, _)| path.starts_with("pools/")).collect();
            assert!(left.is_empty(), "engine {} still has {left:?}", engine.number());
        }
    }
    println!("{values} values and {containers} containers were as clients were told");
}

const ACCOUNTS: u32 = CORES * ENGINES as u32;
const BALANCE: u64 = 100;

/// Moves one from an account to another, if both are as they were read. Accounts lie on different targets.
pub async fn transfer(io: &ObjectIo<SimEnv>, from: u32, to: u32) -> bool {
    let (Some(rich), Some(poor)) = (get(io, from, "balance").await, get(io, to, "balance").await) else {
        return false;
    };
    if rich == 0 {
        return false;
    }
    let mut parts = Parts::default();
    for (account, before, after) in [(from, rich, rich - 1), (to, poor, poor + 1)] {
        let records = [
            UpdateRecord::Holds { key: b"balance", value: &before.to_le_bytes() },
            UpdateRecord::Value { key: b"balance", value: &after.to_le_bytes() },
        ];
        parts.update(at(account, kv(1)), b"", &records);
    }
    io.transact(at(from, kv(1)), parts).await.is_ok()
}

/// A transaction over targets of several engines is made as a whole or not at all, whichever of them fail. Every snapshot shows that.
/// `MONEY_SEEDS=100..200` runs these.
#[test]
fn money_is_neither_made_nor_lost_between_engines() {
    let (transfers, snapshots) = (Rc::new(Cell::new(0u32)), Rc::new(Cell::new(0u32)));
    for seed in seeds("MONEY_SEEDS", 0..6) {
        println!("seed {seed}");
        let system = Engines::new(seed);
        let client = system.sim.add_node(1);
        let service = system.client(&client.env(0));
        let opened = system.sim.block_on(&client, |_| async move {
            make(&service).await;
            let (_handle, io) = open(&service).await;
            for account in 0..ACCOUNTS {
                assert!(put(&io, account, "balance", BALANCE).await);
            }
        });
        opened.expect("it ends");
        let (stop, ended) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(0)));
        for number in 0..4u32 {
            let node = system.sim.add_node(1);
            let (stop, ended) = (stop.clone(), ended.clone());
            let (transfers, snapshots) = (transfers.clone(), snapshots.clone());
            let service = Cell::new(Some(system.client(&node.env(0))));
            node.start(move |env| {
                let (stop, ended) = (stop.clone(), ended.clone());
                let (transfers, snapshots) = (transfers.clone(), snapshots.clone());
                let service = service.take().expect("a client has one xstream");
                async move {
                    let (handle, io) = open(&service).await;
                    while !stop.get() {
                        if number == 0 {
                            if let Ok(epoch) = handle.snapshot_create(EPOCH_NOW).await {
                                assert_eq!(
                                    sum(&io, epoch.0).await,
                                    BALANCE * u64::from(ACCOUNTS),
                                    "at {epoch}"
                                );
                                snapshots.set(snapshots.get() + 1);
                            }
                        } else {
                            let [from, to] = [(); 2].map(|()| env.rng().next_u64() as u32 % ACCOUNTS);
                            if from != to && transfer(&io, from, to).await {
                                transfers.set(transfers.get() + 1);
                            }
                        }
                        env.clock().sleep_until(env.clock().now() + Duration::from_millis(3)).await;
                    }
                    ended.set(ended.get() + 1);
                }
            });
        }
        (0..6).for_each(|_| system.trouble());
        stop.set(true);
        system.sim.run_until(Duration::from_secs(300), || ended.get() == 4).expect("the clients end");
        let service = system.client(&client.env(0));
        let summed = system.sim.block_on(&client, |_| async move {
            let (handle, io) = open(&service).await;
            sum(&io, handle.snapshot_create(EPOCH_NOW).await.expect("a snapshot").0).await
        });
        assert_eq!(summed.expect("it ends"), BALANCE * u64::from(ACCOUNTS), "seed {seed}");
    }
    println!("{} transfers, {} snapshots", transfers.get(), snapshots.get());
    assert!(transfers.get() > 100 && snapshots.get() > 50, "{transfers:?} {snapshots:?}");
}

async fn sum(io: &ObjectIo<SimEnv>, epoch: u64) -> u64 {
    let mut sum = 0;
    for account in 0..ACCOUNTS {
        let value = crate::common::get(io, account, epoch, "balance").await.expect("an account");
        sum += u64::from_le_bytes(value.try_into().expect("eight bytes"));
    }
    sum
}

/// One client changes something on one engine and tells another, who changes something on another engine. No epoch shows the second change
/// without the first. Ticks begin on each engine at its own time, so this goes wrong only just then.
#[test]
fn no_effect_lies_before_its_cause() {
    const TIME: Duration = Duration::from_secs(10);
    // On slow media an answer takes longer than clocks differ.
    let fast = Config {
        write_latency_ns: (10_000, 50_000),
        flush_latency_ns: (20_000, 100_000),
        ..Config::default()
    };
    for seed in seeds("CAUSE_SEEDS", 0..3) {
        let system = Engines::with(seed, fast.clone());
        let admin = system.sim.add_node(1);
        let service = system.client(&admin.env(0));
        let begun = system.sim.block_on(&admin, |env| async move {
            make(&service).await;
            env.clock().wall().0 / 1_000_000
        });
        let begun = begun.expect("it ends");
        // What has been done, counted by both in turn.
        let (done, stop) = (Rc::new(Cell::new(0u64)), Rc::new(Cell::new(false)));
        for turn in 0..2u64 {
            let node = system.sim.add_node(1);
            let (done, stop) = (done.clone(), stop.clone());
            let service = Cell::new(Some(system.client(&node.env(0))));
            node.start(move |env| {
                let (done, stop) = (done.clone(), stop.clone());
                let service = service.take().expect("a client has one xstream");
                async move {
                    let (_handle, io) = open(&service).await;
                    while !stop.get() {
                        if done.get() % 2 != turn {
                            env.clock().sleep_until(env.clock().now() + Duration::from_micros(20)).await;
                            continue;
                        }
                        let number = done.get() + 1;
                        // The engines change, so that each of them is ahead of another one at times.
                        let ordinal = (number % u64::from(ACCOUNTS)) as u32;
                        assert!(put(&io, ordinal, "count", number).await);
                        done.set(number);
                    }
                }
            });
        }
        system.sim.run_for(TIME).expect("it goes on");
        stop.set(true);
        let service = system.client(&admin.env(0));
        let checked = system.sim.block_on(&admin, move |env| async move {
            let (_handle, io) = open(&service).await;
            let end = env.clock().wall().0 / 1_000_000;
            let mut epochs = 0;
            for epoch in (begun / 100 * 100..end).step_by(100) {
                let mut counts = Vec::new();
                for ordinal in 0..ACCOUNTS {
                    let value = crate::common::get(&io, ordinal, epoch, "count").await;
                    counts.push(
                        value.map_or(0, |value| u64::from_le_bytes(value.try_into().expect("a number"))),
                    );
                }
                let newest = counts.iter().copied().max().unwrap_or_default();
                // The last changes before the newest one went to the other targets, each to its own.
                for back in 1..u64::from(ACCOUNTS).min(newest) {
                    let ordinal = ((newest - back) % u64::from(ACCOUNTS)) as usize;
                    assert_eq!(counts[ordinal], newest - back, "seed {seed}, epoch {epoch}: {counts:?}");
                }
                epochs += u32::from(newest > 0);
            }
            epochs
        });
        let epochs = checked.expect("it ends");
        println!("seed {seed}: {} changes in {epochs} epochs", done.get());
        assert!(epochs > 50 && done.get() > 1000);
    }
}
