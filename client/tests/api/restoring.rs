//! Versions, restores and rollbacks of files.

use std::{cell::RefCell, rc::Rc, time::Duration};

use daos::{
    Container, ContainerKind, ContainerProperties, Epoch, Fs, FsError, Objects, OpenOptions,
    copy::{Restore, Step},
    fs::{Attributes, FileLock, Presence, Seek},
    history::ChangeKind,
};
use daos_xstream::{Clock, Env};
use daos_xstream_sim::SimEnv;

use crate::{
    common::Cluster,
    history::{pool_with, receive, stream},
};

pub type Files = Fs<Objects<SimEnv>>;

pub const FAR: u64 = 5 << 20;

pub fn posix(kind: ContainerKind) -> ContainerProperties {
    ContainerProperties { layout: "POSIX".to_owned(), kind, ..ContainerProperties::default() }
}

pub fn mine() -> Attributes {
    Attributes::new(0o750, 7, 8)
}

pub async fn put(fs: &Files, path: &str, offset: u64, data: &[u8]) {
    let file = match fs.open(path).await {
        Err(FsError::NotFound(_)) => fs.create(path, mine()).await,
        opened => opened,
    };
    let file = file.unwrap();
    file.write_at(offset, data).await.unwrap();
    file.close().await.unwrap();
}

pub async fn pause(container: &Container<SimEnv>, seconds: u64) {
    let clock = container.env().clock();
    clock.sleep_until(clock.now() + Duration::from_secs(seconds)).await;
}

async fn plan(restore: &Restore<SimEnv>) -> Vec<(String, bool)> {
    let steps = Rc::new(RefCell::new(Vec::new()));
    let noted = steps.clone();
    let note = move |path: &[u8], step| {
        noted.borrow_mut().push((String::from_utf8_lossy(path).into_owned(), step == Step::Replace))
    };
    restore.plan(note).await.unwrap();
    let mut steps = steps.take();
    steps.sort();
    steps
}

#[test]
fn a_restore_replaces_what_it_has_said_and_a_second_one_nothing() {
    for kind in [ContainerKind::Timed, ContainerKind::Transactional] {
        Cluster::new(3).run(move |client| async move {
            let (_, container) = pool_with(&client, posix(kind)).await;
            let fs = container.mount().await.unwrap();
            fs.mkdir_all("/a/b/inner", mine()).await.unwrap();
            for path in ["/a/b/same", "/a/b/changed", "/a/b/inner/sparse"] {
                put(&fs, path, 0, b"begin").await;
                put(&fs, path, FAR, b"end").await;
            }
            put(&fs, "/a/b/small", 0, b"small").await;
            fs.symlink("small", "/a/b/link", mine()).await.unwrap();
            let (bytes, old) =
                (fs.read_file("/a/b/same").await.unwrap(), fs.stat("/a/b/inner/sparse").await.unwrap());
            fs.sync().await.unwrap();
            let epoch = container.settle(None).await.unwrap();

            put(&fs, "/a/b/changed", FAR, b"END").await;
            put(&fs, "/a/b/small", 0, b"S").await;
            put(&fs, "/a/b/new", 0, b"stays").await;
            fs.remove_tree("/a/b/inner").await.unwrap();
            fs.unlink("/a/b/link").await.unwrap();
            fs.sync().await.unwrap();
            let restore = Restore::new(&container, epoch, b"/a/b/", None).await.unwrap();
            let expected = [
                ("changed", true),
                ("inner", false),
                ("inner/sparse", false),
                ("link", false),
                ("small", true),
            ];
            assert_eq!(
                plan(&restore).await,
                expected.map(|(name, replaces)| (format!("/a/b/{name}"), replaces))
            );
            assert_eq!(restore.run(|_| {}).await.unwrap().files, 3);

            // Freeing the removed file's data does not touch the restored one.
            pause(&container, 30).await;
            for path in ["/a/b/same", "/a/b/changed", "/a/b/inner/sparse"] {
                assert!(fs.read_file(path).await.unwrap() == bytes, "{path}");
            }
            let new = fs.stat("/a/b/inner/sparse").await.unwrap();
            assert_eq!(
                (new.modified, new.permissions, new.uid, new.is_being_written()),
                (old.modified, 0o750, 7, false)
            );
            assert_ne!(new.object, old.object);
            assert!(
                fs.open("/a/b/inner/sparse").await.unwrap().seek(1 << 20, Seek::Data).await.unwrap()
                    > Some(4 << 20)
            );
            assert_eq!(fs.read_file("/a/b/link").await.unwrap(), b"small");
            assert_eq!(fs.list("/a/b", &Default::default(), 100).await.unwrap().items.len(), 6);
            assert_eq!(plan(&restore).await, []);
            assert_eq!(container.snapshots().await.unwrap(), []);

            fs.remove_tree("/a").await.unwrap();
            fs.sync().await.unwrap();
            Restore::new(&container, epoch, b"/a/b/small", None).await.unwrap().run(|_| {}).await.unwrap();
            Restore::new(&container, epoch, b"/a/b/same", Some(b"/a"))
                .await
                .unwrap()
                .run(|_| {})
                .await
                .unwrap();
            assert_eq!(fs.read_file("/a/b/small").await.unwrap(), b"small");
            assert!(fs.read_file("/a/same").await.unwrap() == bytes);
            assert_eq!(fs.stat("/a/b").await.unwrap().uid, 7);
        });
    }
}

#[test]
fn a_restore_keeps_links_and_attributes_and_never_replaces_a_folder() {
    Cluster::new(4).run(|client| async move {
        let (_, container) = pool_with(&client, posix(ContainerKind::Timed)).await;
        let fs = container.mount().await.unwrap();
        let folder = fs.mkdir("/d", mine()).await.unwrap();
        put(&fs, "/d/one", FAR, b"data").await;
        fs.link("/d/one", "/d/two").await.unwrap();
        let file = fs.open("/d/one").await.unwrap();
        file.set_extended_attribute((b"user.a", Some(b"1")), Presence::Any).await.unwrap();
        file.close().await.unwrap();
        folder.set_extended_attribute((b"user.old", Some(b"1")), Presence::Any).await.unwrap();
        let epoch = container.settle(None).await.unwrap();
        folder.set_extended_attribute((b"user.old", None), Presence::Any).await.unwrap();
        folder.set_extended_attribute((b"user.new", Some(b"2")), Presence::Any).await.unwrap();
        fs.unlink("/d/one").await.unwrap();
        fs.unlink("/d/two").await.unwrap();
        fs.mkdir("/d/two", mine()).await.unwrap();

        let restore = Restore::new(&container, epoch, b"/", None).await.unwrap();
        assert!(restore.plan(|_, _| {}).await.unwrap_err().to_string().contains("a folder is there now"));
        fs.rmdir("/d/two").await.unwrap();
        restore.run(|_| {}).await.unwrap();
        let [one, two] = [fs.stat("/d/one").await.unwrap(), fs.stat("/d/two").await.unwrap()];
        assert_eq!((one.object, one.links(), one.size), (two.object, 2, FAR + 4));
        assert_eq!(fs.open("/d/two").await.unwrap().extended_attributes().await.unwrap().len(), 1);
        assert_eq!(Vec::from_iter(folder.extended_attributes().await.unwrap().into_keys()), [b"user.old"]);
    });
}

#[test]
fn versions_are_those_of_history_and_snapshots() {
    Cluster::new(5).run(|client| async move {
        let (_, container) = pool_with(&client, posix(ContainerKind::Timed)).await;
        let fs = container.mount().await.unwrap();
        let sizes = async || {
            Vec::from_iter(
                container
                    .versions("/paper")
                    .await
                    .unwrap()
                    .into_iter()
                    .map(|version| version.inode.map(|inode| inode.size)),
            )
        };
        for size in [10, 20, 30] {
            put(&fs, "/paper", size - 1, b"x").await;
            if size == 10 {
                container.snapshot_create(None).await.unwrap();
            }
            pause(&container, 1).await;
        }
        fs.unlink("/paper").await.unwrap();
        assert_eq!(sizes().await, [None, Some(30), Some(20), Some(10)]);
        for version in &container.versions("/paper").await.unwrap()[1..] {
            let then = container.mount_at(version.epoch).await.unwrap();
            assert_eq!(
                Some(then.stat("/paper").await.unwrap().size),
                version.inode.as_ref().map(|inode| inode.size)
            );
        }
        let set = daos::PropertiesSet { history: Some(daos::History::None), ..Default::default() };
        container.handle().properties_set(&set).await.unwrap();
        pause(&container, 120).await;
        assert_eq!(sizes().await, [None, Some(10)]);
    });
}

#[test]
fn changes_find_all_names_of_a_file_and_one_that_stays_open() {
    Cluster::new(6).run(|client| async move {
        let (_, container) = pool_with(&client, posix(ContainerKind::Timed)).await;
        let fs = container.mount().await.unwrap();
        fs.mkdir("/d", mine()).await.unwrap();
        put(&fs, "/one", 0, b"data").await;
        fs.link("/one", "/d/two").await.unwrap();
        let log = fs.create("/d/log", mine()).await.unwrap();
        log.write_at(FAR, b"first").await.unwrap();
        let from = container.settle(None).await.unwrap();
        put(&fs, "/one", 0, b"DATA").await;
        log.write_at(FAR, b"again").await.unwrap();
        let mut changes = container.path_changes(from, container.settle(None).await.unwrap()).await.unwrap();
        let listed = Vec::from_iter(
            changes.next(100).await.unwrap().into_iter().map(|change| (change.kind, change.path)),
        );
        assert_eq!(listed, ["/d/log", "/d/two", "/one"].map(|path| (ChangeKind::Changed, path.into())));
    });
}

#[test]
fn a_rollback_and_a_promoted_copy_take_over_no_locks_marks_or_orphans() {
    Cluster::new(7).run(|client| async move {
        let (pool, container) = pool_with(&client, posix(ContainerKind::Timed)).await;
        let fs = container.mount().await.unwrap();
        let lock = |owner| FileLock { owner, exclusive: true, first: 0, last: 10, process: 1 };
        let (open, orphan) =
            (fs.create("/open", mine()).await.unwrap(), fs.create("/orphan", mine()).await.unwrap());
        for file in [&open, &orphan] {
            file.write_at(FAR, b"data").await.unwrap();
        }
        assert_eq!(open.lock(lock(1)).await.unwrap(), None);
        fs.unlink("/orphan").await.unwrap();
        let (epoch, array): (Epoch, _) = (container.snapshot_create(None).await.unwrap(), orphan.object());
        receive(&pool, "copy", &stream(&container, epoch, None).await).await.unwrap();
        open.unlock(1, 0, 10).await.unwrap();
        for file in [open, orphan] {
            file.close().await.unwrap();
        }
        fs.unlink("/open").await.unwrap();
        pause(&container, 10).await;

        pool.container_rollback("source", epoch, true, |_| {}).await.unwrap();
        pool.container_promote("copy").await.unwrap();
        pause(&container, 30).await;
        for label in ["source", "copy"] {
            let container = pool.container_open(label, OpenOptions::WRITE).await.unwrap();
            let fs = container.mount().await.unwrap();
            let inode = fs.stat("/open").await.unwrap();
            assert_eq!((inode.size, inode.is_being_written()), (FAR + 4, false), "{label}");
            assert_eq!(fs.open("/open").await.unwrap().lock(lock(2)).await.unwrap(), None, "{label}");
            assert_eq!(container.array(array).unwrap().size(daos::At::Auto).await.unwrap(), 0, "{label}");
        }
    });
}

#[test]
fn files_whose_long_names_begin_alike_get_their_own_bytes_back() {
    Cluster::new(8).run(|client| async move {
        let (_, container) = pool_with(&client, posix(ContainerKind::Timed)).await;
        let (fs, paths) = (
            container.mount().await.unwrap(),
            Vec::from_iter((0..8).map(|number| format!("/{number:0250}"))),
        );
        for path in &paths {
            put(&fs, path, 0, path.as_bytes()).await;
        }
        let epoch = container.settle(None).await.unwrap();
        for path in &paths {
            put(&fs, path, 0, b"changed").await;
        }
        Restore::new(&container, epoch, b"/", None).await.unwrap().run(|_| {}).await.unwrap();
        for path in &paths {
            assert_eq!(fs.read_file(path).await.unwrap(), path.as_bytes());
        }
    });
}
