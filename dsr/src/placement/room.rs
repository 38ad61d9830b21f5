//! Where new objects go in a pool that has grown.
//!
//! Its new targets are empty, and the old ones may be nearly full. So a new object gets the span in which there is room, by dice. Then all
//! targets are full at the same time.

use std::ops::Range;

/// The number of a span for a new object. `room` is what each target has free, as a part of its size; `dice` lies between 0 and 1.
///
/// `spans` are those of a pool: the first one, then for each growth all targets and the new ones.
pub fn choose<'s>(
    spans: impl ExactSizeIterator<Item = &'s Range<u32>> + Clone,
    room: &[f64],
    dice: f64,
) -> u8 {
    let last = spans.len() - 1;
    if room.is_empty() {
        // Nothing is known yet. The newest targets have most, as a rule.
        return last as u8;
    }
    let size = |span: &Range<u32>| f64::from(span.end - span.start);
    // An object may need any target of its span, so the fullest one counts.
    let free = |span: &Range<u32>| {
        let there = room.get(span.start as usize..span.end as usize).unwrap_or_default();
        there.iter().copied().reduce(f64::min).unwrap_or_default()
    };
    // These share no target, and have them all.
    let parts = spans.clone().enumerate().step_by(2);
    let least = parts.clone().map(|(_, part)| free(part)).fold(f64::INFINITY, f64::min);
    // What all have goes over all: so large objects get the speed of all. The others get what is left of their room.
    let all = (last.saturating_sub(1), spans.clone().map(size).fold(0.0, f64::max) * least);
    let rest = parts.map(|(number, part)| (number, (free(part) - least) * size(part)));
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
            let span = spans[usize::from(choose(spans.iter(), &room, next()))].clone();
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
    fn without_any_room_all_targets_are_as_good() {
        let spans = [0..4, 0..6, 4..6];
        assert_eq!(choose(spans.iter(), &[0.0; 6], 0.5), 1);
        assert_eq!(choose(spans.iter(), &[], 0.5), 2, "nothing is known of them");
    }
}
