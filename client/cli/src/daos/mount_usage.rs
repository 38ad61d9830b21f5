//! `daos filesystem stats` and `log`. They ask a mount, and no engine.

use std::{
    fmt::Write,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Subcommand;
use daos::clients::Latency;
use daos_program::{
    mount_usage::{CallStats, LOG, LogLine, LogPage, STATS, Stats},
    output::{Answer, Failure, print, print_json_line, show_latency, table, warn},
};
use daos_types::{show_size, text::escape};
use serde_json::json;

use super::options::ask_mount;

/// Rates are measured over this time.
const MEASURED: Duration = Duration::from_secs(1);
/// The pause after a page of the log that was empty.
const LOG_INTERVAL: Duration = Duration::from_millis(50);
/// A mount that takes longer is left out of a list of all.
const PATIENCE: Duration = Duration::from_secs(5);
/// Engines in a table.
const ENGINES_LISTED: usize = 20;

#[derive(Debug, Subcommand)]
pub enum MountUsage {
    /// A mount's calls and its requests to each engine: rates, errors and latencies.
    ///
    /// Rates and means are those of the next second, and the maximum that of about a minute. Totals begin with the mount, or its last upgrade.
    /// What the kernel answers from its own cache does not count.
    #[command(after_help = "Examples:\n  daos filesystem stats /mnt/home\n  \
                            daos filesystem stats --all --prometheus >daos.tmp && mv daos.tmp /var/lib/prometheus/node-exporter/daos.prom")]
    Stats {
        /// The folder where it is mounted.
        #[arg(required_unless_present = "all")]
        path: Option<PathBuf>,
        /// All mounts of this machine that you can reach.
        #[arg(long, conflicts_with = "path")]
        all: bool,
        /// Print the totals at once, in the text format of Prometheus.
        #[arg(long)]
        prometheus: bool,
    },
    /// Print each call that a mount serves from now on, until Ctrl-C. For root and the mount's owner.
    ///
    /// A line has time, user, thread, job, call, path, outcome, bytes, requests to engines, and duration. With -j each is a JSON object.
    /// The mount keeps 4,096 lines for a slow reader, and never waits for it.
    #[command(after_help = "Example: daos filesystem log /mnt/home | grep -w write")]
    Log {
        /// The folder where it is mounted.
        path: PathBuf,
    },
}

pub fn run(command: &MountUsage, json_wanted: bool) -> Result<Answer, Failure> {
    match command {
        MountUsage::Stats { path, prometheus, .. } => {
            let sample = || match path {
                Some(path) => Ok(vec![(real(path), ask(&real(path), STATS)?)]),
                None => all_mounts(),
            };
            let before = sample()?;
            if *prometheus {
                let text = metrics(&before);
                return Ok(Answer::new(json!({ "text": text }), text));
            }
            pause(MEASURED);
            let shown = sample()?.into_iter().filter_map(|(path, now)| {
                let (_, before) = before.iter().find(|(other, _)| *other == path)?;
                Some(rates(&path, before, &now))
            });
            let (mounts, texts): (Vec<_>, Vec<_>) = shown.unzip();
            let text = if texts.is_empty() { "no container is mounted".to_owned() } else { texts.join("\n") };
            Ok(Answer::new(json!({ "mounts": mounts }), text))
        }
        MountUsage::Log { path } => follow(&real(path), json_wanted),
    }
}

fn real(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

#[allow(clippy::disallowed_methods, reason = "these commands have no client")]
fn pause(time: Duration) {
    std::thread::sleep(time);
}

fn ask<T: serde::de::DeserializeOwned>(path: &Path, name: &str) -> Result<T, Failure> {
    ask_mount(path, name).map(|(answer, _)| answer).map_err(|failure| match super::options::query(path) {
        Ok(_) if failure.status == 13 => {
            Failure::new(13, "the log is only for root and the user who has mounted it")
        }
        Ok(_) => Failure::new(95, "this mount counts no calls; bring it up to date with dfuse --upgrade"),
        Err(_) => failure,
    })
}

/// The mounts that answer. One that is stopped, or another user's, must not keep the others from being listed.
fn all_mounts() -> Result<Vec<(PathBuf, Stats)>, Failure> {
    let (sender, answers) = std::sync::mpsc::channel();
    // A place may have several mounts above each other.
    for path in std::collections::BTreeSet::from_iter(
        daos_program::mounts::mounts()?.into_iter().map(|mount| mount.place),
    ) {
        let sender = sender.clone();
        std::thread::Builder::new()
            .spawn(move || drop(sender.send(ask(&path, STATS).map(|stats| (path, stats)))))?;
    }
    drop(sender);
    let mut all = Vec::from_iter(std::iter::from_fn(|| answers.recv_timeout(PATIENCE).ok()).flatten());
    all.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(all)
}

/// Calls in a second, and their mean. Without any that is the mean of all.
fn recent(now: &Latency, before: Option<&Latency>, seconds: f64) -> (u64, u64) {
    let before = before.copied().filter(|before| before.count <= now.count).unwrap_or_default();
    let count = now.count - before.count;
    let mean =
        now.sum_ns.wrapping_sub(before.sum_ns).checked_div(count).unwrap_or(now.sum_ns / now.count.max(1));
    ((count as f64 / seconds).round() as u64, mean)
}

fn rates(path: &Path, before: &Stats, now: &Stats) -> (serde_json::Value, String) {
    let seconds =
        Duration::from_nanos(now.clock_ns.saturating_sub(before.clock_ns)).max(MEASURED).as_secs_f64();
    let head = |titles: &[&str]| vec![Vec::from_iter(titles.iter().map(|title| (*title).to_owned()))];
    let mut call_rows = head(&["Call", "Calls/s", "Bytes/s", "Mean", "Max", "Total", "Errors", "Requests"]);
    let mut calls = serde_json::Map::new();
    for (name, call @ CallStats { latency, errors, bytes, requests }) in &now.calls {
        let earlier = before.calls.get(name).copied().unwrap_or_default();
        let (rate, mean) = recent(latency, Some(&earlier.latency), seconds);
        let byte_rate = (bytes.saturating_sub(earlier.bytes) as f64 / seconds) as u64;
        let figures =
            [rate.to_string(), show_size(byte_rate), show_latency(mean), show_latency(latency.max_ns)];
        let totals = [latency.count, *errors, *requests].map(|total| total.to_string());
        call_rows.push([name.clone()].into_iter().chain(figures).chain(totals).collect());
        calls.insert(
            name.clone(),
            json!({ "per_second": rate, "bytes_per_second": byte_rate, "mean_ns": mean, "totals": call }),
        );
    }
    let of_engine = |(name, latency)| (name, latency, recent(latency, before.engines.get(name), seconds));
    let mut slowest = Vec::from_iter(now.engines.iter().map(of_engine));
    slowest.sort_by_key(|(.., (_, mean))| std::cmp::Reverse(*mean));
    let (mut engine_rows, mut engines) =
        (head(&["Engine", "Requests/s", "Mean", "Max", "Total"]), serde_json::Map::new());
    for (name, latency, (rate, mean)) in slowest {
        engine_rows.push(vec![
            name.clone(),
            rate.to_string(),
            show_latency(mean),
            show_latency(latency.max_ns),
            latency.count.to_string(),
        ]);
        engines.insert(name.clone(), json!({ "per_second": rate, "mean_ns": mean, "totals": latency }));
    }
    engine_rows.truncate(1 + ENGINES_LISTED);
    let (path, container) = (path.to_string_lossy(), &now.container);
    let text =
        format!("{} on {}\n{}\n{}", escape(container), escape(&path), table(&call_rows), table(&engine_rows));
    (json!({ "path": path, "container": container, "calls": calls, "engines": engines }), text)
}

/// A value of a label. It is text as a terminal would show it.
fn label(value: &str) -> String {
    escape(value).replace('\\', "\\\\").replace('"', "\\\"")
}

fn metrics(mounts: &[(PathBuf, Stats)]) -> String {
    let seconds = |ns: u64| ns as f64 / 1e9;
    let mut families = std::collections::BTreeMap::<_, String>::new();
    for (path, stats) in mounts {
        let mount = format!(
            "mountpoint=\"{}\",container=\"{}\"",
            label(&path.to_string_lossy()),
            label(&stats.container)
        );
        let mut add = |family: (&'static str, &'static str), (key, name): (&str, &str), value: f64| {
            let _ = writeln!(
                families.entry(family).or_default(),
                "daos_mount_{}{{{mount},{key}=\"{}\"}} {value}",
                family.0,
                label(name)
            );
        };
        for (name, CallStats { latency, errors, bytes, requests }) in &stats.calls {
            let call = ("call", name.as_str());
            add(("calls_total", "Calls that the mount has served."), call, latency.count as f64);
            add(("call_seconds_total", "The time that they have taken."), call, seconds(latency.sum_ns));
            add(("call_errors_total", "Calls that have failed."), call, *errors as f64);
            add(("call_bytes_total", "Bytes of files that calls have moved."), call, *bytes as f64);
            add(("call_requests_total", "Requests that calls have sent to engines."), call, *requests as f64);
        }
        for (name, latency) in &stats.engines {
            let engine = ("engine", name.as_str());
            add(("engine_requests_total", "Requests to an engine."), engine, latency.count as f64);
            add(("engine_seconds_total", "The time that they have taken."), engine, seconds(latency.sum_ns));
        }
    }
    let family = |((name, help), samples)| {
        format!("# HELP daos_mount_{name} {help}\n# TYPE daos_mount_{name} counter\n{samples}")
    };
    families.into_iter().map(family).collect()
}

fn follow(path: &Path, json_wanted: bool) -> Result<Answer, Failure> {
    let mut from = 0;
    loop {
        let LogPage { next, dropped, lines } = ask(path, &format!("{LOG}{from}"))?;
        if from == 0 {
            warn(&format!("daos: following the calls of {}; Ctrl-C ends that", path.display()));
        }
        match (json_wanted, dropped) {
            (_, 0) => {}
            (true, _) => print_json_line(&json!({ "dropped": dropped }))?,
            (false, _) => {
                print(format!("{dropped} calls are left out: this reader was too slow\n").as_bytes())?
            }
        }
        match json_wanted {
            true => lines.iter().try_for_each(|line| print_json_line(&json!(line)))?,
            false => print(lines.iter().map(shown).collect::<String>().as_bytes())?,
        }
        if lines.len() < 100 {
            pause(LOG_INTERVAL);
        }
        from = next;
    }
}

fn shown(LogLine { time_ms, uid, pid, job, call, path, errno, bytes, requests, micros }: &LogLine) -> String {
    let (second, job) =
        (time_ms / 1000 % 86_400, job.as_ref().map_or_else(String::new, |job| format!(" job={job}")));
    let time =
        format!("{:02}:{:02}:{:02}.{:03}Z", second / 3600, second / 60 % 60, second % 60, time_ms % 1000);
    let outcome = if *errno == 0 { "ok".to_owned() } else { format!("errno={errno}") };
    format!(
        "{time} uid={uid} pid={pid}{job} {} {path} {outcome} bytes={bytes} requests={requests} {micros}µs\n",
        escape(call)
    )
}
