//! The other engines of a system, as one xstream reaches them.
//!
//! # Invariants
//!
//! * An order says who leads, by its term, and for which start of the engine it is meant. So what comes late does nothing.
//! * An order has a number, so that its target does it once, and not when it comes late.
//! * Who is being taken in gets orders about that, and no others.
//! * Whoever does not answer is asked again for a while. Then the caller hears so, and knows nothing about what was done.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    access::Identity,
    client::{Caller, ClientConfig, DsmError},
    pool_map::TargetId,
    rpc::{
        contacts::{Contact, ContactBook, Contacts, Directions},
        engine::{LEASE_WAITED, OrderNumber, TimeTold, Told, procedure},
        hosting::VpoolName,
        module,
        target::{Answer, Order},
    },
    timeline::difference,
};
use daos_xstream::{
    Address, Clock, Either, Env, Time, join_all, race,
    rpc::{Call, Endpoint, Opcode, Status},
    sync::Notify,
    timeout,
};
use serde::{Serialize, de::DeserializeOwned};
use uuid::Uuid;

use crate::refusal::Refusal;

pub mod gathering;
mod relay;
mod slow;
mod unreached;

use relay::Gathered;
use slow::SlowPlaces;
use unreached::Unreached;

/// How long an engine may be silent before who waits for it hears so.
const PATIENCE: Duration = Duration::from_secs(10);
const ATTEMPT: Duration = Duration::from_secs(5);
/// The same for an engine that says that it is there. It has to find the next leader before its lease ends.
const HASTE: Duration = Duration::from_millis(300);

/// What is known of an engine.
#[derive(Clone, Debug)]
struct Known {
    life: Uuid,
    targets: Vec<Vec<Address>>,
    /// It has been taken in.
    is_in: bool,
}

/// Where the metadata replicas of a system are found.
#[derive(Clone, Copy)]
pub struct Directory<'a> {
    /// The addresses of the engines that the server file names.
    pub replicas: &'a [Vec<Address>],
    /// The place of this engine among them.
    pub own: Option<usize>,
    /// What this engine has learned since.
    pub contacts: &'a ContactBook,
}

/// The other engines.
pub struct Engines<E: Env> {
    caller: Caller<E>,
    /// For [`HASTE`].
    hasty: Caller<E>,
    /// The engines of the server file, and those of them that this xstream calls.
    founders: Contacts,
    listed: Vec<Vec<Address>>,
    book: ContactBook,
    /// The rank of this engine, on its first xstream.
    own: Option<u32>,
    known: RefCell<BTreeMap<u32, Known>>,
    /// The term in which this engine leads, or has led last, and since when.
    term: Cell<u64>,
    since: Cell<Time>,
    /// For how long of that term the leases of earlier leaders may run.
    unsettled_for: Cell<Duration>,
    /// Told when an engine is taken for gone, and when one has started again.
    changed: Notify,
    unreached: Unreached,
    gathered: Gathered,
    slow: SlowPlaces,
    /// Orders of this term, by target.
    orders: RefCell<BTreeMap<TargetId, Orders>>,
}

/// Orders that a target gets.
#[derive(Default)]
struct Orders {
    last: u64,
    /// They have no answer yet.
    under_way: BTreeSet<u64>,
}

/// An order that has no answer yet, and was not given up. That ends when this is dropped.
pub struct Numbered<'a, E: Env> {
    engines: &'a Engines<E>,
    target: TargetId,
    number: OrderNumber,
}

impl<E: Env> Numbered<'_, E> {
    /// Its number.
    pub fn number(&self) -> OrderNumber {
        self.number
    }
}

impl<E: Env> Drop for Numbered<'_, E> {
    fn drop(&mut self) {
        if self.number.term == self.engines.term()
            && let Some(orders) = self.engines.orders.borrow_mut().get_mut(&self.target)
        {
            orders.under_way.remove(&self.number.number);
        }
    }
}

impl<E: Env> Engines<E> {
    /// Engines that are reached through `endpoint`.
    pub fn new(endpoint: &Endpoint<E>, replicas: Vec<Vec<Address>>) -> Rc<Self> {
        Self::of(
            endpoint,
            Directory { replicas: &replicas, own: None, contacts: &ContactBook::default() },
            None,
        )
    }

    /// The engines of a system. The first xstream names its `own` rank, because it does not call itself.
    pub fn of(endpoint: &Endpoint<E>, system: Directory<'_>, own: Option<u32>) -> Rc<Self> {
        let caller = |config| {
            let caller = Caller::new(endpoint.clone(), config);
            caller.share_contacts(system.contacts, own);
            caller
        };
        let listed = system
            .replicas
            .iter()
            .enumerate()
            .filter(|(place, _)| own.is_none() || Some(*place) != system.own);
        let config = ClientConfig {
            attempt_timeout: ATTEMPT,
            call_timeout: PATIENCE,
            ..ClientConfig::new(Identity { uid: 0, gid: 0 })
        };
        let hasty = ClientConfig { attempt_timeout: HASTE, call_timeout: 3 * HASTE, ..config.clone() };
        Rc::new(Self {
            caller: caller(config),
            hasty: caller(hasty),
            founders: Contacts::of_founders(system.replicas),
            listed: listed.map(|(_, addresses)| over_network(addresses)).collect(),
            book: system.contacts.clone(),
            own,
            known: RefCell::default(),
            term: Cell::new(0),
            since: Cell::new(Time::NEVER),
            unsettled_for: Cell::new(LEASE_WAITED),
            changed: Notify::new(),
            unreached: Unreached::default(),
            gathered: Gathered::default(),
            slow: SlowPlaces::default(),
            orders: RefCell::default(),
        })
    }

    /// Leads from now on, in this term. Nothing is known of any engine.
    pub fn lead(&self, term: u64) {
        self.term.set(term);
        self.since.set(self.caller.env().clock().now());
        self.known.borrow_mut().clear();
        self.orders.borrow_mut().clear();
    }

    /// Gives the next order to a target its number.
    pub fn number(&self, target: TargetId) -> Numbered<'_, E> {
        let mut all = self.orders.borrow_mut();
        let orders = all.entry(target).or_default();
        orders.last += 1;
        orders.under_way.insert(orders.last);
        let oldest = orders.under_way.first().copied().unwrap_or(orders.last);
        let number = OrderNumber { term: self.term(), number: orders.last, oldest };
        Numbered { engines: self, target, number }
    }

    /// Takes an engine for gone.
    pub fn lose(&self, rank: u32) {
        self.known.borrow_mut().remove(&rank);
        self.changed.notify_all();
    }

    /// Completes when an engine is taken for gone.
    pub async fn until_lost(&self, rank: u32) {
        while !self.is_lost(rank) {
            self.changed.notified().await;
        }
    }

    /// Completes when an engine has begun another life than this one: what it was asked before will not be answered.
    async fn until_another_life(&self, rank: u32, life: Uuid) {
        while self.known.borrow().get(&rank).is_none_or(|known| known.life == life) {
            self.changed.notified().await;
        }
    }

    /// Whether an engine surely serves nobody: this engine has led for longer than any lease, and has not taken it in.
    pub fn is_out(&self, rank: u32) -> bool {
        !self.is_in(rank) && self.is_settled()
    }

    /// The same of one that is not even about to be taken in.
    pub fn is_lost(&self, rank: u32) -> bool {
        !self.known.borrow().contains_key(&rank) && self.is_settled()
    }

    /// Whether an engine has been taken in.
    pub fn is_in(&self, rank: u32) -> bool {
        self.known.borrow().get(&rank).is_some_and(|known| known.is_in)
    }

    /// An engine has been taken in.
    pub fn admit(&self, rank: u32) {
        if let Some(known) = self.known.borrow_mut().get_mut(&rank) {
            known.is_in = true;
        }
    }

    /// Whether this engine has led for longer than any lease: who is there has been heard.
    pub fn is_settled(&self) -> bool {
        self.caller.env().clock().now().since(self.since.get()) > self.unsettled_for.get()
    }

    /// Notes for how long of this term the leases of earlier leaders may run.
    pub fn settle_after(&self, waited: Duration) {
        self.unsettled_for.set(waited);
    }

    /// The term in which this engine leads, or has led last.
    pub fn term(&self) -> u64 {
        self.term.get()
    }

    /// Notes where an engine is that is to be taken in.
    pub fn learn(&self, rank: u32, life: Uuid, targets: Vec<Vec<Address>>) {
        let before =
            self.known.borrow_mut().insert(rank, Known { life, targets: targets.clone(), is_in: false });
        if before.is_none_or(|before| before.life != life) {
            targets.iter().for_each(|addresses| self.check_connection(addresses));
            self.changed.notify_all();
        }
    }

    /// Ends the connection to an xstream unless it answers soon. An engine that has started again is silent on it.
    pub fn check_connection(&self, addresses: &[Address]) {
        self.caller.hang_up_if_silent(addresses, HASTE);
    }

    /// Gives an order to a target of another engine, and returns its answer.
    pub async fn ask(self: &Rc<Self>, target: TargetId, order: Order) -> Result<Answer, Refusal> {
        let silent = || Refusal::new(Status::TRY_AGAIN, format!("engine {} is not there", target.rank));
        let known = self.known.borrow().get(&target.rank).cloned().ok_or_else(silent)?;
        let addresses = known.targets.get(target.index as usize).cloned().unwrap_or_default();
        let term = self.term();
        let _place = self.place_of_order(target, &order).await?;
        if term != self.term() {
            return Err(Refusal::new(Status::NOT_LEADER, "the term has ended while the order waited"));
        }
        let numbered = self.number(target);
        let told = Told { number: numbered.number(), life: known.life, order };
        let place = std::slice::from_ref(&addresses);
        let answer = async {
            if let Some(answer) = self.ask_through_relay(target, &addresses, &told).await {
                return Ok(answer);
            }
            let answer = self.call(&self.caller, Some(target), place, procedure::ORDER, &told);
            self.patiently(&addresses, answer).await
        };
        match race(self.until_another_life(target.rank, known.life), answer).await {
            Either::First(()) => {
                Err(Refusal::new(Status::TRY_AGAIN, format!("engine {} has started again", target.rank)))
            }
            Either::Second(answer) => answer,
        }
    }

    /// Tells a target of another engine something about a transaction of both.
    pub async fn ask_target(
        self: &Rc<Self>,
        target: TargetId,
        addresses: Vec<Address>,
        order: Order,
    ) -> Result<Answer, Refusal> {
        let place = std::slice::from_ref(&addresses);
        let answer = self.call(&self.caller, Some(target), place, procedure::PEER, &order);
        self.patiently(&addresses, answer).await
    }

    /// The same to the primary of a vpool.
    pub async fn ask_vpool(
        self: &Rc<Self>,
        vpool: VpoolName,
        addresses: Vec<Address>,
        order: Order,
    ) -> Result<Answer, Refusal> {
        let (place, request) = (std::slice::from_ref(&addresses), (vpool, order));
        let answer = self.call(&self.caller, None, place, procedure::HOSTED_PEER, &request);
        self.patiently(&addresses, answer).await
    }

    /// Where the leader of the services is, as far as this engine knows.
    pub fn leader(&self) -> Option<Address> {
        self.hasty.presumed_leader(&self.listed).into_iter().next()
    }

    /// What this engine has learned of the metadata's seats.
    pub fn book(&self) -> &ContactBook {
        &self.book
    }

    /// The same, or what its server file says.
    pub fn contacts(&self) -> Contacts {
        self.book.get().as_deref().unwrap_or(&self.founders).clone()
    }

    /// Asks all known engines for their contacts.
    pub async fn search(&self) -> Vec<Directions> {
        self.caller.search(&self.listed).await
    }

    /// For the leader: the absent engines among its contacts at whose address the leader of another system answers.
    pub async fn foreign_ranks(&self) -> Vec<u32> {
        let Some(known) = self.book.seated() else { return Vec::new() };
        let (clock, mut absent) = (self.caller.env().clock(), [&known.seats[..], &known.others[..]].concat());
        absent.retain(|contact| Some(contact.rank) != self.own && !self.is_in(contact.rank));
        let ask = async |contact: Contact| {
            let asked = self.hasty.ask_for_contacts(&contact.addresses, HASTE);
            let answer = timeout(clock, clock.now() + 2 * HASTE, asked).await.ok()??;
            (answer.leads && answer.contacts.system != known.system).then_some(contact.rank)
        };
        join_all(absent.into_iter().map(&ask)).await.into_iter().flatten().collect()
    }

    /// The other engines that keep the metadata.
    fn replicas(&self) -> Vec<Vec<Address>> {
        let Some(contacts) = self.book.get() else { return self.listed.clone() };
        contacts
            .seats
            .iter()
            .filter(|seat| Some(seat.rank) != self.own)
            .map(|seat| seat.addresses.clone())
            .collect()
    }

    /// Asks whoever leads the services.
    pub async fn ask_leader<Request: Serialize, Reply: DeserializeOwned>(
        &self,
        procedure: u8,
        request: &Request,
    ) -> Result<Reply, Refusal> {
        let is_hasty = {
            use procedure::{HOLDERS, JOIN, LEAVE};
            matches!(procedure, HOLDERS | JOIN | LEAVE)
        };
        let caller = if is_hasty { &self.hasty } else { &self.caller };
        self.call_leader(caller, procedure, request).await
    }

    /// The same, but waits for a slow leader until another one leads.
    pub async fn ask_leader_patiently<Request: Serialize, Reply: DeserializeOwned>(
        &self,
        procedure: u8,
        request: &Request,
    ) -> Result<Reply, Refusal> {
        self.call_leader(&self.caller, procedure, request).await
    }

    /// The same, but soon gives up on a leader that is silent.
    pub async fn ask_leader_hastily<Request: Serialize, Reply: DeserializeOwned>(
        &self,
        procedure: u8,
        request: &Request,
    ) -> Result<Reply, Refusal> {
        self.call_leader(&self.hasty, procedure, request).await
    }

    /// How far ahead of this engine's clock epochs are for the other engines that have replicas, in milliseconds; 0 for who does not know.
    /// By rank. Left out is who does not answer within `way`.
    pub async fn times(&self, way: Duration) -> BTreeMap<u32, u64> {
        self.times_of(&self.replicas(), way).await
    }

    /// The same for the engines at these addresses.
    pub async fn times_of(&self, engines: &[Vec<Address>], way: Duration) -> BTreeMap<u32, u64> {
        let clock = self.caller.env().clock();
        let asked = engines.iter().map(async |addresses| {
            let asked = clock.now();
            let told =
                self.call(&self.hasty, None, std::slice::from_ref(addresses), procedure::TIME, &()).await;
            let TimeTold { rank, epoch_us } = told.ok()?;
            let (now, took) = (clock.now(), clock.now().since(asked));
            let then_us = now.0 / 1000 - took.as_micros() as u64 / 2;
            // That it has no time needs no precision.
            (took <= way || epoch_us == 0).then(|| (rank, epoch_us.saturating_sub(then_us) / 1000))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// By rank, how far the wall clocks of the other engines with replicas are ahead of this engine's monotonic clock, in milliseconds.
    /// Engines that do not answer soon are left out.
    pub async fn wall_clocks(&self) -> BTreeMap<u32, i64> {
        let clock = self.caller.env().clock();
        let replicas = self.replicas();
        let asked = replicas.iter().map(async |addresses| {
            let asked = clock.now();
            let told =
                self.call(&self.hasty, None, std::slice::from_ref(addresses), procedure::WALL_CLOCK, &());
            let Either::First(Ok((rank, wall_ms))) = race(told, clock.sleep_until(asked + HASTE)).await
            else {
                return None;
            };
            // This engine may have been frozen while the answer waited.
            let now = clock.now();
            (now.since(asked) <= HASTE)
                .then(|| (rank, difference(wall_ms, asked.0.midpoint(now.0) / 1_000_000)))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn call_leader<Request: Serialize, Reply: DeserializeOwned>(
        &self,
        caller: &Caller<E>,
        procedure: u8,
        request: &Request,
    ) -> Result<Reply, Refusal> {
        let handle = self.book.seated().map_or(Uuid::max(), |contacts| contacts.system);
        let call = Call { opcode: Opcode::new(module::ENGINE, procedure), handle, ..Call::default() };
        caller.control(&self.listed, call, request).await.map_err(refusal_of)
    }

    async fn call<Request: Serialize, Reply: DeserializeOwned>(
        &self,
        caller: &Caller<E>,
        target: Option<TargetId>,
        engines: &[Vec<Address>],
        procedure: u8,
        request: &Request,
    ) -> Result<Reply, Refusal> {
        let mut call = Call { opcode: Opcode::new(module::ENGINE, procedure), ..Call::default() };
        if let Some(target) = target {
            // Whoever else answers at that address refuses: engines know each other by one key.
            (call.rank, call.target) = (target.rank, target.index);
        }
        let engines: Vec<_> = engines.iter().map(|addresses| over_network(addresses)).collect();
        caller.control(&engines, call, request).await.map_err(refusal_of)
    }
}

fn refusal_of(error: DsmError) -> Refusal {
    match error {
        DsmError::Refused { status, message } if !message.is_empty() => Refusal::new(status, message),
        error => Refusal::new(error.status(), error.to_string()),
    }
}

/// Other engines are reached over the network. On shared memory nothing tells an engine from a user, and the same address leads to another
/// engine on every node.
pub fn over_network(addresses: &[Address]) -> Vec<Address> {
    addresses.iter().filter(|address| address.fabric() != "local").cloned().collect()
}
