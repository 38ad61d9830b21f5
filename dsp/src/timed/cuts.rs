//! Cuts of files that lie on more vpools than one transaction has parts.
//!
//! # Invariants
//!
//! * Such a cut goes down from the end in steps. Each step is one transaction, and leaves a prefix of the file.
//! * The steps rest on where each shard's data ends. If anybody else changes the entry, that is asked again.

use std::ops::Range;

use bumpalo::Bump;
use daos_dsr::client::{Array, Change, DsrError, Step};
use daos_types::Epoch;
use daos_xstream::{Defect, boxed};

use crate::{
    Changes, FsError, Inode,
    directory::entry::Read,
    error::shown,
    format::inode::{akeys_without_data, records_of},
    fs::{Shared, Store},
    timed::{attempts::Attempts, entry_change::STATE, is_outdated, transaction::Transaction},
};

/// A canary: a step of a wide cut removes bytes, and leaves the size.
pub const UNSIZED_CUT: Defect = Defect::Named("unsized-cut");

/// The steps that remove `range`, the last bytes of a file, from its array. If they are too many, the file is shortened until they are not.
/// Then the result is `None`, and the caller reads the entry again. Refusals count among its `attempts`.
#[boxed]
pub(crate) async fn steps_to_cut<'a, T: Store>(
    shared: &Shared<T>,
    array: &'a Array<T>,
    entry: &'a Read<T>,
    range: Range<u64>,
    attempts: &mut Attempts,
) -> Result<Option<Vec<Step<'a>>>, FsError> {
    if let (steps, None) = array.steps_to_punch_some(range.clone(), 0).await? {
        return Ok(Some(steps));
    }
    let mut tail = array.tail(range.start).await?;
    let mut shortened = None;
    loop {
        let (from, mut steps) = match tail.next_piece().await {
            Err(DsrError::StaleMap { .. }) => return Ok(None),
            piece => piece?,
        };
        if from == range.start {
            steps.push(entry.at.document.step(&entry.at.dkey, entry.stored.same(STATE), Change::Nothing)?);
            return Ok(shortened.is_none().then_some(steps));
        }
        shortened = shorten(shared, shortened.as_ref().unwrap_or(entry), from, &steps, attempts).await?;
        if shortened.is_none() {
            return Ok(None);
        }
    }
}

/// The same for an edit, which must change nothing ahead of its one transaction. The entry is among the edit's conditions.
#[boxed]
pub(crate) async fn steps_to_cut_at_once<'a, T: Store>(
    (array, name): (&'a Array<T>, &[u8]),
    range: Range<u64>,
) -> Result<Vec<Step<'a>>, FsError> {
    if let (steps, None) = array.steps_to_punch_some(range.clone(), 0).await? {
        return Ok(steps);
    }
    match array.tail(range.start).await?.next_piece().await? {
        (from, steps) if from == range.start => Ok(steps),
        _ => Err(FsError::Invalid(format!(
            "{}: the bytes beyond its new size lie on too many vpools for one edit; truncate it first",
            shown(name)
        ))),
    }
}

/// Commits the `punches` of all bytes from `end` on, together with that size. Returns the new entry, unless somebody else has changed it.
async fn shorten<T: Store>(
    shared: &Shared<T>,
    entry: &Read<T>,
    end: u64,
    punches: &[Step<'_>],
    attempts: &mut Attempts,
) -> Result<Option<Read<T>>, FsError> {
    let (before, at) = (&entry.inode, &entry.at);
    // A writer whose use was forgotten leaves bytes beyond the size. They do not make the file longer.
    let size = if before.is_being_written() { end } else { end.min(before.size) };
    let size = if shared.targets.has_defect(UNSIZED_CUT) { before.size } else { size };
    let after = Changes { size: Some(size), ..Changes::default() }.applied(&at.dkey, before, shared.now())?;
    let (fields, arena) = (after.fields_unlike(before), Bump::new());
    let (same, written) = entry.stored.change(STATE, &records_of(&fields));
    let mut transaction = Transaction::new(&arena);
    transaction.at(at, same, Change::Set(&written.records()))?;
    punches.iter().chain(&shared.step_to_yield(before.object)?).for_each(|step| transaction.add(step));
    match transaction.commit(&shared.targets).await {
        Err(error) if is_outdated(&error) => {
            return attempts.note_refusal(&at.dkey, &transaction, &error).map(|()| None);
        }
        committed => committed?,
    }
    let state = |inode: &Inode| (inode.object, inode.size, inode.changed, inode.is_being_written());
    Ok(shared
        .read(at, Epoch::MAX, akeys_without_data())
        .await?
        .filter(|now| state(&now.inode) == state(&after)))
}
