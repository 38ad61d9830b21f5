//! Which pages of the arena differ from their homes, and which of them a checkpoint has still to copy.
//!
//! A checkpoint copies what is dirty when it begins, and nothing else: it would never catch up with writers if it went after every page
//! that becomes dirty meanwhile. A page that was copied stays in memory until it is at home.

use crate::{PAGE_BYTES, PageCache};

/// A bit per page.
#[derive(Default)]
pub(crate) struct DirtyPages {
    words: Vec<u64>,
    /// The words that have become dirty since a checkpoint began; some of them twice.
    listed: Vec<usize>,
    count: u64,
    /// Of the dirty pages, the ones that the running checkpoint has still to copy: (word, bits), descending.
    due: Vec<(usize, u64)>,
    due_count: u64,
    /// Pages that were copied, and are not at home yet; ascending.
    writing: Vec<u64>,
    /// The cache that counts both kinds against its limit.
    cache: Option<PageCache>,
}

impl DirtyPages {
    /// Has another cache count the pages from now on, or none.
    pub fn count_in(&mut self, cache: Option<PageCache>) {
        self.charge(-(self.held() as i64));
        self.cache = cache;
        self.charge(self.held() as i64);
    }

    #[inline]
    fn charge(&self, pages: i64) {
        if let Some(cache) = &self.cache {
            cache.charge_dirty(pages);
        }
    }

    /// The cache that counts the pages.
    #[inline]
    pub fn cache(&self) -> Option<&PageCache> {
        self.cache.as_ref()
    }

    /// Whether the cache wants these pages written.
    #[inline]
    pub fn wants_checkpoint(&self) -> bool {
        self.cache.as_ref().is_some_and(|cache| cache.wants_checkpoint(self.held()))
    }

    /// Marks the pages that `length` bytes from `offset` touch.
    #[inline]
    pub fn mark(&mut self, offset: u64, length: u64) {
        if length == 0 {
            return;
        }
        for page in offset / PAGE_BYTES..(offset + length).div_ceil(PAGE_BYTES) {
            if !self.is_dirty(page) {
                self.insert(page);
            }
        }
    }

    #[inline]
    fn insert(&mut self, page: u64) {
        let word = (page / 64) as usize;
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        if self.words[word] == 0 {
            self.listed.push(word);
        }
        self.words[word] |= 1 << (page % 64);
        self.count += 1;
        self.charge(1);
    }

    #[inline]
    fn is_dirty(&self, page: u64) -> bool {
        self.words.get((page / 64) as usize).is_some_and(|bits| bits >> (page % 64) & 1 == 1)
    }

    /// Whether only memory has the page as it is.
    pub fn holds(&self, page: u64) -> bool {
        self.is_dirty(page) || self.writing.binary_search(&page).is_ok()
    }

    /// Begins a checkpoint: what is dirty now is due.
    pub fn begin_checkpoint(&mut self) {
        assert!(self.due.is_empty(), "one checkpoint at a time");
        self.listed.sort_unstable();
        self.listed.dedup();
        self.due.extend(self.listed.drain(..).rev().map(|word| (word, self.words[word])));
        self.due_count = self.count;
    }

    /// The first page that is due.
    #[inline]
    pub fn next_due(&self) -> Option<u64> {
        self.due.last().map(|&(word, bits)| word as u64 * 64 + u64::from(bits.trailing_zeros()))
    }

    /// The first page that is due has been copied.
    pub fn copied(&mut self) {
        let page = self.next_due().expect("a page is due");
        let (word, bits) = self.due.last_mut().expect("a page is due");
        let (word, bit) = (*word, 1 << (page % 64));
        *bits &= !bit;
        self.words[word] &= !bit;
        if *bits == 0 {
            self.due.pop();
            // Pages that became dirty beside due ones have not listed their word.
            self.listed.extend((self.words[word] != 0).then_some(word));
        }
        (self.due_count, self.count) = (self.due_count - 1, self.count - 1);
        self.writing.push(page);
    }

    /// The pages that were copied are at home. Gives them.
    pub fn written(&mut self) -> Vec<u64> {
        self.charge(-(self.writing.len() as i64));
        std::mem::take(&mut self.writing)
    }

    /// How many pages are due.
    pub fn due_count(&self) -> u64 {
        self.due_count
    }

    /// How many pages are dirty.
    pub fn count(&self) -> u64 {
        self.count
    }

    #[inline]
    fn held(&self) -> u64 {
        self.count + self.writing.len() as u64
    }
}

impl Drop for DirtyPages {
    fn drop(&mut self) {
        self.count_in(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checkpoint(dirty: &mut DirtyPages) -> Vec<u64> {
        while dirty.next_due().is_some() {
            dirty.copied();
        }
        dirty.written()
    }

    #[test]
    fn pages_are_taken_once_and_in_order() {
        let mut dirty = DirtyPages::default();
        dirty.mark(200 * PAGE_BYTES, PAGE_BYTES);
        dirty.mark(4095, 2);
        dirty.mark(0, 1);
        dirty.mark(5, 0);
        assert_eq!((dirty.count(), dirty.due_count(), dirty.next_due()), (3, 0, None));
        dirty.begin_checkpoint();
        assert_eq!(dirty.due_count(), 3);
        dirty.copied();
        assert!(dirty.holds(0), "it is not at home yet");
        assert_eq!(checkpoint(&mut dirty), [0, 1, 200]);
        assert_eq!((dirty.holds(0), dirty.count(), dirty.due_count()), (false, 0, 0));
    }

    /// A checkpoint went after the pages that became dirty while it ran, a few at a time, and took half as long again.
    #[test]
    fn what_becomes_dirty_during_a_checkpoint_is_left_for_the_next() {
        let mut dirty = DirtyPages::default();
        dirty.mark(10 * PAGE_BYTES, 2 * PAGE_BYTES);
        dirty.begin_checkpoint();
        dirty.mark(11 * PAGE_BYTES, 2 * PAGE_BYTES);
        assert_eq!(checkpoint(&mut dirty), [10, 11]);
        // Dirty again, after its copy was taken.
        dirty.mark(10 * PAGE_BYTES, 1);
        dirty.begin_checkpoint();
        assert_eq!(checkpoint(&mut dirty), [10, 12]);
    }
}
