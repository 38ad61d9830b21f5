//! The requests of holders, and where the room for a new credit comes from.
//!
//! # Invariants
//!
//! * The room for a credit is kept before the credit is granted, and the credit is settled before its holder hears of it.
//! * A grant that finds room enough asks no vpool. The rounds that look for more are paced, however many holders ask.

use std::time::Duration;

use daos_dsm::{
    access::Capabilities,
    rpc::{
        allowances::{Cost, Purpose},
        control::ContainerKind,
        credits::{CREDIT_BYTES_MAX, CreditReply, CreditRequest, CreditVerb, POLL},
        space::EXACT_VPOOLS_MAX,
        target::{Answer, Order},
    },
};
use daos_dsm_base::{quota_canaries::FORGOTTEN_CREDIT, refusal::Refusal};
use daos_xstream::{Clock, Env, Time, rpc::Status, timeout};
use uuid::Uuid;

use super::{
    Credits,
    book::{CreditRecord, Margins},
};
use crate::pool_service::{
    Ask,
    command::Command,
    state::{PoolState, Tables},
};

/// The least time between two rounds that look for more room, and the same in a pool of many vpools.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const ROUND_INTERVAL_WIDE: Duration = Duration::from_secs(10);
/// No smaller credit is granted.
const CREDIT_BYTES_MIN: u64 = 64 << 10;

impl Tables {
    fn vpool_count(&self) -> usize {
        self.map.targets().len()
    }

    /// Whether credits rest on margins that this leader has not seen: it is new, or the pool has grown.
    pub(super) fn has_unchecked_credits(&self) -> bool {
        self.credits.total() > 0 && self.credits.kept(self.vpool_count()).is_none()
    }

    /// Whether a round may follow one that began at `last`.
    fn is_round_due(&self, last: Option<Time>, now: Time) -> bool {
        let is_wide = self.vpool_count() > EXACT_VPOOLS_MAX;
        last.is_none_or(|last| now.since(last) >= if is_wide { ROUND_INTERVAL_WIDE } else { ROUND_INTERVAL })
    }

    /// The largest credit that the quotas of a container have for a handle: half of what is there.
    fn offer_of_quotas(&self, container: Uuid, handle: Uuid) -> u64 {
        let Some(state) = self.containers.get(&container) else { return 0 };
        let (own_quota, hard) = (state.settings.quota, self.room_under_hard_quotas(container));
        let credited = self.credits.of_container(container);
        let free = match (hard, own_quota) {
            (None, 0) => return u64::MAX,
            (Some(hard), 0) => hard,
            (None, _) => state.sharing.earmarked.get().saturating_sub(credited),
            (Some(hard), quota) => {
                let bound = state.sharing.bound.get().unwrap_or(u64::MAX);
                hard.min(quota.saturating_sub(bound).saturating_sub(credited))
            }
        };
        free / 2 + self.credits.bytes_of(handle) / 2
    }
}

impl<E: Env> Credits<E> {
    /// Answers [`CREDIT`](daos_dsm::rpc::container::CREDIT).
    pub async fn serve(&self, ask: &Ask<E>) -> Result<CreditReply, Refusal> {
        let (CreditRequest { number, verb }, handle) = (ask.body()?, ask.handle);
        let (pool, container) = self.pools.open_container(ask, Capabilities::WRITE)?;
        if pool.tables.borrow_mut().container(container)?.settings.kind != ContainerKind::Timed {
            return Err(Refusal::new(Status::INVALID, "only a timed container has credits"));
        }
        if !pool.tables.borrow_mut().credits.note_request(handle, number) {
            return Ok(CreditReply::default());
        }
        let waits = match verb {
            CreditVerb::Ask { least, wanted } => {
                self.grant_credit(&pool, (container, handle, number), (least, wanted)).await?;
                // No release follows a denial, so another attempt of this request must not be granted.
                let credits = &mut pool.tables.borrow_mut().credits;
                if credits.bytes_of(handle) == 0 {
                    credits.note_request(handle, number.saturating_add(1));
                }
                false
            }
            CreditVerb::Wait => !pool.tables.borrow().credits.reply(handle).is_recalled,
            CreditVerb::Stop => {
                pool.tables.borrow_mut().credits.stop(handle);
                true
            }
            CreditVerb::Release => {
                self.commands.apply(&pool, &Command::Credit { handle, record: None })?;
                false
            }
        };
        if pool.tables.borrow().has_unchecked_credits() {
            self.recalls.due.notify_one();
        }
        let news = pool.tables.borrow().credits.news_of(handle).filter(|_| waits);
        if let Some(news) = news
            && let Some(_place) = self.polls.try_acquire()
        {
            let _ = timeout(self.env.clock(), self.env.clock().now() + POLL, news.notified()).await;
        }
        let reply = pool.tables.borrow().credits.reply(handle);
        // The other replies promise nothing new.
        match verb {
            CreditVerb::Ask { .. } | CreditVerb::Release => pool.rdb.settled().await?,
            CreditVerb::Wait | CreditVerb::Stop => {}
        }
        Ok(reply)
    }

    /// Grants or raises a credit as far as there is room.
    async fn grant_credit(
        &self,
        pool: &PoolState<E>,
        (container, handle, number): (Uuid, Uuid, u64),
        (least, wanted): (u64, u64),
    ) -> Result<(), Refusal> {
        let (wanted, is_unfounded) = (wanted.min(CREDIT_BYTES_MAX), self.env.has_defect(FORGOTTEN_CREDIT));
        let uid = pool.tables.borrow().info(pool.uuid, handle)?.uid.ok_or(Status::BAD_HANDLE)?;
        let sharing = pool.tables.borrow_mut().container(container)?.sharing.clone();
        let may_grow = || {
            let (tables, now) = (pool.tables.borrow(), self.env.clock().now());
            tables.credits.may_grow(handle)
                && !tables.credits.embargo.holds(now)
                && !sharing.embargo.holds(now)
                && !self.is_stopping()
                && !self.handles.has_lost_access(&tables, container, handle)
        };
        let of_margins = || {
            let tables = pool.tables.borrow();
            tables.credits.offer(handle, uid, tables.vpool_count())
        };
        let of_quotas = || pool.tables.borrow().offer_of_quotas(container, handle);
        if may_grow() && of_margins() < wanted {
            self.renew_margins(pool).await;
        }
        if may_grow() && of_margins() >= least && of_quotas() < wanted {
            self.count_for_credit(pool, container).await;
        }
        // In one step from here on. The handle may have been closed, or have sent a later request.
        pool.tables.borrow().open_handle(handle)?;
        let is_newest = pool.tables.borrow_mut().credits.note_request(handle, number);
        let bytes = if is_unfounded { wanted } else { wanted.min(of_margins()).min(of_quotas()) };
        let held = pool.tables.borrow().credits.bytes_of(handle);
        // A small gain is not worth a commit.
        if !is_newest || !may_grow() || bytes < least.max(CREDIT_BYTES_MIN).max(held + held / 4) {
            return Ok(());
        }
        let record = Some(CreditRecord { container, uid, bytes, number });
        match self.commands.apply(pool, &Command::Credit { handle, record }) {
            Err(refusal) if refusal.status == Status::NO_SPACE => return Ok(()),
            applied => applied?,
        };
        let tables = pool.tables.borrow();
        let is_covered = tables.credits.kept(tables.vpool_count()) >= Some(tables.credits.total());
        assert!(is_covered || is_unfounded, "the room for a credit is kept before the credit is granted");
        Ok(())
    }

    /// Counts a container that has a quota, and shares its room again, unless that was done lately. A failure only means less credit.
    async fn count_for_credit(&self, pool: &PoolState<E>, container: Uuid) {
        let Ok(sharing) = pool.tables.borrow_mut().container(container).map(|state| state.sharing.clone())
        else {
            return;
        };
        let (_one, now) = (sharing.counting_for_credit.acquire().await, self.env.clock().now());
        if !pool.tables.borrow().is_round_due(sharing.counted_for_credit.get(), now) {
            return;
        }
        sharing.counted_for_credit.set(Some(now));
        let is_hard = pool.tables.borrow().room_under_hard_quotas(container).is_some();
        let _ = match is_hard {
            true => {
                let nothing = Cost { bytes: 0, purpose: Purpose::Write };
                self.quotas.renew_allowances(pool, container, u32::MAX, Some(nothing)).await
            }
            false => self.quotas.earmark_own_quota(pool, container).await,
        };
    }

    /// Has all vpools keep half of their room, unless they were asked lately. Recalls all credits if the margins do not cover them.
    pub(super) async fn renew_margins(&self, pool: &PoolState<E>) {
        if self.env.has_defect(FORGOTTEN_CREDIT) {
            return;
        }
        let _one = pool.surveys.margins.acquire().await;
        let (now, vpools) = (self.env.clock().now(), pool.tables.borrow().vpool_count());
        {
            let tables = &mut *pool.tables.borrow_mut();
            let last = tables.credits.margins.asked_at;
            let is_due = match tables.credits.margins.vpools {
                0 => last.is_none_or(|last| now.since(last) >= ROUND_INTERVAL),
                known => known != vpools || tables.is_round_due(last, now),
            };
            if !is_due {
                return;
            }
            tables.credits.margins = Margins { least: u64::MAX, vpools: 0, asked_at: Some(now), spent: 0 };
        }
        let answers = pool.targets().ask(Order::KeepMargin { pool: pool.uuid }).await;
        let Ok(answers) = answers else { return };
        let margin = |answer| if let Answer::Margin(bytes) = answer { bytes } else { 0 };
        let credits = &mut pool.tables.borrow_mut().credits;
        // A vpool may have been allowed less since it has answered.
        credits.margins.least = answers.into_iter().map(margin).min().unwrap_or(0).min(credits.margins.least);
        credits.margins.vpools = vpools;
        if credits.kept(vpools) < Some(credits.total()) {
            credits.recall_all();
            self.recalls.due.notify_one();
        }
    }
}
