//! Writing the files of a heap: super-blocks, and batches of pages with their checksums.
//!
//! # Invariants
//!
//! * Blocks other than super-blocks are written in batches: first the whole batch to the double-write area, durably, then
//!   every block at home, then a flush. So at any time either the double-write area holds what a home may lack, or all
//!   homes are whole.
//! * A page and the page-table block with its checksum are in the same batch.
//! * Both super-blocks name a further file before a batch writes to it.

use std::{collections::BTreeSet, rc::Rc};

use daos_xstream::{Durability, Env, IoBuffer, MediaError, MediaFile};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::{
    signal::join_bounded,
    store::StoreError,
    wal::{
        BLOCK, File, Wal,
        geometry::{BATCH_ENTRY_BYTES, BATCH_HEADER_BYTES, Geometry},
        home::{Home, Table},
        scrub::mend_copies,
        stall::Writer,
        superblock::{FORMAT_VERSION_SERIES, SuperBlock},
    },
};

const BATCH_MAGIC: u64 = u64::from_le_bytes(*b"daosbtch");
/// Blocks that one write at home joins, and writes that overlap: what is copied before the first of them ends is a slice of
/// work that nobody can interrupt.
const HOME_RUN_BLOCKS_MAX: usize = 32;
const HOME_WRITES: usize = 8;
/// Writes that overlap where the pages are scattered.
const SCATTERED_WRITES: usize = 64;

const _: () = assert!(size_of::<BatchHeader>() as u64 == BATCH_HEADER_BYTES);
const _: () = assert!(size_of::<BatchEntry>() as u64 == BATCH_ENTRY_BYTES);

#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
struct BatchHeader {
    magic: u64,
    /// CRC32C of the header blocks, this field being zero.
    checksum: u32,
    count: u32,
    uuid: [u8; 16],
    sequence: u64,
    /// The log is durable up to here, and the batch holds nothing newer.
    valid_position: u64,
    reserved: [u64; 2],
}

#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
struct BatchEntry {
    block: u64,
    checksum: u32,
    reserved: u32,
}

/// Blocks on their way home.
pub(crate) struct Batch {
    buffer: IoBuffer,
    entries: Vec<BatchEntry>,
    /// Blocks of the page table that must go along, ascending.
    tables: Vec<Rc<Table>>,
}

impl Batch {
    /// How many pages it has.
    pub fn pages(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Whether it has no page.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

/// A batch that was found in the double-write area: its header, its entries and their blocks.
type PendingBatch = (BatchHeader, Vec<BatchEntry>, Vec<u8>);

/// Reads super-blocks, or the double-write area. If it `tolerates` that, one unreadable block counts as damaged: both outlive that.
pub(super) async fn read_head(
    file: &impl MediaFile,
    offset: u64,
    room: IoBuffer,
    tolerates: bool,
) -> Result<IoBuffer, StoreError> {
    let (mut bytes, read) = file.read(offset, room).await;
    if read.is_ok() || !tolerates {
        return Ok(read.map(|()| bytes)?);
    }
    let mut has_failed = false;
    for (block, offset) in
        bytes.as_mut_slice().chunks_mut(BLOCK as usize).zip((offset..).step_by(BLOCK as usize))
    {
        match file.read(offset, IoBuffer::for_overwrite(block.len())).await {
            (found, Ok(())) => block.copy_from_slice(found.as_slice()),
            (_, Err(error)) if std::mem::replace(&mut has_failed, true) => return Err(error.into()),
            (_, Err(_)) => block.fill(u8::MAX),
        }
    }
    Ok(bytes)
}

/// The number of the newest batch that has begun in the first file of a heap.
pub(super) async fn newest_batch(file: &impl MediaFile, head: &SuperBlock) -> Result<u64, StoreError> {
    let Geometry { double_write, batch_header_blocks, .. } = Geometry::new(head.heap_bytes)?;
    let room = IoBuffer::zeroed((batch_header_blocks * BLOCK) as usize);
    let mut bytes = read_head(file, double_write * BLOCK, room, true).await?;
    let (header, _) = BatchHeader::read_from_prefix(bytes.as_slice()).expect("room for the header");
    // A crash may have torn the entries behind the header, whose checksum covers both.
    let is_batch = header.magic == BATCH_MAGIC && header.uuid == head.uuid;
    bytes.as_mut_slice()[8..12].fill(0);
    let is_torn = header.checksum != daos_crc::crc32c(bytes.as_slice());
    let is_plausible = !is_torn || header.sequence.wrapping_sub(head.batch_sequence) < 1 << 20;
    Ok(head.batch_sequence.max(if is_batch && is_plausible { header.sequence } else { 0 }))
}

/// The files of a heap, for writing.
pub(crate) struct Image<E: Env> {
    pub home: Rc<Home<E>>,
    /// The first file.
    file: File<E>,
    geometry: Geometry,
    pub super_block: SuperBlock,
    /// A batch that was found in the double-write area, and has not gone home yet.
    pending: Option<PendingBatch>,
    /// Blocks of the page table that must be at home before the log is let go.
    pub(super) unwritten: Vec<Rc<Table>>,
    /// Zones whose free pages could not all be given back in this round.
    pub held_back: Vec<u32>,
}

impl<E: Env> Image<E> {
    /// Files of which nothing has been read.
    pub fn new(home: Rc<Home<E>>, super_block: SuperBlock) -> Self {
        let (file, geometry) = (home.series.locate(0).0, home.geometry);
        Self {
            home,
            file,
            geometry,
            super_block,
            pending: None,
            unwritten: Vec::new(),
            held_back: Vec::new(),
        }
    }

    fn batch_bytes(&self) -> usize {
        ((self.geometry.batch_header_blocks + self.geometry.batch_blocks) * BLOCK) as usize
    }

    /// An empty batch.
    pub fn batch(&self) -> Batch {
        // All heaps of a core share its spare buffers. Only what the batch overwrites goes to media.
        let buffer = IoBuffer::for_overwrite(self.batch_bytes());
        Batch { buffer, entries: Vec::new(), tables: Vec::new() }
    }

    /// Whether the batch has room for another page and its checksum.
    pub fn has_room(&self, batch: &Batch) -> bool {
        (batch.entries.len() + batch.tables.len() + 2) as u64 <= self.geometry.batch_blocks
    }

    /// Has the batch take the block of the page table along that describes `page`. Pages come in ascending order.
    pub async fn prepare(&self, wal: &Wal<E>, batch: &mut Batch, page: u64) -> Result<(), StoreError> {
        if batch.tables.last().is_some_and(|table| table.pages.contains(&page)) {
            return Ok(());
        }
        let read = async || {
            let table = self.home.table(page).await;
            if table.is_unread.get() {
                let text =
                    format!("{}: a block of the page table cannot be read", self.home.series.path_of(0));
                return Err(MediaError::Failed(text).into());
            }
            batch.tables.push(table);
            Ok(())
        };
        wal.insist(read).await
    }

    /// Copies the page into the batch that it was [prepared](Self::prepare) for.
    pub fn add_page(&self, batch: &mut Batch, page: u64, bytes: &[u8]) {
        let checksum = self.add_block(batch, self.geometry.home_of(page), bytes);
        batch.tables.last().expect("it was prepared").checksum(page).set(checksum);
    }

    /// Writes blocks of the page table as they are in memory.
    pub(super) async fn write_tables(
        &mut self,
        wal: &Wal<E>,
        tables: Vec<Rc<Table>>,
    ) -> Result<(), StoreError> {
        let newest = wal.heap.borrow().sealed().0;
        wal.logged(newest).await?;
        wal.check()?;
        let batch = Batch { tables, ..self.batch() };
        self.write_batch(wal, batch, newest, || {}).await.map(drop)
    }

    /// Makes the files that reach to this block.
    async fn extend_to(&mut self, wal: &Wal<E>, block: u64) -> Result<(), StoreError> {
        if block * BLOCK < self.home.series.bytes() {
            return Ok(());
        }
        wal.insist(async || Ok(self.home.series.grow_to((block + 1) * BLOCK).await?)).await?;
        self.super_block.series_bytes = self.home.series.bytes();
        self.raise_version(wal, FORMAT_VERSION_SERIES).await
    }

    /// Writes both super-blocks, with at least this version.
    pub async fn raise_version(&mut self, wal: &Wal<E>, version: u32) -> Result<(), StoreError> {
        self.super_block.format_version = self.super_block.format_version.max(version);
        self.write_super_block(wal).await?;
        self.write_super_block(wal).await
    }

    fn add_block(&self, batch: &mut Batch, block: u64, bytes: &[u8]) -> u32 {
        let place = ((self.geometry.batch_header_blocks + batch.entries.len() as u64) * BLOCK) as usize;
        batch.buffer.as_mut_slice()[place..][..BLOCK as usize].copy_from_slice(bytes);
        let checksum = self.home.checksum(block, bytes);
        batch.entries.push(BatchEntry { block, checksum, reserved: 0 });
        checksum
    }

    /// Writes the batch, and calls `half_way` when the double-write area has it. Everything in it must be durable in the log, which is
    /// durable up to `valid_position`.
    pub async fn write_batch(
        &mut self,
        wal: &Wal<E>,
        mut batch: Batch,
        valid_position: u64,
        half_way: impl FnOnce(),
    ) -> Result<u64, StoreError> {
        // They are held until they are at home.
        let tables = std::mem::take(&mut batch.tables);
        for table in &tables {
            if table.is_unread.get() {
                return Err(self
                    .home
                    .damaged(table.block, "a block of the page table cannot be read".to_owned()));
            }
            self.add_block(&mut batch, table.block, &self.home.bytes_of(table));
        }
        self.extend_to(wal, batch.entries.iter().map(|entry| entry.block).max().unwrap_or(0)).await?;
        let sequence = self.super_block.batch_sequence + 1;
        let Geometry { batch_header_blocks, .. } = self.geometry;
        let header_bytes = (batch_header_blocks * BLOCK) as usize;
        let mut header = BatchHeader {
            magic: BATCH_MAGIC,
            checksum: 0,
            count: batch.entries.len() as u32,
            uuid: self.super_block.uuid,
            sequence,
            valid_position,
            reserved: [0; 2],
        };
        let bytes = &mut batch.buffer.as_mut_slice()[..header_bytes];
        bytes.fill(0);
        bytes[..size_of::<BatchHeader>()].copy_from_slice(header.as_bytes());
        bytes[size_of::<BatchHeader>()..][..batch.entries.len() * 16]
            .copy_from_slice(batch.entries.as_bytes());
        header.checksum = daos_crc::crc32c(bytes);
        bytes[..size_of::<BatchHeader>()].copy_from_slice(header.as_bytes());

        let Batch { mut buffer, entries, .. } = batch;
        buffer.set_len(header_bytes + entries.len() * BLOCK as usize);
        let buffer = self.write_area(wal, buffer).await?;
        half_way();
        let write_home = async || {
            let _alone = wal.homes.acquire().await;
            self.write_home(&entries, &buffer.as_slice()[header_bytes..]).await
        };
        wal.insist(write_home).await?;
        self.super_block.batch_sequence = sequence;
        self.home.checkpoint_steps.set(self.checkpoint_steps());
        Ok(entries.len() as u64)
    }

    /// Writes the double-write area; durable on return. Gives the buffer back.
    async fn write_area(&self, wal: &Wal<E>, buffer: IoBuffer) -> Result<IoBuffer, StoreError> {
        let write = |bytes| self.file.write(self.geometry.double_write * BLOCK, bytes, Durability::Durable);
        let (length, (buffer, result)) = (buffer.len(), write(buffer).await);
        match result {
            // Media that are ending give no buffer back.
            Err(error) if buffer.len() == length => {
                let again = async || Ok(write(IoBuffer::copy_of(buffer.as_slice())).await.1?);
                Box::pin(wal.repeat(Writer::Checkpoint, error.into(), again)).await?;
            }
            result => result?,
        }
        Ok(buffer)
    }

    /// Writes blocks to where they belong; durable on return.
    async fn write_home(&self, entries: &[BatchEntry], blocks: &[u8]) -> Result<(), StoreError> {
        let mut runs = Vec::new();
        let mut start = 0;
        while start < entries.len() {
            let mut end = start + 1;
            while end < entries.len()
                && entries[end].block == entries[end - 1].block + 1
                && (end - start) < HOME_RUN_BLOCKS_MAX
                && self.home.share_a_file(entries[start].block, entries[end].block)
            {
                end += 1;
            }
            runs.push((entries[start].block, start * BLOCK as usize..end * BLOCK as usize));
            start = end;
        }
        let series = &self.home.series;
        let depth =
            (HOME_WRITES * HOME_RUN_BLOCKS_MAX * runs.len() / entries.len().max(1)).min(SCATTERED_WRITES);
        // Each copy is dropped once it is written, so that the next one gets its memory.
        let writes = runs.into_iter().map(async |(block, range)| {
            let (file, offset) = series.locate(block * BLOCK);
            file.write(offset, IoBuffer::copy_of(&blocks[range]), Durability::Volatile).await.1
        });
        for result in join_bounded(writes, depth.max(1)).await {
            result?;
        }
        let touched: BTreeSet<usize> =
            entries.iter().map(|entry| series.index_of(entry.block * BLOCK)).collect();
        let files = series.files();
        let flushes = touched.into_iter().map(|index| files[index].1.flush());
        Ok(join_bounded(flushes, HOME_WRITES).await.into_iter().collect::<Result<(), _>>()?)
    }

    /// Writes the next super-block; durable on return.
    pub async fn write_super_block(&mut self, wal: &Wal<E>) -> Result<(), StoreError> {
        wal.insist(async || self.try_super_block().await).await
    }

    /// One attempt at that.
    pub async fn try_super_block(&mut self) -> Result<(), StoreError> {
        self.super_block.write_next(&self.file).await?;
        self.home.checkpoint_steps.set(self.checkpoint_steps());
        Ok(())
    }

    /// Batches and super-blocks that were written.
    pub fn checkpoint_steps(&self) -> u64 {
        self.super_block.sequence + self.super_block.batch_sequence
    }

    /// The batch in the double-write area, if it is whole and newer than what is at home for certain.
    async fn pending_batch(&self) -> Result<Option<PendingBatch>, StoreError> {
        let Geometry { double_write, .. } = self.geometry;
        let room = IoBuffer::for_overwrite(self.batch_bytes());
        let mut buffer = read_head(&self.file, double_write * BLOCK, room, self.file.is_replicated()).await?;
        Ok(self.whole_batch(buffer.as_mut_slice()))
    }

    /// The batch that these bytes are. `None` if it was torn on its way to this area, so that nothing of it is on its way home;
    /// or if it is home already.
    fn whole_batch(&self, bytes: &mut [u8]) -> Option<PendingBatch> {
        let Geometry { batch_header_blocks, batch_blocks, .. } = self.geometry;
        let (head, blocks) = bytes.split_at_mut((batch_header_blocks * BLOCK) as usize);
        let (header, _) = BatchHeader::read_from_prefix(head).expect("room for the header");
        head[8..12].fill(0);
        if header.magic != BATCH_MAGIC
            || header.checksum != daos_crc::crc32c(head)
            || header.uuid != self.super_block.uuid
            || header.sequence <= self.super_block.batch_sequence
            || u64::from(header.count) > batch_blocks
        {
            return None;
        }
        let entries = &head[size_of::<BatchHeader>()..][..header.count as usize * 16];
        let entries = entries
            .as_chunks::<16>()
            .0
            .iter()
            .map(|entry| BatchEntry::read_from_bytes(entry).expect("16 bytes"));
        let entries: Vec<_> = entries.collect();
        for (entry, bytes) in entries.iter().zip(blocks.as_chunks::<{ BLOCK as usize }>().0) {
            let home = self.geometry.is_home(entry.block) && entry.block < self.home.series.bytes() / BLOCK;
            if !home || self.home.checksum(entry.block, bytes) != entry.checksum {
                return None;
            }
        }
        let blocks = blocks[..entries.len() * BLOCK as usize].to_vec();
        Some((header, entries, blocks))
    }

    /// Looks for a batch that may have been on its way when the heap was last in use. It counts from now on as if it were at home. Gives up to
    /// where the log must be valid because of it, and its blocks.
    pub async fn overlay_batch(&mut self) -> Result<(u64, u64), StoreError> {
        self.pending = self.pending_batch().await?;
        let Some((header, entries, blocks)) = &self.pending else { return Ok((0, 0)) };
        let blocks = blocks.as_chunks::<{ BLOCK as usize }>().0.iter().map(Vec::from);
        self.home.overlay.replace(entries.iter().map(|entry| entry.block).zip(blocks).collect());
        Ok((header.valid_position, entries.len() as u64))
    }

    /// Puts that batch home.
    pub async fn recover_batch(&mut self) -> Result<(), StoreError> {
        let Some((header, entries, blocks)) = self.pending.take() else { return Ok(()) };
        // If only the process died, the batch may be whole in the device's cache alone. Homes must not be touched while
        // that is so: power could fail with them half written and the batch lost.
        self.file.flush().await?;
        self.write_home(&entries, &blocks).await?;
        self.home.overlay.take();
        self.super_block.batch_sequence = header.sequence;
        Ok(())
    }

    /// Sees that super-blocks and the double-write area can be read, here and in copies elsewhere. No batch is on its way, so it does not matter what
    /// the latter holds.
    pub async fn verify_head(&mut self, wal: &Wal<E>) -> Result<(), StoreError> {
        let (blocks, read) = self.file.read(0, IoBuffer::for_overwrite(2 * BLOCK as usize)).await;
        let (first, second) = blocks.as_slice().split_at(BLOCK as usize);
        let newest = SuperBlock::choose(&self.home.series.path_of(0), [first, second]);
        let is_right = |(newest, other_is_damaged): (SuperBlock, bool)| {
            newest.sequence == self.super_block.sequence && !other_is_damaged
        };
        if read.is_ok() && newest.is_ok_and(is_right) {
            mend_copies(&self.home, 0, blocks).await;
        } else {
            self.write_super_block(wal).await?;
            self.write_super_block(wal).await?;
        }
        let (area, bytes) = (self.geometry.double_write * BLOCK, self.batch_bytes());
        let (batch, read) = self.file.read(area, IoBuffer::for_overwrite(bytes)).await;
        match read {
            Ok(()) => mend_copies(&self.home, area / BLOCK, batch).await,
            Err(_) => drop(self.write_area(wal, IoBuffer::zeroed(bytes)).await?),
        }
        Ok(())
    }
}
