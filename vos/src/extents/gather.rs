//! Runs of small extents in the arena, and their replacement by extents on the block tier.
//!
//! # Invariants
//!
//! * A run consists of neighbours that were aggregated in one range of epochs, and are wholly visible at its end. No other epoch of that
//!   range can be read. So one extent with the newest of their epochs gives every reader the same bytes.
//! * Listing a run verifies its bytes against their checksums.
//! * The bytes that a container counts stay the same: extents that share their data are left alone.

use std::ops::Range;

use daos_types::{Checksum, EpochRange};
use daos_umem::Heap;
use daos_xstream::{BLOCK_BYTES, IoBuffer};

use super::{
    ExtentSource, Holder, Scratch, chunk_range,
    compact::place_extent,
    corrupt,
    data::chunks_of,
    locate,
    resolve::{Limit, resolve_at_most},
    write::{Source, unlink_keeping_blocks},
};
use crate::{
    Checksums, Error,
    age::punched_above,
    editor::Editor,
    memory,
    records::{AGED, ArrayHead, Extent, PUNCHED, REBUILD, STORED, VIEW},
};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// One checksum for each block: a small read loads no more than it needs, and trimming frees every page that is overwritten.
const CHUNK_BYTES: u32 = BLOCK_BYTES as u32;
/// A window with more extents than this stays as it is, until aggregation has merged them.
const WINDOW: Limit = Limit { looked_at: 8192, candidates: 1024 };
/// Extents that one transaction replaces.
const EXTENTS_MAX: usize = 256;

/// Neighbours that become one extent.
#[derive(Debug)]
struct Run {
    range: Range<u64>,
    /// The extent whose epoch and writer the run gets.
    newest: Extent,
    places: Vec<u64>,
}

impl Run {
    fn bytes(&self) -> u64 {
        self.range.end - self.range.start
    }

    fn can_take(&self, next: &Extent) -> bool {
        self.range.end == next.start
            && self.newest.flags & REBUILD == next.flags & REBUILD
            // A record of an epoch says who wrote it in that epoch.
            && (self.newest.epoch != next.epoch || self.newest.cookie == next.cookie)
    }

    /// Whether its last block would be too empty.
    fn wastes_space(&self) -> bool {
        self.bytes().next_multiple_of(BLOCK) - self.bytes() > self.bytes() / 4
    }
}

/// The runs of one window of an array.
#[derive(Debug)]
pub(crate) struct Runs {
    runs: Vec<Run>,
    /// Their bytes. Each run begins at a block, and zeros fill its last one.
    bytes: Vec<u8>,
}

impl Runs {
    /// Lists the runs that begin in `window` and were aggregated in `epochs`. `None` if a write to the block tier does not pay yet: they have
    /// fewer than `bytes_min` bytes, and a log has not left the window.
    pub fn list(
        heap: &Heap,
        holder: Holder,
        (window, epochs): (Range<u64>, EpochRange),
        bytes_min: u64,
        scratch: &mut Scratch,
    ) -> Result<Option<Self>, Error> {
        let mut runs: Vec<Run> = Vec::new();
        for (place, extent) in movable(heap, holder, &window, epochs, scratch)? {
            match runs.last_mut().filter(|run| run.can_take(&extent)) {
                Some(run) => {
                    run.range.end = extent.end;
                    run.places.push(place);
                    if extent.epoch > run.newest.epoch {
                        run.newest = extent;
                    }
                }
                None => {
                    runs.push(Run { range: extent.start..extent.end, newest: extent, places: vec![place] })
                }
            }
        }
        runs.retain(|run| run.bytes() >= bytes_min || !run.wastes_space());
        let is_complete = runs.last().is_some_and(|run| run.range.end >= window.end);
        if !is_complete && runs.iter().map(Run::bytes).sum::<u64>() < bytes_min {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        for run in &runs {
            for &place in &run.places {
                let extent: &Extent = memory::read(heap, place)?;
                match locate(heap, place, extent.start..extent.end)? {
                    ExtentSource::Inline(verified) => bytes.extend_from_slice(verified),
                    _ => return Err(corrupt(place)),
                }
            }
            bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
        }
        Ok(Some(Self { runs, bytes }))
    }

    /// Bytes of the array that they cover.
    pub fn data_bytes(&self) -> u64 {
        self.runs.iter().map(Run::bytes).sum()
    }

    /// What is written to the block tier for them.
    pub fn to_buffer(&self) -> IoBuffer {
        IoBuffer::copy_of(&self.bytes)
    }

    /// Whether `written` is what [`to_buffer`](Self::to_buffer) gives. Then it can replace them, whatever has happened since it was written.
    pub fn are_in(&self, written: &IoBuffer) -> bool {
        self.bytes == written.as_slice()
    }

    /// Replaces each run by an extent that names its bytes, which begin at `position` of the block tier. They must have been listed in
    /// this transaction.
    pub fn replace(&self, editor: &mut Editor<'_, '_>, holder: Holder, position: u64) -> Result<(), Error> {
        let head_place: u64 = *editor.read(holder.head_place())?;
        let mut offset = 0;
        for run in &self.runs {
            let checksum = |index| {
                let chunk = chunk_range(&run.range, CHUNK_BYTES, index);
                let from = (offset + (chunk.start - run.range.start)) as usize;
                Checksum(daos_crc::crc32c(&self.bytes[from..][..(chunk.end - chunk.start) as usize]))
            };
            let chunks: Vec<_> = (0..chunks_of(&run.range, CHUNK_BYTES)).map(checksum).collect();
            for &place in &run.places {
                unlink_keeping_blocks(editor, head_place, place)?;
            }
            let source =
                Source::Stored(position + offset, Checksums { chunk_bytes: CHUNK_BYTES, chunks: &chunks });
            place_extent(editor, holder, head_place, &run.newest, run.range.clone(), source)?;
            offset += run.bytes().next_multiple_of(BLOCK);
        }
        Ok(())
    }
}

/// The extents that begin in `window` and may be part of a run, in order, with their places.
fn movable(
    heap: &Heap,
    holder: Holder,
    window: &Range<u64>,
    epochs: EpochRange,
    scratch: &mut Scratch,
) -> Result<Vec<(u64, Extent)>, Error> {
    let head_place: u64 = *memory::read(heap, holder.head_place())?;
    if head_place == 0 {
        return Ok(Vec::new());
    }
    let head: Option<&ArrayHead> = Some(memory::read(heap, head_place)?);
    let visible = (epochs.low.0.max(punched_above(heap, holder, epochs.high)?), epochs.high.0);
    if !resolve_at_most(WINDOW, heap, head, window.clone(), visible, scratch)? {
        return Ok(Vec::new());
    }
    let mut found = Vec::new();
    for segment in scratch.segments.iter().filter(|segment| segment.extent != 0) {
        let extent: Extent = *memory::read(heap, segment.extent)?;
        if extent.flags & (AGED | PUNCHED | STORED | VIEW) == AGED
            && extent.references == 1
            && (extent.start, extent.end.min(window.end)) == (segment.start, segment.end)
        {
            found.push((segment.extent, extent));
        }
    }
    found.truncate(EXTENTS_MAX);
    if let Some(&(place, last)) = found.last().filter(|(_, last)| last.end > window.end) {
        let is_whole = resolve_at_most(WINDOW, heap, head, window.end..last.end, visible, scratch)?
            && scratch.segments.iter().all(|segment| segment.extent == place);
        if !is_whole {
            found.pop();
        }
    }
    Ok(found)
}
