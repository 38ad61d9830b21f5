//! How the room below hard quotas is lent to targets.
//!
//! # Invariants
//!
//! * A container's *bound* is its last count and all that it was lent since. The bounds and credits of a subject's containers add
//!   up to no more than its quota, or its overdraft. Bounds are volatile: a new leader recalls and counts before it lends.
//! * A loan recalls only its own container while there is room. All containers of its subjects are recalled before a refusal,
//!   and so are their credits.
//! * Then the history of the owner's containers gives way: large dead files, then the oldest moments.
//!   None does for a quota that another user can fill.
//! * Locks are taken in this order: container, owner, gate, group. So no loan overlaps with a recall of its container.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::{
    allowances::{Cost, Purpose, Weight},
    quotas::QuotaSubject,
    target::{Answer, Order},
};
use daos_dsm_base::{quota_canaries::FORGOTTEN_LOAN, refusal::Refusal};
use daos_dsm_target::TICK_MS;
use daos_types::show_size;
use daos_xstream::{
    Clock, Env, Time, join_all,
    rpc::Status,
    sync::{Budget, Semaphore, Share},
};
use uuid::Uuid;

use super::{
    Quotas,
    hollowing::Hollowing,
    ledger::Debt,
    own::{KEPT_PART, YOUNG_FOR, reached},
};
use crate::pool_service::{
    command::Command,
    state::{PoolState, Tables},
};

/// Each purpose after the first may go beyond a quota by one more part of so many.
const OVERDRAFT_PART: u64 = 200;
/// But by no less than this: the longest entry of a file has to move.
const OVERDRAFT_BYTES_MIN: u64 = 320 << 10;
/// Containers that one order names, or that get orders at once.
pub(super) const CONTAINERS_AT_ONCE: usize = 64;
/// Changes under way may count twice. Where that decides, the count is repeated so often, after such pauses.
const RECOUNTS_MAX: u32 = 10;
const RECOUNT_PAUSE: Duration = Duration::from_millis(20);

/// What loans of one user or group share.
struct Turn {
    lock: Rc<Semaphore>,
    /// The last time that all of a user's history had to go: its start, and the containers.
    exhausted: RefCell<Option<(Time, BTreeSet<Uuid>)>>,
}

/// The locks of a pool's quotas.
pub struct Locks {
    /// Loans and sharings hold a part of it, and a change of limits or owners holds all.
    gate: Rc<Budget>,
    turns: RefCell<BTreeMap<QuotaSubject, Rc<Turn>>>,
}

impl Default for Locks {
    fn default() -> Self {
        Self { gate: Budget::new(u64::MAX), turns: RefCell::default() }
    }
}

impl Locks {
    /// No limit and no owner under a limit changes while the result is kept.
    pub async fn keep_limits(&self) -> Share {
        self.gate.take(1).await
    }

    /// No target gets an allowance while the result is kept.
    pub(super) async fn stop_loans(&self) -> Share {
        self.gate.take(u64::MAX).await
    }

    fn turn(&self, subject: QuotaSubject) -> Rc<Turn> {
        let new = || Rc::new(Turn { lock: Semaphore::new(1), exhausted: RefCell::default() });
        self.turns.borrow_mut().entry(subject).or_insert_with(new).clone()
    }
}

/// A target's question.
#[derive(Clone, Copy)]
struct Request {
    container: Uuid,
    /// The owner, whose turn it has.
    uid: u32,
    asker: u32,
    cost: Cost,
}

/// One limit of a container, as counted.
struct Limit {
    /// `None`: the container's own quota.
    subject: Option<QuotaSubject>,
    quota: u64,
    /// Where the overdraft begins.
    base: u64,
    /// The bounds and credits of all its containers.
    taken: u64,
    /// Its containers that are open.
    borrowers: u64,
}

impl Limit {
    fn room(&self, purpose: Purpose) -> u64 {
        let overdraft = (self.quota / OVERDRAFT_PART).max(OVERDRAFT_BYTES_MIN);
        let ceiling = match purpose {
            Purpose::Write => self.quota,
            Purpose::Tidy => self.base.saturating_add(overdraft),
            Purpose::Remove => self.base.saturating_add(2 * overdraft),
        };
        ceiling.saturating_sub(self.taken)
    }
}

/// Why nothing was lent.
struct Shortage {
    limit: Limit,
    /// There would be room without the changes that are under way.
    may_pass: bool,
}

impl Shortage {
    fn refusal(&self, purpose: Purpose) -> Refusal {
        let Some(subject) = self.limit.subject else { return reached(self.limit.quota) };
        let remedy = match purpose {
            Purpose::Write | Purpose::Tidy if matches!(subject, QuotaSubject::Group(_)) => {
                "In a group of several owners all history counts. Remove something and shorten the history"
            }
            Purpose::Write | Purpose::Tidy => "Remove something",
            Purpose::Remove => {
                "Removals free nothing that they keep: destroy snapshots or a container, shorten the history"
            }
        };
        let text = format!(
            "{subject} has reached its quota of {} in the pool; snapshots and history:all count too. {remedy}, \
             or ask an administrator for more. daos pool quota POOL shows the use",
            show_size(self.limit.quota)
        );
        Refusal::new(Status::NO_SPACE, text)
    }
}

/// Puts the bound on history of some containers back when it is dropped.
struct Shortened(Vec<Rc<Cell<u64>>>);

impl Drop for Shortened {
    fn drop(&mut self) {
        self.0.iter().for_each(|keep_ms_max| keep_ms_max.set(u64::MAX));
    }
}

impl<E: Env> Quotas<E> {
    /// Lends the targets of a container room, and the asker enough for `cost`. The caller holds the container's lock.
    pub(super) async fn lend(
        &self,
        pool: &PoolState<E>,
        container: Uuid,
        (asker, cost): (u32, Cost),
        asked_at: Time,
    ) -> Result<(), Refusal> {
        let uid = pool.tables.borrow_mut().container(container)?.record.ownership.owner.uid;
        let (request, turn) =
            (Request { container, uid, asker, cost }, pool.locks.turn(QuotaSubject::User(uid)));
        let _turn = turn.lock.acquire().await;
        pool.tables.borrow_mut().container(container)?.sharing.unless_recalling(self.env.clock().now())?;
        let Some(mut shortage) = self.lend_patiently(pool, request).await? else { return Ok(()) };
        let subject = shortage.limit.subject.unwrap_or(QuotaSubject::Container(container));
        let (aged, mut keep_ms) = pool.tables.borrow().with_history(subject, uid);
        // The others lose only what has expired.
        let members = pool.tables.borrow().members(subject);
        let (clock, began) = (self.env.clock(), self.env.clock().now());
        if let Some((at, _)) = turn.exhausted.borrow().as_ref().filter(|(_, all)| all.is_superset(&aged)) {
            if *at > asked_at {
                return Err(shortage.refusal(cost.purpose));
            }
            keep_ms = keep_ms.min(began.since(*at).as_millis() as u64);
        }
        let bound =
            |uuid| Some(pool.tables.borrow().containers.get(uuid)?.sharing.keep_ms_max_of_owner.clone());
        let shortened = Shortened(aged.iter().filter_map(bound).collect());
        let mut hollowing = Hollowing::new(self, pool, aged.iter().copied().collect(), shortage.limit.quota)?;
        loop {
            if keep_ms < TICK_MS {
                keep_ms = 0;
                clock.sleep_until(began + YOUNG_FOR).await;
            }
            shortened.0.iter().for_each(|keep_ms_max| keep_ms_max.set(keep_ms));
            age(pool, container, &members).await?;
            aged.iter().for_each(|aged| self.cuts.note_shortened(pool, *aged, keep_ms));
            if keep_ms == 0 {
                turn.exhausted.replace(Some((began, aged.clone())));
            }
            loop {
                match self.lend_patiently(pool, request).await? {
                    None => return Ok(()),
                    Some(still) => shortage = still,
                }
                let is_shared = |subject| pool.tables.borrow().is_shared(subject, uid);
                if keep_ms == 0 || shortage.limit.subject.is_some_and(is_shared) {
                    return Err(shortage.refusal(cost.purpose));
                }
                if !hollowing.step(began + YOUNG_FOR).await? {
                    break;
                }
            }
            keep_ms /= KEPT_PART;
        }
    }

    async fn lend_patiently(
        &self,
        pool: &PoolState<E>,
        request: Request,
    ) -> Result<Option<Shortage>, Refusal> {
        for _ in 0..RECOUNTS_MAX {
            match self.lend_if_room(pool, request).await? {
                Some(Shortage { may_pass: true, .. }) => {
                    self.env.clock().sleep_until(self.env.clock().now() + RECOUNT_PAUSE).await;
                }
                outcome => return Ok(outcome),
            }
        }
        Err(Refusal::new(Status::TRY_AGAIN, "a quota is nearly reached, and other writes are under way"))
    }

    /// `None`: the asker has a loan, or has to ask again because the limits have changed.
    async fn lend_if_room(&self, pool: &PoolState<E>, request: Request) -> Result<Option<Shortage>, Refusal> {
        let Request { container, cost, .. } = request;
        let _limits = pool.locks.keep_limits().await;
        let owner = pool.tables.borrow_mut().container(container)?.record.ownership.owner;
        let quotas: Vec<_> = pool.tables.borrow().quotas_of(container).collect();
        if quotas.is_empty() || owner.uid != request.uid {
            return Ok(None);
        }
        let _group = match quotas.iter().find(|(subject, _)| matches!(subject, QuotaSubject::Group(_))) {
            Some((group, _)) => Some(pool.locks.turn(*group).lock.acquire().await),
            None => None,
        };
        // Only the leader lends, and only under limits that no other leader can lack.
        pool.rdb.settled().await?;
        let (mut counted, mut wanted) = (BTreeMap::new(), BTreeSet::from([container]));
        loop {
            for (subject, _) in &quotas {
                let tables = pool.tables.borrow();
                let is_unknown = |uuid: &Uuid| tables.containers[uuid].sharing.bound.get().is_none();
                wanted.extend(tables.members(*subject).into_iter().filter(is_unknown));
            }
            counted.extend(recall_and_count(pool, std::mem::take(&mut wanted)).await?);
            let limits = self.limits(pool, container, &quotas, counted[&container])?;
            let short_of = |purpose| {
                let applies = |limit: &Limit| limit.subject.is_some() || purpose == Purpose::Write;
                limits.iter().position(|limit| applies(limit) && limit.room(purpose) < cost.bytes)
            };
            let Some(short) = short_of(cost.purpose) else {
                let first =
                    [Purpose::Write, Purpose::Tidy].into_iter().find(|purpose| short_of(*purpose).is_none());
                return grant(pool, request, &limits, first.unwrap_or(Purpose::Remove)).await.map(|()| None);
            };
            let limit = limits.into_iter().nth(short).expect("it was found there");
            let members =
                limit.subject.map_or(vec![container], |subject| pool.tables.borrow().members(subject));
            wanted.extend(members.iter().filter(|member| !counted.contains_key(member)));
            if wanted.is_empty() {
                self.recalls.recall_for_quota(pool, &members)?;
                let pending: u64 = members.iter().map(|member| counted[member].pending_bytes).sum();
                let at_rest = Limit { taken: limit.taken.saturating_sub(pending), ..limit };
                return Ok(Some(Shortage { may_pass: at_rest.room(cost.purpose) >= cost.bytes, limit }));
            }
        }
    }

    /// The limits of a container that has just been counted. Notes where their overdrafts begin.
    fn limits(
        &self,
        pool: &PoolState<E>,
        container: Uuid,
        quotas: &[(QuotaSubject, u64)],
        weight: Weight,
    ) -> Result<Vec<Limit>, Refusal> {
        let mut limits = Vec::new();
        for (subject, quota) in quotas.iter().copied() {
            let (mut taken, mut borrowers) = (0u64, 0);
            let known = {
                let tables = pool.tables.borrow();
                let is_counted = |member: &Uuid| *member == container || !self.env.has_defect(FORGOTTEN_LOAN);
                for member in tables.members(subject).into_iter().filter(is_counted) {
                    let state = &tables.containers[&member];
                    // One without a bound was made during the count, and has had no loan.
                    taken = taken.saturating_add(state.sharing.bound.get().unwrap_or(0));
                    taken = taken.saturating_add(tables.credits.of_container(member));
                    borrowers += u64::from(!state.handles.is_empty());
                }
                tables.ledger.debts.get(&subject).copied().filter(|debt| debt.quota == quota)
            };
            let base = known.map_or(taken, |debt| debt.base.min(taken)).max(quota);
            self.note_debt(pool, subject, Debt { quota, base })?;
            limits.push(Limit { subject: Some(subject), quota, base, taken, borrowers });
        }
        let quota = pool.tables.borrow_mut().container(container)?.settings.quota;
        let credited = pool.tables.borrow().credits.of_container(container);
        let taken = weight.data_bytes + weight.pending_bytes + credited;
        limits.extend((quota > 0).then_some(Limit {
            subject: None,
            quota,
            base: quota,
            taken,
            borrowers: 1,
        }));
        // History that gives way at another limit may make room in that of the group, too.
        limits.sort_by_key(|limit| matches!(limit.subject, Some(QuotaSubject::Group(_))));
        Ok(limits)
    }

    pub(super) fn note_debt(
        &self,
        pool: &PoolState<E>,
        subject: QuotaSubject,
        debt: Debt,
    ) -> Result<(), Refusal> {
        if pool.tables.borrow().ledger.debts.get(&subject) == Some(&debt) {
            return Ok(());
        }
        match self.commands.apply(pool, &Command::Debt { subject, debt }) {
            // A full pool must not stop the removals that make room in it.
            Err(refusal) if refusal.status == Status::NO_SPACE => Ok(()),
            applied => applied.map(drop),
        }
    }
}

impl Tables {
    /// What the hard quotas of a container surely leave beside all bounds and credits. `None`: it has none.
    pub fn room_under_hard_quotas(&self, container: Uuid) -> Option<u64> {
        let taken = |member: Uuid| {
            let bound = self.containers[&member].sharing.bound.get().unwrap_or(u64::MAX);
            bound.saturating_add(self.credits.of_container(member))
        };
        let room =
            |(subject, quota)| self.members(subject).into_iter().map(taken).fold(quota, u64::saturating_sub);
        self.quotas_of(container).map(room).min()
    }

    /// Whether containers of another owner than `uid` count for a subject.
    fn is_shared(&self, subject: QuotaSubject, uid: u32) -> bool {
        self.members(subject).iter().any(|member| self.containers[member].record.ownership.owner.uid != uid)
    }

    /// The containers of `uid` whose history gives way at a limit, and the longest time that one of them keeps, in milliseconds.
    fn with_history(&self, subject: QuotaSubject, uid: u32) -> (BTreeSet<Uuid>, u64) {
        let (mut found, mut longest) = (BTreeSet::new(), Duration::ZERO);
        if self.is_shared(subject, uid) {
            return (found, 0);
        }
        for member in self.members(subject) {
            if let Some(kept) = self.containers[&member].settings.history.kept() {
                found.insert(member);
                longest = longest.max(kept);
            }
        }
        (found, u64::try_from(longest.as_millis()).unwrap_or(u64::MAX))
    }
}

/// Lends a part of the room that all limits leave for `purpose`. The asker gets half of it, and enough for its change.
async fn grant<E: Env>(
    pool: &PoolState<E>,
    request: Request,
    limits: &[Limit],
    purpose: Purpose,
) -> Result<(), Refusal> {
    let Request { container, asker, cost, .. } = request;
    let part = |limit: &Limit| (limit.room(purpose) - cost.bytes) / (2 * limit.borrowers.max(1));
    let mut applying = limits.iter().filter(|limit| limit.subject.is_some() || purpose == Purpose::Write);
    let spare = applying.clone().map(part).min().expect("a hard quota applies");
    let targets = pool.targets_for(container);
    let count = targets.ids.len().max(1) as u64;
    let (bytes, more) = match spare / 2 / count {
        // With less than one change each, a writer that goes from target to target would ask at every step.
        share if share < cost.bytes && cost.bytes <= 2 * spare / count => (cost.bytes, cost.bytes),
        share => (share, spare / 2 + cost.bytes),
    };
    let lent = bytes * count + more;
    assert!(
        applying.all(|limit| lent <= limit.room(purpose)),
        "a loan fits below each limit of its container"
    );
    let sharing = pool.tables.borrow_mut().container(container)?.sharing.clone();
    sharing.bound.update(|bound| bound.map(|bound| bound.saturating_add(lent)));
    pool.rdb.settled().await?;
    targets
        .tell(Order::Lend {
            pool: pool.uuid,
            container,
            loan: Cost { bytes, purpose },
            favoured: (asker, more),
        })
        .await
}

/// Returns once the history of `aged` has gone that may go now. `asking` is one of them.
async fn age<E: Env>(pool: &PoolState<E>, asking: Uuid, aged: &[Uuid]) -> Result<(), Refusal> {
    let targets = pool.targets();
    for some in aged.chunks(CONTAINERS_AT_ONCE) {
        let orders =
            some.iter().map(|uuid| targets.tell(Order::HistoryChanged { pool: pool.uuid, container: *uuid }));
        join_all(orders).await.into_iter().collect::<Result<(), _>>()?;
    }
    // A pass is about all containers of a pool.
    targets.tell(Order::Age { pool: pool.uuid, container: asking }).await
}

/// Takes back the allowances of some containers, and sets their bounds to what they hold.
async fn recall_and_count<E: Env>(
    pool: &PoolState<E>,
    containers: BTreeSet<Uuid>,
) -> Result<BTreeMap<Uuid, Weight>, Refusal> {
    let containers = Vec::from_iter(containers);
    let drawn_by =
        |uuid: &Uuid| pool.tables.borrow().containers.get(uuid).map_or(0, |state| state.sharing.drawn.get());
    let drawn_before: BTreeMap<Uuid, u64> = containers.iter().map(|uuid| (*uuid, drawn_by(uuid))).collect();
    // In two rounds: a transaction may end on one target after another one has counted its part.
    let recalled = weigh(pool, &containers, Weighing::Recall).await?;
    let mut counted = weigh(pool, &containers, Weighing::Count).await?;
    let tables = pool.tables.borrow();
    for (container, weight) in &mut counted {
        // The rounds may have missed the draws on a credit that has ended meanwhile.
        let drawn = drawn_by(container).saturating_sub(drawn_before[container]);
        weight.pending_bytes = recalled[container].pending_bytes + drawn;
        if let Some(state) = tables.containers.get(container) {
            state.sharing.bound.set(Some(weight.bytes + weight.pending_bytes));
        }
    }
    Ok(counted)
}

/// What targets are asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Weighing {
    /// To give up allowances. A target that is away has none when it returns.
    Recall,
    /// A count that a loan rests on, so no target may be away.
    Count,
    /// A count of what is there.
    Report,
}

/// What containers count for, over all targets.
pub(super) async fn weigh<E: Env>(
    pool: &PoolState<E>,
    containers: &[Uuid],
    weighing: Weighing,
) -> Result<BTreeMap<Uuid, Weight>, Refusal> {
    let mut sums: BTreeMap<_, _> = containers.iter().map(|uuid| (*uuid, Weight::default())).collect();
    for some in containers.chunks(CONTAINERS_AT_ONCE) {
        let level = |uuid: &Uuid| {
            pool.tables.borrow().containers.get(uuid).map_or(u8::MAX, |state| state.settings.level())
        };
        // A forged transaction can put objects below their container's level, so all targets are asked. None of those is waited for.
        let (targets, lowest) = (pool.targets(), some.iter().map(level).min().expect("no chunk is empty"));
        let order =
            Order::Weigh { pool: pool.uuid, containers: some.to_vec(), recall: weighing == Weighing::Recall };
        for (answer, id) in targets.ask_those_there(order).await?.into_iter().zip(&targets.ids) {
            let Some(Answer::Weights(weights)) = answer else {
                if weighing != Weighing::Count || id.level() < lowest {
                    continue;
                }
                let text = "a quota cannot be counted while a vpool of the pool is not served; see dmg pool query --vpools";
                return Err(Refusal::new(Status::TRY_AGAIN, text));
            };
            for (container, weight) in some.iter().zip(weights) {
                let sum = sums.entry(*container).or_default();
                sum.bytes += weight.bytes;
                sum.data_bytes += weight.data_bytes;
                sum.history_bytes += weight.history_bytes;
                sum.pending_bytes += weight.pending_bytes;
            }
        }
    }
    Ok(sums)
}
