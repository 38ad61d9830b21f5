//! One tree, many processes: the stories of the design, with a whole engine and its clients in the simulator.

mod attributes;
mod closing;
mod cluster;
mod content_versions;
mod credits;
mod drafts;
mod edits;
mod first_writes;
mod full;
mod idle;
mod locks;
mod mounts;
mod new_folders;
mod open_files;
mod opening;
mod posix;
mod removed;
mod scans;
mod silences;
mod sizes;
mod wide_folders;
mod widening;
mod writers;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
    time::Duration,
};

use cluster::{Cluster, attributes, names};
use daos_dsp::{FileType, FsError, SetAttributes, errno};
use daos_types::Epoch;
use daos_xstream::IoBuffer;
use daos_xstream_sim::{Loss, seeds_of};

const MINUTE: Duration = Duration::from_secs(60);

/// A's directory was given up with A's handle, and B's file in it with it, though B had synced.
#[test]
fn what_others_have_built_upon_stays_when_its_maker_dies() {
    let cluster = Cluster::new(1, 2);
    let [a, b] = [0, 1].map(|_| cluster.client());
    let made = Rc::new(Cell::new(false));
    let tell = made.clone();
    cluster.begin(&a, move |tree| {
        let tell = tell.clone();
        async move {
            tree.fs.mkdir("/d", attributes()).await.expect("made");
            tell.set(true);
            std::future::pending::<()>().await;
        }
    });
    cluster.sim.run_until(MINUTE, || made.get()).expect("A makes it");
    cluster.run(&b, |tree| async move {
        let file = tree.fs.create("/d/file", attributes()).await.expect("made");
        file.write_at(0, b"from B").await.expect("written");
        file.close().await.expect("closed");
        tree.fs.sync().await.expect("synced");
    });
    a.kill(Loss::Process);
    cluster.restart(Loss::Power);
    cluster.sim.run_for(MINUTE).expect("the grace of the dead passes");
    cluster.run(&cluster.client(), |tree| async move {
        assert_eq!(tree.fs.read_file("/d/file").await, Ok(b"from B".to_vec()));
    });
}

#[test]
fn of_sixteen_who_make_one_name_one_wins() {
    let cluster = Cluster::new(2, 2);
    let (won, lost) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(0)));
    let clients: Vec<_> = (0..16).map(|_| cluster.client()).collect();
    for node in &clients {
        let (won, lost) = (won.clone(), lost.clone());
        cluster.begin(node, move |tree| {
            let (won, lost) = (won.clone(), lost.clone());
            async move {
                for round in 0..8 {
                    match tree.fs.create(format!("/lock{round}"), attributes()).await {
                        Ok(_) => won.set(won.get() + 1),
                        Err(error) if error.errno() == errno::EEXIST => lost.set(lost.get() + 1),
                        Err(error) => panic!("{error}"),
                    }
                }
            }
        });
    }
    cluster.sim.run_until(MINUTE, || won.get() + lost.get() == 16 * 8).expect("all try");
    assert_eq!((won.get(), lost.get()), (8, 15 * 8));
}

/// Sixteen append to one file, from its first block on into its array.
#[test]
fn appends_lose_nothing_and_overwrite_nothing() {
    for packed in [true, false] {
        let cluster = Cluster::formatted(3, 2, packed);
        cluster.run(&cluster.client(), |tree| async move {
            tree.fs.create("/log", attributes()).await.expect("made");
        });
        let done = Rc::new(Cell::new(0));
        let clients: Vec<_> = (0..16u8).map(|_| cluster.client()).collect();
        for (number, node) in (0u8..).zip(&clients) {
            let done = done.clone();
            cluster.begin(node, move |tree| {
                let done = done.clone();
                async move {
                    let file = tree.fs.open("/log").await.expect("opened");
                    for round in 0..6u8 {
                        let mut line = vec![number; 200];
                        line[1] = round;
                        file.append(IoBuffer::copy_of(&line)).await.1.expect("appended");
                    }
                    done.set(done.get() + 1);
                }
            });
        }
        cluster.sim.run_until(20 * MINUTE, || done.get() == 16).expect("all append");
        cluster.run(&cluster.client(), |tree| async move {
            let bytes = tree.fs.read_file("/log").await.expect("read");
            assert_eq!(bytes.len(), 16 * 6 * 200);
            let lines: BTreeSet<(u8, u8)> = bytes
                .chunks(200)
                .map(|line| {
                    assert!(line[2..].iter().all(|byte| *byte == line[0]), "a line is mixed");
                    (line[0], line[1])
                })
                .collect();
            assert_eq!(lines.len(), 16 * 6, "a line is there twice");
        });
    }
}

/// A log of very many short lines could be written, and never be read again: one answer does not hold so many pieces.
#[test]
fn a_file_of_very_many_appends_can_be_read() {
    let cluster = Cluster::new(6, 2);
    cluster.run(&cluster.client(), |tree| async move {
        let file = tree.fs.create("/log", attributes()).await.expect("made");
        file.write_at(0, &[0; 5000]).await.expect("written");
        for line in 0..3000_u32 {
            file.append(IoBuffer::copy_of(&line.to_le_bytes())).await.1.expect("appended");
        }
        file.close().await.expect("closed");
        let bytes = tree.fs.read_file("/log").await.expect("read");
        assert_eq!(bytes.len(), 5000 + 3000 * 4);
        let lines = bytes[5000..].chunks(4).map(|line| u32::from_le_bytes(line.try_into().expect("4 bytes")));
        assert!(lines.eq(0..3000));
    });
}

/// Some append to a file while others change its mode, owner and times: nobody undoes what another has done.
#[test]
fn attributes_change_while_a_file_grows() {
    const ROUNDS: u32 = 15;
    for packed in [true, false] {
        let cluster = Cluster::formatted(4, 2, packed);
        cluster.run(&cluster.client(), |tree| async move {
            tree.fs.create("/log", attributes()).await.expect("made");
        });
        let done = Rc::new(Cell::new(0));
        let clients: Vec<_> = (0..6).map(|_| cluster.client()).collect();
        for (number, node) in clients.iter().enumerate() {
            let done = done.clone();
            cluster.begin(node, move |tree| {
                let done = done.clone();
                async move {
                    let file = tree.fs.open("/log").await.expect("opened");
                    for round in 1..=ROUNDS {
                        let set = match number {
                            0 => SetAttributes { permissions: Some(round), ..SetAttributes::default() },
                            1 => SetAttributes { uid: Some(round), ..SetAttributes::default() },
                            2 => SetAttributes { accessed: Some(round.into()), ..SetAttributes::default() },
                            _ => {
                                file.append(IoBuffer::copy_of(&[1; 300])).await.1.expect("appended");
                                continue;
                            }
                        };
                        tree.fs.set_attributes("/log", set).await.expect("changed");
                    }
                    file.close().await.expect("closed");
                    done.set(done.get() + 1);
                }
            });
        }
        cluster.sim.run_until(20 * MINUTE, || done.get() == 6).expect("all get done");
        cluster.run(&cluster.client(), |tree| async move {
            let found = tree.fs.stat("/log").await.expect("there");
            assert_eq!((found.permissions, found.uid, found.accessed), (ROUNDS, ROUNDS, ROUNDS.into()));
            assert_eq!(tree.fs.read_file("/log").await, Ok(vec![1; 3 * 300 * ROUNDS as usize]));
        });
    }
}

/// Its times are those of the last change of its entries, or what somebody has set since.
#[test]
fn a_directory_knows_when_it_has_changed() {
    for packed in [true, false] {
        let cluster = Cluster::formatted(5, 2, packed);
        cluster.run(&cluster.client(), |tree| async move {
            let times = async || {
                tree.sleep(Duration::from_secs(1)).await;
                let found = tree.remount().await.stat("/d").await.expect("there");
                tree.sleep(Duration::from_secs(1)).await;
                (found.modified, found.changed)
            };
            tree.fs.mkdir("/d", attributes()).await.expect("made");
            let made = times().await;
            tree.fs.create("/d/f", attributes()).await.expect("made");
            let filled = times().await;
            assert!(filled.0 > made.0 && filled.0 == filled.1, "{made:?} {filled:?}");
            let set = SetAttributes { modified: Some(5), ..SetAttributes::default() };
            tree.fs.set_attributes("/d", set).await.expect("changed");
            let set = times().await;
            assert!(set.0 == 5 && set.1 > filled.1, "{filled:?} {set:?}");
            tree.fs.unlink("/d/f").await.expect("removed");
            let emptied = times().await;
            assert!(emptied.0 > set.1 && emptied.0 == emptied.1, "{set:?} {emptied:?}");
        });
    }
}

/// Directories move into each other, files are made in them, and they are removed, all at the same time.
#[test]
fn the_tree_stays_a_tree() {
    for seed in seeds_of(0..12) {
        let cluster = Cluster::formatted(seed, 2, seed % 2 == 0);
        cluster.run(&cluster.client(), |tree| async move {
            for name in ["/a", "/b", "/c", "/d"] {
                tree.fs.mkdir(name, attributes()).await.expect("made");
            }
        });
        let done = Rc::new(Cell::new(0));
        let clients: Vec<_> = (0..4).map(|_| cluster.client()).collect();
        for (number, node) in clients.iter().enumerate() {
            let done = done.clone();
            cluster.begin(node, move |tree| {
                let done = done.clone();
                async move {
                    for round in 0..25 {
                        let [from, to] = [0, 1].map(|_| tree.directory());
                        let outcome = match tree.below(4) {
                            0 => tree.fs.rename(&from, format!("{to}/{}", names()[tree.below(4)])).await,
                            1 => tree
                                .fs
                                .create(format!("{from}/{number}-{round}"), attributes())
                                .await
                                .map(drop),
                            2 => tree.fs.rmdir(&from).await,
                            _ => tree.fs.mkdir(&from, attributes()).await.map(drop),
                        };
                        if let Err(error) = outcome {
                            assert!(!matches!(error, FsError::Storage(_) | FsError::Corrupt(_)), "{error}");
                        }
                    }
                    done.set(done.get() + 1);
                }
            });
        }
        cluster.sim.run_until(20 * MINUTE, || done.get() == 4).expect("all get done");
        cluster.run(&cluster.client(), move |tree| async move {
            let found = tree.dump(None).await;
            let directories: Vec<_> =
                found.iter().filter(|(_, node)| node.0 == FileType::Directory).collect();
            let objects: BTreeSet<_> = directories.iter().map(|(_, node)| node.1).collect();
            assert_eq!(objects.len(), directories.len(), "seed {seed}: a directory is in two places");
            // Whoever is there can be emptied and removed, so nothing hangs outside of the tree.
            for (path, (file_type, ..)) in found.iter().rev() {
                match file_type {
                    FileType::Directory => tree.fs.rmdir(path).await,
                    _ => tree.fs.unlink(path).await,
                }
                .unwrap_or_else(|error| panic!("seed {seed}: {path}: {error}"));
            }
            assert!(tree.dump(None).await.is_empty());
        });
    }
}

/// Everybody works in a folder of his own and in a common one, and the power fails again and again.
#[test]
fn acknowledged_calls_survive_and_none_is_there_by_half() {
    for seed in seeds_of(20..30) {
        let cluster = Cluster::formatted(seed, 2, seed % 2 == 0);
        let clients: Vec<_> = (0..3).map(|_| cluster.client()).collect();
        let done = Rc::new(Cell::new(0));
        // What each client has been told, by file: number and length.
        let told: Vec<Rc<RefCell<Vec<usize>>>> = clients.iter().map(|_| Rc::default()).collect();
        for (number, node) in clients.iter().enumerate() {
            let (done, told) = (done.clone(), told[number].clone());
            cluster.begin(node, move |tree| {
                let (done, told) = (done.clone(), told.clone());
                async move {
                    tree.fs.mkdir(format!("/own{number}"), attributes()).await.expect("made");
                    for file in 0..12usize {
                        let length = [0, 10, 4096, 9000][file % 4];
                        let (draft, path) = (format!("/draft{number}"), format!("/own{number}/{file}"));
                        let made = tree.fs.create(&draft, attributes()).await.expect("made");
                        made.write_at(0, &vec![file as u8 + 1; length]).await.expect("written");
                        made.close().await.expect("closed");
                        tree.fs.rename(&draft, &path).await.expect("moved");
                        told.borrow_mut().push(length);
                    }
                    done.set(done.get() + 1);
                }
            });
        }
        while done.get() < 3 {
            let pause = Duration::from_millis(5 + cluster.sim.choose(600));
            let _ = cluster.sim.run_until(pause, || done.get() == 3);
            let promised: Vec<usize> = told.iter().map(|told| told.borrow().len()).collect();
            cluster.restart(if cluster.sim.choose(3) > 0 { Loss::Power } else { Loss::Process });
            cluster.run(&cluster.client(), move |tree| async move {
                for (number, promised) in promised.into_iter().enumerate() {
                    for file in 0..promised {
                        let length = [0, 10, 4096, 9000][file % 4];
                        let path = format!("/own{number}/{file}");
                        let bytes = tree.fs.read_file(&path).await;
                        let bytes = bytes.unwrap_or_else(|error| panic!("seed {seed}: {path}: {error}"));
                        assert_eq!(bytes, vec![file as u8 + 1; length], "seed {seed}: {path}");
                    }
                }
            });
        }
    }
}

/// A file is in `/left` or in `/right`; a snapshot shows it once, and shows no later file without an earlier one.
#[test]
fn a_snapshot_shows_one_moment() {
    let cluster = Cluster::new(40, 2);
    cluster.run(&cluster.client(), |tree| async move {
        for name in ["/left", "/right"] {
            tree.fs.mkdir(name, attributes()).await.expect("made");
        }
        tree.fs.create("/left/token", attributes()).await.expect("made");
    });
    let (mover, maker, looker) = (cluster.client(), cluster.client(), cluster.client());
    let made = Rc::new(Cell::new(0));
    cluster.begin(&mover, |tree| async move {
        for (from, to) in [("/left/token", "/right/token"), ("/right/token", "/left/token")].iter().cycle() {
            tree.fs.rename(from, to).await.expect("moved");
        }
    });
    let count = made.clone();
    cluster.begin(&maker, move |tree| {
        let count = count.clone();
        async move {
            // Each of these is made after the one before is there, in the other folder.
            for number in 0..400 {
                let folder = ["/left", "/right"][number % 2];
                tree.fs.create(format!("{folder}/{number}"), attributes()).await.expect("made");
                count.set(number + 1);
            }
        }
    });
    for _ in 0..8 {
        let before = made.get();
        let seen = cluster.run(&looker, |tree| async move {
            let epoch = tree.container.snapshot_create(Epoch::MAX).await.expect("a snapshot");
            let found = tree.dump(Some(epoch)).await;
            let tokens = found.keys().filter(|path| path.ends_with("/token")).count();
            assert_eq!(tokens, 1, "{found:?}");
            let numbers: BTreeSet<usize> =
                found.keys().filter_map(|path| path.rsplit('/').next()?.parse().ok()).collect();
            assert!(numbers.iter().copied().eq(0..numbers.len()), "an effect without its cause: {numbers:?}");
            numbers.len()
        });
        assert!(seen >= before, "{seen} of {before} files");
    }
}

/// A has a file open; B renames it, and another file gets its name.
#[test]
fn an_open_file_is_never_taken_for_another() {
    let cluster = Cluster::new(50, 2);
    cluster.run(&cluster.client(), |tree| async move {
        let file = tree.fs.create("/f", attributes()).await.expect("made");
        file.write_at(0, b"first").await.expect("written");
        let other = tree.remount().await;
        other.rename("/f", "/g").await.expect("moved");
        other.create("/f", attributes()).await.expect("made");
        file.write_at(5, b", second").await.expect("written where it is now");
        assert_eq!(other.read_file("/g").await, Ok(b"first, second".to_vec()));
        assert_eq!(other.read_file("/f").await, Ok(Vec::new()));
    });
}
