//! Small extents leave the heap after aggregation.

use std::{future::poll_fn, ops::Range, pin::pin, task::Poll};

use crate::support::{
    Random,
    arrays::{object, read_array, write_stored, writer},
    driver::{chunks, verify},
    pool::{self, CONTAINER, run},
};
use daos_types::{Epoch, EpochRange, ObjectId, ObjectType};
use daos_vos::{
    Checksums, Conflict, Container, Data, ExtentData, ExtentUpdate, Fetched, PageCache, Pool, Punch,
    ScrubCounters, ScrubRate, Update,
};
use daos_xstream::Bug;
use daos_xstream_sim::{Config, Loss, SimEnv, Simulation};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

fn array(number: u64) -> ObjectId {
    object(ObjectType::Array, number)
}

async fn create(env: &SimEnv, block_bytes: u64) -> (Pool<SimEnv>, Container<SimEnv>) {
    pool::create(env, pool::wal(16 * MIB, 16 * MIB, block_bytes)).await
}

fn content(epoch: u64, range: Range<u64>) -> Vec<u8> {
    range.map(|offset| (offset / 7 + epoch * 31) as u8).collect()
}

/// Writes an extent to the heap, and returns its bytes.
fn write(container: &Container<SimEnv>, id: ObjectId, epoch: u64, range: Range<u64>) -> Vec<u8> {
    let bytes = content(epoch, range.clone());
    let sums = chunks(&range, &bytes, 32 * KIB);
    let data = ExtentData::Inline(&bytes, Checksums { chunk_bytes: 32 << 10, chunks: &sums });
    let update = Update::Array(&[ExtentUpdate { offset: range.start, data }]);
    let _ = container.update(id, Epoch(epoch), writer(1), Conflict::LastWins, &update).expect("room");
    bytes
}

/// Appends lines of 1000 bytes to array 1, one in each epoch.
fn append(container: &Container<SimEnv>, lines: Range<u64>) -> Vec<u8> {
    lines.flat_map(|line| write(container, array(1), line + 1, line * 1000..(line + 1) * 1000)).collect()
}

async fn aggregate(container: &Container<SimEnv>, low: u64, high: u64) {
    let range = EpochRange { low: Epoch(low), high: Epoch(high) };
    let _ = container.aggregate(range).await.expect("an aggregation");
}

/// Bytes of the newest state of an array that lie in the heap.
fn in_heap(container: &Container<SimEnv>, id: ObjectId) -> u64 {
    let mut bytes = 0;
    let read = container.fetch_array(id, None, 0..64 * MIB, Epoch::MAX, |piece| {
        if matches!(&piece.content, Fetched::Value(found) if matches!(found.data, Data::Inline(_))) {
            bytes += piece.range.end - piece.range.start;
        }
    });
    read.map(|()| bytes).expect("a read")
}

#[test]
fn a_log_leaves_the_heap_however_slowly_it_grows() {
    for lines_at_once in [3, 50, 3000] {
        run(|env| async move {
            let (pool, container) = create(&env, 8 * MIB).await;
            let empty = pool.usage().expect("usage");
            let (mut log, mut moved) = (Vec::new(), 0);
            for first in (0..3000).step_by(lines_at_once as usize) {
                pool.log_space().await.expect("room");
                log.extend(append(&container, first..first + lines_at_once));
                aggregate(&container, 1, first + lines_at_once).await;
                moved += pool.gather().await.expect("gathered");
            }
            let (left, usage) = (in_heap(&container, array(1)), pool.usage().expect("usage"));
            assert!(left < 100 * KIB && moved + left == 3_000_000, "{moved} have moved, {left} are left");
            assert!(empty.arena_bytes_free - usage.arena_bytes_free < 200 * KIB, "{usage:?}");
            assert!(empty.block_bytes_free - usage.block_bytes_free < moved + moved / 8, "{usage:?}");
            let counts = container.usage().expect("usage");
            assert!(counts.data_bytes == 3_000_000 && counts.records < 130, "{counts:?}");
            assert!(read_array(&pool, &container, array(1), 3_000_000, 3000).await == log);
            verify(&pool).await.expect("sound");
        });
    }
}

#[test]
fn the_pages_of_a_database_leave_the_heap_and_old_ones_are_freed() {
    const PAGE: u64 = 4 * KIB;
    const PAGES: u64 = 1024;
    run(|env| async move {
        let (pool, container) = create(&env, 16 * MIB).await;
        let mut file: Vec<u8> = (0..PAGES)
            .flat_map(|page| write(&container, array(1), 1, page * PAGE..(page + 1) * PAGE))
            .collect();
        let random = Random::new(1);
        for epoch in 2..60 {
            pool.log_space().await.expect("room");
            for start in (0..50).map(|_| random.below(PAGES) * PAGE) {
                let page = write(&container, array(1), epoch, start..start + PAGE);
                file[start as usize..][..page.len()].copy_from_slice(&page);
            }
            aggregate(&container, 1, epoch).await;
            pool.gather().await.expect("gathered");
            assert!(in_heap(&container, array(1)) < PAGES * PAGE / 8, "epoch {epoch}");
        }
        let census = container.census(ScrubRate { bytes_per_second: u64::MAX }).await.expect("a census");
        assert_eq!((census.visible_bytes, census.history_bytes()), (PAGES * PAGE, 0));
        assert!(read_array(&pool, &container, array(1), PAGES * PAGE, 60).await == file);
        verify(&pool).await.expect("sound");
    });
}

#[test]
fn small_files_and_what_is_not_aggregated_stay() {
    run(|env| async move {
        let (pool, container) = create(&env, 8 * MIB).await;
        for start in (0..7).map(|page| page * 4 * KIB) {
            write(&container, array(2), 1, start..start + 4 * KIB);
        }
        append(&container, 0..200);
        aggregate(&container, 1, 20).await;
        assert_eq!(pool.gather().await, Ok(0));
        aggregate(&container, 1, 100).await;
        assert_eq!(pool.gather().await, Ok(100_000));
        assert_eq!((in_heap(&container, array(1)), in_heap(&container, array(2))), (100_000, 28 * KIB));
    });
}

#[test]
fn a_snapshot_keeps_its_state() {
    run(|env| async move {
        let (pool, container) = create(&env, 8 * MIB).await;
        let mut log = append(&container, 0..200);
        aggregate(&container, 1, 80).await;
        aggregate(&container, 81, 200).await;
        assert_eq!(pool.gather().await, Ok(200_000));
        assert!(read_array(&pool, &container, array(1), 200_000, 200).await == log);
        log[80_000..].fill(0);
        assert!(read_array(&pool, &container, array(1), 200_000, 80).await == log);
    });
}

#[test]
fn a_full_block_tier_is_no_error_and_the_work_goes_on_when_there_is_room() {
    run(|env| async move {
        let (pool, container) = create(&env, MIB).await;
        let how = (1, 1, Conflict::LastWins);
        write_stored(&pool, &container, array(2), how, 0, &[7; 800 << 10]).await.expect("room");
        append(&container, 0..100);
        aggregate(&container, 1, 100).await;
        assert_eq!(pool.gather().await, Ok(0), "an eighth of the tier has to stay free");
        let _ = container.punch(array(2), Epoch(101), writer(1), Conflict::LastWins, &Punch::Object);
        aggregate(&container, 1, 101).await;
        assert_eq!(pool.gather().await, Ok(100_000));
    });
}

#[test]
fn a_pool_without_a_block_tier_keeps_everything() {
    run(|env| async move {
        let (pool, container) = create(&env, 0).await;
        append(&container, 0..100);
        aggregate(&container, 1, 100).await;
        assert_eq!(pool.gather().await, Ok(0));
    });
}

#[test]
fn background_work_on_a_paged_heap_never_blocks_the_core() {
    run(|env| async move {
        let (pool, container) = create(&env, 8 * MIB).await;
        let log = append(&container, 0..3000);
        pool.close().await.expect("closed");
        drop((pool, container));
        let cache = PageCache::new(256 * KIB);
        let pool = Pool::open_cached(&env, "pool", &cache).await.expect("the pool");
        let container = pool.container_open(CONTAINER).expect("the container");
        let (before, rate) = (cache.usage(), ScrubRate { bytes_per_second: u64::MAX });
        let counters = ScrubCounters::default();
        pool.scrub(rate, &counters, |fault| panic!("{fault}")).await.expect("a pass");
        assert_eq!(counters.records.get(), 3000);
        assert_eq!(container.census(rate).await.expect("a census").visible_bytes, 3_000_000);
        let after = cache.usage();
        assert!(
            after.evictions > 0 && after.blocking_reads == before.blocking_reads,
            "{before:?}, then {after:?}"
        );
        aggregate(&container, 1, 3000).await;
        let before = cache.usage();
        assert!(pool.gather().await.expect("gathered") > 2_900_000);
        assert_eq!(cache.usage().blocking_reads, before.blocking_reads);
        assert!(read_array(&pool, &container, array(1), 3_000_000, 3000).await == log);
        verify(&pool).await.expect("sound");
    });
}

/// The new extents have the ranges of the old ones, and may have their places. Only their bytes differ.
#[test]
fn a_change_during_the_write_is_not_lost() {
    let survives = |bug: Option<Bug>| {
        let simulation = Simulation::new(1, Config::default());
        bug.into_iter().for_each(|bug| simulation.plant(bug));
        let node = simulation.add_node(1);
        let ended = simulation.block_on(&node, |env| async move {
            let (pool, container) = create(&env, 8 * MIB).await;
            write(&container, array(1), 1, 0..40 * KIB);
            aggregate(&container, 1, 1).await;
            let mut gathering = pin!(pool.gather());
            assert!(poll_fn(|context| Poll::Ready(gathering.as_mut().poll(context))).await.is_pending());
            write(&container, array(1), 2, 0..40 * KIB);
            aggregate(&container, 1, 2).await;
            gathering.await.expect("gathered");
            pool.gather().await.expect("gathered");
            assert_eq!(in_heap(&container, array(1)), 0);
            let _ = pool.flush().await.expect("a flush");
        });
        ended.expect("the run ends");
        node.kill(Loss::Power);
        node.restart();
        let ended = simulation.block_on(&node, |env| async move {
            let pool = Pool::open(&env, "pool").await.expect("the pool");
            let container = pool.container_open(CONTAINER).expect("the container");
            verify(&pool).await.is_ok()
                && read_array(&pool, &container, array(1), 40 * KIB, 2).await == content(2, 0..40 * KIB)
        });
        ended.expect("the run ends")
    };
    assert!(survives(None) && !survives(Some(Bug::HastyGathering)));
}
