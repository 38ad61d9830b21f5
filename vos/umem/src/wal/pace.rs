//! How long a change waits before it is accepted, so that the log is never full.
//!
//! A checkpoint lets the log go at its end, not before: it copies pages in the order of their places, and the last of them may hold the
//! oldest change. So the room that is free when it begins must last until it ends. That room is shared out over its course. Writers
//! may use as great a part of the room as the checkpoint has done of its work. Who writes beyond that waits a little, and the longer,
//! the further writers are ahead. Writers and checkpoint so come to the same speed, whatever the device does and however many write.

use std::time::Duration;

/// The longest wait of a change.
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Shorter waits are none: to begin one would take as long.
const PAUSE_MIN: Duration = Duration::from_micros(20);
/// Parts are counted in this many.
const WHOLE: u64 = 1024;
/// Who is ahead by so much waits longest.
const AHEAD_MAX: u64 = WHOLE / 8;

/// The course of a checkpoint: what it has done, and what may be written meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Course {
    /// Where the log stood when it began.
    begin: u64,
    /// Bytes that may be written from there until it ends.
    room: u64,
    /// Its work so far, in whatever unit.
    done: u64,
    /// The rest of it.
    left: u64,
}

impl Course {
    /// A checkpoint that begins when the log stands at `begin` and `free` bytes of it are free.
    pub fn new(begin: u64, free: u64) -> Self {
        // Who is ahead gets a little more than the room: that must be free, too.
        Self { begin, room: free - free / 8, done: 0, left: 1 }
    }

    /// The checkpoint has got on.
    pub fn advance(&mut self, done: u64, left: u64) {
        (self.done, self.left) = (done, left);
    }

    /// How long a change waits that comes when the log stands at `head`.
    pub fn pause(&self, head: u64) -> Duration {
        let used = part(head.saturating_sub(self.begin), self.room);
        let done = if self.left == 0 { WHOLE } else { part(self.done, self.done + self.left) };
        pause_for(used.saturating_sub(done), AHEAD_MAX)
    }
}

/// How long a change waits when writers are `ahead`, of `most` at which it waits longest.
pub(crate) fn pause_for(ahead: u64, most: u64) -> Duration {
    let ahead = part(ahead.min(most), most) * AHEAD_MAX / WHOLE;
    // The fourth power goes from nothing to much without a step, so that one writer and a thousand find their place on it.
    let pause = PAUSE_MAX.as_nanos() as u64 * ahead.pow(4) / AHEAD_MAX.pow(4);
    Some(Duration::from_nanos(pause)).filter(|pause| *pause >= PAUSE_MIN).unwrap_or_default()
}

fn part(some: u64, whole: u64) -> u64 {
    (u128::from(some) * u128::from(WHOLE) / u128::from(whole.max(1))).min(u128::from(2 * WHOLE)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const FREE: u64 = 64 << 20;

    #[test]
    fn who_is_not_ahead_does_not_wait() {
        let mut course = Course::new(1000, FREE);
        assert_eq!(course.pause(0), Duration::ZERO);
        for done in 1..=100 {
            course.advance(done, 100 - done);
            assert_eq!(course.pause(1000 + FREE / 8 * 7 * done / 100), Duration::ZERO, "{done}");
        }
    }

    #[test]
    fn waits_grow_evenly_and_have_a_bound() {
        let mut course = Course::new(0, FREE);
        course.advance(30, 70);
        let mut before = Duration::ZERO;
        for head in (0..2 * FREE).step_by(FREE as usize / 1000) {
            let pause = course.pause(head);
            assert!(pause >= before && pause <= PAUSE_MAX, "{pause:?} after {before:?}");
            assert!(pause - before <= PAUSE_MAX / 10, "a step from {before:?} to {pause:?}");
            before = pause;
        }
        assert_eq!(before, PAUSE_MAX);
        course.advance(60, 40);
        assert_eq!(course.pause(FREE / 2), Duration::ZERO, "the checkpoint has caught up");
    }

    /// Who waits longest has the log almost full, and not quite: one more change always fits.
    #[test]
    fn the_longest_wait_comes_before_the_log_is_full() {
        let mut course = Course::new(0, FREE);
        course.advance(100, 0);
        assert_eq!(course.pause(FREE - FREE / 64), PAUSE_MAX);
    }
}
