//! Where the clusters of one file lie.

use std::{collections::BTreeMap, ops::Range};

use serde::{Deserialize, Serialize};

use crate::CLUSTER_BYTES;

/// Clusters in a row on one drive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub drive: u8,
    pub start: u32,
    pub count: u32,
}

impl Run {
    pub fn end(&self) -> u32 {
        self.start + self.count
    }

    pub fn bytes(&self) -> Range<u64> {
        u64::from(self.start) * CLUSTER_BYTES..u64::from(self.end()) * CLUSTER_BYTES
    }

    fn skip(self, count: u32) -> Self {
        Self { start: self.start + count, count: self.count - count, ..self }
    }
}

/// Runs, by the number of their first cluster in the file.
#[derive(Clone, Debug, Default)]
pub struct Extents {
    runs: BTreeMap<u32, Run>,
    /// Clusters on each drive that has some.
    counts: BTreeMap<u8, u32>,
}

impl Extents {
    pub fn runs(&self) -> impl ExactSizeIterator<Item = (u32, Run)> {
        self.runs.iter().map(|(at, run)| (*at, *run))
    }

    pub fn clusters(&self) -> u32 {
        self.counts.values().sum()
    }

    /// The drives that have clusters of the file, one bit each.
    pub fn drives(&self) -> u64 {
        self.counts.keys().fold(0, |all, drive| all | 1 << drive)
    }

    /// The cluster behind the last one that the file has.
    pub fn end(&self) -> u32 {
        self.runs.last_key_value().map_or(0, |(at, run)| at + run.count)
    }

    /// The last run that begins before a cluster.
    pub fn before(&self, cluster: u32) -> Option<(u32, Run)> {
        self.runs.range(..cluster).next_back().map(|(at, run)| (*at, *run))
    }

    /// Divides clusters into runs and holes.
    pub fn parts(&self, mut clusters: Range<u32>) -> impl Iterator<Item = (Range<u32>, Option<Run>)> {
        std::iter::from_fn(move || {
            let first = clusters.clone().next()?;
            let found = self.before(first + 1).filter(|(at, run)| first < at + run.count);
            clusters.start = match found {
                Some((at, run)) => (at + run.count).min(clusters.end),
                None => self.runs.range(clusters.clone()).next().map_or(clusters.end, |(at, _)| *at),
            };
            let run = found.map(|(at, run)| Run { count: clusters.start - first, ..run.skip(first - at) });
            Some((first..clusters.start, run))
        })
    }

    pub fn is_hole(&self, clusters: Range<u32>) -> bool {
        self.parts(clusters).all(|(_, run)| run.is_none())
    }

    /// Puts a run into a hole.
    pub fn assign(&mut self, at: u32, run: Run) {
        assert!(self.is_hole(at..at + run.count), "a cluster of a file lies in one place");
        *self.counts.entry(run.drive).or_default() += run.count;
        match self.runs.range_mut(..at).next_back() {
            Some((first, last))
                if (first + last.count, last.drive, last.end()) == (at, run.drive, run.start) =>
            {
                last.count += run.count
            }
            _ => drop(self.runs.insert(at, run)),
        }
    }

    /// Makes a hole, and returns what was there.
    pub fn release(&mut self, clusters: Range<u32>) -> Vec<Run> {
        for cut in [clusters.start, clusters.end] {
            if let Some((at, run)) = self.before(cut).filter(|(at, run)| cut < at + run.count) {
                self.runs.extend([(at, Run { count: cut - at, ..run }), (cut, run.skip(cut - at))]);
            }
        }
        let released: Vec<Run> = self.runs.extract_if(clusters, |_, _| true).map(|(_, run)| run).collect();
        released.iter().for_each(|run| *self.counts.entry(run.drive).or_default() -= run.count);
        self.counts.retain(|_, count| *count > 0);
        released
    }
}

/// The clusters that bytes of a file touch.
pub fn clusters_of(bytes: &Range<u64>) -> Range<u32> {
    match bytes.is_empty() {
        true => 0..0,
        false => (bytes.start / CLUSTER_BYTES) as u32..bytes.end.div_ceil(CLUSTER_BYTES) as u32,
    }
}
