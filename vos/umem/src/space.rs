//! Space of a block device: which of its blocks hold data that the heap refers to.
//!
//! # Invariants
//!
//! * The truth is a bitmap in the arena, changed by transactions. [`SpaceMap`] is what one process knows beyond it.
//!   Blocks are *reserved* for data that is being written and not yet referred to. Blocks are *freed* by a transaction
//!   that is not yet durable.
//! * A block is handed out only if it is free in all three senses. So data is never written over blocks that a
//!   recovered heap could refer to. That excludes blocks whose free a crash would undo, and blocks that somebody else
//!   is writing.
//! * Memory holds nothing for blocks that are free or in use. A search reads the bitmap, which may be paged out.
//! * A crash forgets reservations. Their blocks are free again, and no durable transaction refers to them.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::{Heap, HeapError, Off, Persisted, Sealed, Transaction};

/// A search begins at a multiple of this many blocks, so that it finds what was freed just before its last find.
const SEGMENT_BLOCKS: u64 = 4096;

/// The persistent half of a space map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct SpaceRoot {
    /// Blocks of the device.
    block_count: u64,
    /// Blocks that the heap refers to.
    used: u64,
    /// A bit per block; 1 is in use. Allocated in pieces of [`PIECE_WORDS`], so that no large extent is needed.
    pieces: Off<Off<u64>>,
    piece_count: u64,
}

/// Words of the bitmap in one block of the arena (32 KiB, 1 GiB of 4 KiB blocks).
const PIECE_WORDS: u64 = 4096;
/// Blocks that such a piece describes.
pub const PIECE_BLOCKS: u64 = PIECE_WORDS * 64;

/// Blocks in a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Extent {
    /// The first block.
    pub start: u64,
    /// How many.
    pub count: u64,
}

/// Blocks reserved for data that nothing refers to yet. [`SpaceMap::publish`] makes them part of the heap;
/// [`SpaceMap::cancel`] gives them back.
#[derive(Debug)]
#[must_use = "reserved blocks stay so until they are published or cancelled"]
pub struct Reservation(Extent);

impl Reservation {
    /// The blocks.
    pub fn extent(&self) -> Extent {
        self.0
    }
}

/// Blocks freed in a transaction; hand it to [`SpaceMap::settle`] with the position at which that was sealed. If the
/// transaction was not sealed, drop it.
#[derive(Debug)]
#[must_use = "freed blocks are handed out again only after `settle`"]
pub struct Freed(Extent);

/// A longer device, which a transaction has described.
#[must_use = "the new blocks are handed out only after `grown`"]
pub struct Growth {
    block_count: u64,
    pieces: Vec<Off<u64>>,
}

/// The space of a block device, as one process sees it.
pub struct SpaceMap {
    root: Off<SpaceRoot>,
    pieces: Vec<Off<u64>>,
    block_count: u64,
    /// By word of the bitmap: blocks that are reserved or settling.
    held: BTreeMap<u64, u64>,
    /// No row of blocks reaches across the beginning of one of these.
    seams: Vec<u64>,
    free: u64,
    /// Where the last search ended.
    cursor: u64,
    /// There is no row of so many free blocks.
    too_long: u64,
    /// Freed, in order of the positions at which that becomes durable.
    settling: VecDeque<(Sealed, Extent)>,
}

impl SpaceMap {
    /// Makes the map of a device of `block_count` blocks, all free.
    pub fn create(transaction: &mut Transaction<'_>, block_count: u64) -> Result<Off<SpaceRoot>, HeapError> {
        let piece_count = block_count.div_ceil(PIECE_BLOCKS);
        let mut pieces: Vec<Off<u64>> = Vec::new();
        for _ in 0..piece_count {
            pieces.push(transaction.allocate_zeroed(PIECE_WORDS * 8, 8)?.cast());
        }
        let pieces = transaction.allocate_slice(&pieces)?;
        transaction.allocate(&SpaceRoot { block_count, used: 0, pieces, piece_count })
    }

    /// The map at `root`. Its bitmap is not read.
    pub fn open(heap: &Heap, root: Off<SpaceRoot>) -> Result<Self, HeapError> {
        let SpaceRoot { block_count, used, pieces, piece_count } = *heap.get(root)?;
        if piece_count != block_count.div_ceil(PIECE_BLOCKS) || used > block_count {
            return Err(HeapError::DamagedTable(root.raw()));
        }
        Ok(Self {
            root,
            pieces: heap.slice(pieces, piece_count)?.to_vec(),
            block_count,
            held: BTreeMap::new(),
            seams: Vec::new(),
            free: block_count - used,
            // A device that was only filled is free from there on.
            cursor: used,
            too_long: u64::MAX,
            settling: VecDeque::new(),
        })
    }

    /// Says that no row of blocks may reach across the beginning of one of these, which ascend.
    pub fn set_seams(&mut self, seams: Vec<u64>) {
        self.seams = seams;
    }

    /// Whether no row of blocks may reach across the beginning of this one.
    pub fn is_seam(&self, block: u64) -> bool {
        self.seams.binary_search(&block).is_ok()
    }

    /// Makes the device longer. Once the transaction is sealed, hand the result to [`SpaceMap::grown`].
    pub fn grow(&self, transaction: &mut Transaction<'_>, block_count: u64) -> Result<Growth, HeapError> {
        assert!(block_count > self.block_count, "a device only grows");
        let (before, mut pieces) = (*transaction.get(self.root)?, self.pieces.clone());
        while (pieces.len() as u64) < block_count.div_ceil(PIECE_BLOCKS) {
            pieces.push(transaction.allocate_zeroed(PIECE_WORDS * 8, 8)?.cast());
        }
        let (list, piece_count) = (transaction.allocate_slice(&pieces)?, pieces.len() as u64);
        transaction.free(before.pieces)?;
        transaction.set(self.root, &SpaceRoot { block_count, pieces: list, piece_count, ..before })?;
        Ok(Growth { block_count, pieces })
    }

    /// Says that the transaction which made the device longer was sealed.
    pub fn grown(&mut self, growth: Growth) {
        self.free += growth.block_count - self.block_count;
        (self.block_count, self.pieces, self.too_long) = (growth.block_count, growth.pieces, u64::MAX);
    }

    /// The blocks of the arena that the map is made of: offset and bytes. For checkers.
    pub fn parts(&self, heap: &Heap) -> Result<Vec<(u64, u64)>, HeapError> {
        let list = heap.get(self.root)?.pieces;
        let mut parts = vec![(self.root.raw(), size_of::<SpaceRoot>() as u64)];
        parts.push((list.raw(), self.pieces.len() as u64 * 8));
        parts.extend(self.pieces.iter().map(|piece| (piece.raw(), PIECE_WORDS * 8)));
        Ok(parts)
    }

    /// Word `index` of the bitmap in the arena: blocks `64 * index` and the 63 after it; 1 is in use. For checkers.
    pub fn word(&self, heap: &Heap, index: u64) -> Result<u64, HeapError> {
        let bad = HeapError::OutOfBounds { offset: index * 64, length: 64 };
        let piece = self.pieces.get((index / PIECE_WORDS) as usize).ok_or(bad)?;
        heap.get(piece.element(index % PIECE_WORDS)).copied()
    }

    /// Blocks of the device.
    pub fn block_count(&self) -> u64 {
        self.block_count
    }

    /// Blocks that can be handed out now.
    pub fn free_blocks(&self) -> u64 {
        self.free
    }

    /// Blocks that the heap refers to.
    pub fn used_blocks(&self, heap: &Heap) -> Result<u64, HeapError> {
        Ok(heap.get(self.root)?.used)
    }

    /// The first position whose persistence would give blocks back, if any are waiting for one.
    #[inline]
    pub fn settles_at(&self) -> Option<Sealed> {
        self.settling.front().map(|&(sealed, _)| sealed)
    }

    /// Reserves `count` blocks in a row, the first that fit after the last ones found. `None` if there is no such row:
    /// nothing changed, and a retry helps after frees have settled.
    pub fn reserve(&mut self, heap: &Heap, count: u64) -> Result<Option<Reservation>, HeapError> {
        if count == 0 || self.free < count || count >= self.too_long {
            return Ok(None);
        }
        let first = self.cursor / SEGMENT_BLOCKS * SEGMENT_BLOCKS;
        for starts in [first..self.block_count, 0..first] {
            if let Some(start) = self.find(heap, starts, count)? {
                return Ok(Some(self.hold(Extent { start, count })));
            }
        }
        self.too_long = count;
        Ok(None)
    }

    /// Reserves the first free blocks in a row among these, at least one and at most `most`.
    pub fn reserve_within(
        &mut self,
        heap: &Heap,
        blocks: Range<u64>,
        most: u64,
    ) -> Result<Option<Reservation>, HeapError> {
        let end = blocks.end.min(self.block_count);
        let start = self.next(heap, blocks.start..end, true)?;
        if start >= end {
            return Ok(None);
        }
        let end = self.next(heap, start..end.min(start + most).min(self.seam_after(start)), false)?;
        Ok(Some(self.hold(Extent { start, count: end - start })))
    }

    /// Makes reserved blocks part of the heap. If the transaction is not sealed, `reservation` is still what it was: keep
    /// it until the seal, then hand it to [`SpaceMap::published`], or [`SpaceMap::cancel`] it.
    pub fn publish(
        &self,
        transaction: &mut Transaction<'_>,
        reservation: &Reservation,
    ) -> Result<(), HeapError> {
        self.set_used(transaction, reservation.0, true)
    }

    /// Gives reserved blocks back that were not published.
    pub fn cancel(&mut self, reservation: Reservation) {
        self.release(reservation.0);
    }

    /// Says that the transaction which published these blocks was sealed.
    pub fn published(&mut self, reservation: Reservation) {
        self.set_held(reservation.0, false);
    }

    /// Frees blocks that the heap refers to.
    pub fn free(&self, transaction: &mut Transaction<'_>, extent: Extent) -> Result<Freed, HeapError> {
        self.set_used(transaction, extent, false)?;
        Ok(Freed(extent))
    }

    /// Says that the transaction which freed these blocks was sealed at `sealed`.
    pub fn settle(&mut self, freed: Freed, sealed: Sealed) {
        self.set_held(freed.0, true);
        self.settling.push_back((sealed, freed.0));
    }

    /// Lets the blocks be handed out again whose frees are durable, everything up to `persisted` being so.
    pub fn reclaim(&mut self, persisted: Sealed, proof: Persisted) {
        self.reclaim_while(persisted, proof, |_| true);
    }

    /// The same, up to the first blocks that may not be used again yet.
    pub fn reclaim_while(&mut self, persisted: Sealed, _: Persisted, may_reuse: impl Fn(Extent) -> bool) {
        while let Some(&(sealed, extent)) = self.settling.front()
            && sealed <= persisted
            && may_reuse(extent)
        {
            self.settling.pop_front();
            self.release(extent);
        }
    }

    /// The first row of `count` free blocks that begins among `starts`. The cursor follows, so a search that has missed a page gets on.
    fn find(&mut self, heap: &Heap, mut starts: Range<u64>, count: u64) -> Result<Option<u64>, HeapError> {
        while !starts.is_empty() {
            self.cursor = starts.start;
            let segment_end = starts.end.min((starts.start + 1).next_multiple_of(SEGMENT_BLOCKS));
            let start = self.next(heap, starts.start..segment_end, true)?;
            starts.start = start;
            if start < segment_end {
                let limit = (start + count).min(self.seam_after(start));
                starts.start = self.next(heap, start..limit, false)?;
                if starts.start == start + count {
                    self.cursor = start;
                    return Ok(Some(start));
                }
            }
        }
        Ok(None)
    }

    fn seam_after(&self, block: u64) -> u64 {
        let next = self.seams.get(self.seams.partition_point(|seam| *seam <= block));
        next.map_or(self.block_count, |seam| self.block_count.min(*seam))
    }

    /// The first of these blocks that can be handed out, or that cannot; their end if there is none.
    fn next(&self, heap: &Heap, blocks: Range<u64>, is_free: bool) -> Result<u64, HeapError> {
        let extent = Extent { start: blocks.start, count: blocks.end.saturating_sub(blocks.start) };
        for (word, mask) in words(extent).filter(|_| extent.count > 0) {
            let busy = match self.word(heap, word) {
                // Blocks of which nothing is known are never handed out.
                Ok(u64::MAX) | Err(HeapError::DamagedPage(_)) => u64::MAX,
                used => used? | self.held.get(&word).copied().unwrap_or(0),
            };
            let found = if is_free { !busy } else { busy } & mask;
            if found != 0 {
                return Ok(word * 64 + u64::from(found.trailing_zeros()));
            }
        }
        Ok(blocks.end)
    }

    fn hold(&mut self, extent: Extent) -> Reservation {
        self.set_held(extent, true);
        self.free = self.free.saturating_sub(extent.count);
        Reservation(extent)
    }

    fn release(&mut self, extent: Extent) {
        self.set_held(extent, false);
        (self.free, self.too_long) = (self.block_count.min(self.free + extent.count), u64::MAX);
    }

    fn set_held(&mut self, extent: Extent, is_held: bool) {
        for (word, mask) in words(extent) {
            let bits = self.held.entry(word).or_default();
            debug_assert_eq!(
                *bits & mask,
                if is_held { 0 } else { mask },
                "blocks of {extent:?} are used twice"
            );
            *bits ^= mask;
            if *bits == 0 {
                self.held.remove(&word);
            }
        }
    }

    fn set_used(
        &self,
        transaction: &mut Transaction<'_>,
        extent: Extent,
        used: bool,
    ) -> Result<(), HeapError> {
        let bad = HeapError::OutOfBounds { offset: extent.start, length: extent.count };
        let end = extent.start.checked_add(extent.count).ok_or(bad)?;
        if extent.count == 0 || end > self.block_count {
            return Err(bad);
        }
        for (word, mask) in words(extent) {
            let off = self.pieces[(word / PIECE_WORDS) as usize].element(word % PIECE_WORDS);
            let bits = *transaction.get(off)?;
            if bits & mask != if used { 0 } else { mask } {
                return Err(HeapError::NotAllocated(extent.start));
            }
            transaction.set(off, &(bits ^ mask))?;
        }
        let field = crate::field!(self.root, SpaceRoot, used);
        let count = *transaction.get(field)?;
        let count = if used { count.checked_add(extent.count) } else { count.checked_sub(extent.count) };
        transaction.set(field, &count.ok_or(HeapError::DamagedTable(self.root.raw()))?)
    }
}

/// The words of a bitmap that hold an extent's bits, with those bits.
fn words(extent: Extent) -> impl Iterator<Item = (u64, u64)> {
    let end = extent.start + extent.count;
    (extent.start / 64..end.div_ceil(64)).map(move |word| {
        let low = extent.start.saturating_sub(word * 64);
        let high = (end - word * 64).min(64);
        let mask = if high - low == 64 { u64::MAX } else { ((1 << (high - low)) - 1) << low };
        (word, mask)
    })
}
