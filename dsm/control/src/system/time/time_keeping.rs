//! How an engine sets its epochs by the leader's answers, and how wrong they may be then. Nothing here reads a clock.
//!
//! The leader told its time somewhere within a round trip. Clocks never go back, so after a long trip the engine takes the earliest time
//! that is possible. Its changes keep a [`Margin`] from the ends of a tick, and so get the tick that a precise clock would give them.

use std::time::Duration;

use daos_dsm::rpc::{engine::LEASE, target::Margin};
use daos_dsm_target::MARGIN_MS_MAX;
use daos_xstream::Time;

use crate::pool_service::opening::CLOCK_ERROR;

/// The longest round trip by which an engine begins to serve.
pub const ROUND_TRIP_MAX: Duration = Duration::from_millis(MARGIN_MS_MAX);

/// The leader's time, as one answer has brought it.
#[derive(Clone, Copy)]
pub struct Reading {
    pub epoch_us: u64,
    pub round_trip: Duration,
    pub arrived: Time,
}

/// What an engine remembers of earlier readings.
#[derive(Default)]
pub struct TimeKeeper {
    last: Time,
    /// The last reading within [`CLOCK_ERROR`], unless the leader's time may have jumped since.
    precise: Option<Time>,
}

impl TimeKeeper {
    /// Returns how far epochs are to be ahead of the engine's clock, and their margin. They are `ahead` so far.
    pub fn take(&mut self, Reading { epoch_us, round_trip, arrived }: Reading, ahead: u64) -> (u64, Margin) {
        let after = |delay: Duration| {
            ((epoch_us + delay.as_micros() as u64) / 1000).saturating_sub(arrived.0 / 1_000_000).max(1)
        };
        let covered = round_trip.min(CLOCK_ERROR) / 2;
        let (earliest, latest) = (after(covered), after(round_trip - covered));
        let error_ms = CLOCK_ERROR.as_millis() as u64;
        // A leader whose time jumps takes no engine in for longer than a lease.
        if arrived.since(self.last) >= LEASE || earliest > ahead + error_ms {
            self.precise = None;
        }
        self.last = arrived;
        let ahead = ahead.max(earliest);
        if round_trip <= CLOCK_ERROR {
            self.precise = Some(arrived);
            return (ahead, Margin::default());
        }
        let drift_ms = self.precise.map_or(u64::MAX, |at| arrived.since(at).as_secs());
        let margin = Margin {
            start_ms: ahead.saturating_sub(earliest + error_ms).min(drift_ms),
            end_ms: latest.saturating_sub(ahead).min(drift_ms),
        };
        (ahead, margin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn margins_cover_what_the_readings_leave_open() {
        let (mut keeper, mut ahead) = (TimeKeeper::default(), 0);
        // Arrival, the leader's offset, the ways there and back; then the engine's offset and margins. All in milliseconds.
        for (at, leader, there, back, expected) in [
            (10_000, 500, 10, 10, (491, 0, 18)),
            (10_250, 500, 19, 1, (500, 0, 18)),
            (10_500, 500, 1, 19, (500, 16, 0)),
            (10_750, 500, 1, 1, (500, 0, 0)),
            // One slow answer does not spoil a clock that was just set.
            (11_000, 500, 30, 30, (500, 0, 0)),
            (12_900, 500, 30, 30, (500, 2, 2)),
            // A pause, and a jump, do.
            (15_000, 505, 10, 10, (500, 2, 14)),
            (15_250, 505, 1, 1, (505, 0, 0)),
            (15_500, 900, 10, 10, (891, 0, 18)),
        ] {
            let round_trip = Duration::from_millis(there + back);
            let reading =
                Reading { epoch_us: (at - back + leader) * 1000, round_trip, arrived: Time(at * 1_000_000) };
            let margin;
            (ahead, margin) = keeper.take(reading, ahead);
            assert_eq!((ahead, margin.start_ms, margin.end_ms), expected, "at {at}");
        }
    }
}
