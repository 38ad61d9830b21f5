//! A pool of one space with a memory budget, and values that take a page each.

use std::ops::Range;

use daos_types::{
    Cookie, Epoch, EpochRange, KeyOrder, ObjectClass, ObjectId, ObjectType, Writer, WriterKind,
};
use daos_vos::{
    Conflict, Container, Data, Error, FetchRequest, Fetched, KeyUpdate, PageCache, Pool, Punch, ScrubRate,
    Update, Value,
};
use daos_xstream::{Bug, IoBuffer};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation};

use super::{
    driver::crc,
    pool::{CONTAINER, wal},
};

pub const MIB: u64 = 1 << 20;
pub const WRITER: Writer = Writer { cookie: Cookie(1), map_version: 1, kind: WriterKind::Application };
pub const FAST: ScrubRate = ScrubRate { bytes_per_second: 1 << 40 };
/// Bytes of a value: it takes a page of its own.
pub const VALUE_BYTES: usize = 3901;

pub fn object() -> ObjectId {
    ObjectId::new(ObjectType::KeyValue, KeyOrder::Hashed, KeyOrder::Hashed, ObjectClass(1), (0, 0, 1))
}

pub fn value(number: u64, round: u64) -> Vec<u8> {
    (0..VALUE_BYTES as u64)
        .map(|index| (((number + 1) * 0x9e37_79b9 + round) >> (index % 4 * 8)) as u8)
        .collect()
}

/// An open pool with one container.
pub struct Open {
    pub cache: PageCache,
    pub pool: Pool<SimEnv>,
    pub container: Container<SimEnv>,
}

impl Open {
    /// A new pool of one space.
    pub async fn create(env: &SimEnv, bytes: u64, budget: u64) -> Self {
        let cache = PageCache::new(budget);
        let pool = Pool::create_cached(env, "pool", uuid::Uuid::max(), wal(MIB, 16 * MIB, MIB), &cache)
            .await
            .expect("a pool");
        pool.resize(bytes).await.expect("one space");
        let _ = pool.container_create(CONTAINER).expect("a container");
        Self { container: pool.container_open(CONTAINER).expect("the container"), cache, pool }
    }

    pub async fn again(env: &SimEnv, budget: u64) -> Result<Self, Error> {
        let cache = PageCache::new(budget);
        let pool = Pool::open_cached(env, "pool", &cache).await?;
        Ok(Self { container: pool.paged(|| pool.container_open(CONTAINER)).await?, cache, pool })
    }

    pub async fn set(&self, number: u64, round: u64, value: Value<'_>) -> Result<(), Error> {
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

    pub async fn put(&self, number: u64, round: u64) -> Result<(), Error> {
        let bytes = value(number, round);
        self.set(number, round, Value::Inline(&bytes, crc(&bytes))).await
    }

    /// Stores a value of 256 KiB on the block tier.
    pub async fn put_large(&self, number: u64, round: u64) -> Result<(), Error> {
        let bytes = vec![number as u8; 256 << 10];
        let stored = self.pool.store_value(IoBuffer::copy_of(&bytes), crc(&bytes)).await.1?;
        self.set(number, round, Value::Stored(&stored)).await
    }

    pub async fn fill(&self, numbers: Range<u64>) {
        for number in numbers {
            self.put(number, 1).await.expect("room");
            if number % 32 == 0 {
                let _ = self.pool.flush().await.expect("durable");
            }
        }
        let _ = self.pool.flush().await.expect("durable");
    }

    pub async fn get(&self, number: u64) -> Result<Option<Vec<u8>>, Error> {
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
    pub async fn unreadable(&self, numbers: Range<u64>) -> Vec<(u64, Error)> {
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
    pub async fn empty(&self, round: u64) {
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

    pub async fn assert_sound(&self) {
        assert_eq!(self.pool.verify().await.expect("verified").faults, []);
    }
}

pub struct World {
    pub simulation: Simulation,
    pub node: Node,
}

impl World {
    pub fn new(seed: u64, bug: Option<Bug>) -> Self {
        let simulation = Simulation::new(seed, Config { steps_max: u64::MAX, ..Config::default() });
        bug.into_iter().for_each(|bug| simulation.plant(bug));
        Self { node: simulation.add_node(1), simulation }
    }

    /// Runs a task, and then cuts the power.
    pub fn run<R: 'static>(&self, task: impl AsyncFnOnce(SimEnv) -> R + 'static) -> R {
        let result =
            self.simulation.block_on(&self.node, async move |env| task(env).await).expect("the run ends");
        self.node.kill(Loss::Power);
        self.node.restart();
        result
    }

    /// A pool of 64 MiB with so many values, all at home.
    pub fn with_values(count: u64) -> Self {
        let world = Self::new(1, None);
        world.run(async move |env| {
            let open = Open::create(&env, 64 * MIB, MIB).await;
            open.fill(0..count).await;
            open.pool.close().await.expect("closed");
        });
        world
    }

    /// Flips a bit in the page that holds the value of this key.
    pub fn damage_value(&self, number: u64) {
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
