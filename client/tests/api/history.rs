//! Changes, streams and rollbacks of objects of all types, in containers of both kinds.

use std::collections::{BTreeMap, BTreeSet};

use daos::{
    Anchor, ArrayShape, At, Client, Container, ContainerProperties, DaosError, DsrError, Edit, Epoch,
    ExtentKind, History, IoBuffer, ObjectId, ObjectType, OpenOptions, Pool, PoolSpec, PropertiesSet,
    Schedule, Wanted,
    class::{class_by_name, object_id},
    history::{Frame, MirrorOptions, Received, StreamReader, StreamWriter},
};
use daos_dsm::rpc::{
    self,
    control::{self, ContainerOpen},
};
use daos_dsr::client::Transaction;
use daos_xstream::{
    Clock, Env, Rng,
    rpc::{Call, Opcode, Status},
};
use daos_xstream_sim::SimEnv;

use crate::common::Cluster;

type Open = Container<SimEnv>;
/// All that can be read, by object, key and what it is.
type Dump = BTreeMap<(ObjectId, Vec<u8>, String), Vec<u8>>;

const ARRAY_BYTES: usize = 3 << 20;

fn id(object_type: ObjectType, class: &str) -> ObjectId {
    object_id(object_type, class_by_name(class).unwrap(), (0, 0, 1))
}

pub async fn pool_with(client: &Client<SimEnv>, properties: ContainerProperties) -> (Pool<SimEnv>, Open) {
    client
        .pool_create(&PoolSpec { label: "tank".parse().ok(), bytes: 512 << 20, ..PoolSpec::default() })
        .await
        .unwrap();
    let pool = client.pool_connect("tank").await.unwrap();
    match properties.layout.is_empty() {
        true => pool.container_create(Some("source"), properties, None).await.unwrap(),
        false => {
            pool.container_create_posix_with(Some("source"), properties, Default::default()).await.unwrap()
        }
    };
    (pool.clone(), pool.container_open("source", OpenOptions::WRITE).await.unwrap())
}

async fn change(container: &Open) -> Result<(), DaosError> {
    let below = |end: usize| container.env().rng().next_u64() as usize % end;
    let is_timed = container.handle().is_timed();
    let class = ["S1", "SX", "DYN_SX"][below(if is_timed { 3 } else { 2 })];
    let (kv, array) =
        (container.kv(id(ObjectType::KeyValue, class))?, container.array(id(ObjectType::Array, class))?);
    let document = container.document(id(ObjectType::Document, "SX"))?;
    let (key, akey, offset) =
        (&[b'k', below(6) as u8][..], &[b'a', below(3) as u8][..], below(ARRAY_BYTES / 2) as u64);
    let data = vec![below(256) as u8; [1, 100, 5000, 70_000, 1_200_000][below(5)]];
    let value = &data[..data.len().min(100_000)];
    let edit = async |edit: Edit<'_>| {
        container.transact(async |transaction| transaction.edit(&document, key, &[edit]).await).await
    };
    match below(if is_timed { 20 } else { 15 }) {
        0..3 => kv.put(At::Auto, key, value).await,
        3 => kv.remove(At::Auto, &[key]).await,
        4..8 => array.write_at(At::Auto, offset, &data).await,
        8 => array.punch_range(At::Auto, offset, offset + data.len() as u64).await,
        9..12 => document.update(At::Auto, key, &[(akey, value)]).await,
        12 => document.remove(At::Auto, key, &[akey]).await,
        13 => document.remove_dkey(At::Auto, key).await,
        14 => match below(6) {
            0 => kv.punch(At::Auto).await,
            1 => array.punch(At::Auto).await,
            2 => document.punch(At::Auto).await,
            _ => Ok(()),
        },
        15 | 16 => {
            edit(Edit::Write {
                akey: b"records",
                record_bytes: 1,
                first: offset % 9000,
                data: &data[..data.len().min(6000)],
            })
            .await
        }
        17 => edit(Edit::RemoveRecords { akey: b"records", first: offset % 9000, count: 3000 }).await,
        18 => {
            let (array, shape) = (
                container.array(id(ObjectType::Array, "SX"))?,
                ArrayShape { record_bytes: 8, chunk_records: 1 + offset },
            );
            Ok(Transaction::run(container.objects(), async |transaction| {
                transaction.set_shape(array.id(), Some(shape))
            })
            .await?)
        }
        // So many that the store splits.
        _ => {
            let keys = Vec::from_iter((0..100).map(|_| (below(4000) as u32).to_le_bytes()));
            let records = Vec::from_iter(
                keys.iter()
                    .collect::<BTreeSet<_>>()
                    .into_iter()
                    .map(|key| (&key[..], &value[..value.len().min(3000)])),
            );
            container.kv(id(ObjectType::KeyValue, "DYN_SX"))?.put_all(At::Auto, &records).await
        }
    }
}

async fn all<F: Future<Output = Result<daos::Page<Vec<u8>>, DaosError>>>(
    list: impl Fn(Anchor) -> F,
) -> Vec<Vec<u8>> {
    let (mut keys, mut anchor) = (Vec::new(), Some(Anchor::default()));
    while let Some(from) = anchor {
        let page = list(from).await.unwrap();
        keys.extend(page.items);
        anchor = page.next;
    }
    keys
}

async fn dump(container: &Open, at: At) -> Dump {
    let mut dump = Dump::new();
    for class in &["S1", "SX", "DYN_SX"][..if container.handle().is_timed() { 3 } else { 2 }] {
        let (kv, array) = (
            &container.kv(id(ObjectType::KeyValue, class)).unwrap(),
            container.array(id(ObjectType::Array, class)).unwrap(),
        );
        for key in all(|anchor| async move { kv.list(at, &anchor, 500).await }).await {
            let value = kv.get(at, &key).await.unwrap().value().unwrap();
            dump.insert((kv.id(), key, "value".into()), value);
        }
        let (bytes, read) = array.read(at, 0, IoBuffer::zeroed(ARRAY_BYTES)).await;
        for extent in read.unwrap().extents.into_iter().filter(|extent| extent.kind == ExtentKind::Data) {
            let data = bytes.as_slice()[extent.range.start as usize..extent.range.end as usize].to_vec();
            dump.insert((array.id(), Vec::new(), format!("{:?}", extent.range)), data);
        }
        dump.extend(
            array
                .shape(at)
                .await
                .unwrap()
                .map(|shape| ((array.id(), b"shape".to_vec(), format!("{shape:?}")), Vec::new())),
        );
    }
    let document = &container.document(id(ObjectType::Document, "SX")).unwrap();
    for dkey in &all(|anchor| async move { document.list_dkeys(at, &anchor, 500).await }).await {
        let akeys = [[b'a', 0], [b'a', 1], [b'a', 2]];
        let mut wanted = Vec::from_iter(akeys.iter().map(|akey| Wanted::Value(akey)));
        wanted.push(Wanted::Records { akey: b"records", record_bytes: 1, first: 0, count: 16_000 });
        for (index, found) in document.read(at, dkey, &wanted).await.unwrap().into_iter().enumerate() {
            if !found.data.is_empty() {
                dump.insert((document.id(), dkey.clone(), format!("{index} {:?}", found.data)), found.bytes);
            }
        }
    }
    dump
}

fn assert_same(one: &Dump, other: &Dump, what: &str) {
    let differing =
        Vec::from_iter(one.keys().chain(other.keys()).filter(|key| one.get(key) != other.get(key)).take(5));
    assert!(differing.is_empty(), "{what}: {differing:?}");
}

pub async fn stream(source: &Open, epoch: Epoch, since: Option<Epoch>) -> Vec<u8> {
    let (mut sending, mut bytes) = (source.send(epoch, since).await.unwrap(), Vec::new());
    let mut writer = StreamWriter::new(&mut bytes);
    loop {
        let frame = sending.next().await.unwrap();
        writer.write(&frame).unwrap();
        if frame == Frame::End {
            return bytes;
        }
    }
}

pub async fn receive(pool: &Pool<SimEnv>, label: &str, bytes: &[u8]) -> Result<Received, DaosError> {
    let mut reader = StreamReader::new(bytes);
    let next = async || {
        reader.next().unwrap().map_err(|error| DaosError::from(DsrError::Invalid(error.to_string())))
    };
    pool.container_receive(label, next, |_| {}).await
}

async fn dump_of(pool: &Pool<SimEnv>, label: &str) -> Dump {
    let container = pool.container_open(label, OpenOptions::READ).await.unwrap();
    let dump = dump(&container, At::Auto).await;
    container.close().await.unwrap();
    dump
}

/// Runs `check` with some snapshots of random changes and their dumps, in containers of both kinds, with and without aggregation.
fn with_snapshots(check: impl AsyncFn(&Pool<SimEnv>, Open, Vec<(Epoch, Dump)>) + Copy + 'static) {
    for seed in 0..6 {
        Cluster::new(seed).run(move |client| async move {
            let properties = if seed % 3 == 2 {
                ContainerProperties::transactional()
            } else {
                ContainerProperties::default()
            };
            let history = if seed % 2 == 0 { History::None } else { History::All };
            let (pool, source) = pool_with(&client, ContainerProperties { history, ..properties }).await;
            let (clock, mut snapshots) = (client.env().clock(), Vec::new());
            for _ in 0..5 {
                for _ in 0..25 {
                    change(&source).await.unwrap();
                }
                source.sync().await.unwrap();
                let epoch = source.snapshot_create(None).await.unwrap();
                snapshots.push((epoch, dump(&source, epoch.into()).await));
                clock
                    .sleep_until(
                        clock.now() + std::time::Duration::from_secs(client.env().rng().next_u64() % 15),
                    )
                    .await;
            }
            println!("seed {seed}");
            check(&pool, source, snapshots).await;
        });
    }
}

#[test]
fn a_full_stream_and_any_chain_of_streams_give_the_same_container() {
    with_snapshots(async |pool, source, snapshots| {
        let (mut since, rng) = (None, source.env().rng());
        for (index, (epoch, expected)) in snapshots.iter().enumerate() {
            let bytes = stream(&source, *epoch, since).await;
            // A cut stream leaves something behind, which the next one must not show.
            let before = if since.is_some() { Some(dump_of(pool, "chain").await) } else { None };
            receive(pool, "chain", &bytes[..bytes.len() - 1]).await.unwrap_err();
            match before {
                Some(before) => assert_same(&dump_of(pool, "chain").await, &before, "after a cut"),
                None => assert_eq!(pool.container_list().await.unwrap().len(), 1),
            }
            if index == 4 || rng.next_u64() % 3 > 0 {
                receive(pool, "chain", &bytes).await.unwrap();
                assert_same(&dump_of(pool, "chain").await, expected, "chain");
                since = Some(*epoch);
            }
        }
        let (epoch, expected) = &snapshots[4];
        receive(pool, "full", &stream(&source, *epoch, None).await).await.unwrap();
        for label in ["full", "chain"] {
            pool.container_promote(label).await.unwrap();
            assert_same(&dump_of(pool, label).await, expected, label);
        }
    });
}

#[test]
fn changes_name_what_differs_between_any_two_snapshots() {
    with_snapshots(async |_, source, snapshots| {
        for ((from, one), (to, other)) in
            snapshots.iter().flat_map(|one| snapshots.iter().map(move |other| (one, other)))
        {
            let (mut changes, mut listed) = (source.changes(*from, *to).await.unwrap(), BTreeSet::new());
            while let page @ [_, ..] = &changes.next().await.unwrap()[..] {
                listed.extend(page.iter().map(|difference| (difference.object, difference.dkey.clone())));
            }
            for key @ (object, dkey, _) in
                one.keys().chain(other.keys()).filter(|(_, dkey, _)| dkey != b"shape")
            {
                assert!(
                    one.get(key) == other.get(key) || listed.contains(&(*object, dkey.clone())),
                    "{from} to {to}: {key:?}"
                );
            }
            assert!(from != to || listed.is_empty());
        }
    });
}

#[test]
fn a_rollback_gives_any_snapshot_back_and_can_be_undone() {
    with_snapshots(async |pool, source, snapshots| {
        let refusal = pool.container_rollback("source", snapshots[0].0, false, |_| {}).await.unwrap_err();
        assert_eq!(refusal.status(), Status::IN_USE.0, "{refusal}");
        source.close().await.unwrap();
        let mut before = Vec::new();
        for index in [1, 3, 0] {
            before.push(
                pool.container_rollback("source", snapshots[index].0, index == 3, |_| {})
                    .await
                    .unwrap()
                    .before,
            );
            assert_same(&dump_of(pool, "source").await, &snapshots[index].1, "rolled back");
        }
        pool.container_rollback("source", before[2], false, |_| {}).await.unwrap();
        assert_same(&dump_of(pool, "source").await, &snapshots[3].1, "undone");
        let reader = pool.container_open("source", OpenOptions::READ).await.unwrap();
        for (epoch, expected) in &snapshots {
            assert_same(&dump(&reader, (*epoch).into()).await, expected, "a snapshot");
        }
    });
}

#[test]
fn a_mirror_follows_containers_of_both_kinds() {
    with_snapshots(async |pool, source, _| {
        for changes in [0, 10, 0, 0, 0, 10] {
            for _ in 0..changes {
                change(&source).await.unwrap();
            }
            source.sync().await.unwrap();
            let received = source.mirror_to(pool, "copy", MirrorOptions::default(), |_| {}).await.unwrap();
            assert_same(
                &dump_of(pool, "copy").await,
                &dump(&source, received.source_epoch.into()).await,
                "mirrored",
            );
        }
        assert_eq!(source.snapshots().await.unwrap().len(), 5 + 1);
    });
}

#[test]
fn a_copy_takes_only_the_next_stream_and_no_writes_until_it_is_promoted() {
    Cluster::new(2).run(|client| async move {
        let (pool, source) = pool_with(&client, ContainerProperties::default()).await;
        let (store, mut epochs) = (id(ObjectType::KeyValue, "SX"), Vec::new());
        let schedule = Some(Schedule { every: 3600, keep: 2 });
        let set = PropertiesSet {
            quota: Some(1 << 26),
            schedule: Some(schedule),
            history: Some(History::All),
            ..Default::default()
        };
        source.handle().properties_set(&set).await.unwrap();
        for day in ["monday", "tuesday", "wednesday"] {
            source.kv(store).unwrap().put(At::Auto, b"day", day.as_bytes()).await.unwrap();
            source.allocate_numbers(10).await.unwrap();
            epochs.push(source.snapshot_create_named(None, day).await.unwrap());
        }
        let set_attributes = async |gone: &str, new: &str| {
            source
                .handle()
                .attributes_set(vec![(gone.into(), None), (new.into(), Some(b"yes".into()))])
                .await
                .unwrap();
        };
        set_attributes("none", "old").await;
        let (full, skipping) =
            (stream(&source, epochs[0], None).await, stream(&source, epochs[2], Some(epochs[1])).await);
        let status = async |label, bytes| Status(receive(&pool, label, bytes).await.unwrap_err().status());
        assert_eq!(status("copy", &skipping).await, Status::NOT_FOUND);
        assert_eq!(status("source", &full).await, Status::EXISTS);
        receive(&pool, "copy", &full).await.unwrap();
        assert_eq!(status("copy", &full).await, Status::EXISTS);
        assert_eq!(status("copy", &skipping).await, Status::INVALID);
        set_attributes("old", "new").await;
        let received =
            receive(&pool, "copy", &stream(&source, epochs[1], Some(epochs[0])).await).await.unwrap();

        let copy = pool.container_open("copy", OpenOptions::WRITE).await.unwrap();
        assert_eq!(received.name.unwrap().as_str(), "tuesday");
        assert_eq!(
            copy.handle().attributes_get(Vec::new()).await.unwrap(),
            [("new".to_owned(), b"yes".to_vec())]
        );
        let put = async |copy: &Open| copy.kv(store).unwrap().put(At::Auto, b"day", b"sunday").await;
        assert_eq!(put(&copy).await.unwrap_err().status(), Status::READ_ONLY.0);
        assert_eq!(copy.snapshot_destroy(received.epoch).await.unwrap_err().status(), Status::IN_USE.0);
        assert_eq!(
            pool.container_rollback("copy", received.epoch, true, |_| {}).await.unwrap_err().status(),
            Status::READ_ONLY.0
        );

        pool.container_promote("copy").await.unwrap();
        assert_eq!(copy.handle().copy_state().await.unwrap(), None);
        assert!(put(&copy).await.unwrap_err().to_string().contains("open or mount it again"));
        let copy = pool.container_open("copy", OpenOptions::WRITE).await.unwrap();
        put(&copy).await.unwrap();
        let reply = copy.handle().query().await.unwrap();
        assert_eq!(
            (reply.properties.quota, reply.properties.history, reply.schedule),
            (1 << 26, History::All, schedule)
        );
        assert_eq!(status("copy", &skipping).await, Status::EXISTS);
        // Numbers are not given out twice, by the copy or after a rollback.
        let next = source.allocate_numbers(1).await.unwrap();
        assert_eq!(copy.allocate_numbers(1).await.unwrap(), next - 10);
        pool.container_rollback("source", epochs[0], true, |_| {}).await.unwrap();
        assert_eq!(source.allocate_numbers(1).await.unwrap(), next + 1);
    });
}

#[test]
fn a_first_receive_that_was_killed_is_no_obstacle_to_the_next() {
    for properties in [ContainerProperties::default(), ContainerProperties::transactional()] {
        let cluster = Cluster::new(8);
        let (bytes, expected) = cluster.run(|client| async move {
            let (_, source) = pool_with(&client, properties).await;
            for _ in 0..20 {
                change(&source).await.unwrap();
            }
            source.sync().await.unwrap();
            (
                stream(&source, source.snapshot_create(None).await.unwrap(), None).await,
                dump(&source, At::Auto).await,
            )
        });
        let mut frames = Vec::from_iter(StreamReader::new(&bytes[..]).map(Result::unwrap)).into_iter();
        let killed = cluster.start_client(|client| async move {
            let next = async || match frames.next() {
                Some(Frame::End) | None => std::future::pending().await,
                Some(frame) => Ok::<_, DaosError>(frame),
            };
            client.pool_connect("tank").await.unwrap().container_receive("copy", next, |_| {}).await.unwrap();
        });
        cluster.sim.run_for(std::time::Duration::from_secs(2)).unwrap();
        killed.kill(daos_xstream_sim::Loss::Process);
        cluster.sim.run_for(std::time::Duration::from_secs(1)).unwrap();
        cluster.run(|client| async move {
            let pool = client.pool_connect("tank").await.unwrap();
            assert_eq!(pool.container_promote("copy").await.unwrap_err().status(), Status::INVALID.0);
            receive(&pool, "copy", &bytes).await.unwrap();
            assert_same(&dump_of(&pool, "copy").await, &expected, "received");
        });
    }
}

#[test]
fn the_state_before_a_rollback_has_a_snapshot_of_its_own() {
    Cluster::new(9).run(|client| async move {
        let (pool, source) = pool_with(&client, ContainerProperties::transactional()).await;
        let mut epochs = Vec::new();
        for value in [b"old", b"new"] {
            source.kv(id(ObjectType::KeyValue, "SX")).unwrap().put(At::Auto, b"key", value).await.unwrap();
            source.sync().await.unwrap();
            epochs.push(source.snapshot_create(None).await.unwrap());
        }
        source.close().await.unwrap();
        assert!(
            pool.container_rollback("source", epochs[0], false, |_| {}).await.unwrap().before > epochs[1]
        );
    });
}

#[test]
fn a_reader_cannot_claim_a_container() {
    let cluster = Cluster::new(10);
    let address = cluster.engine.address(0);
    cluster.run(|client| async move {
        let (pool, _) = pool_with(&client, ContainerProperties::default()).await;
        let (pool_handle, container, capabilities) =
            (pool.handle().handle(), "source".parse().unwrap(), daos::Capabilities::READ);
        let open = control::encode(&(
            ContainerOpen { pool_handle, container, capabilities, hold: false, shared: false },
            true,
        ));
        let opcode = Opcode::new(rpc::module::CONTAINER, rpc::container::OPEN_CLAIMED);
        let (endpoint, call) = (
            client.caller().endpoint(),
            Call { opcode, handle: daos::random_uuid(&client), ..Call::default() },
        );
        let answer = endpoint.call(endpoint.connect(&address).await.unwrap(), &call, &[&open]).await;
        assert!(answer.is_err_and(|error| error.to_string().contains("only a writer")));
    });
}
