//! What aggregation does with one change: it goes, or stays as a record that no group lists.
//!
//! # Invariants
//!
//! * Changes are dealt with in the order of their epochs. Each one removes what older ones have left in the range and it hides.
//! * If the range begins with the first epoch, no negative entry is left in it.
//! * A change can hide very much. A call deals with as much of that as fits into a slice, and the next call goes on there ([`Rest`]).

#[cfg(test)]
mod cost;

use std::mem::offset_of;

use daos_types::{Epoch, EpochRange};
use daos_umem::Heap;

use crate::{
    Error,
    container::Backlog,
    editor::Editor,
    epochs::SliceSize,
    extents::{self, Holder, Scratch, Windows, compact},
    groups::Entry,
    keys::{self, dkey_punches, prune_key, prune_object, punched_at},
    memory,
    records::{
        AGED, ArrayHead, Extent, Extents, KeyRecord, Kind, ObjectRecord, PUNCHED, PunchRecord, Punches,
        STORED, Version, Versions,
    },
    sweep::{Below, Sweep},
    tree::{self, Probe},
    versions,
};

/// What an older record that goes counts as, among the bytes that a slice may write.
pub(crate) const REMOVED_BYTES: u64 = 128;

/// What is left to do for one change.
#[derive(Clone, Debug)]
pub(crate) enum Rest {
    /// An extent: what it hides from this offset on.
    Hidden(u64),
    /// A punch: what lies below it.
    Below(Sweep),
}

/// Aggregates one change: removes it, or keeps it as a record that no group lists. `rest` is what the last call has left to do for it.
/// Returns what is left now; `None` if that is nothing.
pub(crate) fn age(
    editor: &mut Editor<'_, '_>,
    (entry, epoch): (Entry, Epoch),
    rest: Option<&Rest>,
    (range, size): (EpochRange, SliceSize),
    scratch: &mut Scratch,
) -> Result<Option<Rest>, Error> {
    match entry {
        Entry::Single(key) => {
            age_version(editor, key, epoch, range)?;
            prune_key(editor, key)?;
        }
        Entry::AkeyExtent(key, block) => {
            let extent = (Holder::Akey(key), block, epoch);
            let rest = age_extent(editor, extent, rest, (range, size), scratch)?;
            if rest.is_some() {
                return Ok(rest);
            }
            extents::forget_note(editor, Holder::Akey(key))?;
            prune_key(editor, key)?;
        }
        Entry::ObjectExtent(object, block) => {
            let extent = (Holder::Object(object), block, epoch);
            let rest = age_extent(editor, extent, rest, (range, size), scratch)?;
            if rest.is_some() {
                return Ok(rest);
            }
            extents::forget_note(editor, Holder::Object(object))?;
            prune_object(editor, object)?;
        }
        Entry::Dkey(dkey) => {
            let below = Below { object: keys::object_of_key(editor.heap(), dkey)?, dkey: Some(dkey) };
            let place = keys::dkey_punches_place(editor, dkey)?;
            let rest = age_punch(editor, below, (place, epoch), rest, (range, size), scratch)?;
            if rest.is_some() {
                return Ok(rest);
            }
            prune_key(editor, dkey)?;
        }
        Entry::Object(object) => {
            let place = object + offset_of!(ObjectRecord, punches) as u64;
            let below = Below { object, dkey: None };
            let rest = age_punch(editor, below, (place, epoch), rest, (range, size), scratch)?;
            if rest.is_some() {
                return Ok(rest);
            }
            prune_object(editor, object)?;
        }
    }
    Ok(None)
}

/// The newest punch at or before `epoch` of what is above a key, or above the array of a holder.
pub(crate) fn punched_above(heap: &Heap, holder: Holder, epoch: Epoch) -> Result<u64, Error> {
    let (object, dkey) = match holder {
        Holder::Object(object) => (object, None),
        Holder::Akey(key) => {
            let record: &KeyRecord = memory::read(heap, key)?;
            let dkey = if record.kind() == Kind::Key { None } else { Some(record.parent) };
            (keys::object_of_key(heap, key)?, dkey)
        }
    };
    let mut hidden = punched_at(heap, memory::read::<ObjectRecord>(heap, object)?.punches, epoch)?;
    if let Some(dkey) = dkey {
        hidden = hidden.max(punched_at(heap, dkey_punches(heap, dkey)?, epoch)?);
    }
    Ok(hidden)
}

pub(crate) fn age_version(
    editor: &mut Editor<'_, '_>,
    key: u64,
    epoch: Epoch,
    range: EpochRange,
) -> Result<(), Error> {
    let root_place = key + offset_of!(KeyRecord, root) as u64;
    let at = |editor: &Editor<'_, '_>, epoch: u64| -> Result<Option<(u64, Version)>, Error> {
        let place = tree::floor(editor.heap(), Versions, *editor.read(root_place)?, epoch.into())?;
        place.map(|place| Ok((place, *editor.read::<Version>(place)?))).transpose()
    };
    let newest = at(editor, range.high.0)?;
    if newest.is_some_and(|(_, version)| version.epoch > epoch.0)
        || punched_above(editor.heap(), Holder::Akey(key), range.high)? > epoch.0
    {
        versions::remove_if(editor, key, epoch, |_| true)?;
        return Ok(());
    }
    // What earlier aggregations kept in the range is hidden by this one.
    while let Some((_, older)) = at(editor, epoch.0 - 1)?
        && older.epoch >= range.low.0
        && older.flags & AGED != 0
    {
        versions::remove_if(editor, key, Epoch(older.epoch), |_| true)?;
    }
    let Some((place, version)) = at(editor, epoch.0)?.filter(|(_, version)| version.epoch == epoch.0) else {
        return Ok(());
    };
    if version.flags & PUNCHED != 0 && at(editor, epoch.0 - 1)?.is_none() {
        versions::remove_if(editor, key, epoch, |_| true)?;
        return Ok(());
    }
    if version.flags & AGED == 0 {
        editor.write(place + offset_of!(Version, flags) as u64, &(version.flags | AGED))?;
    }
    Ok(())
}

/// Aggregates the extent at (block, epoch), if it is there; otherwise as [`age`].
pub(crate) fn age_extent(
    editor: &mut Editor<'_, '_>,
    (holder, block, epoch): (Holder, u64, Epoch),
    rest: Option<&Rest>,
    (range, size): (EpochRange, SliceSize),
    scratch: &mut Scratch,
) -> Result<Option<Rest>, Error> {
    let head_place: u64 = *editor.read(holder.head_place())?;
    if head_place == 0 {
        return Ok(None);
    }
    let head: ArrayHead = *editor.read(head_place)?;
    let probe = extents::key_of(block, epoch.0);
    let Some(place) = tree::get(editor.heap(), Extents, head.extents, &probe)? else { return Ok(None) };
    let extent: Extent = *editor.read(place)?;
    let floor = punched_above(editor.heap(), holder, range.high)?;
    if is_hidden(editor, floor, &head, place, range.high, scratch)? {
        extents::remove(editor, holder, block, epoch, |_| true)?;
        return Ok(None);
    }
    let from = if let Some(Rest::Hidden(offset)) = rest { *offset } else { extent.start };
    if let Some(offset) = age_hidden(editor, holder, (&extent, from), floor, (range, size), scratch)? {
        return Ok(Some(Rest::Hidden(offset)));
    }
    if extent.flags & PUNCHED != 0 {
        if size.compact {
            compact::cut_below(editor, holder, &extent, range.low.0, scratch)?;
        }
        if !hides_data(editor, editor.read(head_place)?, &extent, scratch)? {
            extents::remove(editor, holder, block, epoch, |_| true)?;
            return Ok(None);
        }
    }
    compact::mark_aged(editor, place)?;
    if extent.flags & (PUNCHED | STORED) == 0 {
        Backlog::note(editor, holder, &extent, range)?;
    }
    if size.compact {
        let pieces = compact::trim(editor, holder, place, range.high.0, scratch)?;
        let starts =
            pieces.map_or_else(|| vec![extent.start], |pieces| pieces.iter().map(|p| p.start).collect());
        for start in starts {
            let epochs = (range.low.0, range.high.0);
            compact::merge(editor, holder, start, epochs, floor, scratch)?;
        }
    }
    Ok(None)
}

/// Whether there is data that a punched extent hides. What older punches hide does not count.
fn hides_data(
    editor: &Editor<'_, '_>,
    head: &ArrayHead,
    punched: &Extent,
    scratch: &mut Scratch,
) -> Result<bool, Error> {
    let mut windows = Windows::new(punched.start..punched.end);
    while windows.next(editor.heap(), head, (0, punched.epoch - 1), scratch)?.is_some() {
        for segment in scratch.segments.iter().filter(|segment| segment.extent != 0) {
            if editor.read::<Extent>(segment.extent)?.flags & PUNCHED == 0 {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Removes, or trims, what earlier aggregations kept in the range and `newer` hides from offset `start` on. Gives the offset to go on from
/// if there is more: a punch can end an array of a million extents.
fn age_hidden(
    editor: &mut Editor<'_, '_>,
    holder: Holder,
    (newer, start): (&Extent, u64),
    floor: u64,
    (range, size): (EpochRange, SliceSize),
    scratch: &mut Scratch,
) -> Result<Option<u64>, Error> {
    let (epochs, head_place) = ((range.low.0, newer.epoch - 1), *editor.read::<u64>(holder.head_place())?);
    let (mut windows, mut removed) = (Windows::new(start..newer.end), 0);
    while let Some(window) = windows.next(editor.heap(), editor.read(head_place)?, epochs, scratch)? {
        let mut older = Vec::new();
        for segment in scratch.segments.iter().filter(|segment| segment.extent != 0) {
            let record: &Extent = editor.read(segment.extent)?;
            if record.flags & AGED != 0 {
                older.push((extents::block_of(record.start, record.end), record.epoch));
            }
        }
        older.sort_unstable();
        older.dedup();
        for (block, epoch) in older {
            // Trimming the one before may have replaced it, if both showed data of the same write.
            let head: ArrayHead = *editor.read(head_place)?;
            let probe = extents::key_of(block, epoch);
            let Some(place) = tree::get(editor.heap(), Extents, head.extents, &probe)? else { continue };
            if is_hidden(editor, floor, &head, place, range.high, scratch)? {
                extents::remove(editor, holder, block, Epoch(epoch), |_| true)?;
                editor.compacted_bytes += REMOVED_BYTES;
                removed += 1;
            } else if size.compact {
                compact::trim(editor, holder, place, range.high.0, scratch)?;
            }
            if removed == size.entries {
                return Ok(Some(window.start));
            }
        }
    }
    Ok(None)
}

/// Whether no byte of the extent at `place` is visible at `epoch`, at which `floor` is the newest punch above it.
fn is_hidden(
    editor: &Editor<'_, '_>,
    floor: u64,
    head: &ArrayHead,
    place: u64,
    epoch: Epoch,
    scratch: &mut Scratch,
) -> Result<bool, Error> {
    let extent: &Extent = editor.read(place)?;
    if floor > extent.epoch {
        return Ok(true);
    }
    let (start, end) = (extent.start, extent.end);
    // Mostly an end of it shows if anything does. So of a long punch not all that was written over it is looked at.
    for range in [end - 1..end, start..start + 1, start..end] {
        extents::resolve(editor.heap(), Some(head), range, (0, epoch.0), scratch)?;
        if scratch.segments.iter().any(|segment| segment.extent == place) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Aggregates the punch of `epoch` in the tree at `place`, and what lies below it; otherwise as [`age`].
fn age_punch(
    editor: &mut Editor<'_, '_>,
    below: Below,
    (place, epoch): (u64, Epoch),
    rest: Option<&Rest>,
    (range, size): (EpochRange, SliceSize),
    scratch: &mut Scratch,
) -> Result<Option<Rest>, Error> {
    let root: u64 = *editor.read(place)?;
    let probe = Probe::number(epoch.0.into());
    let Some(punch) = tree::get(editor.heap(), Punches, root, &probe)? else { return Ok(None) };
    let mut obsolete = punched_at(editor.heap(), root, range.high)? > epoch.0;
    if !obsolete {
        let sweep =
            if let Some(Rest::Below(sweep)) = rest { sweep.clone() } else { Sweep::below(range, epoch) };
        if let Some(sweep) = sweep.slice(editor, Some(below), size, scratch)? {
            return Ok(Some(Rest::Below(sweep)));
        }
        // Everything older in the range is gone. What is older still may have to be hidden, if there is anything.
        obsolete = range.low.0 <= 1 || below.is_empty(editor)?;
    }
    if obsolete {
        tree::remove(editor.tx, Punches, place, &probe)?;
        editor.count_record(-1, 0);
        memory::free(editor.tx, punch)?;
    } else {
        let flags = editor.read::<PunchRecord>(punch)?.flags | AGED;
        editor.write(punch + offset_of!(PunchRecord, flags) as u64, &flags)?;
    }
    Ok(None)
}
