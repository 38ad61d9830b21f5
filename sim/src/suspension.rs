//! A vpool closes for a while, and its engine keeps its lease. Orders of the services must wait for it.

use std::{rc::Rc, time::Duration};

use daos_dsm::rpc::target::Order;
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::Host;
use daos_xstream::{Clock, Env};
use daos_xstream_sim::SimEnv;

use crate::{
    cluster::{Cluster, Shared},
    hits::Hit,
};

/// Most microseconds until a vpool closes.
const BEFORE_US_MAX: u64 = 600_000;
/// Most microseconds for which it stays closed: as in a move, or longer than a lease.
const AWAY_US_MAX: [u64; 2] = [200_000, 5_000_000];
const RETRY: Duration = Duration::from_millis(100);

impl Cluster {
    /// Has a vpool of the seed's choice close and open again. Other faults do not wait for that.
    pub(crate) fn suspend_vpool(&self) {
        let rank = self.sim.choose(self.engines.len() as u64) as usize;
        let away_us_max = AWAY_US_MAX[self.sim.choose(2) as usize];
        let [before, away] =
            [BEFORE_US_MAX, away_us_max].map(|most| Duration::from_micros(self.sim.choose(most)));
        if self.engines[rank].is_alive() {
            self.engines[rank].start(|env| {
                let shared = self.shared.clone();
                async move {
                    env.clock().sleep_until(env.clock().now() + before).await;
                    let outcome = suspend(&env, &shared, rank as u32, away).await;
                    shared.log(|| format!("-- the suspension at engine {rank} ends: {outcome:?}"));
                }
            });
        }
    }
}

async fn suspend(env: &SimEnv, shared: &Rc<Shared>, rank: u32, away: Duration) -> Result<(), Refusal> {
    let (target, clock) = (Host::of(env).await.target().clone(), env.clock());
    let map = shared.aggregation.pool.get().and_then(|pool| target.map(pool));
    let Some(map) = map.filter(|_| target.is_in_service() && !shared.calm.get()) else { return Ok(()) };
    let (pool, version) = (map.pool(), map.version());
    let Some((_, first)) = map.targets_of(rank).next() else { return Ok(()) };
    shared.log(|| format!("-- the vpool of engine {rank} is suspended for {away:?}"));
    shared.hit(Hit::VpoolSuspended);
    // If media fail it is closed all the same.
    let suspended = target.obey(Order::VpoolSuspend { pool }).await;
    if suspended.is_err() {
        // What was acknowledged from memory may be gone.
        shared.model.borrow_mut().crashed();
    }
    clock.sleep_until(clock.now() + away).await;
    let map = Some(map.changes_since(0));
    for order in [Order::PoolOpen { pool }, Order::MapVersion { pool, version, first, map, lost: Vec::new() }]
    {
        while let Err(refusal) = target.obey(order.clone()).await {
            shared.log(|| format!("-- the vpool of engine {rank} does not serve yet: {refusal}"));
            clock.sleep_until(clock.now() + RETRY).await;
        }
    }
    suspended.map(drop)
}
