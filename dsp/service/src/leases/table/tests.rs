use daos_dsp_format::layout::directory_object;
use daos_dsr::class::S1;

use super::*;

const CONTAINER: Uuid = Uuid::from_u128(1);
const A: Holder = (CONTAINER, Uuid::from_u128(2));
const B: Holder = (CONTAINER, Uuid::from_u128(3));

fn at(milliseconds: u64) -> Time {
    Time(milliseconds * 1_000_000)
}

fn claim(id: u64, dkey: Option<&str>, mode: Mode) -> Claim {
    Claim { id, key: Key { object: directory_object(S1, 1, 1).to_bytes(), dkey: dkey.map(Into::into) }, mode }
}

fn admits(table: &mut Table, holder: Holder, dkey: &str, changes: bool, now: u64) -> bool {
    let object = directory_object(S1, 1, 1);
    table.admits(
        &Access { container: CONTAINER, handle: holder.1, object, dkey: dkey.as_bytes(), changes },
        false,
        at(now),
    )
}

fn table() -> Table {
    let mut table = Table::default();
    for holder in [A, B] {
        assert!(table.open(holder, 1, at(0)));
        table.allow_writes(holder);
    }
    table
}

#[test]
fn leases_conflict_with_other_handles_only_where_they_overlap() {
    use Mode::{Read, Write};
    // A's lease; whether B may read "x", change "x", and list; whether B gets a read lease of the folder.
    for (dkey, mode, expected) in [
        (None, Read, [true, false, true, true]),
        (None, Write, [false, false, false, false]),
        (Some("x"), Read, [true, false, true, true]),
        (Some("x"), Write, [false, false, true, false]),
        (Some("y"), Write, [true, true, true, false]),
    ] {
        let tries: [fn(&mut Table) -> bool; 4] = [
            |table| admits(table, B, "x", false, 0),
            |table| admits(table, B, "x", true, 0),
            |table| admits(table, B, "", false, 0),
            |table| table.grant(B, claim(1, None, Read), at(0)),
        ];
        let seen = tries.map(|attempt| {
            let mut table = table();
            assert!(table.grant(A, claim(1, dkey, mode), at(0)) && admits(&mut table, A, "x", true, 0));
            attempt(&mut table)
        });
        assert_eq!(seen, expected, "{dkey:?} {mode:?}");
    }
}

#[test]
fn a_recalled_read_lease_runs_out_although_its_mount_polls() {
    let mut table = table();
    assert!(table.grant(A, claim(7, None, Mode::Read), at(0)));
    assert!(!admits(&mut table, B, "x", true, 100));
    table.hear(A, 0, at(1500));
    table.tick(at(1599));
    assert!(!admits(&mut table, B, "x", true, 1599));
    table.tick(at(1600));
    assert!(admits(&mut table, B, "x", true, 1600));
    assert_eq!(table.recalls(A), Reply::Recalls { leases: vec![7], seen: 1, renews: true });
    table.hear(A, 1, at(1700));
    assert!(!table.has_recalls(A));
    assert!(!table.grant(A, claim(8, None, Mode::Read), at(2000)), "it was recalled lately");
    assert!(table.grant(A, claim(8, None, Mode::Read), at(9000)));
}

#[test]
fn a_write_lease_ends_with_its_handle_after_ten_silent_seconds() {
    let mut table = table();
    assert!(table.grant(A, claim(7, None, Mode::Write), at(0)));
    assert!(!admits(&mut table, B, "x", false, 5000));
    assert_eq!(table.tick(at(14_999)).0, [Action::Ask { holder: A, evict: false }]);
    table.note_closed(A, false, at(14_999));
    assert_eq!(table.tick(at(15_500)).0, [Action::Ask { holder: A, evict: true }]);
    assert!(!admits(&mut table, B, "x", false, 20_000), "its handle is not known to be closed");
    table.note_closed(A, true, at(20_000));
    assert_eq!(table.tick(at(20_000)).0, [Action::Store(A)]);
    assert!(admits(&mut table, B, "x", true, 20_000));
}

#[test]
fn after_a_failover_others_wait_for_a_reclaim_or_for_the_end_of_read_leases() {
    let mut table = Table::default();
    table.restore(A, (1, false), at(0));
    assert!(admits(&mut table, B, "x", false, 0) && !admits(&mut table, B, "x", true, 0));
    assert_eq!(table.tick(at(1600)).0, [Action::Store(A)]);
    assert!(admits(&mut table, B, "x", true, 1600));

    table.restore(A, (1, true), at(0));
    table.tick(at(5000));
    assert!(!admits(&mut table, B, "y", false, 5000));
    assert_eq!(table.refusal(A, 1, 9), Some(Reply::Reclaim { opening: 9 }));
    table.reclaim(A, vec![claim(7, Some("x"), Mode::Write)], true, at(5000));
    assert!(admits(&mut table, B, "y", true, 5000) && !admits(&mut table, B, "x", false, 5000));
}

#[test]
fn a_session_that_was_opened_again_gets_no_write_lease_without_its_record() {
    let mut table = table();
    table.end(A);
    assert!(table.open(A, 1, at(0)) && !table.grant(A, claim(1, None, Mode::Write), at(0)));
}

#[test]
fn a_reader_that_never_finishes_its_reclaim_holds_nobody_up() {
    let mut table = Table::default();
    table.restore(A, (1, false), at(0));
    table.reclaim(A, Vec::new(), false, at(1000));
    assert!(!admits(&mut table, B, "x", true, 1000));
    table.tick(at(1600));
    assert!(admits(&mut table, B, "x", true, 1600));
}

#[test]
fn a_session_gets_few_leases_of_one_key() {
    let mut table = table();
    let granted = (0..100).filter(|id| table.grant(A, claim(*id, None, Mode::Read), at(0))).count();
    assert_eq!(granted, LEASES_OF_KEY_MAX);
}
