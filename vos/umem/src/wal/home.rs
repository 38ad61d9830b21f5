//! The homes of pages, for reading: the files of a heap, and the blocks of its page table that are in memory.
//!
//! # Invariants
//!
//! * A page whose checksum is 0 is all zeros, and is not read.
//! * A block of the page table stays in memory while anybody holds it. A checkpoint does so until the block is at home. So a read of
//!   a block that is not in memory finds its newest state.
//! * A checksum is taken from a copy only if the page here agrees with it, or the copy is in sync. Other copies may be out of date.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::BTreeMap,
    ops::Range,
    rc::Rc,
};

use daos_xstream::{Env, IoBuffer, MediaFile, is_zero};
use zerocopy::IntoBytes;

use crate::{
    PageCache, Series,
    paging::{Damage, Source},
    store::StoreError,
    wal::{
        BLOCK,
        geometry::{CHECKSUMS_PER_BLOCK, Geometry},
    },
};

const BLOCK_BYTES: usize = BLOCK as usize;

/// The checksum of a page that no content is right for.
pub(super) const LOST: u32 = 1;

/// How often the copies of a damaged page are asked while none of them answers.
const COPY_READS: u32 = 3;

type Checksums = Box<[Cell<u32>]>;

/// A block of the page table in memory.
pub(super) struct Table {
    pub block: u64,
    pub pages: Range<u64>,
    /// Empty while it is being read.
    checksums: OnceCell<Checksums>,
    is_used: Cell<bool>,
    /// The device failed to read it, and no copy could stand in. It is never written, and is read again when nobody holds it.
    pub is_unread: Cell<bool>,
    /// It was damaged, and some of its checksums may still be wrong.
    pub is_unproven: Cell<bool>,
}

impl Table {
    /// The checksum of one of its pages.
    pub fn checksum(&self, page: u64) -> &Cell<u32> {
        &self.checksums.get().expect("it was loaded")[(page - self.pages.start) as usize]
    }
}

/// The files of a heap, for reading.
pub(crate) struct Home<E: Env> {
    pub series: Series<E>,
    pub geometry: Geometry,
    pub cache: PageCache,
    uuid: [u8; 16],
    /// By block.
    tables: RefCell<BTreeMap<u64, Rc<Table>>>,
    /// Where the clock stands that evicts them.
    hand: Cell<u64>,
    /// Blocks that count instead of what is at home: those of a batch that has not gone there yet.
    pub overlay: RefCell<BTreeMap<u64, Vec<u8>>>,
    /// Batches and super-blocks that are durable.
    pub checkpoint_steps: Cell<u64>,
}

impl<E: Env> Home<E> {
    pub fn new(series: Series<E>, geometry: Geometry, uuid: [u8; 16], cache: &PageCache) -> Rc<Self> {
        let (tables, overlay, cache) = (RefCell::default(), RefCell::default(), cache.clone());
        Rc::new(Self {
            series,
            geometry,
            cache,
            uuid,
            tables,
            hand: Cell::new(0),
            overlay,
            checkpoint_steps: Cell::new(0),
        })
    }

    /// The checksum of a block at its place in this heap's files; never 0.
    pub fn checksum(&self, block: u64, bytes: &[u8]) -> u32 {
        let seed = daos_crc::crc32c_append(block as u32, &self.uuid);
        daos_crc::crc32c_append(seed, bytes).max(1)
    }

    pub fn damaged(&self, block: u64, what: String) -> StoreError {
        let file = self.series.path_of(self.series.index_of(block * BLOCK));
        StoreError::Damaged { file, offset: self.series.locate(block * BLOCK).1, what }
    }

    /// Whether two blocks lie in the same file.
    pub fn share_a_file(&self, one: u64, other: u64) -> bool {
        self.series.index_of(one * BLOCK) == self.series.index_of(other * BLOCK)
    }

    /// Reads blocks of one file. Returns whether the device could; if not, they are zeros.
    pub async fn read(&self, blocks: Range<u64>) -> (IoBuffer, bool) {
        let ((file, offset), bytes) =
            (self.series.locate(blocks.start * BLOCK), blocks.clone().count() * BLOCK_BYTES);
        self.cache.count(|usage| usage.reads += 1);
        match file.read(offset, IoBuffer::for_overwrite(bytes)).await {
            (buffer, Ok(())) => (self.covered(blocks, buffer), true),
            (_, Err(_)) => (self.covered(blocks, IoBuffer::zeroed(bytes)), false),
        }
    }

    fn read_blocking(&self, block: u64) -> Option<IoBuffer> {
        let ((file, offset), mut buffer) =
            (self.series.locate(block * BLOCK), IoBuffer::for_overwrite(BLOCK_BYTES));
        self.cache.count(|usage| {
            usage.reads += 1;
            usage.blocking_reads += 1;
        });
        file.read_blocking(offset, &mut buffer).ok()?;
        Some(self.covered(block..block + 1, buffer))
    }

    /// Puts blocks of the overlay over what was read.
    fn covered(&self, blocks: Range<u64>, mut buffer: IoBuffer) -> IoBuffer {
        for (block, content) in self.overlay.borrow().range(blocks.clone()) {
            let place = (block - blocks.start) as usize * BLOCK_BYTES;
            buffer.as_mut_slice()[place..][..BLOCK_BYTES].copy_from_slice(content);
        }
        buffer
    }

    /// Reads a page of `table` again. If it is damaged, it is taken from a copy and written here.
    pub(super) async fn recover(self: &Rc<Self>, page: u64, table: &Table) -> Result<IoBuffer, Damage> {
        let (block, checksum) = (self.geometry.home_of(page), table.checksum(page).get());
        if table.is_unread.get() {
            return Err(Damage::Unreadable);
        }
        let (own, is_read) = self.read(block..block + 1).await;
        if self.checksum(block, own.as_slice()) == checksum {
            return Ok(own);
        }
        let was_asked = Rc::new(Cell::new(!self.series.locate(0).0.is_replicated()));
        for _ in 0..COPY_READS {
            let (home, asked) = (self.clone(), was_asked.clone());
            let is_right = move |copy: &[u8]| {
                asked.set(true);
                home.checksum(block, copy) == checksum
            };
            if let Some(right) = self.take_from_copy(block, IoBuffer::copy_of(own.as_slice()), is_right).await
            {
                self.cache.count(|usage| usage.mended_pages += 1);
                return Ok(right);
            } else if was_asked.get() {
                break;
            }
        }
        Err(match (is_read, was_asked.get()) {
            (false, _) => Damage::Unreadable,
            (true, true) => Damage::Corrupt,
            (true, false) => Damage::CorruptHere,
        })
    }

    /// Replaces a block by the first copy of it that `is_right` accepts.
    async fn take_from_copy(
        &self,
        block: u64,
        own: IoBuffer,
        is_right: impl Fn(&[u8]) -> bool + 'static,
    ) -> Option<IoBuffer> {
        let choose =
            move |own: &mut [u8], copy: &[u8]| is_right(copy).then(|| own.copy_from_slice(copy)).is_some();
        let (file, offset) = self.series.locate(block * BLOCK);
        let (bytes, is_mended) = file.mend(offset, own, Rc::new(choose)).await;
        is_mended.then_some(bytes)
    }

    /// The block of the page table that describes `page`, loaded or not.
    fn entry(&self, page: u64) -> Rc<Table> {
        let (block, pages) = self.geometry.table_of(page);
        let is_kept = |table: &&Rc<Table>| !table.is_unread.get() || Rc::strong_count(table) > 1;
        if let Some(table) = self.tables.borrow().get(&block).filter(is_kept) {
            table.is_used.set(true);
            return table.clone();
        }
        let table = Rc::new(Table {
            block,
            pages,
            checksums: OnceCell::new(),
            is_used: Cell::new(false),
            is_unread: Cell::new(false),
            is_unproven: Cell::new(false),
        });
        if block * BLOCK >= self.series.bytes() {
            table.checksums.get_or_init(|| checksums_in(&[0; BLOCK_BYTES]));
        }
        let is_new = self.tables.borrow_mut().insert(block, table.clone()).is_none();
        let mut are_too_many = self.cache.charge_tables(is_new.into());
        while are_too_many && self.evict_table() {
            are_too_many = self.cache.charge_tables(-1);
        }
        table
    }

    /// Evicts a block of the page table that nobody holds, as a clock does.
    fn evict_table(&self) -> bool {
        let (mut tables, hand) = (self.tables.borrow_mut(), self.hand.get());
        let round = || tables.range(hand..).chain(tables.range(..hand)).map(|(_, table)| table);
        let is_due = |table: &&Rc<Table>| Rc::strong_count(table) == 1 && !table.is_used.replace(false);
        let Some(block) = round().chain(round()).find(is_due).map(|table| table.block) else { return false };
        self.hand.set(block);
        tables.remove(&block).is_some()
    }

    /// The block of the page table that describes `page`.
    pub(super) async fn table(self: &Rc<Self>, page: u64) -> Rc<Table> {
        let table = self.entry(page);
        if table.checksums.get().is_none() {
            let (mut bytes, mut is_read) = self.read(table.block..table.block + 1).await;
            if !is_read {
                (bytes, is_read) = self.read(table.block..table.block + 1).await;
            }
            let mut is_whole = is_read && self.is_whole_table(table.block, bytes.as_slice());
            if is_whole && is_zero(bytes.as_slice()) {
                for block in self.probes(&table) {
                    is_whole &= is_zero(self.read(block..block + 1).await.0.as_slice());
                }
                is_whole = is_whole && !Box::pin(self.would_blank_a_replica(table.block)).await;
            }
            let (checksums, is_proven) = match is_whole {
                true => (checksums_in(bytes.as_slice()), true),
                false => Box::pin(self.salvage(&table, bytes, is_read)).await,
            };
            if table.checksums.set(checksums).is_ok() {
                table.is_unread.set(!is_read && !is_proven);
                table.is_unproven.set(!is_proven);
            }
        }
        table
    }

    /// What can be known of a damaged block of the page table, and whether that is proven to be all of it. Each wrong checksum
    /// that stays costs one page.
    async fn salvage(self: &Rc<Self>, table: &Table, own: IoBuffer, is_read: bool) -> (Checksums, bool) {
        let (block, checksums) = (table.block, checksums_in(own.as_slice()));
        let (home, copies) = (self.clone(), Rc::new(RefCell::new(Vec::new())));
        let found = copies.clone();
        let collect = move |copy: &[u8]| {
            found.borrow_mut().extend(home.is_whole_table(block, copy).then(|| checksums_in(copy)));
            false
        };
        let file = self.series.locate(block * BLOCK).0;
        let were_in_sync = file.are_replicas_in_sync();
        self.take_from_copy(block, IoBuffer::copy_of(own.as_slice()), collect).await;
        let are_in_sync = were_in_sync && file.are_replicas_in_sync();
        let (copies, by_pages): (Vec<Checksums>, _) = (copies.take(), checksums.clone());
        if !is_read && copies.is_empty() {
            checksums.iter().for_each(|checksum| checksum.set(LOST));
            return (checksums, false);
        }
        for (index, page) in table.pages.clone().enumerate() {
            let (home, own) = (self.geometry.home_of(page), &checksums[index]);
            // A copy that lacks writes has zeros, too.
            let is_agreed =
                own.get() != 0 && !copies.is_empty() && copies.iter().all(|copy| copy[index] == *own);
            if is_agreed || home * BLOCK >= self.series.bytes() {
                continue;
            }
            let (bytes, is_read) = self.read(home..home + 1).await;
            let (actual, is_blank) =
                (self.checksum(home, bytes.as_slice()), is_read && is_zero(bytes.as_slice()));
            let fits = |checksum: &u32| *checksum == actual || *checksum == 0 && is_blank;
            let offered = copies.iter().map(|copy| copy[index].get()).chain([own.get()]).find(fits);
            // The page is damaged, too. Not so for one that cannot be read: a resync has skipped that, and left an old page in the copy.
            let of_copies = || copies.iter().map(|copy| copy[index].get()).find(|sum| *sum != 0);
            let vouched = offered.or_else(|| of_copies().filter(|_| are_in_sync && is_read));
            // A 0 that may be damage must not pass a page that holds something for a blank one.
            own.set(vouched.unwrap_or(own.get().max(LOST)));
            by_pages[index].set(offered.unwrap_or(if is_blank { 0 } else { actual }));
        }
        for all in [&checksums, &by_pages] {
            all[table.pages.clone().count()..].iter().for_each(|beyond| beyond.set(0));
        }
        // The block's own checksum proves what the pages say.
        let is_proven = is_read && self.table_bytes(block, &by_pages)[..4] == own.as_slice()[..4];
        let checksums = if is_proven { by_pages } else { checksums };
        let (salvaged, is_empty) =
            (self.table_bytes(block, &checksums), checksums.iter().all(|sum| sum.get() == 0));
        let is_same = move |copy: &[u8]| copy == salvaged || is_empty && is_zero(copy);
        let is_mended = self.take_from_copy(block, own, is_same).await.is_some();
        (checksums, is_proven || is_mended)
    }

    /// Whether a block of the page table that is zeros here is about to cover a whole one. No checksum vouches for zeros.
    async fn would_blank_a_replica(self: &Rc<Self>, block: u64) -> bool {
        let ((file, offset), is_written) = (self.series.locate(block * BLOCK), Rc::new(Cell::new(false)));
        if file.awaits_resync().iter().any(|bytes| bytes.contains(&offset)) {
            let (home, found) = (self.clone(), is_written.clone());
            let look = move |copy: &[u8]| {
                found.set(found.get() || !is_zero(&copy[8..]) && home.is_whole_table(block, copy));
                false
            };
            self.take_from_copy(block, IoBuffer::zeroed(BLOCK_BYTES), look).await;
        }
        is_written.get()
    }

    /// Homes that are looked at when their block of the page table is all zeros. If one holds something, that block was lost.
    fn probes(&self, table: &Table) -> impl Iterator<Item = u64> + use<E> {
        let (Range { start, end }, blocks) = (table.pages.clone(), self.series.bytes() / BLOCK);
        let homes = [start + (end - start) / 32, start.midpoint(end)].map(|page| self.geometry.home_of(page));
        homes.into_iter().filter(move |home| *home < blocks)
    }

    fn is_whole_table(&self, block: u64, bytes: &[u8]) -> bool {
        is_zero(bytes) || self.table_bytes(block, &checksums_in(bytes)) == bytes
    }

    /// A block of the page table as it lies on media.
    pub(super) fn bytes_of(&self, table: &Table) -> Vec<u8> {
        self.table_bytes(table.block, table.checksums.get().expect("it was loaded"))
    }

    fn table_bytes(&self, block: u64, checksums: &Checksums) -> Vec<u8> {
        let mut words = vec![0u32; 2];
        words.extend(checksums.iter().map(Cell::get));
        words[0] = self.checksum(block, words.as_bytes());
        words.as_bytes().to_vec()
    }
}

/// The checksums in the bytes of a block of the page table.
fn checksums_in(bytes: &[u8]) -> Checksums {
    let words = bytes[8..].as_chunks::<4>().0.iter().take(CHECKSUMS_PER_BLOCK as usize);
    words.map(|word| Cell::new(u32::from_le_bytes(*word))).collect()
}

impl<E: Env> Source for Home<E> {
    fn is_blank(&self, page: u64) -> bool {
        let table = self.entry(page);
        table.checksums.get().is_some() && table.checksum(page).get() == 0
    }

    fn read_blocking(&self, page: u64, fill: &dyn Fn(&[u8])) -> Result<(), Damage> {
        let (table, home) = (self.entry(page), self.geometry.home_of(page));
        if table.checksums.get().is_none() {
            let bytes = self.read_blocking(table.block).ok_or(Damage::Unreadable)?;
            let holds_something =
                |block| self.read_blocking(block).is_some_and(|page| !is_zero(page.as_slice()));
            let is_lost = is_zero(bytes.as_slice()) && self.probes(&table).any(holds_something);
            if is_lost || !self.is_whole_table(table.block, bytes.as_slice()) {
                return Err(Damage::Corrupt);
            }
            table.checksums.get_or_init(|| checksums_in(bytes.as_slice()));
        }
        let checksum = table.checksum(page).get();
        if checksum != 0 {
            let bytes =
                self.read_blocking(home).filter(|_| !table.is_unread.get()).ok_or(Damage::Unreadable)?;
            if self.checksum(home, bytes.as_slice()) != checksum {
                return Err(Damage::Corrupt);
            }
            fill(bytes.as_slice());
        }
        Ok(())
    }
}

impl<E: Env> Drop for Home<E> {
    fn drop(&mut self) {
        self.cache.charge_tables(-(self.tables.borrow().len() as i64));
    }
}
