//! Files that are removed while others open or read them. A read gives their bytes or an error, and never zeros.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsp::{
    Changes, File, FsError,
    mount::{Mount, Node},
};
use daos_xstream::{both, join_all};
use daos_xstream_sim::{Loss, SimEnv};

use super::{
    cluster::{Cluster, Tree, attributes},
    mounts::{begin_until_ready, mount},
};

const BYTES: [u8; 9000] = [8; 9000];

async fn write(tree: &Tree) {
    let file = tree.fs.create("/file", attributes()).await.expect("made");
    file.write_at(0, &BYTES).await.and(file.close().await).expect("written");
}

async fn open(mount: &Mount<SimEnv>) -> Node<SimEnv> {
    let (file, _) = mount.lookup(&mount.root(), b"file").await.expect("an answer").0.expect("there");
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
fn every_open_that_succeeds_beside_an_unlink_can_read() {
    let cluster = Cluster::new(2, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let (other, mut opened) = (tree.remount().await, 0);
        for _ in 0..300 {
            write(&tree).await;
            let open = async |_| {
                pause(&tree, 1500).await;
                other.open("/file").await
            };
            let unlink = async {
                pause(&tree, 500).await;
                tree.fs.unlink("/file").await.expect("removed");
            };
            for file in both(join_all((0..6).map(open)), unlink).await.0.into_iter().flatten() {
                assert!(is_found(file.read_bytes(0, 10_000).await), "an open file has gone");
                file.close().await.expect("closed");
                opened += 1;
            }
        }
        assert!((100..1700).contains(&opened), "{opened} opens: too few of them race with the unlink");
    });
}

#[test]
fn a_reader_without_a_use_gets_no_zeros() {
    let cluster = Cluster::new(2, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let (other, mut found) = (tree.remount().await, 0);
        for _ in 0..500 {
            write(&tree).await;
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
            let (read, removed) = both(read, tree.fs.unlink("/file")).await;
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
        write(&tree).await;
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
                write(&tree).await;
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
        cluster.sim.run_until(Duration::from_secs(60), || has_ended.get()).expect("it reads");
    }
    assert!(forgotten.get() > 0, "no crash has forgotten the use");
}
