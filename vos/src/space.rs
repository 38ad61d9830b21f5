//! The space of a pool: two tiers of fixed sizes, or one space that heap and block tier share.
//!
//! # Invariants
//!
//! * One space counts the heap's chunks with their tables, the blocks in use and the charge of the far tier.
//!   Their sum exceeds the pool's size only by the overdraft of a small pool's reserve.
//! * A part of the space is kept for changes that give space back. So a pool that updates have filled can still be emptied.
//! * Each tier grows at first use. A file of the block tier is durable before the space map names its blocks.
//! * Freed space goes back to the device whenever both tiers together could occupy more of it than the pool's size.

use std::{cell::RefMut, mem::offset_of};

use daos_umem::{CHUNK_BYTES, Heap, RUN_OF_EACH_CLASS_BYTES, Transaction, space::PIECE_BLOCKS};
use daos_xstream::{BLOCK_BYTES, Env, Media};

use crate::{
    Error, Pool, Usage,
    blocks::{BlockTier, Reservation},
    error::{MEMORY_TIER, from_heap, from_media, from_store},
    far::regions,
    memory,
    records::{POOL_VERSION_FAR, POOL_VERSION_SHARED, PoolRoot},
};

/// The most bytes that a pool can have on one target.
pub const POOL_BYTES_MAX: u64 = 256 << 40;

const BLOCK: u64 = BLOCK_BYTES as u64;
const BLOCK_TIER: &str = "block tier";
/// The part of the heap (and the least) that only punches, discards, aggregation and destruction may use.
const RESERVE_PART: u64 = 64;
const RESERVE_BYTES_MIN: u64 = 128 << 10;
/// In one space it is a part of the whole, and at most this.
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// The heap's tables and checksums take less than this part of its chunks.
const TABLES_PART: u64 = 64;
/// With so much room on the drives no checkpoint can fail.
const ROOM_AMPLE: u64 = 64 << 30;
/// The block tier grows when less than this part of it is free: searches stay short.
const GROWTH_PART: u64 = 8;

/// Bytes of one space of `size` that are kept for changes that give space back.
fn reserve_of(size: u64) -> u64 {
    (size / RESERVE_PART).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX)
}

/// Bytes by which changes that use the reserve may exceed one space of `size`. A few small records can each need a new
/// run, and the reserve of a small pool has only two.
fn overdraft_of(size: u64) -> u64 {
    RUN_OF_EACH_CLASS_BYTES.saturating_sub(reserve_of(size) / CHUNK_BYTES * CHUNK_BYTES)
}

/// Bytes of the device that the heap's chunks take, with their tables.
fn heap_bytes(heap: &Heap) -> u64 {
    heap.taken_bytes() + heap.taken_bytes() / TABLES_PART
}

/// Gives a pool at least this version of the format, which is one with room for a far tier.
pub(crate) fn raise_version(tx: &mut Transaction<'_>, version: u64) -> Result<(), Error> {
    let root = tx.heap().root::<PoolRoot>().raw();
    let found = memory::read::<PoolRoot>(tx.heap(), root)?.version;
    if found < POOL_VERSION_FAR {
        memory::write(tx, root + regions::FAR_ROOT, &0u64)?;
    }
    if found < version {
        memory::write(tx, root + offset_of!(PoolRoot, version) as u64, &version)?;
    }
    Ok(())
}

impl<E: Env> Pool<E> {
    /// Sets the heap's reserve, when the pool is opened or resized.
    pub(crate) fn open_space(&self) {
        let reserve = self.reserve_bytes();
        let mut heap = self.0.store.heap_mut();
        if heap.shared_bytes() > 0 {
            // What was freed before may not have gone back to the device.
            self.0.cache.borrow_mut().leftovers.note_all();
        }
        heap.set_reserve(reserve);
    }

    /// Bytes of the heap that are kept for changes that give space back.
    pub fn reserve_bytes(&self) -> u64 {
        let heap = self.0.store.heap();
        match heap.shared_bytes() {
            0 => (heap.arena_bytes() / RESERVE_PART).max(RESERVE_BYTES_MIN),
            size => reserve_of(size) + overdraft_of(size),
        }
    }

    /// Bytes of the block tier that are in use or reserved, and those that the far tier counts as.
    fn block_bytes_taken(&self, heap: &Heap) -> Result<u64, Error> {
        let Some(blocks) = &self.0.blocks else { return Ok(0) };
        let space = blocks.space.borrow();
        Ok((space.block_count() - space.free_blocks())
            .saturating_add(regions::charge(heap)?)
            .saturating_mul(BLOCK))
    }

    /// The heap, to begin a transaction. In one space it may take what the block tier has left.
    #[inline(always)]
    pub(crate) fn heap_to_change(&self) -> Result<RefMut<'_, Heap>, Error> {
        if let Some(blocks) =
            self.0.blocks.as_ref().filter(|blocks| blocks.space.borrow().settles_at().is_some())
        {
            blocks.reclaim(&self.0.store, &self.0.pins);
        }
        let mut heap = self.0.store.heap_mut();
        let size = heap.shared_bytes();
        if size > 0 {
            let left = size.saturating_sub(self.block_bytes_taken(&heap)?);
            let mut limit = left / (TABLES_PART + 1) * TABLES_PART;
            if let Some(room) = self.0.env.media().room().filter(|room| *room < left.min(ROOM_AMPLE)) {
                // Drives count whole clusters, and may have lost one of their number. What is acknowledged has to fit into a checkpoint.
                // Without room, further clusters come from the drives' reserve, and must not allow more growth.
                let allocated = if room > 0 { self.0.store.allocated_bytes() } else { 0 };
                let backed = (allocated + room) / (TABLES_PART + 1) * TABLES_PART;
                limit = limit.min(backed.max(heap.taken_bytes()) + reserve_of(size));
            }
            heap.set_limit(limit + overdraft_of(size));
        }
        Ok(heap)
    }

    /// Bytes of the whole chunks that a change can take if it uses the reserve. Unlike free blocks, they serve any size class.
    pub fn room_with_reserve(&self) -> Result<u64, Error> {
        let heap = self.heap_to_change()?;
        Ok(heap.used_and_free().1.saturating_sub(heap.spare_bytes()))
    }

    /// Bytes that changes can surely take without the reserve, in whichever tier and size class.
    pub fn sure_room(&self) -> Result<u64, Error> {
        let heap = self.0.store.heap();
        let promised = self.far_tier().map_or(0, |tier| tier.promised_bytes());
        let blocks_taken = self.block_bytes_taken(&heap)?.saturating_add(promised);
        let room = match heap.shared_bytes() {
            0 => {
                let reserve = (heap.arena_bytes() / RESERVE_PART).max(RESERVE_BYTES_MIN);
                let chunks = heap.used_and_free().1.saturating_sub(heap.spare_bytes() + reserve);
                let blocks = self.0.blocks.as_ref().map(|blocks| blocks.space.borrow().block_count() * BLOCK);
                blocks.map_or(chunks, |bytes| chunks.min(bytes.saturating_sub(blocks_taken)))
            }
            size => size.saturating_sub(blocks_taken.saturating_add(heap_bytes(&heap) + reserve_of(size))),
        };
        Ok(room.saturating_sub(RUN_OF_EACH_CLASS_BYTES))
    }

    /// Where both tiers share one space, the error of a full tier names that space.
    #[cold]
    pub fn name_full_space(&self, error: Error) -> Error {
        match error {
            Error::NoSpace(MEMORY_TIER | BLOCK_TIER) if self.0.store.heap().shared_bytes() > 0 => {
                Error::NoSpace("pool's share of this target")
            }
            error => error,
        }
    }

    /// Whether `count` more blocks may be taken.
    pub(crate) fn has_room_for(&self, blocks: &BlockTier<E>, count: u64) -> Result<bool, Error> {
        let heap = self.0.store.heap();
        let promised = self.far_tier().map_or(0, |tier| tier.promised_bytes());
        let (size, others) = match heap.shared_bytes() {
            0 => (blocks.space.borrow().block_count() * BLOCK, 0),
            size => (size, heap_bytes(&heap) + reserve_of(size)),
        };
        let taken = self.block_bytes_taken(&heap)?.saturating_add(others + promised / BLOCK * BLOCK);
        Ok(size.saturating_sub(taken) >= count * BLOCK)
    }

    /// Whether the far tier may take what counts as `count` more blocks. Like the block tier, it leaves the reserve alone.
    pub fn has_room_for_far(&self, count: u64) -> Result<bool, Error> {
        let Some(blocks) = &self.0.blocks else { return Ok(false) };
        blocks.reclaim(&self.0.store, &self.0.pins);
        self.has_room_for(blocks, count)
    }

    /// Takes `count` blocks in a row. The block tier grows if it may, and frees that are not durable yet are waited for.
    pub(crate) async fn reserve_blocks(
        &self,
        blocks: &BlockTier<E>,
        count: u64,
    ) -> Result<Reservation, Error> {
        let mut has_flushed = false;
        loop {
            blocks.reclaim(&self.0.store, &self.0.pins);
            let (all, free) = (blocks.space.borrow().block_count(), blocks.space.borrow().free_blocks());
            let may_grow = all < self.0.store.heap().shared_bytes() / BLOCK;
            let reserve = || match self.has_room_for(blocks, count)? {
                true if may_grow && free < all / GROWTH_PART => Ok((true, None)),
                true => Ok::<_, Error>((true, blocks.reserve(&self.0.store.heap(), count)?)),
                false => Ok((false, None)),
            };
            match self.0.store.walk(reserve).await? {
                (_, Some(reservation)) => return Ok(reservation),
                (true, None) if may_grow => self.grow_blocks(blocks, all).await?,
                _ if !has_flushed && blocks.space.borrow().settles_at().is_some() => {
                    let _ = self.flush().await?;
                    blocks.reclaim_claimed(&self.0.store, &self.0.pins).await?;
                    has_flushed = true;
                }
                _ => return Err(self.name_full_space(Error::NoSpace(BLOCK_TIER))),
            }
        }
    }

    /// Makes the block tier longer by up to a piece of its space map, unless it has more than `before` blocks by now.
    async fn grow_blocks(&self, blocks: &BlockTier<E>, before: u64) -> Result<(), Error> {
        let _alone = blocks.growing.acquire().await;
        if blocks.space.borrow().block_count() > before {
            return Ok(());
        }
        let count =
            (before + 1).next_multiple_of(PIECE_BLOCKS).min(self.0.store.heap().shared_bytes() / BLOCK);
        self.log_space().await?;
        blocks.series.grow_to(count * BLOCK).await.map_err(from_media)?;
        blocks.note_files();
        let grow = |tx: &mut Transaction<'_>| {
            memory::write(tx, self.0.root + offset_of!(PoolRoot, block_bytes) as u64, &(count * BLOCK))?;
            blocks.space.borrow().grow(tx, count).map_err(from_heap)
        };
        let (growth, _) = self.cold_with_room(|| self.transaction(grow)).await?;
        blocks.space.borrow_mut().grown(growth);
        Ok(())
    }

    /// Lets heap and block tier share `bytes` from now on, whatever sizes they were made with. Durable on return. A pool does not shrink.
    pub async fn resize(&self, bytes: u64) -> Result<(), Error> {
        if bytes > POOL_BYTES_MAX {
            return Err(Error::Invalid("a pool has at most 256 TiB on a target"));
        }
        let resize = |tx: &mut Transaction<'_>| {
            let (root, heap): (PoolRoot, _) = (*memory::read(tx.heap(), self.0.root)?, tx.heap());
            let present = match heap.shared_bytes() {
                0 => heap.arena_bytes() + root.block_bytes,
                size => size,
            };
            if bytes < present {
                return Err(Error::Invalid("a pool cannot shrink"));
            }
            raise_version(tx, POOL_VERSION_SHARED)?;
            tx.set_shared_bytes(bytes).map_err(from_heap)
        };
        if self.0.store.is_on_pmem() {
            return Err(Error::Invalid("a pool on persistent memory cannot grow"));
        }
        let _ = self.cold_with_room(|| self.transaction(resize)).await?;
        self.open_space();
        // Damage to the newest frame of a log looks like a write that was torn. So the size must not rest on one.
        self.0.store.checkpoint().await.map_err(from_store)
    }

    /// Gives freed blocks and chunks back to the device, if the other tier may need their room. Call it now and then.
    pub async fn give_back(&self) -> Result<(), Error> {
        let (size, arena) = (self.0.store.heap().shared_bytes(), self.0.store.heap().arena_bytes());
        let blocks = self.0.blocks.as_ref().map_or(0, |blocks| blocks.space.borrow().block_count() * BLOCK);
        if size == 0 || arena + blocks <= size {
            return Ok(());
        }
        self.trim_freed().await?;
        self.0.store.give_back().await.map_err(from_store)
    }

    /// How the pool's space is used.
    pub fn usage(&self) -> Result<Usage, Error> {
        let heap = self.0.store.heap();
        let root: &PoolRoot = memory::read(&heap, self.0.root)?;
        let blocks_used = match &self.0.blocks {
            None => 0,
            Some(blocks) => {
                let used = blocks.space.borrow().used_blocks(&heap).map_err(from_heap)?;
                used.saturating_add(regions::charge(&heap)?).saturating_mul(BLOCK)
            }
        };
        let (shared_bytes, containers) = (heap.shared_bytes(), root.container_count);
        if shared_bytes == 0 {
            let ((used, arena_bytes_free), block_bytes) = (heap.used_and_free(), root.block_bytes);
            let (arena_bytes, block_bytes_free) =
                (used + arena_bytes_free, block_bytes.saturating_sub(blocks_used));
            return Ok(Usage {
                arena_bytes,
                arena_bytes_free,
                block_bytes,
                block_bytes_free,
                shared_bytes,
                containers,
            });
        }
        // Free blocks between used ones count as free: they are what removed records leave.
        let heap_used = heap_bytes(&heap) - heap.spare_bytes();
        let free = shared_bytes.saturating_sub(heap_used + blocks_used);
        let block_bytes_free = if self.0.blocks.is_some() { free } else { 0 };
        Ok(Usage {
            arena_bytes: heap_used + free,
            arena_bytes_free: free,
            block_bytes: blocks_used + block_bytes_free,
            block_bytes_free,
            shared_bytes,
            containers,
        })
    }
}
