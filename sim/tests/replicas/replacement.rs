//! What an administrator is told when a disk is given up while a second engine is away.
//!
//! Their common vpools had no primary for a moment, so nobody could count their cells. The answer was that the pool had lost data, and
//! it stayed so. Nothing was lost.

use daos_dsm_control::HASTY_VERDICT;

use super::{parity::Coded, *};

fn coded() -> Coded {
    Coded::filled(5, 1, "EC_2P1G1", None)
}

fn doubts(system: &System) -> Vec<String> {
    let notices = system.do_task(async |_, service| service.notices().await.expect("an answer"));
    notices.into_iter().filter(|notice| notice.kind == "Uncounted").map(|notice| notice.text).collect()
}

/// Loses the engine that `choose` names, and freezes another one of its vpools for a while. Returns the pools with losses, without
/// the canary and with it.
fn answers(choose: impl Fn(&System) -> usize) -> [u32; 2] {
    [false, true].map(|is_hasty| {
        let coded = coded();
        let (system, lost) = (&coded.system, choose(&coded.system));
        if is_hasty {
            system.sim.plant(HASTY_VERDICT);
        }
        system.engines[system.partner(lost)].freeze(Duration::from_secs(14));
        system.engines[lost].kill(Loss::Power);
        let answer = system.give_up(lost);
        assert_eq!(system.give_up(lost), answer, "a repeat has the same answer");
        assert_eq!(doubts(system).len(), answer as usize);
        coded.after(15);
        coded.read().expect("nothing is lost");
        answer
    })
}

#[test]
fn an_engine_that_is_silent_for_a_moment_makes_no_loss() {
    assert_eq!(answers(|system| usize::from(system.leader() == 0)), [0, 1]);
}

#[test]
fn an_engine_that_joins_a_new_leader_late_makes_no_loss() {
    assert_eq!(answers(System::leader), [0, 1]);
}

#[test]
fn an_engine_that_stays_away_leaves_a_doubt() {
    let coded = coded();
    let [lost, other] = coded.replicas()[..] else { panic!("a vpool has two replicas") };
    [lost, other].into_iter().for_each(|rank| coded.system.engines[rank].kill(Loss::Power));
    let begun = coded.system.sim.elapsed();
    assert_eq!(coded.system.give_up(lost), 1);
    assert!(coded.system.sim.elapsed() - begun < Duration::from_secs(30), "the wait has an end");
    let doubts = doubts(&coded.system);
    assert!(matches!(&doubts[..], [text] if text.ends_with("before you destroy pool tank")), "{doubts:?}");
}

/// Either of the two disks may be the last intact one.
#[test]
fn no_engine_is_given_up_unforced_while_the_other_replicas_are_away() {
    let system = System::new(0, 5);
    system.do_task(|_, service| make(service));
    let ranks = [4, system.partner(4)];
    ranks.iter().for_each(|rank| system.engines[*rank].kill(Loss::Power));
    system.run(Duration::from_secs(15));
    for rank in ranks {
        let answer = system.do_task(async move |_, service| service.members_replace(rank as u32).await);
        assert_eq!(answer.map_err(|error| error.status()), Err(Status::NOT_EMPTY), "engine {rank}");
    }
}
