//! The removal of an array as one step of a note, whatever its width. The vpool that keeps the note walks over the layout.
//!
//! The step has the form of a punch in the index table, of a key that never has a value:
//!
//! ```text
//! key:     "walk" | first ordinal of the span u32 | place of the first shard u32 | stride u32 | shards u32 | has a stored width u8
//! target:  the last ordinal of the span
//! ```
//!
//! So any release can store and read the note, and a vpool refuses it if the span reaches beyond its map. The array is the note's object.

use daos_dsm::rpc::object::{RecordKind, TransactPart};

use super::{Array, Change, ObjectAddress, Punch, Step, TargetObjects};
use crate::{client::index, placement::UNKNOWN_TARGET};

const MARK: &[u8] = b"walk";
/// A note lists up to so many shards of a fixed class.
const LISTED_MAX: u32 = 4;

/// The shards of an array: places within a span of ordinals, in equal strides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Walk {
    span_start: u32,
    span_last: u32,
    first: u32,
    stride: u32,
    /// How many there are. With a stored width, that is the most.
    pub shards: u32,
    /// The array is dynamic: its width lies beside the first shard, and goes with it.
    pub has_width: bool,
}

impl Walk {
    /// The walk that a part of a note's removal stands for, if it is one.
    pub fn of_part(part: &TransactPart<'_>) -> Option<Self> {
        let record = part.request.records().next().filter(|record| record.kind == RecordKind::Punch)?;
        Self::of_key(record.key, part.target).filter(|_| part.request.object() == index::table())
    }

    fn of_key(key: &[u8], span_last: u32) -> Option<Self> {
        let (&[span_start, first, stride, shards], &[has_width]) = key.strip_prefix(MARK)?.as_chunks() else {
            return None;
        };
        let [span_start, first, stride, shards] = [span_start, first, stride, shards].map(u32::from_le_bytes);
        let fits = shards.checked_sub(1)? <= span_last.checked_sub(span_start)?;
        fits.then_some(Self { span_start, span_last, first, stride, shards, has_width: has_width != 0 })
    }

    fn to_key(self) -> Vec<u8> {
        let numbers = [self.span_start, self.first, self.stride, self.shards].map(u32::to_le_bytes);
        [MARK, numbers.as_flattened(), &[self.has_width.into()]].concat()
    }

    /// The ordinal of the vpool that the walk reaches after so many strides.
    pub fn ordinal(&self, strides: u32) -> u32 {
        let far = u64::from(self.first) + u64::from(strides) * u64::from(self.stride);
        self.span_start + (far % (u64::from(self.span_last - self.span_start) + 1)) as u32
    }
}

/// What a note needs to have an array removed.
#[derive(Clone, Debug)]
pub struct ArrayRemoval {
    at: ObjectAddress,
    key: Vec<u8>,
}

impl ArrayRemoval {
    /// The step for the removal of a [note](Change::Note) about the array.
    pub fn step(&self) -> Step<'_> {
        Step { at: self.at, dkey: b"", conditions: Vec::new(), change: Change::Remove(Punch::Key(&self.key)) }
    }
}

impl<T: TargetObjects> Array<T> {
    /// Has a note remove the array, whose bytes lie before `end`. A dynamic one goes as wide as it is by then.
    /// `None` if the shards are few or drawn.
    pub fn removal_by_walk(&self, end: u64) -> Option<ArrayRemoval> {
        let (striping, has_width) = (self.0.striping(), self.0.grows());
        let (placement, layout) = &*self.0.current_layout();
        let (span, stride) = layout.stride()?;
        let (first, shards) = match has_width {
            true => (0, striping.shards()),
            false => striping.run_before(end),
        };
        if span.start == UNKNOWN_TARGET || shards <= if has_width { 1 } else { LISTED_MAX } {
            return None;
        }
        let (first, span_last) = (layout.ordinal(first) - span.start, span.end - 1);
        let walk = Walk { span_start: span.start, span_last, first, stride, shards, has_width };
        let at = ObjectAddress {
            ordinal: span_last,
            map_version: placement.map_version(),
            object: index::table(),
        };
        Some(ArrayRemoval { at, key: walk.to_key() })
    }

    /// Whether it is known to have no stored width, whatever was written to it.
    pub fn is_never_widened(&self) -> bool {
        let is_placed = || self.first_shard().is_ok_and(|first| first.ordinal != UNKNOWN_TARGET);
        !self.0.grows() || self.0.striping().shards() == 1 && is_placed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_walk_comes_back_and_stays_within_its_span() {
        let walk = Walk { span_start: 10, span_last: 14, first: 3, stride: 2, shards: 5, has_width: true };
        let key = walk.to_key();
        assert_eq!(Walk::of_key(&key, 14), Some(walk));
        assert_eq!(Vec::from_iter((0..5).map(|shard| walk.ordinal(shard))), [13, 10, 12, 14, 11]);
        assert_eq!([9, 13].map(|last| Walk::of_key(&key, last)), [None; 2], "more shards than places");
        assert_eq!(Walk::of_key(&Walk { shards: 0, ..walk }.to_key(), 14), None);
        assert!((0..key.len()).all(|length| Walk::of_key(&key[..length], 14).is_none()));
        let widest = Walk { span_start: 0, span_last: u32::MAX, first: u32::MAX, stride: u32::MAX, ..walk };
        assert_eq!(widest.ordinal(u32::MAX), 0);
    }
}
