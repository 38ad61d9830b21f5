//! The engine's folder cannot be written for a while.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_drives::State;

use super::{
    faults::{assert_refused, two_files},
    *,
};

/// All drives were out until a restart.
#[test]
fn the_other_drives_wait_for_the_folder_when_one_fails() {
    let ((engine, paths), is_made) = (two_files(), Rc::new(Cell::new(false)));
    engine.node.disk().set_failed(true);
    engine.drives[1].state().has_failed = true;
    engine.node.start(|env| {
        let is_made = is_made.clone();
        async move { is_made.set(create(&env, "pools/new", 1).await.is_ok()) }
    });
    engine.sim.run_for(Duration::from_secs(100)).unwrap();
    assert!(!is_made.get(), "the old table of the failed drive would still be believed");
    assert_eq!(engine.reports()[0].state, State::Normal);
    assert!(matches!(&engine.reports()[1].state, State::Faulty(why) if why.contains("folder")));
    engine.node.disk().set_failed(false);
    engine.sim.run_until(Duration::from_secs(1), || is_made.get()).unwrap();
    assert_eq!(engine.first_byte(paths[0]), Ok(7));
    engine.drives[1].state().has_failed = false;
    assert_refused(engine.restart_with(&[1]), "newest file table");
}

#[test]
fn a_pulse_that_the_folder_has_missed_is_repeated() {
    let (mut engine, _) = two_files();
    let images = engine.drives.iter().map(|drive| drive.image()).collect();
    for has_failed in [true, false] {
        engine.node.disk().set_failed(has_failed);
        engine.sim.run_for(Duration::from_secs(3)).unwrap();
    }
    engine.drives = images;
    assert_refused(engine.restart(), "--accept-older");
}
