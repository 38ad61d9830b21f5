//! Pools that are larger than their memory: budgets, misses, lazy opening, and one space.

use std::time::Duration;

use daos_types::{Epoch, EpochRange, KeyOrder, ObjectClass, ObjectId, ObjectType};
use daos_vos::{Anchor, Conflict, Error, FetchRequest, Fetched, PageCache, ScrubCounters, Update};
use daos_xstream::{Bug, Clock, Env, IoBuffer, join_all};

use crate::support::{
    Random,
    driver::crc,
    paged::{FAST, MIB, Open, WRITER, World, object, value},
    pool::wal,
};

/// Sixteen callers overwrite and read keys at random; then the power fails. Returns whether all that was acknowledged is there.
fn survives(seed: u64, bug: Option<Bug>) -> bool {
    const KEYS: u64 = 1600;
    let (world, budget) = (World::new(seed, bug), PageCache::BYTES_MIN << (seed % 4));
    let rounds = world.run(async move |env| {
        let open = Open::create(&env, 64 * MIB, budget).await;
        let caller = async |caller: u64| {
            let (random, mut rounds) = (Random::new(seed << 8 | caller), vec![0; KEYS as usize / 16]);
            for round in 1..250 {
                let index = random.below(KEYS / 16);
                let (number, before) = (index * 16 + caller, rounds[index as usize]);
                if open.get(number).await.ok()? != (before > 0).then(|| value(number, before)) {
                    return None;
                }
                open.put(number, round).await.ok()?;
                rounds[index as usize] = round;
            }
            Some(rounds)
        };
        let rounds: Option<Vec<_>> = join_all((0..16).map(caller)).await.into_iter().collect();
        let _ = open
            .container
            .aggregate(EpochRange { low: Epoch(1), high: Epoch(250) })
            .await
            .ok()
            .and(open.pool.flush().await.ok())?;
        rounds
    });
    let Some(rounds) = rounds else { return false };
    world.run(async move |env| {
        let Ok(open) = Open::again(&env, budget).await else { return false };
        for number in 0..KEYS {
            let round = rounds[number as usize % 16][number as usize / 16];
            if open.get(number).await != Ok((round > 0).then(|| value(number, round))) {
                return false;
            }
        }
        open.pool.verify().await.is_ok_and(|report| report.faults.is_empty())
    })
}

#[test]
fn many_callers_and_a_crash_lose_nothing_with_any_budget() {
    for seed in 0..4 {
        assert!(survives(seed, None), "seed {seed}");
    }
}

#[test]
fn canary_a_page_that_is_evicted_on_its_way_home_is_missed() {
    let fails =
        |seed| !std::panic::catch_unwind(|| survives(seed, Some(Bug::EarlyEviction))).unwrap_or(false);
    assert!((0..4).any(fails));
}

/// The most bytes that are resident while 12 MiB are written, with a budget of 1 MiB.
fn peak(bug: Option<Bug>) -> u64 {
    World::new(1, bug).run(async |env| {
        let (open, mut peak) = (Open::create(&env, 64 * MIB, MIB).await, 0);
        for start in (0..3000).step_by(10) {
            open.fill(start..start + 10).await;
            peak = peak.max(open.cache.usage().resident_bytes);
        }
        assert_eq!(open.unreadable(0..3000).await, []);
        peak.max(open.cache.usage().resident_bytes)
    })
}

#[test]
fn the_budget_holds_while_much_more_is_written_and_read() {
    let (peak, unlimited) = (peak(None), peak(Some(Bug::UnlimitedDirtyPages)));
    assert!(peak <= MIB + MIB / 4, "{peak} bytes were resident");
    assert!(unlimited > 4 * MIB, "the canary has only {unlimited} bytes resident");
}

#[test]
fn opening_reads_no_more_of_a_larger_pool() {
    let reads = [1000, 10_000].map(|count| {
        World::with_values(count).run(async |env| {
            let open = Open::again(&env, MIB).await.expect("it opens");
            assert_eq!(open.unreadable(7..8).await, []);
            open.cache.usage().reads
        })
    });
    assert!(reads[1] <= reads[0] + 6 && reads[1] < 40, "{reads:?}");
}

#[test]
fn a_heap_that_fits_is_loaded_in_the_background_and_paged_again_when_it_outgrows_its_cache() {
    World::with_values(1000).run(async |env| {
        let open = Open::again(&env, 16 * MIB).await.expect("it opens");
        env.clock().sleep_until(env.clock().now() + Duration::from_secs(5)).await;
        let before = open.cache.usage();
        assert_eq!(open.unreadable(0..1000).await, []);
        assert_eq!((open.cache.usage().reads, open.cache.usage().evictions), (before.reads, 0));
        open.fill(1000..6000).await;
        assert_eq!(open.unreadable(0..6000).await, []);
        let usage = open.cache.usage();
        assert!(usage.evictions > 0 && usage.resident_bytes <= 17 * MIB, "{usage:?}");
        open.assert_sound().await;
    });
}

#[test]
fn a_hot_set_stays_beside_a_scrub_and_a_read_of_everything_else() {
    World::with_values(8000).run(async |env| {
        let open = Open::again(&env, 4 * MIB).await.expect("it opens");
        let (mut hot, mut missed, random) = (0, 0, Random::new(1));
        for _ in 0..4 {
            assert_eq!(open.unreadable(0..400).await, []);
        }
        let others = async {
            let mut anchor = Anchor::default();
            while !anchor.at_end() {
                let list = || {
                    let (mut next, mut found) = (anchor.clone(), Vec::new());
                    let visit =
                        |key: &[u8]| found.push(u64::from_le_bytes(key.try_into().expect("a number")));
                    open.container
                        .enumerate_keys(object(), Epoch::MAX, &mut next, 16, visit)
                        .map(|()| (next, found))
                };
                let keys;
                (anchor, keys) = open.pool.paged(list).await.expect("listed");
                for number in &keys {
                    open.get(*number).await.expect("read");
                    let (number, before) = (random.below(400), open.cache.usage().misses);
                    open.get(number).await.expect("read");
                    (hot, missed) = (hot + 1, missed + open.cache.usage().misses - before);
                }
            }
        };
        let counters = ScrubCounters::default();
        daos_xstream::both(others, open.pool.scrub(FAST, &counters, |fault| panic!("{fault:?}")))
            .await
            .1
            .expect("scrubbed");
        assert!(hot == 8000 && missed * 20 <= hot, "{missed} of {hot} reads of the hot set missed");
    });
}

#[test]
fn work_that_swallows_a_miss_changes_nothing() {
    World::with_values(2000).run(async |env| {
        let open = Open::again(&env, PageCache::BYTES_MIN).await.expect("it opens");
        let (before, request) =
            (open.pool.changed(), FetchRequest { object: object(), dkey: &5u64.to_le_bytes(), akey: None });
        let careless = || {
            assert_eq!(open.container.fetch(&request, Epoch::MAX, |_| ()), Err(Error::NotResident));
            open.container.set_metadata(object(), b"made").is_ok()
        };
        assert_eq!((open.pool.attempt(careless), open.pool.changed()), (Err(daos_vos::Missed), before));
        assert_eq!(
            open.container.fetch(&request, Epoch::MAX, |found| matches!(found, Fetched::Value(_))),
            Ok(true)
        );
        assert!(open.cache.usage().blocking_reads > 0, "other work is served at once");
    });
}

#[test]
fn either_tier_can_fill_one_space_and_freed_room_goes_back_to_the_device() {
    const SIZE: u64 = 32 * MIB;
    let world = World::new(1, None);
    let disk = world.node.disk();
    world.run(async move |env| {
        let open = Open::create(&env, SIZE, 2 * MIB).await;
        for round in [1, 3, 5] {
            let (mut count, bytes) = (0, if round == 3 { 256 << 10 } else { 4096 });
            let full = loop {
                let put = if round == 3 {
                    open.put_large(count, round).await
                } else {
                    open.put(count, round).await
                };
                match put {
                    Ok(()) => count += 1,
                    Err(error) => break error,
                }
            };
            assert_eq!(full, Error::NoSpace("pool's share of this target"));
            assert!((SIZE * 85 / 100..SIZE).contains(&(count * bytes)), "round {round}: {count} values");
            assert!(open.get(count - 1).await.expect("read").is_some());
            open.empty(round + 1).await;
            // Dirty pages are not given back.
            open.pool.resize(SIZE).await.expect("a checkpoint");
            open.pool.give_back().await.expect("given back");
            assert!(open.pool.usage().expect("usage").arena_bytes_free > SIZE * 95 / 100);
            open.assert_sound().await;
        }
        let tiers = disk.files().into_iter().filter(|(path, _)| !path.ends_with("log"));
        let occupied: u64 = tiers.map(|(path, _)| disk.stored(&path)).sum();
        assert!(occupied < SIZE / 4, "an empty pool occupies {occupied} bytes beside its log");
    });
    world.run(async |env| Open::again(&env, MIB).await.expect("it opens").assert_sound().await);
}

/// The reserve of a small pool was two chunks, and each new size of record takes one.
#[test]
fn the_reserve_of_a_small_full_pool_takes_records_of_many_sizes() {
    use daos_vos::{Batch, KeyUpdate, Value};
    World::new(1, None).run(async |env| {
        let (open, mut count) = (Open::create(&env, 4 * MIB, 16 * MIB).await, 0);
        while open.put_large(count, 1).await.is_ok() || open.put(count, 1).await.is_ok() {
            count += 1;
        }
        for length in (50..2000usize).step_by(50) {
            let (key, bytes) = (length.to_be_bytes(), vec![1; length]);
            let keys = [KeyUpdate { key: &key, value: Some(Value::Inline(&bytes, crc(&bytes))) }];
            let put = |tx: &mut Batch<'_, '_, '_>| {
                tx.update(object(), Epoch(2), WRITER, Conflict::LastWins, &Update::KeyValue(&keys))
            };
            open.pool.log_space().await.expect("room in the log");
            assert_eq!(open.container.reserved_transaction(put).map(drop), Ok(()), "{length} bytes");
        }
        assert!(matches!(open.put_large(count, 2).await, Err(Error::NoSpace(_))));
        open.empty(3).await;
        open.put_large(0, 4).await.expect("room");
        open.assert_sound().await;
    });
}

#[test]
fn a_full_pool_of_two_tiers_grows_to_100_tib_and_never_shrinks() {
    let world = World::new(1, None);
    let count = world.run(async |env| {
        let (pool, container) = crate::support::pool::create(&env, wal(2 * MIB, MIB, MIB)).await;
        let (open, mut count) = (Open { cache: PageCache::new(0), pool, container }, 0);
        while open.put(count, 1).await.is_ok() {
            count += 1;
        }
        assert!(matches!(open.pool.resize(2 * MIB).await, Err(Error::Invalid(_))));
        open.pool.resize(100 << 40).await.expect("resized");
        assert!(matches!(open.pool.resize(99 << 40).await, Err(Error::Invalid(_))));
        open.fill(count..count + 3000).await;
        for number in 0..60 {
            open.put_large(10_000 + number, 1).await.expect("room");
        }
        let _ = open.pool.flush().await.expect("durable");
        count + 3000
    });
    world.run(async move |env| {
        let open = Open::again(&env, MIB).await.expect("it opens");
        assert_eq!(open.unreadable(0..count).await, []);
        for number in 0..60 {
            assert!(open.get(10_000 + number).await == Ok(Some(vec![(10_000 + number) as u8; 256 << 10])));
        }
        let usage = open.pool.usage().expect("usage");
        assert!(usage.shared_bytes == 100 << 40 && usage.block_bytes_free > 99 << 40, "{usage:?}");
        open.assert_sound().await;
    });
}

/// Neighbours at the end of one file and the beginning of the next became one extent, which no read could load.
#[test]
fn aggregation_joins_no_extents_across_two_files() {
    use daos_vos::{Checksums, ExtentData, ExtentUpdate};
    const PIECE: u64 = 64 << 10;
    World::new(1, None).run(async |env| {
        let open = Open::create(&env, 64 * MIB, MIB).await;
        let array =
            ObjectId::new(ObjectType::Array, KeyOrder::Hashed, KeyOrder::Hashed, ObjectClass(1), (0, 0, 2));
        // So the end of the first file is at no round distance from the first piece.
        open.put_large(0, 1).await.expect("room");
        for offset in (0..24).map(|piece| piece * PIECE) {
            let bytes = vec![(offset / PIECE) as u8; PIECE as usize];
            let sums = Checksums { chunk_bytes: PIECE as u32, chunks: &[crc(&bytes)] };
            let stored = open.pool.store(IoBuffer::copy_of(&bytes), offset, sums).await.1.expect("room");
            let update = Update::Array(&[ExtentUpdate { offset, data: ExtentData::Stored(&stored) }]);
            let _ =
                open.container.update(array, Epoch(1), WRITER, Conflict::LastWins, &update).expect("written");
        }
        let _ =
            open.container.aggregate(EpochRange { low: Epoch(1), high: Epoch(1) }).await.expect("aggregated");
        assert!(open.container.usage().expect("usage").records < 24, "some were joined");
        open.assert_sound().await;
    });
}
