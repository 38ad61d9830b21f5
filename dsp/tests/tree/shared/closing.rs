//! Changes that rest on a remembered entry, and closes that do not ask the array: what they spare, and that they lose nothing.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsp::{
    ASSUMED_END, Attributes, Changes, Edit, File, FileOptions, Kind, NewEntry, Opened, SetAttributes,
};
use daos_dsp_service::{REARMED_MARK, UNNOTICED_READER, UNNOTICED_USE, UNSTORED_WRITER};
use daos_dsr::client::Container;
use daos_xstream::{Class, Defect, Env, Spawn, join_all, race};
use daos_xstream_sim::{Loss, SimEnv};

use super::{
    MINUTE,
    cluster::{Cluster, Tree, attributes},
    mounts::mount,
};

const FAR: u64 = 3 << 20;

type OpenFile = File<Container<SimEnv>>;

pub(super) fn of_class(name: &str) -> Attributes {
    let class = Some(daos_dsr::class::class_by_name(name).expect("a class"));
    Attributes { options: FileOptions { class, ..FileOptions::default() }, ..attributes() }
}

pub(super) fn cut_to(size: u64) -> SetAttributes {
    SetAttributes { size: Some(size), ..SetAttributes::default() }
}

/// The requests that `work` makes, with those for which it does not wait.
pub(super) async fn requests_of(
    tree: &Tree,
    count: &impl Fn() -> u64,
    work: impl Future<Output = ()>,
) -> u64 {
    tree.sleep(Duration::from_millis(50)).await;
    let before = count();
    work.await;
    tree.sleep(Duration::from_millis(50)).await;
    count() - before
}

/// The size that the entry of a closed file has stored.
async fn stored_size(tree: &Tree) -> u64 {
    let inode = tree.fs.root().peek(b"file").await.expect("there");
    assert!(!inode.is_being_written(), "the mark has stayed");
    inode.size
}

/// Writes 9,000 bytes, and marks the file. A single write would not, if the array began on the entry's vpool.
async fn mark(file: &OpenFile) {
    file.write_at(0, &[1; 4096]).await.and(file.write_at(4096, &[1; 4904]).await).expect("written");
}

async fn marked_file(tree: &Tree) -> OpenFile {
    let file = tree.fs.create("/file", attributes()).await.expect("made");
    mark(&file).await;
    file
}

/// Sends what the releases send to write to a marked file, and ends without a close.
async fn write_far_and_die(tree: &Tree) {
    let other = tree.with_new_handle().await;
    let root = other.fs.root();
    let file = File::open(&root, b"file", &root.peek(b"file").await.expect("there")).expect("a file");
    file.write_at(FAR, b"x").await.expect("written");
    other.container.close().await.expect("closed");
    tree.sleep(Duration::from_millis(100)).await;
}

fn cluster_with(seed: u64, defect: Option<Defect>) -> Cluster {
    let cluster = Cluster::formatted(seed, 3, seed < 4);
    defect.into_iter().for_each(|defect| cluster.sim.plant(defect));
    cluster
}

#[test]
fn writing_a_small_file_takes_the_same_few_requests_in_any_pool() {
    for (seed, targets, class) in [(2, 1, "SX"), (3, 3, "DYN_SX"), (4, 8, "SX"), (6, 8, "DYN_SX")] {
        let cluster = Cluster::formatted(seed, targets, seed < 6);
        let count = cluster.counter();
        cluster.run(&cluster.client(), move |tree| async move {
            let root = tree.fs.root();
            let write = async |name: &str, bytes: usize| {
                let found = root.create_or_open(name.as_bytes(), of_class(class)).await.expect("opened");
                let (Opened::File(file), _, is_new) = found else { panic!("a file") };
                if !is_new {
                    file.set_attributes(cut_to(0)).await.expect("cut");
                }
                file.write_at(0, &vec![7; bytes]).await.and(file.close().await).expect("written");
            };
            write("first", 20_000).await;
            let mut counts = Vec::new();
            for (name, bytes) in [("tiny", 3901), ("file", 20_001), ("file", 20_000)] {
                counts.push(requests_of(&tree, &count, write(name, bytes)).await);
            }
            // An array that begins on the entry's vpool is written with the entry.
            let is_right = counts == [3, 3, 5] || counts == [3, 4, 6] && targets > 1;
            assert!(is_right, "{counts:?} with {targets} targets, {class}");
            assert_eq!(stored_size(&tree).await, 20_000);
            assert_eq!(tree.fs.read_file("/file").await, Ok(vec![7; 20_000]));
            // A file that was in use would go to the orphans.
            root.unlink(b"file").await.expect("removed");
            assert_eq!(super::opening::orphans(&tree).await, 0);
        });
    }
}

#[test]
fn a_use_that_was_written_down_ends_with_the_close_of_a_sole_writer() {
    let cluster = Cluster::new(2, 3);
    let count = cluster.counter();
    cluster.run(&cluster.client(), move |tree| async move {
        let file = marked_file(&tree).await;
        file.sync().await.expect("synced");
        tree.sleep(Duration::from_secs(2)).await;
        file.write_at(FAR, b"x").await.expect("written");
        assert_eq!(requests_of(&tree, &count, async { file.close().await.expect("closed") }).await, 1);
        assert_eq!(stored_size(&tree).await, FAR + 1);
        tree.fs.unlink("/file").await.expect("removed");
        assert_eq!(super::opening::orphans(&tree).await, 0);
    });
}

#[test]
fn publishing_asks_for_the_size_only_if_somebody_has_read_the_entry() {
    let cluster = Cluster::new(2, 8);
    let count = cluster.counter();
    cluster.run(&cluster.client(), move |tree| async move {
        let (root, other) = (tree.fs.root(), tree.remount().await);
        for (name, is_shared) in [("alone", false), ("shared", true)] {
            let new = NewEntry::new(Kind::File, of_class("SX"));
            let (file, _) = root.create_unnamed(&new).await.expect("made");
            mark(&file).await;
            if is_shared {
                let theirs = other.open_placed(&file.place().expect("there")).await.expect("opened");
                theirs.write_at(FAR, b"x").await.expect("written");
                std::mem::forget(theirs);
            }
            let (free, mut changes) =
                (root.presume_free(name.as_bytes()).expect("a name"), Changes::default());
            changes.size = Some(9000);
            let publish = async {
                let finished = file.finish().await.expect("finished");
                assert_eq!(tree.fs.edit(&[Edit::Publish(&finished, &free, &changes)]).await, Ok(true));
            };
            let requests = requests_of(&tree, &count, publish).await;
            assert_eq!(requests == 1, !is_shared, "{requests} requests");
            let array = daos_dsr::client::Array::open(&Container::new(&tree.container), file.object());
            assert_eq!(array.expect("an array").size(daos_types::Epoch::MAX).await, Ok(9000));
        }
    });
}

#[test]
fn a_change_on_a_stale_entry_undoes_nothing() {
    for packed in [true, false] {
        let cluster = Cluster::formatted(2, 2, packed);
        cluster.run(&cluster.client(), |tree| async move {
            let other = tree.with_new_handle().await.fs;
            let expected: [(&[u8], u32); 5] =
                [(b"baxa", 0o755), (b"a\0x", 0o755), (b"aaxa", 0o600), (b"aaxa\0\0", 0o755), (b"ba", 0o755)];
            for (case, (bytes, permissions)) in expected.into_iter().enumerate() {
                let path = format!("/{case}");
                let file = tree.fs.create(&path, attributes()).await.expect("made");
                file.write_at(0, b"aaaa").await.expect("written");
                let theirs = other.open(&path).await.expect("opened");
                let chmod = SetAttributes { permissions: Some(0o600), ..SetAttributes::default() };
                match case {
                    0 | 4 => theirs.write_at(0, b"b").await,
                    1 => theirs.set_attributes(cut_to(1)).await,
                    2 => theirs.set_attributes(chmod).await,
                    _ => theirs.set_attributes(cut_to(6)).await,
                }
                .expect("changed");
                match case {
                    4 => file.set_attributes(cut_to(2)).await,
                    _ => file.write_at(2, b"x").await,
                }
                .expect("changed");
                assert_eq!(other.read_file(&path).await.as_deref(), Ok(bytes), "case {case}");
                assert_eq!(other.stat(&path).await.map(|inode| inode.permissions), Ok(permissions));
            }
        });
    }
}

#[test]
fn of_ranks_that_close_together_one_stores_the_size() {
    const RANKS: u64 = 64;
    const TARGETS: u32 = 16;
    let cluster = Cluster::new(2, TARGETS);
    let count = cluster.counter();
    cluster.run(&cluster.client(), move |tree| async move {
        tree.fs.create("/file", of_class("SX")).await.expect("made").close().await.expect("closed");
        let open = async |rank: u64| {
            let file = tree.remount().await.open("/file").await.expect("opened");
            file.write_at(rank * 5000, &[1; 5000]).await.expect("written");
            file
        };
        let files = join_all((0..RANKS).map(open)).await;
        let close =
            async { join_all(files.into_iter().map(File::close)).await.into_iter().for_each(Result::unwrap) };
        let requests = requests_of(&tree, &count, close).await;
        assert_eq!(stored_size(&tree).await, RANKS * 5000);
        assert!(
            requests < RANKS * u64::from(TARGETS),
            "{requests} requests: each rank may have asked each vpool"
        );
    });
}

/// A crash can forget a writer of release 0.4.0.
#[test]
fn a_cut_removes_what_a_forgotten_writer_has_left_beyond_the_size() {
    for class in ["SX", "DYN_SX"] {
        let cluster = Cluster::new(2, 4);
        cluster.sim.plant(UNSTORED_WRITER);
        let client = cluster.client();
        let (a, b) = cluster.run(&client, move |tree| async move {
            let a = tree.fs.create("/file", of_class(class)).await.expect("made");
            mark(&a).await;
            let b = tree.with_new_handle().await.fs.open("/file").await.expect("opened");
            b.write_at(9000, b"b").await.expect("written");
            (a, b)
        });
        cluster.restart(Loss::Process);
        cluster.run(&client, move |tree| async move {
            a.close().await.expect("closed");
            assert_eq!(stored_size(&tree).await, 9001, "the crash has forgotten the other use");
            for cell in 20..24 {
                b.write_at(cell << 20, b"b").await.expect("written");
            }
            let c = tree.fs.open("/file").await.expect("opened");
            c.set_attributes(cut_to(5000)).await.and(c.close().await).expect("cut");
            b.close().await.expect("closed");
            assert_eq!(stored_size(&tree).await, 5000, "{class}");
        });
    }
}

#[test]
fn the_size_has_the_bytes_of_a_dead_second_writer() {
    let size = |seed, defect| {
        let cluster = cluster_with(seed, defect);
        cluster.run(&cluster.client(), |tree| async move {
            let file = marked_file(&tree).await;
            write_far_and_die(&tree).await;
            file.close().await.expect("closed");
            stored_size(&tree).await
        })
    };
    assert_eq!([2, 3, 4].map(|seed| size(seed, None)), [FAR + 1; 3]);
    assert_eq!(size(2, Some(UNNOTICED_READER)), 9000, "the check sees nothing");
}

/// The last closer is far from the engines. Between its steps another writer opens the file, writes, and ends without a close.
#[test]
fn the_size_has_the_bytes_of_a_writer_that_comes_and_goes_during_a_close() {
    let keeps_size = |seed, delay_ms, defect| {
        let cluster = cluster_with(seed, defect);
        let (closer, writer) = (cluster.client(), cluster.client());
        let file = cluster.run(&closer, |tree| async move {
            let file = marked_file(&tree).await;
            // It is the sole writer no more.
            tree.fs.stat("/file").await.expect("there");
            file
        });
        let has_closed = Rc::new(Cell::new(false));
        let (sim, engines, closed) = (cluster.sim.clone(), cluster.engines.clone(), has_closed.clone());
        cluster.run(&writer, move |tree| async move {
            tree.fs.stat("/file").await.expect("there");
            engines.iter().for_each(|engine| sim.set_distance(&closer, engine, Duration::from_millis(50)));
            closer.env(0).scheduler().spawn(Class::Foreground, "close", async move {
                file.close().await.expect("closed");
                closed.set(true);
            });
            tree.sleep(Duration::from_millis(delay_ms)).await;
            tree.fs.open("/file").await.expect("opened").write_at(10_000, b"x").await.expect("written");
            tree.fs.sync().await.expect("its use has ended");
            tree.sleep(Duration::from_secs(3)).await;
            has_closed.get() && tree.fs.stat("/file").await.expect("there").size == 10_001
        })
    };
    let delays = || (75..600).step_by(100);
    assert!([1, 2].into_iter().all(|seed| delays().all(|delay| keeps_size(seed, delay, None))));
    assert!(!delays().all(|delay| keeps_size(2, delay, Some(UNNOTICED_USE))), "the check sees nothing");
}

#[test]
fn the_size_has_the_bytes_of_a_writer_whose_use_was_forgotten_before_the_mark() {
    let cluster = Cluster::new(2, 3);
    let client = cluster.client();
    let theirs = cluster
        .run(&client, |tree| async move { tree.fs.create("/file", attributes()).await.expect("made") });
    cluster.restart(Loss::Process);
    cluster.run(&client, move |tree| async move {
        let file = tree.fs.open("/file").await.expect("opened");
        mark(&file).await;
        theirs.write_at(FAR, b"x").await.expect("written");
        file.close().await.expect("closed");
        assert_eq!(tree.fs.stat("/file").await.expect("there").size, FAR + 1);
        theirs.close().await.expect("closed");
        assert_eq!(stored_size(&tree).await, FAR + 1);
    });
}

#[test]
fn a_mark_that_is_repeated_after_a_crash_makes_no_sole_writer() {
    let size = |defect| {
        let cluster = cluster_with(2, defect);
        let (writer, engine, is_done) = (cluster.client(), &cluster.engines[0], Rc::new(Cell::new(false)));
        let file = cluster
            .run(&writer, |tree| async move { tree.fs.create("/file", attributes()).await.expect("made") });
        cluster.sim.set_distance(&writer, engine, Duration::from_millis(50));
        let (file, done) = (Cell::new(Some(file)), is_done.clone());
        writer.start(move |_| {
            let (file, done) = (file.take().expect("one core"), done.clone());
            async move {
                file.write_at(0, &[1; 9000]).await.and(file.close().await).expect("written");
                done.set(true);
            }
        });
        // The mark is on media, and its reply on the way.
        cluster.sim.run_for(Duration::from_millis(90)).expect("it runs");
        cluster.sim.partition(&writer, engine);
        cluster.restart(Loss::Power);
        cluster.run(&cluster.client(), |tree| async move {
            assert!(tree.fs.root().peek(b"file").await.expect("there").is_being_written());
            write_far_and_die(&tree).await;
        });
        cluster.sim.heal_all();
        cluster.sim.run_until(MINUTE, || is_done.get()).expect("the writer ends");
        cluster.run(&cluster.client(), |tree| async move { stored_size(&tree).await })
    };
    assert_eq!(size(None), FAR + 1);
    assert_eq!(size(Some(REARMED_MARK)), 9000, "the check sees nothing");
}

#[test]
fn the_size_has_the_bytes_of_a_dead_mount() {
    let cluster = Cluster::new(3, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let (file, other) = (marked_file(&tree).await, tree.with_new_handle().await);
        let mount = mount(&other, false);
        let node = mount.lookup(&mount.root(), b"file").await.expect("an answer").0.expect("there").0;
        mount.open(&node).await.and(mount.write(&node, FAR, b"x").await).expect("written");
        other.container.close().await.expect("closed");
        tree.sleep(Duration::from_secs(3)).await;
        file.close().await.expect("closed");
        assert_eq!(stored_size(&tree).await, FAR + 1);
    });
}

#[test]
fn a_writer_that_does_not_know_its_end_asks() {
    let size = |defect| {
        let cluster = cluster_with(2, defect);
        let writer = cluster.client();
        cluster.sim.set_distance(&writer, &cluster.engines[0], Duration::from_millis(5));
        cluster.run(&writer, |tree| async move {
            let file = marked_file(&tree).await;
            // The request has arrived when its caller gives up.
            race(file.write_at(10_000, b"x"), tree.sleep(Duration::from_millis(9))).await;
            tree.sleep(Duration::from_millis(100)).await;
            file.close().await.expect("closed");
            stored_size(&tree).await
        })
    };
    assert_eq!(size(None), 10_001);
    assert_eq!(size(Some(ASSUMED_END)), 9000, "the check sees nothing");
}

#[test]
fn a_cut_after_the_mark_counts() {
    let cluster = Cluster::new(2, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let other = tree.remount().await;
        for way in 0..4 {
            let file = marked_file(&tree).await;
            match way {
                0 => file.set_attributes(cut_to(5000)).await,
                1 => tree.fs.truncate("/file", 5000).await,
                2 => other.truncate("/file", 5000).await,
                _ => file.refill(&[2; 5000]).await.map(drop),
            }
            .expect("cut");
            file.close().await.expect("closed");
            assert_eq!(stored_size(&tree).await, 5000, "way {way}");
            tree.fs.unlink("/file").await.expect("removed");
        }
    });
}
