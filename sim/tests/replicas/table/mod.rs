//! The table of a pool: how its replicas spread, how terms follow each other, and what that costs.

mod changes;
mod handles;
mod joins;
mod leaders;
mod levels;
mod moves;
mod relays;
mod releases;
mod rounds;
mod spread;
mod terms;

use daos_dsm::rpc::{members::Rebuild, redundancy::Redundancy, sizes::PoolSize};
use daos_dsr::{class::S1, client::places_of};

use super::*;

const MIB: u64 = 1 << 20;

/// A scenario passes with some seeds. With the bug planted it fails with one.
pub fn check_with_canary<B: Copy + std::fmt::Debug>(bug: B, scenario: impl Fn(u64, Option<B>)) {
    (0..2).for_each(|seed| scenario(seed, None));
    let fails = |seed: &u64| catch_unwind(AssertUnwindSafe(|| scenario(*seed, Some(bug)))).is_err();
    assert!((0..8).any(|seed| fails(&seed)), "nobody notices {bug:?}");
}

impl System {
    /// Makes "tank" with one copy and a vpool for each target of these engines, and "box" in it.
    pub fn make_pool(&self, ranks: &[usize]) {
        let vpools: u64 = ranks.iter().map(|rank| u64::from(self.cores[*rank])).sum();
        let ranks = ranks.iter().map(|rank| *rank as u32).collect();
        self.do_task(async move |_, service| {
            let spec = PoolSpec { label: "tank".parse().ok(), ranks, ..PoolSpec::default() };
            let size = PoolSize::Bytes(vpools * 32 * MIB);
            service.pool_create_redundant(&spec, size, Redundancy::new(1)).await.expect("a pool");
            let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
            let made = pool.container_create("box".parse().ok(), ContainerProperties::default(), None);
            made.await.expect("a container");
            pool.disconnect().await.expect("disconnected");
        });
        self.await_healthy();
    }

    /// The engines that do not lead.
    fn followers(&self) -> Vec<usize> {
        let leader = self.leader();
        (0..self.engines.len()).filter(|rank| *rank != leader).collect()
    }

    /// Each replica, as its ordinal and engine.
    fn places(&self) -> Vec<(u32, u32)> {
        let of = |vpool: VpoolEntry| vpool.replicas.into_iter().map(move |rank| (vpool.ordinal, rank));
        self.vpools().into_iter().flat_map(of).collect()
    }

    /// Runs until all vpools are healthy and stay where they are.
    fn await_rest(&self) {
        for _ in 0..60 {
            self.await_healthy();
            let before = (self.places(), self.primaries());
            self.run(Duration::from_secs(1));
            if self.is_healthy() && (self.places(), self.primaries()) == before {
                return;
            }
        }
        panic!("vpools go on moving: {:#?}", self.vpools());
    }

    /// Each file of a replica is one that the table knows of.
    #[track_caller]
    fn check_files(&self) {
        let mut stored = Vec::new();
        for (rank, engine) in (0..).zip(&self.engines) {
            let files = engine.disk().files();
            stored.extend(files.iter().filter_map(|(path, _)| Some((ordinal_of(path)?, rank))));
        }
        let mut places = self.places();
        places.sort_unstable();
        stored.sort_unstable();
        stored.dedup();
        assert_eq!(stored, places);
    }
}

async fn container(service: &Service<SimEnv>) -> Container<SimEnv> {
    let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
    Container::new(&pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened"))
}

/// An object that lies in this vpool alone.
fn object_in(container: &Container<SimEnv>, kind: ObjectType, ordinal: u32) -> ObjectId {
    let placement = container.placement();
    let wanted = &placement.targets()[ordinal as usize];
    let mut objects =
        (10..).map(|low| ObjectId::new(kind, KeyOrder::Hashed, KeyOrder::Hashed, S1, (0, 0, low)));
    let is_there = |object: &ObjectId| {
        let place = &places_of(container, *object).expect("a place")[0];
        (place.rank, place.target) == (wanted.rank, wanted.target)
    };
    objects.find(is_there).expect("there are enough")
}

/// Writes so many bytes to each of these vpools.
fn fill(system: &System, ordinals: Vec<u32>, bytes: u64) {
    system.do_task(async move |_, service| {
        let container = container(&service).await;
        for ordinal in ordinals {
            let object = object_in(&container, ObjectType::Array, ordinal);
            let data = IoBuffer::copy_of(&vec![ordinal as u8 | 1; bytes as usize]);
            let array = Array::open(&container, object).expect("an array");
            array.write(EPOCH_NOW, 0, data).await.1.expect("written");
        }
    });
}
