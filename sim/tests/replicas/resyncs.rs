//! A resync destroys no good byte, and damage on one replica is mended from any other.

mod writes;

use daos_dsm::rpc::members::Rebuild;
use daos_dsr_service::{
    FORGOTTEN_UNDO, LATE_COMPARISON, RESTARTED_UNDO, UNPROVEN_RESYNC, UNREAD_REPLICA, VOLATILE_UNDO,
};
use daos_vos::{FOREIGN_FRAME, UNASKED_FRAME};
use daos_xstream::Defect;

use super::*;

const VALUES: usize = 24;
/// These go to the block tier, and those into the log and the heap.
const LARGE: usize = 70_000;
const SMALL: usize = 900;

fn value(round: &str, key: usize) -> Vec<u8> {
    let mut bytes = format!("value {round} {key}.").into_bytes();
    bytes.resize(if key.is_multiple_of(2) { LARGE } else { SMALL }, key as u8 + 1);
    bytes
}

/// One vpool, with the values of round "old". Engine 0 is its primary.
struct Pair {
    system: System,
    secondary: usize,
}

impl Pair {
    fn new(seed: u64, defect: Option<Defect>) -> Self {
        Self::scrubbed(seed, defect, ScrubConfig::default())
    }

    fn scrubbed(seed: u64, defect: Option<Defect>, scrub: ScrubConfig) -> Self {
        println!("seed {seed}, {defect:?}");
        let system = System::build(seed, &[1; 3], 1, scrub, None);
        defect.inspect(|defect| system.sim.plant(*defect));
        system.make_pool(&[0]);
        assert_eq!(system.vpools().len(), 1);
        // The first pass of the scrubber is over then.
        system.run(Duration::from_secs(5));
        let pair = Self { secondary: system.partner(0), system };
        pair.put("old");
        pair
    }

    fn put(&self, round: &'static str) {
        self.system.do_task(async move |_, service| {
            let kv = open(&service).await;
            for key in 0..VALUES {
                kv.put(EPOCH_NOW, format!("{round}{key}").as_bytes(), &value(round, key))
                    .await
                    .expect("written");
            }
        });
    }

    /// How many values of a round there are. `None`: the vpool is not served, or a read fails.
    fn count(&self, round: &'static str) -> Option<usize> {
        self.system.primaries()[0]?;
        self.system.do_task(async move |_, service| {
            let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.ok()?;
            let handle = pool.container_open(name("box"), OpenOptions::READ).await.ok()?;
            let object =
                ObjectId::new(ObjectType::KeyValue, KeyOrder::Hashed, KeyOrder::Hashed, SX, (0, 0, 1));
            let (kv, mut count) = (Kv::open(&Container::new(&handle), object).expect("a KV"), 0);
            for key in 0..VALUES {
                if let Some(found) = kv.get(EPOCH_NOW, format!("{round}{key}").as_bytes()).await.ok()?.value()
                {
                    assert!(found == value(round, key), "{round}{key} has another value");
                    count += 1;
                }
            }
            Some(count)
        })
    }

    fn file(&self, rank: usize, name: &str) -> Option<(String, u64)> {
        self.system.replica_files(rank, 0).into_iter().find(|(path, _)| path.ends_with(&format!("/{name}")))
    }

    /// Where a text lies in the first MiBs of a file.
    fn find(&self, rank: usize, name: &str, text: &str) -> (String, u64) {
        let (path, size) = self.file(rank, name).expect("the file");
        let bytes = self.system.engines[rank].disk().bytes(&path, 0..size.min(4 << 20));
        (path, bytes.windows(text.len()).position(|found| found == text.as_bytes()).expect("the text") as u64)
    }

    fn has(&self, rank: usize, (path, byte): (&str, u64), text: &str) -> bool {
        let blocks = byte / 4096 * 4096..(byte + text.len() as u64).next_multiple_of(4096);
        self.system.engines[rank].disk().bytes(path, blocks)[byte as usize % 4096..]
            .starts_with(text.as_bytes())
    }

    fn damage(&self, rank: usize, (path, byte): (String, u64), is_unreadable: bool) {
        let disk = self.system.engines[rank].disk();
        assert!(if is_unreadable { disk.break_sector(&path, byte) } else { disk.flip_bit(&path, byte * 8) });
    }

    /// The secondary misses round "new".
    fn fall_behind(&self) {
        self.system.engines[self.secondary].kill(Loss::Power);
        self.put("new");
    }

    fn wait_for(&self, is_so: impl Fn() -> bool) {
        let has_come = (0..15_000).any(|_| {
            self.system.run(Duration::from_millis(2));
            is_so()
        });
        assert!(has_come, "{:?}", self.system.vpools());
    }

    fn revert(&self) -> Option<u32> {
        self.system.do_task(async |_, service| service.pool_revert(name("tank"), None).await.ok())
    }

    fn events(&self) -> Vec<String> {
        let notices = self.system.do_task(async |_, service| service.notices().await.expect("an answer"));
        // Each crash may tear a frame.
        notices.into_iter().map(|notice| notice.kind).filter(|kind| kind != "DroppedFrame").collect()
    }

    /// Whether each replica has these rounds.
    fn both_have(&self, rounds: &[&'static str]) -> bool {
        let has_all = || {
            self.system.run(Duration::from_secs(8));
            rounds.iter().all(|round| self.count(round) == Some(VALUES))
        };
        has_all() && {
            self.system.await_healthy();
            self.system.engines[self.system.primaries()[0].expect("it is served")].kill(Loss::Power);
            has_all()
        }
    }
}

/// Resyncs break off after the log has begun to change, and then the primary is lost.
fn reverts(seed: u64, defect: Option<Defect>) -> bool {
    let pair = Pair::new(seed, defect);
    let (system, engine) = (&pair.system, &pair.system.engines[pair.secondary]);
    pair.fall_behind();
    assert_eq!(pair.revert(), None, "nothing is lost");
    let (log, _) = pair.file(0, "log").expect("a log");
    engine.disk().set_speed(64 << 20);
    for round in ["second", "third"] {
        pair.put(round);
        let (_, byte) = pair.find(0, "log", &format!("value {round} 1."));
        system.start_again(pair.secondary);
        pair.wait_for(|| pair.has(pair.secondary, (&log, byte), "value"));
        engine.kill(Loss::Power);
    }
    system.engines[0].kill(Loss::Power);
    system.start_again(pair.secondary);
    system.run(Duration::from_secs(14));
    assert_eq!((pair.revert(), system.give_up(0)), (None, 1), "an engine that is away is not lost");
    if pair.revert() != Some(1) {
        return false;
    }
    system.run(Duration::from_secs(3));
    let (written, findings) = system.do_task(async |_, service| {
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        (
            pool.container_open(name("box"), OpenOptions::WRITE).await.map(drop),
            service.findings().await.expect("an answer"),
        )
    });
    assert!(written.is_err_and(|error| error.to_string().contains("read-only")));
    assert!(findings.iter().any(|finding| finding.is_fault && finding.text.contains("DATA REVERTED")));
    (pair.count("old"), pair.count("new")) == (Some(VALUES), Some(0))
        && pair.file(pair.secondary, "aside").is_none()
}

#[test]
fn a_half_resynced_replica_goes_back_to_its_older_state() {
    seeds_of(0..8).for_each(|seed| assert!(reverts(seed, None)));
}

#[test]
fn the_canaries_of_the_undo_log_are_noticed() {
    for defect in [FORGOTTEN_UNDO, RESTARTED_UNDO, VOLATILE_UNDO] {
        assert!((0..16).any(|seed| !reverts(seed, Some(defect))), "nobody notices {defect:?}");
    }
}

/// The block decays after it was verified, and before it is copied.
#[test]
fn a_block_that_decays_during_a_resync_comes_from_the_undo_log() {
    let survives = |defect| {
        let pair = Pair::new(0, defect);
        (0..11).for_each(|_| pair.put("filler"));
        pair.put("late");
        pair.fall_behind();
        // After another term all is compared, if the list of absences is lost.
        pair.system.engines[0].kill(Loss::Power);
        let list = pair.file(0, "log").expect("a log").0.replace("/log", ".stamp.absent");
        pair.damage(0, (list, 0), false);
        pair.system.start_again(0);
        pair.put("new");
        let (path, size) = pair.file(0, "blocks").expect("a block tier");
        let other = pair.system.engines[pair.secondary].disk();
        let is_it = |byte: &u64| pair.has(0, (&path, *byte), "value late 22.");
        let byte = (0..size).step_by(4096).find(is_it).expect("the value");
        // The first piece differs, so the first record of the undo log shows that copying has begun.
        assert!(other.flip_bit(&path, 0));
        other.set_speed(64 << 20);
        pair.system.start_again(pair.secondary);
        pair.wait_for(|| pair.file(pair.secondary, "aside.0").is_some());
        pair.damage(0, (path, byte), false);
        pair.both_have(&["old", "late", "new"]) && pair.file(pair.secondary, "aside").is_none()
    };
    assert!(survives(None) && !survives(Some(UNPROVEN_RESYNC)));
}

#[test]
fn a_resync_without_room_for_its_undo_log_says_so_and_ends() {
    let pair = Pair::new(0, None);
    pair.system.engines[pair.secondary].kill(Loss::Process);
    let (disk, (path, _)) = (pair.system.engines[pair.secondary].disk(), pair.find(0, "blocks", "value"));
    (0..12).for_each(|unit| assert!(disk.flip_bit(&path, (unit << 16) * 8)));
    disk.set_capacity(disk.used() + (512 << 10));
    pair.system.run(Duration::from_secs(5));
    pair.system.start_again(pair.secondary);
    pair.system.run(Duration::from_secs(5));
    assert_eq!((pair.events(), pair.file(pair.secondary, "aside")), (vec!["NoUndo".to_owned()], None));
    disk.set_capacity(u64::MAX);
    assert!(pair.both_have(&["old"]));
}

#[test]
fn a_value_that_is_damaged_on_each_replica_is_put_together() {
    for kinds in seeds_of(0..4) {
        let pair = Pair::new(kinds, None);
        let (path, byte) = pair.find(0, "blocks", "value old 4.");
        pair.damage(0, (path.clone(), byte), kinds & 1 == 0);
        pair.damage(pair.secondary, (path, byte + 8192), kinds & 2 == 0);
        assert!(pair.both_have(&["old"]));
    }
}

/// Each log has a damaged frame when all engines start again. At the primary it is the newest, unless the secondary is behind.
fn survives_damaged_frames(seed: u64, defect: Option<Defect>) -> bool {
    let (pair, is_behind) = (Pair::new(seed, defect), seed & 1 == 1);
    if is_behind {
        pair.fall_behind();
    }
    pair.system.engines.iter().for_each(|engine| engine.kill(Loss::Power));
    for (rank, key) in [(0, if is_behind { 11 } else { VALUES - 1 }), (pair.secondary, 5)] {
        let (path, byte) = pair.find(rank, "log", &format!("value old {key}."));
        // Or in the frame's header.
        pair.damage(rank, (path, if seed & 4 == 0 { byte } else { byte / 4096 * 4096 + 17 }), seed & 2 == 2);
    }
    (0..ENGINES).for_each(|rank| pair.system.start_again(rank));
    pair.both_have(&["old", "new"][..=usize::from(is_behind)])
}

#[test]
fn damaged_frames_come_from_the_other_replica() {
    seeds_of(0..8).for_each(|seed| assert!(survives_damaged_frames(seed, None)));
    assert!(!survives_damaged_frames(0, Some(UNASKED_FRAME)));
}

/// The old primary has a frame that its secondary never got. The next term writes another there, which is then lost.
#[test]
fn a_frame_that_was_never_acknowledged_does_not_stand_in_for_another() {
    let is_taken = |defect| {
        let pair = Pair::new(0, defect);
        let (system, node) = (&pair.system, pair.system.sim.add_node(1));
        let service = system.client(&node.env(0));
        let used = async move |_| {
            let kv = open(&service).await;
            // The vpool asks the leader for the handle, and the partition may cut it off from that.
            kv.get(EPOCH_NOW, b"key").await.expect("an answer");
            kv
        };
        let kv = system.sim.block_on(&node, used).expect("it ends");
        pair.put("second");
        system.run(Duration::from_millis(150));
        system.sim.partition(&system.engines[0], &system.engines[pair.secondary]);
        let kv = Cell::new(Some(kv));
        node.start(move |_| {
            let kv = kv.take().expect("one xstream");
            async move { drop(kv.put(EPOCH_NOW, b"key", b"never acknowledged").await) }
        });
        system.run(Duration::from_millis(50));
        [&node, &system.engines[0]].iter().for_each(|node| node.kill(Loss::Power));
        system.sim.heal_all();
        let (log, byte) = pair.find(0, "log", "never acknowledged");
        pair.put("new");
        // Now the super-block does not tell in which generation that position was written.
        system.restart(pair.secondary);
        pair.put("third");
        system.engines[pair.secondary].kill(Loss::Power);
        pair.damage(pair.secondary, (log.clone(), byte), true);
        for rank in [0, pair.secondary] {
            system.start_again(rank);
            system.run(Duration::from_secs(12));
        }
        pair.has(pair.secondary, (&log, byte), "never")
    };
    assert!(!is_taken(None) && is_taken(Some(FOREIGN_FRAME)));
}

#[test]
fn the_scrubber_finds_a_damaged_frame_of_a_secondary() {
    let pair =
        Pair::scrubbed(0, None, ScrubConfig { period: Duration::from_secs(4), ..ScrubConfig::default() });
    pair.damage(pair.secondary, pair.find(0, "log", "value old 5."), false);
    assert!(pair.both_have(&["old"]));
}

/// Its disk is full.
#[test]
fn a_replica_that_cannot_be_resynced_still_mends_its_primary() {
    let pair = Pair::new(0, None);
    pair.fall_behind();
    let disk = pair.system.engines[pair.secondary].disk();
    disk.set_capacity(disk.used());
    pair.system.start_again(pair.secondary);
    pair.system.wish(Rebuild::Stop(name("tank"))).expect("no other replica is made");
    pair.system.run(Duration::from_secs(20));
    pair.damage(0, pair.find(0, "blocks", "value old 4."), false);
    assert!(!pair.system.is_healthy() && pair.count("old") == Some(VALUES));
}

/// The new primary asks for a frame at the end of its log, and the replica that it has resumed dies just before.
#[test]
fn a_vpool_opens_although_its_secondary_dies_during_the_replay() {
    let pair = Pair::new(0, None);
    pair.system.engines.iter().for_each(|engine| engine.kill(Loss::Power));
    pair.system.engines[0].disk().set_speed(8 << 20);
    let stamp = format!("{}.stamp", pair.file(0, "log").expect("a log").0.trim_end_matches("/log"));
    let other = &pair.system.engines[pair.secondary];
    let before = other.disk().bytes(&stamp, 0..4096);
    (0..ENGINES).for_each(|rank| pair.system.start_again(rank));
    pair.wait_for(|| other.disk().bytes(&stamp, 0..4096) != before);
    pair.system.run(Duration::from_millis(30));
    other.kill(Loss::Process);
    pair.system.run(Duration::from_secs(30));
    assert_eq!(pair.count("old"), Some(VALUES));
}

/// The super-blocks of the only complete replica cannot be read. That may pass, so its files must stay.
#[test]
fn a_revert_keeps_a_newer_replica_that_cannot_be_read() {
    let pair = Pair::new(0, None);
    pair.fall_behind();
    pair.system.engines[0].kill(Loss::Power);
    for byte in [0, 4096] {
        pair.damage(0, (pair.file(0, "heap").expect("a heap").0, byte), true);
    }
    let (log, byte) = pair.find(0, "log", "value new 1.");
    [0, pair.secondary].into_iter().for_each(|rank| pair.system.start_again(rank));
    pair.system.run(Duration::from_secs(8));
    assert_eq!(pair.revert(), Some(1));
    pair.system.run(Duration::from_secs(25));
    assert_eq!((pair.count("old"), pair.count("new")), (Some(VALUES), Some(0)));
    assert!(pair.has(0, (&log, byte), "value new 1."));
}

#[test]
fn a_vpool_opens_although_each_replica_has_an_unreadable_super_block() {
    let pair = Pair::new(0, None);
    pair.system.engines.iter().for_each(|engine| engine.kill(Loss::Power));
    for (rank, byte) in [(0, 0), (pair.secondary, 4096)] {
        pair.damage(rank, (pair.file(0, "heap").expect("a heap").0, byte), true);
    }
    (0..ENGINES).for_each(|rank| pair.system.start_again(rank));
    assert!(pair.both_have(&["old"]));
}

#[test]
fn a_replica_that_was_replaced_while_away_mends_its_primary_before_it_goes() {
    let survives = |defect| {
        let pair = Pair::new(0, defect);
        (0..4).for_each(|_| pair.put("filler"));
        pair.put("late");
        pair.fall_behind();
        let (path, size) = pair.file(0, "blocks").expect("a block tier");
        for (text, is_unreadable) in [("value old 4.", false), ("value late 22.", true)] {
            let byte = (0..size).step_by(4096).find(|byte| pair.has(0, (&path, *byte), text));
            pair.damage(0, (path.clone(), byte.expect("the value")), is_unreadable);
        }
        pair.system.wish(Rebuild::Drain(vec![pair.secondary as u32])).expect("it is replaced");
        pair.system.run(Duration::from_secs(10));
        assert!(pair.system.is_healthy() && pair.count("old").is_none());
        pair.system.engines[0].disk().set_speed(8 << 20);
        pair.system.start_again(pair.secondary);
        pair.wait_for(|| pair.file(pair.secondary, "blocks").is_none());
        pair.both_have(&["old", "late", "new"])
    };
    assert!(survives(None) && !survives(Some(UNREAD_REPLICA)));
}

/// Both replicas stay in sync across a crash, so the secondary has no undo log.
#[test]
fn a_block_that_decays_during_the_resync_after_a_failover_covers_nothing() {
    let survives = |defect| {
        let pair = Pair::new(0, defect);
        (0..21).for_each(|_| pair.put("filler"));
        pair.put("late");
        pair.system.engines.iter().for_each(|engine| engine.kill(Loss::Power));
        let (path, size) = pair.file(0, "blocks").expect("a block tier");
        let byte = (0..size).step_by(4096).find(|byte| pair.has(0, (&path, *byte), "value late 22."));
        // When this difference is gone, the primary has verified its blocks.
        let first = pair.find(0, "blocks", "value old 4.");
        pair.damage(pair.secondary, first.clone(), false);
        pair.system.engines[pair.secondary].disk().set_speed(64 << 20);
        (0..ENGINES).for_each(|rank| pair.system.start_again(rank));
        pair.wait_for(|| pair.has(pair.secondary, (&path, first.1), "value old 4."));
        assert_eq!((pair.system.primaries()[0], pair.file(pair.secondary, "aside")), (Some(0), None));
        pair.damage(0, (path, byte.expect("the value")), false);
        pair.both_have(&["old", "late"])
    };
    assert!(survives(None) && !survives(Some(LATE_COMPARISON)));
}

/// The beginning of a resync made the leader forget how far the replica had been.
#[test]
fn a_disk_that_goes_back_during_its_resync_is_named() {
    for goes_back in [false, true] {
        let pair = Pair::new(0, None);
        let engine = &pair.system.engines[pair.secondary];
        let image = engine.disk().save();
        pair.put("second");
        pair.fall_behind();
        engine.disk().set_speed(64 << 20);
        pair.system.start_again(pair.secondary);
        pair.wait_for(|| pair.file(pair.secondary, "aside.0").is_some());
        engine.kill(Loss::Power);
        if goes_back {
            engine.disk().restore(&image, "vpools");
        }
        pair.system.start_again(pair.secondary);
        pair.system.run(Duration::from_secs(5));
        assert_eq!(pair.events(), ["WentBack"][..usize::from(goes_back)]);
        assert!(pair.both_have(&["old", "second", "new"]));
    }
}
