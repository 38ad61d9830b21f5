//! Decided transactions over several targets: written down, carried out, finished after a crash.
//!
//! # Invariants
//!
//! * A decision says all that is to be done and was not promised, with its one epoch. It is removed when everybody has done his part.
//! * One that a crash has left is carried out before anybody is served ([`Decisions::recover`]). It may be carried out again: nobody else
//!   could change those keys meanwhile.

use std::{collections::BTreeMap, rc::Rc, time::Duration};

use daos_dsm::{
    access::Capabilities,
    rpc::{
        object::CallNumber,
        target::{Order, TransactShare},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_types::{Epoch, ObjectId, ObjectType};
use daos_vos::{Batch, Container, Error, Pool};
use daos_xstream::{
    Bug, Class, Clock, Env, Spawn, join_all,
    rpc::{Responder, Status},
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    Phase, Transactions,
    executor::{Executor, fits_reserve},
    participant::{AGAIN, Participant},
};
use crate::{
    Failed, Handle, Peers, check_awaited,
    handles::once::{self, Turn},
    object::{check_permitted, retries::Retries},
    orders::siblings::Siblings,
    own_object, own_values, put_own,
    shared::Shared,
    transaction::under_way,
    vpool_table::VpoolTable,
};

/// A transaction that was decided and may not be done everywhere.
#[derive(Serialize, Deserialize)]
struct Decision {
    epoch: Epoch,
    /// By target. One without parts was promised, and so was each one of another engine.
    shares: Vec<(u32, TransactShare)>,
}

/// Why a transaction over several targets is not done.
pub(super) enum Undone {
    /// Nothing was changed, or the pool is gone.
    Refused(Refusal),
    /// It is decided, and media or a target have failed.
    Stuck(Refusal, Unfinished),
}

/// A stored decision that [`Decisions::finish_late`] has to finish.
pub(super) struct Unfinished {
    place: u32,
    _turn: under_way::Turn,
}

/// From one attempt at a step of such a decision to the next.
const LATE_PAUSE: Duration = Duration::from_millis(500);

impl From<Refusal> for Undone {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Error> for Undone {
    fn from(error: Error) -> Self {
        Self::Refused(error.into())
    }
}

/// Where decisions are kept, by place.
fn decisions() -> ObjectId {
    own_object(ObjectType::KeyValue, 2)
}

/// A place for a decision that no other one has.
fn free_place(own: &Transactions) -> u32 {
    let taken = own.places.borrow();
    (0..).find(|place| !taken.contains(place)).expect("there are few at a time")
}

/// The decisions of one target.
pub(crate) struct Decisions<E: Env> {
    env: E,
    shared: Rc<Shared<E>>,
    pools: Rc<VpoolTable<E>>,
    siblings: Rc<Siblings<E>>,
    retries: Rc<Retries<E>>,
    executor: Rc<Executor<E>>,
    participant: Rc<Participant<E>>,
}

impl<E: Env> Decisions<E> {
    pub fn new(
        env: &E,
        shared: &Rc<Shared<E>>,
        pools: &Rc<VpoolTable<E>>,
        siblings: &Rc<Siblings<E>>,
        retries: &Rc<Retries<E>>,
        executor: &Rc<Executor<E>>,
        participant: &Rc<Participant<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            shared: shared.clone(),
            pools: pools.clone(),
            siblings: siblings.clone(),
            retries: retries.clone(),
            executor: executor.clone(),
            participant: participant.clone(),
        })
    }

    /// Answers the repetition of a transaction that was decided: once it is done.
    pub async fn done_before(&self, handle: &Handle<E>) -> Result<(), Refusal> {
        handle.transactions.under_way.wait(self.shared.epoch_now()?).await;
        let _ = handle.container.pool().flush().await?;
        Ok(())
    }

    /// Writes the decision down and carries it out. The keys are held. A transaction that `removes` may use the reserve.
    pub(super) async fn decide_and_do(
        &self,
        handle: &Handle<E>,
        call: CallNumber,
        shares: BTreeMap<u32, TransactShare>,
        removes: bool,
        responder: &Responder<E>,
    ) -> Result<(), Undone> {
        let (container, vpool) = (&handle.container, handle.container.pool());
        let mut decision = Decision { epoch: Epoch::ZERO, shares: shares.into_iter().collect() };
        let own = &handle.transactions;
        let decide = || {
            // Time has passed since the client asked. It may have been evicted, and others were told that it does nothing more.
            check_awaited(&self.env, responder)?;
            check_permitted(handle, responder, Capabilities::WRITE)?;
            decision.epoch = self.shared.epoch_of_change()?;
            let (turn, place) = (own.under_way.begin(decision.epoch), free_place(own));
            let bytes = postcard::to_vec(&decision).expect("decisions are plain data");
            let oldest = container.oldest_readable()?;
            let work = |tx: &mut Batch<'_, '_, '_>| {
                let is_new = once::begin(tx, oldest, handle.uuid, call)? == Turn::New;
                if is_new {
                    put_own(tx, decisions(), oldest, &place.to_be_bytes(), Some(&bytes))?;
                }
                Ok::<_, Failed>(is_new)
            };
            let (is_new, sealed) = match removes && fits_reserve(vpool, bytes.len())? {
                true => container.reserved_transaction(work)?,
                false => container.transaction(work)?,
            };
            Ok(is_new.then_some((place, sealed, turn)))
        };
        let Some((place, sealed, turn)) =
            self.retries.with_room(vpool, (handle.pool, handle.container_uuid()), decide).await?
        else {
            return Ok(self.done_before(handle).await?);
        };
        let was_free = own.places.borrow_mut().insert(place);
        assert!(was_free, "a decision has overwritten one that is not carried out yet");
        let done = match vpool.persisted(sealed).await {
            Ok(_) => self.finish(handle.pool, container, &place.to_be_bytes(), decision).await,
            Err(error) => Err(error.into()),
        };
        match done {
            // The pool or the engine goes. If it comes back it finishes what was decided.
            Err(refusal) if !matches!(refusal.status, Status::NOT_FOUND | Status::SHUTTING_DOWN) => {
                Err(Undone::Stuck(refusal, Unfinished { place, _turn: turn }))
            }
            done => {
                done?;
                own.places.borrow_mut().remove(&place);
                Ok(())
            }
        }
    }

    /// Has every target do its part of a decision, then forgets it.
    async fn finish(
        &self,
        pool: Uuid,
        container: &Container<E>,
        place: &[u8],
        decision: Decision,
    ) -> Result<(), Refusal> {
        let Decision { epoch, shares } = decision;
        let done = shares.into_iter().map(|(ordinal, share)| self.carry_at(ordinal, share, epoch));
        for outcome in join_all(done).await {
            outcome?;
        }
        self.forget(pool, container, place).await
    }

    /// The same after a failure: each step is repeated until it succeeds. The keys are held. Fails only if the vpool closes.
    pub(super) async fn finish_late(
        &self,
        own: &Transactions,
        pool: Uuid,
        container: &Container<E>,
        unfinished: Unfinished,
    ) -> Result<(), Refusal> {
        let place = unfinished.place.to_be_bytes();
        let finish = async {
            // No part is made before the decision is durable.
            let _ = self.insist(async || Ok(container.pool().flush().await?)).await;
            let stored = self.insist(async || decided(container).await).await;
            // Otherwise only the wait for its removal has failed.
            if let Some((_, Decision { epoch, shares })) = stored.into_iter().find(|(key, _)| *key == place) {
                for (ordinal, share) in shares {
                    self.insist(async || self.carry_at(ordinal, share.clone(), epoch).await).await;
                }
                self.insist(async || self.forget(pool, container, &place).await).await;
            }
            own.places.borrow_mut().remove(&unfinished.place);
            Ok(())
        };
        own.run(finish).await
    }

    async fn insist<T>(&self, step: impl AsyncFn() -> Result<T, Refusal>) -> T {
        loop {
            match step().await {
                Ok(done) => return done,
                Err(_) => self.env.clock().sleep_until(self.env.clock().now() + LATE_PAUSE).await,
            }
        }
    }

    async fn forget(&self, pool: Uuid, container: &Container<E>, place: &[u8]) -> Result<(), Refusal> {
        let forget = || {
            let oldest = container.oldest_readable()?;
            Ok(container.reserved_transaction(|tx| put_own(tx, decisions(), oldest, place, None))?)
        };
        let ((), sealed) = self.retries.with_room(container.pool(), (pool, container.uuid()), forget).await?;
        Ok(container.pool().persisted(sealed).await.map(drop)?)
    }

    /// Has a vpool make its part. A share without parts stands for a promise. Whoever does not answer is told again.
    pub async fn carry_at(&self, ordinal: u32, share: TransactShare, epoch: Epoch) -> Result<(), Refusal> {
        let TransactShare { pool, transaction, .. } = share;
        if let Some(index) = self.siblings.index_here(pool, ordinal).filter(|_| !share.parts.is_empty()) {
            return Peers::new(&self.env).ask(index, Order::Carry { share, epoch }).await.map(drop);
        }
        if self.siblings.is_here(pool, ordinal) && !share.parts.is_empty() {
            return self.pools.transactions(pool)?.run(self.executor.carry(&share, epoch)).await;
        }
        let mut is_gone = false;
        let mut pause = if self.siblings.are_hosted() { AGAIN / 16 } else { AGAIN };
        // What is lost cannot be changed any more.
        while !self.pools.is_lost(pool, ordinal) {
            let order = match transaction.is_nil() || is_gone {
                // Nobody had to promise anything, and history may be gone there before the target is told.
                true => Order::Carry { share: share.clone(), epoch: epoch.max(self.shared.epoch_now()?) },
                // It was decided among the targets of one engine, before their pool had a table.
                false if !share.parts.is_empty() && self.siblings.are_hosted() => {
                    Order::Carry { share: share.clone(), epoch }
                }
                false => Order::Keep { pool, transaction, epoch },
            };
            let Err(refusal) = self.siblings.ask_far(pool, ordinal, order).await else { break };
            is_gone |= refusal.status == Status::EPOCH_GONE && !share.parts.is_empty();
            tracing::debug!(%pool, ordinal, error = refusal.message, "a target has not made its part yet");
            self.env.clock().sleep_until(self.env.clock().now() + pause).await;
            pause = AGAIN.min(pause * 5 / 4);
        }
        Ok(())
    }

    /// Finishes a decision of an earlier opening of the vpool. What was not promised is done on return, and nobody looks at it
    /// again. The other participants may take longer, and hold their keys meanwhile.
    async fn finish_again(
        self: &Rc<Self>,
        own: &Rc<Transactions>,
        pool: Uuid,
        container: &Container<E>,
        place: Vec<u8>,
        decision: Decision,
    ) -> Result<(), Refusal> {
        let Decision { epoch, shares } = decision;
        let (here, far): (Vec<_>, Vec<_>) = shares
            .into_iter()
            .partition(|(ordinal, share)| self.siblings.is_here(pool, *ordinal) && !share.parts.is_empty());
        let Some((_, TransactShare { transaction, .. })) = far.first() else {
            return self.finish(pool, container, &place, Decision { epoch, shares: here }).await;
        };
        let transaction = *transaction;
        for outcome in join_all(here.into_iter().map(|(at, share)| self.carry_at(at, share, epoch))).await {
            outcome?;
        }
        let rest = Decision { epoch, shares: far };
        let bytes = postcard::to_vec(&rest).expect("decisions are plain data");
        let put = || {
            let oldest = container.oldest_readable()?;
            Ok(container.reserved_transaction(|tx| put_own(tx, decisions(), oldest, &place, Some(&bytes)))?)
        };
        let ((), sealed) = self.retries.with_room(container.pool(), (pool, container.uuid()), put).await?;
        let _ = container.pool().persisted(sealed).await?;
        let number = place[..].try_into().map(u32::from_be_bytes).unwrap_or_default();
        own.places.borrow_mut().insert(number);
        // An earlier attempt to recover may have come this far.
        if !own.leading.borrow_mut().insert(transaction) {
            return Ok(());
        }
        let (this, container, own) = (self.clone(), container.clone(), own.clone());
        // From now on, and not from when the task has its turn: who wants a whole state waits for it.
        let turn = own.under_way.begin(epoch);
        self.env.scheduler().spawn(Class::Service, "finish a transaction", async move {
            match own.run(this.finish(pool, &container, &place, rest)).await {
                Ok(()) => {
                    own.places.borrow_mut().remove(&number);
                    own.leading.borrow_mut().remove(&transaction);
                }
                // The next opening goes on.
                Err(_) if own.phase() == Phase::Closed => {}
                Err(refusal) => {
                    tracing::warn!(%transaction, error = refusal.message, "a transaction is not finished yet");
                    let unfinished = Unfinished { place: number, _turn: turn };
                    if this.finish_late(&own, pool, &container, unfinished).await.is_ok() {
                        own.leading.borrow_mut().remove(&transaction);
                    }
                }
            }
        });
        Ok(())
    }

    /// The transactions of a vpool that is being opened.
    pub async fn load_transactions(&self, vpool: &Pool<E>) -> Result<Transactions, Refusal> {
        let (own, mut has_decisions) = (Transactions::new(Phase::Recovering), false);
        for uuid in vpool.containers()? {
            let container = vpool.container_open(uuid)?;
            self.participant.renew_promises(&own, &container).await?;
            if let Some(oldest) = decided(&container).await?.iter().map(|(_, decision)| decision.epoch).min()
            {
                // Recovery has to find that epoch. Older history may go, so that it finds room, too.
                own.holds.begin(uuid, (uuid, oldest));
                has_decisions = true;
            }
            if self.env.scheduler().should_yield() {
                self.env.scheduler().yield_now().await;
            }
        }
        if !has_decisions || self.env.planted(Bug::ForgottenDecision) {
            own.enter(Phase::Serving);
        }
        Ok(own)
    }

    /// Finishes what a pool's vpool had decided before it stopped, unless that was done: the keys may hold newer changes by now.
    pub async fn recover(self: &Rc<Self>, pool: Uuid) -> Result<(), Refusal> {
        let own = self.pools.transactions(pool)?;
        if own.phase() != Phase::Recovering {
            return Ok(());
        }
        self.pools.check_mapped(pool)?;
        self.pools.one_at_a_time(pool, own.run(self.finish_decided(&own, pool))).await
    }

    async fn finish_decided(self: &Rc<Self>, own: &Rc<Transactions>, pool: Uuid) -> Result<(), Refusal> {
        let vpool = self.pools.vpool(pool)?;
        for uuid in vpool.containers()? {
            let container = vpool.container_open(uuid)?;
            for (place, decision) in decided(&container).await? {
                tracing::info!(%pool, container = %uuid, "finishing a transaction");
                self.finish_again(own, pool, &container, place, decision).await?;
            }
            own.holds.release(uuid);
            if self.env.scheduler().should_yield() {
                self.env.scheduler().yield_now().await;
            }
        }
        own.enter(Phase::Serving);
        Ok(())
    }
}

/// The decisions that a container holds, by place.
async fn decided<E: Env>(container: &Container<E>) -> Result<Vec<(Vec<u8>, Decision)>, Refusal> {
    let corrupt = |_| Refusal::new(Status::CORRUPT, "a decided transaction cannot be understood");
    let decode = |(place, decision): (Vec<u8>, Vec<u8>)| {
        Ok((place, postcard::from_bytes(&decision).map_err(corrupt)?))
    };
    own_values(container, decisions()).await?.into_iter().map(decode).collect()
}
