//! Which engines a caller asks for the services: those that it was given, until it has learned the system's contacts.
//!
//! # Invariant
//!
//! * Calls go to the seats only. All other engines are asked for contacts side by side, so those that are gone cost no time.

use std::{
    borrow::Cow,
    cell::{Cell, RefCell},
    sync::Arc,
    time::Duration,
};

use daos_xstream::{
    Address, Class, Clock, Defect, Either, Env, Fabric, Spawn, Time, boxed, join_all, race,
    rpc::{Call, Opcode, Reply, RpcError, Status},
    sync::Notify,
    timeout,
};

use super::{Caller, SILENCE, leads};
use crate::rpc::{
    contacts::{ALONE, Contact, ContactBook, Contacts, Directions},
    control, management, module,
};

/// A canary: a client takes the answers of another system that runs at the address of a seat.
pub const FOREIGN_ANSWER: Defect = Defect::Named("foreign-answer");

/// How long the presumed leader may be silent, before a search and within it.
const PATIENCE: Duration = Duration::from_millis(250);
/// How long the others have to answer.
const SEARCH_MAX: Duration = Duration::from_secs(1);
/// The least time from one search to the next.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// One search asks so many of the given engines. The next one goes on behind them.
const GIVEN_AT_ONCE: usize = 16;

/// Opens the network if it can, and returns the rank of the engine on this machine.
type Opener = Box<dyn Fn() -> Option<u32>>;

#[derive(Default)]
pub(super) struct Routing {
    book: RefCell<ContactBook>,
    /// The engine that is not to be asked, because the caller is its first xstream.
    own: Cell<Option<u32>>,
    /// It searches also before it has contacts.
    is_wary: Cell<bool>,
    /// The presumed leader. An index would not outlast new contacts.
    leader: RefCell<Vec<Address>>,
    /// The last stamp for which contacts were fetched.
    fetched: Cell<u32>,
    next_search: Cell<Time>,
    next_given: Cell<usize>,
    /// A search has found the leader, or the first contacts.
    found: Notify,
    opener: RefCell<Option<Opener>>,
    /// What the opener has returned.
    home: Cell<Option<u32>>,
}

/// The engines for one attempt.
pub(super) struct Route<'a> {
    given: &'a [Vec<Address>],
    is_to_leader: bool,
    contacts: Option<Arc<Contacts>>,
    pub engines: Cow<'a, [Vec<Address>]>,
    /// The one to ask.
    pub next: usize,
}

impl Route<'_> {
    fn asked(&self) -> &[Address] {
        self.engines.get(self.next).map_or(&[], |addresses| addresses)
    }
}

fn overlap(one: &[Address], other: &[Address]) -> bool {
    one.iter().any(|address| other.contains(address))
}

fn not_leader(message: String) -> RpcError {
    RpcError::Refused { status: Status::NOT_LEADER, map_version: 0, message }
}

impl<E: Env> Caller<E> {
    /// Keeps its contacts in an engine's book, and never asks the seat of rank `own`.
    pub fn share_contacts(&self, book: &ContactBook, own: Option<u32>) {
        self.0.routing.book.replace(book.clone());
        self.0.routing.own.set(own);
    }

    /// Says that the given engines come from a file, and may be gone.
    pub fn expect_old_addresses(&self) {
        self.0.routing.is_wary.set(true);
    }

    /// For a client of a lone engine: `open` is called once that answers as a member of a system, until it returns that engine's rank.
    pub fn open_network_with(&self, open: impl Fn() -> Option<u32> + 'static) {
        self.0.routing.opener.replace(Some(Box::new(open)));
    }

    fn open_network(&self) {
        let routing = &self.0.routing;
        if let (None, Some(open)) = (routing.home.get(), &*routing.opener.borrow()) {
            let before = self.env().fabric().message_bytes_max();
            routing.home.set(open());
            self.0.body_bytes_max.update(|bytes| bytes - (before - self.env().fabric().message_bytes_max()));
        }
    }

    /// Whether an engine is on this machine, for a client that began with a lone one.
    pub(super) fn may_be_near(&self, rank: u32) -> bool {
        self.0.routing.home.get().is_none_or(|home| home == rank)
    }

    /// The addresses of the engine that is asked next.
    pub fn presumed_leader(&self, given: &[Vec<Address>]) -> Vec<Address> {
        self.route_among(given, true).asked().to_vec()
    }

    pub(super) fn route<'a>(&self, given: &'a [Vec<Address>], call: &Call) -> Route<'a> {
        let is_to_leader = match call.opcode.module() {
            module::MANAGEMENT | module::POOL | module::CONTAINER => true,
            // Calls for the leader name their system.
            module::ENGINE => !call.handle.is_nil(),
            _ => false,
        };
        self.route_among(given, is_to_leader)
    }

    fn route_among<'a>(&self, given: &'a [Vec<Address>], is_to_leader: bool) -> Route<'a> {
        let routing = &self.0.routing;
        let contacts = if is_to_leader { routing.book.borrow().get() } else { None };
        let (mut engines, mut next) = (Cow::Borrowed(given), None);
        if let Some(contacts) = &contacts {
            // These cannot be matched with a seat, and fail at once if they are gone.
            let local =
                given.iter().filter(|all| !all.is_empty() && all.iter().all(|one| one.fabric() == "local"));
            let nearest = |seat: &Contact| {
                given.iter().find(|all| overlap(all, &seat.addresses)).unwrap_or(&seat.addresses).clone()
            };
            let seats = contacts.seats.iter().filter(|seat| Some(seat.rank) != routing.own.get());
            engines = local.cloned().chain(seats.map(nearest)).collect();
            next = engines.iter().position(|addresses| overlap(addresses, &routing.leader.borrow()));
        }
        let next = next.unwrap_or(self.0.leader.get() % engines.len().max(1));
        Route { given, is_to_leader, contacts, engines, next }
    }

    /// Asks another engine of the route next.
    pub(super) fn turn_to(&self, route: &Route<'_>, next: usize) {
        self.0.leader.set(next);
        if route.contacts.is_some() {
            self.0.routing.leader.replace(route.engines[next % route.engines.len()].clone());
        }
    }

    /// Learns what the outcome of an attempt says about the contacts.
    pub(super) async fn heed(
        &self,
        route: &Route<'_>,
        answer: Result<Reply, RpcError>,
    ) -> Result<Reply, RpcError> {
        if !route.is_to_leader {
            return answer;
        }
        let routing = &self.0.routing;
        let (stamp, is_leader) = match &answer {
            Ok(reply) => (reply.map_version(), true),
            Err(RpcError::Refused { map_version, status, .. }) => {
                (*map_version, *map_version != 0 && leads(*status))
            }
            Err(_) => (0, false),
        };
        let is_foreign = route.contacts.as_ref().is_some_and(|contacts| contacts.is_foreign(stamp))
            && !self.env().has_defect(FOREIGN_ANSWER);
        if is_foreign || !is_leader && stamp == 0 {
            self.search_soon(route);
        }
        if is_foreign {
            return Err(not_leader("an engine of another system has answered".to_owned()));
        }
        if stamp > ALONE {
            // Before any map names another engine, and while this one still gives keys.
            self.open_network();
        }
        if Contacts::is_seated_stamp(stamp) {
            if is_leader && !overlap(&routing.leader.borrow(), route.asked()) {
                routing.leader.replace(route.asked().to_vec());
            }
            let known = [routing.book.borrow().stamp(), routing.fetched.get()];
            if !known.contains(&stamp) && self.directions(route.asked(), SEARCH_MAX).await.is_some() {
                routing.fetched.set(stamp);
            }
        }
        answer
    }

    /// Returns once it is known that another engine is to be asked.
    pub(super) async fn until_led_elsewhere(&self, route: &Route<'_>, call: &Call) -> RpcError {
        let asking = async {
            match route.contacts {
                Some(_) => std::future::pending().await,
                None => self.another_leads(&route.engines, route.next, call).await,
            }
        };
        if !self.searches(route) {
            return asking.await;
        }
        let (routing, clock) = (&self.0.routing, self.env().clock());
        let searching = async {
            let mut silence = PATIENCE;
            loop {
                if timeout(clock, clock.now() + silence, routing.found.notified()).await.is_err() {
                    self.search_soon(route);
                    silence = SILENCE.min(silence * 2);
                } else if let leader = routing.leader.borrow()
                    && !overlap(&leader, route.asked())
                {
                    return not_leader(leader.last().map(Address::to_string).unwrap_or_default());
                }
            }
        };
        let (Either::First(refusal) | Either::Second(refusal)) = race(asking, searching).await;
        refusal
    }

    fn searches(&self, route: &Route<'_>) -> bool {
        route.contacts.is_some()
            || route.is_to_leader && self.0.routing.is_wary.get() && route.given.len() > 1
    }

    /// Searches in the background, unless the engine that was asked says that it leads.
    fn search_soon(&self, route: &Route<'_>) {
        let (routing, now) = (&self.0.routing, self.env().clock().now());
        if !self.searches(route) || now < routing.next_search.get() {
            return;
        }
        routing.next_search.set(now + SEARCH_INTERVAL);
        let (caller, asked, given) = (self.clone(), route.asked().to_vec(), route.given.to_vec());
        let has_contacts = route.contacts.is_some();
        self.env().scheduler().spawn(Class::Service, "search for the leader", async move {
            let answer = caller.directions(&asked, PATIENCE).await;
            if !answer.as_ref().is_some_and(|answer| answer.leads) {
                caller.search(&given).await;
            }
            if answer.is_none() && has_contacts {
                // It may have started again. Then it is silent on its old connection; one over shared memory would have ended.
                let far: Vec<_> = asked.into_iter().filter(|address| address.fabric() != "local").collect();
                caller.hang_up_if_silent(&far, SEARCH_MAX);
            }
        });
    }

    /// Asks all known engines for their contacts, and learns those of a seated system. Returns all answers.
    #[boxed]
    pub async fn search(&self, given: &[Vec<Address>]) -> Vec<Directions> {
        let routing = &self.0.routing;
        let first = routing.next_given.get();
        routing.next_given.set((first + GIVEN_AT_ONCE) % given.len().max(1));
        let mut engines: Vec<_> =
            given.iter().cycle().skip(first).take(given.len().min(GIVEN_AT_ONCE)).cloned().collect();
        let known = routing.book.borrow().get();
        for contact in known.iter().flat_map(|known| known.seats.iter().chain(&known.others)) {
            if Some(contact.rank) != routing.own.get()
                && !engines.iter().any(|all| overlap(all, &contact.addresses))
            {
                engines.push(contact.addresses.clone());
            }
        }
        let ask = async |addresses: &Vec<Address>| {
            let before = routing.book.borrow().stamp();
            let answer = self.directions(addresses, SEARCH_MAX).await?;
            let now = routing.book.borrow().get();
            // An engine with new contacts is the best guess: it lives, and names the leader.
            if now.is_some_and(|now| {
                answer.leads || now.stamp() != before && now.stamp() != routing.fetched.replace(now.stamp())
            }) {
                routing.leader.replace(addresses.clone());
                routing.found.notify_all();
            }
            Some(answer)
        };
        join_all(engines.iter().map(&ask)).await.into_iter().flatten().collect()
    }

    /// The contacts of one engine, whatever its system is. `None`: it gives no answer.
    #[boxed]
    pub async fn ask_for_contacts(&self, addresses: &[Address], timeout: Duration) -> Option<Directions> {
        let call = Call {
            opcode: Opcode::new(module::MANAGEMENT, management::CONTACTS),
            timeout,
            ..Call::default()
        };
        control::decode(self.attempt(addresses, &call, &[]).await.ok()?.body()).ok()
    }

    /// Asks one engine for its contacts, and learns them. `None`: it gives no answer, or is of another system.
    #[boxed]
    async fn directions(&self, addresses: &[Address], timeout: Duration) -> Option<Directions> {
        let answer = self.ask_for_contacts(addresses, timeout).await?;
        let book = self.0.routing.book.borrow().clone();
        if answer.contacts.is_seated() {
            book.learn(answer.contacts.clone());
        }
        book.seated().is_none_or(|known| known.system == answer.contacts.system).then_some(answer)
    }
}
