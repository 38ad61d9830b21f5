//! Which clock counts, and at which epoch a system starts. Nothing here reads a clock.

use daos_dsm::timeline::{Break, JUMP_MS, difference};
use daos_dsm_target::TICK_MS;

/// The system's time of day follows the clocks when they are this far from it.
pub const SKEW_MS: u64 = 2000;
/// A longer time between a stop and a start may be a jump.
pub const DAY_MS: u64 = 86_400_000;
/// No engine has used an epoch that is this far beyond the stored one.
pub const CEILING_MS: u64 = 120_000;

/// The median. Of two in the middle it is the one nearer to `expected`.
pub fn median(mut readings: Vec<i64>, expected: i64) -> i64 {
    readings.sort_unstable();
    let (low, high) = (readings[(readings.len() - 1) / 2], readings[readings.len() / 2]);
    if low.abs_diff(expected) <= high.abs_diff(expected) { low } else { high }
}

/// The offset of a time from its epoch. What a start rounds up is none.
pub fn offset(wall_ms: u64, epoch_ms: u64) -> i64 {
    if wall_ms.abs_diff(epoch_ms) <= 2 * TICK_MS { 0 } else { difference(wall_ms, epoch_ms) }
}

/// The first epoch after a stop of all engines, and the break before it. The system was last seen at the epoch `seen_ms`, with
/// `offset_ms`, and has not passed `ceiling_ms`.
pub fn start(seen_ms: u64, ceiling_ms: u64, offset_ms: i64, wall_ms: u64) -> (u64, Option<Break>) {
    let off_ms = difference(wall_ms, seen_ms) - offset_ms;
    let is_jump = off_ms <= -JUMP_MS.cast_signed() || off_ms > DAY_MS.cast_signed();
    // Epochs equal the time of day whenever that is safe, because older clients know no offsets.
    let least = match is_jump || wall_ms >= ceiling_ms {
        true => ceiling_ms,
        false => seen_ms.saturating_add_signed(off_ms.max(0)),
    };
    let from = wall_ms.max(least).next_multiple_of(TICK_MS);
    assert!(from >= seen_ms, "epochs never fall");
    let entry = Break {
        from,
        offset_ms: offset(wall_ms, from),
        skipped_ms: from - seen_ms,
        is_start: true,
        is_reported: is_jump,
        is_confirmed: false,
    };
    (from, (is_jump || entry.offset_ms.abs_diff(offset_ms) >= SKEW_MS).then_some(entry))
}
