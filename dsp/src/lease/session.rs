//! A mount's session with one vpool: one request always waits there. It renews the leases, and its answer recalls some.
//!
//! ```text
//! Opening ──► Active ◄──► Reclaiming
//!    │          └──► Closing ──► Ended
//!    └─────────────────────────────┘
//! ```
//!
//! # Invariants
//!
//! * A renewal counts from before its request was sent, so it ends here before it ends at the service.
//! * A session polls for as long as the service may have a record of it. A silent one would get its handle evicted.
//! * Only write leases are reclaimed. A read lease may have run out unnoticed.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_dsm::client::DsmError;
use daos_dsr::client::ObjectAddress;
use daos_xstream::{Class, Clock, Env, Spawn, Time, rpc::Status, sync::Notify, timeout};

use super::{
    Lease, Leases, Mode, State,
    wire::{Reply, Request, TERM, Verb},
};

/// A lease that was not used for so long is put aside, and a session without leases ends.
const IDLE_MAX: Duration = Duration::from_secs(5);
/// The same for a read lease while its session uses others, and so polls in any case.
const IDLE_BESIDE_OTHERS_MAX: Duration = Duration::from_secs(60);
/// The pause before a request is sent again whose call has failed.
const PAUSE: Duration = Duration::from_millis(100);
/// Claims in one request. With the longest names they fit into a message of every fabric.
const CLAIMS_AT_ONCE: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Opening,
    Active,
    Reclaiming,
    Closing,
    Ended,
}

pub(super) struct Session {
    at: ObjectAddress,
    number: u64,
    phase: Cell<Phase>,
    /// The opening of the vpool that knows its leases.
    opening: Cell<u64>,
    pub(super) valid_until: Rc<Cell<Time>>,
    pub(super) leases: RefCell<BTreeMap<u64, Rc<Lease>>>,
}

impl Session {
    /// Whether it can ask for leases; `None` while it is being opened.
    pub(super) fn is_ready(&self) -> Option<bool> {
        (self.phase.get() != Phase::Opening).then(|| self.phase.get() == Phase::Active)
    }

    pub(super) async fn until_ready(&self, changed: &Notify) -> bool {
        while self.is_ready().is_none() {
            changed.notified().await;
        }
        self.phase.get() == Phase::Active
    }

    pub(super) fn has_ended(&self) -> bool {
        self.phase.get() == Phase::Ended
    }

    pub(super) fn is_active_in(&self, opening: u64) -> bool {
        self.phase.get() == Phase::Active && self.opening.get() == opening
    }

    fn all(&self) -> Vec<Rc<Lease>> {
        self.leases.borrow().values().cloned().collect()
    }

    /// The leases that are to be put aside.
    fn idle(&self, now: Time) -> Vec<Rc<Lease>> {
        let (leases, idle_for) = (self.leases.borrow(), |lease: &Lease| now.since(lease.used.get()));
        let is_busy = leases.values().any(|lease| idle_for(lease) < IDLE_MAX);
        let is_idle = |lease: &&Rc<Lease>| {
            let limit =
                if is_busy && lease.mode.get() == Mode::Read { IDLE_BESIDE_OTHERS_MAX } else { IDLE_MAX };
            lease.state.get() == State::Held && !lease.is_asked.get() && idle_for(lease) >= limit
        };
        leases.values().filter(is_idle).cloned().collect()
    }
}

impl<E: Env> Leases<E> {
    /// The session with a vpool. A new one is being opened.
    pub(super) fn session_at(self: &Rc<Self>, at: ObjectAddress) -> Rc<Session> {
        let begin = || {
            // A vpool keeps its ordinal in every map.
            let (at, phase) = (ObjectAddress { map_version: 0, ..at }, Cell::new(Phase::Opening));
            let (opening, valid_until, leases) = Default::default();
            let session = Rc::new(Session { at, number: self.stamp(), phase, opening, valid_until, leases });
            let (leases, living) = (self.clone(), session.clone());
            self.io
                .env()
                .scheduler()
                .spawn(Class::Service, "lease session", async move { leases.live(&living).await });
            session
        };
        self.sessions.borrow_mut().entry(at.ordinal).or_insert_with(begin).clone()
    }

    pub(super) async fn call(&self, session: &Session, verb: Verb) -> Result<Reply, DsmError> {
        let request = postcard::to_vec(&Request { session: session.number, verb }).expect("plain data");
        let reply = self.io.call_gate(session.at, &request).await;
        self.is_over
            .set(self.is_over() || reply.as_ref().is_err_and(|error| error.status() == Status::BAD_HANDLE));
        postcard::from_bytes(&reply?)
            .map_err(|_| DsmError::BadReply(daos_dsm::rpc::Malformed("no reply about leases")))
    }

    /// The same, for as long as the vpool is away.
    pub(super) async fn call_patiently(&self, session: &Session, verb: Verb) -> Result<Reply, DsmError> {
        loop {
            match self.call(session, verb.clone()).await {
                Err(error) if error.status() != Status::BAD_HANDLE && !self.is_over() => self.pause().await,
                answered => return answered,
            }
        }
    }

    async fn pause(&self) {
        self.io.env().clock().sleep_until(self.now() + PAUSE).await;
    }

    fn enter(&self, session: &Session, phase: Phase) {
        session.phase.set(phase);
        self.changed.notify_all();
    }

    async fn live(self: &Rc<Self>, session: &Rc<Session>) {
        let sent = self.now();
        if let Ok(Reply::Done { opening }) = self.call(session, Verb::Open).await {
            session.opening.set(opening);
            session.valid_until.set(sent + TERM);
            self.enter(session, Phase::Active);
            self.keep_polling(session).await;
        }
        session.valid_until.set(Time(0));
        // What is gathered under a lease that was broken cannot be stored, and its holder reports that.
        session.all().iter().for_each(|lease| self.give_back(session, lease, false));
        self.sessions.borrow_mut().remove(&session.at.ordinal);
        self.enter(session, Phase::Ended);
    }

    async fn keep_polling(self: &Rc<Self>, session: &Rc<Session>) {
        let (mut seen, mut busy) = (0, self.now());
        while session.phase.get() != Phase::Ended {
            let sent = self.now();
            // After a pause the leases are renewed at once.
            let waits = session.valid_until.get() > sent + TERM / 2;
            match self.call(session, Verb::Poll { opening: session.opening.get(), seen, waits }).await {
                Ok(Reply::Recalls { leases, seen: now_seen, renews }) => {
                    leases.into_iter().for_each(|id| self.hear_recall(session, id));
                    seen = now_seen;
                    if renews {
                        session.valid_until.set(sent + TERM);
                    }
                }
                Ok(Reply::Reclaim { opening }) if session.phase.get() != Phase::Closing => {
                    self.reclaim(session, opening).await;
                    seen = 0;
                }
                Ok(Reply::Unknown) => return,
                Err(_) if self.is_over() => return,
                _ => self.pause().await,
            }
            let now = self.now();
            if !session.leases.borrow().is_empty() {
                busy = now;
                self.put_aside(session, session.idle(now));
            }
            if now.since(busy) >= IDLE_MAX {
                self.close(session).await;
            }
        }
    }

    fn hear_recall(self: &Rc<Self>, session: &Rc<Session>, id: u64) {
        let known = session.leases.borrow().get(&id).cloned();
        known.iter().for_each(|lease| lease.is_wanted.set(true));
        match known {
            Some(lease) if lease.state.get() < State::Releasing => self.give_back(session, &lease, true),
            // Its release may have overtaken its reclaim.
            _ => {
                let (leases, session) = (self.clone(), session.clone());
                self.io.env().scheduler().spawn(Class::Foreground, "release a lease", async move {
                    let _ = leases.call_patiently(&session, Verb::Release(id)).await;
                });
            }
        }
    }

    /// Tells a vpool that has opened again which leases are held. If that fails, the next poll is told to reclaim again.
    async fn reclaim(self: &Rc<Self>, session: &Rc<Session>, opening: u64) {
        self.enter(session, Phase::Reclaiming);
        let (written, read): (Vec<_>, Vec<_>) = session
            .all()
            .into_iter()
            .partition(|lease| lease.mode.get() == Mode::Write && lease.state.get() != State::Asking);
        read.iter().for_each(|lease| self.give_back(session, lease, false));
        let given_back = async {
            while read.iter().any(|lease| lease.state.get() < State::Releasing) {
                self.changed.notified().await;
            }
        };
        // Nothing rests on them beyond that time in any case.
        let _ = timeout(self.io.env().clock(), session.valid_until.get(), given_back).await;
        let held =
            written.iter().filter(|lease| lease.state.get() < State::Releasing && lease.since.get() > 0);
        let claims: Vec<_> = held.map(|lease| lease.claim(Mode::Write)).collect();
        let pages = claims.len().div_ceil(CLAIMS_AT_ONCE).max(1);
        for page in 0..pages {
            let claims = claims.iter().skip(page * CLAIMS_AT_ONCE).take(CLAIMS_AT_ONCE).cloned().collect();
            let verb = Verb::Reclaim { opening, claims, is_last: page + 1 == pages };
            if !matches!(self.call_patiently(session, verb).await, Ok(Reply::Done { .. })) {
                return;
            }
        }
        session.opening.set(opening);
        if session.phase.get() == Phase::Reclaiming {
            self.enter(session, Phase::Active);
        }
    }

    /// Gives the leases of a session back, and ends it.
    pub(super) async fn close(self: &Rc<Self>, session: &Rc<Session>) {
        session.until_ready(&self.changed).await;
        session.all().iter().for_each(|lease| self.give_back(session, lease, false));
        while !session.leases.borrow().is_empty() {
            self.changed.notified().await;
        }
        if session.phase.get() != Phase::Ended {
            self.enter(session, Phase::Closing);
            let _ = self.call_patiently(session, Verb::Close).await;
            self.enter(session, Phase::Ended);
        }
    }
}
