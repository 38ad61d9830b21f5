//! Hollow extents: extents of the past that have given their blocks back, and keep their record and checksums.
//!
//! Sizes, gaps and differences of all states stay right. Only loading the bytes fails, with [`Error::Hollow`].
//!
//! # Invariants
//!
//! * No byte of a hollow extent shows at a snapshot, or from the container's [`whole_from`](crate::Container::whole_from) on.
//! * It counts for no data bytes. Its position is [`HOLLOW`], which lies on no tier: code that overlooks that fails, and gives no zeros.

use daos_umem::Heap;

use super::{Scratch, owner_of, resolve, stored_position, write::owner_at};
use crate::{
    Error,
    editor::Editor,
    memory,
    records::{ArrayHead, EXTENT_BYTES, Extent, STORED},
};

/// The position of a hollow extent.
pub(crate) const HOLLOW: u64 = 1 << 61;

/// Whether a position lies within a hollow extent.
#[inline]
pub(crate) fn is_hollow_position(position: u64) -> bool {
    position / HOLLOW == 1
}

/// Whether the extent at `place` is hollow, or a view of a hollow one.
pub(crate) fn is_hollow(heap: &Heap, place: u64) -> Result<bool, Error> {
    let (place, owner) = owner_at(heap, place)?;
    Ok(owner.flags & STORED != 0 && stored_position(heap, place)? == HOLLOW)
}

/// Whether the extent at `place` has blocks of which no byte shows at `epochs`, neither by it nor by another view.
pub(crate) fn is_dead(
    heap: &Heap,
    head: &ArrayHead,
    place: u64,
    epochs: (u64, u64),
    scratch: &mut Scratch,
) -> Result<bool, Error> {
    let (owner, Extent { start, end, flags, .. }) = owner_at(heap, place)?;
    if flags & STORED == 0 || start >= end || is_hollow(heap, owner)? {
        return Ok(false);
    }
    // Mostly an end of it shows if anything does.
    for range in [end - 1..end, start..start + 1, start..end] {
        resolve(heap, Some(head), range, epochs, scratch)?;
        for segment in scratch.segments.iter().filter(|segment| segment.extent != 0) {
            if owner_of(heap, segment.extent)? == owner {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Frees the blocks of the [dead](is_dead) extent at `place`. Returns their bytes.
pub(crate) fn hollow(editor: &mut Editor<'_, '_>, place: u64) -> Result<u64, Error> {
    let (place, owner) = owner_at(editor.heap(), place)?;
    let (position, length) = (stored_position(editor.heap(), place)?, owner.end - owner.start);
    assert!(owner.flags & STORED != 0 && position != HOLLOW, "an extent without blocks is hollowed");
    memory::write(editor.tx, place + EXTENT_BYTES, &HOLLOW)?;
    editor.freed_blocks.push((position, length));
    editor.count_record(0, -(length as i64));
    Ok(length)
}
