//! Media as earlier software wrote it: images in `tests/data` are opened, and hold what they are known to hold. A change of
//! the format that these do not survive needs a new version and an upgrade.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
};

use crate::support::{driver::verify, far_sample, hollow_sample, image, sample};
use crate::world::{Random, World, media::TestMedia};
use daos_vos::{MediaInspection, Pool};
use daos_xstream::Env;
use daos_xstream_sim::{Config, Simulation};
use uuid::Uuid;

/// The version in which this software writes a pool without a far tier.
const PRESENT: u64 = 2;
/// The first version with a far tier.
const FIRST_FAR: u64 = 3;
/// The version in which this software writes a pool with a far tier. Each version up to this one has images.
const PRESENT_FAR: u64 = 4;
/// The version of a pool that is one space. Release 0.2.0 stored its image, whose heap has version 2 and a second file.
const ONE_SPACE: u64 = 5;
/// The version of a pool that has had a hollow extent.
const HOLLOW: u64 = 6;

fn image_of(name: &str) -> Vec<(String, Vec<u8>)> {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    image::unpack(&std::fs::read(folder.join(name)).expect("the image"))
}

async fn holds_what_it_held<E: Env>(pool: &Pool<E>, version: u64) {
    assert_eq!((pool.uuid(), pool.format_version()), (sample::POOL, Ok(version)));
    assert_eq!(sample::check(pool).await, Ok(()));
    if version >= FIRST_FAR {
        far_sample::check(pool).await;
    }
    if version >= HOLLOW {
        hollow_sample::check(pool).await;
    }
    verify(pool).await.expect("a sound pool");
}

/// Takes an open pool to the present format, and returns that version. Opening has upgraded a pool without a far tier.
/// A pool with one is upgraded by its next note.
fn finish_upgrade<E: Env>(pool: &Pool<E>, version: u64) -> u64 {
    if version < FIRST_FAR {
        return PRESENT;
    }
    pool.region_set_note(0, &far_sample::note(0)).expect("a note");
    version.max(PRESENT_FAR)
}

/// What `examples/make_image.rs` makes an image of, when the format has changed.
#[test]
fn the_pool_of_which_images_are_made_can_be_made() {
    let simulation = Simulation::new(1, Config::default());
    let node = simulation.add_node(1);
    let ended = simulation.block_on(&node, |env| async move {
        let pool = sample::make(&env, "pool").await.expect("a pool");
        holds_what_it_held(&pool, PRESENT).await;
        far_sample::add(&pool).await.expect("regions");
        holds_what_it_held(&pool, PRESENT_FAR).await;
        hollow_sample::add(&pool).await.expect("a hollow extent");
        pool.resize(32 << 20).await.expect("one space");
        holds_what_it_held(&pool, HOLLOW).await;
    });
    ended.expect("the run ends");
}

#[test]
fn an_image_of_each_format_opens_and_holds_what_it_held() {
    for version in 1..=HOLLOW {
        let files = image_of(&format!("format-{version}.image"));
        let (heap_version, file_count) = match version {
            ONE_SPACE | HOLLOW => (2, 4),
            _ => (1, 3),
        };
        assert_eq!(files.len(), file_count);
        let simulation = Simulation::new(2, Config::default());
        let node = simulation.add_node(1);
        let ended = simulation.block_on(&node, move |env| async move {
            image::write_files(&env, "pool", &files).await;
            let (inspected, inspection) = Pool::inspect(&env, "pool").await.expect("an inspection");
            assert_eq!(inspection.format_version, heap_version);
            let MediaInspection::Wal(wal) = inspection.media else { panic!("it is on `wal` media") };
            assert!(!wal.frames.is_empty(), "a part of it is in the log only");
            holds_what_it_held(&inspected, version).await;
            assert!(image::read_files(&env, "pool").await == files, "inspection writes nothing");
            let pool = Pool::open_cached(&env, "pool", &daos_vos::PageCache::new(0)).await.expect("the pool");
            holds_what_it_held(&pool, version.max(PRESENT)).await;
            let upgraded = finish_upgrade(&pool, version);
            // Trees that version 1 began stay wide, and grow and shrink as they are, beside narrow ones.
            sample::grow(&pool, 600).await.expect("more keys");
            holds_what_it_held(&pool, upgraded).await;
            sample::shrink(&pool).await.expect("fewer keys");
            holds_what_it_held(&pool, upgraded).await;
            pool.close().await.expect("a close");
            drop(pool);
            assert_eq!(Pool::upgrade(&env, "pool").await, Ok(upgraded), "nothing is left to do");
        });
        ended.expect("the run ends");
    }
}

/// Needs `PMEM_IS_PMEM_FORCE=1` in the environment, which libpmem reads when it is loaded: the test runs itself again.
#[test]
fn an_image_of_each_format_on_pmem_opens_and_holds_what_it_held() {
    if std::env::var_os("PMEM_IS_PMEM_FORCE").is_none() {
        let output = std::process::Command::new(std::env::current_exe().expect("this program"))
            .args(["--exact", "golden::an_image_of_each_format_on_pmem_opens_and_holds_what_it_held"])
            .env("PMEM_IS_PMEM_FORCE", "1")
            .output()
            .expect("it runs");
        let said = String::from_utf8_lossy(&output.stdout);
        // A name that matches no test would succeed, too.
        assert!(output.status.success() && said.contains(" 1 passed"), "with forced pmem: {said}");
        return;
    }
    for version in 1..=PRESENT_FAR {
        let mut files = image_of(&format!("format-{version}-pmem.image"));
        let folder = tempfile::tempdir().expect("a folder");
        let place = folder.path().join("pmem");
        let (name, arena) = files.pop().expect("two files");
        assert_eq!((name.as_str(), files.len()), ("pmem", 1));
        std::fs::write(&place, &arena).expect("written");
        let simulation = Simulation::new(3, Config::default());
        let node = simulation.add_node(1);
        let ended = simulation.block_on(&node, move |env| async move {
            image::write_files(&env, "pool", &files).await;
            let (inspected, inspection) =
                Pool::inspect_pmem(&env, "pool", &place).await.expect("an inspection");
            assert_eq!(inspection.format_version, 1);
            let MediaInspection::Pmem { committed, entries_to_undo, .. } = inspection.media else {
                panic!("it is on pmem")
            };
            assert!(committed > 200 && entries_to_undo == 0, "{inspection:?}");
            holds_what_it_held(&inspected, version).await;
            assert!(std::fs::read(&place).expect("the file") == arena, "inspection writes nothing");
            let pool = Pool::open_pmem(&env, "pool", &place).await.expect("the pool");
            holds_what_it_held(&pool, version.max(PRESENT)).await;
            let upgraded = finish_upgrade(&pool, version);
            holds_what_it_held(&pool, upgraded).await;
            assert!(Pool::inspect_pmem(&env, "pool", &place).await.is_err(), "it is in use");
            assert!(Pool::open_pmem(&env, "pool", &place).await.is_err(), "it is in use");
            let other = Uuid::from_u128(77);
            let _ = pool.container_create(other).expect("a container");
            drop(pool);
            let pool = Pool::open_pmem(&env, "pool", &place).await.expect("the pool");
            assert!(pool.containers().expect("containers").contains(&other), "durable once it was sealed");
        });
        ended.expect("the run ends");
    }
}

/// Opens and upgrades the pool of an image, and closes it. Returns its new version.
fn upgrade(media: &TestMedia, seed: u64, version: u64) -> u64 {
    let world = World::new(seed, media.clone());
    let env = world.clone();
    let upgraded = world.run(async move {
        let pool = Pool::open_cached(&env, "pool", &daos_vos::PageCache::new(0)).await.expect("the pool");
        let upgraded = finish_upgrade(&pool, version);
        pool.close().await.expect("a close");
        upgraded
    });
    world.kill();
    upgraded.expect("no crash")
}

/// Compares the pool without writing to it, and returns its version.
fn compare(media: &TestMedia, seed: u64) -> u64 {
    let world = World::new(seed, media.clone());
    let env = world.clone();
    let version = world.run(async move {
        let (pool, _) = Pool::inspect(&env, "pool").await.expect("an inspection");
        let version = pool.format_version().expect("a version");
        holds_what_it_held(&pool, version).await;
        version
    });
    world.kill();
    version.expect("no crash")
}

/// Each write and flush of an upgrade is a crash point. The pool is whole after each, and the upgrade can be repeated.
#[test]
fn an_upgrade_of_each_format_survives_a_crash_at_any_write() {
    for version in 1..=PRESENT_FAR {
        let (files, media) = (image_of(&format!("format-{version}.image")), TestMedia::default());
        let world = World::new(version, media.clone());
        let env = world.clone();
        world.run(async move { image::write_files(&env, "pool", &files).await }).expect("no crash");
        world.kill();
        let (points, survivors) = (Rc::new(Cell::new(0)), Rc::new(RefCell::new(BTreeSet::new())));
        let (point, found) = (points.clone(), survivors.clone());
        media.watch(move |media| {
            point.set(point.get() + 1);
            let random = Random::new(version << 32 | point.get());
            for crashed in [media.after_kill(&random), media.after_crash(&random), media.after_crash(&random)]
            {
                found.borrow_mut().insert(compare(&crashed, random.next()));
                let upgraded = upgrade(&crashed, random.next(), version);
                assert_eq!(compare(&crashed.after_crash(&random), random.next()), upgraded);
            }
        });
        let upgraded = upgrade(&media, version, version);
        assert_eq!(
            survivors.take(),
            BTreeSet::from([version, upgraded]),
            "crashes before and after the upgrade"
        );
        assert!(points.get() >= 5, "only {} crash points in format {version}", points.get());
    }
}
