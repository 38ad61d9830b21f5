//! The search for visible extents in a range that was overwritten many times.
//!
//! It is a best-first search of the tree of extents by epoch. It keeps the **gaps**: the bytes that no newer extent covers. An extent
//! that meets a gap is visible. A subtree whose summary meets no gap is skipped, and so is the record of an extent whose block meets none.
//! Gaps only shrink, so what was skipped cannot become visible later.
//!
//! Old extents cost nothing unless they share a leaf with a recent one, or lie near a gap.

use std::{
    collections::{BTreeMap, BinaryHeap},
    ops::Range,
};

use daos_umem::Heap;

use super::{
    block_of, bytes_of, corrupt, key_of,
    resolve::{Candidate, Limit, RESTART_COST, Scratch},
};
use crate::{
    Error, memory,
    records::{Extent, Extents},
    tree::node::{Node, Slots},
};

/// A part of the tree that is still to be searched.
struct Part<'h> {
    /// All its extents lie within these bytes.
    bytes: Range<u64>,
    content: Content<'h>,
}

enum Content<'h> {
    Subtree {
        parent: Node<'h>,
        child: u64,
    },
    /// `rest` has a bit for each slot that is still to be searched, besides the slot `next`, which is the newest.
    Leaf {
        slots: Slots<'h>,
        rest: u64,
        next: usize,
    },
}

struct Search<'h, 's> {
    heap: &'h Heap,
    /// The oldest and the newest epoch that can be visible.
    epochs: (u64, u64),
    gaps: Gaps,
    parts: Vec<Part<'h>>,
    /// The newest epoch that each part may hold, and the part's index.
    queue: BinaryHeap<(u64, usize)>,
    scratch: &'s mut Scratch,
}

/// Replaces the candidates by the extents below `root` that are visible in `range`. Stops once the limit is exceeded.
#[inline(never)]
pub(super) fn collect(
    limit: Limit,
    heap: &Heap,
    root: u64,
    range: &Range<u64>,
    epochs: (u64, u64),
    scratch: &mut Scratch,
) -> Result<(), Error> {
    scratch.candidates.clear();
    let gaps = Gaps(BTreeMap::from([(range.end, range.start)]));
    let mut search = Search { heap, epochs, gaps, parts: Vec::new(), queue: BinaryHeap::new(), scratch };
    search.open(Node::read(heap, root)?, range.clone())?;
    while !search.gaps.0.is_empty() && !limit.is_exceeded(search.scratch) {
        let Some((_, index)) = search.queue.pop() else { break };
        search.advance(index)?;
    }
    Ok(())
}

impl<'h> Search<'h, '_> {
    /// Takes one step in the part that has the newest epoch.
    fn advance(&mut self, index: usize) -> Result<(), Error> {
        let Part { bytes, content } = &mut self.parts[index];
        let bytes = bytes.clone();
        match content {
            Content::Subtree { .. } if !self.gaps.meet(&bytes) => Ok(()),
            Content::Subtree { parent, child } => {
                let node = parent.child(*child)?;
                self.open(node, bytes)
            }
            Content::Leaf { slots, next, .. } => {
                let (key, record) = slots.get(*next);
                self.look_at(key, record)?;
                self.queue_leaf(index)
            }
        }
    }

    /// Queues the children or the slots of a node whose extents lie within `bytes`.
    fn open(&mut self, node: Node<'h>, bytes: Range<u64>) -> Result<(), Error> {
        self.scratch.looked_at += RESTART_COST;
        if node.level() == 0 {
            let content = Content::Leaf { slots: node.slots()?, rest: node.used(), next: 0 };
            self.parts.push(Part { bytes, content });
            return self.queue_leaf(self.parts.len() - 1);
        }
        let (floor, epoch) = self.epochs;
        let (children, separators) = (node.children()?, node.separators()?);
        for (index, (&child, summary)) in children.iter().zip(node.summaries::<Extents>()?).enumerate() {
            // A summary has no least epoch. Within one block the separator gives it.
            let is_too_new = index > 0 && index + 1 < children.len() && {
                let (low, high) = (separators.get(index), separators.get(index + 1));
                low >> 64 == high >> 64 && low as u64 > epoch
            };
            let bytes = summary.start.max(bytes.start)..summary.end.min(bytes.end);
            if summary.epoch >= floor && !is_too_new && !bytes.is_empty() {
                self.queue.push((summary.epoch.min(epoch), self.parts.len()));
                self.parts.push(Part { bytes, content: Content::Subtree { parent: node, child } });
            }
        }
        Ok(())
    }

    /// Queues the rest of a leaf, from its newest slot whose block meets a gap. Most leaves are dropped after a few slots, so they are
    /// not sorted.
    fn queue_leaf(&mut self, index: usize) -> Result<(), Error> {
        let Part { bytes, content: Content::Leaf { slots, rest, next } } = &mut self.parts[index] else {
            return Ok(());
        };
        let Some(gap) = self.gaps.first_in(bytes) else { return Ok(()) };
        bytes.start = bytes.start.max(gap.start);
        // The blocks are looked up in a second pass only if the newest slot is hidden: then most others are, too.
        let mut is_filtered = false;
        while let Some(newest) = newest_slot(slots, rest, self.epochs) {
            let meets_gap = |slot: usize| {
                let (key, record) = slots.get(slot);
                let block = Some((key >> 64) as u64)
                    .filter(|&block| block != 0)
                    .map(bytes_of)
                    .ok_or_else(|| corrupt(record))?;
                Ok::<_, Error>(self.gaps.meet(&(block.start.max(bytes.start)..block.end.min(bytes.end))))
            };
            *rest &= !(1 << newest);
            if is_filtered || meets_gap(newest)? {
                *next = newest;
                self.queue.push((slots.get(newest).0 as u64, index));
                break;
            }
            let mut unchecked = *rest;
            while unchecked != 0 {
                let slot = unchecked.trailing_zeros() as usize;
                unchecked &= unchecked - 1;
                if !meets_gap(slot)? {
                    *rest &= !(1 << slot);
                }
            }
            is_filtered = true;
        }
        Ok(())
    }

    /// Makes the extent a candidate if it meets a gap. All newer extents must have been looked at.
    fn look_at(&mut self, key: u128, record: u64) -> Result<(), Error> {
        self.scratch.looked_at += 1;
        let extent: &Extent = memory::read(self.heap, record)?;
        if extent.start >= extent.end
            || key_of(block_of(extent.start, extent.end), extent.epoch).prefix != key
        {
            return Err(corrupt(record));
        }
        if let Some(Range { start, end }) = self.gaps.cover(&(extent.start..extent.end)) {
            self.scratch.candidates.push(Candidate { start, end, epoch: extent.epoch, extent: record });
        }
        Ok(())
    }
}

/// The slot of the greatest epoch among those in `rest`. Slots outside the epochs are removed from `rest`.
fn newest_slot(slots: &Slots<'_>, rest: &mut u64, (floor, top): (u64, u64)) -> Option<usize> {
    let (mut newest, mut newest_epoch, mut unchecked) = (None, 0, *rest);
    while unchecked != 0 {
        let slot = unchecked.trailing_zeros() as usize;
        unchecked &= unchecked - 1;
        let epoch = slots.get(slot).0 as u64;
        if epoch < floor || epoch > top {
            *rest &= !(1 << slot);
        } else if epoch >= newest_epoch {
            (newest, newest_epoch) = (Some(slot), epoch);
        }
    }
    newest
}

/// Ranges that do not overlap: the start of each, by its end.
struct Gaps(BTreeMap<u64, u64>);

impl Gaps {
    /// The first gap that overlaps `bytes`, whole.
    fn first_in(&self, bytes: &Range<u64>) -> Option<Range<u64>> {
        if bytes.is_empty() {
            return None;
        }
        let (&end, &start) = self.0.range(bytes.start + 1..).next()?;
        (start < bytes.end).then_some(start..end)
    }

    fn meet(&self, bytes: &Range<u64>) -> bool {
        self.first_in(bytes).is_some()
    }

    /// Removes `bytes` from the gaps. Returns the range from the first to the last byte that was in a gap.
    fn cover(&mut self, bytes: &Range<u64>) -> Option<Range<u64>> {
        let mut covered: Option<Range<u64>> = None;
        while let Some(gap) = self.first_in(bytes) {
            if gap.end > bytes.end {
                self.0.insert(gap.end, bytes.end);
            } else {
                self.0.remove(&gap.end);
            }
            if gap.start < bytes.start {
                self.0.insert(bytes.start, gap.start);
            }
            let start = covered.map_or(gap.start.max(bytes.start), |covered| covered.start);
            covered = Some(start..gap.end.min(bytes.end));
            if gap.end >= bytes.end {
                break;
            }
        }
        covered
    }
}
