//! An engine came back, and its copy was struck off until it had caught up. If the engine failed again in that moment, no storage could serve.

use daos_dsm::rpc::members::Rebuild;

use super::*;

/// Whether a storage has a whole copy for all of the next seconds.
fn is_always_safe(system: &System, rank: usize, seconds: u64) -> bool {
    system.do_task(async move |env, service| {
        let (clock, end) = (env.clock(), env.clock().now() + Duration::from_secs(seconds));
        while clock.now() < end {
            let copies = service.members().await.expect("an answer").members.swap_remove(rank).copies;
            if !copies.iter().any(|copy| copy.is_whole) {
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
    let starts = system.owner.starts.get();
    system.engines[rank].restart();
    system.machines.start(rank);
    system.sim.run_until(Duration::from_secs(20), || system.owner.starts.get() > starts).expect("it serves");
    system.run(Duration::from_millis(30));
    system.engines[rank].kill(Loss::Power);
    system.run(Duration::from_secs(8));
    !system.machines.stand_ins().is_empty() && lost_by(&system, &told) == 0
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
fn a_storage_has_a_whole_copy_throughout_a_drain_and_its_return() {
    let stays_safe = |rank: usize, bug: Option<Bug>| {
        let system = System::new(0, ENGINES);
        let told = begin_writing(&system);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        let ranks = vec![rank as u32];
        let is_safe = [(Rebuild::Drain(ranks.clone()), 1), (Rebuild::Reintegrate(ranks), 0)].into_iter().all(
            |(wish, stand_ins)| {
                system.wish(wish).expect("agreed");
                is_always_safe(&system, rank, 10) && system.machines.stand_ins().len() == stand_ins
            },
        );
        is_safe && lost_by(&system, &told) == 0
    };
    assert_eq!([0, 1, 2].map(|rank| stays_safe(rank, None)), [true; ENGINES]);
    assert!(!stays_safe(0, Some(Bug::ForgottenHeir)), "nobody notices the canary");
}
