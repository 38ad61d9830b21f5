//! A bounded ring from one thread to another, whose ends wake each other.
//!
//! # Invariants
//!
//! * Values arrive in the order in which they were sent.
//! * Each end registers its waker before its last look at the ring, and wakes the other end after each change. So no wake-up is lost.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use futures_util::task::AtomicWaker;
use rtrb::{Consumer, Producer, PushError, RingBuffer};

#[derive(Default)]
struct Shared {
    sender: AtomicWaker,
    receiver: AtomicWaker,
    is_closed: AtomicBool,
}

/// The sending end. Dropping it closes the ring, and drops the values that had no room.
pub struct Sender<T> {
    ring: Producer<T>,
    backlog: VecDeque<T>,
    shared: Arc<Shared>,
}

/// The receiving end.
pub struct Receiver<T> {
    ring: Consumer<T>,
    shared: Arc<Shared>,
}

/// A ring with room for `capacity` values.
pub fn ring<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let ((producer, consumer), shared) = (RingBuffer::new(capacity), Arc::<Shared>::default());
    (
        Sender { ring: producer, backlog: VecDeque::new(), shared: shared.clone() },
        Receiver { ring: consumer, shared },
    )
}

impl<T> Sender<T> {
    /// Sends a value. If the ring is full, it waits in a backlog for [`poll_flush`](Self::poll_flush).
    /// Returns whether it is the first one there.
    #[must_use = "a backlog has to be flushed"]
    pub fn send(&mut self, value: T) -> bool {
        let had_backlog = !self.backlog.is_empty();
        self.backlog.push_back(value);
        !had_backlog && !self.flush()
    }

    /// Ready once the backlog is in the ring.
    pub fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.shared.sender.register(context.waker());
        if self.flush() { Poll::Ready(()) } else { Poll::Pending }
    }

    fn flush(&mut self) -> bool {
        while let Some(value) = self.backlog.pop_front() {
            if let Err(PushError::Full(value)) = self.ring.push(value) {
                self.backlog.push_front(value);
                break;
            }
        }
        self.shared.receiver.wake();
        self.backlog.is_empty()
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::Release);
        self.shared.receiver.wake();
    }
}

impl<T> Receiver<T> {
    /// The next value; `None` once the ring is closed and empty.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<T>> {
        if self.ring.is_empty() {
            self.shared.receiver.register(context.waker());
        }
        let is_closed = self.shared.is_closed.load(Ordering::Acquire);
        match self.ring.pop() {
            Ok(value) => {
                self.shared.sender.wake();
                Poll::Ready(Some(value))
            }
            Err(_) if is_closed => Poll::Ready(None),
            Err(_) => Poll::Pending,
        }
    }
}
