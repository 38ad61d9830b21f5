//! The room that a vpool keeps free for the changes that mounts have gathered.
//!
//! # Invariants
//!
//! * A change is admitted only if the margin is still free after it and all other admitted ones, or if it draws on a credit.
//! * A margin is on media before the leader hears of it. So the next primary keeps it, too.
//! * Only the leader's advice lowers it. That is not stored: the next primary asks again.
//! * A vpool without a margin asks nothing.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use daos_dsm::rpc::{
    credits::Draw,
    target::{Advice, Question},
};
use daos_dsm_base::{quota_canaries::FORGOTTEN_MARGIN, refusal::Refusal};
use daos_vos::Pool;
use daos_xstream::{Env, rpc::Status, sync::Semaphore};
use uuid::Uuid;

use crate::{misunderstood, shared::Shared};

/// The bookmark with the margin.
const BOOKMARK: &str = "margin";
/// Room that a transaction over several vpools wants to find beside its own.
const SPARE_BYTES: u64 = 512 << 10;
/// The store is looked at again when changes have taken this part of the room beside the margin.
const LOOK_PART: u64 = 4;
/// Questions of one change, before its client has to repeat it.
const QUESTIONS_MAX: u32 = 3;

/// The margin of one opening of one vpool.
pub(crate) struct SpaceMargin {
    bytes: Cell<u64>,
    /// What may be admitted without a look at the store.
    unchecked: Cell<u64>,
    /// The room of admitted changes that have not ended.
    pending: Cell<u64>,
    /// Counts the orders to keep a margin. Advice from before one of them is out of date.
    raises: Cell<u64>,
    raising: Rc<Semaphore>,
    /// One change at a time asks the leader.
    asking: Rc<Semaphore>,
    /// Questions that were asked, and the last one that was refused.
    questions: Cell<u64>,
    refused: RefCell<Option<(u64, Refusal)>>,
}

/// The room of a change that is admitted, and has not ended.
pub(crate) struct Taken(Rc<SpaceMargin>, u64);

impl Drop for Taken {
    fn drop(&mut self) {
        self.0.pending.update(|bytes| bytes - self.1);
    }
}

/// The stored margin of a vpool. A damaged one counts as none, so that the vpool opens.
pub(crate) async fn load<E: Env>(vpool: &Pool<E>) -> u64 {
    let stored = vpool.bookmark(BOOKMARK).await.ok().flatten();
    let stored = stored.filter(|_| !vpool.env().has_defect(FORGOTTEN_MARGIN));
    stored.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes)
}

/// Whatever keeps the leader from answering, the change may find room later.
fn for_now(refusal: Refusal) -> Refusal {
    Refusal::new(Status::TRY_AGAIN, refusal.message)
}

impl SpaceMargin {
    pub fn new(bytes: u64) -> Rc<Self> {
        let (unchecked, pending, raises, questions, refused) = Default::default();
        let (bytes, raising, asking) = (Cell::new(bytes), Semaphore::new(1), Semaphore::new(1));
        Rc::new(Self { bytes, unchecked, pending, raises, raising, asking, questions, refused })
    }

    /// Whether a handle of the pool may have a credit.
    #[inline]
    pub fn is_kept(&self) -> bool {
        self.bytes.get() > 0
    }

    /// Whether a change of this cost fits beside the margin. It is made in the same step, or [`taken`](Self::taken) follows.
    #[inline]
    pub fn admits<E: Env>(&self, vpool: &Pool<E>, cost: impl FnOnce() -> u64) -> bool {
        if !self.is_kept() {
            return true;
        }
        let cost = cost();
        match self.unchecked.get().checked_sub(cost) {
            Some(left) => {
                self.unchecked.set(left);
                true
            }
            None => self.look(vpool, cost),
        }
    }

    #[cold]
    fn look<E: Env>(&self, vpool: &Pool<E>, cost: u64) -> bool {
        let left = self.room(vpool).checked_sub(self.bytes.get().saturating_add(cost));
        self.unchecked.set(left.unwrap_or(0) / LOOK_PART);
        left.is_some()
    }

    /// What is free once the admitted changes have ended, with the margin. A store that cannot tell has nothing.
    fn room<E: Env>(&self, vpool: &Pool<E>) -> u64 {
        vpool.sure_room().unwrap_or(0).saturating_sub(self.pending.get() + SPARE_BYTES)
    }

    /// For an admitted change that has to wait. Also without a margin: one may be ordered meanwhile.
    pub fn taken(self: &Rc<Self>, cost: u64) -> Taken {
        self.pending.update(|bytes| bytes + cost);
        Taken(self.clone(), cost)
    }

    /// Admits a change, and asks for a lower margin if that takes it. Refuses for now while credits are being recalled.
    pub async fn take<E: Env>(
        self: &Rc<Self>,
        shared: &Shared<E>,
        (pool, vpool): (Uuid, &Pool<E>),
        cost: u64,
    ) -> Result<Taken, Refusal> {
        for _ in 0..QUESTIONS_MAX {
            if self.admits(vpool, || cost) {
                return Ok(self.taken(cost));
            }
            Box::pin(self.lower(shared, (pool, vpool), cost)).await?;
        }
        Err(Refusal::new(Status::TRY_AGAIN, "the vpool is nearly full, and other writes are under way"))
    }

    async fn lower<E: Env>(
        &self,
        shared: &Shared<E>,
        (pool, vpool): (Uuid, &Pool<E>),
        cost: u64,
    ) -> Result<(), Refusal> {
        let asked_before = self.questions.get();
        let _turn = self.asking.acquire().await;
        if !self.is_kept() || self.look(vpool, cost) {
            return Ok(());
        }
        if let Some((number, refusal)) = &*self.refused.borrow()
            && *number > asked_before
        {
            return Err(refusal.clone());
        }
        self.questions.update(|questions| questions + 1);
        let (raises, is_raising) = (self.raises.get(), self.raising.free() == 0);
        match shared.ask(Question::Margin { pool, room: self.room(vpool).saturating_sub(cost) }).await {
            Ok(Advice::Margin(_)) if is_raising || raises != self.raises.get() => {}
            Ok(Advice::Margin(bytes)) => self.bytes.update(|before| before.min(bytes)),
            Ok(other) => return Err(misunderstood(&other)),
            Err(refusal) => {
                let refusal = for_now(refusal);
                self.refused.replace(Some((self.questions.get(), refusal.clone())));
                return Err(refusal);
            }
        }
        Ok(())
    }

    /// Admits a gathered change that has met `refusal`, if the credit of its handle pays for it.
    pub async fn draw<E: Env>(
        self: &Rc<Self>,
        shared: &Shared<E>,
        (pool, handle): (Uuid, Uuid),
        draw: Draw,
        refusal: Refusal,
    ) -> Result<Taken, Refusal> {
        if !self.is_kept() || !matches!(refusal.status, Status::TRY_AGAIN | Status::NO_SPACE) {
            return Err(refusal);
        }
        self.ask_to_draw(shared, (pool, handle), draw, true).await?.ok_or(refusal)
    }

    /// Admits a gathered change if the credit of its handle pays for it. One that `insists` has the credit recalled, if need be.
    pub async fn ask_to_draw<E: Env>(
        self: &Rc<Self>,
        shared: &Shared<E>,
        (pool, handle): (Uuid, Uuid),
        draw: Draw,
        insists: bool,
    ) -> Result<Option<Taken>, Refusal> {
        assert!(self.is_kept(), "a vpool without a margin asks to draw on a credit");
        // Before the question: the credit may end before the answer is here.
        let taken = self.taken(draw.bytes);
        self.unchecked.set(0);
        match shared.ask(Question::Draw { pool, handle, draw, insists }).await.map_err(for_now)? {
            Advice::Drawn(is_paid) => Ok(is_paid.then_some(taken)),
            other => Err(misunderstood(&other)),
        }
    }

    /// Keeps at least half of the room from now on. Returns how much is kept, and free.
    pub async fn raise<E: Env>(&self, vpool: &Pool<E>) -> Result<u64, Refusal> {
        let _one = self.raising.acquire().await;
        self.raises.update(|raises| raises + 1);
        let bytes = self.bytes.get().max(self.room(vpool) / 2);
        self.bytes.set(bytes);
        self.unchecked.set(0);
        if bytes > load(vpool).await {
            vpool.set_bookmark(BOOKMARK, &bytes.to_le_bytes()).await?;
        } else {
            // An earlier attempt may have written it, and failed to flush.
            let _ = vpool.flush().await?;
        }
        assert_eq!(self.bytes.get(), bytes, "advice from before the order has lowered the margin");
        Ok(bytes.min(self.room(vpool)))
    }
}
