//! A damaged page of a heap without a copy costs what lies on it, and nothing else.

use daos_types::{Epoch, EpochRange, ObjectType};
use daos_vos::{
    Conflict, Container, DAMAGED_PAGE, Error, FetchRequest, Fetched, KeyUpdate, PageCache, Pool, Punch,
    ScrubCounters, Update, Value,
};
use daos_xstream::{Bug, Env, IoBuffer};
use daos_xstream_sim::SimEnv;
use uuid::Uuid;

use crate::support::{
    arrays,
    driver::crc,
    paged::{FAST, MIB, Open, WRITER, World},
    pool::{self, CONTAINER},
};

#[test]
fn a_missing_file_of_the_heap_is_an_error() {
    use daos_xstream::Media;
    World::with_values(1000).run(async |env| {
        env.media().remove("pool/heap.1").await.expect("removed");
        let error = Open::again(&env, MIB).await.err().expect("it does not open");
        assert!(error.to_string().contains("heap.1"), "{error}");
    });
}

/// The keys that cannot be read after one page was damaged and the pool was scrubbed. `None`: it does not open.
fn lost_with_a_page(bug: Option<Bug>) -> Option<Vec<(u64, Error)>> {
    let world = World::with_values(2000);
    bug.into_iter().for_each(|bug| world.simulation.plant(bug));
    world.damage_value(1500);
    world.run(async |env| {
        let open = Open::again(&env, MIB).await.ok()?;
        open.pool.scrub(FAST, &ScrubCounters::default(), |_| {}).await.expect("scrubbed");
        open.fill(2000..2600).await;
        Some(open.unreadable(0..2600).await)
    })
}

#[test]
fn a_damaged_page_costs_only_what_lies_on_it() {
    let is_local = |bug| {
        matches!(
            lost_with_a_page(bug).as_deref(),
            Some([(1500, Error::BadChecksum { place: DAMAGED_PAGE, .. })])
        )
    };
    assert!(is_local(None));
    assert!(!is_local(Some(Bug::FatalPage)), "canary: the pool does not open");
    assert!(!is_local(Some(Bug::BlankRenewal)), "canary: zeros get a valid checksum");
}

/// The scrubber only marked a resident page as dirty. In an idle pool no checkpoint followed, so a crash lost the page (seed 712).
#[test]
fn a_resident_page_that_has_decayed_is_written_at_once() {
    let world = World::with_values(200);
    let open = world.simulation.block_on(&world.node, async |env| {
        let open = Open::again(&env, 16 * MIB).await.expect("it opens");
        assert_eq!(open.unreadable(0..200).await, []);
        open
    });
    let open = open.expect("the run ends");
    world.damage_value(150);
    world.run(async move |env| {
        use daos_xstream::{Clock, Env};
        let counters = ScrubCounters::default();
        open.pool.scrub(FAST, &counters, |_| {}).await.expect("scrubbed");
        assert_eq!(counters.renewed.get(), 1);
        env.clock().sleep_until(env.clock().now() + std::time::Duration::from_secs(1)).await;
    });
    assert_eq!(
        world.run(async |env| Open::again(&env, MIB).await.expect("it opens").unreadable(0..200).await),
        []
    );
}

#[test]
fn a_damaged_checksum_is_proven_from_its_page() {
    let world = World::with_values(3000);
    // The second block of the page table in that file, which describes values.
    world.node.disk().flip_bit("pool/heap.1", (1023 * 4096 + 2000) * 8);
    let lost =
        world.run(async |env| Open::again(&env, MIB).await.expect("it opens").unreadable(0..3000).await);
    assert_eq!(lost, []);
}

/// Zeros passed for a block whose pages were never written, so these read as zeros.
#[test]
fn a_block_of_the_page_table_that_has_turned_to_zeros_gives_errors() {
    use daos_xstream::{Durability, Media, MediaFile, OpenOptions};
    let lost = World::with_values(3000).run(async |env| {
        let file = env.media().open("pool/heap.1", OpenOptions::default()).await.expect("the file");
        file.write(1023 * 4096, IoBuffer::zeroed(4096), Durability::Durable).await.1.expect("written");
        Open::again(&env, MIB).await.expect("it opens").unreadable(0..3000).await
    });
    let is_named =
        |(_, error): &(u64, Error)| matches!(error, Error::BadChecksum { place: DAMAGED_PAGE, .. });
    assert!(!lost.is_empty() && lost.iter().all(is_named), "{lost:?}");
}

#[test]
fn reads_that_fail_for_a_while_lose_nothing() {
    let world = World::with_values(3000);
    let disk = world.node.disk();
    world.run(async move |env| {
        let open = Open::again(&env, PageCache::BYTES_MIN).await.expect("it opens");
        disk.set_failed(true);
        let failed = open.unreadable(0..100).await;
        assert!(
            failed.len() > 90 && failed.iter().all(|(_, error)| matches!(error, Error::Heap(_))),
            "{failed:?}"
        );
        disk.set_failed(false);
        open.fill(3000..3200).await;
        assert_eq!(open.unreadable(0..3200).await, []);
    });
}

/// The page lacked the log's changes, and would have come back without them once the device could read it again.
#[test]
fn a_page_that_was_damaged_during_a_replay_never_comes_back_stale() {
    let world = World::with_values(2000);
    let disk = world.node.disk();
    let files = || disk.files().into_iter().filter(|(path, _)| path.contains("heap."));
    let before: Vec<_> = files().map(|(path, size)| (disk.bytes(&path, 0..size), path)).collect();
    world.run(async |env| {
        let open = Open::again(&env, 64 * MIB).await.expect("it opens");
        open.put(1500, 2).await.expect("room");
        let _ = open.pool.flush().await.expect("durable");
    });
    // Every page with that key: its record is changed by the log.
    let key = 1500u64.to_le_bytes();
    let flip = || {
        for (bytes, path) in &before {
            let has_key = |page: &[u8]| page.chunks(8).any(|word| word == key);
            for page in (0..).zip(bytes.chunks(4096)).filter(|(_, page)| has_key(page)) {
                disk.flip_bit(path, page.0 * 4096 * 8);
            }
        }
    };
    flip();
    world
        .run(async |env| Open::again(&env, MIB).await.expect("it opens").pool.close().await.expect("closed"));
    flip();
    let found = world.run(async |env| Open::again(&env, MIB).await.expect("it opens").get(1500).await);
    assert!(
        matches!(found, Err(Error::BadChecksum { place: DAMAGED_PAGE, .. })),
        "{:?}",
        found.map(|_| "a value")
    );
}

const OBJECTS: u64 = 4;
const KEYS: u64 = 300;
const OTHER: Uuid = Uuid::from_u128(8);

fn keys() -> impl Iterator<Item = (daos_types::ObjectId, [u8; 8])> {
    let object = |number| arrays::object(ObjectType::KeyValue, number);
    (0..OBJECTS).flat_map(move |number| (0..KEYS).map(move |key| (object(number), key.to_le_bytes())))
}

fn up_to(epoch: u64) -> EpochRange {
    EpochRange { low: Epoch(1), high: Epoch(epoch) }
}

/// Two containers. The first has three versions of each key, the first of them kept for a snapshot. The last was not aggregated.
fn with_history() -> World {
    let world = World::new(1, None);
    world.run(async |env| {
        let (pool, container) = pool::create(&env, pool::wal(2 * MIB, MIB / 4, 0)).await;
        for epoch in 1..=3 {
            let bytes = [epoch as u8; 40];
            for (object, key) in keys() {
                pool.log_space().await.expect("room in the log");
                let change = [KeyUpdate { key: &key, value: Some(Value::Inline(&bytes, crc(&bytes))) }];
                let update = Update::KeyValue(&change);
                let _ = container
                    .update(object, Epoch(epoch), WRITER, Conflict::LastWins, &update)
                    .expect("room");
            }
            if epoch < 3 {
                let _ = container
                    .aggregate(EpochRange { low: Epoch(epoch), high: Epoch(epoch) })
                    .await
                    .expect("aggregated");
            }
        }
        let _ = pool.container_create(OTHER).expect("a container");
        pool.close().await.expect("closed");
    });
    // Opening empties the double-write area of what it would restore.
    world
        .run(async |env| Open::again(&env, MIB).await.expect("it opens").pool.close().await.expect("closed"));
    world
}

/// Runs `check` once for each page of records, on a pool in which that page is damaged. Gives what it has returned.
fn with_each_page_damaged<R: 'static>(check: impl AsyncFn(SimEnv) -> R + Clone + 'static) -> Vec<R> {
    let size = with_history()
        .node
        .disk()
        .files()
        .into_iter()
        .find(|(path, _)| path == "pool/heap")
        .expect("a heap")
        .1;
    let bytes = with_history().node.disk().bytes("pool/heap", 0..size);
    let blocks = (0u64..).zip(bytes.chunks(4096)).filter(|(_, block)| !daos_xstream::is_zero(block));
    // Before lie the super-blocks, the page table, the double-write area and the arena's header.
    let damaged = |(block, _)| {
        let world = with_history();
        world.node.disk().flip_bit("pool/heap", block * 4096 * 8 + 9);
        let check = check.clone();
        world.run(async move |env| check(env).await)
    };
    blocks.filter(|(block, _)| *block > 22).map(damaged).collect()
}

async fn open(env: &SimEnv) -> Result<Pool<SimEnv>, Error> {
    Pool::open_cached(env, "pool", &PageCache::new(PageCache::BYTES_MIN)).await
}

/// How many keys have a value. It is the newest one.
async fn readable(container: &Container<SimEnv>) -> u64 {
    let mut count = 0;
    for (object, key) in keys() {
        let request = FetchRequest { object, dkey: &key, akey: None };
        let fetch = || container.fetch(&request, Epoch::MAX, |found| matches!(found, Fetched::Value(_)));
        count += u64::from(container.pool().paged(fetch).await == Ok(true));
    }
    count
}

fn few(outcomes: &[bool], most: usize) -> bool {
    outcomes.len() > 60 && outcomes.iter().filter(|is_done| !**is_done).count() <= most
}

/// Aggregation stopped at the damage for ever, so the pool filled up with history.
#[test]
fn aggregation_goes_past_a_damaged_page_and_brings_back_nothing_that_was_removed() {
    let outcomes = with_each_page_damaged(async |env| {
        let Ok(pool) = open(&env).await else { return false };
        let Ok(container) = pool.paged(|| pool.container_open(CONTAINER)).await else { return false };
        let before = readable(&container).await;
        if container.aggregate(up_to(3)).await.is_err() {
            return false;
        }
        assert!(readable(&container).await >= before, "aggregation has lost values");
        for (object, _) in keys().step_by(KEYS as usize) {
            let punch = || container.punch(object, Epoch(4), WRITER, Conflict::LastWins, &Punch::Object);
            let _ = pool.paged(punch).await;
        }
        let left = readable(&container).await;
        let is_done = container.aggregate(up_to(4)).await.is_ok();
        assert_eq!(readable(&container).await, left, "removed values are back");
        is_done
    });
    // The chunk table, the pool's root and its containers, and the container's record, past, groups and objects.
    assert!(few(&outcomes, 7), "{outcomes:?}");
}

/// The destruction failed, was begun again at the next start, and kept the whole pool from opening.
#[test]
fn a_container_with_a_damaged_page_can_be_destroyed_and_its_pool_opens() {
    let outcomes = with_each_page_damaged(async |env| {
        let Ok(pool) = open(&env).await else { return false };
        let is_destroyed = pool.container_destroy(CONTAINER).await.is_ok();
        pool.close().await.expect("closed");
        drop(pool);
        let pool = open(&env).await.expect("it opens again");
        assert!(!pool.paged(|| pool.containers()).await.expect("listed").contains(&CONTAINER));
        is_destroyed
    });
    assert!(few(&outcomes, 4), "{outcomes:?}");
}

/// The discard that a start finishes failed, and the whole pool did not open.
#[test]
fn a_discard_that_meets_a_damaged_page_costs_its_container_only() {
    let outcomes = with_each_page_damaged(async |env| {
        let pool = open(&env).await.ok()?;
        let container = pool.paged(|| pool.container_open(CONTAINER)).await.ok()?;
        let is_discarded =
            container.discard(WRITER.cookie, EpochRange { low: Epoch(3), high: Epoch(3) }).await.is_ok();
        pool.close().await.expect("closed");
        drop((container, pool));
        let pool = open(&env).await.expect("it opens again");
        assert!(pool.paged(|| pool.container_open(OTHER)).await.is_ok());
        Some((is_discarded, pool.paged(|| pool.container_open(CONTAINER)).await.is_ok()))
    });
    assert!(
        outcomes.contains(&Some((true, true))) && outcomes.contains(&Some((false, false))),
        "{outcomes:?}"
    );
    assert!(!outcomes.contains(&Some((true, false))));
}

/// Verification left a tree at its first damaged node or key.
#[test]
fn verification_reaches_every_key_that_can_be_read() {
    with_each_page_damaged(async |env| {
        let Ok(pool) = open(&env).await else { return };
        let Ok(container) = pool.paged(|| pool.container_open(CONTAINER)).await else { return };
        let (count, (inspected, _)) =
            (readable(&container).await, Pool::inspect(&env, "pool").await.expect("read"));
        let Ok(report) = inspected.verify().await else { return };
        assert!(report.keys >= count, "{count} keys can be read: {report:?}");
        assert!(count == OBJECTS * KEYS || !report.is_sound());
    });
}

/// The heap could neither grow nor free anything in the zones of that page.
#[test]
fn a_damaged_page_of_zone_summaries_costs_nothing() {
    let world = World::with_values(3000);
    let disk = world.node.disk();
    // The first added zone begins at 4 MiB of the arena, and has the summaries 32 KiB further on.
    let page = (4 * MIB + (32 << 10)) / 4096;
    // The first file has 236 pages, and the next one begins with a block of the page table.
    disk.flip_bit("pool/heap.1", (page - 236 + 1) * 4096 * 8);
    for (damaged, count) in [(vec![page * 4096], 3000), (vec![], 5000)] {
        world.run(async move |env| {
            let open = Open::again(&env, MIB).await.expect("it opens");
            assert_eq!(open.pool.damaged_pages(), damaged);
            open.fill(count..count + 2000).await;
            assert_eq!(open.unreadable(0..count + 2000).await, []);
            open.assert_sound().await;
            open.pool.close().await.expect("closed");
        });
    }
}
