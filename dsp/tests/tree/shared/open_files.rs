//! One process has a file open. Others remove, move and replace it.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsp::{FsError, SetAttributes, errno, layout};
use daos_dsp_service::UNREAD_NOTES;
use daos_dsr::client::{Anchor, Container, Document, ObjectList};
use daos_types::{Epoch, ObjectType};
use daos_xstream::IoBuffer;
use daos_xstream_sim::{Loss, Node, seeds_of};

use super::cluster::{Cluster, Tree, attributes};

const MINUTE: Duration = Duration::from_secs(60);
/// Bytes of a line: the second one leaves the first block.
const LINE_BYTES: usize = 3000;

fn lines(count: usize) -> Vec<u8> {
    (0..count).flat_map(|line| vec![line as u8 + 1; LINE_BYTES]).collect()
}

/// A process that has a file open. It appends a line when it is told to, and reads all that it has written.
struct Writer {
    node: Node,
    wanted: Rc<Cell<usize>>,
    written: Rc<Cell<usize>>,
    closed: Rc<Cell<bool>>,
}

impl Writer {
    fn begin(cluster: &Cluster, path: &'static str) -> Self {
        let (wanted, written) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(0)));
        let closed = Rc::new(Cell::new(false));
        let node = cluster.client();
        let shared = (wanted.clone(), written.clone(), closed.clone());
        cluster.begin(&node, move |tree| {
            let (wanted, written, closed) = shared.clone();
            async move {
                let file = tree.fs.open(path).await.expect("opened");
                loop {
                    let next = written.get();
                    if next < wanted.get() {
                        let line = IoBuffer::copy_of(&vec![next as u8 + 1; LINE_BYTES]);
                        let range = file.append(line).await.1.expect("appended");
                        assert_eq!(range, (next * LINE_BYTES) as u64..((next + 1) * LINE_BYTES) as u64);
                        let room = IoBuffer::zeroed((next + 2) * LINE_BYTES);
                        let (bytes, read) = file.read(0, room).await;
                        assert_eq!(read, Ok((next + 1) * LINE_BYTES));
                        assert!(bytes.as_slice()[..(next + 1) * LINE_BYTES] == lines(next + 1));
                        assert_eq!(file.size().await, Ok(((next + 1) * LINE_BYTES) as u64));
                        written.set(next + 1);
                    } else if wanted.get() == 0 && next > 0 {
                        break;
                    }
                    tree.sleep(Duration::from_millis(1)).await;
                }
                file.close().await.expect("closed");
                closed.set(true);
                std::future::pending::<()>().await;
            }
        });
        Self { node, wanted, written, closed }
    }

    fn write(&self, cluster: &Cluster) {
        self.wanted.set(self.wanted.get() + 1);
        cluster.sim.run_until(MINUTE, || self.written.get() == self.wanted.get()).expect("it writes");
    }

    fn end(&self, cluster: &Cluster, dies: bool) {
        if dies {
            return self.node.kill(Loss::Process);
        }
        self.wanted.set(0);
        cluster.sim.run_until(MINUTE, || self.closed.get()).expect("it closes");
    }
}

/// How many arrays and orphans there are.
async fn left(tree: &Tree) -> (usize, usize) {
    let objects = Container::new(&tree.container);
    let listed = ObjectList::new(&objects, Epoch::MAX, None).rest().await.expect("listed");
    let arrays = listed.iter().filter(|object| object.object_type() == ObjectType::Array).count();
    let orphans = layout::orphans_object(tree.fs.superblock().options.directory_class);
    let orphans = Document::open(&objects, orphans).expect("a document");
    let page = orphans.list_dkeys(Epoch::MAX, &Anchor::default(), 16).await.expect("listed");
    (arrays, page.items.len())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Removed,
    Moved,
    MovedTwice,
    Replaced,
}

async fn make(tree: &Tree, change: Change) {
    let fs = &tree.fs;
    match change {
        Change::Removed => fs.unlink("/f").await.expect("removed"),
        Change::Moved => fs.rename("/f", "/d/g").await.expect("moved"),
        Change::MovedTwice => {
            fs.rename("/f", "/d/h").await.expect("moved");
            fs.rename("/d/h", "/d/g").await.expect("moved again");
        }
        Change::Replaced => {
            let new = fs.create("/new", attributes()).await.expect("made");
            new.write_at(0, b"new").await.expect("written");
            new.close().await.expect("closed");
            fs.rename("/new", "/f").await.expect("moved over it");
        }
    }
}

/// The file of a writer was gone for him when somebody else removed or moved it.
#[test]
fn who_has_a_file_open_works_on_in_it() {
    let changes = [Change::Removed, Change::Moved, Change::MovedTwice, Change::Replaced];
    for (seed, change) in (60..).zip(changes.into_iter().cycle().take(16)) {
        let (dies, restarts, is_packed) = (seed % 3 == 0, seed / 4 % 2 == 0, seed / 8 % 2 == 0);
        let cluster = Cluster::formatted(seed, 3, is_packed);
        cluster.run(&cluster.client(), |tree| async move {
            tree.fs.mkdir("/d", attributes()).await.expect("made");
            tree.fs.create("/f", attributes()).await.expect("made").close().await.expect("closed");
        });
        let writer = Writer::begin(&cluster, "/f");
        if seed % 5 > 0 {
            writer.write(&cluster);
            writer.write(&cluster);
        } else {
            cluster.sim.run_for(Duration::from_secs(1)).expect("it opens the file");
        }
        if restarts {
            // What was opened a moment ago may be forgotten; this was not.
            cluster.sim.run_for(Duration::from_secs(2)).expect("the target writes it down");
            cluster.restart(Loss::Power);
        }
        cluster.run(&cluster.client(), move |tree| async move { make(&tree, change).await });
        writer.write(&cluster);
        if restarts {
            cluster.restart(Loss::Power);
        }
        writer.write(&cluster);
        let written = writer.written.get();
        writer.end(&cluster, dies);
        cluster.sim.run_for(MINUTE).expect("what nobody uses is removed");
        cluster.run(&cluster.client(), move |tree| async move {
            let case = format!("seed {seed}: {change:?}");
            let expected = match change {
                Change::Removed => Err(errno::ENOENT),
                Change::Replaced => Ok(b"new".to_vec()),
                Change::Moved | Change::MovedTwice => Err(errno::ENOENT),
            };
            assert_eq!(tree.fs.read_file("/f").await.map_err(|error| error.errno()), expected, "{case}");
            let is_kept = matches!(change, Change::Moved | Change::MovedTwice);
            if is_kept {
                assert!(tree.fs.read_file("/d/g").await == Ok(lines(written)), "{case}");
            }
            assert_eq!(left(&tree).await, (usize::from(is_kept), 0), "{case}");
        });
    }
}

/// Only its note says that an orphan has to go. So the note must outlast a crash.
#[test]
fn a_file_that_was_removed_while_open_is_freed_after_a_crash() {
    for is_planted in [false, true] {
        let cluster = Cluster::new(72, 3);
        if is_planted {
            cluster.sim.plant(UNREAD_NOTES);
        }
        cluster.run(&cluster.client(), |tree| async move {
            tree.fs.create("/f", attributes()).await.expect("made").close().await.expect("closed");
        });
        let writer = Writer::begin(&cluster, "/f");
        writer.write(&cluster);
        writer.write(&cluster);
        cluster.run(&cluster.client(), |tree| async move { make(&tree, Change::Removed).await });
        cluster.sim.run_for(Duration::from_secs(2)).expect("the target stores the use");
        cluster.restart(Loss::Power);
        writer.end(&cluster, true);
        cluster.sim.run_for(MINUTE).expect("what nobody uses is removed");
        let kept = cluster.run(&cluster.client(), |tree| async move { left(&tree).await });
        assert_eq!(kept != (0, 0), is_planted, "arrays and orphans: {kept:?}");
    }
}

/// A crash may forget what was opened a moment ago. A clean stop must not: stand-ins stop so when the engine is back.
#[test]
fn a_clean_stop_forgets_no_open_file() {
    for seed in seeds_of(120..128) {
        let cluster = Cluster::new(seed, 2);
        cluster.run(&cluster.client(), |tree| async move {
            tree.fs.create("/f", attributes()).await.expect("made").close().await.expect("closed");
        });
        let writer = Writer::begin(&cluster, "/f");
        writer.write(&cluster);
        cluster.stop_and_start();
        cluster.run(&cluster.client(), |tree| async move { tree.fs.unlink("/f").await.expect("removed") });
        writer.write(&cluster);
        writer.end(&cluster, false);
    }
}

/// An engine that crashes forgets who has just opened a file. The next one to close it took it for closed, and its size for final.
#[test]
fn a_file_keeps_what_is_written_although_the_engine_has_forgotten_the_writer() {
    const FROM: usize = 8192;
    let cluster = Cluster::new(95, 2);
    cluster.run(&cluster.client(), |tree| async move {
        tree.fs.create("/f", attributes()).await.expect("made").close().await.expect("closed");
    });
    let (wanted, done) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(0)));
    let (shared, writer) = ((wanted.clone(), done.clone()), cluster.client());
    cluster.begin(&writer, move |tree| {
        let (wanted, done) = shared.clone();
        async move {
            let file = tree.fs.open("/f").await.expect("opened");
            for count in 0..2 {
                while wanted.get() <= count {
                    tree.sleep(Duration::from_millis(1)).await;
                }
                let at = (FROM + count * LINE_BYTES) as u64;
                file.write_at(at, &[count as u8 + 1; LINE_BYTES]).await.expect("written");
                done.set(count + 1);
            }
            file.close().await.expect("closed");
            done.set(3);
            std::future::pending::<()>().await;
        }
    });
    let write = |count| {
        wanted.set(count);
        cluster.sim.run_until(MINUTE, || done.get() >= count).expect("it writes");
    };
    write(1);
    cluster.restart(Loss::Power);
    cluster.run(&cluster.client(), |tree| async move {
        let file = tree.fs.open("/f").await.expect("opened");
        assert_eq!(file.size().await, Ok((FROM + LINE_BYTES) as u64));
        file.close().await.expect("closed");
    });
    write(2);
    cluster.sim.run_until(MINUTE, || done.get() == 3).expect("it closes");
    cluster.run(&cluster.client(), |tree| async move {
        let bytes = tree.fs.read_file("/f").await.expect("read");
        assert!(bytes[FROM..] == lines(2), "{} bytes", bytes.len());
    });
}

/// A process removes its own file while it has it open, as programs do with temporary files.
#[test]
fn a_file_without_a_name_lasts_until_it_is_closed() {
    let cluster = Cluster::new(90, 2);
    cluster.run(&cluster.client(), |tree| async move {
        let file = tree.fs.create("/draft", attributes()).await.expect("made");
        tree.fs.unlink("/draft").await.expect("removed");
        file.write_at(0, &lines(3)).await.expect("written");
        assert_eq!(tree.fs.read_file("/draft").await, Err(FsError::NotFound("draft".to_owned())));
        let (bytes, read) = file.read(0, IoBuffer::zeroed(3 * LINE_BYTES)).await;
        assert!(read == Ok(3 * LINE_BYTES) && bytes.as_slice() == lines(3));
        assert_eq!(left(&tree).await, (1, 1));
        // The name is free for another file.
        tree.fs.create("/draft", attributes()).await.expect("made").close().await.expect("closed");
        file.close().await.expect("closed");
        tree.sleep(Duration::from_secs(5)).await;
        assert_eq!(left(&tree).await, (0, 0));
        tree.fs.unlink("/draft").await.expect("removed");
    });
}

/// Some open and close a file all the time while it is moved to and fro, and removed in the end.
#[test]
fn a_file_that_moves_is_found() {
    for seed in seeds_of(100..108) {
        let cluster = Cluster::new(seed, 2);
        cluster.run(&cluster.client(), |tree| async move {
            let file = tree.fs.create("/a", attributes()).await.expect("made");
            file.write_at(0, &lines(2)).await.expect("written");
            file.close().await.expect("closed");
        });
        let done = Rc::new(Cell::new(0));
        let readers: Vec<_> = (0..3).map(|_| cluster.client()).collect();
        for node in &readers {
            let done = done.clone();
            cluster.begin(node, move |tree| {
                let done = done.clone();
                async move {
                    let mut found = 0;
                    while found < 40 {
                        let path = ["/a", "/b"][tree.below(2)];
                        match tree.fs.open(path).await {
                            Ok(file) => {
                                for _ in 0..tree.below(4) {
                                    let (bytes, read) = file.read(0, IoBuffer::zeroed(2 * LINE_BYTES)).await;
                                    assert_eq!(read, Ok(2 * LINE_BYTES), "seed {seed}: an open file");
                                    assert!(bytes.as_slice() == lines(2));
                                }
                                file.close().await.expect("closed");
                                found += 1;
                            }
                            Err(error) => assert_eq!(error.errno(), errno::ENOENT, "{error}"),
                        }
                    }
                    done.set(done.get() + 1);
                }
            });
        }
        let mover = cluster.client();
        cluster.begin(&mover, |tree| async move {
            for (from, to) in [("/a", "/b"), ("/b", "/a")].iter().cycle() {
                tree.fs.rename(from, to).await.expect("moved");
            }
        });
        cluster.sim.run_until(20 * MINUTE, || done.get() == 3).expect("all get done");
        mover.kill(Loss::Process);
        cluster.sim.run_for(MINUTE).expect("the dead are noticed");
        cluster.run(&cluster.client(), move |tree| async move {
            let removed = [tree.fs.unlink("/a").await, tree.fs.unlink("/b").await];
            assert_eq!(removed.iter().filter(|removed| removed.is_ok()).count(), 1, "seed {seed}");
            tree.sleep(Duration::from_secs(5)).await;
            assert_eq!(left(&tree).await, (0, 0), "seed {seed}");
        });
    }
}

/// Calls on an open file are about that file, whatever others do to its name.
#[test]
fn attributes_of_an_open_file_follow_it() {
    let cluster = Cluster::new(110, 2);
    cluster.run(&cluster.client(), |tree| async move {
        let file = tree.fs.create("/f", attributes()).await.expect("made");
        file.write_at(0, &lines(1)).await.expect("written");
        let other = tree.remount().await;
        other.mkdir("/d", attributes()).await.expect("made");
        other.rename("/f", "/d/g").await.expect("moved");
        other.create("/f", attributes()).await.expect("made").close().await.expect("closed");
        let set = SetAttributes { permissions: Some(0o600), ..SetAttributes::default() };
        file.set_attributes(set).await.expect("changed where it is now");
        assert_eq!(other.stat("/d/g").await.expect("there").permissions, 0o600);
        assert_ne!(other.stat("/f").await.expect("there").permissions, 0o600);
        assert!(!file.is_removed());
        other.unlink("/d/g").await.expect("removed");
        assert_eq!(file.stat().await.expect("open").size, LINE_BYTES as u64);
        assert!(file.is_removed());
        file.close().await.expect("closed");
    });
}

/// Moves by open directories obey the same rules as those by path.
#[test]
fn entries_move_between_open_directories() {
    let cluster = Cluster::new(111, 2);
    cluster.run(&cluster.client(), |tree| async move {
        let fs = &tree.fs;
        let a = fs.mkdir("/a", attributes()).await.expect("made");
        let b = a.mkdir(b"b", attributes()).await.expect("made");
        for (parent, name) in [(&a, b"f"), (&b, b"g")] {
            parent.create(name, attributes()).await.expect("made").close().await.expect("closed");
        }
        let taken = fs.rename_between((&a, b"f"), (&b, b"g"), "/a/b", false).await;
        assert_eq!(taken, Err(FsError::Exists("g".to_owned())));
        let inside = fs.rename_between((&fs.root(), b"a"), (&b, b"a"), "/a/b", true).await;
        assert_eq!(inside.map_err(|error| error.errno()), Err(errno::EINVAL));
        let elsewhere = fs.rename_between((&a, b"b"), (&fs.root(), b"b"), "/a", true).await;
        assert_eq!(elsewhere.map_err(|error| error.errno()), Err(errno::ENOENT), "the way leads to another");
        fs.rename_between((&a, b"f"), (&b, b"g"), "/a/b", true).await.expect("moved over it");
        fs.rename_between((&a, b"b"), (&fs.root(), b"b"), "/", true).await.expect("moved");
        assert_eq!(tree.dump(None).await.into_keys().collect::<Vec<_>>(), ["/a", "/b", "/b/g"]);
    });
}

/// The limits of a process are scaled down alike. So this shows that the default limit on notes lets a mount remove
/// all the files that it may have open. A refusal at the limit was an I/O error.
#[test]
fn a_mount_opens_and_removes_files_up_to_its_limit_and_then_hears_enfile() {
    const SCALE: u64 = 512;
    let mut cluster = Cluster::new(2, 2);
    cluster.open_files.files.client /= SCALE;
    cluster.open_files.note_bytes.client /= SCALE;
    cluster.stop_and_start();
    let per_target = cluster.open_files.files.client as usize;
    cluster.run(&cluster.client(), move |tree| async move {
        let mut open = Vec::new();
        let refusal = loop {
            match tree.fs.create(format!("/file{}", open.len()), attributes()).await {
                Ok(file) => open.push(file),
                Err(error) => break error,
            }
            assert!(open.len() <= 2 * per_target, "there is no limit");
        };
        assert!(open.len() >= per_target);
        assert_eq!(refusal.errno(), errno::ENFILE, "{refusal}");
        assert!(refusal.to_string().contains(&format!("at most {per_target} open files")), "{refusal}");
        let other = tree.remount().await;
        for (number, file) in open.iter().enumerate() {
            other.unlink(format!("/file{number}")).await.expect("removed");
            file.write_at(0, b"still there").await.expect("written");
        }
    });
}
