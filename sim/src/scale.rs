//! What a system costs that has many engines: messages and time of its leader's work.
//!
//! Three engines are real, and have the metadata. All others are hollow: they join, renew their leases, and say yes to every order. So ten
//! thousand of them fit into one process. Time is that of the network: processors cost nothing here.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    access::{Capabilities, Identity},
    client::{Caller, ClientConfig, ContainerHandle, OpenOptions, PoolSpec, Service as Services},
    pool_map::{TargetId, TargetState},
    rpc::{
        control::{ContainerProperties, Name, PropertiesSet, decode, encode},
        engine::{Asked, Join, Present, Told, procedure},
        gather::Gathered,
        hosting::HostOrder,
        long, module,
        object::EPOCH_NOW,
        redundancy::Redundancy,
        sizes::PoolSize,
        target::{Advice, Answer, Held, Order, Question, Space},
        top::TopBy,
    },
};
use daos_dsm_base::engines::Engines;
use daos_dsm_control::ServiceConfig;
use daos_types::Epoch;
use daos_xstream::{
    Address, Class, Clock, CoreId, Env, Rng, Spawn,
    rpc::{Call, Endpoint, EndpointConfig, Opcode, Request, Responder, Service, Status},
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation, Stopped};
use serde::Serialize;
use uuid::Uuid;

/// Engines that have the metadata.
const REPLICAS: usize = 3;
/// How often an engine says that it is there, as the real ones do.
const JOIN_INTERVAL: Duration = Duration::from_millis(250);
/// Bytes of each engine's share of the pool.
const SHARE_BYTES: u64 = 32 << 20;
/// Vpools of each engine in a pool with copies: the default for one target.
const VPOOLS: u8 = 4;
/// So many vpools make a handle wide.
const MANY: usize = 65;
/// For how long heartbeats are counted.
const WATCHED: Duration = Duration::from_secs(4);
/// How long the loss of an engine may take.
const LOSS_MAX: Duration = Duration::from_secs(60);

/// What something has cost, beside heartbeats.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Cost {
    /// Messages.
    pub messages: u64,
    /// Those of them to and from the leader.
    pub leader_messages: u64,
    /// Bytes of all.
    pub bytes: u64,
    /// How long it took.
    pub ms: f64,
}

/// The costs of a system of one size.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Costs {
    /// How many engines it has.
    pub engines: usize,
    /// A second of heartbeats.
    pub heartbeats: Cost,
    /// To make a pool on all engines.
    pub create: Cost,
    /// To connect to it.
    pub connect: Cost,
    /// To open a container.
    pub open: Cost,
    /// For one vpool to ask for the handle.
    pub first_use: Cost,
    /// To close it then.
    pub close: Cost,
    /// For 65 vpools to ask for another handle, which all vpools get then.
    pub wide_use: Cost,
    /// To close that one.
    pub wide_close: Cost,
    /// To take a snapshot.
    pub snapshot: Cost,
    /// To give a container a quota: a count of its space, and new allowances.
    pub quota: Cost,
    /// To count the pool's space.
    pub space: Cost,
    /// To find the busiest jobs.
    pub top: Cost,
    /// From the death of an engine until others serve its vpools. Without copies: until a client that asks each second knows of it.
    pub loss: Cost,
}

impl Costs {
    /// Each with its name.
    pub fn named(&self) -> [(&'static str, Cost); 13] {
        [
            ("heartbeats of a second", self.heartbeats),
            ("make a pool", self.create),
            ("connect", self.connect),
            ("open a container", self.open),
            ("use one vpool", self.first_use),
            ("close it", self.close),
            ("use 65 vpools", self.wide_use),
            ("close it then", self.wide_close),
            ("take a snapshot", self.snapshot),
            ("set a quota", self.quota),
            ("count the space", self.space),
            ("find the busiest", self.top),
            ("lose an engine", self.loss),
        ]
    }
}

/// An engine without a store.
struct Hollow {
    env: SimEnv,
    others: Rc<Engines<SimEnv>>,
    heard: Rc<Heard>,
}

/// What a hollow engine was told.
#[derive(Default)]
struct Heard {
    /// Its incarnation.
    life: Cell<Uuid>,
    /// How many primaries it has begun to serve.
    primaries: Cell<u32>,
    /// How many heartbeats it has sent, and answers to them it has got.
    heartbeats: Cell<u64>,
}

impl Service<SimEnv> for Hollow {
    fn module(&self) -> u8 {
        module::ENGINE
    }

    fn name(&self) -> &'static str {
        "engine"
    }

    fn procedures(&self) -> &'static [(u8, &'static str)] {
        &[(procedure::ORDER, "order"), (procedure::RELAY, "relay"), (procedure::GATHER, "gather")]
    }

    fn call(&self, request: Request<'_>, responder: Responder<SimEnv>) {
        let (flags, body, procedure) = (request.flags(), request.body.to_vec(), request.procedure());
        let (env, others, heard) = (self.env.clone(), self.others.clone(), self.heard.clone());
        self.env.scheduler().spawn(Class::Service, "order", async move {
            let body = long::body(&env, flags, body, &responder).await.unwrap_or_default();
            let reply = match procedure {
                procedure::RELAY => match decode::<Vec<_>>(&body) {
                    Ok(orders) => Some(encode(&others.relay(&orders).await)),
                    Err(_) => None,
                },
                procedure::GATHER => match decode(&body) {
                    Ok(request) => {
                        let own = Gathered { targets: 1, ..Gathered::default() };
                        Some(encode(&Gathered::of_all(
                            others.gather_as_relay(&request).await.into_iter().chain([own]),
                        )))
                    }
                    Err(_) => None,
                },
                _ => decode::<Told>(&body).ok().map(|told| encode(&answer(&told.order, &heard))),
            };
            match reply {
                Some(reply) => responder.reply(&[&reply]),
                None => responder.fail(Status::INVALID, "not an order"),
            }
        });
    }
}

fn answer(order: &Order, heard: &Heard) -> Answer {
    match order {
        Order::Hosted { order: HostOrder::Pass(order), .. } => answer(order, heard),
        Order::Hosted { order: HostOrder::Marked(order) | HostOrder::WithPolicy(order, _), vpool, term } => {
            answer(&Order::Hosted { order: (**order).clone(), vpool: *vpool, term: *term }, heard)
        }
        // The leader asks all the time and at a fixed rate, whatever else happens.
        Order::Mark { .. } => {
            heard.heartbeats.update(|count| count + 2);
            Answer::Done
        }
        Order::Hosted { order: HostOrder::Open(opening), .. } => {
            Answer::Resumed(opening.sessions.iter().map(|session| session.engine).collect())
        }
        Order::Hosted { order: HostOrder::Close { .. }, .. } => Answer::Closed { is_clean: true },
        Order::Hosted { order: HostOrder::Serve, .. } => {
            heard.primaries.update(|count| count + 1);
            Answer::Done
        }
        Order::EpochNow | Order::Newest { .. } => Answer::Epoch(Epoch::ZERO),
        Order::PoolSpace { .. } => Answer::Space(Space::default()),
        Order::ContainerSpace { .. } | Order::Recount { .. } => Answer::Held(Held::default()),
        Order::InUse { .. } => Answer::InUse(false),
        _ => Answer::Done,
    }
}

/// Lives as a hollow engine.
async fn live(env: SimEnv, rank: u32, own: Address, leaders: Vec<Address>, heard: Rc<Heard>) {
    let endpoint = Endpoint::new(&env, EndpointConfig { rank, ..EndpointConfig::default() });
    let others = Engines::new(&endpoint, Vec::new());
    endpoint.register(Rc::new(Hollow { env: env.clone(), others, heard: heard.clone() }));
    let join = Join {
        drive_faults: None,
        feature_level: daos_dsm::rpc::engine::FEATURE_LEVEL,
        rank,
        storage: Uuid::from_u128(u128::from(rank) + 1),
        life: Uuid::from_u128(u128::from(env.rng().next_u64())),
        fault_domain: format!("rack{}/node{rank}", rank / 32),
        bytes: 0,
        targets: vec![vec![own]],
        copies: 0,
    };
    heard.life.set(join.life);
    let body =
        encode(&Present { join, epoch_us: 0, revoked_us: 0, unreached: Vec::new(), may_hold_data: false });
    let opcode = Opcode::new(module::ENGINE, procedure::JOIN);
    let call = Call { opcode, timeout: Duration::from_secs(5), ..Call::default() };
    let clock = env.clock();
    // Engines do not start all at once.
    let phase = Duration::from_nanos(env.rng().next_u64() % JOIN_INTERVAL.as_nanos() as u64);
    clock.sleep_until(clock.now() + phase).await;
    for leader in leaders.iter().cycle() {
        let Ok(peer) = endpoint.connect(leader).await else { continue };
        loop {
            heard.heartbeats.update(|count| count + 1);
            let joined = endpoint.call(peer, &call, &[&body]).await;
            heard.heartbeats.update(|count| count + 1);
            clock.sleep_until(clock.now() + JOIN_INTERVAL).await;
            match joined {
                Ok(_) => {}
                Err(error) if error.status().retry_helps() => {}
                Err(_) => break,
            }
        }
        endpoint.disconnect(peer);
    }
}

struct System {
    sim: Simulation,
    client: Node,
    nodes: Vec<Node>,
    /// What each hollow engine was told.
    known: Vec<Rc<Heard>>,
    /// Heartbeats of a second.
    idle: Cost,
    /// Of those to and from the leader, the ones of Raft and of the real engines.
    idle_of_real: u64,
}

impl System {
    fn new(engines: usize) -> Result<Self, Stopped> {
        let config = Config { steps_max: u64::MAX, ..Config::default() };
        let sim = Simulation::new(1, config);
        let nodes: Vec<Node> = (0..engines).map(|_| sim.add_node(1)).collect();
        nodes.iter().for_each(Node::trust);
        let client = sim.add_node(1);
        for rank in 0..REPLICAS {
            let config = daos_sim_engine::member(&nodes[..REPLICAS], rank, &ServiceConfig::default());
            nodes[rank].start(|env| {
                let prepare = move |endpoint: &Endpoint<SimEnv>| {
                    daos_sim_engine::start_replication(endpoint, rank as u32);
                };
                let started = daos_sim_engine::serve_with(env, config.clone(), Box::new(prepare));
                async move { started.await.expect("the services start") }
            });
        }
        let leaders: Vec<Address> = nodes[..REPLICAS].iter().map(|node| node.address(0)).collect();
        let known: Vec<Rc<Heard>> = (REPLICAS..engines).map(|_| Rc::default()).collect();
        for (rank, known) in (REPLICAS..engines).zip(&known) {
            let (own, leaders, known) = (nodes[rank].address(0), leaders.clone(), known.clone());
            nodes[rank].start(move |env| {
                assert_eq!(env.core(), CoreId(0), "a hollow engine has one core");
                live(env, rank as u32, own.clone(), leaders.clone(), known.clone())
            });
        }
        let system = Self { sim, client, nodes, known, idle: Cost::default(), idle_of_real: 0 };
        let services = system.services();
        let env = system.client.env(0);
        system.sim.block_on(&system.client, move |_| async move {
            while services.members().await.map_or(0, |members| members.members.len()) < engines {
                env.clock().sleep_until(env.clock().now() + JOIN_INTERVAL).await;
            }
        })?;
        system.sim.run_for(Duration::from_secs(1))?;
        let before = system.heartbeats();
        let idle = system.measure(|| system.sim.run_for(WATCHED))?;
        let (seconds, hollow) = (WATCHED.as_secs(), system.heartbeats() - before);
        let idle_of_real = idle.leader_messages / seconds;
        let idle = Cost {
            messages: idle.messages / seconds,
            leader_messages: (idle.leader_messages + hollow) / seconds,
            bytes: idle.bytes / seconds,
            ms: 1000.0,
        };
        Ok(Self { idle, idle_of_real, ..system })
    }

    /// Those of the hollow engines so far. They are counted: an estimate would err by more than an operation costs.
    fn heartbeats(&self) -> u64 {
        self.known.iter().map(|heard| heard.heartbeats.get()).sum()
    }

    fn services(&self) -> Services<SimEnv> {
        let env = self.client.env(0);
        let endpoint = Endpoint::of(&env).unwrap_or_else(|| Endpoint::new(&env, EndpointConfig::default()));
        let config = ClientConfig {
            attempt_timeout: Duration::from_secs(60),
            call_timeout: Duration::from_secs(600),
            ..ClientConfig::new(Identity { uid: 0, gid: 0 })
        };
        let engines = self.nodes[..REPLICAS].iter().map(|node| vec![node.address(0)]).collect();
        Services::of_engines(Caller::new(endpoint, config), engines)
    }

    /// What something costs, without the heartbeats of that time.
    fn measure(&self, work: impl FnOnce() -> Result<(), Stopped>) -> Result<Cost, Stopped> {
        let (before, begun) = (self.sim.messages(), self.sim.elapsed());
        let leader = self.leader();
        let (leader_before, heartbeats) = (leader.messages(), self.heartbeats());
        work()?;
        let (after, took) = (self.sim.messages(), self.sim.elapsed() - begun);
        let beside = |idle: u64| (idle as f64 * took.as_secs_f64()) as u64;
        Ok(Cost {
            messages: (after.0 - before.0).saturating_sub(beside(self.idle.messages)),
            leader_messages: (leader.messages() - leader_before)
                .saturating_sub(self.heartbeats() - heartbeats + beside(self.idle_of_real)),
            bytes: (after.1 - before.1).saturating_sub(beside(self.idle.bytes)),
            ms: took.as_secs_f64() * 1000.0,
        })
    }

    /// The same for what a client asks for.
    fn measure_call<T: 'static, F>(&self, call: F) -> Result<(Cost, T), Stopped>
    where
        F: Future<Output = T> + 'static,
    {
        let mut result = None;
        let cost = self.measure(|| {
            result = Some(self.sim.block_on(&self.client, |_| call)?);
            Ok(())
        })?;
        Ok((cost, result.expect("the call has ended")))
    }

    /// What it costs that so many vpools of hollow engines ask for a handle, and to close it then.
    fn measure_use(&self, handle: ContainerHandle<SimEnv>, vpools: usize) -> Result<(Cost, Cost), Stopped> {
        let map = handle.pool().map();
        let hollow = map.targets().iter().map(|target| target.id).filter(|id| id.rank as usize >= REPLICAS);
        let leader = vec![vec![self.leader().address(0)]];
        let used = self.measure(|| {
            for vpool in hollow.take(vpools) {
                let (rank, leader) = (vpool.rank, leader.clone());
                let question = Question::HandleFor { handle: handle.handle(), vpool };
                let asked = Asked { rank, life: self.known[rank as usize - REPLICAS].life.get(), question };
                self.sim.block_on(&self.nodes[rank as usize], async move |env| {
                    let engines = Engines::new(&Endpoint::of(&env).expect("it has joined"), leader);
                    engines.ask_leader::<_, Advice>(procedure::QUESTION, &asked).await.expect("it is open");
                })?;
            }
            // The leader installs a wide handle in the background.
            if vpools < MANY { Ok(()) } else { self.sim.run_for(Duration::from_millis(5)) }
        })?;
        let (close, closed) = self.measure_call(async move { handle.close().await })?;
        closed.expect("it is closed");
        Ok((used, close))
    }

    /// The calls that need all vpools: a snapshot, a new quota, and a count of the pool's space.
    fn measure_rounds(&self, handle: &ContainerHandle<SimEnv>) -> Result<[Cost; 3], Stopped> {
        let used = handle.clone();
        let (snapshot, _) =
            self.measure_call(async move { used.snapshot_create(EPOCH_NOW).await.expect("a snapshot") })?;
        let (used, set) =
            (handle.clone(), PropertiesSet { quota: Some(1 << 30), ..PropertiesSet::default() });
        let (quota, ()) =
            self.measure_call(async move { used.properties_set(&set).await.expect("a quota") })?;
        let pool = handle.pool().clone();
        let (space, _) =
            self.measure_call(async move { pool.space(Duration::ZERO).await.expect("the space") })?;
        Ok([snapshot, quota, space])
    }

    /// One round of `dmg system top`, while the targets measure already.
    fn measure_top(&self) -> Result<Cost, Stopped> {
        let ask = || {
            let services = self.services();
            self.measure_call(
                async move { services.top_by(TopBy::Job, Vec::new()).await.expect("an answer") },
            )
        };
        ask()?;
        self.sim.run_for(JOIN_INTERVAL)?;
        let (cost, busiest) = ask()?;
        assert_eq!(busiest.silent_targets, 0, "all engines are counted");
        Ok(cost)
    }

    fn leader(&self) -> &Node {
        self.nodes[..REPLICAS].iter().max_by_key(|node| node.messages()).expect("one leads")
    }
}

/// Measures a system of so many engines.
pub fn measure(engines: usize) -> Result<Costs, Stopped> {
    measure_with_copies(engines, 0)
}

/// The same with a pool of this `rd_fac`. One with copies lies on the hollow engines alone: they hold no replicas of real ones.
pub fn measure_with_copies(engines: usize, rd_fac: u8) -> Result<Costs, Stopped> {
    let engines = engines.max(REPLICAS + 1 + 2 * usize::from(rd_fac));
    let system = System::new(engines)?;
    let services = Rc::new(system.services());
    let mut spec =
        PoolSpec { label: "tank".parse().ok(), bytes: SHARE_BYTES * engines as u64, ..PoolSpec::default() };
    let used = services.clone();
    let (create, made) = system.measure_call(async move {
        if rd_fac == 0 {
            return used.pool_create(&spec).await;
        }
        spec.ranks = (REPLICAS as u32..engines as u32).collect();
        let mut redundancy = Redundancy::new(rd_fac);
        redundancy.vpools_per_target = Some(VPOOLS);
        used.pool_create_redundant(&spec, PoolSize::Bytes(spec.bytes * u64::from(VPOOLS)), redundancy).await
    })?;
    // The placer may still even out the new pool.
    system.sim.run_for(Duration::from_secs(rd_fac.into()))?;
    let pool = Name::Uuid(made.expect("a pool").uuid);
    let (connect, pool) =
        system.measure_call(async move { services.pool_connect(pool, Capabilities::ALL).await })?;
    let pool = pool.expect("a connection");
    let used = pool.clone();
    let made = system.sim.block_on(&system.client, |_| async move {
        used.container_create("box".parse().ok(), ContainerProperties::default(), None).await
    })?;
    let container = made.expect("a container");
    let measure_open = || {
        let used = pool.clone();
        let open = async move { used.container_open(Name::Uuid(container), OpenOptions::WRITE).await };
        system.measure_call(open).map(|(cost, handle)| (cost, handle.expect("it is open")))
    };
    let (open, handle) = measure_open()?;
    let (first_use, close) = system.measure_use(handle, 1)?;
    let (_, handle) = measure_open()?;
    let [snapshot, quota, space] = system.measure_rounds(&handle)?;
    let (wide_use, wide_close) = system.measure_use(handle, MANY)?;
    let top = system.measure_top()?;
    let lost = engines as u32 - 1;
    system.nodes[lost as usize].kill(Loss::Power);
    let state = || {
        let used = pool.clone();
        let map = system.sim.block_on(&system.client, |_| async move { used.refresh_map().await })?;
        Ok(map.expect("a map").target(TargetId { rank: lost, index: 0 }).map(|target| target.state))
    };
    let loss = system.measure(|| {
        if rd_fac == 0 {
            // No engine takes over, so only the map changes.
            let end = system.sim.elapsed() + LOSS_MAX;
            while state()? != Some(TargetState::Down) && system.sim.elapsed() < end {
                system.sim.run_for(Duration::from_secs(1))?;
            }
            return Ok(());
        }
        let others = &system.known[..system.known.len() - 1];
        let served = || others.iter().map(|heard| heard.primaries.get()).sum::<u32>();
        let all_served = served() + u32::from(VPOOLS);
        system.sim.run_until(LOSS_MAX, || served() >= all_served)
    })?;
    let expected = if rd_fac == 0 { TargetState::Down } else { TargetState::UpIn };
    assert_eq!(state()?, Some(expected), "the map says who is gone, and what others serve");
    Ok(Costs {
        engines,
        heartbeats: system.idle,
        create,
        connect,
        open,
        first_use,
        close,
        wide_use,
        wide_close,
        snapshot,
        quota,
        space,
        top,
        loss,
    })
}
