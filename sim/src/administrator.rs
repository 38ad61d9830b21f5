//! An administrator who has storages move while all else goes on: the pool grows or is resized, engines are drained, rebuilds are stopped.
//!
//! # Invariant
//!
//! * He does one thing at a time. So no late repetition of a request undoes the next one.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    client::DsmError,
    rpc::{
        control::{Name, PoolEntry},
        members::Rebuild,
        sizes::PoolSize,
    },
};
use daos_xstream::{Clock, Env, Rng};
use daos_xstream_sim::{SimEnv, Stopped};

use crate::{
    cluster::{Cluster, Shared, pool_name},
    hits::Hit,
    run::LIVENESS_MAX,
};

const PAUSE: Duration = Duration::from_millis(100);
const STOPPED_MS_MAX: u64 = 5000;
/// Most MiB that a target gains in one resize.
const RESIZE_MIB_MAX: u64 = 16;

/// What he is at.
#[derive(Default)]
pub struct State {
    is_busy: Cell<bool>,
    has_drained: Cell<bool>,
}

impl Cluster {
    /// Has him begin something, unless he is busy. The next fault does not wait for it.
    pub(crate) fn administer(&self) {
        if self.shared.administrator.is_busy.replace(true) {
            return;
        }
        self.admin.start(|env| {
            let shared = self.shared.clone();
            async move {
                // Too few engines may be left, or media may fail.
                let outcome = act(&env, &shared).await;
                shared.log(|| format!("-- the administrator is done: {outcome:?}"));
                shared.administrator.is_busy.set(false);
            }
        });
    }

    /// Waits until he is done, and has all engines get their storages back.
    pub(crate) fn end_administration(&self) -> Result<(), Stopped> {
        let state = &self.shared.administrator;
        self.sim.run_until(LIVENESS_MAX, || !state.is_busy.get())?;
        if !state.has_drained.get() {
            return Ok(());
        }
        let shared = self.shared.clone();
        self.sim.block_on(&self.admin, async move |env| insist(&env, &shared, all_back(&shared)).await)
    }
}

fn all_back(shared: &Shared) -> Rebuild {
    Rebuild::Reintegrate((0..shared.plan.engines as u32).collect())
}

async fn insist(env: &SimEnv, shared: &Shared, wish: Rebuild) {
    while shared.service(env).members_rebuild(wish.clone()).await.is_err() {
        env.clock().sleep_until(env.clock().now() + PAUSE).await;
    }
}

/// Gives each target of the pool `more` bytes.
async fn resize(env: &SimEnv, shared: &Shared, more: u64) -> Result<(), DsmError> {
    let service = shared.service(env);
    let pools = service.pool_list().await?;
    let is_it = |pool: &&PoolEntry| pool.label.clone().map(Name::Label) == Some(pool_name());
    let Some(pool) = pools.iter().find(is_it) else { return Ok(()) };
    let bytes = pool.bytes + more * u64::from(pool.targets);
    shared.log(|| format!("-- the pool is resized to {bytes} bytes"));
    service.pool_resize(pool_name(), PoolSize::Bytes(bytes)).await?;
    shared.hit(Hit::PoolResized);
    Ok(())
}

async fn act(env: &SimEnv, shared: &Rc<Shared>) -> Result<(), DsmError> {
    let (service, plan) = (shared.service(env), &shared.plan);
    let below = |end: u64| env.rng().next_u64() % end;
    if below(5) == 0 {
        return resize(env, shared, (1 + below(RESIZE_MIB_MAX)) << 20).await;
    }
    match below(if plan.has_table() { 7 } else { 2 }) {
        0 | 1 => {
            let rank = (plan.engines_at_first as u64 + below(2)).min(plan.engines as u64 - 1) as u32;
            shared.log(|| format!("-- the pool grows by engine {rank}"));
            if service.pool_extend(pool_name(), vec![rank]).await?.targets as usize > plan.engines_at_first {
                shared.hit(Hit::PoolGrown);
            }
        }
        2..5 => {
            let rank = below(plan.engines as u64) as u32;
            shared.log(|| format!("-- engine {rank} is drained"));
            shared.administrator.has_drained.set(true);
            service.members_rebuild(Rebuild::Drain(vec![rank])).await?;
            shared.hit(Hit::EngineDrained);
        }
        5 => insist(env, shared, all_back(shared)).await,
        _ => {
            shared.log(|| "-- rebuilds are stopped for a while".to_owned());
            insist(env, shared, Rebuild::Stop(pool_name())).await;
            shared.hit(Hit::RebuildStopped);
            env.clock().sleep_until(env.clock().now() + Duration::from_millis(below(STOPPED_MS_MAX))).await;
            insist(env, shared, Rebuild::Start(pool_name())).await;
        }
    }
    Ok(())
}
