//! How fast this engine's link and drives have been of late. The leader compares that with the others.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use daos_dsm::rpc::{
    clients::Claim,
    gather::{Kind, Spread, Timing},
    node::{DriveEntry, DriveOperations, DriveState},
};
use daos_xstream::Time;

/// A link's figure is the best of so many probes. Each has another peer, so a slow peer taints nobody.
const PROBES: usize = 3;
/// Older measurements do not count.
const AGE_MAX: Duration = Duration::from_secs(27);
/// A drive's figure is its mean over at least this time, and over at least so many operations.
const SPAN_MIN: Duration = Duration::from_secs(14);
const OPERATIONS_MIN: u64 = 20;

/// The counts of an engine at one moment.
struct Totals {
    at: Time,
    bytes_served: u64,
    drives: Vec<DriveEntry>,
}

/// The last measurements, the newest first.
#[derive(Default)]
pub(crate) struct Speeds {
    probes: RefCell<VecDeque<(Time, Duration)>>,
    totals: RefCell<VecDeque<Totals>>,
}

fn operations(drive: &DriveEntry) -> [(&'static str, DriveOperations); 3] {
    [("read", drive.reads), ("write", drive.writes), ("flush", drive.flushes)]
}

impl Speeds {
    pub fn note_probe(&self, now: Time, took: Duration) {
        let mut probes = self.probes.borrow_mut();
        probes.push_front((now, took));
        probes.truncate(PROBES);
    }

    pub fn note_totals(&self, at: Time, bytes_served: u64, drives: Vec<DriveEntry>) {
        let mut totals = self.totals.borrow_mut();
        totals.push_front(Totals { at, bytes_served, drives });
        totals.retain(|totals| at.since(totals.at) <= AGE_MAX);
    }

    /// The figures of engine `rank`.
    pub fn spreads(&self, rank: u32, now: Time) -> BTreeMap<Kind, Spread> {
        let (probes, totals, mut spreads) =
            (self.probes.borrow(), self.totals.borrow(), BTreeMap::<_, Spread>::new());
        let Some((new, old)) =
            totals.front().zip(totals.back()).filter(|(new, _)| now.since(new.at) <= AGE_MAX)
        else {
            return spreads;
        };
        let span = new.at.since(old.at);
        let rate = |bytes: u64| (bytes as f64 / span.as_secs_f64().max(1.0)) as u64;
        let recent = Vec::from_iter(probes.iter().filter(|(at, _)| now.since(*at) <= AGE_MAX));
        if let Some(best) = recent.iter().map(|(_, took)| took).min().filter(|_| recent.len() == PROBES) {
            let (micros, bytes_per_second) =
                (best.as_micros() as u64, rate(new.bytes_served.saturating_sub(old.bytes_served)));
            spreads.entry(Kind::Link).or_default().add(Timing {
                rank,
                path: Claim::default(),
                micros,
                bytes_per_second,
            });
        }
        for drive in new.drives.iter().filter(|drive| drive.state == DriveState::Normal && span >= SPAN_MIN) {
            let Some(before) = old.drives.iter().find(|before| before.uuid == drive.uuid) else { continue };
            let bytes = |drive: &DriveEntry| drive.reads.bytes + drive.writes.bytes;
            let bytes_per_second = rate(bytes(drive).saturating_sub(bytes(before)));
            for ((operation, total), (_, earlier)) in operations(drive).into_iter().zip(operations(before)) {
                let count @ OPERATIONS_MIN.. = total.count.saturating_sub(earlier.count) else { continue };
                let micros = total.latency_sum_ns.saturating_sub(earlier.latency_sum_ns) / count / 1000;
                let class = Claim::new(&format!("{} {}", drive.class, drive.roles));
                let timing = Timing { rank, path: Claim::end_of(&drive.path), micros, bytes_per_second };
                spreads
                    .entry(Kind::Drive { class, operation: Claim::new(operation) })
                    .or_default()
                    .add(timing);
            }
        }
        spreads
    }
}
