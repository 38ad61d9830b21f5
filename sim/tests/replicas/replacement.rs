//! What an administrator is told when a disk is given up while a second engine is away.
//!
//! Their common vpools had no primary for a moment, so nobody could count their cells. The answer was that the pool had lost data, and
//! it stayed so. Nothing was lost.

use daos_dsm_service::HASTY_VERDICT;

use super::{parity::Coded, *};

/// A system with encoded data, and the two engines of one of its vpools.
fn coded() -> (Coded, usize, usize) {
    let coded = Coded::filled(5, 1, "EC_2P1G1", None);
    let [lost, other] = coded.replicas()[..] else { panic!("a vpool has two replicas") };
    (coded, lost, other)
}

fn doubts(system: &System) -> Vec<String> {
    let notices = system.do_task(async |_, service| service.notices().await.expect("an answer"));
    notices.into_iter().filter(|notice| notice.kind == "Uncounted").map(|notice| notice.text).collect()
}

/// The pools with losses, without the canary and with it. `faults` loses the first engine, and keeps the second one away for a while.
fn answers(faults: impl Fn(&System, usize, usize)) -> [u32; 2] {
    [false, true].map(|is_hasty| {
        let (coded, lost, other) = coded();
        if is_hasty {
            coded.system.sim.plant(HASTY_VERDICT);
        }
        faults(&coded.system, lost, other);
        let answer = coded.system.give_up(lost);
        assert_eq!(coded.system.give_up(lost), answer, "a repeat has the same answer");
        assert_eq!(doubts(&coded.system).len(), answer as usize);
        coded.after(12);
        coded.read().expect("nothing is lost");
        answer
    })
}

#[test]
fn an_engine_that_is_silent_for_a_moment_makes_no_loss() {
    let faults = |system: &System, lost: usize, other: usize| {
        system.engines[lost].kill(Loss::Power);
        system.engines[other].freeze(Duration::from_secs(10));
    };
    assert_eq!(answers(faults), [0, 1]);
}

#[test]
fn an_engine_that_joins_a_new_leader_late_makes_no_loss() {
    let faults = |system: &System, lost: usize, other: usize| {
        system.engines.iter().for_each(|engine| engine.kill(Loss::Power));
        let returning = (0..system.engines.len()).filter(|rank| ![lost, other].contains(rank));
        returning.for_each(|rank| system.start_again(rank));
        // After a restart of all, the election waits for the absent voters for a while.
        system.leader();
        // If this attempt gets an answer, later ones repeat it.
        system.do_task(async move |env, service| {
            let end = env.clock().now() + Duration::from_secs(8);
            let _ = daos_xstream::timeout(env.clock(), end, service.members_replace(lost as u32)).await;
        });
        system.start_again(other);
    };
    assert_eq!(answers(faults), [0, 1]);
}

#[test]
fn an_engine_that_stays_away_leaves_a_doubt() {
    let (coded, lost, other) = coded();
    [lost, other].into_iter().for_each(|rank| coded.system.engines[rank].kill(Loss::Power));
    let begun = coded.system.sim.elapsed();
    assert_eq!(coded.system.give_up(lost), 1);
    assert!(coded.system.sim.elapsed() - begun < Duration::from_secs(30), "the wait has an end");
    let doubts = doubts(&coded.system);
    assert!(matches!(&doubts[..], [text] if text.ends_with("before you destroy pool tank")), "{doubts:?}");
}
