//! One primary follows another.

use daos_types::Epoch;

use super::*;

/// The longest call of any writer while this happens.
fn longest_wait(seed: u64, fault: impl Fn(&System)) -> Duration {
    let system = System::new(seed, ENGINES);
    let told = begin_writing(&system);
    system.run(Duration::from_secs(2));
    told.longest.take();
    fault(&system);
    system.run(Duration::from_secs(5));
    check_all(&system, &told);
    told.longest.get()
}

#[test]
fn calls_wait_for_a_killed_engine_no_longer_than_three_seconds() {
    for seed in seeds_of(0..3) {
        let wait = longest_wait(seed, |system| system.engines[system.followers()[0]].kill(Loss::Power));
        assert!(wait <= Duration::from_secs(3), "{wait:?}");
    }
}

#[test]
fn calls_hardly_wait_for_an_orderly_stop_or_a_return() {
    for seed in seeds_of(0..3) {
        let wait = longest_wait(seed, |system| {
            let rank = system.followers()[0];
            system.stop_in_order(rank);
            system.run(Duration::from_secs(1));
            system.start_again(rank);
        });
        assert!(wait <= Duration::from_millis(500), "{wait:?}: it has waited for a lease");
    }
}

/// An epoch is written, its vpools move, and then it is committed.
fn commit_across_a_move(seed: u64, bug: Option<Bug>) {
    let system = System::new(seed, 4);
    system.make_pool(&[0, 1, 2, 3]);
    bug.into_iter().for_each(|bug| system.sim.plant(bug));
    let object = ObjectId::new(ObjectType::KeyValue, KeyOrder::Hashed, KeyOrder::Hashed, SX, (0, 0, 1));
    let drained = system.followers()[0] as u32;
    system.do_task(async move |env, service| {
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        let made = pool.container_create("epochs".parse().ok(), ContainerProperties::transactional(), None);
        made.await.expect("a container");
        let handle = pool.container_open(name("epochs"), OpenOptions::WRITE).await.expect("opened");
        let epoch = handle.hold(Epoch::ZERO).await.map(|_| handle.held()).expect("held");
        let kv = Kv::open(&Container::new(&handle), object).expect("a KV");
        service.members_rebuild(Rebuild::Drain(vec![drained])).await.expect("it may go");
        let (mut keys, until) = (0u64, env.clock().now() + Duration::from_secs(3));
        while env.clock().now() < until {
            kv.put(epoch, &keys.to_le_bytes(), b"value").await.expect("written");
            keys += 1;
        }
        let vpools = service.pool_vpools(name("tank")).await.expect("an answer");
        assert!(vpools.iter().all(|vpool| vpool.primary != Some(drained)), "{vpools:?}");
        handle.flush(epoch).await.expect("flushed");
        handle.commit(epoch).await.expect("committed");
        for key in 0..keys {
            let found = kv.get(epoch, &key.to_le_bytes()).await.expect("an answer");
            assert!(found.value().is_some(), "key {key} is lost");
        }
    });
}

#[test]
fn a_move_interrupts_no_handle() {
    check_with_canary(Bug::InterruptingMove, commit_across_a_move);
}

#[test]
fn a_move_takes_uncommitted_epochs_along() {
    check_with_canary(Bug::UnflushedMove, |seed, bug| commit_across_a_move(seed + 2, bug));
}

/// A primary has closed for a move, and the leader dies before the table says so. The next one finds a term that has ended.
#[test]
fn a_term_that_has_ended_does_not_begin_again() {
    check_with_canary(Bug::ReopenedTerm, |seed, bug| {
        let system = System::new(seed, 5);
        let told = begin_writing(&system);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        let (leader, drained) = (system.leader(), system.followers()[0]);
        let before = system.hosted(drained).len();
        system.wish(Rebuild::Drain(vec![drained as u32])).expect("it may go");
        system
            .sim
            .run_until(Duration::from_secs(30), || system.hosted(drained).len() < before)
            .expect("a move");
        system.restart(leader);
        system.run(Duration::from_secs(8));
        assert!(told.longest.get() < Duration::from_secs(5), "a call has waited on a dead connection");
        check_all(&system, &told);
    });
}

/// An engine stands still, and another takes over. It then joins again, while a client still has the old map.
#[test]
fn a_primary_that_was_replaced_serves_no_old_read() {
    check_with_canary(Bug::LingeringPrimary, |seed, bug| {
        let system = System::new(seed, 3);
        let (one, other) = (system.followers()[0], system.followers()[1]);
        system.make_pool(&[one, other]);
        bug.into_iter().for_each(|bug| system.plant_in_table(bug));
        let kv = async |service: Service<SimEnv>| {
            let container = container(&service).await;
            Kv::open(&container, object_in(&container, ObjectType::KeyValue, 0)).expect("a KV")
        };
        let reader = system.sim.add_node(1);
        let service = system.client(&reader.env(0));
        let old = system.sim.block_on(&reader, async move |_| kv(service).await).expect("it ends");
        let thaw = system.sim.elapsed() + Duration::from_secs(12);
        system.engines[one].freeze(Duration::from_secs(12));
        system.run(Duration::from_secs(4));
        system.do_task(async move |_, service| {
            kv(service).await.put(EPOCH_NOW, b"key", b"new").await.expect("written")
        });
        system.run(thaw - system.sim.elapsed() - Duration::from_millis(10));
        // So the new primary cannot tell the old one.
        system.sim.partition(&system.engines[one], &system.engines[other]);
        system.run(Duration::from_millis(300 + 100 * seed));
        let found = system.sim.block_on(&reader, async move |_| old.get(EPOCH_NOW, b"key").await);
        assert_eq!(found.expect("it ends").expect("an answer").value(), Some(b"new".to_vec()));
    });
}

/// A secondary is away for a while. The primary dies just before it returns.
#[test]
fn a_secondary_that_was_dropped_does_not_take_over() {
    check_with_canary(Bug::UnrecordedDrop, |seed, bug| {
        let system = System::new(seed, 5);
        let told = begin_writing(&system);
        bug.into_iter().for_each(|bug| system.plant_in_table(bug));
        let one = system.followers()[0];
        let other = system.partner(one);
        system.engines[other].kill(Loss::Power);
        system.run(Duration::from_secs(8));
        system.engines[one].kill(Loss::Power);
        system.start_again(other);
        system.run(Duration::from_secs(5));
        system.start_again(one);
        system.run(Duration::from_secs(5));
        told.longest.take();
        check_all(&system, &told);
    });
}

/// Vpools leave an engine and come back at once, so that orders to remove them come late. Then all power fails within a move.
#[test]
fn moves_that_are_undone_or_cut_short_leave_the_right_replicas() {
    for seed in seeds_of(0..3) {
        let system = System::new(seed, 4);
        let told = begin_writing(&system);
        let rank = vec![system.followers()[0] as u32];
        for round in 0..4 {
            system.wish(Rebuild::Drain(rank.clone())).expect("it may go");
            system.run_a_moment();
            if round == 3 {
                (0..4).for_each(|rank| system.restart(rank));
                system.run(Duration::from_secs(5));
            }
            system.wish(Rebuild::Reintegrate(rank.clone())).expect("it may return");
            system.run_a_moment();
        }
        system.await_rest();
        system.check_files();
        check_all(&system, &told);
    }
}

/// The only secondary of a vpool is half resynced when the primary is lost.
#[test]
fn a_half_resynced_replica_does_not_serve_and_other_vpools_do() {
    check_with_canary(Bug::StaleHeir, |seed, bug| {
        let system = System::new(seed, 5);
        bug.into_iter().for_each(|bug| system.plant_in_table(bug));
        system.make_pool(&system.followers());
        let vpool = system.vpools().remove(0);
        let one = vpool.primary.expect("it is served") as usize;
        let other = system.partner(one);
        system.engines[other].kill(Loss::Power);
        system.run(Duration::from_secs(4));
        fill(&system, vec![0], 16 * MIB);
        system.engines[other].disk().set_speed(16 * MIB);
        system.start_again(other);
        system.await_vpools(|vpools| vpools[0].state == VpoolState::Repairing);
        system.run(Duration::from_millis(300));
        system.engines[one].kill(Loss::Power);
        system.run(Duration::from_secs(6));
        let vpools = system.vpools();
        assert_eq!((vpools[0].state, &vpools[0].in_sync), (VpoolState::Unavailable, &vec![one as u32]));
        let has_both =
            |vpool: &&VpoolEntry| [one, other].iter().all(|rank| vpool.replicas.contains(&(*rank as u32)));
        fill(
            &system,
            vpools.iter().filter(|vpool| !has_both(vpool)).map(|vpool| vpool.ordinal).collect(),
            4096,
        );
        assert_eq!(system.give_up(one), 1, "the pool has lost something");
        assert_eq!(system.vpools()[0].state, VpoolState::Lost);
    });
}

/// The drive of a secondary still reads, but takes no new file, when all engines start again.
#[test]
fn a_secondary_that_cannot_write_keeps_no_vpool_from_opening() {
    let system = System::new(0, ENGINES);
    system.make_pool(&[0, 1, 2]);
    (0..ENGINES).for_each(|rank| system.engines[rank].kill(Loss::Process));
    system.engines[2].disk().set_capacity(0);
    (0..ENGINES).for_each(|rank| system.start_again(rank));
    system.run(Duration::from_secs(10));
    assert!(system.primaries().iter().all(Option::is_some), "{:#?}", system.vpools());
    fill(&system, (0..4).collect(), 4096);
}
