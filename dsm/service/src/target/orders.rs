//! What a target does when the services say so.

use std::{rc::Rc, time::Duration};

use daos_dsm::{
    pool_map::{PoolMap, PoolMapChanges},
    rpc::{
        engine::OrderNumber,
        hosting,
        sizes::TargetCache,
        target::{Answer, IfHeld, Order, TransactShare},
    },
};
use daos_types::{Cookie, Epoch, EpochRange};
use daos_vos::Error;
use daos_xstream::{Bug, Clock, CoreId, Env, Media, Spawn, Time, rpc::Status, timeout};
use uuid::Uuid;

use super::{
    LOST, Target, hardware,
    object::{Prepared, Role},
    pool_directory,
};
use crate::{
    rdb::is_reserved,
    refusal::{Refusal, reserved},
};

/// How long transactions may take to end whose container is to be destroyed. They end at once, unless media have failed.
const QUIESCE_MAX: Duration = Duration::from_secs(30);
/// How long transactions may take to end of which a snapshot is to show all or nothing.
const SETTLE_MAX: Duration = Duration::from_secs(10);

impl<E: Env> Target<E> {
    /// Does what a leader of the services says, unless a later one has said something.
    pub async fn obey_leader(self: &Rc<Self>, number: OrderNumber, order: Order) -> Result<Answer, Refusal> {
        let work = async |order| match self.obey(order).await {
            Err(refusal) if refusal.status == Status::NOT_FOUND && !self.serves.get() => {
                Err(Refusal::new(Status::TRY_AGAIN, "the engine has not opened its pools yet"))
            }
            answer => answer,
        };
        if self.env.planted(Bug::AbsentVpool)
            && let Order::Discard { pool, .. } | Order::Drain { pool, .. } | Order::Settle { pool, .. } =
                &order
            && self.suspended.borrow().contains(pool)
        {
            return Ok(Answer::Done);
        }
        self.obeyed.once(number, order, work).await
    }

    /// Does what another vpool says, of whatever engine. That can only be about a transaction of both.
    pub async fn obey_peer(self: &Rc<Self>, order: Order) -> Result<Answer, Refusal> {
        // Before that a promise may be there and not be known: it would be taken for one that was kept.
        self.check_serves()?;
        self.check_lease()?;
        let (pool, is_question) = match &order {
            Order::Promise { share: TransactShare { pool, .. }, .. } | Order::Outcome { pool, .. } => {
                (*pool, true)
            }
            Order::Carry { share: TransactShare { pool, .. }, .. }
            | Order::Keep { pool, .. }
            | Order::Break { pool, .. } => (*pool, false),
            _ => {
                return Err(Refusal::new(
                    Status::NOT_PERMITTED,
                    "only the leader of the services may say that",
                ));
            }
        };
        if self.has_lost(pool) {
            // There is nothing left to change.
            return if is_question {
                Err(Refusal::new(Status::MEDIA_FAILED, LOST))
            } else {
                Ok(Answer::Done)
            };
        }
        match (self.transactions(pool), &order) {
            (Err(_), Order::Outcome { .. }) if self.env.planted(Bug::FormerCoordinator) => {
                return Ok(Answer::UnderWay(false));
            }
            (Err(_), Order::Keep { .. }) if self.env.planted(Bug::FormerParticipant) => {
                return Ok(Answer::Done);
            }
            (transactions, _) => transactions?.check_serving()?,
        }
        if let Order::Carry { epoch, .. } = order {
            self.reach(epoch).await?;
        }
        self.obey(order).await
    }

    /// Does what an order says; returns when it is done.
    pub async fn obey(self: &Rc<Self>, order: Order) -> Result<Answer, Refusal> {
        // Making and opening a pool are boxed, so that the tasks of frequent orders stay small.
        match order {
            Order::PoolCreate { pool, share } => Box::pin(self.pool_create(pool, share)).await?,
            Order::PoolCreateShared { pool, bytes, log_bytes } => {
                Box::pin(self.pool_create_shared(pool, bytes, log_bytes)).await?
            }
            Order::PoolResize { pool, bytes } => self.pool_resize(pool, bytes).await?,
            Order::Cache => {
                let (usage, mut cache) = (self.shared.cache.usage(), TargetCache::default());
                cache.budget_bytes = usage.budget_bytes;
                cache.resident_bytes = usage.resident_bytes;
                cache.lookups = usage.lookups;
                cache.misses = usage.misses;
                cache.damaged_pages = usage.damaged_pages;
                return Ok(Answer::Cache(cache));
            }
            Order::Node { request, peer } => {
                return Box::pin(hardware::answer(&self.env, request, peer)).await.map(Answer::Node);
            }
            Order::PoolOpen { pool } => Box::pin(self.pool_open(pool)).await?,
            Order::PoolClose { pool } => {
                self.close_replicas(pool).await;
                self.pool_close(pool).await?;
            }
            Order::PoolVacate { pool } => {
                if self.transactions(pool).is_ok_and(|own| !own.unpromised.borrow().is_empty()) {
                    return Err(Refusal::new(
                        Status::TRY_AGAIN,
                        "a transaction without promises is under way",
                    ));
                }
                self.pool_vacate(pool).await?;
            }
            Order::SharesRemove { pool } => self.replicas()?.remove_shares(pool).await?,
            Order::Hosted { vpool, term, order } => return self.obey_as_host(vpool, term, order).await,
            Order::VpoolSuspend { pool } => self.vpool_suspend(pool).await?,
            Order::PoolRemove { pool } => {
                if self.env.core() == CoreId(0) {
                    self.env.media().remove(&pool_directory(pool)).await?;
                    if let Ok(replicas) = self.replicas() {
                        self.env.media().remove(&format!("{}/{pool}", hosting::FOLDER)).await?;
                        replicas.remove_shares(pool).await?;
                    }
                }
            }
            Order::Live { life } => self.live(life),
            Order::Serve => self.serves.set(true),
            Order::PoolSpace { pool } => return Ok(Answer::Space(self.space(pool)?)),
            Order::ContainerSpace { pool, container } => {
                return Ok(Answer::Held(self.held(pool, container)?));
            }
            Order::MapVersion { pool, version, first, map, lost } => {
                if let Some(changes) = map {
                    let pools = self.pools.borrow();
                    let pool = pools.get(&pool).ok_or_else(|| self.absence(pool))?;
                    // What is lost stays so: the longer list is the newer one.
                    if lost.len() > pool.lost.borrow().len() {
                        *pool.lost.borrow_mut() = lost;
                    }
                    learn_map(&mut pool.map.borrow_mut(), &changes)?;
                    self.maps_changed.notify_all();
                }
                self.set_map_version(pool, version, first);
                // An engine has its vpools recover before it serves. One that has opened later needed only the map.
                if self.serves.get() && self.vpool(pool).is_ok() {
                    self.recover(pool).await?;
                }
            }
            Order::Clock { ahead, until } => {
                // It is leaving. Pools that it closes are not gone.
                self.stopping.set(self.stopping.get() || until == 0);
                self.shared.clock.set(ahead);
                self.renew_lease(Time(until));
            }
            Order::Report => {
                let checked = self.disk.check(self.env.media().progress(), self.env.clock().now());
                if !self.env.planted(Bug::ForgottenDisk) {
                    checked?;
                }
                let links = self.links.borrow().clone();
                return Ok(Answer::Unreached(links.map(|links| links.unreached()).unwrap_or_default()));
            }
            Order::Newest { pool, containers } => {
                return Ok(Answer::Epoch(self.newest(pool, &containers).await?));
            }
            Order::EpochNow => return Ok(Answer::Epoch(self.epoch_now()?)),
            Order::Settle { pool, epoch } => self.settle(pool, epoch).await?,
            Order::Drain { pool, container } => self.drain_gate(pool, container).await?,
            Order::ForgetNotes { pool, container } => Box::pin(self.forget_notes(pool, container)).await?,
            Order::Quiesce { pool, container } => {
                self.destroyed.borrow_mut().insert((pool, container));
                self.forget_uses(pool, container);
                let text = "a transaction of the container does not end";
                match self.await_decided(pool, self.epoch_now()?, (QUIESCE_MAX, text)).await {
                    Err(refusal) if refusal.status == Status::NOT_FOUND => {}
                    ended => ended?,
                }
            }
            Order::Readable { pool, container, epoch } => {
                // It has to stay so. Later advice knows of the snapshot.
                if !self.env.planted(Bug::HastySnapshot) {
                    self.follow_advice(pool, container).await?;
                }
                self.check_readable(pool, container, epoch)?;
            }
            Order::HistoryChanged { pool, container } => self.age_again(pool, container),
            Order::Age { pool, container } => self.age_now(pool, container).await?,
            Order::Allow { pool, container, bytes, favoured: (ordinal, more) } => {
                let more = if ordinal == self.ordinal(pool) { more } else { 0 };
                self.allowances.set((pool, container), bytes.saturating_add(more));
            }
            Order::ContainerDestroy { pool, container } => self.container_destroy(pool, container).await?,
            Order::HandleInstall(info) => drop(self.install(&info)?),
            Order::InUse { handle } => {
                return Ok(Answer::InUse(
                    self.handle(handle).is_some_and(|known| known.user.get().is_some()),
                ));
            }
            Order::Revoked { mut handles } => {
                handles.retain(|handle| self.revoked.has(*handle));
                return Ok(Answer::Revoked(handles));
            }
            Order::HandleRevoke { handle } => {
                self.revoke(handle);
                self.end_uses_soon(handle);
            }
            Order::Flush { handle, epoch } => {
                // Commits tell targets nothing; what they have raised since is told on the way.
                let known = self.install(&handle)?;
                // In one step with the beginning of the flush: what is written afterwards asks first.
                known.flush_begins(epoch);
                self.flush(handle.pool).await?;
            }
            Order::Prepare { share, handle } => {
                let own = self.transactions(share.pool)?;
                own.check_serving()?;
                own.unpromised.borrow_mut().insert(share.transaction);
                return match own
                    .run(self.prepare(&own, (&share, handle), (Role::Follows, IfHeld::Wait)))
                    .await?
                {
                    Prepared::Since(_) => Ok(Answer::Epoch(self.epoch_now()?)),
                    Prepared::Busy => Ok(Answer::Busy),
                };
            }
            Order::Promise { share, handle, leader, if_held } => {
                let own = self.transactions(share.pool)?;
                return own.run(self.promise(&own, (share, handle), (leader, if_held))).await;
            }
            Order::Keep { pool, transaction, epoch } => {
                let own = self.transactions(pool)?;
                own.run(self.keep_promise(&own, transaction, epoch)).await?;
            }
            Order::Break { pool, transaction } => {
                let own = self.transactions(pool)?;
                own.run(self.break_named(&own, transaction)).await?;
            }
            Order::Outcome { pool, transaction } => {
                return Ok(Answer::UnderWay(
                    self.transactions(pool)?.leading.borrow().contains(&transaction),
                ));
            }
            Order::Carry { share, epoch } => {
                self.transactions(share.pool)?.run(self.carry(&share, epoch)).await?
            }
            Order::Release { pool, transaction } => self.transactions(pool)?.release(transaction),
            Order::Recover { pool } => self.recover(pool).await?,
            Order::Discard { pool, container, cookie, range } => {
                self.discard(pool, container, cookie, range).await?;
            }
        }
        Ok(Answer::Done)
    }

    /// Makes every change of a pool so far durable.
    async fn flush(&self, pool: Uuid) -> Result<(), Refusal> {
        if self.env.planted(Bug::EarlyFlush) {
            return Ok(());
        }
        let _ = self.vpool(pool)?.flush().await?;
        Ok(())
    }

    /// The newest epoch that any of the containers has ever held.
    async fn newest(&self, pool: Uuid, containers: &[Uuid]) -> Result<Epoch, Refusal> {
        let vpool = self.vpool(pool)?;
        let mut newest = Epoch::ZERO;
        for container in containers {
            let read = || {
                let store = vpool.container_open(*container)?;
                // What was aggregated may have been newer than all that is left.
                newest = newest.max(store.oldest_readable()?);
                store.newest()
            };
            match vpool.paged(read).await {
                Ok(found) => newest = newest.max(found),
                Err(Error::NotFound(_)) => {}
                Err(error) if vpool.is_lost(&error) => {}
                Err(error) => return Err(error.into()),
            }
            if self.env.scheduler().should_yield() {
                self.env.scheduler().yield_now().await;
            }
        }
        Ok(newest)
    }

    /// Returns once no change gets `epoch` or an earlier one any more, and all that have one are on media.
    async fn settle(&self, pool: Uuid, epoch: Epoch) -> Result<(), Refusal> {
        self.check_serves()?;
        // The clock of this engine may be behind that of the one who asks.
        while self.epoch_now()? <= epoch {
            self.env.clock().sleep_until(self.shared.clock.end_of(epoch)).await;
        }
        let text = "a transaction of that time waits for an engine that is not there";
        self.await_decided(pool, epoch, (SETTLE_MAX, text)).await?;
        self.flush(pool).await
    }

    /// Returns once the transactions are done that a pool's vpool has decided up to `epoch`. Refuses with `text` after `patience`.
    async fn await_decided(
        &self,
        pool: Uuid,
        epoch: Epoch,
        (patience, text): (Duration, &str),
    ) -> Result<(), Refusal> {
        let (own, clock) = (self.transactions(pool)?, self.env.clock());
        own.check_serving()?;
        let wait = timeout(clock, clock.now() + patience, own.under_way.wait(epoch));
        own.run(async { wait.await.map_err(|_| Refusal::new(Status::TRY_AGAIN, text)) }).await
    }

    fn check_readable(&self, pool: Uuid, container: Uuid, epoch: Epoch) -> Result<(), Refusal> {
        match self.vpool(pool)?.container_open(container) {
            Ok(store) => Ok(store.check_readable(epoch)?),
            // Nothing was ever written here.
            Err(Error::NotFound(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Forgets the writes of a cookie in a range of epochs; durable on return.
    async fn discard(
        &self,
        pool: Uuid,
        container: Uuid,
        cookie: Cookie,
        range: EpochRange,
    ) -> Result<(), Refusal> {
        let vpool = self.vpool(pool)?;
        self.note_discarded((pool, container), cookie, range);
        let discarded = match vpool.container_open(container) {
            // Nothing was ever written here.
            Err(Error::NotFound(_)) => return Ok(()),
            Ok(store) => store.discard(cookie, range).await,
            Err(error) => Err(error),
        };
        let sealed = match discarded {
            // The container shows nothing here any more. Its handle must still close, and its engine join.
            Err(error) if vpool.is_lost(&error) => {
                tracing::error!(%pool, %container, %error, "this target's part of the container is lost; see \"A damaged page\" in docs/recovery.md");
                vpool.changed()
            }
            sealed => sealed?,
        };
        self.note_discarded((pool, container), cookie, range);
        let _ = vpool.persisted(sealed).await?;
        Ok(())
    }

    /// What has arrived until now and waits is not written without being asked for again.
    fn note_discarded(&self, container: (Uuid, Uuid), cookie: Cookie, range: EpochRange) {
        let now = self.env.clock().now();
        for handle in self.handles.borrow().values() {
            if (handle.pool, handle.container_uuid) == container && handle.cookie == cookie {
                handle.note_discarded(now, range);
            }
        }
    }

    /// Destroys a container's store, after revoking what is left of its handles; durable on return.
    async fn container_destroy(&self, pool: Uuid, container: Uuid) -> Result<(), Refusal> {
        if is_reserved(container) {
            return Err(reserved());
        }
        let handles = self.handles_where(|handle| handle.pool == pool && handle.container_uuid == container);
        handles.into_iter().for_each(|handle| self.revoke(handle));
        self.allowances.forget(|of| of == (pool, container));
        let vpool = self.vpool(pool)?;
        let sealed = vpool.container_destroy(container).await?;
        let _ = vpool.persisted(sealed).await?;
        // What was decided before may have left notes meanwhile.
        self.forget_uses(pool, container);
        Ok(())
    }
}

/// Brings a map up to date. One that was sent earlier may come later, and changes nothing then.
fn learn_map(known: &mut Option<Rc<PoolMap>>, changes: &PoolMapChanges) -> Result<(), Refusal> {
    let learnt = match known {
        Some(known) if known.version() >= changes.version => return Ok(()),
        Some(known) => {
            let mut map = (**known).clone();
            map.apply(changes).map(|()| map)
        }
        None => PoolMap::from_changes(changes),
    };
    // Whoever has sent them sends the whole map next.
    let map = learnt.map_err(|error| Refusal::new(Status::STALE_MAP, error.to_string()))?;
    *known = Some(Rc::new(map));
    Ok(())
}
