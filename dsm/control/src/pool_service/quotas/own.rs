//! The quotas that containers have as a property, shared among their targets. Under a [hard quota](super::loans) loans do that.
//!
//! A target takes as many bytes as it was allowed, and asks then. The service counts what all targets hold, and shares the rest anew. The
//! target that has asked gets most. So questions are rare until the container is nearly full.
//!
//! # Invariants
//!
//! * Nothing of this is stored but the quota. Each sharing begins with a count, so no error adds up.
//! * Credits are recalled, and history gives way, before a writer is refused. Large dead files go first, then the oldest
//!   moments. Snapshots stay.
//! * A container has one sharing at a time. Who has asked meanwhile gets its outcome.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        allowances::{Cost, Purpose, QuotaKind, Weight},
        control::ContainerSpace,
        cuts::CutCause,
        target::{Answer, Order},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::TICK_MS;
use daos_types::{Epoch, show_size};
use daos_xstream::{Clock, Env, Time, rpc::Status, sync::Semaphore};
use uuid::Uuid;

use super::{Quotas, hollowing::Hollowing};
use crate::pool_service::{
    credits::{Embargo, recalling, to_keep},
    state::PoolState,
    surveys::Rounds,
};

/// Each step keeps this part of the history.
pub const KEPT_PART: u64 = 4;
/// What was removed counts as history so much later.
pub const YOUNG_FOR: Duration = Duration::from_millis(3 * TICK_MS);
/// While credits are being recalled, a quota is counted no more often.
const RECOUNT_AFTER_RECALL: Duration = Duration::from_millis(100);

/// How the quota of a container was shared last.
pub struct Sharing {
    one_at_a_time: Rc<Semaphore>,
    /// Sharings that have begun.
    begun: Cell<u64>,
    /// The last one that has found room, and the last one that has found none.
    granted: Cell<u64>,
    refused: Cell<u64>,
    keep_ms_max: Cell<u64>,
    /// When all history has gone last that could.
    exhausted: Cell<Option<Time>>,
    /// The bound on history while a hard quota makes room.
    pub keep_ms_max_of_owner: Rc<Cell<u64>>,
    /// The most that the container can count for in hard quotas before its next loan, if that is known.
    pub bound: Cell<Option<u64>>,
    /// Its last count for a report.
    pub reported: Cell<Option<(Time, Weight)>>,
    /// Its counts for queries, and for the reports of its own handles.
    pub counts: Rounds<ContainerSpace>,
    pub weights: Rounds<Weight>,
    pub whole_from: Rounds<Epoch>,
    /// When its history was cut last for lack of space, and why.
    pub last_cut: Cell<Option<(Time, CutCause)>>,
    /// The part of its own quota that no allowance has, and credits may have.
    pub earmarked: Cell<u64>,
    /// The draws of all its credits that have ended.
    pub drawn: Cell<u64>,
    pub embargo: Rc<Embargo>,
    /// Until then a recall of credits is known to be under way.
    recalls_until: Cell<Time>,
    /// When it was last counted for a new credit.
    pub counted_for_credit: Cell<Option<Time>>,
    pub counting_for_credit: Rc<Semaphore>,
}

impl Default for Sharing {
    fn default() -> Self {
        let (begun, granted, refused, exhausted) = Default::default();
        Self {
            one_at_a_time: Semaphore::new(1),
            begun,
            granted,
            refused,
            exhausted,
            keep_ms_max: Cell::new(u64::MAX),
            keep_ms_max_of_owner: Rc::new(Cell::new(u64::MAX)),
            bound: Cell::new(None),
            reported: Cell::new(None),
            counts: Rounds::default(),
            weights: Rounds::default(),
            whole_from: Rounds::default(),
            last_cut: Cell::new(None),
            earmarked: Cell::new(0),
            drawn: Cell::new(0),
            embargo: Rc::default(),
            recalls_until: Cell::default(),
            counted_for_credit: Cell::new(None),
            counting_for_credit: Semaphore::new(1),
        }
    }
}

impl Sharing {
    /// How much of the past the quota has room for at the moment, in milliseconds.
    pub fn keep_ms_max(&self) -> u64 {
        self.keep_ms_max.get().min(self.keep_ms_max_of_owner.get())
    }

    /// A credit has ended on which so much was drawn.
    pub fn note_drawn(&self, bytes: u64) {
        self.drawn.update(|drawn| drawn.saturating_add(bytes));
        self.bound.update(|bound| bound.map(|bound| bound.saturating_add(bytes)));
        self.earmarked.update(|earmarked| earmarked.saturating_sub(bytes));
    }

    /// A change waits for the room that credits have under one of its quotas.
    pub fn note_recall(&self, now: Time) {
        self.recalls_until.set(now + RECOUNT_AFTER_RECALL);
        self.embargo.prolong(now);
    }

    /// One of its limits changes, so the next credit needs a count.
    pub fn forget_room(&self) {
        self.bound.set(None);
        self.earmarked.set(0);
        self.counted_for_credit.set(None);
    }

    /// Refuses a question that has just had its answer: the holders' own changes wait behind it.
    pub fn unless_recalling(&self, now: Time) -> Result<(), Refusal> {
        if now < self.recalls_until.get() { Err(recalling()) } else { Ok(()) }
    }
}

impl<E: Env> Quotas<E> {
    /// Refuses a quota that the container has passed already. It may be a typing error, and the next write would cost all history.
    pub async fn check_quota(&self, pool: &PoolState<E>, container: Uuid, quota: u64) -> Result<(), Refusal> {
        let space = pool.targets_for(container).held(pool.uuid, container).await?;
        let (used, before) = (
            space.data_bytes - space.history_bytes,
            pool.tables.borrow_mut().container(container)?.settings.quota,
        );
        if quota == 0 || quota == before || used <= quota {
            return Ok(());
        }
        let text = format!(
            "the container holds {}, more than a quota of {}; remove something first",
            show_size(used),
            show_size(quota)
        );
        Err(Refusal::new(Status::INVALID, text))
    }

    /// A quota has changed: each target asks before it takes more.
    pub async fn take_back_allowances(&self, pool: &PoolState<E>, container: Uuid) -> Result<(), Refusal> {
        let sharing = pool.tables.borrow_mut().container(container)?.sharing.clone();
        let _alone = sharing.one_at_a_time.acquire().await;
        let _limits = pool.locks.keep_limits().await;
        sharing.earmarked.set(0);
        sharing.counted_for_credit.set(None);
        let order = match pool.tables.borrow().quota_kind(container) {
            QuotaKind::Hard => Order::Weigh { pool: pool.uuid, containers: vec![container], recall: true },
            _ => Order::Allow { pool: pool.uuid, container, bytes: 0, favoured: (0, 0) },
        };
        pool.targets_for(container).tell_those_there(order).await.map(drop)
    }

    /// Gives all targets of a container new allowances. Refuses if it is full. Only an asker that knows of a hard quota names a `cost`.
    pub async fn renew_allowances(
        &self,
        pool: &PoolState<E>,
        container: Uuid,
        asker: u32,
        cost: Option<Cost>,
    ) -> Result<(), Refusal> {
        let sharing = pool.tables.borrow_mut().container(container)?.sharing.clone();
        let (begun_before, granted_before) = (sharing.begun.get(), sharing.granted.get());
        let asked_at = self.env.clock().now();
        sharing.unless_recalling(asked_at)?;
        let _alone = sharing.one_at_a_time.acquire().await;
        sharing.unless_recalling(self.env.clock().now())?;
        let limits = pool.locks.keep_limits().await;
        if pool.tables.borrow().quota_kind(container) == QuotaKind::Hard {
            drop(limits);
            let cost = cost.unwrap_or(Cost { bytes: 0, purpose: Purpose::Remove });
            return Box::pin(self.lend(pool, container, (asker, cost), asked_at)).await;
        }
        // A hard quota that is lifted must be so for good.
        if cost.is_some() {
            pool.rdb.settled().await?;
            let bytes =
                if pool.tables.borrow().quota_kind(container) == QuotaKind::Own { 0 } else { u64::MAX };
            return pool
                .targets_for(container)
                .tell(Order::Allow { pool: pool.uuid, container, bytes, favoured: (0, 0) })
                .await;
        }
        let quota = pool.tables.borrow_mut().container(container)?.settings.quota;
        if sharing.granted.get() > granted_before {
            return Ok(());
        }
        // One that had begun before may have missed what the asker has just removed.
        if quota > 0 && sharing.refused.get() > begun_before {
            return Err(reached(quota));
        }
        let number = sharing.begun.get() + 1;
        sharing.begun.set(number);
        pool.rdb.settled().await?;
        let (bytes, more) = match quota {
            0 => (u64::MAX, 0),
            _ => {
                let left = self.make_room(pool, container, quota, &sharing).await;
                sharing.keep_ms_max.set(u64::MAX);
                let left = self.beside_credits(pool, container, &sharing, left?)?;
                (left.div_ceil(2 * pool.targets_for(container).ids.len() as u64), left / 2)
            }
        };
        pool.targets_for(container)
            .tell(Order::Allow { pool: pool.uuid, container, bytes, favoured: (asker, more) })
            .await?;
        assert_eq!(sharing.begun.get(), number, "a container has one sharing at a time");
        if bytes == 0 {
            sharing.refused.set(number);
            return Err(reached(quota));
        }
        sharing.granted.set(number);
        Ok(())
    }

    /// What allowances may have of the `left` bytes of a container's own quota. The rest is earmarked for credits.
    fn beside_credits(
        &self,
        pool: &PoolState<E>,
        container: Uuid,
        sharing: &Sharing,
        left: u64,
    ) -> Result<u64, Refusal> {
        let kept = to_keep(pool.tables.borrow().credits.of_container(container), left);
        if kept.is_none() {
            self.recalls.recall_for_quota(pool, &[container])?;
        }
        sharing.earmarked.set(kept.unwrap_or(0));
        assert!(sharing.earmarked.get() <= left, "credits get no more than the quota has left");
        Ok(left - sharing.earmarked.get())
    }

    /// Earmarks half of what is left of a container's own quota for credits, and shares the rest among its targets.
    pub async fn earmark_own_quota(&self, pool: &PoolState<E>, container: Uuid) -> Result<(), Refusal> {
        let sharing = pool.tables.borrow_mut().container(container)?.sharing.clone();
        let _alone = sharing.one_at_a_time.acquire().await;
        let _limits = pool.locks.keep_limits().await;
        if pool.tables.borrow().quota_kind(container) != QuotaKind::Own {
            return Ok(());
        }
        let quota = pool.tables.borrow_mut().container(container)?.settings.quota;
        pool.rdb.settled().await?;
        let left = quota.saturating_sub(count(pool, container).await?);
        let kept = pool.tables.borrow().credits.of_container(container).max(left / 2);
        let targets = pool.targets_for(container);
        let bytes = left.saturating_sub(kept) / targets.ids.len().max(1) as u64;
        sharing.earmarked.update(|earmarked| earmarked.min(kept));
        targets.tell(Order::Allow { pool: pool.uuid, container, bytes, favoured: (0, 0) }).await?;
        sharing.earmarked.set(kept);
        Ok(())
    }

    /// Has history give way if the quota is used up. Returns how many bytes are left then.
    async fn make_room(
        &self,
        pool: &PoolState<E>,
        container: Uuid,
        quota: u64,
        sharing: &Sharing,
    ) -> Result<u64, Refusal> {
        let left = quota.saturating_sub(count(pool, container).await?);
        if left == 0 {
            self.recalls.recall_for_quota(pool, &[container])?;
        }
        let kept = pool.tables.borrow_mut().container(container)?.settings.history.kept();
        let (0, Some(kept)) = (left, kept) else { return Ok(left) };
        // Nobody uses up an old allowance meanwhile.
        pool.targets_for(container)
            .tell(Order::Allow { pool: pool.uuid, container, bytes: 0, favoured: (0, 0) })
            .await?;
        let (clock, mut keep_ms) = (self.env.clock(), u64::try_from(kept.as_millis()).unwrap_or(u64::MAX));
        if let Some(exhausted) = sharing.exhausted.get() {
            keep_ms = keep_ms.min(clock.now().since(exhausted).as_millis() as u64);
        }
        let is_old_from = clock.now() + YOUNG_FOR;
        let mut hollowing = Hollowing::new(self, pool, vec![container], quota)?;
        loop {
            if keep_ms < TICK_MS {
                keep_ms = 0;
                clock.sleep_until(is_old_from).await;
            }
            sharing.keep_ms_max.set(keep_ms);
            pool.targets_for(container).tell(Order::Age { pool: pool.uuid, container }).await?;
            self.cuts.note_shortened(pool, container, keep_ms);
            let mut left = quota.saturating_sub(count(pool, container).await?);
            if keep_ms == 0 {
                sharing.exhausted.set(Some(clock.now()));
                return Ok(left);
            }
            while left == 0 && hollowing.step(is_old_from).await? {
                left = quota.saturating_sub(count(pool, container).await?);
            }
            if left > 0 {
                return Ok(left);
            }
            keep_ms /= KEPT_PART;
        }
    }
}

/// Bytes that a container holds. What lies on an engine that is away does not count: a guess could cost history.
async fn count<E: Env>(pool: &PoolState<E>, container: Uuid) -> Result<u64, Refusal> {
    let targets = pool.targets_for(container);
    let answers = targets.ask_those_there(Order::ContainerSpace { pool: pool.uuid, container }).await?;
    let bytes = |(answer, id): (_, &TargetId)| match answer {
        Some(Answer::Held(held)) => Ok(held.data_bytes),
        _ if pool.rd_fac().max(id.level()) == 0 => Ok(0),
        _ => Err(Refusal::new(Status::TRY_AGAIN, "a vpool of the pool has no primary yet")),
    };
    answers.into_iter().zip(&targets.ids).map(bytes).sum()
}

pub fn reached(quota: u64) -> Refusal {
    let text = format!(
        "the container has reached its quota of {}; what snapshots and history:all keep counts too. Remove something, or raise it: daos container set-prop POOL CONTAINER --properties quota:SIZE",
        show_size(quota)
    );
    Refusal::new(Status::NO_SPACE, text)
}
