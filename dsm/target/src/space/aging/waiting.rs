//! Changes that have found no space, and wait for history to go.
//!
//! | A writer | Goes on when |
//! |---|---|
//! | takes history above the floor, of any container | all of that has gone which was history when it began to wait |
//! | takes the rest of its own container's | the same holds for that |
//! | hears "no space" | |
//!
//! # Invariants
//!
//! * No writer takes the floor of another container.
//! * No writer hears "no space" because the leader is away, or the vpool is changing hands.
//! * What is too young to go is waited for. Nothing older goes in its place.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_dsm_base::refusal::Refusal;
use daos_types::Epoch;
use daos_xstream::{Clock, Env, rpc::Status, timeout};
use uuid::Uuid;

use super::{Aging, History, room::Fill};
use crate::TICK_MS;

/// From one attempt of a writer to the next, while only time lets more history go.
const REST: Duration = Duration::from_millis(TICK_MS / 4);
/// While other containers go on to yield room, a writer tries so often for that before it takes its own history.
const WAITS_MAX: u32 = 30;
/// How long a report of a nearly full vpool waits for history to go.
const RELIEF_MAX: Duration = Duration::from_secs(1);

/// What a pass has done for room.
#[derive(Default)]
pub(super) struct Relief {
    /// If it has wanted all history above the floor: all of that up to this epoch has gone.
    pub exhausted: Option<Epoch>,
    /// The containers that have given all of their history up to that epoch.
    pub emptied: Vec<Uuid>,
    pub has_freed: bool,
    /// What it has wanted, and is too young to go.
    pub postponed_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Waiter {
    attempts: u32,
    /// Its container, once it takes that one's floor.
    own: Option<Uuid>,
}

/// The writers that wait for space in one vpool, and what the last passes have done for them.
#[derive(Default)]
pub(super) struct Waiters {
    waiting: RefCell<BTreeMap<Waiter, usize>>,
    exhausted: Cell<Epoch>,
    emptied: RefCell<BTreeMap<Uuid, Epoch>>,
    last: RefCell<Relief>,
}

impl Waiters {
    /// The most passes that have not helped one of them; `None` if nobody waits.
    pub fn attempts(&self) -> Option<u32> {
        self.waiting.borrow().last_key_value().map(|(waiter, _)| waiter.attempts)
    }

    /// The containers whose own writers take their floor.
    pub fn takers(&self) -> BTreeSet<Uuid> {
        self.waiting.borrow().keys().filter_map(|waiter| waiter.own).collect()
    }

    /// How full the vpool stays, if the last pass has left no history above the floor but what is too young.
    pub fn at_floor(&self, fill: Fill) -> Option<Fill> {
        let last = self.last.borrow();
        last.exhausted.map(|_| fill.without(last.postponed_bytes))
    }

    fn is_postponed(&self) -> bool {
        self.last.borrow().postponed_bytes > 0
    }

    /// A pass has ended, and what it has freed can be used.
    pub fn note(&self, relief: Relief) {
        match relief.exhausted {
            Some(epoch) => {
                self.exhausted.set(epoch);
                self.emptied.borrow_mut().extend(relief.emptied.iter().map(|container| (*container, epoch)));
            }
            None => self.emptied.borrow_mut().clear(),
        }
        self.last.replace(relief);
    }
}

/// How a change has fared that has found no space.
pub(crate) struct Patience {
    container: Option<Uuid>,
    since: Cell<Option<Epoch>>,
    waits: Cell<u32>,
    attempts: Cell<u32>,
    takes_own: Cell<bool>,
}

impl Patience {
    /// That of a change of a container. Without one, it takes no floor.
    pub fn of(container: impl Into<Option<Uuid>>) -> Self {
        let (since, waits, attempts, takes_own) = Default::default();
        Self { container: container.into(), since, waits, attempts, takes_own }
    }
}

/// A writer that waits for space.
struct Waiting<'a>(&'a Waiters, Waiter);

impl<'a> Waiting<'a> {
    fn begin(waiters: &'a Waiters, waiter: Waiter) -> Self {
        *waiters.waiting.borrow_mut().entry(waiter).or_default() += 1;
        Self(waiters, waiter)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut waiting = self.0.waiting.borrow_mut();
        match waiting.get_mut(&self.1) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(waiting.remove(&self.1)),
        }
    }
}

impl<E: Env> Aging<E> {
    /// Waits until more history is gone, after a change has found no space. False: none is left that it may take.
    /// An error: that is not known just now, so the change is to be sent again.
    pub async fn make_room(&self, pool: Uuid, patience: &Patience) -> Result<bool, Refusal> {
        // Only its disk can end a stall, and no history must go for it.
        if self.pools.vpool(pool).is_ok_and(|vpool| vpool.failure().is_some()) {
            return Ok(false);
        }
        if self.handles.drop_staged(pool) {
            return Ok(true);
        }
        let unknown =
            || Refusal::new(Status::TRY_AGAIN, "the vpool is full, and cannot drop history just now");
        let (history, now) = (self.history_of(pool).ok_or_else(unknown)?, self.shared.epoch_now()?);
        let (waiters, since) = (&history.waiters, patience.since.get().unwrap_or(now));
        patience.since.set(Some(since));
        let waits = patience.waits.replace(patience.waits.get() + 1);
        let (is_postponed, has_freed) = (waiters.is_postponed(), waiters.last.borrow().has_freed);
        if waiters.exhausted.get() >= since && (!is_postponed && !has_freed || waits >= WAITS_MAX) {
            patience.takes_own.set(true);
        }
        let own = patience.container.filter(|_| patience.takes_own.get());
        let is_emptied = |container| waiters.emptied.borrow().get(&container).is_some_and(|at| *at >= since);
        if patience.takes_own.get() && own.is_none_or(is_emptied) {
            return Ok(false);
        }
        if waits > 0 && !history.has_failed.get() && (!is_postponed || waits >= WAITS_MAX) {
            patience.attempts.update(|attempts| attempts + 1);
        }
        let _waiting = Waiting::begin(waiters, Waiter { attempts: patience.attempts.get(), own });
        let rests = waits > 0 && own.is_none() && (is_postponed || waiters.last.borrow().exhausted.is_some());
        match self.await_pass(pool, &history, rests).await && !history.is_alone.get() {
            true => Ok(true),
            false => Err(unknown()),
        }
    }

    /// Returns once a vpool is not nearly full of history that may go, or after a second. So no report calls it full for that.
    pub async fn relieve(&self, pool: Uuid) {
        let (Some(history), Ok(vpool)) = (self.history_of(pool), self.pools.vpool(pool)) else { return };
        let may_pass = |fill: Fill| {
            fill.is_nearly_full() && !history.waiters.at_floor(fill).is_some_and(Fill::is_nearly_full)
        };
        let relieve = async {
            while vpool.usage().is_ok_and(|usage| may_pass(Fill::of_usage(&usage)))
                && !history.has_failed.get()
            {
                let rests = history.waiters.is_postponed();
                if !self.await_pass(pool, &history, rests).await {
                    return;
                }
            }
        };
        let clock = self.env.clock();
        let _ = timeout(clock, clock.now() + RELIEF_MAX, relieve).await;
    }

    /// Waits for the end of a pass. False: the pool was closed, and gets no more.
    async fn await_pass(&self, pool: Uuid, history: &Rc<History>, rests: bool) -> bool {
        if rests {
            self.env.clock().sleep_until(self.env.clock().now() + REST).await;
        }
        if !self.history_of(pool).is_some_and(|present| Rc::ptr_eq(&present, history)) {
            return false;
        }
        self.pools_changed();
        history.passed.notified().await;
        true
    }
}
