//! Which epoch it is: what changes of timed containers get.
//!
//! An epoch of a timed container is a time: milliseconds since 1970, at the beginning of a tick. Within a tick the last
//! change of a key counts, so a container keeps one state of a key for every tick. After a jump of the clocks, epoch and time
//! of day differ by an offset, of which targets know nothing.
//!
//! # Invariants
//!
//! * All targets of an engine read the same clock, and add the same number to it. So an effect never gets an earlier
//!   epoch than its cause, whichever targets they are on.
//! * Epochs never go back, whatever is done to the time of day. After a restart they go on above everything on media.
//! * Clocks of different engines differ a little. So a change waits while its tick may not have begun on all of them. Whoever sees it
//!   gets the same tick for what he does next, or a later one.
//! * In a long lease a clock may go unset, and drift further. Changes then keep that far from both ends of a tick.
//! * A clock that was set over a long round trip has such margins from the start.

use std::cell::Cell;

use daos_dsm::rpc::{engine::LEASE, target::Margin};
use daos_types::Epoch;
use daos_xstream::Time;

/// Length of a tick.
pub const TICK_MS: u64 = 100;

/// How much the clocks of engines may differ, in milliseconds. Each may be 2 away from the leader's, on either side. One may gain 2 more
/// before the leader follows it.
pub const SPREAD_MS: u64 = 6;

/// A clock drifts by a millisecond in each second at most. So much is that in the longest lease, beyond what [`SPREAD_MS`] covers.
const DRIFT_MS_MAX: u64 = 28;

/// The widest margin that a round trip may need.
pub const MARGIN_MS_MAX: u64 = 40;
/// Both margins of a tick, with drift. Changes need some time between the two.
const MARGINS_MS_MAX: u64 = TICK_MS - SPREAD_MS - 4;

/// How a clock relates to those of other engines.
#[derive(Clone, Copy, Default)]
enum Company {
    #[default]
    Alone,
    /// Its lease ends before it has left [`SPREAD_MS`].
    Close,
    /// Its lease lasts longer, or it has a margin.
    Drifting,
}

/// The clock of one target.
#[derive(Default)]
pub struct EpochClock {
    /// Milliseconds to add to the engine's clock; 0 until the services have said it.
    ahead: Cell<u64>,
    company: Cell<Company>,
    /// When it was last compared with the leader's.
    compared: Cell<Time>,
    margin: Cell<Margin>,
}

impl EpochClock {
    /// Sets it. What was set before is only ever raised.
    pub fn set(&self, ahead: u64) {
        self.ahead.set(self.ahead.get().max(ahead));
    }

    /// What it was set to; 0: nothing yet.
    pub fn ahead(&self) -> u64 {
        self.ahead.get()
    }

    /// There are other engines, with clocks of their own.
    pub fn set_one_of_many(&self) {
        self.company.set(Company::Close);
    }

    /// The engine has got a lease, and the leader's time with it.
    pub fn note_lease(&self, now: Time, until: Time, margin: Margin) {
        self.compared.set(now);
        self.margin.set(margin);
        if !matches!(self.company.get(), Company::Alone) {
            let is_close = until <= now + LEASE && margin == Margin::default();
            self.company.set(if is_close { Company::Close } else { Company::Drifting });
        }
    }

    /// That of the last lease.
    pub fn margin(&self) -> Margin {
        self.margin.get()
    }

    /// When the present tick will have begun on every clock; `None` if it has.
    #[inline]
    pub fn early_until(&self, now: Time) -> Option<Time> {
        match self.company.get() {
            Company::Alone => None,
            Company::Close => self.early_with(Margin::default(), now),
            Company::Drifting => {
                let unset = now.since(self.compared.get()).saturating_sub(LEASE);
                let drift_ms = (unset.as_millis() as u64).div_ceil(1000).min(DRIFT_MS_MAX);
                let Margin { start_ms, end_ms } = self.margin.get();
                let end_ms = end_ms.min(MARGIN_MS_MAX) + drift_ms;
                let start_ms = (start_ms.min(MARGIN_MS_MAX) + drift_ms).min(MARGINS_MS_MAX - end_ms);
                self.early_with(Margin { start_ms, end_ms }, now)
            }
        }
    }

    /// The same if this clock may be so far off. Near the end of a tick that is a time in the next one.
    #[inline]
    fn early_with(&self, margin: Margin, now: Time) -> Option<Time> {
        debug_assert!(
            margin.start_ms + margin.end_ms <= MARGINS_MS_MAX,
            "the margins leave no time for changes"
        );
        let time = now.0 / 1_000_000 + self.ahead.get();
        let sure = (time + margin.end_ms) / TICK_MS * TICK_MS + SPREAD_MS + margin.start_ms;
        (time < sure).then(|| Time(sure.saturating_sub(self.ahead.get()).saturating_mul(1_000_000)))
    }

    /// The epoch of changes that are made now; `None` while the services have not said yet what time it is.
    #[inline]
    pub fn epoch(&self, now: Time) -> Option<Epoch> {
        match self.ahead.get() {
            0 => None,
            ahead => Some(epoch_at(now, ahead)),
        }
    }

    /// When the first tick after `epoch` begins.
    pub fn end_of(&self, epoch: Epoch) -> Time {
        let next = (epoch.0 / TICK_MS).saturating_add(1).saturating_mul(TICK_MS);
        Time(next.saturating_sub(self.ahead.get()).saturating_mul(1_000_000))
    }
}

/// The time at `now`, in microseconds, on a clock that is `ahead` milliseconds behind; 0 if nobody has said how many.
pub fn time_us(now: Time, ahead: u64) -> u64 {
    if ahead == 0 { 0 } else { now.0 / 1000 + ahead * 1000 }
}

/// The epoch at `now`, on a clock that is so many milliseconds behind.
#[inline]
pub fn epoch_at(now: Time, ahead: u64) -> Epoch {
    Epoch((now.0 / 1_000_000 + ahead) / TICK_MS * TICK_MS)
}

/// How far ahead of the engine's clock epochs are to be, so that they show the time of day and are above `newest`.
pub fn ahead_for(now: Time, wall_ms: u64, newest: Epoch) -> u64 {
    let first = wall_ms.max(newest.0.saturating_add(TICK_MS)).next_multiple_of(TICK_MS);
    // At least 1: 0 says that nobody knows.
    first.saturating_sub(now.0 / 1_000_000).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epochs_show_the_time_and_never_go_back() {
        let now = Time(5_000_000_000);
        let clock = EpochClock::default();
        assert_eq!(clock.epoch(now), None);
        clock.set(ahead_for(now, 1_700_000_000_000, Epoch(17)));
        assert_eq!(clock.epoch(now), Some(Epoch(1_700_000_000_000)));
        assert_eq!(clock.epoch(Time(now.0 + 99_000_000)), Some(Epoch(1_700_000_000_000)));
        let next = clock.end_of(Epoch(1_700_000_000_000));
        assert_eq!(clock.epoch(Time(next.0 - 1)), Some(Epoch(1_700_000_000_000)));
        assert_eq!(clock.epoch(next), Some(Epoch(1_700_000_000_100)));
        // The time of day was set back between two starts.
        let late = ahead_for(now, 1_600_000_000_000, Epoch(1_700_000_000_100));
        assert!(epoch_at(now, late) > Epoch(1_700_000_000_100));
        clock.set(7);
        assert_eq!(clock.epoch(now), Some(Epoch(1_700_000_000_000)));
        // Alone nobody waits for others.
        assert_eq!(clock.early_until(now), None);
        clock.set_one_of_many();
        let sure = Time(now.0 + SPREAD_MS * 1_000_000);
        assert_eq!(clock.early_until(now), Some(sure));
        assert_eq!(clock.early_until(sure), None);
    }
}
