//! The serving side: modules, requests, and the right to answer one.

use std::{cell::Cell, rc::Rc};

use uuid::Uuid;

use super::{BulkRoom, Header, Load, Opcode, Status, counters::count, endpoint::Inner, peer::Peer};
use crate::{
    Clock, Credentials, Env, Fabric, FabricError, Groups, IoBuffer, PeerId, RemoteBuffer, Time, TooManyGroups,
};

/// A module: answers the requests of one module number.
pub trait Service<E: Env>: 'static {
    /// The module's number; see [`module`](super::module).
    fn module(&self) -> u8;

    /// Its name, for logs.
    fn name(&self) -> &'static str;

    /// Its procedures that are worth [measuring](super::Endpoint::measure), by number and name.
    fn procedures(&self) -> &'static [(u8, &'static str)] {
        &[]
    }

    /// Whether it gets the requests for other ranks, too. Otherwise the endpoint refuses them.
    fn serves_other_ranks(&self) -> bool {
        false
    }

    /// Answers a request. Runs within the progress poll, so it must not take long. A procedure that waits, or computes
    /// for more than some 100 µs, copies what it needs and goes on in a task. That task owns the responder.
    fn call(&self, request: Request<'_>, responder: Responder<E>);

    /// A peer has gone; whatever the module keeps for it can go too.
    fn closed(&self, peer: PeerId) {
        let _ = peer;
    }
}

/// A request as it arrived. Its checksums hold; the meaning of its body is still to be checked.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The fixed part.
    pub header: &'a Header,
    /// The rest; gone after the call.
    pub body: &'a [u8],
    /// Who asks.
    pub peer: PeerId,
}

impl Request<'_> {
    /// The procedure's number within its module.
    pub fn procedure(&self) -> u8 {
        self.header.opcode().procedure()
    }

    /// The target that is meant.
    pub fn target(&self) -> u32 {
        self.header.target()
    }

    /// The caller's pool map version; 0 if it has none.
    pub fn map_version(&self) -> u32 {
        self.header.map_version()
    }

    /// The handle that the request is made with; nil if none.
    pub fn handle(&self) -> Uuid {
        self.header.handle()
    }

    /// Bits whose meaning is the procedure's.
    pub fn flags(&self) -> u16 {
        self.header.flags()
    }
}

/// The right, and the duty, to answer one request. Dropped without an answer it answers [`Status::INTERNAL`].
#[must_use = "a request must be answered"]
pub struct Responder<E: Env> {
    endpoint: Rc<Inner<E>>,
    peer: Rc<Peer>,
    request_id: u64,
    sent: Time,
    arrived: Time,
    deadline: Time,
    /// The map version that the request was made with.
    asked_map_version: u32,
    map_version: Cell<u32>,
    opcode: Opcode,
    answered: bool,
    /// See [`count_as_poll`](Self::count_as_poll).
    is_poll: bool,
    /// See [`doubt_failures_once`](Self::doubt_failures_once).
    is_withdrawn: Option<Rc<Cell<bool>>>,
    /// See [`weigh`](Self::weigh).
    load: Option<Rc<Load>>,
    weight: u32,
}

impl<E: Env> Responder<E> {
    pub(super) fn new(
        endpoint: &Rc<Inner<E>>,
        peer: &Rc<Peer>,
        header: &Header,
        (sent, arrived): (Time, Time),
        deadline: Time,
    ) -> Self {
        for open in endpoint.request_counts(peer) {
            open.set(open.get() + 1);
        }
        Self {
            endpoint: endpoint.clone(),
            peer: peer.clone(),
            request_id: header.request_id(),
            sent,
            arrived,
            deadline,
            asked_map_version: header.map_version(),
            map_version: Cell::new(0),
            opcode: header.opcode(),
            answered: false,
            is_poll: false,
            is_withdrawn: None,
            load: None,
            weight: 0,
        }
    }

    /// Makes the request a part of `load` until it is answered. That replaces an earlier weight.
    pub fn weigh(&mut self, load: Rc<Load>, weight: u32) {
        self.leave_load();
        load.add(weight, self.endpoint.env.clock().recent());
        (self.load, self.weight) = (Some(load), weight);
    }

    #[inline]
    fn leave_load(&mut self) {
        if let Some(load) = &self.load {
            load.remove(self.weight, self.endpoint.env.clock().recent());
        }
    }

    /// Moves a request that only waits for news to a place for long polls, if one is free. It still counts for its connection.
    pub fn count_as_poll(&mut self) {
        let user = &self.endpoint.client(&self.peer).user;
        if !self.is_poll && self.endpoint.shares.begin_poll(user) {
            self.is_poll = true;
            user.requests_open.update(|open| open - 1);
            self.endpoint.requests_open.update(|open| open - 1);
        }
    }

    #[cold]
    fn end_poll(&self) {
        self.peer.requests_open.update(|open| open - 1);
        self.endpoint.shares.end_poll(&self.endpoint.client(&self.peer).user);
    }

    /// Once the flag is set, a failure is answered as [`Status::TIMED_OUT`]: the caller repeats the request, and another server knows
    /// what has become of it.
    pub fn doubt_failures_once(&mut self, is_withdrawn: Rc<Cell<bool>>) {
        self.is_withdrawn = Some(is_withdrawn);
    }

    /// Answers with success; the body is the concatenation of `parts`, copied before this returns.
    pub fn reply(self, parts: &[&[u8]]) {
        self.answer(Status::OK, parts);
    }

    /// Answers with an error and a text for people.
    pub fn fail(self, status: Status, message: &str) {
        let is_withdrawn = self.is_withdrawn.as_ref().is_some_and(|flag| flag.get());
        self.answer(if is_withdrawn { Status::TIMED_OUT } else { status }, &[message.as_bytes()]);
    }

    /// Answers with any status and body. A body too long for a message becomes [`Status::TOO_LONG`].
    pub fn answer(mut self, status: Status, parts: &[&[u8]]) {
        self.answered = true;
        self.endpoint.answer(&self.peer, self.opcode, self.request_id, status, self.map_version.get(), parts);
        self.endpoint.answered(self.opcode, status, self.arrived);
    }

    /// Who asked.
    pub fn peer(&self) -> PeerId {
        self.peer.id
    }

    /// Whether who asked is still there. Work for one who is not may be given up.
    pub fn is_wanted(&self) -> bool {
        !self.peer.gone.get()
    }

    /// Who the asking process is, where something vouches for it.
    pub fn credentials(&self) -> Option<Credentials> {
        self.endpoint.env.fabric().credentials(self.peer.id)
    }

    /// Whether the asking process has its key from an agent.
    pub fn is_from_agent(&self) -> bool {
        self.endpoint.env.fabric().is_from_agent(self.peer.id)
    }

    /// The supplementary groups of the asking process.
    pub fn groups(&self) -> Result<Groups, TooManyGroups> {
        self.endpoint.env.fabric().groups(self.peer.id)
    }

    /// When the request was sent at the earliest, if it is an [`OrderedCall`](super::OrderedCall). Otherwise when it arrived.
    pub fn sent(&self) -> Time {
        self.sent
    }

    /// When the request arrived.
    pub fn arrived(&self) -> Time {
        self.arrived
    }

    /// When the caller stops waiting; [`Time::NEVER`] if it did not say.
    pub fn deadline(&self) -> Time {
        self.deadline
    }

    /// The pool map version that the request was made with; 0 if with none.
    pub fn asked_map_version(&self) -> u32 {
        self.asked_map_version
    }

    /// The pool map version that the answer will carry.
    pub fn set_map_version(&self, version: u32) {
        self.map_version.set(version);
    }

    /// The longest body that [`reply`](Self::reply) takes.
    pub fn body_bytes_max(&self) -> usize {
        self.endpoint.body_bytes_max_to(self.peer.id)
    }

    /// The right to hold so many bytes for a bulk transfer of this request, if there is room now and nobody waits for it.
    pub fn try_bulk_room(&self, bytes: u64) -> Option<BulkRoom> {
        self.endpoint.shares.try_room(self.endpoint.client(&self.peer), bytes)
    }

    /// The same, once there is room. To be had before the memory is: a client may name 16 MiB in a message of 200 bytes.
    pub async fn bulk_room(&self, bytes: u64) -> BulkRoom {
        self.endpoint.shares.room(self.endpoint.client(&self.peer), bytes).await
    }

    /// The same for what another engine brings to its copy. No other request holds that room.
    pub async fn bulk_room_for_copy(&self, bytes: u64) -> BulkRoom {
        BulkRoom::apart(self.endpoint.bulk_of_copies.take(bytes).await)
    }

    /// Reads the caller's memory into `buffer`, from `skip` bytes after the start of `remote`.
    pub async fn pull(
        &self,
        remote: RemoteBuffer,
        skip: u64,
        buffer: IoBuffer,
    ) -> (IoBuffer, Result<(), FabricError>) {
        self.endpoint.env.fabric().read(self.peer.id, remote, skip, buffer).await
    }

    /// Writes `buffer` to the caller's memory, `skip` bytes after the start of `remote`. Once it completes, the caller
    /// sees the bytes before it sees the answer.
    pub async fn push(
        &self,
        remote: RemoteBuffer,
        skip: u64,
        buffer: IoBuffer,
    ) -> (IoBuffer, Result<(), FabricError>) {
        self.endpoint.env.fabric().write(self.peer.id, remote, skip, buffer).await
    }
}

impl<E: Env> Drop for Responder<E> {
    fn drop(&mut self) {
        self.leave_load();
        if self.is_poll {
            self.end_poll();
        } else {
            for open in self.endpoint.request_counts(&self.peer) {
                open.set(open.get() - 1);
            }
        }
        if !self.answered {
            count(&self.endpoint.counters.requests_unanswered);
            let (status, text) = match self.endpoint.stops.get() {
                true => (Status::SHUTTING_DOWN, "the engine is stopping"),
                false => (Status::INTERNAL, "the service gave up without an answer"),
            };
            let text: &[&[u8]] = &[text.as_bytes()];
            self.endpoint.answer(&self.peer, self.opcode, self.request_id, status, 0, text);
            self.endpoint.answered(self.opcode, status, self.arrived);
        }
    }
}
