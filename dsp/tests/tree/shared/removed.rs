//! Files that are removed while others open or read them. A read gives their bytes or an error, and never zeros.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsp::{
    Changes, Edit, File, FsError, Kind, NewEntry,
    mount::{Mount, Node},
};
use daos_dsr::client::{Container, places_of};
use daos_xstream::both;
use daos_xstream_sim::{Loss, SimEnv};

use super::{
    cluster::{Cluster, Tree, attributes},
    mounts::{begin_until_ready, mount},
};

const BYTES: [u8; 9000] = [8; 9000];
const MINUTE: Duration = Duration::from_secs(60);

async fn write(tree: &Tree, path: &str) {
    let file = tree.fs.create(path, attributes()).await.expect("made");
    file.write_at(0, &BYTES).await.and(file.close().await).expect("written");
}

async fn find(mount: &Mount<SimEnv>, parent: &Node<SimEnv>, name: &str) -> Node<SimEnv> {
    mount.lookup(parent, name.as_bytes()).await.expect("an answer").0.expect("there").0
}

async fn open(mount: &Mount<SimEnv>) -> Node<SimEnv> {
    let file = find(mount, &mount.root(), "file").await;
    mount.open(&file).await.expect("opened");
    file
}

async fn pause(tree: &Tree, most_us: usize) {
    tree.sleep(Duration::from_micros(tree.below(most_us) as u64)).await;
}

/// Whether a read has found the file. If so, it has all its bytes.
fn is_found(read: Result<impl AsRef<[u8]>, FsError>) -> bool {
    match read {
        Ok(bytes) => assert!(bytes.as_ref() == BYTES, "other bytes than the file had"),
        Err(FsError::NotFound(_)) => return false,
        Err(error) => panic!("{error}"),
    }
    true
}

#[test]
fn a_reader_without_a_use_gets_no_zeros() {
    let cluster = Cluster::new(2, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let (other, mut found) = (tree.remount().await, 0);
        for _ in 0..500 {
            write(&tree, "/file").await;
            let inode = other.stat("/file").await.expect("there");
            let file = File::open(&other.root(), b"file", &inode).expect("a file");
            // A changed entry makes the reader look twice.
            let mut changes = Changes::default();
            changes.permissions = Some(0o600);
            tree.fs.root().apply(b"file", &changes).await.expect("changed");
            let read = async {
                pause(&tree, 600).await;
                file.read_bytes(0, 9000).await
            };
            let remove = async {
                pause(&tree, 600).await;
                tree.fs.unlink("/file").await
            };
            let (read, removed) = both(read, remove).await;
            removed.expect("removed");
            found += u32::from(is_found(read));
        }
        assert!((1..500).contains(&found), "{found} reads: they do not race with the unlink");
    });
}

#[test]
fn an_orphan_under_a_lease_cannot_be_opened_after_its_last_close() {
    let cluster = Cluster::new(3, 3);
    cluster.run(&cluster.client(), |tree| async move {
        write(&tree, "/file").await;
        let mount = mount(&tree, false);
        let file = open(&mount).await;
        mount.unlink(&mount.root(), b"file").await.expect("removed");
        // The first call finds the orphan, and the second one leases it.
        for _ in 0..2 {
            assert_eq!(mount.stat(&file).await.expect("an orphan").links, 0);
        }
        mount.close(&file).await.expect("closed");
        tree.sleep(Duration::from_millis(20)).await;
        assert!(matches!(mount.open(&file).await, Err(FsError::NotFound(_))));
    });
}

#[test]
fn the_lease_of_an_orphan_whose_use_was_forgotten_is_recalled() {
    let forgotten = Rc::new(Cell::new(0));
    for seed in (1..24).step_by(2) {
        let (cluster, has_ended) = (Cluster::new(seed, 3), Rc::new(Cell::new(false)));
        let (counts, tells) = (forgotten.clone(), has_ended.clone());
        begin_until_ready(&cluster, &cluster.client(), move |tree, is_ready| {
            let (forgotten, has_ended) = (counts.clone(), tells.clone());
            async move {
                write(&tree, "/file").await;
                let mount = mount(&tree, false);
                let file = open(&mount).await;
                mount.unlink(&mount.root(), b"file").await.expect("removed");
                for round in 0..100 {
                    if !is_found(mount.read(&file, 0, 10_000).await) {
                        forgotten.update(|count| count + 1);
                        break;
                    }
                    is_ready.set(round >= 2);
                    tree.sleep(Duration::from_millis(if round < 2 { 1 } else { 200 })).await;
                }
                has_ended.set(true);
            }
        });
        cluster.restart(Loss::Process);
        cluster.sim.run_until(MINUTE, || has_ended.get()).expect("it reads");
    }
    assert!(forgotten.get() > 0, "no crash has forgotten the use");
}

/// Makes a file whose inode lies in the table of links.
async fn write_linked(tree: &Tree, path: &str) {
    write(tree, path).await;
    tree.fs.link(path, "/second").await.and(tree.fs.unlink("/second").await).expect("linked");
}

#[test]
fn a_linked_file_that_is_opened_beside_the_mounts_own_unlink_stays() {
    let cluster = Cluster::new(2, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let (other, mut opened) = (tree.remount().await, 0);
        // Before the mount begins: changes through its own handle recall none of its leases.
        for round in 0..200 {
            write_linked(&tree, "/file").await;
            other.rename("/file", format!("/file{round}")).await.expect("moved");
        }
        let mount = mount(&tree, false);
        let root = mount.root();
        for round in 0..200 {
            let name = format!("file{round}");
            let open = async {
                pause(&tree, 1000).await;
                let (file, _) = mount.lookup(&root, name.as_bytes()).await.expect("an answer").0?;
                mount.open(&file).await.ok().map(|_| file)
            };
            let (file, removed) = both(open, mount.unlink(&root, name.as_bytes())).await;
            removed.expect("removed");
            if let Some(file) = file {
                tree.sleep(Duration::from_millis(20)).await;
                assert!(is_found(mount.read(&file, 0, 10_000).await), "an open file has gone");
                mount.close(&file).await.expect("closed");
                opened += 1;
            }
        }
        assert!((1..200).contains(&opened), "{opened} opens: they do not race with the unlink");
    });
}

/// The coordinator kept its keys while a participant on another engine waited for a lease. The lease's holder could not begin its use.
#[test]
fn a_linked_file_that_is_open_under_a_lease_outlives_its_name() {
    for seed in (1..16).step_by(2) {
        let cluster = Cluster::new(seed, 3);
        cluster.run(&cluster.client(), |tree| async move {
            // A folder lies anywhere, and is the home of its files.
            tree.fs.mkdir("/folder", attributes()).await.expect("made");
            write_linked(&tree, "/folder/file").await;
        });
        let (is_reading, has_read) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(false)));
        let (waits, tells) = (is_reading.clone(), has_read.clone());
        begin_until_ready(&cluster, &cluster.client(), move |tree, is_ready| {
            let (is_reading, has_read) = (waits.clone(), tells.clone());
            async move {
                let mount = mount(&tree, false);
                let folder = find(&mount, &mount.root(), "folder").await;
                let file = find(&mount, &folder, "file").await;
                mount.open(&file).await.expect("opened");
                is_ready.set(true);
                while !is_reading.get() {
                    tree.sleep(Duration::from_millis(10)).await;
                }
                assert!(is_found(mount.read(&file, 0, 10_000).await), "an open file has gone");
                has_read.set(true);
            }
        });
        cluster.run(&cluster.client(), |tree| async move {
            tree.fs.unlink("/folder/file").await.expect("removed")
        });
        is_reading.set(true);
        cluster.sim.run_until(MINUTE, || has_read.get()).expect("it reads");
    }
}

/// After a use had begun, the file was looked for only in its old place.
#[test]
fn a_file_that_is_removed_just_after_its_use_began_stays() {
    let (cluster, has_written) = (Cluster::new(3, 3), Rc::new(Cell::new(false)));
    let (folder, rank) = cluster.run(&cluster.client(), |tree| async move {
        let rank_of = |object| places_of(&Container::new(&tree.container), object).expect("placed")[0].rank;
        write(&tree, "/file").await;
        loop {
            let path = format!("/{}", tree.below(1 << 30));
            let rank = rank_of(tree.fs.mkdir(&path, attributes()).await.expect("made").object());
            if rank != rank_of(tree.fs.root().object()) {
                tree.fs.rename("/file", format!("{path}/file")).await.expect("moved");
                break (path, rank);
            }
        }
    });
    let (client, path, tells) = (cluster.client(), folder.clone(), has_written.clone());
    begin_until_ready(&cluster, &client, move |tree, is_ready| {
        let (path, has_written) = (path.clone(), tells.clone());
        async move {
            let folder = tree.fs.open_directory(&path).await.expect("there");
            let file =
                File::open(&folder, b"file", &folder.stat(b"file").await.expect("there")).expect("a file");
            is_ready.set(true);
            tree.sleep(Duration::from_millis(1)).await;
            file.write_at(8000, b"new").await.expect("an orphan");
            has_written.set(true);
        }
    });
    // The client reaches the file's home, and not its entry.
    cluster.sim.partition(&client, &cluster.engines[rank as usize]);
    cluster.sim.run_for(Duration::from_millis(50)).expect("it runs");
    cluster.run(
        &cluster.client(),
        |tree| async move { tree.fs.unlink(folder + "/file").await.expect("removed") },
    );
    cluster.sim.heal_all();
    cluster.sim.run_until(MINUTE, || has_written.get()).expect("it writes");
}

#[test]
fn an_orphan_that_is_being_removed_gets_no_name() {
    let cluster = Cluster::new(3, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let mount = mount(&tree, true);
        let (file, _) =
            mount.create_unnamed(&mount.root(), NewEntry::new(Kind::File, attributes())).await.expect("made");
        assert_eq!(mount.write(&file, 0, &BYTES).await, Ok(BYTES.len()));
        // Long enough for the file to be stored for good, so that its close changes nothing.
        tree.sleep(Duration::from_secs(2)).await;
        // The removal waits until the kernel has forgotten this answer.
        mount.stat(&file).await.and(mount.close(&file).await).expect("closed");
        tree.sleep(Duration::from_millis(5)).await;
        let linked = mount.link(&file, &mount.root(), b"file").await;
        tree.sleep(Duration::from_secs(2)).await;
        assert!(matches!(linked, Ok(_) | Err(FsError::NotFound(_))), "{:?}", linked.err());
        assert_eq!(is_found(tree.fs.read_file("/file").await), linked.is_ok());
    });
}

/// A crash can forget the use of a client of release 0.4.0. The entry of the orphan is there for a while.
/// Neither then nor later may that look like damage, or like a lost race.
#[test]
fn an_orphan_whose_use_a_crash_forgot_is_not_found() {
    for (by_edit, pause) in [(false, 0), (true, 0), (false, 30), (true, 30)] {
        let cluster = Cluster::new(2, 3);
        cluster.sim.plant(daos_dsp_service::UNSTORED_WRITER);
        let (stage, done) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(false)));
        let (own, has_ended) = (stage.clone(), done.clone());
        cluster.begin(&cluster.client(), move |tree| {
            let (stage, has_ended) = (own.clone(), has_ended.clone());
            async move {
                let root = tree.fs.root();
                let (file, _) =
                    root.create_unnamed(&NewEntry::new(Kind::File, attributes())).await.expect("made");
                let (seen, free) =
                    (file.finish().await.expect("stored"), root.look(b"file").await.expect("seen"));
                stage.set(1);
                while stage.get() == 1 {
                    tree.sleep(Duration::from_millis(1)).await;
                }
                for _ in 0..pause {
                    // A silent client would be evicted.
                    tree.fs.stat("/").await.expect("there");
                    tree.sleep(Duration::from_secs(1)).await;
                }
                let mut changes = Changes::default();
                changes.size = Some(0);
                let named = match by_edit {
                    true => tree.fs.edit(&[Edit::Publish(&seen, &free, &changes)]).await.map(drop),
                    false => file.link(&root, b"file").await,
                };
                assert!(matches!(named, Err(FsError::NotFound(_))), "{named:?}");
                has_ended.set(true);
            }
        });
        cluster.sim.run_until(MINUTE, || stage.get() == 1).expect("made");
        stage.set(2);
        cluster.restart(Loss::Power);
        cluster.sim.run_until(MINUTE, || done.get()).expect("refused");
    }
}

#[test]
fn a_file_whose_writer_has_gone_does_not_end_early_when_it_is_removed() {
    let cluster = Cluster::new(2, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let (other, mut found) = (tree.remount().await, 0);
        for _ in 0..300 {
            // Without a close only the array knows the size.
            tree.fs
                .create("/file", attributes())
                .await
                .expect("made")
                .write_at(0, &BYTES)
                .await
                .expect("written");
            tree.fs.sync().await.expect("its use has ended");
            let file = File::open(&other.root(), b"file", &other.stat("/file").await.expect("there"))
                .expect("a file");
            let read = async {
                pause(&tree, 1000).await;
                file.read_bytes(0, BYTES.len()).await
            };
            let (read, removed) = both(read, tree.fs.unlink("/file")).await;
            removed.expect("removed");
            found += u32::from(is_found(read));
        }
        assert!((1..300).contains(&found), "{found} reads: they do not race with the unlink");
    });
}
