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

use daos_dsm::rpc::target::{Answer, IfHeld, Order, TransactShare};
use daos_dsm_base::refusal::Refusal;
use daos_types::{Epoch, ObjectId, ObjectType};
use daos_vos::{Container, Sealed};
use daos_xstream::{Clock, Env, Time, race, rpc::Status};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    Phase, Transactions,
    executor::{Executor, Prepared, Role},
};
use crate::{
    object::retries::Retries, orders::siblings::Siblings, own_object, own_values, put_own, shared::Shared,
    vpool_table::VpoolTable,
};

/// How long a promise may last before who leads is asked about it, and how often he is asked. After a restart he is asked at once.
const DOUBT: Duration = Duration::from_secs(2);
/// How soon he is asked again if he does not answer. Others wait for what was promised.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// How soon a part is sent again to an engine that does not answer.
pub(super) const AGAIN: Duration = Duration::from_millis(100);

/// What a target keeps of its part in another vpool's transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Promise {
    /// Ordinal of who leads.
    leader: u32,
    share: TransactShare,
}

/// A promise, in memory.
pub(crate) struct Promised {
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

/// The promises of one target.
pub(crate) struct Participant<E: Env> {
    env: E,
    shared: Rc<Shared<E>>,
    pools: Rc<VpoolTable<E>>,
    siblings: Rc<Siblings<E>>,
    retries: Rc<Retries<E>>,
    executor: Rc<Executor<E>>,
}

impl<E: Env> Participant<E> {
    pub fn new(
        env: &E,
        shared: &Rc<Shared<E>>,
        pools: &Rc<VpoolTable<E>>,
        siblings: &Rc<Siblings<E>>,
        retries: &Rc<Retries<E>>,
        executor: &Rc<Executor<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            shared: shared.clone(),
            pools: pools.clone(),
            siblings: siblings.clone(),
            retries: retries.clone(),
            executor: executor.clone(),
        })
    }

    /// Promises the part of another vpool's transaction.
    pub async fn promise(
        &self,
        own: &Transactions,
        (share, handle): (TransactShare, Uuid),
        (leader, if_held): (u32, IfHeld),
    ) -> Result<Answer, Refusal> {
        let transaction = share.transaction;
        if let Some(known) = own.promised.borrow().get(&transaction) {
            // The first answer was lost, or it takes long.
            return match known.is_given.get() {
                true => self.shared.epoch_now().map(Answer::Epoch),
                false => Err(Refusal::new(Status::TRY_AGAIN, "the part is being prepared")),
            };
        }
        if own.ended.has(transaction) {
            return Err(Refusal::new(Status::CANCELED, "the transaction has ended"));
        }
        let promise = Promise { leader, share };
        let promised = Promised::new(promise.clone(), false, self.env.clock().now() + self.patience());
        own.promised.borrow_mut().insert(transaction, promised.clone());
        match self.executor.prepare(own, (&promise.share, handle), (Role::Follows, if_held)).await {
            Ok(Prepared::Since(_)) => {}
            unprepared => {
                own.promised.borrow_mut().remove(&transaction);
                own.release(transaction);
                return unprepared.map(|_| Answer::Busy);
            }
        }
        let bytes = postcard::to_vec(&promise).expect("promises are plain data");
        if let Err(refusal) = self.store_promise(own, &promise.share, &bytes).await {
            own.promised.borrow_mut().remove(&transaction);
            own.release(transaction);
            return Err(refusal);
        }
        promised.is_given.set(true);
        if own.promised.borrow().get(&transaction).is_some_and(|now| Rc::ptr_eq(now, &promised)) {
            return self.shared.epoch_now().map(Answer::Epoch);
        }
        // It was broken meanwhile.
        if let Err(refusal) = self.break_promise(own, &promise.share).await {
            // `doubt_promises` tries again.
            own.promised.borrow_mut().insert(transaction, promised);
            return Err(refusal);
        }
        Err(Refusal::new(Status::CANCELED, "the transaction was given up"))
    }

    async fn store_promise(
        &self,
        own: &Transactions,
        share: &TransactShare,
        bytes: &[u8],
    ) -> Result<(), Refusal> {
        // The next opening could not hold a key for two promises.
        self.remove_withdrawn(own).await?;
        let stored = self.put_promise(share, Some(bytes)).await;
        if stored.as_ref().is_err_and(|refusal| refusal.status == Status::MEDIA_FAILED) {
            own.ended.note(share.transaction);
            own.withdrawn.borrow_mut().insert(share.transaction, share.clone());
        }
        stored
    }

    async fn remove_withdrawn(&self, own: &Transactions) -> Result<(), Refusal> {
        let withdrawn = own.withdrawn.borrow().clone();
        for (transaction, share) in withdrawn {
            self.pools.unless_destroyed(&share, self.put_promise(&share, None).await)?;
            own.withdrawn.borrow_mut().remove(&transaction);
        }
        Ok(())
    }

    /// Makes the part that was promised, if that was not done before.
    pub async fn keep_promise(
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
            self.shared.reach(epoch).await?;
            // The removal of the promise follows it in the log, so one wait for media serves both.
            let made = self.executor.make_part(share, epoch).await;
            self.pools.unless_destroyed(share, made.map(|_: Sealed| ()))?;
            own.ended.note(transaction);
            self.break_promise(own, share).await
        };
        let kept = kept.await;
        promised.is_being_kept.set(false);
        kept
    }

    /// Lets go of a part, after it was made or because it never will be.
    async fn break_promise(&self, own: &Transactions, share: &TransactShare) -> Result<(), Refusal> {
        self.pools.unless_destroyed(share, self.put_promise(share, None).await)?;
        own.promised.borrow_mut().remove(&share.transaction);
        own.release(share.transaction);
        Ok(())
    }

    /// Lets go of a part, as whoever leads says it.
    pub async fn break_named(&self, own: &Transactions, transaction: Uuid) -> Result<(), Refusal> {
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
        let vpool = self.pools.vpool(share.pool)?;
        let container = self.pools.open_or_make(&vpool, share)?;
        let put = || {
            let oldest = container.oldest_readable()?;
            let key = share.transaction.as_bytes();
            Ok(container.reserved_transaction(|tx| put_own(tx, promises(), oldest, key, value))?)
        };
        let ((), sealed) = self.retries.with_room(&vpool, (share.pool, share.container), put).await?;
        Ok(vpool.persisted(sealed).await.map(drop)?)
    }

    /// Holds again what a container had promised when its vpool stopped.
    pub async fn renew_promises(&self, own: &Transactions, container: &Container<E>) -> Result<(), Refusal> {
        assert_eq!(own.phase(), Phase::Recovering, "a vpool serves before it holds its promised keys again");
        for (_, bytes) in own_values(container, promises()).await? {
            let corrupt = |_| Refusal::new(Status::CORRUPT, "a promise cannot be understood");
            let promise: Promise = postcard::from_bytes(&bytes).map_err(corrupt)?;
            self.executor.hold_again(own, &promise.share).await?;
            let transaction = promise.share.transaction;
            own.promised
                .borrow_mut()
                .insert(transaction, Promised::new(promise, true, self.env.clock().now()));
        }
        Ok(())
    }

    /// How long a promise may last before its coordinator is asked. One that has moved may have left it behind.
    fn patience(&self) -> Duration {
        if self.siblings.are_hosted() { DOUBT / 8 } else { DOUBT }
    }

    /// The promises of all vpools, each with the transactions of its vpool.
    fn all_promised(&self) -> Vec<(Rc<Transactions>, Rc<Promised>)> {
        let mut all = Vec::new();
        for pool in self.pools.open.borrow().values() {
            let promised = pool.transactions.promised.borrow();
            all.extend(promised.values().map(|promised| (pool.transactions.clone(), promised.clone())));
        }
        all
    }

    /// Asks, for ever, what has become of transactions that last too long.
    pub async fn doubt_promises(&self) {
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
            for own in self.pools.uuids().into_iter().filter_map(|pool| self.pools.transactions(pool).ok()) {
                if !own.withdrawn.borrow().is_empty() {
                    // It fails until media have recovered.
                    let _ = own.run(self.remove_withdrawn(&own)).await;
                }
            }
            let next = self.all_promised().iter().map(|(_, promised)| promised.doubtful.get()).min();
            // New ones come meanwhile.
            let next = next.unwrap_or(Time::NEVER).clamp(clock.now() + AGAIN, clock.now() + self.patience());
            let _ = race(self.pools.maps_changed.notified(), clock.sleep_until(next)).await;
        }
    }

    /// Ends a promise if its coordinator has given the transaction up, or is lost.
    async fn doubt(&self, own: &Transactions, promised: &Promised) -> Result<(), Refusal> {
        let Promise { leader, share: TransactShare { transaction, pool, .. } } = promised.promise;
        if self.pools.is_lost(pool, leader) {
            // Nobody knows whether it was decided. What is made twice can be mended; what others have given up for it could not.
            tracing::warn!(%transaction, %pool, "who led a transaction is lost; this part is made, others may not be");
            return self.keep_promise(own, transaction, self.shared.epoch_now()?).await;
        }
        match self.siblings.ask_far(pool, leader, Order::Outcome { pool, transaction }).await {
            Ok(Answer::UnderWay(false)) => return self.break_named(own, transaction).await,
            Ok(_) => {}
            Err(_) => promised.doubtful.set(self.env.clock().now() + ASK_AGAIN),
        }
        Ok(())
    }
}
