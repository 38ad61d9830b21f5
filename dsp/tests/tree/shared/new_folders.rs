//! New folders: what their lease spares, and what a killed mount and a full pool leave of a gathered `mkdir`.

use std::time::Duration;

use daos_dsp::{Kind, NewEntry};
use daos_xstream::{join_all, rpc::Status};
use daos_xstream_sim::Loss;

use super::{
    cluster::{Cluster, attributes},
    mounts::{begin_until_ready, mount_with},
};

fn new(kind: Kind) -> NewEntry {
    NewEntry::new(kind, attributes())
}

#[test]
fn a_killed_mount_loses_at_most_32_folders() {
    const FOLDERS: usize = 200;
    let cluster = Cluster::new(3, 3);
    let client = cluster.client();
    begin_until_ready(&cluster, &client, async |tree, is_ready| {
        let (mount, _) = mount_with(&tree, true);
        for number in 0..FOLDERS {
            mount
                .make(&mount.root(), format!("{number}").as_bytes(), new(Kind::Directory))
                .await
                .expect("made");
        }
        is_ready.set(true);
        std::future::pending::<()>().await;
    });
    client.kill(Loss::Process);
    let lost = FOLDERS - cluster.run(&cluster.client(), async |tree| tree.dump(None).await.len());
    assert!((1..=32).contains(&lost), "{lost} folders are lost");
}

#[test]
fn a_folder_that_finds_no_space_fails_the_sync_of_what_is_in_it_also_after_a_handover() {
    let cluster = Cluster::sized(2, 1, true, 32 << 20);
    cluster.sim.plant(daos_dsm_base::quota_canaries::FORGOTTEN_CREDIT);
    cluster.run(&cluster.client(), async |tree| {
        let filler = tree.fs.mkdir("/filler", attributes()).await.expect("made");
        let (mount, log) = mount_with(&tree, true);
        let (root, mut rounds) = (mount.root(), 0..);
        let (name, file, error) = loop {
            let round = rounds.next().filter(|round| *round < 1000).expect("the pool fills");
            let fill = async |number| {
                filler
                    .create_with(format!("{round}.{number}").as_bytes(), attributes(), &[1; 4096], 4096, true)
                    .await
            };
            if join_all((0..50).map(fill)).await.iter().all(Result::is_ok) {
                continue;
            }
            let name = format!("folder{round}");
            let (folder, ..) =
                mount.make(&root, name.as_bytes(), new(Kind::Directory)).await.expect("gathered");
            let (file, ..) = mount.create(&folder, b"file", new(Kind::File)).await.expect("gathered");
            match mount.sync(&file, false).await {
                Ok(()) => drop(tree.fs.stat(format!("/{name}/file")).await.expect("it was synced")),
                Err(error) if tree.fs.stat(format!("/{name}")).await.is_err() => break (name, file, error),
                Err(_) => {}
            }
        };
        assert!(log.borrow().iter().any(|line| line.starts_with(&format!("/{name}: "))), "{log:?}");
        assert_eq!(error.errno(), Status::NO_SPACE.0, "{error}");
        assert!(mount.lookup(&root, name.as_bytes()).await.expect("an answer").0.is_none());
        mount.stop_caching();
        while !mount.is_still() {
            tree.sleep(Duration::from_millis(10)).await;
        }
        let (successor, _) = mount_with(&tree.inherited().await, true);
        let inherited =
            successor.adopt(mount.image([file.clone()])).expect("adopted")[&file.object()].clone();
        for (mount, file) in [(mount, file), (successor, inherited)] {
            assert_eq!(
                mount.sync(&file, false).await.map_err(|error| error.errno()),
                Err(Status::NO_SPACE.0)
            );
            assert_eq!(mount.sync_all().await.map_err(|error| error.errno()), Err(Status::NO_SPACE.0));
            assert_eq!(mount.end().await, Ok(()));
        }
    });
}

#[test]
fn without_write_back_a_file_in_a_new_folder_costs_no_lookup() {
    let cluster = Cluster::new(3, 3);
    let client = cluster.client();
    let counted = client.clone();
    begin_until_ready(&cluster, &client, move |tree, is_ready| {
        let counted = counted.clone();
        async move {
            let (mount, _) = mount_with(&tree, false);
            let (folder, ..) = mount.make(&mount.root(), b"d", new(Kind::Directory)).await.expect("made");
            for name in [b"a", b"b"] {
                let before = counted.messages();
                assert!(mount.lookup(&folder, name).await.expect("an answer").0.is_none());
                assert_eq!(counted.messages(), before);
                let (file, ..) = mount.create(&folder, name, new(Kind::File)).await.expect("made");
                assert_eq!(mount.write(&file, 0, name).await, Ok(1));
            }
            is_ready.set(true);
            std::future::pending::<()>().await;
        }
    });
    // Each call was stored all the same.
    client.kill(Loss::Process);
    let found = cluster.run(&cluster.client(), async |tree| tree.fs.read_file("/d/b").await);
    assert_eq!(found, Ok(b"b".to_vec()));
}
