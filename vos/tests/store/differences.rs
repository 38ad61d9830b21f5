//! Differences between two states, and the names that may differ, against the reference.

use std::collections::BTreeSet;

use daos_types::{
    Among, ChangedName, Checksum, Content, Difference, Epoch, EpochRange, KeyOrder, NamesAnchor, ObjectClass,
    ObjectId, ObjectType, Reach, Start,
};
use daos_vos::{
    Anchor, BOOKMARKS, Checksums, Comparison, Conflict, Container, ExtentData, ExtentUpdate, Pool, Update,
};
use daos_xstream_sim::SimEnv;

use crate::support::{
    Random,
    arrays::{object, writer},
    driver::{Plan, Readable, change, objects, verify},
    paged::{MIB, Open, World},
    pool,
    reference::{Answer, Reference},
};

/// All differences, and the calls that they took.
fn differences(
    container: &Container<SimEnv>,
    epochs: [u64; 2],
    bytes_max: usize,
) -> (Vec<Difference>, usize) {
    let asked = Comparison { epochs: epochs.map(Epoch), among: Among::All, value_bytes_max: 4096, bytes_max };
    let (mut all, mut next, mut calls) = (Vec::new(), Some(Start::default()), 0);
    while let Some(start) = next {
        let found;
        (found, next) = container.differences(asked, &start, Reach::Container).expect("compared");
        all.extend(found);
        calls += 1;
        assert!(calls < 10_000, "it gets nowhere");
    }
    (all, calls)
}

fn names(container: &Container<SimEnv>, epochs: [u64; 2]) -> BTreeSet<ChangedName> {
    let (mut all, mut anchor) = (BTreeSet::new(), NamesAnchor::First);
    while anchor != NamesAnchor::End {
        assert_ne!(anchor, NamesAnchor::Unknown, "{epochs:?}");
        let found;
        (found, anchor) = container.changed_names(epochs.map(Epoch), &anchor).expect("named");
        all.extend(found);
    }
    all
}

fn data<T>(answer: Answer<T>) -> Option<T> {
    if let Answer::Value(value) = answer { Some(value) } else { None }
}

/// Returns how many records and bytes differ.
fn check(container: &Container<SimEnv>, reference: &Reference, epochs: [u64; 2], bytes_max: usize) -> usize {
    let ((listed, _), names, mut count) =
        (differences(container, epochs, bytes_max), names(container, epochs), 0);
    for name in reference.values.keys().chain(reference.arrays.keys()) {
        let id = objects()[name.0];
        let is_its = |difference: &&Difference| {
            (difference.object, &difference.dkey, &difference.akey) == (id, &name.1, &name.2)
        };
        let (contents, before) =
            (Vec::from_iter(listed.iter().filter(is_its).map(|difference| &difference.content)), count);
        if reference.values.contains_key(name) {
            let [from, to] = epochs.map(|epoch| data(reference.get(name, epoch)));
            let expected = to.clone().map_or(Content::NoValue, Content::Value);
            assert_eq!(contents, Vec::from_iter((from != to).then_some(&expected)), "{name:?} in {epochs:?}");
            count += usize::from(from != to);
        } else {
            let [from, to] = epochs.map(|epoch| reference.bytes(name, 0..2500, epoch).into_iter().map(data));
            for (offset, (from, to)) in (0..).zip(from.zip(to)) {
                let has_data = contents.iter().find_map(|content| match content {
                    Content::Data(range) | Content::Hole(range) if range.contains(&offset) => {
                        Some(matches!(content, Content::Data(_)))
                    }
                    _ => None,
                });
                assert!(
                    has_data.map_or(from == to, |has_data| has_data == to.is_some()),
                    "{name:?} at {offset} in {epochs:?}"
                );
                count += usize::from(from != to);
            }
        }
        let is_named = names.contains(&(id, None)) || names.contains(&(id, Some(name.1.clone())));
        assert!(count == before || is_named, "{name:?} in {epochs:?} is not named");
    }
    count
}

/// A change, a discard, or an aggregation: behind a new snapshot, of all, or over a snapshot that has gone.
async fn operate(
    random: &mut Random,
    container: &Container<SimEnv>,
    (reference, readable): (&mut Reference, &mut Readable),
) {
    let aggregate = async |low, high| {
        let _ = container
            .aggregate_noting(EpochRange { low: Epoch(low), high: Epoch(high) }, ObjectClass(0))
            .await
            .expect("aggregated");
    };
    match random.below(100) {
        0 => {
            let plan = Plan::discard(random, readable);
            let _ = plan.run(container).await.expect("discarded");
            plan.apply(reference, readable);
        }
        1..4 => {
            let (low, high) = (
                if random.below(8) == 0 { 1 } else { readable.from + 1 },
                readable.from + 1 + random.below(12),
            );
            aggregate(low, high).await;
            Plan::Aggregate(low, high).apply(reference, readable);
        }
        4 if !readable.snapshots.is_empty() => {
            let gone = Vec::from_iter(readable.snapshots.clone())
                [random.below(readable.snapshots.len() as u64) as usize];
            readable.snapshots.remove(&gone);
            let before = readable.snapshots.range(..gone).next_back().copied().unwrap_or_default();
            aggregate(before + 1, readable.snapshots.range(gone..).next().copied().unwrap_or(readable.from))
                .await;
        }
        _ => change(random, container, reference, readable),
    }
}

#[test]
fn all_that_differs_is_named_and_listed_beside_discards_and_aggregation() {
    for seed in 0..12 {
        pool::run(async move |env| {
            let (pool, container) = pool::create(&env, pool::heap(24 << 20, 4 << 20)).await;
            let (mut random, mut reference, mut readable) =
                (Random::new(seed), Reference::default(), Readable::default());
            let mut differing = 0;
            for step in 0..1200 {
                operate(&mut random, &container, (&mut reference, &mut readable)).await;
                let mut epochs = Vec::from_iter(readable.snapshots.iter().copied());
                epochs.extend(
                    [readable.from, readable.from + 5, readable.from + 30]
                        .into_iter()
                        .filter(|epoch| *epoch > 0),
                );
                if step % 20 == 0 {
                    let epochs = [(); 2].map(|()| epochs[random.below(epochs.len() as u64) as usize]);
                    differing += check(&container, &reference, epochs, 1 << random.below(14));
                }
            }
            assert!(differing > 1000, "seed {seed}");
            verify(&pool).await.expect("sound");
        });
    }
}

#[test]
fn an_array_with_many_newer_extents_is_compared_in_slices() {
    pool::run(async |env| {
        let (_pool, container) = pool::create(&env, pool::heap(64 << 20, 4 << 20)).await;
        let (id, chunks) = (object(ObjectType::Array, 1), [Checksum(crc32c::crc32c(b"x"))]);
        for (offset, epoch) in (0..100_000).map(|number| (number * 4096, 5)).chain([(1 << 40, 2)]) {
            let extent = [ExtentUpdate {
                offset,
                data: ExtentData::Inline(b"x", Checksums { chunk_bytes: 1 << 20, chunks: &chunks }),
            }];
            let _ = container
                .update(id, Epoch(epoch), writer(1), Conflict::Refuse, &Update::Array(&extent))
                .expect("written");
        }
        let (listed, calls) = differences(&container, [1, 3], 4096);
        assert_eq!(
            Vec::from_iter(listed.into_iter().map(|difference| difference.content)),
            [Content::Data(1 << 40..(1 << 40) + 1)]
        );
        assert!((4..200).contains(&calls), "{calls} calls");
    });
}

#[test]
fn the_journal_of_a_destroyed_container_does_not_come_back_after_a_power_cut() {
    fn has_journal(pool: &Pool<SimEnv>) -> bool {
        let ((high, low), order) = (pool::CONTAINER.as_u64_pair(), KeyOrder::Lexical);
        let journal = ObjectId::new(ObjectType::KeyValue, order, order, ObjectClass(1), (1, high, low));
        let (store, mut found) = (pool.container_open(BOOKMARKS).expect("bookmarks"), false);
        store
            .enumerate_keys(journal, Epoch::MAX, &mut Anchor::default(), 1, |_| found = true)
            .expect("listed");
        found
    }
    let world = World::new(1, None);
    world.run(async |env| {
        let open = Open::create(&env, 64 * MIB, 16 * MIB).await;
        open.fill(0..100).await;
        for number in 0..100 {
            open.put(number, 2).await.expect("room");
        }
        let behind = EpochRange { low: Epoch(2), high: Epoch(2) };
        let _ = open.container.aggregate_noting(behind, ObjectClass(0)).await.expect("aggregated");
        let _ = open.pool.flush().await.expect("durable");
        assert!(has_journal(&open.pool));
        let sealed = open.pool.container_destroy(pool::CONTAINER).await.expect("destroyed");
        let _ = open.pool.persisted(sealed).await.expect("durable");
    });
    world.run(async |env| {
        let pool = Pool::open(&env, "pool").await.expect("it opens");
        assert!(!pool.paged(|| Ok::<_, daos_vos::Error>(has_journal(&pool))).await.expect("read"));
    });
}
