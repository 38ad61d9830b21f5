//! What a file of a simulated disk holds: the image that reads see, the image that is durable, and the writes between the two.
//!
//! Images and writes share their blocks, and a block is copied when one of its sectors changes alone. Only faults do that.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    rc::Rc,
};

use daos_xstream::BLOCK_BYTES;

use crate::random::Random;

/// What a disk writes in one piece.
pub(crate) const SECTOR_BYTES: usize = 512;
/// What discarded bytes read as at times.
pub(crate) const DISCARDED: u8 = 0xdd;
const SECTORS: usize = BLOCK_BYTES / SECTOR_BYTES;

pub(crate) type Block = Rc<[u8; BLOCK_BYTES]>;
type Image = BTreeMap<u64, Block>;

/// Some sectors of a block, a bit for each.
type Sectors = u8;
const _: () = assert!(Sectors::BITS as usize == SECTORS);

thread_local! {
    /// Blocks of zeros, and of discarded bytes.
    static BLANK: [Block; 2] = [0, DISCARDED].map(|fill| Rc::new([fill; BLOCK_BYTES]));
}

fn blank(fill: u8) -> Block {
    BLANK.with(|blank| blank[usize::from(fill != 0)].clone())
}

/// The blocks of a write.
pub(crate) fn blocks_of(bytes: &[u8]) -> Vec<Block> {
    let block = |bytes: &[u8]| match daos_xstream::is_zero(bytes) {
        true => blank(0),
        false => Rc::<[u8]>::from(bytes).try_into().expect("it has the length of a block"),
    };
    bytes.as_chunks::<BLOCK_BYTES>().0.iter().map(|bytes| block(bytes)).collect()
}

/// A write of one block that is not durable.
#[derive(Clone)]
struct Version {
    write: u64,
    /// Its place in the order of completion; `None` while it is under way.
    done: Option<u64>,
    data: Block,
    /// Those of which something is left.
    sectors: Sectors,
}

#[derive(Clone, Default)]
pub(crate) struct FileImage {
    pub size: u64,
    preallocated: bool,
    /// Blocks that are set aside, and were not written since. A crash forgets them.
    allocated: BTreeSet<u64>,
    /// What reads see. Blocks never written are absent and read as zeros.
    live: Image,
    /// What is left of it if the power goes now and everything else is lost.
    durable: Image,
    /// By block, oldest first; what is under way comes last.
    pending: BTreeMap<u64, Vec<Version>>,
    /// Sectors of the file.
    unreadable: BTreeSet<u64>,
    /// Where the write began that was completed last.
    pub newest: Option<u64>,
}

fn bytes_of(sector: usize) -> Range<usize> {
    sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES
}

fn put(image: &mut Image, block: u64, data: &Block, sectors: Sectors) {
    if sectors == Sectors::MAX {
        image.insert(block, data.clone());
        return;
    }
    for sector in (0..SECTORS).filter(|sector| sectors & 1 << sector != 0) {
        let there = Rc::make_mut(image.entry(block).or_insert_with(|| blank(0)));
        there[bytes_of(sector)].copy_from_slice(&data[bytes_of(sector)]);
    }
}

/// The units of so many bytes that some bytes of a file are.
fn units(offset: u64, length: usize, unit: usize) -> Range<u64> {
    offset / unit as u64..(offset + length as u64) / unit as u64
}

impl FileImage {
    pub fn new(size: u64, preallocated: bool) -> Self {
        Self { size, preallocated, ..Self::default() }
    }

    /// Bytes of the disk that it takes.
    pub fn footprint(&self) -> u64 {
        if self.preallocated {
            self.size
        } else {
            ((self.live.len() + self.allocated.len()) * BLOCK_BYTES) as u64
        }
    }

    /// Bytes of the blocks that were written, and not discarded since.
    pub fn stored(&self) -> u64 {
        let blanks = [blank(0), blank(DISCARDED)];
        let is_stored = |data: &&_| !blanks.iter().any(|blank| Rc::ptr_eq(blank, data));
        (self.live.values().filter(is_stored).count() * BLOCK_BYTES) as u64
    }

    /// Bytes of a range that were ever written. The rest is a hole, which costs a drive nothing to read.
    pub fn written_within(&self, offset: u64, length: usize) -> u64 {
        (self.live.range(units(offset, length, BLOCK_BYTES)).count() * BLOCK_BYTES) as u64
    }

    /// Bytes that a write would add to those that are stored.
    pub fn growth(&self, offset: u64, length: usize) -> u64 {
        let blocks = units(offset, length, BLOCK_BYTES);
        let there = self.live.range(blocks.clone()).count() + self.allocated.range(blocks).count();
        if self.preallocated { 0 } else { (length - there * BLOCK_BYTES) as u64 }
    }

    pub fn allocate(&mut self, offset: u64, length: usize) {
        self.allocated
            .extend(units(offset, length, BLOCK_BYTES).filter(|block| !self.live.contains_key(block)));
    }

    /// Fills `bytes`; false if a sector cannot be read.
    pub fn read(&mut self, offset: u64, bytes: &mut [u8], decay: &Random, loss_ppm: u32) -> bool {
        let (blocks, mut filled) = (units(offset, bytes.len(), BLOCK_BYTES), 0);
        for (block, data) in self.live.range(blocks.clone()) {
            let at = (block - blocks.start) as usize * BLOCK_BYTES;
            bytes[filled..at].fill(0);
            filled = at + BLOCK_BYTES;
            bytes[at..filled].copy_from_slice(&data[..]);
        }
        bytes[filled..].fill(0);
        let sectors = units(offset, bytes.len(), SECTOR_BYTES);
        if loss_ppm > 0 {
            self.unreadable.extend(sectors.clone().filter(|_| decay.chance(loss_ppm)));
        }
        self.unreadable.range(sectors).next().is_none()
    }

    pub fn begin_write(&mut self, write: u64, offset: u64, data: &[Block]) {
        for (block, data) in (offset / BLOCK_BYTES as u64..).zip(data) {
            let version = Version { write, done: None, data: data.clone(), sectors: Sectors::MAX };
            self.pending.entry(block).or_default().push(version);
        }
    }

    /// A write ends without any effect.
    pub fn drop_write(&mut self, write: u64) {
        self.pending.retain(|_, versions| {
            versions.retain(|version| version.write != write);
            !versions.is_empty()
        });
    }

    /// A write completes: reads see it, and if it is durable, it survives.
    pub fn finish_write(&mut self, write: u64, order: u64, offset: u64, data: &[Block], durable: bool) {
        self.allocated
            .extract_if(units(offset, data.len() * BLOCK_BYTES, BLOCK_BYTES), |_| true)
            .for_each(drop);
        self.newest = Some(offset);
        let sectors = units(offset, data.len() * BLOCK_BYTES, SECTOR_BYTES);
        self.unreadable.extract_if(sectors, |_| true).for_each(drop);
        for (block, data) in (offset / BLOCK_BYTES as u64..).zip(data) {
            self.live.insert(block, data.clone());
            let Some(versions) = self.pending.get_mut(&block) else { continue };
            let Some(place) = versions.iter().position(|version| version.write == write) else { continue };
            let mut version = versions.remove(place);
            if durable {
                self.durable.insert(block, version.data);
                // What completed earlier is below this one now, and can never come back.
                versions.retain(|version| version.done.is_none());
            } else {
                version.done = Some(order);
                let under_way = versions.iter().position(|version| version.done.is_none());
                versions.insert(under_way.unwrap_or(versions.len()), version);
            }
            if versions.is_empty() {
                self.pending.remove(&block);
            }
        }
    }

    /// Makes everything durable that had completed by `order`.
    pub fn flush(&mut self, order: u64) {
        self.pending.retain(|block, versions| {
            for version in versions.extract_if(.., |version| version.done.is_some_and(|done| done <= order)) {
                put(&mut self.durable, *block, &version.data, version.sectors);
            }
            !versions.is_empty()
        });
    }

    pub fn discard(&mut self, offset: u64, length: u64, fill: u8) {
        let (blocks, content) = (units(offset, length as usize, BLOCK_BYTES), blank(fill));
        self.pending.extract_if(blocks.clone(), |_, _| true).for_each(drop);
        for block in blocks {
            self.allocated.remove(&block);
            self.live.insert(block, content.clone());
            self.durable.insert(block, content.clone());
        }
    }

    /// The power goes: every sector becomes one of the things that it may be.
    pub fn lose_power(&mut self, decay: &Random) {
        self.allocated.clear();
        let mood = decay.below(4);
        for (block, versions) in std::mem::take(&mut self.pending) {
            for bit in (0..SECTORS).map(|sector| 1 << sector) {
                let mut versions = versions.iter().filter(|version| version.sectors & bit != 0);
                let chosen = match (mood, versions.clone().count() as u64) {
                    (0, _) | (_, 0) => None,
                    (1, _) => versions.next_back(),
                    (_, count) => versions.nth(decay.below(count + 1) as usize),
                };
                chosen.into_iter().for_each(|version| put(&mut self.durable, block, &version.data, bit));
            }
            let touched = versions.iter().fold(0, |all, version| all | version.sectors);
            put(&mut self.live, block, self.durable.get(&block).unwrap_or(&blank(0)), touched);
        }
    }

    /// The process dies: what is under way is done or not, sector by sector; the rest is as it was.
    pub fn lose_process(&mut self, decay: &Random, order: u64) {
        self.allocated.clear();
        for (block, versions) in &mut self.pending {
            for bit in (0..SECTORS).map(|sector| 1 << sector) {
                let under_way = versions.iter_mut().filter(|version| version.done.is_none());
                under_way.filter(|_| decay.below(2) == 0).for_each(|version| version.sectors &= !bit);
            }
            for version in versions.iter_mut().filter(|version| version.done.is_none()) {
                version.done = Some(order);
                put(&mut self.live, *block, &version.data, version.sectors);
            }
        }
    }

    pub fn break_sector(&mut self, offset: u64) {
        self.unreadable.insert(offset / SECTOR_BYTES as u64);
    }

    /// Changes what is stored, whatever it was.
    pub fn flip_bit(&mut self, bit: u64) {
        let (block, byte) = (bit / 8 / BLOCK_BYTES as u64, (bit / 8) as usize % BLOCK_BYTES);
        let (mut data, sector) =
            (self.live.get(&block).cloned().unwrap_or_else(|| blank(0)), 1 << (byte / SECTOR_BYTES));
        Rc::make_mut(&mut data)[byte] ^= 1 << (bit % 8);
        // What is under way will be written all the same.
        let done =
            self.pending.get_mut(&block).into_iter().flatten().filter(|version| version.done.is_some());
        done.for_each(|version| version.sectors &= !sector);
        put(&mut self.live, block, &data, sector);
        put(&mut self.durable, block, &data, sector);
    }

    /// A byte of the first 1/`part` of the blocks that were ever written.
    pub fn written_byte(&self, part: u64, choose: impl Fn(u64) -> u64) -> Option<u64> {
        let count = self.live.len() as u64 / part;
        let block = self.live.keys().nth((count > 0).then(|| choose(count))? as usize)?;
        Some(block * BLOCK_BYTES as u64 + choose(BLOCK_BYTES as u64))
    }

    /// A digest of what reads see, but for sectors that were never written, or were discarded: these may hold anything. The
    /// sectors of the bytes `but` do not count, either.
    pub fn digest(&self, but: &[u64]) -> u32 {
        let (blanks, mut digest) = ([blank(0), blank(DISCARDED)], 0);
        for (block, data) in
            self.live.iter().filter(|(_, data)| !blanks.iter().any(|blank| Rc::ptr_eq(blank, data)))
        {
            for (place, sector) in (block * SECTORS as u64..).zip(data.chunks(SECTOR_BYTES)) {
                let is_left_out = but.iter().any(|byte| byte / SECTOR_BYTES as u64 == place);
                if !is_left_out && !blanks.iter().any(|blank| *sector == blank[..SECTOR_BYTES]) {
                    digest =
                        crc32c::crc32c_append(crc32c::crc32c_append(digest, &place.to_le_bytes()), sector);
                }
            }
        }
        digest
    }
}
