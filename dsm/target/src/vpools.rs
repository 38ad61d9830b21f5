//! The vpools of a target: opening and closing them.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use daos_dsm_base::refusal::Refusal;
use daos_vos::{DroppedFrame, PageCache, Pool};
use daos_xstream::{Bug, Clock, Env, rpc::Status};
use uuid::Uuid;

use super::{
    GateRecord, Target, UseTable,
    health::{identity, scrub::Health},
    hooks::{gate, tending::Tended},
    object::settling::Settling,
    pool_directory,
    space::margin::{self, SpaceMargin},
    transaction::{Phase, Transactions},
    usage::with_counts,
    vpool_table::TargetPool,
};

impl<E: Env> Target<E> {
    pub(super) fn directory(&self, pool: Uuid) -> String {
        match &self.guest {
            Some(guest) => guest.vpool.folder(),
            None => format!("{}/{}", pool_directory(pool), self.env.core().0),
        }
    }

    pub(super) async fn pool_open(&self, uuid: Uuid) -> Result<(), Refusal> {
        if self.pools.open.borrow().contains_key(&uuid) && !self.pools.suspended.borrow().contains(&uuid) {
            return Ok(());
        }
        if self.shared.links.borrow().is_none() && self.pools.stopping.get() {
            return Err(self.pools.absence(uuid));
        }
        let open = async {
            let directory = self.directory(uuid);
            identity::check(uuid, self.id, &directory, Pool::read_heap_uuid(&self.env, &directory).await?)?;
            let cache = match self.env.planted(Bug::UnsharedCache) {
                true => &PageCache::new(self.shared.cache.usage().budget_bytes),
                false => &self.shared.cache,
            };
            let report = |frame| self.report_dropped(uuid, frame);
            let vpool = Pool::open_reporting(&self.env, &directory, cache, report).await?;
            let users = self.uses.load(&vpool).await?;
            let transactions = self.decisions.load_transactions(&vpool).await?;
            let records = gate::load(&vpool).await?;
            let margin = margin::load(&vpool).await;
            self.keep(uuid, vpool, users, (transactions, records, margin))
        };
        self.pools.one_at_a_time(uuid, open).await
    }

    /// A torn frame and a damaged one look the same, so an administrator hears of both.
    fn report_dropped(&self, pool: Uuid, frame: DroppedFrame) {
        let vpool = match &self.guest {
            Some(guest) => format!("vpool {} of pool {pool}", guest.vpool.ordinal),
            None => format!("the vpool of pool {pool} on target {}.{}", self.id.rank, self.id.index),
        };
        let data = match frame.block_bytes {
            0 => String::new(),
            bytes => format!(" and {bytes} bytes of data"),
        };
        let text = format!(
            "{vpool} has dropped the newest frame of its log, with {} bytes of changes{data}. If a crash has torn it, nothing \
             acknowledged is lost. If the device has damaged it, the last writes before the crash are lost: check them, and the device",
            frame.log_bytes
        );
        self.shared.notify("DroppedFrame", text);
    }

    /// Lets go of a pool: of its handles first.
    pub(super) async fn pool_close(&self, uuid: Uuid) -> Result<(), Refusal> {
        self.pools.unless_opening(uuid)?;
        let handles: Vec<_> = self.handles.matching(|handle| handle.pool == uuid);
        match self.pools.check_mapped(uuid) {
            Ok(()) => handles.into_iter().for_each(|handle| self.handles.revoke(handle, None)),
            // A growth was lost with its leader, and is made again. The handles stay open.
            Err(_) => handles.iter().for_each(|handle| self.handles.set_aside(handle)),
        }
        self.pools.suspended.borrow_mut().remove(&uuid);
        self.close_vpool(uuid).await
    }

    /// Closes a pool's vpool while the engine's other ones serve on. Its handles are asked for again when it is back.
    pub(super) async fn vpool_suspend(&self, uuid: Uuid) -> Result<(), Refusal> {
        if self.pools.suspended.borrow().contains(&uuid) && !self.pools.opening.borrow().contains(&uuid) {
            return Ok(());
        }
        let transactions = self.pools.transactions(uuid)?;
        self.lease.check_serves()?;
        transactions.check_serving()?;
        if !self.siblings.has_other_engines(uuid) {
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
        // A refusal must change nothing: an open vpool that counts as suspended would be opened a second time.
        self.pools.unless_opening(uuid)?;
        self.pools.suspended.borrow_mut().insert(uuid);
        self.handles
            .matching(|handle| handle.pool == uuid)
            .iter()
            .for_each(|handle| self.handles.set_aside(handle));
        self.pools.one_at_a_time(uuid, self.close_vpool(uuid)).await
    }

    /// Ends the work of a vpool that has no handles, and closes it.
    async fn close_vpool(&self, uuid: Uuid) -> Result<(), Refusal> {
        self.pools.transactions(uuid).iter().for_each(|transactions| transactions.enter(Phase::Closed));
        self.allowances.forget(|(pool, _)| pool == uuid);
        let _alone = self.closing.acquire().await;
        self.uses.close(uuid).await;
        let pool = self.pools.open.borrow_mut().remove(&uuid);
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
    pub(super) async fn close(&self) -> Result<(), Refusal> {
        self.pools.stopping.set(true);
        let pools: Vec<Uuid> = self.pools.open.borrow().keys().copied().collect();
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
        users: Rc<dyn UseTable>,
        (transactions, records, margin): (Transactions, Vec<GateRecord>, u64),
    ) -> Result<(), Refusal> {
        vpool.allow_claims();
        let transactions = Rc::new(transactions);
        let pool = TargetPool {
            tended: Tended::begin(self, &vpool)?,
            gate: self.new_gate(uuid, (&vpool, &transactions), records),
            vpool,
            map_version: Rc::default(),
            first: Cell::new(0),
            map: RefCell::default(),
            lost: RefCell::default(),
            health: Health::unknown(self.env.clock().now()),
            history: Rc::default(),
            accounts: Rc::default(),
            settling: Rc::new(Settling::opened_at(self.env.clock().now())),
            margin: SpaceMargin::new(margin),
            users,
            transactions,
        };
        pool.users.clone().serve(uuid);
        self.pools.suspended.borrow_mut().remove(&uuid);
        self.pools.open.borrow_mut().insert(uuid, pool);
        self.scrubber.pools_changed();
        self.aging.pools_changed();
        Ok(())
    }
}
