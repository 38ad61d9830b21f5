//! A pool is resized while its vpools have secondaries.

use daos_dsm::{
    client::DsmError,
    rpc::{members::Rebuild, sizes::PoolSize},
};

use super::*;

const MIB: u64 = 1 << 20;
/// What each engine has for replicas. It has four of them.
const OFFERED: u64 = 512 * MIB;

fn limited() -> System {
    let system = System::new(0, ENGINES);
    system.owner.bytes.set(OFFERED);
    for rank in 0..ENGINES {
        restart(&system, rank);
    }
    system.do_task(|_, service| make(service));
    system.run(Duration::from_secs(10));
    system
}

fn restart(system: &System, rank: usize) {
    system.restart(rank);
    system.run(Duration::from_secs(30));
}

fn resize(system: &System, size: PoolSize) -> Result<u64, DsmError> {
    system.do_task(async move |_, service| Ok(service.pool_resize(name("tank"), size).await?.bytes))
}

/// Checks that each target has this share, its log aside.
fn assert_shares(system: &System, bytes: u64) {
    let space =
        system.do_task(async |_, service| service.pool_summary(name("tank")).await.expect("a summary").space);
    for target in space {
        assert!((bytes - 6 * MIB..bytes).contains(&(target.scm_bytes + target.block_bytes)), "{target:?}");
    }
}

#[test]
fn a_pool_grows_within_the_room_of_the_engine_that_is_away() {
    let system = limited();
    // The others offer more than it has.
    system.owner.bytes.set(4 * OFFERED);
    restart(&system, 0);
    restart(&system, 2);
    system.engines[1].kill(Loss::Power);
    system.run(Duration::from_secs(10));
    let refused = resize(&system, PoolSize::Bytes(4 * OFFERED)).expect_err("too large");
    assert!(refused.to_string().contains("engine 1 has room for a pool of 768"), "{refused}");
    assert_eq!(resize(&system, PoolSize::Bytes(768 * MIB)), Ok(768 * MIB));
    assert_shares(&system, OFFERED / 4);

    // It returns with a larger disk.
    system.start_again(1);
    system.run(Duration::from_secs(60));
    assert_shares(&system, OFFERED / 4);
    assert_eq!(resize(&system, PoolSize::Bytes(3 * OFFERED)), Ok(3 * OFFERED));
    system.engines[2].kill(Loss::Power);
    system.run(Duration::from_secs(10));
    assert_shares(&system, OFFERED / 2);
}

/// The other two hold a replica of each vpool then.
#[test]
fn the_replicas_of_a_drained_engine_take_room_on_the_others() {
    let system = limited();
    system
        .do_task(async |_, service| service.members_rebuild(Rebuild::Drain(vec![2])).await.expect("drained"));
    system.run(Duration::from_secs(120));
    let bytes = resize(&system, PoolSize::Percent(100)).expect("resized");
    assert!(bytes.abs_diff(OFFERED) < MIB, "{bytes}");
}
