//! Writers that wait for each change to be durable, and need a moment before the next: as clients do.

use std::time::Duration;

use daos_umem::{MediaKind, Store, StoreOptions};
use daos_xstream::{Class, Clock, Env, join_all, spawn_joined};
use daos_xstream_sim::{Config, SimEnv, Simulation};

const CHANGES: u32 = 300;
const FLUSH: Duration = Duration::from_micros(1000);

async fn write(env: SimEnv, store: Store<SimEnv>, pause: Duration) {
    for _ in 0..CHANGES {
        let sealed = {
            let mut heap = store.heap_mut();
            let mut transaction = heap.begin();
            transaction.allocate_bytes(64).expect("room");
            transaction.seal().expect("sealed")
        };
        let _ = store.persisted(sealed).await.expect("durable");
        env.clock().sleep_until(env.clock().now() + pause).await;
    }
}

/// The time of one change and the pause after it, in flushes, for writers with pauses of so many microseconds.
fn flushes_for_a_change(pauses: &'static [u64]) -> Vec<f64> {
    let flush = FLUSH.as_nanos() as u64;
    let config = Config {
        flush_latency_ns: (flush, flush + 1),
        write_latency_ns: (1000, 1001),
        timer_lateness_ns: (1000, 1001),
        ..Config::default()
    };
    let sim = Simulation::new(1, config);
    let node = sim.add_node(1);
    let run = sim.block_on(&node, move |env| async move {
        let (uuid, media) = (uuid::Uuid::from_u128(1), MediaKind::Wal);
        let options = StoreOptions { uuid, media, heap_bytes: 32 << 20, log_bytes: 32 << 20 };
        let store = Store::create(&env, "pool", options).await.expect("a store");
        let writers = pauses.iter().map(|&pause| {
            let (own, store) = (env.clone(), store.clone());
            spawn_joined(env.scheduler(), Class::Foreground, "writer", async move {
                let begun = own.clock().now();
                write(own.clone(), store, Duration::from_micros(pause)).await;
                own.clock().now().since(begun).div_duration_f64(FLUSH * CHANGES)
            })
        });
        join_all(writers.collect::<Vec<_>>()).await.into_iter().map(|time| time.expect("it ends")).collect()
    });
    run.expect("it ends")
}

#[test]
fn writers_that_are_back_soon_share_one_flush() {
    // In two groups that take turns it is 2.
    let times = flushes_for_a_change(&[50, 100, 150, 200]);
    assert!(times.iter().all(|&time| time < 1.35), "{times:?}");
}

#[test]
fn a_writer_alone_waits_for_nobody() {
    let times = flushes_for_a_change(&[50]);
    assert!(times[0] < 1.12, "{times:?}");
}

#[test]
fn nobody_keeps_waiting_for_a_writer_that_is_late() {
    // Two groups take turns. If every frame waited half a flush in vain, it would be 3.
    let times = flushes_for_a_change(&[700, 800]);
    assert!(times.iter().all(|&time| time < 2.15), "{times:?}");
}
