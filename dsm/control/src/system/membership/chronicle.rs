//! What has happened to the engines, as `dmg system events` shows it. Events and [notices](super::notices) share one series of numbers.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, VecDeque},
    rc::Rc,
};

use daos_dsm::rpc::{
    control::page,
    members::{Event, EventKind, Events, EventsRequest},
    notices::Notice,
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Clock, Env};

use crate::{pool_service::PoolService, system::register::Register};

/// Events that are kept.
const EVENTS_MAX: usize = 1000;

/// The newest events and notices, oldest first. They are records of the metadata, so they outlive the leader.
pub struct Chronicle<E: Env> {
    pub(super) service: Rc<PoolService<E>>,
    register: Rc<Register<E>>,
    events: RefCell<VecDeque<Event>>,
    pub(super) notices: RefCell<VecDeque<Notice>>,
}

impl<E: Env> Chronicle<E> {
    pub(super) fn new(service: &Rc<PoolService<E>>, register: &Rc<Register<E>>) -> Self {
        Self {
            service: service.clone(),
            register: register.clone(),
            events: RefCell::default(),
            notices: RefCell::default(),
        }
    }

    /// Loads what earlier leaders have noted.
    pub fn load(&self) -> Result<(), Refusal> {
        self.events.replace(self.register.events()?.into());
        self.notices.replace(self.stored_notices()?.into());
        Ok(())
    }

    /// Notes that this engine leads, unless it was the last leader, too.
    pub(super) fn note_leader(&self) {
        let leads = |event: &&Event| event.kind == EventKind::Leads;
        let leader = self.events.borrow().iter().rev().find(leads).map(|event| event.rank);
        if leader != Some(self.service.leadership.config.rank) {
            self.note(EventKind::Leads, self.service.leadership.config.rank);
        }
    }

    /// Notes what has happened to an engine. It stays known if the next leader hears of it.
    pub fn note(&self, kind: EventKind, rank: u32) {
        let at_ms = self.service.env.clock().wall().0 / 1_000_000;
        let event = Event { number: self.next_number(), at_ms, rank, kind };
        let mut events = self.events.borrow_mut();
        events.push_back(event);
        let forgotten = (events.len() > EVENTS_MAX).then(|| events.pop_front()).flatten();
        self.register.note(&event, forgotten.as_ref());
    }

    /// What has happened.
    pub fn events(&self, request: &EventsRequest, bytes_max: usize) -> Events {
        let is_new = |event: &&Event| request.after.is_none_or(|after| event.number > after);
        let (events, more) = page(self.events.borrow().iter().filter(is_new).copied(), bytes_max);
        Events { events, more }
    }

    /// The number of the next event or notice.
    pub fn next_number(&self) -> u64 {
        let event = self.events.borrow().back().map_or(0, |event| event.number);
        1 + event.max(self.notices.borrow().back().map_or(0, |notice| notice.number))
    }

    /// The time of day of the newest event.
    pub fn last_event_ms(&self) -> Option<u64> {
        self.events.borrow().back().map(|event| event.at_ms)
    }

    /// Whether an engine has stopped in order, and has not joined since.
    pub fn has_stopped(&self, rank: u32) -> bool {
        use EventKind::{Apart, Joined, Leads, Silent, Stopped};
        let events = self.events.borrow();
        let mut kinds = events.iter().rev().filter(|event| event.rank == rank).map(|event| event.kind);
        kinds.find(|kind| matches!(kind, Apart | Joined | Leads | Silent | Stopped)) == Some(Stopped)
    }

    /// Whether the last that was heard of an engine is that it has gone.
    pub fn is_last_heard_gone(&self, rank: u32) -> bool {
        let of_it = |event: &&Event| event.rank == rank && event.kind != EventKind::Leads;
        let last = self.events.borrow().iter().rev().find(of_it).copied();
        self.has_stopped(rank)
            || last.is_some_and(|event| {
                matches!(
                    event.kind,
                    EventKind::Apart | EventKind::Silent | EventKind::Stopped | EventKind::StoodIn
                )
            })
    }

    /// The engines whose newest event says that they and others did not reach each other.
    pub(super) fn last_heard_apart(&self) -> BTreeSet<u32> {
        let events = self.events.borrow();
        let of_engines = events.iter().filter(|event| event.kind != EventKind::Leads);
        let newest: BTreeMap<u32, EventKind> = of_engines.map(|event| (event.rank, event.kind)).collect();
        newest.into_iter().filter_map(|(rank, kind)| (kind == EventKind::Apart).then_some(rank)).collect()
    }
}
