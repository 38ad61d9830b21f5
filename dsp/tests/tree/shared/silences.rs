//! A client that was silent for so long that its handles were closed goes on, with its open files.
//!
//! The story: a job computed during a rolling restart, and failed at its next checkpoint with "bad handle".

use std::{cell::RefCell, rc::Rc, time::Duration};

use daos_dsm::client::UNPINNED_CHANGE;
use daos_dsm_base::handle_canaries::UNCOUNTED_EVICTION;
use daos_dsp::{File, FileLock, FsError, Replace};
use daos_dsr::client::{Container, DsrError};
use daos_xstream::{Class, Defect, Env, IoBuffer, Spawn, both, rpc::Status};
use daos_xstream_sim::{Loss, Node, SimEnv};

use super::cluster::{Cluster, Tree, attributes};

type OpenFile = File<Container<SimEnv>>;

const LOCK: FileLock = FileLock { owner: 1, process: 1, first: 0, last: 9, exclusive: true };

/// A client that has written 10,000 bytes to `/file`, and keeps it open.
struct Job {
    cluster: Cluster,
    node: Node,
    tree: Rc<Tree>,
    file: OpenFile,
}

impl Job {
    fn new(seed: u64, defect: Option<Defect>) -> Self {
        let mut cluster = Cluster::new(seed, 3);
        cluster.resumes = true;
        defect.into_iter().for_each(|defect| cluster.sim.plant(defect));
        let node = cluster.client();
        let (tree, file) = cluster.run(&node, |tree| async move {
            let file = tree.fs.create("/file", attributes()).await.expect("made");
            file.write_at(0, &[1; 5000]).await.and(file.write_at(5000, &[1; 5000]).await).expect("written");
            (Rc::new(tree), file)
        });
        Self { cluster, node, tree, file }
    }

    /// Cuts it off while all engines restart, until its handles are closed.
    fn fall_silent(&self) {
        let Cluster { sim, engines, .. } = &self.cluster;
        engines.iter().for_each(|engine| sim.partition(&self.node, engine));
        (0..engines.len()).for_each(|rank| self.cluster.restart_rank(rank, Loss::Process));
        sim.run_for(Duration::from_secs(700)).expect("time passes");
        sim.heal_all();
    }

    fn run<T: 'static>(&self, work: impl AsyncFnOnce(&Tree, &OpenFile) -> T + 'static) -> T {
        let (tree, file) = (self.tree.clone(), self.file.clone());
        self.cluster.sim.block_on(&self.node, |_| async move { work(&tree, &file).await }).expect("it ends")
    }

    fn other<T: 'static>(&self, work: impl AsyncFnOnce(&Tree) -> T + 'static) -> T {
        self.cluster.run(&self.cluster.client(), |tree| async move { work(&tree).await })
    }

    /// Begins `work`, and falls silent `after` that. Returns what comes of it in the end.
    fn interrupt<T: 'static>(
        &self,
        after: Duration,
        work: impl AsyncFnOnce(&Tree, &OpenFile) -> T + 'static,
    ) -> T {
        let (tree, file, outcome) = (self.tree.clone(), self.file.clone(), Rc::new(RefCell::new(None)));
        let place = outcome.clone();
        self.node.env(0).scheduler().spawn(Class::Foreground, "interrupted", async move {
            place.replace(Some(work(&tree, &file).await));
        });
        self.cluster.sim.run_for(after).expect("time passes");
        self.fall_silent();
        self.cluster.sim.run_until(Duration::from_secs(600), || outcome.borrow().is_some()).expect("it ends");
        outcome.take().expect("it has ended")
    }

    fn was_resumed(&self) -> bool {
        self.tree.container.handle() != self.tree.container.id()
    }
}

fn is_closed<T>(outcome: &Result<T, FsError>) -> bool {
    matches!(outcome, Err(FsError::Storage(DsrError::Target { status, .. })) if Status(*status) == Status::BAD_HANDLE)
}

#[test]
fn each_call_can_be_the_first_after_a_silence() {
    for (seed, call) in
        (0..).zip(["write", "first block", "append", "read", "create", "cut", "lock", "snapshot", "close"])
    {
        let job = Job::new(seed, None);
        job.fall_silent();
        let done = job.run(async move |tree, file| match call {
            "write" => file.write_at(10_000, &[2; 5000]).await,
            "first block" => file.write_at(0, &[1; 9000]).await,
            "append" => {
                file.append(IoBuffer::copy_of(b"line")).await.1.map(|range| assert_eq!(range.start, 10_000))
            }
            "read" => file.read_bytes(0, 20_000).await.map(|bytes| assert_eq!(bytes[..], [1; 10_000])),
            "create" => tree.fs.create("/new", attributes()).await.map(drop),
            "cut" => tree.fs.truncate("/file", 10_000).await,
            "lock" => file.lock(LOCK).await.map(|other| assert_eq!(other, None)),
            "snapshot" => tree
                .container
                .snapshot_create(daos_dsm::rpc::object::EPOCH_NOW)
                .await
                .map(drop)
                .map_err(|error| DsrError::from(error).into()),
            _ => file.sync().await,
        });
        assert_eq!((done, job.was_resumed()), (Ok(()), true), "{call}");
        job.run(async |_, file| file.write_at(20_000, b"end").await).expect("written");
        let bytes = job.other(async |tree| tree.fs.read_file("/file").await.expect("read"));
        assert!(bytes[..10_000] == [1; 10_000] && bytes[20_000..] == *b"end", "{call}");
    }
}

/// Another client stores the size and clears the mark during the silence. A write that relied on the mark would lie beyond the end.
#[test]
fn a_write_after_a_silence_marks_its_file_again() {
    let size = |seed, defect| {
        let job = Job::new(seed, defect);
        job.fall_silent();
        job.other(async |tree| {
            let file = tree.fs.open("/file").await.expect("opened");
            file.write_at(9000, &[1]).await.and(file.close().await).expect("written");
            assert!(!tree.fs.root().peek(b"file").await.expect("there").is_being_written());
        });
        job.run(async |_, file| file.write_at(10_000, &[2; 5000]).await).expect("written");
        job.other(async |tree| tree.fs.stat("/file").await.expect("there").size)
    };
    assert_eq!([2, 3].map(|seed| size(seed, None)), [15_000; 2]);
    assert_eq!(size(2, Some(UNPINNED_CHANGE)), 10_000, "the check sees nothing");
}

#[test]
fn a_file_that_has_gone_meanwhile_fails_and_others_work() {
    let job = Job::new(3, None);
    let draft =
        job.run(async |tree, _| tree.fs.draft(b"/next", attributes(), Replace::Name).await.expect("made"));
    job.fall_silent();
    job.other(async |tree| tree.fs.unlink("/file").await.expect("removed"));
    job.run(async move |tree, file| {
        for outcome in [
            file.write_at(10_000, b"more").await,
            file.read_bytes(5000, 10).await.map(drop),
            file.read_chunk(5000, IoBuffer::zeroed(10)).await.1,
            draft.file().write_at(9000, b"more").await,
            tree.fs.publish(&[&draft]).await,
        ] {
            assert!(matches!(outcome, Err(FsError::NotFound(_))), "{outcome:?}");
        }
        tree.fs.create("/file", attributes()).await.expect("made");
    });
}

#[test]
fn a_lost_lock_is_an_error_and_one_that_was_given_back_is_none() {
    for unlocks in [false, true] {
        let job = Job::new(2, None);
        job.run(async move |_, file| {
            assert_eq!(file.lock(LOCK).await, Ok(None));
            file.unlock(1, 0, if unlocks { 9 } else { 4 }).await.expect("unlocked");
        });
        job.fall_silent();
        let outcomes = job.run(async |tree, file| {
            [file.write_at(0, b"x").await, tree.fs.mkdir("/guarded", attributes()).await.map(drop)]
        });
        assert!(
            outcomes.iter().all(|outcome| if unlocks { outcome.is_ok() } else { is_closed(outcome) }),
            "{outcomes:?}"
        );
    }
}

/// The lock that was under way was tried again under a new handle, and the other one was forgotten.
#[test]
fn a_lock_is_not_lost_beside_one_that_is_under_way() {
    for after in (0..12).map(|step| Duration::from_micros(20 << step)) {
        let job = Job::new(2, None);
        let second = FileLock { first: 10, last: 19, ..LOCK };
        let (first, _) =
            job.interrupt(after, async move |_, file| both(file.lock(LOCK), file.lock(second)).await);
        let written = job.run(async |_, file| file.write_at(0, b"x").await);
        let is_held = job.other(async |tree| {
            let file = tree.fs.open("/file").await.expect("opened");
            file.test_lock(FileLock { owner: 2, ..LOCK }).await.expect("tested").is_some()
        });
        assert!(first.is_err() || is_held || is_closed(&written), "after {after:?}");
    }
}

#[test]
fn a_container_that_is_made_during_a_silence_is_made_once() {
    for after in (0..12).map(|step| Duration::from_micros(20 << step)) {
        let listed = Job::new(2, None).interrupt(after, async |tree, _| {
            let pool = tree.container.pool();
            pool.container_create("new".parse().ok(), Default::default(), None).await?;
            pool.reconnecting(async || pool.list_containers().await).await
        });
        assert_eq!(listed.map(|containers| containers.len()).ok(), Some(2), "after {after:?}");
    }
}

#[test]
fn an_eviction_on_request_holds() {
    let goes_on = |seed, how, defect| {
        let job = Job::new(seed, defect);
        if how != "at once" {
            job.fall_silent();
        }
        match how {
            "by its own user" => {
                job.other(async |tree| tree.container.close_others().await.map(drop).expect("closed"))
            }
            _ => job.cluster.evict(),
        }
        // The count is stored.
        job.cluster.stop_and_start();
        let written = job.run(async |_, file| file.write_at(10_000, b"more").await);
        assert!(written.is_ok() || is_closed(&written), "{written:?}");
        written.is_ok()
    };
    for how in ["at once", "during a silence", "by its own user"] {
        assert!(!goes_on(2, how, None) && !goes_on(3, how, None), "{how}");
        assert!(goes_on(2, how, Some(UNCOUNTED_EVICTION)), "{how}: the check sees nothing");
    }
}

#[test]
fn a_handle_that_its_client_has_closed_stays_closed() {
    for of_pool in [false, true] {
        let written = Job::new(2, None).run(async move |tree, file| {
            let container = tree.container.clone();
            if of_pool { container.pool().clone().disconnect().await } else { container.close().await }
                .expect("closed");
            file.write_at(10_000, b"more").await
        });
        assert!(is_closed(&written), "{written:?}");
    }
}

/// Several tasks write and append while their client is cut off at any moment. Another client closes the file in each silence.
#[test]
fn no_acknowledged_byte_is_lost_and_no_append_is_doubled() {
    let seeds = if std::env::var_os("DAOS_ALL_SEEDS").is_some() { 60 } else { 6 };
    for seed in 0..seeds {
        let job = Job::new(seed, None);
        let (written, appended) = (Rc::new(RefCell::new(Vec::new())), Rc::new(RefCell::new(Vec::new())));
        let log = job.run(async |tree, _| tree.fs.create("/log", attributes()).await.expect("made"));
        for round in 0..3_u8 {
            for task in 0..4 {
                let (file, log, written, appended) =
                    (job.file.clone(), log.clone(), written.clone(), appended.clone());
                job.node.env(0).scheduler().spawn(Class::Foreground, "writer", async move {
                    for byte in (0..6).map(|step| 2 + round * 24 + step * 4 + task) {
                        let offset = u64::from(byte) * 300_000;
                        file.write_at(offset, &[byte; 5000]).await.expect("a write is repeated");
                        written.borrow_mut().push((offset as usize, byte));
                        // One that was under way is in doubt.
                        let is_done = log.append(IoBuffer::copy_of(&[byte; 700])).await.1.is_ok();
                        appended.borrow_mut().push((byte, is_done));
                    }
                });
            }
            job.cluster
                .sim
                .run_for(Duration::from_micros(job.cluster.sim.choose(3000)))
                .expect("time passes");
            job.fall_silent();
            job.node.freeze(Duration::from_secs(2));
            job.other(async |tree| {
                let file = tree.fs.open("/file").await.expect("opened");
                file.write_at(9000, &[1]).await.and(file.close().await).expect("written");
            });
            let is_done = || appended.borrow().len() == usize::from(round + 1) * 24;
            job.cluster.sim.run_until(Duration::from_secs(600), is_done).expect("the tasks end");
        }
        assert!(job.was_resumed(), "seed {seed}");
        let [bytes, lines] = job.other(async |tree| {
            [tree.fs.read_file("/file").await, tree.fs.read_file("/log").await].map(Result::unwrap)
        });
        for (offset, byte) in written.take() {
            assert_eq!(bytes.get(offset..offset + 5000), Some(&[byte; 5000][..]), "seed {seed}");
        }
        for (byte, is_acknowledged) in appended.take() {
            let count = lines.chunks(700).filter(|line| *line == [byte; 700]).count();
            assert!(
                count == 1 || count == 0 && !is_acknowledged,
                "seed {seed}: line {byte} is there {count} times"
            );
        }
    }
}
