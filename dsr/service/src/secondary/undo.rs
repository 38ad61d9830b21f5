//! The undo log of a replica: the bytes that a resync has overwritten. `docs/dev/format.md` has its files.
//!
//! # Invariants
//!
//! * A replica with a stamp is what a crash could have left. So is one without a stamp, once its undo log is applied.
//! * A record is durable before its bytes change. Records are written one at a time, so only the last can be torn.
//! * Each byte has one record at most, however many resyncs break off.
//! * The head is made first, and removed first.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::Range,
    rc::Rc,
};

use daos_dsm::rpc::hosting::VpoolName;
use daos_xstream::{
    BLOCK_BYTES, Defect, Durability, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions, both, is_zero,
    open_alone, sync::Semaphore,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    records::{doubts::PIECE_BYTES, sealed},
    wire::hash_of,
};

/// Bytes are overwritten before their record is durable.
pub const VOLATILE_UNDO: Defect = Defect::Named("volatile-undo");
/// A resync forgets the records of one that has broken off.
pub const RESTARTED_UNDO: Defect = Defect::Named("restarted-undo");

/// Sorts before all files of a store. So an engine that does not know it removes it before its resync writes.
const NAME: &str = "aside";
/// Old bytes are saved in units of this size, and holes are noted in those of the next.
const UNIT_BYTES: u64 = 64 << 10;
const HOLE_BYTES: u64 = 16 << 20;
/// Records in one file. Each has a block at its beginning, and at most a piece of data behind those blocks.
const RECORDS: u64 = 256;
const DATA_START: u64 = RECORDS * BLOCK_BYTES as u64;
/// Bounds the index to about 64 MiB of memory.
const RUNS_MAX: usize = 1 << 20;

/// Whether a file in the folder of a replica belongs to its undo log.
pub fn is_undo(path: &str) -> bool {
    path.rsplit('/').next().and_then(|name| name.split('.').next()) == Some(NAME)
}

/// What the replica was. Stored.
#[derive(Serialize, Deserialize)]
struct Head {
    /// Of its stamp.
    life: Uuid,
    /// Paths and sizes.
    files: Vec<(String, u64)>,
}

/// Old bytes of one file. Stored.
#[derive(Serialize, Deserialize)]
struct Record {
    /// Its index in the head.
    file: usize,
    /// Each with whether it has data. The others were zeros.
    runs: Vec<(Range<u64>, bool)>,
    /// Where that data lies in the record's own file.
    data: Range<u64>,
    hash: [u8; 32],
}

#[derive(Clone, Copy)]
struct Run {
    end: u64,
    /// The number of its record, and the offset of its data.
    place: Option<(u32, u32)>,
}

pub struct Undo<E: Env> {
    env: E,
    folder: String,
    head: Head,
    /// By file and first byte.
    runs: RefCell<BTreeMap<(usize, u64), Run>>,
    /// The number of the next record, and where its data goes.
    next: Cell<(u64, u64)>,
    is_closed: Cell<bool>,
    writing: Rc<Semaphore>,
}

/// Removes the undo log of a replica, if it has one.
pub async fn remove(media: &impl Media, vpool: VpoolName) -> Result<(), MediaError> {
    for name in media.list(&vpool.folder()).await?.iter().filter(|name| is_undo(name)) {
        media.remove(&format!("{}/{name}", vpool.folder())).await?;
    }
    Ok(())
}

/// Reads bytes, with zeros for blocks that the device has lost. The store's checksums find those.
async fn salvage(file: &impl MediaFile, bytes: Range<u64>) -> IoBuffer {
    let buffer = IoBuffer::for_overwrite((bytes.end - bytes.start) as usize);
    let (mut buffer, read) = file.read(bytes.start, buffer).await;
    if read.is_err() {
        for (block, offset) in buffer.as_mut_slice().chunks_mut(BLOCK_BYTES).zip(bytes.step_by(BLOCK_BYTES)) {
            match file.read(offset, IoBuffer::for_overwrite(block.len())).await {
                (found, Ok(())) => block.copy_from_slice(found.as_slice()),
                (_, Err(_)) => block.fill(0),
            }
        }
    }
    buffer
}

/// The aligned ranges of this length that overlap `bytes`, in a file of this size.
fn aligned(bytes: Range<u64>, length: u64, size: u64) -> impl Iterator<Item = Range<u64>> {
    let starts = (bytes.start / length * length..bytes.end.min(size)).step_by(length as usize);
    starts.map(move |start| start..size.min(start + length))
}

fn common(one: &Range<u64>, other: &Range<u64>) -> Range<u64> {
    one.start.max(other.start)..one.end.min(other.end)
}

/// Where `bytes` lie in a buffer that begins at `start`.
fn within(start: u64, bytes: &Range<u64>) -> Range<usize> {
    (bytes.start - start) as usize..(bytes.end - start) as usize
}

impl<E: Env> Undo<E> {
    fn new(env: &E, folder: String, head: Head) -> Self {
        let (runs, is_closed) = Default::default();
        let (next, writing) = (Cell::new((0, DATA_START)), Semaphore::new(1));
        Self { env: env.clone(), folder, head, runs, next, is_closed, writing }
    }

    /// Begins the undo log of a replica that has a stamp of this life.
    pub async fn create(env: &E, vpool: VpoolName, life: Uuid) -> Result<Self, MediaError> {
        let (media, folder, mut files) = (env.media(), vpool.folder(), Vec::new());
        remove(media, vpool).await?;
        for path in media.list(&folder).await?.iter().map(|name| format!("{folder}/{name}")) {
            let size = media.open(&path, OpenOptions::default()).await?.size();
            files.push((path, size));
        }
        let head = Head { life, files };
        sealed::create(media, &format!("{folder}/{NAME}"), &head).await?;
        Ok(Self::new(env, folder, head))
    }

    /// The undo log that a replica has. Damage of its head or its records is an error.
    pub async fn load(env: &E, vpool: VpoolName) -> Result<Option<Self>, MediaError> {
        let path = format!("{}/{NAME}", vpool.folder());
        let damaged = || MediaError::Failed(format!("{path}: the undo log is damaged"));
        let undo = match sealed::read(env.media(), &path).await {
            Err(MediaError::NotFound(_)) => return Ok(None),
            head => Self::new(env, vpool.folder(), head?.ok_or_else(damaged)?),
        };
        let (mut last, mut has_ended) = (None, false);
        for first in (0..).step_by(RECORDS as usize) {
            let file = match open_alone(env, &undo.path_of(first)).await {
                Err(MediaError::NotFound(_)) => break,
                file => file?,
            };
            // The last record of a killed process may be in the device's cache alone.
            file.flush().await?;
            for block in salvage(&file, 0..DATA_START).await.as_slice().chunks(BLOCK_BYTES) {
                match sealed::unseal::<Record>(block) {
                    Some(_) if has_ended => return Err(damaged()),
                    Some(record) => last.replace(record).into_iter().for_each(|record| undo.index(&record)),
                    None => has_ended = true,
                }
            }
        }
        if let Some(record) = last
            && hash_of(env, undo.data(undo.next.get().0, record.data.clone()).await?.as_slice()).await
                == record.hash
        {
            undo.index(&record);
        }
        if env.has_defect(RESTARTED_UNDO) {
            undo.runs.take();
        }
        Ok(Some(undo))
    }

    fn path_of(&self, record: u64) -> String {
        format!("{}/{NAME}.{}", self.folder, record / RECORDS)
    }

    async fn data(&self, record: u64, bytes: Range<u64>) -> Result<IoBuffer, MediaError> {
        if bytes.is_empty() {
            return Ok(IoBuffer::zeroed(0));
        }
        Ok(salvage(&self.env.media().open(&self.path_of(record), OpenOptions::default()).await?, bytes).await)
    }

    fn index(&self, record: &Record) {
        let (number, mut offset) = (self.next.get().0, record.data.start);
        for (bytes, has_data) in &record.runs {
            let place = has_data.then_some((number as u32, offset as u32));
            self.runs.borrow_mut().insert((record.file, bytes.start), Run { end: bytes.end, place });
            offset += if *has_data { bytes.end - bytes.start } else { 0 };
        }
        self.next.set((number + 1, if (number + 1).is_multiple_of(RECORDS) { DATA_START } else { offset }));
    }

    /// The saved runs that overlap these bytes of a file, each with its first byte.
    fn saved(&self, file: usize, bytes: &Range<u64>) -> Vec<(u64, Run)> {
        let runs = self.runs.borrow();
        let before = runs.range((file, 0)..(file, bytes.end)).rev();
        before.take_while(|(_, run)| run.end > bytes.start).map(|((_, start), run)| (*start, *run)).collect()
    }

    fn file_at(&self, path: &str) -> Option<(usize, u64)> {
        let index = self.head.files.iter().position(|(known, _)| known == path)?;
        Some((index, self.head.files[index].1))
    }

    /// Returns when these bytes of a file may change: to `new`, or to anything. If an error has closed the undo log, it has to be removed.
    pub async fn save(&self, path: &str, bytes: Range<u64>, new: Option<&[u8]>) -> Result<(), MediaError> {
        let Some((index, size)) = self.file_at(path).filter(|_| !bytes.is_empty()) else { return Ok(()) };
        let is_unsaved = |unit: &Range<u64>| self.saved(index, unit).is_empty();
        for piece in aligned(bytes.clone(), PIECE_BYTES, size) {
            let units = || aligned(common(&piece, &bytes), UNIT_BYTES, size).filter(is_unsaved);
            let Some(span) = units().reduce(|first, last| first.start..last.end) else { continue };
            let file = self.env.media().open(path, OpenOptions::default()).await?;
            // A unit that is still unsaved after this read has not changed during it.
            let old = match file.is_hole(span.clone()) {
                true => IoBuffer::zeroed((span.end - span.start) as usize),
                false => salvage(&file, span.clone()).await,
            };
            let old = |bytes: &Range<u64>| &old.as_slice()[within(span.start, bytes)];
            let changes = |unit: &Range<u64>| {
                let part = common(unit, &bytes);
                new.is_none_or(|new| new[within(bytes.start, &part)] != *old(&part))
            };
            let _alone = self.writing.acquire().await;
            let (mut runs, mut data) = (Vec::<(Range<u64>, bool)>::new(), Vec::new());
            for unit in units().filter(changes) {
                let has_data = !is_zero(old(&unit));
                data.extend_from_slice(if has_data { old(&unit) } else { &[] });
                match runs.last_mut() {
                    Some((last, had_data)) if (last.end, *had_data) == (unit.start, has_data) => {
                        last.end = unit.end
                    }
                    _ => runs.push((unit, has_data)),
                }
            }
            if !runs.is_empty() {
                let is_hole =
                    |bytes: &Range<u64>| data.is_empty() && is_unsaved(bytes) && file.is_hole(bytes.clone());
                let hole = aligned(piece.clone(), HOLE_BYTES, size).find(is_hole);
                self.append(index, hole.map_or(runs, |hole| vec![(hole, false)]), &data).await?;
            }
        }
        Ok(())
    }

    async fn append(
        &self,
        file: usize,
        runs: Vec<(Range<u64>, bool)>,
        data: &[u8],
    ) -> Result<(), MediaError> {
        assert!(runs.iter().all(|(bytes, _)| self.saved(file, bytes).is_empty()), "bytes are saved twice");
        let ((number, offset), media) = (self.next.get(), self.env.media());
        let path = self.path_of(number);
        // It stays closed unless this record is written.
        if self.is_closed.replace(true) || self.runs.borrow().len() >= RUNS_MAX {
            return Err(MediaError::Full(path));
        }
        let log = match open_alone(&self.env, &path).await {
            Err(MediaError::NotFound(_)) => {
                let size = DATA_START + RECORDS * PIECE_BYTES;
                media.open(&path, OpenOptions { create_new: true, size, ..OpenOptions::default() }).await?
            }
            log => log?,
        };
        let record = Record {
            file,
            runs,
            data: offset..offset + data.len() as u64,
            hash: hash_of(&self.env, data).await,
        };
        let durability =
            if self.env.has_defect(VOLATILE_UNDO) { Durability::Volatile } else { Durability::Durable };
        let write = async |offset, bytes: IoBuffer| match bytes.is_empty() {
            true => Ok(()),
            false => log.write(offset, bytes, durability).await.1,
        };
        let block = number % RECORDS * BLOCK_BYTES as u64;
        let written = both(write(block, sealed::seal(&record)), write(offset, IoBuffer::copy_of(data))).await;
        written.0.and(written.1)?;
        self.index(&record);
        self.is_closed.set(false);
        Ok(())
    }

    /// Whether a record has failed. Waits for one that is being written.
    pub async fn is_closed(&self) -> bool {
        let _alone = self.writing.acquire().await;
        self.is_closed.get()
    }

    /// Returns when no record is written any more.
    pub async fn close(&self) {
        let _alone = self.writing.acquire().await;
        self.is_closed.set(true);
    }

    /// What a file had in these bytes before the resync.
    pub async fn read(&self, path: &str, bytes: Range<u64>) -> Result<IoBuffer, MediaError> {
        let (index, _) = self.file_at(path).ok_or_else(|| MediaError::NotFound(path.to_owned()))?;
        let mut old =
            salvage(&self.env.media().open(path, OpenOptions::default()).await?, bytes.clone()).await;
        for (start, run) in self.saved(index, &bytes) {
            let part = common(&(start..run.end), &bytes);
            let place = &mut old.as_mut_slice()[within(bytes.start, &part)];
            match run
                .place
                .map(|(record, offset)| (u64::from(record), u64::from(offset) + part.start - start))
            {
                Some((record, at)) => {
                    place.copy_from_slice(self.data(record, at..at + place.len() as u64).await?.as_slice())
                }
                None => place.fill(0),
            }
        }
        Ok(old)
    }

    /// Makes the replica's files what they were, durably. Returns the life of their stamp. It can be repeated after a crash.
    pub async fn apply(&self) -> Result<Uuid, MediaError> {
        let media = self.env.media();
        for name in media.list(&self.folder).await?.iter().filter(|name| !is_undo(name)) {
            let path = format!("{}/{name}", self.folder);
            let size = media.open(&path, OpenOptions::default()).await?.size();
            if self.file_at(&path).is_none_or(|(_, before)| before != size) {
                media.remove(&path).await?;
            }
        }
        for (index, (path, size)) in self.head.files.iter().enumerate() {
            let file = match open_alone(&self.env, path).await {
                Err(MediaError::NotFound(_)) => {
                    media
                        .open(path, OpenOptions { create_new: true, size: *size, ..OpenOptions::default() })
                        .await?
                }
                file => file?,
            };
            for (start, run) in self.saved(index, &(0..*size)) {
                for part in
                    aligned(start..run.end, PIECE_BYTES, *size).map(|piece| common(&piece, &(start..run.end)))
                {
                    if run.place.is_some() || !file.is_hole(part.clone()) {
                        file.write(part.start, self.read(path, part).await?, Durability::Volatile).await.1?;
                    }
                }
            }
            file.flush().await?;
        }
        Ok(self.head.life)
    }
}
