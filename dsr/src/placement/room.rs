//! Where new objects go.
//!
//! The layout follows from the ID, so the maker of an object chooses an ID whose targets have room.
//!
//! In a pool that has grown the new targets are empty, and the old ones may be nearly full. So a new object gets the span in which there is room, by dice. Then all
//! targets are full at the same time.

use std::ops::Range;

use daos_types::ObjectId;

use super::Placement;
use crate::class::Schema;

/// New objects avoid a target that has less than this part free.
const NEARLY_FULL: f64 = 0.125;
/// IDs that are tried.
const ATTEMPTS_MAX: u32 = 32;

/// Whether another ID of the same class could have other targets.
pub fn has_choice(placement: &Placement, id: ObjectId) -> bool {
    let targets = placement.targets().len() as u32;
    placement.spans().len() > 1
        || Schema::of(id.class()).is_ok_and(|schema| schema.first_shards(targets) < targets)
}

/// `id`, unless one of its targets is nearly full. Then the next ID that has no such target, or else the best of those that were tried.
/// Only the caller's top 32 bits differ. `room` is what each target has free, as a part of its size.
pub fn avoid_full(placement: &Placement, room: &[f64], id: ObjectId) -> ObjectId {
    let Ok(schema) = Schema::of(id.class()) else { return id };
    let mut best = (0.0, id);
    for attempt in 0..ATTEMPTS_MAX {
        let next = id.with_top(id.caller().0.wrapping_add(attempt));
        let layout = placement.layout(next, &schema);
        let first = schema.first_shards(layout.shard_count());
        if first as usize >= layout.span.len() {
            return next;
        }
        let known = layout.ordinals().take(first as usize).filter_map(|ordinal| room.get(ordinal as usize));
        let least = known.copied().fold(1.0, f64::min);
        if least >= NEARLY_FULL {
            return next;
        }
        // A small lead is no reason: all clients would choose the one target that has it.
        if least > 2.0 * best.0 {
            best = (least, next);
        }
    }
    best.1
}

/// One of the targets at `ordinals`, by `dice`: one that is not nearly full, if there is one.
pub fn one_of(ordinals: &[u32], room: &[f64], dice: u64) -> Option<u32> {
    let (before, after) = ordinals.split_at(dice.checked_rem(ordinals.len() as u64)? as usize);
    let has_room = |ordinal: &&u32| room.get(**ordinal as usize).is_none_or(|free| *free >= NEARLY_FULL);
    after.iter().chain(before).find(has_room).or(after.first()).copied()
}

/// The number of a span for a new object. `room` is what each target has free, as a part of its size; `dice` lies between 0 and 1.
///
/// `spans` are those of a pool: the first one, then for each growth all targets and the new ones. Only one that `is_plain` is chosen.
pub fn choose<'s>(
    spans: impl ExactSizeIterator<Item = &'s Range<u32>> + Clone,
    is_plain: impl Fn(&Range<u32>) -> bool,
    room: &[f64],
    dice: f64,
) -> u8 {
    let plain = spans.enumerate().filter(|(_, span)| is_plain(span));
    let Some((widest, wide)) = plain.clone().max_by_key(|(_, span)| span.len()) else { return 0 };
    // These share no target, and have them all.
    let parts = plain.filter(|(number, _)| number % 2 == 0);
    if room.is_empty() {
        // Nothing is known yet. The newest targets have most, as a rule.
        return parts.last().map_or(0, |(number, _)| number as u8);
    }
    let size = |span: &Range<u32>| f64::from(span.end - span.start);
    // An object may need any target of its span, so the fullest one counts.
    let free = |span: &Range<u32>| {
        let there = room.get(span.start as usize..span.end as usize).unwrap_or_default();
        there.iter().copied().reduce(f64::min).unwrap_or_default()
    };
    let least = free(wide);
    // What all have goes over all: so large objects get the speed of all. The others get what is left of their room.
    let all = (widest, size(wide) * least);
    let left_of = |part: &Range<u32>| free(part) - if wide.contains(&part.start) { least } else { 0.0 };
    let rest = parts.map(|(number, part)| (number, left_of(part) * size(part)));
    let shares = std::iter::once(all).chain(rest);
    let mut left = dice * shares.clone().map(|(_, share)| share).sum::<f64>();
    let chosen = shares.into_iter().find(|(_, share)| {
        left -= share;
        left < 0.0
    });
    chosen.map_or(all.0, |(number, _)| number) as u8
}

#[cfg(test)]
mod tests {
    use daos_xstream::SplitMix64;

    use super::*;

    /// Fills a pool of `before` that are full to such a part, and of new ones, until a target is full. Gives how full each is then.
    fn fill(before: &[(u32, f64)]) -> Vec<f64> {
        let mut spans: Vec<Range<u32>> = Vec::new();
        let mut room = Vec::new();
        for (count, full) in before {
            let end = room.len() as u32 + count;
            if !spans.is_empty() {
                spans.push(0..end);
            }
            spans.push(end - count..end);
            room.extend((0..*count).map(|_| 1.0 - full));
        }
        let dice = SplitMix64::new(7);
        let next = || dice.below(1 << 20) as f64 / f64::from(1 << 20);
        while room.iter().all(|free| *free > 0.002) {
            let span = spans[usize::from(choose(spans.iter(), |_| true, &room, next()))].clone();
            let target = span.start + (next() * f64::from(span.end - span.start)) as u32;
            room[target as usize] -= 0.001;
        }
        room.iter().map(|free| 1.0 - free).collect()
    }

    #[test]
    fn old_and_new_targets_are_full_together() {
        for pool in [
            &[(8, 0.0)][..],
            &[(8, 0.95), (2, 0.0)],
            &[(8, 0.5), (8, 0.0)],
            &[(4, 0.9), (4, 0.5), (2, 0.0)],
            &[(4, 0.2), (4, 0.7), (2, 0.0)],
        ] {
            let full = fill(pool);
            let least = full.iter().copied().fold(1.0, f64::min);
            assert!(least > 0.85, "{pool:?} ends with {full:?}");
        }
    }

    #[test]
    fn new_objects_avoid_full_targets_as_far_as_their_class_allows() {
        use crate::{
            class::{S1, S4, SX},
            placement::tests::{object, pool},
        };
        let placement = Placement::new(1, pool(4, 2));
        let load = |class, room: [f64; 8]| {
            let (schema, mut load) = (Schema::of(class).expect("a class"), [0; 8]);
            for number in 0..800 {
                let id = avoid_full(&placement, &room, object(class, number));
                assert_eq!((id.class(), id.caller().2), (class, number));
                let layout = placement.layout(id, &schema);
                layout
                    .ordinals()
                    .take(schema.first_shards(8) as usize)
                    .for_each(|ordinal| load[ordinal as usize] += 1);
            }
            load
        };
        let one_is_full = [0.1, 0.2, 0.5, 0.5, 0.5, 0.5, 0.5, 0.9];
        for class in [S1, S4, crate::class::class_by_name("DYN_SX").expect("a class")] {
            let load = load(class, one_is_full);
            assert!(load[0] == 0 && load[1..].iter().all(|count| *count > 80), "{load:?}");
        }
        assert_eq!(load(SX, one_is_full), [800; 8]);
        let load = load(S1, [0.01, 0.08, 0.08, 0.09, 0.09, 0.09, 0.09, 0.1]);
        assert!(load[0] == 0 && load[7] < 160, "all are nearly full: {load:?}");
    }

    #[test]
    fn new_objects_keep_out_of_levels_and_use_all_other_vpools() {
        let spans = [0..4, 0..6, 4..6, 0..8, 6..8];
        let is_plain = |span: &Range<u32>| !span.contains(&4);
        let chosen = (0..100).map(|dice| choose(spans.iter(), is_plain, &[1.0; 8], f64::from(dice) / 100.0));
        let counts = chosen.fold([0; 5], |mut counts, number| {
            counts[usize::from(number)] += 1;
            counts
        });
        assert_eq!(counts, [67, 0, 0, 0, 33]);
        assert_eq!(choose(spans[..3].iter(), is_plain, &[], 0.5), 0);
    }

    #[test]
    fn without_any_room_all_targets_are_as_good() {
        let spans = [0..4, 0..6, 4..6];
        assert_eq!(choose(spans.iter(), |_| true, &[0.0; 6], 0.5), 1);
        assert_eq!(choose(spans.iter(), |_| true, &[], 0.5), 2, "nothing is known of them");
    }
}
