//! Writes: gathered, stored at once under the write lease, or left to the library.

use std::{ops::Range, rc::Rc};

use bytes::Bytes;
use daos_dsr::{class::CELL_BYTES, client::CellOrder};
use daos_types::Epoch;
use daos_xstream::{Env, IoBuffer, boxed, sync::Notify};

use super::{
    Inner, Mount, Node,
    gathered::{Source, room_to_write},
    node::Cached,
    room::Way,
    storing::{Reach, Ride, Rider},
};
use crate::{
    FsError,
    error::shown,
    file::{
        FILE_BYTES_MAX,
        state::{Action, Event},
        stored_bytes::rounded,
    },
    format::inode::InodeInternals,
    timed::timed_file::TOGETHER_BYTES_MAX,
};

/// Wakes those who wait for the end of a write, when it is dropped.
struct Waking<'a>(&'a Notify);

impl Drop for Waking<'_> {
    fn drop(&mut self) {
        self.0.notify_all();
    }
}

impl<E: Env> Mount<E> {
    /// Writes to an open file. Returns how many bytes from the start were written, and fails only if none was.
    #[boxed]
    pub async fn write(&self, node: &Node<E>, offset: u64, data: &[u8]) -> Result<usize, FsError> {
        write(&self.0, node, Some(offset), data.into()).await
    }

    /// The same without a copy of large data.
    #[boxed]
    pub async fn write_bytes(&self, node: &Node<E>, offset: u64, data: Bytes) -> Result<usize, FsError> {
        write(&self.0, node, Some(offset), (&data).into()).await
    }

    /// The same where the file ends. No two appends write to the same place, whoever makes them.
    #[boxed]
    pub async fn append(&self, node: &Node<E>, data: &[u8]) -> Result<usize, FsError> {
        let _one = node.0.data.appending.acquire().await;
        write(&self.0, node, None, data.into()).await
    }

    /// See [`File::punch`](crate::File::punch).
    #[boxed]
    pub async fn punch(&self, node: &Node<E>, range: Range<u64>, size_min: u64) -> Result<(), FsError> {
        let _through = self.0.through(node).await?;
        let punched = node.open_handle()?.punch(range, size_min).await;
        node.0.data.estimate.take();
        punched
    }
}

async fn write<E: Env>(
    inner: &Rc<Inner<E>>,
    node: &Node<E>,
    offset: Option<u64>,
    source: Source<'_>,
) -> Result<usize, FsError> {
    let data = source.bytes;
    inner.shared.check_writable()?;
    node.check_stored(node.failures())?;
    if data.is_empty() {
        return Ok(0);
    }
    if let Some(offset) = offset.filter(|offset| *offset <= FILE_BYTES_MAX) {
        inner.estimate_write(node, offset..offset + data.len() as u64);
    }
    let room = room_to_write(data.len() as u64);
    let (size, gathers) = loop {
        let has_room = inner.reserve(room).await;
        let size = match inner.make_exclusive(node).await? {
            true => node.with_cached(|cached| cached.now.inode.size),
            false => None,
        };
        let Some(size) = size else { return Box::pin(write_shared(inner, node, offset, source)).await };
        match inner.way_of(node, has_room, room) {
            Way::Gathered => break (size, true),
            Way::Through => break (size, false),
            Way::Later => drop(node.0.storing.acquire().await),
        }
    };
    let order = if offset.is_some() { CellOrder::Visible } else { CellOrder::Durable };
    let offset = offset.unwrap_or(size);
    if offset.checked_add(data.len() as u64).is_none_or(|end| end > FILE_BYTES_MAX) {
        return Err(FsError::TooLarge(shown(&node.0.name.borrow().1)));
    }
    node.0.data.written_at.set(inner.now());
    inner.note_writer(node);
    node.with_cached(|cached| cached.ahead = Default::default());
    inner.note_dirty(node, gathers);
    let head = inner.shared.first_block().saturating_sub(offset).min(data.len() as u64) as usize;
    if !gathers {
        return Box::pin(write_at_once(inner, node, offset, (&data[..head], source.after(head)), order))
            .await;
    }
    node.write_first(offset, &data[..head]);
    let mut gathered = node.0.data.gathered.borrow_mut();
    let (before, room_before) = (gathered.weight(), gathered.room());
    gathered.write(offset + head as u64, source.after(head));
    inner.unstored.gathered_bytes.update(|all| all + gathered.weight() - before);
    inner.unstored.gathered_room.update(|all| all + gathered.room() - room_before);
    note_written(inner, node, offset..offset + data.len() as u64);
    if gathered.weight() >= 2 * CELL_BYTES {
        inner.schedule(node, Reach::Data);
    }
    Ok(data.len())
}

/// Gives the cached inode the size, times and density that follow from a write.
fn note_written<E: Env>(inner: &Inner<E>, node: &Node<E>, range: Range<u64>) {
    let (now, first_block) = (inner.shared.now(), inner.shared.first_block());
    node.with_cached(|Cached { now: contents, stored_bytes, .. }| {
        let inode = &mut contents.inode;
        let known = inner.shared.known_stored_bytes(inode);
        inode.set_dense(known.is_some() && range.start <= inode.size.max(first_block));
        inode.size = inode.size.max(range.end);
        // Too much if the write has replaced data. The last close has it measured again.
        *stored_bytes =
            known.or(*stored_bytes).map(|before| rounded((before + range.end - range.start).min(inode.size)));
        inode.modified = now;
        inode.mark_changed(now);
    });
}

/// Stores a write from front to back: `head` with the entry, and `tail` in the array.
async fn write_at_once<E: Env>(
    inner: &Rc<Inner<E>>,
    node: &Node<E>,
    offset: u64,
    (head, tail): (&[u8], Source<'_>),
    order: CellOrder,
) -> Result<usize, FsError> {
    let (data, failures, start) = (&node.0.data, node.failures(), offset + head.len() as u64);
    let _waking = Waking(&inner.unstored.stored);
    // The lease is not given back, and the mark stays, while it lasts. The cached inode has the size, and `fail` handles doubts.
    let write = data.state.begin(Event::BeginWrite).or_else(Event::Wrote(0));
    if !head.is_empty() {
        node.write_first(offset, head);
        note_written(inner, node, offset..start);
    }
    if tail.bytes.is_empty() {
        inner.store(node, Reach::All).await;
        return node.check_stored(failures).map(|()| head.len());
    }
    let mut ride = Ride::Missed;
    if !head.is_empty() || write.action == Action::AwaitMark || data.has_unstored(&(0..FILE_BYTES_MAX)) {
        // If this mount dies, the times that are stored with the mark tell others that their pages are old.
        let now = inner.shared.now();
        node.with_cached(|Cached { now: contents, .. }| {
            contents.inode.modified = now;
            contents.inode.mark_changed(now);
        });
        let rider = rider_of(inner, node, start, tail.bytes).await;
        inner.store_mark(node, rider.as_ref()).await;
        node.check_stored(failures)?;
        ride = rider.map_or(Ride::Missed, |rider| rider.ride.get());
        if ride == Ride::Stored {
            note_written(inner, node, start..start + tail.bytes.len() as u64);
            return Ok(head.len() + tail.bytes.len());
        }
    }
    debug_assert!(data.state.holds_mark(), "a write to the array of an unmarked file");
    let file = node.open_handle()?;
    let (_, written, result) = file.0.array().write_ordered(Epoch::MAX, start, tail.to_buffer(), order).await;
    if written > 0 {
        note_written(inner, node, start..start + written as u64);
    }
    match result {
        Err(error) if !error.nothing_changed() || ride == Ride::InDoubt => {
            // Only the array knows how far the file reaches now.
            let error = FsError::from(error);
            inner.fail(node, error.clone());
            Err(error)
        }
        Err(error) if head.len() + written == 0 => Err(error.into()),
        _ => Ok(head.len() + written),
    }
}

/// A short write that lies on the vpool of its entry needs no commit of its own. With write-back it would draw on the credit.
async fn rider_of<'a, E: Env>(
    inner: &Inner<E>,
    node: &Node<E>,
    offset: u64,
    bytes: &'a [u8],
) -> Option<Rider<'a>> {
    let file = node.handle().filter(|_| bytes.len() <= TOGETHER_BYTES_MAX && !inner.options.write_back)?;
    let steps = file.0.array().steps_to_write_narrow(offset, bytes).await.ok()??;
    let home = node.0.at.borrow().address().ok()?.ordinal;
    steps.iter().all(|step| step.at.ordinal == home).then(|| Rider { steps, ride: Ride::Missed.into() })
}

async fn write_shared<E: Env>(
    inner: &Rc<Inner<E>>,
    node: &Node<E>,
    offset: Option<u64>,
    data: Source<'_>,
) -> Result<usize, FsError> {
    let failures = node.failures();
    let _through = inner.through(node).await?;
    node.check_stored(failures)?;
    let file = node.open_handle()?;
    if let Some(offset) = offset {
        return file.write_some(offset, data.to_buffer()).await.1;
    }
    let mut written = 0;
    while written < data.bytes.len() {
        match file.append(IoBuffer::copy_of(&data.bytes[written..])).await.1 {
            Ok(range) => written += (range.end - range.start) as usize,
            // What is in the file already must not be written again.
            Err(_) if written > 0 => break,
            Err(error) => return Err(error),
        }
    }
    Ok(written)
}
