//! The budget of memory that the heaps of one xstream share, and the choice of the pages that leave it.
//!
//! A page is in one of four queues, or parked while it is dirty:
//!
//! | Queue | Its pages | At its end a page |
//! |---|---|---|
//! | `walked` | were loaded by a walk | is evicted; if something else has used it, it is young |
//! | `young` | have just come | forgets its uses, which belong to the work that loaded it, and goes on probation |
//! | `probation` | were used by one piece of work | goes to `main` if it was used again; else it is evicted, and remembered |
//! | `main` | were used again, or came back soon after their eviction | goes round as in a clock |
//!
//! So a scan passes through an eighth of the budget, and leaves the rest alone. This follows Yang and others, "FIFO queues are all you need
//! for cache eviction" (SOSP 2023), with the correlated references of Johnson and Shasha, "2Q" (VLDB 1994).

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    ops::Range,
    rc::{Rc, Weak},
    time::Duration,
};

use daos_xstream::sync::{Notify, Permit, Semaphore};

use super::residency::{Access, Mode, PARKED, REFERENCED, Residency, USE};
use crate::{PAGE_BYTES, wal::pause_for};

/// Pages that are evicted together, at most: each system call for that interrupts the other cores.
const BATCH_PAGES: u64 = 128;
/// Pages that one call looks at, so that the core is not held for long.
const STEPS_MAX: usize = 4096;
/// Rounds of the clock that a page survives without a use.
const USES_MAX: u8 = 3;
/// Pieces of work that wait for pages at a time, and pin them.
const LOADERS: Range<u64> = 2..256;
/// A page is named by the number of its heap, above these bits.
const PAGE_BITS: u32 = 36;

/// What a [`PageCache`] holds, and what it has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheUsage {
    /// Bytes that it may hold.
    pub budget_bytes: u64,
    /// Bytes that it holds: pages, their checksums, and their part of the system's page tables.
    pub resident_bytes: u64,
    /// Bytes of pages that a checkpoint has still to write.
    pub dirty_bytes: u64,
    /// Operations on the heaps, without walks.
    pub lookups: u64,
    /// Those of them that waited for the disk.
    pub misses: u64,
    /// Reads of pages and their checksums.
    pub reads: u64,
    /// Those of them during which the core stood still.
    pub blocking_reads: u64,
    /// Pages that were evicted.
    pub evictions: u64,
    /// Damaged pages that were taken from a copy.
    pub mended_pages: u64,
    /// Pages that are known to be damaged, and that no copy had.
    pub damaged_pages: u64,
}

/// Memory for the heaps of one xstream. A handle: clones share it.
///
/// The budget is soft by the pages that waiting work has pinned, and by those that a replay of the log changes.
#[derive(Clone)]
pub struct PageCache(Rc<Inner>);

struct Inner {
    /// All in pages.
    budget: u64,
    charged: Cell<u64>,
    dirty: Cell<u64>,
    /// Blocks of checksums.
    tables: Cell<u64>,
    members: RefCell<Vec<Weak<Residency>>>,
    queues: RefCell<Queues>,
    loaders: Rc<Semaphore>,
    /// Told when dirty pages have become fewer.
    cleaned: Notify,
    usage: Cell<CacheUsage>,
}

/// A page of some heap.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Name(u64);

impl Name {
    fn new(member: u32, page: u64) -> Self {
        Self(u64::from(member) << PAGE_BITS | page)
    }

    fn member(self) -> usize {
        (self.0 >> PAGE_BITS) as usize
    }

    fn page(self) -> u64 {
        self.0 & ((1 << PAGE_BITS) - 1)
    }

    /// Its slot among `slots` ghosts, and what stands there for it.
    fn ghost(self, slots: usize) -> (usize, u32) {
        let hash = self.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (((u128::from(hash) * slots as u128) >> 64) as usize, hash as u32 | 1)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Queue {
    Walked,
    Young,
    Probation,
    Main,
}

#[derive(Default)]
struct Queues {
    /// By [`Queue`].
    all: [VecDeque<Name>; 4],
    /// Pages that were evicted lately.
    ghosts: Vec<u32>,
}

impl Queues {
    fn of(&mut self, queue: Queue) -> &mut VecDeque<Name> {
        &mut self.all[queue as usize]
    }

    /// The page to look at next, for a cache of `budget` pages. Queues that are too long come first.
    fn next(&mut self, budget: u64) -> Option<(Queue, Name)> {
        let [walked, _, probation, _] = self.all.each_ref().map(|queue| queue.len() as u64);
        let order = match (walked > budget / 32, probation > budget / 8) {
            (true, _) => [Queue::Walked, Queue::Probation, Queue::Main, Queue::Young],
            (false, true) => [Queue::Probation, Queue::Main, Queue::Walked, Queue::Young],
            (false, false) => [Queue::Main, Queue::Probation, Queue::Walked, Queue::Young],
        };
        order.into_iter().find_map(|queue| Some((queue, self.of(queue).pop_front()?)))
    }
}

impl PageCache {
    /// The least budget; a smaller one counts as this.
    pub const BYTES_MIN: u64 = 128 << 10;

    /// A cache of `budget_bytes`.
    pub fn new(budget_bytes: u64) -> Self {
        let budget_bytes = budget_bytes.max(Self::BYTES_MIN);
        let budget = budget_bytes / PAGE_BYTES;
        Self(Rc::new(Inner {
            budget,
            charged: Cell::new(0),
            dirty: Cell::new(0),
            tables: Cell::new(0),
            members: RefCell::default(),
            queues: RefCell::default(),
            loaders: Semaphore::new((budget / 64).clamp(LOADERS.start, LOADERS.end) as usize),
            cleaned: Notify::new(),
            usage: Cell::new(CacheUsage { budget_bytes, ..CacheUsage::default() }),
        }))
    }

    /// What it holds, and what it has done.
    pub fn usage(&self) -> CacheUsage {
        let (resident_bytes, dirty_bytes) =
            (self.0.charged.get() * PAGE_BYTES, self.0.dirty.get() * PAGE_BYTES);
        CacheUsage { resident_bytes, dirty_bytes, ..self.0.usage.get() }
    }

    #[inline]
    pub(crate) fn count(&self, change: impl FnOnce(&mut CacheUsage)) {
        let mut usage = self.0.usage.get();
        change(&mut usage);
        self.0.usage.set(usage);
    }

    /// Gives a new heap its number.
    pub(super) fn join(&self, member: Weak<Residency>) -> u32 {
        let mut members = self.0.members.borrow_mut();
        let number = members.iter().position(|other| other.strong_count() == 0).unwrap_or(members.len());
        match members.get_mut(number) {
            Some(slot) => *slot = member,
            None => members.push(member),
        }
        number as u32
    }

    fn members(&self) -> Vec<Option<Rc<Residency>>> {
        self.0.members.borrow().iter().map(Weak::upgrade).collect()
    }

    /// Counts more pages, or fewer. Returns whether it has just got too many.
    #[inline]
    pub(super) fn charge(&self, pages: i64) -> bool {
        self.0.charged.set(self.0.charged.get().wrapping_add_signed(pages));
        pages > 0 && self.is_over()
    }

    fn is_over(&self) -> bool {
        self.0.charged.get() > self.0.budget
    }

    pub(super) fn has_room_for(&self, pages: i64) -> bool {
        self.0.charged.get().saturating_add_signed(pages) <= self.0.budget / 8 * 7
    }

    /// Counts more blocks of checksums, or fewer. Returns whether they have more than their part of the budget.
    pub(crate) fn charge_tables(&self, blocks: i64) -> bool {
        self.charge(blocks);
        self.0.tables.set(self.0.tables.get().wrapping_add_signed(blocks));
        self.0.tables.get() > self.0.budget / 8
    }

    /// Waits until one more piece of work may pin pages.
    pub(crate) async fn admit_loader(&self) -> Permit {
        self.0.loaders.acquire().await
    }

    /// Puts a page that has become resident into its queue.
    pub(super) fn enqueue(&self, member: u32, page: u64, access: Access) {
        let (name, mut queues) = (Name::new(member, page), self.0.queues.borrow_mut());
        let (slot, mark) = name.ghost(queues.ghosts.len());
        let queue = match access {
            Access::Walk => Queue::Walked,
            _ if queues.ghosts.get(slot) == Some(&mark) => Queue::Main,
            _ => Queue::Young,
        };
        queues.of(queue).push_back(name);
    }

    /// Takes all pages of a heap out of the queues.
    pub(super) fn dequeue(&self, member: u32) {
        for queue in &mut self.0.queues.borrow_mut().all {
            queue.retain(|name| name.member() != member as usize);
        }
    }

    /// A checkpoint has written these pages. Those that were due for eviction come first.
    pub(crate) fn unpark(&self, residency: &Residency, pages: &[u64]) {
        let mut queues = self.0.queues.borrow_mut();
        for page in pages.iter().filter(|_| residency.mode.get() == Mode::Paged) {
            if residency.with_state(*page, |state| std::mem::replace(state, *state & !PARKED) & PARKED != 0)
                == Some(true)
            {
                queues.of(Queue::Probation).push_front(Name::new(residency.number, *page));
            }
        }
    }

    /// Evicts some pages if there are too many. Returns whether another call would evict more. No heap may be borrowed.
    pub(crate) fn trim(&self) -> bool {
        let is_young = || self.0.queues.borrow_mut().of(Queue::Young).len() as u64 > self.0.budget / 32;
        if !self.is_over() && !is_young() {
            return false;
        }
        let members = self.members();
        if self.is_over() {
            for member in members.iter().flatten().filter(|member| member.mode.get() != Mode::Paged) {
                if let Some(heap) = member.owner.get().and_then(|owner| owner.heap.upgrade()) {
                    member.begin_paging(&mut heap.borrow_mut().ledger.arena);
                }
            }
        }
        while is_young() {
            let mut queues = self.0.queues.borrow_mut();
            let name = queues.of(Queue::Young).pop_front().expect("there are some");
            let member = members[name.member()].as_ref().expect("the pages of a heap leave with it");
            member.with_state(name.page(), |state| *state &= !REFERENCED);
            queues.of(Queue::Probation).push_back(name);
        }
        self.is_over() && self.evict(&members) && self.is_over()
    }

    /// Evicts a batch of pages. Returns whether the queues may have more to evict.
    fn evict(&self, members: &[Option<Rc<Residency>>]) -> bool {
        let (budget, mut queues) = (self.0.budget, self.0.queues.borrow_mut());
        queues.ghosts.resize(budget as usize, 0);
        let heap_of = |member: &Option<Rc<Residency>>| member.as_ref()?.owner.get()?.heap.upgrade();
        let heaps: Vec<_> = members.iter().map(heap_of).collect();
        let (mut victims, mut busy, mut steps) = (vec![Vec::new(); members.len()], Vec::new(), 0);
        while self.0.charged.get() > budget - (budget / 16).min(BATCH_PAGES) && steps < STEPS_MAX {
            let Some((queue, name)) = queues.next(budget) else { break };
            let (member, page) =
                (members[name.member()].as_ref().expect("its pages leave with it"), name.page());
            steps += 1;
            let next = member.with_state(page, |state| second_chance(queue, state)).expect("it is resident");
            match (next, &heaps[name.member()]) {
                (Some(next), _) => queues.of(next).push_back(name),
                (None, Some(heap)) if !member.is_pinned(page) => {
                    if heap.borrow_mut().ledger.log().is_some_and(|log| log.dirty.holds(page)) {
                        member.with_state(page, |state| *state |= PARKED);
                        continue;
                    }
                    if queue != Queue::Walked {
                        let (slot, mark) = name.ghost(queues.ghosts.len());
                        queues.ghosts[slot] = mark;
                    }
                    victims[name.member()].push(member.set_absent(page));
                }
                (None, _) => busy.push((queue, name)),
            }
        }
        let has_more = steps == STEPS_MAX && busy.len() < steps;
        busy.into_iter().for_each(|(queue, name)| queues.of(queue).push_back(name));
        for (heap, mut runs) in heaps.iter().zip(victims) {
            self.count(|usage| usage.evictions += runs.len() as u64);
            runs.sort_unstable_by_key(|run: &Range<u64>| run.start);
            runs.dedup_by(|next, run| {
                let touches = next.start <= run.end;
                run.end = if touches { run.end.max(next.end) } else { run.end };
                touches
            });
            if let (Some(heap), false) = (heap, runs.is_empty()) {
                heap.borrow_mut().ledger.arena.discard(runs.into_iter());
            }
        }
        has_more
    }

    /// Counts more pages that a checkpoint has to write, or fewer.
    #[inline]
    pub(crate) fn charge_dirty(&self, pages: i64) {
        self.0.dirty.set(self.0.dirty.get().wrapping_add_signed(pages));
        if pages < 0 {
            self.0.cleaned.notify_all();
        }
    }

    /// Dirty pages at which writers stop. Half of it starts checkpoints. It bounds the work of a restart, too.
    #[inline]
    fn dirty_max(&self) -> u64 {
        self.0.budget / 2
    }

    /// Whether a heap with so many dirty pages should write them.
    #[inline]
    pub(crate) fn wants_checkpoint(&self, own: u64) -> bool {
        let all = self.0.dirty.get();
        all > self.dirty_max() / 2 && own * 2 * self.0.members.borrow().len() as u64 >= all
    }

    /// How long a change should wait that comes now, so that checkpoints keep up.
    #[inline]
    pub(crate) fn pause(&self) -> Duration {
        let (dirty, from) = (self.0.dirty.get(), self.dirty_max() / 4 * 3);
        if dirty <= from { Duration::ZERO } else { pause_for(dirty - from, self.dirty_max() - from) }
    }

    /// Whether writers have to wait for a checkpoint.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.0.dirty.get() >= self.dirty_max()
    }

    /// Has the heaps with many dirty pages write them, and waits until some are written or [`wake`](Self::wake) is called.
    pub(crate) async fn clean(&self) {
        for member in self.members().into_iter().flatten() {
            if let Some(owner) = member.owner.get()
                && let Some(heap) = owner.heap.upgrade()
                && heap.borrow_mut().ledger.log().is_some_and(|log| log.dirty.wants_checkpoint())
            {
                owner.checkpoint.raise();
            }
        }
        self.0.cleaned.notified().await;
    }

    pub(crate) fn wake(&self) {
        self.0.cleaned.notify_all();
    }
}

/// The queue to which a page goes from the end of `queue`. `None`: it has had its time.
fn second_chance(queue: Queue, state: &mut u8) -> Option<Queue> {
    let (is_used, uses) = (*state & REFERENCED != 0, *state / USE);
    *state &= !REFERENCED;
    match queue {
        Queue::Walked => is_used.then_some(Queue::Young),
        Queue::Young => Some(Queue::Probation),
        Queue::Probation => is_used.then_some(Queue::Main),
        Queue::Main if is_used => {
            *state += if uses < USES_MAX { USE } else { 0 };
            Some(Queue::Main)
        }
        Queue::Main if uses > 0 => {
            *state -= USE;
            Some(Queue::Main)
        }
        Queue::Main => None,
    }
}
