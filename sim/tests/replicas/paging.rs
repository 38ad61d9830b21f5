//! Heaps that are larger than their memory: damaged pages come from a replica, and never cover one.

use std::collections::BTreeSet;

use daos_dsm_target::is_heap;
use daos_dsr::client::Fetched;
use daos_xstream::rpc::Status;

use super::*;

const KEYS: u64 = 1500;
const VALUE_BYTES: usize = 3000;

fn value(key: u64) -> Vec<u8> {
    let mut bytes = b"a paged value".to_vec();
    bytes.extend(key.to_le_bytes());
    bytes.resize(VALUE_BYTES, key as u8);
    bytes
}

impl System {
    /// A system with small budgets, whose first engine holds many more values than that.
    fn paged(bug: Option<Bug>) -> Self {
        let system = Self::new(0, ENGINES);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.owner.memory_bytes.set(256 << 10);
        for engine in 0..ENGINES {
            system.restart(engine);
            system.run(Duration::from_secs(15));
        }
        system.do_task(|_, service| make_on(service, vec![0]));
        // The first pass of the scrubber is over then.
        system.run(Duration::from_secs(5));
        system.do_task(async |_, service| {
            let kv = open(&service).await;
            for key in 0..KEYS {
                kv.put(EPOCH_NOW, &key.to_le_bytes(), &value(key)).await.expect("written");
            }
        });
        system
    }

    /// Damages the pages of the first engine on which some values begin. They are at home, and no longer in memory.
    fn damage_values(&self) {
        self.damage_values_of((KEYS / 3..KEYS / 6 * 5).step_by(20), 100);
    }

    /// The files of the first engine's heaps, by their paths.
    fn heaps(&self) -> Vec<(String, Vec<u8>)> {
        let disk = self.engines[0].disk();
        let heaps = disk.files().into_iter().filter(|(path, _)| path.starts_with("vpools/") && is_heap(path));
        heaps.map(|(path, size)| (path.clone(), disk.bytes(&path, 0..size))).collect()
    }

    fn damage_values_of(&self, keys: impl Iterator<Item = u64>, byte: u64) {
        let starts: BTreeSet<Vec<u8>> = keys.map(|key| value(key)[..21].to_vec()).collect();
        let (disk, mut damaged) = (self.engines[0].disk(), 0);
        for (path, bytes) in self.heaps() {
            for (index, start) in (0u64..).zip(bytes.chunks(1024)) {
                if starts.contains(&start[..21]) {
                    damaged += usize::from(disk.flip_bit(&path, (index * 1024 + byte) * 8));
                }
            }
        }
        assert!(damaged >= 20, "{damaged} pages were damaged");
    }

    fn has_all_values(&self) -> bool {
        self.do_task(async |_, service| {
            let kv = open(&service).await;
            for key in 0..KEYS {
                match kv.get(EPOCH_NOW, &key.to_le_bytes()).await {
                    Ok(Fetched::Value(bytes)) => assert!(bytes == value(key), "key {key} has another value"),
                    Ok(_) => panic!("key {key} is gone without an error"),
                    Err(DsrError::Target { status, .. }) if status == Status::BAD_CHECKSUM.0 => {
                        return false;
                    }
                    Err(error) => panic!("key {key}: {error}"),
                }
            }
            true
        })
    }
}

#[test]
fn a_damaged_page_is_taken_from_the_copy() {
    let system = System::paged(None);
    system.damage_values();
    assert!(system.has_all_values());
    assert!(system.is_at_home(), "the engine has served by itself");
}

/// The holder of the copy starts again, and the parts of the heap that were written lately are compared. Nobody has read the damaged pages.
#[test]
fn a_damaged_page_does_not_cover_a_copy_that_catches_up() {
    let survives = |bug| {
        let system = System::paged(bug);
        system.damage_values();
        system.restart(system.partner(0));
        system.run(Duration::from_secs(30));
        system.has_all_values()
    };
    assert!(survives(None));
    assert!(!survives(Some(Bug::SpreadPage)), "nobody notices damage that spreads");
}

/// Without their checksums the damaged pages could not be told from the others, and went to the secondary (seed 14560).
#[test]
fn pages_that_are_damaged_with_their_checksums_do_not_cover_the_copy() {
    const PAGE_TABLE: u64 = 2 * 4096;
    // With a page that cannot be read the other replica has to serve.
    for unreadable in [&[PAGE_TABLE][..], &[PAGE_TABLE, 1 << 20]] {
        let system = System::paged(None);
        // A checkpoint that is cut short leaves the replicas different, and then the table stays in doubt in either case.
        system.run(Duration::from_millis(200));
        system.engines.iter().for_each(|engine| engine.kill(Loss::Power));
        system.damage_values();
        let disk = system.engines[0].disk();
        for (path, _) in
            disk.files().iter().filter(|(path, _)| path.starts_with("vpools/") && path.ends_with("/heap"))
        {
            assert!(unreadable.iter().all(|byte| disk.break_sector(path, *byte)));
        }
        system.owner.takeovers.take();
        (0..ENGINES).for_each(|engine| system.start_again(engine));
        system.run(Duration::from_secs(30));
        assert!(system.is_healthy() && system.has_all_values());
        let has_failed_over = system.owner.takeovers.borrow().iter().any(|(rank, _)| *rank != 0);
        assert_eq!(has_failed_over, unreadable.len() > 1);
    }
}

/// The secondary has missed a write when the primary starts again. Its replay needs a page that has decayed (seed 2211).
#[test]
fn a_replay_takes_a_damaged_page_from_a_replica_that_is_behind() {
    let opens = |bug| {
        let system = System::paged(bug);
        // That writes all pages home. The next value shares one with the last.
        system.stop_in_order(0);
        // With little memory a few dirty pages start a checkpoint.
        let little = system.owner.memory_bytes.replace(64 << 20);
        system.start_again(0);
        system.run(Duration::from_secs(15));
        system.owner.memory_bytes.set(little);
        assert!(system.is_at_home());
        let heaps = system.heaps();
        let partner = system.partner(0);
        system.engines[partner].kill(Loss::Power);
        system.do_task(async |_, service| {
            let kv = open(&service).await;
            for key in KEYS..KEYS + 4 {
                kv.put(EPOCH_NOW, &key.to_le_bytes(), &value(key)).await.expect("written");
            }
        });
        system.engines[0].kill(Loss::Power);
        assert!(system.heaps() == heaps, "a checkpoint has written pages that no other replica has");
        system.damage_values_of(0..KEYS, VALUE_BYTES as u64 - 1);
        for engine in [partner, 0] {
            system.start_again(engine);
        }
        system.run(Duration::from_secs(30));
        system.is_healthy() && system.has_all_values()
    };
    assert!(opens(None));
    assert!(!opens(Some(Bug::UnaskedReplica)), "nobody notices the canary");
}

/// Otherwise the engine that takes over could run out of memory, and the next one after it.
#[test]
fn vpools_that_are_taken_over_share_the_memory_of_their_xstream() {
    let shares = |bug: Option<Bug>| {
        let system = System::paged(None);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.engines[0].kill(Loss::Power);
        assert!(system.has_all_values());
        let caches = system.do_task(async |_, service| service.cache_query().await.expect("the caches"));
        assert!(caches.iter().all(|cache| cache.resident_bytes <= cache.budget_bytes), "{caches:?}");
        // The values are many times the budget, so most of them come from the disk.
        caches.iter().map(|cache| cache.misses).sum::<u64>() > KEYS / 4
    };
    assert!(shares(None));
    assert!(!shares(Some(Bug::UnsharedCache)), "nobody notices memory beside the budget");
}

/// Time is virtual here, so it counts the accesses to disks. `bench/large_pool.sh` measures real engines.
#[test]
fn a_pool_with_100_tib_on_each_target_is_made_and_opened_at_once_in_a_small_budget() {
    const BUDGET: u64 = 1 << 20;
    let system = System::new(0, ENGINES);
    system.owner.memory_bytes.set(BUDGET);
    (0..ENGINES).for_each(|engine| system.restart(engine));
    system.run(Duration::from_secs(15));
    let began = system.sim.elapsed();
    system.do_task(async |_, service| {
        let bytes = ENGINES as u64 * u64::from(CORES) * (100 << 40);
        let spec = PoolSpec { label: Some("tank".parse().expect("a label")), bytes, ..PoolSpec::default() };
        service.pool_create(&spec).await.expect("a pool");
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        let label = Some("box".parse().expect("a label"));
        pool.container_create(label, ContainerProperties::default(), None).await.expect("a container");
    });
    assert!(system.sim.elapsed() - began < Duration::from_secs(3));
    system.do_task(async |_, service| {
        let kv = open(&service).await;
        for key in 0..KEYS {
            kv.put(EPOCH_NOW, &key.to_le_bytes(), &value(key)).await.expect("written");
        }
    });
    system.engines[1].kill(Loss::Power);
    assert!(system.has_all_values(), "its copy serves");
    system.restart(1);
    system.run(Duration::from_secs(30));
    assert!(system.has_all_values() && system.is_at_home());
    let caches = system.do_task(async |_, service| service.cache_query().await.expect("the caches"));
    assert!(caches.len() == 6 && caches.iter().all(|cache| cache.resident_bytes <= BUDGET), "{caches:?}");
    let occupied = |node: &Node| node.disk().used();
    assert!(system.engines.iter().all(|node| occupied(node) < 4 << 30), "only the logs take room");
}
