//! An administrator finds who or what slows a system, and stops only that.

mod backups;
mod blocks;
mod clients;
mod speeds;
mod top;

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    access::{Capabilities, Identity},
    client::{Caller, ClientConfig, ContainerHandle, DsmError, OpenOptions, PoolSpec, Service},
    rpc::{
        clients::{Claim, ClientDescription, Process, Selector},
        control::ContainerProperties,
    },
};
use daos_dsm_control::ServiceConfig;
use daos_xstream::{
    Address,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation};

use crate::common::{label, name};

const ROOT: u32 = 0;
const ALICE: u32 = 1000;
const BOB: u32 = 2000;
const REPLICAS: usize = 3;
const SECOND: Duration = Duration::from_secs(1);

/// Engines of one target each, with `tank/shared` of Alice, which all may use.
struct Site {
    sim: Simulation,
    engines: Vec<Node>,
    /// How many microseconds a write takes on the drive of each.
    drives: Vec<Rc<Cell<u64>>>,
    compares_speeds: bool,
    root: Host,
}

/// A machine of one user.
#[derive(Clone)]
struct Host {
    node: Node,
    uid: u32,
    engines: Vec<Vec<Address>>,
}

impl Site {
    fn new(seed: u64, engines: usize) -> Self {
        Self::with(seed, engines, false)
    }

    fn with(seed: u64, count: usize, compares_speeds: bool) -> Self {
        let sim = Simulation::new(seed, Config { steps_max: u64::MAX, ..Config::default() });
        let engines = Vec::from_iter((0..count).map(|_| sim.add_node(1)));
        let drives = Vec::from_iter((0..count).map(|_| Rc::new(Cell::new(100))));
        let root = Host::new(&sim, &engines, ROOT);
        let site = Self { sim, engines, drives, compares_speeds, root };
        let up = Vec::from_iter((0..count).map(|rank| site.start(rank)));
        site.sim.run_until(120 * SECOND, || up.iter().all(|up| up.get())).expect("the engines come up");
        site.as_root(async move |service| {
            let acl = Some("A::OWNER@:rwcdtTaAo A::EVERYONE@:rc".parse().expect("a list"));
            let spec = PoolSpec {
                label: Some(label("tank")),
                bytes: (count as u64) << 26,
                acl,
                ..PoolSpec::default()
            };
            service.pool_create(&spec).await.expect("a pool");
        });
        site.create("shared", "A::EVERYONE@:rwt");
        site
    }

    /// A single engine is alone, and no system of one.
    fn start(&self, rank: usize) -> Rc<Cell<bool>> {
        let (node, compares_speeds) = (&self.engines[rank], self.compares_speeds);
        let mut config =
            ServiceConfig { administrators: Some(vec![ROOT]), compares_speeds, ..ServiceConfig::default() };
        if self.engines.len() > 1 {
            node.trust();
            config = daos_sim_engine::member(&self.engines[..REPLICAS], rank, &config);
        }
        let up = Rc::new(Cell::new(false));
        node.start(|env| {
            let (drive, up) = (self.drives[rank].clone(), up.clone());
            let prepare = Box::new(move |endpoint: &_| speeds::offer(endpoint, drive));
            let started = daos_sim_engine::serve_with(env, config.clone(), prepare);
            async move { up.set(started.await.is_ok()) }
        });
        up
    }

    fn restart(&self, rank: usize) {
        self.engines[rank].kill(Loss::Power);
        self.engines[rank].restart();
        self.start(rank);
    }

    fn leader(&self) -> usize {
        match self.engines.len() {
            1 => 0,
            _ => self.as_root(async |service| service.members().await.expect("members").leader as usize),
        }
    }

    /// Alice makes a container.
    fn create(&self, container: &'static str, entries: &str) {
        let acl = format!("A::OWNER@:rwdtTaAo {entries}").parse().ok();
        self.run(&self.host(ALICE), async move |host| {
            let rights = Capabilities::READ.with(Capabilities::CREATE_CONTAINER);
            let pool = host.client(0, None).pool_connect(name("tank"), rights).await.expect("connected");
            pool.container_create(Some(label(container)), ContainerProperties::default(), acl)
                .await
                .expect("made");
            pool.disconnect().await.expect("disconnected");
        });
    }

    fn host(&self, uid: u32) -> Host {
        Host::new(&self.sim, &self.engines, uid)
    }

    fn run<T: 'static>(&self, host: &Host, work: impl AsyncFnOnce(Host) -> T + 'static) -> T {
        let own = host.clone();
        self.sim.block_on(&host.node, move |_| work(own)).expect("it ends")
    }

    fn as_root<T: 'static>(&self, work: impl AsyncFnOnce(Service<SimEnv>) -> T + 'static) -> T {
        self.run(&self.root, async |host| work(host.client(0, None)).await)
    }

    fn pass(&self, time: Duration) {
        self.sim.run_for(time).expect("it goes on");
    }
}

impl Host {
    fn new(sim: &Simulation, engines: &[Node], uid: u32) -> Self {
        let node = sim.add_node(1);
        node.log_in(uid, uid, &[]);
        Self {
            node,
            uid,
            engines: engines.iter().take(REPLICAS).map(|engine| vec![engine.address(0)]).collect(),
        }
    }

    fn env(&self) -> SimEnv {
        self.node.env(0)
    }

    /// Process 0 says nothing of itself.
    fn config(&self, pid: u32, job: Option<&str>) -> ClientConfig {
        let host = Claim::new(&format!("node-of-{}", self.uid));
        let process = Process {
            host,
            pid,
            program: Claim::new("solver"),
            job: job.map(Claim::new),
            ..Process::default()
        };
        let description = (pid > 0).then_some(ClientDescription { number: pid.into(), process });
        ClientConfig {
            description,
            resumes: true,
            ..ClientConfig::new(Identity { uid: self.uid, gid: self.uid })
        }
    }

    fn client_with(&self, config: ClientConfig) -> Service<SimEnv> {
        let env = self.env();
        let endpoint = Endpoint::of(&env).unwrap_or_else(|| Endpoint::new(&env, EndpointConfig::default()));
        Service::of_engines(Caller::new(endpoint, config), self.engines.clone())
    }

    fn client(&self, pid: u32, job: Option<&str>) -> Service<SimEnv> {
        self.client_with(self.config(pid, job))
    }

    async fn open(&self, pid: u32, job: Option<&str>) -> Result<ContainerHandle<SimEnv>, DsmError> {
        open(&self.client(pid, job), "shared").await
    }
}

async fn open(service: &Service<SimEnv>, container: &str) -> Result<ContainerHandle<SimEnv>, DsmError> {
    service
        .pool_connect(name("tank"), Capabilities::READ)
        .await?
        .container_open(name(container), OpenOptions::WRITE)
        .await
}

fn job(uid: u32, name: &str) -> Selector {
    Selector { uid: Some(uid), job: Some(Claim::new(name)), ..Selector::default() }
}
