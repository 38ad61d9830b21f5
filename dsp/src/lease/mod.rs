//! The leases that a mount holds: asking for them, and giving them back. [`session`] keeps them alive.
//!
//! ```text
//! Asking ──► Held ──► Recalled ──► Releasing ──► Ended
//!    │         ▲         ▲                          │
//!    │         └─────────┼──────────────────────────┘ resumed
//!    └───────────────────┘ denied, or recalled before the grant has arrived
//! ```
//!
//! An idle lease is *put aside*: it ends, and keeps the version that its document had then. If the next grant finds the same version,
//! the lease holds again, and so does all that is cached under it.
//!
//! # Invariants
//!
//! * What was read under a lease is believed only while it is held, and its session was renewed less than [`TERM`](wire::TERM) ago.
//! * A lease is released after its holder has stored what it had gathered under it, and after the kernel has forgotten what it was told.
//! * A lease resumes only if it has held up to its version. It counts as new, so no read from before fills the cache.
//! * Requests of a mount never conflict with its own leases. It keeps its caches right by itself.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::BTreeMap,
    pin::Pin,
    rc::Rc,
    time::Duration,
};

use daos_dsm::client::ObjectIo;
use daos_dsr::client::ObjectAddress;
use daos_types::ObjectId;
use daos_xstream::{Class, Clock, Env, Spawn, Time, sync::Notify};

mod session;

use daos_dsp_format::lease as wire;
use session::Session;
pub(crate) use wire::Mode;
use wire::{Claim, Key, LEASES_MAX, PUT_ASIDE_MAX, Reply, Verb};

use crate::{fs::weak_map::WeakMap, timed::spread::has_one_shard};

/// How long the kernel may believe a name or attributes. A recall waits that out, so nothing has to be invalidated.
const KERNEL_TIMEOUT: Duration = Duration::from_millis(100);
/// The kernel counts a time-out from when it reads the answer, and rounds it up.
const KERNEL_MARGIN: Duration = Duration::from_millis(100);
/// How long a lease that was denied or recalled is not asked for.
const ASK_AGAIN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Asking,
    Held,
    /// The holder is storing what it has gathered.
    Recalled,
    Releasing,
    Ended,
}

/// One lease.
pub(crate) struct Lease {
    id: Cell<u64>,
    scope: Scope,
    mode: Cell<Mode>,
    state: Cell<State>,
    /// A request for it, or for a stronger mode, is under way.
    is_asked: Cell<bool>,
    /// Until when its session is renewed.
    valid_until: RefCell<Rc<Cell<Time>>>,
    /// The [stamp](Leases::stamp) of its grant.
    since: Cell<u64>,
    /// Until when the kernel believes something that rests on it.
    promised: Cell<Time>,
    used: Cell<Time>,
    /// The service has recalled it, and may have ended it.
    is_wanted: Cell<bool>,
    /// That of its document when it was put aside.
    version: Cell<u64>,
}

/// A key, and for all of a document with several shards the ordinal of the one that is meant.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Scope(Key, u32);

impl Scope {
    fn of((document, ordinal): (ObjectId, u32), dkey: Option<&[u8]>) -> Self {
        let shard = if dkey.is_some() || has_one_shard(document) { 0 } else { ordinal };
        Self(Key { object: document.to_bytes(), dkey: dkey.map(<[u8]>::to_vec) }, shard)
    }
}

impl Lease {
    fn new(id: u64, scope: Scope, mode: Mode, valid_until: Rc<Cell<Time>>, now: Time) -> Rc<Self> {
        let (mode, state, is_asked) = (Cell::new(mode), Cell::new(State::Asking), Cell::new(false));
        Rc::new(Self {
            id: Cell::new(id),
            scope,
            mode,
            state,
            is_asked,
            valid_until: RefCell::new(valid_until),
            since: Cell::new(0),
            promised: Cell::default(),
            used: Cell::new(now),
            is_wanted: Cell::new(false),
            version: Cell::new(0),
        })
    }

    fn valid_until(&self) -> Time {
        self.valid_until.borrow().get()
    }

    /// Whether it allows `mode` now. That counts as a use.
    pub(crate) fn allows(&self, mode: Mode, now: Time) -> bool {
        self.used.set(now);
        self.state.get() == State::Held && self.mode.get() >= mode && now < self.valid_until()
    }

    /// Whether it keeps all others out now. It does so also while it is given back, until what it covers is stored.
    pub(crate) fn excludes_others(&self, now: Time) -> bool {
        self.used.set(now);
        matches!(self.state.get(), State::Held | State::Recalled)
            && self.mode.get() == Mode::Write
            && now < self.valid_until()
    }

    /// Whether it has been held from before `stamp` until now. Then what was read since is right for as long as it is held.
    pub(crate) fn is_held_since(&self, stamp: u64) -> bool {
        self.state.get() == State::Held && self.since.get() < stamp
    }

    /// Until when the kernel may believe something that rests on it.
    pub(crate) fn promise(&self, now: Time) -> Time {
        let left = self.valid_until().since(now).saturating_sub(KERNEL_MARGIN).min(KERNEL_TIMEOUT);
        if left.is_zero() || self.state.get() != State::Held {
            return now;
        }
        self.promised.set(self.promised.get().max(now + left));
        now + left
    }

    pub(crate) fn dkey(&self) -> Option<&[u8]> {
        self.scope.0.dkey.as_deref()
    }

    fn claim(&self, mode: Mode) -> Claim {
        Claim { id: self.id.get(), key: self.scope.0.clone(), mode }
    }
}

/// Stores what was gathered under a lease, and registers the files that are open under it.
pub(crate) type Settle = Box<dyn Fn(Rc<Lease>) -> Pin<Box<dyn Future<Output = ()>>>>;

/// The leases of one mount.
pub(crate) struct Leases<E: Env> {
    io: ObjectIo<E>,
    /// By ordinal of the vpool.
    sessions: RefCell<BTreeMap<u32, Rc<Session>>>,
    held: RefCell<BTreeMap<Scope, Rc<Lease>>>,
    /// Those that may resume, for as long as something is cached under them.
    aside: RefCell<WeakMap<Scope, Lease>>,
    /// Until when a key is not asked for, and from which mode on.
    denied: RefCell<BTreeMap<Scope, (Time, Mode)>>,
    counter: Cell<u64>,
    /// The past needs no lease. This one stands for all.
    eternal: Option<Rc<Lease>>,
    settle: OnceCell<Settle>,
    /// The handle was closed, or the mount has ended.
    is_over: Cell<bool>,
    /// No lease is asked for.
    is_suspended: Cell<bool>,
    /// A lease or a session has another state.
    changed: Notify,
}

impl<E: Env> Leases<E> {
    pub(crate) fn new(io: ObjectIo<E>, is_past: bool) -> Rc<Self> {
        let eternal = is_past.then(|| {
            let scope = Scope(Key { object: [0; 24], dkey: None }, 0);
            let lease = Lease::new(0, scope, Mode::Read, Rc::new(Cell::new(Time::NEVER)), Time(0));
            lease.state.set(State::Held);
            lease
        });
        // A later mount through the same handle has later sessions.
        let counter = Cell::new(io.env().clock().now().0);
        let (sessions, held, aside, denied, settle, is_over, is_suspended, changed) = Default::default();
        Rc::new(Self {
            io,
            sessions,
            held,
            aside,
            denied,
            counter,
            eternal,
            settle,
            is_over,
            is_suspended,
            changed,
        })
    }

    pub(crate) fn settle_with(&self, settle: Settle) {
        assert!(self.settle.set(settle).is_ok(), "leases have one holder");
    }

    /// A number above all earlier ones. Stamps order grants, reads and changes within this mount.
    pub(crate) fn stamp(&self) -> u64 {
        self.counter.replace(self.counter.get() + 1) + 1
    }

    pub(crate) fn count(&self) -> usize {
        self.held.borrow().len()
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.get()
    }

    fn now(&self) -> Time {
        self.io.env().clock().now()
    }

    /// The strongest lease that has covered a dkey of a folder's document, or with `None` all of it, since before `stamp`.
    pub(crate) fn covering(&self, document: ObjectId, dkey: Option<&[u8]>, stamp: u64) -> Option<Rc<Lease>> {
        self.covering_in((document, 0), dkey, stamp)
    }

    /// The same for the shard of any document at a vpool.
    pub(crate) fn covering_in(
        &self,
        shard: (ObjectId, u32),
        dkey: Option<&[u8]>,
        stamp: u64,
    ) -> Option<Rc<Lease>> {
        let held = self.held.borrow();
        let found = [
            held.get(&Scope::of(shard, None)),
            dkey.and_then(|_| held.get(&Scope::of(shard, dkey))),
            self.eternal.as_ref(),
        ];
        found
            .into_iter()
            .flatten()
            .filter(|lease| lease.is_held_since(stamp))
            .max_by_key(|lease| lease.mode.get())
            .cloned()
    }

    /// A lease that allows `mode` of a dkey of the document at `at`, or with `None` of all of its shard. It does not wait for other holders.
    pub(crate) async fn acquire(
        self: &Rc<Self>,
        at: ObjectAddress,
        dkey: Option<&[u8]>,
        mode: Mode,
    ) -> Option<Rc<Lease>> {
        let shard = (at.object, at.ordinal);
        loop {
            if let Some(lease) =
                self.covering_in(shard, dkey, u64::MAX).filter(|lease| lease.mode.get() >= mode)
            {
                return lease.allows(mode, self.now()).then_some(lease);
            }
            let key = Scope::of(shard, dkey);
            let known = self.held.borrow().get(&key).cloned();
            let is_denied = self
                .denied
                .borrow()
                .get(&key)
                .is_some_and(|(until, from)| self.now() < *until && mode >= *from);
            match known {
                // A copy goes on to its next snapshot without a recall.
                _ if self.io.container().may_be_copy() => return None,
                _ if is_denied || self.is_over() || self.is_suspended() || self.eternal.is_some() => {
                    return None;
                }
                Some(lease) if lease.is_asked.get() => self.changed.notified().await,
                Some(lease) if lease.state.get() != State::Held => return None,
                None if self.count() >= LEASES_MAX => return None,
                known => {
                    let session = self.session_at(at);
                    match session.is_ready() {
                        Some(true) => Box::pin(self.ask(&session, (key.clone(), known), mode)).await,
                        Some(false) => return None,
                        None if session.until_ready(&self.changed).await => {}
                        None => self.deny(key.clone(), Mode::Read),
                    }
                }
            }
        }
    }

    async fn ask(
        self: &Rc<Self>,
        session: &Rc<Session>,
        (key, known): (Scope, Option<Rc<Lease>>),
        mode: Mode,
    ) {
        let earlier = self.aside.borrow_mut().remove(&key).and_then(|earlier| earlier.upgrade());
        let lease = known.unwrap_or_else(|| {
            Lease::new(self.stamp(), key.clone(), mode, session.valid_until.clone(), self.now())
        });
        self.list(session, &lease);
        lease.is_asked.set(true);
        let verb = match &earlier {
            Some(earlier) => Verb::Resume { claim: lease.claim(mode), version: earlier.version.get() },
            None => Verb::Acquire(lease.claim(mode)),
        };
        let reply = self.call(session, verb).await;
        lease.is_asked.set(false);
        match reply {
            // A grant of an earlier opening that arrives after the reclaim is unknown to this one.
            Ok(granted @ (Reply::Done { opening } | Reply::Resumed { opening }))
                if session.is_active_in(opening) && lease.state.get() <= State::Held =>
            {
                let lease = match earlier.filter(|_| matches!(granted, Reply::Resumed { .. })) {
                    Some(earlier) => self.resume_as(session, earlier, &lease),
                    None => lease,
                };
                lease.mode.set(mode);
                if lease.state.replace(State::Held) != State::Held {
                    lease.since.set(self.stamp());
                }
            }
            // An earlier attempt may have been granted. The service then recalls a number that this mount does not know, and gets it back.
            Ok(Reply::Denied) if lease.state.get() == State::Asking => {
                self.deny(key, mode);
                self.forget(session, &lease);
            }
            Ok(Reply::Denied) => self.deny(key, mode),
            _ => self.give_back(session, &lease, true),
        }
        self.changed.notify_all();
    }

    fn list(&self, session: &Session, lease: &Rc<Lease>) {
        self.held.borrow_mut().insert(lease.scope.clone(), lease.clone());
        session.leases.borrow_mut().insert(lease.id.get(), lease.clone());
    }

    /// Has a lease that was put aside take the place of one that was just granted.
    fn resume_as(&self, session: &Session, earlier: Rc<Lease>, granted: &Lease) -> Rc<Lease> {
        assert!(
            (earlier.state.get(), granted.state.replace(State::Ended)) == (State::Ended, State::Asking),
            "a lease resumes beside another one of its key"
        );
        earlier.id.set(granted.id.get());
        earlier.valid_until.replace(session.valid_until.clone());
        earlier.used.set(self.now());
        self.list(session, &earlier);
        earlier
    }

    fn deny(&self, key: Scope, mode: Mode) {
        let (mut denied, now) = (self.denied.borrow_mut(), self.now());
        if denied.len() >= LEASES_MAX {
            denied.clear();
        }
        denied.insert(key, (now + ASK_AGAIN, mode));
    }

    fn forget(&self, session: &Session, lease: &Lease) {
        if lease.state.replace(State::Ended) != State::Ended {
            self.held.borrow_mut().remove(&lease.scope);
            session.leases.borrow_mut().remove(&lease.id.get());
            self.changed.notify_all();
        }
    }

    /// Begins to give a lease back. Nothing new rests on it from now on.
    fn give_back(self: &Rc<Self>, session: &Rc<Session>, lease: &Rc<Lease>, is_wanted_elsewhere: bool) {
        if is_wanted_elsewhere {
            self.deny(lease.scope.clone(), lease.mode.get());
        }
        if lease.state.get() > State::Held {
            return;
        }
        lease.state.set(State::Recalled);
        let (leases, session, lease) = (self.clone(), session.clone(), lease.clone());
        self.io.env().scheduler().spawn(Class::Foreground, "give a lease back", async move {
            leases.prepare_release(&lease).await;
            let _ = leases.call_patiently(&session, Verb::Release(lease.id.get())).await;
            leases.forget(&session, &lease);
        });
    }

    /// The same for idle leases, which may resume.
    fn put_aside(self: &Rc<Self>, session: &Rc<Session>, idle: Vec<Rc<Lease>>) {
        let (written, read): (Vec<_>, Vec<_>) =
            idle.into_iter().partition(|lease| lease.mode.get() == Mode::Write);
        // What one write lease has to store holds no other up.
        for some in written.chunks(1).chain(read.chunks(PUT_ASIDE_MAX)) {
            some.iter().for_each(|lease| lease.state.set(State::Recalled));
            let (leases, session, some) = (self.clone(), session.clone(), some.to_vec());
            self.io.env().scheduler().spawn(Class::Foreground, "put leases aside", async move {
                for lease in &some {
                    leases.prepare_release(lease).await;
                }
                let verb = Verb::PutAside(some.iter().map(|lease| lease.id.get()).collect());
                let versions = match leases.call_patiently(&session, verb).await {
                    Ok(Reply::Versions(versions)) => versions,
                    _ => Vec::new(),
                };
                for (index, lease) in some.iter().enumerate() {
                    leases.forget(&session, lease);
                    let has_held = !lease.is_wanted.get() && leases.now() < lease.valid_until();
                    if let Some(version) = versions.get(index).copied().flatten().filter(|_| has_held) {
                        lease.version.set(version);
                        leases.aside.borrow_mut().insert(lease.scope.clone(), Rc::downgrade(lease));
                    }
                }
            });
        }
    }

    /// Returns when nothing rests on a lease any more, here or in the kernel.
    async fn prepare_release(&self, lease: &Rc<Lease>) {
        if let Some(settle) = self.settle.get() {
            settle(lease.clone()).await;
        }
        if lease.promised.get() > Time(0) && !self.is_over() {
            self.io.env().clock().sleep_until(lease.promised.get() + KERNEL_MARGIN).await;
        }
        lease.state.set(lease.state.get().max(State::Releasing));
        self.changed.notify_all();
    }

    /// Begins to give all leases back, as if they were recalled, and to end all sessions. Asks for none until [`resume`](Self::resume).
    pub(crate) fn suspend(self: &Rc<Self>) {
        self.is_suspended.set(true);
        for session in self.sessions.borrow().values() {
            let (leases, session) = (self.clone(), session.clone());
            let close = async move { leases.close(&session).await };
            self.io.env().scheduler().spawn(Class::Foreground, "end a lease session", close);
        }
    }

    pub(crate) fn resume(&self) {
        self.is_suspended.set(false);
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.is_suspended.get()
    }

    /// Sessions that a vpool may know of.
    pub(crate) fn open_sessions(&self) -> usize {
        self.sessions.borrow().values().filter(|session| !session.has_ended()).count()
    }

    /// Goes on behind the last stamp of an earlier mount of the handle.
    pub(crate) fn follow(&self, stamp: u64) {
        self.counter.update(|own| own.max(stamp));
    }

    /// The handle was closed. Each session ends with its next request.
    pub(crate) fn note_over(&self) {
        self.is_over.set(true);
    }

    /// Gives all leases back and ends all sessions. The kernel has gone, so nobody waits for its time-outs.
    pub(crate) async fn end(self: &Rc<Self>) {
        self.is_over.set(true);
        let sessions: Vec<_> = self.sessions.borrow().values().cloned().collect();
        daos_xstream::join_all(sessions.iter().map(|session| self.close(session))).await;
    }
}
