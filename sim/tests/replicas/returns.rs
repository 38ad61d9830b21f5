//! An engine came back, and its secondaries were out of sync until they had caught up. If it failed again in that moment, no replica could serve.

use daos_dsm::{
    pool_map::PoolMap,
    rpc::{members::Rebuild, object::UpdateRecord},
};

use super::*;

/// Whether each vpool has two replicas in sync for all of the next seconds.
fn is_always_safe(system: &System, seconds: u64) -> bool {
    system.do_task(async move |env, service| {
        let (clock, end) = (env.clock(), env.clock().now() + Duration::from_secs(seconds));
        while clock.now() < end {
            let vpools = service.pool_vpools(name("tank")).await.expect("an answer");
            if vpools.iter().any(|vpool| vpool.in_sync.len() < 2) {
                return false;
            }
            clock.sleep_until(clock.now() + Duration::from_millis(10)).await;
        }
        true
    })
}

/// An engine returns after a while. It is lost for good as soon as it serves. Returns whether its data is served all the same.
fn survives_relapse(rank: usize, away: Duration, bug: Option<Bug>) -> bool {
    let system = System::new(rank as u64, ENGINES);
    let told = begin_writing(&system);
    system.run(Duration::from_secs(1));
    bug.into_iter().for_each(|bug| system.sim.plant(bug));
    system.engines[rank].kill(Loss::Power);
    system.run(away);
    system.engines[rank].restart();
    system.machines.start(rank);
    let serves = || system.hosted(rank).iter().any(|target| target.is_in_service());
    system.sim.run_until(Duration::from_secs(20), serves).expect("it serves");
    system.engines[rank].kill(Loss::Power);
    system.run(Duration::from_secs(8));
    system.primaries().iter().all(Option::is_some) && lost_by(&system, &told) == 0
}

#[test]
fn an_engine_may_fail_again_when_it_has_just_returned() {
    for away in [0, 6].map(Duration::from_secs) {
        // One of them leads the services.
        for rank in 0..ENGINES {
            assert!(survives_relapse(rank, away, None), "engine {rank} after {away:?}");
        }
        assert!(
            !survives_relapse(0, away, Some(Bug::ForgottenHeir)),
            "nobody notices the canary after {away:?}"
        );
    }
}

#[test]
fn a_vpool_has_a_secondary_in_sync_throughout_a_drain_and_its_return() {
    let stays_safe = |rank: usize, bug: Option<Bug>| {
        let system = System::new(0, ENGINES);
        let told = begin_writing(&system);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        let ranks = vec![rank as u32];
        let is_safe = [(Rebuild::Drain(ranks.clone()), false), (Rebuild::Reintegrate(ranks), true)]
            .into_iter()
            .all(|(wish, serves)| {
                system.wish(wish).expect("agreed");
                is_always_safe(&system, 10) && system.primaries().contains(&Some(rank)) == serves
            });
        is_safe && lost_by(&system, &told) == 0
    };
    assert_eq!([0, 1, 2].map(|rank| stays_safe(rank, None)), [true; ENGINES]);
    assert!(!stays_safe(0, Some(Bug::ForgottenHeir)), "nobody notices the canary");
}

/// A client does not reach an engine that is drained, until another call has seen its targets move. Returns whether the first call ends.
fn follows_a_target_that_moves(seed: u64, bug: Option<Bug>) -> bool {
    let system = System::new(seed, ENGINES);
    bug.into_iter().for_each(|bug| system.sim.plant(bug));
    system.do_task(|_, service| make(service));
    let leader = system.do_task(async |_, service| service.members().await.expect("an answer").leader);
    let (moving, client) = ((leader + 1) % ENGINES as u32, system.sim.add_node(1));
    let service = system.client(&client.env(0));
    let opened = system.sim.block_on(&client, async |_| {
        let service = service;
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened")
    });
    let handle = opened.expect("it ends");
    let object = ObjectId::new(ObjectType::KeyValue, KeyOrder::Hashed, KeyOrder::Hashed, SX, (0, 0, 1));
    let (io, has_ended) = (handle.objects(), Rc::new(Cell::new(false)));
    let put = async move |rank: u32| {
        let at = ObjectAddress { ordinal: rank * CORES + 1, object, map_version: 0 };
        io.update(at, EPOCH_NOW, 0, b"", &[UpdateRecord::Value { key: b"key", value: b"value" }])
            .await
            .is_ok()
    };
    system.sim.partition(&client, &system.engines[moving as usize]);
    client.start(|_| {
        let (put, has_ended) = (put.clone(), has_ended.clone());
        async move { has_ended.set(put(moving).await) }
    });
    system.wish(Rebuild::Drain(vec![moving])).expect("it may go");
    let seen = system.sim.block_on(&client, async move |_| {
        let place = |map: Rc<PoolMap>| map.targets()[(moving * CORES + 1) as usize].addresses.clone();
        let before = place(handle.pool().map());
        while place(handle.pool().refresh_map().await.expect("a map")) == before {}
        assert!(put(leader).await);
    });
    seen.expect("it ends");
    system.sim.heal_all();
    system.sim.run_until(Duration::from_secs(10), || has_ended.get()).is_ok()
}

/// The way led to an engine that serves nobody, and the client tried again for ever (seed 36726).
#[test]
fn a_client_keeps_no_way_to_a_target_that_has_moved() {
    // The connection has to come about before the call itself looks at the map again.
    let seed = (0..8).find(|seed| !follows_a_target_that_moves(*seed, Some(Bug::OldWay)));
    assert!(follows_a_target_that_moves(seed.expect("nobody notices the canary"), None));
}
