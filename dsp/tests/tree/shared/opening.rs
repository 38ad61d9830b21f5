//! Opening with one request, and reads under promises: what they spare, and that no read is stale.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsp::{File, OVERSTAYED_PROMISE, layout};
use daos_dsp_service::{
    BROKEN_PROMISE, ENDLESS_PROMISES, FORGOTTEN_PROMISES, LEASED_PROMISE, OVERTAKEN_OPEN,
};
use daos_dsr::client::{Anchor, Container, Document};
use daos_types::Epoch;
use daos_xstream::{Defect, both, join_all, race};
use daos_xstream_sim::{Config, Loss, SimEnv};

use super::{
    MINUTE,
    closing::{cut_to, requests_of},
    cluster::{Cluster, Tree, attributes},
    mounts::mount,
};

const MS: Duration = Duration::from_millis(1);

type OpenFile = File<Container<SimEnv>>;

/// A world in which much happens within the term of a promise.
fn quick() -> Config {
    let short = (5_000, 20_000);
    Config {
        network_latency_ns: short,
        break_notice_ns: short,
        partition_breaks_ns: (1_000_000, 2_000_000),
        read_latency_ns: short,
        write_latency_ns: short,
        flush_latency_ns: short,
        connect_timeout: MS,
        ..Config::default()
    }
}

fn cluster_with(seed: u64, defect: Option<Defect>) -> Cluster {
    let cluster = Cluster::in_world(seed, 3, seed < 4, quick());
    defect.into_iter().for_each(|defect| cluster.sim.plant(defect));
    cluster
}

async fn write(tree: &Tree, path: &str, bytes: &[u8]) {
    let file = tree.fs.create(path, attributes()).await.expect("made");
    file.write_at(0, bytes).await.and(file.close().await).expect("written");
}

async fn byte_at(file: &OpenFile, offset: u64) -> Option<u8> {
    file.read_bytes(offset, 1).await.expect("read").first().copied()
}

/// How many removed files are kept for their users.
pub(super) async fn orphans(tree: &Tree) -> usize {
    tree.sleep(200 * MS).await;
    let object = layout::orphans_object(tree.fs.superblock().options.directory_class);
    let document = Document::open(&Container::new(&tree.container), object).expect("a document");
    document.list_dkeys(Epoch::MAX, &Anchor::default(), 100).await.expect("listed").items.len()
}

#[test]
fn reading_a_file_takes_the_same_few_requests_in_any_pool() {
    for (seed, targets) in [(2, 1), (3, 3), (4, 8)] {
        let cluster = Cluster::formatted(seed, targets, seed < 4);
        let count = cluster.counter();
        cluster.run(&cluster.client(), move |tree| async move {
            for (path, bytes, expected) in [("/tiny", 3901, 2), ("/small", 20_000, 3)] {
                write(&tree, path, &vec![7; bytes]).await;
                let read = async {
                    let (opened, inode) = tree.fs.open_any(path, true).await.expect("opened");
                    let daos_dsp::Opened::File(file) = opened else { panic!("a file") };
                    assert_eq!(file.stat().await, Ok(inode));
                    assert_eq!(file.read_bytes(0, 1 << 16).await.expect("read"), vec![7; bytes]);
                    assert_eq!(byte_at(&file, bytes as u64).await, None);
                    file.close().await.expect("closed");
                };
                assert_eq!(requests_of(&tree, &count, read).await, expected, "{path}, {targets} targets");
            }
            let large = tree.fs.create("/large", attributes()).await.expect("made");
            large.write_at(0, &vec![7; 2 << 20]).await.expect("written");
            let theirs = tree.with_new_handle().await.fs.open("/large").await.expect("opened");
            for file in [&large, &theirs] {
                let reads = async {
                    for _ in 0..100 {
                        let offset = (1 + tree.below(511) as u64) << 12;
                        assert_eq!(file.read_bytes(offset, 4096).await.expect("read"), vec![7; 4096]);
                    }
                };
                let requests = requests_of(&tree, &count, reads).await;
                assert!(requests <= 110, "{requests} requests for 100 reads of a marked file");
            }
        });
    }
}

/// The client that changes a file beside its reader.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Writer {
    Library,
    /// A library that shares the reader's container handle.
    Rank,
    /// The reader's own handle.
    Reader,
    Mount,
    /// A mount that first renames the file, so that its lease is of another entry.
    Mover,
}

/// Whether a reader sees each write that has returned: in the first block, in the array, and at the end.
fn sees_writes(seed: u64, writer: Writer, defect: Option<Defect>) -> bool {
    let cluster = cluster_with(seed, defect);
    cluster.run(&cluster.client(), move |tree| async move {
        let other = tree.with_new_handle().await;
        let (mount, rank, mut sees) = (mount(&other, true), tree.remount().await, true);
        for (case, offset) in [0, 0, 5000, 9000, 5000].into_iter().enumerate() {
            let (name, moved) = (format!("{case}"), format!("moved-{case}"));
            let path = format!("/{name}");
            write(&tree, &path, &[1; 9000]).await;
            let mut node = None;
            if matches!(writer, Writer::Mount | Writer::Mover) {
                let found = mount
                    .lookup(&mount.root(), name.as_bytes())
                    .await
                    .expect("an answer")
                    .0
                    .expect("there")
                    .0;
                mount.open(&found).await.expect("opened");
                node = Some(found);
                // The back-off of its leases passes.
                tree.sleep(Duration::from_secs(40)).await;
            }
            let file = tree.fs.open(&path).await.expect("opened");
            if case == 4 {
                // The next promise comes with a read.
                tree.sleep(30 * MS).await;
                assert_eq!(byte_at(&file, offset).await, Some(1));
            }
            match (writer, &node) {
                (_, Some(node)) => {
                    if writer == Writer::Mover {
                        let (root, mode) = (mount.root(), daos_dsp::RenameMode::Replace);
                        mount
                            .rename((&root, name.as_bytes()), (&root, moved.as_bytes()), mode, None)
                            .await
                            .expect("moved");
                    }
                    mount.write(node, offset, &[2]).await.map(drop)
                }
                (Writer::Reader, _) => file.write_at(offset, &[2]).await,
                (Writer::Rank, _) => rank.open(&path).await.expect("opened").write_at(offset, &[2]).await,
                _ => other.fs.open(&path).await.expect("opened").write_at(offset, &[2]).await,
            }
            .expect("written");
            sees &= byte_at(&file, offset).await == Some(2) && file.size().await == Ok(9000.max(offset + 1));
        }
        sees
    })
}

#[test]
fn a_reader_sees_each_write_that_has_returned() {
    for (seed, writer) in [2, 3, 4].into_iter().cycle().zip([
        Writer::Library,
        Writer::Rank,
        Writer::Reader,
        Writer::Mount,
        Writer::Mover,
    ]) {
        assert!(sees_writes(seed, writer, None), "{writer:?}");
    }
    for (writer, defect) in [
        (Writer::Rank, BROKEN_PROMISE),
        (Writer::Library, OVERSTAYED_PROMISE),
        (Writer::Mount, LEASED_PROMISE),
    ] {
        assert!(!sees_writes(2, writer, Some(defect)), "the check does not see {defect:?}");
    }
}

#[test]
fn a_promise_outlasts_its_vpool() {
    let sees = |is_orderly: bool, defect| {
        let cluster = cluster_with(2, defect);
        let client = cluster.client();
        let (file, theirs) = cluster.run(&client, |tree| async move {
            write(&tree, "/file", &[1]).await;
            let theirs = tree.with_new_handle().await.fs.open("/file").await.expect("opened");
            tree.sleep(Duration::from_secs(1)).await;
            (tree.fs.open("/file").await.expect("opened"), theirs)
        });
        if is_orderly {
            cluster.stop_and_start()
        } else {
            cluster.restart(Loss::Process)
        }
        let seen = cluster.sim.block_on(&client, move |_| async move {
            theirs.write_at(0, &[2]).await.expect("written");
            byte_at(&file, 0).await
        });
        seen.expect("it ends") == Some(2)
    };
    assert!(sees(false, None) && sees(true, None));
    assert!(!sees(false, Some(FORGOTTEN_PROMISES)), "the check sees nothing");
}

#[test]
fn a_promise_counts_from_before_its_request() {
    let cluster = cluster_with(2, None);
    let (reader, writer) = (cluster.client(), cluster.client());
    let (is_opening, is_written) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(false)));
    let (opening, written, frozen) = (is_opening.clone(), is_written.clone(), reader.clone());
    super::mounts::begin_until_ready(&cluster, &writer, move |tree, is_ready| {
        let (opening, written, frozen) = (opening.clone(), written.clone(), frozen.clone());
        async move {
            write(&tree, "/file", &[1]).await;
            is_ready.set(true);
            while !opening.get() {
                tree.sleep(MS).await;
            }
            frozen.freeze(100 * MS);
            tree.sleep(10 * MS).await;
            tree.fs.open("/file").await.expect("opened").write_at(0, &[2]).await.expect("written");
            written.set(true);
        }
    });
    cluster.sim.set_distance(&reader, &cluster.engines[0], 5 * MS);
    cluster.run(&reader, move |tree| async move {
        tree.fs.stat("/file").await.expect("there");
        is_opening.set(true);
        let file = tree.fs.open("/file").await.expect("opened");
        assert!(is_written.get());
        assert_eq!(byte_at(&file, 0).await, Some(2));
    });
}

#[test]
fn the_use_of_an_open_whose_reply_is_lost_ends() {
    for is_replaced in [true, false] {
        let cluster = cluster_with(2, None);
        let (reader, other, engine) = (cluster.client(), cluster.client(), &cluster.engines[0]);
        let fs = cluster.run(&reader, |tree| async move {
            write(&tree, "/file", &[1]).await;
            write(&tree, "/new", &[2]).await;
            tree.sleep(MS).await;
            tree.fs
        });
        cluster.sim.set_distance(&reader, engine, 5 * MS);
        let seen = Rc::new(Cell::new(None));
        let told = seen.clone();
        reader.start(move |_| {
            let (fs, told) = (fs.clone(), told.clone());
            async move {
                told.set(Some(match fs.open("/file").await {
                    Ok(file) => byte_at(&file, 0).await,
                    Err(_) => None,
                }));
            }
        });
        cluster.sim.run_for(7 * MS).expect("it runs");
        cluster.sim.partition(&reader, engine);
        cluster.run(&other, move |tree| async move {
            let fs = &tree.fs;
            if is_replaced { fs.rename("/new", "/file").await } else { fs.unlink("/file").await }
                .expect("gone");
            assert_eq!(orphans(&tree).await, 1, "the first attempt has begun a use");
        });
        cluster.sim.heal_all();
        cluster.sim.run_until(MINUTE, || seen.get().is_some()).expect("the open ends");
        assert_eq!(seen.get(), Some(is_replaced.then_some(2)));
        assert_eq!(cluster.run(&other, |tree| async move { orphans(&tree).await }), 0);
    }
}

#[test]
fn the_use_of_an_open_that_is_given_up_ends() {
    let cluster = cluster_with(2, None);
    let client = cluster.client();
    cluster.sim.set_distance(&client, &cluster.engines[0], 5 * MS);
    cluster.run(&client, |tree| async move {
        write(&tree, "/file", &[1]).await;
        race(tree.fs.open("/file"), tree.sleep(7 * MS)).await;
        tree.remount().await.unlink("/file").await.expect("removed");
        assert_eq!(orphans(&tree).await, 1, "the request has begun a use");
        tree.fs.sync().await.expect("synced");
        assert_eq!(orphans(&tree).await, 0);
    });
}

#[test]
fn an_open_that_is_given_up_at_the_gate_begins_no_use() {
    let uses_left = |defect| {
        let cluster = cluster_with(2, defect);
        let holder = cluster.client();
        let (mount, node) = cluster.run(&holder, |tree| async move {
            let mount = mount(&tree, true);
            let new = daos_dsp::NewEntry::new(daos_dsp::Kind::File, attributes());
            let (node, ..) = mount.create(&mount.root(), b"file", new).await.expect("made");
            mount.write(&node, 0, &[1]).await.expect("gathered");
            (mount, node)
        });
        // The recall of its lease takes long.
        cluster.sim.set_distance(&holder, &cluster.engines[0], 50 * MS);
        let _opener = cluster.run(&cluster.client(), |tree| async move {
            let opened = race(tree.fs.open("/file"), tree.sleep(5 * MS)).await;
            assert!(matches!(opened, daos_xstream::Either::Second(())), "the open has not waited");
            drop(opened);
            tree.fs.sync().await.expect("synced");
            tree.sleep(2000 * MS).await;
            tree
        });
        cluster.run(&holder, move |tree| async move {
            mount.close(&node).await.expect("closed");
            tree.sleep(5000 * MS).await;
            drop(mount);
        });
        cluster.run(&cluster.client(), |tree| async move {
            tree.fs.unlink("/file").await.expect("removed");
            tree.sleep(2000 * MS).await;
            orphans(&tree).await
        })
    };
    assert_eq!([None, Some(OVERTAKEN_OPEN)].map(uses_left), [0, 1]);
}

#[test]
fn a_second_open_in_one_process_leaves_no_use() {
    let cluster = Cluster::new(3, 3);
    cluster.run(&cluster.client(), |tree| async move {
        write(&tree, "/file", &[1]).await;
        let files = join_all((0..3).map(|_| tree.fs.open("/file"))).await;
        for (file, offset) in files.into_iter().zip([5000, 9000, 7000]) {
            let file = file.expect("opened");
            file.write_at(offset, &[2]).await.and(file.close().await).expect("written");
        }
        let inode = tree.fs.root().peek(b"file").await.expect("there");
        assert_eq!((inode.size, inode.is_being_written()), (9001, false));
        tree.fs.unlink("/file").await.expect("removed");
        assert_eq!(orphans(&tree).await, 0);
    });
}

#[test]
fn a_file_that_is_opened_during_its_close_has_a_use() {
    let cluster = cluster_with(2, None);
    cluster.run(&cluster.client(), |tree| async move {
        let other = tree.remount().await;
        for round in 0..40 {
            let file = tree.fs.create("/file", attributes()).await.expect("made");
            file.write_at(0, &[1; 9000]).await.expect("written");
            let later = async |is_late: bool| {
                tree.sleep(Duration::from_micros(if is_late { round * 2 } else { 0 })).await
            };
            let close = async {
                later(round % 2 == 0).await;
                file.close().await
            };
            let open = async {
                later(round % 2 == 1).await;
                tree.fs.open("/file").await
            };
            let (closed, again) = both(close, open).await;
            let again = closed.and(again).expect("opened");
            other.unlink("/file").await.expect("removed");
            tree.sleep(MS).await;
            assert_eq!(again.read_bytes(0, 9000).await.expect("read"), vec![1; 9000], "round {round}");
            again.close().await.expect("closed");
        }
        assert_eq!(orphans(&tree).await, 0);
    });
}

/// Writes to a file, cuts it, renames it or removes it.
async fn change(tree: &Tree, file: &OpenFile, way: u32) {
    match way {
        0 => file.write_at(0, &[2; 9000]).await,
        1 => file.set_attributes(cut_to(5000)).await,
        2 => tree.fs.rename("/file", "/folder/file").await,
        _ => tree.fs.unlink("/file").await,
    }
    .expect("changed");
}

#[test]
fn nobody_waits_for_a_promise_of_his_own_or_of_a_closed_file() {
    for way in 0..4 {
        let cluster = cluster_with(2, None);
        cluster.run(&cluster.client(), move |tree| async move {
            tree.fs.mkdir("/folder", attributes()).await.expect("made");
            write(&tree, "/file", &[1; 9000]).await;
            let (other, start) = (tree.remount().await, tree.now());
            other.open("/file").await.expect("opened").close().await.expect("closed");
            change(&tree, &tree.fs.open("/file").await.expect("opened"), way).await;
            assert!(tree.now().since(start) < 10 * MS, "way {way} takes {:?}", tree.now().since(start));
        });
    }
}

#[test]
fn a_writer_beside_a_hundred_readers_waits_for_one_term() {
    let wait = |way, defect| {
        let cluster = cluster_with(2, defect);
        cluster.run(&cluster.client(), move |tree| async move {
            tree.fs.mkdir("/folder", attributes()).await.expect("made");
            write(&tree, "/file", &[1; 9000]).await;
            let (file, other) = (tree.fs.open("/file").await.expect("opened"), tree.with_new_handle().await);
            let readers = join_all((0..100).map(|_| other.remount())).await;
            let read = async |fs: &daos_dsp::Fs<_>| {
                while let Ok(file) = fs.open("/file").await {
                    tree.sleep(MS * tree.below(30) as u32).await;
                    file.close().await.expect("closed");
                }
                std::future::pending::<()>().await;
            };
            let measure = async {
                tree.sleep(30 * MS).await;
                let start = tree.now();
                race(change(&tree, &file, way), tree.sleep(100 * MS)).await;
                tree.now().since(start)
            };
            match race(measure, join_all(readers.iter().map(read))).await {
                daos_xstream::Either::First(wait) => wait,
                daos_xstream::Either::Second(_) => unreachable!("readers never end"),
            }
        })
    };
    let waits = [0, 1, 2, 3].map(|way| wait(way, None));
    assert!(waits.iter().all(|wait| (10 * MS..=50 * MS).contains(wait)), "{waits:?}");
    assert!(wait(0, Some(ENDLESS_PROMISES)) > 50 * MS, "the check sees nothing");
}

#[test]
fn files_open_that_have_moved_are_linked_or_do_not_fit_a_reply() {
    let small = Config { message_bytes_max: 2048, ..quick() };
    let clusters = [Cluster::in_world(2, 4, true, small), Cluster::new(3, 3)];
    for cluster in clusters {
        cluster.run(&cluster.client(), |tree| async move {
            let (root, other) = (tree.fs.root(), tree.remount().await);
            for case in 0..6 {
                let (folder, mut path) =
                    (tree.fs.mkdir(format!("/{case}"), attributes()).await, "/file".to_owned());
                write(&tree, &path, &[case; 9000]).await;
                match case {
                    0 => Ok(()),
                    1 => folder.expect("made").link(b"link", (&root, b"file")).await,
                    _ => {
                        path = format!("/{case}/file");
                        tree.fs.rename("/file", &path).await
                    }
                }
                .expect("named");
                let file = tree.fs.open(&path).await.expect("opened");
                assert_eq!(byte_at(&file, 0).await, Some(case));
                let theirs = other.open(&path).await.expect("opened");
                theirs.write_at(0, &[9]).await.and(theirs.close().await).expect("written");
                other.unlink(&path).await.expect("removed");
                assert_eq!((byte_at(&file, 0).await, byte_at(&file, 8999).await), (Some(9), Some(case)));
                file.close().await.expect("closed");
            }
            assert_eq!(orphans(&tree).await, 0);
        });
    }
}
