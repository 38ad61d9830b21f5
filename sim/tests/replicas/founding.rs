//! A lone engine becomes a system, with power cuts on its way.

use daos_dsm_rdb::group::canaries::STALE_FOUNDING;
use daos_xstream::{CoreId, Defect};

use super::*;

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Alone,
    Founding,
    Member,
}

struct Growing {
    node: Node,
    stage: Cell<Stage>,
    outcome: RefCell<Option<Result<(), Refusal>>>,
}

impl Owner for Growing {
    fn config(&self, rank: usize) -> ServiceConfig {
        let config =
            daos_sim_engine::member(std::slice::from_ref(&self.node), rank, &ServiceConfig::default());
        let system = config.system.clone().filter(|_| self.stage.get() == Stage::Member);
        ServiceConfig { system, founds: self.stage.get() == Stage::Founding, ..config }
    }

    fn started(&self, env: SimEnv, _: usize, result: Result<(), Refusal>) -> Then {
        if env.core() == CoreId(0) {
            self.outcome.replace(Some(result));
        }
        Box::pin(async {})
    }

    fn takes_over(&self, _: usize, _: VpoolName) {}
}

/// Clients write throughout. The first founding is not committed, and the engine goes on alone for a while.
fn keeps_all(seed: u64, defect: Option<Defect>) -> bool {
    let mut system = System::with_cores(seed, &[ENGINES as u32 * CORES], 0);
    defect.inspect(|defect| system.sim.plant(*defect));
    let node = system.engines[0].clone();
    let growing = Rc::new(Growing { node: node.clone(), stage: Stage::Alone.into(), outcome: None.into() });
    system.machines = Machines::new(&system.engines, Rc::downgrade(&(growing.clone() as Rc<dyn Owner>)));
    node.kill(Loss::Power);
    system.replace_disks(&[0]);
    let begin = |stage| {
        node.kill(Loss::Power);
        node.restart();
        growing.stage.set(stage);
        growing.outcome.take();
        system.machines.start(0);
    };
    let start = |stage| {
        begin(stage);
        system
            .sim
            .run_until(Duration::from_secs(20), || growing.outcome.borrow().is_some())
            .expect("it starts");
        growing.outcome.take().expect("an outcome")
    };
    start(Stage::Alone).expect("it serves");
    let (told, watcher) = (begin_writing(&system), system.sim.add_node(1).env(0));
    let clock = watcher.clock();
    system.run(Duration::from_millis(200));
    let begun = clock.now();
    start(Stage::Founding).expect("it founds");
    let taken = clock.now().since(begun);
    start(Stage::Alone).expect("it may stay alone");
    system.do_task(async |_, service| {
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        let label = Some("later".parse().expect("a label"));
        pool.container_create(label, ContainerProperties::default(), None).await.expect("a container");
    });
    for eighths in 1..8 {
        begin(Stage::Founding);
        system.run(taken * eighths / 8);
    }
    start(Stage::Founding).expect("it founds");
    start(Stage::Member).expect("it joins itself");
    system.run(Duration::from_secs(2));
    check_all(&system, &told);
    assert_eq!(start(Stage::Alone).map_err(|refusal| refusal.status), Err(Status::NOT_PERMITTED));
    start(Stage::Founding).expect("it keeps the system that has run");
    start(Stage::Member).expect("it joins itself");
    system.do_task(async |_, service| {
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        pool.container_open(name("later"), OpenOptions::READ).await.is_ok()
    })
}

#[test]
fn a_lone_engine_becomes_a_system_with_its_data_and_handles() {
    seeds_of(0..8).for_each(|seed| assert!(keeps_all(seed, None), "seed {seed}"));
    assert!(!keeps_all(0, Some(STALE_FOUNDING)));
}
