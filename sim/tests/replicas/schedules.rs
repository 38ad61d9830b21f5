//! Schedules of the design that no other story tells. `sim/README.md` lists them all.

use daos_xstream::both;

use super::*;

/// Schedule 1. The last engine of the map is away, and there are no copies. A reader of a striped array waits for it, and finds no holes.
#[test]
fn an_engine_that_is_away_keeps_its_place() {
    const BYTES: usize = 6 << 20;
    let is_whole = |bug: Option<Bug>| {
        let system = System::with_copies(0, ENGINES, 0);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.do_task(|_, service| make(service));
        system.do_task(async |_, service| {
            let data = IoBuffer::copy_of(&vec![7; BYTES]);
            array(&service).await.write(EPOCH_NOW, 0, data).await.1.expect("written");
        });
        system.engines[ENGINES - 1].freeze(Duration::from_secs(15));
        system.run(Duration::from_secs(8));
        system.do_task(async |_, service| {
            let (read, outcome) = array(&service).await.read(EPOCH_NOW, 0, IoBuffer::zeroed(BYTES)).await;
            outcome.expect("read");
            read.as_slice().iter().all(|byte| *byte == 7)
        })
    };
    assert!(is_whole(None));
    assert!(!is_whole(Some(Bug::ForgottenPlace)), "nobody notices the canary");
}

/// Schedule 9. One engine is lost, and later all others lose power. The first one returns with them, and lacks what came meanwhile.
#[test]
fn after_a_loss_of_all_power_who_left_last_has_everything() {
    for seed in seeds_of(0..3) {
        let (system, told, first, _) = failed_over(seed);
        system.run(Duration::from_secs(1));
        assert!(system.vpools().iter().all(|vpool| !vpool.in_sync.contains(&(first as u32))));
        system.engines.iter().for_each(|engine| engine.kill(Loss::Power));
        (0..system.engines.len()).for_each(|rank| system.start_again(rank));
        system.run(Duration::from_secs(20));
        assert!(system.is_at_home(), "{:?}", system.vpools());
        check_all(&system, &told);
    }
}

/// Schedule 17. Each value is written when the one before has been acknowledged, on whichever engine. No snapshot has an effect without its cause.
#[test]
fn a_snapshot_has_no_effect_without_its_cause() {
    const CHAIN: u64 = 1000;
    for seed in seeds_of(0..4) {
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
    assert!(overtakes_a_transfer(None));
    assert!(!overtakes_a_transfer(Some(Bug::EarlyHold)), "nobody notices the canary");
}

fn overtakes_a_transfer(bug: Option<Bug>) -> bool {
    const BYTES: usize = 256 << 10;
    let system = System::new(0, ENGINES);
    bug.into_iter().for_each(|bug| system.sim.plant(bug));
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
    is_fetching()
}
