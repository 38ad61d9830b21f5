//! An engine that is called drained may be switched off at once.

use daos_dsm::rpc::members::{Drain, MemberState, Rebuild};
use daos_dsm_control::EARLY_DRAIN;
use daos_xstream::both;

use super::{parity::Coded, *};

fn is_drained(system: &System, rank: usize) -> bool {
    matches!(system.members()[rank].drain, Some(Drain::Done { .. }))
}

/// No table showed the pool yet, so the drain was complete at once. A pool without copies then stayed on the drained engine for ever.
#[test]
fn a_drain_counts_a_pool_that_is_being_made() {
    for is_planted in [false, true] {
        let system = System::without_tables(0, 4);
        if is_planted {
            system.sim.plant(EARLY_DRAIN);
        }
        system.engines[3].disk().hang(Duration::from_millis(500));
        let (early, findings) = system.do_task(async |env, service| {
            let spec = PoolSpec { label: "tank".parse().ok(), bytes: 160 << 20, ..PoolSpec::default() };
            let drain = async {
                env.clock().sleep_until(env.clock().now() + Duration::from_millis(100)).await;
                service.members_rebuild(Rebuild::Drain(vec![3])).await.expect("it has no share yet");
                service.members().await.expect("an answer").members[3].drain
            };
            let (made, early) = both(service.pool_create(&spec), drain).await;
            made.expect("a pool");
            (early, service.findings().await.expect("an answer"))
        });
        assert_eq!([early != Some(Drain::UnderWay), is_drained(&system, 3)], [is_planted; 2]);
        assert!(findings.iter().any(|finding| finding.text.contains("dmg pool set-prop tank")));
    }
}

/// The leader divided by the number of targets.
#[test]
fn no_pool_is_made_while_all_engines_are_drained() {
    let system = System::new(0, ENGINES);
    system.wish(Rebuild::Drain(vec![0, 1])).expect("they have no share");
    system.engines[2].kill(Loss::Power);
    system.run(Duration::from_secs(10));
    let spec = PoolSpec { label: "tank".parse().ok(), bytes: 160 << 20, ..PoolSpec::default() };
    let refusal =
        system.do_task(async move |_, service| service.pool_create(&spec).await.expect_err("no room"));
    assert!(refusal.to_string().contains("all running engines are drained"), "{refusal}");
}

#[test]
fn a_drain_right_after_a_reintegration_leaves_no_cell() {
    let coded = Coded::filled(4, 1, "EC_2P1GX", None);
    let (system, rank) = (&coded.system, coded.holder());
    system.drain(rank);
    for pause_ms in [0, 300, 600, 900] {
        system.wish(Rebuild::Reintegrate(vec![rank as u32])).expect("wished");
        system.run(Duration::from_millis(pause_ms));
        system.wish(Rebuild::Drain(vec![rank as u32])).expect("wished");
        let look = |_| {
            system.run(Duration::from_millis(50));
            is_drained(system, rank)
        };
        assert!((0..600).any(look), "the drain ends");
        let repaired = coded.after(0).repaired_bytes;
        assert!((0..30).all(look) && coded.after(0).repaired_bytes <= repaired, "after {pause_ms} ms");
    }
}

/// Giving the storage up forgot the drain, so `dmg system check` missed the engine for ever.
#[test]
fn a_drained_engine_that_is_given_up_is_not_missed_and_its_successor_is_wanted() {
    // The first seven have metadata replicas.
    let system = System::with_cores(0, &[1; 8], 1);
    system.drain(7);
    system.stop_in_order(7);
    for _ in 0..2 {
        assert_eq!(system.give_up(7), 0);
        assert!(system.members()[7].is_retired());
    }
    system.replace_disks(&[7]);
    system.run(Duration::from_secs(10));
    let successor = &system.members()[7];
    assert_eq!((successor.state, successor.drain), (MemberState::Joined, None));

    system.stop_in_order(7);
    system.give_up(7);
    assert!(!system.members()[7].is_retired(), "this storage was not drained");
}
