//! Moves and repairs that meet a late order, a loss of all power, a small engine, or a corrupt log.

use daos_dsm::rpc::{hosting::HostOrder, target::Order};
use daos_dsm_target::Host;

use super::*;

/// A key-value store in the first vpool.
async fn first_store(service: &Service<SimEnv>) -> Kv<Container<SimEnv>> {
    let container = container(service).await;
    Kv::open(&container, object_in(&container, ObjectType::KeyValue, 0)).expect("a KV")
}

fn put(system: &System, value: &'static [u8]) {
    system.do_task(async move |_, service| {
        first_store(&service).await.put(EPOCH_NOW, b"key", value).await.expect("written");
    });
}

fn get(system: &System) -> Vec<u8> {
    system.do_task(async |_, service| {
        first_store(&service).await.get(EPOCH_NOW, b"key").await.expect("read").value().expect("a value")
    })
}

/// The first vpool leaves its engine and returns. Then an order of the time in between arrives.
#[test]
fn a_late_removal_spares_a_replica_that_has_returned() {
    check_with_canary(Bug::LateRemoval, |seed, bug| {
        let system = System::with_cores(seed, &[1; ENGINES], 1);
        system.make_pool(&[0, 1, 2]);
        put(&system, b"kept");
        system.drain(0);
        let terms = (1..ENGINES).flat_map(|rank| system.hosted(rank)).filter_map(|primary| primary.term());
        let terms: Vec<_> = terms.collect();
        system.wish(Rebuild::Reintegrate(vec![0])).expect("it may return");
        system.await_rest();
        assert!(system.places().iter().any(|(_, rank)| *rank == 0));
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        let remove = async move |env: SimEnv| {
            for (vpool, term) in terms {
                let order = Order::Hosted { vpool, term, order: HostOrder::Remove };
                Host::of(&env).await.obey(order).await.expect("an answer");
            }
        };
        system.sim.block_on(&system.engines[0], remove).expect("it ends");
        system.check_files();
        assert_eq!(get(&system), b"kept");
    });
}

/// All power fails while a vpool has three folders: a stale one, the primary's, and half a new one. The primary's engine starts last.
#[test]
fn the_oldest_folder_does_not_serve_because_it_starts_first() {
    check_with_canary(Bug::StaleHeir, |seed, bug| {
        let system = System::with_cores(seed, &[1; 5], 1);
        system.make_pool(&[0, 1, 2, 3, 4]);
        fill(&system, vec![0], 8 * MIB);
        put(&system, b"old");
        system.engines[system.partner(0)].kill(Loss::Power);
        system.run(Duration::from_secs(8));
        put(&system, b"new");
        system.engines.iter().for_each(|engine| engine.disk().set_speed(16 * MIB));
        system.wish(Rebuild::Start(name("tank"))).expect("it begins");
        let has_three = || (0..5).filter(|rank| !system.replica_files(*rank, 0).is_empty()).count() == 3;
        system.sim.run_until(Duration::from_secs(10), has_three).expect("the repair begins");
        system.engines.iter().for_each(|engine| engine.kill(Loss::Power));
        system.engines.iter().for_each(|engine| engine.disk().set_speed(4096 * MIB));
        bug.into_iter().for_each(|bug| system.plant_in_table(bug));
        (1..5).for_each(|rank| system.start_again(rank));
        system.run(Duration::from_secs(10));
        let vpool = system.vpools().remove(0);
        assert_eq!((vpool.primary, vpool.in_sync), (None, vec![0]));
        system.start_again(0);
        system.await_rest();
        assert_eq!(get(&system), b"new");
        system.check_files();
    });
}

/// A pool of two engines loses one. The only other engine is empty, and has room for three of the twenty replicas.
#[test]
fn many_repairs_do_not_overfill_an_empty_engine() {
    check_with_canary(Bug::ForgottenReserve, |seed, bug| {
        let system = System::with_cores(seed, &[10; ENGINES], 1);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.owner.bytes.set(100 * MIB);
        system.restart(2);
        system.run(Duration::from_secs(8));
        system.make_pool(&[0, 1]);
        system.engines[1].kill(Loss::Power);
        system.run(Duration::from_secs(8));
        system.wish(Rebuild::Start(name("tank"))).expect("it begins");
        system.run(Duration::from_secs(10));
        assert_eq!((0..20).filter(|ordinal| !system.replica_files(2, *ordinal).is_empty()).count(), 3);
        fill(&system, (0..20).collect(), 4096);
    });
}

/// The primary's log is corrupt while its secondary moves. The new replica got the damage, and the sound one was removed.
#[test]
fn a_new_replica_does_not_depend_on_a_corrupt_log() {
    check_with_canary(Bug::SpreadLog, |seed, bug| {
        let system = System::with_cores(seed, &[1; ENGINES], 1);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.make_pool(&[0]);
        system.run(Duration::from_secs(5));
        put(&system, b"only in the log");
        put(&system, b"newest");
        let (disk, files) = (system.engines[0].disk(), system.replica_files(0, 0));
        let (log, size) = files.iter().find(|(path, _)| path.ends_with("/log")).expect("a log");
        let place = disk.bytes(log, 0..*size).windows(15).position(|bytes| bytes == b"only in the log");
        assert!(disk.flip_bit(log, 8 * place.expect("the value was logged") as u64));
        system.drain(system.partner(0));
        system.engines[0].kill(Loss::Power);
        system.run(Duration::from_secs(8));
        assert_eq!(get(&system), b"newest");
    });
}

/// Three engines have room for 33 replicas, and the pool needs 32. Moves under way counted twice, and the drain was refused.
#[test]
fn moves_under_way_do_not_count_against_a_drain() {
    let system = System::with_cores(0, &[4; 5], 1);
    system.owner.bytes.set(11 * 32 * MIB);
    (0..5).for_each(|rank| system.restart(rank));
    system.run(Duration::from_secs(10));
    system.make_pool(&[0, 1, 2, 3]);
    fill(&system, (0..16).collect(), 8 * MIB);
    system.engines.iter().for_each(|engine| engine.disk().set_speed(32 * MIB));
    system.wish(Rebuild::Drain(vec![0])).expect("it may go");
    system.await_vpools(|vpools| vpools.iter().filter(|vpool| vpool.replicas.len() > 2).count() > 1);
    // Engine 4 has nothing, but naming it has the room checked again.
    system.wish(Rebuild::Drain(vec![0, 4])).expect("the others have room");
}
