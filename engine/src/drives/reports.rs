//! What administrators and scrapers hear of the drives.

use std::{collections::BTreeMap, path::Path, rc::Rc, time::Duration};

use daos_drives::{Counts, DriveReport, Removal, Roles, State, Traffic};
use daos_dsm::rpc::node::{DriveEntry, DriveOperations, DriveRoles, DriveState};
use daos_types::show_size;
use daos_xstream::{
    Class, Clock, Env, Spawn,
    telemetry::{Counter, Gauge, Metrics},
};

use super::{Manager, medium};
use crate::{config::DriveConfig, fabric::NodeEnv};

const INTERVAL: Duration = Duration::from_secs(1);

/// The engine's drives, and those that its server file listed at the start and that it does not use.
pub async fn entries(manager: &Manager, listed: &[DriveConfig]) -> Vec<DriveEntry> {
    let mut entries: Vec<_> = manager.reports().await.into_iter().map(entry).collect();
    let removed = manager.removed_paths();
    let is_unused = |drive: &&DriveConfig| {
        entries.iter().map(|entry| &entry.path).chain(&removed).all(|path| Path::new(path) != drive.path)
    };
    let new = |drive: &DriveConfig| DriveEntry {
        path: drive.path.display().to_string(),
        class: medium::class_name(drive.class).to_owned(),
        roles: DriveRoles { wal: drive.wal, meta: drive.meta, data: drive.data },
        state: DriveState::New,
        ..DriveEntry::default()
    };
    // A listed path may also be unused because its drive has another one today.
    let surplus =
        listed.len().saturating_sub(entries.iter().filter(|entry| entry.state == DriveState::Normal).count());
    let unused: Vec<_> = listed.iter().rev().filter(is_unused).take(surplus).map(new).collect();
    entries.extend(unused.into_iter().rev());
    entries
}

fn entry(report: DriveReport) -> DriveEntry {
    let (Roles { wal, meta, data }, Traffic { reads, writes, flushes }) =
        (report.label.roles, report.traffic);
    let [reads, writes, flushes] =
        [reads, writes, flushes].map(|Counts { operations, errors, bytes, time }| DriveOperations {
            count: operations,
            errors,
            bytes,
            latency_sum_ns: time.as_nanos() as u64,
        });
    let (state, reason) = match report.state {
        State::Normal if report.is_leaving => (
            DriveState::Normal,
            format!("is being emptied: {} left", show_size(report.bytes - report.bytes_free)),
        ),
        State::Normal if report.bytes_unused > 0 => {
            let unused = show_size(report.bytes_unused);
            (
                DriveState::Normal,
                format!("was enlarged, and {unused} of it are unused; dmg storage grow takes them"),
            )
        }
        State::Normal => (DriveState::Normal, String::new()),
        State::Missing => (DriveState::Missing, "no device had its label when the engine started".to_owned()),
        State::Faulty(reason) => (DriveState::Faulty, reason),
    };
    DriveEntry {
        uuid: report.label.drive,
        path: report.path,
        class: report.class,
        roles: DriveRoles { wal, meta, data },
        total_bytes: report.bytes,
        free_bytes: if state == DriveState::Normal { report.bytes_free } else { 0 },
        state,
        reason,
        reads,
        writes,
        flushes,
    }
}

struct Published {
    bytes: Gauge,
    bytes_free: Gauge,
    errors: Counter,
}

/// Counts the drives that `dmg system check` names. An engine without drives has these too, so that alerts are the same for all.
pub struct Findings {
    out: Gauge,
    unused: Gauge,
    emulated: Gauge,
    changing: Gauge,
    blocked: Gauge,
}

impl Findings {
    pub fn new(metrics: &Metrics) -> Self {
        let help = "Drives that dmg system check names: not in use, emulated, enlarged or being emptied, or not to be emptied.";
        let [unused, emulated, changing, blocked] = ["unused", "emulated", "changing", "blocked"]
            .map(|kind| metrics.with("kind", kind).gauge("engine_drive_findings", help));
        let out = metrics.gauge("engine_drives_out", "Drives that are missing or faulty, and not replaced.");
        Self { out, unused, emulated, changing, blocked }
    }

    fn set(&self, manager: &Manager, drives: &[DriveEntry]) {
        let count =
            |is_one: &dyn Fn(&DriveEntry) -> bool| drives.iter().filter(|drive| is_one(drive)).count() as u64;
        let is_changing = |drive: &DriveEntry| drive.state == DriveState::Normal && !drive.reason.is_empty();
        self.out.set(count(&|drive| matches!(drive.state, DriveState::Missing | DriveState::Faulty)));
        self.unused.set(count(&|drive| drive.state == DriveState::New));
        self.emulated.set(count(&|drive| drive.class == DriveEntry::EMULATED));
        self.changing.set(count(&is_changing));
        self.blocked.set(count(&|drive| {
            is_changing(drive) && matches!(manager.removal(drive.uuid), Ok(Removal::Blocked(..)))
        }));
    }
}

/// Keeps the metrics of the drives up to date. `listed` are those of the server file.
pub fn publish(env: &NodeEnv, manager: Rc<Manager>, listed: Vec<DriveConfig>, metrics: Metrics) {
    let findings = Findings::new(&metrics);
    let (clock, mut published) = (env.clock().clone(), BTreeMap::<_, Published>::new());
    env.scheduler().spawn(Class::Background, "publish drives", async move {
        loop {
            let mut drives = entries(&manager, &listed).await;
            findings.set(&manager, &drives);
            drives.retain(|drive| drive.state != DriveState::New);
            for (_, gone) in
                published.extract_if(.., |uuid, _| drives.iter().all(|drive| drive.uuid != *uuid))
            {
                gone.bytes.set(0);
                gone.bytes_free.set(0);
            }
            for drive in drives {
                let shown = published.entry(drive.uuid).or_insert_with(|| {
                    let metrics = metrics.with("drive", drive.uuid.to_string());
                    Published {
                        bytes: metrics.gauge("engine_drive_bytes", "Bytes that a drive has for files."),
                        bytes_free: metrics
                            .gauge("engine_drive_free_bytes", "Bytes of a drive that no file has."),
                        errors: metrics.counter(
                            "engine_drive_errors_total",
                            "Reads, writes and flushes of a drive that have failed.",
                        ),
                    }
                });
                shown.bytes.set(drive.total_bytes);
                shown.bytes_free.set(drive.free_bytes);
                shown.errors.set(drive.errors());
            }
            clock.sleep_until(clock.now() + INTERVAL).await;
        }
    });
}
