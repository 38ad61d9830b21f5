//! Drives are missing, old, damaged, or fail.

use std::time::Duration;

use daos_drives::{LabelError, State, WITNESS};

use super::*;

const PATHS: [&str; 2] = ["vpools/p/0/heap", "vpools/p/1/heap"];

/// Two drives. The file on drive N is the Nth of those returned, and holds sevens.
pub fn two_files() -> (Engine, [&'static str; 2]) {
    let engine = Engine::new(0, &[Roles::ALL; 2]);
    engine.store(PATHS[0], 1, 7).unwrap();
    let first = engine.used()[1] as usize;
    engine.store(PATHS[1], 1, 7).unwrap();
    assert_eq!(engine.used(), [1, 1]);
    (engine, [PATHS[first], PATHS[1 - first]])
}

#[track_caller]
pub fn assert_refused(outcome: Result<(), MediaError>, words: &str) {
    assert!(outcome.as_ref().is_err_and(|error| error.to_string().contains(words)), "{outcome:?}");
}

#[test]
fn a_file_of_a_missing_drive_is_an_error_until_the_drive_returns() {
    let (engine, paths) = two_files();
    engine.restart_with(&[0]).unwrap();
    assert_eq!(engine.reports()[1].state, State::Missing);
    assert_eq!(engine.first_byte(paths[0]), Ok(7));
    assert!(matches!(engine.first_byte(paths[1]), Err(MediaError::Lost(_))));
    engine.store("pools/new", 1, 8).unwrap();
    engine.restart().unwrap();
    assert_eq!((engine.first_byte(paths[1]), engine.first_byte("pools/new")), (Ok(7), Ok(8)));
}

#[test]
fn the_old_table_of_a_drive_that_was_out_is_never_believed() {
    let (engine, _) = two_files();
    engine.drives[1].state().has_failed = true;
    engine.store("pools/new", 1, 8).unwrap();
    assert!(matches!(engine.reports()[1].state, State::Faulty(_)));
    engine.drives[1].state().has_failed = false;
    assert_refused(engine.restart_with(&[1]), "newest file table");
    engine.run(async |env| env.media().remove(WITNESS).await.unwrap());
    assert_refused(engine.restart_with(&[1]), "is lost");
    assert_refused(engine.restart_with(&[]), "none of");
    assert_refused(engine.restart_with(&[0, 1, 0]), "both have the label");
    engine.restart().unwrap();
    assert_eq!(engine.first_byte("pools/new"), Ok(8));
}

#[test]
fn a_damaged_table_is_taken_from_another_drive_or_refused() {
    // The snapshot, and each frame behind it.
    for frame in 0..5 {
        let (engine, paths) = two_files();
        engine.run(async move |env| {
            env.media().open(paths[0], OpenOptions::default()).await.unwrap().flush().await.unwrap()
        });
        for area in [1, 3] {
            engine.drives[0].state().overwrite(area * CLUSTER_BYTES + frame * BLOCK, block(1).as_slice());
        }
        assert_refused(engine.restart_with(&[0]), "damaged");
        engine.restart().unwrap();
        assert_eq!(paths.map(|path| engine.first_byte(path)), [Ok(7), Ok(7)]);
        engine.restart_with(&[0]).expect("it has a sound table again");
    }
}

#[test]
fn all_drives_fail_and_come_back_with_what_was_acknowledged() {
    let (engine, paths) = two_files();
    engine.drives.iter().for_each(|drive| drive.state().has_failed = true);
    assert_refused(engine.store("pools/new", 1, 8), "is out");
    assert_refused(engine.store("pools/next", 1, 8), "is out");
    engine.drives.iter().for_each(|drive| drive.state().has_failed = false);
    engine.restart().unwrap();
    assert_eq!(paths.map(|path| engine.first_byte(path)), [Ok(7), Ok(7)]);
}

#[test]
fn a_read_of_a_drive_that_hangs_ends() {
    let (engine, paths) = two_files();
    engine.drives[1].state().delay = Duration::from_secs(3000);
    assert_refused(engine.first_byte(paths[1]).map(drop), "not answered");
    assert!(engine.sim.elapsed() < Duration::from_secs(45));
}

#[test]
fn a_replaced_drive_may_return_while_files_lie_on_it() {
    let (mut engine, paths) = two_files();
    engine.restart_with(&[0]).unwrap();
    engine.drives.push(drive(2, Roles::ALL));
    let (new, old) = (engine.drives[2].find().unwrap(), engine.reports()[1].label.drive);
    engine.run(async move |env| {
        Manager::call(&env, async move |manager| manager.add(vec![new], Some(old)).await).await.unwrap()
    });
    engine.restart_with(&[0, 2]).unwrap();
    assert_eq!(engine.used(), [1, 0]);
    assert_refused(engine.first_byte(paths[1]).map(drop), "replaced");
    engine.restart().unwrap();
    assert_eq!(engine.first_byte(paths[1]), Ok(7));

    engine.restart_with(&[0, 2]).unwrap();
    engine.run(async move |env| {
        Manager::call(&env, async move |manager| manager.add(Vec::new(), Some(old)).await).await.unwrap();
        env.media().remove(paths[1]).await.unwrap()
    });
    engine.restart().unwrap();
    assert_eq!((engine.used(), engine.node.env(0).media().capacity().unwrap().faults), (vec![1, 0], 0));
}

#[test]
fn an_old_image_of_a_drive_is_not_used() {
    let ((engine, paths), mut image) = (two_files(), vec![0; 8 << 20]);
    engine.drives[1].state().read(0, &mut image).unwrap();
    engine.restart().unwrap();
    engine.drives[1].state().overwrite(0, &image);
    engine.restart().unwrap();
    assert_refused(engine.first_byte(paths[1]).map(drop), "is out");
}

#[test]
fn a_drive_whose_writes_hang_is_out_although_it_reads() {
    let (engine, paths) = two_files();
    engine.drives[1].state().is_frozen = true;
    let written = engine.run(async move |env| {
        env.media()
            .open(paths[1], OpenOptions::default())
            .await?
            .write(0, block(1), Durability::Durable)
            .await
            .1
    });
    assert_refused(written, "ended no write");
}

#[test]
fn a_table_that_cannot_be_read_is_not_replaced_by_an_older_one() {
    let (engine, _) = two_files();
    engine.restart_with(&[0]).unwrap();
    engine.run(async |env| env.media().remove(WITNESS).await.unwrap());
    engine.drives[0].state().is_frozen = true;
    assert_refused(engine.restart(), "is lost");
}

#[test]
fn a_label_survives_any_flipped_bit_but_no_new_owner() {
    let label = Label::new("test", ENGINE, Uuid::nil(), Roles::ALL, BYTES_MIN);
    for bit in 0..100 * 8 {
        let mut bytes = label.to_bytes();
        bytes.as_mut_slice()[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(Label::parse(bytes.as_slice()).as_ref(), Ok(&label));
        bytes.as_mut_slice()[BLOCK_BYTES + 20] ^= 1;
        assert_eq!(Label::parse(bytes.as_slice()).err(), (bit >= 64).then_some(LabelError::Damaged));
        bytes.as_mut_slice()[..512].fill(0);
        assert_eq!(Label::parse(bytes.as_slice()), Err(LabelError::Absent));
    }
}
