//! Schedules of the design that no other story tells. `docs/decisions/copies.md` lists them all.

use daos_xstream::both;

use super::*;

/// Schedule 9. One engine is lost, and later all others lose power. The first one returns with them, and lacks what came meanwhile.
#[test]
fn after_a_loss_of_all_power_who_left_last_has_everything() {
    for seed in 0..3 {
        let (system, told, ..) = stood_in(seed);
        system.run(Duration::from_secs(1));
        system.engines.iter().for_each(|engine| engine.kill(Loss::Power));
        for (rank, engine) in system.engines.iter().enumerate() {
            engine.restart();
            system.machines.start(rank);
        }
        system.run(Duration::from_secs(20));
        assert!(system.machines.stand_ins().is_empty(), "each serves for itself");
        check_all(&system, &told);
    }
}

/// Schedule 17. Each value is written when the one before has been acknowledged, on whichever engine. No snapshot has an effect without its cause.
#[test]
fn a_snapshot_has_no_effect_without_its_cause() {
    const CHAIN: u64 = 1000;
    for seed in 0..4 {
        let system = System::new(seed, ENGINES);
        system.do_task(|_, service| make(service));
        system.do_task(async |_, service| {
            let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
            let handle = pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened");
            let (writers, is_done) = ([open(&service).await, open(&service).await], Cell::new(false));
            let write = async {
                for link in 0..CHAIN {
                    writers[link as usize % 2]
                        .put(EPOCH_NOW, &link.to_le_bytes(), b"then")
                        .await
                        .expect("written");
                }
                is_done.set(true);
            };
            let take = async {
                let mut epochs = Vec::new();
                while !is_done.get() {
                    epochs.push(handle.snapshot_create(EPOCH_NOW).await.expect("a snapshot"));
                }
                epochs
            };
            let ((), epochs) = both(write, take).await;
            assert!(epochs.len() > 2, "snapshots fall between the writes");
            for epoch in epochs {
                let mut has = Vec::new();
                for link in 0..CHAIN {
                    has.push(
                        writers[0]
                            .get(epoch, &link.to_le_bytes())
                            .await
                            .expect("an answer")
                            .value()
                            .is_some(),
                    );
                }
                assert!(has.is_sorted_by(|cause, effect| *cause || !*effect), "{epoch}: {has:?}");
            }
        });
    }
}

/// Schedule 25. A client falls silent while an engine fetches its data. Another one writes the same bytes, and takes a snapshot.
#[test]
fn who_stalls_in_a_transfer_holds_up_nobody() {
    const BYTES: usize = 256 << 10;
    let system = System::new(0, ENGINES);
    system.do_task(|_, service| make(service));
    let silent = system.sim.add_node(1);
    silent.start(|env| {
        let service = system.client(&env);
        async move { drop(array(&service).await.write(EPOCH_NOW, 0, IoBuffer::zeroed(BYTES)).await) }
    });
    let is_fetching = || {
        let xstreams = system.engines.iter().flat_map(|engine| (0..CORES).map(|core| engine.env(core)));
        xstreams.filter_map(|env| Endpoint::of(&env)).any(|endpoint| endpoint.bytes_held().1 >= BYTES as u64)
    };
    system.sim.run_until(Duration::from_secs(1), is_fetching).expect("the transfer begins");
    silent.freeze(Duration::from_secs(60));
    system.engines.iter().for_each(|engine| system.sim.partition(&silent, engine));
    system.do_task(async |_, service| {
        array(&service).await.write(EPOCH_NOW, 0, IoBuffer::zeroed(BYTES)).await.1.expect("written");
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        let handle = pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened");
        handle.snapshot_create(EPOCH_NOW).await.expect("a snapshot");
    });
    assert!(is_fetching(), "the other one has waited for the end of the transfer");
}
