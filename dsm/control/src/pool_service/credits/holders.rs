//! What holders draw on their credits, and the eviction of those that do not comply with a recall.
//!
//! # Invariant
//!
//! * A credit ends by its holder, or after its handle is revoked. Time counts against a holder only while all vpools are served.

use std::{rc::Rc, time::Duration};

use daos_dsm::{
    alias::alias_of,
    rpc::{credits::Draw, target::Order},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Clock, Env, join_all};
use uuid::Uuid;

use super::{Credits, book::Drawing, recall::recalling};
use crate::pool_service::{command::Command, state::PoolState};

const SECOND: Duration = Duration::from_secs(1);

impl<E: Env> Credits<E> {
    /// Answers [`Question::Draw`](daos_dsm::rpc::target::Question::Draw).
    pub async fn draw(
        &self,
        pool: &PoolState<E>,
        handle: Uuid,
        draw: Draw,
        insists: bool,
    ) -> Result<bool, Refusal> {
        let drawing = pool.tables.borrow_mut().credits.draw(handle, draw);
        match drawing {
            Drawing::Paid => Ok(true),
            _ if !insists => Ok(false),
            Drawing::NoCredit => self.leadership.leads_still().await.map(|()| false),
            Drawing::NotStopped => {
                pool.tables.borrow_mut().credits.recall(handle);
                self.recalls.due.notify_one();
                Err(recalling())
            }
            // It must not hold up the recall that its own change waits for.
            Drawing::TooMuch => {
                tracing::warn!(handle = %alias_of(handle), pool = %pool.uuid, "a client has gathered more than its credit");
                self.commands.apply(pool, &Command::Credit { handle, record: None })?;
                Err(recalling())
            }
        }
    }

    /// Evicts, for ever, the holders that do not comply with a recall. Checks the margins that a former leader has ordered.
    pub async fn watch(&self) {
        let is_due = |pool: &&Rc<PoolState<E>>| {
            let tables = pool.tables.borrow();
            tables.credits.has_recalls() || tables.has_unchecked_credits()
        };
        loop {
            let pools: Vec<_> = self.pools.served().values().filter(is_due).cloned().collect();
            if pools.is_empty() {
                self.recalls.due.notified().await;
            }
            join_all(pools.iter().map(|pool| self.watch_for_a_second(pool))).await;
        }
    }

    async fn watch_for_a_second(&self, pool: &Rc<PoolState<E>>) {
        if pool.tables.borrow().has_unchecked_credits() {
            self.renew_margins(pool).await;
        }
        let mut recalled = pool.tables.borrow().credits.recalled();
        self.env.clock().sleep_until(self.env.clock().now() + SECOND).await;
        recalled.retain(|handle| pool.tables.borrow().credits.reply(*handle).is_recalled);
        if recalled.is_empty() || !pool.targets().tell_those_there(Order::EpochNow).await.unwrap_or(false) {
            return;
        }
        recalled.retain(|handle| pool.tables.borrow_mut().credits.count_second(*handle));
        let evict = async |handle: Uuid| {
            tracing::warn!(handle = %alias_of(handle), pool = %pool.uuid, "evicting a handle whose mount does not give its credit back");
            // A failure is repeated after the next second.
            let _ = Box::pin(self.handles.close(pool, handle)).await;
        };
        join_all(recalled.into_iter().map(evict)).await;
    }
}
