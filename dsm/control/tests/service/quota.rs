//! Containers with a quota.

use std::time::Duration;

use daos_dsm::{
    client::{ObjectIo, Parts},
    rpc::{
        control::{ContainerProperties, PropertiesSet},
        object::{EPOCH_NOW, ReadRecord, UpdateRecord, flags},
    },
};
use daos_xstream::{Bug, Clock, Env, IoBuffer, join_all, rpc::Status};
use daos_xstream_sim::{Loss, SimEnv, seeds_of};

use crate::{
    common::{Client, Cluster, array, at, document, kv},
    timed::{make, open, put, status},
};

const PIECE: u64 = 32 << 10;
/// Of the quota.
const PIECES: u64 = 32;

async fn make_limited(client: &Client) {
    make(client, ContainerProperties { quota: PIECES * PIECE, ..Default::default() }).await;
}

/// False: it was refused for the quota.
async fn write(io: &ObjectIo<SimEnv>, target: u32, object: u64, piece: u64) -> bool {
    let data = IoBuffer::copy_of(&[7; PIECE as usize]);
    let (_, written) =
        io.write(at(target, array(object)), EPOCH_NOW, flags::LAST_WINS, None, piece * PIECE, data).await;
    written.inspect_err(|error| assert!(error.to_string().contains("quota of"), "{error}")).is_ok()
}

/// Writes an array until that is refused, or it has twice the quota. Returns how many pieces it has.
async fn fill(io: &ObjectIo<SimEnv>, target: u32, object: u64) -> u64 {
    let mut pieces = 0;
    while pieces < 2 * PIECES && write(io, target, object, pieces).await {
        pieces += 1;
    }
    pieces
}

#[test]
fn writers_get_the_quota_and_little_more() {
    for seed in seeds_of(0..12) {
        let (cluster, writers) = (Cluster::new(seed), 1 + seed % 4);
        cluster.run(&cluster.client(), move |client| async move {
            make_limited(&client).await;
            let (_, io) = open(&client).await;
            let pieces: u64 =
                join_all((0..writers).map(|writer| fill(&io, writer as u32 % 2, writer))).await.iter().sum();
            assert!(
                (PIECES..=PIECES + 2 * (writers - 1)).contains(&pieces),
                "{writers} writers have written {pieces}"
            );
        });
    }
}

#[test]
fn a_full_container_can_be_emptied_but_for_its_snapshots() {
    let cluster = Cluster::new(0);
    cluster.run(&cluster.client(), |client| async move {
        make_limited(&client).await;
        let (handle, io) = open(&client).await;
        assert_eq!(fill(&io, 0, 1).await, PIECES);
        assert_eq!(status(put(&io, 1, "k", b"v").await), Some(Status::NO_SPACE));
        let mut append = Parts::default();
        append.update(at(1, array(2)), b"", &[UpdateRecord::Extent { key: b"", offset: 0, data: b"line" }]);
        assert_eq!(status(io.transact(at(1, array(2)), append).await), Some(Status::NO_SPACE));
        let time = [UpdateRecord::Value { key: b"mtime", value: b"12345678" }];
        io.update(at(0, document(3)), EPOCH_NOW, flags::LAST_WINS, b"file", &time)
            .await
            .expect("attributes change");

        let snapshot = handle.snapshot_create(EPOCH_NOW).await.expect("a snapshot");
        io.punch(at(0, array(1)), EPOCH_NOW, flags::OBJECT | flags::LAST_WINS, b"", &[])
            .await
            .expect("removed");
        assert_eq!(fill(&io, 1, 2).await, 0, "the snapshot has it all");
        handle.snapshot_destroy(snapshot).await.expect("destroyed");
        assert_eq!(fill(&io, 1, 2).await, PIECES);
    });
}

#[test]
fn the_oldest_history_gives_way() {
    let cluster = Cluster::new(0);
    cluster.run(&cluster.client(), |client| async move {
        make_limited(&client).await;
        let (handle, io) = open(&client).await;
        let (clock, mut epochs) = (io.env().clock(), Vec::new());
        let is_kept = async |epoch| {
            io.fetch(at(0, kv(1)), epoch, b"", &[ReadRecord::Value { key: b"k", room: 0 }]).await.is_ok()
        };
        for round in 0..3 * PIECES as usize {
            assert!(write(&io, 0, 1, 0).await, "round {round}");
            clock.sleep_until(clock.now() + Duration::from_secs(1)).await;
            epochs.push(handle.epoch_query().await.expect("epochs").hce);
            assert!(is_kept(epochs[round.saturating_sub(4)]).await, "round {round}");
        }
        assert!(!is_kept(epochs[0]).await);
    });
}

#[test]
fn a_new_quota_holds_for_open_handles() {
    let cluster = Cluster::new(0);
    cluster.run(&cluster.client(), |client| async move {
        make(&client, ContainerProperties::default()).await;
        let ((owner, _), (_, io)) = (open(&client).await, open(&client).await);
        for (object, (quota, fitting)) in (0..).zip([(4, 4), (10, 6), (0, 2 * PIECES)]) {
            let set = PropertiesSet { quota: Some(quota * PIECE), ..Default::default() };
            owner.properties_set(&set).await.expect("set");
            assert_eq!(fill(&io, 0, object).await, fitting);
        }
        let too_little = PropertiesSet { quota: Some(PIECE), ..Default::default() };
        assert_eq!(status(owner.properties_set(&too_little).await), Some(Status::INVALID));
    });
}

#[test]
fn a_quota_outlives_the_engine() {
    for (bug, fitting) in [(None, 0), (Some(Bug::ForgottenLimit), 2 * PIECES)] {
        let cluster = Cluster::new(0);
        cluster.run(&cluster.client(), |client| async move {
            make_limited(&client).await;
            assert_eq!(fill(&open(&client).await.1, 0, 1).await, PIECES);
        });
        bug.into_iter().for_each(|bug| cluster.sim.plant(bug));
        cluster.restart(Loss::Power);
        assert_eq!(
            cluster.run(&cluster.client(), |client| async move { fill(&open(&client).await.1, 1, 2).await }),
            fitting
        );
    }
}
