//! Every piece of work misses at its n-th access to the heap, for every n. Answers and live bytes are those of a run without misses.

use daos_types::{Epoch, ObjectType};
use daos_vos::{Anchor, Container, FetchRequest, PageCache, Pool};
use daos_xstream_sim::{Config, SimEnv, Simulation};

use crate::support::{
    Random,
    driver::{Readable, compare_loading, objects, operate, verify},
    pool::{CONTAINER, wal},
    reference::Reference,
};

const STEPS: u64 = 600;

/// What a listing and a read of each object answer.
async fn answers(container: &Container<SimEnv>, reference: &Reference) -> Vec<String> {
    let (pool, ids, mut answers) = (container.pool(), objects(), Vec::new());
    for (object, dkey, akey) in reference.values.keys() {
        let akey = (ids[*object].object_type() == ObjectType::Document).then_some(&akey[..]);
        let request = FetchRequest { object: ids[*object], dkey, akey };
        let fetch = || container.fetch(&request, Epoch::MAX, |found| format!("{found:?}"));
        answers.push(pool.paged(fetch).await.expect("fetched"));
    }
    for id in ids {
        let read = || {
            let mut found = String::new();
            match id.object_type() {
                ObjectType::Array => container
                    .fetch_array(id, None, 0..500, Epoch::MAX, |piece| found += &format!("{piece:?}"))
                    .map(drop),
                _ => container.enumerate_keys(id, Epoch::MAX, &mut Anchor::default(), 9, |key| {
                    found += &format!("{key:?}")
                }),
            }
            .map(|()| found)
        };
        answers.push(pool.paged(read).await.expect("read"));
    }
    answers
}

/// Everything that a run shows, and how many of its operations have missed.
fn run(seed: u64, forces_misses: bool) -> (Vec<String>, u64) {
    let simulation = Simulation::new(seed, Config { steps_max: u64::MAX, ..Config::default() });
    let run = move |env: SimEnv| async move {
        let cache = PageCache::new(PageCache::BYTES_MIN);
        let pool =
            Pool::create_cached(&env, "pool", uuid::Uuid::max(), wal(8 << 20, 1 << 20, 1 << 20), &cache)
                .await
                .expect("a pool");
        let _ = pool.container_create(CONTAINER).expect("a container");
        let container = pool.container_open(CONTAINER).expect("the container");
        // A slice gets smaller with each miss, and how extents are merged may depend on where slices end.
        pool.set_slice_changes(1);
        if forces_misses {
            pool.force_misses();
        }
        let (mut random, mut reference, mut readable) =
            (Random::new(seed), Reference::default(), Readable::default());
        let mut seen = Vec::new();
        for step in 1..=STEPS {
            pool.log_space().await.expect("room in the log");
            operate(&mut random, &container, &mut reference, &mut readable).await;
            let usage = pool.usage().expect("usage");
            seen.push(format!("{:?} {}", container.usage(), usage.arena_bytes - usage.arena_bytes_free));
            if step % 100 == 0 {
                seen.extend(answers(&container, &reference).await);
                assert_eq!(
                    compare_loading(&container, &reference, &readable, readable.epochs()).await,
                    Ok(())
                );
                assert_eq!(verify(&pool).await, Ok(()));
            }
        }
        let _ = pool.container_destroy(CONTAINER).await.expect("destroyed");
        seen.push(format!("{:?}", pool.usage()));
        (seen, cache.usage().misses)
    };
    simulation.block_on(&simulation.add_node(1), run).expect("the run ends")
}

#[test]
fn a_miss_at_any_access_changes_nothing() {
    for seed in 1..=4 {
        let ((plain, _), (forced, misses)) = (run(seed, false), run(seed, true));
        assert!(misses > STEPS, "seed {seed}: only {misses} operations have missed");
        assert_eq!(plain.iter().zip(&forced).find(|(plain, forced)| plain != forced), None, "seed {seed}");
    }
}
