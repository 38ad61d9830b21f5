//! An engine in the simulator, for the tests of every layer above the services.
//!
//! Nothing here is generic, so the services are compiled for the simulator once, and not again for each test program. That takes a minute.

#![forbid(unsafe_code)]

use std::{cell::Cell, pin::Pin, rc::Rc, time::Duration};

use daos_dsm_base::refusal::Refusal;
use daos_dsm_control as service;
use daos_dsm_control::{ServiceConfig, SystemConfig};
use daos_xstream::{
    Env,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_sim::{Loss, Node, SimEnv, Simulation};
use uuid::Uuid;

pub mod data_threads;

/// Starts the services of one xstream; ends when it serves.
///
/// Boxed, because a future is compiled where it is first used as a trait object.
pub fn serve(env: SimEnv, config: ServiceConfig) -> Pin<Box<dyn Future<Output = Result<(), Refusal>>>> {
    serve_with(env, config, Box::new(|_| {}))
}

/// What is to be done with the endpoint of an xstream before its services start.
pub type Prepare = Box<dyn FnOnce(&Endpoint<SimEnv>)>;

/// The same, after something was done with the endpoint.
pub fn serve_with(
    env: SimEnv,
    config: ServiceConfig,
    prepare: Prepare,
) -> Pin<Box<dyn Future<Output = Result<(), Refusal>>>> {
    Box::pin(async move {
        let endpoint = Endpoint::new(&env, EndpointConfig { rank: config.rank, ..EndpointConfig::default() });
        let ending = endpoint.clone();
        env.locals().at_end(move || {
            ending.unregister_all();
            ending.env().media().forget_copier();
        });
        daos_dsp_service::offer(&env);
        prepare(&endpoint);
        service::start(&env, &endpoint, config, daos_dsm_target::start).await
    })
}

/// Starts the replication of one xstream, before its services.
pub fn start_replication(endpoint: &Endpoint<SimEnv>, rank: u32) {
    endpoint.env().media().copy_to(daos_dsr_service::start(endpoint, rank));
}

/// Starts the parity tier of one xstream, before its services.
pub fn start_parity(endpoint: &Endpoint<SimEnv>, rank: u32, storage: Uuid) {
    daos_parity::start(endpoint, daos_parity::SiteConfig { rank, storage });
}

/// Ends the services of one xstream, so that the system hears of it.
pub fn stop(env: SimEnv) -> Pin<Box<dyn Future<Output = Result<(), Refusal>>>> {
    Box::pin(async move { service::stop(&env).await })
}

/// What the engine of this rank has to know of a system whose metadata these nodes have. It may be one of them.
pub fn member(replicas: &[Node], rank: usize, config: &ServiceConfig) -> ServiceConfig {
    let own = (rank < replicas.len()).then_some(rank);
    let replicas = replicas.iter().map(|engine| vec![engine.address(0)]).collect();
    ServiceConfig {
        rank: rank as u32,
        storage: Uuid::from_u128(rank as u128 + 1),
        fault_domain: format!("node{rank}"),
        system: Some(SystemConfig { replicas, own, ..SystemConfig::default() }),
        ..config.clone()
    }
}

/// Begins to start the engine that lives on this node. Returns how many of its targets serve.
pub fn begin(node: &Node, config: &ServiceConfig) -> Rc<Cell<u32>> {
    let started = Rc::new(Cell::new(0));
    node.start(|env| {
        let (config, started) = (config.clone(), started.clone());
        async move {
            serve(env, config).await.expect("the services start");
            started.set(started.get() + 1);
        }
    });
    started
}

/// Starts the engine that lives on this node of so many targets, and lets the world run until it serves.
///
/// # Panics
///
/// If it does not serve within a minute.
pub fn start(sim: &Simulation, node: &Node, targets: u32, config: &ServiceConfig) {
    let started = begin(node, config);
    sim.run_until(Duration::from_secs(60), || started.get() == targets).expect("the engine starts");
}

/// Kills the engine and starts it again.
///
/// # Panics
///
/// As [`start`].
pub fn restart(sim: &Simulation, node: &Node, targets: u32, config: &ServiceConfig, loss: Loss) {
    node.kill(loss);
    node.restart();
    start(sim, node, targets, config);
}
