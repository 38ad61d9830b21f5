//! When the kernel's cached pages of a file may be used.
//!
//! # Invariants
//!
//! * Pages are current while the library reports the data version under which they were last dropped.
//! * Pages have no time-out, but a cached read first asks for expired attributes (`AUTO_INVAL_DATA`). So while pages may be stale,
//!   attributes are valid for no time, and the pages are dropped before that request is answered.
//! * An invalidation makes the kernel ignore the answer to a `GETATTR` under way. So none is sent while it has a new size to learn.
//! * Only `OPEN`, `GETATTR` and a direct `WRITE` wait for the kernel to drop pages. During `SETATTR` it holds back the writes that this waits for.

use std::{cell::Cell, time::Duration};

use daos::fs::mount::Seen;
use daos_xstream::Time;
use rustix::fs::OFlags;

use crate::{
    answers,
    fuse::abi::{AttrOut, FOPEN_DIRECT_IO, FOPEN_KEEP_CACHE, FOPEN_PARALLEL_DIRECT_WRITES, feature},
    handover::image::PagesImage,
    nodes::Entry,
    tree::Tree,
};

/// How long after a change of size the kernel may not have taken it: of concurrent answers it takes only one.
const SIZE_SETTLES: Duration = Duration::from_millis(200);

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
    /// Open descriptions that allow a writable shared mapping. A mapping keeps its description open.
    mappers: Cell<u32>,
    /// The kernel has read pages since the file was last closed by all.
    was_filled: Cell<bool>,
    /// The size that the kernel was told last, and since when.
    size: Cell<(u64, Time)>,
    /// The nanoseconds that were last added to the time of modification.
    shift: Cell<u16>,
}

impl Pages {
    pub fn may_be_read_stale(&self, seen: &Seen) -> bool {
        self.readers.get() > 0 && !self.are_current(seen)
    }

    pub fn note_size(&self, size: u64, now: Time) {
        self.size.update(|told| if told.0 == size { told } else { (size, now) });
    }

    pub fn distrust(&self) {
        self.cached.set(Cached::Unknown);
    }

    pub fn note_filled(&self) {
        self.was_filled.set(true);
    }

    /// Whether a mapping may store into a page that lacks a direct write. Since Linux 6.6 such a write begins by dropping its pages.
    pub fn may_be_mapped_stale(&self, tree: &Tree) -> bool {
        self.mappers.get() > 0 && (self.was_filled.get() || !tree.features.has(feature::DIRECT_IO_ALLOW_MMAP))
    }

    /// A description that [`open`] gave these flags is closed.
    pub fn close(&self, opened_with: OFlags, flags: u32) {
        self.mappers.update(|mappers| mappers - u32::from(opened_with.contains(OFlags::RDWR)));
        self.readers.update(|readers| readers - u32::from(flags & FOPEN_DIRECT_IO == 0));
    }

    pub fn image(&self) -> PagesImage {
        PagesImage {
            was_open: self.cached.get() != Cached::Nothing,
            readers: self.readers.get(),
            mappers: self.mappers.get(),
            was_filled: self.was_filled.get(),
            size: self.size.get().0,
            shift: self.shift.get(),
        }
    }

    /// The data versions of another process mean nothing here.
    pub fn restore(image: &PagesImage, now: Time) -> Self {
        Self {
            cached: Cell::new(if image.was_open { Cached::Unknown } else { Cached::Nothing }),
            readers: Cell::new(image.readers),
            mappers: Cell::new(image.mappers),
            was_filled: Cell::new(image.was_filled),
            size: Cell::new((image.size, now)),
            shift: Cell::new(image.shift),
        }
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
    pages.was_filled.update(|was_filled| was_filled && entry.opens.get() > 1);
    pages.mappers.update(|mappers| mappers + u32::from(flags.contains(OFlags::RDWR)));
    let only_reads = !flags.intersects(OFlags::WRONLY | OFlags::RDWR | OFlags::DIRECT);
    let profits = only_reads && seen.data_version.is_some() && !entry.is_stand_in();
    if profits && !pages.are_current(seen) {
        // The kernel would drop them too, but another open could pass this one and keep them.
        tree.invalidator.drop_pages(entry.number).await;
        pages.begin(seen);
    }
    // Before Linux 6.6 a direct description cannot be mapped shared. The page cache would split an append, and lines would tear.
    let appends = flags.contains(OFlags::APPEND) && flags.intersects(OFlags::WRONLY | OFlags::RDWR);
    let is_direct = appends || !profits && tree.features.has(feature::DIRECT_IO_ALLOW_MMAP);
    pages.readers.update(|readers| readers + u32::from(!is_direct));
    let keep = if pages.are_current(seen) { FOPEN_KEEP_CACHE } else { 0 };
    keep | if is_direct { FOPEN_DIRECT_IO | FOPEN_PARALLEL_DIRECT_WRITES } else { 0 }
}

/// The attributes for a cached read that follows. It will find no stale page.
pub async fn attributes_for_read(tree: &Tree, entry: &Entry, seen: &Seen) -> AttrOut {
    let pages = &entry.pages;
    if !pages.may_be_read_stale(seen) {
        return answers::attributes(tree, entry, seen);
    }
    let (size, told_at) = pages.size.get();
    if size == seen.inode.size && tree.now() >= told_at + SIZE_SETTLES {
        tree.invalidator.drop_pages(entry.number).await;
        pages.begin(seen);
        return answers::attributes(tree, entry, seen);
    }
    // The kernel drops the pages itself when the time changes. No program sees this time: it is valid for this read only.
    let mut answer = answers::attributes(tree, entry, seen);
    pages.shift.update(|shift| shift.wrapping_add(1).max(1));
    answer.attr.mtimensec = (answer.attr.mtimensec + u32::from(pages.shift.get())) % 1_000_000_000;
    answer
}
