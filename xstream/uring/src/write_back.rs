//! The syncs of a file without direct I/O.
//!
//! Linux drops a page that it could not write, and tells only the next sync of each open file. That may be the sync of another write.
//!
//! # Invariants
//!
//! * One sync is under way at a time. Its outcome is kept, also if its caller has given up.
//! * A durable write fails if any sync has failed since the write began.
//! * A flush fails if a sync has failed that no flush had reported before it began.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    os::fd::OwnedFd,
    pin::Pin,
    rc::Rc,
    sync::{Arc, Mutex},
    task::{Context, Poll, Wake, Waker},
};

use crate::{
    media::begin_sync,
    ring::{Completion, Ring},
};

/// Syncs are numbered from 1.
pub(crate) struct WriteBack {
    ring: Rc<Ring>,
    file: Rc<OwnedFd>,
    running: RefCell<Option<Completion>>,
    waiters: Arc<Waiters>,
    /// The last sync whose outcome is known.
    ended: Cell<u64>,
    /// The last one that has failed, and its error number.
    failed: Cell<(u64, i32)>,
    /// The last failed one that a flush has reported.
    reported: Cell<u64>,
}

/// The end of a sync wakes all callers, because any of them may have stopped polling.
#[derive(Default)]
struct Waiters(Mutex<Vec<Waker>>);

impl Waiters {
    fn add(&self, waker: &Waker) {
        let mut all = self.0.lock().expect("a panic ends the process");
        if !all.iter().any(|known| known.will_wake(waker)) {
            all.push(waker.clone());
        }
    }
}

impl Wake for Waiters {
    fn wake(self: Arc<Self>) {
        let all = std::mem::take(&mut *self.0.lock().expect("a panic ends the process"));
        all.into_iter().for_each(Waker::wake);
    }
}

impl WriteBack {
    pub fn new(ring: Rc<Ring>, file: Rc<OwnedFd>) -> Self {
        let (running, waiters, ended, failed, reported) = Default::default();
        Self { ring, file, running, waiters, ended, failed, reported }
    }

    /// What a durable write notes before it begins, for [`Self::sync_since`].
    pub fn ended(&self) -> u64 {
        self.ended.get()
    }

    /// Waits for a sync that begins after this call. Fails if that or any other after sync `since` has failed.
    pub async fn sync_since(&self, since: u64) -> Result<(), i32> {
        let needed = self.ended.get() + 1 + u64::from(self.running.borrow().is_some());
        poll_fn(|context| self.poll_until(needed, context)).await;
        let (number, errno) = self.failed.get();
        if number > since { Err(errno) } else { Ok(()) }
    }

    /// Makes all completed writes durable.
    pub async fn flush(&self) -> Result<(), i32> {
        self.sync_since(self.reported.get()).await.inspect_err(|_| self.reported.set(self.failed.get().0))
    }

    fn poll_until(&self, needed: u64, context: &Context<'_>) -> Poll<()> {
        let (mut running, waker) = (self.running.borrow_mut(), Waker::from(self.waiters.clone()));
        while self.ended.get() < needed {
            let sync = running.get_or_insert_with(|| begin_sync(&self.ring, &self.file, true));
            let Poll::Ready((_, outcome)) = Pin::new(sync).poll(&mut Context::from_waker(&waker)) else {
                self.waiters.add(context.waker());
                return Poll::Pending;
            };
            *running = None;
            self.ended.update(|ended| ended + 1);
            if let Err(errno) = outcome {
                self.failed.set((self.ended.get(), errno));
            }
        }
        Poll::Ready(())
    }
}
