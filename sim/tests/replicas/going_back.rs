//! Disks go back to an earlier image, or lie about flushes.

use daos_dsm_control::{BELIEVED_ROW, OVERWRITTEN_FORK};
use daos_dsr_service::BELIEVED_REGIONS;
use daos_xstream::Defect;
use daos_xstream_sim::DiskImage;

use super::*;

mod cells;
mod forgotten;

const KEYS_OF_A_ROUND: usize = 24;
/// After this time the metadata knows of all writes, and no region is dirty.
const AT_REST: Duration = Duration::from_secs(7);

/// Three engines. The pool lies on 1 and 2, and has the keys of round "old".
fn two_of_three(seed: u64, copies: u8, defect: Option<Defect>) -> System {
    println!("seed {seed}, {defect:?}");
    let system = System::with_cores(seed, &[1; 3], copies);
    defect.inspect(|defect| system.sim.plant(*defect));
    system.do_task(|_, service| make_on(service, vec![1, 2]));
    system.put_round("old");
    system.run(Duration::from_millis(system.sim.choose(200)));
    system
}

impl System {
    fn put_round(&self, round: &'static str) {
        self.do_task(async move |_, service| {
            let kv = open(&service).await;
            for key in 0..KEYS_OF_A_ROUND {
                kv.put(EPOCH_NOW, format!("{round}{key}").as_bytes(), &[7; 5000]).await.expect("written");
            }
        });
    }

    fn has_round(&self, round: &'static str) -> bool {
        self.do_task(async move |_, service| {
            let kv = open(&service).await;
            for key in 0..KEYS_OF_A_ROUND {
                let found = kv.get(EPOCH_NOW, format!("{round}{key}").as_bytes()).await;
                if !found.is_ok_and(|found| found.value().is_some_and(|value| value == [7; 5000])) {
                    return false;
                }
            }
            true
        })
    }

    /// Kills an engine, and puts its vpools back. Its replica of the metadata stays.
    fn put_back(&self, rank: usize, image: &DiskImage) {
        self.engines[rank].kill(Loss::Power);
        ["vpools", "pools"].iter().for_each(|folder| self.engines[rank].disk().restore(image, folder));
    }

    /// The engines that events of this kind name.
    fn named_as(&self, kind: &str) -> Vec<u32> {
        let notices = self.do_task(async |_, service| service.notices().await.expect("an answer"));
        let ranks = notices.iter().filter(|notice| notice.kind == kind).map(|notice| notice.rank);
        ranks.collect::<std::collections::BTreeSet<_>>().into_iter().collect()
    }

    fn fault_texts(&self) -> String {
        let findings = self.do_task(async |_, service| service.findings().await.expect("an answer"));
        findings.into_iter().filter(|finding| finding.is_fault).map(|finding| finding.text).collect()
    }

    #[track_caller]
    fn await_fault(&self, words: &str) {
        let is_found = (0..40).any(|_| {
            self.run(Duration::from_millis(500));
            self.fault_texts().contains(words)
        });
        assert!(is_found, "{words:?} is not in {:?}", self.fault_texts());
        self.run(Duration::from_secs(1));
    }

    fn accept_loss(&self, keep: Option<u32>) -> Option<u32> {
        self.do_task(async move |_, service| service.pool_accept_loss(name("tank"), keep).await.ok())
    }

    fn heal(&self) {
        self.run(Duration::from_secs(4));
        self.await_healthy();
    }

    fn has_equal_logs(&self) -> bool {
        self.run(Duration::from_secs(1));
        self.vpools().iter().all(|vpool| {
            let files = self.replica_files(vpool.replicas[0] as usize, vpool.ordinal);
            let (log, _) = files.iter().find(|(path, _)| path.ends_with("/log")).expect("a log");
            let digest = |rank: u32| self.engines[rank as usize].disk().digest(log);
            vpool.in_sync.iter().all(|rank| digest(*rank) == digest(vpool.in_sync[0]))
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Return {
    AtOnce,
    AfterItsLease,
    AfterACleanStop,
    AfterACrashOfAll,
}

/// Whether nothing is lost, also when the engine that went back has to serve alone afterwards.
fn survives_one_old_image(seed: u64, how: Return, defect: Option<Defect>) -> bool {
    let system = two_of_three(seed, 1, defect);
    let image = system.engines[1].disk().save();
    if seed % 2 == 1 {
        // The image is of an earlier term.
        system.restart(2);
        system.heal();
    }
    system.put_round("new");
    system.run(if how == Return::AfterACrashOfAll { Duration::ZERO } else { AT_REST });
    if how == Return::AfterACleanStop {
        system.stop_in_order(1);
    }
    system.put_back(1, &image);
    match how {
        Return::AfterItsLease => system.run(Duration::from_secs(5)),
        Return::AfterACrashOfAll => [0, 2].into_iter().for_each(|rank| system.restart(rank)),
        _ => {}
    }
    system.start_again(1);
    system.run(Duration::from_secs(6));
    if !system.has_round("new") || !system.is_healthy() || !system.has_equal_logs() {
        return false;
    }
    assert_eq!((system.named_as("WentBack"), system.fault_texts()), (vec![1], String::new()));
    system.engines[2].kill(Loss::Power);
    system.has_round("old") && system.has_round("new")
}

#[test]
fn an_old_image_is_resynced_from_the_replica_that_runs() {
    for seed in seeds_of(0..6) {
        for how in [Return::AtOnce, Return::AfterItsLease, Return::AfterACleanStop] {
            assert!(survives_one_old_image(seed, how, None), "{how:?}");
        }
    }
}

/// The loss lies above the floor. The replica was resynced, but no event named it, and so no scrub followed.
#[test]
fn a_primary_or_secondary_that_loses_its_last_writes_is_named() {
    for rank in [1, 2] {
        let system = two_of_three(0, 1, None);
        system.run(Duration::from_millis(200));
        let image = system.engines[rank].disk().save();
        system.do_task(async |_, service| {
            let kv = open(&service).await;
            for value in 0..4 {
                kv.put(EPOCH_NOW, b"one vpool", &[value]).await.expect("written");
            }
        });
        system.put_back(rank, &image);
        system.run(Duration::from_secs(5));
        system.start_again(rank);
        system.heal();
        assert_eq!(system.named_as("WentBack"), [rank as u32]);
    }
}

#[test]
fn after_a_crash_of_all_the_longest_log_wins() {
    seeds_of(0..6).for_each(|seed| assert!(survives_one_old_image(seed, Return::AfterACrashOfAll, None)));
    assert!(!survives_one_old_image(0, Return::AfterACrashOfAll, Some(BELIEVED_ROW)));
}

/// The secondary returns within its term. Its primary knows only of the regions that have changed since it was dropped.
#[test]
fn the_dirty_regions_of_an_old_image_are_not_believed() {
    let survives = || survives_one_old_image(0, Return::AfterItsLease, Some(BELIEVED_REGIONS));
    assert!(!catch_unwind(survives).unwrap_or(false));
}

#[test]
fn a_drive_that_lies_about_flushes_costs_nothing() {
    for seed in seeds_of(0..6) {
        let system = two_of_three(seed, 1, None);
        system.engines[1].disk().set_lies(true);
        system.put_round("new");
        system.run(AT_REST);
        // Only the drive with the vpools lies.
        let image = system.engines[1].disk().save();
        system.engines[1].disk().set_lies(false);
        system.engines[1].kill(Loss::Process);
        system.put_back(1, &image);
        system.start_again(1);
        system.heal();
        system.engines[2].kill(Loss::Power);
        assert!(system.has_round("old") && system.has_round("new"));
    }
}

#[test]
fn below_the_floor_a_vpool_waits_for_its_newer_replica() {
    for seed in seeds_of(0..3) {
        let system = two_of_three(seed, 1, None);
        let image = system.engines[1].disk().save();
        system.put_round("new");
        system.run(AT_REST);
        system.engines[2].kill(Loss::Power);
        system.put_back(1, &image);
        system.start_again(1);
        system.await_fault("bring back engine 2");
        system.run(Duration::from_secs(20));
        assert!(system.primaries().iter().all(Option::is_none));
        let refusal = system.order_stop(&[0], false).expect_err("the metadata needs it");
        assert_eq!(refusal.status(), Status::IN_USE, "the leader must not wait for a primary: {refusal}");
        system.start_again(2);
        system.heal();
        assert!(system.has_round("new") && system.fault_texts().is_empty());
    }
}

/// Engine 1 loses a round that the metadata does not know of, and takes the next one while engine 2 is away.
fn forked(seed: u64, defect: Option<Defect>) -> System {
    let system = two_of_three(seed, 1, defect);
    let image = system.engines[1].disk().save();
    system.put_round("first");
    system.engines[2].kill(Loss::Power);
    system.put_back(1, &image);
    system.start_again(1);
    system.await_vpools(|vpools| vpools.iter().all(|vpool| vpool.in_sync == [1]));
    system.put_round("second");
    system.start_again(2);
    system
}

#[test]
fn a_newer_replica_that_returns_late_keeps_its_files_until_an_administrator_chooses() {
    for keep in [None, Some(2)] {
        let system = forked(1, None);
        system.await_fault("DATA FORKED: engine 2");
        system.restart(system.leader());
        system.await_fault("DATA FORKED: engine 2");
        system.run(Duration::from_secs(3));
        assert_eq!(system.accept_loss(Some(0)), None);
        assert_eq!(system.accept_loss(keep), Some(system.vpools().len() as u32));
        system.heal();
        let rounds = ["old", "first", "second"].map(|round| system.has_round(round));
        assert_eq!(rounds, [true, keep.is_some(), keep.is_none()]);
        assert!(system.fault_texts().is_empty() && system.has_equal_logs());
    }
    let system = forked(1, Some(OVERWRITTEN_FORK));
    system.heal();
    assert!(
        system.fault_texts().is_empty() && !system.has_round("first"),
        "the canary loses writes in silence"
    );
}

#[test]
fn nothing_is_served_of_replicas_that_have_all_gone_back_until_that_is_accepted() {
    for (copies, is_clean) in [(1, false), (1, true), (0, false), (0, true)] {
        let system = two_of_three(2, copies, None);
        assert_eq!(system.accept_loss(None), None, "nothing is lost yet");
        let images = [1, 2].map(|rank| system.engines[rank].disk().save());
        system.put_round("new");
        match is_clean {
            true => system.stop_in_order(1),
            false => system.run(AT_REST),
        }
        let ranks = 1..=1 + usize::from(copies);
        ranks.clone().for_each(|rank| system.put_back(rank, &images[rank - 1]));
        ranks.for_each(|rank| system.start_again(rank));
        system.await_fault("DATA WENT BACK");
        system.run(Duration::from_secs(3));
        assert!(system.vpools().iter().all(|vpool| vpool.primary.is_none() || !vpool.replicas.contains(&1)));
        assert!(system.accept_loss(None).is_some());
        system.heal();
        system.put_round("later");
        assert_eq!(["old", "new", "later"].map(|round| system.has_round(round)), [true, false, true]);
        assert!(system.fault_texts().is_empty() && system.named_as("LossAccepted").len() == 1);
    }
}

#[test]
fn a_whole_system_that_is_restored_from_one_backup_opens() {
    for seed in seeds_of(0..3) {
        let system = two_of_three(seed, 1, None);
        let images: Vec<DiskImage> = system.engines.iter().map(|engine| engine.disk().save()).collect();
        system.put_round("new");
        system.run(AT_REST);
        for (engine, image) in system.engines.iter().zip(&images) {
            engine.kill(Loss::Power);
            engine.disk().restore(image, "");
        }
        system.machines.forget_terms();
        (0..3).for_each(|rank| system.start_again(rank));
        system.heal();
        assert!(
            system.has_round("old")
                && system.named_as("WentBack").is_empty()
                && system.fault_texts().is_empty()
        );
    }
}

/// Such a frame was taken for a torn write, and the copy dropped it too.
#[test]
fn the_newest_write_outlives_damage_of_its_frame() {
    let system = two_of_three(3, 1, None);
    system.put_round("new");
    system.run(Duration::from_millis(150));
    let disk = system.engines[1].disk();
    for (log, bytes) in
        disk.files().iter().filter(|(path, _)| path.starts_with("vpools") && path.ends_with("/log"))
    {
        let has_changes = |block: &[u8]| block.starts_with(b"dfrm") && block[40..44] != [0; 4];
        let last =
            disk.bytes(log, 0..*bytes.min(&(1 << 20))).chunks(4096).rposition(has_changes).expect("a frame");
        assert!(disk.flip_bit(log, 8 * (4096 * last as u64 + 70)));
    }
    system.restart(2);
    system.heal();
    assert!(system.has_round("new"));
}

#[test]
fn a_stale_replica_stays_when_the_last_complete_one_is_given_up() {
    let system = two_of_three(4, 1, None);
    system.engines[1].kill(Loss::Power);
    system.put_round("new");
    system.engines[2].kill(Loss::Power);
    system.start_again(1);
    assert_eq!(system.give_up(2), 1);
    system.run(Duration::from_secs(3));
    for vpool in system.vpools() {
        assert_eq!(vpool.state, VpoolState::Lost);
        assert!(!system.replica_files(1, vpool.ordinal).is_empty());
    }
}

/// Cells and blocks may have gone back as well, and only their checksums tell.
#[test]
fn pools_are_scrubbed_after_an_engine_has_gone_back_and_not_after_a_restart() {
    let system = two_of_three(0, 1, None);
    let image = system.engines[1].disk().save();
    let passes = || system.hosted(2).iter().map(|target| target.usage().scrub.passes).sum::<u64>();
    system.put_round("new");
    system.run(AT_REST);
    let before = passes();
    for goes_back in [false, true] {
        if goes_back {
            system.put_back(1, &image);
        }
        system.restart(1);
        system.heal();
        system.run(AT_REST);
        assert_eq!(passes() > before, goes_back);
    }
}

#[test]
fn a_newer_replica_that_cannot_be_read_at_first_is_asked_again() {
    let system = forked(1, None);
    let (log, _) =
        system.replica_files(2, 0).into_iter().find(|(path, _)| path.ends_with("/log")).expect("a log");
    system.engines[2].disk().set_unlistable(log.replace("/log", "").leak());
    system.run(AT_REST);
    assert_eq!(system.accept_loss(Some(2)), Some(system.vpools().len() as u32 - 1));
    system.engines[2].disk().set_unlistable("nothing");
    system.await_fault("DATA FORKED: engine 2");
    assert!(system.named_as("Unread").is_empty());
}
