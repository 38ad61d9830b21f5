//! An engine died, and no command said on which machine it had run.

use std::time::Duration;

use daos_dsm::rpc::machines::Machines;
use daos_xstream_sim::Loss;

use crate::several::Engines;

fn machines(system: &Engines) -> Machines {
    system.sim.run_for(Duration::from_secs(5)).expect("it goes on");
    let node = system.sim.add_node(1);
    let service = system.client(&node.env(0));
    system
        .sim
        .block_on(&node, |_| async move { service.machines().await })
        .expect("it ends")
        .expect("an answer")
}

#[test]
fn the_machine_of_a_dead_engine_is_known_to_the_next_leader() {
    let system = Engines::described(1);
    let before = machines(&system);
    for rank in 0..3 {
        let machine = before.of(rank).expect("a machine");
        assert_eq!(machine.host, Some(format!("host{rank}")));
        assert!(machine.address.is_some() && machine.version.is_some() && machine.targets == Some(2));
    }
    let leader = (0..3).find(|rank| system.leads(*rank)).expect("a leader");
    system.engines[leader].kill(Loss::Power);
    assert_eq!(machines(&system), before);
}

#[test]
fn an_engine_that_has_not_described_its_machine_has_its_fault_path() {
    let system = Engines::new(1);
    let dead = system.followers()[0];
    let path = machines(&system).of(dead as u32).expect("a machine").fault_path.clone();
    system.engines[dead].kill(Loss::Power);
    assert_eq!(machines(&system).of(dead as u32).expect("a machine").to_string(), path);
}
