//! The fabric as the layers above see it.

mod answering;
mod calling;
mod messages;
mod transfers;

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet},
    future::{Future, poll_fn},
    mem,
    os::fd::RawFd,
    rc::Rc,
    task::{Poll, Waker},
    time::Duration,
};

use daos_xstream::{
    Access, Address, Credentials, Fabric, FabricCounters, FabricError, Groups, IoBuffer, Park, PeerId,
    RemoteBuffer, Sink, Time, TooManyGroups,
};

use self::{
    answering::{Hellos, Places, Round},
    calling::Greetings,
    messages::Rejected,
    transfers::{Begun, Carrier, Transfers},
};
use crate::{
    BulkEncryption, Keys, Protected, Role, UserKey, Who,
    bulk::exposures::Exposures,
    channel::{Channel, Greeting},
    keys::Claim,
    wire::{self, Kind, OVERHEAD},
};

/// How often it is looked whether everybody is still welcome.
pub const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a peer has to answer a handshake.
const PATIENCE: Duration = Duration::from_secs(5);
/// Polls between two looks at the clock.
const POLLS_PER_LOOK: u32 = 64;
/// How often the log names a user whose bulk data is plain, or who is refused for that.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// Why a connection ends whose bulk data does not fit its tag.
const CHANGED: &str = "bulk data was changed on its way";

/// A fabric whose peers have proved who they are. A cheap handle.
pub struct Secure<F: Fabric> {
    below: F,
    /// `None`: everybody comes in, and nothing is encrypted.
    guard: Option<Rc<Guard<F>>>,
}

impl<F: Fabric + Clone> Clone for Secure<F> {
    fn clone(&self) -> Self {
        Self { below: self.below.clone(), guard: self.guard.clone() }
    }
}

/// Says why somebody is not welcome, although he has a key.
type Objection = dyn Fn(&Who) -> Option<&'static str>;

/// See [`Secure::with_renewal`].
type Renewal = dyn Fn(bool) -> UserKey;

struct Guard<F: Fabric> {
    keys: Keys,
    bulk: Cell<BulkEncryption>,
    /// Set unless `bulk` is off.
    carrier: OnceCell<Carrier<F>>,
    exposures: RefCell<Exposures>,
    /// The users that the log has named for plain bulk data, and when it may do so again. Engines are `None`.
    reported: RefCell<(BTreeSet<Option<u32>>, Time)>,
    now: Box<dyn Fn() -> Time>,
    objection: Box<Objection>,
    peers: RefCell<BTreeMap<PeerId, Peer>>,
    hellos: RefCell<Hellos>,
    places: RefCell<Places>,
    /// Without it no key of an agent is admitted.
    protected: OnceCell<Protected>,
    renewal: OnceCell<Box<Renewal>>,
    /// An engine has refused the last key of `renewal`.
    was_refused: Cell<bool>,
    greetings: RefCell<Greetings>,
    /// What was disconnected here: the layer above has to hear of it.
    closed: RefCell<Vec<PeerId>>,
    polls: Cell<u32>,
    next_look: Cell<Time>,
    round: Cell<Round>,
    /// Room for one message before and after it is encrypted.
    rooms: RefCell<(Vec<u8>, Vec<u8>)>,
}

#[derive(Default)]
struct Peer {
    /// What became of the call of this side.
    call: Call,
    /// Who has called this side, and has proved to have the key.
    caller: Option<(Claim, Channel)>,
    /// The stated identity. It becomes the caller with its first sealed message.
    claimant: Option<(Claim, Channel)>,
    /// The user whose place it takes.
    place_of: Option<u32>,
    waiting: Vec<Waker>,
    /// When it has to have proved something, if it has called.
    due: Option<Time>,
    /// The number of the next message to it, and of the next one from it.
    sent: u64,
    expected: u64,
    transfers: Transfers,
}

#[derive(Default)]
enum Call {
    #[default]
    None,
    Greeted {
        greeting: Box<Greeting>,
        deadline: Time,
    },
    Open(Box<Channel>),
    Failed(FabricError),
}

impl<F: Fabric> Secure<F> {
    /// Lets nobody in but who has a key, and to whom there is no `objection`.
    pub fn new(
        below: F,
        keys: Keys,
        now: impl Fn() -> Time + 'static,
        objection: impl Fn(&Who) -> Option<&'static str> + 'static,
    ) -> Self {
        let guard = Guard {
            keys,
            bulk: Cell::new(BulkEncryption::Off),
            carrier: OnceCell::new(),
            exposures: RefCell::default(),
            reported: RefCell::default(),
            now: Box::new(now),
            objection: Box::new(objection),
            peers: RefCell::default(),
            hellos: RefCell::default(),
            places: RefCell::default(),
            protected: OnceCell::new(),
            renewal: OnceCell::new(),
            was_refused: Cell::new(false),
            greetings: RefCell::default(),
            round: Cell::default(),
            closed: RefCell::default(),
            polls: Cell::new(0),
            next_look: Cell::new(Time(0)),
            rooms: RefCell::default(),
        };
        Self { below, guard: Some(Rc::new(guard)) }
    }

    /// Refuses a user that has `connections` already, so that one user cannot take all places. Engines are not counted.
    #[must_use]
    pub fn with_connections_per_user(self, connections: usize) -> Self {
        if let Some(guard) = &self.guard {
            guard.places.borrow_mut().per_user_max = connections;
        }
        self
    }

    /// Refuses users when they have `connections` together. Refusals for lack of a place name `remedy`.
    #[must_use]
    pub fn with_connections_of_users(self, connections: usize, remedy: &str) -> Self {
        if let Some(guard) = &self.guard {
            let places = &mut *guard.places.borrow_mut();
            (places.all_max, places.remedy) = (connections, format!(", or {remedy}"));
        }
        self
    }

    /// Admits the keys that agents make, within the limits of their nodes. The objection is asked about user and node.
    /// Their expiry refuses new connections, and ends none.
    #[must_use]
    pub fn with_nodes(self, protected: Protected) -> Self {
        self.guard.iter().for_each(|guard| drop(guard.protected.set(protected.clone())));
        self
    }

    /// Asks `renewal` for the key before each handshake. Its argument says that an engine has refused the last one.
    ///
    /// With a key from an engine, `renewal` is also asked at each look at the peers. So it has a young key when that engine fails.
    #[must_use]
    pub fn with_renewal(self, renewal: impl Fn(bool) -> UserKey + 'static) -> Self {
        if let Some(guard) = &self.guard {
            guard.renewal.get_or_init(|| Box::new(renewal));
        }
        self
    }

    /// Says whether bulk data is encrypted; without this call it is not. For an endpoint without peers.
    ///
    /// An exposure of the fabric below has to show its memory, so that pushes are checked before the reply is handed up.
    #[must_use]
    pub fn with_bulk_encryption(self, bulk: BulkEncryption) -> Self
    where
        F: Clone + Fabric<Exposed: AsRef<Rc<RefCell<IoBuffer>>>>,
    {
        if let Some(guard) = &self.guard {
            assert!(guard.peers.borrow().is_empty(), "both handshakes with a peer agree on the same");
            guard.bulk.set(bulk);
            guard.carrier.get_or_init(|| Carrier { below: self.below.clone(), memory_of: AsRef::as_ref });
        }
        self
    }

    /// Lets everybody in.
    pub fn open(below: F) -> Self {
        Self { below, guard: None }
    }

    /// Does what has to be done now and then.
    fn look(&self, guard: &Guard<F>) {
        let polls = guard.polls.get().wrapping_add(1);
        guard.polls.set(polls);
        if !guard.greetings.borrow().is_empty() {
            self.look_at_greetings(guard);
        }
        let may_be_due = polls.is_multiple_of(POLLS_PER_LOOK) || !matches!(guard.round.get(), Round::Over);
        if may_be_due && (guard.now)() >= guard.next_look.get() {
            if let (Keys::User(key), Some(renewal)) = (&guard.keys, guard.renewal.get())
                && !key.is_from_agent()
            {
                renewal(false);
            }
            self.look_at_callers(guard);
        }
    }
}

impl<F: Fabric> Guard<F> {
    fn offers_bulk(&self) -> bool {
        self.bulk.get() != BulkEncryption::Off
    }

    /// Whether a peer may stay that does not encrypt bulk data. An engine that would encrypt tells its operator.
    fn accepts_plain(&self, who: &Who) -> bool {
        let is_accepted = self.bulk.get() != BulkEncryption::Required;
        if !self.offers_bulk() || matches!(self.keys, Keys::User(_)) {
            return is_accepted;
        }
        let (now, (named, until)) = ((self.now)(), &mut *self.reported.borrow_mut());
        if now >= *until {
            (*named, *until) = (BTreeSet::new(), now + REPORT_INTERVAL);
        }
        let uid = (who.role == Role::User).then_some(who.uid);
        if named.insert(uid) {
            let peer = match uid {
                Some(uid) => format!("a client of user {uid} that offers no encryption"),
                None => "an engine that has bulk_encryption: off".to_owned(),
            };
            match is_accepted {
                true => tracing::info!("bulk data is not encrypted for {peer}"),
                false => tracing::warn!("bulk_encryption is required, so {peer} is refused"),
            }
        }
        is_accepted
    }

    /// Ends a connection that cannot be trusted any more. The layer above hears of it in the next poll.
    fn end(&self, below: &F, id: PeerId, why: &str) {
        let caller = self.peers.borrow().get(&id).and_then(|peer| Some(peer.caller.as_ref()?.0.who));
        if self.forget(id) {
            let uid = caller.filter(|who| who.role == Role::User).map(|who| who.uid);
            tracing::warn!(peer = id.0, uid, "a peer is disconnected: {why}");
            self.closed.borrow_mut().push(id);
        }
        below.disconnect(id);
    }

    /// Forgets a peer; false if the layer above knows nothing of it.
    fn forget(&self, id: PeerId) -> bool {
        let Some(mut peer) = self.peers.borrow_mut().remove(&id) else { return false };
        let was_known = peer.caller.is_some() || matches!(peer.call, Call::Open(_));
        peer.place_of.into_iter().for_each(|uid| self.places.borrow_mut().free(uid));
        self.answered(id, &mut peer, Call::None);
        was_known
    }
}

/// Hands on what peers have proved to be theirs.
struct Opened<'a, F: Fabric, S>(&'a Secure<F>, &'a Guard<F>, &'a mut S);

impl<F: Fabric, S: Sink> Sink for Opened<'_, F, S> {
    fn message(&mut self, id: PeerId, bytes: &[u8]) {
        let Self(secure, guard, sink) = self;
        match wire::split(bytes) {
            Some((Kind::Hello, rest)) => guard.take_hello(id, rest),
            Some((Kind::Welcome, rest)) => guard.take_welcome(id, rest),
            Some((Kind::Refused, rest)) => guard.take_refusal(id, rest),
            Some(sealed) => {
                // The sink may send, and needs the room then.
                let mut plain = mem::take(&mut guard.rooms.borrow_mut().0);
                match guard.receive(&secure.below, id, sealed, &mut plain) {
                    Ok(Some(message)) => sink.message(id, message),
                    Ok(None) => {}
                    Err(Rejected::Dropped) => tracing::debug!(
                        peer = id.0,
                        "a message is dropped: it was changed, repeated, or is of nobody who is known"
                    ),
                    Err(Rejected::Broken(why)) => guard.end(&secure.below, id, why),
                }
                guard.rooms.borrow_mut().0 = plain;
            }
            None => {}
        }
    }

    fn closed(&mut self, id: PeerId) {
        if self.1.forget(id) {
            self.2.closed(id);
        }
    }
}

impl<F: Fabric> Fabric for Secure<F> {
    type Exposed = F::Exposed;

    fn addresses(&self) -> Vec<Address> {
        self.below.addresses()
    }

    async fn connect(&self, address: &Address) -> Result<PeerId, FabricError> {
        let id = self.below.connect(address).await?;
        let Some(guard) = &self.guard else { return Ok(id) };
        self.greet(guard, id);
        let outcome = poll_fn(|context| {
            let mut peers = guard.peers.borrow_mut();
            let Some(peer) = peers.get_mut(&id) else { return Poll::Ready(Err(FabricError::PeerGone)) };
            match &peer.call {
                Call::Open(_) => Poll::Ready(Ok(id)),
                Call::Failed(error) => Poll::Ready(Err(error.clone())),
                Call::None => Poll::Ready(Err(FabricError::PeerGone)),
                Call::Greeted { .. } => {
                    if !peer.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                        peer.waiting.push(context.waker().clone());
                    }
                    Poll::Pending
                }
            }
        });
        let outcome = outcome.await;
        if outcome.is_err() {
            guard.forget_call(id).then(|| self.below.disconnect(id));
        }
        outcome
    }

    fn visit_counters(&self, visit: &mut dyn FnMut(&'static str, FabricCounters)) {
        self.below.visit_counters(visit);
    }

    fn disconnect(&self, peer: PeerId) {
        if let Some(guard) = &self.guard {
            guard.forget(peer);
        }
        self.below.disconnect(peer);
    }

    fn groups(&self, peer: PeerId) -> Result<Groups, TooManyGroups> {
        let Some(guard) = &self.guard else { return self.below.groups(peer) };
        let peers = guard.peers.borrow();
        let caller = peers.get(&peer).and_then(|peer| peer.caller.as_ref());
        Ok(caller.map(|(claim, _)| claim.groups.clone()).unwrap_or_default())
    }

    fn is_from_agent(&self, peer: PeerId) -> bool {
        let has_node = |peer: &Peer| peer.caller.as_ref().is_some_and(|(claim, _)| claim.node.is_some());
        self.guard.as_ref().is_some_and(|guard| guard.peers.borrow().get(&peer).is_some_and(has_node))
    }

    fn credentials(&self, peer: PeerId) -> Option<Credentials> {
        let Some(guard) = &self.guard else { return self.below.credentials(peer) };
        let peers = guard.peers.borrow();
        let peer = peers.get(&peer)?;
        let who = match (&peer.caller, &guard.keys) {
            (Some((claim, _)), _) => claim.who,
            // Who has answered an engine with the key of engines is one.
            (None, Keys::Engine(_)) if matches!(peer.call, Call::Open(_)) => Who::ENGINE,
            _ => return None,
        };
        Some(Credentials { pid: 0, uid: who.uid, gid: who.gid, is_engine: who.role == Role::Engine })
    }

    fn message_bytes_max(&self) -> usize {
        self.below.message_bytes_max() - if self.guard.is_some() { OVERHEAD } else { 0 }
    }

    fn message_bytes_max_to(&self, peer: PeerId) -> usize {
        self.below.message_bytes_max_to(peer) - if self.guard.is_some() { OVERHEAD } else { 0 }
    }

    fn prefers_batches(&self, peer: PeerId) -> bool {
        self.below.prefers_batches(peer)
    }

    fn expect_more(&self, peer: PeerId) {
        self.below.expect_more(peer);
    }

    fn send(&self, peer: PeerId, parts: &[&[u8]]) -> Result<(), FabricError> {
        let Some(guard) = &self.guard else { return self.below.send(peer, parts) };
        guard.send(&self.below, peer, parts)
    }

    fn poll(&self, limit: usize, sink: &mut impl Sink) -> usize {
        let Some(guard) = &self.guard else { return self.below.poll(limit, sink) };
        self.look(guard);
        let closed = mem::take(&mut *guard.closed.borrow_mut());
        closed.iter().for_each(|id| sink.closed(*id));
        let happened = closed.len() + self.below.poll(limit, &mut Opened(self, guard, sink));
        happened + if guard.hellos.borrow().is_empty() { 0 } else { self.answer_some(guard) }
    }

    fn expose(
        &self,
        peer: PeerId,
        buffer: IoBuffer,
        access: Access,
    ) -> Result<Self::Exposed, (IoBuffer, FabricError)> {
        self.expose_to(peer, buffer, access)
    }

    fn remote(&self, exposed: &Self::Exposed) -> RemoteBuffer {
        self.remote_of(exposed)
    }

    fn withdraw(&self, exposed: Self::Exposed) -> IoBuffer {
        self.end_exposure(exposed, true)
    }

    fn withdraw_unanswered(&self, exposed: Self::Exposed) -> IoBuffer {
        self.end_exposure(exposed, false)
    }

    fn read(
        &self,
        peer: PeerId,
        remote: RemoteBuffer,
        skip: u64,
        buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), FabricError>)> + 'static {
        let begun = self.begin_pull(peer, remote, skip, buffer);
        let begun = begun
            .map(|Begun { remote, skip, buffer, then }| (self.below.read(peer, remote, skip, buffer), then));
        async move {
            match begun {
                Ok((read, Some(pull))) => pull.finish(read.await).await,
                Ok((read, None)) => read.await,
                Err((buffer, error)) => (buffer, Err(error)),
            }
        }
    }

    fn write(
        &self,
        peer: PeerId,
        remote: RemoteBuffer,
        skip: u64,
        buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), FabricError>)> + 'static {
        let begun = self.begin_push(peer, remote, skip, buffer);
        let begun = begun
            .map(|Begun { remote, skip, buffer, then }| (self.below.write(peer, remote, skip, buffer), then));
        async move {
            match begun {
                Ok((write, push)) => {
                    let (buffer, result) = write.await;
                    (buffer, result.and_then(|()| push.map_or(Ok(()), |push| push.finish())))
                }
                Err((buffer, error)) => (buffer, Err(error)),
            }
        }
    }
}

impl<F: Fabric + Park> Park for Secure<F> {
    fn descriptors(&self) -> Vec<RawFd> {
        self.below.descriptors()
    }

    fn prepare_to_park(&self) -> bool {
        if let Some(guard) = &self.guard {
            // The next poll follows a pause of unknown length.
            guard.polls.set(POLLS_PER_LOOK - 1);
            if !guard.closed.borrow().is_empty() || !guard.hellos.borrow().is_empty() {
                return false;
            }
        }
        self.below.prepare_to_park()
    }

    fn wake_at(&self) -> Time {
        let below = self.below.wake_at();
        let Some(guard) = &self.guard else { return below };
        let look = if guard.peers.borrow().is_empty() { Time::NEVER } else { guard.next_look.get() };
        below.min(look).min(guard.greetings.borrow().wake_at(&guard.now))
    }

    fn unpark(&self) {
        self.below.unpark();
    }
}
