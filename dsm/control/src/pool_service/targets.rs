//! The way from the services to targets, on whatever engine they are.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        control::ContainerSpace,
        hosting::HostOrder,
        target::{Answer, Held, InventoryOrder, Order, Space},
    },
};
use daos_dsm_base::{engines::Engines, refusal::Refusal};
use daos_dsm_target::Peers;
use daos_types::Epoch;
use daos_xstream::{Address, Bug, Either, Env, join_all, race, rpc::Status};
use uuid::Uuid;

use super::{Host, Route, Routes};

/// The way to all targets of a system.
pub struct Reach<E: Env> {
    /// Rank of this engine.
    rank: u32,
    own: Peers<E>,
    /// `None`: there are no others.
    others: Option<Rc<Engines<E>>>,
    /// The term in which this engine led when this was made. What is left of it when the engine leads again must not speak for the new term.
    term: u64,
    /// How many engines the system has.
    pub engine_count: Rc<Cell<usize>>,
    /// Engines that an administrator has excluded.
    pub excluded: Rc<RefCell<BTreeSet<u32>>>,
    /// The engine that this way takes in: no other one leads there yet.
    taking_in: Option<u32>,
}

impl<E: Env> Clone for Reach<E> {
    fn clone(&self) -> Self {
        let (own, others) = (self.own.clone(), self.others.clone());
        let (engine_count, excluded) = (self.engine_count.clone(), self.excluded.clone());
        Self { own, others, engine_count, excluded, ..*self }
    }
}

impl<E: Env> Reach<E> {
    /// The way from the engine of this rank.
    pub fn new(env: &E, rank: u32, others: Option<Rc<Engines<E>>>) -> Self {
        let term = others.as_ref().map_or(0, |others| others.term());
        let (engine_count, excluded) = Default::default();
        Self { rank, own: Peers::new(env), others, term, engine_count, excluded, taking_in: None }
    }

    /// Whether this bug was planted.
    pub fn planted(&self, bug: Bug) -> bool {
        self.own.planted(bug)
    }

    /// Whether the targets of a rank are this process's.
    fn is_here(&self, rank: u32) -> bool {
        rank == self.rank
    }

    /// Whether there are other engines.
    pub fn is_wide(&self) -> bool {
        self.others.is_some()
    }

    /// The term in which this engine leads; 0 if it is alone.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// The others, as long as this speaks for the leader.
    fn led(&self) -> Option<&Rc<Engines<E>>> {
        self.others.as_ref().filter(|others| others.term() == self.term)
    }

    /// The targets of this engine.
    pub fn own(&self) -> Targets<E> {
        let ids = (0..self.own.count()).map(|index| TargetId { rank: self.rank, index });
        self.to(ids.collect())
    }

    /// These targets.
    pub fn to(&self, ids: Vec<TargetId>) -> Targets<E> {
        Targets { reach: self.clone(), way: Way::Direct, ids }
    }

    /// These vpools of a pool that has a table, wherever their primaries are.
    pub fn along(&self, routes: Rc<Routes>, ids: Vec<TargetId>) -> Targets<E> {
        Targets { reach: self.clone(), way: Way::Routed(routes), ids }
    }

    /// One primary, which need not serve yet.
    pub fn at(&self, host: Host, id: TargetId) -> Targets<E> {
        Targets { reach: self.clone(), way: Way::At(host), ids: vec![id] }
    }

    /// Gives an order about one term of a vpool to the xstream that has it.
    pub async fn ask_host(&self, host: Host, order: HostOrder) -> Result<Answer, Refusal> {
        self.ask(host.xstream, Order::Hosted { vpool: host.vpool, term: host.term, order }).await
    }

    /// Gives an order about the files of an engine.
    pub async fn ask_inventory(&self, rank: u32, order: InventoryOrder) -> Result<Answer, Refusal> {
        self.ask(TargetId { rank, index: 0 }, Order::Inventory(order)).await
    }

    /// The other engines, if there are some.
    pub fn others(&self) -> Option<&Engines<E>> {
        self.others.as_deref()
    }

    /// The world.
    pub(super) fn env(&self) -> &E {
        self.own.env()
    }

    /// The way that also leads to an engine that is being taken in.
    pub fn taking_in(&self, rank: u32) -> Self {
        Self { taking_in: Some(rank), ..self.clone() }
    }

    /// An engine has been taken in.
    pub fn admit(&self, rank: u32) {
        if let Some(others) = self.led() {
            others.admit(rank);
        }
    }

    /// Notes where an engine is, and which of its starts this is.
    pub fn learn(&self, rank: u32, life: Uuid, targets: Vec<Vec<Address>>) {
        if let Some(others) = self.led() {
            others.learn(rank, life, targets);
        }
    }

    /// Notes that an engine is not there.
    pub fn lose(&self, rank: u32) {
        if let Some(others) = self.led() {
            others.lose(rank);
        }
    }

    /// Whether an engine surely serves nobody.
    pub fn is_out(&self, rank: u32) -> bool {
        !self.is_here(rank) && self.is_missed(rank)
    }

    /// The same, also for this engine while it has not joined.
    pub fn is_missed(&self, rank: u32) -> bool {
        self.led().is_some_and(|others| others.is_out(rank))
    }

    /// Whether this way leads to an engine.
    fn leads_to(&self, rank: u32, others: &Engines<E>) -> bool {
        self.taking_in == Some(rank) || others.is_in(rank)
    }

    /// Notes for how long of this term the leases of earlier leaders may run.
    pub fn settle_after(&self, waited: Duration) {
        if let Some(others) = self.led() {
            others.settle_after(waited);
        }
    }

    /// Whether it is known who is there.
    pub fn is_settled(&self) -> bool {
        self.led().is_none_or(|others| others.is_settled())
    }

    async fn ask(&self, target: TargetId, order: Order) -> Result<Answer, Refusal> {
        self.ask_if_there(target, order).await?.ok_or_else(|| missing(target))
    }

    /// The answer of a target; `None` if its engine serves nobody.
    pub(super) async fn ask_if_there(
        &self,
        target: TargetId,
        order: Order,
    ) -> Result<Option<Answer>, Refusal> {
        if self.others.is_none() {
            return self.own.ask_alone(target.index, order).await.map(Some);
        }
        let Some(others) = self.led() else {
            return Err(Refusal::new(Status::NOT_LEADER, "this engine has led before, and not since"));
        };
        if !self.leads_to(target.rank, others) {
            let text = format!("engine {} has not been taken in", target.rank);
            return if others.is_out(target.rank) {
                Ok(None)
            } else {
                Err(Refusal::new(Status::TRY_AGAIN, text))
            };
        }
        if self.is_here(target.rank) {
            let numbered = others.number(target);
            return self.own.ask_led(target.index, numbered.number(), order).await.map(Some);
        }
        // Who waits for an engine that dies goes on when the others do.
        match race(others.until_lost(target.rank), others.ask(target, order)).await {
            Either::First(()) => Ok(None),
            Either::Second(answer) => answer.map(Some),
        }
    }
}

fn missing(target: TargetId) -> Refusal {
    Refusal::new(Status::TRY_AGAIN, format!("engine {} is not there", target.rank))
}

/// The answer of a target that serves nobody. It begins a new life before it serves again: it knows no handle then, and no change
/// gets an epoch that has passed. `None`: only the target itself can do that, when it is back.
fn answer_without(order: &Order) -> Option<Answer> {
    match order {
        Order::HandleInstall(_)
        | Order::HandleInstallOf(..)
        | Order::HandleRevoke { .. }
        | Order::HandleClose { .. }
        | Order::HistoryChanged { .. }
        | Order::Allow { .. }
        | Order::Age { .. }
        | Order::MapVersion { .. }
        | Order::PoolClose { .. }
        | Order::Drain { .. }
        | Order::Settle { .. } => Some(Answer::Done),
        // Its client may be cut off with it, and come back with it.
        Order::InUse { .. } => Some(Answer::InUse(true)),
        Order::Hollow { .. } => Some(Answer::Hollowed(false)),
        Order::EpochNow | Order::WholeFrom { .. } => Some(Answer::Epoch(Epoch::ZERO)),
        Order::PoolSpace { .. } => Some(Answer::Space(Space::default())),
        Order::ContainerSpace { .. } | Order::Recount { .. } => Some(Answer::Held(Held::default())),
        _ => None,
    }
}

/// How orders get to targets.
enum Way {
    /// Each is an xstream of the engine of its rank.
    Direct,
    Routed(Rc<Routes>),
    At(Host),
}

/// Some targets.
pub struct Targets<E: Env> {
    reach: Reach<E>,
    way: Way,
    /// Which.
    pub ids: Vec<TargetId>,
}

impl<E: Env> Targets<E> {
    /// The engines that they belong to.
    pub fn ranks(&self) -> Vec<u32> {
        let ranks: BTreeSet<u32> = self.ids.iter().map(|id| id.rank).collect();
        ranks.into_iter().collect()
    }

    /// Gives every target the same order. Answers come in the order of the targets, after all have ended: when this returns nothing is
    /// under way any more. One error is enough for an error.
    pub async fn ask(&self, order: Order) -> Result<Vec<Answer>, Refusal> {
        let without = answer_without(&order);
        let missing = |id: &TargetId| match self.way {
            Way::Direct => missing(*id),
            _ => Refusal::new(
                Status::TRY_AGAIN,
                "a vpool of the pool has no primary; see dmg pool query --vpools",
            ),
        };
        let answers = self.ask_those_there(order).await?.into_iter().zip(&self.ids);
        answers.map(|(answer, id)| answer.or_else(|| without.clone()).ok_or_else(|| missing(id))).collect()
    }

    /// Whether one of them serves nobody.
    pub fn miss_one(&self) -> bool {
        match &self.way {
            Way::Routed(routes) => self.ids.iter().any(|id| routes.of(*id) == Route::Unserved),
            _ => self.ids.iter().any(|id| self.reach.is_out(id.rank)),
        }
    }

    /// The same, for orders whose answer says no more than that it is done.
    pub async fn tell(&self, order: Order) -> Result<(), Refusal> {
        self.ask(order).await.map(drop)
    }

    /// The same, for what an engine that serves nobody can be told when it is back. False: there is one.
    pub async fn tell_those_there(&self, order: Order) -> Result<bool, Refusal> {
        Ok(self.ask_those_there(order).await?.iter().all(Option::is_some))
    }

    /// The answers; `None` for those of an engine that serves nobody.
    pub async fn ask_those_there(&self, order: Order) -> Result<Vec<Option<Answer>>, Refusal> {
        match &self.way {
            Way::Direct => {
                let calls = self.ids.iter().map(|id| self.reach.ask_if_there(*id, order.clone()));
                join_all(calls).await.into_iter().collect()
            }
            Way::Routed(routes) => routes.ask_all(&self.reach, &self.ids, &order).await,
            Way::At(host) => {
                Ok(vec![Some(self.reach.ask_host(*host, HostOrder::Pass(Box::new(order))).await?)])
            }
        }
    }

    /// Addresses of targets that one of these does not reach. An error if a disk stands still.
    pub async fn unreached(&self) -> Result<Vec<Address>, Refusal> {
        let answers = self.ask(Order::Report).await?;
        let unreached =
            |answer| if let Answer::Unreached(unreached) = answer { unreached } else { Vec::new() };
        let unreached: BTreeSet<Address> = answers.into_iter().flat_map(unreached).collect();
        Ok(unreached.into_iter().collect())
    }

    /// How a pool uses each target.
    pub async fn space(&self, pool: Uuid) -> Result<Vec<(TargetId, Space)>, Refusal> {
        let answers = self.ask(Order::PoolSpace { pool }).await?;
        let space = |answer| if let Answer::Space(space) = answer { space } else { Space::default() };
        Ok(self.ids.iter().copied().zip(answers.into_iter().map(space)).collect())
    }

    /// What all targets hold of a container.
    pub async fn held(&self, pool: Uuid, container: Uuid) -> Result<ContainerSpace, Refusal> {
        self.sum_held(Order::ContainerSpace { pool, container }).await
    }

    /// Adds up the answers to an order about a container's space.
    pub async fn sum_held(&self, order: Order) -> Result<ContainerSpace, Refusal> {
        let mut sum = ContainerSpace::default();
        for answer in self.ask(order).await? {
            let Answer::Held(held) = answer else { continue };
            sum.data_bytes += held.data_bytes;
            sum.history_bytes += held.history_bytes;
            sum.oldest = sum.oldest.max(held.oldest);
        }
        Ok(sum)
    }

    /// The epoch from which on no target has freed data of a container's past.
    pub async fn whole_from(&self, pool: Uuid, container: Uuid) -> Result<Epoch, Refusal> {
        self.latest(Order::WholeFrom { pool, container }).await
    }

    /// The newest epoch that any of these containers has ever held.
    pub async fn newest(&self, pool: Uuid, containers: Vec<Uuid>) -> Result<Epoch, Refusal> {
        self.latest(Order::Newest { pool, containers }).await
    }

    /// An epoch that no change has passed which was acknowledged before this was called.
    pub async fn epoch_now(&self) -> Result<Epoch, Refusal> {
        self.latest(Order::EpochNow).await
    }

    async fn latest(&self, order: Order) -> Result<Epoch, Refusal> {
        let answers = self.ask(order).await?;
        let epoch = |answer| if let Answer::Epoch(epoch) = answer { epoch } else { Epoch::ZERO };
        Ok(answers.into_iter().map(epoch).max().unwrap_or(Epoch::ZERO))
    }
}
