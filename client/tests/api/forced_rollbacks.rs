//! Forced rollbacks beside a file call that has begun before them, and ends after them.

use std::{pin::pin, time::Duration};

use daos::{Client, Container, OpenOptions, Pool, PoolSpec, fs::Attributes};
use daos_xstream::{Clock, Env, race};
use daos_xstream_sim::SimEnv;

use crate::common::Cluster;

const MIB: u64 = 1 << 20;

async fn file_system(client: &Client<SimEnv>) -> (Pool<SimEnv>, Container<SimEnv>) {
    let spec = PoolSpec { label: "tank".parse().ok(), bytes: 512 << 20, ..PoolSpec::default() };
    client.pool_create(&spec).await.unwrap();
    let pool = client.pool_connect("tank").await.unwrap();
    pool.container_create_posix_with(Some("home"), Default::default(), Default::default()).await.unwrap();
    let container = pool.container_open("home", OpenOptions::WRITE).await.unwrap();
    assert!(container.handle().is_timed());
    (pool, container)
}

async fn pause(client: &Client<SimEnv>, milliseconds: u64) {
    let clock = client.env().clock();
    clock.sleep_until(clock.now() + Duration::from_millis(milliseconds)).await;
}

#[test]
fn a_removal_that_stalls_after_its_commit_leaves_the_restored_file_alone() {
    Cluster::new(1).run(|client| async move {
        let (pool, container) = file_system(&client).await;
        let (fs, other) = (container.mount().await.unwrap(), container.mount().await.unwrap());
        let file = fs.create("/file", Attributes::new(0o644, 1000, 1000)).await.unwrap();
        let offsets = [MIB, 17 * MIB, 18 * MIB];
        for offset in offsets {
            file.write_at(offset, b"bytes").await.unwrap();
        }
        file.close().await.unwrap();
        let snapshot = container.snapshot_create(None).await.unwrap();
        fs.truncate("/file", 100).await.unwrap();
        let mut removal = pin!(fs.unlink("/file"));
        // Each turn lets it send one request. It does not get to see the reply to its transaction.
        while other.stat("/file").await.is_ok() {
            race(&mut removal, async {}).await;
            pause(&client, 50).await;
        }
        pool.container_rollback("home", snapshot, true, |_| {}).await.unwrap();
        removal.await.unwrap();
        pause(&client, 1000).await;
        let file = other.open("/file").await.unwrap();
        for offset in offsets {
            assert_eq!(file.read_bytes(offset, 5).await.unwrap()[..], b"bytes"[..], "at {offset}");
        }
    });
}

#[test]
fn a_sole_writer_stores_the_size_that_a_rollback_has_left() {
    Cluster::new(1).run(|client| async move {
        let (pool, container) = file_system(&client).await;
        let fs = container.mount().await.unwrap();
        let file = fs.create("/file", Attributes::new(0o644, 1000, 1000)).await.unwrap();
        file.write_at(MIB - 1, b"x").await.unwrap();
        let snapshot = container.snapshot_create(None).await.unwrap();
        file.write_at(2 * MIB - 1, b"x").await.unwrap();
        pool.container_rollback("home", snapshot, true, |_| {}).await.unwrap();
        file.close().await.unwrap();
        assert_eq!(fs.stat("/file").await.unwrap().size, MIB);
    });
}
