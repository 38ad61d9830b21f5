//! The fabric as the layers above see it.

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
    messages::Rejected,
    transfers::{Begun, Carrier, Transfers},
};
use crate::{
    BulkEncryption, Keys, Role, Who,
    bulk::exposures::Exposures,
    channel::{self, Channel, Greeting},
    keys::Claim,
    wire::{self, Kind, OVERHEAD},
};

/// How often it is looked whether everybody is still welcome.
pub const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a peer has to answer a handshake.
const PATIENCE: Duration = Duration::from_secs(5);
/// How soon a first message is sent again for which the fabric below had no room.
const AGAIN: Duration = Duration::from_millis(1);
/// Who has not said who he is.
const NOBODY: Who = Who { role: Role::User, uid: u32::MAX, gid: u32::MAX, serial: 0, expires: 0 };
/// Polls between two looks at the clock.
const POLLS_PER_LOOK: u32 = 256;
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
    /// Connections that one user may have.
    per_user_max: Cell<usize>,
    /// Calls that have not been answered.
    greetings: Cell<u32>,
    /// What was disconnected here: the layer above has to hear of it.
    closed: RefCell<Vec<PeerId>>,
    polls: Cell<u32>,
    next_look: Cell<Time>,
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
        /// The first message, if it could not be sent yet.
        unsent: Option<Vec<u8>>,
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
            per_user_max: Cell::new(usize::MAX),
            greetings: Cell::new(0),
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
            guard.per_user_max.set(connections);
        }
        self
    }

    /// Says whether bulk data is encrypted; without this call it is not. For an endpoint without peers.
    ///
    /// An exposure of the fabric below has to show its memory, so that pushes are checked before the reply is handed up.
    #[must_use]
    pub fn with_bulk_encryption(self, bulk: BulkEncryption) -> Self
    where
        F: Clone + Fabric<Exposed: AsRef<Rc<IoBuffer>>>,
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

    /// Begins a call, unless there is one.
    fn greet(&self, guard: &Guard<F>, id: PeerId) {
        let mut peers = guard.peers.borrow_mut();
        let peer = peers.entry(id).or_default();
        if !matches!(peer.call, Call::None) {
            return;
        }
        let (claim, key) = guard.keys.own();
        let (greeting, message) = Greeting::new(&key, guard.offers_bulk());
        let hello = [&[Kind::Hello as u8][..], &claim.to_bytes(), &message].concat();
        let deadline = (guard.now)() + PATIENCE;
        peer.call = Call::Greeted { greeting: Box::new(greeting), unsent: Some(hello), deadline };
        guard.greetings.set(guard.greetings.get() + 1);
        drop(peers);
        self.look_at_greetings(guard);
    }

    /// Sends first messages that are left, and gives up calls that nobody answers.
    fn look_at_greetings(&self, guard: &Guard<F>) {
        let now = (guard.now)();
        for (id, peer) in guard.peers.borrow_mut().iter_mut() {
            let Call::Greeted { unsent, deadline, .. } = &mut peer.call else { continue };
            if let Some(hello) = unsent {
                match self.below.send(*id, &[hello]) {
                    Ok(()) => *unsent = None,
                    Err(FabricError::Busy) => {}
                    Err(error) => {
                        guard.answered(peer, Call::Failed(error));
                        continue;
                    }
                }
            }
            if now >= *deadline {
                let what = "no answer to the handshake: is it an engine of this version?";
                guard.answered(peer, Call::Failed(FabricError::Unreachable(what.to_owned())));
            }
        }
    }

    /// Does what has to be done now and then.
    fn look(&self, guard: &Guard<F>) {
        let polls = guard.polls.get().wrapping_add(1);
        guard.polls.set(polls);
        if guard.greetings.get() > 0 {
            self.look_at_greetings(guard);
        }
        if !polls.is_multiple_of(POLLS_PER_LOOK) || (guard.now)() < guard.next_look.get() {
            return;
        }
        guard.next_look.set((guard.now)() + LOOK_INTERVAL);
        guard.exposures.borrow_mut().trim();
        let now = (guard.now)();
        let unwelcome = |peer: &Peer| match &peer.caller {
            Some((Claim { who, .. }, _)) => (guard.objection)(who).map(|why| (*who, why)),
            None if matches!(peer.call, Call::Greeted { .. } | Call::Open(_)) => None,
            None => peer.due.filter(|due| *due <= now).map(|_| (NOBODY, "it has proved nothing")),
        };
        let gone: Vec<PeerId> = guard
            .peers
            .borrow()
            .iter()
            .filter_map(|(id, peer)| {
                let (who, why) = unwelcome(peer)?;
                tracing::info!(uid = who.uid, key = who.serial, "a caller is disconnected: {why}");
                Some(*id)
            })
            .collect();
        for id in gone {
            if guard.forget(id) {
                guard.closed.borrow_mut().push(id);
            }
            self.below.disconnect(id);
        }
    }

    /// Answers a first message.
    fn answer(&self, guard: &Guard<F>, id: PeerId, bytes: &[u8]) {
        // Who is called as a user has nothing to prove.
        let Keys::Engine(secret) = &guard.keys else { return };
        let due = (guard.now)() + PATIENCE;
        guard.peers.borrow_mut().entry(id).or_default().due.get_or_insert(due);
        let Some((claim, message)) = Claim::from_prefix(bytes) else { return };
        let who = claim.who;
        let refuse = |why: &str| {
            tracing::debug!(?who, "a caller is refused: {why}");
            let _ = self.below.send(id, &[&[Kind::Refused as u8], why.as_bytes()]);
        };
        // The key first: only who has it may learn anything.
        let Some((channel, welcome)) = channel::answer(&secret.key(&claim), message, guard.offers_bulk())
        else {
            return refuse("the key is not of this system");
        };
        if let Some(why) = (guard.objection)(&who) {
            return refuse(why);
        }
        if channel.bulk.is_none() && !guard.accepts_plain(&who) {
            return refuse(match who.role {
                Role::User => {
                    "this system requires encrypted bulk data (bulk_encryption: required): update this program"
                }
                Role::Engine => {
                    "the peer requires encrypted bulk data (bulk_encryption: required): update this engine, or remove its bulk_encryption: off"
                }
            });
        }
        if guard.has_too_many(&who, id) {
            let most = guard.per_user_max.get();
            return refuse(&format!(
                "one user may have at most {most} connections to a target: end some programs"
            ));
        }
        if self.below.send(id, &[&[Kind::Welcome as u8], &welcome]).is_ok() {
            guard.peers.borrow_mut().entry(id).or_default().claimant = Some((claim, channel));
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
                Some(uid) => format!("an older client of user {uid}"),
                None => "an engine that is older or has bulk_encryption: off".to_owned(),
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

    /// Whether a user has all the connections that it may have, not counting `id`.
    fn has_too_many(&self, who: &Who, id: PeerId) -> bool {
        let (peers, most) = (self.peers.borrow(), self.per_user_max.get());
        let is_same =
            |(other, _): &(Claim, Channel)| other.who.role == Role::User && other.who.uid == who.uid;
        let is_own = |(other, peer): &(&PeerId, &Peer)| {
            **other != id && peer.caller.iter().chain(&peer.claimant).any(is_same)
        };
        who.role == Role::User && peers.len() >= most && peers.iter().filter(is_own).count() >= most
    }

    /// Notes what became of a call.
    fn answered(&self, peer: &mut Peer, outcome: Call) {
        if matches!(mem::replace(&mut peer.call, outcome), Call::Greeted { .. }) {
            self.greetings.set(self.greetings.get() - 1);
        }
        peer.waiting.drain(..).for_each(Waker::wake);
    }

    /// Forgets a peer; false if the layer above knows nothing of it.
    fn forget(&self, id: PeerId) -> bool {
        let Some(mut peer) = self.peers.borrow_mut().remove(&id) else { return false };
        let was_known = peer.caller.is_some() || matches!(peer.call, Call::Open(_));
        self.answered(&mut peer, Call::None);
        was_known
    }

    /// Forgets a call that has failed: the next attempt begins anew. True: the peer has not called this side either.
    fn forget_call(&self, id: PeerId) -> bool {
        let mut peers = self.peers.borrow_mut();
        let Some(peer) = peers.get_mut(&id).filter(|peer| matches!(peer.call, Call::Failed(_))) else {
            return false;
        };
        peer.call = Call::None;
        let is_alone = peer.caller.is_none() && peer.claimant.is_none();
        if is_alone {
            peers.remove(&id);
        }
        is_alone
    }

    fn take_welcome(&self, id: PeerId, answer: &[u8]) {
        let mut peers = self.peers.borrow_mut();
        let Some(peer) = peers.get_mut(&id).filter(|peer| matches!(peer.call, Call::Greeted { .. })) else {
            return;
        };
        let Call::Greeted { greeting, .. } = mem::take(&mut peer.call) else {
            unreachable!("looked at just now")
        };
        self.greetings.set(self.greetings.get() - 1);
        let refused = |why: &str| Call::Failed(FabricError::Refused(why.to_owned()));
        let call = match greeting.finish(answer) {
            None => refused("the peer does not know the secret of this system"),
            Some(channel) if channel.bulk.is_none() && !self.accepts_plain(&Who::ENGINE) => refused(
                "the peer does not encrypt bulk data, which is required here: update it, or remove its bulk_encryption: off",
            ),
            Some(channel) => Call::Open(Box::new(channel)),
        };
        self.answered(peer, call);
    }

    fn take_refusal(&self, id: PeerId, why: &[u8]) {
        let mut peers = self.peers.borrow_mut();
        if let Some(peer) = peers.get_mut(&id).filter(|peer| matches!(peer.call, Call::Greeted { .. })) {
            let why: String =
                String::from_utf8_lossy(why).chars().filter(|c| !c.is_control()).take(200).collect();
            self.answered(peer, Call::Failed(FabricError::Refused(why)));
        }
    }
}

/// Hands on what peers have proved to be theirs.
struct Opened<'a, F: Fabric, S>(&'a Secure<F>, &'a Guard<F>, &'a mut S);

impl<F: Fabric, S: Sink> Sink for Opened<'_, F, S> {
    fn message(&mut self, id: PeerId, bytes: &[u8]) {
        let Self(secure, guard, sink) = self;
        match wire::split(bytes) {
            Some((Kind::Hello, rest)) => secure.answer(guard, id, rest),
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

    fn send(&self, peer: PeerId, parts: &[&[u8]]) -> Result<(), FabricError> {
        let Some(guard) = &self.guard else { return self.below.send(peer, parts) };
        guard.send(&self.below, peer, parts)
    }

    fn poll(&self, limit: usize, sink: &mut impl Sink) -> usize {
        let Some(guard) = &self.guard else { return self.below.poll(limit, sink) };
        self.look(guard);
        let closed = mem::take(&mut *guard.closed.borrow_mut());
        closed.iter().for_each(|id| sink.closed(*id));
        closed.len() + self.below.poll(limit, &mut Opened(self, guard, sink))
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
            if !guard.closed.borrow().is_empty() {
                return false;
            }
        }
        self.below.prepare_to_park()
    }

    fn wake_at(&self) -> Time {
        let below = self.below.wake_at();
        let Some(guard) = &self.guard else { return below };
        let peers = guard.peers.borrow();
        if guard.greetings.get() == 0 {
            // The usual case, before every sleep of a core: it must not cost a walk over all peers.
            return if peers.is_empty() { below } else { below.min(guard.next_look.get()) };
        }
        let wishes = peers.values().map(|peer| match &peer.call {
            Call::Greeted { unsent: Some(_), .. } => (guard.now)() + AGAIN,
            Call::Greeted { deadline, .. } => *deadline,
            _ if peer.caller.is_some() || peer.due.is_some() => guard.next_look.get(),
            _ => Time::NEVER,
        });
        wishes.fold(below, Time::min)
    }

    fn unpark(&self) {
        self.below.unpark();
    }
}
