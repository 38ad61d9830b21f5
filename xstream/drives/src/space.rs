//! The free clusters of one drive. They are not stored: the file table implies them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// Free runs. No two touch.
#[derive(Default)]
pub struct Space {
    /// Lengths by start, and both by length.
    by_start: BTreeMap<u32, u32>,
    by_length: BTreeSet<(u32, u32)>,
    free: u32,
}

impl Space {
    pub fn new(clusters: Range<u32>) -> Self {
        let mut space = Self::default();
        space.insert(clusters);
        space
    }

    pub fn free(&self) -> u32 {
        self.free
    }

    fn insert(&mut self, clusters: Range<u32>) {
        let count = clusters.len() as u32;
        if count > 0 {
            self.by_start.insert(clusters.start, count);
            self.by_length.insert((count, clusters.start));
            self.free += count;
        }
    }

    /// Removes the run that begins there, if one does. Returns its length.
    fn remove(&mut self, start: u32) -> u32 {
        let count = self.by_start.remove(&start).unwrap_or(0);
        self.by_length.remove(&(count, start));
        self.free -= count;
        count
    }

    fn before(&self, cluster: u32) -> Option<Range<u32>> {
        self.by_start.range(..cluster).next_back().map(|(start, count)| *start..start + count)
    }

    /// Takes just these clusters. False: they are not all free.
    pub fn claim(&mut self, clusters: Range<u32>) -> bool {
        let around = |run: &Range<u32>| run.start <= clusters.start && clusters.end <= run.end;
        let Some(run) = self.before(clusters.end).filter(around) else { return false };
        self.remove(run.start);
        self.insert(run.start..clusters.start);
        self.insert(clusters.end..run.end);
        true
    }

    /// Takes up to `count` clusters in a row: at `near` if that is free, or else the best fit.
    pub fn take(&mut self, count: u32, near: Option<u32>) -> Option<Range<u32>> {
        let fitting =
            || self.by_length.range((count, 0)..).next().or(self.by_length.last()).map(|(_, start)| *start);
        let start = near.filter(|near| self.by_start.contains_key(near)).or_else(fitting)?;
        let length = self.remove(start);
        let end = start + length.min(count);
        self.insert(end..start + length);
        Some(start..end)
    }

    pub fn give(&mut self, mut clusters: Range<u32>) {
        if let Some(run) = self.before(clusters.end) {
            assert!(run.end <= clusters.start, "a cluster is freed once");
            if run.end == clusters.start {
                clusters.start -= self.remove(run.start);
            }
        }
        clusters.end += self.remove(clusters.end);
        self.insert(clusters);
    }
}
