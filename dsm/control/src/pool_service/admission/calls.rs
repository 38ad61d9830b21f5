//! The newest requests that have changed something, so that a repeat changes nothing.
//!
//! Without this log a late repeat would overwrite another client's newer change, or create a destroyed container again.
//!
//! # Invariants
//!
//! * Entries leave the log oldest first. So a request that is younger than the oldest entry, and not in the log, was never applied.
//! * The log's clock goes on from the newest entry when a leader loads it. It never runs ahead of real time, so ages are never overstated.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Batch, Table};
use daos_xstream::Time;
use serde::{Deserialize, Serialize};

use crate::records;

/// Requests that one log remembers.
pub(super) const KNOWN_MAX: usize = 4096;

/// Where the clock of a new log starts. Entries that were stored without a time have 0, and so count as this old.
const FIRST_MS: u64 = 24 * 3600 * 1000;

/// A request that was applied. Older records hold only the first field.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Entry {
    request: u64,
    /// When, on the log's clock.
    at_ms: u64,
    /// The number that its reply has told, if any.
    outcome: u64,
}

/// The log of one pool, or of the system.
pub struct Calls {
    /// What the keys of its records begin with.
    prefix: Vec<u8>,
    /// Outcomes by request.
    known: BTreeMap<u64, u64>,
    /// The entries with their places, oldest first.
    order: VecDeque<(u64, Entry)>,
    /// The log's clock showed `opened_ms` at `opened`.
    opened: Time,
    opened_ms: u64,
}

impl Calls {
    /// An empty log.
    pub fn new(prefix: Vec<u8>, now: Time) -> Self {
        Self { prefix, known: BTreeMap::new(), order: VecDeque::new(), opened: now, opened_ms: FIRST_MS }
    }

    /// Adds a stored entry, after all older ones.
    pub fn load(&mut self, key: &[u8], value: &[u8]) -> Result<(), Refusal> {
        let place = key.last_chunk().map_or(0, |place| u64::from_be_bytes(*place));
        let entry: Entry = records::decode_grown(value)?;
        self.opened_ms = self.opened_ms.max(entry.at_ms);
        self.add(place, entry);
        Ok(())
    }

    /// The outcome of a request, if the log has it.
    pub fn outcome(&self, request: u64) -> Option<u64> {
        self.known.get(&request).copied()
    }

    /// Whether the log has every request that was applied within the last `age`.
    pub fn covers(&self, age: Duration, now: Time) -> bool {
        match self.order.front() {
            Some((_, oldest)) if self.order.len() >= KNOWN_MAX => {
                // One millisecond less, because both times are rounded down.
                Duration::from_millis(self.clock_ms(now).saturating_sub(oldest.at_ms + 1)) > age
            }
            _ => true,
        }
    }

    /// Adds a request to `batch`, and to the log once `submit` has stored the batch.
    pub fn store(
        &mut self,
        (request, outcome): (u64, u64),
        now: Time,
        mut batch: Batch,
        submit: impl FnOnce(Batch) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        assert!(request != 0 && self.outcome(request).is_none(), "a request is logged once");
        let entry = Entry { request, at_ms: self.clock_ms(now), outcome };
        let place = self.order.back().map_or(0, |(last, _)| last + 1);
        let evicted = self.order.front().copied().filter(|_| self.order.len() >= KNOWN_MAX);
        batch.put(Table::Main, self.key(place), records::encode(&entry));
        if let Some((place, _)) = evicted {
            batch.remove(Table::Main, self.key(place));
        }
        submit(batch)?;
        if let Some((_, oldest)) = evicted {
            self.order.pop_front();
            self.known.remove(&oldest.request);
        }
        self.add(place, entry);
        Ok(())
    }

    fn add(&mut self, place: u64, entry: Entry) {
        self.known.insert(entry.request, entry.outcome);
        self.order.push_back((place, entry));
    }

    fn key(&self, place: u64) -> Vec<u8> {
        [&self.prefix[..], &place.to_be_bytes()].concat()
    }

    fn clock_ms(&self, now: Time) -> u64 {
        self.opened_ms + now.since(self.opened).as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_without_a_time_are_known_and_count_as_old() {
        let mut calls = Calls::new(Vec::new(), Time(0));
        for place in 0..KNOWN_MAX as u64 {
            calls.load(&place.to_be_bytes(), &records::encode(&(place + 1))).expect("an old record");
        }
        assert!(calls.outcome(1).is_some() && calls.covers(Duration::from_secs(3600), Time(0)));
    }
}
