//! The bytes of the copies. They lie in a file in memory, which outlasts a killed server.
//!
//! That file is divided into *frames*. Each holds the copies of one [`Extent`]: a run of pages of one node.
//!
//! # Invariant
//!
//! * A page is written whole before it counts as known. So it does not matter what its frame has held before.

use std::{fs::File, io, ops::Range, os::unix::fs::FileExt, rc::Rc, sync::Once};

use rustix::{
    fs::{FallocateFlags, fallocate},
    param::page_size,
};
use serde::{Deserialize, Serialize};

use crate::log::warn;

/// The memory that an extent takes beside its pages.
const OVERHEAD_BYTES: usize = 128;

/// Each set has a bit for each page. The order and the types of the fields are part of the format of an image.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    frame: u64,
    /// The pages that have a copy.
    pub known: u64,
    /// Those that may take memory.
    filled: u64,
}

impl Extent {
    pub fn bytes() -> usize {
        u64::BITS as usize * page_size()
    }

    pub fn weight(&self) -> usize {
        self.filled.count_ones() as usize * page_size() + OVERHEAD_BYTES
    }

    fn forget_unless(&mut self, done: io::Result<()>, range: &Range<usize>) {
        static WARNING: Once = Once::new();
        if let Err(error) = done {
            WARNING.call_once(|| {
                warn(&format!(
                    "dfuse: cannot keep the copy of a page ({error}). A mapping that changes it will store it whole, \
                     also over bytes of other clients. Mount again with a higher ulimit -f, or more memory."
                ));
            });
            self.known &= !pages_of(range);
        }
    }

    fn offset_of(&self, within: usize) -> u64 {
        self.frame * Self::bytes() as u64 + within as u64
    }
}

/// The set of the pages that some bytes of an extent touch.
pub fn pages_of(bytes: &Range<usize>) -> u64 {
    let pages = bytes.start / page_size()..bytes.end.div_ceil(page_size());
    if bytes.is_empty() { 0 } else { pages.map(|page| 1 << page).sum() }
}

/// The bytes of each run of a set of pages.
fn runs_of(mut pages: u64) -> impl Iterator<Item = Range<usize>> {
    std::iter::from_fn(move || {
        let first = pages.trailing_zeros() as usize;
        let run = first * page_size()
            ..(first + pages.checked_shr(first as u32)?.trailing_ones() as usize) * page_size();
        pages &= !pages_of(&run);
        Some(run)
    })
}

/// A copy that cannot be written is no longer known.
pub struct Frames {
    file: Rc<File>,
    count: u64,
    /// They keep their memory for a while, because fresh memory costs more than filling it.
    spare: Vec<Extent>,
}

impl Frames {
    /// Goes on with a file in which these extents have their frames.
    pub fn open<'a>(file: Rc<File>, extents: impl Iterator<Item = &'a Extent>) -> Self {
        let mut used = Vec::from_iter(extents.map(|extent| extent.frame));
        used.sort_unstable();
        let written = file.metadata().map_or(0, |file| file.len().div_ceil(Extent::bytes() as u64));
        let count = used.last().map_or(0, |last| last + 1).max(written);
        let unused = (0..count).filter(|frame| used.binary_search(frame).is_err());
        Self {
            file,
            count,
            spare: unused.map(|frame| Extent { frame, known: 0, filled: u64::MAX }).collect(),
        }
    }

    pub fn allocate(&mut self) -> Extent {
        let extent = self.spare.pop().unwrap_or(Extent { frame: self.count, known: 0, filled: 0 });
        self.count = self.count.max(extent.frame + 1);
        extent
    }

    pub fn free(&mut self, extent: Extent) {
        self.spare.push(extent);
    }

    pub fn trim_spare(&mut self) {
        let mut spare = std::mem::take(&mut self.spare);
        spare.iter_mut().for_each(|extent| self.trim(extent));
        self.spare = spare;
    }

    fn punch(&self, extent: &Extent, bytes: &Range<usize>) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(fallocate(&self.file, flags, extent.offset_of(bytes.start), bytes.len() as u64)?)
    }

    /// Gives the pages of `range` new copies: `bytes`, and then zeros.
    pub fn fill(&self, extent: &mut Extent, range: &Range<usize>, bytes: &[u8]) {
        let has_bytes = |(_, page): &(usize, &[u8])| page.iter().any(|byte| *byte != 0);
        let pages = (range.start / page_size()..).zip(bytes.chunks(page_size()));
        let filled: u64 = pages.filter(has_bytes).map(|(page, _)| 1 << page).sum();
        let complete =
            filled & pages_of(&(range.start..range.start + bytes.len() - bytes.len() % page_size()));
        let zeroed = runs_of(pages_of(range) & !complete).try_for_each(|run| self.punch(extent, &run));
        let written = runs_of(filled).try_for_each(|run| {
            let part = &bytes[run.start - range.start..bytes.len().min(run.end - range.start)];
            self.file.write_all_at(part, extent.offset_of(run.start))
        });
        extent.filled = extent.filled & !pages_of(range) | filled;
        extent.known |= pages_of(range);
        extent.forget_unless(zeroed.and(written), range);
    }

    /// Changes part of one page, if it has a copy.
    pub fn edit(&self, extent: &mut Extent, within: usize, bytes: &[u8]) {
        let range = within..within + bytes.len();
        if extent.known & pages_of(&range) != 0 {
            extent.filled |= pages_of(&range);
            extent.forget_unless(self.file.write_all_at(bytes, extent.offset_of(within)), &range);
        }
    }

    pub fn zero(&self, extent: &mut Extent, range: &Range<usize>) {
        extent.filled &= !pages_of(&whole_pages(range));
        extent.forget_unless(self.punch(extent, range), range);
    }

    /// Returns the memory of pages that are no longer known.
    pub fn trim(&self, extent: &mut Extent) {
        runs_of(extent.filled & !extent.known).for_each(|run| self.zero(extent, &run));
    }

    /// Only the bytes of known pages mean anything.
    pub fn read(&self, extent: &Extent, range: &Range<usize>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; range.len()];
        // The file ends with the last byte that was written.
        self.file.read_at(&mut bytes, extent.offset_of(range.start))?;
        Ok(bytes)
    }
}

/// The part of a range that consists of whole pages. It lies inside the range, also if it is empty.
pub fn whole_pages(range: &Range<usize>) -> Range<usize> {
    let start = range.start.next_multiple_of(page_size()).min(range.end);
    start..(range.end - range.end % page_size()).max(start)
}
