//! Keeps a change that its caller has given up from landing after a newer one.
//!
//! An attempt without a reply may still wait in the network or in the server. There are three ways to lose track of one, and a rule for each.
//!
//! # Invariants
//!
//! * **Timeout.** A change carries its send time on the server's clock, never later than the true one. So its deadline passes at the server
//!   before it passes at the caller, however long the request has travelled. The service checks the deadline in the step that makes the change.
//! * **Lost connection.** Before its next change, the caller names its lost connections to the server. The server closes them first, even if it
//!   had not noticed their end.
//! * **Dropped future.** Changes that begin later wait until the abandoned attempt is answered, or until its deadline.
//!
//! The caller learns the server's clock, and names lost connections, in a greeting. A greeting costs one round trip before the first change on a
//! connection, and then one a minute. The clocks need no common origin, and their rates may differ by 0.1 %.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned, little_endian::U64};

use super::{
    Call, Endpoint, Header, Malformed, Opcode, Reply, RpcError, Status, call::CallId, endpoint::Inner,
    module, peer::Peer,
};
use crate::{Bug, Clock, Env, PeerId, Rng, Time, race, sync::Notify};

/// Every endpoint answers this itself. The body lists lost [`Connection`]s, and the reply is a [`Welcome`].
pub(super) const GREET: Opcode = Opcode::new(module::SYSTEM, 255);

/// How long a reading of the server's clock is used. Its error grows with its age.
const GREETING_AGE_MAX: Duration = Duration::from_secs(60);
/// Two clocks drift apart by at most one part in so many.
const DRIFT_PARTS: u32 = 1000;
/// The unit of send times. Their 32 bits then tell travel times of up to six hours.
const TICK_NS: u64 = 10_000;

/// A connection, as its server names it. The secret keeps other clients from closing it.
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Connection {
    peer: U64,
    secret: U64,
}

/// The reply to a greeting.
#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Welcome {
    connection: Connection,
    time_ns: U64,
}

/// What a greeting has told the caller.
#[derive(Clone, Copy)]
struct Greeting {
    connection: Connection,
    /// At the local time `received`, the server's clock showed at least `remote`.
    received: Time,
    remote: Time,
    /// The count of [`Ordering::losses`] that the server has heard of.
    losses: u64,
    expires: Time,
}

/// The state of one connection.
#[derive(Default)]
pub(super) struct PeerOrdering {
    /// Caller's side: the newest greeting.
    greeting: Cell<Option<Greeting>>,
    /// Caller's side: the latest deadline of a change that was sent.
    changes_until: Cell<Time>,
    /// Server's side: see [`Connection`].
    secret: Cell<Option<u64>>,
}

impl PeerOrdering {
    /// Notes that a change is sent `now`. Returns its [send time](Header::sent_ticks).
    #[inline]
    pub fn stamp(&self, now: Time, deadline: Time) -> u32 {
        self.changes_until.set(self.changes_until.get().max(deadline));
        self.greeting.get().map_or(0, |greeting| {
            let age = now.since(greeting.received);
            let remote = greeting.remote + (age - age / DRIFT_PARTS);
            match (remote.0 / TICK_NS) as u32 {
                // Zero means "unknown", and an earlier time is always safe.
                0 => u32::MAX,
                sent_ticks => sent_ticks,
            }
        })
    }
}

/// The earliest time at which a request may have been sent. Its arrival, if it does not say.
#[inline]
pub(super) fn sent_at(header: &Header, arrived: Time) -> Time {
    let arrived_ticks = arrived.0 / TICK_NS;
    let travelled = (arrived_ticks as u32).wrapping_sub(header.sent_ticks()).cast_signed();
    match u64::try_from(travelled) {
        Ok(travelled) if header.sent_ticks() != 0 => Time(arrived_ticks.saturating_sub(travelled) * TICK_NS),
        _ => arrived,
    }
}

/// An attempt that was sent and has no reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Unanswered {
    /// `None`: no reply is expected any more.
    pub id: Option<CallId>,
    pub deadline: Time,
}

/// One attempt of an [`OrderedCall`].
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    pub deadline: Time,
    /// A repeat keeps its deadline: its body may say how long after the first attempt that is.
    pub is_repeat: bool,
    /// Where to note that it was sent.
    pub unanswered: &'a Cell<Option<Unanswered>>,
}

/// The state of one endpoint as a caller.
#[derive(Default)]
pub(super) struct Ordering {
    /// Lost connections that may still deliver a change, and until when.
    lost: RefCell<Vec<(Connection, Time)>>,
    /// How many there ever were.
    losses: Cell<u64>,
    /// Attempts whose future was dropped.
    abandoned: RefCell<Vec<Unanswered>>,
    answered: Notify,
}

impl Ordering {
    /// A connection has ended.
    pub fn peer_lost(&self, peer: &Peer, now: Time) {
        let until = peer.ordering.changes_until.get();
        if let Some(greeting) = peer.ordering.greeting.get().filter(|_| until > now) {
            let mut lost = self.lost.borrow_mut();
            lost.retain(|(_, until)| *until > now);
            lost.push((greeting.connection, until));
            self.losses.set(self.losses.get() + 1);
        }
    }

    /// A reply has arrived.
    pub fn replied(&self, id: CallId) {
        let place = self.abandoned.borrow().iter().position(|attempt| attempt.id == Some(id));
        if let Some(place) = place {
            self.abandoned.borrow_mut().swap_remove(place);
            self.answered.notify_all();
        }
    }

    /// Returns once no attempt that is abandoned by now can be applied any more.
    async fn outlast_abandoned(&self, clock: &impl Clock) {
        let earlier = self.abandoned.borrow().clone();
        for attempt in earlier {
            let is_open = || self.abandoned.borrow().contains(&attempt);
            while is_open() && clock.now() < attempt.deadline {
                race(self.answered.notified(), clock.sleep_until(attempt.deadline)).await;
            }
            self.abandoned.borrow_mut().retain(|other| *other != attempt);
        }
    }
}

impl<E: Env> Endpoint<E> {
    /// Whether a change whose future was dropped may still be applied.
    pub fn has_abandoned_changes(&self) -> bool {
        let now = self.env().clock().now();
        self.0.ordering.abandoned.borrow().iter().any(|attempt| now < attempt.deadline)
    }
}

impl<E: Env> Inner<E> {
    /// Closes the connections that a caller has lost, and tells it the time.
    pub(super) fn welcome(&self, peer: &Rc<Peer>, header: &Header, body: &[u8]) {
        let Ok(lost) = <[Connection]>::ref_from_bytes(body) else {
            let text: &[u8] = b"a greeting is a list of connections";
            return self.answer(peer, GREET, header.request_id(), Status::INVALID, 0, &[text]);
        };
        for connection in lost {
            // A fabric may give a caller that reconnects its old number.
            let former = self.peers.find(PeerId(connection.peer.get())).filter(|other| other.id != peer.id);
            if let Some(former) = former
                && former.ordering.secret.get() == Some(connection.secret.get())
            {
                self.doom(&former);
            }
        }
        let secret = peer.ordering.secret.get().unwrap_or_else(|| self.env.rng().next_u64());
        peer.ordering.secret.set(Some(secret));
        let connection = Connection { peer: peer.id.0.into(), secret: secret.into() };
        let welcome = Welcome { connection, time_ns: self.env.clock().now().0.into() };
        self.answer(peer, GREET, header.request_id(), Status::OK, 0, &[welcome.as_bytes()]);
    }
}

/// All attempts of one change. Dropping it gives the change up: later changes of the endpoint then wait for its unanswered attempts.
pub struct OrderedCall<'a, E: Env> {
    endpoint: &'a Endpoint<E>,
    /// The last attempt, while it has no reply.
    unanswered: Cell<Option<Unanswered>>,
    /// The latest deadline of the earlier attempts without a reply.
    earlier: Cell<Option<Time>>,
    has_attempted: Cell<bool>,
}

impl<'a, E: Env> OrderedCall<'a, E> {
    /// Begins a change, once no change that was given up before can overtake it.
    pub async fn begin(endpoint: &'a Endpoint<E>) -> Self {
        let ordering = &endpoint.0.ordering;
        if !ordering.abandoned.borrow().is_empty() {
            // Boxed, like the greeting: the futures of ordinary calls stay small.
            Box::pin(ordering.outlast_abandoned(endpoint.env().clock())).await;
        }
        Self {
            endpoint,
            unanswered: Cell::new(None),
            earlier: Cell::new(None),
            has_attempted: Cell::new(false),
        }
    }

    /// Makes one attempt, which the server does not apply after `deadline`. That replaces [`Call::timeout`].
    /// If the first attempt [stalls](Endpoint::stalled) before it leaves, its deadline moves by that time.
    pub async fn attempt(
        &self,
        peer: PeerId,
        call: &Call,
        body: &[&[u8]],
        deadline: Time,
    ) -> Result<Reply, RpcError> {
        let inner = &*self.endpoint.0;
        if inner.env.planted(Bug::ForgottenOrder) {
            return self.endpoint.call(peer, call, body).await;
        }
        if let Some(before) = self.unanswered.take() {
            self.earlier.set(Some(before.deadline));
        }
        let state = inner.peers.get(peer);
        let is_fresh = |greeting: Greeting| {
            greeting.losses == inner.ordering.losses.get() && inner.env.clock().recent() < greeting.expires
        };
        if !state.ordering.greeting.get().is_some_and(is_fresh) {
            Box::pin(self.greet(&state, deadline)).await?;
        }
        let attempt =
            Attempt { deadline, is_repeat: self.has_attempted.replace(true), unanswered: &self.unanswered };
        let result = self.endpoint.send_and_wait(peer, call, body, Some(attempt)).await;
        if matches!(result, Ok(_) | Err(RpcError::Refused { .. })) {
            self.unanswered.set(None);
        }
        if matches!(result, Err(RpcError::Refused { status: Status::TIMED_OUT, .. })) {
            // The reading of the server's clock may be too early, as after a suspension of this machine.
            let stale = |greeting| Greeting { expires: Time(0), ..greeting };
            state.ordering.greeting.set(state.ordering.greeting.get().map(stale));
        }
        result
    }

    async fn greet(&self, peer: &Peer, deadline: Time) -> Result<(), RpcError> {
        let (inner, clock) = (&*self.endpoint.0, self.endpoint.env().clock());
        let (now, losses) = (clock.now(), inner.ordering.losses.get());
        inner.ordering.lost.borrow_mut().retain(|(_, until)| *until > now);
        let lost: Vec<Connection> = inner.ordering.lost.borrow().iter().map(|(lost, _)| *lost).collect();
        let at_once = (inner.body_bytes_max_to(peer.id) / size_of::<Connection>()).max(1);
        let mut rest = lost.as_slice();
        loop {
            let some;
            (some, rest) = rest.split_at(rest.len().min(at_once));
            let call = Call { opcode: GREET, timeout: deadline.since(clock.now()), ..Call::default() };
            let reply = self.endpoint.call(peer.id, &call, &[some.as_bytes()]).await?;
            let Welcome { connection, time_ns } = Welcome::read_from_bytes(reply.body())
                .map_err(|_| RpcError::BadReply(Malformed::BodyLength))?;
            if rest.is_empty() {
                let (received, remote) = (clock.now(), Time(time_ns.get()));
                let expires = received + GREETING_AGE_MAX;
                peer.ordering.greeting.set(Some(Greeting { connection, received, remote, losses, expires }));
                // The connection may have ended right after the reply.
                return if peer.gone.get() { Err(RpcError::PeerGone) } else { Ok(()) };
            }
        }
    }

    /// Returns once no attempt can be applied any more. For a caller that is about to report a timeout.
    pub async fn expire(&self) {
        if let Some(deadline) = self.unanswered.get().map(|last| last.deadline).max(self.earlier.get()) {
            self.endpoint.env().clock().sleep_until(deadline).await;
        }
    }

    /// Ends the change without holding later ones back: it was answered, has expired, or is about to be repeated at the same server.
    pub fn end(self) {
        self.unanswered.set(None);
        self.earlier.set(None);
    }
}

impl<E: Env> Drop for OrderedCall<'_, E> {
    fn drop(&mut self) {
        let earlier = self.earlier.get().map(|deadline| Unanswered { id: None, deadline });
        for attempt in earlier.into_iter().chain(self.unanswered.get()) {
            self.endpoint.0.ordering.abandoned.borrow_mut().push(attempt);
        }
    }
}
