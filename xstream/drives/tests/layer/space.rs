//! Where clusters come from, and when they come back.

use std::time::Duration;

use daos_xstream::Bug;

use super::*;

#[test]
fn roles_say_what_lies_where_and_only_metadata_overflows() {
    let only = |role| Roles { wal: role == 0, meta: role == 1, data: role == 2 };
    let engine = Engine::new(0, &[only(0), only(1), only(2)]);
    for (name, clusters) in [("log", 2), ("heap", 3), ("blocks.1", 4)] {
        engine.store(&format!("vpools/p/0/{name}"), clusters, 1).unwrap();
    }
    assert_eq!(engine.used(), [2, 3, 4]);
    engine.store("vpools/p/0/heap.1", 60, 1).unwrap();
    assert_eq!(engine.used(), [2, 58, 9]);
    assert!(matches!(engine.store("cells/p/0.0/c", 60, 1), Err(MediaError::Full(_))));
    assert!(matches!(engine.store("vpools/p/1/log", 60, 1), Err(MediaError::Full(_))));
    assert!(matches!(engine.first_byte("vpools/p/1/log"), Err(MediaError::NotFound(_))));
    assert_eq!(engine.used(), [2, 58, 55], "the rest is kept for heaps");
}

#[test]
fn replicas_are_spread_and_each_lies_on_one_drive() {
    let engine = Engine::new(0, &[Roles::ALL; 3]);
    for replica in 0..12 {
        for name in [".stamp", "/log", "/heap", "/blocks"] {
            engine.store(&format!("vpools/p/{replica}{name}"), 1, 1).unwrap();
        }
        assert!(engine.used().iter().all(|used| used % 4 == 0));
    }
    assert_eq!(engine.used(), [16; 3]);
}

/// A slow write is under way while its cluster is given up. Returns what the next file then finds in its own.
fn byte_of_the_next_file(is_removed: bool, bug: Option<Bug>) -> u8 {
    let engine = Engine::new(0, &[Roles::ALL]);
    bug.into_iter().for_each(|bug| engine.sim.plant(bug));
    engine.store("pools/old", 1, 1).unwrap();
    let drive = engine.drives[0].clone();
    engine.run(async move |env| {
        let file = env.media().open("pools/old", OpenOptions::default()).await.unwrap();
        drive.state().delay = Duration::from_secs(1);
        drop(file.write(0, block(2), Durability::Volatile));
        drive.state().delay = Duration::ZERO;
        if is_removed { env.media().remove("pools/old").await } else { file.discard(0, CLUSTER_BYTES).await }
            .unwrap();
    });
    engine.store("pools/new", 1, 3).unwrap();
    engine.sim.run_for(Duration::from_secs(2)).unwrap();
    assert_eq!(engine.used(), [1]);
    engine.first_byte("pools/new").unwrap()
}

#[test]
fn a_cluster_is_not_used_again_before_its_writes_have_ended() {
    for is_removed in [false, true] {
        assert_eq!(byte_of_the_next_file(is_removed, None), 3);
        assert_eq!(byte_of_the_next_file(is_removed, Some(Bug::EarlyReuse)), 2);
    }
}

#[test]
fn a_full_table_refuses_new_files_and_still_opens() {
    let (engine, path) = (Engine::new(0, &[Roles::ALL]), |number: u32| format!("pools/{number:0>1000}"));
    let refused = (0..2000).find_map(|number| engine.store(&path(number), 0, 0).err());
    assert!(matches!(refused, Some(MediaError::Full(_))));
    let count = || engine.run(async |env| env.media().list("pools").await.unwrap().len());
    let before = count();
    engine.restart().unwrap();
    assert_eq!(count(), before);
    engine.run(async |env| env.media().remove("pools").await.unwrap());
    engine.store(&path(0), 1, 1).unwrap();
}

#[test]
fn discards_leave_the_last_room_of_the_table_to_heaps() {
    let (engine, path) = (Engine::new(0, &[Roles::ALL]), |number: u32| format!("pools/{number:0>1000}"));
    engine.store("pools/long", 5, 1).unwrap();
    assert!((0..2000).any(|number| engine.store(&path(number), 0, 0).is_err()));
    engine.run(async move |env| env.media().remove(&path(0)).await.unwrap());
    let is_hole_after_discard = |cluster: u64| {
        engine.run(async move |env| {
            let file = env.media().open("pools/long", OpenOptions::default()).await.unwrap();
            file.discard(cluster * CLUSTER_BYTES, CLUSTER_BYTES).await.unwrap();
            file.is_hole(cluster * CLUSTER_BYTES..(cluster + 1) * CLUSTER_BYTES)
        })
    };
    assert!(!is_hole_after_discard(2), "it would split a run");
    engine.store(&path(0), 0, 0).unwrap();
    assert!(is_hole_after_discard(0) && is_hole_after_discard(4));
}
