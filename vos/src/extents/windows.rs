//! A way along an array in windows that are bounded by the extents in them, not by their bytes.

use std::ops::Range;

use daos_umem::Heap;

use super::{
    Scratch,
    resolve::{Limit, resolve_at_most},
};
use crate::{Error, records::ArrayHead};

/// Some 0.8 ms of extents to look at. A single byte is always looked at whole.
const WINDOW: Limit = Limit { looked_at: 8192, candidates: 1024 };
/// Bytes of the first window.
const WINDOW_BYTES: u64 = 64 << 10;
/// A window without extents is followed by one that is so many times as long.
pub(crate) const EMPTY_GROWTH: u64 = 1024;

/// What is left of a range of an array.
#[derive(Clone, Debug)]
pub(crate) struct Windows {
    range: Range<u64>,
    length: u64,
}

impl Windows {
    pub fn new(range: Range<u64>) -> Self {
        Self { range, length: WINDOW_BYTES }
    }

    /// The same, but the first window is as large as its extents allow.
    pub fn at_once(range: Range<u64>) -> Self {
        Self { length: range.end - range.start.min(range.end), range }
    }

    /// Resolves the next window at `epochs`, as [`resolve`](super::resolve) does; gives it, or `None` at the end.
    pub fn next(
        &mut self,
        heap: &Heap,
        head: &ArrayHead,
        epochs: (u64, u64),
        scratch: &mut Scratch,
    ) -> Result<Option<Range<u64>>, Error> {
        while !self.range.is_empty() {
            let window = self.range.start..self.range.start.saturating_add(self.length).min(self.range.end);
            let limit = if self.length == 1 { Limit::NONE } else { WINDOW };
            if !resolve_at_most(limit, heap, Some(head), window.clone(), epochs, scratch)? {
                self.length = (self.length / 16).max(1);
                continue;
            }
            self.length = match scratch.candidates.len() {
                0 => self.length.saturating_mul(EMPTY_GROWTH),
                few if few < WINDOW.candidates / 8 => self.length.saturating_mul(8),
                _ => self.length,
            };
            self.range.start = window.end;
            return Ok(Some(window));
        }
        Ok(None)
    }
}
