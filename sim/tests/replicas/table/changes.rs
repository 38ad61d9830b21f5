//! A pool gets another redundancy, or more engines, while it serves.

use daos_dsm::rpc::redundancy::PoolProperty;

use super::*;

fn set_rd_fac(system: &System, rd_fac: u8, force: bool) -> Result<(), Status> {
    system.do_task(async move |_, service| {
        let set = service.pool_set_property(name("tank"), PoolProperty::RdFac(rd_fac), force).await;
        set.map(drop).map_err(|error| error.status())
    })
}

#[test]
fn a_pool_without_copies_gets_two_and_loses_them_again() {
    for seed in seeds_of(0..2) {
        let system = System::with_copies(seed, 5, 0);
        let told = begin_writing(&system);
        system.run(Duration::from_secs(1));
        assert_eq!(set_rd_fac(&system, 5, false), Err(Status::INVALID), "there are too few engines");
        set_rd_fac(&system, 2, false).expect("it is raised");
        system.await_rest();
        assert!(system.vpools().iter().all(|vpool| vpool.in_sync.len() == 3));
        let lost = &system.followers()[..2];
        lost.iter().for_each(|rank| system.engines[*rank].kill(Loss::Power));
        system.run(Duration::from_secs(5));
        assert!(system.primaries().iter().all(Option::is_some));
        lost.iter().for_each(|rank| system.start_again(*rank));
        system.await_rest();
        assert_eq!(set_rd_fac(&system, 0, false), Err(Status::IN_USE), "a container may count on its copies");
        set_rd_fac(&system, 0, true).expect("it is lowered");
        system.await_rest();
        assert!(system.vpools().iter().all(|vpool| vpool.replicas.len() == 1));
        system.check_files();
        check_all(&system, &told);
    }
}

/// All power fails while the files of a pool move to where a table has them.
#[test]
fn a_first_rd_fac_that_is_cut_short_loses_nothing() {
    for seed in 0..4 {
        let system = System::with_copies(seed, ENGINES, 0);
        let told = begin_writing(&system);
        system.run(Duration::from_secs(1));
        let admin = system.sim.add_node(1);
        let service = Rc::new(system.client(&admin.env(0)));
        admin.start(|_| {
            let service = service.clone();
            async move { drop(service.pool_set_property(name("tank"), PoolProperty::RdFac(1), false).await) }
        });
        system.run(Duration::from_millis(seed * 20 + system.sim.choose(20)));
        admin.kill(Loss::Process);
        (0..ENGINES).for_each(|rank| system.restart(rank));
        system.run(Duration::from_secs(5));
        set_rd_fac(&system, 1, false).expect("it is raised");
        system.await_rest();
        system.check_files();
        check_all(&system, &told);
    }
}

/// The leader dies when a growth has made some files. One engine that has some may stay away until the pool has grown in another way.
#[test]
fn a_growth_that_is_cut_short_leaves_no_files() {
    for grows_meanwhile in [false, true] {
        let system = System::new(0, 5);
        let (leader, followers) = (system.leader(), system.followers());
        system.make_pool(&followers[..2]);
        let (first, second) = (followers[2], followers[3]);
        let admin = system.sim.add_node(1);
        let service = Rc::new(system.client(&admin.env(0)));
        admin.start(|_| {
            let service = service.clone();
            async move { drop(service.pool_extend(name("tank"), vec![first as u32]).await) }
        });
        let has_files = || (4..6).any(|ordinal| !system.replica_files(first, ordinal).is_empty());
        system.sim.run_until(Duration::from_secs(5), has_files).expect("it makes vpools");
        admin.kill(Loss::Process);
        system.engines[first].kill(Loss::Process);
        system.restart(leader);
        system.run(Duration::from_secs(6));
        if grows_meanwhile {
            let ranks = vec![second as u32];
            system.do_task(async |_, service| service.pool_extend(name("tank"), ranks).await.expect("grown"));
        }
        system.start_again(first);
        system.run(Duration::from_secs(2));
        system.await_rest();
        assert_eq!(system.vpools().len(), if grows_meanwhile { 6 } else { 4 });
        system.check_files();
    }
}
