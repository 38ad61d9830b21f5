//! The closes of a pool that have begun at targets, and are not stored yet.
//!
//! A new leader has to finish them, and only targets remember them. Their numbers let a target forget all others.

use std::collections::{BTreeMap, BTreeSet};

use daos_dsm::rpc::target::CloseNumber;
use uuid::Uuid;

#[derive(Default)]
pub struct Closes {
    /// Chosen with the first close.
    series: Option<u64>,
    last: u64,
    number_of: BTreeMap<Uuid, u64>,
    unfinished: BTreeSet<u64>,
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

    /// Notes that the close of a handle is settled.
    pub(super) fn finish(&mut self, handle: Uuid) {
        if let Some(number) = self.number_of.remove(&handle) {
            self.unfinished.remove(&number);
        }
    }
}
