//! Writes open files, and stores their sizes. Each change of a file's entry holds the lock of its name.

use std::ops::Range;

use daos_dsr::client::Record;
use daos_xstream::{IoBuffer, boxed};

use super::locks::Turn;
use crate::{
    FsError,
    directory::Place,
    error::shown,
    file::{
        OpenFile,
        gaps::punched,
        state::{Action, Event},
    },
    format::{
        inode::{AKEYS, akeys_without_data},
        layout::akey,
    },
    fs::Store,
    timed::flags_of,
    transactional::locks,
};

/// Writes from front to back. Returns how many bytes were written, also with an error.
pub(super) async fn write<T: Store>(
    file: &OpenFile<T>,
    offset: u64,
    data: IoBuffer,
) -> (IoBuffer, usize, Result<(), FsError>) {
    if offset < file.first_block() {
        let (data, mut written) = (data.sharing(), 0);
        let result = write_first_and_array(file, offset as usize, &data, &mut written).await;
        return (data.end(), written, result);
    }
    // The entry first: in no epoch does the array reach beyond what the entry admits.
    let write = file.state.begin(Event::BeginWrite);
    if write.action == Action::AwaitMark
        && let Err(error) = mark(file).await
    {
        return (data, 0, Err(error));
    }
    match file.shared.ticket() {
        Ok(ticket) => file.write_array(write, ticket.epoch(), offset, data).await,
        Err(error) => (data, 0, Err(error)),
    }
}

/// Writes data that begins in the first block. Counts the bytes in `written`.
#[boxed]
async fn write_first_and_array<T: Store>(
    file: &OpenFile<T>,
    offset: usize,
    buffer: &IoBuffer,
    written: &mut usize,
) -> Result<(), FsError> {
    let data = buffer.as_slice();
    let (head, tail) = data.split_at(data.len().min(file.first_block() as usize - offset));
    // Until it is sent to the array, it changes nothing that the entry does not tell.
    let write = (!tail.is_empty()).then(|| file.state.begin(Event::BeginWrite).or_else(Event::Wrote(0)));
    // Held to the end, so that both parts are in one epoch.
    let (place, turn) = lock(file).await?;
    write_first(file, &place, &turn, offset, head, !tail.is_empty()).await?;
    *written = head.len();
    let Some(write) = write else { return Ok(()) };
    let (_, more, result) =
        file.write_array(write, turn.epoch(), file.first_block(), buffer.part(head.len()..data.len())).await;
    *written += more;
    result
}

/// Notes in the entry that the array may reach beyond the stored size.
#[boxed]
async fn mark<T: Store>(file: &OpenFile<T>) -> Result<(), FsError> {
    let (place, turn) = lock(file).await?;
    let marking = file.state.begin(Event::Mark);
    if marking.action == Action::StoreMark {
        let records: [Record<'_>; 1] = [(akey::FLAGS, &flags_of(file.options, true))];
        place.document.update(turn.epoch(), &place.dkey, &records).await?;
    }
    marking.end(Event::Marked(None));
    Ok(())
}

/// Replaces a part of the first block and raises the size to its end. If the write `goes_on` in the array, the entry admits that too.
async fn write_first<T: Store>(
    file: &OpenFile<T>,
    place: &Place<T>,
    turn: &Turn,
    offset: usize,
    data: &[u8],
    goes_on: bool,
) -> Result<(), FsError> {
    let mut content = file.content(place, turn.epoch(), AKEYS).await?;
    let first = &mut content.first;
    if first.len() < offset + data.len() {
        first.resize(offset + data.len(), 0);
    }
    first[offset..offset + data.len()].copy_from_slice(data);
    let size = content.size.max((offset + data.len()) as u64).to_le_bytes();
    let (now, flags) = (file.shared.now().to_le_bytes(), flags_of(file.options, true));
    let records: [Record<'_>; 5] = [
        (akey::DATA, first),
        (akey::SIZE, &size),
        (akey::MTIME, &now),
        (akey::CTIME, &now),
        (akey::FLAGS, &flags),
    ];
    let records = if goes_on { &records[..] } else { &records[..4] };
    let marking = goes_on.then(|| file.state.begin(Event::Mark));
    place.document.update(turn.epoch(), &place.dkey, records).await?;
    marking.into_iter().for_each(|marking| marking.end(Event::Marked(None)));
    Ok(())
}

/// Stores the size that the writes have reached. The mark stays: no target knows who has the file open, and other processes of a job may still write.
pub(super) async fn store_size<T: Store>(file: &OpenFile<T>) -> Result<(), FsError> {
    if !file.may_have_written() || file.tracker.place.borrow().is_none() {
        return Ok(());
    }
    let (place, turn) = lock(file).await?;
    store_size_in(file, &place, &turn).await
}

#[boxed]
async fn store_size_in<T: Store>(file: &OpenFile<T>, place: &Place<T>, turn: &Turn) -> Result<(), FsError> {
    let (end, written_at) = (file.end.get(), file.written_at.get());
    let content = file.content(place, turn.epoch(), akeys_without_data()).await?;
    // Somebody else may have written before this handle was opened, and died.
    // While a write is under way the array's size is not final.
    let reached = if content.writing && !file.state.has_writes_in_flight() {
        file.exact_size(&content).await?
    } else {
        content.size
    };
    let size = reached.max(end).to_le_bytes();
    let [modified, changed] =
        [content.modified, content.changed].map(|stored| file.time_of_writes(stored).to_le_bytes());
    let records: [Record<'_>; 3] = [(akey::SIZE, &size), (akey::MTIME, &modified), (akey::CTIME, &changed)];
    place.document.update(turn.epoch(), &place.dkey, if end > 0 { &records } else { &records[..1] }).await?;
    // A write that has ended meanwhile is stored next time.
    if (file.end.get(), file.written_at.get()) == (end, written_at) {
        file.end.set(0);
    }
    Ok(())
}

/// Removes the bytes of a range, and makes the file at least `size_min` bytes long.
#[boxed]
pub(super) async fn punch<T: Store>(
    file: &OpenFile<T>,
    range: Range<u64>,
    size_min: u64,
) -> Result<(), FsError> {
    let (place, turn) = lock(file).await?;
    let content = file.content(&place, turn.epoch(), AKEYS).await?;
    let size = file.exact_size(&content).await?.max(size_min).to_le_bytes();
    let (first, now) = (punched(&content.first, &range), file.now().to_le_bytes());
    let records: [Record<'_>; 4] =
        [(akey::DATA, &first), (akey::SIZE, &size), (akey::MTIME, &now), (akey::CTIME, &now)];
    let beyond = file.in_array(&range);
    let steps = turn.begin_steps(format!("removing a part of {}", shown(&place.dkey)));
    if let Err(error) = place.document.rewrite(turn.epoch(), &place.dkey, &records).await {
        if error.nothing_changed() {
            steps.end();
        }
        return Err(error.into());
    }
    if !beyond.is_empty() {
        file.array().punch_range(turn.epoch(), beyond.start, beyond.end).await?;
    }
    steps.end();
    Ok(())
}

/// Locks the name that the file has now.
async fn lock<T: Store>(file: &OpenFile<T>) -> Result<(Place<T>, Turn), FsError> {
    loop {
        let place = file.tracker.place()?;
        let key = (place.document.id(), Some(place.dkey.clone()));
        let turn = locks::turn(&file.shared, vec![(key, true)]).await?;
        // The file may have moved until the lock was held.
        let now = file.tracker.place()?;
        if now.document.id() == place.document.id() && now.dkey == place.dkey {
            return Ok((place, turn));
        }
    }
}
