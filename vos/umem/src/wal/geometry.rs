//! Where things lie in the files of a heap. Blocks are numbered through all files of the series.
//!
//! ```text
//! first file     block 0, 1    super-block copies
//!                block 2 …     page table: 1022 checksums a block
//!                …             double-write area: header, then the blocks of one batch
//!                …             the pages that the heap was made with, each at its own place
//! further files  again and again: one block of the page table, then its 1022 pages
//! ```

use std::ops::Range;

use crate::{PAGE_BYTES, store::StoreError, wal::BLOCK};

/// Checksums in a block of the page table.
pub(super) const CHECKSUMS_PER_BLOCK: u64 = (BLOCK - 8) / 4;
/// Bytes of a batch's header, and of each entry behind it.
pub(super) const BATCH_HEADER_BYTES: u64 = 64;
pub(super) const BATCH_ENTRY_BYTES: u64 = 16;
const BATCH_BLOCKS_MAX: u64 = 1000;
/// The first block of the page table.
const TABLE: u64 = 2;

/// Where things lie; all in blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Geometry {
    pub double_write: u64,
    pub batch_header_blocks: u64,
    pub batch_blocks: u64,
    /// The first page, and how many the first file has.
    pages: u64,
    page_count: u64,
}

impl Geometry {
    /// The layout of a heap whose first file has `heap_bytes`.
    pub fn new(heap_bytes: u64) -> Result<Self, StoreError> {
        let blocks = heap_bytes / BLOCK;
        if !heap_bytes.is_multiple_of(BLOCK) || blocks < 128 {
            return Err(StoreError::BadGeometry(format!(
                "a heap file has whole 4 KiB blocks and at least 512 KiB, not {heap_bytes} bytes"
            )));
        }
        let batch_blocks = (blocks / 32).clamp(16, BATCH_BLOCKS_MAX);
        let batch_header_blocks = (BATCH_HEADER_BYTES + batch_blocks * BATCH_ENTRY_BYTES).div_ceil(BLOCK);
        let rest = blocks - TABLE - batch_header_blocks - batch_blocks;
        // p pages need p / CHECKSUMS_PER_BLOCK blocks of checksums, rounded up.
        let double_write = TABLE + rest.div_ceil(CHECKSUMS_PER_BLOCK + 1);
        let pages = double_write + batch_header_blocks + batch_blocks;
        Ok(Self { double_write, batch_header_blocks, batch_blocks, pages, page_count: blocks - pages })
    }

    /// Bytes of the arena in the first file.
    pub fn arena_bytes(&self) -> u64 {
        self.page_count * PAGE_BYTES
    }

    /// The block that is the home of `page`.
    pub fn home_of(&self, page: u64) -> u64 {
        self.pages
            + page
            + page.checked_sub(self.page_count).map_or(0, |added| added / CHECKSUMS_PER_BLOCK + 1)
    }

    /// The block of the page table that has the checksum of `page`, and the pages that this block describes. Their homes lie in a row.
    pub fn table_of(&self, page: u64) -> (u64, Range<u64>) {
        match page.checked_sub(self.page_count) {
            None => {
                let first = page - page % CHECKSUMS_PER_BLOCK;
                (TABLE + page / CHECKSUMS_PER_BLOCK, first..self.page_count.min(first + CHECKSUMS_PER_BLOCK))
            }
            Some(added) => {
                let first = page - added % CHECKSUMS_PER_BLOCK;
                (self.home_of(first) - 1, first..first + CHECKSUMS_PER_BLOCK)
            }
        }
    }

    /// Pages among which are all that lie in these blocks, or have their checksums there.
    pub fn pages_in(&self, blocks: Range<u64>) -> [Range<u64>; 2] {
        let table = |block: u64| ((block.max(TABLE) - TABLE) * CHECKSUMS_PER_BLOCK).min(self.page_count);
        let home = |block: u64| match block.saturating_sub(self.pages) {
            page if page <= self.page_count => page,
            page => page - (page - self.page_count).div_ceil(CHECKSUMS_PER_BLOCK + 1),
        };
        // The last block may be one of the page table, whose pages follow.
        [table(blocks.start)..table(blocks.end), home(blocks.start)..home(blocks.end) + 1]
    }

    /// Whether a batch may write to this block.
    pub fn is_home(&self, block: u64) -> bool {
        (TABLE..self.double_write).contains(&block) || block >= self.pages
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn everything_fits_at_every_size() {
        for blocks in (128..100_000).step_by(101) {
            let geometry = Geometry::new(blocks * BLOCK).expect("a geometry");
            assert!(geometry.table_of(geometry.page_count - 1).0 < geometry.double_write, "{geometry:?}");
            assert_eq!(geometry.pages + geometry.page_count, blocks);
            assert!(geometry.batch_header_blocks * BLOCK >= BATCH_HEADER_BYTES + geometry.batch_blocks * 16);
        }
        assert!(Geometry::new(127 * BLOCK).is_err());
        assert!(Geometry::new(128 * BLOCK + 1).is_err());
    }

    #[test]
    fn pages_and_their_tables_have_blocks_of_their_own() {
        let geometry = Geometry::new(3000 * BLOCK).expect("a geometry");
        let (mut homes, mut tables) = (BTreeSet::new(), BTreeSet::new());
        for page in 0..8000 {
            let (home, (table, pages)) = (geometry.home_of(page), geometry.table_of(page));
            assert!(homes.insert(home) && pages.contains(&page), "page {page}");
            assert_eq!(home - geometry.home_of(pages.start), page - pages.start);
            assert!(geometry.pages_in(home..home + 1)[1].contains(&page), "page {page}");
            assert!(geometry.pages_in(table..table + 1).iter().any(|found| found.contains(&pages.start)));
            tables.insert(table);
        }
        assert!(
            homes.is_disjoint(&tables) && homes.iter().chain(&tables).all(|block| geometry.is_home(*block))
        );
    }
}
