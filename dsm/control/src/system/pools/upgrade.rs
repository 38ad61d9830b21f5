//! Gives a table to pools that have none, when they get their first `rd_fac`, come to lie on drives, reach feature level 4, or are [migrated](super::migration).
//!
//! # Invariant
//!
//! * A pool has its table, or none, from one change of the metadata on. Files move only after that, and each move can be repeated.

use std::{rc::Rc, time::Duration};

use daos_dsm::{
    pool_map::TargetId,
    rpc::{hosting::VpoolName, target::Order},
};
use daos_dsm_base::{
    refusal::Refusal,
    replication::table::{Replica, Row, State},
};
use daos_xstream::{Clock, Env, Time, rpc::Status};
use uuid::Uuid;

use super::provisioner::Provisioner;
use crate::{pool_service::state::PoolState, records::TableRecord};

/// The pause after an upgrade that nobody has asked for, and that has failed. Each attempt interrupts its pool.
const UPGRADE_PAUSE: Duration = Duration::from_secs(60);

/// A replica of a target's vpool, without a number.
pub(super) fn replica_on(engine: u32, id: TargetId, state: State) -> Replica {
    Replica { engine, core: id.index, state, number: 0, life: Uuid::nil(), is_retiring: false }
}

/// The record of a pool's first table.
pub const FIRST_TABLE: TableRecord = TableRecord { rd_fac: 0, vpools_per_target: 1, is_upgraded: true };

/// The row of a target that has no copies.
pub fn alone(id: TargetId) -> Row {
    Row { revision: 0, replicas: [replica_on(id.rank, id, State::Former)].into_iter().collect() }
}

impl<E: Env> Provisioner<E> {
    /// Gives a pool its table. `copied` has the row of each target that has copies already.
    pub(super) fn give_table(
        &self,
        pool: &PoolState<E>,
        copied: &dyn Fn(TargetId) -> Option<Row>,
        rd_fac: u8,
    ) -> Result<(), Refusal> {
        let (mut map, lost) = (pool.tables.borrow().map.clone(), pool.tables.borrow().lost.clone());
        let mut rows = Vec::new();
        for id in map.targets().iter().map(|target| target.id).collect::<Vec<_>>() {
            if lost.contains(&id.rank) {
                map.change(id, daos_dsm::pool_map::StateChange::Exclude)?;
                map.set_addresses(id, &[])?;
            }
            rows.push(if lost.contains(&id.rank) {
                Row::default()
            } else {
                copied(id).unwrap_or_else(|| alone(id))
            });
        }
        self.number(&mut rows);
        pool.store_table(TableRecord { rd_fac, ..FIRST_TABLE }, rows, map)
    }

    /// The same for a pool without copies, while it serves.
    pub(super) async fn upgrade_pool(&self, pool: &Rc<PoolState<E>>, rd_fac: u8) -> Result<(), Refusal> {
        self.accounts.unless_growing(pool.uuid)?;
        self.accounts.begin_growth(pool.uuid);
        let (targets, lives) = (pool.targets(), || {
            pool.targets().ranks().into_iter().map(|rank| self.roster.life_of(rank)).collect::<Vec<_>>()
        });
        let before = lives();
        let upgraded = async {
            if before.contains(&None) {
                let text = "an engine of the pool is not there; a pool without copies gets its first rd_fac only while all of them run";
                return Err(Refusal::new(Status::NOT_FOUND, text));
            }
            // From here on no target answers for its share, and none takes it for lost.
            targets.tell(Order::PoolVacate { pool: pool.uuid }).await?;
            if lives() != before {
                return Err(Refusal::new(Status::TRY_AGAIN, "an engine has started again meanwhile"));
            }
            self.give_table(pool, &|_| None, rd_fac)?;
            // Each share was closed with all its writes on media. So a user who asks for a level interrupts the epochs of nobody.
            for ordinal in (0..).take(pool.tables.borrow().rows.len()) {
                self.steering.tracker.note_clean_close(VpoolName { pool: pool.uuid, ordinal });
            }
            Ok(())
        };
        let upgraded = upgraded.await;
        if upgraded.is_err() && !before.contains(&None) {
            self.reopen(pool).await;
        }
        self.accounts.end_growth(pool.uuid);
        upgraded
    }

    /// Gives a table to each pool that [needs one](Self::needs_table), unless that is not `due` yet.
    pub async fn give_tables(&self, due: &mut Time) {
        let clock = self.service.env.clock();
        if clock.now() < *due {
            return;
        }
        let has_drives = |rank: &u32| self.roster.engines.borrow()[rank].join.drive_faults.is_some();
        let pools: Vec<Uuid> = self.service.pools.served().keys().copied().collect();
        for uuid in pools {
            let pool = self.service.pools.served().get(&uuid).filter(|pool| !pool.has_table()).cloned();
            let Some(pool) = pool else { continue };
            let ranks = pool.targets().ranks();
            if ranks.iter().all(|rank| self.roster.life_of(*rank).is_some())
                && self.needs_table(ranks.iter().any(has_drives))
                && self.service.pools.unless_busy(uuid).and(self.accounts.unless_growing(uuid)).is_ok()
            {
                if let Err(refusal) = self.upgrade_pool(&pool, 0).await {
                    tracing::warn!(pool = %uuid, error = refusal.message, "a pool has not got its table; that is tried again");
                    *due = clock.now() + UPGRADE_PAUSE;
                }
                self.steering.planner.steer_soon();
            }
        }
    }

    /// Has the engines open a pool again, until they have or this leader's time is over.
    async fn reopen(&self, pool: &PoolState<E>) {
        while self.service.leadership.leads_still().await.is_ok() {
            self.maps.forget(pool.uuid);
            let opened = pool.targets().tell_those_there(Order::PoolOpen { pool: pool.uuid }).await;
            pool.tables
                .borrow_mut()
                .containers
                .values_mut()
                .for_each(|container| container.epochs.interrupt());
            if !opened
                .and(self.maps.tell_map_version(pool).await)
                .is_err_and(|refusal| refusal.status.retry_helps())
            {
                return;
            }
            self.service
                .env
                .clock()
                .sleep_until(self.service.env.clock().now() + crate::system::several::JOIN_INTERVAL)
                .await;
        }
    }
}
