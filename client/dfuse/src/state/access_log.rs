//! The access log of a mount.
//!
//! # Invariants
//!
//! * It has lines only while somebody reads it, and at most [`LINES_MAX`]. A reader is told how many it has missed.
//! * No call waits for a reader.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    time::Duration,
};

use daos_program::mount_usage::{LogLine, LogPage, VALUE_BYTES_MAX};
use daos_xstream::Time;

const LINES_MAX: usize = 4096;
/// A reader asks again within this time.
const READER_KEPT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct AccessLog {
    read_until: Cell<Time>,
    /// The number of the next line, less one. 0 asks for the end.
    written: Cell<u64>,
    lines: RefCell<VecDeque<LogLine>>,
}

impl AccessLog {
    /// Adds a line, or only counts it.
    pub fn add(&self, now: Time, line: impl FnOnce() -> LogLine) {
        self.written.update(|written| written + 1);
        let mut lines = self.lines.borrow_mut();
        if now >= self.read_until.get() {
            return *lines = VecDeque::new();
        }
        if lines.len() == LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(line());
    }

    /// The lines from number `from` on, as far as they fit into an extended attribute.
    pub fn page(&self, from: u64, now: Time) -> LogPage {
        self.read_until.set(now + READER_KEPT);
        let (lines, end) = (self.lines.borrow(), self.written.get() + 1);
        // After a handover the numbers begin again.
        let (from, first) = (if from == 0 { end } else { from.min(end) }, end - lines.len() as u64);
        let mut room = VALUE_BYTES_MAX - 100;
        let fits = |line: &&LogLine| {
            let bytes = serde_json::to_vec(line).expect("lines are plain data").len() + 1;
            room.checked_sub(bytes).map(|left| room = left).is_some()
        };
        let lines =
            Vec::from_iter(lines.iter().skip(from.saturating_sub(first) as usize).take_while(fits).cloned());
        LogPage { next: from.max(first) + lines.len() as u64, dropped: first.saturating_sub(from), lines }
    }
}

#[cfg(test)]
mod tests {
    use daos::clients::ClaimedPath;

    use super::*;

    #[test]
    fn a_slow_reader_gets_each_line_once_or_hears_of_its_loss() {
        let line = |micros| LogLine {
            time_ms: 0,
            uid: 0,
            pid: 0,
            job: None,
            call: "read".to_owned(),
            path: ClaimedPath::new(&"\x01".repeat(256)),
            errno: 0,
            bytes: 0,
            requests: 0,
            micros,
        };
        let log = AccessLog::default();
        log.add(Time(1), || unreachable!("nobody reads"));
        let mut next = log.page(0, Time(1)).next;
        (0..5000).for_each(|number| log.add(Time(2), || line(number)));
        let (mut seen, mut dropped) = (Vec::new(), 0);
        while let page = log.page(next, Time(3))
            && !page.lines.is_empty()
        {
            assert!(serde_json::to_vec(&page).unwrap().len() <= VALUE_BYTES_MAX);
            (next, dropped) = (page.next, dropped + page.dropped);
            seen.extend(page.lines.iter().map(|line| line.micros));
        }
        assert_eq!((dropped, seen), (904, Vec::from_iter(904..5000)));
        log.add(Time(3) + READER_KEPT, || unreachable!("the reader has gone"));
        assert_eq!((log.lines.borrow().capacity(), log.page(next, Time(4)).dropped), (0, 1));
    }
}
