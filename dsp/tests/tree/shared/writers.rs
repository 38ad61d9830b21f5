//! What a writer was told stays true, whatever crashes and whoever else has the file open.

use std::time::Duration;

use daos_dsm_target::UNSTORED_END;
use daos_dsp::{APPEND_BYTES_MAX, BLIND_APPEND, Changes, File, FsError, Timestamp};
use daos_dsp_service::{UNSTORED_WRITER, UNTAKEN_TURN};
use daos_dsr::client::Container;
use daos_xstream::{Defect, IoBuffer, both};
use daos_xstream_sim::{Loss, SimEnv};

use super::{
    cluster::{Cluster, Tree, attributes},
    mounts::mount,
};

type OpenFile = File<Container<SimEnv>>;

const SECOND: Duration = Duration::from_secs(1);

fn cluster_with(seed: u64, defect: Option<Defect>) -> Cluster {
    let cluster = Cluster::new(seed, 3);
    defect.into_iter().for_each(|defect| cluster.sim.plant(defect));
    cluster
}

async fn make(tree: &Tree, bytes: usize) {
    let file = tree.fs.create("/file", attributes()).await.expect("made");
    file.write_at(0, &vec![1; bytes]).await.and(file.close().await).expect("written");
}

/// Opens the file as another process does.
async fn open_apart(tree: &Tree) -> OpenFile {
    tree.with_new_handle().await.fs.open("/file").await.expect("opened")
}

/// A crash forgot both writers. The close of one stored the size as final, and an append overwrote the other's later bytes.
#[test]
fn a_crash_forgets_no_writer() {
    let appends_at = |seed, first_marks: bool, defect| {
        let (cluster, order) = (cluster_with(seed, defect), usize::from(first_marks));
        let client = cluster.client();
        let [stays, leaves] = cluster.run(&client, move |tree| async move {
            make(&tree, 10_000).await;
            let files = [open_apart(&tree).await, open_apart(&tree).await];
            for file in [&files[1 - order], &files[order]] {
                file.write_at(9000, b"x").await.expect("written");
            }
            files
        });
        cluster.restart(Loss::Power);
        cluster.run(&client, |tree| async move {
            leaves.close().await.expect("closed");
            stays.write_at(10_000, &[2; 5000]).await.expect("written");
            open_apart(&tree).await.append(IoBuffer::copy_of(b"line")).await.1.expect("appended").start
        })
    };
    for (seed, first_marks) in [(2, false), (2, true), (3, false), (3, true)] {
        assert_eq!(appends_at(seed, first_marks, None), 15_000);
    }
    assert_eq!(appends_at(2, true, Some(UNSTORED_WRITER)), 10_000, "the check sees nothing");
}

#[test]
fn a_written_file_is_followed_after_a_crash() {
    let follows = |seed, way, defect| {
        let cluster = cluster_with(seed, defect);
        let client = cluster.client();
        let file = cluster.run(&client, move |tree| async move {
            make(&tree, 5 << 20).await;
            let file = open_apart(&tree).await;
            match way {
                "first block" => file.write_at(0, b"x").await,
                "array" => file.write_at(3 << 20, b"x").await,
                _ => file.append(IoBuffer::copy_of(b"x")).await.1.map(drop),
            }
            .expect("written");
            file
        });
        cluster.restart(Loss::Power);
        cluster.run(&client, |tree| async move {
            tree.fs.unlink("/file").await.expect("removed");
            file.write_at(0, b"y").await.is_ok()
        })
    };
    for way in ["first block", "array", "append"] {
        assert!([2, 3].into_iter().all(|seed| follows(seed, way, None)), "{way}");
        assert!(!follows(2, way, Some(UNSTORED_WRITER)), "{way}: the check sees nothing");
    }
}

#[test]
fn a_file_that_a_mount_has_written_under_a_lease_is_followed_after_a_crash() {
    let follows = |write_back, defect| {
        let cluster = cluster_with(2, defect);
        let client = cluster.client();
        let (mount, node) = cluster.run(&client, move |tree| async move {
            make(&tree, 10).await;
            let mount = mount(&tree.with_new_handle().await, write_back);
            let node = mount.lookup(&mount.root(), b"file").await.expect("an answer").0.expect("there").0;
            mount.open(&node).await.and(mount.append(&node, b"line").await).expect("written");
            tree.fs.stat("/file").await.expect("the lease is given back");
            (mount, node)
        });
        cluster.restart(Loss::Power);
        cluster.run(&client, |tree| async move {
            tree.fs.rename("/file", "/old").await.expect("renamed");
            mount.append(&node, b"line").await.is_ok()
        })
    };
    assert!(follows(false, None) && follows(true, None));
    assert!(!follows(false, Some(UNSTORED_WRITER)), "the check sees nothing");
}

/// A crash forgot the use of a reader. Each later open by the same process relied on that use.
#[test]
fn a_later_open_does_not_rely_on_a_forgotten_use() {
    let cluster = cluster_with(2, None);
    let client = cluster.client();
    let (reader, first) = cluster.run(&client, |tree| async move {
        make(&tree, 10_000).await;
        let reader = tree.with_new_handle().await;
        let first = reader.fs.open("/file").await.expect("opened");
        (reader, first)
    });
    cluster.restart(Loss::Power);
    cluster.run(&client, |tree| async move {
        tree.sleep(SECOND).await;
        tree.fs.rename("/file", "/moved").await.expect("renamed");
        let second = reader.fs.open("/moved").await.expect("opened");
        tree.fs.unlink("/moved").await.expect("removed");
        tree.sleep(SECOND).await;
        assert_eq!(second.read_bytes(0, 20_000).await.map(|bytes| bytes.len()), Ok(10_000));
        drop(first);
    });
}

#[test]
fn a_crash_does_not_bring_back_the_use_of_a_closed_file() {
    let is_freed = |defect| {
        let cluster = cluster_with(2, defect);
        let client = cluster.client();
        let (writer, inode) = cluster.run(&client, |tree| async move {
            let writer = tree.with_new_handle().await;
            make(&writer, 100).await;
            writer.fs.sync().await.expect("its use has ended");
            (writer, tree.fs.stat("/file").await.expect("there"))
        });
        cluster.restart(Loss::Power);
        cluster.run(&client, move |tree| async move {
            writer.fs.stat("/file").await.expect("its handle is open");
            tree.fs.unlink("/file").await.expect("removed");
            let orphans = daos_dsp::layout::orphans_object(tree.fs.superblock().options.directory_class);
            let orphans = daos_dsr::client::Document::open(&Container::new(&tree.container), orphans)
                .expect("a document");
            let kept =
                orphans.list_dkeys(daos_types::Epoch::MAX, &Default::default(), 9).await.expect("listed");
            !kept.items.contains(&inode.object.to_string().into_bytes())
        })
    };
    assert!(is_freed(None));
    assert!(!is_freed(Some(UNSTORED_END)), "the check sees nothing");
}

/// An append asked the array for its size, and overwrote what was written there before its transaction.
#[test]
fn an_append_overwrites_no_write_at_the_end() {
    let lost = |seed, defect| {
        let cluster = cluster_with(seed, defect);
        cluster.run(&cluster.client(), |tree| async move {
            make(&tree, 10_000).await;
            let (writer, appender, mut lost) = (open_apart(&tree).await, open_apart(&tree).await, 0);
            for _ in 0..100 {
                let end = writer.size().await.expect("a size");
                let write = async {
                    tree.sleep(Duration::from_micros(tree.below(600) as u64)).await;
                    writer.write_at(end, b"written!").await
                };
                let (written, (_, appended)) =
                    both(write, appender.append(IoBuffer::copy_of(b"appended"))).await;
                written.and(appended).expect("written");
                lost += u32::from(*writer.read_bytes(end, 8).await.expect("read") != *b"written!");
            }
            lost
        })
    };
    assert_eq!([2, 3].map(|seed| lost(seed, None)), [0, 0]);
    assert!(lost(2, Some(BLIND_APPEND)) > 0, "the check sees nothing");
}

#[test]
fn a_write_beyond_a_punched_end_stays() {
    let cluster = cluster_with(2, None);
    cluster.run(&cluster.client(), |tree| async move {
        make(&tree, 10_000).await;
        let (writer, puncher) = (open_apart(&tree).await, open_apart(&tree).await);
        puncher.punch_end(9000..11_000).await.expect("punched");
        assert_eq!(writer.size().await, Ok(9000));
        writer.write_at(20_000, b"x").await.and(puncher.punch_end(100..11_000).await).expect("changed");
        let bytes = tree.fs.read_file("/file").await.expect("read");
        assert!(bytes == [&[1; 100][..], &[0; 19_900], b"x"].concat(), "{} bytes", bytes.len());
        puncher.punch_end(50..30_000).await.expect("punched");
        assert_eq!(tree.fs.read_file("/file").await, Ok(vec![1; 50]));
    });
}

#[test]
fn long_appends_stay_in_one_piece() {
    const BYTES: usize = 3 * APPEND_BYTES_MAX + 1000;
    let short = |seed, defect| {
        let cluster = cluster_with(seed, defect);
        cluster.run(&cluster.client(), |tree| async move {
            make(&tree, 0).await;
            let append = async |byte: u8, bytes: usize, count: usize| {
                let (file, mut ranges) = (open_apart(&tree).await, Vec::new());
                for _ in 0..count {
                    ranges.push((
                        file.append(IoBuffer::copy_of(&vec![byte; bytes])).await.1.expect("appended"),
                        byte,
                        bytes,
                    ));
                }
                ranges
            };
            let ((one, other), small) =
                both(both(append(1, BYTES, 4), append(2, BYTES, 4)), append(3, 100, 30)).await;
            let (all, mut short) = (tree.fs.read_file("/file").await.expect("read"), 0);
            for (range, byte, bytes) in [one, other, small].concat() {
                let written = &all[range.start as usize..range.end as usize];
                assert!(written.iter().all(|found| *found == byte), "{range:?}");
                short += u32::from(written.len() < bytes);
            }
            short
        })
    };
    assert_eq!([2, 3].map(|seed| short(seed, None)), [0, 0]);
    assert!(short(2, Some(UNTAKEN_TURN)) > 0, "the check sees nothing");
}

/// A writer died, and size and times were those from before its write. So `rsync` skipped the file for good.
#[test]
fn the_time_of_a_file_follows_the_writes_of_a_dead_writer() {
    let cluster = cluster_with(2, None);
    cluster.run(&cluster.client(), |tree| async move {
        make(&tree, 10_000).await;
        let (writer, stat) =
            (tree.with_new_handle().await, async || tree.fs.stat("/file").await.expect("there"));
        let file = writer.fs.open("/file").await.expect("opened");
        file.write_at(5000, b"first").await.expect("written");
        let noted = stat().await;
        tree.sleep(SECOND).await;
        file.write_at(5000, b"later").await.expect("written");
        drop(file);
        writer.fs.sync().await.expect("its use has ended");
        tree.sleep(SECOND).await;
        tree.fs
            .rename("/file", "/moved")
            .await
            .and(tree.fs.rename("/moved", "/file").await)
            .expect("renamed");
        let marked = stat().await;
        assert!(marked.is_being_written() && marked.modified >= noted.modified + 900_000_000);
        tree.sleep(SECOND).await;
        let reader = open_apart(&tree).await;
        reader.size().await.and(reader.close().await).expect("closed");
        let closed = stat().await;
        assert_eq!((closed.is_being_written(), closed.modified), (false, marked.modified));
    });
}

#[test]
fn a_chosen_time_outlasts_the_writes_before_it() {
    for size in [None, Some(7000)] {
        let cluster = cluster_with(2, None);
        cluster.run(&cluster.client(), move |tree| async move {
            make(&tree, 10_000).await;
            let (file, reader) =
                (tree.with_slow_clock().await.open("/file").await.expect("opened"), open_apart(&tree).await);
            tree.sleep(SECOND).await;
            let mut changes = Changes::default();
            (changes.modified, changes.size) = (Some(Timestamp { seconds: 1000, nanoseconds: 0 }), size);
            file.write_at(5000, b"x")
                .await
                .and(file.apply(&changes).await)
                .and(file.close().await)
                .expect("written");
            assert_eq!(reader.stat().await.expect("there").modified, 1_000_000_000_000);
            reader.size().await.and(reader.close().await).expect("closed");
            assert_eq!(tree.fs.stat("/file").await.expect("there").modified, 1_000_000_000_000);
        });
    }
}

#[test]
fn a_chunk_is_refused_if_its_file_was_moved_unnoticed() {
    let cluster = cluster_with(2, None);
    cluster.run(&cluster.client(), |tree| async move {
        make(&tree, 10_000).await;
        let other = tree.remount().await;
        let file =
            File::open(&other.root(), b"file", &other.stat("/file").await.expect("there")).expect("a file");
        tree.fs.sync().await.and(tree.fs.rename("/file", "/moved").await).expect("renamed");
        assert!(matches!(
            file.write_chunk(8192, IoBuffer::copy_of(b"new")).await.1,
            Err(FsError::NotFound(_))
        ));
        assert_eq!(tree.fs.read_file("/moved").await, Ok(vec![1; 10_000]));
    });
}
