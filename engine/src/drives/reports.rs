//! What administrators and scrapers hear of the drives.

use std::{collections::BTreeMap, path::Path, rc::Rc, time::Duration};

use daos_drives::{Counts, DriveReport, Roles, State, Traffic};
use daos_dsm::rpc::node::{DriveEntry, DriveOperations, DriveRoles, DriveState};
use daos_types::show_size;
use daos_xstream::{
    Class, Clock, Env, Spawn,
    telemetry::{Counter, Gauge, Metrics},
};

use super::{Manager, medium};
use crate::{
    config::{Config, DriveConfig},
    fabric::NodeEnv,
};

const INTERVAL: Duration = Duration::from_secs(1);

/// The engine's drives, and those that its server file listed at the start and that it does not use.
pub async fn entries(manager: &Manager, config: &Config) -> Vec<DriveEntry> {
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
    let surplus = config
        .drives
        .len()
        .saturating_sub(entries.iter().filter(|entry| entry.state == DriveState::Normal).count());
    let unused: Vec<_> = config.drives.iter().rev().filter(is_unused).take(surplus).map(new).collect();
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

/// An engine without drives has it too, so that alerts are the same for all.
pub fn out_gauge(metrics: &Metrics) -> Gauge {
    metrics.gauge("engine_drives_out", "Drives that are missing or faulty, and not replaced.")
}

/// Keeps the metrics of the drives up to date.
pub fn publish(env: &NodeEnv, manager: Rc<Manager>, metrics: Metrics) {
    let out = out_gauge(&metrics);
    let (clock, mut published) = (env.clock().clone(), BTreeMap::<_, Published>::new());
    env.scheduler().spawn(Class::Background, "publish drives", async move {
        loop {
            let drives: Vec<_> = manager.reports().await.into_iter().map(entry).collect();
            out.set(drives.iter().filter(|drive| drive.state != DriveState::Normal).count() as u64);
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
