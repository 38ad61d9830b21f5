//! Engines that are taken out for good. The first seven have metadata replicas.

use daos_dsm::{client::DsmError, rpc::members::Rebuild};
use daos_dsm_control::{REUSED_RANK, SystemUsage, enrol};

use super::{parity::Coded, *};

fn remove(system: &System, rank: u32) -> Result<(), DsmError> {
    system.do_task(async move |_, service| service.members_remove(rank).await)
}

fn is_refused(system: &System, rank: u32, advice: &str) -> bool {
    remove(system, rank).is_err_and(|error| error.to_string().contains(advice))
}

/// What the alerts count: engines that are missing or excluded.
fn absent(system: &System) -> u64 {
    let usage = SystemUsage::of(&system.engines[system.leader()].env(0));
    usage.missing + usage.excluded
}

fn rank_for(system: &System, storage: Uuid) -> Result<u32, Status> {
    let (node, config) = (system.sim.add_node(1), system.owner.config(7).system.expect("a member"));
    node.trust();
    let rank = system.sim.block_on(&node, async move |env| {
        enrol(&Endpoint::new(&env, EndpointConfig::default()), &config, storage).await
    });
    rank.expect("it ends").map_err(|refusal| refusal.status)
}

#[test]
fn neither_the_rank_nor_the_storage_comes_back() {
    for is_planted in [false, true] {
        let system = System::with_cores(0, &[1; 8], 1);
        if is_planted {
            system.sim.plant(REUSED_RANK);
        }
        assert!(
            is_refused(&system, 0, "set-replicas")
                && is_refused(&system, 7, "drain 7")
                && is_refused(&system, 8, "no engine")
        );
        system.drain(7);
        remove(&system, 7).expect("removed while it runs");
        system.run(Duration::from_secs(1));
        assert_eq!((system.members().len(), absent(&system)), (7, 0));
        assert_eq!(rank_for(&system, system.owner.config(7).storage), Err(Status::EXISTS));
        assert_eq!(rank_for(&system, Uuid::from_u128(999)), Ok(if is_planted { 7 } else { 8 }));
    }
}

#[test]
fn a_pool_outlives_all_its_first_engines() {
    let system = System::with_cores(0, &[1; 9], 1);
    system.make_pool(&[7, 8]);
    system.do_task(async |_, service| {
        open(&service).await.put(EPOCH_NOW, b"key", b"value").await.expect("written");
        service.pool_extend(name("tank"), vec![0, 1]).await.expect("extended");
    });
    for rank in [8, 7] {
        system.drain(rank);
        system.stop_in_order(rank);
        assert_eq!(absent(&system), 0, "a drained engine is not missed");
        remove(&system, rank as u32).expect("removed");
    }
    system.wish(Rebuild::Stop(name("tank"))).expect("paused");
    system.wish(Rebuild::Start(name("tank"))).expect("resumed");
    (0..7).for_each(|rank| system.restart(rank));
    system.run(Duration::from_secs(5));
    system.await_healthy();
    assert_eq!((system.members().len(), absent(&system)), (7, 0));
    remove(&system, 7).expect("a repeat changes nothing");
    system.wish(Rebuild::Reintegrate(vec![7])).expect_err("it is gone");
    system.drain(0);
    system.do_task(async |_, service| {
        assert!(open(&service).await.get(EPOCH_NOW, b"key").await.expect("read").value().is_some());
        assert_eq!(service.members_removed().await.expect("an answer"), [7, 8]);
        service.pool_destroy(name("tank"), true).await.expect("destroyed");
        assert!(service.findings().await.expect("an answer").is_empty());
    });
}

#[test]
fn the_cells_of_a_lost_engine_are_repaired_after_its_removal() {
    let mut coded = Coded::within(System::with_cores(0, &[1; 8], 1), 5..8, "EC_2P1GX");
    coded.write(0..4 << 20, 1 << 20).expect("written");
    assert!(coded.after(2).bytes > 0);
    let system = &coded.system;
    system.engines[7].kill(Loss::Power);
    assert_eq!(system.give_up(7), 0);
    remove(system, 7).expect("removed");
    system.await_healthy();
    assert_eq!(coded.after(8).degraded_bytes, 0);
    system.engines[6].kill(Loss::Power);
    coded.read().expect("all is there");
}
