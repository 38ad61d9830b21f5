//! Some targets, and clients that have a file system on them mounted.
//!
//! For even seeds one engine has all targets. For odd ones each target has an engine of its own, and these are one system.

use std::{cell::Cell, collections::BTreeMap, rc::Rc, time::Duration};

use daos_dsm::{
    access::{Capabilities, Identity},
    client::{Caller, ClientConfig, ContainerHandle, OpenOptions, PoolSpec, Service},
    rpc::control::{ContainerProperties, Label, Name},
};
use daos_dsm_control::ServiceConfig;
use daos_dsm_target::OpenFileLimits;
use daos_dsp::{Attributes, FileType, FormatOptions, Fs, Options};
use daos_dsr::client::{Anchor, Container, Epochs};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{
    Address, Class, Clock, Env, Rng, Spawn,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation};

pub struct Cluster {
    pub sim: Simulation,
    pub engines: Vec<Node>,
    /// The limits that engines get at their next start.
    pub open_files: OpenFileLimits,
    /// Clients resume their handles, as real ones do.
    pub resumes: bool,
    /// Of each engine.
    targets: u32,
}

/// What a client works with.
pub struct Tree {
    pub container: ContainerHandle<SimEnv>,
    pub fs: Fs<Container<SimEnv>>,
    env: SimEnv,
}

pub fn attributes() -> Attributes {
    Attributes::new(0o755, 1000, 1000)
}

pub fn names() -> [&'static str; 4] {
    ["a", "b", "c", "d"]
}

fn options(env: &SimEnv, read_at: Option<Epoch>) -> Options {
    let clock = env.clone();
    Options {
        now: Rc::new(move || clock.clock().wall().0),
        random: env.rng().next_u64(),
        directory_times: true,
        read_at,
        epochs: Epochs::timed(),
    }
}

impl Cluster {
    /// Targets with a pool `tank` and an empty file system in its container `home`.
    pub fn new(seed: u64, targets: u32) -> Self {
        Self::formatted(seed, targets, true)
    }

    /// The same, with the attributes of an entry in one record or apart. Both must behave the same.
    pub fn formatted(seed: u64, targets: u32, packed_attributes: bool) -> Self {
        Self::sized(seed, targets, packed_attributes, 256 << 20)
    }

    /// The same, with a pool of so many bytes.
    pub fn sized(seed: u64, targets: u32, packed_attributes: bool, bytes: u64) -> Self {
        Self::made(seed, targets, packed_attributes, bytes, Config::default())
    }

    /// A cluster in a world with other latencies or limits.
    pub fn in_world(seed: u64, targets: u32, packed_attributes: bool, config: Config) -> Self {
        Self::made(seed, targets, packed_attributes, 256 << 20, config)
    }

    /// Tells how many requests about objects the engines have got, until one of them restarts.
    pub fn counter(&self) -> impl Fn() -> u64 + use<> {
        let envs = self.engines.iter().flat_map(|engine| (0..self.targets).map(|core| engine.env(core)));
        let endpoints: Vec<_> = envs.map(|env| Endpoint::of(&env).expect("it serves")).collect();
        move || endpoints.iter().map(Endpoint::object_requests).sum()
    }

    fn made(seed: u64, targets: u32, packed_attributes: bool, bytes: u64, world: Config) -> Self {
        let sim = Simulation::new(seed, world);
        let (engines, targets) = if seed.is_multiple_of(2) { (1, targets) } else { (targets, 1) };
        let engines: Vec<Node> = (0..engines).map(|_| sim.add_node(targets)).collect();
        engines.iter().for_each(Node::trust);
        let cluster = Self { sim, engines, open_files: OpenFileLimits::default(), resumes: false, targets };
        cluster.start(&cluster.engines.iter().enumerate().collect::<Vec<_>>());
        let addresses = cluster.addresses();
        let made = cluster.sim.block_on(&cluster.client(), move |env| async move {
            let service = service_of(&env, (addresses, false));
            let label = |text: &str| text.parse::<Label>().ok();
            let spec = PoolSpec { label: label("tank"), bytes, ..PoolSpec::default() };
            service.pool_create(&spec).await?;
            let pool = connect(&service).await;
            let properties = ContainerProperties::default();
            pool.container_create(label("home"), properties, None).await?;
            let handle = pool.container_open(home(), OpenOptions::WRITE).await?;
            let (objects, options) = (Container::new(&handle), options(&env, None));
            let format = FormatOptions { packed_attributes, ..FormatOptions::default() };
            Fs::format(&objects, format, attributes(), &options).await.expect("formatted");
            pool.disconnect().await
        });
        made.expect("ends").expect("a pool and a container");
        cluster
    }

    /// Starts these engines, and waits until they serve.
    fn start(&self, engines: &[(usize, &Node)]) {
        let begin = |(rank, engine): &(usize, &Node)| {
            let config = ServiceConfig { open_files: self.open_files, ..config() };
            let config = match self.engines.len() {
                1 => config,
                _ => daos_sim_engine::member(&self.engines, *rank, &config),
            };
            daos_sim_engine::begin(engine, &config)
        };
        let started: Vec<_> = engines.iter().map(begin).collect();
        let all_serve = || started.iter().all(|started| started.get() == self.targets);
        self.sim.run_until(Duration::from_secs(60), all_serve).expect("the engines start");
    }

    fn addresses(&self) -> Vec<Vec<Address>> {
        self.engines.iter().map(|engine| vec![engine.address(0)]).collect()
    }

    /// Kills an engine and starts it again.
    pub fn restart(&self, loss: Loss) {
        self.restart_rank(self.sim.choose(self.engines.len() as u64) as usize, loss);
    }

    /// The same with the engine of this rank.
    pub fn restart_rank(&self, rank: usize, loss: Loss) {
        let engine = &self.engines[rank];
        engine.kill(loss);
        engine.restart();
        self.start(&[(rank, engine)]);
    }

    /// Stops all engines, so that they can end what they are at, and starts them again.
    pub fn stop_and_start(&self) {
        let stopped = Rc::new(Cell::new(0));
        for env in self.engines.iter().flat_map(|engine| (0..self.targets).map(|core| engine.env(core))) {
            let (stop, stopped) = (daos_sim_engine::stop(env.clone()), stopped.clone());
            env.scheduler().spawn(Class::Service, "stop", async move {
                stop.await.expect("a clean stop");
                stopped.set(stopped.get() + 1);
            });
        }
        let all = self.engines.len() as u32 * self.targets;
        self.sim.run_until(Duration::from_secs(60), || stopped.get() == all).expect("the engines stop");
        for engine in &self.engines {
            engine.kill(Loss::Process);
            engine.restart();
        }
        self.start(&self.engines.iter().enumerate().collect::<Vec<_>>());
    }

    /// Closes all handles of the pool, as an administrator does.
    pub fn evict(&self) {
        let addresses = self.addresses();
        let evict = move |env| async move {
            service_of(&env, (addresses, false)).pool_evict("tank".parse().expect("a name"), None).await
        };
        self.sim.block_on(&self.client(), evict).expect("ends").expect("evicted");
    }

    /// A node for a client process.
    pub fn client(&self) -> Node {
        self.sim.add_node(1)
    }

    /// Begins a task of a client with a mount. It goes on while the world runs.
    pub fn begin<F: Future<Output = ()> + 'static>(&self, client: &Node, task: impl Fn(Tree) -> F + 'static) {
        let (addresses, task) = ((self.addresses(), self.resumes), Rc::new(task));
        client.start(move |env| {
            let (addresses, task) = (addresses.clone(), task.clone());
            async move { task(Tree::mount(&env, addresses).await).await }
        });
    }

    /// Runs a task of a client with a mount, and the world with it, until it ends.
    pub fn run<T: 'static, F: Future<Output = T> + 'static>(
        &self,
        client: &Node,
        task: impl FnOnce(Tree) -> F + 'static,
    ) -> T {
        let addresses = (self.addresses(), self.resumes);
        let done = self
            .sim
            .block_on(client, move |env| async move { task(Tree::mount(&env, addresses).await).await });
        done.expect("the task ends")
    }
}

fn config() -> ServiceConfig {
    ServiceConfig { grace: Duration::from_secs(5), ..ServiceConfig::default() }
}

fn home() -> Name {
    "home".parse().expect("a name")
}

fn service_of(env: &SimEnv, (addresses, resumes): (Vec<Vec<Address>>, bool)) -> Service<SimEnv> {
    let endpoint = Endpoint::of(env).unwrap_or_else(|| Endpoint::new(env, EndpointConfig::default()));
    let config = ClientConfig {
        call_timeout: Duration::from_secs(3600),
        resumes,
        ..ClientConfig::new(Identity { uid: 1000, gid: 1000 })
    };
    Service::of_engines(Caller::new(endpoint, config), addresses)
}

async fn connect(service: &Service<SimEnv>) -> daos_dsm::client::PoolHandle<SimEnv> {
    let tank = "tank".parse().expect("a name");
    service.pool_connect(tank, Capabilities::ALL).await.expect("connected")
}

impl Tree {
    /// The same handle, as another process would have it.
    pub async fn inherited(&self) -> Self {
        let container = ContainerHandle::global_to_local(
            self.container.pool().clone(),
            &self.container.local_to_global(),
        );
        let container = container.expect("a handle");
        let fs = Fs::mount(&Container::new(&container), options(&self.env, None)).await.expect("mounted");
        Self { container, fs, env: self.env.clone() }
    }

    async fn mount(env: &SimEnv, addresses: (Vec<Vec<Address>>, bool)) -> Self {
        let pool = connect(&service_of(env, addresses)).await;
        let container = pool.container_open(home(), OpenOptions::WRITE).await.expect("opened");
        let fs = Fs::mount(&Container::new(&container), options(env, None)).await.expect("mounted");
        Self { container, fs, env: env.clone() }
    }

    /// A mount through another container handle, as another process would have it.
    pub async fn with_new_handle(&self) -> Self {
        let container =
            self.container.pool().container_open(home(), OpenOptions::WRITE).await.expect("opened");
        let fs = Fs::mount(&Container::new(&container), options(&self.env, None)).await.expect("mounted");
        Self { container, fs, env: self.env.clone() }
    }

    /// A second mount, which knows nothing of the first.
    pub async fn remount(&self) -> Fs<Container<SimEnv>> {
        Fs::mount(&Container::new(&self.container), options(&self.env, None)).await.expect("mounted")
    }

    /// A second mount, on a machine whose clock is ten seconds behind.
    pub async fn with_slow_clock(&self) -> Fs<Container<SimEnv>> {
        let usual = options(&self.env, None);
        let now = usual.now.clone();
        let options = Options { now: Rc::new(move || now() - 10_000_000_000), ..usual };
        Fs::mount(&Container::new(&self.container), options).await.expect("mounted")
    }

    /// The tree as it was at an epoch.
    pub async fn mount_at(&self, epoch: Epoch) -> Fs<Container<SimEnv>> {
        Fs::mount(&Container::new(&self.container), options(&self.env, Some(epoch))).await.expect("mounted")
    }

    /// The time of its world.
    pub fn now(&self) -> daos_xstream::Time {
        self.env.clock().now()
    }

    /// Nanoseconds since 1970.
    pub fn wall(&self) -> u64 {
        self.env.clock().wall().0
    }

    /// Lets time pass.
    pub async fn sleep(&self, time: Duration) {
        self.env.clock().sleep_until(self.env.clock().now() + time).await;
    }

    /// A random number below `bound`.
    pub fn below(&self, bound: usize) -> usize {
        (self.env.rng().next_u64() % bound as u64) as usize
    }

    /// Path of a directory that may be there, one or two levels deep.
    pub fn directory(&self) -> String {
        let name = || names()[self.below(4)];
        match self.below(2) {
            0 => format!("/{}", name()),
            _ => format!("/{}/{}", name(), name()),
        }
    }

    /// Everything in the tree, now or at an epoch.
    pub async fn dump(&self, at: Option<Epoch>) -> BTreeMap<String, (FileType, ObjectId)> {
        let objects = Container::new(&self.container);
        let fs = Fs::mount(&objects, options(&self.env, at)).await.expect("mounted");
        let (mut found, mut pending) = (BTreeMap::new(), vec![String::new()]);
        while let Some(path) = pending.pop() {
            assert!(path.len() < 4000, "a tree without end: {path}");
            let mut anchor = Some(Anchor::default());
            while let Some(from) = anchor {
                let page = fs.list(format!("{path}/"), &from, 16).await.expect("listed");
                for entry in page.items {
                    let below = format!("{path}/{}", String::from_utf8_lossy(&entry.name));
                    if entry.inode.file_type == FileType::Directory {
                        pending.push(below.clone());
                    }
                    found.insert(below, (entry.inode.file_type, entry.inode.object));
                }
                anchor = page.next;
            }
        }
        found
    }
}
