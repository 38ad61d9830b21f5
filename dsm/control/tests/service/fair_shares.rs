//! Users share a drive evenly, however many processes and requests they have. The administrator sees who is busy.
//!
//! A simulated request takes no processor time, so the tests of the scheduler itself check the shares of the core.

use std::{cell::RefCell, rc::Rc, time::Duration};

use crate::common::{Client, Cluster, at, kv, label, name};
use daos_dsm::{
    access::Capabilities,
    client::{ObjectIo, OpenOptions, PoolSpec},
    rpc::{
        control::ContainerProperties,
        object::{EPOCH_NOW, UpdateRecord, Watched, flags},
    },
};
use daos_xstream::{
    Clock, Defect, Env, join_all,
    rpc::{Endpoint, Status},
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv};

const FIRST_COME: Defect = Defect::Named("first-come");
const ALICE: u32 = 1000;
const BOB: u32 = 2000;
const MS: Duration = Duration::from_millis(1);

/// The duration of each call that has ended.
type Calls = Rc<RefCell<Vec<Duration>>>;

/// An engine with a drive of 100 MB/s. Each user has a pool with the containers `a` and `b`.
fn cluster_of(users: &[u32], defect: Option<Defect>) -> Cluster {
    let config = Config {
        network_latency_ns: (5_000, 6_000),
        write_latency_ns: (50_000, 60_000),
        flush_latency_ns: (500_000, 600_000),
        connection_capacity: 256,
        ..Config::default()
    };
    let cluster = Cluster::with(1, config);
    for uid in users.iter().copied() {
        cluster.run(&process_of(&cluster, uid), async move |client| {
            let spec =
                PoolSpec { label: Some(label(&format!("of{uid}"))), bytes: 1 << 30, ..PoolSpec::default() };
            client.service.pool_create(&spec).await.expect("a pool");
            let pool = client.service.pool_connect(name(&format!("of{uid}")), Capabilities::ALL).await;
            let pool = pool.expect("connected");
            for container in ["a", "b"] {
                let made =
                    pool.container_create(Some(label(container)), ContainerProperties::default(), None);
                made.await.expect("made");
            }
        });
    }
    defect.into_iter().for_each(|defect| cluster.sim.plant(defect));
    cluster.engine.disk().set_speed(100_000_000);
    cluster
}

fn process_of(cluster: &Cluster, uid: u32) -> Node {
    let node = cluster.client();
    node.log_in(uid, uid, &[]);
    node
}

/// A durable update of so many bytes.
async fn call(io: &ObjectIo<SimEnv>, bytes: usize, number: u64) {
    let (key, value) = (number.to_le_bytes(), vec![1; bytes]);
    let records = [UpdateRecord::Value { key: &key, value: &value }];
    io.update(at(0, kv(1)), EPOCH_NOW, flags::LAST_WINS, b"", &records).await.expect("no call fails");
}

/// Starts processes that each keep `depth` calls under way to target 0.
fn begin(cluster: &Cluster, who: (u32, &'static str), processes: usize, depth: u64, bytes: usize) -> Calls {
    let (calls, (uid, container)) = (Calls::default(), who);
    for _ in 0..processes {
        let calls = calls.clone();
        cluster.begin(&process_of(cluster, uid), move |client: Client| {
            let calls = calls.clone();
            async move {
                let pool = client.service.pool_connect(name(&format!("of{uid}")), Capabilities::ALL).await;
                let pool = pool.expect("connected");
                let handle = pool.container_open(name(container), OpenOptions::WRITE).await.expect("opened");
                let (io, clock) = (handle.objects(), client.caller.env().clock());
                let repeat = async |number| loop {
                    let start = clock.now();
                    call(&io, bytes, number).await;
                    calls.borrow_mut().push(clock.now().since(start));
                };
                join_all((0..depth).map(repeat)).await;
            }
        });
    }
    calls
}

/// Runs until all have completed calls, and for `settling`. Then counts for `span`.
fn measure(cluster: &Cluster, all: &[&Calls], settling: Duration, span: Duration) {
    let have_begun = || all.iter().all(|calls| !calls.borrow().is_empty());
    cluster.sim.run_until(Duration::from_secs(5), have_begun).expect("all are served");
    cluster.sim.run_for(settling).expect("the world runs");
    all.iter().for_each(|calls| calls.borrow_mut().clear());
    cluster.sim.run_for(span).expect("the world runs");
}

fn percent(own: usize, other: usize) -> usize {
    100 * own / (own + other)
}

fn p99(calls: &Calls) -> Duration {
    let mut sorted = calls.borrow().clone();
    sorted.sort();
    sorted[sorted.len() * 99 / 100]
}

/// The part of Bob's one process, beside eight of Alice.
fn share_of_bob(defect: Option<Defect>, depth: u64, bytes: usize, span: Duration) -> usize {
    let cluster = cluster_of(&[ALICE, BOB], defect);
    let (alice, bob) =
        (begin(&cluster, (ALICE, "a"), 8, depth, bytes), begin(&cluster, (BOB, "a"), 1, depth, bytes));
    measure(&cluster, &[&alice, &bob], span / 2, span);
    percent(bob.borrow().len(), alice.borrow().len())
}

#[test]
fn eight_processes_get_no_more_than_one() {
    for (depth, bytes, span) in [(64, 64, 20 * MS), (4, 1 << 20, 500 * MS)] {
        let shares = [None, Some(FIRST_COME)].map(|defect| share_of_bob(defect, depth, bytes, span));
        assert!((40..=60).contains(&shares[0]) && shares[1] < 30, "{shares:?} % in {span:?}");
    }
}

#[test]
fn larger_requests_get_no_more_of_the_drive() {
    let cluster = cluster_of(&[ALICE, BOB], None);
    let alice = begin(&cluster, (ALICE, "a"), 1, 2, 8 << 20);
    let bob = begin(&cluster, (BOB, "a"), 1, 8, 1 << 20);
    measure(&cluster, &[&alice, &bob], 200 * MS, 1000 * MS);
    let share = percent(bob.borrow().len(), 8 * alice.borrow().len());
    assert!((35..=65).contains(&share), "{share} %");
}

#[test]
fn a_flood_hardly_delays_the_small_calls_of_another_user() {
    let slowdown = |defect| {
        let cluster = cluster_of(&[ALICE, BOB], defect);
        cluster.engine.disk().set_speed(4_000_000_000);
        let bob = begin(&cluster, (BOB, "a"), 1, 1, 64);
        measure(&cluster, &[&bob], 20 * MS, 50 * MS);
        let idle = p99(&bob);
        let alice = begin(&cluster, (ALICE, "a"), 2, 128, 64 << 10);
        measure(&cluster, &[&alice, &bob], 5 * MS, 10 * MS);
        p99(&bob).div_duration_f64(idle)
    };
    let (fair, planted) = (slowdown(None), slowdown(Some(FIRST_COME)));
    assert!(fair <= 3.0 && planted > 3.0, "{fair} and {planted}");
}

/// Starts processes that each keep `depth` requests under way to the pool service: changes of an attribute, or else opens.
fn begin_metadata(cluster: &Cluster, uid: u32, processes: usize, depth: u64, opens: bool) -> Calls {
    let calls = Calls::default();
    for _ in 0..processes {
        let calls = calls.clone();
        cluster.begin(&process_of(cluster, uid), move |client: Client| {
            let calls = calls.clone();
            async move {
                let pool = client.service.pool_connect(name(&format!("of{uid}")), Capabilities::ALL).await;
                let (pool, clock) = (pool.expect("connected"), client.caller.env().clock());
                let repeat = async |number: u64| loop {
                    let start = clock.now();
                    if opens {
                        let handle = pool.container_open(name("a"), OpenOptions::READ).await;
                        handle.expect("opened").close().await.expect("closed");
                    } else {
                        let attribute = (number.to_string(), Some(vec![1; 1000]));
                        pool.attributes_set(vec![attribute]).await.expect("set");
                    }
                    calls.borrow_mut().push(clock.now().since(start));
                };
                join_all((0..depth).map(repeat)).await;
            }
        });
    }
    calls
}

#[test]
fn a_longer_flood_of_metadata_does_not_delay_the_opens_of_another_user_more() {
    let latency = |defect, processes| {
        let cluster = cluster_of(&[ALICE, BOB], defect);
        cluster.engine.disk().set_speed(10_000_000);
        let alice = begin_metadata(&cluster, ALICE, processes, 64, false);
        let bob = begin_metadata(&cluster, BOB, 1, 1, true);
        measure(&cluster, &[&alice, &bob], Duration::ZERO, Duration::ZERO);
        cluster.sim.run_until(Duration::from_secs(5), || bob.borrow().len() >= 6).expect("Bob is served");
        // The flood is still settling during the first open.
        bob.take().into_iter().skip(1).max().expect("opens")
    };
    let (short, long, planted) = (latency(None, 1), latency(None, 16), latency(Some(FIRST_COME), 16));
    assert!(long < 2 * short && planted > 3 * short, "{short:?}, {long:?} and {planted:?}");
}

#[test]
fn metadata_of_a_user_who_is_alone_is_not_limited() {
    let changes = |defect| {
        let cluster = cluster_of(&[ALICE], defect);
        cluster.engine.disk().set_speed(4_000_000_000);
        let alice = begin_metadata(&cluster, ALICE, 2, 128, false);
        measure(&cluster, &[&alice], Duration::ZERO, 5 * MS);
        alice.borrow().len()
    };
    let (fair, unlimited) = (changes(None), changes(Some(FIRST_COME)));
    assert!(fair > 0 && 10 * fair >= 9 * unlimited, "{fair} and {unlimited}");
}

/// A refusal needs no drive, so it shows when a request has had its turn.
#[test]
fn metadata_requests_that_hang_give_up_their_places() {
    let cluster = cluster_of(&[ALICE, BOB], None);
    let alice = begin_metadata(&cluster, ALICE, 1, 100, false);
    measure(&cluster, &[&alice], Duration::ZERO, Duration::ZERO);
    cluster.engine.disk().hang(2000 * MS);
    cluster.sim.run_for(50 * MS).expect("the world runs");
    let waited = cluster.run(&process_of(&cluster, ALICE), async |client| {
        let clock = client.caller.env().clock();
        let start = clock.now();
        assert!(client.service.pool_connect(name("absent"), Capabilities::ALL).await.is_err());
        clock.now().since(start)
    });
    assert!((100 * MS..500 * MS).contains(&waited), "{waited:?}");
}

/// The core needs time for each request of a group commit, which a simulation does not show. So this counts them.
#[test]
fn a_flood_has_few_requests_under_way_beside_a_light_user() {
    let cluster = cluster_of(&[ALICE, BOB], None);
    let (alice, bob) = (begin(&cluster, (ALICE, "a"), 2, 128, 64), begin(&cluster, (BOB, "a"), 1, 1, 64));
    measure(&cluster, &[&alice, &bob], 10 * MS, 30 * MS);
    let for_each_of_bob = alice.borrow().len() / bob.borrow().len();
    assert!((8..=32).contains(&for_each_of_bob), "{for_each_of_bob}");
}

#[test]
fn a_user_gains_nothing_by_containers_and_each_container_of_root_has_a_share() {
    let cluster = cluster_of(&[0, ALICE], None);
    let all = [(0, "a"), (0, "b"), (ALICE, "a"), (ALICE, "b")].map(|who| begin(&cluster, who, 1, 64, 64));
    measure(&cluster, &all.each_ref(), 10 * MS, 20 * MS);
    let [first, second, of_a, of_b] = all.map(|calls| calls.borrow().len());
    assert!(
        [first, second].iter().all(|own| (40..=60).contains(&percent(*own, of_a + of_b))),
        "{first} {second} {of_a} {of_b}"
    );
}

/// The queues of two users took all places for requests. A third user who had one call open was refused as busy.
#[test]
fn long_queues_leave_places_for_others() {
    let cluster = cluster_of(&[ALICE, BOB], None);
    cluster.engine.disk().set_speed(10_000_000);
    let all = [ALICE, BOB].map(|uid| begin(&cluster, (uid, "a"), 16, 128, 64));
    let engine = Endpoint::of(&cluster.engine.env(0)).expect("the engine's endpoint");
    // The first user is alone for a moment, and not limited.
    let is_steady = || all.iter().all(|calls| calls.borrow().len() > 2500);
    cluster.sim.run_until(Duration::from_secs(5), is_steady).expect("both are served");
    let (mut most, before) = (0, engine.object_requests());
    let have_arrived = || {
        most = most.max(engine.load().2);
        engine.object_requests() > before + 3000
    };
    cluster.sim.run_until(Duration::from_secs(5), have_arrived).expect("the requests arrive");
    assert!((1024..3000).contains(&most), "{most} requests were open");
}

/// `call` fails the test if a queued request is lost or refused.
#[test]
fn queued_calls_outlast_a_hung_drive_and_a_restart() {
    let cluster = cluster_of(&[ALICE, BOB], None);
    let all = [ALICE, BOB].map(|uid| begin(&cluster, (uid, "a"), 1, 100, 64));
    measure(&cluster, &all.each_ref(), Duration::ZERO, 5 * MS);
    cluster.engine.disk().hang(700 * MS);
    cluster.sim.run_for(710 * MS).expect("the world runs");
    cluster.restart(Loss::Process);
    all.iter().for_each(|calls| calls.borrow_mut().clear());
    measure(&cluster, &all.each_ref(), Duration::ZERO, 5 * MS);
}

#[test]
fn administrators_see_the_busiest_users_and_containers() {
    let mut cluster = cluster_of(&[ALICE, BOB], None);
    cluster.config.administrators = Some(vec![0]);
    cluster.restart(Loss::Process);
    cluster.engine.disk().set_speed(20_000_000);
    let alice = begin(&cluster, (ALICE, "b"), 1, 8, 1 << 20);
    let bob = begin(&cluster, (BOB, "a"), 1, 1, 64);
    measure(&cluster, &[&alice, &bob], Duration::ZERO, Duration::ZERO);
    let top_for = |uid| cluster.run(&process_of(&cluster, uid), async |client| client.service.top().await);
    assert_eq!(top_for(BOB).map_err(|error| error.status()), Err(Status::NOT_PERMITTED));
    let top = top_for(0).expect("answered");
    assert_eq!(Vec::from_iter(top.users.iter().map(|(uid, _)| *uid)), [ALICE, BOB]);
    assert_eq!(Vec::from_iter(top.containers.iter().map(|entry| entry.name())), ["of1000/b", "of2000/a"]);
    let [(_, of_alice), (_, of_bob)] = top.users[..] else { unreachable!() };
    assert!((15_000_000..25_000_000).contains(&of_alice.written_bytes), "{of_alice:?}");
    assert!(of_alice.queued > 0 && of_bob.queued == 0 && of_bob.calls > 0, "{top:?}");
    assert_eq!((top.silent_targets, top.measuring_targets), (0, 0));
}

/// Whether Alice keeps 1 MiB of watches while `uid` begins 6 MiB in the same vpool, spread over twelve containers.
fn keeps_watches_beside(uid: u32) -> bool {
    let cluster = Cluster::with(1, Config::default());
    cluster.run(&process_of(&cluster, ALICE), async |client| {
        let acl = Some("A::OWNER@:rw A::EVERYONE@:rc".parse().expect("a list"));
        let spec = PoolSpec { label: Some(label("tank")), bytes: 1 << 30, acl, ..PoolSpec::default() };
        client.service.pool_create(&spec).await.expect("a pool");
    });
    let watch = |uid, container: String, count| {
        cluster.run(&process_of(&cluster, uid), async move |client| {
            let rights = Capabilities::READ.with(Capabilities::CREATE_CONTAINER);
            let pool = client.service.pool_connect(name("tank"), rights).await.expect("connected");
            if pool.container_open(name(&container), OpenOptions::READ).await.is_err() {
                let made =
                    pool.container_create(Some(label(&container)), ContainerProperties::default(), None);
                made.await.expect("made");
            }
            let handle = pool.container_open(name(&container), OpenOptions::READ).await.expect("opened");
            let (io, key, mut stamps) = (handle.objects(), Watched::Key(vec![0; 2400]), Vec::new());
            for number in 1..=count {
                stamps.push(io.begin_watch(at(0, kv(number)), &key).await.expect("begun"));
            }
            stamps
        })
    };
    let before = watch(ALICE, "own".to_owned(), 200);
    (0..12).for_each(|number| drop(watch(uid, format!("flood{number}"), 100)));
    watch(ALICE, "own".to_owned(), 200) == before
}

/// Each container had a share of the watches, as only those of root still have.
#[test]
fn a_user_with_many_containers_breaks_no_watches_of_others() {
    assert_eq!([BOB, 0].map(keeps_watches_beside), [true, false]);
}
