//! The block tier: large values and extents.
//!
//! # Invariants
//!
//! * The bytes of a [`StoredExtent`] are durable, or have a claim that goes into the transaction which names them. So no record
//!   counts as durable before its bytes.
//! * Until an update names it, its blocks are reserved in memory only: dropped, or after a crash, they are free. The
//!   transaction that names it makes them part of the heap (publishes them) in the same step.
//! * Blocks that a transaction frees are handed out again only when that transaction is durable (a crash before would
//!   bring back the record that names them) and no [`BlockRef`] from before it is left (a reader that still loads them).

mod arriving;
mod neighbours;
mod scattering;
mod writing;

pub use arriving::PIECE_BYTES;
pub(crate) use writing::Due;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fmt,
    ops::Range,
    rc::Rc,
};

use daos_types::Checksum;
use daos_umem::{
    Claim, Heap, Sealed, Series, Store, Transaction,
    space::{Extent, Freed, Reservation as Room, SpaceMap},
    splice,
};
use daos_xstream::{BLOCK_BYTES, CLUSTER_BYTES, Env, IoBuffer, MediaFile, sync::Semaphore};

use crate::{
    Checksums, Error, FarBlocks, FarPlace, FarTier, Purpose,
    error::{from_heap, from_media},
};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// Bytes that are read and compared in one piece: some 30 µs.
const VERIFY_BYTES: u64 = 256 << 10;
/// Blocks that go back to the device in one call.
const TRIM_BLOCKS: u64 = 16 << 10;

/// The block tier of a pool.
pub(crate) struct BlockTier<E: Env> {
    pub series: Rc<Series<E>>,
    /// Bytes that the device is known to have set aside, and how many trims have ended.
    allocated: RefCell<(Range<u64>, u64)>,
    pub space: Rc<RefCell<SpaceMap>>,
    /// Counts the writes that the device has refused, and says whether the last one lacked room.
    failures: Cell<(u64, bool)>,
    /// Held while something is mended: chunks share blocks, and each mending writes whole ones.
    mending: Rc<Semaphore>,
    /// Held while the tier grows.
    pub growing: Rc<Semaphore>,
    /// Mendings that have ended.
    mendings: Cell<u64>,
}

/// Blocks taken in memory, and whether a record names them.
#[derive(Clone)]
pub(crate) struct Reservation(Rc<Reserved>);

struct Reserved {
    space: Rc<RefCell<SpaceMap>>,
    room: RefCell<Option<Room>>,
    published: Cell<bool>,
    /// Of bytes that are not durable yet.
    claim: RefCell<Option<Rc<Claim>>>,
    /// Instead of room here.
    _far: Option<FarBlocks>,
}

impl Drop for Reserved {
    fn drop(&mut self) {
        if let (false, Some(room)) = (self.published.get(), self.room.take()) {
            self.space.borrow_mut().cancel(room);
        }
    }
}

impl Reservation {
    /// Where its blocks begin.
    fn position(&self) -> u64 {
        self.0.room.borrow().as_ref().map_or(0, |room| room.extent().start * BLOCK)
    }

    pub fn is(&self, other: &Reservation) -> bool {
        Rc::ptr_eq(&self.0, &other.0)
    }

    /// Makes the blocks part of the heap, if the transaction is sealed; then [`published`](Self::published) is to be called.
    pub fn publish(&self, space: &SpaceMap, tx: &mut Transaction<'_>) -> Result<(), Error> {
        let room = self.0.room.borrow();
        let room = room.as_ref().ok_or(Error::Invalid("stored bytes can be named by one record only"))?;
        space.publish(tx, room).map_err(from_heap)?;
        self.0.claim.borrow().iter().for_each(|claim| tx.claim(claim.clone()));
        Ok(())
    }

    pub fn published(&self) {
        self.0.published.set(true);
        self.0.claim.take();
        if let Some(room) = self.0.room.take() {
            self.0.space.borrow_mut().published(room);
        }
    }
}

/// A write into reserved blocks, which goes on if nobody waits for it any more. The blocks then stay reserved until the pool is
/// opened again: whoever had them next would be written over.
struct UnderWay(Option<Reservation>);

impl UnderWay {
    fn ended(mut self) -> Reservation {
        self.0.take().expect("it ends once")
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        if let Some(reservation) = &self.0 {
            reservation.0.published.set(true);
        }
    }
}

/// Bytes on the block tier that no record names yet. Dropped without having been published by an update,
/// they are free again; so they are after a crash.
pub struct StoredExtent {
    pub(crate) position: u64,
    pub(crate) length: u64,
    /// Bytes per chunk; 0 for a single value, which is one.
    pub(crate) chunk_bytes: u32,
    /// Where in a chunk of the array the first byte belongs.
    pub(crate) chunk_offset: u64,
    pub(crate) checksums: Box<[Checksum]>,
    pub(crate) reservation: Reservation,
}

impl StoredExtent {
    /// Bytes.
    pub fn len(&self) -> u64 {
        self.length
    }

    /// Whether it has no bytes: never.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    pub(crate) fn is_published(&self) -> bool {
        self.reservation.0.published.get()
    }

    pub(crate) fn checksums(&self) -> Checksums<'_> {
        Checksums { chunk_bytes: self.chunk_bytes, chunks: &self.checksums }
    }
}

impl fmt::Debug for StoredExtent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoredExtent({} bytes at {:#x})", self.length, self.position)
    }
}

/// Readers of the block tier: how many [`BlockRef`]s there are, by the newest transaction that each of them saw.
#[derive(Default)]
pub(crate) struct Pins(RefCell<BTreeMap<Sealed, usize>>);

impl Pins {
    pub fn oldest(&self) -> Option<Sealed> {
        self.0.borrow().keys().next().copied()
    }
}

/// Keeps the blocks that a reader saw from being handed out again.
struct Pin {
    pins: Rc<Pins>,
    seen: Sealed,
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut pins = self.pins.0.borrow_mut();
        if let Some(count) = pins.get_mut(&self.seen) {
            *count -= 1;
            if *count == 0 {
                pins.remove(&self.seen);
            }
        }
    }
}

/// Where bytes lie on the block tier, and what they must add up to. While it lives they stay there.
#[derive(Clone)]
pub struct BlockRef {
    /// Position of the first byte of the first chunk.
    position: u64,
    /// First byte wanted, after that.
    skip: u64,
    /// Bytes wanted.
    length: u64,
    /// Length and CRC32C of each chunk.
    chunks: Rc<[(u32, Checksum)]>,
    _pin: Rc<Pin>,
}

impl fmt::Debug for BlockRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BlockRef({} bytes at {:#x})", self.length, self.position + self.skip)
    }
}

/// Reads block by block, with zeros for those that fail. Returns their offsets in `bytes`.
async fn salvage(file: &impl MediaFile, place: u64, bytes: &mut [u8]) -> Vec<usize> {
    /// A failing device may take seconds for each.
    const FAILURES_MAX: usize = 4;
    let mut unread = Vec::new();
    for (block, offset) in bytes.chunks_mut(BLOCK as usize).zip((0..).step_by(BLOCK as usize)) {
        if file.is_replicated()
            && unread.len() < FAILURES_MAX
            && let (found, Ok(())) =
                file.read(place + offset as u64, IoBuffer::for_overwrite(block.len())).await
        {
            block.copy_from_slice(found.as_slice());
        } else {
            block.fill(0);
            unread.push(offset);
        }
    }
    unread
}

impl BlockRef {
    pub(crate) fn new(
        (pins, seen): (&Rc<Pins>, Sealed),
        (position, skip, length): (u64, u64, u64),
        chunks: Vec<(u32, Checksum)>,
    ) -> Self {
        *pins.0.borrow_mut().entry(seen).or_insert(0) += 1;
        let pin = Rc::new(Pin { pins: pins.clone(), seen });
        Self { position, skip, length, chunks: chunks.into(), _pin: pin }
    }

    /// Bytes that loading it gives.
    pub fn len(&self) -> u64 {
        self.length
    }

    /// Whether it has no bytes.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Whether the bytes have gone, so that loading fails with [`Error::Hollow`].
    pub fn is_hollow(&self) -> bool {
        crate::extents::hollow::is_hollow_position(self.position)
    }

    /// The CRC32C of the bytes that loading it gives, if the stored checksums imply it.
    pub fn checksum(&self) -> Option<Checksum> {
        let whole: u64 = self.chunks.iter().map(|&(length, _)| u64::from(length)).sum();
        (whole == self.length).then(|| crate::combine::checksums(&self.chunks))?
    }

    /// The same bytes in parts of about this length, in order: they can be loaded at once, and used one after the other.
    pub fn parts(&self, bytes: u64) -> Vec<Self> {
        let (mut parts, mut first, mut start) = (Vec::new(), 0, 0);
        let (mut end, wanted) = (0, self.skip..self.skip + self.length);
        for (index, (length, _)) in self.chunks.iter().enumerate() {
            end += u64::from(*length);
            if end - start < bytes && index + 1 < self.chunks.len() {
                continue;
            }
            // Of what is wanted, the bytes that lie in the chunks of this part.
            let own = wanted.start.max(start)..wanted.end.min(end);
            if !own.is_empty() {
                parts.push(Self {
                    position: self.position + start,
                    skip: own.start - start,
                    length: own.end - own.start,
                    chunks: self.chunks[first..=index].into(),
                    _pin: self._pin.clone(),
                });
            }
            (first, start) = (index + 1, end);
        }
        parts
    }

    /// Reads the bytes and verifies them (`verify` is false where the simulator has planted that bug).
    pub(crate) async fn load<E: Env>(&self, tier: &BlockTier<E>, verify: bool) -> Result<IoBuffer, Error> {
        let (start, buffer) = self.read(tier, verify).await?;
        Ok(self.wanted_of(start, buffer))
    }

    /// Where they lie in the file of the block tier.
    pub(crate) fn bytes_of_tier(&self) -> std::ops::Range<u64> {
        self.position + self.skip..self.position + self.skip + self.length
    }

    /// The same for all of their chunks.
    pub(crate) fn bytes_of_chunks(&self) -> Range<u64> {
        self.position..self.position + self.chunks.iter().map(|&(length, _)| u64::from(length)).sum::<u64>()
    }

    /// Whether they lie on the far tier.
    pub fn is_far(&self) -> bool {
        FarPlace::of(self.position).is_some()
    }

    /// Reads bytes of the far tier, and verifies them.
    pub(crate) async fn load_far(&self, tier: &dyn FarTier, purpose: Purpose) -> Result<IoBuffer, Error> {
        let (start, length) = self.blocks()?;
        let buffer = tier.read(FarPlace::of(start).expect("they lie there"), length, purpose).await?;
        match self.damaged_chunk((self.position - start) as usize, buffer.as_slice()) {
            Some(at) => Err(Error::BadChecksum { place: "the far tier", position: start + at as u64 }),
            None => Ok(self.wanted_of(start, buffer)),
        }
    }

    /// The bytes that are wanted, of blocks that begin at `start`.
    fn wanted_of(&self, start: u64, mut buffer: IoBuffer) -> IoBuffer {
        let first = (self.position + self.skip - start) as usize;
        let wanted = self.length as usize;
        if first > 0 {
            buffer.as_mut_slice().copy_within(first..first + wanted, 0);
        }
        buffer.set_len(wanted);
        buffer
    }

    /// Position and bytes of the blocks of all chunks.
    fn blocks(&self) -> Result<(u64, u64), Error> {
        let whole: u64 = self.chunks.iter().map(|&(length, _)| u64::from(length)).sum();
        if self.skip + self.length > whole {
            return Err(Error::Corrupt { place: "reference to the block tier", position: self.position });
        }
        let start = self.position / BLOCK * BLOCK;
        Ok((start, (self.position - start + whole).next_multiple_of(BLOCK)))
    }

    /// Reads the blocks of all chunks; gives where they begin, too.
    async fn read<E: Env>(&self, tier: &BlockTier<E>, verify: bool) -> Result<(u64, IoBuffer), Error> {
        let (start, length) = self.blocks()?;
        let (file, place) = tier.series.locate(start);
        let (first, mendings) = ((self.position - start) as usize, tier.mendings.get());
        let read = async |buffer| {
            let (buffer, result) = file.read(place, buffer).await;
            let damage = if verify { self.damaged_chunk(first, buffer.as_slice()) } else { None };
            (buffer, result, damage)
        };
        let (mut buffer, mut result, mut damage) = read(IoBuffer::for_overwrite(length as usize)).await;
        if result.is_ok() && damage.is_none() {
            return Ok((start, buffer));
        }
        let _alone = tier.mending.acquire().await;
        if tier.mendings.get() != mendings {
            // What was read before would bring damage back that somebody has mended since.
            (buffer, result, damage) = read(buffer).await;
        }
        if result.is_err() || damage.is_some() {
            let (chunks, is_read) = (self.clone(), result.is_ok());
            let unread = if is_read {
                Vec::new()
            } else {
                Box::pin(salvage(&file, place, buffer.as_mut_slice())).await
            };
            let is_lost = [0, buffer.len() - BLOCK as usize].map(|block| unread.contains(&block));
            let choose = move |own: &mut [u8], copy: &[u8]| chunks.choose(first, own, copy, &unread);
            let is_mended;
            (buffer, is_mended) = file.mend(place, buffer, Rc::new(choose)).await;
            if !is_mended {
                result.map_err(from_media)?;
                let position = start + damage.unwrap_or(first) as u64;
                return Err(Error::BadChecksum { place: "the block tier", position });
            }
            tier.mendings.update(|mendings| mendings + 1);
            // A copy that was made since the damage came has it too. It lacks whole blocks if they could not be read.
            let whole: usize = self.chunks.iter().map(|&(length, _)| length as usize).sum();
            let right =
                (if is_lost[0] { 0 } else { first })..(if is_lost[1] { buffer.len() } else { first + whole });
            (buffer, _) = file.compare_copies(place, buffer, right).await;
        }
        Ok((start, buffer))
    }

    /// Where the first chunk is that is not what was stored, in bytes that have the first one at `first`.
    fn damaged_chunk(&self, first: usize, bytes: &[u8]) -> Option<usize> {
        let mut at = first;
        self.chunks.iter().find_map(|&(length, checksum)| {
            let begin = at;
            at += length as usize;
            let is_intact = bytes.get(begin..at).is_some_and(|bytes| daos_crc::crc32c(bytes) == checksum.0);
            (!is_intact).then_some(begin)
        })
    }

    /// Takes from a copy what is not right here. Returns whether all chunks are right then. `unread` has the offsets of blocks that could not be read.
    fn choose(&self, first: usize, own: &mut [u8], copy: &[u8], unread: &[usize]) -> bool {
        let (mut at, mut is_right) = (first, true);
        for &(length, checksum) in &self.chunks[..] {
            is_right &=
                splice(own, copy, at..at + length as usize, |bytes| daos_crc::crc32c(bytes) == checksum.0);
            at += length as usize;
        }
        // The first and the last block may hold bytes of others.
        for others in [0..first, at..own.len()] {
            if unread.contains(&(others.start / BLOCK as usize * BLOCK as usize)) {
                own[others.clone()].copy_from_slice(&copy[others]);
            }
        }
        is_right
    }

    /// Compares all chunks with their checksums, and with copies elsewhere. What is damaged, here or there, is mended.
    pub(crate) async fn verify<E: Env>(&self, tier: &BlockTier<E>) -> Result<(), Error> {
        let damage = match self.compare(tier).await {
            Ok(true) => return Ok(()),
            Ok(false) => None,
            Err(error) => Some(error),
        };
        for part in self.parts(VERIFY_BYTES) {
            let read = part.read(tier, true).await;
            let (start, blocks) = read.map_err(|error| damage.clone().unwrap_or(error))?;
            // Its first and last block may hold bytes of others, which nobody has verified here.
            let own = part.bytes_of_tier();
            let (file, place) = tier.series.locate(start);
            file.compare_copies(place, blocks, (own.start - start) as usize..(own.end - start) as usize)
                .await;
        }
        Ok(())
    }

    /// Compares all chunks with their checksums. However large they are, little memory is taken and no core is held long. Returns whether copies
    /// have the same.
    async fn compare<E: Env>(&self, tier: &BlockTier<E>) -> Result<bool, Error> {
        let whole: u64 = self.chunks.iter().map(|&(length, _)| u64::from(length)).sum();
        let last = (self.position + whole).next_multiple_of(BLOCK);
        let mut start = self.position / BLOCK * BLOCK;
        let mut buffer = IoBuffer::for_overwrite((last - start).min(VERIFY_BYTES) as usize);
        let mut chunks = self.chunks.iter();
        // Of the chunk that is being read: its checksum, where it began, that of its bytes so far, and how many are left.
        let (mut wanted, mut began, mut sum, mut left) = (Checksum(0), self.position, 0, 0);
        let mut is_same = true;
        while start < last {
            buffer.set_len((last - start).min(VERIFY_BYTES) as usize);
            let (file, place) = tier.series.locate(start);
            let result;
            (buffer, result) = file.read(place, buffer).await;
            result.map_err(from_media)?;
            let mut at = self.position.saturating_sub(start).min(buffer.len() as u64) as usize;
            loop {
                if left == 0 {
                    if sum != wanted.0 {
                        return Err(Error::BadChecksum { place: "the block tier", position: began });
                    }
                    let Some(&(length, checksum)) = chunks.next() else { break };
                    (wanted, began, sum, left) = (checksum, start + at as u64, 0, length as usize);
                }
                let piece = left.min(buffer.len() - at);
                if piece == 0 {
                    break;
                }
                sum = daos_crc::crc32c_append(sum, &buffer.as_slice()[at..at + piece]);
                (at, left) = (at + piece, left - piece);
            }
            if is_same {
                let differs;
                (buffer, differs) = file.compare_copies(place, buffer, 0..0).await;
                is_same = !differs;
            }
            start += buffer.len() as u64;
        }
        Ok(is_same)
    }
}

impl<E: Env> BlockTier<E> {
    pub fn new(series: Rc<Series<E>>, space: SpaceMap) -> Self {
        let (space, mending, growing) = (Rc::new(RefCell::new(space)), Semaphore::new(1), Semaphore::new(1));
        let tier = Self {
            series,
            allocated: RefCell::default(),
            space,
            failures: Cell::default(),
            mending,
            growing,
            mendings: Cell::new(0),
        };
        tier.note_files();
        tier
    }

    /// Keeps extents from reaching across two files.
    pub fn note_files(&self) {
        let seams = self.series.files().into_iter().map(|(start, _)| start / BLOCK);
        self.space.borrow_mut().set_seams(seams.collect());
    }

    /// Lets blocks be handed out again whose frees are settled at `persisted` and unseen by readers.
    pub fn reclaim(&self, store: &Store<E>, pins: &Pins) {
        let persisted = store.persisted_position();
        let up_to = pins.oldest().map_or(persisted, |seen| seen.min(persisted));
        if let Some(proof) = store.is_persisted(up_to) {
            let may_reuse =
                |Extent { start, count }| store.may_reuse(&(start * BLOCK..(start + count) * BLOCK));
            self.space.borrow_mut().reclaim_while(up_to, proof, may_reuse);
        }
    }

    /// The same, and waits for blocks that the newest frames claim.
    pub async fn reclaim_claimed(&self, store: &Store<E>, pins: &Pins) -> Result<(), Error> {
        self.reclaim(store, pins);
        for _ in 0..2 {
            if store.until_reusable().await.map_err(crate::error::from_store)? {
                self.reclaim(store, pins);
            }
        }
        Ok(())
    }

    /// Takes `count` blocks in a row.
    pub fn reserve(&self, heap: &Heap, count: u64) -> Result<Option<Reservation>, Error> {
        let room = self.space.borrow_mut().reserve(heap, count).map_err(from_heap)?;
        Ok(room.map(|room| self.reservation(Some(room), None)))
    }

    /// Holds room here, or far blocks, until a record names them.
    pub fn reservation(&self, room: Option<Room>, far: Option<FarBlocks>) -> Reservation {
        let (space, room) = (self.space.clone(), RefCell::new(room));
        Reservation(Rc::new(Reserved {
            space,
            room,
            published: Cell::new(false),
            claim: RefCell::default(),
            _far: far,
        }))
    }

    /// Gives the device those of these blocks that are free.
    pub async fn trim(&self, store: &Store<E>, mut blocks: Range<u64>) -> Result<(), Error> {
        // Drives take back only the clusters that one call covers. So it includes the neighbours that were freed before.
        let unit = if self.series.allocated_bytes() > 0 { CLUSTER_BYTES / BLOCK } else { 1 };
        blocks = blocks.start / unit * unit..blocks.end.checked_next_multiple_of(unit).unwrap_or(u64::MAX);
        loop {
            // Writers have to find room meanwhile.
            let most = (self.space.borrow().free_blocks() / 16).clamp(unit, TRIM_BLOCKS);
            // A step looks at one page of the bitmap.
            let end = blocks.end.min(self.space.borrow().block_count());
            let step = if unit > 1 { most } else { BLOCK * 8 };
            let some = blocks.start..end.min(blocks.start.saturating_add(step) / unit * unit);
            let reserve = || self.space.borrow_mut().reserve_within(&store.heap(), some.clone(), most);
            let Some(room) = store.walk(reserve).await.map_err(from_heap)? else {
                blocks.start = some.end;
                match some.end < end {
                    true => continue,
                    false => return Ok(()),
                }
            };
            let Extent { start, count } = room.extent();
            let under_way = UnderWay(Some(self.reservation(Some(room), None)));
            let (file, place) = self.series.locate(start * BLOCK);
            file.discard(place, count * BLOCK).await.map_err(from_media)?;
            self.allocated.replace_with(|(_, trims)| (0..0, *trims + 1));
            drop(under_way.ended());
            blocks.start = start + count;
        }
    }
}

/// Frees blocks in a transaction.
pub(crate) fn free(
    space: &SpaceMap,
    tx: &mut Transaction<'_>,
    (position, bytes): (u64, u64),
) -> Result<Freed, Error> {
    let extent = Extent { start: position / BLOCK, count: bytes.div_ceil(BLOCK) };
    space.free(tx, extent).map_err(from_heap)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_the_same_bytes_in_order() {
        let pins = Rc::default();
        let lengths = [100u32, 512, 512, 512, 7];
        let chunks: Vec<_> = lengths.iter().zip(0..).map(|(length, sum)| (*length, Checksum(sum))).collect();
        let whole: u64 = lengths.iter().copied().map(u64::from).sum();
        for (skip, length) in [(0, whole), (0, 1), (99, 2), (100, 512), (613, 900), (whole - 1, 1)] {
            let block = BlockRef::new((&pins, Sealed::START), (4096, skip, length), chunks.clone());
            for bytes in [1, 600, 1024, 1 << 20] {
                let (mut at, mut sums) = (4096 + skip, Vec::new());
                for part in block.parts(bytes) {
                    assert_eq!(part.position + part.skip, at, "{bytes}: a gap");
                    let own: u64 = part.chunks.iter().map(|(length, _)| u64::from(*length)).sum();
                    assert!(part.length > 0 && part.skip + part.length <= own, "{bytes}: beyond its chunks");
                    (at, sums) = (at + part.length, [sums, part.chunks.to_vec()].concat());
                }
                assert_eq!(at, 4096 + skip + length, "{bytes}: not all of it");
                let first = chunks.iter().position(|chunk| chunk == &sums[0]).expect("one of the chunks");
                assert_eq!(chunks[first..][..sums.len()], sums, "{bytes}: other chunks");
            }
        }
        assert!(pins.oldest().is_none(), "nobody reads any more");
    }
}
