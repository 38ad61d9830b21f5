//! The arena: one contiguous range of memory. It moves only when it grows, which takes an exclusive borrow.
//!
//! # Invariants
//!
//! * `base` is aligned to a page at least, and `length` bytes from it are readable and writable until the arena is dropped.
//! * Every byte has been initialised (by the system, with zeros, or by a mapped file).
//! * Only this value refers to the range; references into it borrow it. The only other readers and writers of a mapped
//!   file would be other processes, which the file's lock keeps out.
//! * In a paged arena nothing refers to an absent page. So one can be filled through a shared borrow. Evicting a page
//!   takes an exclusive one.

mod system;

use std::{cell::Cell, fmt, ops::Range, ptr::NonNull, rc::Rc};

use crate::{
    Durable, HeapError,
    paging::{Access, Damage, Residency},
    pmem::LINE_BYTES,
};

/// Bytes of a page: the unit in which memory is marked dirty and the arena is written to a file.
pub const PAGE_BYTES: u64 = 4096;

const HUGE_PAGE_BYTES: usize = 2 << 20;
/// A heap gets huge pages once it uses so many bytes. Most of a huge page would be wasted on a smaller one.
const HUGE_HEAP_BYTES: u64 = 8 << 20;

/// Who gave the memory, and so how it is given back.
enum Owner {
    /// An anonymous mapping of so many bytes, which may be more than the arena has.
    Anonymous(usize),
    /// Something else that keeps the memory valid while it lives, and gives it back when dropped.
    #[allow(dead_code, reason = "held for its destructor")]
    Held(Box<dyn std::any::Any>),
}

/// One contiguous range of memory that holds a heap.
pub struct Arena {
    base: NonNull<u8>,
    length: u64,
    owner: Owner,
    /// Which pages are in memory, if the others can be read from a file.
    residency: Option<Rc<Residency>>,
    /// Whether a page may be absent, so that every access has to look.
    is_paged: bool,
    /// Huge pages are wanted, but the heap is still too small for them.
    awaits_huge_pages: Cell<bool>,
}

impl Arena {
    /// Reserves `length` bytes of zeros, on huge pages once the heap is large. Memory is taken as it is touched.
    pub fn reserve(length: u64) -> Result<Self, HeapError> {
        let arena = Self::map(length)?;
        arena.use_huge_pages(true);
        Ok(arena)
    }

    /// Reserves `length` bytes, all of whose pages are absent.
    pub(crate) fn paged(length: u64, residency: Rc<Residency>) -> Result<Self, HeapError> {
        let mut arena = Self::map(length)?;
        arena.use_huge_pages(false);
        (arena.residency, arena.is_paged) = (Some(residency), true);
        Ok(arena)
    }

    fn map(length: u64) -> Result<Self, HeapError> {
        let bytes = mapped_bytes(length)?;
        let base = system::map(bytes).ok_or(HeapError::NoMemory(length))?;
        Ok(Self::new(base, length, Owner::Anonymous(bytes)))
    }

    fn new(base: NonNull<u8>, length: u64, owner: Owner) -> Self {
        Self { base, length, owner, residency: None, is_paged: false, awaits_huge_pages: Cell::new(false) }
    }

    /// Makes it `length` bytes long, unless it is. New bytes are zeros, or absent.
    pub(crate) fn grow(&mut self, length: u64) -> Result<(), HeapError> {
        let no_memory = HeapError::NoMemory(length);
        let Owner::Anonymous(mapped) = &mut self.owner else { return Err(no_memory) };
        if length > *mapped as u64 {
            let bytes = mapped_bytes(length + length / 2)?;
            // SAFETY: this is the mapping that `map` made, and `&mut self` proves that nothing refers to it.
            self.base = unsafe { system::remap(self.base, *mapped, bytes) }.ok_or(no_memory)?;
            *mapped = bytes;
        }
        self.length = self.length.max(length);
        Ok(())
    }

    /// Asks for huge pages once the heap is [large](Self::note_end), or for none: a huge page would keep absent neighbours in memory.
    pub(crate) fn use_huge_pages(&self, is_wanted: bool) {
        self.awaits_huge_pages.set(is_wanted);
        self.advise_huge_pages(false);
    }

    /// Notes that the heap uses bytes up to `end`.
    pub(crate) fn note_end(&self, end: u64) {
        if end >= HUGE_HEAP_BYTES && self.awaits_huge_pages.replace(false) {
            self.advise_huge_pages(true);
        }
    }

    /// Always for the whole mapping: the kernel cannot move one whose parts differ.
    fn advise_huge_pages(&self, is_wanted: bool) {
        if let Owner::Anonymous(mapped) = self.owner {
            system::advise_huge(self.base, mapped, is_wanted);
        }
    }

    /// Which pages are in memory, if the arena has a file.
    #[inline]
    pub(crate) fn residency(&self) -> Option<&Rc<Residency>> {
        self.residency.as_ref()
    }

    /// Says whether a page may be absent from now on.
    pub(crate) fn set_paged(&mut self, is_paged: bool) {
        self.is_paged = is_paged;
    }

    /// Fails unless this range of the arena is in memory.
    #[inline]
    pub(crate) fn require(&self, offset: u64, length: u64) -> Result<(), HeapError> {
        if self.is_paged { self.look_up(offset, length) } else { Ok(()) }
    }

    // Cold, so that a heap which fits keeps its registers across the call.
    #[cold]
    #[inline(never)]
    fn look_up(&self, offset: u64, length: u64) -> Result<(), HeapError> {
        match &self.residency {
            Some(residency) if length > 0 => {
                residency.require(offset / PAGE_BYTES..(offset + length).div_ceil(PAGE_BYTES), self)
            }
            _ => Ok(()),
        }
    }

    /// Says that what this range holds has no meaning: absent pages that lie wholly in it need not be read.
    #[inline]
    pub(crate) fn claim(&self, offset: u64, length: u64) {
        if let (true, Some(residency)) = (length >= PAGE_BYTES, &self.residency) {
            residency.claim(offset.div_ceil(PAGE_BYTES)..(offset + length) / PAGE_BYTES);
        }
    }

    /// Gives an absent page its content. The caller admits it next.
    pub(crate) fn fill(&self, page: u64, bytes: &[u8]) {
        let is_absent =
            self.is_paged && self.residency.as_ref().is_some_and(|pages| !pages.is_resident(page));
        assert!(is_absent && page < self.length / PAGE_BYTES && bytes.len() as u64 == PAGE_BYTES);
        // SAFETY: the page lies in the arena. It is absent, so no reference to it exists, and `bytes` lie elsewhere.
        unsafe {
            let home = self.base.as_ptr().add((page * PAGE_BYTES) as usize);
            home.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
        }
    }

    /// Whether the page at this offset is damaged here, and no replica could be asked for it.
    pub(crate) fn awaits_replica(&self, offset: u64) -> bool {
        self.residency.as_ref().and_then(|pages| pages.damage_of(offset / PAGE_BYTES))
            == Some(Damage::CorruptHere)
    }

    /// Makes a damaged page resident, with content that is known from elsewhere.
    pub(crate) fn restore(&self, page: u64, bytes: &[u8]) {
        self.fill(page, bytes);
        self.residency.iter().for_each(|residency| residency.admit(page, Access::Attempt));
    }

    /// Gives the memory of these runs of pages back to the system. They hold zeros then.
    pub(crate) fn discard(&mut self, runs: impl Iterator<Item = Range<u64>>) {
        let Owner::Anonymous(mapped) = self.owner else { return };
        let byte = |page: u64| (page * PAGE_BYTES).min(mapped as u64) as usize;
        let runs = runs.map(|pages| byte(pages.start)..byte(pages.end)).filter(|bytes| !bytes.is_empty());
        // SAFETY: the ranges lie in the mapping, and `&mut self` proves that nothing refers to them.
        unsafe { system::discard(self.base, runs) }
    }

    /// A page as it lies in memory, without counting as a use. Exclusive, because an absent page may be filled at any time.
    pub(crate) fn page(&mut self, page: u64) -> &[u8] {
        &self.as_mut_slice()[(page * PAGE_BYTES) as usize..][..PAGE_BYTES as usize]
    }

    /// An arena in plain memory with a copy of `bytes`: for tests that keep an image of their own.
    pub fn copy_of(bytes: &[u8]) -> Result<Self, HeapError> {
        let mut arena = Self::reserve(bytes.len() as u64)?;
        arena.as_mut_slice().copy_from_slice(bytes);
        Ok(arena)
    }

    /// Takes over memory that somebody else mapped.
    ///
    /// # Safety
    ///
    /// `length` initialised bytes from `base`, which is aligned to [`PAGE_BYTES`], are valid for reads and writes while
    /// `holder` lives, and nothing else refers to them.
    pub(crate) unsafe fn adopt(base: NonNull<u8>, length: u64, holder: Box<dyn std::any::Any>) -> Self {
        Self::new(base, length, Owner::Held(holder))
    }

    /// Bytes.
    pub fn len(&self) -> u64 {
        self.length
    }

    /// Whether it has no bytes: never.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Whether `offset..offset + length` lies within, `offset` being at least `first`.
    #[inline]
    fn holds(&self, first: u64, offset: u64, length: u64) -> bool {
        // Neither subtraction can wrap where it is looked at: `length <= self.length - first` is asked first.
        let room = self.length - first;
        length <= room && offset.wrapping_sub(first) <= room - length
    }

    /// The value at `offset`, which must not begin before `first`.
    #[inline]
    pub(crate) fn value<T: Durable>(&self, first: u64, offset: u64) -> Result<&T, HeapError> {
        Ok(&self.values::<T>(first, offset, 1)?[0])
    }

    /// `count` values from `offset`, which must not begin before `first`.
    #[inline]
    pub(crate) fn values<T: Durable>(&self, first: u64, offset: u64, count: u64) -> Result<&[T], HeapError> {
        const { assert!(align_of::<T>() <= PAGE_BYTES as usize, "the arena is aligned to a page only") };
        let length = count.saturating_mul(size_of::<T>() as u64);
        if !self.holds(first, offset, length) {
            return Err(HeapError::OutOfBounds { offset, length });
        }
        if !offset.is_multiple_of(align_of::<T>() as u64) {
            return Err(HeapError::Misaligned(offset));
        }
        self.require(offset, length)?;
        // SAFETY: the range lies in the arena, is aligned (so is the base), is initialised, and any bytes are a `T`. The
        // result borrows the arena, whose resident bytes change only through `&mut self`.
        Ok(unsafe {
            std::slice::from_raw_parts(self.base.as_ptr().add(offset as usize).cast::<T>(), count as usize)
        })
    }

    /// `length` bytes from `offset`, which must not begin before `first`, writable.
    #[inline]
    pub(crate) fn bytes_mut(&mut self, first: u64, offset: u64, length: u64) -> Result<&mut [u8], HeapError> {
        if !self.holds(first, offset, length) {
            return Err(HeapError::OutOfBounds { offset, length });
        }
        self.require(offset, length)?;
        // SAFETY: the range lies in the arena and is initialised; `&mut self` makes the borrow the only one.
        Ok(unsafe {
            std::slice::from_raw_parts_mut(self.base.as_ptr().add(offset as usize), length as usize)
        })
    }

    /// All bytes of an arena that is not paged.
    pub fn as_slice(&self) -> &[u8] {
        assert!(!self.is_paged, "an absent page must not be referred to");
        // SAFETY: the whole range is initialised and borrowed from `self`.
        unsafe { std::slice::from_raw_parts(self.base.as_ptr(), self.length as usize) }
    }

    /// All bytes, writable.
    pub(crate) fn as_mut_slice(&mut self) -> &mut [u8] {
        // SAFETY: the whole range is initialised, and `&mut self` makes the borrow the only one.
        unsafe { std::slice::from_raw_parts_mut(self.base.as_ptr(), self.length as usize) }
    }

    /// Hints that `lines` cache lines from `offset` on will be read soon, so that several misses can be waited for together. Does
    /// nothing if not all of them lie in the arena.
    #[inline(always)]
    pub(crate) fn prefetch(&self, offset: u64, lines: u64) {
        if lines * LINE_BYTES > self.length.saturating_sub(offset) {
            return;
        }
        for line in 0..lines {
            // SAFETY: the address lies in the arena, and a prefetch reads nothing that the program can see.
            unsafe { system::prefetch(self.base.as_ptr().add((offset + line * LINE_BYTES) as usize)) }
        }
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        if let Owner::Anonymous(length) = self.owner {
            // SAFETY: this is the mapping that `map` made, and nothing borrows it any more.
            unsafe { system::unmap(self.base, length) }
        }
    }
}

impl fmt::Debug for Arena {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Arena({} bytes)", self.length)
    }
}

/// Bytes of the mapping for an arena of `length`.
fn mapped_bytes(length: u64) -> Result<usize, HeapError> {
    let bytes =
        usize::try_from(length.max(1)).ok().and_then(|bytes| bytes.checked_next_multiple_of(HUGE_PAGE_BYTES));
    bytes.ok_or(HeapError::NoMemory(length))
}
