//! A program may stop driving its client while requests wait for a batch.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    access::Identity,
    client::{Caller, ClientConfig, Service},
};
use daos_dsm_control::ServiceConfig;
use daos_xstream::{
    Class, Defect, Env, Spawn, join_all,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_sim::{Config, Simulation};

use crate::several::{make, open, put};

const EXPIRED_DRAFT: Defect = Defect::Named("expired-draft");
const PUTS: usize = 100;

/// Launches puts, and computes for longer than a call may take. Returns how many succeed.
fn puts_around_a_stall(seed: u64, defect: Option<Defect>) -> usize {
    let sim = Simulation::new(seed, Config::default());
    defect.into_iter().for_each(|defect| sim.plant(defect));
    let (engine, client) = (sim.add_node(1), sim.add_node(1));
    daos_sim_engine::start(&sim, &engine, 1, &ServiceConfig::default());
    let endpoint = Endpoint::new(&client.env(0), EndpointConfig::default());
    let caller = Caller::new(endpoint.clone(), ClientConfig::new(Identity { uid: 1000, gid: 1000 }));
    let service = Service::new(caller, vec![engine.address(0)]);
    let io = sim.block_on(&client, |_| async move {
        make(&service).await;
        let io = open(&service).await.0.objects();
        assert!(put(&io, 0, "first", 0).await);
        io
    });
    let (io, written) = (io.expect("it ends"), Rc::new(Cell::new(None)));
    let result = written.clone();
    client.env(0).scheduler().spawn(Class::Foreground, "puts", async move {
        let keys = Vec::from_iter((0..PUTS).map(|number| number.to_string()));
        let results = join_all(keys.iter().map(|key| put(&io, 0, key, 1))).await;
        result.set(Some(results.into_iter().filter(|is_written| *is_written).count()));
    });
    sim.run_until(Duration::from_secs(1), || endpoint.is_gathering()).expect("requests are gathered");
    client.freeze(Duration::from_secs(70));
    sim.run_until(Duration::from_secs(200), || written.get().is_some()).expect("all puts end");
    written.get().expect("they have ended")
}

#[test]
fn time_in_a_stalled_batch_does_not_count_against_a_call() {
    (0..4).for_each(|seed| assert_eq!(puts_around_a_stall(seed, None), PUTS, "seed {seed}"));
    assert!(puts_around_a_stall(0, Some(EXPIRED_DRAFT)) < PUTS, "nobody notices the canary");
}
