//! Engines that are far from their leader. Beyond a round trip of 2 ms they got their primaries, and never served them.

use daos_dsm::rpc::target::{Answer, Order};
use daos_dsm_base::timeout_canaries::{FAR_MEMBER, NO_MARGIN, SLOW_LEADER};

use super::{
    engine_timeout::{check, cut_off, host},
    *,
};

const SECOND: Duration = Duration::from_secs(1);

/// Messages between this engine and the others take so long each way. Clients stay near.
fn move_away(system: &System, rank: usize, way_ms: u64) {
    for other in (0..system.engines.len()).filter(|other| *other != rank) {
        system.sim.set_distance(&system.engines[rank], &system.engines[other], Duration::from_millis(way_ms));
    }
}

fn restart_far(system: &System, rank: usize, way_ms: u64) {
    move_away(system, rank, way_ms);
    system.restart(rank);
    system.run(15 * SECOND);
}

#[test]
fn a_far_engine_gives_no_effect_an_earlier_epoch_than_its_cause() {
    const CHAIN: u64 = 1000;
    check(3, NO_MARGIN, |system, rank| {
        system.owner.copies.set(0);
        (0..3).for_each(|rank| system.restart(rank));
        system.run(8 * SECOND);
        let rank = if system.leader() == rank { (rank + 1) % 3 } else { rank };
        system.do_task(|_, service| make(service));
        restart_far(system, rank, 18);
        system.do_task(async |env, service| {
            let kv = open(&service).await;
            let begun_ms = env.clock().wall().0 / 1_000_000;
            let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
            let handle = pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened");
            let first = handle.snapshot_create(EPOCH_NOW).await.expect("a snapshot");
            for link in 0..CHAIN {
                kv.put(EPOCH_NOW, &link.to_le_bytes(), b"then").await.expect("written");
            }
            assert!(env.clock().wall().0 / 1_000_000 > begun_ms + 500, "ticks end between the writes");
            let mut is_ordered = true;
            for tick in 1..5 {
                let mut has = Vec::new();
                for link in 0..CHAIN {
                    let found = kv.get(daos_types::Epoch(first.0 + tick * 100), &link.to_le_bytes()).await;
                    has.push(found.expect("an answer").value().is_some());
                }
                is_ordered &= has.is_sorted_by(|cause, effect| *cause || !*effect);
            }
            is_ordered
        })
    });
}

#[test]
fn a_far_engine_that_leads_is_not_behind_the_last_leader() {
    check(3, SLOW_LEADER, |system, rank| {
        let last = system.leader();
        restart_far(system, rank, 18);
        restart_far(system, 3 - last - rank, 18);
        assert_eq!(system.leader(), last);
        cut_off(system, last);
        system.run(10 * SECOND);
        let epoch = |rank: usize| {
            let host = host(system, rank);
            match system.sim.block_on(&system.engines[rank], async move |_| host.obey(Order::EpochNow).await)
            {
                Ok(Ok(Answer::Epoch(epoch))) => epoch,
                other => panic!("{other:?}"),
            }
        };
        let next = system.leader();
        (0..50).all(|_| {
            let before = epoch(last);
            system.run(Duration::from_millis(3));
            before <= epoch(next)
        })
    });
}

#[test]
fn an_engine_that_is_too_far_leaves_its_vpools_to_their_copies() {
    check(3, FAR_MEMBER, |system, rank| {
        system.do_task(|_, service| make(service));
        restart_far(system, rank, 30);
        if system.members()[rank].state != MemberState::Excluded {
            return false;
        }
        system.do_task(async |_, service| {
            let kv = open(&service).await;
            for key in 0..KEYS {
                kv.put(EPOCH_NOW, &key.to_le_bytes(), b"served").await.expect("written");
            }
        });
        move_away(system, rank, 5);
        system.run(5 * SECOND);
        host(system, rank).is_in_service()
    });
}
