//! A damaged page of one container, without a copy, leaves the engine serving, and the container can be destroyed.

use std::time::Duration;

use daos_dsm::{
    client::OpenOptions,
    rpc::control::{ContainerProperties, History},
};
use daos_dsm_target::Host;
use daos_xstream::{Env, is_zero};
use daos_xstream_sim::{Loss, SimEnv};

use crate::{
    common::{self, Cluster, name},
    timed,
};

const KEYS: u32 = 150;

fn wait(cluster: &Cluster, seconds: u64) {
    cluster.sim.run_for(Duration::from_secs(seconds)).expect("it runs");
}

/// An engine that is down, and the heap of its second target. That has a timed container with aggregated and with fresh changes,
/// and a transactional one with the writes of a dead client. All pages are at home.
fn stopped() -> (Cluster, String) {
    let (cluster, history) = (Cluster::new(1), History::None);
    cluster.run(&cluster.client(), async move |client| {
        timed::make(&client, ContainerProperties { history, ..ContainerProperties::default() }).await;
    });
    for seconds in [15, 0] {
        cluster.run(&cluster.client(), async |client| {
            let (_handle, io) = timed::open(&client).await;
            for key in 0..KEYS {
                timed::put(&io, 1, &key.to_string(), b"timed").await.expect("written");
            }
        });
        wait(&cluster, seconds);
    }
    let writer = cluster.client();
    cluster.run(&writer, async |client| {
        let handle = client.open(OpenOptions::NO_TRANSACTION).await;
        for key in 0..KEYS {
            common::put(&handle.objects(), 1, handle.held().0, &key.to_string(), b"open")
                .await
                .expect("written");
        }
        handle.flush(handle.held()).await.expect("flushed");
        std::mem::forget(handle);
    });
    writer.kill(Loss::Process);
    cluster.engine.kill(Loss::Process);
    cluster.engine.restart();
    let files = cluster.engine.disk().files();
    let (heap, _) = files.into_iter().find(|(path, _)| path.ends_with("/1/heap")).expect("a heap");
    let folder = heap.trim_end_matches("/heap").to_owned();
    let checkpoint = async move |env| {
        // The second time nothing is left in the double-write area that could restore a page.
        for _ in 0..2 {
            daos_vos::Pool::open(&env, &folder).await.expect("it opens").close().await.expect("closed");
        }
    };
    cluster.sim.block_on(&cluster.engine, checkpoint).expect("it ends");
    cluster.engine.kill(Loss::Process);
    cluster.engine.restart();
    (cluster, heap)
}

/// The start failed on the container's newest epoch, or on its past. A failed discard kept its handle open, and so the container.
#[test]
fn the_engine_starts_and_damaged_containers_can_be_destroyed() {
    let (cluster, heap) = stopped();
    let size = cluster.engine.disk().files().into_iter().find(|(path, _)| *path == heap).expect("a heap").1;
    let bytes = cluster.engine.disk().bytes(&heap, 0..size);
    let blocks = (0u64..).zip(bytes.chunks(4096)).filter(|(_, block)| !is_zero(block));
    // Those before the arena's header are no pages.
    let header =
        bytes.chunks(4096).rposition(|block| block.starts_with(b"daosaren")).expect("a header") as u64;
    let (mut count, mut fatal) = (0, Vec::new());
    for (block, _) in blocks.filter(|(block, _)| *block > header) {
        let (cluster, heap) = stopped();
        cluster.engine.disk().flip_bit(&heap, block * 4096 * 8 + 9);
        cluster.start();
        wait(&cluster, 15);
        let failures =
            || cluster.engine.env(1).locals().get::<Host<SimEnv>>().expect("a target").usage().aging.failures;
        let before = failures();
        wait(&cluster, 30);
        let stuck = (failures() > before).then(|| "no container is aggregated".to_owned());
        let outcome = cluster.run(&cluster.client(), async |client| {
            let pool = client.service.pool_connect(name("tank"), daos_dsm::access::Capabilities::ALL).await?;
            pool.container_destroy(name("box"), true).await?;
            pool.container_destroy(name("now"), true).await
        });
        fatal.extend(
            outcome.err().map(|error| error.to_string()).or(stuck).map(|what| (block - header, what)),
        );
        count += 1;
    }
    // The roots of the pool, of its containers and of its space map, and the list of that map's pieces.
    assert!(count > 20 && fatal.len() <= 4, "of {count} pages: {fatal:#?}");
}
