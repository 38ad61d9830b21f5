//! Hollow extents and the weight of history, against the bytes of every epoch.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use daos_types::{Epoch, EpochRange, ObjectId, ObjectType};
use daos_vos::{
    AkeyData, AkeyUpdate, Anchor, Checksums, Conflict, Container, EndSearch, Error, ExtentData, ExtentUpdate,
    Hollowed, PageCache, Pool, Punch, RECORD_BYTES, ScrubCounters, ScrubRate, Stretch, Update, Value, Walked,
};
use daos_xstream_sim::{Config, Loss, SimEnv, Simulation};

use crate::support::{
    Random,
    arrays::{object, options, try_read_array, write_stored, writer},
    driver::{chunks, crc, verify},
    pool::{self, CONTAINER, run},
};

const BYTES: u64 = 96 << 10;
const ALL: Hollowed = Hollowed { beyond_bytes: 0, takes_aged: true };

fn array(number: u64) -> ObjectId {
    object(ObjectType::Array, number)
}

fn up_to(high: u64, snapshots: &[Epoch]) -> Stretch<'_> {
    Stretch { epochs: EpochRange { low: Epoch(1), high: Epoch(high) }, snapshots, enough_bytes: u64::MAX }
}

async fn write(container: &Container<SimEnv>, number: u64, epoch: u64, offset: u64, bytes: &[u8]) {
    let by = (epoch, 1, Conflict::LastWins);
    write_stored(container.pool(), container, array(number), by, offset, bytes).await.expect("room");
}

fn punch(container: &Container<SimEnv>, id: ObjectId, epoch: u64, punch: &Punch<'_>) {
    let _ = container.punch(id, Epoch(epoch), writer(1), Conflict::LastWins, punch).expect("room");
}

/// Two arrays in each epoch that can be read. No byte that was written is zero.
struct Model {
    random: Random,
    states: BTreeMap<u64, [Vec<u8>; 2]>,
    snapshots: Vec<Epoch>,
    hollowed: u64,
}

impl Model {
    fn now(&self) -> u64 {
        *self.states.keys().last().expect("the present")
    }

    /// Some changes of one new epoch, which also cut each other.
    async fn change(&mut self, container: &Container<SimEnv>) {
        let (epoch, mut state) = (self.now() + 1, self.states[&self.now()].clone());
        for _ in 0..=self.random.below(3) {
            container.pool().log_space().await.expect("room in the log");
            let (number, unit) = (self.random.below(2), [1, 16 << 10][self.random.below(3).min(1) as usize]);
            let start = self.random.below(BYTES / unit) * unit;
            let end = BYTES.min(start + (1 + self.random.below((40 << 10) / unit)) * unit);
            let (bytes, byte) = (&mut state[number as usize], self.random.next() as u8 | 1);
            match self.random.below(10) {
                0 => {
                    punch(container, array(number), epoch, &Punch::Object);
                    bytes.fill(0);
                }
                1 => {
                    punch(container, array(number), epoch, &Punch::Extent(start..end));
                    bytes[start as usize..end as usize].fill(0);
                }
                2 => {
                    let data = &mut bytes[start as usize..end.min(start + 3000) as usize];
                    data.fill(byte);
                    let sums = chunks(&(start..start + data.len() as u64), data, 4096);
                    let data = ExtentData::Inline(data, Checksums { chunk_bytes: 4096, chunks: &sums });
                    let update = Update::Array(&[ExtentUpdate { offset: start, data }]);
                    let _ = container
                        .update(array(number), Epoch(epoch), writer(1), Conflict::LastWins, &update)
                        .expect("room");
                }
                _ => {
                    bytes[start as usize..end as usize].fill(byte);
                    write(container, number, epoch, start, &bytes[start as usize..end as usize]).await;
                }
            }
        }
        self.states.insert(epoch, state);
    }

    /// An epoch of which no state is gone.
    fn recent(&mut self, container: &Container<SimEnv>) -> u64 {
        let oldest = container.oldest_readable().expect("an epoch").0.max(1);
        oldest + self.random.below(self.now() - oldest + 1)
    }

    async fn hollow(&mut self, container: &Container<SimEnv>) {
        let (high, enough_bytes) = (self.recent(container), 1 << self.random.below(24));
        let which =
            Hollowed { beyond_bytes: self.random.below(BYTES / 2), takes_aged: self.random.below(2) == 0 };
        let before = container.usage().expect("usage").data_bytes;
        let stretch = Stretch { enough_bytes, ..up_to(high, &self.snapshots) };
        let Walked { bytes, reached } = container.hollow(stretch, which).await.expect("hollowed");
        assert_eq!(container.usage().expect("usage").data_bytes, before - bytes);
        assert!(reached.0 == high || bytes >= enough_bytes && reached.0 < high);
        self.hollowed += bytes;
    }

    async fn step(&mut self, container: &Container<SimEnv>) {
        match self.random.below(16) {
            0 | 1 => self.hollow(container).await,
            2 => {
                let epoch = Epoch(self.recent(container));
                if epoch >= container.whole_from().expect("an epoch") && !self.snapshots.contains(&epoch) {
                    self.snapshots.push(epoch);
                    self.snapshots.sort_unstable();
                }
            }
            3 if !self.snapshots.is_empty() => {
                self.snapshots.remove(self.random.below(self.snapshots.len() as u64) as usize);
            }
            4 => {
                let (last, mut low) = (Epoch(self.recent(container)), Epoch(1));
                for high in self.snapshots.iter().copied().filter(|snapshot| *snapshot < last).chain([last]) {
                    let _ = container.aggregate(EpochRange { low, high }).await.expect("aggregated");
                    low = high.next();
                }
                let oldest = container.oldest_readable().expect("an epoch").0;
                self.states.retain(|epoch, _| *epoch >= oldest || self.snapshots.contains(&Epoch(*epoch)));
            }
            _ => self.change(container).await,
        }
    }

    async fn compare(&self, container: &Container<SimEnv>) {
        let whole_from = container.whole_from().expect("an epoch");
        for (epoch, state) in &self.states {
            for (number, bytes) in (0..).zip(state) {
                let end = container.array_end(array(number), None, Epoch(*epoch), &mut EndSearch::default());
                let last = bytes.iter().rposition(|byte| *byte != 0);
                assert_eq!(end, Ok(Some(last.map_or(0, |last| last as u64 + 1))), "the size at {epoch}");
                match try_read_array(container.pool(), container, array(number), BYTES, *epoch).await {
                    Err(Error::Hollow) => {
                        assert!(*epoch < whole_from.0 && !self.snapshots.contains(&Epoch(*epoch)))
                    }
                    read => assert!(read.as_ref() == Ok(bytes), "other bytes at {epoch}"),
                }
            }
        }
        verify(container.pool()).await.expect("a sound pool");
        let (rate, counters) = (ScrubRate { bytes_per_second: u64::MAX }, ScrubCounters::default());
        container.pool().scrub(rate, &counters, |fault| panic!("{fault}")).await.expect("a pass");
    }
}

/// Each life ends with a loss of power in the midst of a hollowing, or right after it.
#[test]
fn a_read_gives_the_old_bytes_or_an_error_and_every_block_comes_back_once() {
    let mut hollowed = 0;
    for seed in 0..40 {
        let simulation = Simulation::new(seed, Config::default());
        let node = simulation.add_node(1);
        let states = BTreeMap::from([(1, [0; 2].map(|_| vec![0; BYTES as usize]))]);
        let model = Rc::new(RefCell::new(Some(Model {
            random: Random::new(seed),
            states,
            snapshots: Vec::new(),
            hollowed: 0,
        })));
        let create = |env| async move {
            let (pool, _) = pool::create(&env, options(8 << 20, 32 << 20)).await;
            let _ = pool.flush().await.expect("a flush");
            pool.usage().expect("usage").block_bytes_free
        };
        let free = simulation.block_on(&node, create).expect("the run ends");
        for life in 0..4 {
            node.kill(Loss::Power);
            node.restart();
            let shared = model.clone();
            let live = move |env: SimEnv| async move {
                let pool = Pool::open(&env, "pool").await.expect("the pool");
                let (container, mut model) =
                    (pool.container_open(CONTAINER).expect("it"), shared.take().expect("the model"));
                model.compare(&container).await;
                for _ in 0..60 {
                    model.step(&container).await;
                }
                model.compare(&container).await;
                let _ = pool.flush().await.expect("a flush");
                model.hollow(&container).await;
                shared.replace(Some(model));
                if life == 3 {
                    let _ = pool.container_destroy(CONTAINER).await.expect("destroyed");
                    let _ = pool.flush().await.expect("a flush");
                    assert_eq!(pool.usage().expect("usage").block_bytes_free, free, "seed {seed}");
                }
            };
            simulation.block_on(&node, live).expect("the run ends");
        }
        hollowed += model.take().expect("the model").hollowed;
    }
    assert!(hollowed > 20 << 20, "only {hollowed} bytes were hollowed");
}

#[test]
fn only_long_arrays_are_hollowed_and_those_older_than_the_history_last() {
    run(|env| async move {
        let (pool, container) = pool::create(&env, options(8 << 20, 8 << 20)).await;
        write(&container, 0, 2, 0, &[1; 64 << 10]).await;
        let _ = container.aggregate(EpochRange { low: Epoch(1), high: Epoch(2) }).await.expect("aggregated");
        write(&container, 1, 3, 0, &[1; 48 << 10]).await;
        write(&container, 2, 3, 0, &[1; 32 << 10]).await;
        punch(&container, array(0), 4, &Punch::Object);
        punch(&container, array(1), 5, &Punch::Extent(0..daos_vos::ARRAY_BYTES_MAX));
        punch(&container, array(2), 6, &Punch::Extent(0..daos_vos::ARRAY_BYTES_MAX));
        assert_eq!(pool.format_version(), Ok(2));
        for (takes_aged, freed) in [(false, 48 << 10), (false, 0), (true, 64 << 10)] {
            let which = Hollowed { beyond_bytes: 32 << 10, takes_aged };
            assert_eq!(container.hollow(up_to(9, &[]), which).await.map(|walked| walked.bytes), Ok(freed));
        }
        assert_eq!((container.whole_from(), pool.format_version()), (Ok(Epoch(5)), Ok(6)));
        assert!(try_read_array(&pool, &container, array(2), 32 << 10, 3).await == Ok(vec![1; 32 << 10]));
    });
}

fn put(container: &Container<SimEnv>, epoch: u64, dkey: &[u8], bytes: &[u8]) {
    let akeys = [AkeyUpdate { akey: b"a", data: AkeyData::Single(Some(Value::Inline(bytes, crc(bytes)))) }];
    let (id, update) = (object(ObjectType::Document, 1), Update::Document { dkey, akeys: &akeys });
    let _ = container.update(id, Epoch(epoch), writer(1), Conflict::LastWins, &update).expect("room");
}

#[test]
fn the_weight_is_what_changes_hide_and_no_snapshot_keeps() {
    run(|env| async move {
        let (_, container) = pool::create(&env, options(8 << 20, 8 << 20)).await;
        write(&container, 0, 2, 0, &[1; 64 << 10]).await;
        put(&container, 2, b"name", &[1; 1000]);
        put(&container, 4, b"name", &[2; 3000]);
        (0..5).for_each(|_| punch(&container, array(0), 5, &Punch::Extent(0..16 << 10)));
        punch(&container, object(ObjectType::Document, 1), 6, &Punch::Dkey(b"name"));
        punch(&container, array(0), 7, &Punch::Object);
        // Beside the data there are the entries of six changes, and up to seven records.
        let weighs = async |stretch, data: u64| {
            let Walked { bytes, reached } = container.weigh(stretch).await.expect("weighed");
            assert!((data..data + 8 * RECORD_BYTES).contains(&bytes), "{bytes} bytes for {data}");
            reached.0
        };
        assert_eq!(weighs(up_to(9, &[]), 4000 + (64 << 10)).await, 9);
        assert_eq!(weighs(up_to(9, &[Epoch(3)]), 3000).await, 9);
        assert_eq!(weighs(Stretch { enough_bytes: 2000, ..up_to(9, &[]) }, 1000 + (16 << 10)).await, 5);
        container.hollow(up_to(9, &[]), ALL).await.expect("hollowed");
        weighs(up_to(9, &[]), 4000).await;
    });
}

#[test]
fn what_has_not_changed_is_not_visited() {
    run(|env| async move {
        let (pool, container) = pool::create(&env, options(64 << 20, 8 << 20)).await;
        for number in 0..50_000u64 {
            pool.log_space().await.expect("room in the log");
            put(&container, 2, &number.to_le_bytes(), &[1; 300]);
        }
        let _ = container.aggregate(EpochRange { low: Epoch(1), high: Epoch(2) }).await.expect("aggregated");
        write(&container, 0, 3, 0, &[1; 64 << 10]).await;
        punch(&container, array(0), 4, &Punch::Object);
        pool.close().await.expect("closed");
        drop((pool, container));
        let cache = PageCache::new(1 << 20);
        let pool = Pool::open_cached(&env, "pool", &cache).await.expect("the pool");
        let container = pool.paged(|| pool.container_open(CONTAINER)).await.expect("the container");
        let before = cache.usage().reads;
        assert!(container.weigh(up_to(9, &[])).await.expect("weighed").bytes > 64 << 10);
        assert_eq!(container.hollow(up_to(9, &[]), ALL).await.expect("hollowed").bytes, 64 << 10);
        let reads = cache.usage().reads - before;
        container.census(ScrubRate { bytes_per_second: u64::MAX }).await.expect("a census");
        let of_all = cache.usage().reads - before - reads;
        assert!(reads * 10 < of_all, "{reads} reads, and {of_all} for all keys");
    });
}

#[test]
fn the_last_punches_of_each_dkey_are_listed_until_they_are_aggregated() {
    run(|env| async move {
        let (_, container) = pool::create(&env, options(8 << 20, 0)).await;
        let id = object(ObjectType::Document, 1);
        put(&container, 1, b"stays", b"");
        for epoch in 2..22 {
            punch(&container, id, epoch, &Punch::Dkey(b"often"));
            put(&container, epoch, b"often", b"");
        }
        punch(&container, id, 10, &Punch::Dkey(b"once"));
        let list = |only| {
            let (mut anchor, mut found) = (Anchor::default(), BTreeMap::new());
            while !anchor.at_end() {
                let note = |dkey: &[u8], epochs: &[Epoch]| {
                    _ = found.insert(dkey.to_vec(), (epochs[0].0, epochs.len()))
                };
                container.enumerate_punches((id, only), Epoch::MAX, &mut anchor, 1, note).expect("listed");
            }
            Vec::from_iter(found.into_values())
        };
        assert_eq!(list(None), [(21, 16), (10, 1)]);
        assert_eq!((list(Some(b"once")), list(Some(b"stays"))), (vec![(10, 1)], vec![]));
        let _ = container.aggregate(EpochRange { low: Epoch(1), high: Epoch(18) }).await.expect("aggregated");
        assert_eq!(list(None), [(21, 3)]);
    });
}
