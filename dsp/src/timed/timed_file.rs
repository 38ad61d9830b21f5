//! Files of a timed container, which many processes write at once.
//!
//! # Invariants
//!
//! * Whoever writes into the first block writes back what is in it now, or tries again. So no byte of another is lost.
//! * An append is one transaction: its bytes and the size come together. No two appends write to the same place, none leaves
//!   a gap, and nobody sees the size without the bytes.
//! * Before a process writes beyond the first block, the entry says that the array may reach further than the stored size.
//!   It says so until the last process that has the file open has closed it.

use daos_dsr::client::{Change, Condition, Record, Step};
use daos_types::Epoch;

use crate::{
    FsError, Inode,
    directory::entry::Read,
    error::shown,
    file::{FILE_BYTES_MAX, OpenFile},
    format::{inode::AKEYS, layout::akey},
    fs::Store,
    timed::{flags_of, in_use::is_in_use, is_outdated},
};

/// Most bytes that come together if some of them lie in the first block of a file and others in its array.
const TOGETHER_BYTES_MAX: usize = 64 << 10;

/// What changes whenever somebody writes, appends or cuts. A cut may leave the size as it was.
pub(crate) const STATE: &[&[u8]] = &[akey::OBJECT, akey::SIZE, akey::FLAGS, akey::CTIME];

impl<T: Store> OpenFile<T> {
    /// The file's entry as it is now.
    pub(crate) async fn entry(&self) -> Result<Read<T>, FsError> {
        self.wherever(async |place| {
            self.shared.read_existing(place, Some(self.object()), Epoch::MAX, AKEYS).await
        })
        .await
    }

    /// Attributes and first block, as they are now.
    pub(crate) async fn inode_and_first(&self) -> Result<(Inode, Vec<u8>), FsError> {
        let entry = self.entry().await?;
        let mut first = entry.stored.first().to_vec();
        let mut inode = entry.inode;
        if inode.writing {
            inode.size = inode.size.max(self.array().size(Epoch::MAX).await?);
        }
        first.resize(inode.size.min(self.first_block()) as usize, 0);
        Ok((inode, first))
    }

    /// Makes a change of the entry that was built upon what `same` of it were; false if that has changed.
    pub(crate) async fn try_change(
        &self,
        entry: &Read<T>,
        (same, records): (&[&'static [u8]], &[Record<'_>]),
        mut steps: Vec<Step<'_>>,
    ) -> Result<bool, FsError> {
        let (same, written) = entry.stored.change(same, records);
        let records = written.records();
        // After the removal of old records of the entry, and before the array's steps.
        let position = steps.iter().take_while(|step| step.at.object == entry.at.document.id()).count();
        steps.insert(position, entry.at.document.step(&entry.at.dkey, same, Change::Set(&records))?);
        match self.targets().transact(&steps).await {
            Ok(()) => Ok(true),
            Err(error) if is_outdated(&error) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Notes in the entry that the array may reach beyond the stored size. If a write `follows`, the time of modification comes with
    /// that: a writer that dies stores none.
    pub(crate) async fn begin_writing_timed(&self, follows: bool) -> Result<(), FsError> {
        self.use_to_write().await?;
        loop {
            let found = self.entry().await?;
            let flags = flags_of(found.inode.options, true);
            // Caches that never see the mark tell by the time that the data has changed.
            let changed = found.inode.next_change(self.now()).to_le_bytes();
            let now = self.now().to_le_bytes();
            let records = [(akey::FLAGS, &flags[..]), (akey::CTIME, &changed), (akey::MTIME, &now)];
            let records = if follows { &records[..] } else { &records[..2] };
            if found.inode.writing
                || self.try_change(&found, (&[akey::OBJECT, akey::FLAGS], records), Vec::new()).await?
            {
                return Ok(());
            }
        }
    }

    /// Others could remove the array of a file that is not in use while it is written.
    async fn use_to_write(&self) -> Result<(), FsError> {
        self.begin_use()
            .await?
            .then_some(())
            .ok_or_else(|| FsError::NotFound("the file was removed or moved; open it again".to_owned()))
    }

    /// Writes data of which `head` bytes replace a part of the first block, and returns how many bytes it has written. Data that
    /// replaces other data becomes visible together with its rest in the array. Else the entry is marked, and the rest is left to the caller.
    pub(crate) async fn write_first_timed(
        &self,
        offset: usize,
        data: &[u8],
        head: usize,
    ) -> Result<usize, FsError> {
        if head < data.len() {
            self.use_to_write().await?;
        }
        loop {
            let found = self.entry().await?;
            let replaces = (offset as u64) < found.inode.size && data.len() <= TOGETHER_BYTES_MAX;
            let length = if replaces { data.len() } else { head };
            let mut first = found.stored.first().to_vec();
            first.resize(first.len().max(offset + head), 0);
            first[offset..offset + head].copy_from_slice(&data[..head]);
            let size = found.inode.size.max((offset + length) as u64).to_le_bytes();
            let (now, changed) =
                (self.now().to_le_bytes(), found.inode.next_change(self.now()).to_le_bytes());
            let flags = flags_of(found.inode.options, true);
            let mut records: Vec<Record<'_>> =
                vec![(akey::DATA, &first), (akey::SIZE, &size), (akey::MTIME, &now), (akey::CTIME, &changed)];
            records.extend((length < data.len()).then_some((akey::FLAGS, &flags[..])));
            let same = [akey::OBJECT, akey::SIZE, akey::DATA];
            let steps = match &data[head..length] {
                [] => Vec::new(),
                rest => self.array().steps_to_write(self.first_block(), rest).await?,
            };
            if self.try_change(&found, (&same, &records), steps).await? {
                return Ok(length);
            }
        }
    }

    /// Stores the time of the last change, if the file was `changed`. If this mount `ends` to write, and nobody else has the file
    /// open, also its size, and that nobody writes any more. Then one request tells others all about it.
    pub(crate) async fn store_size_timed(
        &self,
        changed: bool,
        mut ends: bool,
        user: u64,
    ) -> Result<(), FsError> {
        while changed || ends {
            let entry = self.entry().await?;
            let place = &entry.at;
            if changed && !entry.inode.writing {
                // Others took the file for closed, and its size for final: an engine that crashes forgets who has just opened it.
                self.begin_writing_timed(false).await?;
                continue;
            }
            ends &= entry.inode.writing;
            if !changed && !ends {
                break;
            }
            let time = self.time_of_writes(entry.inode.modified);
            let (modified, flags) = (time.to_le_bytes(), flags_of(entry.inode.options, false));
            let later = entry.inode.next_change(time).to_le_bytes();
            let mut records: Vec<Record<'_>> = Vec::new();
            if changed {
                records.extend([(akey::MTIME, &modified[..]), (akey::CTIME, &later)]);
            }
            let (mut size, mut steps) = ([0; 8], Vec::new());
            if ends {
                let reached = self.array().size(Epoch::MAX).await?;
                size = entry.inode.size.max(reached).to_le_bytes();
                let alone = vec![Condition::Unused(user)];
                steps.push(self.shared.step_for_users(self.object(), alone, Change::Nothing)?);
            }
            if ends {
                records.extend([(akey::SIZE, &size[..]), (akey::FLAGS, &flags)]);
            }
            let (same, written) = entry.stored.change(STATE, &records);
            let records = written.records();
            steps.insert(0, place.document.step(&place.dkey, same, Change::Set(&records))?);
            match self.targets().transact(&steps).await {
                Ok(()) => {
                    self.set_marked(!ends && entry.inode.writing);
                    return Ok(());
                }
                Err(error) if is_in_use(&error) => {
                    self.set_marked(true);
                    ends = false;
                }
                Err(error) if is_outdated(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Writes the bytes where the file ends, and tells where that was.
    pub(crate) async fn append_timed(&self, data: &[u8]) -> Result<u64, FsError> {
        let first_block = self.first_block();
        loop {
            let found = self.entry().await?;
            let (place, entry) = (&found.at, &found);
            let offset = match entry.inode.writing {
                true => entry.inode.size.max(self.array().size(Epoch::MAX).await?),
                false => entry.inode.size,
            };
            let end = offset + data.len() as u64;
            if end > FILE_BYTES_MAX {
                return Err(FsError::TooLarge(shown(&place.dkey)));
            }
            let head = first_block.saturating_sub(offset).min(data.len() as u64) as usize;
            let (size, now) = (end.to_le_bytes(), self.now().to_le_bytes());
            let changed = entry.inode.next_change(self.now()).to_le_bytes();
            let mut records: Vec<Record<'_>> =
                vec![(akey::SIZE, &size), (akey::MTIME, &now), (akey::CTIME, &changed)];
            let mut same = STATE.to_vec();
            let mut first = entry.stored.first().to_vec();
            if head > 0 {
                first.resize(offset as usize, 0);
                first.extend_from_slice(&data[..head]);
                records.push((akey::DATA, &first));
                same.push(akey::DATA);
            }
            let steps = match &data[head..] {
                [] => Vec::new(),
                rest => self.array().steps_to_write(offset + head as u64, rest).await?,
            };
            if self.try_change(&found, (&same, &records), steps).await? {
                return Ok(offset);
            }
        }
    }
}
