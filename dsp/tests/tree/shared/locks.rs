//! Locks of files between processes that do not know of each other.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::alias::alias_of;
use daos_dsp::{FileLock, layout::locks_object};
use daos_dsr::client::{Container, Document, Fetched};
use daos_types::Epoch;
use daos_xstream::Bug;
use daos_xstream_sim::{Loss, seeds_of};

use super::cluster::{Cluster, attributes};

const MINUTE: Duration = Duration::from_secs(60);

fn lock(owner: u64, (first, last): (u64, u64), exclusive: bool) -> FileLock {
    FileLock { owner, process: 7, first, last, exclusive }
}

/// A lock keeps others out while its holder lives, also over a restart of the engine, and no longer.
#[test]
fn a_lock_ends_with_its_holder_and_not_with_the_engine() {
    for seed in seeds_of(0..6) {
        let cluster = Cluster::new(seed, 2);
        cluster.run(&cluster.client(), |tree| async move {
            tree.fs.create("/f", attributes()).await.expect("made").close().await.expect("closed");
        });
        let (holder, held) = (cluster.client(), Rc::new(Cell::new(false)));
        let tell = held.clone();
        cluster.begin(&holder, move |tree| {
            let tell = tell.clone();
            async move {
                let file = tree.fs.open("/f").await.expect("opened");
                assert_eq!(file.lock(lock(1, (0, 99), true)).await, Ok(None));
                tell.set(true);
                // A process that lives uses its handle now and then.
                loop {
                    tree.sleep(Duration::from_secs(1)).await;
                    file.stat().await.expect("there");
                }
            }
        });
        cluster.sim.run_until(MINUTE, || held.get()).expect("locked");
        if seed % 2 == 0 {
            cluster.restart(Loss::Power);
            cluster.sim.run_for(MINUTE).expect("time passes");
        }
        let other = cluster.client();
        cluster.run(&other, |tree| async move {
            // Whatever name the file has by now.
            tree.fs.rename("/f", "/g").await.expect("moved");
            let file = tree.fs.open("/g").await.expect("opened");
            let wanted = lock(1, (50, u64::MAX), false);
            assert_eq!(file.lock(wanted).await, Ok(Some(lock(1, (0, 99), true))));
            assert_eq!(file.test_lock(wanted).await, Ok(Some(lock(1, (0, 99), true))));
            assert_eq!(file.lock(lock(1, (100, 199), true)).await, Ok(None));
            file.close().await.expect("closed");
            std::mem::forget(tree);
        });
        holder.kill(Loss::Process);
        cluster.sim.run_for(MINUTE).expect("the grace of the dead passes");
        cluster.run(&cluster.client(), move |tree| async move {
            let file = tree.fs.open("/g").await.expect("opened");
            assert_eq!(file.lock(lock(5, (0, 99), true)).await, Ok(None), "seed {seed}");
            file.unlock(5, 0, u64::MAX).await.expect("given up");
            assert_eq!(file.test_lock(lock(6, (0, 99), true)).await, Ok(None));
        });
    }
}

/// Every reader can fetch the record of a lock. It had the holder's handle, and so gave its rights away.
#[test]
fn a_stored_lock_has_no_handle() {
    let cluster = Cluster::new(1, 2);
    cluster.run(&cluster.client(), |tree| async move {
        let file = tree.fs.create("/f", attributes()).await.expect("made");
        assert_eq!(file.lock(lock(1, (0, 99), true)).await, Ok(None));
        let object = locks_object(file.object().class());
        let locks = Document::open(&Container::new(&tree.container), object).expect("a document");
        let mut fetched =
            locks.fetch(Epoch::MAX, &file.object().to_bytes(), &[b"locks"]).await.expect("fetched");
        let record = fetched.pop().and_then(Fetched::value).expect("a record");
        assert_eq!(record[..16], alias_of(tree.container.handle()).as_u128().to_le_bytes());
    });
}

/// Whoever has the lock reads a number, and writes the next one.
#[test]
fn who_has_an_exclusive_lock_is_alone() {
    let cluster = Cluster::new(9, 3);
    cluster.run(&cluster.client(), |tree| async move {
        let file = tree.fs.create("/count", attributes()).await.expect("made");
        file.write_at(0, &0u64.to_le_bytes()).await.expect("written");
        file.close().await.expect("closed");
    });
    let (ended, clients) = (Rc::new(Cell::new(0)), 5);
    for owner in 0..clients {
        let ended = ended.clone();
        cluster.begin(&cluster.client(), move |tree| {
            let ended = ended.clone();
            async move {
                let file = tree.fs.open("/count").await.expect("opened");
                for _ in 0..20 {
                    while file.lock(lock(owner, (0, 7), true)).await.expect("asked").is_some() {
                        tree.sleep(Duration::from_micros(50 + tree.below(500) as u64)).await;
                    }
                    let (bytes, read) = file.read(0, daos_xstream::IoBuffer::zeroed(8)).await;
                    assert_eq!(read, Ok(8));
                    let number = u64::from_le_bytes(bytes.as_slice().try_into().expect("eight"));
                    tree.sleep(Duration::from_micros(tree.below(300) as u64)).await;
                    file.write_at(0, &(number + 1).to_le_bytes()).await.expect("written");
                    file.unlock(owner, 0, u64::MAX).await.expect("given up");
                }
                ended.set(ended.get() + 1);
                std::future::pending::<()>().await;
            }
        });
    }
    cluster.sim.run_until(20 * MINUTE, || ended.get() == clients).expect("all have had their turns");
    let count = cluster.run(&cluster.client(), |tree| async move { tree.fs.read_file("/count").await });
    assert_eq!(count, Ok((clients * 20).to_le_bytes().to_vec()));
}

/// Schedule 26. The holder of a lock falls silent, and another one gets the lock. Then the first one comes back, and writes.
#[test]
fn who_has_lost_his_lock_writes_no_more() {
    assert!(is_former_holder_refused(None));
    assert!(!is_former_holder_refused(Some(Bug::SkippedRevocation)), "nobody notices the canary");
}

fn is_former_holder_refused(bug: Option<Bug>) -> bool {
    let cluster = Cluster::new(0, 2);
    bug.into_iter().for_each(|bug| cluster.sim.plant(bug));
    let (holder, held, is_refused) = (cluster.client(), Rc::new(Cell::new(false)), Rc::new(Cell::new(None)));
    let told = (held.clone(), is_refused.clone());
    cluster.begin(&holder, move |tree| {
        let (held, is_refused) = told.clone();
        async move {
            let file = tree.fs.create("/f", attributes()).await.expect("made");
            assert_eq!(file.lock(lock(1, (0, u64::MAX), true)).await, Ok(None));
            // At its entry, and on each target.
            let write = async || {
                let mut written = 0;
                for offset in [0, 1 << 20, 2 << 20] {
                    written += u32::from(file.write_at(offset, b"mine").await.is_ok());
                }
                written
            };
            assert_eq!(write().await, 3);
            held.set(true);
            while held.get() {
                tree.sleep(Duration::from_millis(10)).await;
            }
            is_refused.set(Some(write().await == 0));
        }
    });
    cluster.sim.run_until(MINUTE, || held.get()).expect("locked");
    cluster.sim.partition(&holder, &cluster.engines[0]);
    cluster.run(&cluster.client(), |tree| async move {
        let file = tree.fs.open("/f").await.expect("opened");
        while file.lock(lock(2, (0, u64::MAX), true)).await != Ok(None) {
            tree.sleep(Duration::from_millis(10)).await;
        }
    });
    cluster.sim.heal_all();
    held.set(false);
    cluster.sim.run_until(MINUTE, || is_refused.get().is_some()).expect("he hears something");
    is_refused.get() == Some(true)
}
