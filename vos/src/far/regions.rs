//! Regions of the far tier: which of their blocks records name.
//!
//! A region is a table. Each row has some blocks, and some checksums. What those and the region's note mean is its keeper's business.
//!
//! # Invariants
//!
//! * The bit of a block changes in the transaction that names or frees it.
//! * The number of a region is never used again.
//! * A pool gets [`POOL_VERSION_HOMES`] with each note. So older software refuses only pools whose regions it cannot read.

use std::{
    mem::offset_of,
    ops::{ControlFlow, Range},
};

use daos_umem::{Heap, Off, Transaction};
use daos_xstream::Env;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use super::{BLOCK, FarPlace};
use crate::{
    Error, Pool,
    error::from_heap,
    memory,
    records::{FarRoot, POOL_VERSION_FAR, POOL_VERSION_HOMES, PoolRoot, Region, Regions},
    tree::{self, Bound, Probe},
};

/// Regions that positions can name.
const REGIONS_MAX: u64 = 1 << 30;
/// Rows of a region, at most. Its last position must not touch the first one of the next.
const ROWS_MAX: u32 = 4096;
/// Where the offset of the [`FarRoot`] lies, behind the [`PoolRoot`]. The allocator has always left room there.
pub(crate) const FAR_ROOT: u64 = size_of::<PoolRoot>() as u64;

/// What never changes of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct RegionShape {
    /// Rows.
    pub rows: u32,
    /// Blocks of a row: 1 to 64.
    pub row_blocks: u32,
    /// Checksums of a row: 1 to 64.
    pub width: u32,
    /// A row in use counts as so many blocks of the block tier.
    pub price: u32,
}

impl RegionShape {
    pub(crate) fn is_sound(self) -> bool {
        (1..=ROWS_MAX).contains(&self.rows)
            && [self.row_blocks, self.width, self.price].iter().all(|count| (1..=64).contains(count))
    }

    pub(crate) fn checksum_bytes(self) -> u64 {
        u64::from(self.rows * self.width * 4)
    }

    /// The rows that these bytes touch, each with a bit for each block. `None`: they are no blocks of the region.
    pub(crate) fn masks(self, offset: u64, bytes: u64) -> Option<impl Iterator<Item = (u64, u64)>> {
        let (first, end, row_blocks) =
            (offset / BLOCK, offset.checked_add(bytes)?.div_ceil(BLOCK), u64::from(self.row_blocks));
        let fits = offset.is_multiple_of(BLOCK) && first < end && end <= u64::from(self.rows) * row_blocks;
        fits.then_some((first / row_blocks..end.div_ceil(row_blocks)).map(move |row| {
            let (low, high) =
                (first.saturating_sub(row * row_blocks), (end - row * row_blocks).min(row_blocks));
            (row, u64::MAX >> (64 - (high - low)) << low)
        }))
    }
}

/// The offset of the [`FarRoot`], and what it says. `None`: the pool has never had a region.
pub(crate) fn root_of(heap: &Heap) -> Result<Option<(u64, FarRoot)>, Error> {
    let pool = heap.root::<PoolRoot>().raw();
    if memory::read::<PoolRoot>(heap, pool)?.version < POOL_VERSION_FAR {
        return Ok(None);
    }
    let place = *memory::read(heap, pool + FAR_ROOT)?;
    Ok(if place == 0 { None } else { Some((place, *memory::read(heap, place)?)) })
}

/// Blocks of the block tier that all far ones count as.
pub(crate) fn charge(heap: &Heap) -> Result<u64, Error> {
    Ok(root_of(heap)?.map_or(0, |(_, root)| root.charge))
}

/// The offsets of the [`FarRoot`] and of a region, and that.
fn find(heap: &Heap, number: u64) -> Result<(u64, u64, Region), Error> {
    let corrupt = || Error::Corrupt { place: "region of the far tier", position: number };
    let (root_place, root) = root_of(heap)?.ok_or_else(corrupt)?;
    let place = tree::get(heap, Regions, root.regions, &Probe::number(number.into()))?.ok_or_else(corrupt)?;
    let region: Region = *memory::read(heap, place)?;
    region.shape.is_sound().then_some((root_place, place, region)).ok_or_else(corrupt)
}

/// Notes that a record names these bytes from now on, or does so no more.
pub(crate) fn mark(tx: &mut Transaction<'_>, at: FarPlace, bytes: u64, is_used: bool) -> Result<(), Error> {
    let corrupt = || Error::Corrupt { place: "reference to the far tier", position: at.position() };
    let (root, place, region) = find(tx.heap(), at.region)?;
    let mut more = 0;
    for (row, mask) in region.shape.masks(at.offset, bytes).ok_or_else(corrupt)? {
        let word = region.used.wrapping_add(row * 8);
        let before: u64 = *memory::read(tx.heap(), word)?;
        if before & mask != if is_used { 0 } else { mask } {
            return Err(corrupt());
        }
        memory::write(tx, word, &(before ^ mask))?;
        more += i64::from(before != mask) - i64::from(before != 0);
    }
    memory::write(
        tx,
        place + offset_of!(Region, rows_used) as u64,
        &region.rows_used.wrapping_add_signed(more),
    )?;
    let charge = charge(tx.heap())?.wrapping_add_signed(more * i64::from(region.shape.price));
    memory::write(tx, root + offset_of!(FarRoot, charge) as u64, &charge)
}

fn make_root(tx: &mut Transaction<'_>) -> Result<(u64, FarRoot), Error> {
    let pool: Off<PoolRoot> = tx.root();
    if tx.block_bytes(pool).map_err(from_heap)? < FAR_ROOT + 8 {
        return Err(Error::Corrupt { place: "root of the pool", position: pool.raw() });
    }
    let root = FarRoot::default();
    let place = memory::allocate_with(tx, &[root.as_bytes()])?;
    memory::write(tx, pool.raw() + FAR_ROOT, &place)?;
    Ok((place, root))
}

/// Stores a note in a pool that has a [`FarRoot`], and returns where.
fn store_note(tx: &mut Transaction<'_>, note: &[u8]) -> Result<u64, Error> {
    let pool: Off<PoolRoot> = tx.root();
    let version = memory::read::<PoolRoot>(tx.heap(), pool.raw())?.version.max(POOL_VERSION_HOMES);
    memory::write(tx, pool.raw() + offset_of!(PoolRoot, version) as u64, &version)?;
    memory::allocate_with(tx, &[note])
}

/// Where the checksums of some rows lie, and how many they are.
fn checksums_of(region: &Region, rows: Range<u32>) -> Result<(u64, u64), Error> {
    if rows.is_empty() || rows.end > region.shape.rows {
        return Err(Error::Corrupt { place: "rows of a region", position: region.number });
    }
    let width = u64::from(region.shape.width);
    Ok((region.checksums.wrapping_add(u64::from(rows.start) * width * 4), rows.len() as u64 * width))
}

impl<E: Env> Pool<E> {
    /// Makes a region, and returns its number.
    pub fn region_create(&self, shape: RegionShape, note: &[u8]) -> Result<u64, Error> {
        assert!(shape.is_sound(), "{shape:?}");
        let mut heap = self.heap_to_change()?;
        let mut tx = heap.begin();
        let (root_place, root) = root_of(tx.heap())?.map_or_else(|| make_root(&mut tx), Ok)?;
        let number = root.made;
        if number >= REGIONS_MAX {
            return Err(Error::NoSpace("far tier"));
        }
        let region = Region {
            number,
            shape,
            rows_used: 0,
            used: tx.allocate_zeroed(u64::from(shape.rows) * 8, 8).map_err(from_heap)?.raw(),
            checksums: memory::allocate(&mut tx, shape.checksum_bytes())?,
            note: store_note(&mut tx, note)?,
            note_bytes: note.len() as u64,
        };
        let place = memory::allocate_with(&mut tx, &[region.as_bytes()])?;
        memory::write(&mut tx, root_place + offset_of!(FarRoot, made) as u64, &(number + 1))?;
        let regions = root_place + offset_of!(FarRoot, regions) as u64;
        tree::insert(&mut tx, Regions, regions, &Probe::number(number.into()), place)?;
        let _ = tx.seal().map_err(from_heap)?;
        if number == 0 {
            self.0.cache.borrow_mut().leftovers.note_all();
        }
        Ok(number)
    }

    /// Removes a region of which no record names anything.
    pub fn region_remove(&self, number: u64) -> Result<(), Error> {
        let removed = self.transaction(|tx| {
            let (root, place, region) = find(tx.heap(), number)?;
            if region.rows_used > 0 {
                return Err(Error::Invalid("the region is in use"));
            }
            let _ = tree::remove(
                tx,
                Regions,
                root + offset_of!(FarRoot, regions) as u64,
                &Probe::number(number.into()),
            )?;
            [region.used, region.checksums, region.note, place]
                .into_iter()
                .try_for_each(|block| memory::free(tx, block))
        });
        removed.map(drop)
    }

    /// Shows number, shape and note of each region.
    pub fn regions(
        &self,
        mut visit: impl FnMut(u64, RegionShape, &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let heap = self.0.store.heap();
        let Some((_, root)) = root_of(&heap)? else { return Ok(()) };
        let scanned = tree::scan(&heap, Regions, root.regions, Bound::First, &mut |place| {
            let region: &Region = memory::read(&heap, place)?;
            visit(region.number, region.shape, memory::read_slice(&heap, region.note, region.note_bytes)?)?;
            Ok(ControlFlow::Continue(()))
        });
        scanned.map(drop)
    }

    /// Replaces the note of a region.
    pub fn region_set_note(&self, number: u64, note: &[u8]) -> Result<(), Error> {
        let noted = self.transaction(|tx| {
            let (_, place, old) = find(tx.heap(), number)?;
            let new = Region { note: store_note(tx, note)?, note_bytes: note.len() as u64, ..old };
            memory::free(tx, old.note)?;
            memory::write(tx, place, &new)
        });
        noted.map(drop)
    }

    /// In how many rows of a region a record names something.
    pub fn region_rows_used(&self, number: u64) -> Result<u64, Error> {
        Ok(find(&self.0.store.heap(), number)?.2.rows_used)
    }

    /// For each row of a region, whether a record names something of it.
    pub fn region_use(&self, number: u64) -> Result<Vec<bool>, Error> {
        let heap = self.0.store.heap();
        let (_, _, region) = find(&heap, number)?;
        let words: &[u64] = memory::read_slice(&heap, region.used, region.shape.rows.into())?;
        Ok(words.iter().map(|word| *word != 0).collect())
    }

    /// The checksums of some rows, row after row.
    pub fn region_checksums(&self, number: u64, rows: Range<u32>) -> Result<Vec<u32>, Error> {
        let heap = self.0.store.heap();
        let (place, count) = checksums_of(&find(&heap, number)?.2, rows)?;
        Ok(memory::read_slice(&heap, place, count)?.to_vec())
    }

    /// Stores the checksums of rows that no record names yet.
    pub fn region_set_checksums(
        &self,
        number: u64,
        rows: Range<u32>,
        checksums: &[u32],
    ) -> Result<(), Error> {
        let stored = self.transaction(|tx| {
            let (place, count) = checksums_of(&find(tx.heap(), number)?.2, rows)?;
            assert_eq!(count, checksums.len() as u64, "checksums of whole rows");
            memory::write_slice(tx, place, checksums)
        });
        stored.map(drop)
    }
}
