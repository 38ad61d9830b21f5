//! Equal pieces of memory that libfabric may write to or read from while they are lent to it.

use std::ptr::{NonNull, null_mut};

/// `count` pieces of `stride` bytes each. It hands out raw pointers only: a reference would promise the compiler that
/// nobody else writes, which is untrue while a piece is posted.
pub(crate) struct Pieces {
    base: NonNull<u8>,
    stride: usize,
    count: usize,
}

impl Pieces {
    pub(crate) fn new(count: usize, stride: usize) -> Self {
        assert!(count > 0 && stride > 0, "an endpoint needs buffers");
        let bytes = count.checked_mul(stride).expect("buffers that fit in memory");
        // A mapping takes memory only where a message has been. The allocator would clear aligned memory at once.
        let (protection, flags) =
            (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        // SAFETY: a new private mapping at an address that the kernel chooses touches no memory in use.
        let memory = unsafe { libc::mmap(null_mut(), bytes, protection, flags, -1, 0) };
        assert!(memory != libc::MAP_FAILED, "no memory for {bytes} bytes of message buffers");
        // SAFETY: the range is the new mapping, and the advice does not change what it holds.
        unsafe { libc::madvise(memory, bytes, libc::MADV_NOHUGEPAGE) };
        Self { base: NonNull::new(memory.cast()).expect("a mapping is never at zero"), stride, count }
    }

    /// How many pieces there are.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Bytes of a piece.
    pub(crate) fn stride(&self) -> usize {
        self.stride
    }

    /// Start of piece `index`.
    pub(crate) fn piece(&self, index: usize) -> *mut u8 {
        assert!(index < self.count, "buffer {index} of {}", self.count);
        // SAFETY: index < count, so the result lies within the one mapping of count × stride bytes.
        unsafe { self.base.as_ptr().add(index * self.stride) }
    }
}

impl Drop for Pieces {
    fn drop(&mut self) {
        // SAFETY: mapped in `new` with this same length, and unmapped only here.
        unsafe { libc::munmap(self.base.as_ptr().cast(), self.count * self.stride) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resident_pages(pieces: &Pieces) -> usize {
        let bytes = pieces.count() * pieces.stride();
        let mut pages = vec![0; bytes.div_ceil(4096)];
        // SAFETY: the range is mapped, and `pages` has a byte for each of its pages.
        assert_eq!(unsafe { libc::mincore(pieces.piece(0).cast(), bytes, pages.as_mut_ptr()) }, 0);
        pages.iter().filter(|page| *page & 1 == 1).count()
    }

    #[test]
    fn a_piece_takes_memory_only_where_it_is_written() {
        let pieces = Pieces::new(256, crate::BUFFER_BYTES);
        assert_eq!(resident_pages(&pieces), 0);
        // SAFETY: the piece is lent to nobody.
        unsafe { pieces.piece(7).write(1) };
        assert_eq!(resident_pages(&pieces), 1);
    }
}
