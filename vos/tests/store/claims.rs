//! Blocks that become durable together with their frame of the log.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_types::{Cookie, EpochRange};
use daos_umem::{REUSED_CLAIM, Store, UNCHECKED_CLAIM, UNFLUSHED_CLAIM, UNREPEATED_CLAIM};
use daos_vos::{Container, Error, Pool};
use daos_xstream::{Clock, Defect, Env, IoBuffer};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation};

use crate::{
    blocks::{bytes, places, write},
    support::pool::{self, CONTAINER},
};

/// One waits for its frame, and the other is written ahead of it.
const LENGTHS: [usize; 2] = [9_000, 140_000];

struct Machine {
    sim: Simulation,
    node: Node,
}

impl Machine {
    fn new(seed: u64, config: Config, defect: Option<Defect>) -> Self {
        let sim = Simulation::new(seed, config);
        defect.inspect(|defect| sim.plant(*defect));
        let node = sim.add_node(1);
        let made = sim.block_on(&node, async |env| {
            let (pool, _) = pool::create(&env, pool::wal(4 << 20, 1 << 20, 8 << 20)).await;
            assert!(!pool.takes_claims());
            pool.allow_claims();
            while !pool.takes_claims() {
                pool.checkpoint().await.expect("a checkpoint");
            }
            pool.close().await.expect("closed");
        });
        made.expect("it ends");
        Self { sim, node }
    }

    fn crash(&self, loss: Loss) {
        self.node.kill(loss);
        self.node.restart();
    }

    /// Opens the pool for some work. Then the power fails.
    fn with<R: 'static>(
        &self,
        work: impl AsyncFnOnce(Pool<SimEnv>, Container<SimEnv>) -> R + 'static,
    ) -> Result<R, Error> {
        let done = self.sim.block_on(&self.node, async |env| {
            let pool = Pool::open(&env, "pool").await?;
            Ok(work(pool.clone(), pool.container_open(CONTAINER)?).await)
        });
        self.crash(Loss::Power);
        done.expect("it ends")
    }

    /// How many writes are there. An error if one lacks its bytes.
    fn count(&self) -> Result<u64, Error> {
        self.with(async |pool, container| {
            let found = places(&container, 0..1 << 30, u64::MAX);
            for place in &found {
                pool.load(place).await?;
            }
            Ok(found.len() as u64)
        })?
    }
}

async fn put(pool: &Pool<SimEnv>, container: &Container<SimEnv>, number: u64) -> Result<(), Error> {
    write(pool, container, number + 1, number << 20, &bytes(LENGTHS[number as usize % 2], number as u8)).await
}

fn survives(seed: u64, defect: Option<Defect>) -> bool {
    let (machine, acknowledged) = (Machine::new(seed, Config::default(), defect), Rc::new(Cell::new(0)));
    machine.node.start(|env| {
        let acknowledged = acknowledged.clone();
        async move {
            let pool = Pool::open(&env, "pool").await.expect("the pool");
            let container = pool.container_open(CONTAINER).expect("the container");
            for number in 0..40 {
                put(&pool, &container, number).await.expect("written");
                let _ = pool.flush().await.expect("flushed");
                acknowledged.set(number + 1);
            }
        }
    });
    machine.sim.run_until(Duration::from_secs(9), || acknowledged.get() > 0).expect("it writes");
    machine.sim.run_for(Duration::from_micros(machine.sim.choose(8000))).expect("it goes on");
    machine.crash(if seed.is_multiple_of(2) { Loss::Power } else { Loss::Process });
    // What the first opening has shown must outlast the loss of power after it.
    machine.count().is_ok_and(|count| count >= acknowledged.get() && machine.count() == Ok(count))
}

#[test]
fn a_write_is_there_with_its_blocks_or_not_at_all() {
    (0..150).for_each(|seed| assert!(survives(seed, None), "seed {seed}"));
    for defect in [UNCHECKED_CLAIM, UNFLUSHED_CLAIM, UNREPEATED_CLAIM] {
        assert!((0..150).any(|seed| !survives(seed, Some(defect))), "nobody notices {defect:?}");
    }
}

#[test]
fn a_write_of_any_length_waits_for_one_flush() {
    const FLUSH: u64 = 20_000_000;
    let machine = Machine::new(1, Config { flush_latency_ns: (FLUSH, FLUSH), ..Config::default() }, None);
    for number in 0..2 {
        let took = machine.with(async move |pool, container| {
            let begun = pool.env().clock().now();
            put(&pool, &container, number).await.expect("written");
            let _ = pool.flush().await.expect("flushed");
            pool.env().clock().now().since(begun)
        });
        assert_eq!(took.expect("it opens").as_nanos() as u64 / FLUSH, 1);
    }
}

/// One frame names blocks and frees them. They are overwritten, and then the newest frame may decay.
#[test]
fn blocks_are_not_used_again_while_a_replay_may_check_them() {
    let count = |defect, decays: bool| {
        let machine = Machine::new(1, Config::default(), defect);
        let worked = machine.with(async |pool, container| {
            put(&pool, &container, 0).await.expect("written");
            let _ = container.discard(Cookie(1), EpochRange::ALL).await.expect("discarded");
            put(&pool, &container, 2).await.expect("written");
            let _ = pool.flush().await.expect("flushed");
            // All other blocks, and then the freed ones.
            let mut kept = Vec::new();
            for length in [(8 << 20) - 6 * 4096, 3 * 4096] {
                let data = IoBuffer::zeroed(length);
                let checksum = daos_types::Checksum(crc32c::crc32c(data.as_slice()));
                kept.push(pool.store_value(data, checksum).await.1.expect("room"));
            }
        });
        worked.expect("it opens");
        // Their new owner's frame is torn.
        assert!(machine.node.disk().flip_bit("pool/blocks", 0));
        assert!(!decays || machine.node.disk().damage_newest_write("pool/log"));
        machine.count()
    };
    assert_eq!(
        [count(None, false), count(None, true), count(Some(REUSED_CLAIM), false)],
        [Ok(1), Ok(1), Ok(0)]
    );
}

#[test]
fn damage_to_the_newest_blocks_is_an_error_and_no_torn_frame() {
    let after_a_write = |idle| {
        let machine = Machine::new(1, Config::default(), None);
        let worked = machine.with(async move |pool, container| {
            put(&pool, &container, 0).await.expect("written");
            let _ = pool.flush().await.expect("flushed");
            pool.env().clock().sleep_until(pool.env().clock().now() + Duration::from_millis(idle)).await;
        });
        worked.map(|()| machine).expect("it opens")
    };
    let machine = after_a_write(200);
    assert!(machine.node.disk().flip_bit("pool/blocks", 9));
    assert!(matches!(machine.count(), Err(Error::BadChecksum { .. })));

    let machine = after_a_write(0);
    assert!(machine.node.disk().break_sector("pool/blocks", 0) && machine.with(async |_, _| ()).is_err());
    let cut = machine.sim.block_on(&machine.node, async |env| Store::cut_log(&env, "pool", true).await);
    assert_eq!((cut.expect("it ends").expect("it is cut").frames, machine.count()), (1, Ok(0)));
}

#[test]
fn a_failed_commit_is_repeated_with_its_blocks() {
    let machine = Machine::new(1, Config::default(), None);
    let disk = machine.node.disk();
    let worked = machine.with(async move |pool, container| {
        put(&pool, &container, 1).await.expect("written");
        put(&pool, &container, 2).await.expect("written");
        disk.set_failed(true);
        assert_eq!(pool.flush().await.map(drop), Err(Error::NotDurable));
        pool.load(&places(&container, 0..1 << 30, u64::MAX)[1]).await.expect("it is read during the stall");
        // The failure has cost the cache what was written ahead.
        assert!(disk.flip_bit("pool/blocks", 0));
        disk.set_failed(false);
        pool.set_patient();
        let _ = pool.flush().await.expect("flushed");
    });
    assert_eq!(worked.and_then(|()| machine.count()), Ok(2));
}

#[test]
fn a_full_disk_refuses_before_the_seal_and_what_waits_can_be_read() {
    let machine = Machine::new(1, Config::default(), None);
    let disk = machine.node.disk();
    let worked = machine.with(async move |pool, container| {
        disk.set_capacity(disk.used());
        for number in 0..2 {
            assert!(matches!(put(&pool, &container, number).await, Err(Error::NoSpace(_))));
        }
        disk.set_capacity(u64::MAX);
        for number in [2, 4] {
            put(&pool, &container, number).await.expect("written");
        }
        let found = places(&container, 0..1 << 30, u64::MAX);
        // The second time one read serves both.
        for _ in 0..2 {
            let loaded = pool.load_all(&[&found[1], &found[0]]).await.expect("loaded");
            assert!(loaded.iter().map(IoBuffer::as_slice).eq([4, 2].map(|seed| bytes(LENGTHS[0], seed))));
            let _ = pool.flush().await.expect("flushed");
        }
        assert!(disk.flip_bit("pool/blocks", 0));
        assert!(matches!(pool.load_all(&[&found[1], &found[0]]).await, Err(Error::BadChecksum { .. })));
    });
    worked.expect("it opens");
}
