//! An administrator has replicas move: engines are drained and taken back, rebuilds are stopped and started.

use daos_dsm::rpc::members::Rebuild;

use super::*;

/// An engine is drained and switched off. Then the one is lost that has taken over. Both return.
#[test]
fn a_drained_engine_is_needed_for_nothing_and_gets_everything_back() {
    // One of them leads the services.
    for drained in 0..5 {
        let system = System::new(0, 5);
        let told = begin_writing(&system);
        let heir = system.drain(drained);
        // No call is to meet both the drain and the loss.
        system.run(Duration::from_secs(3));
        [drained, heir].into_iter().for_each(|rank| system.engines[rank].kill(Loss::Power));
        system.run(Duration::from_secs(11));
        for rank in [drained, heir] {
            system.start_again(rank);
        }
        system.wish(Rebuild::Reintegrate(vec![drained as u32])).expect("it may return");
        system.await_vpools(|vpools| vpools.iter().any(|vpool| vpool.primary == Some(drained as u32)));
        system.await_healthy();
        system.run(Duration::from_secs(2));
        check_all(&system, &told);
    }
}

#[test]
fn a_system_shrinks_until_there_would_be_too_few_copies() {
    let system = System::new(0, 4);
    let told = begin_writing(&system);
    let heir = system.drain(3);
    let last = system.drain(heir);
    let refused = system.wish(Rebuild::Drain(vec![last as u32])).expect_err("one would be left");
    assert_eq!(refused.status(), Status::INVALID, "{refused}");
    assert!(system.is_healthy());
    let spec = PoolSpec { label: "new".parse().ok(), bytes: 256 << 20, ..PoolSpec::default() };
    let pool = system.do_task(async move |_, service| service.pool_create(&spec).await.expect("a pool"));
    assert_eq!(pool.targets, 2 * CORES, "drained engines take no part");
    check_all(&system, &told);
}

/// A drain does not get on, as copying is stopped. Meanwhile an engine is lost whose copy is to leave.
#[test]
fn the_old_place_stays_until_the_new_one_is_whole() {
    let is_served = |bug: Option<Bug>| {
        let system = System::new(0, 5);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.do_task(|_, service| make(service));
        system.wish(Rebuild::Stop(name("tank"))).expect("stopped");
        system.run(Duration::from_secs(1));
        system.wish(Rebuild::Drain(vec![system.partner(0) as u32])).expect("it may go");
        system.run(Duration::from_secs(5));
        system.engines[0].kill(Loss::Power);
        system.run(Duration::from_secs(10));
        system.primaries().iter().all(Option::is_some)
    };
    assert!(is_served(None));
    assert!(!is_served(Some(Bug::ForgottenRelief)), "nobody notices that the only copy has gone");
}

/// Schedule 22. An engine is away for five seconds. Nothing is copied to another one for that.
#[test]
fn a_restart_begins_no_rebuild() {
    let is_rebuilt = |is_ordered: bool| {
        let system = System::new(0, 5);
        system.do_task(|_, service| make(service));
        let copies = || -> Vec<_> {
            let is_copy =
                |(path, _): &&(String, u64)| path.starts_with("vpools/") && path.ends_with("/blocks");
            system.engines.iter().map(|engine| engine.disk().files().iter().filter(is_copy).count()).collect()
        };
        let before = copies();
        system.engines[4].kill(Loss::Power);
        system.run(Duration::from_secs(4));
        if is_ordered {
            system.wish(Rebuild::Start(name("tank"))).expect("started");
        }
        system.run(Duration::from_secs(1));
        system.start_again(4);
        (0..200).any(|_| {
            system.run(Duration::from_millis(100));
            copies() != before
        })
    };
    assert!(!is_rebuilt(false));
    assert!(is_rebuilt(true), "nobody notices a rebuild");
}

/// The engine that has heard of the stop is lost. The next leader knows of it.
#[test]
fn a_rebuild_waits_while_it_is_stopped_and_begins_by_command() {
    for delay_seconds in [Some(10), None] {
        let system = System::new(0, 5);
        system.do_task(|_, service| make(service));
        system.set_repair_delay(delay_seconds).expect("set");
        system.wish(Rebuild::Stop(name("tank"))).expect("stopped");
        let (before, leader) = (system.vpools(), system.leader());
        system.engines[leader].kill(Loss::Power);
        system.run(Duration::from_secs(25));
        for (before, vpool) in before.iter().zip(system.vpools()) {
            assert_eq!(vpool.replicas, before.replicas);
            assert_eq!(
                vpool.state == VpoolState::Degraded,
                vpool.replicas.contains(&(leader as u32)),
                "{vpool:?}"
            );
        }
        system.wish(Rebuild::Start(name("tank"))).expect("started");
        system.run(Duration::from_secs(3));
        assert!(system.is_healthy(), "nobody waits for ten minutes: {:?}", system.vpools());
    }
}

/// An engine returns, and one that has taken over from it does not reach it. The vpools that they share stayed with one replica for ever.
#[test]
fn an_engine_that_cannot_be_filled_is_repaired_elsewhere() {
    let is_repaired = |bug: Option<Bug>| {
        let system = System::new(0, 5);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.do_task(|_, service| make(service));
        let leader = system.leader();
        let unfit =
            (0..5).find(|rank| ![*rank, system.partner(*rank)].contains(&leader)).expect("there is one");
        let heir = system.partner(unfit);
        system.engines[unfit].kill(Loss::Power);
        system.run(Duration::from_secs(5));
        system.sim.partition(&system.engines[unfit], &system.engines[heir]);
        system.start_again(unfit);
        system.run(Duration::from_secs(65));
        println!("{:?}\n{:?}", system.vpools(), system.members());
        system.vpools().iter().all(|vpool| vpool.in_sync.len() >= 2)
    };
    assert_eq!([None, Some(Bug::EndlessWait)].map(is_repaired), [true, false]);
}

/// Files that appear anywhere during a drain and its undoing are no more than those that the engine had.
#[test]
fn little_more_moves_than_an_engine_has() {
    let system = System::new(0, 5);
    system.do_task(|_, service| make(service));
    system.run(Duration::from_secs(2));
    let files_of = |rank: usize| {
        let files = system.engines[rank].disk().files().into_iter();
        files.filter(|(path, _)| ordinal_of(path).is_some()).map(move |(path, bytes)| ((rank, path), bytes))
    };
    let had: u64 = files_of(4).map(|(_, bytes)| bytes).sum();
    for wish in [Rebuild::Drain(vec![4]), Rebuild::Reintegrate(vec![4])] {
        let (before, mut made) = ((0..5).flat_map(files_of).collect::<BTreeMap<_, _>>(), BTreeMap::new());
        let is_drain = matches!(wish, Rebuild::Drain(_));
        system.wish(wish).expect("agreed");
        for _ in 0..100 {
            system.run(Duration::from_millis(100));
            made.extend((0..5).flat_map(files_of).filter(|(file, _)| !before.contains_key(file)));
        }
        let moved: u64 = made.values().sum();
        assert_eq!(system.primaries().contains(&Some(4)), !is_drain);
        assert!(moved * 10 <= had * 12 && (moved >= had || !is_drain), "{moved} of {had}");
    }
}
