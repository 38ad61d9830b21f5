//! Much metadata: replicas take it in parts, and refuse what would not fit.

use std::time::Duration;

use daos_dsm_rdb::{Batch, Room, Table, group::Session};
use daos_xstream::rpc::Status;
use daos_xstream_sim::{Config, Loss, SimEnv};
use uuid::Uuid;

use crate::replicas::Replicas;

/// As large as changes of one request become.
const VALUE_BYTES: usize = 200 << 10;

fn leading(replicas: &Replicas) -> Session<SimEnv> {
    let session = || replicas.groups.borrow().values().find_map(|group| group.session());
    replicas.sim.run_until(Duration::from_secs(60), || session().is_some()).expect("somebody leads");
    session().expect("somebody leads")
}

/// Sets these records to this byte, eight at a time, as long as there is room.
fn write(replicas: &Replicas, records: std::ops::Range<u32>, byte: u8) -> u32 {
    for record in records.clone() {
        let session = leading(replicas);
        if let Err(refusal) = session.check_room(Room::ToAdd) {
            assert_eq!(refusal.status, Status::NO_SPACE);
            return record;
        }
        let mut batch = Batch::default();
        batch.put(Table::Main, record.to_be_bytes().to_vec(), vec![byte; VALUE_BYTES]);
        session.submit(Uuid::nil(), batch).expect("it is submitted");
        if record % 8 == 7 {
            replicas.sim.run_for(Duration::from_millis(300)).expect("it goes on");
        }
    }
    replicas.sim.run_for(Duration::from_secs(2)).expect("it goes on");
    records.end
}

/// A replica was away, and lacks more than it can write in one step, but not more than the log still has.
#[test]
fn who_has_missed_much_gets_it_in_parts() {
    let replicas = Replicas::new(1, 3, 0);
    replicas.active.set(false);
    replicas.sim.run_for(Duration::from_secs(2)).expect("it goes on");
    replicas.groups.borrow_mut().remove(&2);
    replicas.nodes[2].kill(Loss::Power);
    assert_eq!(write(&replicas, 0..40, 1), 40);
    replicas.nodes[2].restart();
    replicas.start(2);
    replicas.settle(&[0, 1, 2]);
}

/// The disk of a replica stands still while the others agree on more changes than its log has places. It hears of them, and cannot apply any.
#[test]
fn who_cannot_write_takes_no_more_than_it_has_places() {
    let fast = Config {
        network_latency_ns: (1_000, 20_000),
        flush_latency_ns: (5_000, 100_000),
        ..Config::default()
    };
    let replicas = Replicas::in_world(2, fast, 3, 0);
    replicas.active.set(false);
    replicas.sim.run_for(Duration::from_secs(2)).expect("it goes on");
    let session = leading(&replicas);
    let slow =
        (0..3).find(|number| replicas.groups.borrow()[number].session().is_none()).expect("it follows");
    replicas.nodes[slow as usize].disk().hang(Duration::from_millis(1900));
    for number in 0..3000_u32 {
        let mut batch = Batch::default();
        batch.put(Table::Main, number.to_be_bytes().to_vec(), vec![1; 100]);
        session.submit(Uuid::nil(), batch).expect("it is submitted");
        replicas.sim.run_for(Duration::from_micros(600)).expect("it goes on");
    }
    let entries = replicas.settle(&[0, 1, 2]);
    assert!(entries > 2000, "only {entries}: too many went together");
}

/// Metadata grows until it is refused. Then a replica that was away still gets all of it anew, beside what it has, and things can be removed.
#[test]
fn what_no_replica_could_hold_is_refused() {
    let replicas = Replicas::new(1, 3, 0);
    replicas.active.set(false);
    let most = write(&replicas, 0..10_000, 1);
    assert!((100..9_000).contains(&most), "{most} records fit");
    replicas.groups.borrow_mut().remove(&2);
    replicas.nodes[2].kill(Loss::Power);
    let session = leading(&replicas);
    for records in (0..most).collect::<Vec<_>>().chunks(8) {
        for record in records {
            let mut batch = Batch::default();
            batch.put(Table::Main, record.to_be_bytes().to_vec(), vec![2; VALUE_BYTES]);
            session.submit(Uuid::nil(), batch).expect("what is there can be changed");
        }
        replicas.sim.run_for(Duration::from_millis(300)).expect("it goes on");
    }
    replicas.nodes[2].restart();
    replicas.start(2);
    replicas.settle(&[0, 1, 2]);
    leading(&replicas).clear(Uuid::nil()).expect("it can be removed");
    replicas.settle(&[0, 1, 2]);
    leading(&replicas).check_room(Room::ToAdd).expect("there is room again");
}
