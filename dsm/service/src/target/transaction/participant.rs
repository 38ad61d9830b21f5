//! Transactions between vpools that may stop without each other.
//!
//! A vpool that stops forgets what it holds. In a pool with one engine all vpools stop together, so a transaction needs nothing else there.
//! In other pools one side may forget while the other does not, also within an engine.
//!
//! # Invariants
//!
//! * A vpool promises its part: it has the part on media before it says yes. When it opens it holds the same keys again, before it serves anybody.
//! * Only a vpool that serves answers about a transaction. A target refuses for one that is suspended or recovers.
//!   For one that is lost it says that nothing is left to change.
//! * It lets go when whoever leads says so, or knows nothing of the transaction any more: then that was never decided.
//! * A part that was promised is made once. If the promise is gone, the part was made before. A question for the promise that comes late
//!   does not bring it back.
//! * A change has the epoch of whoever leads. Nobody lets go before that epoch has begun on his own clock: the next change of the same
//!   key must have a later one.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    pool_map::{Target as PoolTarget, TargetState},
    rpc::target::{Answer, IfHeld, Order, TransactShare},
};
use daos_types::{Epoch, ObjectId, ObjectType};
use daos_vos::{Container, Sealed};
use daos_xstream::{Bug, Clock, Either, Env, Mailbox, Time, race, rpc::Status};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    LOST, Peers, Target,
    object::{Prepared, Role},
    once::{own_object, own_values, put_own},
    transactions::Transactions,
};
use crate::refusal::Refusal;

/// How long a promise may last before who leads is asked about it, and how often he is asked. After a restart he is asked at once.
const DOUBT: Duration = Duration::from_secs(2);
/// How soon he is asked again if he does not answer. Others wait for what was promised.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// How soon a part is sent again to an engine that does not answer.
const AGAIN: Duration = Duration::from_millis(100);

/// What a target keeps of its part in another vpool's transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Promise {
    /// Ordinal of who leads.
    leader: u32,
    share: TransactShare,
}

/// A promise, in memory.
pub(super) struct Promised {
    promise: Promise,
    /// It is on media, and the keys are held.
    is_given: Cell<bool>,
    is_being_kept: Cell<bool>,
    /// When who leads is asked about it.
    doubtful: Cell<Time>,
}

impl Promised {
    fn new(promise: Promise, is_given: bool, doubtful: Time) -> Rc<Self> {
        let (is_given, is_being_kept) = (Cell::new(is_given), Cell::new(false));
        Rc::new(Self { promise, is_given, is_being_kept, doubtful: Cell::new(doubtful) })
    }
}

/// Where promises are kept, by transaction.
fn promises() -> ObjectId {
    own_object(ObjectType::KeyValue, 5)
}

impl<E: Env> Target<E> {
    /// The place of this target in the map of a pool.
    pub(super) fn ordinal(&self, pool: Uuid) -> u32 {
        self.guest.as_ref().map_or_else(|| self.first(pool) + self.env.core().0, |guest| guest.vpool.ordinal)
    }

    /// Refuses while this target does not know its place. In a pool that grows, a client may hear of it first.
    pub(super) fn check_mapped(&self, pool: Uuid) -> Result<(), Refusal> {
        match self.pools.borrow().get(&pool).is_some_and(|pool| pool.map_version.get() == 0) {
            true => Err(Refusal::new(Status::TRY_AGAIN, "the target does not know the map of the pool yet")),
            false => Ok(()),
        }
    }

    /// The place of this engine's first target there.
    fn first(&self, pool: Uuid) -> u32 {
        self.pools.borrow().get(&pool).map_or(0, |pool| pool.first.get())
    }

    /// The index in this engine of the target at an ordinal, if it is here.
    fn index_here(&self, pool: Uuid, ordinal: u32) -> Option<u32> {
        let index = ordinal.checked_sub(self.first(pool)).filter(|_| self.guest.is_none());
        index.filter(|index| *index < self.env.mailbox().cores())
    }

    /// Whether the target at an ordinal stops only together with this one.
    pub(super) fn is_here(&self, pool: Uuid, ordinal: u32) -> bool {
        ordinal == self.ordinal(pool) || self.index_here(pool, ordinal).is_some()
    }

    /// Whether a pool has targets on other engines, as far as this target knows.
    pub(super) fn has_other_engines(&self, pool: Uuid) -> bool {
        self.guest.is_some() || self.mapped(pool, self.env.mailbox().cores()).is_ok()
    }

    /// Whether the transactions that begin now need promises, also within this engine.
    pub(super) fn wants_promises(&self, pool: Uuid) -> bool {
        self.has_other_engines(pool) && !self.env.planted(Bug::UnpromisedSibling)
    }

    /// Whether a pool has a target at an ordinal.
    pub(super) fn has_target(&self, pool: Uuid, ordinal: u32) -> bool {
        self.is_here(pool, ordinal) || self.mapped(pool, ordinal).is_ok()
    }

    /// Whether what a target had of a pool is lost for good.
    fn is_lost(&self, pool: Uuid, ordinal: u32) -> bool {
        let pools = self.pools.borrow();
        let Some(pool) = pools.get(&pool) else { return false };
        let map = pool.map.borrow();
        let target = map.as_ref().and_then(|map| map.targets().get(ordinal as usize));
        target.is_some_and(|target| target.is_lost() || pool.lost.borrow().contains(&target.id.rank))
    }

    /// A target as the map of a pool has it.
    pub(super) fn mapped(&self, pool: Uuid, ordinal: u32) -> Result<PoolTarget, Refusal> {
        let target = self.map(pool).and_then(|map| map.targets().get(ordinal as usize).cloned());
        target.ok_or_else(|| Refusal::new(Status::BAD_TARGET, "a part is for a target that is not there"))
    }

    /// Gives an order to a vpool that may have stopped without this one.
    async fn ask_far(&self, pool: Uuid, ordinal: u32, order: Order) -> Result<Answer, Refusal> {
        if self.is_lost(pool, ordinal) {
            return Err(Refusal::new(Status::MEDIA_FAILED, LOST));
        }
        if let Some(guest) = &self.guest {
            return self.ask_sibling(guest, ordinal, order).await;
        }
        // Without the map this target does not know its own ordinal either.
        let target = self.mapped(pool, ordinal)?;
        if let Some(index) = self.index_here(pool, ordinal) {
            return Peers::new(&self.env).ask_as_peer(index, order).await;
        }
        if target.state == TargetState::Down {
            return Err(Refusal::new(Status::TRY_AGAIN, format!("engine {} is not there", target.id.rank)));
        }
        let links = self.links.borrow().clone();
        let Some(links) = links else {
            return Err(Refusal::new(Status::BAD_TARGET, "this engine is alone"));
        };
        let answer = links.ask_target(target.id, target.addresses.clone(), order);
        match race(self.until_moved(pool, ordinal, &target), answer).await {
            Either::First(()) => {
                Err(Refusal::new(Status::TRY_AGAIN, format!("engine {} has gone away", target.id.rank)))
            }
            Either::Second(answer) => answer,
        }
    }

    /// Returns when the map of a pool has something else at an ordinal: whoever was asked there may never answer.
    pub(super) async fn until_moved(&self, pool: Uuid, ordinal: u32, asked: &PoolTarget) {
        let is_there = |target: PoolTarget| target.changed == asked.changed;
        while self.mapped(pool, ordinal).is_ok_and(is_there) {
            self.maps_changed.notified().await;
        }
    }

    /// Has another vpool hold what a share is about: by a promise, or without one if `promise` is `None`.
    pub(super) async fn prepare_at(
        &self,
        ordinal: u32,
        (share, handle): (&TransactShare, Uuid),
        promise: Option<IfHeld>,
    ) -> Result<Prepared, Refusal> {
        let (pool, share) = (share.pool, share.clone());
        let answer = match (promise, self.index_here(pool, ordinal)) {
            (None, Some(index)) => Peers::new(&self.env).ask(index, Order::Prepare { share, handle }).await?,
            _ => {
                let (leader, if_held) = (self.ordinal(pool), promise.unwrap_or(IfHeld::Wait));
                self.ask_far(pool, ordinal, Order::Promise { share, handle, leader, if_held }).await?
            }
        };
        match answer {
            Answer::Epoch(epoch) => Ok(Prepared::Since(epoch)),
            Answer::Busy => Ok(Prepared::Busy),
            other => Err(Refusal::new(Status::INTERNAL, format!("a participant answered {other:?}"))),
        }
    }

    /// Has a vpool make its part. A share without parts stands for a promise. Whoever does not answer is told again.
    pub(super) async fn carry_at(
        &self,
        ordinal: u32,
        share: TransactShare,
        epoch: Epoch,
    ) -> Result<(), Refusal> {
        let TransactShare { pool, transaction, .. } = share;
        if let Some(index) = self.index_here(pool, ordinal).filter(|_| !share.parts.is_empty()) {
            return Peers::new(&self.env).ask(index, Order::Carry { share, epoch }).await.map(drop);
        }
        if self.is_here(pool, ordinal) && !share.parts.is_empty() {
            return self.transactions(pool)?.run(self.carry(&share, epoch)).await;
        }
        let mut is_gone = false;
        let mut pause = if self.guest.is_some() { AGAIN / 16 } else { AGAIN };
        // What is lost cannot be changed any more.
        while !self.is_lost(pool, ordinal) {
            let order = match transaction.is_nil() || is_gone {
                // Nobody had to promise anything, and history may be gone there before the target is told.
                true => Order::Carry { share: share.clone(), epoch: epoch.max(self.epoch_now()?) },
                // It was decided among the targets of one engine, before their pool had a table.
                false if !share.parts.is_empty() && self.guest.is_some() => {
                    Order::Carry { share: share.clone(), epoch }
                }
                false => Order::Keep { pool, transaction, epoch },
            };
            let Err(refusal) = self.ask_far(pool, ordinal, order).await else { break };
            is_gone |= refusal.status == Status::EPOCH_GONE && !share.parts.is_empty();
            tracing::debug!(%pool, ordinal, error = refusal.message, "a target has not made its part yet");
            self.env.clock().sleep_until(self.env.clock().now() + pause).await;
            pause = AGAIN.min(pause * 5 / 4);
        }
        Ok(())
    }

    /// Has a vpool let go of a transaction.
    pub(super) async fn release_at(
        &self,
        (pool, ordinal): (Uuid, u32),
        transaction: Uuid,
        is_promised: bool,
    ) {
        let released = match self.index_here(pool, ordinal).filter(|_| !is_promised) {
            Some(index) => Peers::new(&self.env).ask(index, Order::Release { pool, transaction }).await,
            None => self.ask_far(pool, ordinal, Order::Break { pool, transaction }).await,
        };
        if let Err(refusal) = released {
            // It will ask.
            tracing::debug!(%transaction, ordinal, error = refusal.message, "a target was not released");
        }
    }

    /// Returns once an epoch has begun here.
    pub(super) async fn reach(&self, epoch: Epoch) -> Result<(), Refusal> {
        while self.epoch_now()? < epoch {
            let before = Epoch(epoch.0.saturating_sub(1));
            self.env.clock().sleep_until(self.shared.clock.end_of(before)).await;
        }
        Ok(())
    }

    /// Promises the part of another vpool's transaction.
    pub(super) async fn promise(
        &self,
        own: &Transactions,
        (share, handle): (TransactShare, Uuid),
        (leader, if_held): (u32, IfHeld),
    ) -> Result<Answer, Refusal> {
        let transaction = share.transaction;
        if let Some(known) = own.promised.borrow().get(&transaction) {
            // The first answer was lost, or it takes long.
            return match known.is_given.get() {
                true => self.epoch_now().map(Answer::Epoch),
                false => Err(Refusal::new(Status::TRY_AGAIN, "the part is being prepared")),
            };
        }
        if own.ended.has(transaction) {
            return Err(Refusal::new(Status::CANCELED, "the transaction has ended"));
        }
        let promise = Promise { leader, share };
        let promised = Promised::new(promise.clone(), false, self.env.clock().now() + self.patience());
        own.promised.borrow_mut().insert(transaction, promised.clone());
        match self.prepare(own, (&promise.share, handle), (Role::Follows, if_held)).await {
            Ok(Prepared::Since(_)) => {}
            unprepared => {
                own.promised.borrow_mut().remove(&transaction);
                own.release(transaction);
                return unprepared.map(|_| Answer::Busy);
            }
        }
        let bytes = postcard::to_stdvec(&promise).expect("promises are plain data");
        if let Err(refusal) = self.put_promise(&promise.share, Some(&bytes)).await {
            // Nothing was stored, or the store takes no more changes. A removal would fail in the same way.
            own.promised.borrow_mut().remove(&transaction);
            own.release(transaction);
            return Err(refusal);
        }
        promised.is_given.set(true);
        if own.promised.borrow().get(&transaction).is_some_and(|now| Rc::ptr_eq(now, &promised)) {
            return self.epoch_now().map(Answer::Epoch);
        }
        // It was broken meanwhile.
        if let Err(refusal) = self.break_promise(own, &promise.share).await {
            // `doubt_promises` tries again.
            own.promised.borrow_mut().insert(transaction, promised);
            return Err(refusal);
        }
        Err(Refusal::new(Status::CANCELED, "the transaction was given up"))
    }

    /// Makes the part that was promised, if that was not done before.
    pub(super) async fn keep_promise(
        &self,
        own: &Transactions,
        transaction: Uuid,
        epoch: Epoch,
    ) -> Result<(), Refusal> {
        let promised = own.promised.borrow().get(&transaction).cloned();
        let Some(promised) = promised else { return Ok(()) };
        if promised.is_being_kept.replace(true) {
            return Err(Refusal::new(Status::TRY_AGAIN, "the part is being made"));
        }
        let share = &promised.promise.share;
        let kept = async {
            self.reach(epoch).await?;
            // The removal of the promise follows it in the log, so one wait for media serves both.
            let made = self.make_part(share, epoch).await;
            self.unless_destroyed(share, made.map(|_: Sealed| ()))?;
            own.ended.note(transaction);
            self.break_promise(own, share).await
        };
        let kept = kept.await;
        promised.is_being_kept.set(false);
        kept
    }

    /// Lets go of a part, after it was made or because it never will be.
    async fn break_promise(&self, own: &Transactions, share: &TransactShare) -> Result<(), Refusal> {
        self.unless_destroyed(share, self.put_promise(share, None).await)?;
        own.promised.borrow_mut().remove(&share.transaction);
        own.release(share.transaction);
        Ok(())
    }

    /// Forgives the failure of a change whose container is being destroyed. The destruction waits for the transaction's end.
    pub(super) fn unless_destroyed(
        &self,
        share: &TransactShare,
        changed: Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        if self.destroyed.borrow().contains(&(share.pool, share.container)) { Ok(()) } else { changed }
    }

    /// Lets go of a part, as whoever leads says it.
    pub(super) async fn break_named(&self, own: &Transactions, transaction: Uuid) -> Result<(), Refusal> {
        own.ended.note(transaction);
        let promised = own.promised.borrow().get(&transaction).cloned();
        match promised {
            Some(promised) if promised.is_given.get() => {
                self.break_promise(own, &promised.promise.share).await
            }
            // Who prepares it finds out.
            Some(_) => {
                own.promised.borrow_mut().remove(&transaction);
                Ok(())
            }
            None => Ok(()),
        }
    }

    async fn put_promise(&self, share: &TransactShare, value: Option<&[u8]>) -> Result<(), Refusal> {
        let vpool = self.vpool(share.pool)?;
        let container = self.open_or_make(&vpool, share)?;
        let put = || {
            let oldest = container.oldest_readable()?;
            let key = share.transaction.as_bytes();
            Ok(container.reserved_transaction(|tx| put_own(tx, promises(), oldest, key, value))?)
        };
        let ((), sealed) = self.with_room(&vpool, share.pool, put).await?;
        Ok(vpool.persisted(sealed).await.map(drop)?)
    }

    /// Holds again what a container had promised when its vpool stopped.
    pub(super) async fn renew_promises(
        &self,
        own: &Transactions,
        container: &Container<E>,
    ) -> Result<(), Refusal> {
        for (_, bytes) in own_values(container, promises()).await? {
            let corrupt = |_| Refusal::new(Status::CORRUPT, "a promise cannot be understood");
            let promise: Promise = postcard::from_bytes(&bytes).map_err(corrupt)?;
            self.hold_again(own, &promise.share).await?;
            let transaction = promise.share.transaction;
            own.promised
                .borrow_mut()
                .insert(transaction, Promised::new(promise, true, self.env.clock().now()));
        }
        Ok(())
    }

    /// How long a promise may last before its coordinator is asked. One that has moved may have left it behind.
    fn patience(&self) -> Duration {
        if self.guest.is_some() { DOUBT / 8 } else { DOUBT }
    }

    /// The promises of all vpools, each with the transactions of its vpool.
    fn all_promised(&self) -> Vec<(Rc<Transactions>, Rc<Promised>)> {
        let mut all = Vec::new();
        for pool in self.pools.borrow().values() {
            let promised = pool.transactions.promised.borrow();
            all.extend(promised.values().map(|promised| (pool.transactions.clone(), promised.clone())));
        }
        all
    }

    /// Asks, for ever, what has become of transactions that last too long.
    pub(super) async fn doubt_promises(&self) {
        let clock = self.env.clock();
        loop {
            let now = clock.now();
            for (own, promised) in self.all_promised() {
                if !promised.is_given.get() || promised.doubtful.get() > now {
                    continue;
                }
                promised.doubtful.set(now + self.patience());
                if let Err(refusal) = own.run(self.doubt(&own, &promised)).await {
                    let transaction = promised.promise.share.transaction;
                    tracing::warn!(%transaction, error = refusal.message, "a promise could not be ended");
                }
            }
            let next = self.all_promised().iter().map(|(_, promised)| promised.doubtful.get()).min();
            // New ones come meanwhile.
            let next = next.unwrap_or(Time::NEVER).clamp(clock.now() + AGAIN, clock.now() + self.patience());
            let _ = race(self.maps_changed.notified(), clock.sleep_until(next)).await;
        }
    }

    /// Ends a promise if its coordinator has given the transaction up, or is lost.
    async fn doubt(&self, own: &Transactions, promised: &Promised) -> Result<(), Refusal> {
        let Promise { leader, share: TransactShare { transaction, pool, .. } } = promised.promise;
        if self.is_lost(pool, leader) {
            // Nobody knows whether it was decided. What is made twice can be mended; what others have given up for it could not.
            tracing::warn!(%transaction, %pool, "who led a transaction is lost; this part is made, others may not be");
            return self.keep_promise(own, transaction, self.epoch_now()?).await;
        }
        match self.ask_far(pool, leader, Order::Outcome { pool, transaction }).await {
            Ok(Answer::UnderWay(false)) => return self.break_named(own, transaction).await,
            Ok(_) => {}
            Err(_) => promised.doubtful.set(self.env.clock().now() + ASK_AGAIN),
        }
        Ok(())
    }
}
