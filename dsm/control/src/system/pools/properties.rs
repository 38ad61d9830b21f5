//! The properties of a pool, and changes of its `rd_fac`.

use daos_dsm::{
    pool_map::TargetId,
    rpc::redundancy::{PoolProperties, PoolPropertiesRequest, PoolProperty},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Status};

use super::{making::check_rd_fac, provisioner::Provisioner};
use crate::{
    pool_service::{command::Command, state::PoolState},
    records::TableRecord,
};

impl<E: Env> Provisioner<E> {
    /// Makes a change, if there is one, and returns all properties. The caller settles it.
    pub async fn pool_properties(
        &self,
        request: &PoolPropertiesRequest,
        number: u64,
    ) -> Result<PoolProperties, Refusal> {
        let pool = self.service.pools.named(&request.pool)?;
        if let Some(PoolProperty::RdFac(rd_fac)) = request.change {
            if !pool.has_table() {
                self.steering.sets.policy()?;
                check_rd_fac(rd_fac, self.service.reach.engine_count.get())?;
                // A refusal must leave the pool as it is.
                self.check_room_for(&pool, rd_fac)?;
                self.upgrade_pool(&pool, 0).await?;
                self.steering.planner.steer_soon();
            }
            self.service
                .admission
                .change_system_once(number, || self.set_rd_fac(&pool, rd_fac, request.force))?;
            self.steering.planner.steer_soon();
        }
        let tables = pool.tables.borrow();
        let mut properties = PoolProperties::default();
        properties.rd_fac = pool.rd_fac();
        properties.vpools_per_target = tables.redundancy.map_or(1, |own| own.vpools_per_target);
        properties.has_own_redundancy = tables.redundancy.is_some();
        properties.is_rebuild_stopped = self.roster.is_paused(&tables.map);
        Ok(properties)
    }

    /// Refuses a higher `rd_fac` for which there are too few engines, or too little room.
    fn check_room_for(&self, pool: &PoolState<E>, rd_fac: u8) -> Result<(), Refusal> {
        let before = pool.rd_fac();
        if rd_fac > before {
            let view = self.steering.views.view_with(pool, rd_fac, &self.steering.views.totals())?;
            let staying = view.engines.values().filter(|engine| !engine.is_drained);
            check_rd_fac(rd_fac, staying.clone().count())?;
            let fitting = |bytes: Option<u64>| bytes.map_or(u64::MAX, |bytes| bytes / view.replica_bytes);
            let room = staying.fold(0u64, |sum, engine| sum.saturating_add(fitting(engine.free_bytes)));
            let more = |home: &TargetId| u64::from(rd_fac.saturating_sub(before.max(home.level())));
            let needed: u64 = view.homes.iter().map(more).sum();
            if needed > room {
                let text = format!(
                    "rd_fac:{rd_fac} takes {needed} more replicas, and the engines have room for {room}; add engines with dmg pool extend, or {}",
                    self.roster.how_to_enlarge(None)
                );
                return Err(Refusal::new(Status::NO_SPACE, text));
            }
        }
        Ok(())
    }

    fn set_rd_fac(&self, pool: &PoolState<E>, rd_fac: u8, force: bool) -> Result<(), Refusal> {
        let before = pool.tables.borrow().redundancy.expect("the pool has a table");
        self.accounts.unless_growing(pool.uuid)?;
        self.check_room_for(pool, rd_fac)?;
        if rd_fac < before.rd_fac && !force && !pool.tables.borrow().containers.is_empty() {
            let text = format!(
                "the pool's containers and classes may count on rd_fac:{}; --force lowers it all the same",
                before.rd_fac
            );
            return Err(Refusal::new(Status::IN_USE, text));
        }
        pool.apply(
            &Command::Redundancy(TableRecord { rd_fac, ..before }),
            &self.service.leadership.config.limits,
        )
        .map(drop)
    }
}
