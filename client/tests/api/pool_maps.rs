//! Work on a pool map is done once for each version. The allocations of the simulator's thread count both client and engine.

use std::{collections::BTreeSet, rc::Rc, time::Duration};

use daos::{Client, OpenOptions};
use daos_dsm::{
    access::Capabilities,
    pool_map::{NewTarget, PoolMap, StateChange, TargetId},
    rpc::{
        control::{PoolConnect, encode},
        module, pool,
    },
};
use daos_dsm_control::ServiceConfig;
use daos_dsr::client::{Container, TargetObjects};
use daos_xstream::rpc::{Call, Opcode};
use daos_xstream_sim::{Config, SimEnv, Simulation};
use uuid::Uuid;

use super::common::Cluster;

const CALLS: u64 = 100;
const TARGETS: [u32; 2] = [2, 16];

fn cluster_of(targets: u32) -> Cluster {
    let sim = Simulation::new(1, Config::default());
    let engine = sim.add_node(targets);
    daos_sim_engine::start(&sim, &engine, targets, &ServiceConfig::default());
    let cluster = Cluster { sim, engine };
    cluster.make();
    cluster.sim.run_for(Duration::from_secs(2)).expect("time passes");
    cluster
}

/// Each target of a map that is copied costs two allocations or more.
fn assert_flat<F: Future<Output = ()> + 'static>(calls: fn(Client<SimEnv>) -> F) {
    let [few, many] = TARGETS.map(|targets| {
        let cluster = cluster_of(targets);
        allocation_counter::measure(|| cluster.run(calls)).count_total / CALLS
    });
    assert!(many < few + u64::from(TARGETS[1] - TARGETS[0]), "a call makes {few} allocations, then {many}");
}

#[test]
fn a_refresh_without_news_copies_no_map() {
    assert_flat(|client| async move {
        let pool = client.pool_connect("tank").await.expect("connected");
        for _ in 0..CALLS {
            pool.handle().refresh_map().await.expect("a map");
        }
    });
}

#[test]
fn the_leader_encodes_the_map_once_for_all_who_connect() {
    assert_flat(|client| async move {
        let connected = client.pool_connect("tank").await.expect("connected");
        let (endpoint, map) = (client.caller().endpoint(), connected.handle().map());
        let peer = endpoint.connect(&map.targets()[0].addresses[0]).await.expect("a connection");
        let (identity, capabilities) = (client.caller().config().identity, Capabilities::READ);
        let request = encode(&PoolConnect { pool: "tank".parse().expect("a name"), identity, capabilities });
        // The reply is not decoded: a client pays for each target there.
        for handle in (1..=CALLS.into()).map(Uuid::from_u128) {
            let call = Call { opcode: Opcode::new(module::POOL, pool::CONNECT), handle, ..Call::default() };
            endpoint.call(peer, &call, &[&request]).await.expect("connected");
        }
    });
}

#[test]
fn each_change_of_a_map_renews_its_bytes() {
    let id = |index| TargetId { rank: 0, index };
    let target = |index| NewTarget { id: id(index), fault_domain: "node".into(), addresses: Vec::new() };
    let mut map = PoolMap::new(Uuid::from_u128(1), &[target(0)]).expect("a map");
    let mut follower = map.clone();
    let changes: [&dyn Fn(&mut PoolMap) -> bool; 4] = [
        &|map| map.extend(&[target(1)]).is_ok(),
        &|map| map.change(id(1), StateChange::Exclude) == Ok(true),
        &|map| map.set_addresses(id(0), &["sim://1.0".parse().expect("an address")]) == Ok(true),
        &|map| {
            map.renew(0);
            true
        },
    ];
    for change in changes {
        let _ = (map.encoded(), follower.encoded());
        assert!(change(&mut map));
        follower.apply(&map.changes_since(follower.version())).expect("applied");
        let whole = encode(&map.changes_since(0));
        assert_eq!((&*map.encoded(), &*follower.encoded()), (&whole[..], &whole[..]));
    }
}

#[test]
fn the_containers_of_a_pool_handle_share_the_placement_of_each_version() {
    cluster_of(2).run(|client| async move {
        let pool = client.pool_connect("tank").await.expect("connected");
        let mut placements: Vec<Rc<_>> = Vec::new();
        for name in ["box", "tree"].repeat(5) {
            let container = pool.container_open(name, OpenOptions::READ).await.expect("opened");
            pool.handle().refresh_map().await.expect("a map");
            placements.push(Container::new(container.handle()).placement());
        }
        let built = BTreeSet::from_iter(placements.iter().map(|placement| placement.targets().as_ptr()));
        assert_eq!(built.len(), 1);
    });
}
