//! Which extent is visible where.

use std::{collections::BinaryHeap, ops::ControlFlow, ops::Range};

use daos_umem::Heap;

use super::{bytes_of, each_level, newest_first};
use crate::{
    Error, memory,
    records::{ArrayHead, Extent, Extents},
    tree::{self, Root, Summary},
};

/// A piece of an answer: bytes of the array, and the extent that is visible there (0: none).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    pub start: u64,
    pub end: u64,
    pub extent: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub start: u64,
    pub end: u64,
    pub epoch: u64,
    pub extent: u64,
}

/// What a descent to the next block costs, in extents that are looked at.
pub(super) const RESTART_COST: usize = 4;
/// Overlapping extents that the search by blocks accepts, and one more for every two candidates.
const OVERLAPS_MAX: usize = 64;

/// Buffers of [`resolve`], kept so that a read allocates nothing.
#[derive(Default)]
pub(crate) struct Scratch {
    pub(super) candidates: Vec<Candidate>,
    /// Extents that were looked at for them.
    pub(super) looked_at: usize,
    /// Candidates that have begun: (epoch, end, extent), the newest on top.
    open: BinaryHeap<(u64, u64, u64)>,
    /// The answer: in order, without gaps, covering the range exactly.
    pub segments: Vec<Segment>,
}

/// Finds what is visible in `range` at `epoch` among extents of epochs ≥ `floor`; the answer is in `scratch.segments`.
pub(crate) fn resolve(
    heap: &Heap,
    head: Option<&ArrayHead>,
    range: Range<u64>,
    epochs: (u64, u64),
    scratch: &mut Scratch,
) -> Result<(), Error> {
    resolve_at_most(Limit::NONE, heap, head, range, epochs, scratch).map(drop)
}

/// As [`resolve`], for a front part of `range` that has a bounded number of extents. Returns where that part ends.
pub(crate) fn resolve_front(
    heap: &Heap,
    head: Option<&ArrayHead>,
    mut range: Range<u64>,
    epochs: (u64, u64),
    scratch: &mut Scratch,
) -> Result<u64, Error> {
    // A single byte has at most one candidate on each level, unless the tree is damaged.
    let limit = |range: &Range<u64>| if range.end - range.start > 1 { FRONT } else { Limit::NONE };
    while !resolve_at_most(limit(&range), heap, head, range.clone(), epochs, scratch)? {
        range.end = range.start + (range.end - range.start).div_ceil(8);
    }
    Ok(range.end)
}

/// What a front part may have: a few more extents than one reply can name.
const FRONT: Limit = Limit { looked_at: usize::MAX, candidates: 1024 };

/// How much there may be in a range that is resolved.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    /// Extents that are looked at.
    pub looked_at: usize,
    /// Of these, such as may be visible.
    pub candidates: usize,
}

impl Limit {
    pub const NONE: Self = Self { looked_at: usize::MAX, candidates: usize::MAX };

    #[inline]
    pub fn is_exceeded(self, scratch: &Scratch) -> bool {
        scratch.looked_at > self.looked_at || scratch.candidates.len() > self.candidates
    }
}

/// As [`resolve`], but gives up, and says no, where there is more than the limit.
pub(super) fn resolve_at_most(
    limit: Limit,
    heap: &Heap,
    head: Option<&ArrayHead>,
    range: Range<u64>,
    epochs: (u64, u64),
    scratch: &mut Scratch,
) -> Result<bool, Error> {
    scratch.candidates.clear();
    scratch.looked_at = 0;
    scratch.segments.clear();
    if range.is_empty() {
        return Ok(true);
    }
    if let Some(head) = head {
        if collect(limit, heap, head, &range, epochs, scratch)? == Collected::TooManyOverlaps {
            #[cfg(test)]
            counts::NEWEST_FIRST.set(counts::NEWEST_FIRST.get() + 1);
            let Root::Node(root) = Root::decode(head.extents)? else {
                return Err(super::corrupt(head.extents));
            };
            newest_first::collect(limit, heap, root, &range, epochs, scratch)?;
        }
        #[cfg(test)]
        counts::LOOKED_AT.set(counts::LOOKED_AT.get() + scratch.looked_at as u64);
        if limit.is_exceeded(scratch) {
            return Ok(false);
        }
    }
    paint(range, scratch);
    Ok(true)
}

/// How the search by blocks has ended.
#[derive(PartialEq, Eq)]
enum Collected {
    /// It has all candidates, or has exceeded the limit.
    Done,
    /// It gave up, because [`newest_first`] is cheaper where much is hidden.
    TooManyOverlaps,
}

/// Collects the extents that are visible among those of their block, up to the limit and one more.
fn collect(
    limit: Limit,
    heap: &Heap,
    head: &ArrayHead,
    range: &Range<u64>,
    (floor, epoch): (u64, u64),
    scratch: &mut Scratch,
) -> Result<Collected, Error> {
    let Scratch { candidates, looked_at, .. } = scratch;
    // Nothing below the epoch of an extent that covers the whole range is visible.
    let mut floor = floor;
    // An extent surely overlaps others if its block hides it, or if the candidates have more bytes than the range.
    let (mut overlaps, mut candidate_bytes) = (0, 0u64);
    let mut collected = Collected::Done;
    each_level(head.levels, range, |low_block, high_block| {
        let low = u128::from(low_block) << 64;
        let mut high = u128::from(high_block) << 64 | u128::from(epoch);
        while collected == Collected::Done
            && *looked_at <= limit.looked_at
            && candidates.len() <= limit.candidates
        {
            // The block that is being looked at, and what its newer extents cover of the range. What they cover beyond it
            // does not count: an older one that sticks out there only must be passed by.
            let mut block = 0;
            let mut covered = 0..0;
            let state = std::cell::Cell::new((0u64, 0u64));
            let mut restart = None;
            let least = floor;
            let may = |summary: &Summary| {
                let (start, end) = state.get();
                summary.start < range.end
                    && summary.end > range.start
                    && summary.epoch >= least
                    && !(start <= summary.start.max(range.start) && summary.end.min(range.end) <= end)
            };
            let _ = tree::scan_back(heap, Extents, head.extents, (low, high), &may, &mut |place| {
                *looked_at += 1;
                if *looked_at > limit.looked_at || candidates.len() > limit.candidates {
                    return Ok(ControlFlow::Break(()));
                }
                let extent: &Extent = memory::read(heap, place)?;
                let here = super::block_of(extent.start, extent.end);
                if here != block {
                    block = here;
                    covered = 0..0;
                    state.set((0, 0));
                    if extent.epoch > epoch {
                        restart = Some((u128::from(here) << 64 | u128::from(epoch), place));
                        return Ok(ControlFlow::Break(()));
                    }
                } else if !covered.is_empty() && covers(&covered, here, range) {
                    restart = Some(((u128::from(here) << 64) - 1, place));
                    return Ok(ControlFlow::Break(()));
                }
                if extent.epoch < floor {
                    // All older ones of the block are below the floor as well.
                    restart = Some(((u128::from(here) << 64) - 1, place));
                    return Ok(ControlFlow::Break(()));
                }
                let (start, end) = (extent.start.max(range.start), extent.end.min(range.end));
                let hidden = covered.start <= start && end <= covered.end;
                if start < end && (hidden || candidate_bytes > range.end - range.start) {
                    overlaps += 1;
                    if overlaps > OVERLAPS_MAX + candidates.len() / 2 {
                        collected = Collected::TooManyOverlaps;
                        return Ok(ControlFlow::Break(()));
                    }
                }
                if start < end && !hidden {
                    candidate_bytes = candidate_bytes.saturating_add(end - start);
                    // All contain the middle of the block, and so does what they have in the range, or that lies on one
                    // side of it: there are no gaps.
                    covered = if covered.is_empty() {
                        start..end
                    } else {
                        covered.start.min(start)..covered.end.max(end)
                    };
                    state.set((covered.start, covered.end));
                    candidates.push(Candidate { start, end, epoch: extent.epoch, extent: place });
                    if start == range.start && end == range.end {
                        floor = floor.max(extent.epoch);
                    }
                }
                Ok(ControlFlow::Continue(()))
            })?;
            match restart {
                // The epoch bounds the first block only; others are looked at from their newest extent.
                Some((next, place)) if next >= high => return Err(super::corrupt(place)),
                Some((next, _)) if next >= low => {
                    *looked_at += RESTART_COST;
                    high = next;
                }
                _ => return Ok(()),
            }
        }
        Ok(())
    })?;
    Ok(collected)
}

/// Whether `covered` leaves nothing of `range` open within `block`.
fn covers(covered: &Range<u64>, block: u64, range: &Range<u64>) -> bool {
    let block = bytes_of(block);
    covered.start <= block.start.max(range.start) && covered.end >= block.end.min(range.end)
}

/// Sweeps over the candidates from left to right; at each place the newest that is open is visible.
fn paint(range: Range<u64>, scratch: &mut Scratch) {
    let Scratch { candidates, open, segments, .. } = scratch;
    candidates.sort_unstable_by_key(|candidate| candidate.start);
    open.clear();
    let (mut position, mut next) = (range.start, 0);
    while position < range.end {
        while let Some(candidate) = candidates.get(next).filter(|candidate| candidate.start <= position) {
            open.push((candidate.epoch, candidate.end, candidate.extent));
            next += 1;
        }
        while open.peek().is_some_and(|&(_, end, _)| end <= position) {
            open.pop();
        }
        let mut end = candidates.get(next).map_or(range.end, |candidate| candidate.start.min(range.end));
        let mut extent = 0;
        if let Some(&(_, stops, place)) = open.peek() {
            end = end.min(stops);
            extent = place;
        }
        match segments.last_mut() {
            Some(last) if last.extent == extent => last.end = end,
            _ => segments.push(Segment { start: position, end, extent }),
        }
        position = end;
    }
}

/// What the searches of this thread have done, for tests.
#[cfg(test)]
pub(super) mod counts {
    use std::cell::Cell;

    thread_local! {
        /// The sum of [`Scratch::looked_at`](super::Scratch::looked_at).
        pub static LOOKED_AT: Cell<u64> = const { Cell::new(0) };
        /// Searches that went on newest first.
        pub static NEWEST_FIRST: Cell<u64> = const { Cell::new(0) };
    }
}
