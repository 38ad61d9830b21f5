//! When the kernel's cached pages of a file may be used.
//!
//! # Invariants
//!
//! * Pages are current while the library reports the data version under which they were last dropped.
//! * Pages have no time-out, but a cached read first asks for expired attributes (`AUTO_INVAL_DATA`). So while pages may be stale,
//!   attributes are valid for no time, and the pages are dropped before that request is answered.
//! * Only `OPEN` and `GETATTR` wait for the kernel to drop pages. During `SETATTR` it holds back the writes that this waits for.

use std::cell::Cell;

use daos::fs::mount::Seen;
use rustix::fs::OFlags;

use crate::{
    fuse::abi::{FOPEN_DIRECT_IO, FOPEN_KEEP_CACHE, FOPEN_PARALLEL_DIRECT_WRITES, feature},
    nodes::Entry,
    tree::Tree,
};

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Cached {
    /// The file was never open.
    #[default]
    Nothing,
    Version(u64),
    Unknown,
}

/// The page cache of one inode.
#[derive(Default)]
pub struct Pages {
    cached: Cell<Cached>,
    /// Open descriptions that read through it.
    readers: Cell<u32>,
    /// The size that the kernel has, at most.
    size: Cell<u64>,
}

impl Pages {
    pub fn may_be_read_stale(&self, seen: &Seen) -> bool {
        self.readers.get() > 0 && !self.are_current(seen)
    }

    pub fn note_size(&self, size: u64) {
        self.size.set(size);
    }

    /// This mount changes the file up to `end`.
    pub fn note_write(&self, end: u64) {
        self.size.update(|size| size.max(end));
        self.distrust();
    }

    pub fn distrust(&self) {
        self.cached.set(Cached::Unknown);
    }

    /// A description that [`open`] gave these flags is closed.
    pub fn close(&self, flags: u32) {
        self.readers.update(|readers| readers - u32::from(flags & FOPEN_DIRECT_IO == 0));
    }

    fn are_current(&self, seen: &Seen) -> bool {
        seen.data_version.is_some_and(|version| self.cached.get() == Cached::Version(version))
    }

    /// The kernel has no page that was read before `seen`.
    fn begin(&self, seen: &Seen) {
        self.cached.set(seen.data_version.map_or(Cached::Unknown, Cached::Version));
    }
}

/// Chooses how a new description uses the page cache. Returns its `FOPEN_*` flags.
pub async fn open(tree: &Tree, entry: &Entry, seen: &Seen, flags: OFlags) -> u32 {
    let pages = &entry.pages;
    if pages.cached.get() == Cached::Nothing {
        pages.begin(seen);
    }
    let only_reads = !flags.intersects(OFlags::WRONLY | OFlags::RDWR | OFlags::DIRECT);
    let profits = only_reads && seen.data_version.is_some() && !entry.is_stand_in();
    if profits && !pages.are_current(seen) {
        // The kernel would drop them too, but another open could pass this one and keep them.
        tree.invalidator.drop_pages(entry.number, 0).await;
        pages.begin(seen);
    }
    // Before Linux 6.6 a direct description cannot be mapped shared. The page cache would split an append, and lines would tear.
    let appends = flags.contains(OFlags::APPEND) && flags.intersects(OFlags::WRONLY | OFlags::RDWR);
    let is_direct = appends || !profits && tree.features.has(feature::DIRECT_IO_ALLOW_MMAP);
    pages.readers.update(|readers| readers + u32::from(!is_direct));
    let keep = if pages.are_current(seen) { FOPEN_KEEP_CACHE } else { 0 };
    keep | if is_direct { FOPEN_DIRECT_IO | FOPEN_PARALLEL_DIRECT_WRITES } else { 0 }
}

/// A cached read follows. Drops the pages if they may be stale.
pub async fn refresh(tree: &Tree, entry: &Entry, seen: &Seen) {
    let pages = &entry.pages;
    // The kernel drops them itself when it hears another size. After an invalidation it would not hear that the file has shrunk.
    if pages.may_be_read_stale(seen) && seen.inode.size >= pages.size.get() {
        tree.invalidator.drop_pages(entry.number, seen.inode.size).await;
        pages.begin(seen);
    }
}
