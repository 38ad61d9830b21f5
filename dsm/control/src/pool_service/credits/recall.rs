//! Vpools that lack room, recalls of credits, and the eviction of holders that do not comply.
//!
//! # Invariants
//!
//! * No change is refused for good while a credit holds room that it needs. It is told to try again, and the credit is recalled.
//! * No question of a vpool waits for a recall. The holder's own changes may wait behind that question.
//! * A credit ends by its holder, or after its handle is revoked. Time counts against a holder only while all vpools are served.

use std::{rc::Rc, time::Duration};

use daos_dsm::{
    alias::alias_of,
    rpc::{credits::Draw, quotas::QuotaSubject, target::Order},
};
use daos_xstream::{Clock, Env, join_all, rpc::Status, timeout};
use uuid::Uuid;

use super::{Book, Embargo, book::Drawing};
use crate::{
    pool_service::{PoolService, command::Command, state::PoolState},
    quota_canaries::FORGOTTEN_CREDIT,
    refusal::Refusal,
};

/// How long a change of limits waits for a recall before its client has to ask again.
const DRAIN_MAX: Duration = Duration::from_secs(5);
/// What one command may take of a vpool, with new chunks of the heap.
const COMMAND_BYTES_MAX: u64 = 512 << 10;
const SECOND: Duration = Duration::from_secs(1);

/// While this is kept, some containers have no credit and get none.
pub struct Drained(Rc<Embargo>);

impl Drop for Drained {
    fn drop(&mut self) {
        self.0.changes.update(|changes| changes - 1);
    }
}

/// What a change is told that has to wait for a recall.
pub(in crate::pool_service) fn recalling() -> Refusal {
    Refusal::new(
        Status::TRY_AGAIN,
        "room is short, and mounts are storing the changes that they have gathered",
    )
}

/// The refusal of a vpool's question. Another engine repeats a question after TRY_AGAIN, and its gathered changes would wait for
/// their own recall. So a recall travels as IN_USE.
pub(in crate::pool_service) fn for_vpool(refusal: Refusal) -> Refusal {
    if refusal == recalling() { Refusal::new(Status::IN_USE, refusal.message) } else { refusal }
}

/// What to keep for `credited` bytes of credits where `room` is free: half of that, and the credits in any case.
/// `None`: they leave too little for other changes.
pub(in crate::pool_service) fn to_keep(credited: u64, room: u64) -> Option<u64> {
    match credited {
        0 => Some(0),
        _ => (credited <= room / 4 * 3).then_some(credited.max(room / 2)),
    }
}

impl<E: Env> PoolService<E> {
    /// Answers [`Question::Margin`](daos_dsm::rpc::target::Question::Margin).
    pub(in crate::pool_service) async fn lower_margin(
        &self,
        pool: &PoolState<E>,
        room: u64,
    ) -> Result<u64, Refusal> {
        let margin = {
            let credits = &mut pool.tables.borrow_mut().credits;
            let Some(margin) = to_keep(credits.total(), room) else {
                return Err(self.recall_all(credits));
            };
            // The vpool's room lacks what was spent already.
            credits.margins.least = credits.margins.least.min(margin.saturating_add(credits.margins.spent));
            margin
        };
        // Another leader may have granted more.
        self.leads_still().await?;
        Ok(margin)
    }

    /// Before records grow. On a lone engine they take the room of a vpool, which may be kept for credits.
    pub(in crate::pool_service) fn spare_credits(&self, pool: &PoolState<E>) -> Result<(), Refusal> {
        let Some(room) = pool.rdb.room_beside_data()? else { return Ok(()) };
        let (room, credits) = (room.saturating_sub(COMMAND_BYTES_MAX), &mut pool.tables.borrow_mut().credits);
        if room < credits.total() {
            return Err(self.recall_all(credits));
        }
        credits.margins.least = credits.margins.least.min(room.saturating_add(credits.margins.spent));
        Ok(())
    }

    /// Recalls the credits of a pool for a change that needs their room. Returns what that change is told.
    fn recall_all(&self, credits: &mut Book) -> Refusal {
        credits.recall_all();
        credits.embargo.prolong(self.env.clock().now());
        self.credits_due.notify_one();
        recalling()
    }

    /// Answers [`Question::Draw`](daos_dsm::rpc::target::Question::Draw).
    pub(in crate::pool_service) async fn draw(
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
            Drawing::NoCredit => self.leads_still().await.map(|()| false),
            Drawing::NotStopped => {
                pool.tables.borrow_mut().credits.recall(handle);
                self.credits_due.notify_one();
                Err(recalling())
            }
            // It must not hold up the recall that its own change waits for.
            Drawing::TooMuch => {
                tracing::warn!(handle = %alias_of(handle), pool = %pool.uuid, "a client has gathered more than its credit");
                self.apply(pool, &Command::Credit { handle, record: None })?;
                Err(recalling())
            }
        }
    }

    /// Recalls the credits of some containers. False: they have none.
    pub(in crate::pool_service) fn recall_credits(&self, pool: &PoolState<E>, containers: &[Uuid]) -> bool {
        let (tables, mut has_any) = (&mut *pool.tables.borrow_mut(), false);
        for container in containers {
            let state =
                tables.containers.get(container).filter(|_| tables.credits.of_container(*container) > 0);
            for handle in state.into_iter().flat_map(|state| state.handles.keys()) {
                tables.credits.recall(*handle);
                has_any = true;
            }
        }
        if has_any {
            self.credits_due.notify_one();
        }
        has_any
    }

    /// The same for a change that finds no room under a quota of these containers. Their next questions are refused at once.
    pub(in crate::pool_service) fn recall_for_quota(
        &self,
        pool: &PoolState<E>,
        containers: &[Uuid],
    ) -> Result<(), Refusal> {
        if self.env.has_defect(FORGOTTEN_CREDIT) || !self.recall_credits(pool, containers) {
            return Ok(());
        }
        let (tables, now) = (pool.tables.borrow(), self.env.clock().now());
        for state in containers.iter().filter_map(|container| tables.containers.get(container)) {
            state.sharing.note_recall(now);
        }
        Err(recalling())
    }

    /// Returns when mounts have stored all that they had gathered under the quota of a subject.
    pub(in crate::pool_service) async fn drain_credits(
        &self,
        pool: &PoolState<E>,
        subject: QuotaSubject,
    ) -> Result<Drained, Refusal> {
        let embargo = match subject {
            QuotaSubject::Container(uuid) => {
                pool.tables.borrow_mut().container(uuid)?.sharing.embargo.clone()
            }
            // It may get further containers meanwhile.
            _ => pool.tables.borrow().credits.embargo.clone(),
        };
        embargo.changes.update(|changes| changes + 1);
        let (drained, ended) = (Drained(embargo), pool.tables.borrow().credits.ended.clone());
        let (mut members, clock) = (pool.tables.borrow().members(subject), self.env.clock());
        self.recall_credits(pool, &members);
        let all_ended = async {
            while let Some(member) = members.pop() {
                while pool.tables.borrow().credits.of_container(member) > 0 {
                    ended.notified().await;
                }
            }
        };
        if timeout(clock, clock.now() + DRAIN_MAX, all_ended).await.is_err() {
            drained.0.prolong(clock.now());
            return Err(Refusal::new(Status::TRY_AGAIN, "a mount has not stored its changes yet"));
        }
        Ok(drained)
    }

    /// Evicts, for ever, the holders that do not comply with a recall. Checks the margins that a former leader has ordered.
    pub async fn watch_credits(&self) {
        let is_due = |pool: &&Rc<PoolState<E>>| {
            let tables = pool.tables.borrow();
            tables.credits.has_recalls() || tables.has_unchecked_credits()
        };
        loop {
            let pools: Vec<_> = self.pools.borrow().values().filter(is_due).cloned().collect();
            if pools.is_empty() {
                self.credits_due.notified().await;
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
            let _ = Box::pin(self.close(pool, handle)).await;
        };
        join_all(recalled.into_iter().map(evict)).await;
    }
}
