//! Which time of day an epoch of a timed container has. `docs/dev/clocks.md` gives the reasons.
//!
//! # Invariants
//!
//! * A [`ClockLog`] holds what the clocks have shown, right or wrong. Only a [`Timeline`], which is never stored, judges that.
//! * Without a jump, an epoch is its time in milliseconds since 1970.

use daos_types::Epoch;
use serde::{Deserialize, Serialize};

/// Clocks that differ by less are skewed, and raise no alarm.
pub const JUMP_MS: u64 = 30_000;
/// Entries of a log. All fit into one block, and into one message.
const ENTRIES_MAX: usize = 100;
/// Jumps are of like size if they differ by less than this factor.
const ALIKE: u64 = 4;

/// A break in the relation of epochs and clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Break {
    /// The first epoch after it.
    pub from: u64,
    /// The clocks' time minus the epoch, from then on.
    pub offset_ms: i64,
    /// A start has left out so many epochs before `from`.
    pub skipped_ms: u64,
    /// It was found at a start, so an unknown time has passed in it.
    pub is_start: bool,
    /// `dmg system check` names it.
    pub is_reported: bool,
    /// An administrator has said that the clocks were right after it.
    pub is_confirmed: bool,
}

impl Break {
    /// The last epoch before it that is known to have been served.
    fn served_until(&self) -> u64 {
        self.from.saturating_sub(self.skipped_ms)
    }

    /// The time of day at `from`.
    pub fn time_ms(&self) -> u64 {
        self.from.saturating_add_signed(self.offset_ms)
    }
}

/// `one - other`, for times.
pub fn difference(one: u64, other: u64) -> i64 {
    one.wrapping_sub(other).cast_signed()
}

/// The breaks of a system, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockLog(Vec<Break>);

impl ClockLog {
    /// The clocks' time minus the epoch, at present.
    pub fn offset_ms(&self) -> i64 {
        self.offset_before(self.0.len())
    }

    fn offset_before(&self, index: usize) -> i64 {
        self.0[..index].last().map_or(0, |entry| entry.offset_ms)
    }

    /// Each break, and by how much the clocks have jumped in it.
    pub fn jumps(&self) -> impl DoubleEndedIterator<Item = (Break, i64)> {
        self.0.iter().enumerate().map(|(index, entry)| {
            let change = entry.offset_ms.saturating_sub(self.offset_before(index));
            (*entry, change.saturating_add_unsigned(entry.skipped_ms))
        })
    }

    /// Adds a break. A full log forgets the one of its older half that changes times least.
    pub fn push(&mut self, entry: Break) {
        let from = self.0.last().map_or(0, |last| last.from).max(entry.from);
        self.0.push(Break { from, ..entry });
        if self.0.len() > ENTRIES_MAX {
            let weight = |index: &usize| {
                (self.0[*index].offset_ms.abs_diff(self.offset_before(*index)), self.0[*index].skipped_ms)
            };
            let lightest = (0..ENTRIES_MAX / 2).min_by_key(weight).unwrap_or(0);
            self.0.remove(lightest);
        }
    }

    /// Notes an epoch that was found on media, and so was not skipped.
    pub fn note_served(&mut self, epoch: Epoch) {
        if let Some(next) = self.0.iter_mut().find(|entry| entry.from > epoch.0) {
            next.skipped_ms = next.skipped_ms.min(next.from - epoch.0);
        }
    }

    /// Takes the present clocks for right, and ends all reports.
    pub fn confirm(&mut self) {
        self.0.iter_mut().for_each(|entry| entry.is_reported = false);
        if let Some(last) = self.0.last_mut() {
            last.is_confirmed = true;
        }
    }

    /// The epoch that lies `age_ms` before `now`, if skipped epochs do not count.
    pub fn served_before(&self, now: Epoch, age_ms: u64) -> Epoch {
        let mut epoch = now.0.saturating_sub(age_ms);
        for entry in self.0.iter().rev().filter(|entry| entry.from <= now.0) {
            if epoch < entry.from {
                epoch = epoch.saturating_sub(entry.skipped_ms);
            }
        }
        Epoch(epoch)
    }

    /// The times of epochs, for a caller whose clock shows `wall_ms` at the epoch `now_ms`.
    pub fn timeline(&self, now_ms: u64, wall_ms: u64) -> Timeline {
        let mut jumps: Vec<_> = self.jumps().collect();
        blame(&mut jumps, difference(wall_ms, now_ms).saturating_sub(self.offset_ms()));
        jumps.split_inclusive_mut(|(entry, _)| entry.is_confirmed).for_each(cancel_corrected);
        let (mut timeline, mut offset_ms) = (Timeline::default(), 0i64);
        for (entry, by_ms) in jumps {
            offset_ms = offset_ms.saturating_add(by_ms).saturating_sub_unsigned(entry.skipped_ms);
            timeline.append(Break { offset_ms, ..entry }, by_ms);
        }
        timeline
    }
}

/// If a jump explains why the caller's clock is `apart_ms` from the system's, the caller is right.
fn blame(jumps: &mut [(Break, i64)], apart_ms: i64) {
    let size = apart_ms.unsigned_abs();
    let alike = size / ALIKE..size.saturating_mul(ALIKE);
    let mut doubtful = jumps.iter_mut().rev().take_while(|(entry, _)| !entry.is_confirmed);
    if size >= JUMP_MS
        && let Some((_, by_ms)) = doubtful.find(|(_, by_ms)| alike.contains(&by_ms.unsigned_abs()))
    {
        *by_ms = by_ms.saturating_add(apart_ms);
    }
}

/// Removes the jumps that later ones have taken back. Their sum is time in which the system was off, and goes to the first start.
fn cancel_corrected(jumps: &mut [(Break, i64)]) {
    for last in (0..jumps.len()).rev() {
        let small = jumps[last].1.unsigned_abs() / ALIKE;
        if small < JUMP_MS / ALIKE {
            continue;
        }
        let (mut sum, mut large) = (0i64, Vec::new());
        let is_corrected =
            (0..=last).rev().filter(|index| jumps[*index].1.unsigned_abs() > small).any(|index| {
                sum = sum.saturating_add(jumps[index].1);
                large.push(index);
                sum.unsigned_abs() <= small
            });
        if is_corrected {
            let start = large.iter().copied().rfind(|index| jumps[*index].0.is_start).unwrap_or(last);
            for index in large {
                jumps[index].1 = if index == start { sum } else { 0 };
            }
        }
    }
}

/// Converts between the epochs of timed containers and times of day, in milliseconds since 1970.
#[derive(Clone, Debug, Default)]
pub struct Timeline(Vec<Break>);

impl Timeline {
    /// The time of an epoch.
    pub fn time_ms(&self, epoch: Epoch) -> u64 {
        let entry = self.0.iter().rfind(|entry| entry.from <= epoch.0);
        epoch.0.saturating_add_signed(entry.map_or(0, |entry| entry.offset_ms))
    }

    /// The epoch at a time. A time that occurred twice means the newer one; one that was left out, the last state before it.
    pub fn epoch_at(&self, time_ms: u64) -> Epoch {
        let next = self.0.iter().rposition(|entry| entry.time_ms() <= time_ms).map_or(0, |index| index + 1);
        let offset_ms = self.0[..next].last().map_or(0, |entry| entry.offset_ms);
        let end = self.0.get(next).map_or(u64::MAX, |entry| entry.from.saturating_sub(1));
        Epoch(time_ms.saturating_add_signed(offset_ms.saturating_neg()).min(end))
    }

    /// Adds a break. After a jump back, the epochs that would lie in its future move back with it.
    fn append(&mut self, entry: Break, by_ms: i64) {
        if by_ms <= -JUMP_MS.cast_signed() {
            let first = Epoch(self.epoch_at(entry.time_ms()).0.saturating_add(1));
            let moved = self.0.partition_point(|earlier| earlier.from < first.0);
            if first.0 < self.0.get(moved).unwrap_or(&entry).served_until() {
                let offset_ms = difference(self.time_ms(first), first.0);
                self.0.insert(moved, Break { from: first.0, offset_ms, ..Break::default() });
            }
            for earlier in &mut self.0[moved..] {
                earlier.offset_ms = earlier.offset_ms.saturating_add(by_ms);
            }
        }
        self.0.push(entry);
    }
}
