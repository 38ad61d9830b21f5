//! Reads of an open file: its entry beside its array, or the array alone under a [promise](crate::timed::opening).

use daos_dsr::client::{DsrError, Extent, ExtentKind, ReadOutcome};
use daos_xstream::{IoBuffer, both, boxed};

use super::{Content, FILE_BYTES_MAX, File, OpenFile, WHOLE_FILE_BYTES_MAX};
use crate::{
    FsError,
    error::shown,
    format::inode::{AKEYS, akeys_without_data},
    fs::{Shared, Store},
};

/// What a read has found.
struct Seen {
    /// Bytes of the room that lie within the file.
    within: usize,
    /// Some of these hold no data.
    has_gap: bool,
    /// The entry has changed since the last look. A mount may have stored what it had gathered after the array was read.
    is_new: bool,
}

/// When a read asks for the entry.
#[derive(Clone, Copy)]
enum EntryRead {
    /// Beside the array.
    Beside,
    /// After the array. An entry goes before its data, so a gap in a file that is still there is a hole.
    After,
}

/// Fills `head` from a first block at `offset`. Returns how many of its bytes are stored; the rest is zero.
fn copy_first(first: &[u8], offset: u64, head: &mut [u8]) -> usize {
    let stored = first.get(offset as usize..).unwrap_or_default();
    let stored = &stored[..stored.len().min(head.len())];
    head[..stored.len()].copy_from_slice(stored);
    head[stored.len()..].fill(0);
    stored.len()
}

impl<T: Store> Shared<T> {
    /// In a received container: a number that changes with the bytes of a file. A marked file changes without its entry, so any snapshot counts.
    pub(crate) fn version_of(&self, changed: u64, is_marked: bool) -> Option<u64> {
        self.targets.shown().map(|shown| if is_marked { shown.0 } else { changed })
    }
}

impl<T: Store> File<T> {
    /// Fills the buffer's bytes in use from `offset`; returns how many of them lie within the file. Bytes that do not, and
    /// gaps, become zero.
    #[boxed]
    pub async fn read(&self, offset: u64, mut room: IoBuffer) -> (IoBuffer, Result<usize, FsError>) {
        if let Some(within) = self.0.read_from_memory(offset, &mut room) {
            return (room, Ok(within));
        }
        if self.0.has_lapsed()
            && let Err(error) = self.0.resume().await
        {
            return (room, Err(error));
        }
        let when = if self.0.version.is_some() { EntryRead::After } else { EntryRead::Beside };
        let (room, seen) = self.0.look(offset, room, when).await;
        match seen {
            // What was a gap when its target was asked may be written by the time that the size was.
            Ok(seen) if (seen.has_gap || seen.is_new) && self.0.shared.tells_uses() => {
                let (mut room, again) = self.0.look(offset, room, EntryRead::After).await;
                let within = again.map(|again| again.within.min(seen.within));
                if let Ok(within) = within {
                    room.as_mut_slice()[within..].fill(0);
                }
                (room, within)
            }
            seen => (room, seen.map(|seen| seen.within)),
        }
    }

    /// Reads all its bytes, and closes it. The size and the first block are those of one moment; the caller may have `seen` them.
    #[boxed]
    pub(crate) async fn read_whole(
        self,
        name: &[u8],
        seen: Option<(u64, Vec<u8>)>,
    ) -> Result<Vec<u8>, FsError> {
        let read = async {
            let (size, mut data) = match seen {
                Some(seen) => seen,
                None => self.0.size_and_first().await?,
            };
            if size > WHOLE_FILE_BYTES_MAX {
                return Err(FsError::TooLarge(format!("{}, to be read as a whole", shown(name))));
            }
            data.resize(size.min(self.0.first_block()) as usize, 0);
            let (offset, length) = (data.len() as u64, size as usize - data.len());
            if length > 0 && self.0.shared.tells_uses() {
                data.extend_from_slice(&self.read_bytes(offset, length).await?);
            } else if length > 0 {
                let (rest, read) = self.read_chunk(offset, IoBuffer::for_overwrite(length)).await;
                read.map(|()| data.extend_from_slice(rest.as_slice()))?;
            }
            Ok(data)
        };
        let (read, closed) = (read.await, self.close().await);
        read.and_then(|data| closed.map(|()| data))
    }

    /// Fills the buffer from `offset`, a place beyond the first block that the caller knows to lie within the file.
    /// It takes one request per cell, and none for the size. In a timed container the entry is read too, so that a mount stores what it has gathered.
    #[boxed]
    pub async fn read_chunk(&self, offset: u64, room: IoBuffer) -> (IoBuffer, Result<(), FsError>) {
        debug_assert!(offset >= self.0.shared.first_block(), "the first block is not in the array");
        let (file, epoch) = (&self.0, self.0.shared.read_epoch());
        if !file.shared.tells_uses() {
            let (room, result) = file.array().read(epoch, offset, room).await;
            return (room, result.map(drop).map_err(FsError::from));
        }
        if file.has_lapsed()
            && let Err(error) = file.resume().await
        {
            return (room, Err(error));
        }
        let before = file.changed.get();
        let is_new = async || match file.content_now(epoch, akeys_without_data()).await {
            Err(error) if file.tracker.was_left_behind(&error) && file.version.is_none() => Ok(false),
            content => file.same_version(content).map(|content| file.note_change(before, &content)),
        };
        let (room, read) = match both(file.array().read(epoch, offset, room), is_new()).await {
            ((room, _), Err(error)) => return (room, Err(error)),
            ((room, _), Ok(true)) => file.array().read(epoch, offset, room).await,
            (read, Ok(false)) => read,
        };
        let checked = match read {
            // See `EntryRead::After`.
            Ok(read)
                if file.version.is_some()
                    || read.extents.iter().any(|extent| extent.kind != ExtentKind::Data) =>
            {
                is_new().await.map(drop)
            }
            read => read.map(drop).map_err(FsError::from),
        };
        (room, checked)
    }
}

impl<T: Store> OpenFile<T> {
    async fn size_and_first(&self) -> Result<(u64, Vec<u8>), FsError> {
        let content = match self.promise().filter(|promise| promise.has_first) {
            Some(promise) => Content::of(&promise.entry, true),
            None => self.content_now(self.shared.read_epoch(), AKEYS).await?,
        };
        Ok((self.exact_size(&content).await?, content.first))
    }

    /// Makes a read that needs nothing but a promised entry. Returns how many bytes lie within the file.
    fn read_from_memory(&self, offset: u64, room: &mut IoBuffer) -> Option<usize> {
        let promise = self.promise().filter(|_| offset <= FILE_BYTES_MAX - room.len() as u64)?;
        let (inode, end) = (&promise.entry.inode, offset + room.len() as u64);
        let within = inode.size.saturating_sub(offset).min(room.len() as u64);
        let knows_end = !inode.is_being_written() || end <= inode.size;
        if !knows_end || within > 0 && !(promise.has_first && offset + within <= self.first_block()) {
            return None;
        }
        self.note_mark(inode.is_being_written());
        let (head, rest) = room.as_mut_slice().split_at_mut(within as usize);
        copy_first(promise.entry.stored.first(), offset, head);
        rest.fill(0);
        Some(head.len())
    }

    /// Reads what of a range lies in the array, behind the first `head` bytes of the room.
    async fn read_array(
        &self,
        (offset, head): (u64, usize),
        mut room: IoBuffer,
    ) -> (IoBuffer, Result<Option<ReadOutcome>, DsrError>) {
        let epoch = self.shared.read_epoch();
        if head == 0 {
            let (room, read) = self.array().read(epoch, offset, room).await;
            (room, read.map(Some))
        } else if head < room.len() {
            let (tail, read) = self.array().read(epoch, self.first_block(), room.split_off(head)).await;
            (IoBuffer::rejoined(vec![room, tail]), read.map(Some))
        } else {
            (room, Ok(None))
        }
    }

    /// What the entry says now. It may bring a promise for the next reads.
    async fn content_to_read(&self, has_head: bool) -> Result<Content, FsError> {
        let akeys = if has_head { AKEYS } else { akeys_without_data() };
        match self.entry_with_promise(akeys).await? {
            Some(entry) => Ok(Content::of(&entry, has_head)),
            None => self.content_now(self.shared.read_epoch(), akeys).await,
        }
    }

    /// Reads once: the entry, and what of the range lies in the array.
    async fn look(&self, offset: u64, room: IoBuffer, when: EntryRead) -> (IoBuffer, Result<Seen, FsError>) {
        if offset > FILE_BYTES_MAX - room.len() as u64 {
            return (room, Err(FsError::TooLarge("a read".to_owned())));
        }
        let end = offset + room.len() as u64;
        let head = self.first_block().saturating_sub(offset).min(room.len() as u64) as usize;
        let mut promise = self.promise().filter(|promise| promise.has_first || head == 0);
        let before = promise.as_ref().map_or(self.changed.get(), |promise| promise.entry.inode.changed);
        // A promise makes the entry's future a rare one, and each read would move its bytes.
        let content = || Box::pin(self.content_to_read(head > 0));
        let ((mut room, read), content) = match when {
            EntryRead::Beside if promise.is_none() => {
                Box::pin(async { both(self.read_array((offset, head), room), content()).await }).await
            }
            _ => {
                let data = self.read_array((offset, head), room).await;
                promise = promise.filter(|promise| self.holds(promise));
                match &promise {
                    Some(promise) => (data, Ok(Content::of(&promise.entry, head > 0))),
                    None => (data, content().await),
                }
            }
        };
        let (read, content) = match (read, self.same_version(content)) {
            (Ok(read), Ok(content)) => (read, content),
            (Err(error), _) => return (room, Err(error.into())),
            (_, Err(error)) => return (room, Err(error)),
        };
        let stored = copy_first(&content.first, offset, &mut room.as_mut_slice()[..head]);
        self.note_mark(content.writing);
        let gaps =
            || read.iter().flat_map(|read| &read.extents).filter(|extent| extent.kind != ExtentKind::Data);
        // A marked file reaches as far as its array. The first block of another entry than before may be that of a cut file.
        let is_filled = read.is_some() && gaps().next().is_none() && (head == 0 || content.changed == before);
        let size = match content.writing && is_filled && !room.is_empty() {
            true => Ok(content.size.max(end)),
            // The stored size may lag behind the array, but is never beyond the file's end.
            false if end <= content.size => Ok(content.size),
            false => Box::pin(self.exact_size(&content)).await,
        };
        let size = match size {
            Ok(size) => size,
            Err(error) => return (room, Err(error)),
        };
        // Of a marked file that has filled the room, the size is only a lower bound.
        self.size_seen.update(|seen| if content.writing && is_filled { seen.max(size) } else { size });
        let within = size.saturating_sub(offset).min(room.len() as u64) as usize;
        room.as_mut_slice()[within..].fill(0);
        // Nobody has written to an unmarked file while its promise held, so its gaps are holes.
        let has_gap = (promise.is_none() || content.writing)
            && (stored < head.min(within) || gaps().any(|gap: &Extent| gap.range.start < size));
        let is_new = self.note_change(before, &content) && read.is_some();
        (room, Ok(Seen { within, has_gap, is_new }))
    }

    /// Whether it may read an entry with this time of change and this mark.
    pub(crate) fn is_of_version(&self, changed: u64, is_marked: bool) -> bool {
        // A container that was promoted meanwhile has no versions any more.
        self.version.is_none()
            || self.shared.version_of(changed, is_marked).is_none_or(|now| Some(now) == self.version)
    }

    /// Refuses the entry of a received file that a later snapshot has changed. Its reader would get parts of both.
    fn same_version(&self, content: Result<Content, FsError>) -> Result<Content, FsError> {
        match content? {
            content if self.is_of_version(content.changed, content.writing) => Ok(content),
            _ => Err(FsError::NotFound("a newer snapshot has changed the file; open it again".to_owned())),
        }
    }

    /// Whether the entry has changed since it had the time `before`.
    fn note_change(&self, before: u64, content: &Content) -> bool {
        self.changed.set(content.changed);
        content.changed != before
    }
}
