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

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, HashMap},
    ops::Range,
    rc::Rc,
};

use daos_xstream::{Class, Env, Spawn};
use rustix::param::page_size;

use crate::{fuse::Invalidator, state::tree::Tree};

/// The memory for the copies of a mount.
const BYTES_MAX: usize = 256 << 20;
/// The memory that a copy takes beside its bytes.
const OVERHEAD_BYTES: usize = 64;

/// The copies of a mount.
#[derive(Default)]
pub struct Originals {
    /// By the number of the node.
    files: RefCell<HashMap<u64, Copies>>,
    bytes: Cell<usize>,
    /// Counts the evictions that have begun.
    round: Cell<u64>,
    is_evicting: Cell<bool>,
}

#[derive(Default)]
struct Copies {
    /// By offset.
    pages: BTreeMap<u64, Page>,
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

struct Page {
    /// The page without its trailing zeros, so that a hole takes no memory.
    bytes: Box<[u8]>,
    /// [`Originals::round`] when the kernel got the page.
    round: u64,
}

impl Page {
    fn new(bytes: &[u8], round: u64) -> Self {
        let length = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        Self { bytes: bytes[..length].into(), round }
    }

    fn weight(&self) -> usize {
        self.bytes.len() + OVERHEAD_BYTES
    }

    fn whole(&self) -> Vec<u8> {
        let mut whole = self.bytes.to_vec();
        whole.resize(page_size(), 0);
        whole
    }
}

impl Copies {
    fn set(&mut self, start: u64, page: Page) {
        self.bytes += page.weight();
        self.bytes -= self.pages.insert(start, page).map_or(0, |old| old.weight());
    }

    fn remove_if(&mut self, is_gone: impl Fn(&Page) -> bool) {
        self.pages.retain(|_, page| !is_gone(page));
        self.bytes = self.pages.values().map(Page::weight).sum();
    }

    /// Changes part of the page at `start`, if it has a copy.
    fn edit(&mut self, start: u64, edit: impl FnOnce(&mut [u8])) {
        if let Some(page) = self.pages.get(&start) {
            let mut whole = page.whole();
            edit(&mut whole);
            self.set(start, Page::new(&whole, page.round));
        }
    }
}

/// Cuts bytes at the borders of pages. Gives each part with the offset of its page, and its own offset in that page.
fn by_page(mut offset: u64, mut bytes: &[u8]) -> impl Iterator<Item = (u64, usize, &[u8])> {
    std::iter::from_fn(move || {
        let within = (offset % page_size() as u64) as usize;
        let (start, part) =
            (offset - within as u64, bytes.split_off(..bytes.len().min(page_size() - within))?);
        offset += part.len() as u64;
        (!part.is_empty()).then_some((start, within, part))
    })
}

impl Originals {
    /// The kernel fills the pages of `range`: with `bytes`, and then with zeros.
    pub fn note_filled(self: &Rc<Self>, tree: &Tree, node: u64, range: Range<u64>, bytes: &[u8]) {
        self.update(node, |copies| {
            if copies.use_seen != Use::OnlyRead {
                let mut parts = bytes.chunks(page_size());
                for start in range.step_by(page_size()) {
                    copies.set(start, Page::new(parts.next().unwrap_or_default(), self.round.get()));
                }
            }
        });
        self.make_room(tree);
    }

    /// The kernel's pages have these bytes, and the file has them too: after a write through the page cache, or a write-back.
    pub fn note_written(self: &Rc<Self>, tree: &Tree, node: u64, offset: u64, bytes: &[u8]) {
        self.update(node, |copies| {
            for (start, within, part) in by_page(offset, bytes) {
                if part.len() < page_size() {
                    copies.edit(start, |page| page[within..][..part.len()].copy_from_slice(part));
                } else if copies.use_seen != Use::OnlyRead {
                    copies.set(start, Page::new(part, self.round.get()));
                }
            }
        });
        self.make_room(tree);
    }

    /// The kernel zeroes these bytes of its pages, for a hole or a truncation.
    pub fn note_zeroed(&self, node: u64, range: Range<u64>) {
        let page_bytes = page_size() as u64;
        self.update(node, |copies| {
            let first = range.start - range.start % page_bytes;
            let starts: Vec<u64> = copies.pages.range(first..range.end).map(|(start, _)| *start).collect();
            for start in starts {
                let within = |offset: u64| offset.saturating_sub(start).min(page_bytes) as usize;
                copies.edit(start, |page| page[within(range.start)..within(range.end)].fill(0));
            }
        });
    }

    /// The runs of a write-back that differ from the copies, in order.
    pub fn changed(&self, node: u64, offset: u64, bytes: &[u8]) -> Vec<Range<u64>> {
        let mut runs: Vec<Range<u64>> = Vec::new();
        let mut add = |from: u64, length: usize| match runs.last_mut() {
            Some(last) if last.end == from => last.end += length as u64,
            _ => runs.push(from..from + length as u64),
        };
        self.update(node, |copies| {
            copies.use_seen = Use::Written;
            for (start, within, part) in by_page(offset, bytes) {
                let from = start + within as u64;
                let Some(original) = copies.pages.get(&start).map(Page::whole) else {
                    add(from, part.len());
                    continue;
                };
                for (index, (new, old)) in part.iter().zip(&original[within..]).enumerate() {
                    if new != old {
                        add(from + index as u64, 1);
                    }
                }
            }
        });
        runs
    }

    /// No mapping can write to a file any more.
    pub fn end(&self, node: u64) {
        if let Some(copies) = self.files.borrow_mut().remove(&node) {
            self.bytes.update(|bytes| bytes - copies.bytes);
        }
    }

    fn update(&self, node: u64, change: impl FnOnce(&mut Copies)) {
        let mut files = self.files.borrow_mut();
        let copies = files.entry(node).or_default();
        let others = self.bytes.get() - copies.bytes;
        change(copies);
        self.bytes.set(others + copies.bytes);
    }

    fn make_room(self: &Rc<Self>, tree: &Tree) {
        if self.bytes.get() > BYTES_MAX && !self.is_evicting.replace(true) {
            let evict = self.clone().evict(tree.invalidator.clone());
            tree.env.scheduler().spawn(Class::Foreground, "evict pages", evict);
        }
    }

    /// Drops the pages of the files with the most copies. The kernel writes the dirty ones back first.
    async fn evict(self: Rc<Self>, invalidator: Invalidator) {
        while self.bytes.get() > BYTES_MAX {
            let largest =
                self.files.borrow().iter().max_by_key(|(_, copies)| copies.bytes).map(|(node, _)| *node);
            let (node, round) =
                (largest.expect("copies belong to files"), self.round.replace(self.round.get() + 1));
            invalidator.drop_pages(node).await;
            if self.files.borrow().contains_key(&node) {
                self.update(node, |copies| {
                    let is_written = copies.use_seen == Use::Written;
                    copies.remove_if(|page| !is_written || page.round <= round);
                    if !is_written {
                        copies.use_seen = Use::OnlyRead;
                    }
                });
            }
        }
        self.is_evicting.set(false);
    }
}
