//! Mounts with leases: what they spare, and what others see of them. `sim --mounts` runs them under faults.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos_dsp::{
    Changes, FileLock, Kind, LockKind, NewEntry, RenameMode, Timestamp, errno,
    mount::{Mount, MountOptions, Node},
};
use daos_dsr::client::{Anchor, Array, Container};
use daos_types::Epoch;
use daos_xstream::join_all;
use daos_xstream_sim::{Loss, SimEnv};

use super::cluster::{Cluster, Tree, attributes};

const MINUTE: Duration = Duration::from_secs(60);

type Log = Rc<RefCell<Vec<String>>>;

/// A mount, and its log.
pub(super) fn mount_with(tree: &Tree, write_back: bool) -> (Mount<SimEnv>, Log) {
    let log = Log::default();
    let lines = log.clone();
    let warn = Rc::new(move |line: &str| lines.borrow_mut().push(line.to_owned()));
    (Mount::new(tree.fs.clone(), MountOptions { write_back, warn }), log)
}

pub(super) fn mount(tree: &Tree, write_back: bool) -> Mount<SimEnv> {
    mount_with(tree, write_back).0
}

pub(super) async fn create(mount: &Mount<SimEnv>, parent: &Node<SimEnv>, name: &str) -> Node<SimEnv> {
    mount.create(parent, name.as_bytes(), NewEntry::new(Kind::File, attributes())).await.expect("made").0
}

/// Begins a task of a client, and runs the world until it says that it is ready. The client goes on living.
pub(super) fn begin_until_ready<F: Future<Output = ()> + 'static>(
    cluster: &Cluster,
    client: &daos_xstream_sim::Node,
    task: impl Fn(Tree, Rc<Cell<bool>>) -> F + 'static,
) {
    let is_ready = Rc::new(Cell::new(false));
    let told = is_ready.clone();
    cluster.begin(client, move |tree| task(tree, told.clone()));
    cluster.sim.run_until(MINUTE, || is_ready.get()).expect("it gets ready");
}

#[test]
fn with_write_back_a_small_file_costs_no_request_until_it_is_stored() {
    let cluster = Cluster::new(3, 3);
    let client = cluster.client();
    let counted = client.clone();
    cluster.run(&client, move |tree| async move {
        let (mount, old) = (mount(&tree, true), Timestamp { seconds: 1000, nanoseconds: 0 });
        let (folder, ..) = mount
            .make(&mount.root(), b"d", NewEntry::new(Kind::Directory, attributes()))
            .await
            .expect("made");
        let mut changes = Changes::default();
        (changes.modified, changes.permissions) = (Some(old), Some(0o700));
        mount.change(&folder, changes.clone()).await.expect("changed");
        mount.close(&create(&mount, &folder, "first").await).await.expect("closed");
        let before = counted.messages();
        for name in (0..20).map(|number| format!("{number}")) {
            assert!(mount.lookup(&folder, name.as_bytes()).await.expect("an answer").0.is_none());
            let file = create(&mount, &folder, &name).await;
            assert_eq!(mount.write(&file, 0, &[6; 9000]).await, Ok(9000));
            assert_eq!(mount.change(&file, changes.clone()).await.expect("changed").stored_bytes, 3 * 4096);
            mount.close(&file).await.expect("closed");
        }
        mount.unlink(&folder, b"first").await.expect("removed");
        mount.change(&folder, changes).await.expect("changed");
        assert_eq!(mount.list(&folder, &Anchor::default()).await.expect("listed").items.len(), 20);
        assert_eq!(counted.messages(), before);
        mount.end().await.expect("stored");
        assert_eq!(mount.counts().leases + mount.counts().gathered_bytes as usize, 0);
        let fs = tree.remount().await;
        assert_eq!(fs.read_file("/d/19").await, Ok(vec![6; 9000]));
        for path in ["/d", "/d/0"] {
            let inode = fs.stat(path).await.expect("there");
            assert_eq!((inode.modification_time(), inode.permissions), (old, 0o700), "{path}");
        }
        assert!(fs.stat("/d/first").await.is_err());
    });
}

#[test]
fn a_snapshot_has_what_a_mount_had_gathered() {
    for seed in [2, 3] {
        let cluster = Cluster::new(seed, 3);
        cluster.run(&cluster.client(), |tree| async move {
            let mount = mount(&tree, true);
            let file = create(&mount, &mount.root(), "file").await;
            assert_eq!(mount.write(&file, 0, &[7; 9000]).await, Ok(9000));
            let epoch = tree.container.snapshot_create(Epoch::MAX).await.expect("taken");
            assert_eq!(tree.mount_at(epoch).await.read_file("/file").await, Ok(vec![7; 9000]));
        });
    }
}

#[test]
fn a_file_that_is_open_under_a_lease_outlives_its_name_and_its_lock_holds() {
    let lock = FileLock { owner: 1, process: 1, first: 0, last: 9, exclusive: true };
    for write_back in [false, true] {
        let cluster = Cluster::new(3, 3);
        let (is_removed, has_read) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(false)));
        let (waits, tells) = (is_removed.clone(), has_read.clone());
        begin_until_ready(&cluster, &cluster.client(), move |tree, is_ready| {
            let (is_removed, has_read) = (waits.clone(), tells.clone());
            async move {
                let mount = mount(&tree, write_back);
                let file = create(&mount, &mount.root(), "file").await;
                assert_eq!(mount.write(&file, 0, &[8; 9000]).await, Ok(9000));
                mount.close(&file).await.expect("closed");
                mount.open(&file).await.expect("opened");
                assert_eq!(mount.lock(&file, LockKind::Range, lock).await, Ok(None));
                assert_eq!(
                    mount.lock(&file, LockKind::Flock, FileLock { owner: 2, ..lock }).await,
                    Ok(None),
                    "another kind"
                );
                is_ready.set(true);
                while !is_removed.get() {
                    tree.sleep(Duration::from_millis(10)).await;
                }
                assert_eq!(mount.read(&file, 0, 10_000).await.expect("an orphan"), vec![8; 9000]);
                assert_eq!(mount.stat(&file).await.expect("an orphan").links, 0);
                has_read.set(true);
            }
        });
        cluster.run(&cluster.client(), move |tree| async move {
            let file = tree.fs.open("/file").await.expect("opened");
            assert_eq!(file.lock(lock).await, Ok(Some(lock)));
            file.close().await.expect("closed");
            tree.fs.unlink("/file").await.expect("removed");
            tree.sleep(Duration::from_secs(2)).await;
        });
        is_removed.set(true);
        cluster.sim.run_until(MINUTE, || has_read.get()).expect("it reads");
    }
}

#[test]
fn a_mount_whose_lease_was_broken_reports_its_loss_and_names_the_file() {
    let cluster = Cluster::new(3, 3);
    let (client, has_ended) = (cluster.client(), Rc::new(Cell::new(false)));
    let tells = has_ended.clone();
    begin_until_ready(&cluster, &client, move |tree, is_ready| {
        let has_ended = tells.clone();
        async move {
            let (mount, log) = mount_with(&tree, true);
            let file = create(&mount, &mount.root(), "notes").await;
            mount.sync(&file, false).await.expect("synced");
            assert_eq!(mount.write(&file, 0, b"gathered").await, Ok(8));
            is_ready.set(true);
            tree.sleep(Duration::from_secs(25)).await;
            assert!(mount.is_lost() && log.borrow()[0].starts_with("/notes: "), "{log:?}");
            assert!(mount.write(&file, 0, b"more").await.is_err() && mount.sync(&file, false).await.is_err());
            assert!(mount.close(&file).await.is_err() && mount.sync_all().await.is_err());
            has_ended.set(true);
        }
    });
    client.freeze(Duration::from_secs(20));
    let frozen = cluster.sim.elapsed();
    cluster.run(&cluster.client(), |tree| async move {
        assert_eq!(tree.fs.read_file("/notes").await, Ok(Vec::new()))
    });
    assert!((10..12).contains(&(cluster.sim.elapsed() - frozen).as_secs()), "the reader waits ten seconds");
    cluster.sim.run_until(MINUTE, || has_ended.get()).expect("the mount hears of it");
}

#[test]
fn a_file_whose_unlink_is_gathered_cannot_be_opened() {
    let cluster = Cluster::new(3, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let mount = mount(&tree, true);
        let file = create(&mount, &mount.root(), "file").await;
        assert_eq!(mount.write(&file, 0, &[7; 9000]).await, Ok(9000));
        mount.close(&file).await.and(mount.sync_all().await).expect("stored");
        mount.unlink(&mount.root(), b"file").await.expect("removed");
        assert!(mount.has_unsynced());
        assert_eq!(mount.open(&file).await.map(drop).map_err(|error| error.errno()), Err(errno::ENOENT));
    });
}

#[test]
fn a_file_whose_data_was_lost_replaces_no_other() {
    let cluster = Cluster::sized(2, 2, true, 64 << 20);
    cluster.sim.plant(daos_dsm_base::quota_canaries::FORGOTTEN_CREDIT);
    cluster.run(&cluster.client(), |tree| async move {
        let (mount, old) = (mount(&tree, true), vec![1; 16 << 20]);
        let root = mount.root();
        for (name, bytes) in [("file", &old), ("new", &vec![2; 60 << 20])] {
            mount.sync_all().await.expect("stored");
            let file = create(&mount, &root, name).await;
            assert_eq!(mount.write(&file, 0, bytes).await, Ok(bytes.len()));
            mount.close(&file).await.expect("nothing has failed yet");
        }
        let renamed = mount.rename((&root, b"new"), (&root, b"file"), RenameMode::Replace, None).await;
        assert_eq!(renamed.map_err(|error| error.errno()), Err(28));
        assert!(tree.fs.read_file("/file").await == Ok(old));
    });
}

#[test]
fn an_acknowledged_overwrite_has_changed_the_times_although_its_mount_dies() {
    let cluster = Cluster::new(3, 3);
    let stat =
        || cluster.run(&cluster.client(), |tree| async move { tree.fs.stat("/file").await.expect("there") });
    cluster.run(&cluster.client(), |tree| async move {
        let file = tree.fs.create("/file", attributes()).await.expect("made");
        file.write_at(0, &[1; 9000]).await.and(file.close().await).expect("written");
    });
    let (before, client) = (stat(), cluster.client());
    begin_until_ready(&cluster, &client, |tree, is_ready| async move {
        let mount = mount(&tree, false);
        let (file, _) = mount.lookup(&mount.root(), b"file").await.expect("an answer").0.expect("there");
        mount.open(&file).await.expect("opened");
        assert_eq!(mount.write(&file, 8000, b"new").await, Ok(3));
        is_ready.set(true);
        tree.sleep(MINUTE).await;
    });
    client.kill(Loss::Process);
    let after = stat();
    assert!(after.changed > before.changed && after.modified > before.modified);
}

#[test]
fn what_was_gathered_for_a_file_without_a_name_is_freed() {
    let cluster = Cluster::new(3, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let mount = mount(&tree, true);
        let (file, _) =
            mount.create_unnamed(&mount.root(), NewEntry::new(Kind::File, attributes())).await.expect("made");
        assert_eq!(mount.write(&file, 0, &[7; 9000]).await, Ok(9000));
        assert!(mount.has_unsynced());
        mount.close(&file).await.expect("closed");
        tree.sleep(Duration::from_secs(3)).await;
        let array = Array::open(&Container::new(&tree.container), file.object()).expect("an array");
        assert_eq!(array.size(Epoch::MAX).await, Ok(0));
    });
}

#[test]
fn a_name_comes_back_in_a_folder_that_has_spread_unnoticed() {
    let cluster = Cluster::new(2, 3);
    let step = Rc::new(Cell::new(0));
    let (reach, shared) =
        (|wanted| cluster.sim.run_until(MINUTE, || step.get() == wanted).expect("it goes on"), step.clone());
    cluster.begin(&cluster.client(), move |tree| {
        let step = shared.clone();
        async move {
            let pause = async || {
                let next = step.replace(step.get() + 1) + 2;
                while step.get() < next {
                    tree.sleep(Duration::from_millis(10)).await;
                }
            };
            let mount = mount(&tree, false);
            mount.close(&create(&mount, &mount.root(), "old").await).await.expect("closed");
            pause().await;
            // Until the folder is leased again.
            tree.sleep(Duration::from_secs(35)).await;
            mount.list(&mount.root(), &Anchor::after_key(b"z")).await.expect("listed");
            mount.unlink(&mount.root(), b"old").await.expect("removed");
            pause().await;
            assert!(mount.lookup(&mount.root(), b"old").await.expect("an answer").0.is_some());
            step.set(5);
        }
    });
    reach(1);
    cluster.run(&cluster.client(), |tree| async move {
        let root = tree.fs.root();
        for round in (0..).take_while(|_| root.documents().len() == 1) {
            let make = async |number| {
                root.create_with(format!("{round}.{number}").as_bytes(), attributes(), b"", 0, false).await
            };
            assert!(join_all((0..50).map(make)).await.iter().all(Result::is_ok));
        }
    });
    step.set(2);
    reach(3);
    cluster.run(&cluster.client(), |tree| async move {
        tree.fs.symlink("target", "/old", attributes()).await.expect("made")
    });
    step.set(4);
    reach(5);
}

/// Appends to a log through two mounts became slower with each line. Each `stat` counted the stored bytes of all lines again.
#[test]
fn a_stat_of_a_growing_log_does_not_walk_its_lines() {
    const LINES: u64 = 4000;
    let cluster = Cluster::new(3, 3);
    let client = cluster.client();
    let counted = client.clone();
    cluster.run(&client, move |tree| async move {
        let writer = tree.remount().await.create("/log", attributes()).await.expect("made");
        // With the last line first, the entry does not say that the log has no holes.
        for line in [LINES - 1].into_iter().chain(0..LINES - 1) {
            writer.write(line * 50, daos_xstream::IoBuffer::copy_of(&[7; 50])).await.1.expect("written");
        }
        writer.close().await.expect("closed");
        let (mount, writer) =
            (mount(&tree, false), tree.with_new_handle().await.fs.open("/log").await.expect("open"));
        let log = mount.lookup(&mount.root(), b"log").await.expect("an answer").0.expect("there").0;
        let cost = async |line: u64| {
            writer.append(daos_xstream::IoBuffer::copy_of(&[7; 50])).await.1.expect("appended");
            let before = counted.messages();
            let seen = mount.stat(&log).await.expect("there");
            assert_eq!((seen.inode.size, seen.stored_bytes), (line * 50, (line * 50).next_multiple_of(4096)));
            counted.messages() - before
        };
        for line in LINES + 1..LINES + 9 {
            assert!(cost(line).await <= 3, "line {line}");
        }
        let before = counted.messages();
        assert_eq!(writer.stored_bytes().await, Ok((LINES * 50 + 400).next_multiple_of(4096)));
        assert_eq!(
            counted.messages() - before,
            2 * 3,
            "requests for the attributes, the first block, and one sample"
        );

        mount.open(&log).await.expect("open");
        mount.punch(&log, 0..1 << 20, 0).await.expect("punched");
        assert_eq!(mount.stat(&log).await.expect("there").stored_bytes, 0);
    });
}

/// `tar --sparse` takes a file without blocks for one hole.
#[test]
fn a_file_that_begins_with_many_small_holes_has_stored_bytes() {
    let cluster = Cluster::new(3, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let file = tree.fs.create("/queue", attributes()).await.expect("made");
        file.write(0, daos_xstream::IoBuffer::copy_of(&[7; 100_000])).await.1.expect("written");
        file.punch(0..4096, 0).await.expect("punched");
        for start in (4096..).step_by(50).take(800) {
            file.punch(start..start + 50, 0).await.expect("punched");
        }
        assert_eq!(file.stored_bytes().await, Ok((100_000 - 44_096_u64).next_multiple_of(4096)));
    });
}
