//! A pool is resized while its storage has copies.

use daos_dsm::{
    client::DsmError,
    rpc::{members::Rebuild, sizes::PoolSize},
};

use super::*;

const MIB: u64 = 1 << 20;
/// What each engine offers to pools. It has as much again for a copy.
const OFFERED: u64 = 256 * MIB;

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
    system.engines[rank].kill(Loss::Power);
    system.engines[rank].restart();
    system.machines.start(rank);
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
fn a_stand_in_grows_within_the_room_of_the_engine_that_is_away() {
    let system = limited();
    // The stand-in offers more than the engine has.
    system.owner.bytes.set(4 * OFFERED);
    restart(&system, 0);
    restart(&system, 2);
    system.engines[1].kill(Loss::Power);
    system.run(Duration::from_secs(10));
    let refused = resize(&system, PoolSize::Bytes(4 * OFFERED)).expect_err("too large");
    assert!(refused.to_string().contains("engine 1 has room for a pool of 768"), "{refused}");
    assert_eq!(resize(&system, PoolSize::Percent(100)), Ok(3 * OFFERED));
    assert_shares(&system, OFFERED / 2);

    // It returns with a larger disk.
    system.engines[1].restart();
    system.machines.start(1);
    system.run(Duration::from_secs(60));
    assert_shares(&system, OFFERED / 2);
    assert_eq!(resize(&system, PoolSize::Bytes(6 * OFFERED)), Ok(6 * OFFERED));
    system.engines[2].kill(Loss::Power);
    system.run(Duration::from_secs(10));
    assert_shares(&system, OFFERED);
}

/// Two engines hold three storages each, and have room for twice their offer.
#[test]
fn the_storage_of_a_drained_engine_takes_room_on_the_others() {
    let system = limited();
    system
        .do_task(async |_, service| service.members_rebuild(Rebuild::Drain(vec![2])).await.expect("drained"));
    system.run(Duration::from_secs(120));
    let bytes = resize(&system, PoolSize::Percent(100)).expect("resized");
    assert!(bytes.abs_diff(2 * OFFERED) < MIB, "{bytes}");
}
