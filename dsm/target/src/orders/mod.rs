//! What a target does when the services say so.

use std::time::Duration;

use daos_dsm::rpc::{
    allowances::{Cost, QuotaKind},
    target::{Answer, IfHeld, Order, TransactShare},
};
use daos_dsm_base::{
    refusal::{Refusal, reserved},
    reserved::is_reserved,
    wait_canaries::SLOW_AGGREGATION,
};
use daos_types::{Cookie, Epoch, EpochRange};
use daos_vos::Error;
use daos_xstream::{Bug, Clock, Env, Spawn, rpc::Status, timeout};
use uuid::Uuid;

use crate::{
    LOST, Target,
    transaction::executor::{Prepared, Role},
};

pub mod obeyed;
pub mod peers;
pub mod siblings;

/// How long transactions may take to end whose container is to be destroyed. They end at once, unless media have failed.
const QUIESCE_MAX: Duration = Duration::from_secs(30);
/// How long transactions may take to end of which a snapshot is to show all or nothing.
const SETTLE_MAX: Duration = Duration::from_secs(10);
/// How long an order waits for an aggregation. That goes on without it.
const AGING_MAX: Duration = Duration::from_secs(60);

impl<E: Env> Target<E> {
    /// Does what another vpool says, of whatever engine. That can only be about a transaction of both.
    pub(crate) async fn obey_peer(&self, order: Order) -> Result<Answer, Refusal> {
        // Before that a promise may be there and not be known: it would be taken for one that was kept.
        self.lease.check_serves()?;
        self.lease.check()?;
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
        if self.pools.has_lost(pool) {
            // There is nothing left to change.
            return if is_question {
                Err(Refusal::new(Status::MEDIA_FAILED, LOST))
            } else {
                Ok(Answer::Done)
            };
        }
        match (self.pools.transactions(pool), &order) {
            (Err(_), Order::Outcome { .. }) if self.env.planted(Bug::FormerCoordinator) => {
                return Ok(Answer::UnderWay(false));
            }
            (Err(_), Order::Keep { .. }) if self.env.planted(Bug::FormerParticipant) => {
                return Ok(Answer::Done);
            }
            (transactions, _) => transactions?.check_serving()?,
        }
        if let Order::Carry { epoch, .. } = order {
            self.shared.reach(epoch).await?;
        }
        self.obey(order).await
    }

    /// Does what an order says; returns when it is done.
    pub async fn obey(&self, order: Order) -> Result<Answer, Refusal> {
        if matches!(
            order,
            Order::PoolSpace { .. }
                | Order::ContainerSpace { .. }
                | Order::Weigh { .. }
                | Order::KeepMargin { .. }
        ) {
            self.shared.space_orders.update(|orders| orders + 1);
        }
        // Making and opening a pool are boxed, so that the tasks of frequent orders stay small.
        match order {
            Order::PoolCreate { pool, share } => Box::pin(self.pool_create(pool, share)).await?,
            Order::PoolCreateShared { pool, bytes, log_bytes } => {
                Box::pin(self.pool_create_shared(pool, bytes, log_bytes)).await?
            }
            Order::PoolResize { pool, bytes } => self.pool_resize(pool, bytes).await?,
            Order::PoolOpen { pool } => Box::pin(self.pool_open(pool)).await?,
            Order::PoolClose { pool } => self.pool_close(pool).await?,
            Order::PoolVacate { pool } => {
                if self.pools.transactions(pool).is_ok_and(|own| !own.unpromised.borrow().is_empty()) {
                    return Err(Refusal::new(
                        Status::TRY_AGAIN,
                        "a transaction without promises is under way",
                    ));
                }
                self.pool_vacate(pool).await?;
            }
            Order::VpoolSuspend { pool } => self.vpool_suspend(pool).await?,
            Order::PoolSpace { pool } => return Ok(Answer::Space(self.space(pool)?)),
            Order::ContainerSpace { pool, container } => {
                return Ok(Answer::Held(self.counting.held(pool, container)?));
            }
            Order::Recount { pool, container } => {
                return Ok(Answer::Held(Box::pin(self.counting.recount(pool, container)).await?));
            }
            Order::MapVersion { pool, version, first, map, lost } => {
                if let Some(changes) = map {
                    self.pools.take_map(pool, &changes, lost)?;
                }
                self.pools.set_map_version(pool, version, first);
                // An engine has its vpools recover before it serves. One that has opened later needed only the map.
                if self.lease.serves.get() && self.pools.vpool(pool).is_ok() {
                    self.decisions.recover(pool).await?;
                }
            }
            Order::Newest { pool, containers } => {
                return Ok(Answer::Epoch(self.newest(pool, &containers).await?));
            }
            Order::Mark { pool } => {
                self.shared.has_level_2.set(true);
                self.pools.vpool(pool).iter().for_each(daos_vos::Pool::allow_claims);
                return Ok(Answer::Marked(Box::new(Answer::Done), Box::pin(self.mark(pool)).await?));
            }
            Order::Scrub { pool } => Box::pin(self.scrubber.hasten(pool)).await,
            Order::EpochNow => return Ok(Answer::Epoch(self.shared.epoch_now()?)),
            Order::Settle { pool, epoch } => self.settle(pool, epoch).await?,
            Order::Drain { pool, container } => self.drain_gate(pool, container).await?,
            Order::ForgetNotes { pool, container } => self.uses.roll_back(pool, container).await?,
            Order::Quiesce { pool, container } => {
                self.pools.destroyed.borrow_mut().insert((pool, container));
                self.uses.container_destroyed(pool, container);
                let text = "a transaction of the container does not end";
                match self.await_decided(pool, self.shared.epoch_now()?, (QUIESCE_MAX, text)).await {
                    Err(refusal) if refusal.status == Status::NOT_FOUND => {}
                    ended => ended?,
                }
            }
            Order::Readable { pool, container, epoch } => {
                // It has to stay so. Later advice knows of the snapshot.
                if !self.env.planted(Bug::HastySnapshot) {
                    self.await_aging(self.aging.follow_advice(pool, container)).await?;
                }
                self.check_readable(pool, container, epoch)?;
            }
            Order::HistoryChanged { pool, container } => self.aging.age_again(pool, container),
            Order::Age { pool, container } => self.await_aging(self.aging.age_now(pool, container)).await?,
            Order::Allow { pool, container, bytes, favoured: (ordinal, more) } => {
                let more = if ordinal == self.siblings.ordinal(pool) { more } else { 0 };
                self.allowances.of((pool, container), QuotaKind::None).allow(bytes.saturating_add(more));
            }
            Order::Lend { pool, container, loan, favoured: (ordinal, more) } => {
                self.pools.vpool(pool)?.weigh_keys();
                let more = if ordinal == self.siblings.ordinal(pool) { more } else { 0 };
                let loan = Cost { bytes: loan.bytes.saturating_add(more), ..loan };
                self.allowances.of((pool, container), QuotaKind::Hard).lend(loan);
            }
            Order::Weigh { pool, containers, recall } => {
                return Ok(Answer::Weights(Box::pin(self.weigh(pool, &containers, recall)).await?));
            }
            Order::KeepMargin { pool } => {
                let (margin, vpool) = (self.pools.margin(pool)?, self.pools.vpool(pool)?);
                return Ok(Answer::Margin(Box::pin(margin.raise(&vpool)).await?));
            }
            Order::ContainerDestroy { pool, container } => self.container_destroy(pool, container).await?,
            Order::HandleInstall(info) => drop(self.install(&info)?),
            Order::InUse { handle } => {
                return Ok(Answer::InUse(
                    self.handles.get(handle).is_some_and(|known| known.user.get().is_some()),
                ));
            }
            Order::Revoked { mut handles } => {
                handles.retain(|handle| self.handles.is_revoked(*handle));
                return Ok(Answer::Revoked(handles));
            }
            Order::HandleRevoke { handle } => {
                self.handles.revoke(handle);
                self.uses.handle_revoked(handle);
            }
            Order::Flush { handle, epoch } => {
                // Commits tell targets nothing; what they have raised since is told on the way.
                let known = self.install(&handle)?;
                // In one step with the beginning of the flush: what is written afterwards asks first.
                known.flush_begins(epoch);
                self.flush(handle.pool).await?;
            }
            Order::Prepare { share, handle } => {
                let own = self.pools.transactions(share.pool)?;
                own.check_serving()?;
                own.unpromised.borrow_mut().insert(share.transaction);
                return match own
                    .run(self.executor.prepare(&own, (&share, handle), (Role::Follows, IfHeld::Wait)))
                    .await?
                {
                    Prepared::Since(_) => Ok(Answer::Epoch(self.shared.epoch_now()?)),
                    Prepared::Busy => Ok(Answer::Busy),
                };
            }
            Order::Promise { share, handle, leader, if_held } => {
                let own = self.pools.transactions(share.pool)?;
                return own.run(self.participant.promise(&own, (share, handle), (leader, if_held))).await;
            }
            Order::Keep { pool, transaction, epoch } => {
                let own = self.pools.transactions(pool)?;
                own.run(self.participant.keep_promise(&own, transaction, epoch)).await?;
            }
            Order::Break { pool, transaction } => {
                let own = self.pools.transactions(pool)?;
                own.run(self.participant.break_named(&own, transaction)).await?;
            }
            Order::Outcome { pool, transaction } => {
                return Ok(Answer::UnderWay(
                    self.pools.transactions(pool)?.leading.borrow().contains(&transaction),
                ));
            }
            Order::Carry { share, epoch } => {
                self.pools.transactions(share.pool)?.run(self.executor.carry(&share, epoch)).await?
            }
            Order::Release { pool, transaction } => self.pools.transactions(pool)?.release(transaction),
            Order::Recover { pool } => self.decisions.recover(pool).await?,
            Order::Discard { pool, container, cookie, range } => {
                self.discard(pool, container, cookie, range).await?;
            }
            Order::Cache
            | Order::Node { .. }
            | Order::Inventory(_)
            | Order::SharesRemove { .. }
            | Order::Hosted { .. }
            | Order::PoolRemove { .. }
            | Order::Disk
            | Order::Top
            | Order::Live { .. }
            | Order::Serve
            | Order::Clock { .. }
            | Order::Report => {
                return Err(Refusal::new(Status::INVALID, "an order for an xstream was given to a vpool"));
            }
        }
        Ok(Answer::Done)
    }

    /// Makes every change of a pool so far durable.
    async fn flush(&self, pool: Uuid) -> Result<(), Refusal> {
        if self.env.planted(Bug::EarlyFlush) {
            return Ok(());
        }
        let _ = self.pools.vpool(pool)?.flush().await?;
        Ok(())
    }

    /// The newest epoch that any of the containers has ever held.
    async fn newest(&self, pool: Uuid, containers: &[Uuid]) -> Result<Epoch, Refusal> {
        let vpool = self.pools.vpool(pool)?;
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
        self.lease.check_serves()?;
        // The clock of this engine may be behind that of the one who asks.
        while self.shared.epoch_now()? <= epoch {
            let (clock, end) = (self.env.clock(), self.shared.clock.end_of(epoch));
            if end > clock.now() + SETTLE_MAX {
                let text = format!("epoch {epoch} is yet to come on engine {}", self.id.rank);
                return Err(Refusal::new(Status::TRY_AGAIN, text));
            }
            clock.sleep_until(end).await;
        }
        let text = "a transaction of that time waits for an engine that is not there";
        self.await_decided(pool, epoch, (SETTLE_MAX, text)).await?;
        self.flush(pool).await
    }

    async fn await_aging(&self, aged: impl Future<Output = Result<(), Refusal>>) -> Result<(), Refusal> {
        let clock = self.env.clock();
        let late = |_| Refusal::new(Status::TRY_AGAIN, "history is still being aggregated");
        let aged = async {
            if self.env.has_defect(SLOW_AGGREGATION) {
                std::future::pending::<()>().await;
            }
            aged.await
        };
        timeout(clock, clock.now() + AGING_MAX, aged).await.map_err(late)?
    }

    /// Returns once the transactions are done that a pool's vpool has decided up to `epoch`. Refuses with `text` after `patience`.
    async fn await_decided(
        &self,
        pool: Uuid,
        epoch: Epoch,
        (patience, text): (Duration, &str),
    ) -> Result<(), Refusal> {
        let (own, clock) = (self.pools.transactions(pool)?, self.env.clock());
        own.check_serving()?;
        let wait = timeout(clock, clock.now() + patience, own.under_way.wait(epoch));
        own.run(async { wait.await.map_err(|_| Refusal::new(Status::TRY_AGAIN, text)) }).await
    }

    fn check_readable(&self, pool: Uuid, container: Uuid, epoch: Epoch) -> Result<(), Refusal> {
        match self.pools.vpool(pool)?.container_open(container) {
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
        let vpool = self.pools.vpool(pool)?;
        self.handles.note_discarded((pool, container), cookie, range);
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
        self.handles.note_discarded((pool, container), cookie, range);
        let _ = vpool.persisted(sealed).await?;
        Ok(())
    }

    /// Destroys a container's store, after revoking what is left of its handles; durable on return.
    async fn container_destroy(&self, pool: Uuid, container: Uuid) -> Result<(), Refusal> {
        if is_reserved(container) {
            return Err(reserved());
        }
        let handles =
            self.handles.matching(|handle| handle.pool == pool && handle.container_uuid == container);
        handles.into_iter().for_each(|handle| self.handles.revoke(handle));
        self.allowances.forget(|of| of == (pool, container));
        let vpool = self.pools.vpool(pool)?;
        let sealed = vpool.container_destroy(container).await?;
        let _ = vpool.persisted(sealed).await?;
        // What was decided before may have left notes meanwhile.
        self.uses.container_destroyed(pool, container);
        Ok(())
    }
}
