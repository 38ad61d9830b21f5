//! The endpoint of one xstream or client: where calls go out and requests come in.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    rc::Rc,
    task::Poll,
    time::Duration,
};

use super::{
    BatchCounters, Call, Counters, EndpointConfig, HEADER_BYTES, Header, Kind, Malformed, Opcode, RANK_ANY,
    Rejected, Reply, Request, Responder, RpcError, Service, SlowRequest, Status,
    call::{BufferPool, CallId, Calls, Ended, Progress},
    counters::count,
    gathering::Stalls,
    header::RequestFields,
    meter::Meters,
    module,
    ordering::{self, Attempt, GREET, Ordering, Unanswered},
    peer::{Peer, Peers},
    shares::{Client, Shares},
};
use crate::{
    Access, Address, Bug, Class, Clock, Env, Fabric, FabricError, IoBuffer, PeerId, RemoteBuffer, Rng, Spawn,
    Time,
    combine::race,
    sync::{Budget, Notify},
    telemetry::Metrics,
};

/// Longest text that is kept of a refusal.
const MESSAGE_BYTES_MAX: usize = 1024;

/// One in so many places for requests is kept for the modules `SYSTEM` and `MANAGEMENT`, and for copies.
const REQUESTS_RESERVED_SHARE: u32 = 16;
/// Copies have one in so many bytes of the room for bulk transfers, besides.
const COPIES_SHARE: u64 = 4;

/// What [`Endpoint::expose`] ends with: the exposure and its name, or the buffer and why not.
pub type Exposure<E> = Result<(<<E as Env>::Fabric as Fabric>::Exposed, RemoteBuffer), (IoBuffer, RpcError)>;

/// The way of one xstream, or one client, to call and be called. A cheap handle.
pub struct Endpoint<E: Env>(pub(super) Rc<Inner<E>>);

pub(super) struct Inner<E: Env> {
    pub env: E,
    pub requests_open: Cell<u32>,
    pub counters: Counters,
    pub batch_counters: BatchCounters,
    pub meters: Meters,
    pub config: EndpointConfig,
    rank: Cell<u32>,
    /// Services may be missing still.
    starts: Cell<bool>,
    /// Says why the start does not go on, if it does not.
    start_obstacle: RefCell<Box<dyn Fn() -> Option<String>>>,
    message_bytes_max: usize,
    pub services: RefCell<Vec<Option<Rc<dyn Service<E>>>>>,
    pub calls: Calls,
    pub peers: Peers,
    pub ordering: Ordering,
    pub buffers: Rc<BufferPool>,
    /// Bounds what bulk transfers of all requests hold, but for those of copies.
    pub shares: Shares,
    /// The same for copies. Clients hold their room until the copy has their data. With one room, two engines would wait for each other.
    pub bulk_of_copies: Rc<Budget>,
    /// Requests for objects that have come.
    object_requests: Cell<u64>,
    /// Bytes in the outboxes of all peers.
    pub outbox_bytes: Cell<usize>,
    /// Peers whose outbox is not empty.
    pub backlog: RefCell<Vec<Rc<Peer>>>,
    /// Peers for which a batch was begun since the last poll.
    pub gathering: RefCell<Vec<Rc<Peer>>>,
    pub stalls: Stalls,
    /// How many sends to take from the fabric at once: `poll_limit`, divided by the mean size of the last ones.
    pub sends_per_poll: Cell<usize>,
    /// Peers to disconnect once no code of theirs or the fabric's runs.
    pub doomed: RefCell<Vec<Rc<Peer>>>,
    /// When the watch looks next, and how to make it look earlier.
    alarm_at: Cell<Time>,
    alarm: Notify,
    /// When the poll under way began, once somebody has asked; `None` between polls.
    pub poll_time: Cell<Option<Time>>,
    /// See [`Endpoint::stop`].
    pub stops: Cell<bool>,
}

impl<E: Env> Clone for Endpoint<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<E: Env> Endpoint<E> {
    /// Makes the endpoint of `env`'s xstream, has it polled, and leaves it in the xstream's locals. It lives as long as
    /// the xstream.
    pub fn new(env: &E, config: EndpointConfig) -> Self {
        let endpoint = Self(Rc::new(Inner {
            env: env.clone(),
            requests_open: Cell::new(0),
            counters: Counters::default(),
            batch_counters: BatchCounters::default(),
            meters: Meters::new(config.poll_limit),
            rank: Cell::new(config.rank),
            starts: Cell::new(false),
            start_obstacle: RefCell::new(Box::new(|| None)),
            message_bytes_max: env.fabric().message_bytes_max(),
            services: RefCell::new(vec![None; 1 << u8::BITS]),
            calls: Calls::new(env.rng().next_u64() as u32),
            peers: Peers::default(),
            ordering: Ordering::default(),
            buffers: Rc::new(BufferPool::new(config.buffers_kept)),
            shares: Shares::new(&config),
            bulk_of_copies: Budget::new(config.bulk_bytes_max / COPIES_SHARE),
            object_requests: Cell::new(0),
            outbox_bytes: Cell::new(0),
            backlog: RefCell::default(),
            gathering: RefCell::default(),
            stalls: Stalls::default(),
            sends_per_poll: Cell::new(config.poll_limit),
            doomed: RefCell::default(),
            alarm_at: Cell::new(Time::NEVER),
            alarm: Notify::new(),
            poll_time: Cell::new(None),
            stops: Cell::new(false),
            config,
        }));
        env.locals().insert(Rc::new(endpoint.clone()));
        let inner = endpoint.0.clone();
        env.scheduler().add_progress("rpc", move || inner.poll());
        env.scheduler().spawn(Class::Foreground, "rpc watch", endpoint.0.clone().watch());
        endpoint
    }

    /// The endpoint of this xstream, if it has been made.
    pub fn of(env: &E) -> Option<Self> {
        env.locals().get::<Self>().map(|endpoint| (*endpoint).clone())
    }

    /// Adds a module.
    ///
    /// # Panics
    ///
    /// If there is one of that number already.
    pub fn register(&self, service: Rc<dyn Service<E>>) {
        let module = service.module();
        self.0.meters.measure(module, service.name(), service.procedures());
        if self.0.services.borrow_mut()[usize::from(module)].replace(service).is_some() {
            panic!("module {module} is registered twice");
        }
    }

    /// Lets go of all modules, some of which hold this endpoint. For worlds that end before their process does.
    pub fn unregister_all(&self) {
        self.0.services.replace(vec![None; 1 << u8::BITS]);
    }

    /// Measures the [procedures](Service::procedures) of all modules, those registered later included, and shows the result
    /// in `metrics`.
    pub fn measure(&self, metrics: &Metrics) {
        self.0.meters.set_metrics(metrics);
        for service in self.0.services.borrow().iter().flatten() {
            self.0.meters.measure(service.module(), service.name(), service.procedures());
        }
    }

    /// The measured requests that took longest since this was last called.
    pub fn take_slowest(&self) -> Vec<SlowRequest> {
        self.0.meters.take_slowest()
    }

    /// Makes this endpoint serve as `rank` from now on.
    pub fn set_rank(&self, rank: u32) {
        self.0.rank.set(rank);
    }

    /// Whoever asks for a service that is not there is to ask again, until this is called with `false`.
    pub fn set_starting(&self, starts: bool) {
        self.0.starts.set(starts);
    }

    /// While the endpoint is starting, callers are told the text of `obstacle`, if it has one.
    pub fn set_start_obstacle(&self, obstacle: impl Fn() -> Option<String> + 'static) {
        *self.0.start_obstacle.borrow_mut() = Box::new(obstacle);
    }

    /// The process is about to end. Whose request has no answer by then hears so, and asks again later.
    pub fn stop(&self) {
        self.0.stops.set(true);
        self.0.send_batches();
    }

    /// The world that the endpoint lives in.
    pub fn env(&self) -> &E {
        &self.0.env
    }

    /// What has happened so far.
    pub fn counters(&self) -> &Counters {
        &self.0.counters
    }

    /// The same for batches.
    pub fn batch_counters(&self) -> &BatchCounters {
        &self.0.batch_counters
    }

    /// Whether messages may be waiting for the next poll, to travel in a batch.
    pub fn is_gathering(&self) -> bool {
        !self.0.gathering.borrow().is_empty()
    }

    /// For how long, in all, requests have waited for a batch because nobody polled. Short waits are left out.
    #[inline]
    pub fn stalled(&self) -> Duration {
        self.0.stalls.total()
    }

    /// Peers known, calls open, requests being served.
    pub fn load(&self) -> (usize, usize, usize) {
        (self.0.peers.count(), self.0.calls.open_count(), self.0.requests_open.get() as usize)
    }

    /// Bytes kept for peers that have not taken them yet, and bytes that bulk transfers hold.
    pub fn bytes_held(&self) -> (usize, u64) {
        (self.0.outbox_bytes.get(), self.0.shares.bytes_held())
    }

    /// A number that grows while applications use this xstream.
    pub fn object_requests(&self) -> u64 {
        self.0.object_requests.get()
    }

    /// The longest body of a request or a reply.
    pub fn body_bytes_max(&self) -> usize {
        self.0.body_bytes_max()
    }

    /// Finds or makes the peer at `address`.
    pub async fn connect(&self, address: &Address) -> Result<PeerId, RpcError> {
        Ok(self.0.env.fabric().connect(address).await?)
    }

    /// Whether a further call to a peer would be sent at once, and not wait for others to end.
    pub fn has_credit(&self, peer: PeerId) -> bool {
        self.0.peers.find(peer).is_none_or(|peer| peer.calls_open.get() < self.0.config.calls_per_peer_max)
    }

    /// Whether `peer` has sent or got a request, and has not gone since.
    pub fn is_connected(&self, peer: PeerId) -> bool {
        self.0.peers.find(peer).is_some()
    }

    /// Forgets a peer. Calls to it end with [`RpcError::PeerGone`].
    pub fn disconnect(&self, peer: PeerId) {
        self.0.forget(peer);
        self.0.env.fabric().disconnect(peer);
    }

    /// Exposes memory to a peer for the time of one request. With an error the memory comes back.
    pub fn expose(&self, peer: PeerId, buffer: IoBuffer, access: Access) -> Exposure<E> {
        let exposed = self.0.env.fabric().expose(peer, buffer, access);
        let exposed = exposed.map_err(|(buffer, error)| (buffer, RpcError::from(error)))?;
        let remote = self.0.env.fabric().remote(&exposed);
        if let Some(peer) = self.0.peers.find(peer) {
            peer.gathering.note_exposure();
        }
        Ok((exposed, remote))
    }

    /// Ends an exposure after the call that named it, and gives the memory back. After a call that was not `answered`
    /// it gives back a copy, because the server may still be writing to the memory.
    pub fn withdraw(&self, exposed: <E::Fabric as Fabric>::Exposed, answered: bool) -> IoBuffer {
        let fabric = self.0.env.fabric();
        if answered { fabric.withdraw(exposed) } else { fabric.withdraw_unanswered(exposed) }
    }

    /// Calls a procedure with the concatenation of `body` and waits for its reply. Dropping the future gives the call
    /// up; whether it is still carried out is unknown then.
    pub async fn call(&self, peer: PeerId, call: &Call, body: &[&[u8]]) -> Result<Reply, RpcError> {
        self.send_and_wait(peer, call, body, None).await
    }

    /// `change`: for an [`OrderedCall`](super::OrderedCall).
    pub(super) async fn send_and_wait(
        &self,
        peer: PeerId,
        call: &Call,
        body: &[&[u8]],
        change: Option<Attempt<'_>>,
    ) -> Result<Reply, RpcError> {
        let inner = &*self.0;
        inner.check_length(peer, body)?;
        let peer = inner.peers.get(peer);
        let mut now = inner.env.clock().now();
        let deadline = change.map_or(now + call.timeout, |attempt| attempt.deadline);
        let (id, granted) = inner.open(&peer, deadline);
        let mut open = OpenCall { inner, id, ended: false, unanswered: None };
        if !granted {
            poll_fn(|context| match inner.calls.progress(id, context.waker()) {
                Progress::Granted => Poll::Ready(Ok(())),
                Progress::Pending => Poll::Pending,
                Progress::Done(result) => {
                    open.ended = true;
                    Poll::Ready(result.map(drop))
                }
            })
            .await?;
            now = inner.env.clock().now();
        }
        let fields = RequestFields {
            opcode: call.opcode,
            flags: call.flags,
            request_id: id.to_wire(),
            rank: call.rank,
            target: call.target,
            map_version: call.map_version,
            // What is left of the budget; 0 would mean that there is none.
            deadline_us: u32::try_from(deadline.since(now).as_micros()).unwrap_or(u32::MAX).max(1),
            sent_ticks: change.map_or(0, |_| peer.ordering.stamp(now, deadline)),
            handle: call.handle,
        };
        inner.calls.sent(id);
        if change.is_some_and(|attempt| attempt.is_repeat) {
            inner.calls.pin(id);
        }
        count(&inner.counters.calls);
        if let Err(error) = inner.transmit(&peer, &Header::request(&fields, body), body) {
            inner.calls.unsent(id);
            return Err(error.into());
        }
        if let Some(Attempt { unanswered, .. }) = change {
            unanswered.set(Some(Unanswered { id: Some(id), deadline }));
            open.unanswered = Some(unanswered);
        }
        poll_fn(|context| match inner.calls.progress(id, context.waker()) {
            Progress::Done(result) => {
                open.ended = true;
                Poll::Ready(result)
            }
            _ => Poll::Pending,
        })
        .await
    }
}

/// A call that is given up when this is dropped before the result was taken.
struct OpenCall<'a, E: Env> {
    inner: &'a Inner<E>,
    id: CallId,
    ended: bool,
    unanswered: Option<&'a Cell<Option<Unanswered>>>,
}

impl<E: Env> Drop for OpenCall<'_, E> {
    fn drop(&mut self) {
        if let Some(unanswered) = self.unanswered {
            // The deadline may have been postponed, and the change can be applied until then.
            unanswered
                .set(Some(Unanswered { id: Some(self.id), deadline: self.inner.calls.deadline(self.id) }));
        }
        if !self.ended {
            if let Some(unanswered) = self.unanswered.filter(|_| self.inner.calls.is_answered(self.id)) {
                unanswered.set(None);
            }
            let credit = self.inner.calls.abandon(self.id);
            self.inner.settle(Ended { credit, waker: None });
        }
    }
}

impl<E: Env> Inner<E> {
    /// Serves a request.
    pub fn serve(self: &Rc<Self>, peer: &Rc<Peer>, header: &Header, body: &[u8]) {
        let refuse = |status, text: &str| {
            self.answer(peer, header.opcode(), header.request_id(), status, 0, &[text.as_bytes()]);
        };
        count(&self.counters.requests);
        if header.opcode() == GREET {
            return self.welcome(peer, header, body);
        }
        let service = self.services.borrow()[usize::from(header.opcode().module())].clone();
        if header.rank() != RANK_ANY
            && self.rank.get() != RANK_ANY
            && header.rank() != self.rank.get()
            && !service.as_ref().is_some_and(|service| service.serves_other_ranks())
        {
            count(&self.counters.requests_wrong_rank);
            return refuse(Status::WRONG_RANK, "the engine here has another rank");
        }
        if service.is_none() && self.starts.get() {
            let obstacle = self.start_obstacle.borrow()();
            return refuse(Status::TRY_AGAIN, obstacle.as_deref().unwrap_or("the engine is starting"));
        }
        let Some(service) = service else {
            count(&self.counters.requests_unknown_module);
            refuse(Status::NO_SUCH_PROCEDURE, "there is no such module here");
            return self.blame(peer);
        };
        // A reply that waits for its peer to take it has its request's place still: who never reads gets no more.
        let places = peer.requests_open.get() as usize + peer.outbox.borrow().len() + peer.gathering.count();
        if places >= self.config.requests_per_peer_max as usize
            || !self.has_place(peer, header.opcode().module())
        {
            count(&self.counters.requests_refused_busy);
            return refuse(Status::BUSY, "");
        }
        let arrived = self.poll_time();
        let sent = ordering::sent_at(header, arrived);
        let deadline = match header.deadline_us() {
            0 => Time::NEVER,
            budget => sent + Duration::from_micros(u64::from(budget)),
        };
        if header.opcode().module() == module::OBJECT {
            count(&self.object_requests);
        }
        let responder = Responder::new(self, peer, header, (sent, arrived), deadline);
        service.call(Request { header, body, peer: peer.id }, responder);
    }

    /// Whether there is a place for a request of `peer` to `module`. The last places are for those who look after the
    /// engine and for copies. Those before them are for engines, and for users and connections that have none yet.
    fn has_place(&self, peer: &Peer, module: u8) -> bool {
        let (open, all) = (self.requests_open.get(), self.config.requests_max);
        let reserved = all / REQUESTS_RESERVED_SHARE;
        let client = self.client(peer);
        match module {
            module::SYSTEM | module::MANAGEMENT => open < all,
            module::COPY | module::CELL => open < all - reserved / 2,
            _ if client.is_engine || client.user.requests_open.get() == 0 => open < all - reserved,
            _ => {
                let of_user = EndpointConfig::REQUESTS_PER_USER_MAX;
                let of_user = if peer.requests_open.get() == 0 { of_user } else { of_user / 4 * 3 };
                open < all - 2 * reserved && client.user.requests_open.get() < of_user
            }
        }
    }

    /// The share of a peer that sends requests.
    #[inline]
    pub fn client<'a>(&self, peer: &'a Peer) -> &'a Client {
        peer.client.get_or_init(|| {
            let credentials = self.env.fabric().credentials(peer.id);
            let is_engine = credentials.as_ref().is_some_and(|known| known.is_engine);
            let is_counted = !is_engine && !self.env.planted(Bug::ForgottenRoom);
            self.shares.client(credentials.filter(|_| is_counted).map(|known| known.uid), is_engine)
        })
    }

    /// The counts of open requests that a request of `peer` is a part of.
    #[inline]
    pub fn request_counts<'a>(&'a self, peer: &'a Peer) -> [&'a Cell<u32>; 3] {
        [&peer.requests_open, &self.client(peer).user.requests_open, &self.requests_open]
    }

    /// Takes a reply.
    pub fn accept(&self, peer: &Rc<Peer>, header: &Header, message: &[u8]) {
        let make = || match header.status() {
            Status::OK => Ok(Reply::copy_of(&self.buffers, message)),
            status => {
                let text = &message[HEADER_BYTES..message.len().min(HEADER_BYTES + MESSAGE_BYTES_MAX)];
                let message = String::from_utf8_lossy(text).into_owned();
                Err(RpcError::Refused { status, map_version: header.map_version(), message })
            }
        };
        let id = CallId::from_wire(header.request_id());
        match self.calls.complete(id, peer.id, make) {
            Some(ended) => {
                self.ordering.replied(id);
                self.settle(ended);
            }
            None => count(&self.counters.replies_unexpected),
        }
    }

    /// Deals with a message that did not parse.
    pub fn reject(&self, peer: &Rc<Peer>, rejected: &Rejected<'_>) {
        let reason = rejected.reason;
        count(match reason {
            Malformed::Truncated => &self.counters.malformed_truncated,
            Malformed::Magic => &self.counters.malformed_magic,
            Malformed::HeaderChecksum => &self.counters.malformed_header_checksum,
            Malformed::Version(_) => &self.counters.malformed_version,
            Malformed::Kind(_) => &self.counters.malformed_kind,
            Malformed::BodyLength => &self.counters.malformed_body_length,
            Malformed::BodyChecksum => &self.counters.malformed_body_checksum,
        });
        if let Some(header) = rejected.header {
            match header.kind() {
                Kind::Request => {
                    let text = reason.to_string();
                    self.answer(
                        peer,
                        header.opcode(),
                        header.request_id(),
                        reason.status(),
                        0,
                        &[text.as_bytes()],
                    );
                }
                Kind::Reply => {
                    let id = CallId::from_wire(header.request_id());
                    if let Some(ended) = self.calls.complete(id, peer.id, || Err(RpcError::BadReply(reason)))
                    {
                        self.settle(ended);
                    }
                }
            }
        }
        self.blame(peer);
    }

    /// Sends an answer. Errors of the fabric end here: who asked has gone, or will time out.
    pub fn answer(
        &self,
        peer: &Rc<Peer>,
        opcode: Opcode,
        request_id: u64,
        status: Status,
        map_version: u32,
        body: &[&[u8]],
    ) {
        let too_long: &[&[u8]] = &[b"the reply does not fit into a message"];
        let (status, body) = if self.check_length(peer.id, body).is_ok() {
            (status, body)
        } else {
            (Status::TOO_LONG, too_long)
        };
        // What is being closed fails. That says nothing about the storage, nor about what the request has done.
        let is_closing = self.stops.get() && matches!(status, Status::READ_ONLY | Status::MEDIA_FAILED);
        let status = if is_closing { Status::SHUTTING_DOWN } else { status };
        let offers_batches = self.env.fabric().prefers_batches(peer.id);
        let header = Header::reply(opcode, request_id, status, map_version, offers_batches, body);
        if self.transmit(peer, &header, body).is_err() {
            count(&self.counters.replies_lost);
        }
    }

    /// Counts the answer to a request that arrived at `arrived`.
    pub fn answered(&self, opcode: Opcode, status: Status, arrived: Time) {
        if self.poll_time.get() == Some(arrived) {
            self.meters.answered_in_poll(opcode, status);
        } else {
            self.meters.answered(opcode, status, arrived, || self.env.clock().now());
        }
    }

    pub fn body_bytes_max(&self) -> usize {
        self.message_bytes_max - HEADER_BYTES
    }

    pub fn body_bytes_max_to(&self, peer: PeerId) -> usize {
        self.env.fabric().message_bytes_max_to(peer).saturating_sub(HEADER_BYTES)
    }

    fn check_length(&self, peer: PeerId, body: &[&[u8]]) -> Result<(), FabricError> {
        let length: usize = body.iter().map(|part| part.len()).sum();
        match self.body_bytes_max_to(peer) {
            limit if length > limit => {
                Err(FabricError::TooLong { length: length as u64, limit: limit as u64 })
            }
            _ => Ok(()),
        }
    }

    /// Takes a place for a call, with a credit if one is free.
    fn open(&self, peer: &Rc<Peer>, deadline: Time) -> (CallId, bool) {
        let granted =
            peer.calls_open.get() < self.config.calls_per_peer_max && peer.calls_waiting.borrow().is_empty();
        let id = self.calls.open(peer, deadline, granted);
        if granted {
            peer.calls_open.set(peer.calls_open.get() + 1);
        } else {
            peer.calls_waiting.borrow_mut().push_back(id);
        }
        self.alarm_by(deadline);
        (id, granted)
    }

    /// Does what the end of a call entails.
    pub fn settle(&self, ended: Ended) {
        if let Some(peer) = ended.credit {
            peer.calls_open.set(peer.calls_open.get() - 1);
            while peer.calls_open.get() < self.config.calls_per_peer_max {
                let Some(next) = peer.calls_waiting.borrow_mut().pop_front() else { break };
                if let Some(waker) = self.calls.grant(next) {
                    peer.calls_open.set(peer.calls_open.get() + 1);
                    if let Some(waker) = waker {
                        waker.wake();
                    }
                }
            }
        }
        if let Some(waker) = ended.waker {
            waker.wake();
        }
    }

    /// When the poll under way began, to a microsecond.
    fn poll_time(&self) -> Time {
        self.poll_time.get().unwrap_or_else(|| {
            let now = self.env.clock().recent();
            self.poll_time.set(Some(now));
            now
        })
    }

    /// Makes the watch look at `deadline` at the latest.
    pub fn alarm_by(&self, deadline: Time) {
        if deadline < self.alarm_at.get() {
            self.alarm_at.set(deadline);
            self.alarm.notify_one();
        }
    }

    /// Ends what has passed its deadline. Sleeps until the next one, so that deadlines cost a comparison per call and
    /// hold on a parked core too.
    async fn watch(self: Rc<Self>) {
        loop {
            let now = self.env.clock().now();
            // Whatever is opened while this looks sets the alarm anew.
            self.alarm_at.set(Time::NEVER);
            self.send_stalled_batches(now);
            self.bury();
            let mut next = self.calls.sweep(now, None, |ended, _| {
                count(&self.counters.calls_timed_out);
                self.settle(ended);
            });
            if let Some(retry) = self.retry(now) {
                next = next.min(retry);
            }
            next = next.min(self.alarm_at.get());
            self.alarm_at.set(next);
            if next == Time::NEVER {
                self.alarm.notified().await;
            } else {
                race(self.alarm.notified(), self.env.clock().sleep_until(next)).await;
            }
        }
    }
}
