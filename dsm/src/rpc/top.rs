//! The busiest users and containers: bodies of MANAGEMENT / TOP, and what targets tell the leader for it.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::control::Label;

/// Rates are measured over at least this time.
pub const SPAN_MIN: Duration = Duration::from_secs(1);
/// A measurement that began longer ago says little about the present, and begins again.
pub const SPAN_MAX: Duration = Duration::from_secs(10);
/// So many users are listed, and as many containers.
pub const LISTED_MAX: usize = 20;

/// For the order of a list, so many bytes count as one call.
const BYTES_PER_CALL: u64 = 32 << 10;

/// Work on objects in one second, rounded up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rates {
    /// Requests.
    pub calls: u64,
    /// Those of them that had to wait, because they exceeded a fair share.
    pub queued: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Bytes written, without their copies.
    pub written_bytes: u64,
}

impl Rates {
    fn add(&mut self, other: Self) {
        self.calls = self.calls.saturating_add(other.calls);
        self.queued = self.queued.saturating_add(other.queued);
        self.read_bytes = self.read_bytes.saturating_add(other.read_bytes);
        self.written_bytes = self.written_bytes.saturating_add(other.written_bytes);
    }

    fn work(&self) -> u64 {
        self.calls.saturating_add(self.read_bytes.saturating_add(self.written_bytes) / BYTES_PER_CALL)
    }
}

/// The busiest of one target, or of several. It fits into a message of every fabric.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Busiest {
    /// By user ID, the busiest first.
    pub users: Vec<(u32, Rates)>,
    /// By pool and container, the busiest first.
    pub containers: Vec<((Uuid, Uuid), Rates)>,
}

impl Busiest {
    /// Sums the rates of each name, and keeps the [`LISTED_MAX`] busiest. Idle ones are left out.
    pub fn of(users: Vec<(u32, Rates)>, containers: Vec<((Uuid, Uuid), Rates)>) -> Self {
        Self { users: ranked(users), containers: ranked(containers) }
    }
}

fn ranked<K: Ord>(rates: Vec<(K, Rates)>) -> Vec<(K, Rates)> {
    let mut sums = BTreeMap::<K, Rates>::new();
    for (name, rates) in rates.into_iter().filter(|(_, rates)| rates.work() > 0) {
        sums.entry(name).or_default().add(rates);
    }
    let mut list = Vec::from_iter(sums);
    list.sort_by_key(|(_, rates)| Reverse(rates.work()));
    list.truncate(LISTED_MAX);
    list
}

/// The reply to MANAGEMENT / TOP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Top {
    /// By the ID of the user who has opened the container, the busiest first.
    pub users: Vec<(u32, Rates)>,
    /// The busiest first.
    pub containers: Vec<BusyContainer>,
    /// Targets that are left out, because they did not answer.
    pub silent_targets: u32,
    /// Targets that are left out, because they have only begun to measure.
    pub measuring_targets: u32,
}

/// A container of [`Top`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BusyContainer {
    /// Its pool.
    pub pool: Uuid,
    /// That pool's label.
    pub pool_label: Option<Label>,
    /// The container.
    pub container: Uuid,
    /// Its label.
    pub label: Option<Label>,
    /// The work of all its users.
    pub rates: Rates,
}

impl BusyContainer {
    /// `POOL/CONTAINER`, with labels where there are any.
    pub fn name(&self) -> String {
        let name =
            |label: &Option<Label>, uuid: Uuid| label.as_ref().map_or(uuid.to_string(), Label::to_string);
        format!("{}/{}", name(&self.pool_label, self.pool), name(&self.label, self.container))
    }
}
