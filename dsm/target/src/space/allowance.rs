//! How much more a target may take for a container that has a quota.
//!
//! # Invariants
//!
//! * A request is [charged](crate::space::cost) to the target that it was sent to, before any key is held for it.
//! * From then until its end it is either in the store, or [`Pending`]. So a count after a recall misses nothing.
//! * A call that was carried out is never refused when it is repeated.
//! * Allowances are volatile. A target that has been away has none.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use daos_dsm::rpc::{
    allowances::{Cost, Purpose, QuotaKind, Weight},
    object::CallNumber,
    target::Question,
};
use daos_dsm_base::{quota_canaries::FREE_REMOVAL, refusal::Refusal};
use daos_vos::{Error, RECORD_BYTES};
use daos_xstream::{
    Env,
    rpc::{Responder, Status},
    sync::{Permit, Semaphore},
};
use uuid::Uuid;

use crate::{Handle, Target, check_awaited, handles::once, object::ObjectService, space::cost::Change};

/// What is left of an allowance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Left {
    Unlimited,
    /// Bytes of the container's own quota. The last change may take more than there is.
    Own(u64),
    /// Bytes of a hard quota, for this purpose and later ones. No change takes more than there is.
    Hard(Cost),
}

const RECALLED: Left = Left::Hard(Cost { bytes: 0, purpose: Purpose::Write });

/// The change that asks the services. A loan pays it on arrival, since the next recall may overtake the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asker {
    Nobody,
    Waiting(Cost),
    Paid,
}

/// What a target may still take for one container.
pub(crate) struct Allowance {
    left: Cell<Left>,
    pending_bytes: Cell<u64>,
    /// One change at a time asks for more.
    turn: Rc<Semaphore>,
    asker: Cell<Asker>,
    /// Questions that were asked.
    questions: Cell<u64>,
    /// The last one that was refused: its number, its cost, and the answer.
    refused: RefCell<Option<(u64, Cost, Refusal)>>,
}

/// A change that is charged, and has not ended.
pub(crate) struct Pending(Rc<Allowance>, u64);

impl Drop for Pending {
    fn drop(&mut self) {
        self.0.pending_bytes.update(|bytes| bytes - self.1);
    }
}

/// The time in which a change is the [`Asker`].
struct Asking<'a>(&'a Rc<Allowance>, Cost);

impl Asking<'_> {
    fn end(&self) -> Option<Pending> {
        (self.0.asker.replace(Asker::Nobody) == Asker::Paid).then(|| Pending(self.0.clone(), self.1.bytes))
    }
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        self.end();
    }
}

impl Allowance {
    fn new() -> Rc<Self> {
        Rc::new(Self {
            left: Cell::new(Left::Unlimited),
            pending_bytes: Cell::new(0),
            turn: Semaphore::new(1),
            asker: Cell::new(Asker::Nobody),
            questions: Cell::new(0),
            refused: RefCell::default(),
        })
    }

    /// Charges a change. False: too little is left.
    #[inline]
    pub fn take(&self, change: Change<'_, '_>) -> bool {
        match self.left.get() {
            Left::Unlimited => true,
            Left::Own(left) => {
                let cost = change.own_cost();
                self.left.set(Left::Own(left.saturating_sub(cost)));
                left > 0 || cost == 0
            }
            Left::Hard(_) => self.take_hard(change.hard_cost()),
        }
    }

    fn take_hard(&self, cost: Cost) -> bool {
        match self.left.get() {
            Left::Hard(left) if cost.bytes <= left.bytes && cost.purpose >= left.purpose => {
                self.left.set(Left::Hard(Cost { bytes: left.bytes - cost.bytes, ..left }));
                true
            }
            _ => false,
        }
    }

    /// For a change that was charged, and has to wait. Also without a quota: one may be set meanwhile.
    pub fn pending(self: &Rc<Self>, change: Change<'_, '_>) -> Pending {
        let bytes = change.hard_cost().bytes;
        self.pending_bytes.update(|pending| pending + bytes);
        Pending(self.clone(), bytes)
    }

    /// Takes what the services allow under the container's own quota; `u64::MAX` without one.
    pub fn allow(&self, bytes: u64) {
        self.left.set(if bytes == u64::MAX { Left::Unlimited } else { Left::Own(bytes) });
    }

    /// Takes what the services allow under a hard quota.
    pub fn lend(&self, loan: Cost) {
        self.left.set(Left::Hard(loan));
        if let Asker::Waiting(cost) = self.asker.get()
            && self.take_hard(cost)
        {
            self.pending_bytes.update(|pending| pending + cost.bytes);
            self.asker.set(Asker::Paid);
        }
    }

    /// Asks for more in turn. `None`: the allowance has changed, and the change is not charged yet.
    async fn borrow(
        self: &Rc<Self>,
        change: Change<'_, '_>,
        ask: impl AsyncFnOnce(Cost, Rc<Permit>) -> Result<(), Refusal>,
    ) -> Result<Option<Pending>, Refusal> {
        let (cost, asked_before) = (change.hard_cost(), self.questions.get());
        let turn = Rc::new(self.turn.acquire().await);
        if self.take(change) {
            return Ok(Some(self.pending(change)));
        }
        // An earlier question may have missed what the client has just removed.
        if let Some((number, refused, refusal)) = &*self.refused.borrow()
            && *number > asked_before
            && refused.bytes <= cost.bytes
            && refused.purpose >= cost.purpose
        {
            return Err(refusal.clone());
        }
        self.questions.update(|questions| questions + 1);
        let before = self.asker.replace(Asker::Waiting(cost));
        assert_eq!(before, Asker::Nobody, "two changes ask for one allowance at a time");
        let asking = Asking(self, cost);
        match (ask(cost, turn.clone()).await, asking.end()) {
            (Err(refusal), None) => {
                if matches!(refusal.status, Status::NO_SPACE | Status::TRY_AGAIN) {
                    self.refused.replace(Some((self.questions.get(), cost, refusal.clone())));
                }
                Err(refusal)
            }
            (_, paid) => Ok(paid),
        }
    }
}

/// The allowances of a target, by pool and container.
#[derive(Default)]
pub(crate) struct Allowances(RefCell<BTreeMap<(Uuid, Uuid), Rc<Allowance>>>);

impl Allowances {
    /// That of a container. The services may have said more of it since they named its `quota`, so that never lifts a limit.
    pub fn of(&self, container: (Uuid, Uuid), quota: QuotaKind) -> Rc<Allowance> {
        let allowance = self.0.borrow_mut().entry(container).or_insert_with(Allowance::new).clone();
        match (quota, allowance.left.get()) {
            (QuotaKind::Own, Left::Unlimited) => allowance.left.set(Left::Own(0)),
            (QuotaKind::Hard, Left::Unlimited | Left::Own(_)) => allowance.left.set(RECALLED),
            _ => {}
        }
        allowance
    }

    /// Forgets some, whose handles are refused already.
    pub fn forget(&self, is_gone: impl Fn((Uuid, Uuid)) -> bool) {
        self.0.borrow_mut().retain(|container, _| !is_gone(*container));
    }
}

impl<E: Env> Target<E> {
    /// What containers count for in hard quotas. After a `recall` each of their changes asks first.
    pub(crate) async fn weigh(
        &self,
        pool: Uuid,
        containers: &[Uuid],
        recall: bool,
    ) -> Result<Vec<Weight>, Refusal> {
        let (vpool, mut weights) = (self.pools.vpool(pool)?, Vec::with_capacity(containers.len()));
        for container in containers.iter().copied() {
            let mut pending_bytes = 0;
            if recall {
                let allowance = self.allowances.of((pool, container), QuotaKind::Hard);
                allowance.left.set(RECALLED);
                pending_bytes = allowance.pending_bytes.get();
            }
            let usage = match vpool.paged(|| vpool.container_open(container)?.usage()).await {
                // Nothing was ever written here.
                Err(Error::NotFound(_)) => Default::default(),
                // Its damage must not stop the other containers of its owner.
                Err(error) if vpool.is_lost(&error) => Default::default(),
                usage => usage?,
            };
            let stored = usage.data_bytes + usage.records * RECORD_BYTES;
            weights.push(Weight {
                bytes: stored.saturating_sub(self.uses.stored_bytes(pool, container)),
                data_bytes: usage.data_bytes,
                history_bytes: self.counting.history_of(pool, container).min(usage.data_bytes),
                pending_bytes,
            });
        }
        Ok(weights)
    }
}

impl<E: Env> ObjectService<E> {
    /// Charges a request, and asks the services for more as often as that takes. The caller keeps the result until the change has ended.
    pub(crate) async fn charge(
        &self,
        handle: &Handle<E>,
        call: Option<CallNumber>,
        change: Change<'_, '_>,
        responder: &Responder<E>,
    ) -> Result<Option<Pending>, Refusal> {
        let (pool, container, allowance) = (handle.pool, handle.container_uuid, &handle.allowance);
        if self.env.has_defect(FREE_REMOVAL) && change.own_cost() == 0 {
            return Ok(None);
        }
        while !allowance.take(change) {
            let asker = self.target.siblings.ordinal(pool);
            let ask = async |cost, turn| {
                check_awaited(&self.env, responder)?;
                let question = match allowance.left.get() {
                    Left::Hard(_) => Question::Loan { pool, container, asker, cost },
                    _ => Question::Allowance { pool, container, asker },
                };
                self.target.shared.ask_for_room(handle.uid, turn, question).await
            };
            let asked = Box::pin(allowance.borrow(change, ask)).await;
            check_awaited(&self.env, responder)?;
            handle.check_open().map_err(|(status, text)| Refusal::new(status, text))?;
            if let Some(call) = call
                && once::is_done(&handle.container, handle.uuid, call)?
            {
                return Ok(None);
            }
            if let Some(paid) = asked? {
                return Ok(Some(paid));
            }
        }
        Ok(Some(allowance.pending(change)))
    }
}
