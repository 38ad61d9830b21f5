//! What the services do when targets have opened a pool, or could not.

use std::{rc::Rc, time::Duration};

use daos_dsm::rpc::{control::ContainerKind, target::Order};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::ahead_for;
use daos_types::Epoch;
use daos_xstream::{Bug, Clock, Env, rpc::Status};
use uuid::Uuid;

use super::{PoolService, Targets, state::PoolState};

/// Containers that one order to a target names.
const CONTAINERS_AT_ONCE: usize = 128;
/// Time jumps only for an engine whose media are further ahead. For others it waits: while it jumps, clocks differ.
const AHEAD_MAX_MS: u64 = 2000;
/// How closely clocks agree.
pub const CLOCK_ERROR: Duration = Duration::from_millis(2);

/// Bytes of each target's share of a one-space pool. `None`: the pool has fixed tiers.
pub fn shared_bytes<E: Env>(pool: &PoolState<E>) -> Option<u64> {
    let tables = pool.tables.borrow();
    tables.record.is_one_space.then(|| tables.record.bytes / (tables.map.targets().len() as u64).max(1))
}

impl<E: Env> PoolService<E> {
    /// Takes up a pool on targets that have just opened it. `is_clean`: they are known to have all that was acknowledged from memory.
    pub async fn take_up(
        &self,
        pool: &Rc<PoolState<E>>,
        there: &Targets<E>,
        is_clean: bool,
    ) -> Result<(), Refusal> {
        self.handles.take_up_closes(pool, there).await?;
        // What was acknowledged from memory may be gone there.
        if !is_clean && !self.env.planted(Bug::ForgottenRestart) {
            let containers = &mut pool.tables.borrow_mut().containers;
            containers.values_mut().for_each(|container| container.epochs.interrupt());
        }
        self.go_beyond(self.newest(pool, there).await?).await;
        Ok(())
    }

    /// Returns when it is later than an epoch that an engine has on its media.
    pub async fn go_beyond(&self, newest: Epoch) {
        let clock = self.env.clock();
        self.time.clock_log.borrow_mut().note_served(newest);
        if newest.0 > self.time.epoch_now().0 + AHEAD_MAX_MS {
            tracing::warn!(%newest, "an engine holds epochs of the future; time goes on from there");
            self.time.ahead.set(ahead_for(clock.now(), 0, newest).max(self.time.ahead.get()));
        }
        while self.time.epoch_now() <= newest {
            clock.sleep_until(clock.now() + CLOCK_ERROR).await;
        }
    }

    /// Serves a pool that could not be opened before.
    pub fn add_late(&self, pool: Rc<PoolState<E>>) {
        self.pools.broken.borrow_mut().remove(&pool.uuid);
        self.pools.add(pool);
        self.containers.take_up_what_waits();
        self.time.rescheduled.notify_one();
    }

    /// Lets go of a pool that could not be opened as a whole, or whose destruction has failed.
    pub async fn abandon_pool(&self, uuid: Uuid, targets: &Targets<E>) {
        if let Err(refusal) = targets.tell(Order::PoolClose { pool: uuid }).await {
            tracing::warn!(pool = %uuid, error = refusal.message, "a pool was not closed cleanly");
        }
    }

    /// The newest epoch that `targets` have of a pool.
    pub async fn newest(&self, pool: &PoolState<E>, targets: &Targets<E>) -> Result<Epoch, Refusal> {
        let timed: Vec<Uuid> = {
            let tables = pool.tables.borrow();
            let timed =
                tables.containers.iter().filter(|(_, state)| state.settings.kind == ContainerKind::Timed);
            timed.map(|(uuid, _)| *uuid).collect()
        };
        let mut newest = Epoch::ZERO;
        for some in timed.chunks(CONTAINERS_AT_ONCE) {
            newest = newest.max(targets.newest(pool.uuid, some.to_vec()).await?);
        }
        Ok(newest)
    }

    /// Tells targets that have just opened a pool the size of their shares. A target that cannot grow serves with the size that it has.
    pub async fn tell_size(&self, pool: &PoolState<E>, targets: &Targets<E>) -> Result<(), Refusal> {
        let Some(bytes) = shared_bytes(pool) else { return Ok(()) };
        pool.rdb.settled().await?;
        match targets.tell(Order::PoolResize { pool: pool.uuid, bytes }).await {
            Err(refusal) if !refusal.status.retry_helps() && refusal.status != Status::NOT_LEADER => {
                tracing::warn!(
                    pool = %pool.uuid,
                    error = refusal.message,
                    "a target has not grown to the size of its pool; run dmg pool resize again"
                );
                Ok(())
            }
            told => told,
        }
    }
}
