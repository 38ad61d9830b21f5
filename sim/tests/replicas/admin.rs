//! What an administrator does with a [`System`], and sees of it. Without a name, the pool is "tank".

use daos_dsm::{
    client::DsmError,
    rpc::{
        members::{Drain, MemberEntry, Rebuild},
        properties::SystemProperty,
    },
};
use daos_dsm_control::{STOP_GRACE, stop_ordered};
use daos_dsm_target::{Host, Target};
use daos_xstream::{CoreId, sync::Notify};

use super::*;

impl System {
    pub fn members(&self) -> Vec<MemberEntry> {
        self.do_task(async |_, service| service.members().await.expect("an answer").members)
    }

    pub fn leader(&self) -> usize {
        self.do_task(async |_, service| service.members().await).expect("an answer").leader as usize
    }

    pub fn vpools(&self) -> Vec<VpoolEntry> {
        self.vpools_of("tank")
    }

    pub fn vpools_of(&self, pool: &str) -> Vec<VpoolEntry> {
        let pool = name(pool);
        self.do_task(async |_, service| service.pool_vpools(pool).await.expect("an answer"))
    }

    /// The engine of each vpool's primary, by ordinal.
    pub fn primaries(&self) -> Vec<Option<usize>> {
        self.vpools().iter().map(|vpool| vpool.primary.map(|rank| rank as usize)).collect()
    }

    /// The engines of the secondaries of the first vpool that an engine serves.
    pub fn partners(&self, rank: usize) -> Vec<usize> {
        let vpool = self.vpools().into_iter().find(|vpool| vpool.primary == Some(rank as u32));
        let replicas = vpool.expect("it serves a vpool").replicas;
        replicas.into_iter().map(|other| other as usize).filter(|other| *other != rank).collect()
    }

    /// The first of them.
    pub fn partner(&self, rank: usize) -> usize {
        self.partners(rank)[0]
    }

    /// Whether an engine has a replica of any vpool that `other` has, too.
    pub fn shares(&self, rank: usize, other: usize) -> bool {
        let has_both =
            |vpool: &VpoolEntry| [rank, other].iter().all(|rank| vpool.replicas.contains(&(*rank as u32)));
        self.vpools().iter().any(has_both)
    }

    pub fn is_healthy(&self) -> bool {
        self.vpools().iter().all(|vpool| vpool.state == VpoolState::Healthy)
    }

    /// Whether all vpools are healthy, and served by the engines for which they were made.
    pub fn is_at_home(&self) -> bool {
        let map = self.do_task(async |_, service| {
            let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
            let map = pool.map();
            pool.disconnect().await.expect("disconnected");
            map
        });
        let homes = map.targets().iter().map(|target| (VpoolState::Healthy, Some(target.id.rank)));
        self.vpools().iter().map(|vpool| (vpool.state, vpool.primary)).eq(homes)
    }

    /// Runs until the vpools are as wanted, for a minute at most. The leader takes some seconds to miss an engine.
    #[track_caller]
    pub fn await_vpools(&self, are_as_wanted: impl Fn(&[VpoolEntry]) -> bool) {
        let until = self.sim.elapsed() + Duration::from_secs(60);
        while !are_as_wanted(&self.vpools()) {
            assert!(self.sim.elapsed() < until, "{:#?}", self.vpools());
            self.run(Duration::from_millis(100));
        }
    }

    #[track_caller]
    pub fn await_healthy(&self) {
        self.await_vpools(|vpools| vpools.iter().all(|vpool| vpool.state == VpoolState::Healthy));
    }

    /// The files of an engine's replica of a vpool, of whichever pool, with their sizes. The stamp is not among them.
    pub fn replica_files(&self, rank: usize, ordinal: u32) -> Vec<(String, u64)> {
        let mut files = self.engines[rank].disk().files();
        files.retain(|(path, _)| ordinal_of(path) == Some(ordinal));
        files
    }

    /// The primaries that are open on an engine.
    pub fn hosted(&self, rank: usize) -> Vec<Rc<Target<SimEnv>>> {
        let xstreams = (0..self.cores[rank]).map(|core| self.engines[rank].env(core));
        xstreams
            .filter_map(|env| env.locals().get::<Host<SimEnv>>())
            .flat_map(|host| host.all_hosted())
            .collect()
    }

    pub fn wish(&self, wish: Rebuild) -> Result<(), DsmError> {
        self.do_task(async |_, service| service.members_rebuild(wish).await)
    }

    pub fn set_repair_delay(&self, seconds: Option<u64>) -> Result<Option<u64>, DsmError> {
        let change = SystemProperty::RepairDelaySeconds(seconds);
        self.do_task(async move |_, service| {
            Ok(service.system_set_property(change).await?.repair_delay_seconds)
        })
    }

    /// Drains an engine. Returns the engine that serves its first vpool then.
    pub fn drain(&self, rank: usize) -> usize {
        self.wish(Rebuild::Drain(vec![rank as u32])).expect("it may go");
        let done = (0..60).find_map(|_| {
            self.run(Duration::from_millis(500));
            match self.members()[rank].drain {
                Some(Drain::Done { to }) => Some(to as usize),
                _ => None,
            }
        });
        done.unwrap_or_else(|| panic!("it is not drained: {:?}", self.members()))
    }

    /// Starts an engine that was killed or stopped.
    pub fn start_again(&self, rank: usize) {
        self.engines[rank].restart();
        self.machines.start(rank);
    }

    /// An engine loses its power, and starts again at once.
    pub fn restart(&self, rank: usize) {
        self.engines[rank].kill(Loss::Power);
        self.start_again(rank);
    }

    /// Stops an engine as a signal does: it hands its vpools over, and the leader cannot refuse.
    pub fn stop_in_order(&self, rank: usize) {
        let ended = Rc::new(Cell::new(0));
        self.engines[rank].start(|env| end(env, ended.clone()));
        self.await_end(rank, &ended);
    }

    pub fn order_stop(&self, ranks: &[usize], force: bool) -> Result<(), DsmError> {
        let ranks = ranks.iter().map(|rank| *rank as u32).collect();
        self.do_task(async move |_, service| service.members_stop(ranks, force).await)
    }

    /// Stops an engine as soon as the leader accepts that. Returns how often it has refused.
    pub fn stop(&self, rank: usize, force: bool) -> usize {
        let (ordered, ended) = (Rc::new(Notify::new()), Rc::new(Cell::new(0)));
        self.engines[rank].start(|env| {
            let (ordered, ended) = (ordered.clone(), ended.clone());
            async move {
                match env.core() {
                    CoreId(0) => stop_ordered(&env).await,
                    _ => ordered.notified().await,
                }
                ordered.notify_all();
                env.clock().sleep_until(env.clock().now() + STOP_GRACE).await;
                end(env, ended).await;
            }
        });
        let refusals = (0..200).position(|_| self.order_stop(&[rank], force).is_ok()).expect("it may stop");
        self.await_end(rank, &ended);
        refusals
    }

    fn await_end(&self, rank: usize, ended: &Cell<u32>) {
        self.sim.run_until(Duration::from_secs(30), || ended.get() == self.cores[rank]).expect("it ends");
        self.engines[rank].kill(Loss::Process);
    }
}

async fn end(env: SimEnv, ended: Rc<Cell<u32>>) {
    // Pools whose replicas have taken over cannot be written any more.
    let _ = daos_sim_engine::stop(env).await;
    ended.update(|count| count + 1);
}

/// The vpool to whose replica a file belongs.
pub fn ordinal_of(path: &str) -> Option<u32> {
    path.strip_prefix("vpools/")?.split('/').nth(1)?.parse().ok()
}
