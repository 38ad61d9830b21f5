//! When the kernel's cached pages of a file may be used.
//!
//! # Invariants
//!
//! * Pages are current while the library reports the data version under which they were last dropped.
//! * Pages have no time-out, but a cached read first asks for expired attributes (`AUTO_INVAL_DATA`). So while pages may be stale,
//!   attributes are valid for no time, and the pages are dropped before that request is answered.
//! * An invalidation makes the kernel ignore the answer to a `GETATTR` under way. So a larger size is told by a notification too.
//!   No notification can tell a smaller size, so no invalidation is sent while the kernel has one to learn.
//! * Only `OPEN`, `GETATTR` and a direct `WRITE` wait for the kernel to drop pages. During `SETATTR` it holds back the writes that this waits for.

use std::{
    cell::{Cell, OnceCell},
    rc::Rc,
};

use daos::fs::mount::Seen;
use daos_xstream::{Time, sync::Semaphore};
use rustix::{fs::OFlags, param::page_size};

use crate::{
    errors::Refused,
    fuse::abi::{AttrOut, FOPEN_DIRECT_IO, FOPEN_KEEP_CACHE, FOPEN_PARALLEL_DIRECT_WRITES, feature},
    process::handover::image::PagesImage,
    state::{
        answers,
        files::OpenFile,
        nodes::Entry,
        sizes::{KernelSize, UNKNOWN},
        tree::Tree,
    },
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
    /// Open descriptions that allow a writable shared mapping. A mapping keeps its description open.
    mappers: Cell<u32>,
    /// The kernel has read pages since the file was last closed by all.
    was_filled: Cell<bool>,
    pub size: KernelSize,
    /// Serialises [`refresh`], so that an older last byte never lands after a newer invalidation.
    refreshing: OnceCell<Rc<Semaphore>>,
    /// The nanoseconds that were last added to the time of modification.
    shift: Cell<u16>,
}

/// What is kept of the pages of a file that is not open. The default knows nothing.
#[derive(Clone, Copy)]
pub struct ClosedPages {
    cached: Cached,
    size: u64,
}

impl Default for ClosedPages {
    fn default() -> Self {
        Self { cached: Cached::Unknown, size: UNKNOWN }
    }
}

impl Pages {
    pub fn closed(&self) -> ClosedPages {
        ClosedPages { cached: self.cached.get(), size: self.size.newest() }
    }

    /// `shift` should differ from what an earlier server has last added to the file's time.
    pub fn of_closed(ClosedPages { cached, size }: ClosedPages, shift: u16) -> Self {
        let pages = Self { cached: Cell::new(cached), shift: Cell::new(shift), ..Self::default() };
        pages.size.note_told(size, Time(0));
        pages
    }

    /// Counts a description that [`open`] has given these flags in a killed server.
    pub fn reopen(&self, opened_with: OFlags, flags: u32) {
        self.mappers.update(|mappers| mappers + u32::from(opened_with.contains(OFlags::RDWR)));
        self.readers.update(|readers| readers + u32::from(flags & FOPEN_DIRECT_IO == 0));
        self.note_filled();
    }

    pub fn may_be_read_stale(&self, seen: &Seen) -> bool {
        self.readers.get() > 0 && !self.are_current(seen)
    }

    pub fn distrust(&self) {
        self.cached.set(Cached::Unknown);
    }

    pub fn note_filled(&self) {
        self.was_filled.set(true);
    }

    /// Whether a description allows a writable shared mapping.
    pub fn may_be_mapped(&self) -> bool {
        self.mappers.get() > 0
    }

    /// Whether a mapping may store into a page that lacks a direct write. Since Linux 6.6 such a write begins by dropping its pages.
    pub fn may_be_mapped_stale(&self, tree: &Tree) -> bool {
        self.may_be_mapped() && (self.was_filled.get() || !tree.features.has(feature::DIRECT_IO_ALLOW_MMAP))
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
            size: self.size.newest(),
            shift: self.shift.get(),
        }
    }

    /// The data versions of another process mean nothing here.
    pub fn restore(image: &PagesImage, now: Time) -> Self {
        let size = KernelSize::default();
        size.note_told(image.size, now);
        Self {
            cached: Cell::new(if image.was_open { Cached::Unknown } else { Cached::Nothing }),
            readers: Cell::new(image.readers),
            mappers: Cell::new(image.mappers),
            was_filled: Cell::new(image.was_filled),
            size,
            refreshing: OnceCell::new(),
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
    // Pages from before have no originals. Since Linux 6.6 the kernel drops them at `mmap`.
    let lacks_originals = flags.contains(OFlags::RDWR)
        && !pages.may_be_mapped()
        && !tree.features.has(feature::DIRECT_IO_ALLOW_MMAP);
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
    let keep = if pages.are_current(seen) && !lacks_originals { FOPEN_KEEP_CACHE } else { 0 };
    keep | if is_direct { FOPEN_DIRECT_IO | FOPEN_PARALLEL_DIRECT_WRITES } else { 0 }
}

/// The attributes for a cached read through the description `handle`. That read will find no stale page.
///
/// `size_max` is [`KernelSize::max`] from before `seen` was asked for. A larger size that was told since is no sign of a truncation.
pub async fn attributes_for_read(
    tree: &Tree,
    entry: &Entry,
    handle: u64,
    seen: &Seen,
    size_max: u64,
) -> Result<AttrOut, Refused> {
    let pages = &entry.pages;
    if !pages.may_be_read_stale(seen) || Box::pin(refresh(tree, entry, handle, seen, size_max)).await? {
        return Ok(answers::attributes(tree, entry, seen));
    }
    // The kernel drops the pages itself when the time changes. No program sees this time: it is valid for this read only.
    let mut answer = answers::attributes(tree, entry, seen);
    pages.shift.update(|shift| shift.wrapping_add(1).max(1));
    answer.attr.mtimensec = (answer.attr.mtimensec + u32::from(pages.shift.get())) % 1_000_000_000;
    Ok(answer)
}

/// Drops the kernel's pages, and raises its size to that of `seen`. Returns `false` if only an answer can tell it the size.
async fn refresh(
    tree: &Tree,
    entry: &Entry,
    handle: u64,
    seen: &Seen,
    size_max: u64,
) -> Result<bool, Refused> {
    let (pages, size) = (&entry.pages, seen.inode.size);
    let _alone = pages.refreshing.get_or_init(|| Semaphore::new(1)).acquire().await;
    if !pages.may_be_read_stale(seen) {
        return Ok(true);
    }
    // Once the kernel has the size, a mapping may have changed the last byte. Storing that byte would undo the change.
    let may_store = || !pages.may_be_mapped() || size > pages.size.max(tree.now());
    let may_lack_size = size > pages.size.min();
    let has_shrunk = size < size_max.min(pages.size.max(tree.now()));
    let is_settled = size == pages.size.newest() && pages.size.is_settled(tree.now());
    if has_shrunk || may_lack_size && !may_store() && !is_settled {
        return Ok(false);
    }
    // Pages go first: under a larger size, the old last page would show zeros behind the old end.
    tree.invalidator.drop_pages(entry.number).await;
    if may_lack_size && may_store() {
        let file = OpenFile::get(tree, handle)?;
        let last = file.fs().read(&file.node, size - 1, 1).await?;
        let Some(&byte) = last.first().filter(|_| may_store()) else { return Ok(false) };
        // The kernel takes a last page of one byte for complete, and does not read it.
        if pages.may_be_mapped() && (size - 1).is_multiple_of(page_size() as u64) {
            tree.originals.note_filled(tree, entry.number, size - 1..size, &[byte]);
        }
        tree.invalidator.store_byte(entry.number, size - 1, byte).await;
        pages.size.note_reached(size);
    }
    pages.begin(seen);
    Ok(true)
}
