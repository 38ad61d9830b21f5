//! Properties of layouts, computed; and golden layouts, which must never change.

use daos_types::{ObjectClass, ObjectType};

use super::*;
use crate::class::{class_by_name, object_id};

pub fn object(class: ObjectClass, number: u64) -> ObjectId {
    object_id(ObjectType::Array, class, (0, 0, number))
}

/// `ranks` engines of `per_rank` targets.
pub fn pool(ranks: u32, per_rank: u32) -> Vec<PlacedTarget> {
    let of =
        |rank| (0..per_rank).map(move |target| PlacedTarget { rank, target, standing: Standing::Placed });
    (0..ranks).flat_map(of).collect()
}

fn named(name: &str, number: u64) -> ObjectId {
    object(class_by_name(name).expect("a class"), number)
}

fn ordinals(placement: &Placement, object: ObjectId) -> Vec<u32> {
    placement.layout(object, &Schema::of(object.class()).expect("a class")).ordinals().collect()
}

/// Objects stored once stay where they are: a change here is a change of format.
#[test]
fn golden_layouts_stay() {
    let mut lines = String::new();
    for (ranks, per_rank) in [(1, 2), (3, 4), (100, 8)] {
        let placement = Placement::new(1, pool(ranks, per_rank));
        for name in ["S1", "S2", "S4", "RP_3G2", "EC_4P2G1", "DYN_S4"] {
            for object in [1, 2, 0xdead_beef].map(|number| named(name, number)) {
                lines += &format!("{ranks}x{per_rank} {name} {object}: {:?}\n", ordinals(&placement, object));
            }
        }
    }
    let golden = include_str!("golden.txt");
    assert!(lines == golden, "layouts differ from golden.txt; computed now:\n{lines}");
}

#[test]
fn no_target_has_two_shards_of_an_object() {
    for (ranks, per_rank) in [(1, 1), (1, 2), (2, 4), (3, 1), (3, 3), (6, 2), (7, 5), (40, 16)] {
        let placement = Placement::new(1, pool(ranks, per_rank));
        for name in ["S1", "S2", "S32", "S500", "SX", "RP_3G4", "EC_4P2GX", "AFF_S4", "DYN_S32", "DYN_SX"] {
            for number in 0..20 {
                let mut seen = ordinals(&placement, named(name, number).with_top(number as u32));
                seen.sort_unstable();
                seen.dedup();
                let wanted = name.parse::<Schema>().expect("a class").shard_count(ranks * per_rank);
                assert_eq!(seen.len(), wanted as usize, "{name} in {ranks}x{per_rank}");
                assert!(seen.iter().all(|ordinal| *ordinal < ranks * per_rank));
            }
        }
    }
}

#[test]
fn classes_over_all_targets_use_them_in_order() {
    let placement = Placement::new(1, pool(12, 4));
    for name in ["SX", "RP_3GX", "EC_2P1GX"] {
        assert_eq!(ordinals(&placement, named(name, 5)), (0..48).collect::<Vec<u32>>());
    }
}

/// The fullest target has at most 1.10 times the mean, in pools of several shapes.
#[test]
fn load_is_balanced() {
    for (ranks, per_rank, name) in
        [(13, 1, "S1"), (5, 5, "S1"), (20, 2, "S4"), (10, 4, "DYN_S1"), (3, 7, "DYN_S4")]
    {
        let placement = Placement::new(1, pool(ranks, per_rank));
        let mut load = vec![0u64; placement.targets().len()];
        let first = named(name, 0);
        for number in 0..10_000 * load.len() as u64 {
            let shards = ordinals(&placement, object(first.class(), number));
            shards.into_iter().for_each(|ordinal| load[ordinal as usize] += 1);
        }
        let mean = load.iter().sum::<u64>() as f64 / load.len() as f64;
        let imbalance = *load.iter().max().expect("targets") as f64 / mean;
        assert!(imbalance <= 1.10, "{ranks}x{per_rank} {name}: {imbalance}");
    }
}

#[test]
fn nothing_moves_when_targets_come_or_go() {
    let before = Placement::new(1, pool(2, 2));
    let grown = Placement::new(2, pool(3, 2)).with_spans(vec![0..4, 0..6, 4..6], 0);
    let mut targets = pool(3, 2);
    targets[1].standing = Standing::Lost;
    targets[4..].iter_mut().for_each(|target| target.standing = Standing::Joining);
    let joining = Placement::new(2, targets);
    for name in ["S2", "SX", "AFF_S2", "DYN_SX"] {
        for object in (0..100).map(|number| named(name, number).with_top(number as u32)) {
            assert_eq!(ordinals(&grown, object), ordinals(&before, object));
            assert_eq!(ordinals(&joining, object), ordinals(&before, object));
        }
    }
}

#[test]
fn an_object_of_affinity_begins_where_it_was_told_to() {
    let before = Placement::new(1, pool(2, 2));
    let grown = Placement::new(2, pool(3, 2)).with_spans(vec![0..4, 0..6, 4..6], 2);
    let old = before.anchored(named("AFF_S2", 1), 3);
    assert_eq!((ordinals(&before, old), ordinals(&grown, old)), (vec![3, 0], vec![3, 0]));
    for ordinal in 0..6 {
        assert_eq!(
            ordinals(&grown, grown.anchored(named("AFF_S2", 1), ordinal)),
            [ordinal, (ordinal + 1) % 6]
        );
    }
    assert_eq!(ordinals(&before, grown.anchored(named("AFF_S2", 1), 5)), [UNKNOWN_TARGET]);
}
