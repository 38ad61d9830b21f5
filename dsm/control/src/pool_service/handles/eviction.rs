//! Handles that nobody uses any more.

use std::{
    ops::Bound::{Excluded, Unbounded},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    alias::alias_of,
    rpc::target::{Answer, Order},
};
use daos_dsm_base::{
    handle_canaries::{EVICTED_ISLAND, UNASKED_CHILDREN},
    refusal::Refusal,
};
use daos_xstream::{Bug, Clock, Env, Spawn, Time, race};
use uuid::Uuid;

use super::Handles;
use crate::pool_service::{
    RETRY_INTERVAL, Targets,
    state::{Owner, PoolState, Tables},
};

/// How long a pool handle stays whose user has said nothing since another engine leads the services. He may need nothing of them.
const GRACE_UNHEARD: Duration = Duration::from_secs(600);
/// Handles looked at for eviction before others have their turn.
const HANDLES_AT_ONCE: usize = 64;

impl<E: Env> Handles<E> {
    /// Evicts, for ever, what nobody has used for its time of grace.
    pub async fn evict_unused_handles(&self) {
        loop {
            let mut next = Time::NEVER;
            let pools: Vec<_> = self.pools.served().values().cloned().collect();
            for pool in pools {
                next = next.min(self.sweep_pool(&pool).await);
            }
            let _ = race(self.lost.notified(), self.env.clock().sleep_until(next)).await;
        }
    }

    /// Has the sweep finish what a former leader began: handles that these targets refuse already. Their users have been told so,
    /// and close them no more.
    pub async fn take_up_closes(&self, pool: &PoolState<E>, targets: &Targets<E>) -> Result<(), Refusal> {
        let mut answers = targets.ask(Order::UnfinishedCloses).await?;
        if answers.iter().any(|answer| matches!(answer, Answer::TooMany)) {
            let handles: Vec<Uuid> = pool.tables.borrow().container_of.keys().copied().collect();
            answers = targets.ask(Order::Revoked { handles }).await?;
        }
        for answer in answers {
            let Answer::Revoked(revoked) = answer else { continue };
            let mut tables = pool.tables.borrow_mut();
            revoked.iter().for_each(|handle| tables.close_begins(*handle));
        }
        self.lost.notify_one();
        Ok(())
    }

    /// Evicts a pool's handles that are due, some at a time; returns when the next one is.
    async fn sweep_pool(&self, pool: &Rc<PoolState<E>>) -> Time {
        let (mut next, mut after) = (Time::NEVER, Unbounded);
        if let Some(spared) = pool.check_due.take()
            && self.close_disallowed(pool, None, spared).await.is_err()
        {
            pool.check_later(spared);
            next = self.env.clock().now() + RETRY_INTERVAL;
        }
        loop {
            let now = self.env.clock().now();
            let (mut due, mut last) = (Vec::new(), None);
            for (handle, owner) in pool.tables.borrow().owners.range((after, Unbounded)).take(HANDLES_AT_ONCE)
            {
                last = Some(*handle);
                match self.end_of_grace(pool, *handle, owner) {
                    end if end <= now => due.push(*handle),
                    end => next = next.min(end),
                }
            }
            for handle in due {
                self.evict_unused(pool, handle).await;
                // What could not be evicted is tried again after a while.
                next = next.min(self.env.clock().now() + RETRY_INTERVAL);
            }
            let Some(last) = last else { return next };
            after = Excluded(last);
            self.env.scheduler().yield_now().await;
        }
    }

    /// When a handle is to be evicted; [`Time::NEVER`] while somebody uses it, or if others may.
    fn end_of_grace(&self, pool: &PoolState<E>, handle: Uuid, owner: &Owner) -> Time {
        let tables = pool.tables.borrow();
        let own = self.end_of_own_grace(pool, &tables, handle, owner);
        // A pool handle goes after the last container handle that was opened with it. A client may use nothing else for
        // ever, and an evicted pool handle takes them all away. One step down and no further: UUIDs of handles are the
        // clients' choice, and pools made before that was checked may name them in a circle.
        let ends = tables.opened_with(handle).filter_map(|other| {
            tables.owners.get(&other).map(|owner| self.end_of_own_grace(pool, &tables, other, owner))
        });
        ends.fold(own, Time::max)
    }

    /// The same, whatever was opened with it.
    fn end_of_own_grace(&self, pool: &PoolState<E>, tables: &Tables, handle: Uuid, owner: &Owner) -> Time {
        if tables.is_half_closed(handle) {
            let waits = tables.is_left(handle) && pool.targets().miss_one();
            return if waits { Time::NEVER } else { Time(0) };
        }
        let Some(since) = owner.gone_since else { return Time::NEVER };
        if tables.open_handle(handle).is_ok_and(|(_, open)| open.flags.is_shared()) {
            return Time::NEVER;
        }
        let grace =
            if owner.verified { self.leadership.config.grace_verified } else { self.leadership.config.grace };
        // Targets know who uses a container handle. Of a pool handle only the last leader knew.
        let is_unheard =
            self.leadership.is_wide && owner.peer.is_none() && tables.handles.contains_key(&handle);
        since + if is_unheard { grace.max(GRACE_UNHEARD) } else { grace }
    }

    /// Whether a target knows of a client who uses a handle. An error: one has not answered. If its owner `is_gone` for sure, only another
    /// process could use it, and nobody uses targets that are not there.
    async fn is_used_somewhere(
        &self,
        pool: &PoolState<E>,
        handle: Uuid,
        is_gone: bool,
    ) -> Result<bool, Refusal> {
        if self.env.planted(Bug::ForgottenReader) {
            return Ok(false);
        }
        let is_container_handle = pool.tables.borrow().container_of.contains_key(&handle);
        if !is_gone
            && pool.targets().miss_one()
            && !(is_container_handle && self.env.has_defect(EVICTED_ISLAND))
        {
            // Its client may be cut off with that engine.
            return Ok(true);
        }
        // Targets know no pool handle. It is in use while one of its container handles is, whose eviction may come second.
        let mut handles = Vec::from_iter(pool.tables.borrow().opened_with(handle));
        if self.env.has_defect(UNASKED_CHILDREN) {
            handles.clear();
        }
        if is_container_handle {
            handles.push(handle);
        }
        for handle in handles {
            if self.is_used_at_holders(pool, handle, is_gone).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The same for one container handle.
    async fn is_used_at_holders(
        &self,
        pool: &PoolState<E>,
        handle: Uuid,
        is_gone: bool,
    ) -> Result<bool, Refusal> {
        let (targets, order) = (self.holders(pool, handle).await, Order::InUse { handle });
        let answers = match is_gone {
            true => targets.ask_those_there(order).await,
            false => targets.ask(order).await.map(|answers| answers.into_iter().map(Some).collect()),
        };
        Ok(answers?.iter().any(|answer| matches!(answer, Some(Answer::InUse(true)))))
    }

    /// Evicts a handle, unless its user has come back meanwhile. Trouble is left to the next sweep.
    async fn evict_unused(&self, pool: &Rc<PoolState<E>>, handle: Uuid) {
        let now = self.env.clock().now();
        let Some(owner) = pool.tables.borrow().owners.get(&handle).copied() else { return };
        if self.end_of_grace(pool, handle, &owner) > now {
            return;
        }
        let is_half_closed = pool.tables.borrow().is_half_closed(handle);
        let is_used = self.leadership.is_wide
            && !is_half_closed
            && match self.is_used_somewhere(pool, handle, owner.verified).await {
                // Its owner is dead all the same, so the handle does not get the longer grace of one that may be cut off.
                Err(_) if owner.verified => return,
                is_used => is_used.unwrap_or(true),
            };
        if is_used {
            // Its user has asked nothing of this service yet, only of targets. A former leader knew him.
            let used = Owner { peer: None, verified: false, gone_since: Some(now) };
            let tables = &mut *pool.tables.borrow_mut();
            if tables.owners.contains_key(&handle) {
                tables.set_owner(handle, used);
            }
            return;
        }
        tracing::info!(handle = %alias_of(handle), pool = %pool.uuid, "evicting a handle that nobody uses");
        let is_pool_handle = pool.tables.borrow().handles.contains_key(&handle);
        let result = match is_pool_handle {
            true => self.disconnect(pool, handle).await,
            false => self.close(pool, handle).await,
        };
        if let Err(refusal) = result {
            tracing::warn!(handle = %alias_of(handle), error = refusal.message, "a handle could not be evicted; it will be tried again");
        }
    }
}
