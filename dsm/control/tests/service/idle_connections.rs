//! Clients close the connections that they do not use, and keep their handles.

use std::time::Duration;

use daos_dsm::{
    access::Identity,
    client::{Caller, ClientConfig, ContainerHandle, ObjectIo, PoolHandle, Service},
};
use daos_dsm_control::ServiceConfig;
use daos_xstream::{
    Defect, join_all,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation};

use crate::several::{CORES, Engines, get, make, open, put};

const IDLE_LEADER: Defect = Defect::Named("idle-leader");
const IDLE_WITNESS: Defect = Defect::Named("idle-witness");
const PRIVATE_WITNESS: Defect = Defect::Named("private-witness");
const UNREMINDED_LEADER: Defect = Defect::Named("unreminded-leader");

/// Targets of the lone engine, and of the system.
const LONE: u32 = 8;
const SEVERAL: u32 = 3 * CORES;

fn pass(sim: &Simulation, seconds: u64) {
    sim.run_for(Duration::from_secs(seconds)).expect("time passes");
}

fn endpoint_of(client: &Node) -> Endpoint<SimEnv> {
    let env = client.env(0);
    Endpoint::of(&env).unwrap_or_else(|| Endpoint::new(&env, EndpointConfig::default()))
}

/// Its attempts outlast the idle time.
fn caller_of(client: &Node) -> Caller<SimEnv> {
    let (attempt_timeout, call_timeout) = (Duration::from_secs(200), Duration::from_secs(400));
    let usual = ClientConfig::new(Identity { uid: 1000, gid: 1000 });
    Caller::new(endpoint_of(client), ClientConfig { attempt_timeout, call_timeout, ..usual })
}

fn connections(client: &Node) -> usize {
    endpoint_of(client).load().0
}

/// A client that has a container of a lone engine open.
fn lone(seed: u64, defect: Option<Defect>) -> (Simulation, Node, Node, ContainerHandle<SimEnv>) {
    let sim = Simulation::new(seed, Config::default());
    defect.into_iter().for_each(|defect| sim.plant(defect));
    let (engine, client) = (sim.add_node(LONE), sim.add_node(1));
    daos_sim_engine::start(&sim, &engine, LONE, &ServiceConfig::default());
    let service = Service::new(caller_of(&client), vec![engine.address(0)]);
    let handle = opened(&sim, &client, service);
    (sim, engine, client, handle)
}

fn opened(sim: &Simulation, client: &Node, service: Service<SimEnv>) -> ContainerHandle<SimEnv> {
    let opened = sim.block_on(client, |_| async move {
        make(&service).await;
        open(&service).await.0
    });
    opened.expect("it ends")
}

/// The handle as another caller has it.
fn borrowed(handle: &ContainerHandle<SimEnv>, client: &Node) -> ContainerHandle<SimEnv> {
    let pool = PoolHandle::global_to_local(caller_of(client), &handle.pool().local_to_global());
    ContainerHandle::global_to_local(pool.expect("a pool handle"), &handle.local_to_global())
        .expect("a container handle")
}

/// Whether a write to each of these targets succeeds.
fn writes(sim: &Simulation, client: &Node, io: &ObjectIo<SimEnv>, targets: std::ops::Range<u32>) -> bool {
    let io = io.clone();
    let written = sim.block_on(client, |_| async move {
        join_all(targets.map(|ordinal| put(&io, ordinal, "key", ordinal.into()))).await
    });
    written.expect("it ends").iter().all(|is_written| *is_written)
}

#[test]
fn a_connection_is_closed_after_a_minute_without_requests_and_made_again() {
    let (sim, engine, client, handle) = lone(1, None);
    let io = handle.objects();
    let at_engine =
        || (0..LONE).map(|core| Endpoint::of(&engine.env(core)).expect("it runs").load().0).sum::<usize>();
    assert!(writes(&sim, &client, &io, 0..LONE));
    for _ in 0..2 {
        pass(&sim, 59);
        assert_eq!((connections(&client), at_engine()), (LONE as usize, LONE as usize));
        assert!(writes(&sim, &client, &io, 0..LONE));
    }
    pass(&sim, 71);
    // The leader, which is at target 0, and two witnesses.
    let kept = connections(&client);
    assert!((2..=3).contains(&kept) && at_engine() == kept, "{kept} connections are left");

    let (endpoint, before) = (endpoint_of(&client), endpoint_of(&client).counters().calls.get());
    let read = sim.block_on(&client, |_| async move {
        join_all((0..LONE).map(|ordinal| get(&io, ordinal, "key"))).await
    });
    assert_eq!(read.expect("it ends"), Vec::from_iter((0..u64::from(LONE)).map(Some)));
    assert_eq!(
        endpoint.counters().calls.get() - before,
        u64::from(LONE),
        "no attempt fails, and nobody else is asked"
    );
    pass(&sim, 71);
    assert_eq!(connections(&client), kept, "they are closed once more");

    sim.block_on(&client, |_| handle.close()).expect("it ends").expect("closed");
    pass(&sim, 71);
    assert_eq!(connections(&client), 1, "a closed handle has no witnesses");
}

#[test]
fn a_call_that_takes_minutes_keeps_its_connection() {
    let (sim, engine, client, handle) = lone(1, None);
    let io = handle.objects();
    assert!(writes(&sim, &client, &io, 0..LONE));
    engine.freeze(Duration::from_secs(100));
    assert!(writes(&sim, &client, &io, 0..LONE));
    assert_eq!(endpoint_of(&client).counters().calls_lost.get(), 0);
}

/// One caller opens the handle, and another caller of the same process uses it. A lone engine asks no target before it evicts.
fn outlasts_idleness(seed: u64, defect: Option<Defect>) -> bool {
    let (sim, _, client, handle) = lone(seed, defect);
    let io = borrowed(&handle, &client).objects();
    assert!(writes(&sim, &client, &io, 0..LONE));
    pass(&sim, 110);
    writes(&sim, &client, &io, 0..LONE)
}

#[test]
fn the_connection_to_the_leader_stays() {
    assert!((0..3).all(|seed| outlasts_idleness(seed, None)));
    assert!((0..3).any(|seed| !outlasts_idleness(seed, Some(IDLE_LEADER))), "nobody notices the canary");
}

/// A system, and a client that has written to all targets and then closed its idle connections.
fn idle_client(seed: u64, defect: Option<Defect>) -> (Engines, Node, ObjectIo<SimEnv>) {
    let system = Engines::new(seed);
    defect.into_iter().for_each(|defect| system.sim.plant(defect));
    let client = system.sim.add_node(1);
    let io = opened(&system.sim, &client, system.client(&client.env(0))).objects();
    assert!(writes(&system.sim, &client, &io, 0..SEVERAL));
    pass(&system.sim, 71);
    assert!(connections(&client) < SEVERAL as usize);
    (system, client, io)
}

fn restart(system: &Engines, rank: usize) {
    let before = system.up.get();
    system.restart(rank);
    system.wait_for(before + 1);
}

/// Restarts the leader's engine, while these clients compute for longer than the next leader waits for them.
fn elect_unnoticed(system: &Engines, clients: &[Node]) {
    let leader = (0..3).find(|rank| system.leads(*rank)).expect("a leader");
    clients.iter().for_each(|client| client.freeze(Duration::from_secs(50)));
    restart(system, leader);
    pass(&system.sim, 50);
}

fn outlasts_an_election(seed: u64, defect: Option<Defect>) -> bool {
    let (system, client, io) = idle_client(seed, defect);
    elect_unnoticed(&system, std::slice::from_ref(&client));
    writes(&system.sim, &client, &io, 0..SEVERAL)
}

#[test]
fn a_target_vouches_for_an_idle_client_after_an_election() {
    assert!((0..3).all(|seed| outlasts_an_election(seed, None)));
    assert!((0..4).any(|seed| !outlasts_an_election(seed, Some(IDLE_WITNESS))), "nobody notices the canary");
}

/// A target knows only the last user of a handle. So each process that closes a connection can silence another one's witness.
fn shared_handle_outlasts_an_election(seed: u64, defect: Option<Defect>) -> bool {
    let system = Engines::new(seed);
    defect.into_iter().for_each(|defect| system.sim.plant(defect));
    let clients: Vec<_> = (0..=SEVERAL).map(|_| system.sim.add_node(1)).collect();
    let handle = opened(&system.sim, &clients[0], system.client(&clients[0].env(0)));
    let ranks: Vec<_> =
        clients[1..].iter().map(|client| (client, borrowed(&handle, client).objects())).collect();
    // Each process begins at another target, and is the last user of the one at which it ends.
    for step in 0..SEVERAL {
        for (first, (client, io)) in (0..).zip(&ranks) {
            let ordinal = (first + step) % SEVERAL;
            assert!(writes(&system.sim, client, io, ordinal..ordinal + 1));
        }
    }
    pass(&system.sim, 71);
    elect_unnoticed(&system, &clients);
    writes(&system.sim, ranks[0].0, &ranks[0].1, 0..SEVERAL)
}

#[test]
fn processes_that_share_a_handle_keep_the_same_witnesses() {
    assert!((0..2).all(|seed| shared_handle_outlasts_an_election(seed, None)));
    assert!(!shared_handle_outlasts_an_election(0, Some(PRIVATE_WITNESS)), "nobody notices the canary");
}

fn outlasts_its_witnesses(seed: u64, defect: Option<Defect>) -> bool {
    let (system, client, io) = idle_client(seed, defect);
    (0..3).for_each(|rank| restart(&system, rank));
    pass(&system.sim, 70);
    writes(&system.sim, &client, &io, 0..SEVERAL)
}

#[test]
fn an_idle_client_whose_witnesses_restart_reminds_the_leader() {
    assert!((0..2).all(|seed| outlasts_its_witnesses(seed, None)));
    assert!(!outlasts_its_witnesses(0, Some(UNREMINDED_LEADER)), "nobody notices the canary");
}

#[test]
fn the_handle_of_an_idle_client_ends_with_its_process() {
    let (system, client, io) = idle_client(0, None);
    let other = system.sim.add_node(1);
    let late = borrowed(io.container(), &other).objects();
    client.kill(Loss::Process);
    pass(&system.sim, 5);
    assert!(!writes(&system.sim, &other, &late, 0..1));
}
