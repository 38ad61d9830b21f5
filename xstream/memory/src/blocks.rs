//! Aligned memory with one owner.

use std::{
    alloc::{self, Layout},
    num::NonZero,
    ptr::{self, NonNull},
    slice,
    sync::atomic::{AtomicU64, Ordering},
};

/// Alignment and unit of [`Blocks`], in bytes.
pub const BLOCK_BYTES: usize = 4096;
/// From this size on the memory is a mapping with huge pages. The kernel clears those, so no further pass is needed.
const MAPPED_BYTES_MIN: usize = 4 << 20;

static SERIAL: AtomicU64 = AtomicU64::new(1);

/// Whole blocks of initialised memory, which never moves.
pub struct Blocks {
    start: NonNull<u8>,
    bytes: usize,
    serial: u64,
}

// SAFETY: it owns its memory, as a `Box<[u8]>` does.
unsafe impl Send for Blocks {}
// SAFETY: a shared reference only reads.
unsafe impl Sync for Blocks {}

impl Blocks {
    /// So many blocks of zeros.
    ///
    /// # Panics
    ///
    /// If the system has no memory for them.
    pub fn zeroed(count: usize) -> Self {
        if count == 0 {
            return Self::default();
        }
        let bytes = count.saturating_mul(BLOCK_BYTES);
        let layout = layout_of(bytes);
        let start = match bytes < MAPPED_BYTES_MIN {
            // SAFETY: the size is not 0.
            true => unsafe { alloc::alloc_zeroed(layout) },
            false => map(bytes),
        };
        let start = NonNull::new(start).expect("memory for an I/O buffer");
        Self { start, bytes, serial: SERIAL.fetch_add(1, Ordering::Relaxed) }
    }

    /// The number of blocks.
    #[inline]
    pub fn count(&self) -> usize {
        self.bytes / BLOCK_BYTES
    }

    /// A number that no other memory of this process has had. An address can come again.
    pub fn serial(&self) -> u64 {
        self.serial
    }

    /// All bytes.
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        // SAFETY: the bytes are initialised, and this value owns them.
        unsafe { slice::from_raw_parts(self.start.as_ptr(), self.bytes) }
    }

    /// All bytes, writable.
    #[inline]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        // SAFETY: the same, and the borrow is exclusive.
        unsafe { slice::from_raw_parts_mut(self.start.as_ptr(), self.bytes) }
    }

    /// Start and length, without a reference to the bytes.
    pub(crate) fn extent(&self) -> (NonNull<u8>, usize) {
        (self.start, self.bytes)
    }
}

fn layout_of(bytes: usize) -> Layout {
    Layout::from_size_align(bytes, BLOCK_BYTES).expect("memory for an I/O buffer")
}

/// Null if there is no memory.
fn map(bytes: usize) -> *mut u8 {
    let (protection, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    // SAFETY: a new private mapping at an address that the kernel chooses touches no memory in use.
    let start = unsafe { libc::mmap(ptr::null_mut(), bytes, protection, flags, -1, 0) };
    if start == libc::MAP_FAILED {
        return ptr::null_mut();
    }
    // SAFETY: the range is the new mapping, and the advice does not change what it holds. A kernel without huge pages refuses it.
    unsafe { libc::madvise(start, bytes, libc::MADV_HUGEPAGE) };
    start.cast()
}

/// No blocks.
impl Default for Blocks {
    #[inline]
    fn default() -> Self {
        const ALIGNED: NonZero<usize> = NonZero::new(BLOCK_BYTES).expect("a block has bytes");
        Self { start: NonNull::without_provenance(ALIGNED), bytes: 0, serial: 0 }
    }
}

impl Drop for Blocks {
    #[inline]
    fn drop(&mut self) {
        match self.bytes {
            0 => {}
            // SAFETY: `zeroed` has allocated it with this layout.
            1..MAPPED_BYTES_MIN => unsafe { alloc::dealloc(self.start.as_ptr(), layout_of(self.bytes)) },
            _ => {
                // SAFETY: `zeroed` has mapped it with this length.
                unsafe { libc::munmap(self.start.as_ptr().cast(), self.bytes) };
            }
        }
    }
}
