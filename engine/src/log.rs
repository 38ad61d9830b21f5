//! The engine's log: whoever logs puts lines into a queue, and a thread of its own writes them.
//!
//! # Invariants
//!
//! * Only that thread waits for the log's file. A pipe that nobody empties, or a slow disk, holds up no core.
//! * The queue is bounded. Lines that find it full, or that cannot be written, are dropped and counted. The log says how many are
//!   missing as soon as it can be written again; `engine_log_lines_lost_total` says it at any time.
//! * An event is one line of text. Control characters in it are escaped, so no name can command a terminal or forge a line.
//! * Lines of a thread that panics are waited for, though not for long: the process may be about to end.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    fs::File,
    io::{self, ErrorKind, Write},
    mem,
    os::fd::AsFd,
    panic,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use daos_types::text;
use daos_xstream::telemetry::Counter;
use rustix::event::{PollFd, PollFlags, poll};

/// Bytes of lines that may wait to be written.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// How long the end of the process waits for lines that are not written yet.
const FAREWELL: Duration = Duration::from_secs(1);

/// A log. Clones write to the same one.
#[derive(Clone)]
pub struct Log(Arc<Shared>);

struct Shared {
    queue: Mutex<Queue>,
    /// Told when the first line comes, and when the last one is written.
    changed: Condvar,
}

struct Queue {
    lines: Vec<u8>,
    /// Lines that found no room since the writer came last.
    dropped: u64,
    /// Whether lines are being written.
    busy: bool,
    /// All lines that were lost.
    lost: Counter,
}

impl Log {
    /// A log that goes to `file`; `lost` counts the lines that do not arrive there.
    pub fn start(file: File, lost: Counter) -> io::Result<Self> {
        let queue = Queue { lines: Vec::new(), dropped: 0, busy: false, lost };
        let shared = Arc::new(Shared { queue: Mutex::new(queue), changed: Condvar::new() });
        let log = Self(shared.clone());
        let writer = Writer { file, untold: 0, torn: false };
        thread::Builder::new().name("log".into()).spawn(move || shared.write_for_ever(writer))?;
        Ok(log)
    }

    /// A log that goes to standard error.
    pub fn to_stderr(lost: Counter) -> io::Result<Self> {
        Self::start(File::from(io::stderr().as_fd().try_clone_to_owned()?), lost)
    }

    /// Adds one line, whatever `event` holds. Never waits, unless the thread panics.
    pub fn add_line(&self, event: &[u8]) {
        self.add((text::escape_bytes(event) + "\n").as_bytes());
    }

    /// Adds whole lines that are escaped already.
    fn add(&self, lines: &[u8]) {
        let mut queue = self.0.lock();
        if queue.lines.len() + lines.len() > QUEUE_BYTES_MAX {
            let dropped = count(lines);
            queue.dropped += dropped;
            queue.lost.add(dropped);
        } else {
            let first = queue.lines.is_empty() && !queue.busy;
            queue.lines.extend_from_slice(lines);
            if first {
                self.0.changed.notify_all();
            }
        }
        drop(queue);
        if thread::panicking() {
            self.finish();
        }
    }

    /// Waits until everything is written, but not for ever: perhaps nobody reads it.
    pub fn finish(&self) {
        let unwritten = |queue: &mut Queue| queue.busy || !queue.lines.is_empty();
        drop(self.0.changed.wait_timeout_while(self.0.lock(), FAREWELL, unwritten));
    }

    /// Has every panic of the process told here, and no longer on standard error: that could fail, or wait for ever.
    pub fn take_panics(&self) {
        let log = self.clone();
        panic::set_hook(Box::new(move |what| {
            let thread = thread::current();
            let event = format!("thread {:?} {what}", thread.name().unwrap_or("without a name"));
            // The first line break is the one between the place and the message.
            let mut lines = format!("{}\n", text::escape(&event.replacen('\n', " ", 1)));
            let trace = Backtrace::capture();
            if trace.status() == BacktraceStatus::Captured {
                lines += &format!("{trace}\n");
            }
            log.add(lines.as_bytes());
        }));
    }
}

/// As the subscriber of `tracing` writes to it: each event is one call.
impl Write for Log {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.add_line(event.strip_suffix(b"\n").unwrap_or(event));
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        // A queue is whole between any two statements.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_for_ever(&self, mut writer: Writer) {
        let mut lines = Vec::new();
        loop {
            let dropped = {
                let mut queue = self.lock();
                queue.busy = false;
                self.changed.notify_all();
                while queue.lines.is_empty() {
                    queue = self.changed.wait(queue).unwrap_or_else(PoisonError::into_inner);
                }
                queue.busy = true;
                mem::swap(&mut queue.lines, &mut lines);
                mem::take(&mut queue.dropped)
            };
            writer.tell();
            let failed = writer.write(&lines);
            if failed > 0 {
                self.lock().lost.add(failed);
            }
            writer.untold += failed + dropped;
            writer.tell();
            lines.clear();
        }
    }
}

/// Writes lines to a file that may refuse them.
struct Writer {
    file: File,
    /// Lines lost of which the log has said nothing yet.
    untold: u64,
    /// Whether the file ends within a line.
    torn: bool,
}

impl Writer {
    /// Says how many lines are missing, if some are.
    fn tell(&mut self) {
        let text =
            format!("{} lines of the log are missing here: they could not be written in time\n", self.untold);
        if self.untold > 0 && self.write(text.as_bytes()) == 0 {
            self.untold = 0;
        }
    }

    /// Writes whole lines, and returns how many of them did not arrive.
    fn write(&mut self, lines: &[u8]) -> u64 {
        if self.torn && self.put(b"\n") == 0 {
            return count(lines);
        }
        let written = self.put(lines);
        self.torn = written > 0 && lines[written - 1] != b'\n';
        count(&lines[written..])
    }

    /// Writes what can be written, and returns how many bytes that was.
    fn put(&mut self, bytes: &[u8]) -> usize {
        let mut written = 0;
        while written < bytes.len() {
            match self.file.write(&bytes[written..]) {
                Ok(0) => break,
                Ok(more) => written += more,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // Whoever shares the pipe has asked for this.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    if poll(&mut [PollFd::new(&self.file, PollFlags::OUT)], None).is_err() {
                        break;
                    }
                }
                Err(_) => break,
            }
        }
        written
    }
}

fn count(lines: &[u8]) -> u64 {
    lines.iter().filter(|&&byte| byte == b'\n').count() as u64
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read};

    use super::*;

    fn pipe() -> (File, File) {
        let (reader, writer) = rustix::pipe::pipe().unwrap();
        (File::from(reader), File::from(writer))
    }

    /// The engine stood still, or ended, when nobody read its log.
    #[test]
    fn lines_that_nobody_reads_are_dropped_counted_and_told() {
        let (reader, writer) = pipe();
        let lost = Counter::default();
        let log = Log::start(writer, lost.clone()).unwrap();
        let line = [b"x".repeat(999), b"\n".to_vec()].concat();
        // More than the queue takes, twice, and what the pipe takes.
        let lines = 3 * QUEUE_BYTES_MAX as u64 / 1000;
        for _ in 0..lines {
            log.add(&line);
        }
        let dropped = lost.value();
        assert!(dropped > 0 && dropped < lines, "{dropped} of {lines}");
        let (mut read, mut told) = (0, 0);
        for text in BufReader::new(reader).lines() {
            let text = text.unwrap();
            match text.split_once(" lines of the log are missing here") {
                Some((number, _)) => told += number.parse::<u64>().unwrap(),
                None => read += u64::from(text.len() == 999),
            }
            if read + told == lines {
                break;
            }
        }
        assert_eq!(told, dropped);
    }

    /// `tracing` leaves line breaks in messages, and everything in fields that are displayed.
    #[test]
    fn an_event_is_one_line_of_text() {
        let (reader, writer) = pipe();
        let log = Log::start(writer, Counter::default()).unwrap();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || log.clone()).finish();
        let name = "a\x1b[2J\u{9b}\u{202e}\r\nERROR forged";
        tracing::subscriber::with_default(subscriber, || tracing::warn!(%name, "no pool {name}"));
        let line = BufReader::new(reader).lines().next().unwrap().unwrap();
        assert_eq!(line.matches(r"a\x1b[2J\u{9b}\u{202e}\r\nERROR forged").count(), 2, "{line:?}");
    }

    #[test]
    fn a_closed_pipe_and_a_full_disk_do_no_harm() {
        let (reader, writer) = pipe();
        drop(reader);
        let full = File::options().write(true).open("/dev/full").unwrap();
        for file in [writer, full] {
            let lost = Counter::default();
            let log = Log::start(file, lost.clone()).unwrap();
            for _ in 0..10 {
                log.add(b"one\ntwo\n");
                log.finish();
            }
            assert_eq!(lost.value(), 20);
        }
    }

    /// A disk that was full for a while.
    #[test]
    fn a_line_after_a_torn_one_begins_on_its_own() {
        let (mut reader, file) = pipe();
        let mut writer = Writer { file, untold: 0, torn: false };
        assert_eq!(writer.write(b"whole\n"), 0);
        // As a disk leaves it that takes half a line.
        writer.put(b"ha");
        (writer.torn, writer.untold) = (true, 3);
        writer.tell();
        assert_eq!(writer.write(b"next\n"), 0);
        drop(writer);
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!((lines[0], lines[1], lines[3]), ("whole", "ha", "next"));
        assert!(lines[2].starts_with("3 lines of the log are missing here"), "{text}");
    }
}
