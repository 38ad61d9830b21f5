//! Engines with a pool and a file system, for mounts to use.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    access::{Capabilities, Identity},
    client::{Caller, ClientConfig, DsmError, OpenOptions, PoolSpec, Service},
    rpc::{control::ContainerProperties, hosting::VpoolName},
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_control::{ServiceConfig, SystemConfig};
use daos_dsp::{
    Attributes, FormatOptions, Fs, FsError, Options,
    mount::{Mount, MountOptions},
};
use daos_dsr::client::{Container, DsrError, Epochs};
use daos_xstream::{
    Address, Class, Clock, Env, Rng, Spawn,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_sim::{Config, Node, SimEnv, Simulation, Stopped};

use crate::machines::{Machines, Owner, Then};

pub(super) type Files = Fs<Container<SimEnv>>;

/// The user of a node on which no other has logged in.
pub(super) const ADMINISTRATOR: u32 = 1000;
const START_MAX: Duration = Duration::from_secs(60);
/// How long the handles of a client outlast its connection, as in `daos_engine`. A harmless partition is shorter.
const HANDLE_GRACE: Duration = Duration::from_secs(5);

pub(super) struct System {
    pub(super) sim: Simulation,
    pub(super) engines: Vec<Node>,
    pub(super) cores: Vec<u32>,
    machines: Machines,
    owner: Rc<Engines>,
}

struct Engines {
    nodes: Vec<Node>,
    copies: u8,
    /// Xstreams that have begun to serve.
    started: Cell<u32>,
}

impl Owner for Engines {
    fn config(&self, rank: usize) -> ServiceConfig {
        let config = ServiceConfig {
            grace_verified: HANDLE_GRACE,
            administrators: Some(vec![ADMINISTRATOR]),
            ..ServiceConfig::default()
        };
        if self.nodes.len() == 1 {
            return config;
        }
        let config = daos_sim_engine::member(&self.nodes[..self.nodes.len().min(3)], rank, &config);
        let system = config.system.clone().map(|system| SystemConfig { copies: self.copies, ..system });
        ServiceConfig { system, ..config }
    }

    fn started(&self, _: SimEnv, _: usize, result: Result<(), Refusal>) -> Then {
        result.expect("the services start");
        self.started.update(|started| started + 1);
        Box::pin(async {})
    }

    fn takes_over(&self, _: usize, _: VpoolName) {}
}

/// The way of a client to the system.
#[derive(Clone)]
pub(super) struct Door(Vec<Vec<Address>>);

pub(super) fn attributes() -> Attributes {
    Attributes::new(0o755, 0, 0)
}

fn options(env: &SimEnv) -> Options {
    let (clock, random) = (env.clone(), env.rng().next_u64());
    Options {
        now: Rc::new(move || clock.clock().wall().0),
        random,
        directory_times: true,
        read_at: None,
        epochs: Epochs::timed(),
    }
}

fn failed(error: DsmError) -> FsError {
    DsrError::from(error).into()
}

pub(super) fn caller(env: &SimEnv) -> Caller<SimEnv> {
    let endpoint = Endpoint::of(env).unwrap_or_else(|| Endpoint::new(env, EndpointConfig::default()));
    Caller::new(endpoint, ClientConfig::new(Identity { uid: 0, gid: 0 }))
}

impl Door {
    pub(super) fn service(&self, env: &SimEnv) -> Service<SimEnv> {
        Service::of_engines(caller(env), self.0.clone())
    }

    /// A client of the library.
    pub(super) fn client(&self, env: &SimEnv) -> daos::Client<SimEnv> {
        let endpoint = Endpoint::new(env, EndpointConfig::default());
        daos::Client::with_engines(endpoint, ClientConfig::new(Identity { uid: 0, gid: 0 }), self.0.clone())
    }

    pub(super) async fn objects(&self, env: &SimEnv) -> Result<Container<SimEnv>, FsError> {
        let name = |text: &str| text.parse().expect("a name");
        let pool = self.service(env).pool_connect(name("tank"), Capabilities::ALL).await.map_err(failed)?;
        Ok(Container::new(&pool.container_open(name("home"), OpenOptions::WRITE).await.map_err(failed)?))
    }

    /// The file system, through a new handle.
    pub(super) async fn open(&self, env: &SimEnv) -> Result<Files, FsError> {
        Self::files(env, &self.objects(env).await?).await
    }

    pub(super) async fn files(env: &SimEnv, objects: &Container<SimEnv>) -> Result<Files, FsError> {
        Fs::mount(objects, options(env)).await
    }
}

/// A mount whose warnings are dropped.
pub(super) fn mount(files: Files, write_back: bool) -> Mount<SimEnv> {
    Mount::new(files, MountOptions { write_back, warn: Rc::new(|_| {}) })
}

impl System {
    /// An engine for each of these numbers of cores.
    pub(super) fn new(seed: u64, cores: &[u32], copies: u8) -> Self {
        Self::within(Simulation::new(seed, Config::default()), cores, copies)
    }

    /// The same in an empty world of the caller's choice.
    pub(super) fn within(sim: Simulation, cores: &[u32], copies: u8) -> Self {
        let engines: Vec<Node> = cores.iter().map(|cores| sim.add_node(*cores)).collect();
        engines.iter().for_each(Node::trust);
        let owner = Rc::new(Engines { nodes: engines.clone(), copies, started: Cell::new(0) });
        let seen: Rc<dyn Owner> = owner.clone();
        let machines = Machines::new(&engines, Rc::downgrade(&seen));
        (0..engines.len()).for_each(|rank| machines.start(rank));
        Self { sim, engines, cores: cores.to_vec(), machines, owner }
    }

    /// One engine, or three with a copy.
    pub(super) fn of_seed(seed: u64) -> Self {
        match seed % 4 {
            0 => Self::new(seed, &[2], 0),
            1 => Self::new(seed, &[2, 1, 1], 1),
            _ => Self::new(seed, &[1, 1, 1], 1),
        }
    }

    pub(super) fn door(&self) -> Door {
        Door(self.engines.iter().take(3).map(|engine| vec![engine.address(0)]).collect())
    }

    pub(super) fn await_start(&self) -> Result<(), Stopped> {
        self.sim.run_until(START_MAX, || self.owner.started.get() == self.cores.iter().sum::<u32>())
    }

    /// Makes a pool of so many bytes with a file system, and has `prepare` fill that.
    pub(super) fn format(
        &self,
        bytes: u64,
        prepare: impl AsyncFnOnce(&Files) -> Result<(), FsError> + 'static,
    ) -> Result<(), Stopped> {
        self.await_start()?;
        let door = self.door();
        self.sim.block_on(&self.sim.add_node(1), async move |env| {
            let (service, label) = (door.service(&env), |text: &str| text.parse().ok());
            service
                .pool_create(&PoolSpec { label: label("tank"), bytes, ..PoolSpec::default() })
                .await
                .expect("a pool");
            let pool = service
                .pool_connect("tank".parse().expect("a name"), Capabilities::ALL)
                .await
                .expect("connected");
            pool.container_create(label("home"), ContainerProperties::default(), None)
                .await
                .expect("a container");
            let objects = door.objects(&env).await.expect("opened");
            Fs::format(&objects, FormatOptions::default(), attributes(), &options(&env))
                .await
                .expect("formatted");
            prepare(&Fs::mount(&objects, options(&env)).await.expect("mounted")).await.expect("prepared");
        })
    }

    /// Has an engine hand its vpools over, and close its files.
    pub(super) fn stop_in_order(&self, rank: usize) -> Result<(), Stopped> {
        let stopped = Rc::new(Cell::new(0));
        for env in (0..self.cores[rank]).map(|core| self.engines[rank].env(core)) {
            let (stop, stopped) = (daos_sim_engine::stop(env.clone()), stopped.clone());
            env.scheduler().spawn(Class::Service, "stop", async move {
                let _ = stop.await;
                stopped.update(|stopped| stopped + 1);
            });
        }
        self.sim.run_until(START_MAX, || stopped.get() == self.cores[rank])
    }

    /// Starts an engine that was killed.
    pub(super) fn restart(&self, rank: usize) {
        self.engines[rank].restart();
        self.machines.start(rank);
    }

    /// The same, and gives its replicas time to catch up.
    pub(super) fn start_again(&self, rank: usize) -> Result<(), Stopped> {
        let serving = self.owner.started.get() + self.cores[rank];
        self.restart(rank);
        self.sim.run_until(START_MAX, || self.owner.started.get() == serving)?;
        self.sim.run_for(Duration::from_secs(2))
    }
}
