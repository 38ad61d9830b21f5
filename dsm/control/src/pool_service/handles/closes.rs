//! The closes of a pool that have begun at targets, and are not stored yet.
//!
//! A new leader has to finish them, and only targets remember them. Their numbers let a target forget all others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use daos_dsm::rpc::target::CloseNumber;
use uuid::Uuid;

#[derive(Default)]
pub struct Closes {
    /// Chosen with the first close.
    series: Option<u64>,
    last: u64,
    number_of: BTreeMap<Uuid, u64>,
    unfinished: BTreeSet<u64>,
    /// Mark and number of the closes that wait to be settled. A later close finishes them too, in case their future is dropped.
    submitted: VecDeque<(u64, u64)>,
    submissions: u64,
}

impl Closes {
    /// The number of a handle's close. A close that is tried again keeps its number.
    pub(super) fn begin(&mut self, handle: Uuid, random: impl FnOnce() -> u64) -> CloseNumber {
        let number = *self.number_of.entry(handle).or_insert_with(|| {
            self.last += 1;
            self.last
        });
        self.unfinished.insert(number);
        let oldest = self.unfinished.first().copied().unwrap_or(number);
        CloseNumber { series: *self.series.get_or_insert_with(random), number, oldest }
    }

    /// Notes that the last command of a handle's close is submitted. Returns the mark for [`finish`](Self::finish).
    pub(super) fn submit(&mut self, handle: Uuid) -> u64 {
        self.submissions += 1;
        self.submitted.extend(self.number_of.remove(&handle).map(|number| (self.submissions, number)));
        self.submissions
    }

    /// Notes that all closes which were submitted up to `mark` are settled.
    pub(super) fn finish(&mut self, mark: u64) {
        let settled = self.submitted.partition_point(|(own, _)| *own <= mark);
        for (_, number) in self.submitted.drain(..settled) {
            self.unfinished.remove(&number);
        }
    }
}
