//! Logs that share the flushes of a drive without FUA.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_drives::canaries::{EARLIER_FLUSH, UNSHARED_ERROR};
use daos_xstream::Defect;

use super::*;

const RECORDS: u64 = 40;

/// An engine whose logs each append blocks until one is refused.
struct Logs {
    engine: Engine,
    acknowledged: Vec<Rc<Cell<u64>>>,
}

impl Logs {
    fn start(seed: u64, count: usize, canary: Option<Defect>) -> Self {
        let engine = Engine::new(seed, &[Roles::ALL]);
        (0..count).for_each(|log| engine.store(&format!("pools/{log}"), 1, 0).unwrap());
        canary.into_iter().for_each(|canary| engine.sim.plant(canary));
        engine.drives[0].state().lacks_fua = true;
        engine.drives[0].state().flush_time = Duration::from_micros(300);
        let acknowledged: Vec<Rc<Cell<u64>>> = (0..count).map(|_| Rc::default()).collect();
        for (log, done) in acknowledged.iter().enumerate() {
            engine.node.start(|env| {
                let done = done.clone();
                async move {
                    let file =
                        env.media().open(&format!("pools/{log}"), OpenOptions::default()).await.unwrap();
                    while done.get() < RECORDS
                        && file.write(done.get() * BLOCK, block(1), Durability::Durable).await.1.is_ok()
                    {
                        done.update(|done| done + 1);
                    }
                }
            });
        }
        Self { engine, acknowledged }
    }

    fn run_until(&self, is_so: impl Fn() -> bool) {
        self.engine.sim.run_until(Duration::from_secs(1), is_so).unwrap();
    }

    fn records(&self) -> u64 {
        self.acknowledged.iter().map(|done| done.get()).sum()
    }

    fn have_ended(&self) -> bool {
        self.acknowledged.iter().all(|done| Rc::strong_count(done) == 1)
    }

    fn survive_a_power_cut(self) -> bool {
        self.engine.restart().unwrap();
        let acknowledged = self.acknowledged;
        self.engine.run(async move |env| {
            let mut is_whole = true;
            for (log, done) in acknowledged.iter().enumerate() {
                let file = env.media().open(&format!("pools/{log}"), OpenOptions::default()).await.unwrap();
                for record in 0..done.get() {
                    is_whole &= read(&file, record * BLOCK).await.unwrap() == [1; BLOCK_BYTES];
                }
            }
            is_whole
        })
    }
}

#[test]
fn many_logs_share_flushes_and_a_lone_one_keeps_its_durable_write() {
    for (count, expected) in [(1, 0..=0), (16, RECORDS / 2..=3 * RECORDS)] {
        let logs = Logs::start(0, count, None);
        let before = logs.engine.drives[0].state().flushes;
        logs.run_until(|| logs.records() == count as u64 * RECORDS);
        let flushes = logs.engine.drives[0].state().flushes - before;
        assert!(expected.contains(&flushes), "{flushes} flushes for {count} logs");
    }
}

#[test]
fn a_write_counts_only_for_a_flush_that_began_after_its_end() {
    let survives = |records, canary| {
        let logs = Logs::start(records, 6, canary);
        logs.run_until(|| logs.records() >= records);
        logs.survive_a_power_cut()
    };
    assert!((1..60).all(|records| survives(records, None)));
    assert!(!(1..60).all(|records| survives(records, Some(EARLIER_FLUSH))));
}

#[test]
fn a_failed_flush_fails_all_that_wait_for_it() {
    let survives = |records, canary| {
        let logs = Logs::start(records, 6, canary);
        logs.run_until(|| logs.records() >= records);
        logs.engine.drives[0].state().next_flush_error = Some(MediaError::Failed("the flush".to_owned()));
        logs.run_until(|| logs.have_ended());
        assert!(logs.records() < 6 * RECORDS);
        logs.survive_a_power_cut()
    };
    assert!((1..30).all(|records| survives(records, None)));
    assert!(!(1..30).all(|records| survives(records, Some(UNSHARED_ERROR))));
}

/// Without the mark, a damaged last frame of the file table passes for a torn one.
#[test]
fn with_fua_the_commit_mark_waits_for_no_flush() {
    let engine = Engine::new(0, &[Roles::ALL]);
    engine.store("pools/log", 1, 1).unwrap();
    let (mut drive, [mut before, mut after]) = (engine.drives[0].state(), [[0; BLOCK_BYTES]; 2]);
    drive.read(2 * BLOCK, &mut before).unwrap();
    drive.lose_power(512, |_| 0);
    drive.read(2 * BLOCK, &mut after).unwrap();
    assert!(before == after && before != [0; BLOCK_BYTES]);
}

#[test]
fn a_commit_to_two_files_costs_one_flush_and_none_with_fua() {
    for lacks_fua in [true, false] {
        let engine = Engine::new(0, &[Roles::ALL]);
        (0..2).for_each(|log| engine.store(&format!("pools/{log}"), 1, 0).unwrap());
        engine.drives[0].state().lacks_fua = lacks_fua;
        let before = engine.drives[0].state().flushes;
        engine.run(async |env| {
            let mut files = Vec::new();
            for path in ["pools/0", "pools/1"] {
                let file = env.media().open(path, OpenOptions::default()).await.unwrap();
                files.push(daos_xstream::FileCommit {
                    file,
                    writes: vec![(0, block(1)), (BLOCK, block(1))],
                    flushes: false,
                });
            }
            MediaFile::commit(files).await.unwrap();
        });
        assert_eq!(engine.drives[0].state().flushes - before, u64::from(lacks_fua));
        assert!(
            Logs { engine, acknowledged: [2, 2].map(Cell::new).map(Rc::new).into() }.survive_a_power_cut()
        );
    }
}
