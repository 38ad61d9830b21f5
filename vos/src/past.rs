//! What aggregation has left of a container's past: which epochs can be read, and which can be written.
//!
//! # Invariants
//!
//! * The newest **edge** is the upper end of an aggregated range. From it on everything can be read and written.
//! * Below it nothing can be written. Aggregation forgets a punch when nothing is left that it hides. A late write would be visible in
//!   spite of that punch.
//! * Below it every edge can be read, and every epoch in a gap between aggregated ranges.
//! * Between two edges, aggregation has kept at most one state of each record. If there can be more, the upper edge says that a sweep is due.
//!
//! On media an edge is a [`Boundary`]. How often it is listed tells what lies below it: see [`Below`].
//! The list of a container with hollow extents ends with [`WHOLE_MARK`] and the epoch from which no state shows one.

use std::mem::offset_of;

use daos_types::{Epoch, EpochRange};
use daos_umem::Heap;
use zerocopy::IntoBytes;

use crate::{
    Error,
    editor::Editor,
    memory,
    records::{Boundary, ContainerRecord},
};

/// No aggregation ends here.
const WHOLE_MARK: u64 = u64::MAX;

/// What lies between an edge and the one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Below {
    /// A range that was aggregated.
    Aggregated = 1,
    /// A gap: epochs that were never aggregated.
    Gap = 2,
    /// A range that is being aggregated, which is not done before all records have been looked at.
    Unswept = 3,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Edge {
    at: u64,
    below: Below,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Past {
    /// Oldest first.
    edges: Vec<Edge>,
    /// No state from this epoch on shows a hollow extent.
    pub whole_from: Epoch,
}

impl Past {
    /// That of the container whose record lies at `container`.
    pub fn read(heap: &Heap, container: u64) -> Result<Self, Error> {
        let mut listed = Vec::new();
        let mut next: u64 = memory::read::<ContainerRecord>(heap, container)?.boundaries;
        let most = heap.arena_bytes() / size_of::<Boundary>() as u64;
        while next != 0 {
            if listed.len() as u64 == most {
                return Err(Error::Corrupt { place: "list of boundaries", position: container });
            }
            let boundary: &Boundary = memory::read(heap, next)?;
            listed.push(boundary.high);
            next = boundary.next;
        }
        let mut whole_from = Epoch::ZERO;
        if let [.., WHOLE_MARK, epoch] = listed[..] {
            whole_from = Epoch(epoch);
            listed.truncate(listed.len() - 2);
        }
        // Earlier software did not keep them in order.
        listed.sort_unstable();
        let edges = listed.chunk_by(|one, other| one == other).map(|same| {
            let below = match same.len() {
                1 => Below::Aggregated,
                2 => Below::Gap,
                _ => Below::Unswept,
            };
            Edge { at: same[0], below }
        });
        Ok(Self { edges: edges.collect(), whole_from })
    }

    /// Brings the list on media up to date.
    pub fn write(&self, editor: &mut Editor<'_, '_>) -> Result<(), Error> {
        let mut place = editor.container_field(offset_of!(ContainerRecord, boundaries));
        let edges = self.edges.iter().rev().flat_map(|edge| (0..edge.below as u32).map(|_| edge.at));
        let whole = (self.whole_from > Epoch::ZERO).then_some([WHOLE_MARK, self.whole_from.0]);
        for high in edges.chain(whole.into_iter().flatten()) {
            let mut at: u64 = *editor.read(place)?;
            if at == 0 {
                at = memory::allocate_with(editor.tx, &[Boundary { next: 0, high }.as_bytes()])?;
                editor.write(place, &at)?;
            } else if editor.read::<Boundary>(at)?.high != high {
                editor.write(at + offset_of!(Boundary, high) as u64, &high)?;
            }
            place = at + offset_of!(Boundary, next) as u64;
        }
        let mut rest: u64 = *editor.read(place)?;
        if rest != 0 {
            editor.write(place, &0u64)?;
        }
        while rest != 0 {
            let next = editor.read::<Boundary>(rest)?.next;
            memory::free(editor.tx, rest)?;
            rest = next;
        }
        Ok(())
    }

    /// The newest edge: from here on everything can be read and written.
    pub fn aggregated_to(&self) -> Epoch {
        Epoch(self.edges.last().map_or(0, |edge| edge.at))
    }

    /// The first edge at or after `epoch`, by its index.
    fn at_or_after(&self, epoch: u64) -> usize {
        self.edges.partition_point(|edge| edge.at < epoch)
    }

    /// Whether the state at `epoch` was aggregated away: it lies below an edge, and at none.
    fn is_gone(&self, epoch: u64) -> bool {
        let next = self.edges.get(self.at_or_after(epoch));
        epoch > 0 && next.is_some_and(|edge| edge.at != epoch && edge.below != Below::Gap)
    }

    /// Refuses to read at an epoch whose state was aggregated away.
    pub fn check_read(&self, epoch: Epoch) -> Result<(), Error> {
        match self.is_gone(epoch.0) {
            true => Err(Error::EpochGone { epoch, oldest: self.aggregated_to() }),
            false => Ok(()),
        }
    }

    /// Refuses to list the changes of epochs of which some were aggregated away.
    pub fn check_changes(&self, epochs: EpochRange) -> Result<(), Error> {
        let mut before = 0;
        for edge in &self.edges {
            let first = epochs.low.0.max(before + 1);
            if edge.below != Below::Gap && first <= edge.at.min(epochs.high.0) {
                return Err(Error::EpochGone { epoch: Epoch(first), oldest: self.aggregated_to() });
            }
            before = edge.at;
        }
        Ok(())
    }

    /// The range to be aggregated when a caller asks for `range`. It grows on both sides by epochs that nobody can read any more.
    pub fn widened(&self, range: EpochRange) -> EpochRange {
        let (mut low, mut high) = (range.low.0.max(1), range.high.0);
        if self.is_gone(low - 1) {
            low = match self.at_or_after(low - 1) {
                0 => 1,
                index => self.edges[index - 1].at + 1,
            };
        }
        if self.is_gone(high) {
            high = self.edges[self.at_or_after(high)].at;
        }
        EpochRange { low: Epoch(low), high: Epoch(high) }
    }

    /// Whether earlier aggregations may have kept two states of one record in `range`, which is [`widened`](Self::widened). No group lists
    /// these. With one edge in the range there is at most one state: it goes when a newer change of the record is aggregated.
    pub fn needs_sweep(&self, range: EpochRange) -> bool {
        let inside = self.edges.iter().filter(|edge| range.contains(Epoch(edge.at)));
        inside.clone().count() > 1 || inside.clone().any(|edge| edge.below == Below::Unswept)
    }

    /// `range` is being aggregated: states within it cannot be read any more.
    pub fn begin(&mut self, range: EpochRange) {
        let below = if self.needs_sweep(range) { Below::Unswept } else { Below::Aggregated };
        self.edges.retain(|edge| !range.contains(Epoch(edge.at)));
        let mut at = self.at_or_after(range.low.0);
        let before = range.low.0 - 1;
        if before > 0 && at.checked_sub(1).is_none_or(|last| self.edges[last].at != before) {
            self.edges.insert(at, Edge { at: before, below: Below::Gap });
            at += 1;
        }
        self.edges.insert(at, Edge { at: range.high.0, below });
    }

    /// All records have been looked at for the aggregation of `range`.
    pub fn swept(&mut self, range: EpochRange) {
        if let Some(edge) = self.edges.iter_mut().find(|edge| edge.at == range.high.0) {
            edge.below = Below::Aggregated;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(low: u64, high: u64) -> EpochRange {
        EpochRange { low: Epoch(low), high: Epoch(high) }
    }

    /// Aggregates these ranges, each to its end; says which of them had to sweep.
    fn aggregated(past: &mut Past, ranges: &[(u64, u64)]) -> Vec<bool> {
        let one = |&(low, high): &(u64, u64)| {
            let range = past.widened(range(low, high));
            let sweeps = past.needs_sweep(range);
            past.begin(range);
            past.swept(range);
            sweeps
        };
        ranges.iter().map(one).collect()
    }

    fn readable(past: &Past, epochs: std::ops::Range<u64>) -> Vec<u64> {
        epochs.filter(|&epoch| past.check_read(Epoch(epoch)).is_ok()).collect()
    }

    #[test]
    fn only_a_snapshot_that_has_gone_calls_for_a_sweep() {
        let mut past = Past::default();
        assert_eq!(aggregated(&mut past, &[(1, 5), (1, 7), (1, 7), (1, 10)]), [false; 4]);
        assert_eq!(readable(&past, 0..13), [0, 10, 11, 12]);
        // Snapshots at 10 and 20.
        let round = |end| [(1, 10), (11, 20), (21, end)];
        assert_eq!(aggregated(&mut past, &round(30)), [false; 3]);
        assert_eq!(aggregated(&mut past, &round(40)), [false; 3]);
        assert_eq!(readable(&past, 1..42), [10, 20, 40, 41]);
        // That at 10 goes, then that at 20.
        assert_eq!(
            aggregated(&mut past, &[(1, 20), (21, 41), (1, 20), (21, 42)]),
            [true, false, false, false]
        );
        assert_eq!(aggregated(&mut past, &[(1, 43), (1, 44)]), [true, false]);
        assert_eq!(readable(&past, 1..46), [44, 45]);
    }

    #[test]
    fn a_sweep_that_was_cut_short_is_due_still() {
        let mut past = Past::default();
        aggregated(&mut past, &[(1, 5), (6, 10)]);
        past.begin(range(1, 12));
        assert_eq!(readable(&past, 1..14), [12, 13], "what is being swept cannot be read");
        assert!(past.needs_sweep(past.widened(range(1, 15))) && past.needs_sweep(past.widened(range(1, 3))));
        assert_eq!(aggregated(&mut past, &[(1, 15), (1, 20)]), [true, false]);
    }

    #[test]
    fn what_lies_between_aggregated_ranges_can_be_read() {
        let mut past = Past::default();
        aggregated(&mut past, &[(5, 8), (11, 14)]);
        assert_eq!(readable(&past, 1..16), [1, 2, 3, 4, 8, 9, 10, 14, 15]);
        let first = |low, high| match past.check_changes(range(low, high)) {
            Err(Error::EpochGone { epoch, oldest }) => Some((epoch.0, oldest.0)),
            _ => None,
        };
        assert_eq!([first(0, 4), first(9, 10), first(15, u64::MAX)], [None; 3]);
        assert_eq!([first(0, 5), first(7, 9), first(3, 99)], [Some((5, 14)), Some((7, 14)), Some((5, 14))]);
        // What nobody can read any more goes along.
        assert_eq!(past.widened(range(7, 12)), range(5, 14));
        assert_eq!(past.widened(range(3, 9)), range(3, 9));
        aggregated(&mut past, &[(3, 9)]);
        assert_eq!(readable(&past, 1..16), [1, 2, 9, 10, 14, 15]);
        aggregated(&mut past, &[(1, 12)]);
        assert_eq!(readable(&past, 1..16), [14, 15]);
    }
}
