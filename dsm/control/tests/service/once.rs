//! A client repeats a request to the services because the reply was lost. Others have changed things meanwhile.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    client::{DsmError, PoolHandle, PoolSpec},
    rpc::{control::ContainerProperties, members::MemberState, object::EPOCH_NOW},
};
use daos_dsm_control::ServiceConfig;
use daos_xstream::{Bug, Class, Env, Spawn, join_all, rpc::Status};
use daos_xstream_sim::{Config, SimEnv, Simulation};

use crate::{
    common::{Client, Cluster, POOL_BYTES, label, name},
    several::Engines,
    timed,
};

const SECOND: Duration = Duration::from_secs(1);

/// Connections break after one second of a partition.
fn config() -> Config {
    Config { partition_breaks_ns: (1_000_000_000, 1_000_000_000), ..Config::default() }
}

/// An engine that keeps the handles of absent clients, with a timed container.
pub fn patient_cluster(config: Config, bug: Option<Bug>) -> Cluster {
    let (sim, grace) = (Simulation::new(1, config), 600 * SECOND);
    bug.into_iter().for_each(|bug| sim.plant(bug));
    let config = ServiceConfig { grace, grace_verified: grace, ..ServiceConfig::default() };
    let cluster = Cluster { engine: sim.add_node(2), sim, config };
    cluster.start();
    cluster.run(&cluster.client(), async |client| timed::make(&client, ContainerProperties::default()).await);
    cluster
}

/// Runs `first`, which calls its second argument right before a request. That request is applied, and its reply is lost. It is repeated after
/// another client has run `meanwhile`.
pub fn repeated<T: 'static, U: 'static>(
    cluster: &Cluster,
    first: impl AsyncFnOnce(Client, Box<dyn Fn()>) -> T + 'static,
    meanwhile: impl AsyncFnOnce(Client) -> U + 'static,
) -> (T, U) {
    repeated_after(cluster, first, || {
        cluster.run(&cluster.client(), move |client| async move { meanwhile(client).await })
    })
}

/// The same after any event.
fn repeated_after<T: 'static, U>(
    cluster: &Cluster,
    first: impl AsyncFnOnce(Client, Box<dyn Fn()>) -> T + 'static,
    meanwhile: impl FnOnce() -> U,
) -> (T, U) {
    let (node, is_armed, result) = (cluster.client(), Rc::new(Cell::new(false)), Rc::new(RefCell::new(None)));
    let client = cluster.run(&node, async |client| client);
    let (armed, done, disk) = (is_armed.clone(), result.clone(), cluster.engine.disk());
    // The reply waits for the disk, and then for the network.
    let arm = Box::new(move || {
        disk.hang(SECOND / 10);
        armed.set(true);
    });
    node.env(0).scheduler().spawn(Class::Service, "first", async move {
        done.replace(Some(first(client, arm).await));
    });
    cluster.sim.run_until(SECOND, || is_armed.get()).expect("it gets there");
    cluster.sim.run_for(SECOND / 20).expect("it goes on");
    cluster.sim.partition(&node, &cluster.engine);
    cluster.sim.run_for(2 * SECOND).expect("it goes on");
    let between = meanwhile();
    cluster.sim.heal_all();
    cluster.sim.run_until(30 * SECOND, || result.borrow().is_some()).expect("the repeat is answered");
    (result.take().expect("a result"), between)
}

pub async fn set_word(pool: &PoolHandle<SimEnv>, value: u8) -> Result<(), DsmError> {
    pool.attributes_set(vec![("word".to_owned(), Some(vec![value]))]).await
}

pub fn word(cluster: &Cluster) -> u8 {
    cluster.run(&cluster.client(), async |client| {
        client.connect().await.attributes_get(vec!["word".to_owned()]).await.expect("an answer")[0].1[0]
    })
}

/// The status of a repeat after at least so many other changes, and the value that remains.
fn repeat_after(others: usize, bug: Option<Bug>) -> (Option<Status>, u8) {
    let cluster = patient_cluster(config(), bug);
    let first = async |client: Client, arm: Box<dyn Fn()>| {
        let pool = client.connect().await;
        arm();
        set_word(&pool, 1).await
    };
    let (repeat, ()) = repeated(&cluster, first, async move |client| {
        let pool = client.connect().await;
        for _ in 0..others.div_ceil(32) {
            join_all((0..32).map(|_| set_word(&pool, 2))).await.into_iter().for_each(|set| set.expect("set"));
        }
    });
    (timed::status(repeat), word(&cluster))
}

/// A pool remembered 4,096 requests. It took an older one for new, and overwrote a newer value.
#[test]
fn a_repeat_that_the_pool_has_forgotten_is_refused() {
    assert_eq!(repeat_after(1, None), (None, 2));
    assert_eq!(repeat_after(4096, None), (Some(Status::CANCELED), 2));
    assert_eq!(repeat_after(4096, Some(Bug::ForgottenAge)), (None, 1), "the check sees nothing");
}

/// A full log must not make a pool refuse every repeat, whether or not the engine has restarted since.
#[test]
fn a_recent_repeat_is_applied_although_the_log_is_full() {
    let cluster = patient_cluster(config(), None);
    let node = cluster.client();
    let pool = cluster.run(&node, async |client| {
        let pool = client.connect().await;
        for _ in 0..=4096 / 32 {
            join_all((0..32).map(|_| set_word(&pool, 1))).await.into_iter().for_each(|set| set.expect("set"));
        }
        pool
    });
    cluster.sim.run_for(60 * SECOND).expect("it goes on");
    let same = pool.clone();
    cluster.run(&node, async move |_| set_word(&same, 2).await.expect("set"));
    // The client's first attempt goes to the engine that has ended.
    cluster.restart(daos_xstream_sim::Loss::Process);
    cluster.run(&node, async move |_| set_word(&pool, 3).await.expect("set"));
    assert_eq!(word(&cluster), 3);
}

/// Only snapshots with a name were recognised.
#[test]
fn a_repeat_takes_no_second_snapshot() {
    let first = async |client: Client, arm: Box<dyn Fn()>| {
        let (handle, _) = timed::open(&client).await;
        arm();
        let epoch = handle.snapshot_create(EPOCH_NOW).await.expect("a snapshot");
        assert_eq!(handle.snapshots().await.expect("a list"), [epoch]);
    };
    repeated(&patient_cluster(config(), None), first, async |_| ());
}

#[test]
fn a_repeat_evicts_nobody_who_has_connected_since() {
    let stays = |bug| {
        let cluster = patient_cluster(config(), bug);
        let first = async |client: Client, arm: Box<dyn Fn()>| {
            client.connect().await;
            arm();
            client.service.pool_evict(name("tank"), None).await.expect("evicted")
        };
        repeated(&cluster, first, async |client| drop(client.connect().await));
        let summary = async |client: Client| client.service.pool_summary(name("tank")).await.expect("a pool");
        cluster.run(&cluster.client(), summary).handles
    };
    assert_eq!(stays(None), 1);
    assert_eq!(stays(Some(Bug::ForgottenRequest)), 0, "the check sees nothing");
}

/// A lone engine knew its evictions only in memory.
#[test]
fn a_repeat_evicts_nobody_after_a_restart() {
    let cluster = patient_cluster(config(), None);
    let first = async |client: Client, arm: Box<dyn Fn()>| {
        client.connect().await;
        arm();
        client.service.pool_evict(name("tank"), None).await.expect("evicted")
    };
    repeated_after(&cluster, first, || {
        cluster.restart(daos_xstream_sim::Loss::Process);
        cluster.run(&cluster.client(), async |client| drop(client.connect().await));
    });
    let summary = async |client: Client| client.service.pool_summary(name("tank")).await.expect("a pool");
    assert_eq!(cluster.run(&cluster.client(), summary).handles, 1);
}

#[test]
fn a_repeat_brings_no_destroyed_pool_back() {
    let pools = |bug| {
        let cluster = patient_cluster(config(), bug);
        let first = async |client: Client, arm: Box<dyn Fn()>| {
            arm();
            let spec = PoolSpec { label: Some(label("brief")), bytes: POOL_BYTES, ..PoolSpec::default() };
            let status = timed::status(client.service.pool_create(&spec).await);
            (status, client.service.pool_list().await.expect("a list").len())
        };
        let destroy = async |client: Client| {
            client.service.pool_destroy(name("brief"), false).await.expect("destroyed")
        };
        repeated(&cluster, first, destroy).0
    };
    assert_eq!(pools(None), (Some(Status::NOT_FOUND), 1));
    assert_eq!(pools(Some(Bug::ForgottenRequest)), (None, 2), "the check sees nothing");
}

/// A lone engine knew only in memory which pools it had destroyed.
#[test]
fn a_repeat_brings_no_destroyed_pool_back_after_a_restart() {
    let cluster = patient_cluster(config(), None);
    let first = async |client: Client, arm: Box<dyn Fn()>| {
        arm();
        let spec = PoolSpec { label: Some(label("brief")), bytes: POOL_BYTES, ..PoolSpec::default() };
        timed::status(client.service.pool_create(&spec).await)
    };
    let (status, ()) = repeated_after(&cluster, first, || {
        cluster.run(&cluster.client(), async |client| {
            client.service.pool_destroy(name("brief"), false).await.expect("destroyed");
        });
        cluster.restart(daos_xstream_sim::Loss::Power);
    });
    assert_eq!(status, Some(Status::NOT_FOUND));
}

/// An administrator excludes an engine and loses the connection. Another one lets the engine in again, and the leader restarts.
fn is_excluded_again(bug: Option<Bug>) -> bool {
    let system = Engines::with(1, config());
    bug.into_iter().for_each(|bug| system.sim.plant(bug));
    let followers = system.followers();
    let (rank, leader) = (followers[0], (0..3).find(|rank| !followers.contains(rank)).expect("one leads"));
    let [one, other] = [(); 2].map(|()| system.sim.add_node(1));
    let (service, is_done) = (system.client(&one.env(0)), Rc::new(Cell::new(false)));
    let done = is_done.clone();
    one.env(0).scheduler().spawn(Class::Service, "exclude", async move {
        service.members_exclude(&[rank as u32], true).await.expect("excluded");
        done.set(true);
    });
    // The reply waits for the end of the engine's lease.
    system.sim.run_for(SECOND / 10).expect("it goes on");
    system.engines.iter().for_each(|engine| system.sim.partition(&one, engine));
    let is_excluded = |clears: bool| {
        let service = system.client(&other.env(0));
        let asked = system.sim.block_on(&other, async move |_| {
            let state = service.members().await.expect("a list").members[rank].state;
            if clears {
                service.members_exclude(&[rank as u32], false).await.expect("cleared");
            }
            state == MemberState::AdminExcluded
        });
        asked.expect("it ends")
    };
    assert!(is_excluded(true) && !is_done.get());
    system.restart(leader);
    system.sim.run_for(5 * SECOND).expect("it goes on");
    system.sim.heal_all();
    system.sim.run_until(30 * SECOND, || is_done.get()).expect("the repeat is answered");
    is_excluded(false)
}

#[test]
fn a_repeated_exclude_does_not_follow_a_clear_exclude() {
    assert!(!is_excluded_again(None));
    assert!(is_excluded_again(Some(Bug::ForgottenRequest)), "the check sees nothing");
}
