//! Makes the kernel drop what it has cached of a file, or raise the size that it has cached.
//!
//! The kernel waits for locked pages meanwhile, and those wait for answers of the mount. So a thread of its own sends these messages.
//! Attributes have another thread: a write waits for them while it holds the lock of a page.
//!
//! No signal ends that wait, and the waiting thread keeps the device open. So a process that exits during it stays for ever, and its
//! mount hangs, unless the connection is [aborted](super::Control::abort).

use std::{
    future::poll_fn,
    io,
    ops::Range,
    os::fd::{AsFd, BorrowedFd},
    process,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc::{Sender, channel},
    },
    task::Poll,
    thread,
};

use futures_util::task::AtomicWaker;
use zerocopy::IntoBytes;

use super::{
    Device,
    abi::{InvalInode, NOTIFY_INVAL_INODE, NOTIFY_STORE, StoreOut},
    device::send,
};

/// Locked while the kernel may wait for a page.
static DROPPING_PAGES: Mutex<()> = Mutex::new(());

/// Exits when no thread waits for a page. Another thread must answer the kernel meanwhile.
pub fn exit_between_invalidations(code: i32) -> ! {
    let _no_more = DROPPING_PAGES.lock();
    process::exit(code)
}

/// The way to those threads, which end with it.
#[derive(Clone)]
pub struct Invalidator {
    pages: Queue,
    attributes: Queue,
}

#[derive(Clone)]
struct Queue {
    jobs: Sender<Arc<Job>>,
    unfinished: Arc<AtomicUsize>,
}

enum Message {
    Drop(InvalInode),
    Store(StoreOut, u8),
}

impl Message {
    fn send(&self, device: BorrowedFd<'_>) {
        let locks_pages = !matches!(self, Self::Drop(InvalInode { offset: ..0, .. }));
        let _dropping = locks_pages.then(|| DROPPING_PAGES.lock());
        // An error means that the kernel has forgotten the node or the mount, and its cache with it.
        let _ = match self {
            Self::Drop(range) => send(device, 0, NOTIFY_INVAL_INODE, range.as_bytes()),
            Self::Store(place, byte) => send(device, 0, NOTIFY_STORE, &[place.as_bytes(), &[*byte]].concat()),
        };
    }
}

struct Job {
    message: Message,
    is_done: AtomicBool,
    waker: AtomicWaker,
}

impl Invalidator {
    pub fn start(device: &Device) -> io::Result<Self> {
        Ok(Self { pages: Queue::start(device)?, attributes: Queue::start(device)? })
    }

    /// Whether the kernel has yet to drop something.
    pub fn is_busy(&self) -> bool {
        [&self.pages, &self.attributes].iter().any(|queue| queue.unfinished.load(Ordering::Acquire) > 0)
    }

    /// Returns when the kernel has dropped the attributes of a node.
    pub async fn drop_attributes(&self, node: u64) {
        self.attributes.run(Message::Drop(InvalInode { node, offset: -1, len: 0 })).await;
    }

    /// Returns when the kernel has dropped the attributes and pages of a file.
    pub async fn drop_pages(&self, node: u64) {
        self.pages.run(Message::Drop(InvalInode { node, offset: 0, len: 0 })).await;
    }

    /// The same for the pages that have some of these bytes. Dirty ones are written back first.
    pub async fn drop_range(&self, node: u64, bytes: Range<u64>) {
        let (offset, len) = (bytes.start as i64, (bytes.end - bytes.start) as i64);
        self.pages.run(Message::Drop(InvalInode { node, offset, len })).await;
    }

    /// Puts one byte into the page cache. If the kernel's size of the file ends before that byte, the kernel raises it.
    pub async fn store_byte(&self, node: u64, offset: u64, byte: u8) {
        self.pages.run(Message::Store(StoreOut { node, offset, size: 1, unused: 0 }, byte)).await;
    }
}

impl Queue {
    fn start(device: &Device) -> io::Result<Self> {
        let (device, (sender, jobs)) = (device.as_fd().try_clone_to_owned()?, channel::<Arc<Job>>());
        let unfinished = Arc::new(AtomicUsize::new(0));
        let queue = Self { jobs: sender, unfinished: unfinished.clone() };
        thread::Builder::new().name("invalidation".to_owned()).spawn(move || {
            for job in jobs {
                job.message.send(device.as_fd());
                unfinished.fetch_sub(1, Ordering::Release);
                job.is_done.store(true, Ordering::Release);
                job.waker.wake();
            }
        })?;
        Ok(queue)
    }

    async fn run(&self, message: Message) {
        let job = Arc::new(Job { message, is_done: AtomicBool::new(false), waker: AtomicWaker::new() });
        self.unfinished.fetch_add(1, Ordering::Relaxed);
        self.jobs.send(job.clone()).expect("the thread lives as long as the sender");
        poll_fn(|context| {
            job.waker.register(context.waker());
            if job.is_done.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}
