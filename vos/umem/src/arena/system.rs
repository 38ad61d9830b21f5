//! The memory of arenas, as the operating system gives it. Under Miri it comes from the allocator.

pub(super) use implementation::{advise_huge, discard, map, prefetch, remap, unmap};

#[cfg(not(miri))]
mod implementation {
    use std::{
        ops::Range,
        ptr::{NonNull, null_mut},
        sync::atomic::{AtomicBool, Ordering},
    };

    use rustix::mm::{
        Advice, MapFlags, MremapFlags, ProtFlags, madvise, mmap_anonymous, mremap_fixed, munmap,
    };

    use crate::arena::HUGE_PAGE_BYTES;

    /// Names the calling thread where a pidfd is expected; from Linux 6.15 on.
    const PIDFD_SELF: libc::c_int = -10000;
    /// Ranges that one call takes.
    const RANGES_MAX: usize = 1024;

    /// Whether the kernel has refused to discard several ranges in one call.
    static LACKS_BATCHES: AtomicBool = AtomicBool::new(false);

    /// Maps `bytes` bytes of zeros, aligned to a huge page. `bytes` is a multiple of that.
    pub fn map(bytes: usize) -> Option<NonNull<u8>> {
        let (protection, flags) =
            (ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE | MapFlags::NORESERVE);
        let padded = bytes.checked_add(HUGE_PAGE_BYTES)?;
        // SAFETY: a new private mapping at an address that the kernel chooses touches no memory in use.
        let start = unsafe { mmap_anonymous(null_mut(), padded, protection, flags) };
        let start: NonNull<u8> = NonNull::new(start.ok()?.cast())?;
        let skip = start.as_ptr().align_offset(HUGE_PAGE_BYTES);
        // SAFETY: `skip` is less than the padding. The two ends belong to the new mapping, which nothing uses yet.
        unsafe {
            unmap(start, skip);
            unmap(start.add(skip + bytes), HUGE_PAGE_BYTES - skip);
            Some(start.add(skip))
        }
    }

    /// Moves a mapping of `old` bytes into a new one of `new` bytes. `None`: it is as it was.
    ///
    /// # Safety
    ///
    /// The range is a mapping made by [`map`], and nothing refers to it.
    pub unsafe fn remap(base: NonNull<u8>, old: usize, new: usize) -> Option<NonNull<u8>> {
        let place = map(new)?;
        // SAFETY: as the caller promises; what the move replaces was mapped just now.
        let moved = unsafe {
            mremap_fixed(base.as_ptr().cast(), old, new, MremapFlags::MAYMOVE, place.as_ptr().cast())
        };
        // After a failure the kernel may have unmapped `place`, and another thread may have it. So it is left alone.
        moved.ok().map(|_| place)
    }

    /// Asks for huge pages, or for none. The arena is right either way, so a refusal is no error.
    pub fn advise_huge(base: NonNull<u8>, bytes: usize, is_wanted: bool) {
        let advice = if is_wanted { Advice::LinuxHugepage } else { Advice::LinuxNoHugepage };
        // SAFETY: the range is a mapping of ours, and the advice does not change what it holds.
        let _ = unsafe { madvise(base.as_ptr().cast(), bytes, advice) };
    }

    /// Frees the memory of these ranges, which read as zeros then. Each system call interrupts the other cores, so one takes many ranges.
    ///
    /// # Safety
    ///
    /// The ranges lie in the mapping at `base`, and nothing refers to them.
    pub unsafe fn discard(base: NonNull<u8>, ranges: impl Iterator<Item = Range<usize>>) {
        let vector = |range: Range<usize>| libc::iovec {
            iov_base: base.as_ptr().wrapping_add(range.start).cast(),
            iov_len: range.len(),
        };
        let vectors: Vec<libc::iovec> = ranges.map(vector).collect();
        // The kernel rounds lengths up to its own pages: larger ones would take resident neighbours along.
        let fits = rustix::param::page_size() as u64 == crate::PAGE_BYTES;
        for batch in vectors.chunks(RANGES_MAX) {
            if fits && !LACKS_BATCHES.load(Ordering::Relaxed) {
                let (list, count) = (batch.as_ptr(), batch.len());
                // SAFETY: as the caller promises; the list lives during the call.
                let done = unsafe {
                    libc::syscall(libc::SYS_process_madvise, PIDFD_SELF, list, count, libc::MADV_DONTNEED, 0)
                };
                if usize::try_from(done) == Ok(batch.iter().map(|range| range.iov_len).sum()) {
                    continue;
                }
                LACKS_BATCHES.fetch_or(done < 0, Ordering::Relaxed);
            }
            for range in batch {
                // SAFETY: as the caller promises.
                if !fits || unsafe { madvise(range.iov_base, range.iov_len, Advice::LinuxDontNeed) }.is_err()
                {
                    // Locked memory, or a system with larger pages: the memory stays, but it must read as zeros.
                    // SAFETY: as the caller promises.
                    unsafe { range.iov_base.cast::<u8>().write_bytes(0, range.iov_len) }
                }
            }
        }
    }

    /// # Safety
    ///
    /// The range lies in a mapping made by [`map`], and nothing uses it any more.
    pub unsafe fn unmap(start: NonNull<u8>, length: usize) {
        // SAFETY: as the caller promises. A failure would leak address space; there is nobody to tell.
        let _ = unsafe { munmap(start.as_ptr().cast(), length) };
    }

    /// # Safety
    ///
    /// `address` lies in mapped memory.
    #[inline]
    pub unsafe fn prefetch(address: *const u8) {
        #[cfg(target_arch = "x86_64")]
        // SAFETY: a prefetch has no effect that the program can see.
        unsafe {
            std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
        }
        #[cfg(not(target_arch = "x86_64"))]
        let _ = address;
    }
}

#[cfg(miri)]
mod implementation {
    use std::{
        alloc::{Layout, alloc_zeroed, dealloc},
        ops::Range,
        ptr::NonNull,
    };

    use crate::arena::HUGE_PAGE_BYTES;

    pub fn map(bytes: usize) -> Option<NonNull<u8>> {
        // SAFETY: the layout has a size above zero.
        NonNull::new(unsafe { alloc_zeroed(Layout::from_size_align(bytes, HUGE_PAGE_BYTES).ok()?) })
    }

    pub unsafe fn remap(base: NonNull<u8>, old: usize, new: usize) -> Option<NonNull<u8>> {
        let place = map(new)?;
        // SAFETY: both blocks have `old` bytes at least, and nothing refers to the first.
        unsafe {
            place.copy_from_nonoverlapping(base, old);
            unmap(base, old);
        }
        Some(place)
    }

    pub fn advise_huge(_: NonNull<u8>, _: usize, _: bool) {}

    pub unsafe fn discard(base: NonNull<u8>, ranges: impl Iterator<Item = Range<usize>>) {
        for range in ranges {
            // SAFETY: the caller promises that the range lies in the block, and that nothing refers to it.
            unsafe { base.add(range.start).write_bytes(0, range.len()) }
        }
    }

    pub unsafe fn unmap(start: NonNull<u8>, length: usize) {
        let layout = Layout::from_size_align(length, HUGE_PAGE_BYTES).expect("the layout it was made with");
        // SAFETY: `map` made it with this layout, and the caller promises that nothing uses it any more.
        unsafe { dealloc(start.as_ptr(), layout) }
    }

    pub unsafe fn prefetch(_: *const u8) {}
}
