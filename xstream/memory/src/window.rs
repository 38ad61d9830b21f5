//! Exclusive ranges of one piece of memory.
//!
//! # Invariants
//!
//! * The windows of one source never overlap: each comes from the whole by splits, and by joins of neighbours.
//! * The source lives as long as any of its windows. Nobody reaches its bytes but through them.

use std::{ptr::NonNull, slice, sync::Arc};

use crate::{Blocks, loan::Ticket};

enum Source {
    Own(Blocks),
    Lent { _ticket: Ticket },
}

/// A range of memory that only this value reaches. It need not be aligned.
pub struct Window {
    start: NonNull<u8>,
    length: usize,
    source: Arc<Source>,
}

// A panic leaves the state of a loan whole.
impl std::panic::UnwindSafe for Window {}
impl std::panic::RefUnwindSafe for Window {}

// SAFETY: it is the only way to its bytes, as a `&mut [u8]` is, and keeps them alive.
unsafe impl Send for Window {}
// SAFETY: a shared reference only reads.
unsafe impl Sync for Window {}

impl From<Blocks> for Window {
    fn from(blocks: Blocks) -> Self {
        let (start, length) = blocks.extent();
        Self { start, length, source: Arc::new(Source::Own(blocks)) }
    }
}

impl Window {
    /// # Safety
    ///
    /// The bytes are valid, and nothing else touches them, until `ticket` is dropped.
    pub(crate) unsafe fn lent(start: NonNull<u8>, length: usize, ticket: Ticket) -> Self {
        Self { start, length, source: Arc::new(Source::Lent { _ticket: ticket }) }
    }

    /// Whether the memory is a program's, which waits for the end of its [`Loan`](crate::Loan).
    pub fn is_lent(&self) -> bool {
        matches!(*self.source, Source::Lent { .. })
    }

    /// Its bytes.
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        // SAFETY: see the invariants.
        unsafe { slice::from_raw_parts(self.start.as_ptr(), self.length) }
    }

    /// Its bytes, writable.
    #[inline]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        // SAFETY: see the invariants; the borrow is exclusive.
        unsafe { slice::from_raw_parts_mut(self.start.as_ptr(), self.length) }
    }

    /// Keeps the first `at` bytes, and returns the rest.
    ///
    /// # Panics
    ///
    /// If it is shorter.
    #[must_use]
    pub fn split_off(&mut self, at: usize) -> Self {
        let length = self.length.checked_sub(at).expect("a window is split within its bytes");
        self.length = at;
        // SAFETY: the result lies within this window, or at its end.
        Self { start: unsafe { self.start.add(at) }, length, source: self.source.clone() }
    }

    /// Whether `next` begins where this one ends, in the same source.
    pub fn is_followed_by(&self, next: &Self) -> bool {
        Arc::ptr_eq(&self.source, &next.source)
            && self.start.addr().get() + self.length == next.start.addr().get()
    }

    /// Takes in the bytes of `next`.
    ///
    /// # Panics
    ///
    /// Unless it [is followed](Self::is_followed_by) by `next`.
    pub fn join(&mut self, next: Self) {
        assert!(self.is_followed_by(&next), "only neighbours join");
        self.length += next.length;
    }

    /// The blocks, if this is their only window and covers them.
    pub fn into_blocks(mut self) -> Result<Blocks, Self> {
        match Arc::get_mut(&mut self.source) {
            Some(Source::Own(blocks)) if blocks.extent() == (self.start, self.length) => {
                Ok(std::mem::take(blocks))
            }
            _ => Err(self),
        }
    }
}
