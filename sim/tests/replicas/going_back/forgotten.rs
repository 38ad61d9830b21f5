//! All replicas of the metadata go back, and the data does not.

use daos_dsm::rpc::members::Rebuild;
use daos_xstream::{BLOCK_BYTES, OpenOptions};

use super::*;

/// Cells of destroyed pools are gone after this time.
const SWEPT: Duration = Duration::from_secs(14);

impl System {
    fn all_images(&self) -> Vec<DiskImage> {
        self.engines.iter().map(|engine| engine.disk().save()).collect()
    }

    /// All engines crash, and one folder of each goes back.
    fn revert_all(&self, images: &[DiskImage], folder: &str) {
        for (engine, image) in self.engines.iter().zip(images) {
            engine.kill(Loss::Power);
            engine.disk().restore(image, folder);
        }
        (0..images.len()).for_each(|rank| self.start_again(rank));
    }

    fn data_paths(&self, rank: usize) -> Vec<String> {
        let paths = self.engines[rank].disk().files().into_iter().map(|(path, _)| path);
        paths.filter(|path| !path.starts_with("system") && !path.ends_with(".new")).collect()
    }

    /// Makes the pool. Returns the disks as they were when it was half made.
    fn make_observed(&self) -> Vec<DiskImage> {
        let node = self.sim.add_node(1);
        let service = Cell::new(Some(self.client(&node.env(0))));
        node.start(move |_| make_on(service.take().expect("one xstream"), vec![1, 2]));
        self.sim.run_until(AT_REST, || !self.data_paths(1).is_empty()).expect("it begins");
        let images = self.all_images();
        self.run(Duration::from_secs(2));
        images
    }
}

/// The cells of an unknown pool were swept, and a pool that seemed half made was removed whole.
#[test]
fn a_forgotten_pool_stays_until_it_is_destroyed() {
    for (copies, is_half_made) in [(1, false), (1, true), (0, true)] {
        let system = System::with_cores(0, &[1; 3], copies);
        let (before, half_made) = (system.all_images(), system.make_observed());
        let pool = system.do_task(async |_, service| service.pool_list().await.expect("a list")[0].uuid);
        let add_cell = async move |env: SimEnv| {
            let options =
                OpenOptions { create_new: true, size: BLOCK_BYTES as u64, ..OpenOptions::default() };
            env.media().open(&format!("cells/{pool}/0.0/cell"), options).await.expect("made");
        };
        system.sim.block_on(&system.engines[1], add_cell).expect("it ends");
        system.revert_all(if is_half_made { &half_made } else { &before }, "system");
        let files = system.data_paths(1);
        system.run(SWEPT);
        assert_eq!(system.data_paths(1), files);
        system.await_fault(&format!("engine 1, 2 keeps files of pool {pool}"));
        for force in [false, true] {
            let destroyed =
                system.do_task(async move |_, service| service.pool_destroy(Name::Uuid(pool), force).await);
            assert_eq!(destroyed.is_ok(), force);
        }
        system.run(SWEPT);
        assert_eq!((system.data_paths(1), system.fault_texts()), (Vec::new(), String::new()));
    }
}

#[test]
fn a_pool_that_was_really_half_made_goes() {
    let system = System::with_cores(0, &[1; 3], 1);
    system.revert_all(&system.make_observed(), "");
    system.run(AT_REST);
    assert_eq!((system.data_paths(1), system.fault_texts()), (Vec::new(), String::new()));
}

/// The only replica with the last writes was not in the table, and the next repair overwrote it.
#[test]
fn a_forgotten_move_is_a_fork() {
    let system = two_of_three(0, 1, None);
    let images = system.all_images();
    system.drain(2);
    system.heal();
    system.put_back(2, &images[2]);
    system.start_again(2);
    system.run(Duration::from_secs(4));
    assert_eq!(system.fault_texts(), "", "the table remembers that these replicas have left");
    system.put_round("new");
    system.put_back(1, &images[1]);
    system.revert_all(&images, "system");
    system.await_fault("DATA FORKED: engine 0");
    system.run(Duration::from_secs(3));
    assert_eq!(system.accept_loss(Some(0)), Some(system.vpools().len() as u32));
    system.heal();
    assert!(system.has_round("new"));
    assert_eq!(system.fault_texts(), "");
}

#[test]
fn the_vpools_of_a_forgotten_growth_survive_the_next_one() {
    let system = two_of_three(0, 1, None);
    let grow = || {
        system
            .do_task(async |_, service| service.pool_extend(name("tank"), vec![0]).await.expect("grown").uuid)
    };
    let (images, first) = (system.all_images(), system.vpools().len());
    let pool = grow().to_string();
    system.revert_all(&images, "system");
    let log = format!("/{first}/log");
    let digest = system.engines[0].disk().digest(&format!("vpools/{pool}{log}"));
    system.await_fault("UNKNOWN POOL: engine 0");
    system.run(Duration::from_secs(3));
    grow();
    let kept = system.data_paths(0).into_iter().find(|path| path.ends_with(&log) && !path.contains(&pool));
    assert_eq!(system.engines[0].disk().digest(&kept.expect("it was set aside")), digest);
}

/// An engine died while the pool was made, and the next attempt went without it.
#[test]
fn what_a_failed_creation_has_left_is_no_fork() {
    let system = System::with_cores(0, &[1; 3], 1);
    let (node, lost) = (system.sim.add_node(1), (system.leader() + 1) % 3);
    let service = Cell::new(Some(system.client(&node.env(0))));
    node.start(move |_| make(service.take().expect("one xstream")));
    let has_stamp = || system.data_paths(lost).iter().any(|path| path.ends_with(".stamp"));
    system.sim.run_until(AT_REST, has_stamp).expect("it begins");
    system.engines[lost].kill(Loss::Power);
    system.run(SWEPT + SWEPT);
    assert!(system.vpools().iter().all(|vpool| !vpool.replicas.contains(&(lost as u32))));
    system.start_again(lost);
    system.run(AT_REST);
    assert_eq!(system.fault_texts(), "");
}

/// Only the first replica of each new vpool was kept. The others passed for strays.
#[test]
fn metadata_from_the_middle_of_a_growth_removes_only_vpools_that_never_served() {
    for has_served in [true, false] {
        let system = two_of_three(0, 1, None);
        let logs =
            || (0..3).flat_map(|rank| system.data_paths(rank)).filter(|path| path.ends_with("/log")).count();
        let (node, before) = (system.sim.add_node(1), logs());
        system.wish(Rebuild::Stop(name("tank"))).expect("no replica moves");
        let service = Cell::new(Some(system.client(&node.env(0))));
        node.start(move |_| {
            let service = service.take().expect("one xstream");
            async move { drop(service.pool_extend(name("tank"), vec![0]).await.expect("grown")) }
        });
        system.sim.run_until(AT_REST, || logs() > before).expect("it begins");
        let images = system.all_images();
        system.run(Duration::from_secs(2));
        let grown = logs();
        system.machines.forget_terms();
        system.revert_all(&images, if has_served { "system" } else { "" });
        system.run(AT_REST);
        assert_eq!(logs(), if has_served { grown } else { before });
        assert_eq!(system.fault_texts().contains("UNKNOWN POOL"), has_served);
    }
}

/// The table had some replicas as empty, and their stamps named no new term. So the older primary overwrote them.
#[test]
fn a_forgotten_repair_within_one_term_is_a_fork() {
    let system = two_of_three(0, 1, None);
    // The vpools that are repaired last are at home on engine 2, so their terms go on.
    system.engines[1].kill(Loss::Power);
    system.await_vpools(|vpools| vpools.iter().all(|vpool| vpool.in_sync == [2]));
    system.run(Duration::from_secs(1));
    system.wish(Rebuild::Start(name("tank"))).expect("started");
    system.sim.run_until(AT_REST, || !system.data_paths(0).is_empty()).expect("it begins");
    let images = system.all_images();
    system.heal();
    system.put_round("new");
    system.put_back(2, &images[2]);
    system.revert_all(&images, "system");
    system.await_fault("DATA FORKED: engine 0");
    system.run(Duration::from_secs(3));
    assert_eq!(system.accept_loss(Some(0)), Some(system.vpools().len() as u32));
    system.heal();
    assert!(system.has_round("new"));
    assert_eq!(system.fault_texts(), "");
}

/// Engines that had failed at the end of the creation never heard that it was complete, and their files were removed.
#[test]
fn engines_that_have_missed_the_end_of_a_creation_keep_the_pool() {
    for (copies, has_new_leader) in [(1, false), (0, true)] {
        let system = System::with_cores(0, &[1; 3], copies);
        let fail = |folder| system.engines.iter().for_each(|engine| engine.disk().set_unlistable(folder));
        fail("complete");
        let half_made = system.make_observed();
        assert!(!system.data_paths(1).iter().any(|path| path.starts_with("complete")));
        fail("nothing");
        if has_new_leader {
            system.restart(system.leader());
        }
        system.run(AT_REST);
        system.revert_all(&half_made, "system");
        system.await_fault("engine 1, 2 keeps files of pool");
    }
}
