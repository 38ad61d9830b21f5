//! One start with a clock that was a year ahead dropped all history, and left `--at` wrong for good.

use daos_dsm::timeline::{Break, ClockLog};
use daos_sim::clock_steps::{CANARIES, run};
use daos_types::Epoch;
use daos_xstream_sim::seeds_of;

const NOW: u64 = 1_800_000_000_000;
const YEAR: u64 = 365 * 86_400_000;

#[test]
fn history_and_times_of_day_survive_jumps() {
    let failures = Vec::from_iter(seeds_of(0..24).filter_map(|seed| run(seed, None).err()));
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn each_canary_is_noticed() {
    let noticed =
        [(0, "not kept"), (3, "have fallen"), (8, "the findings"), (3, "no snapshot"), (1, "revocation")];
    assert_eq!(noticed.len(), CANARIES.len());
    for (defect, (seed, rule)) in CANARIES.iter().zip(noticed) {
        let outcome = run(seed, Some(*defect));
        assert!(outcome.as_ref().is_err_and(|error| error.contains(rule)), "{defect:?}: {outcome:?}");
    }
}

/// The caller has the system's clock in these cases.
#[test]
fn a_time_that_occurs_twice_is_the_newer_one_and_one_that_was_left_out_is_the_state_before() {
    let after_step = |offset_ms: i64| {
        let mut log = ClockLog::default();
        log.push(Break { from: NOW, offset_ms, ..Break::default() });
        log.timeline(NOW, NOW.saturating_add_signed(offset_ms))
    };
    assert_eq!(after_step(-10_000).epoch_at(NOW - 4000), Epoch(NOW + 6000));
    let ahead = after_step(YEAR.cast_signed());
    assert_eq!(
        [NOW - 7, NOW + 7, NOW + YEAR + 7].map(|time| ahead.epoch_at(time).0),
        [NOW - 7, NOW - 1, NOW + 7]
    );
    let back = after_step(-YEAR.cast_signed());
    assert_eq!(back.epoch_at(NOW - YEAR - 4000), Epoch(NOW - 4000));
    assert_eq!(back.time_ms(Epoch(NOW - YEAR - 7)), NOW - YEAR - 7);
}

#[test]
fn a_full_log_keeps_its_large_jumps_and_fits_into_a_block() {
    let mut log = ClockLog::default();
    for step in 0..1000 {
        let offset_ms = (YEAR + step).cast_signed();
        log.push(Break { from: NOW + step, offset_ms, ..Break::default() });
    }
    assert_eq!(log.timeline(NOW, NOW + YEAR).time_ms(Epoch(NOW)), NOW + YEAR);
    assert!(daos_dsm::rpc::control::encode(&log).len() < 2048);
}
