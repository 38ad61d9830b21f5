//! Writes open files, and stores their sizes. Each change of a file's entry holds the lock of its name.

use std::{ops::Range, rc::Rc};

use daos_dsr::client::Record;
use daos_xstream::{IoBuffer, boxed};

use super::locks::Turn;
use crate::{
    Directory, File, FsError, Inode,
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
    fs::{Shared, Store},
    timed::flags_of,
};

impl<T: Store> File<T> {
    /// Opens the file whose entry lies at `place`. Handles of one name share their state.
    pub(crate) fn at_transactional(
        shared: &Rc<Shared<T>>,
        place: Place<T>,
        inode: &Inode,
    ) -> Result<Self, FsError> {
        let key = (place.document.id(), place.dkey.clone());
        Self::find_or_open(shared, (&shared.transactional.open_files, key), place, inode)
    }

    /// Writes at the end of the file. The caller serialises appends.
    pub(crate) async fn append_transactional(
        &self,
        data: IoBuffer,
    ) -> (IoBuffer, Result<Range<u64>, FsError>) {
        let offset = match self.size().await {
            Ok(offset) => offset,
            Err(error) => return (data, Err(error)),
        };
        let (data, written) = self.write(offset, data).await;
        let end = offset + data.len() as u64;
        (data, written.map(|()| offset..end))
    }
}

impl<T: Store> OpenFile<T> {
    /// Writes from front to back. Returns how many bytes were written, also with an error.
    pub(crate) async fn write_transactional(
        &self,
        offset: u64,
        data: IoBuffer,
    ) -> (IoBuffer, usize, Result<(), FsError>) {
        if offset < self.first_block() {
            let (data, mut written) = (data.sharing(), 0);
            let result = self.write_first_and_array(offset as usize, &data, &mut written).await;
            return (data.end(), written, result);
        }
        // The entry first: in no epoch does the array reach beyond what the entry admits.
        let write = self.state.begin(Event::BeginWrite);
        if write.action == Action::AwaitMark
            && let Err(error) = self.mark().await
        {
            return (data, 0, Err(error));
        }
        match self.shared.ticket() {
            Ok(ticket) => self.write_array(write, ticket.epoch(), offset, data).await,
            Err(error) => (data, 0, Err(error)),
        }
    }

    /// Writes data that begins in the first block. Counts the bytes in `written`.
    #[boxed]
    async fn write_first_and_array(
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
        let (place, turn) = self.lock().await?;
        self.write_first(&place, &turn, offset, head, !tail.is_empty()).await?;
        *written = head.len();
        let Some(write) = write else { return Ok(()) };
        let (_, more, result) = self
            .write_array(write, turn.epoch(), self.first_block(), buffer.part(head.len()..data.len()))
            .await;
        *written += more;
        result
    }

    /// Notes in the entry that the array may reach beyond the stored size.
    #[boxed]
    async fn mark(&self) -> Result<(), FsError> {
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

    /// Stores the size that the writes have reached. The mark stays: no target knows who has the file open, and other processes of a job may still write.
    pub(crate) async fn store_size_transactional(&self) -> Result<(), FsError> {
        if !self.may_have_written() || self.place.borrow().is_none() {
            return Ok(());
        }
        let (place, turn) = self.lock().await?;
        self.store_size_in(&place, &turn).await
    }

    #[boxed]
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

    /// Removes the bytes of a range, and makes the file at least `size_min` bytes long.
    #[boxed]
    pub(crate) async fn punch_transactional(&self, range: Range<u64>, size_min: u64) -> Result<(), FsError> {
        let (place, turn) = self.lock().await?;
        let content = self.content(&place, turn.epoch(), AKEYS).await?;
        let size = self.exact_size(&content).await?.max(size_min).to_le_bytes();
        let (first, now) = (punched(&content.first, &range), self.now().to_le_bytes());
        let records: [Record<'_>; 4] =
            [(akey::DATA, &first), (akey::SIZE, &size), (akey::MTIME, &now), (akey::CTIME, &now)];
        let beyond = self.in_array(&range);
        let steps = turn.begin_steps(format!("removing a part of {}", shown(&place.dkey)));
        if let Err(error) = place.document.rewrite(turn.epoch(), &place.dkey, &records).await {
            if error.nothing_changed() {
                steps.end();
            }
            return Err(error.into());
        }
        if !beyond.is_empty() {
            self.array().punch_range(turn.epoch(), beyond.start, beyond.end).await?;
        }
        steps.end();
        Ok(())
    }

    /// Locks the name that the file has now.
    async fn lock(&self) -> Result<(Place<T>, Turn), FsError> {
        loop {
            let place = self.place()?;
            let key = (place.document.id(), Some(place.dkey.clone()));
            let turn = self.shared.turn(vec![(key, true)]).await?;
            // The file may have moved until the lock was held.
            let now = self.place()?;
            if now.document.id() == place.document.id() && now.dkey == place.dkey {
                return Ok((place, turn));
            }
        }
    }
}
