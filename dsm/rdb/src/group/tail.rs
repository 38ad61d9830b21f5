//! Entries that have left the log, kept in the leader's memory while a replica installs a snapshot.
//!
//! Under load the log goes round before that is done. Without them the replica would need one snapshot after the other.

use std::collections::VecDeque;

use raft::eraftpb::Entry;

/// About the size of the largest snapshot. Beyond it a new snapshot is cheaper.
const BYTES_MAX: usize = 96 << 20;

pub struct Tail {
    /// Index and term of the entry before the first.
    pub before: (u64, u64),
    pub entries: VecDeque<Entry>,
    bytes: usize,
}

fn bytes_of(entry: &Entry) -> usize {
    size_of::<Entry>() + entry.data.len()
}

impl Tail {
    pub fn after(before: (u64, u64)) -> Self {
        Self { before, entries: VecDeque::new(), bytes: 0 }
    }

    pub fn push(&mut self, entry: Entry) {
        assert_eq!(entry.index, self.before.0 + self.entries.len() as u64 + 1, "the tail has no gap");
        self.bytes += bytes_of(&entry);
        self.entries.push_back(entry);
        self.trim(0);
    }

    /// Drops the entries up to `index`, and those for which there is no room.
    pub fn trim(&mut self, index: u64) {
        while (self.before.0 < index || self.bytes > BYTES_MAX)
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= bytes_of(&oldest);
            self.before = (oldest.index, oldest.term);
        }
    }
}
