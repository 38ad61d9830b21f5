//! What a target does for a container in the background: it moves small writes to the block tier, and counts history.

use std::time::Duration;

use crate::{
    common::{Cluster, array, at, kv},
    timed::{make, open},
};
use daos_dsm::rpc::{
    control::{ContainerProperties, History},
    object::{EPOCH_NOW, UpdateRecord, flags},
};
use daos_dsm_target::{Host, TargetUsage};
use daos_xstream::{Bug, Env, IoBuffer};
use daos_xstream_sim::{Loss, SimEnv};

fn usage(cluster: &Cluster) -> TargetUsage {
    cluster.engine.env(1).locals().get::<Host<SimEnv>>().expect("a target").usage()
}

fn wait(cluster: &Cluster, seconds: u64) {
    cluster.sim.run_for(Duration::from_secs(seconds)).expect("it runs");
}

#[test]
fn an_appended_log_leaves_the_heap() {
    const LINES: u64 = 2000;
    const LINE_BYTES: u64 = 1000;
    let line = |number: u64| [number as u8; LINE_BYTES as usize];
    let cluster = Cluster::new(1);
    let properties = ContainerProperties { history: History::None, ..ContainerProperties::default() };
    cluster.run(&cluster.client(), async move |client| make(&client, properties).await);
    let before = usage(&cluster).space;
    cluster.run(&cluster.client(), async move |client| {
        let (_handle, io) = open(&client).await;
        for number in 0..LINES {
            let records =
                [UpdateRecord::Extent { key: b"", offset: number * LINE_BYTES, data: &line(number) }];
            io.update(at(1, array(1)), EPOCH_NOW, flags::LAST_WINS, b"", &records).await.expect("written");
        }
    });
    wait(&cluster, 15);
    let after = usage(&cluster);
    assert!(after.aging.gathered_bytes > LINES * LINE_BYTES * 95 / 100, "{after:?}");
    let used = |(bytes, free): (u64, u64)| bytes - free;
    assert!(used(after.space.scm) < used(before.scm) + LINES * LINE_BYTES / 10, "{before:?}, then {after:?}");
    cluster.restart(Loss::Power);
    cluster.run(&cluster.client(), async move |client| {
        let (_handle, io) = open(&client).await;
        let buffer = IoBuffer::zeroed((LINES * LINE_BYTES) as usize);
        let (found, read) = io.read(at(1, array(1)), EPOCH_NOW, None, 0, buffer).await;
        read.expect("read");
        assert!(found.as_slice().iter().copied().eq((0..LINES).flat_map(line)));
    });
}

/// Writes 10 bytes under each of the first `count` keys.
fn put_keys(cluster: &Cluster, count: u32) {
    cluster.run(&cluster.client(), async move |client| {
        let (_handle, io) = open(&client).await;
        let keys: Vec<_> = (0..count).map(u32::to_be_bytes).collect();
        for keys in keys.chunks(50) {
            let records: Vec<_> =
                keys.iter().map(|key| UpdateRecord::Value { key, value: &[7; 10] }).collect();
            io.update(at(1, kv(1)), EPOCH_NOW, flags::LAST_WINS, b"", &records).await.expect("written");
        }
    });
    wait(cluster, 60);
}

/// Values that count as history, to the next hundred. Between two counts the figure also falls by the records of closed handles.
fn old_values(cluster: &Cluster) -> u64 {
    usage(cluster).space.history.next_multiple_of(1000) / 10
}

/// A cluster whose container has so many keys on target 1, of which 500 were written twice.
fn with_keys(count: u32, bug: Option<Bug>) -> Cluster {
    let cluster = Cluster::new(2);
    bug.into_iter().for_each(|bug| cluster.sim.plant(bug));
    let properties = ContainerProperties { history: History::All, ..ContainerProperties::default() };
    cluster.run(&cluster.client(), async move |client| make(&client, properties).await);
    put_keys(&cluster, 500);
    put_keys(&cluster, count);
    assert_eq!(old_values(&cluster), 500);
    cluster
}

#[test]
fn a_small_container_is_counted_after_every_change() {
    let cluster = with_keys(1000, None);
    put_keys(&cluster, 1);
    assert_eq!(usage(&cluster).space.history, 5010);
}

#[test]
fn a_large_container_is_counted_when_much_has_changed() {
    let cluster = with_keys(16_000, None);
    let counted = usage(&cluster).censuses;
    (0..5).for_each(|_| put_keys(&cluster, 100));
    assert_eq!((usage(&cluster).censuses, old_values(&cluster)), (counted, 500));
    put_keys(&cluster, 2500);
    assert_eq!((usage(&cluster).censuses, old_values(&cluster)), (counted + 1, 3500));
}

#[test]
fn a_restart_does_not_count_a_large_container_again() {
    let censuses = |bug| {
        let cluster = with_keys(16_000, bug);
        cluster.restart(Loss::Power);
        wait(&cluster, 60);
        assert_eq!(old_values(&cluster), 500);
        usage(&cluster).censuses
    };
    assert_eq!((censuses(None), censuses(Some(Bug::ForgottenCensus))), (0, 1));
}
