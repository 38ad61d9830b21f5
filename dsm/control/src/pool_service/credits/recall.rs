//! Recalls of credits, for vpools, quotas and records that lack room.
//!
//! # Invariants
//!
//! * No change is refused for good while a credit holds room that it needs. It is told to try again, and the credit is recalled.
//! * No question of a vpool waits for a recall. The holder's own changes may wait behind that question.

use std::{rc::Rc, time::Duration};

use daos_dsm::rpc::quotas::QuotaSubject;
use daos_dsm_base::{quota_canaries::FORGOTTEN_CREDIT, refusal::Refusal};
use daos_xstream::{Clock, Env, rpc::Status, sync::Notify, timeout};
use uuid::Uuid;

use super::book::{Book, Embargo};
use crate::pool_service::{leadership::Leadership, state::PoolState};

/// How long a change of limits waits for a recall before its client has to ask again.
const DRAIN_MAX: Duration = Duration::from_secs(5);
/// What one command may take of a vpool, with new chunks of the heap.
const COMMAND_BYTES_MAX: u64 = 512 << 10;

/// While this is kept, some containers have no credit and get none.
pub struct Drained(Rc<Embargo>);

impl Drop for Drained {
    fn drop(&mut self) {
        self.0.changes.update(|changes| changes - 1);
    }
}

/// What a change is told that has to wait for a recall.
pub fn recalling() -> Refusal {
    Refusal::new(
        Status::TRY_AGAIN,
        "room is short, and mounts are storing the changes that they have gathered",
    )
}

/// The refusal of a vpool's question. Another engine repeats a question after TRY_AGAIN, and its gathered changes would wait for
/// their own recall. So a recall travels as IN_USE.
pub fn for_vpool(refusal: Refusal) -> Refusal {
    if refusal == recalling() { Refusal::new(Status::IN_USE, refusal.message) } else { refusal }
}

/// What to keep for `credited` bytes of credits where `room` is free: half of that, and the credits in any case.
/// `None`: they leave too little for other changes.
pub fn to_keep(credited: u64, room: u64) -> Option<u64> {
    match credited {
        0 => Some(0),
        _ => (credited <= room / 4 * 3).then_some(credited.max(room / 2)),
    }
}

/// Takes credits back for changes that need their room. [`Credits`](super::Credits) evicts the holders that do not comply.
pub struct Recalls<E: Env> {
    env: E,
    leadership: Rc<Leadership<E>>,
    /// Told when a credit is recalled, or rests on margins that this leader has not seen.
    pub(super) due: Notify,
}

impl<E: Env> Recalls<E> {
    pub fn new(env: &E, leadership: &Rc<Leadership<E>>) -> Rc<Self> {
        Rc::new(Self { env: env.clone(), leadership: leadership.clone(), due: Notify::new() })
    }

    /// Answers [`Question::Margin`](daos_dsm::rpc::target::Question::Margin).
    pub async fn lower_margin(&self, pool: &PoolState<E>, room: u64) -> Result<u64, Refusal> {
        let margin = {
            let credits = &mut pool.tables.borrow_mut().credits;
            let Some(margin) = to_keep(credits.total(), room) else {
                return Err(self.recall_all(credits));
            };
            assert!(margin >= credits.total(), "each vpool keeps room for all credits");
            // The vpool's room lacks what was spent already.
            credits.margins.least = credits.margins.least.min(margin.saturating_add(credits.margins.spent));
            margin
        };
        // Another leader may have granted more.
        self.leadership.leads_still().await?;
        Ok(margin)
    }

    /// Before records grow. On a lone engine they take the room of a vpool, which may be kept for credits.
    pub fn spare_credits(&self, pool: &PoolState<E>) -> Result<(), Refusal> {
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
        assert!(credits.has_recalls(), "a change waits only for a recall that is under way");
        credits.embargo.prolong(self.env.clock().now());
        self.due.notify_one();
        recalling()
    }

    /// Recalls the credit of one handle. False: it has none.
    pub fn recall_from(&self, pool: &PoolState<E>, handle: Uuid) -> bool {
        let credits = &mut pool.tables.borrow_mut().credits;
        let has_credit = credits.bytes_of(handle) > 0;
        if has_credit {
            credits.recall(handle);
            self.due.notify_one();
        }
        has_credit
    }

    /// Recalls the credits of some containers. False: they have none.
    fn recall_credits(&self, pool: &PoolState<E>, containers: &[Uuid]) -> bool {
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
            self.due.notify_one();
        }
        has_any
    }

    /// The same for a change that finds no room under a quota of these containers. Their next questions are refused at once.
    pub fn recall_for_quota(&self, pool: &PoolState<E>, containers: &[Uuid]) -> Result<(), Refusal> {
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
    pub async fn drain(&self, pool: &PoolState<E>, subject: QuotaSubject) -> Result<Drained, Refusal> {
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
}
