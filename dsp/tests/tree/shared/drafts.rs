//! Files are replaced whole, and new entries follow their folder and its flags.

use std::{rc::Rc, time::Duration};

use daos_dsp::{
    Attributes, Changes, Edit, FsError, Kind, NewEntry, OpenFlags, Replace, SetAttributes, errno,
};
use daos_xstream::{IoBuffer, join_all};
use daos_xstream_sim::Loss;

use super::cluster::{Cluster, Tree, attributes};

/// In the entry, in one transaction, and in a draft.
const SIZES: [usize; 4] = [0, 100, 100_000, 1_500_000];
const IMMUTABLE: u32 = 0x10;
const APPEND_ONLY: u32 = 0x20;

async fn write(tree: &Tree, path: &str, bytes: &[u8], replace: Replace) -> Result<(), FsError> {
    tree.fs.write_file(path.as_bytes(), attributes(), IoBuffer::copy_of(bytes), replace).await
}

fn times_of(time: u64) -> SetAttributes {
    SetAttributes { accessed: Some(time), modified: Some(time), ..SetAttributes::default() }
}

async fn set_flags(tree: &Tree, path: &str, flags: u32) {
    let mut changes = Changes::default();
    changes.file_flags = Some(flags);
    tree.fs.apply(path, &changes).await.expect("changed");
}

#[test]
fn a_killed_writer_leaves_the_old_file_or_the_new_one() {
    for seed in 0..8 {
        let cluster = Cluster::new(seed, 3);
        let (writer, reader) = (cluster.client(), cluster.client());
        cluster.run(&reader, |tree| async move {
            write(&tree, "/file", b"", Replace::Never).await.expect("made")
        });
        cluster.begin(&writer, |tree| async move {
            loop {
                let kind = tree.below(SIZES.len());
                write(&tree, "/file", &vec![kind as u8; SIZES[kind]], Replace::Contents)
                    .await
                    .expect("written");
            }
        });
        let read = |tree: Tree| async move {
            for _ in 0..5 {
                tree.sleep(Duration::from_micros(tree.below(3000) as u64)).await;
                let bytes = tree.fs.read_file("/file").await.expect("read");
                let kind = SIZES.iter().position(|size| *size == bytes.len()).expect("a whole file");
                assert!(bytes.iter().all(|byte| usize::from(*byte) == kind));
            }
            assert_eq!(tree.dump(None).await.len(), 1);
        };
        cluster.run(&reader, read);
        writer.kill(Loss::Process);
        cluster.run(&reader, read);
    }
}

#[test]
fn one_of_several_makers_wins_and_links_keep_their_meaning() {
    let cluster = Cluster::new(1, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let others = join_all((0..3).map(|_| tree.with_new_handle())).await;
        for size in SIZES {
            let (path, bytes) = (format!("/{size}"), Rc::new(vec![7; size]));
            let outcomes =
                join_all(others.iter().map(|other| write(other, &path, &bytes, Replace::Never))).await;
            assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), 1);
            assert!(
                outcomes.iter().all(|outcome| matches!(outcome, Ok(()) | Err(FsError::Exists(_)))),
                "{outcomes:?}"
            );
            let (hard, soft) = (format!("{path}.hard"), format!("{path}.soft"));
            tree.fs
                .link(&path, &hard)
                .await
                .and(tree.fs.symlink(&path, &soft, attributes()).await)
                .expect("linked");
            write(&tree, &soft, b"for both", Replace::Contents).await.expect("written");
            write(&tree, &soft, &bytes, Replace::Name).await.expect("written");
            assert_eq!(tree.fs.read_file(&hard).await.expect("read"), b"for both");
            assert_eq!(tree.fs.read_file(&path).await.expect("read"), *bytes);
        }
    });
}

#[test]
fn many_drafts_get_their_names_with_the_modes_of_that_moment() {
    let cluster = Cluster::new(3, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let mut drafts = Vec::new();
        for number in 0..40 {
            let path = format!("/{}", number % 39);
            let draft = tree.fs.draft(path.as_bytes(), attributes(), Replace::Name).await.expect("made");
            draft.file().write_at(0, &[number; 9000]).await.expect("written");
            tree.fs
                .write_file(
                    path.as_bytes(),
                    Attributes::new(0o600, 5, 6),
                    IoBuffer::copy_of(&[9; 4096]),
                    Replace::Name,
                )
                .await
                .expect("made");
            drafts.push(draft);
        }
        tree.fs.publish(&Vec::from_iter(&drafts)).await.expect("published");
        for number in 1..40 {
            let path = format!("/{}", number % 39);
            let inode = tree.fs.stat(&path).await.expect("there");
            assert_eq!((inode.permissions, inode.uid, inode.gid), (0o600, 5, 6));
            assert_eq!(tree.fs.read_file(&path).await.expect("read"), [number; 9000]);
        }
    });
}

#[test]
fn an_open_folder_follows_its_changes_and_its_moves() {
    let cluster = Cluster::new(2, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let (own, other) =
            (Attributes { umask: Some(0o027), ..Attributes::new(0o777, 1, 1) }, tree.with_new_handle().await);
        tree.fs.mkdir_all("/a/b", attributes()).await.expect("made");
        let folder = tree.fs.mkdir("/run", own).await.expect("made");
        let mut shared = Changes::default();
        (shared.permissions, shared.gid) = (Some(0o2770), Some(42));
        other
            .fs
            .apply("/run", &shared)
            .await
            .and(other.fs.rename("/run", "/a/b/old").await)
            .expect("changed");
        tree.sleep(Duration::from_secs(1)).await;
        let inner = folder.mkdir_and_stat(b"inner", own).await.expect("made");
        assert_eq!((inner.permissions, inner.gid), (0o2750, 42));
        let above = folder.open_path(b"inner/../../..").await.expect("opened");
        assert_eq!(above.object(), tree.fs.stat("/a").await.expect("there").object);
        // Its own changes count at once.
        set_flags(&tree, "/a/b/old", IMMUTABLE).await;
        assert_eq!(folder.rmdir(b"inner").await.map_err(|error| error.errno()), Err(errno::EPERM));
    });
}

#[test]
fn flags_forbid_what_they_forbid_on_a_local_disk() {
    let cluster = Cluster::new(2, 1);
    cluster.run(&cluster.client(), |tree| async move {
        let (fs, appending) = (&tree.fs, OpenFlags { append: true, ..OpenFlags::default() });
        fs.mkdir("/folder", attributes()).await.expect("made");
        for path in ["/file", "/other", "/folder/file"] {
            write(&tree, path, b"keep", Replace::Never).await.expect("made");
        }
        for flags in [IMMUTABLE, APPEND_ONLY] {
            set_flags(&tree, "/file", flags).await;
            set_flags(&tree, "/folder", flags).await;
            let file = fs.open("/file").await.expect("it can be read");
            let refused = [
                fs.unlink("/file").await,
                fs.rename("/file", "/new").await,
                fs.rename("/other", "/file").await,
                fs.link("/file", "/new").await,
                fs.truncate("/file", 0).await,
                fs.set_attributes("/file", times_of(tree.wall() + 3_000_000_000)).await,
                fs.open_with(b"/file", OpenFlags { write: true, ..OpenFlags::default() }).await.map(drop),
                write(&tree, "/file", b"new", Replace::Contents).await,
                file.write_at(0, b"x").await,
                file.refill(b"x").await.map(drop),
                file.punch(0..2, 0).await,
                fs.unlink("/folder/file").await,
                fs.rename("/folder/file", "/new").await,
                fs.rename("/other", "/folder/file").await,
                fs.remove_tree("/folder").await.map(drop),
            ];
            for (number, outcome) in refused.into_iter().enumerate() {
                assert_eq!(
                    outcome.map_err(|error| error.errno()),
                    Err(errno::EPERM),
                    "call {number} with {flags:x}"
                );
            }
            let added = [
                fs.set_attributes("/file", times_of(tree.wall())).await,
                fs.open_with(b"/file", appending).await.map(drop),
                file.append(IoBuffer::copy_of(b"!")).await.1.map(drop),
                fs.mkdir("/folder/new", attributes()).await.map(drop),
            ];
            assert_eq!(added.map(|outcome| outcome.is_ok()), [flags == APPEND_ONLY; 4]);
            write(&tree, "/folder/file", b"its own flags allow it", Replace::Contents)
                .await
                .expect("written in place");
        }
        assert_eq!(fs.read_file("/file").await.expect("read"), b"keep!");
    });
}

#[test]
fn an_edit_applies_the_umask() {
    let cluster = Cluster::new(2, 1);
    cluster.run(&cluster.client(), |tree| async move {
        let new =
            NewEntry::new(Kind::File, Attributes { umask: Some(0o027), ..Attributes::new(0o666, 1, 1) });
        let seen = tree.fs.root().look(b"file").await.expect("looked");
        assert_eq!(tree.fs.edit(&[Edit::Create(&seen, &new, b"bytes")]).await, Ok(true));
        assert_eq!(tree.fs.stat("/file").await.expect("there").permissions, 0o640);
    });
}

/// The time of 1970 stayed until the writer had closed its file.
#[test]
fn a_write_right_after_a_chosen_time_shows() {
    let cluster = Cluster::new(2, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let other = tree.with_new_handle().await;
        for (path, setter, is_shared) in
            [("/own", &tree, false), ("/other", &other, false), ("/both", &other, true)]
        {
            let file = tree.fs.create(path, attributes()).await.expect("made");
            file.write_at(100_000, b"first").await.expect("written");
            let second = if is_shared { Some(other.fs.open(path).await.expect("opened")) } else { None };
            if let Some(second) = &second {
                second.write_at(200_000, b"beside").await.expect("written");
            }
            setter.fs.set_attributes(path, times_of(7)).await.expect("changed");
            assert_eq!(other.fs.stat(path).await.expect("there").modified, 7, "{path}");
            file.write_at(100_000, b"later").await.expect("written");
            assert!(other.fs.stat(path).await.expect("there").modified > 7, "{path}");
            // A close does not take back a time that was chosen after its writes.
            setter.fs.set_attributes(path, times_of(8)).await.expect("changed");
            for file in [file].into_iter().chain(second) {
                file.close().await.expect("closed");
            }
            let inode = other.fs.stat(path).await.expect("there");
            assert_eq!((inode.modified, inode.is_being_written()), (8, false), "{path}");
        }
    });
}
