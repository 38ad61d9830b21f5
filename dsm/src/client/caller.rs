//! Calls that are repeated until they are answered.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_xstream::{
    Address, Clock, Either, Env, FabricError, PeerId, Rng, Time, boxed, race,
    rpc::{Call, Endpoint, Opcode, OrderedCall, Reply, RpcError, Status, system},
    sync::Notify,
    timeout,
};
use serde::{Serialize, de::DeserializeOwned};
use zerocopy::IntoBytes;

use super::{DsmError, Traffic};
use crate::{
    access::Identity,
    rpc::{
        clients::ClientDescription,
        control, long, management,
        members::MembersRequest,
        module,
        repeat::{FLAG_REPEAT, Repeat},
    },
};

pub(super) mod connections;
mod routing;

use connections::{Connection, Connections, Hold};
pub use routing::FOREIGN_ANSWER;
use routing::Routing;

/// How a client behaves.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Who it says it is, where nothing better vouches for it.
    pub identity: Identity,
    /// Ranks of the engines on this node, if others may be elsewhere. Only these are reached over shared memory: on another node the
    /// same address leads to another engine.
    pub near: Option<Vec<u32>>,
    /// How long one attempt may take.
    pub attempt_timeout: Duration,
    /// How long a call may take, with all its attempts.
    pub call_timeout: Duration,
    /// The first pause before another attempt; it doubles from then on.
    pub pause_min: Duration,
    /// The longest pause.
    pub pause_max: Duration,
    /// Handles that were closed while the client was silent are opened again when they are needed.
    pub resumes: bool,
    /// What administrators see of it. Without this they see only its user.
    pub description: Option<ClientDescription>,
    /// Its containers are opened whatever their lists say, to read them and to take snapshots. Only for administrators, and audited.
    pub as_administrator: bool,
}

impl ClientConfig {
    /// What suits most, for this identity.
    pub fn new(identity: Identity) -> Self {
        Self {
            identity,
            near: None,
            attempt_timeout: Duration::from_secs(10),
            call_timeout: Duration::from_secs(60),
            pause_min: Duration::from_micros(200),
            pause_max: Duration::from_millis(200),
            resumes: false,
            description: None,
            as_administrator: false,
        }
    }
}

/// An endpoint, the peers that it has connected to, and the patience with them. A cheap handle.
pub struct Caller<E: Env>(Rc<Inner<E>>);

struct Inner<E: Env> {
    endpoint: Endpoint<E>,
    config: ClientConfig,
    /// Connections by address, closed ones too. They are looked at only when a target has none.
    peers: RefCell<BTreeMap<Address, Rc<Connection>>>,
    connections: Rc<Connections<E>>,
    /// Which of several engines is asked first: who has answered last.
    leader: Cell<usize>,
    routing: Routing,
    /// The longest body for any peer. It can fall when the network is opened.
    body_bytes_max: Cell<usize>,
    /// How many connections it has given up.
    losses: Cell<u64>,
    lost: Notify,
    traffic: Traffic,
}

impl<E: Env> Clone for Caller<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// What to do about a failed attempt.
pub(super) enum Verdict {
    /// Try again after a pause.
    Again,
    /// Try again after a pause, over a new connection.
    Reconnect,
    /// Give up.
    Final,
}

/// Judges a failed attempt.
pub(super) fn judge(error: &RpcError) -> Verdict {
    match error {
        RpcError::Refused { status, .. } if status.retry_helps() => Verdict::Again,
        // Another engine may lead, or this one in a moment.
        RpcError::Refused { status: Status::NOT_LEADER, .. } => Verdict::Again,
        // Damaged on the way: nothing changed.
        RpcError::Refused { status: Status::BAD_CHECKSUM, message, .. } if message.is_empty() => {
            Verdict::Again
        }
        // It may come back: then over a new connection.
        RpcError::Refused { status: Status::SHUTTING_DOWN, .. } => Verdict::Reconnect,
        RpcError::Refused { .. } => Verdict::Final,
        RpcError::Fabric(FabricError::Busy) | RpcError::TimedOut => Verdict::Again,
        RpcError::Fabric(
            FabricError::TooLong { .. } | FabricError::BadAddress(_) | FabricError::Refused(_),
        ) => Verdict::Final,
        _ => Verdict::Reconnect,
    }
}

/// Whether who refuses with this status leads the services, as far as it tells.
fn leads(status: Status) -> bool {
    !matches!(status, Status::NOT_LEADER | Status::SHUTTING_DOWN)
}

/// Which of `engines` leads the services, if another one has said so: its address is the last word then.
fn leader_named_by(error: &RpcError, engines: &[Vec<Address>]) -> Option<usize> {
    let RpcError::Refused { status: Status::NOT_LEADER, message, .. } = error else { return None };
    let named: Address = message.rsplit(' ').next()?.parse().ok()?;
    engines.iter().position(|addresses| addresses.contains(&named))
}

/// How long the leader may say nothing before others are asked whether one of them leads.
const SILENCE: Duration = Duration::from_secs(2);
/// The same at first, for a target that asks. A client waits with it, and the engine that was asked last may be dead.
const SILENCE_OF_TARGETS: Duration = Duration::from_millis(250);

/// Whoever refuses for so long may not be the one who serves any more.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The longest pause while a target moves, and for how long of a call that holds.
const HURRIED_PAUSE: Duration = Duration::from_millis(10);
const HURRY_FOR: Duration = Duration::from_millis(500);

/// Growing pauses up to a deadline.
pub(super) struct Patience<'a, E: Env> {
    caller: &'a Caller<E>,
    /// When the next attempt begins.
    now: Time,
    deadline: Time,
    pause: Duration,
    /// When it was last looked whether another engine serves.
    looked: Time,
    /// The reading of [`Endpoint::stalled`] that the deadline allows for.
    stalled: Duration,
}

impl<E: Env> Patience<'_, E> {
    /// How long the next attempt may take.
    pub fn attempt(&self) -> Duration {
        self.deadline.since(self.now).min(self.caller.config().attempt_timeout)
    }

    /// Allows for time that the call has used before.
    #[cold]
    pub fn spend(&mut self, time: Duration) {
        self.deadline = self.now + self.deadline.since(self.now).saturating_sub(time);
    }

    /// When the call ends at the latest.
    pub fn deadline(&self) -> Time {
        self.deadline
    }

    /// When the next attempt ends.
    pub fn attempt_end(&self) -> Time {
        self.now + self.attempt()
    }

    /// Whether it is time to look whether another engine serves by now, because this one refuses again and again.
    pub fn is_time_to_look(&mut self) -> bool {
        let now = self.caller.env().clock().now();
        let is_time = now.since(self.looked) >= LOOK_INTERVAL;
        if is_time {
            self.looked = now;
        }
        is_time
    }

    /// Keeps the next pause short, at first: the target is moving, and will be there in a moment.
    pub fn hurry(&mut self) {
        if self.deadline.since(self.now) + HURRY_FOR > self.caller.config().call_timeout {
            self.pause = self.pause.min(HURRIED_PAUSE);
        }
    }

    /// Moves the deadline by the time during which the program has left requests unsent, since the last attempt began.
    pub fn allow_for_stalls(&mut self) {
        let before = std::mem::replace(&mut self.stalled, self.caller.endpoint().stalled());
        let elapsed = self.caller.env().clock().now().since(self.now);
        self.deadline = self.deadline + (self.stalled - before).min(elapsed);
    }

    /// Waits before another attempt. Returns `error` if the deadline will have passed by then.
    pub async fn pause(&mut self, error: RpcError) -> Result<(), DsmError> {
        self.allow_for_stalls();
        let env = self.caller.env();
        // Between half and all of it, so that clients who were refused together do not come back together.
        let nanos = u64::try_from(self.pause.as_nanos()).unwrap_or(u64::MAX).max(2);
        let pause = Duration::from_nanos(nanos / 2 + env.rng().next_u64() % (nanos / 2));
        let until = env.clock().now() + pause;
        if until >= self.deadline {
            return Err(DsmError::TimedOut { last: error.to_string() });
        }
        env.clock().sleep_until(until).await;
        self.now = until;
        self.pause = (self.pause * 2).min(self.caller.config().pause_max);
        Ok(())
    }
}

impl<E: Env> Caller<E> {
    /// Calls through `endpoint`.
    pub fn new(endpoint: Endpoint<E>, config: ClientConfig) -> Self {
        Self(Rc::new(Inner {
            body_bytes_max: Cell::new(endpoint.body_bytes_max()),
            connections: Connections::of(&endpoint),
            endpoint,
            config,
            peers: RefCell::default(),
            leader: Cell::new(0),
            routing: Routing::default(),
            losses: Cell::new(0),
            lost: Notify::new(),
            traffic: Traffic::default(),
        }))
    }

    /// The endpoint.
    pub fn endpoint(&self) -> &Endpoint<E> {
        &self.0.endpoint
    }

    /// The world.
    pub fn env(&self) -> &E {
        self.0.endpoint.env()
    }

    /// How it behaves.
    pub fn config(&self) -> &ClientConfig {
        &self.0.config
    }

    /// Its requests to targets.
    #[inline]
    pub fn traffic(&self) -> &Traffic {
        &self.0.traffic
    }

    pub(super) fn connections(&self) -> &Connections<E> {
        &self.0.connections
    }

    pub(super) fn patience(&self) -> Patience<'_, E> {
        let now = self.env().clock().now();
        let config = self.config();
        let deadline = now + config.call_timeout;
        Patience {
            caller: self,
            now,
            deadline,
            pause: config.pause_min,
            looked: now,
            stalled: self.endpoint().stalled(),
        }
    }

    /// Those of the addresses of a target of engine `rank` that lead there from here.
    pub(super) fn usable(&self, rank: u32, addresses: &[Address]) -> Vec<Address> {
        let is_near =
            self.config().near.as_ref().map_or_else(|| self.may_be_near(rank), |near| near.contains(&rank));
        addresses.iter().filter(|address| is_near || address.fabric() != "local").cloned().collect()
    }

    /// The connection to the first of `addresses` that has one.
    fn connected<'a>(&self, addresses: impl IntoIterator<Item = &'a Address>) -> Option<Hold> {
        addresses.into_iter().find_map(|address| self.0.peers.borrow().get(address)?.hold())
    }

    /// The connection to the first of `addresses` that can be connected to. Addresses of fabrics that this client does not
    /// have are passed over.
    async fn connect(&self, addresses: &[Address]) -> Result<Hold, RpcError> {
        if let Some(known) = self.connected(addresses) {
            return Ok(known);
        }
        let mut last = RpcError::Fabric(FabricError::Unreachable("a target without address".to_owned()));
        for address in addresses {
            match self.endpoint().connect(address).await {
                Ok(peer) => {
                    // Somebody else may have connected meanwhile.
                    let known =
                        self.connected([address]).unwrap_or_else(|| self.0.connections.hold(peer, address));
                    self.0.peers.borrow_mut().insert(address.clone(), known.connection());
                    if known.peer() != peer {
                        self.0.connections.disconnect(peer);
                    }
                    return Ok(known);
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// The same for requests about objects. From then on idle connections are closed.
    pub(super) async fn connect_to_target(&self, addresses: &[Address]) -> Result<Hold, RpcError> {
        let hold = self.connect(addresses).await?;
        if !hold.is_kept() {
            self.0.connections.watch();
        }
        Ok(hold)
    }

    /// The same for a control call, within its time.
    async fn connect_for(&self, addresses: &[Address], call: &Call) -> Result<Hold, RpcError> {
        let clock = self.env().clock();
        let hold = timeout(clock, clock.now() + call.timeout, self.connect(addresses)).await;
        let hold = hold.unwrap_or(Err(RpcError::TimedOut))?;
        if !call.handle.is_nil() {
            hold.keep(self.env());
        }
        Ok(hold)
    }

    /// Ends the connection to whoever is at one of `addresses`. The next call makes a new one.
    pub fn hang_up(&self, addresses: &[Address]) {
        if let Some(known) = self.connected(addresses) {
            self.forget(known.peer());
        }
    }

    /// The same in the background, unless it answers within `time`.
    pub fn hang_up_if_silent(&self, addresses: &[Address], time: Duration) {
        use daos_xstream::{Class, Spawn};
        if let Some(known) = self.connected(addresses) {
            let caller = self.clone();
            let probe = async move { caller.forget_if_silent(known.peer(), time).await };
            self.env().scheduler().spawn(Class::Service, "probe a connection", probe);
        }
    }

    /// Forgets a peer that is of no use any more.
    pub(super) fn forget(&self, peer: PeerId) {
        let mut peers = self.0.peers.borrow_mut();
        let place = peers.iter().find(|(_, other)| other.peer == peer).map(|(address, _)| address.clone());
        if let Some(address) = place {
            peers.remove(&address);
            drop(peers);
            self.0.losses.update(|losses| losses + 1);
            self.0.lost.notify_all();
            self.0.connections.disconnect(peer);
        }
    }

    /// How many connections it has given up.
    pub(super) fn losses(&self) -> u64 {
        self.0.losses.get()
    }

    /// Returns once it has given up more connections than `known`.
    pub(super) async fn until_more_losses(&self, known: u64) {
        while self.losses() == known {
            self.0.lost.notified().await;
        }
    }

    /// Forgets a peer unless it answers within `time`. One that does may serve other calls, or lead the services.
    #[boxed]
    pub(super) async fn forget_if_silent(&self, peer: PeerId, time: Duration) {
        // The question would wait behind calls that may take long for good reasons.
        if !self.endpoint().has_credit(peer) {
            return;
        }
        let call = Call { opcode: system::NULL, timeout: time, ..Call::default() };
        if !matches!(self.endpoint().call(peer, &call, &[]).await, Ok(_) | Err(RpcError::Refused { .. })) {
            self.forget(peer);
        }
    }

    /// One attempt at one of `addresses`.
    pub(super) async fn attempt(
        &self,
        addresses: &[Address],
        call: &Call,
        body: &[&[u8]],
    ) -> Result<Reply, RpcError> {
        let hold = self.connect_for(addresses, call).await?;
        let peer = hold.peer();
        self.judged(peer, self.endpoint().call(peer, call, body).await)
    }

    /// Whether anybody answers at one of `addresses`, whatever he says.
    pub async fn is_answered(&self, addresses: &[Address], call: Call) -> bool {
        let answer = self.attempt(addresses, &call, &[&control::encode(&())]).await;
        matches!(answer, Ok(_) | Err(RpcError::Refused { .. }))
    }

    async fn attempt_long(&self, addresses: &[Address], call: &Call, body: &[u8]) -> Result<Reply, RpcError> {
        let hold = self.connect_for(addresses, call).await?;
        let peer = hold.peer();
        self.judged(peer, long::call(self.endpoint(), peer, call, body).await)
    }

    async fn attempt_change(
        &self,
        addresses: &[Address],
        (call, deadline): (&Call, Time),
        body: &[&[u8]],
        ordered: &OrderedCall<'_, E>,
    ) -> Result<Reply, RpcError> {
        let hold = self.connect_for(addresses, call).await?;
        let peer = hold.peer();
        self.judged(peer, ordered.attempt(peer, &Call { flags: FLAG_REPEAT, ..*call }, body, deadline).await)
    }

    async fn attempt_with_room(
        &self,
        addresses: &[Address],
        call: &Call,
        body: &[u8],
    ) -> Result<Vec<u8>, RpcError> {
        let hold = self.connect_for(addresses, call).await?;
        let peer = hold.peer();
        self.judged(peer, long::call_with_room(self.endpoint(), peer, call, body).await)
    }

    /// Returns once another engine leads than the one that was asked, with what it says. The asked one may stand still, or work for
    /// long: others know.
    async fn another_leads(&self, engines: &[Vec<Address>], asked: usize, call: &Call) -> RpcError {
        let opcode = Opcode::new(module::MANAGEMENT, management::MEMBERS);
        // Who is hasty goes on to the next engine by himself.
        let is_target = call.opcode.module() == module::ENGINE && call.timeout > SILENCE;
        let mut silence = if is_target { SILENCE_OF_TARGETS } else { SILENCE };
        let request = MembersRequest { identity: self.config().identity, after: Some(u32::MAX) };
        let (clock, body) = (self.env().clock(), control::encode(&request));
        loop {
            clock.sleep_until(clock.now() + silence).await;
            let call = Call { opcode, timeout: silence, ..Call::default() };
            silence = SILENCE.min(silence * 2);
            for step in 1..engines.len() {
                let other = (asked + step) % engines.len();
                let is_leader = match self.attempt(&engines[other], &call, &[&body]).await {
                    Ok(_) => true,
                    Err(RpcError::Refused { status, .. }) if leads(status) => !status.retry_helps(),
                    Err(error) => match leader_named_by(&error, engines) {
                        Some(leader) if leader != asked => return error,
                        _ => false,
                    },
                };
                if is_leader {
                    let message = engines[other].first().map(Address::to_string).unwrap_or_default();
                    return RpcError::Refused { status: Status::NOT_LEADER, map_version: 0, message };
                }
            }
            // It may have started again and lead again. Then it is silent on this connection; over shared memory that would end.
            let far = engines.get(asked).into_iter().flatten().filter(|address| address.fabric() != "local");
            if let Some(known) = self.connected(far).filter(|_| engines.len() > 1) {
                self.forget_if_silent(known.peer(), SILENCE / 2).await;
            }
        }
    }

    fn judged<T>(&self, peer: PeerId, result: Result<T, RpcError>) -> Result<T, RpcError> {
        if let Err(error) = &result
            && let Verdict::Reconnect = judge(error)
        {
            self.forget(peer);
        }
        result
    }

    /// The longest body that reaches any peer.
    #[inline]
    pub(super) fn body_bytes_max(&self) -> usize {
        self.0.body_bytes_max.get()
    }

    /// Calls a control procedure, until it is answered. One of `engines` leads the services.
    pub async fn control<Request: Serialize, Answer: DeserializeOwned>(
        &self,
        engines: &[Vec<Address>],
        call: Call,
        request: &Request,
    ) -> Result<Answer, DsmError> {
        Ok(control::decode(&self.repeat(engines, call, &control::encode(request), None).await?)?)
    }

    /// A number for a request that must be applied once, however often it is repeated.
    pub(super) fn new_request(&self) -> u64 {
        self.env().rng().next_u64() | 1
    }

    /// Calls a control procedure whose change must not land after the caller has given it up. `number`: see [`Repeat::request`].
    pub(super) async fn change<Request: Serialize, Answer: DeserializeOwned>(
        &self,
        engines: &[Vec<Address>],
        call: Call,
        number: u64,
        request: &Request,
    ) -> Result<Answer, DsmError> {
        Ok(control::decode(&self.repeat_in_order(engines, call, number, &control::encode(request)).await?)?)
    }

    #[boxed]
    async fn repeat_in_order(
        &self,
        engines: &[Vec<Address>],
        call: Call,
        number: u64,
        body: &[u8],
    ) -> Result<Vec<u8>, DsmError> {
        let ordered = OrderedCall::begin(self.endpoint()).await;
        let result = self.repeat(engines, call, body, Some((number, &ordered))).await;
        if let Err(DsmError::TimedOut { .. }) = result {
            ordered.expire().await;
        }
        ordered.end();
        result
    }

    /// Returns the encoded answer, so that one copy of this code serves all procedures.
    #[boxed]
    async fn repeat(
        &self,
        engines: &[Vec<Address>],
        call: Call,
        body: &[u8],
        change: Option<(u64, &OrderedCall<'_, E>)>,
    ) -> Result<Vec<u8>, DsmError> {
        let (mut patience, mut silent) = (self.patience(), None);
        let mut unformatted = BTreeSet::new();
        // When the first attempt began that may have been applied.
        let mut in_doubt_since: Option<Time> = None;
        let wait = self.wait_of(call.opcode);
        loop {
            let call = Call { timeout: patience.attempt(), ..call };
            let route = self.route(engines, &call);
            let (engines, engine) = (&route.engines[..], route.next);
            let addresses = engines.get(engine).map_or(&[][..], |addresses| addresses);
            wait.asks(addresses);
            let attempt = async {
                match (change, call.opcode.module()) {
                    (Some((number, ordered)), _) => {
                        let deadline = patience.attempt_end();
                        let span_us =
                            in_doubt_since.map_or(0, |since| deadline.since(since).as_micros() as u64 + 1);
                        let repeat = Repeat { request: number.into(), span_us: span_us.into() };
                        self.attempt_change(addresses, (&call, deadline), &[repeat.as_bytes(), body], ordered)
                            .await
                    }
                    // Engines tell each other what may be longer than a message.
                    (None, module::ENGINE) => self.attempt_long(addresses, &call, body).await,
                    (None, _) => self.attempt(addresses, &call, &[body]).await,
                }
            };
            let answer = match race(attempt, self.until_led_elsewhere(&route, &call)).await {
                Either::First(answer) => self.heed(&route, answer).await,
                Either::Second(refusal) => Err(refusal),
            };
            let error = match answer {
                Ok(reply) => return Ok(reply.body().to_vec()),
                Err(RpcError::Refused { status: Status::TOO_LONG, .. })
                    if call.opcode.module() != module::ENGINE && change.is_none() =>
                {
                    match self.attempt_with_room(addresses, &call, body).await {
                        Ok(answer) => return Ok(answer),
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            wait.failed(&error);
            // Every other refusal may follow the change: a leader can lose its term before the change is settled.
            if !matches!(error, RpcError::Refused { status: Status::BUSY, .. }) {
                in_doubt_since.get_or_insert(patience.now);
            }
            let verdict = judge(&error);
            if let Some(remedy) = system::unformatted(&error) {
                unformatted.insert(engine);
                // Only an administrator can help now. Engines wait for that, and clients do not.
                if unformatted.len() == engines.len() && call.opcode.module() != module::ENGINE {
                    return Err(DsmError::Refused { status: Status::NOT_FORMATTED, message: remedy.into() });
                }
            } else {
                unformatted.clear();
            }
            let leads =
                unformatted.is_empty() && matches!(error, RpcError::Refused { status, .. } if leads(status));
            // Who has asked for one engine says nothing about who leads.
            if !leads && engines.len() > 1 {
                let named = leader_named_by(&error, engines);
                if !matches!(error, RpcError::Refused { .. }) {
                    silent = Some(engine);
                }
                // Others may not have noticed yet that a leader is gone.
                let next = named.filter(|named| silent.take_if(|silent| silent == named).is_none());
                self.turn_to(&route, next.unwrap_or(engine + 1));
            }
            match verdict {
                Verdict::Again | Verdict::Reconnect => {
                    patience.pause(error).await.map_err(|error| wait.named(error))?
                }
                Verdict::Final => return Err(DsmError::from_rpc(error)),
            }
        }
    }
}
