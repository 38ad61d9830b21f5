//! The queue of the audit log, and the thread that empties it into the files.
//!
//! # Invariants
//!
//! * Only that thread waits for the disk.
//! * Lines stay in the queue until they are durable, so a disk that is full for a while loses none.
//! * The queue is bounded. A line that finds it full is lost, and its number is not used again.

use std::{
    io, mem,
    path::Path,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

use daos_dsm_control::{AuditLog, AuditRecord};
use daos_xstream::telemetry::{Counter, Gauge, Registry};

use super::files::Files;
use crate::log::Log;

const QUEUE_BYTES_MAX: usize = 64 << 20;
/// A write that takes this long hangs. Also the pause after one that has failed, and the wait at the engine's end.
const PATIENCE: Duration = Duration::from_secs(1);

/// The audit log of an engine. Clones write to the same one.
#[derive(Clone)]
pub struct Writer(Arc<Shared>);

struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
    log: Log,
    lost: Counter,
    failing: Gauge,
}

struct Queue {
    lines: Vec<u8>,
    /// Bytes of the lines that the thread has taken, and not written yet.
    taken: usize,
    /// The number of the newest line, and of the newest one that needs no more waiting for.
    last: u64,
    settled: u64,
    state: State,
}

impl Queue {
    fn bytes(&self) -> usize {
        self.taken + self.lines.len()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    Writing {
        since: Instant,
    },
    /// The last write has failed.
    Failing,
}

impl Writer {
    /// Opens the log in an engine's folder. Nothing is created before the first line.
    pub fn start(directory: &Path, log: Log, registry: &Registry) -> io::Result<Self> {
        let (files, last) = Files::open(directory)?;
        let scope = registry.scope(&[("rank", "0".into())]);
        let last = last.unwrap_or(0);
        let shared = Arc::new(Shared {
            queue: Mutex::new(Queue { lines: Vec::new(), taken: 0, last, settled: last, state: State::Idle }),
            changed: Condvar::new(),
            log,
            lost: scope.counter("engine_audit_lines_lost_total", "Lines of the audit log that were dropped."),
            failing: scope.gauge("engine_audit_failing", "1 while the audit log cannot be written."),
        });
        let writer = Self(shared.clone());
        thread::Builder::new().name("audit".into()).spawn(move || shared.write_for_ever(files))?;
        Ok(writer)
    }

    /// Waits until all lines are written, but not for ever.
    pub fn finish(&self) {
        // An attempt that follows a failure may be a pause away.
        let waited =
            self.0.changed.wait_timeout_while(self.0.lock(), 2 * PATIENCE, |queue| queue.bytes() > 0);
        if waited.is_ok_and(|(_, waited)| waited.timed_out()) {
            self.0.log.add_line(b"daos_engine: the last lines of the audit log could not be written");
        }
    }
}

impl AuditLog for Writer {
    fn append(&self, record: &AuditRecord) -> u64 {
        let mut queue = self.0.lock();
        queue.last += 1;
        let line = record.line(queue.last);
        if queue.bytes() + line.len() < QUEUE_BYTES_MAX {
            queue.lines.extend_from_slice(line.as_bytes());
            queue.lines.push(b'\n');
            self.0.changed.notify_all();
        } else {
            self.0.lost.add(1);
        }
        queue.last
    }

    fn is_pending(&self, number: u64) -> bool {
        let queue = self.0.lock();
        let is_failing = match queue.state {
            State::Idle => false,
            State::Writing { since } => since.elapsed() >= PATIENCE,
            State::Failing => true,
        };
        // The thread cannot report that it hangs.
        self.0.failing.set(is_failing.into());
        number > queue.settled && !is_failing
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[allow(clippy::disallowed_methods, reason = "a thread of its own, in the real world")]
    fn write_for_ever(&self, mut files: Files) {
        let mut lines = Vec::new();
        loop {
            let waited = self.changed.wait_while(self.lock(), |queue| queue.bytes() == 0);
            let mut queue = waited.unwrap_or_else(PoisonError::into_inner);
            let (last, was_failing) = (queue.last, queue.state == State::Failing);
            let newer = mem::take(&mut queue.lines);
            queue.taken += newer.len();
            if !was_failing {
                queue.state = State::Writing { since: Instant::now() };
            }
            drop(queue);
            lines.extend(newer);
            let written = files.append(&lines);
            let mut queue = self.lock();
            self.failing.set(written.is_err().into());
            let Err(error) = written else {
                (queue.taken, queue.settled, queue.state) = (0, last, State::Idle);
                self.changed.notify_all();
                drop(queue);
                lines = Vec::new();
                continue;
            };
            queue.state = State::Failing;
            drop(queue);
            if !was_failing {
                tracing::error!(%error, "the audit log cannot be written; its lines wait in memory");
            }
            thread::sleep(PATIENCE);
        }
    }
}
