//! One space, pools that are resized, and the memory budget of targets.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    client::{DsmError, ObjectIo, OpenOptions, Parts, PoolSpec, Service},
    rpc::{
        control::{ContainerProperties, TargetSpace},
        object::{EPOCH_NOW, UpdateRecord, flags},
        sizes::{PoolSize, Tiers},
    },
};
use daos_xstream::{IoBuffer, rpc::Status};
use daos_xstream_sim::{Loss, SimEnv};

use crate::{
    common::{Cluster, POOL_BYTES, array, at, get, kv, label, name, put, seeds},
    several::{self, CORES, Engines},
};

const MIB: u64 = 1 << 20;
const TIB: u64 = 1 << 40;
/// The log of a share of up to 64 MiB.
const LOG_BYTES: u64 = 4 * MIB;
const VALUE_BYTES: usize = 3000;

fn spec(bytes: u64, scm_bytes: Option<u64>) -> PoolSpec {
    PoolSpec { label: Some(label("tank")), bytes, scm_bytes, ..PoolSpec::default() }
}

/// Makes `tank` with a timed container `box`, and opens that.
async fn make(service: &Service<SimEnv>, spec: PoolSpec) -> ObjectIo<SimEnv> {
    service.pool_create(&spec).await.expect("a pool");
    let pool = several::connect(service).await;
    pool.container_create(Some(label("box")), ContainerProperties::default(), None)
        .await
        .expect("a container");
    pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened").objects()
}

async fn resize(service: &Service<SimEnv>, bytes: u64) -> Result<u64, DsmError> {
    Ok(service.pool_resize(name("tank"), PoolSize::Bytes(bytes)).await?.bytes)
}

async fn space(service: &Service<SimEnv>) -> Vec<TargetSpace> {
    service.pool_summary(name("tank")).await.expect("a summary").space
}

/// Bytes of both tiers of each target, to the nearest MiB.
async fn sizes_mib(service: &Service<SimEnv>) -> Vec<u64> {
    space(service)
        .await
        .iter()
        .map(|target| (target.scm_bytes + target.block_bytes + MIB / 2) / MIB)
        .collect()
}

fn value(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(VALUE_BYTES / 8)
}

/// Puts small values on a target until it is full, or all are stored. Returns the first number that is not stored.
async fn fill(io: &ObjectIo<SimEnv>, ordinal: u32, numbers: std::ops::Range<u64>) -> u64 {
    for number in numbers.clone() {
        let (key, value) = (number.to_string(), value(number));
        let records = [UpdateRecord::Value { key: key.as_bytes(), value: &value }];
        if let Err(error) = io.update(at(ordinal, kv(1)), EPOCH_NOW, flags::LAST_WINS, b"", &records).await {
            assert_eq!(error.status(), Status::NO_SPACE, "{error}");
            return number;
        }
    }
    numbers.end
}

fn assert_refused<T: std::fmt::Debug>(result: Result<T, DsmError>, status: Status, part: &str) {
    let error = result.expect_err("refused");
    assert!(error.status() == status && error.to_string().contains(part), "{error}");
}

fn limited(bytes: u64) -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.config.bytes = bytes;
    cluster.restart(Loss::Process);
    cluster
}

#[test]
fn small_values_or_large_ones_fill_one_space() {
    let cluster = Cluster::new(1);
    cluster.run(&cluster.client(), async |client| {
        let io = make(&client.service, spec(POOL_BYTES, None)).await;
        assert_eq!(client.service.pool_tiers(name("tank")).await, Ok(Tiers::Shared));
        let share = POOL_BYTES / 2 - LOG_BYTES;
        let small = fill(&io, 0, 0..u64::MAX).await * VALUE_BYTES as u64;
        let mut large = 0;
        while io
            .write(at(1, array(2)), EPOCH_NOW, 0, None, large, IoBuffer::zeroed(MIB as usize))
            .await
            .1
            .is_ok()
        {
            large += MIB;
        }
        assert!(small > share / 2 && large > share / 4 * 3, "{small} and {large} of {share}");
        assert_eq!(sizes_mib(&client.service).await, [share / MIB; 2], "nothing is counted twice");
        for target in space(&client.service).await {
            assert!(target.scm_bytes_free + target.block_bytes_free < share / 10, "{target:?}");
        }
    });
}

/// Fills two small targets with values of all sizes. Returns why removals over both are refused.
fn refusals_of_removals(scm_bytes: Option<u64>) -> Vec<Status> {
    let cluster = Cluster::new(1);
    cluster.run(&cluster.client(), async move |client| {
        let io = make(&client.service, spec(32 * MIB, scm_bytes)).await;
        for ordinal in 0..2 {
            let mut number = fill(&io, ordinal, 0..u64::MAX).await;
            for length in (0..VALUE_BYTES).step_by(16).rev() {
                while put(&io, ordinal, EPOCH_NOW.0, &number.to_string(), &vec![1; length]).await.is_ok() {
                    number += 1;
                }
            }
        }
        let mut refusals = Vec::new();
        // Each decision has another size. The keys do not exist, so no room comes back.
        for count in 1..8 {
            let keys: Vec<_> = (1..=count).map(|key| vec![1; key * 100]).collect();
            let records: Vec<_> = keys.iter().map(|key| UpdateRecord::Punch { key }).collect();
            let mut parts = Parts::default();
            for ordinal in 0..2 {
                parts.punch(at(ordinal, kv(1)), 0, b"", &records);
            }
            refusals.extend(io.transact(at(0, kv(1)), parts).await.err().map(|error| error.status()));
        }
        refusals
    })
}

#[test]
fn a_removal_over_two_full_targets_gets_the_reserve() {
    assert_eq!(refusals_of_removals(None), []);
}

#[test]
fn a_removal_over_two_targets_gets_the_overdraft_when_nothing_is_free() {
    let cluster = Cluster::new(1);
    cluster.run(&cluster.client(), async |client| {
        let io = make(&client.service, spec(32 * MIB, None)).await;
        let (mut number, punch) = (fill(&io, 1, 0..u64::MAX).await, [UpdateRecord::Punch { key: b"none" }]);
        // Like a rename, this stores something and may use the reserve.
        while space(&client.service).await[1].scm_bytes_free > 0 {
            let (key, value, mut parts) = (number.to_string(), value(number), Parts::default());
            parts.punch(at(1, kv(2)), 0, b"", &punch);
            parts.update(at(1, kv(1)), b"", &[UpdateRecord::Value { key: key.as_bytes(), value: &value }]);
            io.transact(at(1, kv(1)), parts).await.expect("the reserve has room");
            number += 1;
        }
        let mut parts = Parts::default();
        for ordinal in 0..2 {
            parts.punch(at(ordinal, kv(1)), 0, b"", &[UpdateRecord::Punch { key: b"0" }]);
        }
        io.transact(at(0, kv(1)), parts).await.expect("removed");
        assert_eq!(get(&io, 1, EPOCH_NOW.0, "0").await, None);
    });
}

/// Small fixed tiers have a reserve of two chunks. A decision that took them could not be carried out.
#[test]
fn a_removal_that_the_reserve_cannot_finish_is_not_decided() {
    let refusals = refusals_of_removals(Some(16 * MIB));
    assert!(
        !refusals.is_empty() && refusals.iter().all(|status| *status == Status::NO_SPACE),
        "{refusals:?}"
    );
}

/// The first target holds the pool's metadata too, so the new size is written to a full heap.
#[test]
fn a_full_pool_of_either_kind_takes_more_after_a_resize() {
    for (scm_bytes, tiers) in [(None, Tiers::Shared), (Some(16 * MIB), Tiers::Fixed)] {
        let (cluster, share) = (Cluster::new(1), POOL_BYTES - LOG_BYTES);
        let count = cluster.run(&cluster.client(), async move |client| {
            let io = make(&client.service, spec(POOL_BYTES, scm_bytes)).await;
            assert_eq!(client.service.pool_tiers(name("tank")).await, Ok(tiers));
            let count = fill(&io, 0, 0..u64::MAX).await;
            for _ in 0..2 {
                assert_eq!(resize(&client.service, 2 * POOL_BYTES).await, Ok(2 * POOL_BYTES));
            }
            assert_eq!(fill(&io, 0, count..count + 4000).await, count + 4000);
            count + 4000
        });
        cluster.restart(Loss::Power);
        cluster.run(&cluster.client(), async move |client| {
            assert_eq!(client.service.pool_tiers(name("tank")).await, Ok(Tiers::Shared));
            assert_eq!(sizes_mib(&client.service).await, [share / MIB; 2]);
            let io = client.open(OpenOptions::READ).await.objects();
            for number in (0..count).step_by(97) {
                assert_eq!(get(&io, 0, EPOCH_NOW.0, &number.to_string()).await, Some(value(number)));
            }
        });
    }
}

#[test]
fn a_pool_grows_only_and_only_into_free_space() {
    let cluster = limited(5 * POOL_BYTES);
    cluster.run(&cluster.client(), async |client| {
        let service = &client.service;
        assert_refused(resize(service, POOL_BYTES).await, Status::NOT_FOUND, "tank");
        let other = |text| PoolSpec { label: Some(label(text)), ..spec(POOL_BYTES, None) };
        service.pool_create(&other("tank")).await.expect("a pool");
        service.pool_create(&other("second")).await.expect("a pool");
        assert_refused(resize(service, POOL_BYTES - 1).await, Status::INVALID, "cannot shrink");
        for bytes in [4 * POOL_BYTES + 2, u64::MAX] {
            assert_refused(
                resize(service, bytes).await,
                Status::NO_SPACE,
                "engine 0 has room for a pool of 256",
            );
        }
        let percent = async |percent| service.pool_resize(name("tank"), PoolSize::Percent(percent)).await;
        assert_refused(percent(101).await, Status::INVALID, "1 % to 100 %");
        for (part, times) in [(50, 2), (50, 2), (100, 4)] {
            assert_eq!(percent(part).await.expect("resized").bytes, times * POOL_BYTES);
        }
        assert_refused(service.pool_create(&other("third")).await, Status::NO_SPACE, "are left");
    });
}

#[test]
fn only_administrators_resize_pools_and_see_caches() {
    let mut cluster = Cluster::new(1);
    cluster.run(&cluster.client(), async |client| client.make().await);
    cluster.config.administrators = Some(vec![0]);
    cluster.restart(Loss::Process);
    cluster.run(&cluster.client(), async |client| {
        assert_refused(
            resize(&client.service, 2 * POOL_BYTES).await,
            Status::NOT_PERMITTED,
            "may not manage",
        );
        assert_refused(client.service.cache_query().await, Status::NOT_PERMITTED, "may not manage");
        assert_eq!(client.service.pool_tiers(name("tank")).await, Ok(Tiers::Shared), "its owner may read it");
    });
}

#[test]
fn a_target_can_have_100_tib_unless_its_tiers_are_fixed() {
    let mut cluster = Cluster::new(1);
    cluster.config.memory_bytes = 4 * MIB;
    cluster.restart(Loss::Process);
    cluster.run(&cluster.client(), async |client| {
        let service = &client.service;
        assert_refused(
            service.pool_create(&spec(4 * TIB, Some(TIB))).await,
            Status::INVALID,
            "leave out scm_bytes",
        );
        assert_refused(service.pool_create(&spec(u64::MAX, None)).await, Status::INVALID, "more targets");
        let io = make(service, spec(200 * TIB, None)).await;
        assert_eq!(fill(&io, 1, 0..10).await, 10);
        assert_refused(resize(service, 600 * TIB).await, Status::INVALID, "more targets");
        assert_eq!(resize(service, 400 * TIB).await, Ok(400 * TIB));
    });
    cluster.restart(Loss::Power);
    cluster.run(&cluster.client(), async |client| {
        assert_eq!(sizes_mib(&client.service).await, [200 * TIB / MIB - 256; 2]);
    });
}

#[test]
fn a_target_stays_within_its_budget_and_counts_its_misses() {
    const COUNT: u64 = 3000;
    let mut cluster = Cluster::new(1);
    cluster.config.memory_bytes = 2 * MIB;
    cluster.restart(Loss::Process);
    cluster.run(&cluster.client(), async |client| {
        let io = make(&client.service, spec(POOL_BYTES, None)).await;
        assert_eq!(fill(&io, 1, 0..COUNT).await, COUNT);
    });
    cluster.restart(Loss::Power);
    cluster.run(&cluster.client(), async |client| {
        let io = client.open(OpenOptions::READ).await.objects();
        for number in 0..COUNT {
            assert_eq!(get(&io, 1, EPOCH_NOW.0, &number.to_string()).await, Some(value(number)));
        }
        let caches = client.service.cache_query().await.expect("the caches");
        assert_eq!(
            caches.iter().map(|cache| (cache.index, cache.budget_bytes)).collect::<Vec<_>>(),
            [(0, 2 * MIB), (1, 2 * MIB)]
        );
        let cache = caches[1];
        assert!((1..=2 * MIB).contains(&cache.resident_bytes), "{cache:?}");
        assert!(cache.misses > 0 && cache.hit_rate().is_some_and(|rate| rate < 1.0), "{cache:?}");
    });
}

/// The power fails at a random moment, and the client does not repeat its request.
#[test]
fn a_crash_leaves_the_old_size_or_the_new_one_on_all_targets() {
    let mut outcomes = [0; 2];
    for seed in seeds("RESIZE_SEEDS", 0..24) {
        let (cluster, done) = (Cluster::new(seed), Rc::new(Cell::new(false)));
        cluster.run(&cluster.client(), async |client| client.make().await);
        let (client, told) = (cluster.client(), done.clone());
        cluster.begin(&client, move |client| {
            let told = told.clone();
            async move { told.set(resize(&client.service, 2 * POOL_BYTES).await.is_ok()) }
        });
        cluster
            .sim
            .run_for(Duration::from_micros(cluster.sim.choose(200 << (seed % 6))))
            .expect("it goes on");
        client.kill(Loss::Process);
        cluster.restart(Loss::Power);
        let bytes = cluster.run(&cluster.client(), async |client| {
            let bytes = client.service.pool_list().await.expect("listed")[0].bytes;
            assert_eq!(sizes_mib(&client.service).await, [(bytes / 2 - LOG_BYTES) / MIB; 2]);
            bytes
        });
        assert!(bytes == 2 * POOL_BYTES || !done.get(), "seed {seed}");
        outcomes[usize::from(bytes > POOL_BYTES)] += 1;
    }
    assert!(outcomes.iter().all(|count| *count > 0), "{outcomes:?}");
}

impl Engines {
    fn administer<T: 'static, F: Future<Output = T> + 'static>(
        &self,
        task: impl FnOnce(Service<SimEnv>) -> F,
    ) -> T {
        let node = self.sim.add_node(1);
        let service = self.client(&node.env(0));
        self.sim.block_on(&node, |_| task(service)).expect("it ends")
    }
}

/// Shares of 32 MiB on all three engines.
const WIDE_BYTES: u64 = 3 * CORES as u64 * 32 * MIB;

/// Each engine dies in some seeds, so the leader does too. The client dies with it.
#[test]
fn a_resize_ends_on_all_targets_or_on_none_when_an_engine_dies() {
    let mut outcomes = [0; 2];
    for seed in seeds("RESIZE_SEEDS", 0..18) {
        let system = Engines::new(seed);
        let client = system.sim.add_node(1);
        let service = Rc::new(system.client(&client.env(0)));
        let maker = service.clone();
        let made =
            system.sim.block_on(&client, async move |_| maker.pool_create(&spec(WIDE_BYTES, None)).await);
        made.expect("it ends").expect("a pool");
        client.start(move |_| {
            let service = service.clone();
            async move { drop(resize(&service, 2 * WIDE_BYTES).await) }
        });
        system
            .sim
            .run_for(Duration::from_micros(system.sim.choose(100 << (seed / 3 % 6))))
            .expect("it goes on");
        client.kill(Loss::Process);
        system.restart(seed as usize % 3);
        system.wait_for(4);
        system.sim.run_for(Duration::from_secs(5)).expect("it goes on");
        let bytes = system.administer(async move |service| {
            let bytes = service.pool_list().await.expect("listed")[0].bytes;
            assert_eq!(sizes_mib(&service).await, [(bytes / 6 - LOG_BYTES) / MIB; 6], "seed {seed}");
            bytes
        });
        outcomes[usize::from(bytes > WIDE_BYTES)] += 1;
    }
    assert!(outcomes[1] > 0, "{outcomes:?}");
}

#[test]
fn an_engine_that_was_away_grows_when_it_returns() {
    let system = Engines::new(1);
    system.administer(async |service| drop(make(&service, spec(WIDE_BYTES, Some(WIDE_BYTES / 2))).await));
    system.engines[1].kill(Loss::Power);
    system.administer(async |service| {
        assert_eq!(resize(&service, 2 * WIDE_BYTES).await, Ok(2 * WIDE_BYTES));
        assert_eq!(sizes_mib(&service).await, [60, 60, 0, 0, 60, 60]);
        assert_eq!(service.cache_query().await.expect("the caches").len(), 4);
    });
    system.engines[1].restart();
    system.start(1);
    system.wait_for(4);
    system.administer(async |service| assert_eq!(sizes_mib(&service).await, [60; 6]));
}

#[test]
fn new_targets_get_the_same_kind_of_share() {
    for scm_bytes in [None, Some(20 * MIB)] {
        Engines::new(1).administer(async move |service| {
            let spec = PoolSpec { ranks: vec![0], ..spec(POOL_BYTES, scm_bytes) };
            service.pool_create(&spec).await.expect("a pool");
            service.pool_extend(name("tank"), vec![1]).await.expect("extended");
            let tiers = space(&service).await;
            // In one space the division between the tiers follows their use.
            let kinds: Vec<_> = tiers
                .iter()
                .map(|target| ((target.scm_bytes + target.block_bytes) / MIB, target.scm_bytes / MIB))
                .collect();
            assert!(kinds.iter().all(|kind| *kind == kinds[0]), "{tiers:?}");
            resize(&service, 4 * POOL_BYTES).await.expect("resized");
            service.pool_extend(name("tank"), vec![2]).await.expect("extended");
            assert_eq!(sizes_mib(&service).await, [60; 6]);
            let tiers = space(&service).await;
            assert!(tiers[4].block_bytes.abs_diff(tiers[0].block_bytes) < MIB, "{tiers:?}");
        });
    }
}
