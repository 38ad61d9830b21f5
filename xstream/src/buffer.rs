//! Memory that devices and fabrics may touch: aligned, and owned by whoever does the I/O.

use std::{fmt, ops::Range};

use bytes::Bytes;
use daos_memory::{Blocks, LentBytes, Window};

mod parts;
mod spare;

pub use parts::{Around, Sharing};
pub use spare::{free_idle_buffers, keep_further_buffers};

/// Alignment and unit of capacity of an [`IoBuffer`], and the unit of block media, in bytes.
pub const BLOCK_BYTES: usize = 4096;

const _: () = assert!(BLOCK_BYTES == daos_memory::BLOCK_BYTES);

/// A run of bytes on 4 KiB-aligned memory, fit for O_DIRECT and for remote memory access.
///
/// It is moved into an I/O call and comes back with the result. Its address never changes while it lives.
///
/// The exception is a buffer made from [`Bytes`], which shares their memory and need not be aligned. The first
/// [`as_mut_slice`](Self::as_mut_slice) gives it an aligned copy. Lent memory and [parts](Self::split_off) need not be aligned either.
pub struct IoBuffer {
    memory: Memory,
    length: usize,
}

enum Memory {
    Own(Blocks),
    Window(Window),
    Shared { bytes: Bytes, is_lent: bool },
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
        match spare::take(length.div_ceil(BLOCK_BYTES)) {
            Some(blocks) => Self { memory: Memory::Own(blocks), length },
            None => Self::zeroed(length),
        }
    }

    /// A buffer of `length` zero bytes; its capacity is rounded up to whole blocks.
    pub fn zeroed(length: usize) -> Self {
        Self { memory: Memory::Own(Blocks::zeroed(length.div_ceil(BLOCK_BYTES))), length }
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
            Memory::Own(_) | Memory::Window(_) => Self::copy_of(part),
            Memory::Shared { bytes, is_lent } => Self::shared(bytes.slice_ref(part), *is_lent),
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

    /// A buffer with bytes that a program has lent for one call.
    #[doc(hidden)]
    pub fn lent_bytes(bytes: LentBytes) -> Self {
        Self::shared(Bytes::from_owner(bytes), true)
    }

    /// A buffer that is this window.
    #[doc(hidden)]
    pub fn of_window(window: Window) -> Self {
        Self { length: window.as_slice().len(), memory: Memory::Window(window) }
    }

    fn shared(bytes: Bytes, is_lent: bool) -> Self {
        Self { length: bytes.len(), memory: Memory::Shared { bytes, is_lent } }
    }

    /// Whether a call waits until this memory is dropped. A fabric must not keep it for a peer that may still touch it.
    pub fn is_lent(&self) -> bool {
        match &self.memory {
            Memory::Own(_) => false,
            Memory::Window(window) => window.is_lent(),
            Memory::Shared { is_lent, .. } => *is_lent,
        }
    }

    /// For a buffer with memory of its own: a number that only this memory has, also when a later buffer uses it again.
    pub fn memory_serial(&self) -> Option<u64> {
        match &self.memory {
            Memory::Own(blocks) => Some(blocks.serial()),
            _ => None,
        }
    }

    /// Bytes in use.
    pub fn len(&self) -> usize {
        self.length
    }

    /// Whether no byte is in use.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Bytes that fit without moving: a multiple of [`BLOCK_BYTES`], unless the memory is shared, lent or a part.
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
        if let Memory::Shared { bytes, .. } = &self.memory {
            let mut own = Self::copy_of(bytes);
            std::mem::swap(&mut self.memory, &mut own.memory);
        }
        match &mut self.memory {
            Memory::Own(blocks) => &mut blocks.as_mut_slice()[..self.length],
            Memory::Window(window) => &mut window.as_mut_slice()[..self.length],
            Memory::Shared { .. } => unreachable!("shared memory was just copied"),
        }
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
            Self::Own(blocks) => blocks.as_slice(),
            Self::Window(window) => window.as_slice(),
            Self::Shared { bytes, .. } => bytes,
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
        Self::shared(bytes, false)
    }
}

/// The bytes in use, without a copy.
impl From<IoBuffer> for Bytes {
    fn from(buffer: IoBuffer) -> Self {
        match &buffer.memory {
            Memory::Own(_) | Memory::Window(_) => Self::from_owner(buffer),
            Memory::Shared { bytes, .. } => bytes.slice(..buffer.length),
        }
    }
}

impl Drop for IoBuffer {
    fn drop(&mut self) {
        if let Memory::Own(blocks) = &mut self.memory {
            spare::keep(std::mem::take(blocks));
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
