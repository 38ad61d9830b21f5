//! The first drive is emptied, beside writers, readers and crashes.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos_drives::{Removal, Unfit, canaries::*};
use daos_xstream::{Clock, Defect, Rng, join_all};
use daos_xstream_sim::seeds_of;

use super::{faults::assert_refused, *};

const PATHS: [&str; 2] = ["vpools/p/0/heap", "vpools/p/0/heap.1"];

impl Engine {
    /// Three drives. The first has both files, with sevens in the first block of each cluster.
    fn lopsided(seed: u64, clusters: u64, canary: Option<Defect>) -> Self {
        let mut engine = Self::new(seed, &[Roles::ALL]);
        PATHS.iter().for_each(|path| engine.store(path, clusters, 7).unwrap());
        (0..2).for_each(|_| engine.add_drive());
        canary.into_iter().for_each(|canary| engine.sim.plant(canary));
        engine
    }

    fn add_drive(&mut self) {
        let (manager, new) = (self.manager(), drive(self.drives.len(), Roles::ALL));
        self.drives.push(new.clone());
        self.run(async move |_| manager.add(vec![new.find().unwrap()], None).await.unwrap());
    }

    fn set_leaving(&self, drive: Uuid, is_leaving: bool) -> Result<(), Unfit> {
        let manager = self.manager();
        self.run(async move |_| manager.set_leaving(drive, is_leaving).await)
    }

    fn is_gone(&self) -> bool {
        self.manager().removal(FIRST) == Ok(Removal::Gone)
    }

    fn goes(&self) -> bool {
        self.sim.run_until(Duration::from_secs(10), || self.is_gone()).is_ok()
    }

    fn open(&self, path: &'static str) -> File {
        self.run(async move |env| env.media().open(path, OpenOptions::default()).await.unwrap())
    }
}

/// Begins a transfer that takes longer.
fn delayed<T>(drive: &SimDrive, delay: Duration, begin: impl FnOnce() -> T) -> T {
    drive.state().delay = delay;
    let begun = begin();
    drive.state().delay = Duration::ZERO;
    begun
}

/// Writes each block of a file once, so that no later write hides a lost one. Now and then it gives up the second cluster.
async fn write(env: &SimEnv, file: &File, slow: &SimDrive, acknowledged: &RefCell<Vec<u64>>) {
    for offset in (1..12).map(|number| number * BLOCK + number % 2 * CLUSTER_BYTES) {
        let (dice, delay) = (env.rng().next_u64() % 8, Duration::from_micros(env.rng().next_u64() % 200));
        if dice == 0 {
            acknowledged.borrow_mut().retain(|offset| *offset < CLUSTER_BYTES);
            file.discard(CLUSTER_BYTES, CLUSTER_BYTES).await.unwrap();
        }
        let durability = if dice == 1 { Durability::Volatile } else { Durability::Durable };
        delayed(slow, delay, || file.write(offset, block(7), durability)).await.1.unwrap();
        if durability == Durability::Volatile {
            file.flush().await.unwrap();
        }
        acknowledged.borrow_mut().push(offset);
    }
}

/// Whether the drive leaves with all that was acknowledged, despite a crash at this step; and whether it had left before.
fn survives(seed: u64, step: u64, canary: Option<Defect>) -> (bool, bool) {
    let engine = Engine::lopsided(seed, 2, canary);
    let acknowledged = PATHS.map(|_| Rc::new(RefCell::new(vec![0, CLUSTER_BYTES])));
    for (path, acknowledged) in PATHS.into_iter().zip(&acknowledged) {
        let file = engine.open(path);
        engine.node.start(|env| {
            let (file, slow, acknowledged) = (file.clone(), engine.drives[0].clone(), acknowledged.clone());
            async move { write(&env, &file, &slow, &acknowledged).await }
        });
    }
    engine.set_leaving(FIRST, true).unwrap();
    let end = engine.steps() + step;
    if engine.sim.run_until(Duration::from_secs(1), || engine.steps() >= end || engine.is_gone()).is_err() {
        return (false, true);
    }
    let had_left = engine.is_gone();
    engine.restart().unwrap();
    if !engine.goes() {
        return (false, had_left);
    }
    engine.restart_with(if step.is_multiple_of(2) { &[1, 2] } else { &[0, 1, 2] }).unwrap();
    let mut is_right = engine.capacity().faults == 0;
    for (path, acknowledged) in PATHS.into_iter().zip(acknowledged) {
        let file = engine.open(path);
        is_right &= engine.run(async move |_| {
            let blocks = join_all(acknowledged.take().into_iter().map(|offset| read(&file, offset))).await;
            blocks.into_iter().all(|bytes| bytes.unwrap() == [7; BLOCK_BYTES])
        });
    }
    engine.run(async |env| env.media().remove("vpools").await.unwrap());
    assert_eq!(engine.used(), [0, 0], "no cluster leaks");
    (is_right, had_left)
}

/// The first step at which a crash does harm.
fn harmful_step(seed: u64, canary: Option<Defect>) -> Option<u64> {
    let mut step = 0;
    loop {
        match survives(seed, step, canary) {
            (false, _) => return Some(step),
            (true, true) => return None,
            (true, false) => step += 1,
        }
    }
}

#[test]
fn a_removal_goes_on_after_a_crash_at_every_step() {
    seeds_of(0..6).for_each(|seed| assert_eq!(harmful_step(seed, None), None, "seed {seed}"));
}

#[test]
fn planted_bugs_are_noticed() {
    let fails = |canary| (0..30).any(|seed| !survives(seed, 10_000, canary).0);
    assert!(!fails(None));
    for canary in [UNHELD_WRITE, UNAWAITED_WRITE, KEPT_ROUTE] {
        assert!(fails(Some(canary)), "{canary:?}");
    }
    for canary in [UNFLUSHED_MOVE, EARLY_ERASE] {
        assert!((0..3).any(|seed| harmful_step(seed, Some(canary)).is_some()), "{canary:?}");
    }
}

#[test]
fn slow_reads_and_flushes_of_a_removed_file_end_well() {
    for canary in [None, Some(EARLY_DROP)] {
        let engine = Engine::lopsided(0, 1, canary);
        let (file, slow, manager) = (engine.open(PATHS[0]), engine.drives[0].clone(), engine.manager());
        let is_right = engine.run(async move |env| {
            env.media().remove("vpools").await.unwrap();
            let flush = delayed(&slow, Duration::from_secs(5), || file.flush());
            manager.set_leaving(FIRST, true).await.unwrap();
            let mut reads = Vec::new();
            while manager.removal(FIRST) != Ok(Removal::Gone) {
                reads.push(delayed(&slow, Duration::from_millis(50), || file.read(0, block(0))));
                env.clock().sleep_until(env.clock().now() + Duration::from_micros(50)).await;
            }
            flush.await.unwrap();
            join_all(reads).await.iter().all(|(bytes, read)| read.is_ok() && bytes.as_slice()[0] == 7)
        });
        assert_eq!(is_right, canary.is_none());
    }
}

#[test]
fn writes_wait_briefly_on_slow_drives_and_a_replica_stays_together() {
    let (mut engine, longest) = (Engine::lopsided(0, 24, None), Rc::new(Cell::new(Duration::ZERO)));
    engine.drives.iter().for_each(|drive| drive.state().bytes_per_second = 20_000_000);
    let (file, offered) = (engine.open(PATHS[0]), engine.capacity().bytes);
    engine.node.start(|env| {
        let (file, longest) = (file.clone(), longest.clone());
        async move {
            for cluster in (0..24).cycle() {
                let begun = env.clock().now();
                file.write(cluster * CLUSTER_BYTES, block(8), Durability::Durable).await.1.unwrap();
                longest.update(|longest| longest.max(env.clock().now().since(begun)));
                env.clock().sleep_until(env.clock().now() + Duration::from_millis(10)).await;
            }
        }
    });
    engine.set_leaving(FIRST, true).unwrap();
    assert_eq!(engine.capacity().bytes, offered / 3 * 2);
    assert!(engine.goes() && longest.get() < Duration::from_secs(1), "{longest:?}");
    assert!(engine.used().contains(&48) && engine.drives[0].find::<SimEnv>().is_none());
    engine.add_drive();
    assert_eq!((engine.capacity().bytes, engine.capacity().faults), (offered, 0));
}

#[test]
fn an_unreadable_sector_blocks_the_removal_until_it_reads_again() {
    for canary in [None, Some(UNREAD_SECTOR)] {
        let engine = Engine::lopsided(0, 1, canary);
        engine.drives[0].state().bad_sector = Some(5 * CLUSTER_BYTES + BLOCK);
        engine.set_leaving(FIRST, true).unwrap();
        assert_eq!(engine.goes(), canary.is_some());
        if canary.is_none() {
            let removal = engine.manager().removal(FIRST);
            assert!(matches!(removal, Ok(Removal::Blocked(CLUSTER_BYTES, why)) if why.contains(PATHS[0])));
            engine.drives[0].state().bad_sector = None;
            assert!(engine.goes() && engine.first_byte(PATHS[0]) == Ok(7));
        }
    }
}

#[test]
fn a_blocked_removal_names_the_pool_and_lets_a_repair_through() {
    const PATH: &str = "vpools/00000000-0000-0000-0000-000000000009/0/heap";
    let mut engine = Engine::new(0, &[Roles::ALL]);
    engine.store(PATH, 1, 7).unwrap();
    engine.add_drive();
    engine.drives[0].state().bad_sector = Some(5 * CLUSTER_BYTES);
    engine.set_leaving(FIRST, true).unwrap();
    engine.restart().unwrap();
    assert!(!engine.goes());
    let pool = format!("pool {}", Uuid::from_u128(9));
    assert!(matches!(engine.manager().removal(FIRST), Ok(Removal::Blocked(_, why)) if why.contains(&pool)));
    let file = engine.open(PATH);
    engine.run(async move |_| file.write(0, block(8), Durability::Durable).await.1.unwrap());
    engine.drives[0].state().bad_sector = None;
    assert!(engine.goes());
    assert_eq!(engine.first_byte(PATH), Ok(8));
}

#[test]
fn a_removal_waits_for_room_and_for_the_folder() {
    let mut engine = Engine::lopsided(0, 2, None);
    engine.set_leaving(FIRST, true).unwrap();
    engine.drives[1..].iter().for_each(|drive| drive.state().has_failed = true);
    assert!(!engine.goes());
    engine.add_drive();
    engine.node.disk().set_failed(true);
    assert!(!engine.goes());
    assert!(
        matches!(engine.manager().removal(FIRST), Ok(Removal::Blocked(0, why)) if why.contains("folder"))
    );
    engine.store("pools/new", 1, 8).unwrap();
    let image = engine.drives[0].image();
    engine.node.disk().set_failed(false);
    assert!(engine.goes());
    assert_eq!(PATHS.map(|path| engine.first_byte(path)), [Ok(7), Ok(7)]);
    engine.drives[0] = image;
    assert_refused(engine.restart_with(&[0]), "newest file table");
}

#[test]
fn a_removal_needs_roles_and_room_and_can_be_cancelled() {
    let engine = Engine::new(0, &[Roles::ALL, Roles { wal: false, ..Roles::ALL }]);
    let (second, offered) = (Uuid::from_u128(2), engine.capacity().bytes);
    assert_eq!(engine.set_leaving(FIRST, true), Err(Unfit::LastOfRole("wal")));
    assert_eq!(engine.set_leaving(ENGINE, true), Err(Unfit::Unknown(ENGINE)));
    engine.store("pools/large", 70, 7).unwrap();
    assert!(matches!(engine.set_leaving(second, true), Err(Unfit::NoRoom(..))));

    let engine = Engine::lopsided(0, 10, None);
    engine.set_leaving(FIRST, true).unwrap();
    engine.set_leaving(FIRST, false).unwrap();
    assert!(!engine.goes());
    engine.restart().unwrap();
    assert_eq!(
        (engine.manager().removal(FIRST), engine.capacity().bytes),
        (Ok(Removal::Staying), offered / 2 * 3)
    );
    // Two at once.
    [FIRST, second].into_iter().for_each(|drive| engine.set_leaving(drive, true).unwrap());
    engine.sim.run_for(Duration::from_secs(1)).unwrap();
    assert_eq!(engine.used(), [20]);
}
