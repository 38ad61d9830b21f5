//! Timed containers: targets give the epochs, what is acknowledged lasts, and many clients change the same things.

use std::{cell::Cell, rc::Rc, time::Duration};

use crate::common::{Client, Cluster, array, at, document, get, kv, label, name};
use daos_dsm::{
    client::{ContainerHandle, DsmError, ObjectIo, OpenOptions, Parts},
    rpc::{
        control::{ContainerProperties, History, Label, PropertiesSet, Schedule},
        object::{EPOCH_NOW, ReadRecord, UpdateRecord, flags},
    },
};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{Clock, Env, IoBuffer, rpc::Status, timeout};
use daos_xstream_sim::{Loss, SimEnv, seeds_of};

pub async fn make(client: &Client, properties: ContainerProperties) {
    client.make().await;
    let pool = client.connect().await;
    pool.container_create(Some(label("now")), properties, None).await.expect("a container");
    pool.disconnect().await.expect("disconnected");
}

pub async fn open(client: &Client) -> (ContainerHandle<SimEnv>, ObjectIo<SimEnv>) {
    let pool = client.connect().await;
    let handle = pool.container_open(name("now"), OpenOptions::WRITE).await.expect("opened");
    let io = handle.objects();
    (handle, io)
}

pub async fn put(io: &ObjectIo<SimEnv>, ordinal: u32, key: &str, value: &[u8]) -> Result<(), DsmError> {
    let records = [UpdateRecord::Value { key: key.as_bytes(), value }];
    io.update(at(ordinal, kv(1)), EPOCH_NOW, flags::LAST_WINS, b"", &records).await
}

pub async fn value(
    io: &ObjectIo<SimEnv>,
    target: u32,
    object: ObjectId,
    dkey: &[u8],
    key: &[u8],
) -> Option<Vec<u8>> {
    let records = [ReadRecord::Value { key, room: 0 }];
    let fetched = io.fetch(at(target, object), EPOCH_NOW, dkey, &records).await.expect("fetched");
    let record = fetched.records().next().expect("a record");
    (!record.value.is_empty()).then(|| record.value.to_vec())
}

pub fn status<T>(result: Result<T, DsmError>) -> Option<Status> {
    result.err().map(|error| error.status())
}

/// Four copies into one container met as "written at this epoch by another writer"; after one that was killed the next failed
/// for seconds.
#[test]
fn writers_do_not_notice_each_other_and_what_is_acknowledged_lasts() {
    let cluster = Cluster::new(3);
    let clients: Vec<_> = (0..4).map(|_| cluster.client()).collect();
    cluster.run(&clients[0], |client| async move { make(&client, ContainerProperties::default()).await });
    let written = Rc::new(Cell::new(0u64));
    for (number, node) in clients.iter().enumerate() {
        let written = written.clone();
        cluster.begin(node, move |client| {
            let written = written.clone();
            async move {
                let (_, io) = open(&client).await;
                for round in 1..=50u64 {
                    for target in 0..2 {
                        put(&io, target, "shared", &round.to_le_bytes()).await.expect("written");
                        put(&io, target, &format!("own{number}"), &round.to_le_bytes())
                            .await
                            .expect("written");
                    }
                    written.set(written.get() + 1);
                }
            }
        });
    }
    cluster.sim.run_until(Duration::from_secs(60), || written.get() == 200).expect("all write");
    // They die without closing anything, and so does the engine.
    clients.iter().for_each(|node| node.kill(Loss::Process));
    cluster.restart(Loss::Power);
    cluster.run(&cluster.client(), |client| async move {
        let (_, io) = open(&client).await;
        for target in 0..2 {
            for number in 0..4 {
                let value = get(&io, target, u64::MAX, &format!("own{number}")).await;
                assert_eq!(value, Some(50u64.to_le_bytes().to_vec()), "client {number} on target {target}");
            }
        }
        put(&io, 0, "next", b"at once").await.expect("nobody is in the way");
    });
}

#[test]
fn writers_send_no_epochs_and_commit_nothing() {
    let cluster = Cluster::new(4);
    cluster.run(&cluster.client(), |client| async move {
        make(&client, ContainerProperties::default()).await;
        let (handle, io) = open(&client).await;
        let records = [UpdateRecord::Value { key: b"k", value: b"v" }];
        for epoch in [1, u64::MAX - 2] {
            let refused = io.update(at(0, kv(1)), Epoch(epoch), flags::LAST_WINS, b"", &records).await;
            assert_eq!(status(refused), Some(Status::INVALID), "epoch {epoch}");
        }
        assert_eq!(status(handle.hold(Epoch(5)).await), Some(Status::BAD_EPOCH));
        assert_eq!(status(handle.commit(Epoch(5)).await), Some(Status::BAD_EPOCH));
        put(&io, 0, "k", b"v").await.expect("written");
        handle.flush(EPOCH_NOW).await.expect("there is nothing to flush");
        let state = handle.epoch_query().await.expect("queried");
        assert!(state.hce > Epoch(1_000_000_000_000), "epochs are times: {state:?}");
        // In a transactional container it is the other way round.
        let transactional = client.open(OpenOptions::WRITE).await;
        assert_eq!(status(put(&transactional.objects(), 0, "k", b"v").await), Some(Status::BAD_EPOCH));
    });
}

/// A lock file with `O_EXCL`: the answer was lost, the repetition heard "exists", and nobody ever had the lock.
#[test]
fn a_repeated_change_gets_the_answer_of_the_first_time() {
    for seed in seeds_of(0..30) {
        let cluster = Cluster::new(seed);
        let client = cluster.client();
        cluster.run(&client, |client| async move { make(&client, ContainerProperties::default()).await });
        let won = Rc::new(Cell::new(0));
        let wins = won.clone();
        cluster.begin(&client, move |client| {
            let wins = wins.clone();
            async move {
                let (_, io) = open(&client).await;
                for number in 0..40u32 {
                    let key = number.to_le_bytes();
                    let records =
                        [UpdateRecord::Free { key: &key }, UpdateRecord::Value { key: &key, value: b"mine" }];
                    io.update(at(0, kv(2)), EPOCH_NOW, flags::LAST_WINS, b"", &records)
                        .await
                        .expect("nobody else makes it");
                    wins.set(number + 1);
                }
            }
        });
        // Whatever was under way is repeated at the engine's next life.
        while won.get() < 40 {
            let pause = Duration::from_micros(500 + cluster.sim.choose(400_000));
            let _ = cluster.sim.run_until(pause, || won.get() == 40);
            if won.get() < 40 {
                cluster.restart(if cluster.sim.choose(2) == 0 { Loss::Power } else { Loss::Process });
            }
        }
    }
}

#[test]
fn conditions_are_checked_in_the_step_of_the_change() {
    let cluster = Cluster::new(5);
    cluster.run(&cluster.client(), |client| async move {
        make(&client, ContainerProperties::default()).await;
        let (_, io) = open(&client).await;
        let change = async |records: &[UpdateRecord<'_>]| {
            status(io.update(at(0, document(1)), EPOCH_NOW, flags::LAST_WINS, b"d", records).await)
        };
        let free = UpdateRecord::Free { key: b"a" };
        assert_eq!(change(&[free, UpdateRecord::Value { key: b"a", value: b"1" }]).await, None);
        assert_eq!(
            change(&[free, UpdateRecord::Value { key: b"a", value: b"2" }]).await,
            Some(Status::EXISTS)
        );
        let holds = |value| UpdateRecord::Holds { key: b"a", value };
        let set = UpdateRecord::Value { key: b"a", value: b"3" };
        assert_eq!(change(&[holds(b"2"), set]).await, Some(Status::CHANGED));
        assert_eq!(change(&[holds(b"1"), set]).await, None);
        let remove = async |value| {
            let whole = flags::DKEY | flags::LAST_WINS;
            status(io.punch(at(0, document(1)), EPOCH_NOW, whole, b"d", &[holds(value)]).await)
        };
        assert_eq!(remove(b"1").await, Some(Status::CHANGED));
        assert_eq!(value(&io, 0, document(1), b"d", b"a").await, Some(b"3".to_vec()));
        assert_eq!(remove(b"3").await, None);
        assert_eq!(value(&io, 0, document(1), b"d", b"a").await, None);
    });
}

/// Moves a token between two targets again and again while the engine dies: it is always in one place.
#[test]
fn a_transaction_over_two_targets_is_never_seen_by_half() {
    for seed in seeds_of(0..40) {
        let cluster = Cluster::new(seed);
        let (mover, reader) = (cluster.client(), cluster.client());
        cluster.run(&mover, |client| async move {
            make(&client, ContainerProperties::default()).await;
            let (_, io) = open(&client).await;
            put(&io, 0, "token", b"0").await.expect("written");
        });
        let moved = Rc::new(Cell::new(0));
        let moves = moved.clone();
        cluster.begin(&mover, move |client| {
            let moves = moves.clone();
            async move {
                let (_, io) = open(&client).await;
                for number in 0..30u64 {
                    let (from, to) = ((number % 2) as u32, (1 - number % 2) as u32);
                    let (old, new) = (number.to_string(), (number + 1).to_string());
                    let mut parts = Parts::default();
                    let holds = UpdateRecord::Holds { key: b"token", value: old.as_bytes() };
                    parts.punch(at(from, kv(1)), 0, b"", &[holds, UpdateRecord::Punch { key: b"token" }]);
                    let free = UpdateRecord::Free { key: b"token" };
                    let set = UpdateRecord::Value { key: b"token", value: new.as_bytes() };
                    parts.update(at(to, kv(1)), b"", &[free, set]);
                    io.transact(at(from, kv(1)), parts).await.expect("nobody else moves it");
                    moves.set(number + 1);
                }
            }
        });
        while moved.get() < 30 {
            let pause = Duration::from_micros(200 + cluster.sim.choose(6000));
            let _ = cluster.sim.run_until(pause, || moved.get() == 30);
            if cluster.sim.choose(3) == 0 {
                cluster.restart(if cluster.sim.choose(2) == 0 { Loss::Power } else { Loss::Process });
            }
            let seen = moved.get();
            cluster.run(&reader, move |client| async move {
                let (handle, io) = open(&client).await;
                let snapshot = handle.snapshot_create(EPOCH_NOW).await.expect("a snapshot");
                let mut found = Vec::new();
                for target in 0..2 {
                    found.extend(get(&io, target, snapshot.0, "token").await);
                }
                let [token] = &found[..] else { panic!("in two places, or in none: {found:?}") };
                let number: u64 = String::from_utf8_lossy(token).parse().expect("a number");
                assert!(number >= seen, "{number} after {seen} moves");
                handle.snapshot_destroy(snapshot).await.expect("given up");
                handle.close().await.expect("closed");
            });
        }
    }
}

/// A forged entry named such a vpool as the home of its file. Each removal was repeated until its time limit.
#[test]
fn a_transaction_with_a_part_beyond_the_pool_fails_at_once() {
    let cluster = Cluster::new(0);
    cluster.run(&cluster.client(), |client| async move {
        make(&client, ContainerProperties::default()).await;
        let ((_handle, io), mut beyond) = (open(&client).await, Parts::default());
        beyond.punch(at(77, kv(2)), flags::OBJECT, b"", &[]);
        let mut noted = Parts::default();
        noted.note(at(1, kv(2)), b"", &beyond);
        for mut parts in [beyond, noted] {
            parts.update(at(0, kv(1)), b"", &[UpdateRecord::Value { key: b"key", value: b"value" }]);
            let clock = io.env().clock();
            let made = timeout(clock, clock.now() + Duration::from_secs(1), io.transact(at(0, kv(1)), parts));
            assert!(matches!(made.await, Ok(Err(DsmError::Invalid(_)))));
        }
    });
}

#[test]
fn a_snapshot_shows_one_moment_and_outlives_history() {
    let cluster = Cluster::new(6);
    cluster.run(&cluster.client(), |client| async move {
        let properties = ContainerProperties { history: History::None, ..ContainerProperties::default() };
        make(&client, properties).await;
        let (handle, io) = open(&client).await;
        let clock = client.caller.env().clock();
        put(&io, 0, "k", b"1").await.expect("written");
        let first = handle.snapshot_create(EPOCH_NOW).await.expect("a snapshot");
        put(&io, 0, "k", b"2").await.expect("written");
        clock.sleep_until(clock.now() + Duration::from_secs(1)).await;
        let between = handle.epoch_query().await.expect("queried").container_hce;
        put(&io, 0, "k", b"3").await.expect("written");
        clock.sleep_until(clock.now() + Duration::from_secs(30)).await;
        assert_eq!(get(&io, 0, first.0, "k").await, Some(b"1".to_vec()));
        assert_eq!(get(&io, 0, u64::MAX, "k").await, Some(b"3".to_vec()));
        let records = [ReadRecord::Value { key: b"k", room: 0 }];
        let gone = io.fetch(at(0, kv(1)), between, b"", &records).await;
        assert_eq!(status(gone), Some(Status::EPOCH_GONE), "no history is kept");
        assert_eq!(status(handle.snapshot_create(between).await), Some(Status::EPOCH_GONE));
        let set = PropertiesSet { history: Some(History::All), ..PropertiesSet::default() };
        handle.properties_set(&set).await.expect("changed");
        let query = handle.query().await.expect("queried");
        assert_eq!((query.properties.history, query.snapshots), (History::All, 1));
    });
}

/// One key, written 1,595 times with 90 KB, filled a pool of 400 MiB for good.
#[test]
fn overwriting_never_fills_a_pool() {
    let cluster = Cluster::new(7);
    cluster.run(&cluster.client(), |client| async move {
        make(&client, ContainerProperties::default()).await;
        let (_, io) = open(&client).await;
        let value = vec![7u8; 1 << 20];
        // Two targets share 64 MiB; each has room for some twenty of these.
        for round in 0..200u32 {
            put(&io, 0, "k", &value).await.unwrap_or_else(|error| panic!("round {round}: {error}"));
        }
        // What is not history does not go: then there is no space, and removing something helps.
        let mut kept = 0;
        let error = loop {
            match put(&io, 0, &format!("kept{kept}"), &value).await {
                Ok(()) => kept += 1,
                Err(error) => break error,
            }
        };
        assert_eq!(error.status(), Status::NO_SPACE);
        assert!(kept > 10, "{kept} were kept");
        let records = [UpdateRecord::Punch { key: b"kept0" }];
        io.punch(at(0, kv(1)), EPOCH_NOW, flags::LAST_WINS, b"", &records).await.expect("removed");
        put(&io, 0, "again", &value).await.expect("there is room again");
    });
}

#[test]
fn snapshots_have_names_and_come_by_themselves() {
    let cluster = Cluster::new(8);
    let named = cluster.run(&cluster.client(), |client| async move {
        make(&client, ContainerProperties::default()).await;
        let (handle, io) = open(&client).await;
        put(&io, 0, "k", b"1").await.expect("written");
        // At the same moment: both are there, and a name is taken once.
        let first = handle.snapshot_create_named(EPOCH_NOW, Some(label("before"))).await.expect("a snapshot");
        let second = handle.snapshot_create_named(EPOCH_NOW, Some(label("after"))).await.expect("a snapshot");
        assert!(second > first);
        let taken = handle.snapshot_create_named(EPOCH_NOW, Some(label("before"))).await;
        assert_eq!(status(taken), Some(Status::EXISTS));
        let taken = handle.snapshot_create_named(first, Some(label("again"))).await;
        assert_eq!(status(taken), Some(Status::EXISTS));
        handle.snapshot_destroy(second).await.expect("given up");
        let wrong = Schedule { every: 1, keep: 2 };
        let set = PropertiesSet { schedule: Some(Some(wrong)), ..PropertiesSet::default() };
        assert_eq!(status(handle.properties_set(&set).await), Some(Status::INVALID));
        let set = PropertiesSet {
            schedule: Some(Some(Schedule { every: 600, keep: 2 })),
            ..PropertiesSet::default()
        };
        handle.properties_set(&set).await.expect("scheduled");
        handle.close().await.expect("closed");
        first
    });
    let list = |cluster: &Cluster| {
        cluster.run(&cluster.client(), |client| async move {
            let (handle, _) = open(&client).await;
            let schedule = handle.query().await.expect("queried").schedule;
            let list = handle.snapshot_list().await.expect("listed");
            handle.close().await.expect("closed");
            (schedule, list)
        })
    };
    cluster.sim.run_for(Duration::from_secs(1)).expect("time passes");
    let mut before = 0;
    for round in 0..5 {
        let (schedule, snapshots) = list(&cluster);
        assert_eq!(schedule, Some(Schedule { every: 600, keep: 2 }));
        assert_eq!((snapshots[0].epoch, snapshots[0].scheduled), (named, false));
        assert_eq!(snapshots[0].name.as_ref().map(Label::as_str), Some("before"));
        let scheduled: Vec<u64> = snapshots[1..].iter().map(|snapshot| snapshot.epoch.0 / 1000).collect();
        assert_eq!(scheduled.len(), (round + 1).min(2), "round {round}: {snapshots:?}");
        assert!(snapshots[1..].iter().all(|snapshot| snapshot.scheduled && snapshot.name.is_some()));
        let newest = scheduled.last().copied().unwrap_or_default();
        assert!(newest > before && (round == 0 || newest % 600 < 2), "{newest} after {before}");
        before = newest;
        // A restart takes no snapshot, and forgets none.
        if round == 2 {
            cluster.restart(Loss::Power);
        }
        cluster.sim.run_for(Duration::from_secs(600)).expect("time passes");
    }
}

/// After a restart the service was up to a tick behind the targets: a snapshot of now lacked what had just been acknowledged.
#[test]
fn a_snapshot_of_now_has_what_was_acknowledged_before() {
    let cluster = Cluster::new(7);
    cluster
        .run(&cluster.client(), |client| async move { make(&client, ContainerProperties::default()).await });
    for round in 0..40u64 {
        cluster.restart(Loss::Process);
        cluster.run(&cluster.client(), move |client| async move {
            let (handle, io) = open(&client).await;
            put(&io, 1, "k", &round.to_le_bytes()).await.expect("written");
            let snapshot = handle.snapshot_create(EPOCH_NOW).await.expect("a snapshot");
            let records = [ReadRecord::Value { key: b"k", room: 0 }];
            let fetched = io.fetch(at(1, kv(1)), snapshot, b"", &records).await.expect("fetched");
            assert_eq!(
                fetched.records().next().expect("a record").value,
                round.to_le_bytes(),
                "round {round}"
            );
            handle.close().await.expect("closed");
        });
    }
}

/// Files that are written 8 KiB at a time filled the arena, a quarter of the pool, and then there was no space left.
#[test]
fn small_writes_can_fill_a_pool() {
    const BYTES: usize = 8 << 10;
    // More than twice of what the arena of a target could take.
    const WRITES: u64 = 2200;
    let cluster = Cluster::new(17);
    let node = cluster.client();
    let of = |number: u64| vec![(number % 251) as u8 + 1; BYTES];
    cluster.run(&node, move |client| async move {
        make(&client, ContainerProperties::default()).await;
        let (_, io) = open(&client).await;
        for number in 0..WRITES {
            let (data, offset) = (of(number), number * BYTES as u64);
            let records = [UpdateRecord::Extent { key: b"", offset, data: &data }];
            let written = match number % 2 {
                0 => io.update(at(0, array(1)), EPOCH_NOW, flags::LAST_WINS, b"", &records).await,
                _ => {
                    let mut parts = Parts::default();
                    parts.update(at(0, array(1)), b"", &records);
                    io.transact(at(0, array(1)), parts).await
                }
            };
            written.unwrap_or_else(|error| panic!("write {number}: {error}"));
        }
        put(&io, 0, "key", b"there is room for it").await.expect("written");
    });
    cluster.restart(Loss::Power);
    cluster.run(&node, move |client| async move {
        let (_, io) = open(&client).await;
        for number in 0..WRITES {
            let offset = number * BYTES as u64;
            let (found, read) =
                io.read(at(0, array(1)), EPOCH_NOW, None, offset, IoBuffer::zeroed(BYTES)).await;
            read.expect("read");
            assert!(found.as_slice() == of(number), "write {number}");
        }
    });
}
