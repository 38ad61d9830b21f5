//! The device is full, or fails, for a while. The pool used to be read-only until it was opened again.

use std::time::Duration;

use daos_vos::{Error, FULL_DISK, UNREPEATED_WRITE};
use daos_xstream::{Clock, Env};
use daos_xstream_sim::{SimEnv, seeds_of};

use crate::support::paged::{MIB, Open, World, value};

async fn wait(env: &SimEnv) {
    env.clock().sleep_until(env.clock().now() + Duration::from_secs(1)).await;
}

fn assert_kept(world: &World, count: u64) {
    world.run(async move |env| {
        let open = Open::again(&env, MIB).await.expect("it opens");
        assert_eq!(open.unreadable(0..count).await, []);
        open.assert_sound().await;
    });
}

#[test]
fn a_checkpoint_waits_for_room() {
    let world = World::with_values(20);
    let disk = world.node.disk();
    world.run(async move |env| {
        let open = Open::again(&env, MIB).await.expect("it opens");
        open.fill(20..40).await;
        disk.set_capacity(disk.used());
        assert_eq!(open.pool.checkpoint().await, Err(Error::NoSpace(FULL_DISK)));
        wait(&env).await;
        assert_eq!(open.put(40, 1).await, Err(Error::NoSpace(FULL_DISK)));
        assert_eq!(open.unreadable(0..40).await, []);
        open.pool.set_bookmark("own", b"records use the rest of the log").await.expect("stored");
        disk.set_capacity(u64::MAX);
        wait(&env).await;
        open.fill(40..300).await;
    });
    assert_kept(&world, 300);
}

#[test]
fn a_refused_frame_is_written_again() {
    for canary in [None, Some(UNREPEATED_WRITE)] {
        let world = World::with_values(1);
        canary.into_iter().for_each(|canary| world.simulation.plant(canary));
        let disk = world.node.disk();
        world.run(async move |env| {
            let open = Open::again(&env, MIB).await.expect("it opens");
            open.put(1, 1).await.expect("room");
            disk.set_failed(true);
            assert!(open.pool.flush().await.is_err());
            disk.set_failed(false);
            wait(&env).await;
            let _ = open.pool.flush().await.expect("durable");
        });
        let is_kept = world.run(async move |env| {
            let Ok(open) = Open::again(&env, MIB).await else { return false };
            open.get(1).await == Ok(Some(value(1, 1)))
        });
        assert_eq!(is_kept, canary.is_none());
    }
}

/// The power goes while accesses still fail.
#[test]
fn failures_at_any_step_lose_nothing() {
    for seed in seeds_of(0..16) {
        let (world, count) = (World::new(seed, None), 200 + 7 * seed);
        let disk = world.node.disk();
        world.run(async move |env| {
            let open = Open::create(&env, 64 * MIB, MIB).await;
            disk.set_failure_rate(50_000);
            for number in 0..count {
                let deadline = env.clock().now() + Duration::from_secs(600);
                while open.put(number, 1).await.is_err() || open.pool.flush().await.is_err() {
                    assert!(env.clock().now() < deadline, "seed {seed}: {:?}", open.pool.failure());
                    wait(&env).await;
                }
            }
        });
        world.node.disk().set_failure_rate(0);
        assert_kept(&world, count);
    }
}

#[test]
fn a_pool_that_was_closed_during_a_stall_writes_nothing_more() {
    let world = World::with_values(1);
    let disk = world.node.disk();
    world.run(async move |env| {
        let open = Open::again(&env, MIB).await.expect("it opens");
        open.put(1, 1).await.expect("room");
        let before = disk.digest("pool/log");
        disk.set_failed(true);
        assert!(open.pool.close().await.is_err());
        disk.set_failed(false);
        wait(&env).await;
        assert_eq!(
            (open.pool.flush().await.err(), disk.digest("pool/log")),
            (Some(Error::NotDurable), before)
        );
    });
}

/// A whole pass over another pool took the patience back that a failed pass had earned. So no pass ever got past a bad place.
#[test]
fn the_scrubber_gets_past_a_bad_place_beside_a_sound_pool() {
    use crate::support::{paged::FAST, pool::wal};
    let world = World::new(1, None);
    let disk = world.node.disk();
    world.run(async move |env| {
        let (open, counters) = (Open::create(&env, 64 * MIB, MIB).await, daos_vos::ScrubCounters::default());
        let other = daos_vos::Pool::create(&env, "other", wal(MIB, MIB, MIB)).await.expect("a pool");
        for number in 0..20 {
            open.put_large(number, 1).await.expect("room");
        }
        for (path, size) in disk.files().into_iter().filter(|(path, _)| path.starts_with("pool/blocks")) {
            (0..size).step_by(64 << 10).for_each(|offset| assert!(disk.break_sector(&path, offset)));
        }
        assert!(open.pool.scrub(FAST, &counters, |_| {}).await.is_err());
        other.scrub(FAST, &counters, |_| {}).await.expect("scrubbed");
        open.pool.scrub(FAST, &counters, |_| {}).await.expect("it bears more");
    });
}
