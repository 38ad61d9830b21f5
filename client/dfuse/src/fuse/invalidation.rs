//! Makes the kernel drop what it has cached of a file.
//!
//! The kernel waits for locked pages meanwhile, and those wait for answers of the mount. So a thread of its own sends these messages.

use std::{
    future::poll_fn,
    io,
    os::fd::{AsFd, BorrowedFd},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Sender, channel},
    },
    task::Poll,
    thread,
};

use futures_util::task::AtomicWaker;
use zerocopy::IntoBytes;

use super::{
    Device,
    abi::{InvalInode, NOTIFY_INVAL_INODE, NOTIFY_STORE, Store},
    device::send,
};

/// The way to that thread, which ends with it.
pub struct Invalidator(Sender<Arc<Job>>);

struct Job {
    node: u64,
    /// The size of the file, if its pages are to be dropped too.
    size: Option<u64>,
    is_done: AtomicBool,
    waker: AtomicWaker,
}

impl Invalidator {
    pub fn start(device: &Device) -> io::Result<Self> {
        let (device, (sender, jobs)) = (device.as_fd().try_clone_to_owned()?, channel::<Arc<Job>>());
        thread::Builder::new().name("invalidation".to_owned()).spawn(move || {
            for job in jobs {
                job.send(device.as_fd());
                job.is_done.store(true, Ordering::Release);
                job.waker.wake();
            }
        })?;
        Ok(Self(sender))
    }

    /// Returns when the kernel has dropped the attributes of a node.
    pub async fn drop_attributes(&self, node: u64) {
        self.run(node, None).await;
    }

    /// Returns when the kernel has dropped the attributes and pages of a file, and takes it to have at least `size` bytes.
    pub async fn drop_pages(&self, node: u64, size: u64) {
        self.run(node, Some(size)).await;
    }

    async fn run(&self, node: u64, size: Option<u64>) {
        let job = Arc::new(Job { node, size, is_done: AtomicBool::new(false), waker: AtomicWaker::new() });
        self.0.send(job.clone()).expect("the thread lives as long as the sender");
        poll_fn(|context| {
            job.waker.register(context.waker());
            if job.is_done.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl Job {
    /// Errors mean that the kernel has forgotten the node or the mount, and its cache with it.
    fn send(&self, device: BorrowedFd<'_>) {
        let node = self.node;
        if let Some(size) = self.size {
            // After an invalidation the kernel ignores the answer to a `GETATTR` under way. An empty store tells it of growth.
            let store = Store { node, offset: size, ..Store::default() };
            let _ = send(device, 0, NOTIFY_STORE, store.as_bytes());
        }
        let invalidation = InvalInode { node, offset: if self.size.is_some() { 0 } else { -1 }, len: 0 };
        let _ = send(device, 0, NOTIFY_INVAL_INODE, invalidation.as_bytes());
    }
}
