//! The coordinator of a transaction over several vpools: it prepares them, has the transaction decided, and releases them.
//!
//! # Invariants
//!
//! * A round that prepares all vpools at once waits for no key. A round that waits goes through them in ascending order.
//! * Each round has an ID of its own, because participants refuse a transaction that has ended.
//! * The coordinator answers that a round is under way from before its first message until after its last.

use std::{collections::BTreeMap, rc::Rc};

use daos_dsm::rpc::{
    object::{CallNumber, TransactPart, flag_parts},
    target::{Answer, IfHeld, Order, TransactShare},
};
use daos_dsm_base::refusal::Refusal;
use daos_types::Epoch;
use daos_xstream::{
    Bug, Class, Env, Rng, Spawn, join_all,
    rpc::{Responder, Status},
};
use uuid::Uuid;

use super::{
    Transactions,
    decisions::{Decisions, Undone, Unfinished},
    executor::{Executor, Prepared, Role, removes},
};
use crate::{Handle, Peers, handles::once, orders::siblings::Siblings, shared::Shared};

/// One attempt to prepare and commit a transaction.
struct Round {
    transaction: Uuid,
    /// By ordinal.
    shares: BTreeMap<u32, TransactShare>,
    /// The coordinator's own ordinal and role.
    own: (u32, Role),
    /// Whether vpools of this engine give promises, too.
    wants_promises: bool,
    /// Ordinals that were asked to prepare.
    asked: Vec<u32>,
}

impl Round {
    /// Takes the shares for the decision. Those that were promised lose their parts: their vpools have stored them.
    fn take_shares(&mut self) -> BTreeMap<u32, TransactShare> {
        let mut shares = std::mem::take(&mut self.shares);
        for (_, share) in
            shares.iter_mut().filter(|(ordinal, _)| self.wants_promises && **ordinal != self.own.0)
        {
            share.parts = Vec::new();
        }
        shares
    }
}

/// A refusal that follows a decision must not say that nothing has changed.
fn in_doubt(refusal: Refusal) -> Refusal {
    match refusal.status {
        status if !status.nothing_changed() => refusal,
        status if status.retry_helps() => Refusal::new(Status::TIMED_OUT, refusal.message),
        _ => Refusal::new(Status::MEDIA_FAILED, refusal.message),
    }
}

/// Leads the transactions of one target's clients.
pub(crate) struct Coordinator<E: Env> {
    env: E,
    shared: Rc<Shared<E>>,
    siblings: Rc<Siblings<E>>,
    executor: Rc<Executor<E>>,
    decisions: Rc<Decisions<E>>,
}

impl<E: Env> Coordinator<E> {
    pub fn new(
        env: &E,
        shared: &Rc<Shared<E>>,
        siblings: &Rc<Siblings<E>>,
        executor: &Rc<Executor<E>>,
        decisions: &Rc<Decisions<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            shared: shared.clone(),
            siblings: siblings.clone(),
            executor: executor.clone(),
            decisions: decisions.clone(),
        })
    }

    /// Coordinates a transaction over several vpools, until its end or until this vpool closes.
    pub async fn transact_across(
        self: &Rc<Self>,
        handle: &Handle<E>,
        call: CallNumber,
        parts: &[TransactPart<'_>],
        responder: &Responder<E>,
    ) -> Result<(), Refusal> {
        handle.transactions.run(self.coordinate(handle, call, parts, responder)).await
    }

    async fn coordinate(
        self: &Rc<Self>,
        handle: &Handle<E>,
        call: CallNumber,
        parts: &[TransactPart<'_>],
        responder: &Responder<E>,
    ) -> Result<(), Refusal> {
        if parts.iter().any(|part| part.uses().next().is_some()) {
            return Err(Refusal::new(Status::INVALID, "a use begins with a transaction of one target only"));
        }
        let here = self.siblings.ordinal(handle.pool);
        let writes = |part: &TransactPart<'_>| part.writers().next().is_some();
        if parts.iter().any(|part| writes(part) && part.target != here) {
            return Err(Refusal::new(
                Status::INVALID,
                "only the vpool that leads a transaction stores a use",
            ));
        }
        if once::is_done(&handle.container, handle.uuid, call)? {
            return self.decisions.done_before(handle).await;
        }
        let mut round = self.begin_round(handle, parts)?;
        let mut prepared = Ok(Prepared::Busy);
        // Promises wait for media, and several of them can do that together.
        if round.wants_promises && round.shares.keys().filter(|ordinal| **ordinal != round.own.0).count() > 1
        {
            prepared = self.prepare_at_once(handle, &mut round).await;
            if matches!(prepared, Ok(Prepared::Busy)) {
                self.end_round(&handle.transactions, handle.pool, &round).await;
                round = self.begin_round(handle, parts)?;
            }
        }
        if matches!(prepared, Ok(Prepared::Busy)) {
            prepared = self.prepare_in_order(handle, &mut round).await;
        }
        let prepared = match prepared {
            // Its epoch must not lie before a change of the same keys, whoever's clock that had.
            Ok(Prepared::Since(newest)) => self.shared.reach(newest).await,
            Ok(Prepared::Busy) => {
                Err(Refusal::new(Status::TRY_AGAIN, "another transaction or a lease holds some of the keys"))
            }
            Err(refusal) => Err(refusal),
        };
        let prepared = match prepared {
            Ok(()) if parts.iter().any(writes) => self.executor.store_writers(handle, parts).await,
            prepared => prepared,
        };
        let outcome = match prepared {
            Ok(()) if round.own.1 == Role::Alone => {
                self.executor.transact_alone(handle, call, parts, responder).await
            }
            Ok(()) => {
                match self
                    .decisions
                    .decide_and_do(handle, call, round.take_shares(), removes(parts), responder)
                    .await
                {
                    // The keys stay held, so that nobody sees it half done.
                    Err(Undone::Stuck(refusal, unfinished)) => {
                        let transaction = round.transaction;
                        tracing::error!(%transaction, error = refusal.message, "a transaction is decided and cannot be done yet");
                        self.finish_late(handle, round, unfinished);
                        return Err(in_doubt(refusal));
                    }
                    Err(Undone::Refused(refusal)) => Err(refusal),
                    Ok(()) => Ok(()),
                }
            }
            refused => refused,
        };
        self.end_round(&handle.transactions, handle.pool, &round).await;
        // An earlier attempt may have held the keys until it was done.
        match outcome {
            Err(_) if once::is_done(&handle.container, handle.uuid, call)? => {
                self.decisions.done_before(handle).await
            }
            outcome => outcome,
        }
    }

    /// Whether the transactions that begin now need promises, also within this engine.
    fn wants_promises(&self, pool: Uuid) -> bool {
        self.siblings.has_other_engines(pool) && !self.env.planted(Bug::UnpromisedSibling)
    }

    fn begin_round(&self, handle: &Handle<E>, parts: &[TransactPart<'_>]) -> Result<Round, Refusal> {
        let (pool, rng) = (handle.pool, self.env.rng());
        let transaction = Uuid::from_u64_pair(rng.next_u64(), rng.next_u64());
        let (at, is_there) =
            ((pool, handle.container_uuid()), |ordinal| self.siblings.has_target(pool, ordinal));
        let mut shares = Peers::new(&self.env).shares_of(parts, transaction, at, is_there)?;
        // Without a margin nobody has a credit. The system may then have engines that cannot read the flag.
        if !handle.margin.is_kept() {
            shares.values_mut().for_each(|share| flag_parts(&mut share.parts, false));
        }
        let (here, wants_promises) = (self.siblings.ordinal(pool), self.wants_promises(pool));
        // If nobody else changes anything the others only have their say, and hold still meanwhile.
        let is_alone = parts.iter().all(|part| part.target == here || !part.changes());
        handle.transactions.leading.borrow_mut().insert(transaction);
        if !wants_promises {
            handle.transactions.unpromised.borrow_mut().insert(transaction);
        }
        let own = (here, if is_alone { Role::Alone } else { Role::Leads });
        Ok(Round { transaction, shares, own, wants_promises, asked: Vec::new() })
    }

    async fn prepare_one(
        &self,
        handle: &Handle<E>,
        round: &Round,
        ordinal: u32,
        if_held: IfHeld,
    ) -> Result<Prepared, Refusal> {
        assert!(
            handle.transactions.leading.borrow().contains(&round.transaction),
            "a vpool is prepared for a round that is not under way"
        );
        let (share, (here, role)) = ((&round.shares[&ordinal], handle.uuid), round.own);
        match ordinal == here {
            true => self.executor.prepare(&handle.transactions, share, (role, if_held)).await,
            false => self.prepare_at(ordinal, share, round.wants_promises.then_some(if_held)).await,
        }
    }

    /// Has another vpool hold what a share is about: by a promise, or without one if `promise` is `None`.
    async fn prepare_at(
        &self,
        ordinal: u32,
        (share, handle): (&TransactShare, Uuid),
        promise: Option<IfHeld>,
    ) -> Result<Prepared, Refusal> {
        let (pool, share) = (share.pool, share.clone());
        let answer = match (promise, self.siblings.index_here(pool, ordinal)) {
            (None, Some(index)) => Peers::new(&self.env).ask(index, Order::Prepare { share, handle }).await?,
            _ => {
                let (leader, if_held) = (self.siblings.ordinal(pool), promise.unwrap_or(IfHeld::Wait));
                self.siblings
                    .ask_far(pool, ordinal, Order::Promise { share, handle, leader, if_held })
                    .await?
            }
        };
        match answer {
            Answer::Epoch(epoch) => Ok(Prepared::Since(epoch)),
            Answer::Busy => Ok(Prepared::Busy),
            other => Err(Refusal::new(Status::INTERNAL, format!("a participant answered {other:?}"))),
        }
    }

    async fn prepare_at_once(&self, handle: &Handle<E>, round: &mut Round) -> Result<Prepared, Refusal> {
        round.asked = round.shares.keys().copied().collect();
        let asked =
            round.asked.iter().map(|ordinal| self.prepare_one(handle, round, *ordinal, IfHeld::Yield));
        let mut newest = Epoch::ZERO;
        // The first obstacle in ascending order counts, as it does in the other kind of round.
        for prepared in join_all(asked).await {
            let Prepared::Since(epoch) = prepared? else { return Ok(Prepared::Busy) };
            newest = newest.max(epoch);
        }
        Ok(Prepared::Since(newest))
    }

    async fn prepare_in_order(&self, handle: &Handle<E>, round: &mut Round) -> Result<Prepared, Refusal> {
        assert!(round.asked.is_empty(), "two rounds have one ID");
        let (ordinals, mut newest): (Vec<u32>, _) = (round.shares.keys().copied().collect(), Epoch::ZERO);
        for ordinal in ordinals {
            round.asked.push(ordinal);
            let prepared = self.prepare_one(handle, round, ordinal, IfHeld::Wait).await?;
            let Prepared::Since(epoch) = prepared else { return Ok(Prepared::Busy) };
            newest = newest.max(epoch);
        }
        Ok(Prepared::Since(newest))
    }

    /// Finishes a decided transaction in the background, as soon as media let it.
    fn finish_late(self: &Rc<Self>, handle: &Handle<E>, round: Round, unfinished: Unfinished) {
        let (this, own, pool, container) =
            (self.clone(), handle.transactions.clone(), handle.pool, handle.container.clone());
        self.env.scheduler().spawn(Class::Service, "finish a transaction", async move {
            let finish = async {
                this.decisions.finish_late(&own, pool, &container, unfinished).await?;
                this.end_round(&own, pool, &round).await;
                Ok(())
            };
            // If the vpool closes, its next opening goes on.
            let _ = own.run(finish).await;
        });
    }

    async fn end_round(&self, own: &Transactions, pool: Uuid, round: &Round) {
        let others = round.asked.iter().filter(|ordinal| **ordinal != round.own.0);
        let release =
            |ordinal: &u32| self.release_at((pool, *ordinal), round.transaction, round.wants_promises);
        own.holds.release(round.transaction);
        join_all(others.map(release)).await;
        own.release(round.transaction);
        let was_under_way = own.leading.borrow_mut().remove(&round.transaction);
        assert!(was_under_way, "a round has ended before its last message");
    }

    /// Has a vpool let go of a transaction.
    async fn release_at(&self, (pool, ordinal): (Uuid, u32), transaction: Uuid, is_promised: bool) {
        let released = match self.siblings.index_here(pool, ordinal).filter(|_| !is_promised) {
            Some(index) => Peers::new(&self.env).ask(index, Order::Release { pool, transaction }).await,
            None => self.siblings.ask_far(pool, ordinal, Order::Break { pool, transaction }).await,
        };
        if let Err(refusal) = released {
            // It will ask.
            tracing::debug!(%transaction, ordinal, error = refusal.message, "a target was not released");
        }
    }
}
