//! Copies of cached pages as the kernel got them, by which a write-back tells the bytes that a mapping has changed.
//!
//! The kernel writes back whole pages. Their other bytes may be older than what another client has written since.
//!
//! # Invariants
//!
//! * Copies are kept only while a file has a description that allows a writable mapping.
//! * A page in the kernel differs from its copy only by stores of mappings. So every other change of a page is noted here.
//! * A page without a copy counts as changed in all bytes.
//! * To stay within [`BYTES_MAX`], the kernel is made to drop pages before their copies go.
//! * The kernel's pages outlast a server, and so do their copies: a successor gets the file of [`frames`].

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, HashMap},
    ops::Range,
    rc::Rc,
};

use daos_xstream::{Class, Env, Spawn};
use rustix::param::page_size;
use serde::{Deserialize, Serialize};

use crate::{
    fuse::Invalidator,
    state::{
        ledger::{Ledger, Record, Slot},
        tree::Tree,
    },
};

mod frames;
#[cfg(test)]
mod tests;

use frames::{Extent, Frames, pages_of, whole_pages};

/// The memory for the copies of a mount.
const BYTES_MAX: usize = 256 << 20;

/// An extent in the ledger, or in the image of a handover. The order and the types of the fields are part of the format of that.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct ExtentRecord {
    node: u64,
    start: u64,
    extent: Extent,
}

/// The copies of a mount.
pub struct Originals {
    /// By the number of the node.
    files: RefCell<HashMap<u64, Copies>>,
    frames: RefCell<Frames>,
    ledger: Rc<Ledger>,
    bytes: Cell<usize>,
    is_evicting: Cell<bool>,
}

#[derive(Default)]
struct Copies {
    /// By offset.
    extents: BTreeMap<u64, Kept>,
    bytes: usize,
    use_seen: Use,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Use {
    #[default]
    Unknown,
    /// A mapping has written a page back.
    Written,
    /// It was evicted, and had no dirty page. It gets no copies, so that a large file that is only read keeps its page cache.
    OnlyRead,
}

struct Kept {
    extent: Extent,
    slot: Slot,
    /// The pages that the kernel got since the last eviction of this file began.
    fresh: u64,
}

/// Cuts a range of a file at the multiples of `unit`. Gives each part with the multiple before it, and its place behind that.
fn cut(range: Range<u64>, unit: usize) -> impl Iterator<Item = (u64, Range<usize>)> {
    (range.start - range.start % unit as u64..range.end)
        .step_by(unit)
        .map(move |start| (start, within(start, unit, &range)))
}

fn within(start: u64, unit: usize, range: &Range<u64>) -> Range<usize> {
    let place = |offset: u64| offset.saturating_sub(start).min(unit as u64) as usize;
    place(range.start)..place(range.end)
}

impl Originals {
    /// `records` are those that another server has left.
    pub fn open(ledger: Rc<Ledger>, records: Vec<(Slot, ExtentRecord)>) -> Self {
        let frames = Frames::open(ledger.originals.clone(), records.iter().map(|(_, record)| &record.extent));
        let mut files = HashMap::<u64, Copies>::new();
        for (slot, ExtentRecord { node, start, extent }) in records {
            let copies = files.entry(node).or_default();
            copies.bytes += extent.weight();
            // The kill has come while a record moved to another slot. The kernel has not heard of the difference.
            if let Some(twin) = copies.extents.insert(start, Kept { extent, slot, fresh: 0 }) {
                copies.bytes -= twin.extent.weight();
                ledger.free(twin.slot);
            }
        }
        let bytes = Cell::new(files.values().map(|copies| copies.bytes).sum());
        Self { files: files.into(), frames: frames.into(), ledger, bytes, is_evicting: Cell::new(false) }
    }

    /// The kernel fills the pages of `range`: with `bytes`, and then with zeros.
    pub fn note_filled(self: &Rc<Self>, tree: &Tree, node: u64, range: Range<u64>, bytes: &[u8]) {
        self.fill(node, range, bytes);
        self.make_room(tree);
    }

    fn fill(&self, node: u64, range: Range<u64>, mut bytes: &[u8]) {
        self.update(node, |copies| {
            for (start, pages) in cut(range, Extent::bytes()) {
                let part = bytes.split_off(..bytes.len().min(pages.len())).expect("it is that long");
                if copies.use_seen != Use::OnlyRead {
                    self.change(node, copies, start, |frames, kept| {
                        frames.fill(&mut kept.extent, &pages, part);
                        kept.fresh |= pages_of(&pages);
                    });
                }
            }
        });
    }

    /// The kernel's pages have these bytes, and the file has them too: after a write through the page cache, or a write-back.
    pub fn note_written(self: &Rc<Self>, tree: &Tree, node: u64, offset: u64, bytes: &[u8]) {
        self.write(node, offset, bytes);
        self.make_room(tree);
    }

    fn write(&self, node: u64, offset: u64, mut bytes: &[u8]) {
        self.update(node, |copies| {
            for (start, range) in cut(offset..offset + bytes.len() as u64, Extent::bytes()) {
                let (part, whole) =
                    (bytes.split_off(..range.len()).expect("it is that long"), whole_pages(&range));
                let (head, rest) = part.split_at(whole.start - range.start);
                let (middle, tail) = rest.split_at(whole.len());
                let takes_copies = copies.use_seen != Use::OnlyRead && !whole.is_empty();
                if takes_copies || copies.extents.contains_key(&start) {
                    self.change(node, copies, start, |frames, kept| {
                        frames.edit(&mut kept.extent, range.start, head);
                        frames.fill(&mut kept.extent, &whole, middle);
                        frames.edit(&mut kept.extent, whole.end, tail);
                        kept.fresh |= pages_of(&whole);
                    });
                }
            }
        });
    }

    /// The kernel zeroes these bytes of its pages, for a hole or a truncation.
    pub fn note_zeroed(&self, node: u64, range: Range<u64>) {
        self.update(node, |copies| {
            let first = range.start - range.start % Extent::bytes() as u64;
            for start in Vec::from_iter(copies.extents.range(first..range.end).map(|(start, _)| *start)) {
                let zeroed = within(start, Extent::bytes(), &range);
                self.change(node, copies, start, |frames, kept| frames.zero(&mut kept.extent, &zeroed));
            }
        });
    }

    /// The runs of a write-back that differ from the copies, in order.
    pub fn changed(&self, node: u64, offset: u64, mut bytes: &[u8]) -> Vec<Range<u64>> {
        let mut runs: Vec<Range<u64>> = Vec::new();
        let mut add = |from: u64, length: usize| match runs.last_mut() {
            Some(last) if last.end == from => last.end += length as u64,
            _ => runs.push(from..from + length as u64),
        };
        self.update(node, |copies| {
            copies.use_seen = Use::Written;
            for (page, range) in cut(offset..offset + bytes.len() as u64, page_size()) {
                let (from, part) =
                    (page + range.start as u64, bytes.split_off(..range.len()).expect("it is that long"));
                let Some(original) = self.copy_of(copies, from..from + part.len() as u64) else {
                    add(from, part.len());
                    continue;
                };
                for (index, (new, old)) in part.iter().zip(&original).enumerate() {
                    if new != old {
                        add(from + index as u64, 1);
                    }
                }
            }
        });
        runs
    }

    /// Of bytes that lie in one page.
    fn copy_of(&self, copies: &Copies, bytes: Range<u64>) -> Option<Vec<u8>> {
        let (start, range) = cut(bytes, Extent::bytes()).next()?;
        let kept = copies.extents.get(&start).filter(|kept| kept.extent.known & pages_of(&range) != 0)?;
        self.frames.borrow().read(&kept.extent, &range).ok()
    }

    /// No mapping can write to a file any more.
    pub fn end(&self, node: u64) {
        if self.files.borrow().contains_key(&node) {
            self.update(node, |copies| self.keep_only(node, copies, |_| 0));
            self.files.borrow_mut().remove(&node);
        }
    }

    pub fn nodes(&self) -> Vec<u64> {
        self.files.borrow().keys().copied().collect()
    }

    pub fn image(&self) -> Vec<ExtentRecord> {
        let files = self.files.borrow();
        let records = files.iter().flat_map(|(&node, copies)| {
            copies.extents.iter().map(move |(&start, kept)| ExtentRecord { node, start, extent: kept.extent })
        });
        records.collect()
    }

    pub fn restore(ledger: Rc<Ledger>, image: Vec<ExtentRecord>) -> Self {
        let record = |record| (ledger.put(Slot::default(), || Record::Originals(record)), record);
        Self::open(ledger.clone(), image.into_iter().map(record).collect())
    }

    /// Returns the memory of the copies that have ended.
    pub fn free_spare(&self) {
        self.frames.borrow_mut().trim_spare();
    }

    fn update(&self, node: u64, change: impl FnOnce(&mut Copies)) {
        let mut files = self.files.borrow_mut();
        let copies = files.entry(node).or_default();
        let others = self.bytes.get() - copies.bytes;
        change(copies);
        self.bytes.set(others + copies.bytes);
    }

    /// Changes the extent at `start`, which may be new, and then its record. It goes with its last copy.
    fn change(&self, node: u64, copies: &mut Copies, start: u64, change: impl FnOnce(&Frames, &mut Kept)) {
        let mut frames = self.frames.borrow_mut();
        let known = copies.extents.remove(&start).inspect(|kept| copies.bytes -= kept.extent.weight());
        let mut kept =
            known.unwrap_or_else(|| Kept { extent: frames.allocate(), slot: Slot::default(), fresh: 0 });
        let before = kept.extent;
        change(&frames, &mut kept);
        if kept.extent.known == 0 {
            self.ledger.free(kept.slot);
            return frames.free(kept.extent);
        }
        if kept.extent != before {
            let extent = kept.extent;
            kept.slot =
                self.ledger.put(kept.slot, || Record::Originals(ExtentRecord { node, start, extent }));
        }
        copies.bytes += kept.extent.weight();
        copies.extents.insert(start, kept);
    }

    fn keep_only(&self, node: u64, copies: &mut Copies, pages: impl Fn(&Kept) -> u64) {
        for start in Vec::from_iter(copies.extents.keys().copied()) {
            self.change(node, copies, start, |_, kept| kept.extent.known &= pages(kept));
            // Not before the record says so: a successor would take the pages for zeros.
            if copies.extents.contains_key(&start) {
                self.change(node, copies, start, |frames, kept| frames.trim(&mut kept.extent));
            }
        }
    }

    fn make_room(self: &Rc<Self>, tree: &Tree) {
        if self.bytes.get() > BYTES_MAX && !self.is_evicting.replace(true) {
            let evict = self.clone().evict(tree.invalidator.clone());
            tree.env.scheduler().spawn(Class::Foreground, "evict pages", evict);
        }
    }

    /// Drops the pages of the files with the most copies. The kernel writes the dirty ones back first.
    async fn evict(self: Rc<Self>, invalidator: Invalidator) {
        // Frames may still have pages of their earlier use.
        for node in self.nodes() {
            self.update(node, |copies| self.keep_only(node, copies, |_| u64::MAX));
        }
        while self.bytes.get() > BYTES_MAX {
            let largest =
                self.files.borrow().iter().max_by_key(|(_, copies)| copies.bytes).map(|(node, _)| *node);
            let node = largest.expect("copies belong to files");
            self.update(node, |copies| copies.extents.values_mut().for_each(|kept| kept.fresh = 0));
            invalidator.drop_pages(node).await;
            if self.files.borrow().contains_key(&node) {
                self.update(node, |copies| {
                    let is_written = copies.use_seen == Use::Written;
                    self.keep_only(node, copies, |kept| if is_written { kept.fresh } else { 0 });
                    if !is_written {
                        copies.use_seen = Use::OnlyRead;
                    }
                });
            }
        }
        self.is_evicting.set(false);
    }
}
