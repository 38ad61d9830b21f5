//! Engines that are gone, or only look so.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    client::{DsmError, OpenOptions},
    rpc::{control::ContainerProperties, object::EPOCH_NOW},
};
use daos_types::Epoch;
use daos_xstream::{Bug, Clock, Env};
use daos_xstream_sim::{Loss, seeds_of};

use crate::{
    common::{label, name},
    several::{CORES, Engines, connect, get, make, open, put},
};

/// Longer than any lease, and what the leader waits besides.
const LEASE_OVER: Duration = Duration::from_secs(3);

/// An engine dies. The others go on within a few seconds, and what it has to know waits for its return.
#[test]
fn an_engine_that_is_gone_holds_up_nobody() {
    for seed in seeds_of(0..8) {
        let system = Engines::new(seed);
        let client = system.sim.add_node(1);
        let service = system.client(&client.env(0));
        let gone = system.followers()[0];
        let (there, lost) = (((gone + 1) % 3) as u32 * CORES, gone as u32 * CORES);
        let opened = system.sim.block_on(&client, move |_| async move {
            make(&service).await;
            let (handle, io) = open(&service).await;
            assert!(put(&io, there, "before", 1).await && put(&io, lost, "before", 2).await);
            let doomed =
                handle.pool().container_create(Some(label("doomed")), ContainerProperties::default(), None);
            doomed.await.expect("a container");
            handle.close().await.expect("closed");
        });
        opened.expect("it ends");
        system.engines[gone].kill(Loss::Power);
        let service = system.client(&client.env(0));
        let went_on = system.sim.block_on(&client, move |env| async move {
            let begun = env.clock().now();
            let (handle, io) = open(&service).await;
            let took = env.clock().now().since(begun);
            assert!(took < Duration::from_secs(4), "opening took {took:?}");
            assert!(put(&io, there, "after", 3).await);
            let begun = env.clock().now();
            handle.pool().container_destroy(name("doomed"), false).await.expect("destroyed");
            let snapshot = handle.snapshot_create(EPOCH_NOW).await.expect("a snapshot");
            assert_eq!(
                crate::common::get(&io, there, snapshot.0, "after").await,
                Some(3u64.to_le_bytes().to_vec())
            );
            handle.pool().query(true).await.expect("an answer");
            handle.close().await.expect("closed");
            let took = env.clock().now().since(begun);
            assert!(took < Duration::from_secs(1), "the rest took {took:?}");
        });
        went_on.expect("it ends");
        let before = system.up.get();
        system.engines[gone].restart();
        system.start(gone);
        system.wait_for(before + 1);
        let service = system.client(&client.env(0));
        let back = system.sim.block_on(&client, move |env| async move {
            let (_handle, io) = open(&service).await;
            assert_eq!((get(&io, there, "after").await, get(&io, lost, "before").await), (Some(3), Some(2)));
            assert!(put(&io, lost, "after", 4).await);
            // What it has missed is done now.
            env.clock().sleep_until(env.clock().now() + Duration::from_secs(2)).await;
            service.pool_destroy(name("tank"), true).await.expect("destroyed");
        });
        back.expect("it ends");
        let files = system.engines[gone].disk().files();
        assert!(files.iter().all(|(path, _)| !path.starts_with("pools/")), "{files:?}");
    }
}

/// An engine dies while the leader asks it, and is back at once. Nobody waits for what its former life would have answered.
#[test]
fn an_engine_that_is_back_at_once_holds_up_nobody() {
    for seed in seeds_of(0..8) {
        let system = Engines::new(seed);
        let client = system.sim.add_node(1);
        let service = system.client(&client.env(0));
        let opened = system.sim.block_on(&client, async move |_| {
            make(&service).await;
            open(&service).await.0
        });
        let handle = Cell::new(Some(opened.expect("it ends")));
        let gone = system.followers()[0];
        system.engines[gone].kill(Loss::Process);
        let took = Rc::new(Cell::new(None));
        let told = took.clone();
        client.start(move |env| {
            let (handle, told) = (handle.take().expect("one xstream"), told.clone());
            async move {
                let begun = env.clock().now();
                handle.pool().query(true).await.expect("an answer");
                told.set(Some(env.clock().now().since(begun)));
            }
        });
        system.sim.run_for(Duration::from_millis(system.sim.choose(300))).expect("it goes on");
        system.engines[gone].restart();
        system.start(gone);
        system.sim.run_until(Duration::from_secs(60), || took.get().is_some()).expect("an answer");
        let took = took.get().expect("as above");
        println!("seed {seed}: {took:?}");
        assert!(took < Duration::from_secs(4), "the answer took {took:?}");
    }
}

/// What is written in a held epoch is answered from memory. An engine that has lost that must not let the epoch be committed.
#[test]
fn a_restarted_engine_interrupts_who_holds_epochs_there() {
    let system = Engines::new(4);
    let client = system.sim.add_node(1);
    let service = system.client(&client.env(0));
    let restarted = system.followers()[0];
    let ordinal = restarted as u32 * CORES;
    let opened = system.sim.block_on(&client, move |_| async move {
        make(&service).await;
        let pool = connect(&service).await;
        let made = pool.container_create(Some(label("epochs")), ContainerProperties::transactional(), None);
        made.await.expect("a container");
        let handle = pool.container_open(name("epochs"), OpenOptions::WRITE).await.expect("opened");
        handle.hold(Epoch(5)).await.expect("held");
        crate::common::put(&handle.objects(), ordinal, 5, "key", b"value").await.expect("written");
        handle
    });
    let handle = opened.expect("it ends");
    let before = system.up.get();
    system.restart(restarted);
    system.wait_for(before + 1);
    let committed = system.sim.block_on(&client, move |_| async move {
        match handle.flush(Epoch(5)).await {
            Ok(_) => handle.commit(Epoch(5)).await.map(drop),
            Err(error) => Err(error),
        }
    });
    assert_eq!(committed.expect("it ends"), Err(DsmError::Interrupted));
}

/// What a client hears from an engine that the others do not reach, after its handle was closed there.
fn served_after_the_end(seed: u64, bug: Option<Bug>) -> bool {
    let system = Engines::new(seed);
    if let Some(bug) = bug {
        system.sim.plant(bug);
    }
    let [user, admin] = [(); 2].map(|()| system.sim.add_node(1));
    let service = system.client(&admin.env(0));
    system.sim.block_on(&admin, |_| async move { make(&service).await }).expect("it ends");
    let cut = system.followers()[0];
    let ordinal = cut as u32 * CORES;
    let (served, ready) = (Rc::new(Cell::new(0u32)), Rc::new(Cell::new(false)));
    let (count, told) = (served.clone(), ready.clone());
    let service = Cell::new(Some(system.client(&user.env(0))));
    user.start(move |env| {
        let (count, told) = (count.clone(), told.clone());
        let service = service.take().expect("a client has one xstream");
        async move {
            let (_handle, io) = open(&service).await;
            assert!(put(&io, ordinal, "count", 0).await);
            told.set(true);
            for number in 1..u64::MAX {
                if put(&io, ordinal, "count", number).await {
                    count.set(count.get() + 1);
                }
                env.clock().sleep_until(env.clock().now() + Duration::from_millis(10)).await;
            }
        }
    });
    system.sim.run_until(Duration::from_secs(20), || ready.get()).expect("the user has begun");
    for other in (0..3).filter(|other| *other != cut) {
        system.sim.partition(&system.engines[cut], &system.engines[other]);
        // The user hears only the engine that is cut off, too.
        system.sim.partition(&user, &system.engines[other]);
    }
    system.sim.run_for(LEASE_OVER).expect("it goes on");
    let service = system.client(&admin.env(0));
    let evicted =
        system.sim.block_on(&admin, |_| async move { service.pool_evict(name("tank"), None).await });
    let evicted: Result<u64, DsmError> = evicted.expect("it ends");
    // The services may have done so before, because they heard nothing of the user.
    assert!(evicted.expect("evicted") <= 1);
    let before = served.get();
    system.sim.run_for(Duration::from_secs(2)).expect("it goes on");
    served.get() > before
}

/// A handle was closed, and an engine could not be told. It serves nobody by then.
#[test]
fn nobody_serves_after_his_lease() {
    for seed in seeds_of(0..6) {
        assert!(!served_after_the_end(seed, None), "seed {seed}");
        assert!(served_after_the_end(seed, Some(Bug::ForgottenLease)), "seed {seed}: the check sees nothing");
    }
}

/// A whole engine stands still for longer than its lease, and goes on as if nothing had been. Its clients do, too.
#[test]
fn a_frozen_engine_comes_back() {
    for seed in seeds_of(0..6) {
        let system = Engines::new(seed);
        let client = system.sim.add_node(1);
        let service = system.client(&client.env(0));
        let frozen = system.followers()[0];
        let ordinal = frozen as u32 * CORES;
        let engine = system.engines[frozen].clone();
        let done = system.sim.block_on(&client, move |env| async move {
            make(&service).await;
            let (handle, io) = open(&service).await;
            assert!(put(&io, ordinal, "key", 1).await);
            engine.freeze(Duration::from_secs(6));
            let begun = env.clock().now();
            assert!(put(&io, ordinal, "key", 2).await);
            let took = env.clock().now().since(begun);
            assert!(took > Duration::from_secs(5) && took < Duration::from_secs(12), "{took:?}");
            assert_eq!(get(&io, ordinal, "key").await, Some(2));
            handle.close().await.expect("closed");
            let pool = connect(&service).await;
            pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened");
        });
        done.expect("it ends");
    }
}

/// The leader dies while it closes a handle, and whoever asked for that dies with it. The handle's user lives, and has been told that it is closed.
#[test]
fn a_close_that_a_leader_began_is_finished_by_the_next() {
    for seed in seeds_of(0..6) {
        let system = Engines::new(seed);
        let [user, admin, witness] = [(); 3].map(|()| system.sim.add_node(1));
        let service = system.client(&user.env(0));
        let opened = system.sim.block_on(&user, async move |_| {
            make(&service).await;
            (service.members().await.expect("an answer").leader, open(&service).await.0)
        });
        let (leader, handle) = opened.expect("it ends");
        let service = system.client(&admin.env(0));
        let knows_the_leader = system.sim.block_on(&admin, async move |_| {
            service.members().await.expect("an answer");
            service
        });
        let gone = (leader as usize + 1) % 3;
        system.engines[gone].kill(Loss::Power);
        let (service, pool_handle) = (Cell::new(knows_the_leader.ok()), handle.pool().handle());
        admin.start(move |_| {
            let service = service.take().expect("an administrator has one xstream");
            async move { drop(service.pool_evict(name("tank"), Some(pool_handle)).await) }
        });
        system.sim.run_for(Duration::from_millis(500)).expect("it goes on");
        admin.kill(Loss::Power);
        system.engines[leader as usize].kill(Loss::Power);
        for rank in [gone, leader as usize] {
            system.engines[rank].restart();
            system.start(rank);
        }
        // The user speaks to the new leader: it is there.
        let answered = system.sim.block_on(&user, async move |_| {
            let answer = handle.epoch_query().await;
            (handle, answer)
        });
        let (_handle, answer) = answered.expect("it ends");
        println!("seed {seed}: {answer:?}");
        let service = system.client(&witness.env(0));
        let left = system.sim.block_on(&witness, async move |env| {
            let (handle, _) = open(&service).await;
            let until = env.clock().now() + Duration::from_secs(30);
            while handle.query().await.expect("an answer").handles > 1 {
                assert!(env.clock().now() < until, "the handle stays open");
                env.clock().sleep_until(env.clock().now() + Duration::from_millis(100)).await;
            }
        });
        left.expect("it ends");
    }
}
