//! In a large system the leader gives its orders through relays.

use super::*;

#[test]
fn a_handle_is_opened_and_revoked_everywhere_also_when_a_relay_dies() {
    const MANY: usize = 70;
    let system = System::with_cores(0, &[1; MANY], 1);
    system.make_pool(&(0..MANY).collect::<Vec<_>>());
    // With 32 relays for so few engines, one of three neighbours is a relay.
    let dead = (10..13).map(|rank| system.engines[rank].clone()).collect::<Vec<_>>();
    let leader = system.engines[system.leader()].clone();
    system.do_task(async move |_, service| {
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        let before = leader.messages();
        let handle = pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened");
        let messages = leader.messages() - before;
        assert!(messages < 2 * (MANY as u64 - 1), "{messages} messages");
        let container = Container::new(&handle);
        let kv = |ordinal| Kv::open(&container, object_in(&container, ObjectType::KeyValue, ordinal));
        let all: Vec<_> = (0..MANY as u32).map(|ordinal| kv(ordinal).expect("a KV")).collect();
        for kv in &all {
            kv.put(EPOCH_NOW, b"key", b"value").await.expect("written");
        }
        let vpools = service.pool_vpools(name("tank")).await.expect("an answer");
        dead.iter().for_each(|engine| engine.kill(Loss::Power));
        handle.close().await.expect("closed");
        let survives = |vpool: &VpoolEntry| vpool.replicas.iter().any(|rank| !(10..13).contains(rank));
        for (kv, _) in all.iter().zip(&vpools).filter(|(_, vpool)| survives(vpool)) {
            assert!(kv.put(EPOCH_NOW, b"key", b"late").await.is_err(), "a closed handle has written");
        }
    });
}

#[test]
fn the_messages_of_the_leader_do_not_grow_with_the_system() {
    for rd_fac in [0, 1] {
        let costs = daos_sim::scale::measure_with_copies(150, rd_fac).expect("it is measured");
        let narrow = [costs.open, costs.first_use, costs.close];
        assert!(narrow.iter().all(|cost| cost.messages <= 30), "{costs:?}");
        assert!(costs.wide_close.messages >= 300, "{costs:?}");
        // A request and a reply for each relay, and for the client.
        assert!(costs.top.messages >= 290 && costs.top.leader_messages <= 2 * 64, "{costs:?}");
        // With the number of their rounds.
        let relayed =
            [(costs.wide_close, 1), (costs.loss, 1), (costs.snapshot, 3), (costs.quota, 3), (costs.space, 1)];
        assert!(relayed.iter().all(|(cost, rounds)| cost.leader_messages <= 100 + 100 * rounds), "{costs:?}");
    }
}
