//! A lone engine goes on without a restart when its disk does.

use std::time::Duration;

use daos_dsm::{
    client::Parts,
    rpc::{control::ContainerProperties, object::UpdateRecord},
};
use daos_xstream::{Clock, Env, both};

use crate::{
    common::{Client, Cluster, at, kv, name},
    timed::{make, open, put, value},
};

async fn wait(client: &Client, time: Duration) {
    let clock = client.caller.env().clock();
    clock.sleep_until(clock.now() + time).await;
}

/// The keys of a decided transaction stayed locked until the next start.
#[test]
fn a_transaction_is_finished_when_its_disk_recovers() {
    let cluster = Cluster::new(1);
    let disk = cluster.engine.disk();
    cluster.run(&cluster.client(), async move |client| {
        make(&client, ContainerProperties::default()).await;
        let ((_handle, io), mut late) = (open(&client).await, 0);
        for round in 0..20u8 {
            let mut parts = Parts::default();
            for target in 0..2 {
                parts.update(at(target, kv(1)), b"", &[UpdateRecord::Value { key: b"key", value: &[round] }]);
            }
            let fail = async {
                wait(&client, Duration::from_micros(200) * round.into()).await;
                disk.set_failed(true);
            };
            let (done, ()) = both(io.transact(at(0, kv(1)), parts), fail).await;
            wait(&client, Duration::from_secs(1)).await;
            disk.set_failed(false);
            wait(&client, Duration::from_secs(2)).await;
            let found = value(&io, 0, kv(1), b"", b"key").await;
            assert_eq!(found, value(&io, 1, kv(1), b"", b"key").await, "round {round}");
            late += u32::from(done.is_err() && found == Some(vec![round]));
        }
        assert!(late > 2, "only {late} were finished late");
        put(&io, 1, "key", b"free").await.expect("written");
    });
}

/// It stayed closed until the next start, and the check said nothing.
#[test]
fn a_pool_opens_when_its_files_can_be_had() {
    use daos_xstream::Media;
    let cluster = Cluster::new(2);
    cluster.run(&cluster.client(), async |client| {
        make(&client, ContainerProperties::default()).await;
        put(&open(&client).await.1, 1, "key", b"old").await.expect("written");
    });
    let files = cluster.engine.disk().files();
    let (log, _) = files.into_iter().find(|(path, _)| path.ends_with("/1/log")).expect("a log");
    let rename = |from: String, to: String| {
        let renamed =
            cluster.sim.block_on(&cluster.engine, async move |env| env.media().rename(&from, &to).await);
        renamed.expect("it ends").expect("renamed");
    };
    rename(log.clone(), "away".to_owned());
    cluster.restart(daos_xstream_sim::Loss::Power);
    cluster.run(&cluster.client(), async |client| {
        wait(&client, Duration::from_secs(12)).await;
        let findings = client.service.findings().await.expect("an answer");
        assert!(
            findings.iter().any(|finding| finding.is_fault && finding.text.contains("/1/log")),
            "{findings:?}"
        );
    });
    rename("away".to_owned(), log);
    cluster.run(&cluster.client(), async |client| {
        wait(&client, Duration::from_secs(6)).await;
        let (_handle, io) = open(&client).await;
        assert_eq!(value(&io, 1, kv(1), b"", b"key").await, Some(b"old".to_vec()));
        put(&io, 1, "key", b"new").await.expect("written");
        assert_eq!(client.service.findings().await.expect("an answer"), []);
    });
}

/// They stayed until the next start.
#[test]
fn the_files_of_a_destroyed_pool_go_when_its_disk_recovers() {
    let were_left = |round: u32| {
        let cluster = Cluster::new(1);
        let disk = cluster.engine.disk();
        cluster.run(&cluster.client(), async move |client| {
            make(&client, ContainerProperties::default()).await;
            let fail = async {
                wait(&client, Duration::from_micros(300) * round).await;
                disk.set_failed(true);
            };
            let (done, ()) = both(client.service.pool_destroy(name("tank"), true), fail).await;
            let has_files = || disk.files().iter().any(|(path, _)| path.ends_with("/heap"));
            let were_left = done.is_ok() && has_files();
            disk.set_failed(false);
            wait(&client, Duration::from_secs(6)).await;
            assert!(done.is_err() || !has_files(), "round {round}");
            were_left
        })
    };
    assert!((0..60).any(were_left), "the disk has never failed between the decision and the removal");
}
