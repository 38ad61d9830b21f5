//! Hard links, special files, wide times, the flags of a rename, holes, and large folders, through the library.

use std::{collections::BTreeSet, time::Duration};

use daos_dsp::{Changes, FileType, Kind, NewEntry, RenameMode, Timestamp, errno};
use daos_dsr::client::{Anchor, Array, Container};
use daos_types::Epoch;
use daos_xstream::join_all;
use daos_xstream_sim::{Loss, seeds_of};

use super::cluster::{Cluster, Tree, attributes};

async fn put(tree: &Tree, path: &str, bytes: &[u8]) {
    let file = tree.fs.create(path, attributes()).await.expect("made");
    file.write_at(0, bytes).await.expect("written");
    file.close().await.expect("closed");
}

/// Both forms of attributes, on one engine and on several.
fn clusters() -> impl Iterator<Item = Cluster> {
    [(2, true), (3, true), (4, false)].into_iter().map(|(seed, packed)| Cluster::formatted(seed, 3, packed))
}

#[test]
fn names_of_one_file_share_its_inode_until_the_last_one_goes() {
    for cluster in clusters() {
        cluster.run(&cluster.client(), |tree| async move {
            let (fs, other) = (&tree.fs, tree.remount().await);
            fs.mkdir("/d", attributes()).await.expect("made");
            put(&tree, "/a", &[1; 9000]).await;
            let open = other.open("/a").await.expect("opened");
            fs.link("/a", "/d/b").await.expect("linked");
            fs.link("/d/b", "/c").await.expect("linked");
            assert_eq!(fs.link("/a", "/c").await.map_err(|error| error.errno()), Err(errno::EEXIST));
            assert_eq!(fs.link("/d", "/e").await.map_err(|error| error.errno()), Err(errno::EPERM));
            open.write_at(0, &[2; 5000]).await.expect("its inode is found in the table");
            fs.truncate("/c", 6000).await.expect("cut");
            let expected = [&[2; 5000][..], &[1; 1000]].concat();
            for path in ["/a", "/d/b", "/c"] {
                assert_eq!(fs.read_file(path).await.as_ref(), Ok(&expected), "{path}");
                assert_eq!(fs.stat(path).await.expect("there").links(), 3);
            }
            fs.rename("/a", "/c").await.expect("two names of one file stay");
            put(&tree, "/new", b"other").await;
            fs.rename("/new", "/a").await.expect("replaced");
            fs.rename("/c", "/d/c").await.expect("moved");
            assert_eq!(open.stat().await.expect("there").links(), 2);
            for path in ["/d/b", "/d/c"] {
                fs.unlink(path).await.expect("removed");
            }
            assert_eq!(open.read_bytes(0, 9000).await.expect("an orphan"), expected);
            let array = Array::open(&Container::new(&tree.container), open.object()).expect("an array");
            open.close().await.expect("closed");
            tree.sleep(Duration::from_secs(2)).await;
            assert_eq!(array.size(Epoch::MAX).await, Ok(0), "its data is freed");
        });
    }
}

#[test]
fn a_file_without_a_name_ends_with_its_use_unless_it_gets_one() {
    for cluster in clusters() {
        cluster.run(&cluster.client(), |tree| async move {
            let root = tree.fs.root();
            for name in [None, Some(b"named")] {
                let (file, _) =
                    root.create_unnamed(&NewEntry::new(Kind::File, attributes())).await.expect("made");
                file.write_at(0, &[3; 9000]).await.expect("written");
                assert!(file.is_removed() && tree.dump(None).await.is_empty());
                if let Some(name) = name {
                    file.link(&root, name).await.expect("named");
                }
                let array = Array::open(&Container::new(&tree.container), file.object()).expect("an array");
                file.close().await.expect("closed");
                tree.sleep(Duration::from_secs(2)).await;
                assert_eq!(array.size(Epoch::MAX).await, Ok(if name.is_some() { 9000 } else { 0 }));
            }
            assert_eq!(tree.fs.read_file("/named").await, Ok(vec![3; 9000]));
        });
    }
}

#[test]
fn the_released_calls_show_special_files_as_empty_ones_and_clamp_times() {
    for cluster in clusters() {
        cluster.run(&cluster.client(), |tree| async move {
            let mut new = NewEntry::new(Kind::BlockDevice, attributes());
            new.device = 0x0801;
            tree.fs.make("/disk", &new).await.expect("made");
            let (mut changes, far) =
                (Changes::default(), Timestamp { seconds: 10_413_792_000, nanoseconds: 5 });
            changes.modified = Some(far);
            tree.fs.root().apply(b"disk", &changes).await.expect("changed");
            tree.fs.rename("/disk", "/moved").await.expect("moved");
            let inode = tree.fs.stat("/moved").await.expect("there");
            assert_eq!(
                (inode.kind(), inode.device(), inode.modification_time()),
                (Kind::BlockDevice, 0x0801, far)
            );
            assert_eq!((inode.file_type, inode.size, inode.modified), (FileType::File, 0, i64::MAX as u64));
            let file = tree.fs.open("/moved").await.expect("opened");
            assert_eq!(file.write_at(0, b"x").await.map_err(|error| error.errno()), Err(errno::EINVAL));

            let folder = tree.fs.mkdir("/d", attributes()).await.expect("made");
            folder.apply_own(&changes).await.expect("changed");
            assert_eq!(folder.own_inode().await.expect("there").modification_time(), far);
            put(&tree, "/d/file", b"").await;
            assert!(folder.own_inode().await.expect("there").modification_time() < far);
        });
    }
}

#[test]
fn an_exchange_swaps_any_two_entries_and_folders_count_their_subfolders() {
    for cluster in clusters() {
        cluster.run(&cluster.client(), |tree| async move {
            let fs = &tree.fs;
            fs.mkdir_all("/a/inner/deep", attributes()).await.expect("made");
            fs.mkdir("/b", attributes()).await.expect("made");
            put(&tree, "/b/file", &[4; 9000]).await;
            let links =
                async |path| fs.open_directory(path).await.expect("there").links().await.expect("counted");
            let exchange = async |from, to| {
                fs.rename_with(from, to, RenameMode::Exchange).await.map_err(|error| error.errno())
            };
            assert_eq!([links("/").await, links("/a").await, links("/b").await], [4, 3, 2]);
            let open = tree.remount().await.open("/b/file").await.expect("opened");
            assert_eq!(exchange("/b/file", "/a/inner").await, Ok(()));
            assert_eq!([links("/a").await, links("/b").await, links("/b/file").await], [2, 3, 3]);
            assert_eq!(
                open.read_bytes(0, 9000).await.expect("found"),
                fs.read_file("/a/inner").await.expect("read")
            );
            assert_eq!(exchange("/b/file/deep", "/b").await, Err(errno::EINVAL));
            assert_eq!(exchange("/b", "/b/file/deep").await, Err(errno::EINVAL));
            assert_eq!(exchange("/a", "/none").await, Err(errno::ENOENT));
            fs.mkdir("/empty", attributes()).await.expect("made");
            fs.rename("/b/file/deep", "/empty").await.expect("replaced");
            fs.rmdir("/b/file").await.expect("removed");
            assert_eq!([links("/").await, links("/b").await], [5, 2]);
        });
    }
}

#[test]
fn holes_take_no_space() {
    let cluster = Cluster::new(2, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let file = tree.fs.create("/image", attributes()).await.expect("made");
        file.write_at(0, &vec![1; 3 << 20]).await.expect("written");
        assert_eq!(file.stored_bytes().await, Ok(3 << 20));
        file.write_at(200 << 20, &[1; 4096]).await.expect("written");
        assert_eq!(file.stored_bytes().await, Ok((3 << 20) + 4096));
        file.punch(0..3 << 20, 0).await.expect("punched");
        assert_eq!(file.stored_bytes().await, Ok(4096));
    });
}

/// With one target, a short file is written in one commit.
#[test]
fn only_a_file_with_holes_has_to_be_measured() {
    for targets in [1, 3] {
        let cluster = Cluster::new(2, targets);
        let client = cluster.client();
        let counted = client.clone();
        cluster.run(&client, move |tree| async move {
            // The writes of each time that it is open, and the bytes without holes.
            type Writes = &'static [(u64, usize)];
            let cases: [(&[Writes], u64); 5] = [
                (&[&[(0, 20_480)]], 20_480),
                (&[&[(0, 1 << 20), (1 << 20, 8192)], &[(8192, 2 << 20)]], (2 << 20) + 8192),
                (&[&[(0, 20_480), (1 << 20, 4096)]], 24_576),
                (&[&[(0, 20_480)], &[(1 << 20, 4096)]], 24_576),
                (&[&[(1 << 20, 4096)], &[(0, 20_480)], &[((1 << 20) + 4096, 4096)]], 28_672),
            ];
            for (number, (opens, stored)) in cases.into_iter().enumerate() {
                let name = number.to_string();
                tree.fs
                    .create(format!("/{name}"), attributes())
                    .await
                    .expect("made")
                    .close()
                    .await
                    .expect("closed");
                for writes in opens {
                    let file = tree.fs.open(format!("/{name}")).await.expect("open");
                    for (offset, length) in *writes {
                        file.write_at(*offset, &vec![1; *length]).await.expect("written");
                    }
                    file.close().await.expect("closed");
                }
                let inode = tree.fs.stat(format!("/{name}")).await.expect("there");
                let before = counted.messages();
                assert_eq!(
                    tree.fs.root().stored_bytes_of(name.as_bytes(), &inode).await,
                    Ok(stored),
                    "case {number}"
                );
                assert_eq!(counted.messages() == before, stored == inode.size, "case {number}");
            }
        });
    }
}

/// The unlink changes one vpool, which frees the data afterwards.
#[test]
fn the_data_of_a_removed_file_is_freed_although_engines_and_client_die_at_once() {
    for seed in seeds_of(2..6) {
        let cluster = Cluster::new(seed, 3);
        let client = cluster.client();
        let object = cluster.run(&client, |tree| async move {
            put(&tree, "/large", &vec![5; 3 << 20]).await;
            let object = tree.fs.stat("/large").await.expect("there").object;
            tree.fs.unlink("/large").await.expect("removed");
            object
        });
        client.kill(Loss::Process);
        cluster.restart(Loss::Power);
        cluster.sim.run_for(Duration::from_secs(120)).expect("it goes on");
        cluster.run(&cluster.client(), move |tree| async move {
            let array = Array::open(&Container::new(&tree.container), object).expect("an array");
            assert_eq!(array.size(Epoch::MAX).await, Ok(0), "seed {seed}");
        });
    }
}

#[test]
fn a_large_folder_spreads_and_stays_one_folder() {
    const NAMES: usize = 5000;
    let cluster = Cluster::new(2, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let folder = tree.fs.mkdir("/many", attributes()).await.expect("made");
        // This handle knows nothing of the parts until it needs them.
        let early = tree.remount().await.open_directory("/many").await.expect("opened");
        let names: BTreeSet<Vec<u8>> =
            (0..NAMES).map(|number| format!("{:x}", number * 7919).into_bytes()).collect();
        let order: Vec<&Vec<u8>> = names.iter().step_by(2).chain(names.iter().skip(1).step_by(2)).collect();
        for some in order.chunks(50) {
            for made in
                join_all(some.iter().map(|name| folder.create_with(name, attributes(), b"", 0, false))).await
            {
                made.expect("made");
            }
        }
        assert_eq!(folder.documents().len(), 4, "its own document, and a part on each target");
        let (old, new) = (order[0], order[NAMES - 1]);
        // Enough for the handle to list the old names.
        for name in [new].iter().chain(&order[..200]) {
            assert_eq!(
                early.mkdir(name, attributes()).await.map(drop).map_err(|error| error.errno()),
                Err(errno::EEXIST)
            );
        }
        let (mut listed, mut anchor) = (Vec::new(), Some(Anchor::default()));
        while let Some(from) = anchor {
            let page = early.list(&from, 300).await.expect("listed");
            assert!(page.items.len() <= 300);
            listed.extend(page.items);
            anchor = page.next;
        }
        assert!(listed.iter().eq(&names), "all names, once and in order");

        let before = folder.own_inode().await.expect("there").modified;
        early.mkdir(b"sub", attributes()).await.expect("made");
        assert!(folder.own_inode().await.expect("there").modified > before && folder.links().await == Ok(3));
        for (from, to) in [(&old[..], &new[..]), (new, old), (b"sub", b"other")] {
            let object = folder.stat(from).await.expect("there").object;
            tree.fs.rename_between((&folder, from), (&folder, to), "/many", true).await.expect("moved");
            assert_eq!(early.stat(to).await.map(|inode| inode.object), Ok(object));
            assert!(early.stat(from).await.is_err());
        }
        assert_eq!(folder.links().await, Ok(3));
        for some in order[..NAMES - 1].chunks(50) {
            join_all(some.iter().map(|name| early.unlink(name)))
                .await
                .into_iter()
                .for_each(|removed| removed.expect("removed"));
        }
        assert_eq!(
            tree.fs.rmdir("/many").await.map_err(|error| error.errno()),
            Err(errno::ENOTEMPTY),
            "a part has a name"
        );
        assert_eq!(tree.fs.remove_tree("/many").await, Ok(2));
        assert_eq!(
            early.mkdir(b"late", attributes()).await.map(drop).map_err(|error| error.errno()),
            Err(errno::ENOENT)
        );
    });
}
