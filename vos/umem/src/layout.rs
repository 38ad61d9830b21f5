//! Where things lie in the arena.
//!
//! ```text
//!   0 ┌──────────────────────────┐
//!     │ two super-block copies   │  8 KiB; used on pmem only, elsewhere zeros
//!     ├──────────────────────────┤
//!     │ arena header             │  4 KiB: geometry, root
//!     ├──────────────────────────┤
//!     │ chunk table              │  8 bytes per chunk: what the chunk is used for
//!     ├──────────────────────────┤
//!     │ bitmap table             │  512 bytes per chunk: which blocks of a run are allocated
//!     ├──────────────────────────┤
//!     │ undo log                 │  pmem only, elsewhere empty
//!     ├──────────────────────────┤  aligned to 64 KiB
//!     │ chunks of 64 KiB         │  blocks
//!     └──────────────────────────┘  the size that the heap was made with
//!     ┌──────────────────────────┐  aligned to 4 MiB
//!     │ added zones of 4 MiB     │  each: one chunk of tables, 63 chunks of blocks
//!     └──────────────────────────┘
//! ```
//!
//! The tables of an added zone are 64 slots of 512 bytes: its chunk table, then the bitmaps of its other chunks. In every 1024th
//! added zone the summaries of 1024 zones follow. A chunk's number is its offset divided by its size.

use std::ops::Range;

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::{HeapError, arena::PAGE_BYTES};

/// Bytes of a chunk: the unit in which space is given to size classes and large extents.
pub const CHUNK_BYTES: u64 = 64 * 1024;
/// Bytes of the bitmap of one chunk: a bit per 16 bytes.
pub(crate) const BITMAP_BYTES: u64 = CHUNK_BYTES / 16 / 8;
/// Where the arena header lies.
pub(crate) const HEADER_OFFSET: u64 = 2 * PAGE_BYTES;
/// Chunks of a zone: the unit in which the allocator sums up, and the arena grows.
pub(crate) const ZONE_CHUNKS: u32 = 64;
pub(crate) const ZONE_BYTES: u64 = ZONE_CHUNKS as u64 * CHUNK_BYTES;
/// Bytes of the summary of an added zone, and how many lie together.
pub(crate) const SUMMARY_BYTES: u64 = 32;
const SUMMARIES_TOGETHER: u32 = 1024;
/// The log has 46 bits for an offset.
pub(crate) const ARENA_BYTES_MAX: u64 = 1 << 46;
const CHUNK_ENTRY_BYTES: u64 = 8;
const ARENA_MAGIC: u64 = u64::from_le_bytes(*b"daosaren");

/// The arena header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub(crate) struct ArenaHeader {
    pub magic: u64,
    pub arena_bytes: u64,
    pub chunk_count: u64,
    pub undo_bytes: u64,
    /// The heap's one entry point, set by its user; 0 while there is none.
    pub root: u64,
    /// Zones that were added behind the size that the heap was made with.
    pub added_zones: u64,
    /// Bytes that the heap shares with other data of its user; 0 while it has a fixed size.
    pub shared_bytes: u64,
}

/// Places that follow from the size of an arena and of its undo log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    pub arena_bytes: u64,
    pub chunk_count: u64,
    pub undo_bytes: u64,
    pub chunk_table: u64,
    pub bitmap_table: u64,
    pub undo_log: u64,
    pub chunks: u64,
}

impl Layout {
    /// The layout of an arena of `arena_bytes` with an undo log of `undo_bytes`, both in whole pages.
    pub fn new(arena_bytes: u64, undo_bytes: u64) -> Result<Self, HeapError> {
        let bad = HeapError::BadGeometry(arena_bytes);
        if !(4 * CHUNK_BYTES..=ARENA_BYTES_MAX).contains(&arena_bytes)
            || undo_bytes > arena_bytes / 2
            || !arena_bytes.is_multiple_of(PAGE_BYTES)
            || !undo_bytes.is_multiple_of(PAGE_BYTES)
        {
            return Err(bad);
        }
        // The tables depend on the number of chunks and the room for chunks on the tables: start above and go down.
        let mut chunk_count = arena_bytes / (CHUNK_BYTES + CHUNK_ENTRY_BYTES + BITMAP_BYTES) + 1;
        while chunk_count > 0 {
            let chunk_table = HEADER_OFFSET + PAGE_BYTES;
            let bitmap_table = chunk_table + (chunk_count * CHUNK_ENTRY_BYTES).next_multiple_of(PAGE_BYTES);
            let undo_log = bitmap_table + (chunk_count * BITMAP_BYTES).next_multiple_of(PAGE_BYTES);
            let chunks = (undo_log + undo_bytes).next_multiple_of(CHUNK_BYTES);
            if chunks + chunk_count * CHUNK_BYTES <= arena_bytes {
                return Ok(Self {
                    arena_bytes,
                    chunk_count,
                    undo_bytes,
                    chunk_table,
                    bitmap_table,
                    undo_log,
                    chunks,
                });
            }
            chunk_count -= 1;
        }
        Err(bad)
    }

    /// The header that a new arena of this layout gets.
    pub fn header(&self) -> ArenaHeader {
        ArenaHeader {
            magic: ARENA_MAGIC,
            arena_bytes: self.arena_bytes,
            chunk_count: self.chunk_count,
            undo_bytes: self.undo_bytes,
            root: 0,
            added_zones: 0,
            shared_bytes: 0,
        }
    }

    /// Whether `header` is that of an arena of this layout.
    pub fn agrees_with(&self, header: &ArenaHeader) -> bool {
        let room = (ARENA_BYTES_MAX / ZONE_BYTES).saturating_sub(self.first_added_zone().into());
        ArenaHeader { root: 0, added_zones: 0, shared_bytes: 0, ..*header } == self.header()
            && header.added_zones <= room
    }

    /// Bytes of the arena once so many zones were added.
    pub fn bytes_with(&self, added_zones: u64) -> u64 {
        match added_zones {
            0 => self.arena_bytes,
            zones => (u64::from(self.first_added_zone()) + zones) * ZONE_BYTES,
        }
    }

    /// The chunks for blocks that the heap was made with.
    #[inline]
    pub fn first_chunks(&self) -> Range<u32> {
        let first = (self.chunks / CHUNK_BYTES) as u32;
        first..first + self.chunk_count as u32
    }

    /// The number of the first zone that can be added.
    #[inline]
    pub fn first_added_zone(&self) -> u32 {
        self.arena_bytes.div_ceil(ZONE_BYTES) as u32
    }

    /// Whether `chunk` is one for blocks, if the arena has it.
    #[inline]
    pub fn holds_blocks(&self, chunk: u32) -> bool {
        self.first_chunks().contains(&chunk)
            || chunk / ZONE_CHUNKS >= self.first_added_zone() && !chunk.is_multiple_of(ZONE_CHUNKS)
    }

    /// Where the entry of `chunk` lies in its chunk table.
    #[inline]
    pub fn chunk_entry(&self, chunk: u32) -> u64 {
        self.slot(self.chunk_table, chunk, CHUNK_ENTRY_BYTES)
    }

    /// Where the bitmap of `chunk` lies.
    #[inline]
    pub fn bitmap(&self, chunk: u32) -> u64 {
        self.slot(self.bitmap_table, chunk, BITMAP_BYTES)
    }

    #[inline]
    fn slot(&self, first_table: u64, chunk: u32, bytes: u64) -> u64 {
        let first = self.first_chunks();
        match chunk < first.end {
            true => first_table + u64::from(chunk - first.start) * bytes,
            false => u64::from(chunk / ZONE_CHUNKS) * ZONE_BYTES + u64::from(chunk % ZONE_CHUNKS) * bytes,
        }
    }

    /// Where the summary of an added zone lies.
    pub fn summary(&self, zone: u32) -> u64 {
        let slot = (zone - self.first_added_zone()) % SUMMARIES_TOGETHER;
        u64::from(zone - slot) * ZONE_BYTES + CHUNK_BYTES / 2 + u64::from(slot) * SUMMARY_BYTES
    }
}

/// Where `chunk` lies.
#[inline]
pub(crate) fn chunk_start(chunk: u32) -> u64 {
    u64::from(chunk) * CHUNK_BYTES
}

const _: () = {
    assert!(ZONE_CHUNKS as u64 * CHUNK_ENTRY_BYTES <= BITMAP_BYTES);
    assert!(ZONE_CHUNKS as u64 * BITMAP_BYTES <= CHUNK_BYTES / 2);
    assert!(SUMMARIES_TOGETHER as u64 * SUMMARY_BYTES <= CHUNK_BYTES / 2);
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_and_chunks_fit_without_overlap_at_every_size() {
        for pages in (64..40_000u64).step_by(37) {
            for undo_pages in [0, 16] {
                let layout = Layout::new(pages * PAGE_BYTES, undo_pages * PAGE_BYTES).expect("a layout");
                let last = layout.first_chunks().end - 1;
                assert!(layout.bitmap_table >= layout.chunk_entry(last) + CHUNK_ENTRY_BYTES);
                assert!(layout.undo_log >= layout.bitmap(last) + BITMAP_BYTES);
                assert!(layout.chunks >= layout.undo_log + layout.undo_bytes);
                assert!(chunk_start(last + 1) <= layout.arena_bytes);
            }
        }
        assert!(Layout::new(4096, 0).is_err());
        assert!(Layout::new((1 << 20) + 1, 0).is_err());
    }
}
