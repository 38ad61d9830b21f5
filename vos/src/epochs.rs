//! Discard and aggregation, one slice at a time. A slice is one transaction. What aggregation does with a change is in [`crate::age`].
//!
//! # Invariants
//!
//! * A discard is noted in the container (the [`PendingDiscard`] list) before its first slice, and the note goes with its
//!   last. A crash between slices leaves the note, and the discard is finished before the container is used again.
//! * Aggregation needs no note: it consumes the entries of the groups in its range one by one, and a slice that is lost
//!   is done again.
//! * After every slice, a read at an epoch outside `[low, high)` answers as before.
//! * What an earlier aggregation kept within the range, for a snapshot that is gone, is listed by no group: a sweep looks
//!   for it ([`crate::sweep`]). The ends of earlier ranges ([`crate::past`]) say whether there can be any, also after a crash.
//! * Without a sweep an aggregation costs what has changed since the last one: what that has kept and this one need not is found through
//!   the changes that hide it.
//! * A change that was skipped for a damaged page keeps its record, without the flag `AGED`. Sweeps take it for one that has the flag.

use std::mem::offset_of;

use daos_types::{Cookie, Epoch, EpochRange};
use daos_umem::Heap;
use zerocopy::IntoBytes;

use crate::{
    Error,
    age::{Rest, age},
    editor::Editor,
    extents::Scratch,
    groups::{self, Entry},
    memory,
    past::Past,
    records::{ContainerRecord, Group, PendingDiscard},
    write::remove_change,
};

/// Entries that one slice deals with.
const SLICE_ENTRIES: usize = 64;

/// Notes a discard, if there may be anything to discard. Says whether any discard is noted now.
pub(crate) fn begin_discard(
    editor: &mut Editor<'_, '_>,
    cookie: Cookie,
    range: EpochRange,
) -> Result<bool, Error> {
    let by_cookie: u64 = *editor.read(editor.container_field(offset_of!(ContainerRecord, by_cookie)))?;
    let place = editor.container_field(offset_of!(ContainerRecord, discards));
    let next: u64 = *editor.read(place)?;
    match groups::next_by_cookie(editor.heap(), by_cookie, cookie, range) {
        // The note of a discard that has failed must go before its range is written again.
        Ok(None) => return Ok(next != 0),
        // The note keeps the container from opening after a restart.
        Err(error) if error.is_damaged_page() => {}
        found => drop(found?),
    }
    let note = PendingDiscard { next, cookie: cookie.0, low: range.low.0, high: range.high.0 };
    let note = memory::allocate_with(editor.tx, &[note.as_bytes()])?;
    editor.write(place, &note)?;
    Ok(true)
}

/// Does a slice of the discard that was noted last. Says whether there is more to do for any discard.
pub(crate) fn discard_slice(editor: &mut Editor<'_, '_>, size: SliceSize) -> Result<bool, Error> {
    let place = editor.container_field(offset_of!(ContainerRecord, discards));
    let note: u64 = *editor.read(place)?;
    if note == 0 {
        return Ok(false);
    }
    let PendingDiscard { next, cookie, low, high } = *editor.read(note)?;
    let range = EpochRange { low: Epoch(low), high: Epoch(high) };
    let by_cookie = editor.container_field(offset_of!(ContainerRecord, by_cookie));
    for _ in 0..size.entries {
        let root: u64 = *editor.read(by_cookie)?;
        let Some(group) = groups::next_by_cookie(editor.heap(), root, Cookie(cookie), range)? else {
            memory::free(editor.tx, note)?;
            editor.write(place, &next)?;
            return Ok(next != 0);
        };
        match groups::first(editor.heap(), group)? {
            None => groups::remove(editor, group)?,
            Some(entry) => {
                let epoch = Epoch(editor.read::<Group>(group)?.epoch);
                remove_change(editor, entry, epoch)?;
                groups::consume(editor, group)?;
            }
        }
    }
    Ok(true)
}

/// What there is to do for an aggregation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Aggregation {
    /// What is aggregated: at least what the caller asked for.
    pub range: EpochRange,
    /// Whether all records have to be looked at.
    pub sweep: bool,
}

impl Aggregation {
    /// That of `range` in the container whose record lies at `container`; `None` if there is nothing to do.
    pub fn of(heap: &Heap, container: u64, range: EpochRange) -> Result<Option<Self>, Error> {
        let past = Past::read(heap, container)?;
        let range = past.widened(range);
        let sweep = past.needs_sweep(range);
        let by_epoch = memory::read::<ContainerRecord>(heap, container)?.by_epoch;
        let changes = groups::next_by_epoch(heap, by_epoch, (range.low, Cookie(0)), range)?;
        Ok((sweep || changes.is_some()).then_some(Self { range, sweep }))
    }

    /// Notes that it has begun: states within the range cannot be read any more, and from now on there may be records that no group
    /// lists.
    pub fn begin(editor: &mut Editor<'_, '_>, range: EpochRange) -> Result<Option<Self>, Error> {
        let Some(aggregation) = Self::of(editor.heap(), editor.container, range)? else { return Ok(None) };
        let mut past = Past::read(editor.heap(), editor.container)?;
        past.begin(aggregation.range);
        past.write(editor)?;
        Ok(Some(aggregation))
    }

    /// Notes that all records have been looked at.
    pub fn swept(self, editor: &mut Editor<'_, '_>) -> Result<(), Error> {
        let mut past = Past::read(editor.heap(), editor.container)?;
        past.swept(self.range);
        past.write(editor)
    }
}

/// How much one slice may do. It starts with much; a slice that log or arena cannot take is done again with less.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SliceSize {
    /// Entries dealt with.
    pub entries: usize,
    /// Whether extents are trimmed and merged, which may need space before it gives any.
    pub compact: bool,
    /// What it leaves behind, because a damaged page is in the way.
    pub skip: Skip,
}

/// What a slice leaves behind to get past a damaged page. Its space does not come back. A discard skips nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Skip {
    Nothing,
    /// An aggregation: the next change. A destruction: the next key.
    Record,
    /// An aggregation: the rest of the next group. A destruction: the next object.
    Parent,
    /// A destruction: all groups, or all objects.
    Tree,
}

impl SliceSize {
    pub const WHOLE: Self = Self { entries: SLICE_ENTRIES, compact: true, skip: Skip::Nothing };

    /// The next smaller one after a damaged page, or the one that skips more.
    pub fn past_damage(self) -> Option<Self> {
        Some(match self.skip {
            _ if self.entries > 1 => Self { entries: 1, ..self },
            _ if self.compact => Self { compact: false, ..self },
            Skip::Nothing => Self { skip: Skip::Record, ..self },
            Skip::Record => Self { skip: Skip::Parent, ..self },
            Skip::Parent => Self { skip: Skip::Tree, ..self },
            Skip::Tree => return None,
        })
    }

    /// The next smaller one, if there is one, after `error`.
    pub fn smaller(self, error: &Error) -> Option<Self> {
        match error {
            Error::TooLarge | Error::NoSpace(_) if self.entries > 1 => {
                Some(Self { entries: (self.entries / 8).max(1), ..self })
            }
            Error::TooLarge | Error::NoSpace(_) if self.compact => Some(Self { compact: false, ..self }),
            _ => None,
        }
    }
}

/// Bytes of trimming and merging after which a slice ends.
const SLICE_COMPACTED_BYTES: u64 = 8 << 10;

/// Where an aggregation goes on.
#[derive(Clone, Debug)]
pub(crate) enum Next {
    /// At the oldest change that is left.
    Change,
    /// In the midst of this one.
    Within(Entry, Epoch, Box<Rest>),
    /// Nowhere: no change is left.
    End,
}

/// Does a slice of aggregation; gives where the next one goes on.
pub(crate) fn aggregate_slice(
    editor: &mut Editor<'_, '_>,
    mut at: Next,
    range: EpochRange,
    size: SliceSize,
    scratch: &mut Scratch,
) -> Result<Next, Error> {
    let by_epoch = editor.container_field(offset_of!(ContainerRecord, by_epoch));
    for _ in 0..size.entries {
        if editor.compacted_bytes >= SLICE_COMPACTED_BYTES {
            break;
        }
        let root: u64 = *editor.read(by_epoch)?;
        let from = (range.low, Cookie(0));
        let Some(group) = groups::next_by_epoch(editor.heap(), root, from, range)? else {
            return Ok(Next::End);
        };
        match size.skip {
            Skip::Nothing => {}
            Skip::Record if groups::first(editor.heap(), group)?.is_some() => {
                return groups::consume(editor, group).map(|()| Next::Change);
            }
            _ => return groups::abandon(editor, group).map(|()| Next::Change),
        }
        let Some(entry) = groups::first(editor.heap(), group)? else {
            groups::remove(editor, group)?;
            continue;
        };
        let change = (entry, Epoch(editor.read::<Group>(group)?.epoch));
        let rest = match &at {
            Next::Within(entry, epoch, rest) if (*entry, *epoch) == change => Some(&**rest),
            _ => None,
        };
        if let Some(rest) = age(editor, change, rest, (range, size), scratch)? {
            return Ok(Next::Within(change.0, change.1, Box::new(rest)));
        }
        groups::consume(editor, group)?;
        at = Next::Change;
    }
    Ok(Next::Change)
}
