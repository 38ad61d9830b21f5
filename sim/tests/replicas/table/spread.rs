//! Many engines share the load and the repair of a lost one, and new engines take their part.

use std::collections::BTreeSet;

use daos_xstream::Spawn;

use super::*;

#[test]
fn the_survivors_share_the_primaries_and_the_repair_of_a_lost_engine() {
    let system = System::with_cores(0, &[4; 6], 1);
    system.make_pool(&[0, 1, 2, 3, 4, 5]);
    let (lost, primaries, places) = (system.followers()[0], system.primaries(), system.places());
    system.engines[lost].kill(Loss::Power);
    system.run(Duration::from_secs(4));
    let moved = primaries.iter().zip(system.primaries()).filter(|(before, _)| **before == Some(lost));
    let heirs: Vec<usize> = moved.map(|(_, after)| after.expect("it is served")).collect();
    assert_eq!(heirs.len(), 4);
    assert!(heirs.iter().all(|heir| heirs.iter().filter(|other| *other == heir).count() <= 2), "{heirs:?}");
    system.wish(Rebuild::Start(name("tank"))).expect("it begins");
    system.await_rest();
    let new = system.places().into_iter().filter(|place| !places.contains(place));
    let receivers: BTreeSet<u32> = new.map(|(_, rank)| rank).collect();
    assert!(receivers.len() >= 4, "{receivers:?}");
}

#[test]
fn new_engines_take_their_part_of_the_old_vpools() {
    let system = System::with_cores(0, &[4; 6], 1);
    system.make_pool(&[0, 1, 2, 3]);
    let before = system.places();
    system.do_task(async |_, service| service.pool_extend(name("tank"), Vec::new()).await.expect("grown"));
    system.await_rest();
    let old: Vec<_> = system.places().into_iter().filter(|(ordinal, _)| *ordinal < 16).collect();
    let fullest = (0..6).map(|rank| old.iter().filter(|place| place.1 == rank).count()).max();
    let moved = old.iter().filter(|place| !before.contains(place)).count();
    // 32 replicas on six engines, of which the new ones need 10.7.
    assert!(fullest <= Some(6) && moved <= 12, "{fullest:?} on one engine, {moved} moved");
    system.check_files();
}

/// How long it takes until all that an engine of 16 targets had has its copy again.
fn repair_time(seed: u64, engines: usize) -> Duration {
    let system = System::with_cores(seed, &vec![16; engines], 1);
    system.make_pool(&(0..engines).collect::<Vec<_>>());
    let lost = system.followers()[0];
    let places = system.places().into_iter().filter(|(_, rank)| *rank as usize == lost);
    fill(&system, places.map(|(ordinal, _)| ordinal).collect(), 8 * MIB);
    system.engines[lost].kill(Loss::Power);
    system.run(Duration::from_secs(4));
    for engine in &system.engines {
        engine.disk().set_speed(32 * MIB);
        engine.set_link_speed(128 * MIB);
    }
    system.do_task(async |env, service| {
        let is_repaired = async || {
            let vpools = service.pool_vpools(name("tank")).await.expect("an answer");
            vpools.iter().all(|vpool| vpool.state <= VpoolState::Moving)
        };
        // Before the clock runs: a new client may ask the lost engine first, and wait for it.
        assert!(!is_repaired().await);
        let (clock, begun) = (env.clock(), env.clock().now());
        service.members_rebuild(Rebuild::Start(name("tank"))).await.expect("it begins");
        while !is_repaired().await {
            assert!(clock.now().since(begun) < Duration::from_secs(60), "the repair has not ended");
            clock.sleep_until(clock.now() + Duration::from_millis(20)).await;
        }
        clock.now().since(begun)
    })
}

#[test]
fn a_larger_system_repairs_faster() {
    let seeds = std::env::var("REPAIR_SEEDS").map_or(1, |seeds| seeds.parse().expect("a number"));
    for seed in 0..seeds {
        let times = [4, 8, 16].map(|engines| {
            let time = repair_time(seed, engines);
            println!("{engines} engines repair in {:.2} s", time.as_secs_f64());
            time
        });
        let [few, some, many] = times;
        assert!(few > some && some > many);
        assert!(few > 3 * many);
    }
}

/// The writes that waited for one secondary took all of a client's room for transfers, also that for vpools whose replicas were well.
#[test]
fn a_hung_secondary_holds_up_no_other_vpool() {
    check_with_canary(Bug::UnboundedBacklog, |seed, bug| {
        let system = System::with_cores(seed, &[1; 5], 1);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        let ranks: Vec<u32> = system.followers().into_iter().map(|rank| rank as u32).collect();
        system.do_task(async |_, service| {
            let spec =
                PoolSpec { label: "tank".parse().ok(), bytes: 2048 * MIB, ranks, ..PoolSpec::default() };
            service.pool_create(&spec).await.expect("a pool");
            let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
            pool.container_create("box".parse().ok(), ContainerProperties::default(), None)
                .await
                .expect("made");
        });
        let vpools = system.vpools();
        let secondary =
            |vpool: &VpoolEntry| vpool.replicas.iter().copied().find(|rank| Some(*rank) != vpool.primary);
        let is_well = |vpool: &&VpoolEntry| {
            vpool.primary == vpools[0].primary && secondary(vpool) != secondary(&vpools[0])
        };
        let well = vpools.iter().find(is_well).expect("replicas are scattered").ordinal;
        let hung = system.engines[secondary(&vpools[0]).expect("a secondary") as usize].disk();
        let longest = system.do_task(async move |env, service| {
            let (container, mut longest) = (container(&service).await, Duration::ZERO);
            let array_in = |ordinal| {
                Array::open(&container, object_in(&container, ObjectType::Array, ordinal)).expect("an array")
            };
            hung.hang(Duration::from_secs(2));
            // More than the room of one client.
            for part in 0..72 {
                let stalled = array_in(0);
                env.scheduler().spawn(daos_xstream::Class::Foreground, "write", async move {
                    stalled
                        .write(EPOCH_NOW, part * MIB, IoBuffer::zeroed(MIB as usize))
                        .await
                        .1
                        .expect("written");
                });
            }
            for _ in 0..8 {
                env.clock().sleep_until(env.clock().now() + Duration::from_millis(100)).await;
                let begun = env.clock().now();
                array_in(well).write(EPOCH_NOW, 0, IoBuffer::zeroed(128 << 10)).await.1.expect("written");
                longest = longest.max(env.clock().now().since(begun));
            }
            longest
        });
        assert!(longest < Duration::from_millis(200), "{longest:?}");
    });
}
