//! Changing the bytes of an open file, and the size that its entry states.

use daos_dsr::client::{ARRAY_BYTES_MAX, Array, Document, Fetched, Record};
use daos_types::Epoch;
use daos_xstream::{Defect, IoBuffer};

use super::{
    FILE_BYTES_MAX, OpenFile,
    state::{Action, Event, Phase, UnderWay},
};
use crate::{
    Directory, FsError, Inode,
    directory::Place,
    error::shown,
    format::{
        inode::{AKEYS, akeys_without_data},
        layout::akey,
    },
    fs::{Store, locks::Turn},
    timed::{closing::Times, flags_of},
};

/// A canary: a sole writer takes a write that was given up for one that has changed nothing.
pub const ASSUMED_END: Defect = Defect::Named("assumed-end");

impl<T: Store> OpenFile<T> {
    /// Writes data that begins in the first block: in one step, or from front to back. Counts the bytes in `written`.
    pub(super) async fn write_from_first_block(
        &self,
        offset: usize,
        buffer: &IoBuffer,
        written: &mut usize,
    ) -> Result<(), FsError> {
        let data = buffer.as_slice();
        let (head, tail) = data.split_at(data.len().min(self.first_block() as usize - offset));
        // Until it is sent to the array, it changes nothing that the entry does not tell.
        let write = (!tail.is_empty()).then(|| self.state.begin(Event::BeginWrite).or_else(Event::Wrote(0)));
        // Held to the end, so that both parts are in one epoch.
        let turn = if self.shared.is_timed() {
            let _one = if tail.is_empty() { None } else { Some(self.marking.acquire().await) };
            *written = self.write_first_timed(offset, data, head.len()).await?;
            if *written == data.len() {
                return Ok(());
            }
            None
        } else {
            let (place, turn) = self.lock().await?;
            self.write_first(&place, &turn, offset, head, !tail.is_empty()).await?;
            *written = head.len();
            Some(turn)
        };
        let Some(write) = write else { return Ok(()) };
        let epoch = turn.as_ref().map_or(Epoch::MAX, Turn::epoch);
        let (_, more, result) =
            self.write_array(write, epoch, self.first_block(), buffer.part(head.len()..data.len())).await;
        *written += more;
        result
    }

    /// Writes beyond the first block, once the entry admits that. Returns how many bytes were written, also with an error.
    pub(super) async fn write_array(
        &self,
        write: UnderWay<'_>,
        epoch: Epoch,
        offset: u64,
        data: IoBuffer,
    ) -> (IoBuffer, usize, Result<(), FsError>) {
        debug_assert!(self.state.holds_mark(), "a write to the array of an unmarked file");
        let write = write.or_else(if self.targets().has_defect(ASSUMED_END) {
            Event::Wrote(0)
        } else {
            Event::WriteInDoubt
        });
        let (data, written, result) =
            self.array.write_ordered(epoch, offset, data, daos_dsr::client::CellOrder::Visible).await;
        if result.is_ok() {
            write.end(Event::Wrote(if written > 0 { offset + written as u64 } else { 0 }));
        }
        if written > 0 {
            self.end.set(self.end.get().max(offset + written as u64));
            self.size_seen.update(|seen| seen.max(offset + written as u64));
            self.written_at.set(self.now());
        }
        (data, written, result.map_err(FsError::from))
    }

    /// Begins a write that may reach the array, and sees to it that the entry has the mark.
    pub(crate) async fn begin_array_write(&self) -> Result<UnderWay<'_>, FsError> {
        let write = self.state.begin(Event::BeginWrite);
        if write.action == Action::AwaitMark {
            self.mark().await?;
        }
        Ok(write)
    }

    /// Notes in the entry that the array may reach beyond the stored size.
    async fn mark(&self) -> Result<(), FsError> {
        if self.shared.is_timed() {
            let _one = self.marking.acquire().await;
            return self.mark_timed().await;
        }
        let (place, turn) = self.lock().await?;
        let marking = self.state.begin(Event::Mark);
        if marking.action == Action::StoreMark {
            let records: [Record<'_>; 1] = [(akey::FLAGS, &flags_of(self.options, true))];
            place.document.update(turn.epoch(), &place.dkey, &records).await?;
        }
        marking.end(Event::Marked(None));
        Ok(())
    }

    /// Replaces a part of the first block and raises the size to its end. If the write `goes_on` in the array, the entry admits that too.
    async fn write_first(
        &self,
        place: &Place<T>,
        turn: &Turn,
        offset: usize,
        data: &[u8],
        goes_on: bool,
    ) -> Result<(), FsError> {
        let mut content = self.content(place, turn.epoch(), AKEYS).await?;
        let first = &mut content.first;
        if first.len() < offset + data.len() {
            first.resize(offset + data.len(), 0);
        }
        first[offset..offset + data.len()].copy_from_slice(data);
        let size = content.size.max((offset + data.len()) as u64).to_le_bytes();
        let (now, flags) = (self.shared.now().to_le_bytes(), flags_of(self.options, true));
        let records: [Record<'_>; 5] = [
            (akey::DATA, first),
            (akey::SIZE, &size),
            (akey::MTIME, &now),
            (akey::CTIME, &now),
            (akey::FLAGS, &flags),
        ];
        let records = if goes_on { &records[..] } else { &records[..4] };
        let marking = goes_on.then(|| self.state.begin(Event::Mark));
        place.document.update(turn.epoch(), &place.dkey, records).await?;
        marking.into_iter().for_each(|marking| marking.end(Event::Marked(None)));
        Ok(())
    }

    /// Stores the size that was reached; if `last`, also that nobody writes any more, unless somebody has begun to.
    ///
    /// A transactional container keeps the mark. It does not know who has a file open, and other processes of a job may still write.
    pub(crate) async fn store_size(&self, last: bool) -> Result<(), FsError> {
        self.store_size_and_leave(last, &|| false).await
    }

    /// The same. The request may also end the file's use, if `leaves` says at that moment that no other handle needs it.
    pub(super) async fn store_size_and_leave(
        &self,
        last: bool,
        leaves: &dyn Fn() -> bool,
    ) -> Result<(), FsError> {
        let has_written = self.may_have_written();
        let tidies = last && self.state.phase() != Phase::Clean && self.shared.is_timed();
        if !(has_written || tidies) || self.place.borrow().is_none() {
            return Ok(());
        }
        match self.store_reached_size(last, leaves).await {
            // A reader need not store the size that other writers left. Later readers then ask the array.
            Err(_) if !has_written => Ok(()),
            stored => stored,
        }
    }

    async fn store_reached_size(&self, last: bool, leaves: &dyn Fn() -> bool) -> Result<(), FsError> {
        if self.shared.is_timed() {
            let _one = self.marking.acquire().await;
            let reached = self.end.replace(0);
            let stored =
                self.sync_timed(if reached > 0 { Times::Own } else { Times::Others }, last, leaves()).await;
            return match stored {
                // Its entry has gone; what was written is where it was written.
                Err(FsError::NotFound(_)) => Ok(()),
                Err(error) => {
                    // The next sync has to store this size.
                    self.end.set(self.end.get().max(reached));
                    Err(error)
                }
                Ok(()) => Ok(()),
            };
        }
        let (place, turn) = self.lock().await?;
        self.store_size_in(&place, &turn).await
    }

    async fn store_size_in(&self, place: &Place<T>, turn: &Turn) -> Result<(), FsError> {
        let (end, written_at) = (self.end.get(), self.written_at.get());
        let content = self.content(place, turn.epoch(), akeys_without_data()).await?;
        // Somebody else may have written before this handle was opened, and died.
        // While a write is under way the array's size is not final.
        let reached = if content.writing && !self.state.has_writes_in_flight() {
            self.exact_size(&content).await?
        } else {
            content.size
        };
        let size = reached.max(end).to_le_bytes();
        let [modified, changed] =
            [content.modified, content.changed].map(|stored| self.time_of_writes(stored).to_le_bytes());
        let records: [Record<'_>; 3] =
            [(akey::SIZE, &size), (akey::MTIME, &modified), (akey::CTIME, &changed)];
        place
            .document
            .update(turn.epoch(), &place.dkey, if end > 0 { &records } else { &records[..1] })
            .await?;
        // A write that has ended meanwhile is stored next time.
        if (self.end.get(), self.written_at.get()) == (end, written_at) {
            self.end.set(0);
        }
        Ok(())
    }
}

/// Cuts or extends a file; the caller holds the lock of its name.
pub(crate) async fn truncate<T: Store>(
    parent: &Directory<T>,
    turn: &Turn,
    name: &[u8],
    inode: &Inode,
    size: u64,
) -> Result<(), FsError> {
    if size > FILE_BYTES_MAX {
        return Err(FsError::TooLarge(shown(name)));
    }
    let shared = &parent.shared;
    let document: &Document<T> = &parent.document;
    let first_block = shared.first_block();
    let current = parent.completed(inode.clone()).await?.size;
    let cuts_array = size < current && (inode.is_being_written() || current > first_block);
    let stored = document.fetch(turn.epoch(), name, &[akey::DATA]).await?;
    let mut first = stored.into_iter().next().and_then(Fetched::value).unwrap_or_default();
    let bytes = size.to_le_bytes();
    let mut records: Vec<Record<'_>> = vec![(akey::SIZE, &bytes)];
    if size < first.len() as u64 {
        first.truncate(size as usize);
        records.push((akey::DATA, &first));
    }
    // Writing comes first, because it may find no space; removing may use what is kept in reserve.
    let array = cuts_array.then(|| Array::open(&shared.targets, inode.object)).transpose()?;
    let steps = cuts_array.then(|| turn.begin_steps(format!("truncating {}", shown(name))));
    if let Err(error) = document.rewrite(turn.epoch(), name, &records).await {
        if let Some(steps) = steps
            && error.nothing_changed()
        {
            steps.end();
        }
        return Err(error.into());
    }
    if let (Some(steps), Some(array)) = (steps, array) {
        array.punch_range(turn.epoch(), size.max(first_block), ARRAY_BYTES_MAX).await?;
        steps.end();
    }
    let open = shared.open_files.borrow().get(&(parent.object(), name.to_vec()));
    if let Some(open) = open {
        open.end.set(open.end.get().min(size));
        open.forget_size();
    }
    Ok(())
}
