//! Undos, versions and promotions that meet a kill, a stall, the freeing of a file, or damage.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos::{
    At, Client, ContainerKind, ContainerProperties, DaosError, Epoch, History, ObjectId, OpenOptions, Pool,
    copy::Restore,
};
use daos_xstream::{Clock, Env, both, join_all};
use daos_xstream_sim::{Loss, SimEnv, seeds_of};

use crate::{
    common::{Cluster, open},
    history::{pool_with, receive, stream},
    restoring::{FAR, mine, pause, posix, put},
};

/// Takes a snapshot with a file that is being written and an orphan, sends it to a copy, and removes both files. Returns the
/// snapshot and the orphan's array.
async fn with_open_files(client: Client<SimEnv>) -> (Epoch, ObjectId) {
    let (pool, container) = pool_with(&client, posix(ContainerKind::Timed)).await;
    let fs = container.mount().await.unwrap();
    let files = [fs.create("/open", mine()).await.unwrap(), fs.create("/orphan", mine()).await.unwrap()];
    for file in &files {
        file.write_at(FAR, b"data").await.unwrap();
    }
    fs.unlink("/orphan").await.unwrap();
    let (epoch, orphan) = (container.snapshot_create(None).await.unwrap(), files[1].object());
    receive(&pool, "copy", &stream(&container, epoch, None).await).await.unwrap();
    for file in files {
        file.close().await.unwrap();
    }
    fs.unlink("/open").await.unwrap();
    pause(&container, 3).await;
    container.close().await.unwrap();
    (epoch, orphan)
}

/// Kills `command` after ever more of its messages, until it ends by itself, and has `finish` follow it.
fn kill_everywhere(
    label: &'static str,
    command: impl AsyncFn(&Pool<SimEnv>, Epoch) -> Result<(), DaosError> + Copy + 'static,
    finish: impl AsyncFn(&Pool<SimEnv>, Epoch) -> Result<(), DaosError> + Copy + 'static,
) {
    for messages in (4..).step_by(3) {
        let (cluster, has_ended) = (Cluster::new(11), Rc::new(Cell::new(false)));
        let ((epoch, orphan), ends) = (cluster.run(with_open_files), has_ended.clone());
        let killed = cluster.start_client(move |client| async move {
            command(&client.pool_connect("tank").await.unwrap(), epoch).await.unwrap();
            ends.set(true);
        });
        let is_due = || has_ended.get() || killed.messages() >= messages;
        cluster.sim.run_until(Duration::from_secs(60), is_due).unwrap();
        killed.kill(Loss::Process);
        cluster.sim.run_for(Duration::from_secs(1)).unwrap();
        cluster.run(move |client| async move {
            let pool = client.pool_connect("tank").await.unwrap();
            finish(&pool, epoch).await.unwrap();
            let container = pool.container_open(label, OpenOptions::WRITE).await.unwrap();
            pause(&container, 3).await;
            let inode = container.mount().await.unwrap().stat("/open").await.unwrap();
            let orphan_bytes = container.array(orphan).unwrap().size(At::Auto).await.unwrap();
            let found = (inode.size, inode.is_being_written(), orphan_bytes);
            assert_eq!(found, (FAR + 4, false, 0), "killed after {messages} messages");
        });
        if has_ended.get() {
            return assert!(messages > 20, "it has ended after {messages} messages");
        }
    }
}

#[test]
fn a_rollback_that_was_killed_anywhere_leaves_no_marks_or_orphans_to_the_next() {
    let roll_back = async |pool: &Pool<SimEnv>, epoch| {
        pool.container_rollback("source", epoch, false, |_| {}).await.map(drop)
    };
    kill_everywhere("source", roll_back, roll_back);
}

#[test]
fn a_promotion_that_was_killed_anywhere_leaves_no_marks_or_orphans_to_the_next() {
    let promote = async |pool: &Pool<SimEnv>, _| pool.container_promote("copy").await.map(drop);
    kill_everywhere("copy", promote, async move |pool, epoch| match promote(pool, epoch).await {
        Err(error) if error.to_string().contains("writable already") => Ok(()),
        outcome => outcome,
    });
}

#[test]
fn files_whose_data_is_being_freed_come_back_whole_with_a_rollback() {
    for seed in seeds_of(0..6) {
        Cluster::new(seed).run(move |client| async move {
            let (pool, container) = pool_with(&client, posix(ContainerKind::Timed)).await;
            let (fs, clock) = (container.mount().await.unwrap(), client.env().clock());
            let (paths, mut files) = (Vec::from_iter((0..40).map(|number| format!("/{number}"))), Vec::new());
            for path in &paths {
                put(&fs, path, FAR, b"data").await;
            }
            let epoch = container.snapshot_create(None).await.unwrap();
            for path in &paths {
                files.push(fs.open(path).await.unwrap());
                fs.unlink(path).await.unwrap();
            }
            let closes = (0..).zip(files).map(async |(number, file)| {
                clock.sleep_until(clock.now() + Duration::from_micros(98_000 + number * 100)).await;
                file.close().await.unwrap();
                // The targets hear of it at once.
                fs.sync().await.unwrap();
            });
            let closing = async {
                // The rollback stops the freeing about 100 ms after it has kept the present.
                while container.snapshots().await.unwrap().len() < 2 {}
                join_all(closes).await
            };
            both(pool.container_rollback("source", epoch, true, |_| {}), closing).await.0.unwrap();
            pause(&container, 5).await;
            for path in &paths {
                let bytes = fs.read_file(path).await.unwrap();
                assert_eq!(bytes.get(FAR as usize..), Some(&b"data"[..]), "seed {seed}, {path}");
            }
        });
    }
}

#[test]
fn a_transactional_restore_that_meets_damage_commits_nothing() {
    const OLD: u8 = 0xa7;
    let cluster = Cluster::new(12);
    let epoch = cluster.run(|client| async move {
        let (_, container) = pool_with(&client, posix(ContainerKind::Transactional)).await;
        let fs = container.mount().await.unwrap();
        put(&fs, "/damaged", FAR, &[OLD; 1 << 20]).await;
        put(&fs, "/intact", 0, b"old").await;
        fs.sync().await.unwrap();
        let epoch = container.snapshot_create(None).await.unwrap();
        for path in ["/damaged", "/intact"] {
            fs.unlink(path).await.unwrap();
            put(&fs, path, 0, b"new").await;
        }
        fs.sync().await.unwrap();
        container.close().await.unwrap();
        epoch
    });
    let disk = cluster.engine.disk();
    let block_of_old = |(path, size): (String, u64)| {
        let bytes = disk.bytes(&path, 0..size.min(8 << 20));
        Some((path, bytes.chunks(4096).position(|block| block == [OLD; 4096])? as u64))
    };
    let blocks = disk.files().into_iter().filter(|(path, _)| path.contains("blocks"));
    let (path, block) = blocks.filter_map(block_of_old).next_back().expect("the data is on the block tier");
    assert!(disk.flip_bit(&path, block * 4096 * 8));
    cluster.run(move |client| async move {
        let pool = client.pool_connect("tank").await.unwrap();
        let writer = pool.container_open("source", OpenOptions::WRITE).await.unwrap();
        let error = Restore::new(&writer, epoch, b"/", None).await.unwrap().run(|_| {}).await.unwrap_err();
        assert!(error.to_string().contains("damaged"), "{error}");
        writer.close().await.unwrap();
        let reader = pool.container_open("source", OpenOptions::READ).await.unwrap();
        let fs = reader.mount_newest().await.unwrap();
        for path in ["/damaged", "/intact"] {
            assert!(fs.read_file(path).await.unwrap() == b"new", "{path}");
        }
    });
}

#[test]
fn versions_are_listed_by_a_client_that_stalls_beyond_the_history() {
    for messages in 1.. {
        let (cluster, has_ended) = (Cluster::new(13), Rc::new(Cell::new(false)));
        cluster.run(|client| async move {
            let properties = ContainerProperties { history: History::None, ..posix(ContainerKind::Timed) };
            let (_, container) = pool_with(&client, properties).await;
            put(&container.mount().await.unwrap(), "/file", 0, b"data").await;
            container.close().await.unwrap();
        });
        cluster.start_client(|client| async move {
            let container = open(&client, "source").await;
            let fs = container.mount().await.unwrap();
            loop {
                put(&fs, "/other", 0, b"data").await;
                pause(&container, 1).await;
            }
        });
        let ends = has_ended.clone();
        let stalling = cluster.start_client(move |client| async move {
            assert_eq!(open(&client, "source").await.versions("/file").await.unwrap().len(), 1);
            ends.set(true);
        });
        let is_due = || has_ended.get() || stalling.messages() >= messages;
        cluster.sim.run_until(Duration::from_secs(60), is_due).unwrap();
        if has_ended.get() {
            return;
        }
        stalling.freeze(Duration::from_secs(12));
        cluster.sim.run_until(Duration::from_secs(60), || has_ended.get()).unwrap();
    }
}
