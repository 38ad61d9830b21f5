//! Memory that a program lends for the time of one call.

use std::{
    future::poll_fn,
    ptr::NonNull,
    slice,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
};

use futures_util::task::AtomicWaker;

use crate::Window;

#[derive(Default)]
struct State {
    has_ended: AtomicBool,
    lender: AtomicWaker,
}

/// Ends its loan when it is dropped.
pub(crate) struct Ticket(Arc<State>);

impl Drop for Ticket {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Ordering::Release);
        self.0.lender.wake();
    }
}

/// The lender's side of lent memory.
#[must_use = "the memory is in use until the loan has ended"]
pub struct Loan(Arc<State>);

/// Lent bytes that are only read.
pub struct LentBytes {
    start: NonNull<u8>,
    length: usize,
    _ticket: Ticket,
}

// SAFETY: nobody changes the bytes while it lives, as with a `&[u8]`.
unsafe impl Send for LentBytes {}

impl AsRef<[u8]> for LentBytes {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the lender keeps the bytes until the ticket is dropped.
        unsafe { slice::from_raw_parts(self.start.as_ptr(), self.length) }
    }
}

impl Loan {
    fn begin() -> (Self, Ticket) {
        let state = Arc::<State>::default();
        (Self(state.clone()), Ticket(state))
    }

    /// Lends bytes for reading.
    ///
    /// # Safety
    ///
    /// They are valid and do not change until the loan has [ended](Self::ended).
    pub unsafe fn of_bytes(start: NonNull<u8>, length: usize) -> (Self, LentBytes) {
        let (loan, ticket) = Self::begin();
        (loan, LentBytes { start, length, _ticket: ticket })
    }

    /// Lends memory for reading and writing.
    ///
    /// # Safety
    ///
    /// It is valid, and nothing else touches it, until the loan has [ended](Self::ended).
    pub unsafe fn of_room(start: NonNull<u8>, length: usize) -> (Self, Window) {
        let (loan, ticket) = Self::begin();
        // SAFETY: the caller says so.
        (loan, unsafe { Window::lent(start, length, ticket) })
    }

    /// Whether nothing refers to the memory any more, on any thread.
    pub fn has_ended(&self) -> bool {
        self.0.has_ended.load(Ordering::Acquire)
    }

    /// Returns once it [has ended](Self::has_ended).
    pub async fn ended(&self) {
        poll_fn(|context| {
            self.0.lender.register(context.waker());
            if self.has_ended() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}
