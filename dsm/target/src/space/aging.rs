//! The aging of history: in the background, for ever, a target gives back the space of what nobody needs any more.
//!
//! # Invariants
//!
//! * The services decide which history may go: they know properties, snapshots and handles. The target only says how much
//!   of the past it has room for.
//! * When space gets short the oldest history goes first: the target keeps half as much with every pass, until there is
//!   room. Later it lets history grow again.
//! * Who finds no space waits for passes. He hears "no space" once one has given back all that was history when he began
//!   to wait.
//! * Small extents leave the heap in a task of their own. So no pass waits for their writes.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::{
    object::OWN_CLASS,
    target::{Advice, Routine, Subject},
};
use daos_dsm_base::{handle_canaries::STALE_ADVICE, refusal::Refusal, reserved::is_reserved};
use daos_types::{Epoch, EpochRange};
use daos_vos::{Container, Error, Pool, Usage};
use daos_xstream::{Clock, Either, Env, Spawn, race, rpc::Status, sync::Notify};
use uuid::Uuid;

use super::{advised::Advised, rounds::unless_gone};
use crate::{
    TICK_MS,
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
/// From one attempt of a writer to the next, while there is no space and no history.
const REST: Duration = Duration::from_millis(TICK_MS / 4);
/// Space is short while less than this part of it is free.
const SHORT_PART: u64 = 8;
/// There is plenty of space while more than this part of it is free: history may grow again.
const PLENTY_PART: u64 = 4;
/// The first bound on history when space is short: half a year.
const KEEP_MS_FIRST: u64 = 1 << 34;
/// Below this a bound means that nothing but the newest state is kept.
const KEEP_MS_LEAST: u64 = TICK_MS;

/// What a target knows of the history of one pool.
pub(crate) struct History {
    /// How much of the past there is room for, in milliseconds.
    keep_ms_max: Cell<u64>,
    /// How many damaged pages the last pass knew of: more of them are logged.
    damaged_pages: Cell<usize>,
    /// Containers of which everything up to their newest epoch was aggregated, with that epoch.
    done: RefCell<BTreeMap<Uuid, Epoch>>,
    /// Writers that wait for space.
    waiting: Cell<usize>,
    /// All that was history by then, and may go, has gone.
    exhausted: Cell<Epoch>,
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
            keep_ms_max: Cell::new(u64::MAX),
            damaged_pages: Cell::new(0),
            done: RefCell::default(),
            waiting: Cell::new(0),
            exhausted: Cell::new(Epoch::ZERO),
            is_alone: Cell::new(false),
            has_failed: Cell::new(false),
            passed: Notify::new(),
            has_warned: Cell::new(false),
            advised: Advised::default(),
        }
    }
}

/// How much room a pool has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Room {
    Plenty,
    Enough,
    Short,
}

impl Room {
    fn of(bytes: u64, free: u64) -> Self {
        match free {
            free if free < bytes / SHORT_PART => Self::Short,
            free if free > bytes / PLENTY_PART => Self::Plenty,
            _ => Self::Enough,
        }
    }

    /// That of a pool: of the space that its tiers share, or of the tier with the least room.
    fn of_pool(usage: &Usage) -> Self {
        let arena = Self::of(usage.arena_bytes, usage.arena_bytes_free);
        match usage {
            Usage { shared_bytes: 0, block_bytes: 0, .. } => arena,
            Usage { shared_bytes: 0, .. } => arena.and(Self::of(usage.block_bytes, usage.block_bytes_free)),
            _ => Self::of(usage.shared_bytes, usage.arena_bytes_free),
        }
    }

    /// The lesser of two.
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Short, _) | (_, Self::Short) => Self::Short,
            (Self::Plenty, other) => other,
            (Self::Enough, _) => Self::Enough,
        }
    }
}

/// How much of the past there is room for, after a pass that found this much room.
fn next_bound(keep_ms: u64, room: Room) -> u64 {
    match room {
        Room::Short if keep_ms < KEEP_MS_LEAST => 0,
        Room::Short => keep_ms.min(KEEP_MS_FIRST) / 2,
        Room::Enough => keep_ms,
        Room::Plenty if keep_ms >= KEEP_MS_FIRST => u64::MAX,
        Room::Plenty => keep_ms.max(KEEP_MS_LEAST) * 2,
    }
}

impl History {
    /// Says once that space gets short, although no history is left that could go.
    fn report(&self, pool: Uuid, target: u32, room: Room) {
        match room {
            Room::Short if self.keep_ms_max.get() == 0 && !self.has_warned.replace(true) => {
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
        self.advised.void(container);
    }

    /// The same of every container.
    pub fn look_again_at_all(&self) {
        self.done.borrow_mut().clear();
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
}

impl AgingUsage {
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            aggregations: self.aggregations + other.aggregations,
            failures: self.failures + other.failures,
            gathered_bytes: self.gathered_bytes + other.gathered_bytes,
        }
    }
}

/// One pass over a vpool.
struct Pass<'a, E: Env> {
    pool: Uuid,
    vpool: &'a Pool<E>,
    history: &'a History,
    keep_ms_max: u64,
    /// Somebody waits for its end.
    is_urgent: bool,
}

impl<E: Env> Pass<'_, E> {
    /// The question about the ranges of a container that end `after` an epoch.
    fn question(&self, container: Uuid, now: Epoch, after: Epoch) -> Routine {
        let subject = Subject::History { keep_ms_max: self.keep_ms_max, now, after };
        Routine { pool: self.pool, container, subject }
    }
}

/// A container that has changed since all of it was aggregated.
struct Changed<E: Env> {
    store: Container<E>,
    newest: Epoch,
    transactions: Rc<Transactions>,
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

    /// Waits until more history is gone, after a change has found no space. False: there is none left to give back.
    pub async fn make_room(&self, pool: Uuid, patience: &Patience) -> bool {
        // Only its disk can end a stall, and no history must go for it.
        if self.pools.vpool(pool).is_ok_and(|vpool| vpool.failure().is_some()) {
            return false;
        }
        if self.handles.drop_staged(pool) {
            return true;
        }
        let (Some(history), Ok(now)) = (self.history_of(pool), self.shared.epoch_now()) else { return false };
        let since = patience.0.get().unwrap_or(now);
        let has_waited = patience.0.replace(Some(since)).is_some();
        if history.exhausted.get() >= since {
            return false;
        }
        let _waiting = Waiting::begin(&history);
        // If no history is kept, only time lets more go.
        if has_waited && history.keep_ms_max.get() == 0 {
            self.env.clock().sleep_until(self.env.clock().now() + REST).await;
            // A pool that was closed meanwhile gets no more passes.
            if !self.history_of(pool).is_some_and(|present| Rc::ptr_eq(&present, &history)) {
                return false;
            }
        }
        self.pools_changed();
        history.passed.notified().await;
        !history.is_alone.get()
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
                if let Some(Ok(room)) = passed {
                    history.report(pool, self.env.core().0, room);
                }
                match passed {
                    None | Some(Ok(Room::Plenty)) => {}
                    Some(Ok(_)) => next = PERIOD_SHORT,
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
    ) -> Result<Room, Refusal> {
        let begun = self.shared.epoch_now()?;
        let room_before = room_of(vpool).await?;
        let wanted = if history.waiting.get() > 0 { Room::Short } else { room_before };
        let keep_ms_max = next_bound(history.keep_ms_max.get(), wanted);
        history.keep_ms_max.set(keep_ms_max);
        let (pass, mut batch) = (Pass { pool, vpool, history, keep_ms_max, is_urgent }, Vec::new());
        for container in vpool.paged(|| vpool.containers()).await? {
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
        let damaged = vpool.damaged_pages();
        if damaged.len() > history.damaged_pages.replace(damaged.len()) {
            let (target, pages, first) = (self.env.core().0, damaged.len(), damaged[0]);
            tracing::error!(%pool, target, pages, first, "pages of the heap cannot be read, and no copy has them; check the device, and see \"A damaged page\" in docs/recovery.md");
        }
        // What was freed on the block tier can be used again once that is on media.
        let _ = vpool.flush().await?;
        vpool.give_back().await?;
        if keep_ms_max == 0 {
            // What is younger than two ticks stays in any case.
            history.exhausted.set(Epoch(begun.0.saturating_sub(3 * TICK_MS)));
        }
        room_of(vpool).await
    }

    async fn if_changed(&self, pass: &Pass<'_, E>, container: Uuid) -> Result<Option<Changed<E>>, Refusal> {
        let transactions = self.pools.transactions(pass.pool)?;
        let store = pass.vpool.paged(|| pass.vpool.container_open(container)).await?;
        let newest = pass.vpool.paged(|| store.newest()).await?;
        let is_done = newest == Epoch::ZERO || pass.history.done.borrow().get(&container) == Some(&newest);
        Ok((!is_done).then_some(Changed { store, newest, transactions }))
    }

    /// Asks about some containers at once, and aggregates one after the other.
    async fn age_all(&self, pass: &Pass<'_, E>, batch: Vec<Changed<E>>) -> Result<(), Refusal> {
        let (containers, now) = (batch.iter().map(|changed| changed.store.uuid()), self.shared.epoch_now()?);
        let routines = Vec::from_iter(containers.clone().map(|uuid| pass.question(uuid, now, Epoch::ZERO)));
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

    /// All ranges of a container that may be aggregated. Asks for those that the `first` answer lacks.
    async fn ranges(
        &self,
        pass: &Pass<'_, E>,
        container: Uuid,
        mut first: Option<Result<Advice, Refusal>>,
    ) -> Result<Vec<EpochRange>, Refusal> {
        let mut ranges: Vec<EpochRange> = Vec::new();
        loop {
            let after = ranges.last().map_or(Epoch::ZERO, |range| range.high);
            let advice = match first.take() {
                Some(advice) => advice,
                None => {
                    let question = [pass.question(container, self.shared.epoch_now()?, after)];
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
        let Pass { pool, vpool, history, .. } = *pass;
        let Changed { ref store, newest, ref transactions } = *changed;
        let container = store.uuid();
        let (_turn, is_valid) = history.advised.begin_turn(container, self.shared.epoch_now()?);
        let mut ranges = self.ranges(pass, container, is_valid.then_some(advice)).await?;
        let mut is_whole = ranges.last().is_some_and(|range| range.high >= newest);
        // The target's own records, such as those of ended uses, lie in the oldest epoch. They go however much history is kept.
        let oldest = store.oldest_readable()?;
        if ranges.last().is_some_and(|range| range.high < oldest) {
            ranges.push(EpochRange { low: oldest, high: oldest });
        }
        for range in &ranges {
            // The next opening of the vpool has other holds.
            if transactions.phase() == Phase::Closed {
                return Ok(());
            }
            // A transaction that holds keys gets an epoch of this time or later, and has to find it.
            let high = match transactions.holds.oldest(container) {
                Some(oldest) if oldest <= range.high => Epoch(oldest.0 - 1),
                _ => range.high,
            };
            if high < range.low {
                return Ok(());
            }
            is_whole &= high == range.high;
            let before = vpool.paged(|| store.usage()).await?.data_bytes;
            match store.aggregate_noting(EpochRange { low: range.low, high }, OWN_CLASS).await {
                Ok(_) => self.count(|usage| usage.aggregations += 1),
                Err(Error::NotFound(_)) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
            let freed = before.saturating_sub(vpool.paged(|| store.usage()).await?.data_bytes);
            if let Some(open) = self.pools.open.borrow().get(&pool) {
                open.accounts.borrow_mut().give_back(container, freed);
            }
        }
        if is_whole && history.advised.is_valid(container) {
            history.done.borrow_mut().insert(container, newest);
        }
        Ok(())
    }
}

/// Since when a change has found no space.
#[derive(Default)]
pub(crate) struct Patience(Cell<Option<Epoch>>);

/// A writer that waits for space.
struct Waiting<'a>(&'a History);

impl<'a> Waiting<'a> {
    fn begin(history: &'a History) -> Self {
        history.waiting.set(history.waiting.get() + 1);
        Self(history)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.set(self.0.waiting.get() - 1);
    }
}

/// How much room a pool has.
async fn room_of<E: Env>(vpool: &Pool<E>) -> Result<Room, Refusal> {
    Ok(Room::of_pool(&vpool.paged(|| vpool.usage()).await?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_history_goes_first_and_comes_back_when_there_is_room() {
        let mut keep_ms = u64::MAX;
        let mut passes = 0;
        while keep_ms > 0 {
            let next = next_bound(keep_ms, Room::Short);
            assert!(next < keep_ms, "{next} after {keep_ms}");
            keep_ms = next;
            passes += 1;
        }
        assert!(passes < 40, "{passes} passes until everything is given back");
        assert_eq!(next_bound(0, Room::Short), 0);
        assert_eq!(next_bound(5000, Room::Enough), 5000);
        while keep_ms < u64::MAX {
            let next = next_bound(keep_ms, Room::Plenty);
            assert!(next > keep_ms, "{next} after {keep_ms}");
            keep_ms = next;
        }
    }

    #[test]
    fn the_tier_with_the_least_room_counts() {
        let (plenty, enough, short) = (Room::of(800, 300), Room::of(800, 150), Room::of(800, 99));
        assert_eq!((plenty, enough, short), (Room::Plenty, Room::Enough, Room::Short));
        assert_eq!(plenty.and(enough), Room::Enough);
        assert_eq!(enough.and(short), Room::Short);
        assert_eq!(plenty.and(plenty), Room::Plenty);
    }

    #[test]
    fn tiers_that_share_their_space_count_as_one() {
        let (arena_bytes_free, block_bytes_free) = (300, 300);
        let apart = Usage {
            arena_bytes: 8000,
            arena_bytes_free,
            block_bytes: 800,
            block_bytes_free,
            ..Usage::default()
        };
        assert_eq!(Room::of_pool(&apart), Room::Short);
        assert_eq!(Room::of_pool(&Usage { shared_bytes: 1000, ..apart }), Room::Plenty);
    }
}
