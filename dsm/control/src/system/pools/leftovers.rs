//! Shares that a failed creation or extension has left on engines outside a pool without a table, and files that a lone engine
//! could not remove.
//!
//! # Invariants
//!
//! * The pool counts as growing while one is removed. So the engine gets neither a share nor a replica of it meanwhile.
//! * A share that its engine knows as complete stays: the metadata may have gone back.

use std::{rc::Rc, time::Duration};

use daos_dsm::{
    pool_map::TargetId,
    rpc::target::{Answer, InventoryOrder, Order},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Class, Clock, Env, Spawn};
use uuid::Uuid;

use super::provisioner::Provisioner;
use crate::pool_service::{Reserved, state::PoolState};

/// From one attempt of a lone engine to the next.
const PAUSE: Duration = Duration::from_secs(5);

impl<E: Env> Provisioner<E> {
    /// Has a lone engine repeat the removal of a pool's files, unless a retry of its creation makes the pool first.
    pub(super) fn remove_later(&self, pool: Uuid) {
        let service = self.service.clone();
        self.service.env.scheduler().spawn(Class::Service, "remove a pool again", async move {
            let (clock, own) = (service.env.clock(), service.reach.own());
            loop {
                clock.sleep_until(clock.now() + PAUSE).await;
                if service.pools.served().contains_key(&pool)
                    || service.pools.broken.borrow().contains_key(&pool)
                {
                    return;
                }
                if service.pools.unless_busy(pool).is_ok() {
                    service.pools.busy.borrow_mut().insert(pool, Reserved::default());
                    service.abandon_pool(pool, &own).await;
                    let removed = own.tell(Order::PoolRemove { pool }).await;
                    service.pools.busy.borrow_mut().remove(&pool);
                    if removed.is_ok() {
                        return;
                    }
                }
            }
        });
    }

    /// Removes those on engines that run. What fails is left for the next call.
    pub(super) async fn remove_leftovers(&self) {
        let pools: Vec<_> =
            self.service.pools.served().values().filter(|pool| !pool.has_table()).cloned().collect();
        for pool in pools {
            let noted = self.register.with_earlier(pool.uuid, Vec::new()).unwrap_or_default();
            for there in noted.chunk_by(|one, other| one.rank == other.rank) {
                if self.is_due(&pool, there[0].rank) {
                    self.accounts.begin_growth(pool.uuid);
                    if self.remove_leftover(&pool, there).await.is_ok() {
                        self.cleared.borrow_mut().insert((pool.uuid, there[0].rank));
                    }
                    self.accounts.end_growth(pool.uuid);
                }
            }
        }
    }

    fn is_due(&self, pool: &Rc<PoolState<E>>, rank: u32) -> bool {
        pool.tables.borrow().map.targets_of(rank).next().is_none()
            && !pool.has_table()
            && !self.cleared.borrow().contains(&(pool.uuid, rank))
            && self.roster.life_of(rank).is_some()
            && self.service.pools.served().get(&pool.uuid).is_some_and(|served| Rc::ptr_eq(served, pool))
            && self.service.pools.unless_busy(pool.uuid).and(self.accounts.unless_growing(pool.uuid)).is_ok()
    }

    async fn remove_leftover(&self, pool: &PoolState<E>, there: &[TargetId]) -> Result<(), Refusal> {
        // A former leader may not know that the pool has grown.
        pool.rdb.settled().await?;
        match self.service.reach.ask_inventory(there[0].rank, InventoryOrder::IfComplete(pool.uuid)).await? {
            Answer::Pools(complete) if complete.is_empty() => {
                let has_share = pool.tables.borrow().map.targets_of(there[0].rank).next().is_some();
                assert!(
                    !has_share && !pool.has_table(),
                    "an engine gets no share or replica while its leftover is removed"
                );
                self.remove_from(pool.uuid, there).await
            }
            _ => Ok(()),
        }
    }
}
