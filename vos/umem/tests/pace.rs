//! Writers that never pause by themselves.
//!
//! They filled the log, and then all of them stood still until a whole checkpoint was done: a second or more. Here the disk is so slow
//! that a checkpoint takes long. Who awaits his turn does not wait for it.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_umem::{HeapError, MediaKind, Off, Store, StoreOptions};
use daos_xstream::{Class, Clock, Env, join_all, spawn_joined};
use daos_xstream_sim::{Config, SimEnv, Simulation};

const BLOCK_BYTES: u64 = 4096;
const BLOCKS: u64 = 4000;
const CHANGES: u64 = 12_000;
/// What a change may wait for at most, and what the simulated machine adds to that.
const WAIT_MAX: Duration = Duration::from_millis(110);

/// What writers have seen.
#[derive(Default)]
struct Seen {
    paced: bool,
    longest_wait: Cell<Duration>,
    log_full: Cell<u64>,
}

/// Overwrites blocks, one after the other, as fast as it may.
async fn write(
    env: SimEnv,
    store: Store<SimEnv>,
    blocks: Rc<Vec<Off<u8>>>,
    (first, changes): (u64, u64),
    seen: Rc<Seen>,
) {
    for number in first..first + changes {
        let start = env.clock().now();
        if seen.paced && store.is_pressed() {
            store.turn().await;
        }
        let block = blocks[(number * 7 % BLOCKS) as usize];
        loop {
            let sealed = {
                let mut heap = store.heap_mut();
                let mut transaction = heap.begin();
                transaction.write(block, &[number as u8; BLOCK_BYTES as usize]).expect("in bounds");
                transaction.seal()
            };
            match sealed {
                Ok(_) => break,
                Err(HeapError::LogFull) => {
                    seen.log_full.set(seen.log_full.get() + 1);
                    store.log_space().await.expect("room");
                }
                Err(error) => panic!("{error}"),
            }
        }
        let waited = env.clock().now().since(start);
        seen.longest_wait.set(seen.longest_wait.get().max(waited));
        env.clock().sleep_until(env.clock().now() + Duration::from_micros(20)).await;
    }
}

/// Has so many writers overwrite blocks, in their turn or as fast as they can. Returns the longest wait and the whole time.
fn run(writers: u64, paced: bool) -> (Duration, Duration) {
    // Most draws are near the least.
    let slow = Config { flush_latency_ns: (20_000_000, 60_000_000), ..Config::default() };
    let sim = Simulation::new(writers + 1, slow);
    let node = sim.add_node(1);
    let run = sim.block_on(&node, move |env| async move {
        let options = StoreOptions {
            uuid: uuid::Uuid::from_u128(1),
            media: MediaKind::Wal,
            heap_bytes: 32 << 20,
            log_bytes: 8 << 20,
        };
        let store = Store::create(&env, "pool", options).await.expect("a store");
        let mut blocks = Vec::new();
        for _ in 0..BLOCKS {
            store.log_space().await.expect("room");
            let mut heap = store.heap_mut();
            let mut transaction = heap.begin();
            blocks.push(transaction.allocate_bytes(BLOCK_BYTES).expect("room"));
            let _ = transaction.seal().expect("sealed");
        }
        store.checkpoint().await.expect("a checkpoint");
        let (blocks, seen) = (Rc::new(blocks), Rc::new(Seen { paced, ..Seen::default() }));
        let start = env.clock().now();
        let tasks = (0..writers).map(|writer| {
            let work = write(
                env.clone(),
                store.clone(),
                blocks.clone(),
                (writer * 1000, CHANGES / writers),
                seen.clone(),
            );
            spawn_joined(env.scheduler(), Class::Foreground, "writer", work)
        });
        for ended in join_all(tasks.collect::<Vec<_>>()).await {
            ended.expect("a writer ends");
        }
        let took = env.clock().now().since(start);
        if paced {
            assert_eq!(seen.log_full.get(), 0, "{writers} writers found the log full");
        }
        println!("{writers} writers, paced: {paced}: {:?} at most, {took:?} in all", seen.longest_wait.get());
        (seen.longest_wait.get(), took)
    });
    run.expect("it ends")
}

#[test]
fn nobody_waits_for_a_whole_checkpoint() {
    for writers in [1, 16] {
        let (longest, took) = run(writers, true);
        let (longest_unpaced, took_unpaced) = run(writers, false);
        assert!(longest <= WAIT_MAX, "one of {writers} writers waited for {longest:?}");
        assert!(
            longest_unpaced > 2 * WAIT_MAX,
            "a checkpoint takes {longest_unpaced:?} only: this shows nothing"
        );
        assert!(took < took_unpaced * 5 / 4, "{took:?} instead of {took_unpaced:?}");
    }
}
