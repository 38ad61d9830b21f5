//! The credit of a mount with write-back: room that the pool and the quotas keep for what it gathers.
//!
//! ```text
//! Absent ──► Asking ──► Held ──► Draining ──► Releasing ──► Absent
//!              └──► Absent   denied
//! ```
//!
//! # Invariants
//!
//! * A credit is held until the mount has stored all that it had gathered, however long the leader is away.
//! * From `Draining` on nothing is gathered. Only then may stores draw on the credit.
//! * One task makes all requests, with rising numbers. A request that may have been granted is followed by a release.

use super::patience::pause;
use crate::{fs::Shared, lease::Leases};
use daos_dsm::rpc::credits::room_for;
use daos_dsr::{
    class::CELL_BYTES,
    client::{Container, TargetObjects},
};
use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    client::DsmError,
    rpc::credits::{CREDIT_BYTES_MAX, CreditReply, CreditRequest, CreditVerb, POLL},
};
use daos_xstream::{Class, Clock, Either, Env, Spawn, Time, race, sync::Notify, timeout};

use super::{Inner, storing::Reach};

/// The first credit that is asked for.
const FIRST_BYTES: u64 = 16 << 20;
/// A credit that is too small is asked to become so many times what is needed.
const GROWTH: u64 = 4;
/// A credit for fewer dirty nodes is of no use.
const NODES_MIN: u64 = 8;
/// How long a credit that was denied or recalled is not asked for.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// How long a holder waits for a larger credit. Meanwhile it hears of no recall.
const GROWING_MAX: Duration = Duration::from_secs(2);
/// A credit that has not been used for so long is released.
const IDLE_MAX: Duration = Duration::from_secs(5);
/// How long the end of a mount waits for the release. The close of its handle ends the credit, too.
const RELEASE_MAX: Duration = Duration::from_secs(2);
/// The keys and attributes of a change of an entry and of its folder's times, and their records.
const ENTRY_BYTES: u64 = 1024;
const ENTRY_RECORDS: u64 = 16;
/// A smaller first block counts as this.
const FIRST_BLOCK_BYTES_MIN: u64 = 4096;
/// What the removal of one shard may take: its punch, in a decision and in a promise.
const SHARD_ROOM: u64 = 5 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Absent,
    Asking,
    Held,
    /// The mount stores what it has gathered.
    Draining,
    Releasing,
}

pub(super) struct Credit<E: Env> {
    env: E,
    shared: Rc<Shared<Container<E>>>,
    leases: Rc<Leases<E>>,
    /// Told when the phase or the size changes.
    news: Rc<Notify>,
    phase: Cell<Phase>,
    bytes: Cell<u64>,
    /// The size that is being asked for; 0 if none is.
    wanted: Cell<u64>,
    /// No more is asked for before then.
    asks_from: Cell<Time>,
    used_at: Cell<Time>,
    /// The mount has held a credit. Until then its stores have none to draw on.
    was_granted: Cell<bool>,
    is_ending: Cell<bool>,
    /// More is wanted, or the mount ends.
    changed: Notify,
}

impl<E: Env> Credit<E> {
    pub(super) fn new(
        env: &E,
        shared: &Rc<Shared<Container<E>>>,
        leases: &Rc<Leases<E>>,
        news: &Rc<Notify>,
    ) -> Self {
        let (env, shared, leases, news) = (env.clone(), shared.clone(), leases.clone(), news.clone());
        let (phase, bytes, wanted, asks_from, used_at, was_granted, is_ending, changed) = Default::default();
        Self {
            env,
            shared,
            leases,
            news,
            phase,
            bytes,
            wanted,
            asks_from,
            used_at,
            was_granted,
            is_ending,
            changed,
        }
    }

    fn now(&self) -> Time {
        self.env.clock().now()
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase.get()
    }

    /// What changes may count on. The rest is for steps that are made twice.
    pub(super) fn usable(&self) -> u64 {
        self.bytes.get() / 4 * 3
    }

    pub(super) fn is_growing(&self) -> bool {
        self.wanted.get() > 0
    }

    /// Has it given back. No other is asked for until [`resume`](Self::resume).
    pub(super) fn suspend(&self) {
        self.is_ending.set(true);
        self.changed.notify_one();
    }

    pub(super) fn resume(&self) {
        self.is_ending.set(false);
    }

    pub(super) fn is_released(&self) -> bool {
        self.phase() == Phase::Absent
    }

    /// Whether gathered changes may rest on it.
    pub(super) fn is_in_use(&self) -> bool {
        matches!(self.phase(), Phase::Held | Phase::Draining)
    }

    fn enter(&self, phase: Phase) {
        self.phase.set(phase);
        self.news.notify_all();
    }

    async fn tell_leader(&self, verb: CreditVerb) -> Result<CreditReply, DsmError> {
        let request = CreditRequest { number: self.leases.stamp(), verb };
        self.shared.targets.handle().credit(request).await
    }

    /// A request that waits for news. A leader with many holders answers at once, so the mount waits instead.
    async fn poll_leader(&self, verb: CreditVerb) -> Result<CreditReply, DsmError> {
        let (next, reply) = (self.now() + POLL, self.tell_leader(verb).await);
        if let Ok(CreditReply { bytes: 1.., is_recalled }) = reply
            && (verb == CreditVerb::Stop || !is_recalled)
        {
            self.env.clock().sleep_until(next).await;
        }
        reply
    }

    async fn ask(&self) -> Result<CreditReply, DsmError> {
        let least = NODES_MIN * self.node_room();
        let reply = self.tell_leader(CreditVerb::Ask { least, wanted: self.wanted.get() }).await;
        let bytes = reply.as_ref().map_or(0, |reply| reply.bytes);
        if bytes < self.wanted.take() {
            self.asks_from.set(self.now() + ASK_AGAIN);
        }
        self.bytes.update(|before| before.max(bytes));
        self.news.notify_all();
        reply
    }

    /// Keeps the credit, and has it grow. False: the mount needs it no more.
    async fn until_recalled(&self) -> bool {
        while !self.is_ending.get() && self.now().since(self.used_at.get()) < IDLE_MAX {
            let reply = match self.is_growing() {
                true => match timeout(self.env.clock(), self.now() + GROWING_MAX, self.ask()).await {
                    Ok(reply) => reply,
                    Err(_) => {
                        self.wanted.set(0);
                        self.asks_from.set(self.now() + ASK_AGAIN);
                        self.news.notify_all();
                        continue;
                    }
                },
                false => match race(self.poll_leader(CreditVerb::Wait), self.changed.notified()).await {
                    Either::First(reply) => reply,
                    Either::Second(()) => continue,
                },
            };
            match reply {
                Ok(CreditReply { bytes: 1.., is_recalled: false }) => {}
                Err(error) if may_pass(&error) => pause(&self.env).await,
                _ => return true,
            }
        }
        false
    }

    /// Runs a store whose changes may draw on the credit.
    pub(super) async fn cover<T>(&self, store: impl Future<Output = T>) -> T {
        // Boxed: it would lie in this future twice.
        let store = Box::pin(store);
        match self.was_granted.get() {
            true => self.shared.targets.handle().as_gathered(store).await,
            false => store.await,
        }
    }

    /// Gives the credit back, and asks for no other.
    pub(super) async fn end(&self) {
        self.suspend();
        let released = async {
            while !self.is_released() {
                self.news.notified().await;
            }
        };
        let _ = timeout(self.env.clock(), self.now() + RELEASE_MAX, released).await;
    }

    /// The room of each dirty node: its entry is stored twice, with the mark and without.
    pub(super) fn node_room(&self) -> u64 {
        2 * room_for(self.shared.first_block().max(FIRST_BLOCK_BYTES_MIN) + ENTRY_BYTES, ENTRY_RECORDS)
    }

    /// The room for the unlink of a file of this size.
    pub(super) fn room_to_unlink(&self, size: u64) -> u64 {
        let shards = (size / CELL_BYTES + 1).min(self.shared.targets.placement().targets().len() as u64);
        self.node_room() + shards * SHARD_ROOM
    }

    /// The room of a change that needs `further` room. It may make a node and its folder dirty.
    pub(super) fn room_of_change(&self, further: u64) -> u64 {
        further + 2 * self.node_room()
    }
}

/// Whether a request may succeed when it is repeated. Otherwise the handle is closed, and its credit has ended.
fn may_pass(error: &DsmError) -> bool {
    error.status().retry_helps()
}

impl<E: Env> Inner<E> {
    /// Notes that changes need so much room, and asks ahead for a larger credit. True: it has begun to ask.
    pub(super) fn want_credit(self: &Rc<Self>, room: u64) -> bool {
        let (credit, now) = (&self.credit, self.now());
        credit.used_at.set(now);
        let is_short = match credit.phase() {
            Phase::Absent => true,
            Phase::Held => {
                room > credit.usable() / 2 && credit.bytes.get() < CREDIT_BYTES_MAX && !credit.is_growing()
            }
            Phase::Asking | Phase::Draining | Phase::Releasing => false,
        };
        if !is_short || now < credit.asks_from.get() || credit.is_ending.get() {
            return false;
        }
        credit.wanted.set(
            room.saturating_mul(GROWTH).max(2 * credit.bytes.get()).clamp(FIRST_BYTES, CREDIT_BYTES_MAX),
        );
        if credit.phase() == Phase::Held {
            credit.changed.notify_one();
        } else {
            credit.phase.set(Phase::Asking);
            let inner = self.clone();
            self.env.scheduler().spawn(Class::Foreground, "keep a credit", async move {
                let rest = keep_credit(&inner).await;
                inner.credit.wanted.set(0);
                inner.credit.asks_from.set(inner.now() + rest);
                inner.credit.enter(Phase::Absent);
            });
        }
        true
    }
}

/// The life of one credit. Returns how long no other credit is asked for.
async fn keep_credit<E: Env>(inner: &Rc<Inner<E>>) -> Duration {
    let credit = &inner.credit;
    let mut rest = ASK_AGAIN;
    match inner.credit.ask().await {
        Ok(CreditReply { bytes: 0, .. }) => return rest,
        Ok(CreditReply { is_recalled: false, .. })
            if credit.bytes.get() >= NODES_MIN * inner.credit.node_room() =>
        {
            credit.was_granted.set(true);
            credit.used_at.set(inner.now());
            inner.credit.enter(Phase::Held);
            if !inner.credit.until_recalled().await {
                rest = Duration::ZERO;
            }
            drain(inner).await;
        }
        _ => {}
    }
    credit.bytes.set(0);
    inner.credit.enter(Phase::Releasing);
    while inner.credit.tell_leader(CreditVerb::Release).await.is_err_and(|error| may_pass(&error)) {
        pause(&inner.env).await;
    }
    rest
}

/// Stores all that rests on the credit. Meanwhile it tells each leader that stores may draw on it.
async fn drain<E: Env>(inner: &Rc<Inner<E>>) {
    inner.credit.wanted.set(0);
    inner.credit.enter(Phase::Draining);
    let keep_telling = async {
        loop {
            if !matches!(inner.credit.poll_leader(CreditVerb::Stop).await, Ok(CreditReply { bytes: 1.., .. }))
            {
                pause(&inner.env).await;
            }
        }
    };
    let (Either::First(()) | Either::Second(())) = race(store_gathered(inner), keep_telling).await;
}

/// Stores all dirty nodes. The caller sees to it that nothing is gathered meanwhile.
async fn store_gathered<E: Env>(inner: &Rc<Inner<E>>) {
    let dirty: Vec<_> = inner.unstored.dirty.borrow().values().map(|(node, _)| node.clone()).collect();
    inner.store_each(&dirty, Reach::Tidy).await;
    // A write that waits for media keeps its node dirty. It has nothing to lose.
    dirty.iter().for_each(|node| node.0.has_gathered.set(false));
}
