//! Drives are put back to images from the same run of their engine.

use std::time::Duration;

use daos_drives::{State, canaries::*};
use daos_xstream::Defect;

use super::{
    faults::{assert_refused, two_files},
    *,
};

impl Engine {
    fn image(&self, drive: usize) -> Arc<SimDrive> {
        self.drives[drive].image()
    }

    fn await_pulse(&self) {
        self.sim.run_for(Duration::from_millis(2100)).unwrap();
    }

    /// Writes eights in place, which does not change the file table.
    fn rewrite(&self, path: &'static str) {
        self.run(async move |env| {
            let file = env.media().open(path, OpenOptions::default()).await.unwrap();
            file.write(0, block(8), Durability::Durable).await.1.unwrap();
        });
    }
}

fn check(canary: Defect, holds: impl Fn(Engine, [&'static str; 2]) -> bool) {
    for is_planted in [false, true] {
        let (engine, paths) = two_files();
        if is_planted {
            engine.sim.plant(canary);
        }
        engine.await_pulse();
        assert_eq!(holds(engine, paths), !is_planted);
    }
}

#[test]
fn one_old_drive_is_lost_after_a_crash() {
    check(NO_PULSE, |mut engine, paths| {
        let image = engine.image(1);
        engine.rewrite(paths[1]);
        engine.await_pulse();
        engine.drives[1] = image;
        engine.restart().unwrap();
        matches!(engine.first_byte(paths[1]), Err(MediaError::Lost(_)))
    });
}

#[test]
fn one_old_drive_stays_lost_after_a_stop_also_with_an_old_folder() {
    for with_folder in [false, true] {
        let (mut engine, paths) = two_files();
        let folder = engine.node.disk().save();
        engine.drives.push(engine.image(1));
        engine.rewrite(paths[1]);
        engine.run(async |env| Manager::close(&env).await);
        if with_folder {
            engine.node.kill(Loss::Power);
            engine.node.disk().restore(&folder, "");
        }
        for _ in 0..2 {
            engine.restart_with(&[0, 2]).unwrap();
            assert!(matches!(&engine.reports()[1].state, State::Faulty(why) if why.contains("gone back")));
            assert_eq!(engine.first_byte(paths[0]), Ok(7));
            engine.await_pulse();
        }
        engine.restart_with(&[0, 1]).unwrap();
        assert_eq!(engine.first_byte(paths[1]), Ok(8));
    }
}

#[test]
fn all_old_drives_need_their_folder_or_an_administrator() {
    for (with_folder, has_restarted) in [(true, true), (false, false), (false, true)] {
        let (mut engine, paths) = two_files();
        let (folder, images) = (engine.node.disk().save(), vec![engine.image(0), engine.image(1)]);
        if has_restarted {
            engine.restart().unwrap();
        }
        engine.rewrite(paths[1]);
        engine.await_pulse();
        engine.drives = images;
        assert_refused(engine.restart(), "--accept-older");
        if with_folder {
            engine.node.kill(Loss::Power);
            engine.node.disk().restore(&folder, "");
        } else {
            let found = engine.drives.iter().filter_map(SimDrive::find).collect();
            engine.cut_power(512);
            engine.run(async |env| Manager::accept_older(&env, ENGINE, found).await).unwrap();
        }
        engine.restart().unwrap();
        assert_eq!(paths.map(|path| engine.first_byte(path)), [Ok(7), Ok(7)]);
    }
}

#[test]
fn a_drive_that_was_out_is_behind_by_right() {
    check(ONE_FLOOR, |engine, paths| {
        engine.drives[1].state().has_failed = true;
        engine.rewrite(paths[0]);
        engine.await_pulse();
        engine.drives[1].state().has_failed = false;
        engine.restart().unwrap();
        engine.first_byte(paths[1]) == Ok(7)
    });
}

#[test]
fn a_damaged_table_is_no_old_one() {
    check(UNREAD_MARK, |engine, paths| {
        for area in [1, 3] {
            engine.drives[1].state().overwrite(area * CLUSTER_BYTES + 2 * BLOCK, block(1).as_slice());
        }
        engine.restart().unwrap();
        engine.first_byte(paths[1]) == Ok(7)
    });
}

#[test]
fn a_damaged_table_is_no_old_one_if_a_crash_has_taken_its_last_mark() {
    for frame in 0..3 {
        let (engine, paths) = two_files();
        engine.await_pulse();
        let mut mark = vec![0; BLOCK as usize];
        engine.drives[1].state().read(2 * BLOCK, &mut mark).unwrap();
        engine.run(async |env| {
            let new = OpenOptions { create_new: true, size: BLOCK, ..OpenOptions::default() };
            env.media().open("pools/late", new).await.unwrap().flush().await.unwrap();
        });
        engine.drives[1].state().overwrite(2 * BLOCK, &mark);
        for area in [1, 3] {
            engine.drives[1].state().overwrite(area * CLUSTER_BYTES + frame * BLOCK, block(1).as_slice());
        }
        engine.restart().unwrap();
        assert_eq!(engine.first_byte(paths[1]), Ok(7), "frame {frame}");
    }
}

#[test]
fn of_twins_only_a_newer_first_one_is_used() {
    let (mut engine, paths) = two_files();
    engine.drives.push(engine.image(1));
    engine.rewrite(paths[1]);
    engine.await_pulse();
    assert_refused(engine.restart_with(&[0, 2, 1]), "both have the label");
    engine.restart_with(&[0, 1, 2]).unwrap();
    assert_eq!(engine.first_byte(paths[1]), Ok(8));
}

#[test]
fn a_durable_write_is_one_write_and_idle_drives_get_none() {
    let (engine, paths) = two_files();
    engine.await_pulse();
    let before = engine.reports()[1].traffic;
    engine.await_pulse();
    engine.rewrite(paths[1]);
    let after = engine.reports()[1].traffic;
    assert_eq!((after.writes.operations, after.flushes), (before.writes.operations + 1, before.flushes));
}

/// A pulse took a sound drive out when the disk below its sparse file was full.
#[test]
fn a_pulse_without_room_fails_no_drive() {
    for goes_on in [false, true] {
        let (engine, paths) = two_files();
        engine.drives[1].state().is_full = true;
        for _ in 0..2 {
            engine.rewrite(paths[0]);
            engine.await_pulse();
        }
        assert_eq!(engine.first_byte(paths[1]), Ok(7));
        engine.drives[1].state().is_full = false;
        if goes_on {
            engine.store("pools/later", 1, 9).unwrap();
            engine.await_pulse();
        }
        engine.restart().unwrap();
        assert_eq!(paths.map(|path| engine.first_byte(path)), [Ok(8), Ok(7)]);
        assert_eq!(engine.first_byte("pools/later").ok(), goes_on.then_some(9));
    }
}
