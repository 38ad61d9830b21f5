//! Machines on which engines run.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    pin::Pin,
    rc::{Rc, Weak},
    sync::Arc,
};

use daos_drives::{Manager, simulated::SimDrive};
use daos_dsm::{pool_map::TargetId, rpc::hosting::VpoolName};
use daos_dsm_base::{
    refusal::Refusal,
    replication::mirroring::{Mirror, MirrorNews, Replicas, Replication, Work},
};
use daos_dsm_control::ServiceConfig;
use daos_xstream::{CoreId, Env, rpc::Endpoint};
use daos_xstream_sim::{Node, SimEnv};
use uuid::Uuid;

/// What an xstream does once its services have started, or have not.
pub type Then = Pin<Box<dyn Future<Output = ()>>>;

/// Whoever has the machines.
pub trait Owner {
    /// How the engine of a rank is configured.
    fn config(&self, rank: usize) -> ServiceConfig;

    /// The drives of the engine of a rank. Without any, its files lie on its disk.
    fn drives(&self, _rank: usize) -> Vec<Arc<SimDrive>> {
        Vec::new()
    }

    /// The services of an xstream have started, or have not.
    fn started(&self, env: SimEnv, rank: usize, result: Result<(), Refusal>) -> Then;

    /// A replica on the engine of this rank is about to become the primary.
    fn takes_over(&self, rank: usize, vpool: VpoolName);
}

/// The machines, by the ranks of their engines.
#[derive(Clone)]
pub struct Machines {
    engines: Vec<Node>,
    owner: Weak<dyn Owner>,
    terms: Terms,
}

/// The terms of vpools that have begun, on any engine.
type Terms = Rc<RefCell<BTreeSet<(VpoolName, u64)>>>;

impl Machines {
    /// Machines on which nothing runs yet.
    pub fn new(engines: &[Node], owner: Weak<dyn Owner>) -> Self {
        Self { engines: engines.to_vec(), owner, terms: Terms::default() }
    }

    /// Lets terms begin again: all disks have gone back together.
    pub fn forget_terms(&self) {
        self.terms.take();
    }

    /// Starts the engine of this rank, with all that a real one has.
    pub fn start(&self, rank: usize) {
        let Some(config) = self.owner.upgrade().map(|owner| owner.config(rank)) else { return };
        self.engines[rank].start(move |env| {
            let (owner, config) = (self.owner.clone(), config.clone());
            let (storage, is_member) = (config.storage, config.system.is_some());
            let (watcher, terms) = (owner.clone(), self.terms.clone());
            let prepare = move |endpoint: &Endpoint<SimEnv>| {
                if is_member {
                    daos_sim_engine::start_replication(endpoint, rank as u32);
                    Watched::start(endpoint.env(), rank, watcher, terms);
                    daos_sim_engine::start_parity(endpoint, rank as u32, storage);
                }
            };
            async move {
                let drives = owner.upgrade().map(|owner| owner.drives(rank)).unwrap_or_default();
                if !drives.is_empty() {
                    mount(&env, storage, &drives).await;
                }
                let result = daos_sim_engine::serve_with(env.clone(), config, Box::new(prepare)).await;
                if let Some(owner) = owner.upgrade() {
                    owner.started(env, rank, result).await;
                }
            }
        });
    }
}

async fn mount(env: &SimEnv, storage: Uuid, drives: &[Arc<SimDrive>]) {
    if env.core() == CoreId(0) {
        Manager::open(env, storage, drives.iter().filter_map(SimDrive::find).collect())
            .await
            .expect("the drives open");
    }
    env.media().own().mount(Manager::volume(env).await);
}

/// The replicas of an xstream, which tell the owner when one of them takes over.
struct Watched {
    replicas: Rc<dyn Replicas>,
    rank: usize,
    owner: Weak<dyn Owner>,
    terms: Terms,
}

impl Watched {
    fn start(env: &SimEnv, rank: usize, owner: Weak<dyn Owner>, terms: Terms) {
        let real = env.locals().get::<Replication>().expect("it has started");
        let replicas = Rc::new(Self { replicas: real.replicas.clone(), rank, owner, terms });
        env.locals().insert(Rc::new(Replication { replicas, policy: real.policy.clone() }));
    }
}

impl Replicas for Watched {
    fn begin(
        &self,
        vpool: VpoolName,
        term: u64,
        secondaries: usize,
        listener: Box<dyn Fn(MirrorNews)>,
    ) -> Work<Result<Rc<dyn Mirror>, Refusal>> {
        assert!(self.terms.borrow_mut().insert((vpool, term)), "term {term} of {vpool} begins twice");
        self.owner.upgrade().inspect(|owner| owner.takes_over(self.rank, vpool));
        self.replicas.begin(vpool, term, secondaries, listener)
    }

    fn last_term(&self, vpool: VpoolName, number: u64) -> Work<Result<u64, Refusal>> {
        self.replicas.last_term(vpool, number)
    }

    fn remove(&self, vpool: VpoolName, number: u64) -> Work<Result<(), Refusal>> {
        self.replicas.remove(vpool, number)
    }

    fn revert(&self, vpool: VpoolName, number: u64) -> Work<Result<bool, Refusal>> {
        self.replicas.revert(vpool, number)
    }

    fn adopt(&self, id: TargetId, vpool: VpoolName) -> Work<Result<(), Refusal>> {
        self.replicas.adopt(id, vpool)
    }

    fn remove_shares(&self, pool: Uuid) -> Work<Result<(), Refusal>> {
        self.replicas.remove_shares(pool)
    }

    fn close_pool(&self, pool: Uuid, number: u64) -> Work<()> {
        self.replicas.close_pool(pool, number)
    }
}
