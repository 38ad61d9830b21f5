//! Objects of dynamic classes, at their usual sizes. The cluster simulator has small ones, with faults.

use std::time::Duration;

use daos::{
    Anchor, At, Client, Container, ContainerProperties, FormatOptions, Kv, ObjectType, OpenOptions, PoolSpec,
    class::class_by_name,
    fs::{Attributes, SetAttributes},
};
use daos_dsm_control::ServiceConfig;
use daos_dsr::client::TargetObjects;
use daos_xstream::{Clock, Env, join_all};
use daos_xstream_sim::{Config, SimEnv, Simulation};

use super::common::{Cluster, open};

const TARGETS: u32 = 5;
const MIB: u64 = 1 << 20;

/// Five targets, and a timed container `home` whose files are dynamic.
fn cluster() -> Cluster {
    let sim = Simulation::new(1, Config::default());
    let engine = sim.add_node(TARGETS);
    daos_sim_engine::start(&sim, &engine, TARGETS, &ServiceConfig::default());
    let cluster = Cluster { sim, engine };
    cluster.run(async |client| {
        let spec = PoolSpec { label: "tank".parse().ok(), bytes: 1 << 30, ..PoolSpec::default() };
        client.pool_create(&spec).await.unwrap();
        let format =
            FormatOptions { file_class: class_by_name("DYN_SX").unwrap(), ..FormatOptions::default() };
        let pool = client.pool_connect("tank").await.unwrap();
        pool.container_create_posix_with(Some("home"), ContainerProperties::default(), format).await.unwrap();
    });
    cluster
}

async fn new_store(client: &Client<SimEnv>) -> (Container<SimEnv>, Kv<SimEnv>) {
    let container = open(client, "home").await;
    let kv = container.kv(container.new_object_id(ObjectType::KeyValue, Some("DYN_SX")).unwrap()).unwrap();
    (container, kv)
}

async fn numbers(kv: &Kv<SimEnv>, at: At) -> Vec<u32> {
    let (mut keys, mut anchor) = (Vec::new(), Some(Anchor::default()));
    while let Some(from) = anchor {
        let page = kv.list(at, &from, 500).await.unwrap();
        keys.extend(page.items.iter().map(|key| u32::from_le_bytes(key[..4].try_into().unwrap())));
        anchor = page.next;
    }
    keys.sort_unstable();
    keys
}

async fn put(kv: &Kv<SimEnv>, keys: std::ops::Range<u32>) {
    let keys: Vec<_> = keys.map(u32::to_le_bytes).collect();
    for some in keys.chunks(50) {
        kv.put_all(At::Auto, &some.iter().map(|key| (&key[..], &key[..])).collect::<Vec<_>>()).await.unwrap();
    }
}

#[test]
fn a_store_spreads_while_others_write_count_and_list() {
    cluster().run(async |client| {
        let (container, kv) = new_store(&client).await;
        let again = || container.kv(kv.id()).unwrap();
        put(&kv, 0..3000).await;
        assert_eq!(container.parts_in_use(At::Auto, kv.id()).await.unwrap(), [0]);
        let small = container.snapshot_create(None).await.unwrap();
        let work = async |worker: u32| match (worker, again()) {
            (0..3, kv) => put(&kv, 3000 + worker * 7000..10_000 + worker * 7000).await,
            (3, kv) => {
                for _ in 0..8 {
                    let listed = numbers(&kv, At::Auto).await;
                    assert!(listed.is_sorted_by(|one, next| one < next) && listed[2999] == 2999);
                }
            }
            (_, kv) => {
                for number in 0..1500u32 {
                    let key = number.to_le_bytes();
                    while let old = kv.get(At::Auto, &key).await.unwrap().value().unwrap()
                        && !kv.replace(&key, &old, &[&old[..], b"+"].concat()).await.unwrap()
                    {
                    }
                }
            }
        };
        join_all((0..6).map(work)).await;
        assert_eq!(container.parts_in_use(At::Auto, kv.id()).await.unwrap(), [0, 1, 2, 3, 4]);
        assert!(numbers(&again(), At::Auto).await.into_iter().eq(0..24_000));
        assert!(numbers(&kv, small.into()).await.into_iter().eq(0..3000));
        for key in (0..1500u32).map(u32::to_le_bytes) {
            assert_eq!(kv.get(At::Auto, &key).await.unwrap().value(), Some([&key[..], b"++"].concat()));
        }
        kv.punch(At::Auto).await.unwrap();
        put(&again(), 7..9).await;
        assert_eq!(numbers(&kv, At::Auto).await, [7, 8]);
    });
}

/// Neither many keys nor many values fit into one request.
#[test]
fn long_keys_and_large_values_move_too() {
    cluster().run(async |client| {
        let (container, kv) = new_store(&client).await;
        assert_eq!(kv.put(At::Auto, &[0; 4097], b"").await.map_err(|error| error.status()), Err(22));
        for (key_bytes, value_bytes, keys, shard_keys) in [(4096, 1, 60u32, 20), (4, 2 << 20, 40, 24)] {
            let id = container.new_object_id(ObjectType::KeyValue, Some("DYN_S2")).unwrap();
            let kv =
                daos_dsr::client::Kv::open(container.objects(), id).unwrap().splitting_beyond(shard_keys);
            let record =
                |number: u32| (number.to_le_bytes().repeat(key_bytes / 4), vec![number as u8; value_bytes]);
            for (key, value) in (0..keys).map(record) {
                kv.put(daos::Epoch::MAX, &key, &value).await.unwrap();
            }
            assert_eq!(kv.shards(daos::Epoch::MAX).await.unwrap(), [0, 1]);
            for (key, value) in (0..keys).map(record) {
                assert!(kv.get(daos::Epoch::MAX, &key).await.unwrap().value() == Some(value));
            }
        }
    });
}

#[test]
fn a_wide_file_is_cut_on_all_its_shards_and_leaves_nothing() {
    cluster().run(async |client| {
        let container = open(&client, "home").await;
        let fs = container.mount().await.unwrap();
        let pool = client.pool_connect("tank").await.unwrap();
        let other = pool.container_open("home", OpenOptions::WRITE).await.unwrap().mount().await.unwrap();
        let stored = async || {
            let mut count = 0;
            for ordinal in 0..TARGETS {
                count += container
                    .objects()
                    .enumerate_objects(ordinal, daos::Epoch::MAX, &[], 99)
                    .await
                    .unwrap()
                    .0
                    .len();
            }
            count
        };
        let before = stored().await;
        for (cut, is_open) in [(None, false), (Some(0), false), (Some(18 * MIB), false), (None, true)] {
            let file = fs.create("file", Attributes::new(0o644, 1000, 1000)).await.unwrap();
            if is_open {
                other.unlink("file").await.unwrap();
            }
            for cell in [1, 17, 18, 19, 69] {
                file.write_at(cell * MIB, b"bytes").await.unwrap();
            }
            assert_eq!(file.append(daos::IoBuffer::copy_of(b"more")).await.1.unwrap().start, 69 * MIB + 5);
            file.close().await.unwrap();
            if let Some(size) = cut {
                for size in [size, 70 * MIB] {
                    other
                        .set_attributes(
                            "file",
                            SetAttributes { size: Some(size), ..SetAttributes::default() },
                        )
                        .await
                        .unwrap();
                }
                let array = container.array(other.stat("file").await.unwrap().object).unwrap();
                assert_eq!(array.size(At::Auto).await.unwrap(), if size > 0 { 17 * MIB + 5 } else { 0 });
                other
                    .set_attributes("file", SetAttributes { size: Some(size), ..SetAttributes::default() })
                    .await
                    .unwrap();
            }
            fs.sync().await.unwrap();
            if !is_open {
                other.unlink("file").await.unwrap();
            }
            let clock = client.env().clock();
            clock.sleep_until(clock.now() + Duration::from_secs(5)).await;
            assert_eq!(stored().await, before, "cut to {cut:?}, removed while open: {is_open}");
        }
    });
}

#[test]
fn a_store_spreads_when_all_keys_come_at_once() {
    cluster().run(async |client| {
        let (container, kv) = new_store(&client).await;
        join_all((0..480).map(|part| put(&kv, part * 50..(part + 1) * 50))).await;
        assert_eq!(container.parts_in_use(At::Auto, kv.id()).await.unwrap(), [0, 1, 2, 3, 4]);
    });
}

/// The quota has room for a part of the slice only.
#[test]
fn a_store_is_punched_while_a_slice_cannot_move() {
    cluster().run(async |client| {
        let properties = ContainerProperties { quota: 11 * MIB, ..ContainerProperties::default() };
        let pool = client.pool_connect("tank").await.unwrap();
        pool.container_create(Some("small"), properties, None).await.unwrap();
        let container = open(&client, "small").await;
        let id = container.new_object_id(ObjectType::KeyValue, Some("DYN_S2")).unwrap();
        let (kv, value) = (container.kv(id).unwrap(), vec![7; 256 << 10]);
        let keys = || (0..40u32).map(u32::to_le_bytes);
        for key in keys() {
            kv.put(At::Auto, &key, &value).await.unwrap();
        }
        let eager = daos_dsr::client::Kv::open(container.objects(), id).unwrap().splitting_beyond(24);
        for _ in 0..6 {
            // If the key lies in the slice, its put has to finish the move.
            if let Err(error) = eager.put(daos::Epoch::MAX, &0u32.to_le_bytes(), b"").await {
                assert!(error.to_string().contains("reached its quota"), "{error}");
            }
        }
        assert_eq!(eager.shards(daos::Epoch::MAX).await.unwrap(), [0, 1]);
        assert_eq!(numbers(&kv, At::Auto).await.len(), 40);
        kv.punch(At::Auto).await.unwrap();
        put(&kv, 40..80).await;
        assert!(numbers(&kv, At::Auto).await.into_iter().eq(40..80));
    });
}
