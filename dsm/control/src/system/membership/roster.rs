//! The engines of a system, as the leader of its services knows them.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, VecDeque},
    rc::Rc,
};

use daos_dsm::{
    pool_map::{NewTarget, PoolMap, TargetId},
    rpc::{
        control::page,
        engine::Join,
        members::{Event, EventKind, Events, EventsRequest},
        notices::Notice,
    },
};
use daos_xstream::{Clock, Env, Time, rpc::Status};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::engine_timeout::EngineTimeout;
use crate::{
    pool_service::{PoolService, state::PoolState},
    refusal::Refusal,
    system::{register::Register, seats::Seats},
    table::{Replica, Row, State},
};

/// Events that are kept.
const EVENTS_MAX: usize = 1000;

/// What is known of engines that are not there, and what has happened.
#[derive(Default)]
pub struct Chronicle {
    /// The system goes on without them. True: they had said that they stop.
    pub gone: BTreeMap<u32, bool>,
    /// They and others do not reach each other, so they have to stay out.
    pub apart: BTreeSet<u32>,
    pub events: VecDeque<Event>,
    pub notices: VecDeque<Notice>,
}

impl Chronicle {
    /// The number of the next event or notice.
    pub fn next_number(&self) -> u64 {
        let (event, notice) = (self.events.back(), self.notices.back());
        1 + event.map_or(0, |event| event.number).max(notice.map_or(0, |notice| notice.number))
    }

    /// Whether an engine has stopped in order, and has not joined since.
    pub fn has_stopped(&self, rank: u32) -> bool {
        use EventKind::{Apart, Joined, Leads, Silent, Stopped};
        let mut kinds = self.events.iter().rev().filter(|event| event.rank == rank).map(|event| event.kind);
        kinds.find(|kind| matches!(kind, Apart | Joined | Leads | Silent | Stopped)) == Some(Stopped)
    }

    /// Whether the last that was heard of an engine is that it has gone.
    pub fn is_last_heard_gone(&self, rank: u32) -> bool {
        let of_it = |event: &&Event| event.rank == rank && event.kind != EventKind::Leads;
        let last = self.events.iter().rev().find(of_it);
        self.has_stopped(rank)
            || last.is_some_and(|event| {
                matches!(
                    event.kind,
                    EventKind::Apart | EventKind::Silent | EventKind::Stopped | EventKind::StoodIn
                )
            })
    }
}

/// An engine of the system.
pub struct Member {
    pub join: Join,
    /// Its pools are open.
    pub is_in: bool,
    /// When it has said last that it is there.
    pub heard: Time,
    /// When this incarnation began to join.
    pub joined: Time,
    /// The newest revocation that it knows.
    pub revoked_us: u64,
}

/// What an administrator wants of one engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wish {
    /// It shall have nothing.
    pub is_drained: bool,
    /// It has a share of a pool that is [paused](super::pauses).
    pub is_stopped: bool,
    /// It is away, and nobody waits for its return.
    pub is_unawaited: bool,
}

/// The wishes that replicas have agreed on, by rank.
#[derive(Default)]
pub struct Wishes(RefCell<BTreeMap<u32, Wish>>);

impl Wishes {
    pub fn of(&self, rank: u32) -> Wish {
        self.0.borrow().get(&rank).copied().unwrap_or_default()
    }
}

/// The engines of these replicas, in order.
pub fn ranks<'a>(replicas: impl Iterator<Item = &'a Replica>) -> Vec<u32> {
    replicas.map(|replica| replica.engine).collect::<BTreeSet<u32>>().into_iter().collect()
}

/// The engines of the system: their incarnations, their history, and their desired state.
pub struct Roster<E: Env> {
    pub service: Rc<PoolService<E>>,
    pub register: Rc<Register<E>>,
    /// The engines that run, by rank.
    pub engines: RefCell<BTreeMap<u32, Member>>,
    /// The engines whose offer of space is being changed.
    pub changing_offers: RefCell<BTreeSet<u32>>,
    pub seats: Seats,
    pub chronicle: RefCell<Chronicle>,
    pub wishes: Wishes,
    pub timeout: EngineTimeout<E>,
    /// The property, once it was read.
    pub known_resync_rate: std::cell::Cell<Option<Option<u64>>>,
}

impl<E: Env> Roster<E> {
    pub fn new(service: &Rc<PoolService<E>>, register: &Rc<Register<E>>) -> Rc<Self> {
        Rc::new(Self {
            service: service.clone(),
            register: register.clone(),
            engines: RefCell::default(),
            changing_offers: RefCell::default(),
            seats: Seats::default(),
            chronicle: RefCell::default(),
            wishes: Wishes::default(),
            timeout: EngineTimeout::new(service),
            known_resync_rate: Default::default(),
        })
    }

    /// Loads what is known of the engines, for a new leader.
    pub fn load_chronicle(&self) -> Result<(), Refusal> {
        self.timeout.load()?;
        self.wishes.0.replace(self.register.wishes()?);
        self.service.reach.excluded.replace(self.register.excluded()?);
        let events = self.register.events()?;
        let leads = |event: &&Event| event.kind == EventKind::Leads;
        let leader = events.iter().rev().find(leads).map(|event| event.rank);
        let of_engines = events.iter().filter(|event| event.kind != EventKind::Leads);
        let newest: BTreeMap<u32, EventKind> = of_engines.map(|event| (event.rank, event.kind)).collect();
        let is_apart = |(rank, kind): (u32, EventKind)| (kind == EventKind::Apart).then_some(rank);
        let apart = newest.into_iter().filter_map(is_apart).collect();
        let notices = self.stored_notices()?.into();
        *self.chronicle.borrow_mut() =
            Chronicle { events: events.into(), notices, apart, ..Chronicle::default() };
        if leader != Some(self.service.leadership.config.rank) {
            self.note(EventKind::Leads, self.service.leadership.config.rank);
        }
        Ok(())
    }

    /// Notes what has happened to an engine. It stays known if the next leader hears of it.
    pub fn note(&self, kind: EventKind, rank: u32) {
        let at_ms = self.service.env.clock().wall().0 / 1_000_000;
        let number = self.chronicle.borrow().next_number();
        let events = &mut self.chronicle.borrow_mut().events;
        let event = Event { number, at_ms, rank, kind };
        events.push_back(event);
        let forgotten = (events.len() > EVENTS_MAX).then(|| events.pop_front()).flatten();
        self.register.note(&event, forgotten.as_ref());
    }

    /// What has happened.
    pub fn events(&self, request: &EventsRequest, bytes_max: usize) -> Events {
        let chronicle = self.chronicle.borrow();
        let is_new = |event: &&Event| request.after.is_none_or(|after| event.number > after);
        let (events, more) = page(chronicle.events.iter().filter(is_new).copied(), bytes_max);
        Events { events, more }
    }

    pub fn check_known(&self, ranks: &[u32]) -> Result<(), Refusal> {
        let known = self.register.engines()?;
        match ranks.iter().find(|rank| !known.contains_key(*rank)) {
            Some(rank) => {
                let text = format!("the system has no engine {rank}; dmg system query lists them");
                Err(Refusal::new(Status::NOT_FOUND, text))
            }
            None => Ok(()),
        }
    }

    /// Whether an administrator has excluded an engine.
    pub fn is_excluded(&self, rank: u32) -> bool {
        self.service.reach.excluded.borrow().contains(&rank)
    }

    /// The targets that a new pool gets: those of all engines that are there.
    pub fn new_targets(&self) -> Vec<NewTarget> {
        let engines = self.engines.borrow();
        let of = |member: &Member| {
            let Join { rank, fault_domain, targets, .. } = &member.join;
            let target = |(index, addresses): (u32, &Vec<_>)| NewTarget {
                id: TargetId { rank: *rank, index },
                fault_domain: fault_domain.clone(),
                addresses: addresses.clone(),
            };
            (0u32..).zip(targets).map(target).collect::<Vec<_>>()
        };
        engines.values().filter(|member| member.is_in).flat_map(of).collect()
    }

    /// The targets that can take a share.
    pub fn undrained_targets(&self) -> Vec<NewTarget> {
        self.new_targets().into_iter().filter(|target| !self.wishes.of(target.id.rank).is_drained).collect()
    }

    /// The targets of these engines; of all that are there if none is named.
    pub fn targets_on(&self, ranks: &[u32]) -> Result<Vec<NewTarget>, Refusal> {
        let mut targets = self.undrained_targets();
        if let Some(missing) =
            ranks.iter().find(|rank| !targets.iter().any(|target| target.id.rank == **rank))
        {
            let text = format!("engine {missing} is not there, or is drained; see dmg system query");
            return Err(Refusal::new(Status::NOT_FOUND, text));
        }
        targets.retain(|target| ranks.is_empty() || ranks.contains(&target.id.rank));
        Ok(targets)
    }

    /// The `rd_fac` of a new pool on these targets, if none is named.
    pub fn usual_rd_fac(&self, on: &[NewTarget]) -> u8 {
        let engines = self.engines.borrow();
        on.iter().filter_map(|target| Some(engines.get(&target.id.rank)?.join.copies)).max().unwrap_or(0)
    }

    /// Whether a pool on these targets needs a table even without copies. Without one, a lost drive would keep its whole engine out.
    pub fn needs_table(&self, on: &[NewTarget]) -> bool {
        let engines = self.engines.borrow();
        let has_drives = |target: &NewTarget| {
            engines.get(&target.id.rank).is_some_and(|member| member.join.drive_faults.is_some())
        };
        self.replica_count() > 0 && on.iter().any(has_drives)
    }

    /// Whether this incarnation of an engine has to stop. If the record cannot be read, it does not.
    pub fn has_to_stop(&self, rank: u32, life: Uuid) -> bool {
        self.register.stop(rank).is_ok_and(|stopped| stopped == Some(life))
    }

    /// The incarnation of an engine that runs.
    pub fn incarnation(&self, rank: u32) -> Option<Uuid> {
        self.engines.borrow().get(&rank).map(|member| member.join.life)
    }

    /// The engines of a pool that are not drained.
    pub fn own_engines(&self, pool: &PoolState<E>) -> Vec<u32> {
        let tables = pool.tables.borrow();
        let firsts = tables.map.targets().iter().filter(|target| target.id.index == 0);
        firsts.map(|target| target.id.rank).filter(|rank| !self.wishes.of(*rank).is_drained).collect()
    }

    /// The incarnation of an engine that has joined.
    pub fn life_of(&self, rank: u32) -> Option<Uuid> {
        self.engines.borrow().get(&rank).filter(|member| member.is_in).map(|member| member.join.life)
    }

    /// Whether an engine that has not joined may have a lease of the last leader.
    pub fn is_unknown(&self, rank: u32) -> bool {
        self.life_of(rank).is_none()
            && !self.service.reach.is_settled()
            && !self.chronicle.borrow().gone.contains_key(&rank)
            && !self.register.is_removed(rank)
    }

    /// Whether an administrator has stopped the repairs of a pool.
    pub fn is_paused(&self, map: &PoolMap) -> bool {
        map.targets().iter().any(|target| target.id.index == 0 && self.wishes.of(target.id.rank).is_stopped)
            && self.paused_pools().ok().flatten().is_none_or(|list| list.contains(&map.pool()))
    }

    /// Whether a secondary's engine has restarted under a running primary. The planner or the next write drops it, and a resync follows.
    pub fn has_lost_session(&self, row: &Row, replica: &Replica) -> bool {
        replica.state == State::InSync
            && self.life_of(replica.engine).is_some_and(|life| life != replica.life)
            && row.primary().is_some_and(|primary| self.life_of(primary.engine) == Some(primary.life))
    }

    /// The engines that could serve a vpool now, and after its next write.
    pub fn available(&self, row: &Row) -> Vec<u32> {
        let is_sound = |replica: &&Replica| {
            replica.state.is_complete()
                && replica.state != State::Damaged
                && !self.has_lost_session(row, replica)
        };
        ranks(row.replicas.iter().filter(is_sound).filter(|replica| self.life_of(replica.engine).is_some()))
    }

    /// Changes what is wanted of an engine. The session settles it.
    pub fn wish(&self, rank: u32, change: impl FnOnce(Wish) -> Wish) -> Result<(), Refusal> {
        let before = self.wishes.of(rank);
        let wish = change(before);
        if wish != before {
            self.register.note_wish(rank, wish)?;
            self.wishes.0.borrow_mut().insert(rank, wish);
        }
        Ok(())
    }
}
