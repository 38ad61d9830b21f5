//! Schedules that simpler designs do not survive, as far as they concern metadata and handles. Without the rule that answers it, each of
//! them is noticed.
//!
//! Others are in `exclusion.rs` (nobody serves after his lease), `several.rs` (no effect lies before its cause) and `replicas.rs`.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    access::Identity,
    client::{Caller, ClientConfig, ContainerHandle, OpenOptions, PoolSpec, Service},
    rpc::{
        control::{AttributesSet, ContainerProperties, PoolDestroy, encode},
        management,
        members::MemberState,
        module,
        object::EPOCH_NOW,
        pool,
    },
};
use daos_types::Epoch;
use daos_xstream::{
    Bug, Clock, Defect, Env, both,
    rpc::{Call, Endpoint, EndpointConfig, Opcode, Status},
    timeout,
};
use daos_xstream_sim::{Config, Loss, SimEnv};
use uuid::Uuid;

use crate::{
    common::{get as get_at, label, name, put as put_at, seeds},
    several::{CORES, Engines, connect, make, open, put, transfer},
};

const TARGETS: u32 = 3 * CORES;
const LONG: Duration = Duration::from_secs(60);

fn system(seed: u64, bug: Option<Bug>) -> Engines {
    let system = Engines::new(seed);
    bug.into_iter().for_each(|bug| system.sim.plant(bug));
    system
}

fn leader_of(system: &Engines) -> usize {
    let node = system.sim.add_node(1);
    let service = system.client(&node.env(0));
    let members = system.sim.block_on(&node, |_| async move { service.members().await.expect("an answer") });
    members.expect("it ends").leader as usize
}

/// Makes a container whose clients choose epochs, and opens it.
async fn epochs(service: &Service<SimEnv>) -> ContainerHandle<SimEnv> {
    let pool = connect(service).await;
    if pool.list_containers().await.expect("a list").len() == 1 {
        let made = pool.container_create(Some(label("epochs")), ContainerProperties::transactional(), None);
        made.await.expect("a container");
    }
    pool.container_open(name("epochs"), OpenOptions::WRITE).await.expect("opened")
}

async fn write_everywhere(handle: &ContainerHandle<SimEnv>, epoch: u64) {
    handle.hold(Epoch(epoch)).await.expect("held");
    for ordinal in 0..TARGETS {
        put_at(&handle.objects(), ordinal, epoch, "key", b"value").await.expect("written");
    }
}

/// How many targets show what was written, to somebody who commits a later epoch himself.
async fn seen(service: &Service<SimEnv>, epoch: u64) -> usize {
    let handle = epochs(service).await;
    handle.hold(Epoch(epoch)).await.expect("held");
    handle.flush(Epoch(epoch)).await.expect("flushed");
    handle.commit(Epoch(epoch)).await.expect("committed");
    let mut seen = 0;
    for ordinal in 0..TARGETS {
        seen += usize::from(get_at(&handle.objects(), ordinal, epoch, "key").await.is_some());
    }
    seen
}

/// Has a client work while something happens to engines, after up to `within`; returns what the client says.
fn meanwhile<T: Copy + 'static, F: Future<Output = T> + 'static>(
    system: &Engines,
    within: Duration,
    work: impl FnOnce(Service<SimEnv>) -> F + 'static,
    happens: impl FnOnce(),
) -> T {
    let node = system.sim.add_node(1);
    let (service, work) = (Cell::new(Some(system.client(&node.env(0)))), Cell::new(Some(work)));
    let said = Rc::new(Cell::new(None));
    let tell = said.clone();
    node.start(move |_| {
        let (service, work) = (service.take().expect("started once"), work.take().expect("started once"));
        let tell = tell.clone();
        async move { tell.set(Some(work(service).await)) }
    });
    system
        .sim
        .run_for(Duration::from_nanos(system.sim.choose(within.as_nanos() as u64)))
        .expect("it goes on");
    happens();
    system.sim.run_until(LONG, || said.get().is_some()).expect("the client ends");
    said.get().expect("it has said something")
}

/// A write is acknowledged from memory. Its engine restarts without it, has nothing to flush, and says yes. Returns whether the epoch was
/// committed all the same, and how much of it is there.
fn committed_over_a_restart(seed: u64, bug: Option<Bug>) -> (bool, usize) {
    let system = system(seed, bug);
    let client = system.sim.add_node(1);
    let service = system.client(&client.env(0));
    system.sim.block_on(&client, |_| async move { make(&service).await }).expect("it ends");
    let restarted = (leader_of(&system) + 1) % 3;
    let service = system.client(&client.env(0));
    let written = system.sim.block_on(&client, |_| async move {
        let handle = epochs(&service).await;
        write_everywhere(&handle, 5).await;
        handle
    });
    let handle = written.expect("it ends");
    let before = system.up.get();
    system.restart(restarted);
    system.wait_for(before + 1);
    let service = system.client(&client.env(0));
    let checked = system.sim.block_on(&client, |_| async move {
        let is_committed = handle.flush(Epoch(5)).await.is_ok() && handle.commit(Epoch(5)).await.is_ok();
        (is_committed, seen(&service, 9).await)
    });
    checked.expect("it ends")
}

#[test]
fn what_an_engine_has_forgotten_is_not_committed() {
    let whole = (true, TARGETS as usize);
    for seed in seeds("SCHEDULE_SEEDS", 0..6) {
        let outcome = committed_over_a_restart(seed, None);
        assert!(!outcome.0 || outcome == whole, "seed {seed}: {outcome:?}");
    }
    let is_lost = |seed| {
        let outcome = committed_over_a_restart(seed, Some(Bug::ForgottenRestart));
        outcome.0 && outcome != whole
    };
    assert!((0..12).any(is_lost), "the check sees nothing");
}

/// An administrator closes a handle while its user commits, and the leader of the services dies. Half of the targets have given up by then
/// what the handle wrote. The next leader must not commit the rest. Returns whether the epoch was committed, and how many targets have it.
fn committed_while_closed(seed: u64, bug: Option<Bug>) -> (bool, usize) {
    let system = system(seed, bug);
    let [client, admin] = [(); 2].map(|()| system.sim.add_node(1));
    let service = system.client(&client.env(0));
    let opened = system.sim.block_on(&client, |_| async move {
        make(&service).await;
        let handle = epochs(&service).await;
        write_everywhere(&handle, 5).await;
        handle.flush(Epoch(5)).await.expect("flushed");
        handle
    });
    let handle = opened.expect("it ends");
    let leader = leader_of(&system);
    let commits = Cell::new(Some(handle));
    let commit_after = Duration::from_micros(system.sim.choose(3000));
    client.start(move |env| {
        let handle = commits.take().expect("started once");
        async move {
            env.clock().sleep_until(env.clock().now() + commit_after).await;
            let _ = handle.commit(Epoch(5)).await;
        }
    });
    let evict = |service: Service<SimEnv>| async move {
        service.pool_evict(name("tank"), None).await.expect("evicted");
    };
    let before = system.up.get();
    meanwhile(&system, Duration::from_millis(3), evict, || system.restart(leader));
    system.wait_for(before + 1);
    let service = system.client(&admin.env(0));
    let checked = system.sim.block_on(&admin, |_| async move {
        let committed = epochs(&service).await.epoch_query().await.expect("an answer").hce >= Epoch(5);
        (committed, seen(&service, 9).await)
    });
    checked.expect("it ends")
}

#[test]
fn a_handle_that_is_closed_commits_all_or_nothing() {
    let is_right = |(committed, seen): &(bool, usize)| *seen == if *committed { TARGETS as usize } else { 0 };
    let outcomes: Vec<_> =
        seeds("SCHEDULE_SEEDS", 0..24).map(|seed| committed_while_closed(seed, None)).collect();
    assert!(outcomes.iter().all(is_right), "{outcomes:?}");
    assert!(
        [true, false].iter().all(|wanted| outcomes.iter().any(|(committed, _)| committed == wanted)),
        "{outcomes:?}"
    );
    let is_wrong = |seed| !is_right(&committed_while_closed(seed, Some(Bug::SkippedDiscard)));
    assert!((0..24).any(is_wrong), "the check sees nothing");
}

/// The services go to another engine. A client that only writes has nothing to ask of them. Returns whether it can write after a minute.
fn writes_on(seed: u64, bug: Option<Bug>) -> bool {
    let system = system(seed, bug);
    let client = system.sim.add_node(1);
    let service = system.client(&client.env(0));
    let leader = leader_of(&system);
    let opened = system.sim.block_on(&client, |_| async move {
        make(&service).await;
        open(&service).await
    });
    let (_handle, io) = opened.expect("it ends");
    system.restart(leader);
    let ordinal = (leader as u32 + 1) % 3 * CORES;
    let wrote = system.sim.block_on(&client, move |env| async move {
        let mut wrote = true;
        for number in 0..60 {
            wrote &= put(&io, ordinal, "key", number).await;
            env.clock().sleep_until(env.clock().now() + Duration::from_secs(1)).await;
        }
        wrote
    });
    wrote.expect("it ends")
}

#[test]
fn who_only_writes_is_not_taken_for_dead() {
    assert!((0..3).all(|seed| writes_on(seed, None)));
    assert!((0..3).any(|seed| !writes_on(seed, Some(Bug::ForgottenReader))), "the check sees nothing");
}

/// Several want the same label at once, while the services go to another engine. Returns how many were told that they have it, and how many
/// containers there are.
fn given_labels(seed: u64, bug: Option<Bug>) -> (usize, usize) {
    let system = system(seed, bug);
    let admin = system.sim.add_node(1);
    let service = system.client(&admin.env(0));
    system.sim.block_on(&admin, |_| async move { make(&service).await }).expect("it ends");
    let leader = leader_of(&system);
    let (made, ended) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(0)));
    for _ in 0..4 {
        let node = system.sim.add_node(1);
        let (made, ended) = (made.clone(), ended.clone());
        let service = Cell::new(Some(system.client(&node.env(0))));
        node.start(move |_| {
            let (made, ended) = (made.clone(), ended.clone());
            let service = service.take().expect("started once");
            async move {
                let pool = connect(&service).await;
                match pool.container_create(Some(label("one")), ContainerProperties::default(), None).await {
                    Ok(_) => made.set(made.get() + 1),
                    Err(error) => assert_eq!(error.status(), Status::EXISTS, "{error}"),
                }
                ended.set(ended.get() + 1);
            }
        });
    }
    system.sim.run_for(Duration::from_micros(system.sim.choose(3000))).expect("it goes on");
    system.restart(leader);
    system.sim.run_until(LONG, || ended.get() == 4).expect("they end");
    let service = system.client(&admin.env(0));
    let listed = system.sim.block_on(&admin, |_| async move {
        connect(&service).await.list_containers().await.expect("a list").len()
    });
    (made.get(), listed.expect("it ends") - 1)
}

#[test]
fn a_label_is_given_once() {
    for seed in seeds("SCHEDULE_SEEDS", 0..12) {
        assert_eq!(given_labels(seed, None), (1, 1), "seed {seed}");
    }
    assert_ne!(given_labels(0, Some(Bug::ForgottenLabel)), (1, 1), "the check sees nothing");
}

/// An engine is away while two handles are closed. In one container epochs are small, in the other they are times. What was not committed
/// is given up when the engine is back, although nothing in that container is as new as its absence. Returns how many targets still show it.
fn seen_after_an_absence(seed: u64, bug: Option<Bug>) -> usize {
    let system = system(seed, bug);
    let client = system.sim.add_node(1);
    let away = system.followers()[0];
    let ordinal = away as u32 * CORES;
    let (service, engine) = (system.client(&client.env(0)), system.engines[away].clone());
    let closed = system.sim.block_on(&client, move |env| async move {
        make(&service).await;
        let (timed, io) = open(&service).await;
        assert!(put(&io, ordinal, "timed", 1).await);
        let small = epochs(&service).await;
        write_everywhere(&small, 7).await;
        small.flush(Epoch(7)).await.expect("flushed");
        engine.kill(Loss::Power);
        env.clock().sleep_until(env.clock().now() + Duration::from_secs(4)).await;
        small.close().await.expect("closed");
        timed.close().await.expect("closed");
    });
    closed.expect("it ends");
    let before = system.up.get();
    system.engines[away].restart();
    system.start(away);
    system.wait_for(before + 1);
    let service = system.client(&client.env(0));
    let checked = system.sim.block_on(&client, move |_| async move {
        let seen = seen(&service, 9).await;
        let (_handle, io) = open(&service).await;
        assert_eq!(crate::several::get(&io, ordinal, "timed").await, Some(1), "seed {seed}");
        seen
    });
    checked.expect("it ends")
}

#[test]
fn what_was_missed_has_nothing_to_do_with_epochs() {
    for seed in 0..6 {
        assert_eq!(seen_after_an_absence(seed, None), 0, "seed {seed}");
    }
    assert!(seen_after_an_absence(0, Some(Bug::ForgottenAbsence)) > 0, "the check sees nothing");
}

/// The disk of an engine hangs, while the engine answers the leader. Somebody has written there, so a snapshot would wait for the disk.
/// Returns whether it does not.
fn goes_on_without_a_disk(seed: u64, bug: Option<Bug>) -> bool {
    let system = system(seed, bug);
    let [client, writer] = [(); 2].map(|()| system.sim.add_node(1));
    let service = system.client(&client.env(0));
    let opened = system.sim.block_on(&client, |_| async move {
        make(&service).await;
        open(&service).await.0
    });
    let handle = opened.expect("it ends");
    let hanging = system.followers()[0];
    let ordinal = hanging as u32 * CORES;
    system.engines[hanging].disk().hang(Duration::from_secs(100));
    let service = Cell::new(Some(system.client(&writer.env(0))));
    writer.start(move |_| {
        let service = service.take().expect("started once");
        async move {
            let _ = put(&open(&service).await.1, ordinal, "key", 1).await;
        }
    });
    let taken = system.sim.block_on(&client, move |env| async move {
        env.clock().sleep_until(env.clock().now() + Duration::from_secs(1)).await;
        timeout(env.clock(), env.clock().now() + Duration::from_secs(30), handle.snapshot_create(EPOCH_NOW))
            .await
            .is_ok()
    });
    let taken = taken.expect("it ends");
    if taken {
        // It comes back by itself, with all that it had.
        system.sim.run_for(Duration::from_secs(100)).expect("it goes on");
        let service = system.client(&client.env(0));
        let value = system.sim.block_on(&client, move |_| async move {
            let (_handle, io) = open(&service).await;
            assert!(put(&io, ordinal, "key", 2).await);
            crate::several::get(&io, ordinal, "key").await
        });
        assert_eq!(value, Ok(Some(2)));
    }
    taken
}

#[test]
fn nobody_waits_for_a_disk_that_hangs() {
    assert!((0..4).all(|seed| goes_on_without_a_disk(seed, None)));
    assert!(!goes_on_without_a_disk(0, Some(Bug::ForgottenDisk)), "the check sees nothing");
}

/// Two engines answer the leader and do not reach each other, and somebody needs both. Returns which of them is out soon.
fn left_out_while_apart(seed: u64, bug: Option<Bug>) -> Vec<usize> {
    let system = system(seed, bug);
    let [client, admin] = [(); 2].map(|()| system.sim.add_node(1));
    let apart = system.followers();
    let accounts = [apart[0] as u32 * CORES, apart[1] as u32 * CORES];
    let service = system.client(&client.env(0));
    let opened = system.sim.block_on(&client, move |_| async move {
        make(&service).await;
        let (_, io) = open(&service).await;
        for account in accounts {
            assert!(put(&io, account, "balance", 1000).await);
        }
    });
    opened.expect("it ends");
    let service = Cell::new(Some(system.client(&client.env(0))));
    let transfers = Rc::new(Cell::new(0));
    let made = transfers.clone();
    client.start(move |_| {
        let (service, made) = (service.take().expect("started once"), made.clone());
        async move {
            let (_, io) = open(&service).await;
            loop {
                made.set(made.get() + u32::from(transfer(&io, accounts[0], accounts[1]).await));
            }
        }
    });
    system.sim.run_for(Duration::from_secs(1)).expect("it goes on");
    system.sim.partition(&system.engines[apart[0]], &system.engines[apart[1]]);
    system.sim.run_for(Duration::from_secs(15)).expect("it goes on");
    let service = Rc::new(system.client(&admin.env(0)));
    let out = |state| {
        let service = service.clone();
        let listed =
            system.sim.block_on(&admin, move |_| async move { service.members().await.expect("an answer") });
        let members = listed.expect("it ends").members.into_iter();
        members.filter(|member| member.state == state).map(|member| member.rank as usize).collect::<Vec<_>>()
    };
    let found = out(MemberState::Apart);
    system.sim.heal_all();
    let before = transfers.get();
    system.sim.run_for(Duration::from_secs(15)).expect("it goes on");
    assert_eq!(out(MemberState::Joined), [0, 1, 2], "seed {seed}");
    assert!(transfers.get() > before, "seed {seed}: nobody can work with both again");
    found
}

#[test]
fn of_two_engines_that_do_not_reach_each_other_one_is_out() {
    for seed in 0..4 {
        assert_eq!(left_out_while_apart(seed, None).len(), 1, "seed {seed}");
    }
    assert!(left_out_while_apart(0, Some(Bug::ForgottenPair)).is_empty(), "the check sees nothing");
}

/// The leader of the services stands still. Meanwhile another one leads, and an attribute changes. Returns what the first one says then to
/// somebody who has asked him before.
fn told_by_a_former_leader(seed: u64, bug: Option<Bug>) -> u8 {
    let system = system(seed, bug);
    let [reader, writer] = [(); 2].map(|()| system.sim.add_node(1));
    let service = system.client(&writer.env(0));
    let set = |value: u8| vec![("word".to_owned(), Some(vec![value]))];
    let first = system.sim.block_on(&writer, move |_| async move {
        make(&service).await;
        connect(&service).await.attributes_set(set(1)).await.expect("set");
    });
    first.expect("it ends");
    let leader = leader_of(&system);
    let endpoint = Endpoint::new(&reader.env(0), EndpointConfig::default());
    let config = ClientConfig {
        attempt_timeout: Duration::from_secs(20),
        ..ClientConfig::new(Identity { uid: 1000, gid: 1000 })
    };
    // It knows one engine only, and is patient.
    let service = Service::new(Caller::new(endpoint, config), vec![system.engines[leader].address(0)]);
    let pool = system.sim.block_on(&reader, |_| async move { connect(&service).await }).expect("it ends");
    system.engines[leader].freeze(Duration::from_secs(8));
    let (asking, told) = (Cell::new(Some(pool)), Rc::new(Cell::new(None)));
    let tell = told.clone();
    reader.start(move |_| {
        let (pool, tell) = (asking.take().expect("started once"), tell.clone());
        async move {
            let found = pool.attributes_get(vec!["word".to_owned()]).await;
            tell.set(found.ok().map(|found| found[0].1[0]).or(Some(0)));
        }
    });
    let service = system.client(&writer.env(0));
    let second = system.sim.block_on(&writer, move |_| async move {
        connect(&service).await.attributes_set(set(2)).await.expect("set");
    });
    second.expect("it ends");
    system.sim.run_until(LONG, || told.get().is_some()).expect("it is told something");
    told.get().expect("it was told something")
}

#[test]
fn a_former_leader_tells_nobody_what_is_old() {
    // In few schedules he answers before he hears of the next one.
    let telling = (0..100).find(|seed| told_by_a_former_leader(*seed, Some(Bug::ForgottenLeader)) == 1);
    let telling = telling.expect("the check sees nothing");
    assert!((0..8).chain([telling]).all(|seed| told_by_a_former_leader(seed, None) != 1));
}

/// The leader of the services stands still, and another one gives somebody a handle, and makes a pool. Then the first one is asked to close and to
/// destroy these, of which he has never heard. Returns whether he says that it is done while they are there.
fn closed_by_a_former_leader(seed: u64) -> bool {
    let system = system(seed, None);
    let [asking, owner] = [(); 2].map(|()| system.sim.add_node(1));
    let service = system.client(&owner.env(0));
    system.sim.block_on(&owner, |_| async move { make(&service).await }).expect("it ends");
    let leader = leader_of(&system);
    let (endpoint, address) =
        (Endpoint::new(&asking.env(0), EndpointConfig::default()), system.engines[leader].address(0));
    let there = endpoint.clone();
    let peer = system.sim.block_on(&asking, |_| async move { there.connect(&address).await.expect("there") });
    let peer = peer.expect("it ends");
    system.engines[leader].freeze(Duration::from_secs(8));
    let service = system.client(&owner.env(0));
    let made = system.sim.block_on(&owner, |_| async move {
        let spec = PoolSpec { label: Some(label("other")), bytes: 64 << 20, ..PoolSpec::default() };
        (connect(&service).await, service.pool_create(&spec).await.expect("a pool").uuid, service)
    });
    let (pool, other, service) = made.expect("it ends");
    let call = |module, procedure, handle| {
        let (opcode, timeout) = (Opcode::new(module, procedure), Duration::from_secs(20));
        Call { opcode, handle, timeout, ..Call::default() }
    };
    let close = call(module::POOL, pool::DISCONNECT, pool.handle());
    let destroy = call(module::MANAGEMENT, management::POOL_DESTROY, Uuid::nil());
    let told = system.sim.block_on(&asking, |_| async move {
        let identity = Identity { uid: 1000, gid: 1000 };
        let (nothing, which) = (encode(&()), encode(&PoolDestroy { pool: other, identity, force: true }));
        let (closed, destroyed) = (&[&nothing[..]], &[&which[..]]);
        both(endpoint.call(peer, &close, closed), endpoint.call(peer, &destroy, destroyed)).await
    });
    let there = system.sim.block_on(&owner, |_| async move {
        let pools = service.pool_list().await.expect("a list");
        (pool.query(false).await.is_ok(), pools.iter().any(|pool| pool.uuid == other))
    });
    let ((closed, destroyed), there) = (told.expect("it ends"), there.expect("it ends"));
    closed.is_ok() && there.0 || destroyed.is_ok() && there.1
}

#[test]
fn a_former_leader_closes_nothing() {
    assert!((0..8).all(|seed| !closed_by_a_former_leader(seed)));
}

/// Somebody repeats a request because the answer was lost, and somebody else has changed the same since.
fn value_after_a_repetition(bug: Option<Bug>) -> Vec<u8> {
    let system = system(1, bug);
    let client = system.sim.add_node(1);
    let service = system.client(&client.env(0));
    let (addresses, leader) = (system.engines.iter().map(|engine| engine.address(0)), leader_of(&system));
    let address = addresses.collect::<Vec<_>>()[leader].clone();
    let found = system.sim.block_on(&client, move |env| async move {
        make(&service).await;
        let (pool, endpoint) = (connect(&service).await, Endpoint::of(&env).expect("it has one"));
        let peer = endpoint.connect(&address).await.expect("connected");
        let opcode = Opcode::new(module::POOL, daos_dsm::rpc::pool::ATTRIBUTES_SET);
        let call = Call { opcode, handle: pool.handle(), ..Call::default() };
        for (request, value) in [(7, 1), (8, 2), (7, 1)] {
            let attributes = vec![("word".to_owned(), Some(vec![value]))];
            let body = encode(&AttributesSet { attributes, request });
            endpoint.call(peer, &call, &[&body]).await.expect("set");
        }
        pool.attributes_get(vec!["word".to_owned()]).await.expect("an answer").remove(0).1
    });
    found.expect("it ends")
}

#[test]
fn a_repeated_request_covers_nothing_newer() {
    assert_eq!(value_after_a_repetition(None), [2]);
    assert_eq!(value_after_a_repetition(Some(Bug::ForgottenRequest)), [1], "the check sees nothing");
}

/// A client repeats a write to a flushed epoch while its target cannot tell the leader. Returns whether it can then flush and commit.
fn commits_after_repeated_rewrite(seed: u64, defect: Option<Defect>) -> bool {
    // The connection breaks at once, so each announcement tries again after pauses of its own.
    let system = Engines::with(seed, Config { partition_breaks_ns: (1, 2), ..Config::default() });
    defect.into_iter().for_each(|defect| system.sim.plant(defect));
    let node = system.sim.add_node(1);
    let config = ClientConfig {
        attempt_timeout: Duration::from_millis(50),
        pause_max: Duration::from_millis(5),
        ..ClientConfig::new(Identity { uid: 1000, gid: 1000 })
    };
    let caller = Caller::new(Endpoint::new(&node.env(0), EndpointConfig::default()), config);
    let service =
        Service::of_engines(caller, system.engines.iter().map(|engine| vec![engine.address(0)]).collect());
    let flushed = system.sim.block_on(&node, |_| async move {
        make(&service).await;
        let handle = epochs(&service).await;
        write_everywhere(&handle, 1).await;
        handle.flush(Epoch(1)).await.expect("flushed");
        handle
    });
    let (handle, leader) = (flushed.expect("it ends"), leader_of(&system));
    system.sim.partition(&system.engines[leader], &system.engines[(leader + 1) % 3]);
    let outcome = Rc::new(Cell::new(None));
    let tell = outcome.clone();
    node.start(move |env| {
        let (handle, tell) = (handle.clone(), tell.clone());
        async move {
            for ordinal in 0..TARGETS {
                put_at(&handle.objects(), ordinal, 1, "late", b"value").await.expect("written");
            }
            handle.flush(Epoch(1)).await.expect("flushed");
            env.clock().sleep_until(env.clock().now() + Duration::from_secs(10)).await;
            tell.set(Some(handle.commit(Epoch(1)).await.is_ok()));
        }
    });
    system.sim.run_for(Duration::from_millis(900)).expect("it goes on");
    system.sim.heal_all();
    system.sim.run_until(LONG, || outcome.get().is_some()).expect("the client ends");
    outcome.get() == Some(true)
}

/// Cluster seed 5317: the target went on announcing the attempts that were over, and so a commit after a flush got `NOT_FLUSHED`.
#[test]
fn an_attempt_that_is_over_voids_no_later_flush() {
    assert!((0..3).all(|seed| commits_after_repeated_rewrite(seed, None)));
    let defect = Some(Defect::Named("late-announcement"));
    assert!(!(0..3).all(|seed| commits_after_repeated_rewrite(seed, defect)), "the check sees nothing");
}
