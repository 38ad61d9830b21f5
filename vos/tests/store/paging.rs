//! Pools that are larger than their memory: budgets, misses, lazy opening, one space, and damaged pages.

use std::{ops::Range, time::Duration};

use daos_types::{
    Cookie, Epoch, EpochRange, KeyOrder, ObjectClass, ObjectId, ObjectType, Writer, WriterKind,
};
use daos_vos::{
    Anchor, Conflict, Container, DAMAGED_PAGE, Data, Error, FetchRequest, Fetched, KeyUpdate, PageCache,
    Pool, Punch, ScrubCounters, ScrubRate, Update, Value,
};
use daos_xstream::{Bug, Clock, Env, IoBuffer, join_all};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation};

use crate::support::{
    Random,
    driver::crc,
    pool::{CONTAINER, wal},
};

const MIB: u64 = 1 << 20;
const WRITER: Writer = Writer { cookie: Cookie(1), map_version: 1, kind: WriterKind::Application };
const FAST: ScrubRate = ScrubRate { bytes_per_second: 1 << 40 };
/// Bytes of a value: it takes a page of its own.
const VALUE_BYTES: usize = 3901;

fn object() -> ObjectId {
    ObjectId::new(ObjectType::KeyValue, KeyOrder::Hashed, KeyOrder::Hashed, ObjectClass(1), (0, 0, 1))
}

fn value(number: u64, round: u64) -> Vec<u8> {
    (0..VALUE_BYTES as u64)
        .map(|index| (((number + 1) * 0x9e37_79b9 + round) >> (index % 4 * 8)) as u8)
        .collect()
}

/// An open pool with one container.
struct Open {
    cache: PageCache,
    pool: Pool<SimEnv>,
    container: Container<SimEnv>,
}

impl Open {
    /// A new pool of one space.
    async fn create(env: &SimEnv, bytes: u64, budget: u64) -> Self {
        let cache = PageCache::new(budget);
        let pool = Pool::create_cached(env, "pool", wal(MIB, 16 * MIB, MIB), &cache).await.expect("a pool");
        pool.resize(bytes).await.expect("one space");
        let _ = pool.container_create(CONTAINER).expect("a container");
        Self { container: pool.container_open(CONTAINER).expect("the container"), cache, pool }
    }

    async fn again(env: &SimEnv, budget: u64) -> Result<Self, Error> {
        let cache = PageCache::new(budget);
        let pool = Pool::open_cached(env, "pool", &cache).await?;
        Ok(Self { container: pool.paged(|| pool.container_open(CONTAINER)).await?, cache, pool })
    }

    async fn set(&self, number: u64, round: u64, value: Value<'_>) -> Result<(), Error> {
        let key = number.to_le_bytes();
        let update = Update::KeyValue(&[KeyUpdate { key: &key, value: Some(value) }]);
        loop {
            self.pool.turn().await;
            let put = || self.container.update(object(), Epoch(round), WRITER, Conflict::LastWins, &update);
            match self.pool.paged(put).await {
                Err(Error::LogFull) => self.pool.log_space().await?,
                done => return done.map(drop),
            }
        }
    }

    async fn put(&self, number: u64, round: u64) -> Result<(), Error> {
        let bytes = value(number, round);
        self.set(number, round, Value::Inline(&bytes, crc(&bytes))).await
    }

    /// Stores a value of 256 KiB on the block tier.
    async fn put_large(&self, number: u64, round: u64) -> Result<(), Error> {
        let bytes = vec![number as u8; 256 << 10];
        let stored = self.pool.store_value(IoBuffer::copy_of(&bytes), crc(&bytes)).await.1?;
        self.set(number, round, Value::Stored(&stored)).await
    }

    async fn fill(&self, numbers: Range<u64>) {
        for number in numbers {
            self.put(number, 1).await.expect("room");
            if number % 32 == 0 {
                let _ = self.pool.flush().await.expect("durable");
            }
        }
        let _ = self.pool.flush().await.expect("durable");
    }

    async fn get(&self, number: u64) -> Result<Option<Vec<u8>>, Error> {
        let request = FetchRequest { object: object(), dkey: &number.to_le_bytes(), akey: None };
        let fetch = || {
            self.container.fetch(&request, Epoch::MAX, |found| match found {
                Fetched::Value(value) => Some(match value.data {
                    Data::Inline(bytes) => Ok(bytes.to_vec()),
                    Data::Stored(place) => Err(place),
                }),
                _ => None,
            })
        };
        Ok(match self.pool.paged(fetch).await? {
            Some(Err(place)) => Some(self.pool.load(&place).await?.as_slice().to_vec()),
            found => found.and_then(Result::ok),
        })
    }

    /// The keys among `numbers` that cannot be read. All others have the value of the first round.
    async fn unreadable(&self, numbers: Range<u64>) -> Vec<(u64, Error)> {
        let mut failed = Vec::new();
        for number in numbers {
            match self.get(number).await {
                Ok(found) => assert!(found == Some(value(number, 1)), "key {number} has another value"),
                Err(error) => failed.push((number, error)),
            }
        }
        failed
    }

    /// Removes everything, and gives its space back.
    async fn empty(&self, round: u64) {
        let _ = self
            .container
            .punch(object(), Epoch(round), WRITER, Conflict::LastWins, &Punch::Object)
            .expect("punched");
        let _ = self
            .container
            .aggregate(EpochRange { low: Epoch(1), high: Epoch(round) })
            .await
            .expect("aggregated");
        let _ = self.pool.flush().await.expect("durable");
    }

    async fn assert_sound(&self) {
        assert_eq!(self.pool.verify().await.expect("verified").faults, []);
    }
}

struct World {
    simulation: Simulation,
    node: Node,
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let simulation = Simulation::new(seed, Config { steps_max: u64::MAX, ..Config::default() });
        bug.into_iter().for_each(|bug| simulation.plant(bug));
        Self { node: simulation.add_node(1), simulation }
    }

    /// Runs a task, and then cuts the power.
    fn run<R: 'static>(&self, task: impl AsyncFnOnce(SimEnv) -> R + 'static) -> R {
        let result =
            self.simulation.block_on(&self.node, async move |env| task(env).await).expect("the run ends");
        self.node.kill(Loss::Power);
        self.node.restart();
        result
    }

    /// A pool of 64 MiB with so many values, all at home.
    fn with_values(count: u64) -> Self {
        let world = Self::new(1, None);
        world.run(async move |env| {
            let open = Open::create(&env, 64 * MIB, MIB).await;
            open.fill(0..count).await;
            open.pool.close().await.expect("closed");
        });
        world
    }

    /// Flips a bit in the page that holds the value of this key.
    fn damage_value(&self, number: u64) {
        let (disk, wanted) = (self.node.disk(), value(number, 1));
        // The double-write area of the first file may have the page, too.
        for (path, size) in disk.files().into_iter().filter(|(path, _)| path.contains("heap.")) {
            let bytes = disk.bytes(&path, 0..size);
            if let Some(page) = bytes.chunks(4096).rposition(|page| page.starts_with(&wanted)) {
                disk.flip_bit(&path, (page as u64 * 4096 + 77) * 8);
                return;
            }
        }
        panic!("key {number} lies in no further file");
    }
}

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
            assert!(matches!(full, Error::NoSpace(_)), "{full}");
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
