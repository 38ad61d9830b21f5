//! Reading the allocator's tables as a whole: when a heap is opened, and for checkers.

use std::ops::Range;

use super::{
    Allocator, CLASS_BYTES, CLASS_COUNT, Use, blocks, entry, word_mask,
    zones::{Zone, bit_of},
};
use crate::{
    HeapError,
    layout::{ArenaHeader, CHUNK_BYTES, HEADER_OFFSET, ZONE_CHUNKS, chunk_start},
    ledger::Ledger,
};

/// Numbers of one size class.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClassUsage {
    /// Bytes of a block.
    pub block_bytes: u32,
    /// Chunks cut into such blocks.
    pub runs: u64,
    /// Blocks in use.
    pub blocks_used: u64,
    /// Blocks of those runs that are free.
    pub blocks_free: u64,
}

/// How the arena's space is used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Bytes that blocks can have before the arena grows.
    pub capacity_bytes: u64,
    /// Bytes of blocks in use, as allocated (rounded up to their class).
    pub used_bytes: u64,
    /// Bytes that can be allocated, in blocks of some size.
    pub free_bytes: u64,
    /// Bytes in chunks that any size can use.
    pub free_chunk_bytes: u64,
    /// The largest block that can be allocated.
    pub largest_free_bytes: u64,
    /// Large blocks in use.
    pub extents: u64,
    /// By size of small blocks, ascending; classes without a run are left out.
    pub classes: Vec<ClassUsage>,
}

impl Usage {}

/// The summaries of all zones. Those on a damaged page are derived from the tables again.
pub(super) fn summaries(ledger: &Ledger) -> Result<Vec<Zone>, HeapError> {
    let layout = &ledger.layout;
    let added = ledger.arena.value::<ArenaHeader>(0, HEADER_OFFSET)?.added_zones as u32;
    let mut zones = vec![Zone::default(); (layout.first_added_zone() + added) as usize];
    derive(ledger, layout.first_chunks(), &mut zones)?;
    for zone in layout.first_added_zone()..layout.first_added_zone() + added {
        match unless_damaged(ledger.arena.value::<Zone>(0, layout.summary(zone)))? {
            Some(stored) if (stored.free | stored.partial) & 1 != 0 => {
                return Err(HeapError::DamagedTable(layout.summary(zone)));
            }
            Some(stored) => zones[zone as usize] = *stored,
            None => derive(ledger, zone * ZONE_CHUNKS + 1..(zone + 1) * ZONE_CHUNKS, &mut zones)?,
        }
    }
    Ok(zones)
}

/// Adds what the tables say of `chunks` to the summaries of their zones. Chunks whose tables lie on a damaged page count as full.
fn derive(ledger: &Ledger, chunks: Range<u32>, zones: &mut [Zone]) -> Result<(), HeapError> {
    let Range { start: mut chunk, end } = chunks;
    // An extent that begins on a damaged page may reach further, and its later chunks look free.
    let mut tail_end = 0;
    while chunk < end {
        let usage = unless_damaged(entry(ledger, chunk))?;
        if usage.is_none() {
            tail_end = chunk + TAIL_CHUNKS;
        }
        let (zone, bit) = bit_of(chunk);
        let zone = &mut zones[zone as usize];
        chunk += 1;
        match usage {
            Some(Use::Free) if chunk > tail_end => zone.free |= bit,
            Some(Use::Run { class }) => {
                let used = unless_damaged(blocks_used(ledger, chunk - 1, class))?.unwrap_or(blocks(class));
                let size = CLASS_BYTES[usize::from(class)];
                zone.used_bytes += used * size;
                zone.spare_bytes += (blocks(class) - used) * size;
                if used < blocks(class) {
                    zone.partial |= bit;
                    zone.classes |= 1 << class;
                }
            }
            Some(Use::Extent { chunks }) => {
                for part in chunk - 1..chunk - 1 + chunks {
                    zones[(part / ZONE_CHUNKS) as usize].used_bytes += CHUNK_BYTES as u32;
                }
                chunk += chunks - 1;
            }
            Some(Use::Free) | None => zone.used_bytes += CHUNK_BYTES as u32,
        }
    }
    Ok(())
}

/// Behind a damaged page of the chunk table, so many chunks count as used: no transaction fills a larger extent.
const TAIL_CHUNKS: u32 = 512;

fn unless_damaged<T>(read: Result<T, HeapError>) -> Result<Option<T>, HeapError> {
    match read {
        Err(HeapError::DamagedPage(_)) => Ok(None),
        read => read.map(Some),
    }
}

/// How many blocks of a run are in use: at least one.
fn blocks_used(ledger: &Ledger, chunk: u32, class: u8) -> Result<u32, HeapError> {
    let (damaged, count, mut used) = (HeapError::DamagedTable(chunk_start(chunk)), blocks(class), 0);
    for word in 0..count.div_ceil(64) {
        let bits = ledger.word(ledger.layout.bitmap(chunk) + u64::from(word) * 8)?;
        if bits & !word_mask(count, word) != 0 {
            return Err(damaged);
        }
        used += bits.count_ones();
    }
    match used {
        // An older release may have left it. But its bitmap may be lost as well, so nothing of it is handed out.
        0 if ledger.arena.residency().is_some() => Ok(count),
        0 => Err(damaged),
        used => Ok(used),
    }
}

impl Allocator {
    /// The chunks that are not free, with their entries. Later chunks of an extent have that of a free one.
    fn entries(&self, ledger: &Ledger) -> impl Iterator<Item = Result<(u32, Use), HeapError>> {
        let chunks = 0..self.zones.count() * ZONE_CHUNKS;
        let taken = chunks.filter(|chunk| ledger.layout.holds_blocks(*chunk) && !self.is_free(*chunk));
        taken.map(|chunk| Ok((chunk, entry(ledger, chunk)?)))
    }

    /// How the space is used, by the tables.
    pub fn usage(&self, ledger: &Ledger) -> Result<Usage, HeapError> {
        let free_chunk_bytes = self.zones.totals().free_chunks * CHUNK_BYTES;
        let mut usage = Usage {
            capacity_bytes: self.chunk_count() * CHUNK_BYTES,
            used_bytes: 0,
            free_bytes: free_chunk_bytes,
            free_chunk_bytes,
            largest_free_bytes: u64::from(self.zones.longest_row()) * CHUNK_BYTES,
            extents: 0,
            classes: Vec::new(),
        };
        let mut classes = [ClassUsage::default(); CLASS_COUNT];
        for found in self.entries(ledger) {
            match found? {
                (_, Use::Free) => {}
                (_, Use::Extent { chunks }) => {
                    usage.extents += 1;
                    usage.used_bytes += u64::from(chunks) * CHUNK_BYTES;
                }
                (chunk, Use::Run { class }) => {
                    let (used, sum) = (blocks_used(ledger, chunk, class)?, &mut classes[usize::from(class)]);
                    sum.block_bytes = CLASS_BYTES[usize::from(class)];
                    sum.runs += 1;
                    sum.blocks_used += u64::from(used);
                    sum.blocks_free += u64::from(blocks(class) - used);
                }
            }
        }
        for class in classes.into_iter().filter(|class| class.runs > 0) {
            let size = u64::from(class.block_bytes);
            usage.used_bytes += class.blocks_used * size;
            usage.free_bytes += class.blocks_free * size;
            if class.blocks_free > 0 {
                usage.largest_free_bytes = usage.largest_free_bytes.max(size);
            }
            usage.classes.push(class);
        }
        Ok(usage)
    }

    /// Calls `visit` with offset and bytes of every block in use, in order.
    pub fn for_each_block(&self, ledger: &Ledger, visit: &mut dyn FnMut(u64, u64)) -> Result<(), HeapError> {
        for found in self.entries(ledger) {
            match found? {
                (_, Use::Free) => {}
                (chunk, Use::Extent { chunks }) => visit(chunk_start(chunk), u64::from(chunks) * CHUNK_BYTES),
                (chunk, Use::Run { class }) => {
                    let size = u64::from(CLASS_BYTES[usize::from(class)]);
                    for word in 0..blocks(class).div_ceil(64) {
                        let mut bits = ledger.word(ledger.layout.bitmap(chunk) + u64::from(word) * 8)?;
                        while bits != 0 {
                            let index = u64::from(word * 64 + bits.trailing_zeros());
                            visit(chunk_start(chunk) + index * size, size);
                            bits &= bits - 1;
                        }
                    }
                }
            }
        }
        Ok(())
    }
}
