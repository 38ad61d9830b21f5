//! Whether a polling thread shares its CPU with other work.
//!
//! A thread that polls yields the CPU between rounds. A slow yield shows that something else has run. On a crowded CPU the thread
//! should sleep instead of polling, because it delays the process that it waits for. On a CPU of its own it should poll, because a
//! wake-up takes as long as a durable write.
//!
//! One slow yield does not tell these cases apart: interrupts, kernel threads and the hypervisor cause many each second. So slow
//! yields add to a balance, quick ones take from it, and the CPU counts as crowded only while slow ones prevail.

use std::{cell::Cell, time::Duration};

use crate::Time;

/// A yield that takes longer has let other work run.
const SLOW_YIELD: Duration = Duration::from_micros(50);
/// The most that one yield adds to the balance, so that a single long pause decides nothing.
const YIELD_COUNTS_MAX: Duration = Duration::from_micros(200);
/// The balance at which the CPU counts as crowded.
const CROWDED_AT: Duration = Duration::from_micros(600);
/// How long the thread then sleeps instead of polling, before it tries again.
const CROWDED_FOR: Duration = Duration::from_millis(20);

/// What the yields of one thread have shown.
#[derive(Debug, Default)]
pub struct Crowding {
    /// Time lost in slow yields, less the time spent in quick ones.
    balance: Cell<Duration>,
    crowded_until: Cell<Time>,
}

impl Crowding {
    /// Records a yield that began at `left` and returned at `back`.
    pub fn record_yield(&self, left: Time, back: Time) {
        let (took, balance) = (back.since(left), self.balance.get());
        if took <= SLOW_YIELD {
            self.balance.set(balance.saturating_sub(took));
            return;
        }
        self.balance.set((balance + took.min(YIELD_COUNTS_MAX)).min(CROWDED_AT));
        if self.balance.get() == CROWDED_AT {
            self.crowded_until.set(back + CROWDED_FOR);
        }
    }

    /// Whether the thread should sleep at once when it has nothing to do.
    #[inline]
    pub fn is_crowded(&self, now: Time) -> bool {
        now < self.crowded_until.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Yields of these lengths in microseconds, one after the other. Returns the time after the last.
    fn record(crowding: &Crowding, mut now: Time, yields: impl IntoIterator<Item = u64>) -> Time {
        for took in yields {
            let back = now + Duration::from_micros(took);
            crowding.record_yield(now, back);
            now = back;
        }
        now
    }

    /// A single slow yield once put engine and client to sleep for 20 ms, and durable updates took twice as long.
    #[test]
    fn occasional_pauses_are_no_crowd() {
        let (crowding, mut now) = (Crowding::default(), Time(0));
        for pause in [60, 4000, 80, 300].repeat(10) {
            now = record(&crowding, now, [1; 300].into_iter().chain([pause]));
            assert!(!crowding.is_crowded(now));
        }
    }

    #[test]
    fn a_crowd_is_noticed_again_at_once_and_forgotten_when_it_has_left() {
        let crowding = Crowding::default();
        let now = record(&crowding, Time(0), [1, 1, 1, 100].repeat(7));
        assert!(crowding.is_crowded(now) && !crowding.is_crowded(now + CROWDED_FOR));
        let now = record(&crowding, now + CROWDED_FOR, [1, 1, 100]);
        assert!(crowding.is_crowded(now));
        let now = record(&crowding, now + CROWDED_FOR, [1; 600].into_iter().chain([100]));
        assert!(!crowding.is_crowded(now));
    }
}
