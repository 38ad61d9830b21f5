//! The allocator: which parts of the arena are blocks in use.
//!
//! # Invariants
//!
//! * The truth is in the arena. The chunk table says what a chunk is used for. For a run, the bitmap table says which
//!   of its blocks are allocated. Memory holds only a summary of each zone, so the tables can be paged out.
//! * The bitmap of a chunk that is no run is all zeros, as are bits beyond a run's last block.
//! * A run always has an allocated block at the end of a transaction: an empty one goes back to the free chunks. So the
//!   free space after everything is freed is that before anything was allocated. A heap with a log can have an empty run
//!   if a release up to 0.3.0 stored it, so opening accepts one there, and counts it as full.
//! * A block freed by a transaction is allocated again only after that transaction was sealed.
//! * No block is allocated on a damaged page. An allocation gives up no space for a page that may come back.
//!
//! An allocation from a run changes one word of a bitmap, and so does a free. In an added zone the summary changes, too.

mod classes;
mod skipped;
mod survey;
#[cfg(test)]
mod tests;
mod zones;

use std::{mem::offset_of, ops::Range};

pub(crate) use classes::CLASS_BYTES;
use classes::{blocks, class_of};
use skipped::{Skipped, is_of_a_page};
pub use survey::{ClassUsage, Usage};
use zerocopy::IntoBytes;
use zones::{Zone, ZoneSet, Zones, bit_of, chunks_of};

use crate::{
    HeapError, PAGE_BYTES,
    layout::{
        ARENA_BYTES_MAX, ArenaHeader, CHUNK_BYTES, HEADER_OFFSET, Layout, SUMMARY_BYTES, ZONE_BYTES,
        ZONE_CHUNKS, chunk_start,
    },
    ledger::{Journal, Ledger},
};

const CLASS_COUNT: usize = CLASS_BYTES.len();
/// What a heap takes at most for one more block of each size class.
pub const RUN_OF_EACH_CLASS_BYTES: u64 = CLASS_COUNT as u64 * CHUNK_BYTES;

const KIND_FREE: u8 = 0;
const KIND_RUN: u8 = 1;
const KIND_EXTENT: u8 = 2;

/// What the entry of a chunk says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    /// It is free, or a later chunk of an extent.
    Free,
    Run {
        class: u8,
    },
    /// The first of `chunks` chunks of one block.
    Extent {
        chunks: u32,
    },
}

impl Use {
    #[inline]
    fn to_entry(self) -> u64 {
        match self {
            Use::Free => u64::from(KIND_FREE),
            Use::Run { class } => u64::from(KIND_RUN) | u64::from(class) << 8,
            Use::Extent { chunks } => u64::from(KIND_EXTENT) | u64::from(chunks) << 32,
        }
    }
}

/// What the chunk table says of `chunk`, if it can be.
#[inline]
fn entry(ledger: &Ledger, chunk: u32) -> Result<Use, HeapError> {
    let (damaged, word) =
        (HeapError::DamagedTable(chunk_start(chunk)), ledger.word(ledger.layout.chunk_entry(chunk))?);
    let (class, chunks) = ((word >> 8) as u8, (word >> 32) as u32);
    let room = || match ledger.layout.first_chunks() {
        first if first.contains(&chunk) => first.end - chunk,
        _ => ZONE_CHUNKS - chunk % ZONE_CHUNKS,
    };
    let usage = match word as u8 {
        KIND_FREE => Use::Free,
        KIND_RUN if usize::from(class) < CLASS_COUNT => Use::Run { class },
        KIND_EXTENT if (1..=room()).contains(&chunks) => Use::Extent { chunks },
        _ => return Err(damaged),
    };
    if usage.to_entry() == word { Ok(usage) } else { Err(damaged) }
}

/// A block in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    chunk: u32,
    /// Which block of a run; 0 for an extent.
    index: u32,
    usage: Use,
}

/// The run from which a class is allocated. It has a free block.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    chunk: u32,
    /// No word of its bitmap before this one has a free block.
    word: u32,
}

/// Finds space fast, without keeping anything in memory for each chunk.
pub(crate) struct Allocator {
    layout: Layout,
    zones: Zones,
    cursors: [Option<Cursor>; CLASS_COUNT],
    /// Zones with free chunks whose pages may still take room on the device.
    pub freed: ZoneSet,
    /// Free chunks that the running transaction must leave.
    pub spare_chunks: u64,
    /// Chunks that may be in use, if the arena grows.
    pub chunks_max: Option<u64>,
}

impl Allocator {
    /// Reads the tables of the chunks that the heap was made with, and the summaries of added zones. No block is looked at.
    pub fn open(ledger: &Ledger) -> Result<Self, HeapError> {
        let (zones, mut freed) = (Zones::new(survey::summaries(ledger)?), ZoneSet::default());
        (0..zones.count()).filter(|zone| zones.get(*zone).free != 0).for_each(|zone| freed.insert(zone));
        let cursors = [None; CLASS_COUNT];
        Ok(Self { layout: ledger.layout, zones, cursors, freed, spare_chunks: 0, chunks_max: None })
    }

    /// Allocates a block of at least `bytes`, aligned to `align`, and gives its offset.
    #[inline]
    pub fn allocate(&mut self, ledger: &mut Ledger, bytes: u64, align: u64) -> Result<u64, HeapError> {
        let (offset, got) = match class_of(bytes, align) {
            Some(class) => self.allocate_small(ledger, class)?,
            None => self.allocate_large(ledger, bytes)?,
        };
        ledger.allocated(offset, got);
        Ok(offset)
    }

    fn allocate_small(&mut self, ledger: &mut Ledger, class: u8) -> Result<(u64, u64), HeapError> {
        if let Some(cursor) = self.cursors[usize::from(class)] {
            match self.take_block(ledger, class, cursor) {
                Err(error) if is_of_a_page(error) => self.cursors[usize::from(class)] = None,
                taken => return taken,
            }
        }
        self.skipping(|allocator, skipped| allocator.allocate_in_next_run(ledger, class, skipped))
    }

    /// Makes a search that goes past pages which cannot be loaded.
    #[cold]
    fn skipping<T>(&mut self, search: impl FnOnce(&mut Self, &mut Skipped) -> T) -> T {
        let mut skipped = Skipped::default();
        let found = search(self, &mut skipped);
        skipped.put_back(&mut self.zones);
        found
    }

    fn allocate_in_next_run(
        &mut self,
        ledger: &mut Ledger,
        class: u8,
        skipped: &mut Skipped,
    ) -> Result<(u64, u64), HeapError> {
        loop {
            let cursor = self.next_run(ledger, class, skipped)?;
            match self.take_block(ledger, class, cursor) {
                Err(error) if is_of_a_page(error) => {
                    let (zone, partial) = bit_of(cursor.chunk);
                    skipped.note(
                        ledger,
                        error,
                        zone,
                        Zone { partial, classes: 1 << class, ..Zone::default() },
                    )?;
                    self.zones.change(zone, |zone| zone.partial &= !partial);
                }
                taken => return taken,
            }
        }
    }

    #[inline]
    fn take_block(&mut self, ledger: &mut Ledger, class: u8, at: Cursor) -> Result<(u64, u64), HeapError> {
        let (size, count, bitmap) =
            (CLASS_BYTES[usize::from(class)], blocks(class), self.layout.bitmap(at.chunk));
        let (word, bits) = first_free(ledger, bitmap, count, at.word)?
            .ok_or(HeapError::DamagedTable(chunk_start(at.chunk)))?;
        let bit = bits.trailing_ones();
        let offset = chunk_start(at.chunk) + u64::from((word * 64 + bit) * size);
        ledger.arena.claim(offset, size.into());
        ledger.arena.require(offset, size.into())?;
        ledger.set_word(bitmap + u64::from(word) * 8, bits | 1 << bit)?;
        let next = match bits | 1 << bit == word_mask(count, word) {
            true => first_free(ledger, bitmap, count, word + 1)?.map(|(word, _)| word),
            false => Some(word),
        };
        self.cursors[usize::from(class)] = next.map(|word| Cursor { word, ..at });
        let (zone, chunk_bit) = bit_of(at.chunk);
        self.zones.change(zone, |zone| {
            zone.used_bytes = zone.used_bytes.saturating_add(size);
            zone.spare_bytes = zone.spare_bytes.saturating_sub(size);
            if next.is_none() {
                zone.partial &= !chunk_bit;
            }
        });
        Ok((offset, size.into()))
    }

    /// The lowest run of `class` with a free block, or a new one.
    fn next_run(
        &mut self,
        ledger: &mut Ledger,
        class: u8,
        skipped: &mut Skipped,
    ) -> Result<Cursor, HeapError> {
        while let Some(zone) = self.zones.first_of_class(class).filter(|_| !skipped.are_many()) {
            for chunk in chunks_of(zone, self.zones.get(zone).partial) {
                match entry(ledger, chunk) {
                    Ok(usage) if usage == (Use::Run { class }) => {
                        // An empty one may have lost its bitmap.
                        if is_empty(ledger, self.layout.bitmap(chunk), blocks(class)) != Ok(true) {
                            return Ok(Cursor { chunk, word: 0 });
                        }
                    }
                    Ok(_) => {}
                    Err(error) => {
                        skipped.note(ledger, error, zone, Zone { classes: 1 << class, ..Zone::default() })?
                    }
                }
            }
            self.zones.change(zone, |zone| zone.classes &= !(1 << class));
        }
        let size = CLASS_BYTES[usize::from(class)];
        let chunk = self.take_chunks(ledger, Use::Run { class }, size.into(), skipped)?;
        let (zone, bit) = bit_of(chunk);
        self.zones.change(zone, |zone| {
            zone.spare_bytes = zone.spare_bytes.saturating_add(blocks(class) * size);
            zone.partial |= bit;
            zone.classes |= 1 << class;
        });
        Ok(Cursor { chunk, word: 0 })
    }

    fn allocate_large(&mut self, ledger: &mut Ledger, bytes: u64) -> Result<(u64, u64), HeapError> {
        let chunks = u32::try_from(bytes.div_ceil(CHUNK_BYTES)).map_err(|_| HeapError::NoSpace(bytes))?;
        let usage = Use::Extent { chunks };
        let chunk =
            self.skipping(|allocator, skipped| allocator.take_chunks(ledger, usage, bytes, skipped))?;
        for part in chunk..chunk + chunks {
            let add = |zone: &mut Zone| zone.used_bytes = zone.used_bytes.saturating_add(CHUNK_BYTES as u32);
            self.zones.change(part / ZONE_CHUNKS, add);
        }
        Ok((chunk_start(chunk), u64::from(chunks) * CHUNK_BYTES))
    }

    /// The first of the lowest `count` free chunks in a row. `None`: there is no space.
    fn find_chunks(&mut self, ledger: &mut Ledger, count: u32) -> Result<Option<u32>, HeapError> {
        while self.chunks_left() >= u64::from(count) + self.spare_chunks {
            let found = self.zones.find_chunks(count);
            if found.is_some() || count >= ZONE_CHUNKS || !self.add_zone(ledger)? {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Gives the lowest free chunks in a row a use, for a block of `bytes`. Returns the first one.
    fn take_chunks(
        &mut self,
        ledger: &mut Ledger,
        usage: Use,
        bytes: u64,
        skipped: &mut Skipped,
    ) -> Result<u32, HeapError> {
        let count = if let Use::Extent { chunks } = usage { chunks } else { 1 };
        loop {
            let Some(chunk) = self.find_chunks(ledger, count)? else {
                // `NoSpace` tells the caller to try the reserve.
                let failure = skipped.of_chunks.filter(|_| self.chunks_left() == 0);
                return Err(failure.unwrap_or(HeapError::NoSpace(bytes)));
            };
            let entered = self.enter(ledger, chunk, usage);
            for (zone, free) in (chunk..chunk + count).map(bit_of) {
                if let Err(error) = entered {
                    skipped.note(ledger, error, zone, Zone { free, ..Zone::default() })?;
                }
                self.zones.change(zone, |zone| zone.free &= !free);
            }
            if entered.is_ok() {
                ledger.arena.note_end(chunk_start(chunk + count));
                ledger.arena.claim(chunk_start(chunk), u64::from(count) * CHUNK_BYTES);
                return Ok(chunk);
            }
        }
    }

    /// Writes the entry of a free chunk, but not that of a run whose bitmap cannot be read: it would stay empty.
    fn enter(&self, ledger: &mut Ledger, chunk: u32, usage: Use) -> Result<(), HeapError> {
        if matches!(usage, Use::Run { .. }) {
            ledger.word(self.layout.bitmap(chunk))?;
        }
        ledger.set_word(self.layout.chunk_entry(chunk), usage.to_entry())
    }

    /// Makes the arena longer by a zone, if it may grow.
    fn add_zone(&mut self, ledger: &mut Ledger) -> Result<bool, HeapError> {
        let start = u64::from(self.zones.count()) * ZONE_BYTES;
        let may_grow = self.chunks_max.is_some() && !matches!(ledger.journal, Journal::Pmem(_));
        if !may_grow || start + ZONE_BYTES > ARENA_BYTES_MAX || ledger.arena.grow(start + ZONE_BYTES).is_err()
        {
            return Ok(false);
        }
        let added = self.zones.count() + 1 - self.layout.first_added_zone();
        ledger.set_word(HEADER_OFFSET + offset_of!(ArenaHeader, added_zones) as u64, added.into())?;
        // Nothing was ever stored there.
        ledger.arena.claim(start, CHUNK_BYTES);
        let zone = self.zones.add();
        self.zones.change(zone, |zone| zone.free = !1);
        Ok(true)
    }

    /// The block in use that starts at `offset`.
    #[inline]
    pub fn block_at(&self, ledger: &Ledger, offset: u64) -> Result<(Block, u64), HeapError> {
        let not_allocated = HeapError::NotAllocated(offset);
        let (chunk, within) = ((offset / CHUNK_BYTES) as u32, (offset % CHUNK_BYTES) as u32);
        if offset / ZONE_BYTES >= u64::from(self.zones.count()) || !self.layout.holds_blocks(chunk) {
            return Err(not_allocated);
        }
        let usage = entry(ledger, chunk)?;
        match usage {
            Use::Run { class } => {
                let size = CLASS_BYTES[usize::from(class)];
                let index = within / size;
                if index * size != within || index >= blocks(class) {
                    return Err(not_allocated);
                }
                let bits = ledger.word(self.layout.bitmap(chunk) + u64::from(index / 64) * 8)?;
                if bits >> (index % 64) & 1 == 0 {
                    return Err(not_allocated);
                }
                Ok((Block { chunk, index, usage }, u64::from(size)))
            }
            Use::Extent { chunks } if within == 0 => {
                Ok((Block { chunk, index: 0, usage }, u64::from(chunks) * CHUNK_BYTES))
            }
            _ => Err(not_allocated),
        }
    }

    /// Frees a block; at the end of a transaction only, because it may be allocated again at once.
    pub fn release(&mut self, ledger: &mut Ledger, block: Block) -> Result<(), HeapError> {
        let Block { chunk, index, usage } = block;
        match usage {
            Use::Run { class } => self.release_small(ledger, class, chunk, index),
            Use::Extent { chunks } if !self.is_free(chunk) => {
                self.free_chunks(ledger, chunk..chunk + chunks, |zone| {
                    zone.used_bytes = zone.used_bytes.saturating_sub(CHUNK_BYTES as u32);
                })
            }
            Use::Extent { .. } | Use::Free => Err(HeapError::NotAllocated(chunk_start(chunk))),
        }
    }

    #[inline]
    fn release_small(
        &mut self,
        ledger: &mut Ledger,
        class: u8,
        chunk: u32,
        index: u32,
    ) -> Result<(), HeapError> {
        let (size, count, bitmap) =
            (CLASS_BYTES[usize::from(class)], blocks(class), self.layout.bitmap(chunk));
        let (word, bit) = (index / 64, 1 << (index % 64));
        let bits = ledger.word(bitmap + u64::from(word) * 8)?;
        if bits & bit == 0 {
            return Err(HeapError::NotAllocated(chunk_start(chunk) + u64::from(index * size)));
        }
        ledger.set_word(bitmap + u64::from(word) * 8, bits & !bit)?;
        let (zone, chunk_bit) = bit_of(chunk);
        let was_full = self.zones.get(zone).partial & chunk_bit == 0;
        self.zones.change(zone, |zone| {
            zone.used_bytes = zone.used_bytes.saturating_sub(size);
            zone.spare_bytes = zone.spare_bytes.saturating_add(size);
            zone.partial |= chunk_bit;
            zone.classes |= 1 << class;
        });
        let cursor = &mut self.cursors[usize::from(class)];
        if bits == bit && is_empty(ledger, bitmap, count)? {
            cursor.take_if(|cursor| cursor.chunk == chunk);
            return self.free_chunks(ledger, chunk..chunk + 1, |zone| {
                zone.spare_bytes = zone.spare_bytes.saturating_sub(count * size);
                zone.partial &= !chunk_bit;
            });
        }
        match cursor {
            Some(cursor) if cursor.chunk == chunk => cursor.word = cursor.word.min(word),
            // The block's page and its bitmap are in memory now, and probably in the processor's cache.
            _ if was_full => *cursor = Some(Cursor { chunk, word }),
            _ => {}
        }
        Ok(())
    }

    /// Frees the chunks of a run or an extent; `count` changes the summary once for each.
    fn free_chunks(
        &mut self,
        ledger: &mut Ledger,
        chunks: Range<u32>,
        count: impl Fn(&mut Zone),
    ) -> Result<(), HeapError> {
        ledger.set_word(self.layout.chunk_entry(chunks.start), Use::Free.to_entry())?;
        for (zone, bit) in chunks.map(bit_of) {
            self.zones.change(zone, |zone| {
                count(zone);
                zone.free |= bit;
            });
            self.freed.insert(zone);
        }
        Ok(())
    }

    /// Writes the summaries of the added zones that the running transaction has changed: the last step before its seal.
    #[inline]
    pub fn store_summaries(&self, ledger: &mut Ledger) -> Result<(), HeapError> {
        let first = self.layout.first_added_zone();
        for (zone, before, now) in self.zones.changed().filter(|(zone, ..)| *zone >= first) {
            let [before, now]: [[u64; 4]; 2] = zerocopy::transmute!([*before, *now]);
            for index in (0..4).filter(|index| before[*index] != now[*index]) {
                let place = self.layout.summary(zone) + index as u64 * 8;
                match ledger.set_word(place, now[index]) {
                    Err(HeapError::DamagedPage(_)) => {
                        self.restore_summaries(ledger, zone);
                        ledger.set_word(place, now[index])?;
                    }
                    stored => stored?,
                }
            }
        }
        Ok(())
    }

    /// Gives the damaged page with the summary of `zone` its content from memory, as it was before the running transaction.
    #[cold]
    fn restore_summaries(&self, ledger: &Ledger, zone: u32) {
        let place = self.layout.summary(zone);
        let first = zone - (place % PAGE_BYTES / SUMMARY_BYTES) as u32;
        let zones = first..first + (PAGE_BYTES / SUMMARY_BYTES) as u32;
        let page: Vec<Zone> = zones.map(|zone| self.zones.sealed(zone)).collect();
        ledger.arena.restore(place / PAGE_BYTES, page.as_bytes());
    }

    /// Ends a transaction that was sealed.
    #[inline]
    pub fn keep(&mut self) {
        self.zones.keep();
    }

    /// Ends a transaction whose changes of the arena were taken back.
    pub fn undo(&mut self) {
        if !self.zones.undo() {
            return;
        }
        // Frees come last in a transaction. So a run that had a free block before it has kept its class.
        let has_room = |(zone, bit)| zone < self.zones.count() && self.zones.get(zone).partial & bit != 0;
        for cursor in &mut self.cursors {
            *cursor = cursor.filter(|at| has_room(bit_of(at.chunk))).map(|at| Cursor { word: 0, ..at });
        }
    }

    /// Whether the arena has this chunk, and it is free.
    pub fn is_free(&self, chunk: u32) -> bool {
        let (zone, bit) = bit_of(chunk);
        zone < self.zones.count() && self.zones.get(zone).free & bit != 0
    }

    /// The end of the last chunk in use, or of the last zone that was added.
    pub fn end(&self) -> u64 {
        if self.zones.count() > self.layout.first_added_zone() {
            return u64::from(self.zones.count()) * ZONE_BYTES;
        }
        let last = self.layout.first_chunks().rfind(|chunk| !self.is_free(*chunk));
        last.map_or(self.layout.chunks, |chunk| chunk_start(chunk + 1))
    }

    /// Chunks for blocks that the arena has.
    #[inline]
    fn chunk_count(&self) -> u64 {
        let added = self.zones.count() - self.layout.first_added_zone();
        self.layout.chunk_count + u64::from(added) * u64::from(ZONE_CHUNKS - 1)
    }

    #[inline]
    pub fn chunks_used(&self) -> u64 {
        self.chunk_count() - self.zones.totals().free_chunks
    }

    /// Bytes of the free blocks of runs.
    pub fn spare_bytes(&self) -> u64 {
        self.zones.totals().spare_bytes
    }

    /// Chunks that can still be taken.
    fn chunks_left(&self) -> u64 {
        self.chunks_max.map_or(self.zones.totals().free_chunks, |max| max.saturating_sub(self.chunks_used()))
    }

    /// (used bytes, free bytes), without walking anything that grows.
    pub fn used_and_free(&self) -> (u64, u64) {
        let totals = self.zones.totals();
        (totals.used_bytes, totals.spare_bytes + self.chunks_left() * CHUNK_BYTES)
    }
}

/// The first word from `from` on with a free block, in the bitmap of a run of `count` blocks: its index and its bits.
#[inline]
fn first_free(ledger: &Ledger, bitmap: u64, count: u32, from: u32) -> Result<Option<(u32, u64)>, HeapError> {
    for word in from..count.div_ceil(64) {
        let bits = ledger.word(bitmap + u64::from(word) * 8)?;
        if !bits & word_mask(count, word) != 0 {
            return Ok(Some((word, bits)));
        }
    }
    Ok(None)
}

fn is_empty(ledger: &Ledger, bitmap: u64, count: u32) -> Result<bool, HeapError> {
    for word in 0..count.div_ceil(64) {
        if ledger.word(bitmap + u64::from(word) * 8)? != 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The bits of `word` that stand for blocks, in a run of `count`.
#[inline]
fn word_mask(count: u32, word: u32) -> u64 {
    match count - word * 64 {
        64.. => u64::MAX,
        bits => (1 << bits) - 1,
    }
}

/// Whether the sizes of the tables agree with what is written there.
const _: () = {
    let mut class = 0;
    while class < CLASS_COUNT {
        assert!(blocks(class as u8) as u64 <= crate::layout::BITMAP_BYTES * 8);
        assert!(CLASS_BYTES[class].is_multiple_of(16));
        class += 1;
    }
};
