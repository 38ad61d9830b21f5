//! Memory that devices and fabrics may touch: aligned, and owned by whoever does the I/O.

use std::{cell::RefCell, collections::VecDeque, fmt, ops::Range};

use bytes::Bytes;
use zerocopy::{FromZeros, Immutable, IntoBytes, KnownLayout};

/// Alignment and unit of capacity of an [`IoBuffer`], and the unit of block media, in bytes.
pub const BLOCK_BYTES: usize = 4096;

#[derive(Clone, Copy, zerocopy::FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C, align(4096))]
struct Block([u8; BLOCK_BYTES]);

/// A run of bytes on 4 KiB-aligned memory, fit for O_DIRECT and for remote memory access.
///
/// It is moved into an I/O call and comes back with the result. Its address never changes while it lives.
///
/// The exception is a buffer made from [`Bytes`], which shares their memory and need not be aligned. The first
/// [`as_mut_slice`](Self::as_mut_slice) gives it an aligned copy.
pub struct IoBuffer {
    memory: Memory,
    length: usize,
}

enum Memory {
    Own(Vec<Block>),
    Shared(Bytes),
}

/// Buffers of one block are kept apart, at most so many: aligned memory is slow to get from the allocator.
const SPARE_SINGLES_MAX: usize = 256;
/// Buffers between one block and this size are rare.
const SPARE_BLOCKS_MIN: usize = 4;
/// Blocks that a thread keeps for buffers to come: 16 MiB.
const SPARE_BLOCKS_MAX: usize = 4096;

/// The memory of dropped buffers, for those to come: fresh memory of this size costs a page fault for each block, which is
/// more than filling it takes.
#[derive(Default)]
struct Spare {
    runs: VecDeque<Vec<Block>>,
    blocks: usize,
    /// So many of the first runs have not been used since the last [`free_idle_buffers`].
    idle: usize,
    singles: Vec<Vec<Block>>,
}

thread_local! {
    static SPARE: RefCell<Spare> = RefCell::default();
}

/// Frees the memory that this thread keeps for buffers to come, if no buffer has used it since the last call.
pub fn free_idle_buffers() {
    SPARE.with_borrow_mut(|spare| {
        spare.blocks -= spare.runs.drain(..spare.idle).map(|run| run.len()).sum::<usize>();
        spare.idle = spare.runs.len();
    });
}

/// Whether all bytes are zero. It is as fast as memory is read.
pub fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    bytes.chunks(BLOCK_BYTES).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

impl IoBuffer {
    /// A buffer of `length` bytes that the caller overwrites, all of them: until then they hold anything, such as what
    /// passed through an earlier buffer.
    #[inline]
    pub fn for_overwrite(length: usize) -> Self {
        let wanted = length.div_ceil(BLOCK_BYTES);
        let spare = SPARE.try_with(|spare| {
            let spare = &mut *spare.borrow_mut();
            if wanted == 1 {
                return spare.singles.pop();
            }
            // The one that was dropped last is the one most likely to be in the cache.
            let place = spare.runs.iter().rposition(|run| (wanted..=2 * wanted).contains(&run.len()))?;
            let run = spare.runs.remove(place)?;
            spare.blocks -= run.len();
            spare.idle -= usize::from(place < spare.idle);
            Some(run)
        });
        match spare.ok().flatten() {
            Some(blocks) => Self { memory: Memory::Own(blocks), length },
            None => Self::zeroed(length),
        }
    }

    /// A buffer of `length` zero bytes; its capacity is rounded up to whole blocks.
    pub fn zeroed(length: usize) -> Self {
        // In place: made one by one, blocks would be copied. Aligned memory is cleared at once, not when it is touched.
        let blocks = Block::new_vec_zeroed(length.div_ceil(BLOCK_BYTES)).expect("memory for an I/O buffer");
        Self { memory: Memory::Own(blocks), length }
    }

    /// A buffer with a copy of `bytes`.
    pub fn copy_of(bytes: &[u8]) -> Self {
        let mut buffer = Self::for_overwrite(bytes.len());
        buffer.as_mut_slice().copy_from_slice(bytes);
        buffer
    }

    /// A buffer with part of the bytes in use. It shares them if this buffer was made from [`Bytes`], and copies them otherwise.
    ///
    /// # Panics
    ///
    /// If `range` does not lie within the bytes in use.
    pub fn part(&self, range: Range<usize>) -> Self {
        let part = &self.as_slice()[range];
        match &self.memory {
            Memory::Own(_) => Self::copy_of(part),
            Memory::Shared(bytes) => bytes.slice_ref(part).into(),
        }
    }

    /// The [`part`](Self::part) that has all bytes in use.
    pub fn whole(&self) -> Self {
        self.part(0..self.length)
    }

    /// The bytes in use at the same address, as a buffer whose parts cost no copy.
    pub fn into_shared(self) -> Self {
        Bytes::from(self).into()
    }

    /// A buffer with copies of these bytes, in a row.
    pub fn joined<'a>(parts: impl Iterator<Item = &'a [u8]> + Clone) -> Self {
        let (mut buffer, mut at) = (Self::for_overwrite(parts.clone().map(<[u8]>::len).sum()), 0);
        for part in parts {
            buffer.as_mut_slice()[at..][..part.len()].copy_from_slice(part);
            at += part.len();
        }
        buffer
    }

    /// Bytes in use.
    pub fn len(&self) -> usize {
        self.length
    }

    /// Whether no byte is in use.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Bytes that fit without moving: a multiple of [`BLOCK_BYTES`], unless the memory is shared.
    pub fn capacity(&self) -> usize {
        self.memory.bytes().len()
    }

    /// Changes how many bytes are in use. Bytes beyond the old length keep what they held.
    ///
    /// # Panics
    ///
    /// If `length` exceeds the capacity: a buffer in flight must not move.
    pub fn set_len(&mut self, length: usize) {
        assert!(length <= self.capacity(), "an I/O buffer of {} bytes cannot hold {length}", self.capacity());
        self.length = length;
    }

    /// The bytes in use.
    pub fn as_slice(&self) -> &[u8] {
        &self.memory.bytes()[..self.length]
    }

    /// The bytes in use, writable.
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        if let Memory::Shared(bytes) = &self.memory {
            let mut own = Self::copy_of(bytes);
            std::mem::swap(&mut self.memory, &mut own.memory);
        }
        let Memory::Own(blocks) = &mut self.memory else { unreachable!("shared memory was just copied") };
        &mut blocks.as_mut_bytes()[..self.length]
    }

    /// Part of the bytes in use; `None` if it does not lie within them.
    pub fn get(&self, range: Range<usize>) -> Option<&[u8]> {
        self.as_slice().get(range)
    }
}

impl Memory {
    #[inline]
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Own(blocks) => blocks.as_bytes(),
            Self::Shared(bytes) => bytes,
        }
    }
}

impl AsRef<[u8]> for IoBuffer {
    fn as_ref(&self) -> &[u8] {
        self.as_slice()
    }
}

/// Shares the memory, without a copy.
impl From<Bytes> for IoBuffer {
    fn from(bytes: Bytes) -> Self {
        Self { length: bytes.len(), memory: Memory::Shared(bytes) }
    }
}

/// The bytes in use, without a copy.
impl From<IoBuffer> for Bytes {
    fn from(buffer: IoBuffer) -> Self {
        match &buffer.memory {
            Memory::Own(_) => Self::from_owner(buffer),
            Memory::Shared(bytes) => bytes.slice(..buffer.length),
        }
    }
}

impl Drop for IoBuffer {
    fn drop(&mut self) {
        let Memory::Own(blocks) = &mut self.memory else { return };
        let run = std::mem::take(blocks);
        if run.len() == 1 {
            let _ = SPARE.try_with(|spare| {
                let singles = &mut spare.borrow_mut().singles;
                singles.extend((singles.len() < SPARE_SINGLES_MAX).then_some(run));
            });
        } else if (SPARE_BLOCKS_MIN..=SPARE_BLOCKS_MAX).contains(&run.len()) {
            // A thread that is ending keeps nothing any more.
            let _ = SPARE.try_with(|spare| {
                let spare = &mut *spare.borrow_mut();
                spare.blocks += run.len();
                spare.runs.push_back(run);
                // Those that nobody has asked for the longest make room.
                while spare.blocks > SPARE_BLOCKS_MAX {
                    spare.blocks -= spare.runs.pop_front().map_or(0, |run| run.len());
                    spare.idle = spare.idle.saturating_sub(1);
                }
            });
        }
    }
}

impl fmt::Debug for IoBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IoBuffer({} of {} bytes)", self.length, self.capacity())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_used_again_and_only_within_bounds() {
        let large = IoBuffer::zeroed(1 << 20);
        let address = large.as_slice().as_ptr();
        drop(large);
        let again = IoBuffer::for_overwrite((1 << 20) - 5);
        assert_eq!((again.as_slice().as_ptr(), again.len()), (address, (1 << 20) - 5));
        let other = IoBuffer::for_overwrite(1 << 20);
        assert_ne!(other.as_slice().as_ptr(), address);
        drop(again);
        // Much larger than wanted: kept for somebody who needs it.
        assert_ne!(IoBuffer::for_overwrite(8192).as_slice().as_ptr(), address);
        let many: Vec<_> = (0..32).map(|_| IoBuffer::zeroed(1 << 20)).collect();
        drop(many);
        SPARE.with_borrow(|spare| {
            assert_eq!(spare.blocks, spare.runs.iter().map(Vec::len).sum::<usize>());
            assert!(spare.blocks <= SPARE_BLOCKS_MAX);
        });
    }

    #[test]
    fn only_memory_that_nobody_uses_is_freed() {
        let kept = || SPARE.with_borrow(|spare| spare.blocks * BLOCK_BYTES);
        drop([IoBuffer::zeroed(1 << 20), IoBuffer::zeroed(1 << 16)]);
        free_idle_buffers();
        assert_eq!(kept(), (1 << 20) + (1 << 16));
        drop(IoBuffer::for_overwrite(1 << 16));
        free_idle_buffers();
        assert_eq!(kept(), 1 << 16);
        free_idle_buffers();
        assert_eq!(kept(), 0);
    }

    #[test]
    fn bytes_are_shared_until_they_are_written() {
        let bytes = Bytes::from(vec![7; 10_000]).slice(1..);
        let mut buffer = IoBuffer::from(bytes.clone());
        assert_eq!(buffer.as_slice().as_ptr(), bytes.as_ptr());
        assert_eq!(Bytes::from(buffer.part(5..9)).as_ptr(), bytes[5..].as_ptr());

        buffer.set_len(100);
        buffer.as_mut_slice()[0] = 8;
        buffer.set_len(bytes.len());
        assert_eq!((bytes[0], buffer.as_slice()[0], &buffer.as_slice()[1..]), (7, 8, &bytes[1..]));
        let address = buffer.as_slice().as_ptr();
        assert_eq!(address.addr() % BLOCK_BYTES, 0);
        assert_eq!(Bytes::from(buffer).as_ptr(), address);
    }

    #[test]
    fn zeroed_is_zero_whatever_was_there() {
        let mut dirty = IoBuffer::zeroed(1 << 16);
        dirty.as_mut_slice().fill(7);
        drop(dirty);
        let mut zeros = IoBuffer::zeroed((1 << 16) + 7);
        assert!(zeros.as_slice().iter().all(|&byte| byte == 0) && is_zero(zeros.as_slice()));
        for place in [0, BLOCK_BYTES, (1 << 16) + 6] {
            zeros.as_mut_slice()[place] = 1;
            assert!(!is_zero(zeros.as_slice()), "byte {place} is not zero");
            zeros.as_mut_slice()[place] = 0;
        }
    }
}
