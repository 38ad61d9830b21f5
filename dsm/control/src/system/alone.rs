//! A development engine: it is its whole system.

use std::rc::Rc;

use daos_dsm::{
    pool_map::PoolMap,
    rpc::{engine::Join, target::Order},
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::ahead_for;
use daos_types::Epoch;
use daos_xstream::{Class, Clock, CoreId, Env, Fabric, Media, Spawn, Time, submit_to};
use uuid::Uuid;

use super::{
    System, desk::Desk, founding, membership::Member, pools::tombstones, register::Register,
    several::JOIN_INTERVAL,
};
use crate::pool_service::{PoolService, Reach, ServiceConfig, command::Command, state::PoolState};

/// Opens the pools and serves them. Returns once they can be used.
pub async fn start<E: Env>(env: &E, config: ServiceConfig, desk: &Desk<E>) -> Result<(), Refusal> {
    if founding::is_done(env, config.founds).await? {
        return Ok(());
    }
    let join = describe(env, &config).await?;
    let member = Member { join, is_in: true, heard: Time::NEVER, joined: Time::NEVER, revoked_us: 0 };
    let reach = Reach::new(env, config.rank, None);
    let system = System::new(PoolService::new(env, config, reach, None), Register::Folders(env.clone()));
    system.roster.engines.borrow_mut().insert(member.join.rank, member);
    tombstones::load(&system.service).await?;
    system.open_pools().await?;
    system.recover().await;
    system.service.blocks.load()?;
    // What was finished may have later epochs than all that was there.
    system.set_clock().await?;
    if system.service.leadership.config.founds {
        return Box::pin(system.found()).await;
    }
    system.service.reach.own().tell(Order::Serve).await?;
    desk.set(Some(system.clone()));
    system.work_in_background();
    system.reopen_in_background();
    if env.media().capacity().is_some() {
        env.scheduler().spawn(
            Class::Service,
            "follow the drives",
            async move { system.follow_drives().await },
        );
    }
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
    let (life, drive_faults) = (Uuid::nil(), None);
    let join =
        Join { rank, storage, life, fault_domain, bytes, targets, copies, feature_level, drive_faults };
    Ok(join.with_capacity(env.media().capacity()))
}

impl<E: Env> System<E> {
    /// Keeps the engine's capacity up to date while drives are added or fail.
    async fn follow_drives(&self) {
        let env = &self.service.env;
        loop {
            env.clock().sleep_until(env.clock().now() + JOIN_INTERVAL).await;
            if self.offers.is_changing() {
                continue;
            }
            for member in self.roster.engines.borrow_mut().values_mut() {
                member.join = member.join.clone().with_capacity(env.media().capacity());
            }
        }
    }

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
                self.service.pools.broken.borrow_mut().insert(uuid, refusal);
                self.service.abandon_pool(uuid, &self.service.reach.own()).await;
            }
        }
        self.set_clock().await
    }

    async fn open_pool(&self, uuid: Uuid) -> Result<(), Refusal> {
        let pool = self.load_pool(uuid).await?;
        self.service.pools.add(pool);
        Ok(())
    }

    /// Opens a pool on all targets. It is not served yet.
    pub(super) async fn load_pool(&self, uuid: Uuid) -> Result<Rc<PoolState<E>>, Refusal> {
        let reach = &self.service.reach;
        reach.own().tell(Order::PoolOpen { pool: uuid }).await?;
        let rdb = self.register.open(uuid).await?;
        let pool = PoolState::load(uuid, rdb, reach.clone(), self.service.env.clock().now()).await?;
        self.store_addresses(&pool)?;
        if let Err(refusal) = self.service.properties.migrate_list(&pool) {
            tracing::warn!(pool = %uuid, error = refusal.message, "the pool's access list is migrated at the next start");
        }
        pool.rdb.settled().await?;
        self.service.tell_size(&pool, &reach.own()).await?;
        self.maps.tell_map_version(&pool).await?;
        Ok(pool)
    }

    /// Says to every target which epoch it is: the time of day, or later if a container has had later ones.
    async fn set_clock(&self) -> Result<(), Refusal> {
        let pools: Vec<_> = self.service.pools.served().values().cloned().collect();
        let mut newest = Epoch::ZERO;
        for pool in pools {
            newest = newest.max(self.service.newest(&pool, &pool.targets()).await?);
        }
        if self.service.time.ahead.get() == 0 {
            self.clocks.begin(None, newest).await?;
        }
        // Like the targets: what was said before is only ever raised. A service that is behind them takes snapshots that lack
        // what was acknowledged.
        let ahead = ahead_for(self.service.env.clock().now(), 0, newest).max(self.service.time.ahead.get());
        self.service.time.ahead.set(ahead);
        self.service
            .reach
            .own()
            .tell(Order::Clock { ahead, until: Time::NEVER.0, margin: Default::default() })
            .await
    }

    /// Has targets finish what they had decided before the engine ended. A pool of which one cannot is not served.
    async fn recover(&self) {
        let pools: Vec<Uuid> = self.service.pools.served().keys().copied().collect();
        for pool in pools {
            let own = self.service.reach.own();
            if let Err(refusal) = own.tell(Order::Recover { pool }).await {
                tracing::error!(%pool, error = refusal.message, "a transaction cannot be finished: the pool stays closed");
                self.service.pools.remove(pool);
                self.service.pools.broken.borrow_mut().insert(pool, refusal);
                self.service.abandon_pool(pool, &own).await;
            }
        }
    }

    /// Puts the addresses that this engine has now into the pool map.
    fn store_addresses(&self, pool: &PoolState<E>) -> Result<(), Refusal> {
        let before: PoolMap = pool.tables.borrow().map.clone();
        let mut map = before.clone();
        for new in self.roster.new_targets() {
            if map.ordinal(new.id).is_some() {
                map.set_addresses(new.id, &new.addresses)?;
            }
        }
        if map != before {
            pool.apply(&Command::Map(map), &self.service.leadership.config.limits)?;
        }
        Ok(())
    }
}
