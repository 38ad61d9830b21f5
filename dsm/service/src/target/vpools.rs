//! The vpools of a target: opening, finding and closing them.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use daos_dsm::pool_map::PoolMap;
use daos_vos::{PageCache, Pool};
use daos_xstream::{Bug, Clock, Env, Time, rpc::Status};
use uuid::Uuid;

use super::{
    GateRecord, STOPPING, Target, TargetPool, gate, identity, pool_directory,
    scrub::Health,
    tending::Tended,
    transactions::{Phase, Transactions},
    usage::with_counts,
    users::Users,
};
use crate::refusal::Refusal;

impl<E: Env> Target<E> {
    /// The transactions of a pool's vpool.
    pub(super) fn transactions(&self, pool: Uuid) -> Result<Rc<Transactions>, Refusal> {
        let pool = if self.env.planted(Bug::SharedPromises) { self.pools()[0] } else { pool };
        let found = self.pools.borrow().get(&pool).map(|pool| pool.transactions.clone());
        found.ok_or_else(|| self.absence(pool))
    }

    pub(super) fn directory(&self, pool: Uuid) -> String {
        match &self.guest {
            Some(guest) => guest.vpool.folder(),
            None => format!("{}/{}", pool_directory(pool), self.env.core().0),
        }
    }

    pub(super) async fn pool_open(&self, uuid: Uuid) -> Result<(), Refusal> {
        if self.pools.borrow().contains_key(&uuid) && !self.suspended.borrow().contains(&uuid) {
            return Ok(());
        }
        let open = async {
            let directory = self.directory(uuid);
            identity::check(uuid, self.id, &directory, Pool::read_heap_uuid(&self.env, &directory).await?)?;
            let cache = match self.env.planted(Bug::UnsharedCache) {
                true => &PageCache::new(self.shared.cache.usage().budget_bytes),
                false => &self.shared.cache,
            };
            let vpool = Pool::open_cached(&self.env, &directory, cache).await?;
            let users = Users::load(&vpool, &self.shared.ledger).await?;
            let transactions = self.load_transactions(&vpool).await?;
            let records = gate::load(&vpool).await?;
            self.keep(uuid, vpool, users, (transactions, records))
        };
        self.one_at_a_time(uuid, open).await
    }

    /// Makes or opens a pool, unless that is under way: the order of a former leader may be.
    pub(super) async fn one_at_a_time(
        &self,
        uuid: Uuid,
        work: impl Future<Output = Result<(), Refusal>>,
    ) -> Result<(), Refusal> {
        if !self.opening.borrow_mut().insert(uuid) {
            return Err(Refusal::new(Status::TRY_AGAIN, "the pool is being made or opened"));
        }
        let done = work.await;
        self.opening.borrow_mut().remove(&uuid);
        done
    }

    /// Lets go of a pool: of its handles first.
    pub(super) async fn pool_close(&self, uuid: Uuid) -> Result<(), Refusal> {
        if self.opening.borrow().contains(&uuid) {
            return Err(Refusal::new(Status::TRY_AGAIN, "the pool is being made or opened"));
        }
        let handles: Vec<_> = self.handles_where(|handle| handle.pool == uuid);
        match self.check_mapped(uuid) {
            Ok(()) => handles.into_iter().for_each(|handle| self.revoke(handle)),
            // A growth was lost with its leader, and is made again. The handles stay open.
            Err(_) => handles.iter().for_each(|handle| self.set_aside(handle)),
        }
        self.suspended.borrow_mut().remove(&uuid);
        self.close_vpool(uuid).await
    }

    /// Closes a pool's vpool while the engine's other ones serve on. Its handles are asked for again when it is back.
    pub(super) async fn vpool_suspend(&self, uuid: Uuid) -> Result<(), Refusal> {
        if self.suspended.borrow().contains(&uuid) && !self.opening.borrow().contains(&uuid) {
            return Ok(());
        }
        let transactions = self.transactions(uuid)?;
        self.check_serves()?;
        transactions.check_serving()?;
        if !self.has_other_engines(uuid) {
            return Err(Refusal::new(Status::INVALID, "the vpools of a pool with one engine close together"));
        }
        if !transactions.unpromised.borrow().is_empty() && !self.env.planted(Bug::UnpromisedSibling) {
            return Err(Refusal::new(
                Status::TRY_AGAIN,
                "a transaction from before the pool grew is under way",
            ));
        }
        self.pool_vacate(uuid).await
    }

    /// The same, whatever its transactions are at: all vpools of the pool close.
    pub(super) async fn pool_vacate(&self, uuid: Uuid) -> Result<(), Refusal> {
        self.suspended.borrow_mut().insert(uuid);
        self.handles_where(|handle| handle.pool == uuid).iter().for_each(|handle| self.set_aside(handle));
        self.one_at_a_time(uuid, self.close_vpool(uuid)).await
    }

    /// Ends the work of a vpool that has no handles, and closes it.
    async fn close_vpool(&self, uuid: Uuid) -> Result<(), Refusal> {
        self.transactions(uuid).iter().for_each(|transactions| transactions.enter(Phase::Closed));
        self.allowances.forget(|(pool, _)| pool == uuid);
        let _alone = self.closing.acquire().await;
        self.write_last_uses(uuid).await;
        let pool = self.pools.borrow_mut().remove(&uuid);
        match pool {
            Some(pool) => {
                pool.history.give_up();
                self.scrubber.let_go(uuid).await;
                self.aging.let_go(uuid).await;
                self.counting.visit.let_go(uuid).await;
                if let Some(tended) = pool.tended {
                    tended.end().await;
                }
                let outcome = pool.vpool.close().await;
                self.past_logs.set(with_counts(self.past_logs.get(), &pool.vpool.log_usage()));
                Ok(outcome?)
            }
            None => Ok(()),
        }
    }

    /// Lets go of all pools: nothing is left for the next start to replay.
    pub async fn close(&self) -> Result<(), Refusal> {
        self.stopping.set(true);
        self.hosting.close_all().await;
        let pools: Vec<Uuid> = self.pools.borrow().keys().copied().collect();
        let mut outcome = Ok(());
        for pool in pools {
            outcome = outcome.and(self.pool_close(pool).await);
        }
        outcome
    }

    pub(super) fn keep(
        &self,
        uuid: Uuid,
        vpool: Pool<E>,
        users: Users,
        (transactions, records): (Transactions, Vec<GateRecord>),
    ) -> Result<(), Refusal> {
        let transactions = Rc::new(transactions);
        let pool = TargetPool {
            tended: Tended::begin(self, &vpool)?,
            vpool,
            map_version: Rc::default(),
            first: Cell::new(0),
            map: RefCell::default(),
            lost: RefCell::default(),
            health: Health::unknown(self.env.clock().now()),
            history: Rc::default(),
            accounts: Rc::default(),
            settling: Rc::default(),
            users: Rc::new(users),
            gate: self.new_gate(uuid, &transactions, records),
            transactions,
        };
        self.suspended.borrow_mut().remove(&uuid);
        self.pools.borrow_mut().insert(uuid, pool);
        self.scrubber.pools_changed();
        self.aging.pools_changed();
        Ok(())
    }

    /// The pool that is to be scrubbed next, and when.
    pub(super) fn next_to_scrub(&self) -> Option<(Uuid, Time)> {
        let pools = self.pools.borrow();
        pools.iter().map(|(uuid, pool)| (*uuid, pool.health.due())).min_by_key(|(_, due)| *due)
    }

    /// What the scrubber knows of a pool, if the target has it.
    pub(super) fn health_of(&self, pool: Uuid) -> Option<Rc<Health>> {
        self.pools.borrow().get(&pool).map(|pool| pool.health.clone())
    }

    /// The vpool of a pool.
    pub fn vpool(&self, pool: Uuid) -> Result<Pool<E>, Refusal> {
        let found = self.pools.borrow().get(&pool).map(|pool| pool.vpool.clone());
        found.ok_or_else(|| self.absence(pool))
    }

    /// The map of a pool, in a system of several engines, once the vpool is open and the services have sent it.
    pub fn map(&self, pool: Uuid) -> Option<Rc<PoolMap>> {
        self.pools.borrow().get(&pool)?.map.borrow().clone()
    }

    /// Why the target has no vpool of a pool.
    pub(super) fn absence(&self, pool: Uuid) -> Refusal {
        if self.stopping.get() {
            Refusal::new(Status::SHUTTING_DOWN, STOPPING)
        } else if self.suspended.borrow().contains(&pool) {
            Refusal::new(Status::TRY_AGAIN, "the vpool is not served here at the moment")
        } else {
            Refusal::new(Status::NOT_FOUND, format!("this target holds no part of pool {pool}"))
        }
    }

    /// Whether an engine of several has no part of a pool that it should have: it serves when all its pools are open.
    pub(super) fn has_lost(&self, pool: Uuid) -> bool {
        self.links.borrow().is_some()
            && self.vpool(pool).is_err_and(|refusal| refusal.status == Status::NOT_FOUND)
    }

    /// Notes the version of the pool map, and where this engine's targets are in it.
    pub fn set_map_version(&self, pool: Uuid, version: u32, first: u32) {
        if let Some(pool) = self.pools.borrow().get(&pool) {
            pool.map_version.set(pool.map_version.get().max(version));
            pool.first.set(first);
        }
    }
}
