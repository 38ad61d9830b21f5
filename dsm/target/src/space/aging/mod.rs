//! The aging of history: in the background, for ever, a target gives back the space of what nobody needs any more.
//!
//! # Invariants
//!
//! * The services decide which history may go: they know properties, snapshots and handles. Among that, a vpool that is short of
//!   space chooses what goes early ([`shedding`]).
//! * Small extents leave the heap in a task of their own. So no pass waits for their writes.

mod room;
mod shedding;
mod waiting;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::{
    object::OWN_CLASS,
    target::{Advice, Routine, Subject},
};
use daos_dsm_base::{handle_canaries::STALE_ADVICE, refusal::Refusal, reserved::is_reserved};
use daos_types::{Epoch, EpochRange};
use daos_vos::{Container, Error, Pool};
use daos_xstream::{
    Clock, Either, Env, Spawn, race,
    rpc::Status,
    sync::{Notify, Semaphore},
};
use uuid::Uuid;

pub(crate) use self::waiting::Patience;
use self::{
    room::{Fill, Room},
    shedding::Weights,
    waiting::Waiters,
};
use super::{advised::Advised, rounds::unless_gone};
use crate::{
    handles::handle_table::HandleTable,
    hosting::lease::Lease,
    misunderstood,
    shared::Shared,
    transaction::{Phase, Transactions},
    visit::Visit,
    vpool_table::VpoolTable,
};

/// From one pass to the next, while there is room.
const PERIOD: Duration = Duration::from_secs(5);
/// The same while space is short, or is running out.
const PERIOD_SHORT: Duration = Duration::from_millis(100);
/// From one round of gathering to the next.
const GATHER_PERIOD: Duration = Duration::from_secs(1);

/// What a target knows of the history of one pool.
pub(crate) struct History {
    /// How many damaged pages the last pass knew of: more of them are logged.
    damaged_pages: Cell<usize>,
    /// Containers of which everything up to their newest epoch was aggregated, with that epoch.
    done: RefCell<BTreeMap<Uuid, Epoch>>,
    /// Containers in which no snapshot was destroyed since their ranges were last aggregated up to their oldest readable epoch.
    tidied: RefCell<BTreeSet<Uuid>>,
    weights: Weights,
    waiters: Waiters,
    /// A pass holds it, or an order to hollow.
    working: Rc<Semaphore>,
    /// The services did not say what may go: they are starting, or stopping.
    is_alone: Cell<bool>,
    /// The last pass was cut short, for whatever reason.
    has_failed: Cell<bool>,
    passed: Notify,
    /// The log has said that space gets short, and not yet that there is plenty again.
    has_warned: Cell<bool>,
    advised: Advised,
}

impl Default for History {
    fn default() -> Self {
        Self {
            damaged_pages: Cell::new(0),
            done: RefCell::default(),
            tidied: RefCell::default(),
            weights: Weights::default(),
            waiters: Waiters::default(),
            working: Semaphore::new(1),
            is_alone: Cell::new(false),
            has_failed: Cell::new(false),
            passed: Notify::new(),
            has_warned: Cell::new(false),
            advised: Advised::default(),
        }
    }
}

impl History {
    /// Says once that space gets short, although no history is left that could go.
    fn report(&self, pool: Uuid, target: u32, fill: Fill) {
        let stays_short = self.waiters.at_floor(fill).is_some_and(|fill| fill.room() == Room::Short);
        match fill.room() {
            Room::Short if stays_short && !self.has_warned.replace(true) => {
                tracing::warn!(%pool, target, "less than an eighth of a target is free; remove something, or see dmg pool resize and dmg pool extend");
            }
            Room::Plenty => self.has_warned.set(false),
            _ => {}
        }
    }

    /// The pool is being closed: nobody waits for its space any more.
    pub fn give_up(&self) {
        self.passed.notify_all();
    }

    /// A container has to be looked at again: less of it is to be kept.
    pub fn look_again(&self, container: Uuid) {
        self.done.borrow_mut().remove(&container);
        self.tidied.borrow_mut().remove(&container);
        self.weights.look_again(container..=container);
        self.advised.void(container);
    }

    /// The same of every container.
    pub fn look_again_at_all(&self) {
        self.done.borrow_mut().clear();
        self.tidied.borrow_mut().clear();
        self.weights.look_again(..);
        self.advised.void_all();
    }
}

/// What aging has done on a target.
#[derive(Clone, Copy, Debug, Default)]
pub struct AgingUsage {
    /// Ranges of epochs that were aggregated.
    pub aggregations: u64,
    /// Passes that an error cut short.
    pub failures: u64,
    /// Bytes of small extents that have moved from the heap to the block tier.
    pub gathered_bytes: u64,
    /// Bytes of large dead files that have gone early, for lack of space.
    pub hollowed_bytes: u64,
    /// Bytes of history whose moments have gone early, because a vpool was short of space.
    pub cut_bytes: u64,
}

impl AgingUsage {
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            aggregations: self.aggregations + other.aggregations,
            failures: self.failures + other.failures,
            gathered_bytes: self.gathered_bytes + other.gathered_bytes,
            hollowed_bytes: self.hollowed_bytes + other.hollowed_bytes,
            cut_bytes: self.cut_bytes + other.cut_bytes,
        }
    }
}

/// One pass over a vpool.
struct Pass<'a, E: Env> {
    pool: Uuid,
    vpool: &'a Pool<E>,
    history: &'a History,
    /// Somebody waits for its end.
    is_urgent: bool,
}

/// Which ranges of a container are asked for.
#[derive(Clone, Copy)]
enum Ranges {
    /// Those that its properties and quotas no longer keep.
    Expired,
    /// All that may go.
    All,
    /// Those in which dead files may lose their data.
    Hollow,
}

impl<E: Env> Pass<'_, E> {
    /// The question about the ranges of a container that end `after` an epoch.
    fn question(&self, (container, ranges): (Uuid, Ranges), now: Epoch, after: Epoch) -> Routine {
        let subject = match ranges {
            Ranges::Expired => Subject::History { keep_ms_max: u64::MAX, now, after },
            Ranges::All => Subject::History { keep_ms_max: 0, now, after },
            Ranges::Hollow => Subject::Hollow { now, after },
        };
        Routine { pool: self.pool, container, subject }
    }
}

/// A container that has changed since all of it was aggregated.
struct Changed<E: Env> {
    store: Container<E>,
    newest: Epoch,
    transactions: Rc<Transactions>,
}

impl<E: Env> Changed<E> {
    /// The last epoch that aging may touch. A transaction that holds keys gets a later one, and has to find it.
    fn last_unheld(&self) -> Epoch {
        self.transactions.holds.oldest(self.store.uuid()).map_or(Epoch::MAX, |oldest| Epoch(oldest.0 - 1))
    }
}

/// The aging of one target.
pub(crate) struct Aging<E: Env> {
    env: E,
    shared: Rc<Shared<E>>,
    lease: Rc<Lease<E>>,
    pools: Rc<VpoolTable<E>>,
    handles: Rc<HandleTable<E>>,
    usage: Cell<AgingUsage>,
    changed: Notify,
    visit: Visit,
}

impl<E: Env> Aging<E> {
    pub fn new(
        env: &E,
        shared: &Rc<Shared<E>>,
        lease: &Rc<Lease<E>>,
        pools: &Rc<VpoolTable<E>>,
        handles: &Rc<HandleTable<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            shared: shared.clone(),
            lease: lease.clone(),
            pools: pools.clone(),
            handles: handles.clone(),
            usage: Cell::default(),
            changed: Notify::default(),
            visit: Visit::default(),
        })
    }

    /// Pools have come, or somebody needs space.
    pub fn pools_changed(&self) {
        self.changed.notify_one();
    }

    /// Waits until a pool that the target no longer has is no longer worked on.
    pub async fn let_go(&self, pool: Uuid) {
        self.visit.let_go(pool).await;
    }

    /// What was done.
    pub fn usage(&self) -> AgingUsage {
        self.usage.get()
    }

    fn count(&self, change: impl FnOnce(&mut AgingUsage)) {
        let mut usage = self.usage.get();
        change(&mut usage);
        self.usage.set(usage);
    }

    fn history_of(&self, pool: Uuid) -> Option<Rc<History>> {
        self.pools.open.borrow().get(&pool).map(|pool| pool.history.clone())
    }

    /// Looks again at a container of which less is to be kept.
    pub fn age_again(&self, pool: Uuid, container: Uuid) {
        if let Some(history) = self.history_of(pool) {
            history.look_again(container);
        }
    }

    /// Returns when no aggregation of a container is to come that the services have permitted so far.
    pub async fn follow_advice(&self, pool: Uuid, container: Uuid) -> Result<(), Refusal> {
        if let Some(history) = self.history_of(pool) {
            if !self.env.has_defect(STALE_ADVICE) {
                history.advised.void(container);
            }
            history.advised.await_turn(container, self.shared.epoch_now()?).await;
            // The snapshot may keep some of what was weighed.
            history.weights.look_again(container..=container);
        }
        Ok(())
    }

    /// Returns when a pass has ended that began after this call.
    pub async fn age_now(&self, pool: Uuid, container: Uuid) -> Result<(), Refusal> {
        // One may be under way.
        for _ in 0..2 {
            let Some(history) = self.history_of(pool) else { break };
            history.look_again(container);
            self.pools_changed();
            history.passed.notified().await;
            if history.has_failed.get() {
                return Err(Refusal::new(Status::TRY_AGAIN, "history could not be aggregated"));
            }
        }
        Ok(())
    }

    /// Ages the pools of a target for ever.
    pub async fn run(self: Rc<Self>) {
        let mut is_urgent = false;
        loop {
            let mut next = PERIOD;
            for pool in self.pools.uuids() {
                let Some(history) = self.history_of(pool) else { continue };
                let work = async |vpool: &Pool<E>| self.pass((pool, vpool), &history, is_urgent).await;
                let passed = self.visit.of(&self.pools, pool, work).await;
                let is_alone = |refusal: &Refusal| refusal.status == Status::TRY_AGAIN;
                history.is_alone.set(matches!(&passed, Some(Err(refusal)) if is_alone(refusal)));
                history.has_failed.set(matches!(passed, Some(Err(_))));
                if let Some(Ok(fill)) = passed {
                    history.report(pool, self.env.core().0, fill);
                }
                match passed {
                    Some(Ok(fill)) if fill.room() != Room::Plenty => next = PERIOD_SHORT,
                    None | Some(Ok(_)) => {}
                    Some(Err(refusal)) => {
                        self.count(|usage| usage.failures += 1);
                        tracing::debug!(%pool, target = self.env.core().0, error = refusal.message, "history was not aggregated");
                    }
                }
                history.passed.notify_all();
            }
            let until = self.shared.next_round(self.env.clock().now(), next);
            let woken = race(self.changed.notified(), self.env.clock().sleep_until(until)).await;
            is_urgent = matches!(woken, Either::First(()));
        }
    }

    /// Moves the small extents that aggregation has kept to the block tier, for ever.
    pub async fn gather(self: Rc<Self>) {
        loop {
            self.env.clock().sleep_until(self.env.clock().now() + GATHER_PERIOD).await;
            for pool in self.pools.uuids().into_iter().filter(|_| self.lease.is_in_service()) {
                match self.visit.of(&self.pools, pool, async |vpool| vpool.gather().await).await {
                    None => {}
                    Some(Ok(bytes)) => self.count(|usage| usage.gathered_bytes += bytes),
                    Some(Err(error)) => {
                        tracing::debug!(%pool, target = self.env.core().0, %error, "small extents stay in the heap for now");
                    }
                }
            }
        }
    }

    /// Gives back what may go of one pool. Returns how much room there is then.
    async fn pass(
        &self,
        (pool, vpool): (Uuid, &Pool<E>),
        history: &History,
        is_urgent: bool,
    ) -> Result<Fill, Refusal> {
        let _working = history.working.acquire().await;
        let (pass, mut batch) = (Pass { pool, vpool, history, is_urgent }, Vec::new());
        let containers = vpool.paged(|| vpool.containers()).await?;
        history.weights.keep_only(&containers);
        for container in containers {
            if self.env.scheduler().should_yield() {
                self.env.scheduler().yield_now().await;
            }
            if is_reserved(container) {
                continue;
            }
            batch.extend(unless_gone(self.if_changed(&pass, container).await)?.flatten());
            if batch.len() >= super::rounds::BATCH_MAX {
                self.age_all(&pass, std::mem::take(&mut batch)).await?;
            }
        }
        self.age_all(&pass, batch).await?;
        let relief = Box::pin(self.shed(&pass)).await?;
        let damaged = vpool.damaged_pages();
        if damaged.len() > history.damaged_pages.replace(damaged.len()) {
            let (target, pages, first) = (self.env.core().0, damaged.len(), damaged[0]);
            tracing::error!(%pool, target, pages, first, "pages of the heap cannot be read, and no copy has them; check the device, and see \"A damaged page\" in docs/recovery.md");
        }
        // What was freed on the block tier can be used again once that is on media.
        let _ = vpool.flush().await?;
        vpool.give_back().await?;
        history.waiters.note(relief);
        Fill::of(vpool).await
    }

    async fn open(&self, pass: &Pass<'_, E>, container: Uuid) -> Result<Changed<E>, Refusal> {
        let transactions = self.pools.transactions(pass.pool)?;
        let store = pass.vpool.paged(|| pass.vpool.container_open(container)).await?;
        let newest = pass.vpool.paged(|| store.newest()).await?;
        Ok(Changed { store, newest, transactions })
    }

    async fn if_changed(&self, pass: &Pass<'_, E>, container: Uuid) -> Result<Option<Changed<E>>, Refusal> {
        let changed = self.open(pass, container).await?;
        let is_done = pass.history.done.borrow().get(&container) == Some(&changed.newest);
        Ok((changed.newest > Epoch::ZERO && !is_done).then_some(changed))
    }

    /// Asks about some containers at once, and aggregates one after the other.
    async fn age_all(&self, pass: &Pass<'_, E>, batch: Vec<Changed<E>>) -> Result<(), Refusal> {
        let (containers, now) = (batch.iter().map(|changed| changed.store.uuid()), self.shared.epoch_now()?);
        let routines = Vec::from_iter(
            containers.clone().map(|uuid| pass.question((uuid, Ranges::Expired), now, Epoch::ZERO)),
        );
        pass.history.advised.expect(containers);
        let answers = self.shared.ask_all(&routines, pass.is_urgent).await?;
        for (changed, advice) in batch.iter().zip(answers) {
            if self.env.scheduler().should_yield() {
                self.env.scheduler().yield_now().await;
            }
            unless_gone(self.age(pass, changed, advice).await)?;
        }
        Ok(())
    }

    /// Ranges of a container, oldest first. Asks for those that the `first` answer lacks.
    async fn ranges(
        &self,
        pass: &Pass<'_, E>,
        about: (Uuid, Ranges),
        mut first: Option<Result<Advice, Refusal>>,
    ) -> Result<Vec<EpochRange>, Refusal> {
        let mut ranges: Vec<EpochRange> = Vec::new();
        loop {
            let after = ranges.last().map_or(Epoch::ZERO, |range| range.high);
            let advice = match first.take() {
                Some(advice) => advice,
                None => {
                    let question = [pass.question(about, self.shared.epoch_now()?, after)];
                    self.shared.ask_all(&question, true).await?.swap_remove(0)
                }
            };
            let before = ranges.len();
            match advice? {
                Advice::Aggregate(more) => ranges.extend(more.into_iter().filter(|range| range.high > after)),
                other => return Err(misunderstood(&other)),
            }
            if ranges.len() - before != Routine::RANGES_MAX {
                return Ok(ranges);
            }
        }
    }

    async fn age(
        &self,
        pass: &Pass<'_, E>,
        changed: &Changed<E>,
        advice: Result<Advice, Refusal>,
    ) -> Result<(), Refusal> {
        let (history, container) = (pass.history, changed.store.uuid());
        let (_turn, is_valid) = history.advised.begin_turn(container, self.shared.epoch_now()?);
        let mut ranges = self.ranges(pass, (container, Ranges::Expired), is_valid.then_some(advice)).await?;
        let is_whole = ranges.last().is_some_and(|range| range.high >= changed.newest);
        let oldest = changed.store.oldest_readable()?;
        if ranges.last().map_or(Epoch(1), |range| range.high) < oldest
            && self.shared.has_feature_level(shedding::FEATURE_LEVEL)
            && history.tidied.borrow_mut().insert(container)
        {
            // History was cut beyond the expired ranges. A snapshot that was destroyed there would keep its data until they reach it.
            let tidy = async {
                let all = self.ranges(pass, (container, Ranges::All), None).await?;
                self.aggregate(pass, changed, &all, oldest).await
            };
            tidy.await.inspect_err(|_| _ = history.tidied.borrow_mut().remove(&container))?;
        }
        // The target's own records, such as those of ended uses, lie in the oldest epoch. They go however much history is kept.
        if ranges.last().is_some_and(|range| range.high < oldest) {
            ranges.push(EpochRange { low: oldest, high: oldest });
        }
        if self.aggregate(pass, changed, &ranges, Epoch::MAX).await?
            && is_whole
            && history.advised.is_valid(container)
        {
            history.done.borrow_mut().insert(container, changed.newest);
        }
        Ok(())
    }

    /// Aggregates ranges up to `until`, within the container's turn. Returns whether it has come to their end.
    async fn aggregate(
        &self,
        pass: &Pass<'_, E>,
        changed: &Changed<E>,
        ranges: &[EpochRange],
        until: Epoch,
    ) -> Result<bool, Refusal> {
        let (vpool, store) = (pass.vpool, &changed.store);
        for range in ranges {
            let clipped = |high: Epoch| EpochRange { high: high.min(changed.last_unheld()), ..*range };
            let part = clipped(range.high.min(until));
            pass.history.weights.expire(store, part).await;
            // Time may have passed. The next opening of the vpool has other holds.
            let part = clipped(part.high);
            if part.is_empty() || changed.transactions.phase() == Phase::Closed {
                return Ok(false);
            }
            let before = vpool.paged(|| store.usage()).await?.data_bytes;
            match store.aggregate_noting(part, OWN_CLASS).await {
                Ok(_) => self.count(|usage| usage.aggregations += 1),
                Err(Error::NotFound(_)) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
            let freed = before.saturating_sub(vpool.paged(|| store.usage()).await?.data_bytes);
            self.give_back(pass, store.uuid(), freed);
            if part != *range {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn give_back(&self, pass: &Pass<'_, E>, container: Uuid, bytes: u64) {
        if let Some(open) = self.pools.open.borrow().get(&pass.pool) {
            open.accounts.borrow_mut().give_back(container, bytes);
        }
    }
}
