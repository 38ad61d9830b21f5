//! A development engine: it is its whole system.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use daos_types::Epoch;
use daos_xstream::{Clock, CoreId, Env, Fabric, Time, submit_to};
use uuid::Uuid;

use super::{Member, Register, System, desk::Desk, wishes::Wishes};
use crate::{
    pool_map::PoolMap,
    pool_service::{PoolService, Reach, ServiceConfig, command::Command, state::PoolState},
    refusal::Refusal,
    rpc::{engine::Join, target::Order},
    target::ahead_for,
};

/// Opens the pools and serves them. Returns once they can be used.
pub async fn start<E: Env>(env: &E, config: ServiceConfig, desk: &Desk<E>) -> Result<(), Refusal> {
    let join = describe(env, &config).await?;
    let member = Member { join, is_in: true, heard: Time::NEVER, joined: Time::NEVER, revoked_us: 0 };
    let reach = Reach::new(env, config.rank, None);
    let system = Rc::new(System {
        engines: RefCell::new([(config.rank, member)].into()),
        service: PoolService::new(env, config, reach, None),
        register: Register::Folders(env.clone()),
        chronicle: RefCell::default(),
        said: RefCell::default(),
        lives: RefCell::default(),
        wishes: Wishes::default(),
        maps_told: RefCell::default(),
        growing: RefCell::default(),
        cells: super::cells::Cells::default(),
        steering: super::table::Steering::default(),
        unsettled_until: Cell::default(),
    });
    system.open_pools().await?;
    system.recover().await;
    // What was finished may have later epochs than all that was there.
    system.set_clock().await?;
    system.service.reach.own().tell(Order::Serve).await?;
    desk.set(Some(system.clone()));
    system.work_in_background();
    Ok(())
}

/// What this engine says of itself.
pub async fn describe<E: Env>(env: &E, config: &ServiceConfig) -> Result<Join, Refusal> {
    let mut targets = Vec::new();
    for core in 0..Reach::new(env, config.rank, None).own().ids.len() as u32 {
        let there = submit_to(env, CoreId(core), |env: &E| {
            let addresses = env.fabric().addresses();
            async move { addresses }
        });
        targets.push(there.await?);
    }
    let (rank, fault_domain, bytes) = (config.rank, config.fault_domain.clone(), config.bytes);
    let copies = config.system.as_ref().map_or(0, |system| system.copies);
    let (storage, feature_level) = (config.storage, config.feature_level());
    Ok(Join { rank, storage, life: Uuid::nil(), fault_domain, bytes, targets, copies, feature_level })
}

impl<E: Env> System<E> {
    /// Opens the pools that are on media, and removes what was never finished.
    async fn open_pools(&self) -> Result<(), Refusal> {
        let (complete, others) = self.register.pools().await?;
        for (uuid, _) in others {
            tracing::warn!(pool = %uuid, "removing a pool that was not finished");
            self.service.reach.own().tell(Order::PoolRemove { pool: uuid }).await?;
        }
        for uuid in complete {
            // A pool that cannot be opened stays on media: somebody may be able to repair it.
            if let Err(refusal) = self.open_pool(uuid).await {
                tracing::error!(pool = %uuid, error = refusal.message, "the pool cannot be opened");
                self.broken.borrow_mut().insert(uuid, refusal);
                self.close_everywhere(uuid, &self.service.reach.own()).await;
            }
        }
        self.set_clock().await
    }

    async fn open_pool(&self, uuid: Uuid) -> Result<(), Refusal> {
        let reach = &self.service.reach;
        reach.own().tell(Order::PoolOpen { pool: uuid }).await?;
        let rdb = self.register.open(uuid).await?;
        let pool = PoolState::load(uuid, rdb, reach.clone(), self.env.clock().now()).await?;
        self.store_addresses(&pool)?;
        pool.rdb.settled().await?;
        self.tell_size(&pool, &reach.own()).await?;
        self.tell_map_version(&pool).await?;
        self.pools.borrow_mut().insert(uuid, pool);
        Ok(())
    }

    /// Says to every target which epoch it is: the time of day, or later if a container has had later ones.
    async fn set_clock(&self) -> Result<(), Refusal> {
        let pools: Vec<_> = self.pools.borrow().values().cloned().collect();
        let mut newest = Epoch::ZERO;
        for pool in pools {
            newest = newest.max(self.newest(&pool, &pool.targets()).await?);
        }
        let (now, wall_ms) = (self.env.clock().now(), self.env.clock().wall().0 / 1_000_000);
        if newest.0 > wall_ms + 60_000 {
            tracing::warn!(
                ahead_ms = newest.0 - wall_ms,
                "the time of day lies before what is stored; epochs go on from there, and show a later time"
            );
        }
        // Like the targets: what was said before is only ever raised. A service that is behind them takes snapshots that lack
        // what was acknowledged.
        let ahead = ahead_for(now, wall_ms, newest).max(self.ahead.get());
        self.ahead.set(ahead);
        self.service.reach.own().tell(Order::Clock { ahead, until: Time::NEVER.0 }).await
    }

    /// Has targets finish what they had decided before the engine ended. A pool of which one cannot is not served.
    async fn recover(&self) {
        let pools: Vec<Uuid> = self.pools.borrow().keys().copied().collect();
        for pool in pools {
            let own = self.service.reach.own();
            if let Err(refusal) = own.tell(Order::Recover { pool }).await {
                tracing::error!(%pool, error = refusal.message, "a transaction cannot be finished: the pool stays closed");
                self.pools.borrow_mut().remove(&pool);
                self.broken.borrow_mut().insert(pool, refusal);
                self.close_everywhere(pool, &own).await;
            }
        }
    }

    /// Puts the addresses that this engine has now into the pool map.
    fn store_addresses(&self, pool: &PoolState<E>) -> Result<(), Refusal> {
        let before: PoolMap = pool.tables.borrow().map.clone();
        let mut map = before.clone();
        for new in self.new_targets() {
            if map.ordinal(new.id).is_some() {
                map.set_addresses(new.id, &new.addresses)?;
            }
        }
        if map != before {
            pool.apply(&Command::Map(map), &self.config.limits)?;
        }
        Ok(())
    }
}
