//! Who must not join: an incarnation that has ended, and an engine that cannot list its replicas.

use daos_dsm::rpc::{
    control::encode,
    engine::{Join, Present, procedure},
    hosting, module,
};
use daos_xstream::rpc::{Call, Opcode};

use super::*;

/// The status with which the leader answers an engine.
pub(super) fn ask_leader(system: &System, opcode: Opcode, body: Vec<u8>) -> Result<(), Status> {
    let (engine, leader) = (system.sim.add_node(1), system.engines[system.leader()].address(0));
    engine.trust();
    let asked = system.sim.block_on(&engine, async move |env| {
        let endpoint = Endpoint::new(&env, EndpointConfig::default());
        let peer = endpoint.connect(&leader).await.expect("connected");
        let call = Call { opcode, timeout: Duration::from_secs(5), ..Call::default() };
        endpoint.call(peer, &call, &[&body]).await.map(drop).map_err(|error| error.status())
    });
    asked.expect("it ends")
}

/// The report that an engine sends now.
fn report_of(system: &System, rank: usize) -> Vec<u8> {
    let (node, config) = (&system.engines[rank], system.owner.config(rank));
    let host = node.env(0).locals().get::<daos_dsm_target::Host<SimEnv>>().expect("it runs");
    let join = Join {
        drive_faults: None,
        rank: rank as u32,
        storage: config.storage,
        life: host.life(),
        fault_domain: config.fault_domain,
        bytes: 0,
        targets: (0..CORES).map(|core| vec![node.address(core)]).collect(),
        copies: 1,
        feature_level: daos_dsm::rpc::engine::FEATURE_LEVEL,
    };
    let join = join.with_capacity(node.env(0).media().capacity());
    encode(&Present { join, epoch_us: 0, revoked_us: 0, unreached: Vec::new(), may_hold_data: false })
}

#[test]
fn a_late_report_does_not_bring_back_an_engine_that_has_stopped() {
    let system = System::new(0, ENGINES);
    let rank = system.followers()[0];
    let late = report_of(&system, rank);
    system.stop_in_order(rank);
    let answer = ask_leader(&system, Opcode::new(module::ENGINE, procedure::JOIN), late);
    assert_eq!(answer, Err(Status::STALE_HANDLE));
}

#[test]
fn a_late_report_does_not_offer_a_drive_that_has_left() {
    let system = System::new(0, ENGINES).with_drives(&[daos_drives::Roles::ALL; 2]);
    let offered = || system.do_task(async |_, service| service.storage_query().await.expect("told").bytes);
    let rank = system.followers()[0];
    let (late, before) = (report_of(&system, rank), offered());
    let begun = system.sim.block_on(&system.engines[rank], async |env| {
        let manager = env.locals().get::<daos_drives::Manager<SimEnv>>().expect("it has drives");
        manager.set_leaving(manager.reports().await[0].label.drive, true).await
    });
    assert_eq!(begun.expect("it ends"), Ok(()));
    system.run(Duration::from_secs(1));
    let after_report = || {
        ask_leader(&system, Opcode::new(module::ENGINE, procedure::JOIN), late.clone())
            .expect("the same incarnation");
        offered()
    };
    assert_eq!(after_report(), before / 6 * 5);
    system.sim.plant(daos_dsm_control::LATE_OFFER);
    assert_eq!(after_report(), before);
}

#[test]
fn a_late_join_of_an_ended_incarnation_moves_no_primary() {
    let system = System::new(0, ENGINES);
    system.make_pool(&[0, 1, 2]);
    let rank = system.followers()[0];
    let late = report_of(&system, rank);
    system.engines[rank].freeze(Duration::from_secs(4));
    system.run(Duration::from_secs(6));
    system.await_rest();
    system.owner.takeovers.take();
    let answer = ask_leader(&system, Opcode::new(module::ENGINE, procedure::JOIN), late);
    system.run(Duration::from_secs(1));
    assert_eq!((answer, system.owner.takeovers.take()), (Err(Status::STALE_HANDLE), Vec::new()));
}

#[test]
fn a_new_system_does_not_take_in_an_engine_that_cannot_list_its_replicas() {
    // The last one has no copy of the metadata.
    let (system, others) = (System::new(0, 8), Vec::from_iter(0..7));
    system.make_pool(&[5, 6, 7]);
    system.engines.iter().for_each(|engine| engine.kill(Loss::Power));
    system.owner.starts.set(0);
    system.replace_disks(&others);
    system.engines[7].restart();
    system.engines[7].disk().set_unlistable(hosting::FOLDER);
    system.machines.start(7);
    system.run(Duration::from_secs(15));
    assert_eq!(system.owner.starts.get(), others.len() as u64);
}

#[test]
fn an_engine_that_cannot_list_its_replicas_hands_them_over_before_it_stops() {
    let taken_over = |is_unlistable: bool| {
        let system = System::new(0, ENGINES);
        system.make_pool(&[0, 1, 2]);
        let rank = *system.followers().iter().find(|rank| **rank < 3).expect("the pool has a follower");
        if is_unlistable {
            system.engines[rank].disk().set_unlistable(hosting::FOLDER);
        }
        system.owner.takeovers.take();
        system.stop_in_order(rank);
        system.owner.takeovers.take().len()
    };
    let usual = taken_over(false);
    assert!(usual > 0);
    assert_eq!(taken_over(true), usual);
}
