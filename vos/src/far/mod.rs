//! The far tier: blocks of arrays that somebody else keeps for the store.
//!
//! An extent names them by a position, like those of the block tier. So history, aggregation and checksums treat both alike.
//!
//! # Invariants
//!
//! * Far blocks are written once. A position is never used again, so a late write covers nothing.
//! * They are durable before a record names them.
//! * Their keeper gives them up when no record names them, and the pool has [settled](Pool::settle) since.
//! * They count against the size of the block tier, at the price of their region.

mod moves;
pub(crate) mod regions;

use std::{
    any::Any,
    collections::{BTreeSet, VecDeque},
    ops::Range,
    pin::Pin,
    rc::{Rc, Weak},
    time::Duration,
};

use daos_types::ObjectId;
use daos_xstream::{BLOCK_BYTES, Clock, Env, IoBuffer};

pub use moves::{Movable, MoveAnchor};
pub use regions::RegionShape;

use crate::{Error, Pool};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// Set in positions of the far tier. The number of the region follows, and 32 bits of offset.
const FAR: u64 = 1 << 62;
/// How often it is looked whether readers have ended.
const READER_PAUSE: Duration = Duration::from_millis(20);
/// From so many ranges on, all free blocks go back to the device.
const STALE_MAX: usize = 1 << 16;

/// A byte of the far tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FarPlace {
    /// The number of its region.
    pub region: u64,
    /// Bytes before it there.
    pub offset: u64,
}

impl FarPlace {
    /// What a position means; `None`: it is one of the block tier.
    pub fn of(position: u64) -> Option<Self> {
        (position & FAR != 0)
            .then_some(Self { region: (position ^ FAR) >> 32, offset: position & 0xffff_ffff })
    }

    /// How records name it.
    pub fn position(self) -> u64 {
        FAR | self.region << 32 | self.offset
    }
}

/// Durable blocks that no record names yet.
pub struct FarBlocks {
    /// Where they begin.
    pub place: FarPlace,
    /// While this lives a record may still come.
    pub claim: Box<dyn Any>,
}

/// Why blocks are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Somebody waits for them.
    Use,
    /// All that protects them is to be checked, too.
    Scrub,
}

/// What the keeper of far blocks is doing.
pub type FarWork<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Whoever keeps the far blocks of a pool.
pub trait FarTier {
    /// Is offered bytes that belong at `offset` of an object. `None`: they go to the block tier.
    fn offer<'a>(&'a self, object: ObjectId, offset: u64, bytes: &'a [u8]) -> FarWork<'a, Option<FarBlocks>>;

    /// Hears that small extents of an object have moved from the heap to the block tier.
    fn note_gathered(&self, _object: ObjectId) {}

    /// Bytes of the pool that far blocks will count as, once records name them.
    fn promised_bytes(&self) -> u64 {
        0
    }

    /// Reads so many bytes, in whole blocks.
    fn read(&self, place: FarPlace, bytes: u64, purpose: Purpose) -> FarWork<'_, Result<IoBuffer, Error>>;
}

/// Blocks that were freed lately, and still take room on some device.
#[derive(Default)]
pub(crate) struct Leftovers {
    regions: BTreeSet<u64>,
    /// Of the block tier. Only a pool with regions gives them back: its far blocks need that room.
    stale: VecDeque<Range<u64>>,
}

impl Leftovers {
    pub fn note(&mut self, position: u64, bytes: u64) {
        if let Some(place) = FarPlace::of(position) {
            self.regions.insert(place.region);
            return;
        }
        let blocks = position / BLOCK..(position + bytes).div_ceil(BLOCK);
        match self.stale.back_mut() {
            Some(last) if last.end == blocks.start => last.end = blocks.end,
            _ => self.stale.push_back(blocks),
        }
        if self.stale.len() > STALE_MAX {
            self.note_all();
        }
    }

    pub fn note_all(&mut self) {
        self.stale.clear();
        self.stale.push_back(0..u64::MAX);
    }
}

impl<E: Env> Pool<E> {
    /// Has somebody keep far blocks, for as long as he lives.
    pub fn set_far_tier(&self, tier: Weak<dyn FarTier>) {
        self.0.far.replace(Some(tier));
    }

    pub(crate) fn far_tier(&self) -> Result<Rc<dyn FarTier>, Error> {
        let tier = self.0.far.borrow().as_ref().and_then(Weak::upgrade);
        tier.ok_or(Error::Unavailable("only a running engine with `copies` in its server file reaches it"))
    }

    /// Regions in which blocks were freed since this was asked last.
    pub fn take_thinned_regions(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.0.cache.borrow_mut().leftovers.regions)
    }

    /// Returns when all changes so far are durable, and no reader is left from before them.
    pub async fn settle(&self) -> Result<(), Error> {
        let (sealed, clock) = (self.changed(), self.0.env.clock());
        let _ = self.persisted(sealed).await?;
        while self.0.pins.oldest().is_some_and(|seen| seen < sealed) {
            clock.sleep_until(clock.now() + READER_PAUSE).await;
        }
        Ok(())
    }

    /// Gives the device what was freed of the block tier since the pool has regions.
    pub async fn trim(&self) -> Result<(), Error> {
        let has_regions = self.paged(|| regions::root_of(&self.0.store.heap())).await?.is_some();
        if has_regions { self.trim_freed().await } else { Ok(()) }
    }

    /// The same for any pool that notes what it frees.
    pub(crate) async fn trim_freed(&self) -> Result<(), Error> {
        let stale = std::mem::take(&mut self.0.cache.borrow_mut().leftovers.stale);
        let Some(blocks) = self.0.blocks.as_ref().filter(|_| !stale.is_empty()) else { return Ok(()) };
        self.settle().await?;
        blocks.reclaim_claimed(&self.0.store, &self.0.pins).await?;
        for range in stale {
            blocks.trim(&self.0.store, range).await?;
            self.between_slices().await?;
        }
        Ok(())
    }
}
