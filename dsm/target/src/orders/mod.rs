//! Orders: what a target does when the services, or the vpools that share a transaction with it, say so.
//!
//! [`Target::obey`] hands each order to its subject: [`vpools`], [`quotas`], [`epochs`], [`containers`], [`handles`] or
//! [`transactions`]. [`obeyed`] sees that a repeated order is carried out once. [`peers`] and [`siblings`] send orders to other targets.
//! [`counts`] has the metric.

use daos_dsm::rpc::target::{Answer, Order, TransactShare};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Bug, Env, rpc::Status};

use crate::{LOST, Target};

mod containers;
pub mod counts;
mod epochs;
mod handles;
pub mod obeyed;
pub mod peers;
mod quotas;
pub mod siblings;
mod transactions;
mod vpools;

impl<E: Env> Target<E> {
    /// Does what another vpool says, of whatever engine. That can only be about a transaction of both, or the removal of an array.
    pub(crate) async fn obey_peer(&self, order: Order) -> Result<Answer, Refusal> {
        // Before that a promise may be there and not be known: it would be taken for one that was kept.
        self.lease.check_serves()?;
        self.lease.check()?;
        let (pool, is_question) = match &order {
            Order::Promise { share: TransactShare { pool, .. }, .. }
            | Order::Outcome { pool, .. }
            | Order::Width { pool, .. } => (*pool, true),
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
        self.shared.orders.count(&order);
        // Making and opening a pool are boxed, so that the tasks of frequent orders stay small.
        match order {
            Order::PoolCreate { pool, share } => Box::pin(self.pool_create(pool, share)).await?,
            Order::PoolCreateShared { pool, bytes, log_bytes } => {
                Box::pin(self.pool_create_shared(pool, bytes, log_bytes)).await?
            }
            Order::PoolResize { pool, bytes } => self.pool_resize(pool, bytes).await?,
            Order::PoolOpen { pool } => Box::pin(self.pool_open(pool)).await?,
            Order::PoolClose { pool } => self.pool_close(pool).await?,
            Order::PoolVacate { pool } => self.vacate_unless_busy(pool).await?,
            Order::VpoolSuspend { pool } => self.vpool_suspend(pool).await?,
            Order::MapVersion { pool, version, first, map, lost } => {
                self.update_map(pool, (version, first), map, lost).await?
            }
            Order::Mark { pool } => return self.report_mark(pool).await,
            Order::Scrub { pool } => Box::pin(self.scrubber.hasten(pool)).await,

            Order::PoolSpace { pool } => {
                Box::pin(self.aging.relieve(pool)).await;
                return self.space(pool).map(Answer::Space);
            }
            Order::ContainerSpace { pool, container } => {
                return self.counting.held(pool, container).map(Answer::Held);
            }
            Order::Recount { pool, container } => {
                return Box::pin(self.counting.recount(pool, container)).await.map(Answer::Held);
            }
            Order::Allow { pool, container, bytes, favoured } => self.allow(pool, container, bytes, favoured),
            Order::Lend { pool, container, loan, favoured } => self.grant(pool, container, loan, favoured)?,
            Order::Weigh { pool, containers, recall } => {
                return Box::pin(self.weigh(pool, &containers, recall)).await.map(Answer::Weights);
            }
            Order::KeepMargin { pool } => return self.keep_margin(pool).await.map(Answer::Margin),

            Order::EpochNow => return self.shared.epoch_now().map(Answer::Epoch),
            Order::Newest { pool, containers } => {
                return self.newest(pool, &containers).await.map(Answer::Epoch);
            }
            Order::Settle { pool, epoch } => self.settle(pool, epoch).await?,
            Order::Drain { pool, container } => self.drain_gate(pool, container).await?,
            Order::Readable { pool, container, epoch } => self.keep_readable(pool, container, epoch).await?,
            Order::HistoryChanged { pool, container } => self.aging.age_again(pool, container),
            Order::Age { pool, container } => self.await_aging(self.aging.age_now(pool, container)).await?,
            Order::Hollow { pool, containers, rung, bytes } => {
                let hollow = Box::pin(self.aging.hollow_for_quota(pool, &containers, rung, bytes));
                return self.await_aging(hollow).await.map(Answer::Hollowed);
            }
            Order::WholeFrom { pool, container } => {
                return self.whole_from(pool, container).map(Answer::Epoch);
            }

            Order::ForgetNotes { pool, container } => self.uses.roll_back(pool, container).await?,
            Order::Discard { pool, container, cookie, range } => {
                self.discard(pool, container, cookie, range).await?
            }
            Order::Quiesce { pool, container } => self.quiesce(pool, container).await?,
            Order::ContainerDestroy { pool, container } => self.container_destroy(pool, container).await?,

            Order::HandleInstall(info) => drop(self.install(&info)?),
            Order::HandleInstallOf(info, client) => drop(self.install_of(&info, Some(*client))?),
            Order::InUse { handle } => return Ok(Answer::InUse(self.handles.is_in_use(handle))),
            Order::Revoked { handles } => return Ok(Answer::Revoked(self.handles.revoked_among(handles))),
            Order::HandleRevoke { handle } => self.revoke(handle, None),
            Order::HandleClose { handle, close } => self.revoke(handle, Some(close)),
            Order::UnfinishedCloses => return Ok(self.handles.unfinished_closes()),
            Order::Flush { handle, epoch } => self.flush_handle(&handle, epoch).await?,

            Order::Prepare { share, handle } => return self.prepare(&share, handle).await,
            Order::Promise { share, handle, leader, if_held } => {
                let own = self.pools.transactions(share.pool)?;
                return own.run(self.participant.promise(&own, (share, handle), (leader, if_held))).await;
            }
            Order::Keep { pool, transaction, epoch } => self.keep_promise(pool, transaction, epoch).await?,
            Order::Break { pool, transaction } => self.break_promise(pool, transaction).await?,
            Order::Outcome { pool, transaction } => return self.outcome(pool, transaction),
            Order::Carry { share, epoch } => self.carry(&share, epoch).await?,
            Order::Release { pool, transaction } => self.pools.transactions(pool)?.release(transaction),
            Order::Recover { pool } => self.decisions.recover(pool).await?,
            Order::Width { pool, container, array } => {
                return self.width_of((pool, container), array).await.map(Answer::Width);
            }

            Order::Cache
            | Order::Node { .. }
            | Order::Inventory(_)
            | Order::SharesRemove { .. }
            | Order::Hosted { .. }
            | Order::PoolRemove { .. }
            | Order::Disk
            | Order::Top
            | Order::Inquire(..)
            | Order::Blocks(_)
            | Order::Live { .. }
            | Order::FeatureLevel(_)
            | Order::Serve
            | Order::Clock { .. }
            | Order::Report => {
                return Err(Refusal::new(Status::INVALID, "an order for an xstream was given to a vpool"));
            }
        }
        Ok(Answer::Done)
    }
}
