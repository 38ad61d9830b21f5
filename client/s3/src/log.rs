//! A line of JSON for each request, and the metrics.
//!
//! A thread of its own writes the lines. If the log cannot keep up, lines are dropped and counted, and no request waits.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fmt::Write as _,
    fs::File,
    io::{self, Write},
    net::IpAddr,
    os::unix::fs::OpenOptionsExt,
    path::Path,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
        mpsc::{Receiver, SyncSender},
    },
};

use serde::Serialize;

/// Upper ends of the buckets of the histogram, in microseconds.
const DURATIONS_US: [u64; 6] = [1_000, 10_000, 100_000, 1_000_000, 10_000_000, 100_000_000];
const LINES_AT_ONCE: usize = 256;

pub static CONNECTIONS: AtomicU64 = AtomicU64::new(0);
pub static REFUSED_CONNECTIONS: AtomicU64 = AtomicU64::new(0);
static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);
/// By operation and status.
static TOTALS: Mutex<BTreeMap<(&str, u16), Totals>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Totals {
    count: u64,
    micros: u64,
    within: [u64; DURATIONS_US.len()],
    received: u64,
    sent: u64,
}

/// It has no query string, because that of a presigned URL is a secret.
#[derive(Default, Serialize)]
pub struct Line {
    /// Milliseconds since 1970.
    pub time_ms: u64,
    pub id: String,
    pub client: Option<IpAddr>,
    pub uid: Option<u32>,
    pub operation: &'static str,
    /// In the encoding of URLs.
    pub path: String,
    pub status: u16,
    pub received: u64,
    pub sent: u64,
    pub micros: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The lines of one thread.
pub struct Log {
    lines: RefCell<Vec<Line>>,
    writer: SyncSender<Vec<Line>>,
}

impl Log {
    pub fn new(writer: SyncSender<Vec<Line>>) -> Self {
        Self { lines: RefCell::default(), writer }
    }

    pub fn add(&self, line: Line) {
        self.lines.borrow_mut().push(line);
        if self.lines.borrow().len() >= LINES_AT_ONCE {
            self.flush();
        }
    }

    /// `id` is that of a version or an upload.
    pub fn expired(&self, bucket: &str, key: &str, id: Option<&str>) {
        let time_ms = daos_xstream::Clock::wall(&daos::ClientClock::default()).0 / 1_000_000;
        let (id, path) =
            (id.unwrap_or_default().to_owned(), format!("/{bucket}/{}", crate::http::encode_path(key)));
        self.add(Line { time_ms, id, path, operation: "expire", status: 204, ..Line::default() });
    }

    pub fn flush(&self) {
        let lines = self.lines.take();
        let count @ 1.. = lines.len() as u64 else { return };
        let mut all = TOTALS.lock().unwrap_or_else(PoisonError::into_inner);
        for line in &lines {
            let totals = all.entry((line.operation, line.status)).or_default();
            totals.count += 1;
            totals.micros += line.micros;
            totals.received += line.received;
            totals.sent += line.sent;
            totals
                .within
                .iter_mut()
                .zip(DURATIONS_US)
                .for_each(|(count, end)| *count += u64::from(line.micros <= end));
        }
        if self.writer.try_send(lines).is_err() {
            DROPPED_LINES.fetch_add(count, Relaxed);
        }
    }
}

pub fn open(path: Option<&Path>) -> io::Result<Box<dyn Write + Send>> {
    Ok(match path {
        Some(path) => Box::new(File::options().create(true).append(true).mode(0o640).open(path)?),
        None => Box::new(io::stdout()),
    })
}

/// Writes batches until an empty one comes.
pub fn write(
    mut file: Box<dyn Write + Send>,
    path: Option<&Path>,
    batches: &Receiver<Vec<Line>>,
    reopens: &AtomicBool,
) {
    let mut has_failed = false;
    for lines in batches.iter().take_while(|lines| !lines.is_empty()) {
        let mut text = Vec::with_capacity(256 * lines.len());
        for line in &lines {
            serde_json::to_writer(&mut text, line).expect("it has only texts and numbers");
            text.push(b'\n');
        }
        let reopened = if reopens.swap(false, Relaxed) { open(path).map(|new| file = new) } else { Ok(()) };
        let written = reopened.and_then(|()| file.write_all(&text));
        if let Err(error) = &written {
            DROPPED_LINES.fetch_add(lines.len() as u64, Relaxed);
            if !has_failed {
                crate::warn(&format!("the log loses lines: {error}"));
            }
        }
        has_failed = written.is_err();
    }
}

/// In the text format of Prometheus.
pub fn metrics() -> String {
    let all = TOTALS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut text = "# TYPE daos_s3_request_seconds histogram\n".to_owned();
    for ((operation, status), totals) in all.iter() {
        let labels = format!("operation=\"{operation}\",status=\"{status}\"");
        let ends = DURATIONS_US.map(|end| (end as f64 / 1e6).to_string());
        for (end, count) in ends.into_iter().zip(totals.within).chain([("+Inf".to_owned(), totals.count)]) {
            let _ = writeln!(text, "daos_s3_request_seconds_bucket{{{labels},le=\"{end}\"}} {count}");
        }
        let _ = writeln!(text, "daos_s3_request_seconds_sum{{{labels}}} {}", totals.micros as f64 / 1e6);
        let _ = writeln!(text, "daos_s3_request_seconds_count{{{labels}}} {}", totals.count);
    }
    for (name, kind, value) in [
        ("received_bytes_total", "counter", all.values().map(|totals| totals.received).sum()),
        ("sent_bytes_total", "counter", all.values().map(|totals| totals.sent).sum()),
        ("connections", "gauge", CONNECTIONS.load(Relaxed)),
        ("refused_connections_total", "counter", REFUSED_CONNECTIONS.load(Relaxed)),
        ("dropped_log_lines_total", "counter", DROPPED_LINES.load(Relaxed)),
    ] {
        let _ = writeln!(text, "# TYPE daos_s3_{name} {kind}\ndaos_s3_{name} {value}");
    }
    text
}
