//! A request meets work that the system does by itself. Slow disks make the moment long.

use std::time::Duration;

use daos_dsm::rpc::{
    control::{History, PropertiesSet},
    members::MemberState,
    object::ReadRecord,
    target::Order,
};
use daos_dsm_target::Host;
use daos_types::Epoch;
use daos_xstream::{Bug, Clock, Env, both, join_all, rpc::Status};
use daos_xstream_sim::Loss;

use crate::{
    common::{Cluster, at, kv, name},
    settled::slow,
    several::{Engines, make, open, put},
};

fn system(seed: u64, bug: Option<Bug>) -> Engines {
    let system = Engines::with(seed, slow());
    bug.into_iter().for_each(|bug| system.sim.plant(bug));
    let client = system.sim.add_node(1);
    let service = system.client(&client.env(0));
    system.sim.block_on(&client, async move |_| make(&service).await).expect("it ends");
    system
}

/// Clients take snapshots of epochs that are about to be aggregated. Returns how many they got, and how many of those cannot be read.
fn snapshots_beside_aggregation(bug: Option<Bug>) -> (usize, usize) {
    let system = system(0, bug);
    let client = system.sim.add_node(1);
    let service = system.client(&client.env(0));
    let are_read = system.sim.block_on(&client, async move |env| {
        let ((handle, io), clock) = (open(&service).await, env.clock());
        let forgetful = PropertiesSet { history: Some(History::None), ..Default::default() };
        handle.properties_set(&forgetful).await.expect("set");
        let mut taken = Vec::new();
        for number in 0..3 {
            let before = handle.epoch_query().await.expect("queried").container_hce;
            clock.sleep_until(clock.now() + Duration::from_millis(500)).await;
            assert!(put(&io, 0, "key", number).await);
            let take = async |turn: u32| {
                clock.sleep_until(clock.now() + Duration::from_millis(20) * turn).await;
                let taken = handle.snapshot_create(Epoch(before.0 + u64::from(turn))).await;
                taken.inspect_err(|error| assert_eq!(error.status(), Status::EPOCH_GONE)).ok()
            };
            // That takes longer than from one aggregation to the next.
            taken.extend(join_all((0..300).map(take)).await.into_iter().flatten());
        }
        let records = [ReadRecord::Value { key: b"key", room: 0 }];
        let is_read = async |epoch: &Epoch| io.fetch(at(0, kv(1)), *epoch, b"", &records).await.is_ok();
        join_all(taken.iter().map(is_read)).await
    });
    let are_read = are_read.expect("it ends");
    (are_read.len(), are_read.iter().filter(|is_read| !**is_read).count())
}

/// Advice to aggregate waited for its settling. A snapshot was taken meanwhile, and then aggregated away.
#[test]
fn a_snapshot_of_a_past_epoch_is_refused_or_stays() {
    let (taken, lost) = snapshots_beside_aggregation(None);
    assert!(taken > 100 && lost == 0, "{lost} of {taken} are lost");
    assert!(snapshots_beside_aggregation(Some(Bug::HastySnapshot)).1 > 0, "the check sees nothing");
}

/// A pool is destroyed while an engine is taken in. Returns whether it stays open there.
fn stays_open(seed: u64, bug: Option<Bug>) -> bool {
    let system = system(seed, bug);
    let rank = system.followers()[0];
    system.engines[rank].kill(Loss::Power);
    system.sim.run_for(Duration::from_secs(4)).expect("it goes on");
    system.engines[rank].restart();
    system.start(rank);
    let (client, after) = (system.sim.add_node(1), Duration::from_millis(system.sim.choose(100)));
    let service = system.client(&client.env(0));
    let destroyed = system.sim.block_on(&client, async move |env| {
        while service.members().await.expect("an answer").members[rank].state == MemberState::Excluded {}
        env.clock().sleep_until(env.clock().now() + after).await;
        service.pool_destroy(name("tank"), true).await.expect("destroyed");
    });
    destroyed.expect("it ends");
    system.sim.run_for(Duration::from_secs(3)).expect("it goes on");
    let pools = system.sim.block_on(&system.engines[rank], async |env| Host::of(&env).await.target().pools());
    !pools.expect("it ends").is_empty()
}

/// The engine had opened the pool, and got only the order to remove it. Its copies never became whole (seed 7381).
#[test]
fn a_pool_may_be_destroyed_while_an_engine_is_taken_in() {
    let telling = (0..60).find(|seed| stays_open(*seed, Some(Bug::HastyRemoval)));
    assert!((0..4).chain([telling.expect("the check sees nothing")]).all(|seed| !stays_open(seed, None)));
}

/// The order to vacate a pool was refused during a recovery, and left the open vpool marked as suspended. The leader then had it
/// opened again, beside itself. A late order to make the pool keeps it as busy as a recovery does.
#[test]
fn a_vpool_that_refuses_to_be_vacated_is_not_opened_twice() {
    let cluster = Cluster::with(1, slow());
    cluster.run(&cluster.client(), |client| async move { client.make().await });
    let run = cluster.sim.block_on(&cluster.engine, async |env| {
        let host = Host::of(&env).await;
        let pool = host.target().pools()[0];
        let late = Order::PoolCreateShared { pool, bytes: 32 << 20, log_bytes: 4 << 20 };
        let (made, vacated) = both(host.obey(late), host.obey(Order::PoolVacate { pool })).await;
        assert!(made.is_err());
        assert_eq!(vacated.expect_err("it is busy").status, Status::TRY_AGAIN);
        let before = env.clock().now();
        host.obey(Order::PoolOpen { pool }).await.expect("it is open");
        assert_eq!(env.clock().now(), before, "its files were read again");
    });
    run.expect("it ends");
}
