//! Messages between replicas, over RPC.
//!
//! # Invariant
//!
//! * A reply says that messages have arrived, and not what came of them: the algorithm has answers of its own. One that comes soon goes
//!   back with the reply, which halves the messages of a change.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::{Rc, Weak},
    time::Duration,
};

use daos_dsm::rpc::{
    contacts::ContactBook,
    control::{decode, encode},
    long,
};
use daos_xstream::{
    Address, Class, Clock, Env, PeerId, Spawn, join_all,
    rpc::{Call, Endpoint, Opcode, Reply, Request, Responder, RpcError, Service, Status, module},
};
use serde::{Deserialize, Serialize};

use super::{
    Carry, Founding, Group, Inquire,
    canaries::{ANY_SYSTEM, UNKNOWN_LEADER},
    numbers,
    standing::Standing,
};

/// The module's number.
const MODULE: u8 = module::REPLICA;
// Procedures 0 and 1 are retired.
/// Here are messages.
const MESSAGES: u8 = 2;
/// How far is this replica? The reply is a [`Stage`], and the generation.
const STAGE: u8 = 3;
/// What log has this replica? The request is the caller's generation and number, and the reply a [`Standing`].
const STANDING: u8 = 4;
/// Request and reply are the contacts of their senders. It follows messages whose reply had another stamp.
const CONTACTS: u8 = 5;
/// How often those are asked who are not as far.
const STAGE_INTERVAL: Duration = Duration::from_millis(20);
/// How often those who may have gone on without this replica are asked.
const LATER_INTERVAL: Duration = Duration::from_secs(1);
/// How long a replica has to take messages.
const TIMEOUT: Duration = Duration::from_secs(2);
/// For how long a reply waits for what the replica has to say. Meanwhile no other messages come from there.
const HELD_MAX: Duration = Duration::from_millis(100);
/// The same for a whole state.
const TIMEOUT_LONG: Duration = Duration::from_secs(60);

/// How far a founder of the group is. Each stage is on media before anybody hears of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// There is nothing of a replica here.
    New,
    /// There is one that has never taken part in anything.
    Founded,
    /// It takes part.
    Runs,
}

/// Brings messages to other replicas, and takes theirs.
pub struct Carrier<E: Env> {
    stage: Cell<Option<Stage>>,
    /// How often a single replica has taken the metadata over. Messages of another generation are refused.
    generation: Cell<u64>,
    endpoint: Endpoint<E>,
    addresses: RefCell<BTreeMap<u64, Vec<Address>>>,
    book: ContactBook,
    group: RefCell<Weak<Group<E>>>,
    /// Replies that wait, by the replica that gets them, with the number of each.
    held: RefCell<BTreeMap<u64, (u64, Responder<E>)>>,
    last_held: Cell<u64>,
}

impl<E: Env> Carrier<E> {
    /// The carrier of an endpoint.
    pub fn new(endpoint: &Endpoint<E>) -> Rc<Self> {
        Self::with_contacts(endpoint, ContactBook::default())
    }

    /// The same, which finds the replicas of a seated system in `book`.
    pub fn with_contacts(endpoint: &Endpoint<E>, book: ContactBook) -> Rc<Self> {
        let carrier = Rc::new(Self {
            stage: Cell::new(None),
            generation: Cell::new(0),
            endpoint: endpoint.clone(),
            addresses: RefCell::default(),
            book,
            group: RefCell::default(),
            held: RefCell::default(),
            last_held: Cell::new(0),
        });
        endpoint.register(Rc::new(Messages(carrier.clone())));
        carrier
    }

    /// Notes where a replica is.
    pub fn set_addresses(&self, replica: u64, addresses: Vec<Address>) {
        self.addresses.borrow_mut().insert(replica, addresses);
    }

    /// This replica takes part in everything from now on.
    pub fn run(&self, generation: u64) {
        self.generation.set(generation);
        self.stage.set(Some(Stage::Runs));
    }

    /// The generation in which it runs.
    pub fn generation(&self) -> u64 {
        self.generation.get()
    }

    /// Whether the engine of another founder answers, whatever it says.
    pub async fn is_anybody_there(&self, founding: &Founding) -> bool {
        let others = founding.voters.iter().filter(|other| **other != founding.replica);
        let answers = join_all(others.map(|other| self.ask(*other, STAGE, &[]))).await;
        answers.iter().any(|answer| matches!(answer, Ok(_) | Err(RpcError::Refused { .. })))
    }

    /// Whether somebody takes part in a later generation than this one.
    pub async fn is_later_there(&self, founding: &Founding, own: u64) -> bool {
        let others = founding.voters.iter().filter(|other| **other != founding.replica);
        let stages = join_all(others.map(|other| self.stage_of(*other))).await;
        stages.into_iter().flatten().any(|(stage, theirs)| stage == Stage::Runs && theirs > own)
    }

    /// Returns when that is so.
    pub async fn wait_for_later(&self, founding: &Founding, own: u64) {
        let clock = self.endpoint.env().clock();
        while !self.is_later_there(founding, own).await {
            clock.sleep_until(clock.now() + LATER_INTERVAL).await;
        }
    }

    /// Others have gone on without this replica.
    pub fn leave_behind(&self) {
        self.stage.set(None);
        if let Some(group) = self.group.borrow().upgrade() {
            group.leave_behind();
        }
    }

    /// Says how far this founder is, and returns when all of them are as far: true.
    ///
    /// A founder takes part when all have founded. So one that has nothing, and finds another that takes part, has lost what it had, and
    /// must not vote again under the same number: false.
    pub async fn wait_for_founders(&self, founding: &Founding, stage: Stage) -> bool {
        self.stage.set(Some(stage));
        let clock = self.endpoint.env().clock();
        loop {
            let others = founding.voters.iter().filter(|other| **other != founding.replica);
            let stages = join_all(others.map(|other| self.stage_of(*other))).await;
            if stage == Stage::New && stages.iter().flatten().any(|(theirs, _)| *theirs == Stage::Runs) {
                return false;
            }
            if stages.iter().all(|theirs| theirs.is_some_and(|(theirs, _)| theirs >= stage)) {
                return true;
            }
            clock.sleep_until(clock.now() + STAGE_INTERVAL).await;
        }
    }

    /// Where a replica is. One that has taken the place of another is where that one was: their numbers differ by a multiple of all.
    fn addresses_of(&self, replica: u64) -> Vec<Address> {
        if let Some(contacts) = self.book.seated() {
            let seat = contacts.seats.iter().find(|seat| seat.replica == Some(replica));
            if seat.is_some() || numbers::is_of_seat(replica) {
                return seat.map(|seat| seat.addresses.clone()).unwrap_or_default();
            }
        }
        let addresses = self.addresses.borrow();
        let founder = || replica.checked_sub(1)?.checked_rem(addresses.len() as u64).map(|place| place + 1);
        let known = addresses.get(&replica).or_else(|| addresses.get(&founder()?));
        known.cloned().unwrap_or_default()
    }

    /// A call to a replica. It names the system, unless both are in the places of founders, which may not know that name yet.
    fn call_to(&self, replica: u64, procedure: u8, timeout: Duration) -> Call {
        let own = self.group.borrow().upgrade().map_or(0, |group| group.replica);
        let system = self
            .book
            .seated()
            .filter(|_| numbers::is_of_seat(own.max(replica)))
            .map(|contacts| contacts.system);
        Call {
            opcode: Opcode::new(MODULE, procedure),
            timeout,
            handle: system.unwrap_or_default(),
            ..Call::default()
        }
    }

    /// Exchanges contacts with a replica that has others. It could not answer a leader of whose seat it has not heard.
    async fn exchange_contacts(&self, replica: u64, stamp: u32) {
        if let Some(own) = self.book.seated().filter(|own| own.stamp() != stamp)
            && !self.endpoint.env().has_defect(UNKNOWN_LEADER)
            && let Ok(reply) = self.ask(replica, CONTACTS, &[&encode(&*own)]).await
            && let Ok(Some(theirs)) = decode(reply.body())
        {
            self.book.learn(theirs);
        }
    }

    async fn stage_of(&self, replica: u64) -> Option<(Stage, u64)> {
        decode(self.ask(replica, STAGE, &[]).await.ok()?.body()).ok()
    }

    /// How the replica `own` asks the others for their standing.
    pub(super) fn inquire(self: &Rc<Self>, own: u64) -> Inquire {
        let carrier = self.clone();
        Box::new(move |replica| {
            let carrier = carrier.clone();
            Box::pin(async move {
                let there = carrier.addresses_of(replica);
                if !there.is_empty() && there == carrier.addresses_of(own) {
                    return Some(Standing::Absent);
                }
                let reply =
                    carrier.ask(replica, STANDING, &[&encode(&(carrier.generation.get(), own))]).await;
                decode(reply.ok()?.body()).ok()
            })
        })
    }

    fn tell_standing(&self, request: &[u8], responder: Responder<E>) {
        let Ok((generation, caller)) = decode(request) else {
            return responder.fail(Status::INVALID, "the request names no replica");
        };
        let standing = match (self.group.borrow().upgrade(), self.stage.get()) {
            (Some(group), _) => group.standing(generation, caller),
            (None, Some(Stage::New | Stage::Founded)) => Standing::Absent,
            (None, _) => return responder.fail(Status::TRY_AGAIN, "the engine is starting"),
        };
        responder.reply(&[&encode(&standing)]);
    }

    async fn ask(&self, replica: u64, procedure: u8, body: &[&[u8]]) -> Result<Reply, RpcError> {
        let addresses = self.addresses_of(replica);
        for address in &addresses {
            let Ok(peer) = self.endpoint.connect(address).await else { continue };
            let call = self.call_to(replica, procedure, TIMEOUT);
            match self.endpoint.call(peer, &call, body).await {
                Err(RpcError::TimedOut | RpcError::Fabric(_)) => self.endpoint.disconnect(peer),
                answer => return answer,
            }
        }
        Err(RpcError::TimedOut)
    }

    /// Gives what arrives to this replica.
    pub fn serve(&self, group: &Rc<Group<E>>) {
        *self.group.borrow_mut() = Rc::downgrade(group);
    }

    /// There is no replica here any more.
    pub fn vacate(&self) {
        self.group.take();
    }

    /// The way to the others, for the replica.
    pub fn carry(self: &Rc<Self>) -> Carry {
        let carrier = self.clone();
        Rc::new(move |to, messages| {
            let carrier = carrier.clone();
            let bytes = encode(&(carrier.generation.get(), messages));
            Box::pin(async move { carrier.go_back(to, &bytes) || carrier.bring(to, &bytes).await })
        })
    }

    /// Sends messages with a reply that waits for them, if there is one.
    fn go_back(&self, to: u64, bytes: &[u8]) -> bool {
        let Some((_, responder)) = self.held.borrow_mut().remove(&to) else { return false };
        let fits = responder.is_wanted() && bytes.len() <= responder.body_bytes_max();
        responder.reply(&[if fits { bytes } else { &[] }]);
        fits
    }

    async fn bring(&self, to: u64, bytes: &[u8]) -> bool {
        let addresses = self.addresses_of(to);
        for address in &addresses {
            let Ok(peer) = self.endpoint.connect(address).await else { continue };
            match self.bring_to(to, peer, bytes).await {
                Ok(()) => return true,
                // Somebody is there, and others use that connection, too.
                Err(RpcError::Refused { .. }) => return false,
                Err(_) => self.endpoint.disconnect(peer),
            }
        }
        false
    }

    async fn bring_to(&self, to: u64, peer: PeerId, bytes: &[u8]) -> Result<(), RpcError> {
        let timeout = if bytes.len() <= self.endpoint.body_bytes_max() { TIMEOUT } else { TIMEOUT_LONG };
        let call = self.call_to(to, MESSAGES, timeout);
        match long::call(&self.endpoint, peer, &call, bytes).await {
            Ok(reply) => {
                if !reply.body().is_empty() {
                    // What makes no sense does not matter: it is asked for again.
                    let _ = self.take(reply.body());
                }
                self.exchange_contacts(to, reply.map_version()).await;
                Ok(())
            }
            Err(RpcError::Refused { status: Status::NOT_PERMITTED, .. }) => {
                // Messages begin with their generation. A late refusal does not concern the successor of their sender.
                if bytes.starts_with(&encode(&self.generation.get())) {
                    self.leave_behind();
                }
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Hands messages to the replica, if there is one. Returns who waits for an answer.
    fn take(&self, bytes: &[u8]) -> Result<Option<u64>, (Status, &'static str)> {
        let group = self.group.borrow().upgrade();
        let group = group.ok_or((Status::TRY_AGAIN, "there is no replica of the metadata here"))?;
        let (generation, messages): (u64, Vec<Vec<u8>>) =
            decode(bytes).map_err(|_| (Status::INVALID, "these are no messages"))?;
        if generation < self.generation.get() {
            return Err((Status::NOT_PERMITTED, "the system has gone on without this copy of the metadata"));
        }
        if generation != self.generation.get() {
            return Ok(None);
        }
        // All of them have to be taken.
        Ok(messages.iter().fold(None, |waits, message| group.receive(message).or(waits)))
    }

    fn answer(self: &Rc<Self>, bytes: &[u8], responder: Responder<E>) {
        match self.take(bytes) {
            Ok(Some(from)) => self.hold(from, responder),
            Ok(None) => responder.reply(&[]),
            Err((status, text)) => responder.fail(status, text),
        }
    }

    /// Keeps a reply for what this replica is about to say.
    fn hold(self: &Rc<Self>, to: u64, responder: Responder<E>) {
        let number = self.last_held.get() + 1;
        self.last_held.set(number);
        let earlier = self.held.borrow_mut().insert(to, (number, responder));
        if let Some((_, earlier)) = earlier {
            earlier.reply(&[]);
        }
        let (carrier, env) = (self.clone(), self.endpoint.env().clone());
        self.endpoint.env().scheduler().spawn(Class::Service, "held reply", async move {
            env.clock().sleep_until(env.clock().now() + HELD_MAX).await;
            let is_it = carrier.held.borrow().get(&to).is_some_and(|held| held.0 == number);
            let late = is_it.then(|| carrier.held.borrow_mut().remove(&to)).flatten();
            if let Some((_, responder)) = late {
                responder.reply(&[]);
            }
        });
    }
}

struct Messages<E: Env>(Rc<Carrier<E>>);

impl<E: Env> Service<E> for Messages<E> {
    fn module(&self) -> u8 {
        MODULE
    }

    fn name(&self) -> &'static str {
        "replica"
    }

    fn procedures(&self) -> &'static [(u8, &'static str)] {
        &[(MESSAGES, "messages"), (STAGE, "stage"), (STANDING, "standing"), (CONTACTS, "contacts")]
    }

    fn call(&self, request: Request<'_>, responder: Responder<E>) {
        if !responder.credentials().is_some_and(|who| who.is_engine) {
            return responder.fail(Status::ACCESS_DENIED, "only engines of this system may ask this");
        }
        let book = &self.0.book;
        if !book.is_of(request.handle()) && !self.0.endpoint.env().has_defect(ANY_SYSTEM) {
            return responder.fail(Status::NOT_FOUND, "this engine belongs to another system");
        }
        responder.set_map_version(book.stamp());
        match (request.procedure(), self.0.stage.get()) {
            (CONTACTS, _) => {
                let Ok(theirs) = decode(request.body) else {
                    return responder.fail(Status::INVALID, "these are no contacts");
                };
                book.learn(theirs);
                return responder.reply(&[&encode(&book.seated().as_deref())]);
            }
            (MESSAGES, _) => {}
            (STANDING, _) => return self.0.tell_standing(request.body, responder),
            (STAGE, Some(stage)) => {
                return responder.reply(&[&encode(&(stage, self.0.generation.get()))]);
            }
            (STAGE, None) => return responder.fail(Status::TRY_AGAIN, "the engine is starting"),
            _ => return responder.fail(Status::NO_SUCH_PROCEDURE, ""),
        }
        let (carrier, flags, bytes) = (self.0.clone(), request.flags(), request.body.to_vec());
        if flags == 0 {
            return carrier.answer(&bytes, responder);
        }
        self.0.endpoint.env().scheduler().spawn(Class::Service, "long messages", async move {
            match long::body(carrier.endpoint.env(), flags, bytes, &responder).await {
                Ok(bytes) => carrier.answer(&bytes, responder),
                Err(status) => responder.fail(status, "the messages could not be read"),
            }
        });
    }
}
