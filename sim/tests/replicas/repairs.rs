//! The next fault does not wait until the last one is repaired.

use std::{
    io,
    sync::{Arc, Mutex},
};

use daos_dsm::rpc::members::Rebuild;

use super::*;

/// An engine is lost while clients write. The one that takes over is lost as soon as it has served for a moment. Returns how much is lost.
fn lost_with_heir(seed: u64, bug: Option<Bug>) -> usize {
    let system = System::with_copies(seed, 5, 2);
    let told = begin_writing(&system);
    system.run(Duration::from_secs(4));
    bug.into_iter().for_each(|bug| system.sim.plant(bug));
    let lost = seed as usize % 5;
    // Its last writes reach one copy only.
    let (ordinal, second) = (lost as u32 * CORES, system.partners(lost)[1]);
    system.sim.partition(&system.engines[lost], &system.engines[second]);
    system.run(Duration::from_millis(50));
    system.engines[lost].kill(Loss::Power);
    system.sim.heal_all();
    let before = system.owner.takeovers.borrow().len();
    let heir = || {
        let takeovers = system.owner.takeovers.borrow();
        takeovers[before..].iter().find(|(_, vpool)| vpool.ordinal == ordinal).map(|(rank, _)| *rank)
    };
    system.sim.run_until(Duration::from_secs(10), || heir().is_some()).expect("a secondary takes over");
    let values = told.values.borrow().clone();
    system.sim.run_until(Duration::from_secs(10), || *told.values.borrow() != values).expect("it serves");
    system.run(Duration::from_millis(system.sim.choose(20)));
    system.engines[heir().expect("it runs")].kill(Loss::Power);
    system.run(Duration::from_secs(12));
    // A call may have met both faults.
    told.longest.take();
    lost_by(&system, &told)
}

/// With two copies the second was struck off when the first took over, until it had caught up. One more loss in that time lost everything.
#[test]
fn the_second_copy_can_serve_throughout_a_takeover() {
    let is_survived = |seed: &u64| {
        let lost = AssertUnwindSafe(|| lost_with_heir(*seed, Some(Bug::ForgottenLevelling)));
        catch_unwind(lost).is_ok_and(|lost| lost == 0)
    };
    // Few seeds have a write in flight that matters, and each change of a message makes them others.
    let telling = (0..200).find(|seed| !is_survived(seed)).expect("nobody notices the canary");
    assert!((0..5).chain([telling]).all(|seed| lost_with_heir(seed, None) == 0));
}

/// Blocks decayed that nobody read. Then the holder of their copy started again, and was made equal: damage covered the only good bytes.
#[test]
fn what_has_decayed_does_not_cover_a_copy_that_catches_up() {
    const BYTES: usize = 6 << 20;
    let survives = |bug: Option<Bug>| {
        let system = System::new(0, ENGINES);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.do_task(|_, service| make(service));
        system.run(Duration::from_secs(5));
        let bytes: Vec<u8> = (0..BYTES).map(|at| (at * at / 999) as u8).collect();
        let data = IoBuffer::copy_of(&bytes);
        system
            .do_task(async move |_, service| array(&service).await.write(EPOCH_NOW, 0, data).await.1)
            .expect("written");
        let holder = system.partner(0);
        assert!(damage_files(&system, &files_of(&system, 0..1, Role::Primary, "/blocks")) > 8);
        system.restart(holder);
        system.run(Duration::from_secs(15));
        system.do_task(async move |_, service| {
            let (read, outcome) =
                array(&service).await.read(EPOCH_NOW, 0, IoBuffer::zeroed(bytes.len())).await;
            outcome.is_ok() && read.as_slice() == bytes
        })
    };
    assert!(survives(None) && !survives(Some(Bug::SpreadDecay)));
}

/// Blocks decayed while their only copy moved to another engine. The new copy got the damage, and the old one went (seed 14250).
#[test]
fn what_decays_while_its_copy_moves_is_not_lost() {
    const BYTES: usize = 6 << 20;
    let survives = |after_ms: u64, bug: Option<Bug>| {
        let system = System::new(0, ENGINES);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.do_task(|_, service| make_on(service, vec![0]));
        let bytes: Vec<u8> = (0..BYTES).map(|at| (at * at / 999) as u8).collect();
        let data = IoBuffer::copy_of(&bytes);
        system
            .do_task(async move |_, service| array(&service).await.write(EPOCH_NOW, 0, data).await.1)
            .expect("written");
        let old = system.partner(0);
        system.wish(Rebuild::Drain(vec![old as u32])).expect("it may go");
        let new = system.engines[ENGINES - old].disk();
        let has_begun = || new.files().iter().any(|(path, _)| path.starts_with("vpools/"));
        system.sim.run_until(Duration::from_secs(10), has_begun).expect("the copy moves");
        system.run(Duration::from_millis(after_ms));
        assert!(damage(&system, &system.engines[..1], "vpools/", "/blocks") > 8);
        system.drain(old);
        // The new copy has to have it.
        system.run(Duration::from_secs(3));
        system.engines[0].kill(Loss::Power);
        system.run(Duration::from_secs(10));
        system.do_task(async move |_, service| {
            let (read, outcome) = array(&service).await.read(EPOCH_NOW, 0, IoBuffer::zeroed(BYTES)).await;
            outcome.is_ok() && read.as_slice() == bytes
        })
    };
    assert!([0, 3, 10].into_iter().all(|after_ms| survives(after_ms, None)));
    assert!(!survives(0, Some(Bug::SpreadDecay)), "nobody notices decay that spreads");
}

/// Each new primary looked for the leader at its first call, and waited two seconds for each dead engine before it in the list.
#[test]
fn the_first_call_to_a_new_primary_waits_for_no_dead_engine() {
    let system = System::with_copies(0, 5, 2);
    system.do_task(|_, service| make(service));
    let client = system.sim.add_node(1);
    let service = system.client(&client.env(0));
    let kv = system.sim.block_on(&client, async move |_| open(&service).await).expect("it ends");
    system.run(Duration::from_secs(3));
    system.engines[0].kill(Loss::Power);
    system.run(Duration::from_secs(8));
    let took = system.sim.block_on(&client, async move |env| {
        let begun = env.clock().now();
        for key in 0..40 {
            kv.put(EPOCH_NOW, &[key], b"value").await.expect("written");
        }
        env.clock().now().since(begun)
    });
    let took = took.expect("it ends");
    assert!(took < Duration::from_secs(2), "{took:?}");
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("one thread").write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// After a crash the scrubber compared a heap with a replica that awaited its partial resync, and blamed the replica's device.
#[test]
fn a_replica_that_awaits_its_resync_is_not_reported_as_corrupt() {
    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone()).finish();
    let _logging = tracing::subscriber::set_default(subscriber);
    let scrub = ScrubConfig { period: Duration::from_secs(1), ..ScrubConfig::default() };
    let system = System::scrubbed(0, ENGINES, 1, scrub);
    let told = begin_writing(&system);
    system.run(Duration::from_secs(1));
    told.stops.set(true);
    system.run(Duration::from_millis(100));
    // The last engine loses its lease, and checkpoints without its replica.
    for engine in &system.engines {
        engine.kill(Loss::Power);
        system.run(Duration::from_secs(2));
    }
    system.engines.iter().for_each(Node::restart);
    (0..ENGINES).for_each(|rank| system.machines.start(rank));
    system.run(Duration::from_secs(15));
    assert_eq!(lost_by(&system, &told), 0);
    let log = String::from_utf8_lossy(&log.0.lock().expect("one thread")).into_owned();
    assert!(!log.contains("check the device"), "{log}");
}
