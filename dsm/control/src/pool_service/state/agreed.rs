//! A pool whose metadata replicas agree on: it outlives the engine that leads them.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use daos_dsm::{
    access::{Acl, Capabilities, Identity, Ownership, User},
    pool_map::PoolMap,
    rpc::control::{ContainerKind, History, PropertiesSet},
};
use daos_dsm_rdb::{
    Batch, Rdb, Table,
    group::{Carrier, Founding, Group, Session, open},
};
use daos_types::{Cookie, Epoch};
use daos_vos::MediaKind;
use daos_xstream::{
    Clock, Env,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation};
use uuid::Uuid;

use super::{PoolState, containers::ContainerState};
use crate::{
    pool_service::{
        Limits, Reach,
        command::{Command, Open},
    },
    records::{
        self, ContainerRecord, ContainerSettings, HandleFlags, PoolHandleRecord, PoolRecord, SnapshotRecord,
        StoredProperties,
    },
};

const POOL: Uuid = Uuid::from_u128(5);

type Groups = Rc<RefCell<BTreeMap<u32, Rc<Group<SimEnv>>>>>;

/// Starts the replica of an engine.
fn start(node: &Node, addresses: &[daos_xstream::Address], groups: &Groups) {
    groups.borrow_mut().remove(&node.number());
    let (number, addresses, groups) = (node.number(), addresses.to_vec(), groups.clone());
    node.start(move |env| {
        let (addresses, groups) = (addresses.clone(), groups.clone());
        async move {
            let endpoint = Endpoint::new(&env, EndpointConfig::default());
            let carrier = Carrier::new(&endpoint);
            (1..)
                .zip(&addresses)
                .for_each(|(replica, address)| carrier.set_addresses(replica, vec![address.clone()]));
            let founding = Founding { replica: u64::from(number) + 1, voters: vec![1, 2, 3] };
            let group = open(&env, &founding, MediaKind::Wal, &carrier).await.expect("a replica");
            groups.borrow_mut().insert(number, group);
        }
    });
}

/// What clients can see of a pool.
fn describe(pool: &PoolState<SimEnv>) -> String {
    let tables = pool.tables.borrow();
    let container = |(uuid, state): (&Uuid, &ContainerState)| {
        let handles: Vec<_> = state.handles.iter().map(|(handle, open)| (handle, open.revoked)).collect();
        let (record, settings, hce) = (&state.record, state.settings, state.epochs.record());
        format!(
            "{uuid} {record:?} {settings:?} {hce:?} {:?} {:?} {handles:?}\n",
            state.snapshots, state.schedule
        )
    };
    let containers: String = tables.containers.iter().map(container).collect();
    let names = pool.rdb.keys(Table::PoolAttributes, b"").expect("they can be read");
    format!("{:?} {:?} {names:?}\n{containers}", tables.handles, tables.map)
}

fn identity() -> Identity {
    Identity { uid: 1, gid: 1 }
}

/// A new pool in the store of a session.
fn make(env: &SimEnv, session: Session<SimEnv>) -> Rc<PoolState<SimEnv>> {
    let ownership = Ownership { owner: identity(), acl: Acl::private() };
    let record = PoolRecord { label: None, ownership, bytes: 1, is_one_space: true };
    let target = daos_dsm::pool_map::NewTarget {
        id: daos_dsm::pool_map::TargetId { rank: 0, index: 0 },
        fault_domain: "node0".to_owned(),
        addresses: Vec::new(),
    };
    let (rdb, map) = (Rdb::agreed(session, POOL), PoolMap::new(POOL, &[target]).expect("a map"));
    let mut batch = Batch::default();
    batch.put(Table::Main, records::POOL.to_vec(), records::encode(&record));
    batch.put(Table::Main, records::MAP.to_vec(), records::encode(&map));
    rdb.submit(batch).expect("submitted");
    PoolState::new(POOL, (rdb, Reach::new(env, 0, None)), record, map, env.clock().now())
}

/// Some of all that may happen to a pool, by number.
fn commands(number: u128) -> Vec<Command> {
    let [pool_handle, container, handle] = [1000, 2000, 3000].map(|kind| Uuid::from_u128(kind + number));
    let record = ContainerRecord {
        label: format!("c{number}").parse().ok(),
        ownership: Ownership { owner: identity(), acl: Acl::private() },
        properties: StoredProperties::default(),
    };
    let settings = ContainerSettings {
        kind: ContainerKind::Timed,
        history: History::All,
        span: 0,
        quota: 0,
        levels: None,
    };
    let open = Open {
        exempt: Capabilities::NONE,
        handle,
        container,
        pool_handle,
        capabilities: Capabilities::WRITE.with(Capabilities::READ),
        flags: HandleFlags::new(false, true),
        cookie: Cookie(7),
        force: false,
        beside: None,
    };
    let label = |name: String| name.parse().ok();
    let attribute = |name: u128, value| (format!("a{name}"), value);
    vec![
        Command::Connect {
            handle: pool_handle,
            record: PoolHandleRecord::new(
                User::new(identity(), &Ok(daos_xstream::Groups::default())),
                Capabilities::ALL,
            ),
        },
        Command::Create { container, record, settings },
        Command::Open(open),
        Command::Snapshot {
            container,
            epoch: Epoch(5),
            record: SnapshotRecord { name: label("first".to_owned()), ..SnapshotRecord::default() },
        },
        Command::Properties {
            container,
            set: PropertiesSet { label: label(format!("d{number}")), ..PropertiesSet::default() },
        },
        Command::Attributes {
            container: None,
            attributes: vec![attribute(number, Some(vec![1; 50])), attribute(number.saturating_sub(2), None)],
        },
        Command::Release { container, epoch: Epoch(5) },
        match number % 2 {
            0 => Command::Close { container, handle },
            _ => Command::Leave { container, handle },
        },
    ]
}

#[test]
fn a_pool_outlives_the_engine_that_leads() {
    let sim = Simulation::new(3, Config::default());
    let nodes: Vec<Node> = (0..3).map(|_| sim.add_node(1)).collect();
    nodes.iter().for_each(Node::trust);
    let (addresses, groups) =
        (nodes.iter().map(|node| node.address(0)).collect::<Vec<_>>(), Groups::default());
    nodes.iter().for_each(|node| start(node, &addresses, &groups));
    let leader = || {
        let groups = groups.borrow();
        groups.iter().find_map(|(node, group)| group.session().map(|session| (*node as usize, session)))
    };
    // What was settled last, and what the last leader had beyond that.
    let (mut settled, mut unsettled) = (String::new(), String::new());
    let mut kept = 0;
    for round in 0..8 {
        sim.run_until(Duration::from_secs(30), || leader().is_some()).expect("somebody leads");
        let (node, session) = leader().expect("somebody leads");
        let done = sim.block_on(&nodes[node], move |env| async move {
            let pool = match round {
                0 => make(&env, session),
                _ => {
                    let rdb = Rdb::agreed(session, POOL);
                    PoolState::load(POOL, rdb, Reach::new(&env, 0, None), env.clock().now())
                        .await
                        .expect("it loads")
                }
            };
            let found = describe(&pool);
            let apply = |number| {
                for command in commands(number) {
                    let _ = pool.apply(&command, &Limits::default()).expect("applied");
                }
            };
            apply(round);
            pool.rdb.settled().await.expect("settled");
            let settled = describe(&pool);
            apply(100 + round);
            (found, settled, describe(&pool))
        });
        let (found, now_settled, now_unsettled) = done.expect("it ends");
        if round > 0 {
            assert!(
                found == settled || found == unsettled,
                "{found}\nis neither\n{settled}\nnor\n{unsettled}"
            );
            kept += u32::from(found == unsettled);
        }
        (settled, unsettled) = (now_settled, now_unsettled);
        // Sometimes what was not settled has time to get to the others.
        sim.run_for(Duration::from_micros(sim.choose(1500))).expect("it goes on");
        nodes[node].kill(Loss::Power);
        nodes[node].restart();
        start(&nodes[node], &addresses, &groups);
    }
    println!("{kept} of 7 times what nobody had been told was there too");
}
