//! `daos_perf`: the speed of an engine as a client sees it, beside the limits of the machine.

#![forbid(unsafe_code)]

mod cases;
mod echo;
mod engine;
mod files;
mod idle;
mod load;
mod metadata;
mod parity;
mod random;
mod socket_echo;
mod spread;

use std::{cell::OnceCell, path::PathBuf, time::Duration};

use anyhow::{Context, ensure};
use clap::{Parser, ValueEnum};
use daos_bench::{
    limits::{copy_and_checksum_per_s, durable_write_us, nanoseconds, slowest_durable_write_us},
    machine,
    report::{Printer, Row, latencies},
};

use crate::{echo::Echo, engine::Engine};

/// Measures an engine as a client on the same machine sees it: engine on the first core, client on the second.
///
/// By itself it starts a development engine with one target in a temporary folder, and makes a pool and a container. It
/// removes all of it at the end. Each case prints its rate, its latencies in microseconds, and the engine's CPU time
/// per operation. The line below shows the limit that was measured in the same run, the ratio, and whether the goal was
/// reached.
///
/// Cases: engine-start, null-rpc, kv-update, kv-update-durable, kv-fetch, array-write, array-read, idle-cpu, wake-after-idle,
/// wake-after-idle-raw (what a raw echo takes whose far side sleeps in between). Cases that write have a row more, such as
/// kv-update-slowest: their slowest call, beside the slowest write of the disk itself.
/// In timed containers, where every call is on media when it returns: file-create, file-stat, file-remove, and kv-overwrite and
/// file-overwrite in a pool that holds some twenty versions.
/// Metadata, which replicas agree on if there are several: metadata-update (attributes of a pool), epoch-commit, container-open-close.
/// Only if asked for: spread-put and spread-get, values of 4 KiB on all targets, with the copies that the pool has. And parity-arithmetic,
/// and random-read: 4 KiB of a large array, which bench/storage_node.py puts beside fio.
/// Limits: a raw echo (a socket, or libfabric's shm beside `local`), a raw write + fdatasync, memcpy + CRC32C.
///
/// Examples:
///   daos_perf                                     everything, over both fabrics
///   daos_perf --fabric local --case kv-update     one case
///   daos_perf --dir /var/tmp/daos --pool tank     an engine that runs already
#[derive(Parser)]
#[command(version, verbatim_doc_comment)]
struct Arguments {
    /// Fabrics to measure; may be given more than once.
    #[arg(long, value_enum, default_values_t = [FabricName::Local, FabricName::Tcp])]
    fabric: Vec<FabricName>,
    /// How long each case runs, in seconds.
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
    /// Only the cases whose name contains this; may be given more than once.
    #[arg(long = "case", value_name = "TEXT")]
    cases: Vec<String>,
    /// Folder of an engine that runs already. Default: start one.
    #[arg(long, requires = "pool")]
    dir: Option<PathBuf>,
    /// Pool of that engine to make a container in.
    #[arg(long, requires = "dir")]
    pool: Option<String>,
    /// Where the folder of an engine of our own is made: on the disk to be measured.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    scratch: PathBuf,
    /// Core of the client and of the near side of echoes; the other side is on core 0.
    #[arg(long, default_value_t = 1)]
    client_core: usize,
    /// Print one JSON object per case and line.
    #[arg(short, long)]
    json: bool,
    /// Be the far side of an echo over this libfabric provider, or `socket`.
    #[arg(long, hide = true)]
    echo_server: Option<String>,
    /// As that far side, sleep while there is nothing to do.
    #[arg(long, hide = true)]
    echo_parks: bool,
    /// Run an engine in this folder until the input ends, then remove both.
    #[arg(long, hide = true)]
    keep_engine: Option<PathBuf>,
}

/// The way to the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum FabricName {
    /// Shared memory.
    Local,
    /// libfabric's `tcp;ofi_rxm` over loopback.
    Tcp,
}

/// What was asked for, and the limits of the machine.
struct Bench {
    seconds: f64,
    cases: Vec<String>,
    printer: Printer,
    /// A folder on the disk that is measured.
    scratch: PathBuf,
    /// Median of a raw durable write there.
    durable_us: f64,
    /// The slowest raw durable write there, once somebody has asked.
    slowest_us: OnceCell<f64>,
}

impl Bench {
    fn wants(&self, case: &str) -> bool {
        self.cases.is_empty() || self.cases.iter().any(|wanted| case.contains(wanted.as_str()))
    }

    fn wants_any(&self, cases: &[&str]) -> bool {
        cases.iter().any(|case| self.wants(case))
    }

    fn print(&self, row: &Row) {
        self.printer.print(row);
    }

    /// Prints the slowest call of a row as one of its own, beside the slowest write of the disk. Nobody should wait for longer than
    /// the disk makes him, or than a person notices.
    fn print_slowest(&self, row: &Row) -> anyhow::Result<()> {
        const UNNOTICED_US: f64 = 200_000.0;
        let disk_us = match self.slowest_us.get() {
            Some(disk_us) => *disk_us,
            None => {
                let duration = Duration::from_secs_f64(self.seconds);
                let disk_us = slowest_durable_write_us(&self.scratch, duration)?;
                *self.slowest_us.get_or_init(|| disk_us)
            }
        };
        let slowest_us = row.max_us;
        let slowest = Row {
            case: format!("{}-slowest", row.case),
            ops_per_s: 1e6 / slowest_us,
            p50_us: slowest_us,
            p99_us: slowest_us,
            p999_us: slowest_us,
            cpu_us_per_op: 0.0,
            allocations_per_op: None,
            limit: None,
            ..row.clone()
        };
        let mut slowest = slowest.latency_limit("slowest raw 4 KiB write + fdatasync", disk_us, 3.0);
        if let Some(limit) = &mut slowest.limit {
            limit.goal = Some("<= 3, or 200 ms".to_owned());
            limit.reached = Some(limit.ratio <= 3.0 || slowest_us <= UNNOTICED_US);
        }
        self.print(&slowest);
        Ok(())
    }

    /// Blocks of `bytes` per second that a core copies and checksums.
    fn copy_per_s(&self, bytes: usize) -> f64 {
        copy_and_checksum_per_s(bytes, 256 << 20, Duration::from_millis(200))
    }
}

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    if let Some(provider) = &arguments.echo_server {
        return echo::serve(provider, arguments.echo_parks);
    }
    if let Some(folder) = &arguments.keep_engine {
        return engine::keep(folder);
    }
    ensure!(arguments.seconds > 0.0, "--seconds must be more than 0");
    let engine = match (&arguments.dir, arguments.pool) {
        (Some(dir), Some(pool)) => Engine::running(dir, pool),
        _ => Engine::start(&arguments.scratch)?,
    };
    machine::pin(arguments.client_core)
        .with_context(|| format!("pinning this client to core {}", arguments.client_core))?;
    let mut bench = Bench {
        seconds: arguments.seconds,
        cases: arguments.cases,
        printer: Printer { json: arguments.json },
        scratch: arguments.scratch.clone(),
        durable_us: 0.0,
        slowest_us: OnceCell::new(),
    };
    if bench.wants("kv-update-durable") {
        // The best of several, as for the echo.
        bench.durable_us = f64::INFINITY;
        for _ in 0..3 {
            let writes = (700.0 * bench.seconds) as u32 + 20;
            bench.durable_us = bench.durable_us.min(durable_write_us(&arguments.scratch, writes)?);
        }
    }
    if let Some(took) = engine.started_in().filter(|_| bench.wants("engine-start")) {
        print_start(&bench, took);
    }
    if !bench.cases.is_empty() && bench.wants(parity::CASE) {
        parity::measure(&bench);
    }
    let mut result = Ok(());
    // Arrays stand beside memcpy, and need no echo.
    let needs_echo = bench.cases.is_empty() || bench.cases.iter().any(|case| !case.starts_with("array"));
    let lengths: &[usize] = if needs_echo { &[64, 4096] } else { &[] };
    for fabric in arguments.fabric {
        // The echo runs while the engine sleeps.
        let echo = Echo::measure(fabric, bench.seconds, lengths)?;
        result = cases::measure(&bench, &engine, fabric, &echo);
        if result.is_err() {
            break;
        }
    }
    engine.stop()?;
    result
}

/// How long the engine took to serve; once, so all percentiles are the same.
fn print_start(bench: &Bench, took: Duration) {
    let mut latencies = latencies();
    latencies.saturating_record(nanoseconds(took));
    let row = Row { case: "engine-start".to_owned(), fabric: Some("both".to_owned()), ..Row::default() };
    bench.print(&row.timed(&latencies, took.as_secs_f64()).latency_limit("the goal", 1e6, 1.0));
}
