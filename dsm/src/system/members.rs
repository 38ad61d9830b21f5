//! The engines of a system, as the leader of its services knows them.
//!
//! # Invariants
//!
//! * The leader goes on without an engine when its lease has surely ended, and not before, whatever the reason is.
//! * What the maps of pools say of an engine follows: its targets are `DOWN` after the end of its lease. They are `UP_IN` again before it
//!   serves.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Bound,
    rc::Rc,
    time::Duration,
};

use daos_xstream::{Class, Clock, Env, Spawn, race, rpc::Status};
use uuid::Uuid;

use super::{Desk, Member, System, wishes::Wish};
use crate::{
    pool_map::{StateChange, TargetId, TargetState},
    pool_service::{command::Command, state::PoolState},
    rdb::group::{MemberChange, Session},
    refusal::Refusal,
    rpc::{
        cells::CellState,
        control::page,
        engine::{Asked, Join, LEASE_WAITED},
        members::{
            Event, EventKind, Events, EventsRequest, MemberEntry, MemberState, Members, MembersExclude,
            MembersRequest, ReplicaState,
        },
        target::{Advice, Question},
    },
};

/// How often it is looked who is silent.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// How soon an engine is told again of a map that it has not taken.
const TELL_AGAIN: Duration = Duration::from_secs(1);
/// Events that are kept.
const EVENTS_MAX: usize = 1000;

/// What is known of engines that are not there, and what has happened.
#[derive(Default)]
pub struct Chronicle {
    /// The system goes on without them. True: they had said that they stop.
    pub gone: BTreeMap<u32, bool>,
    /// They and others do not reach each other, so they have to stay out.
    pub apart: BTreeSet<u32>,
    events: VecDeque<Event>,
    /// Users whose keys are revoked, by the time until when.
    pub revocations: BTreeMap<u64, u32>,
}

impl Chronicle {
    /// Whether the last that was heard of an engine is that it has gone.
    pub fn is_last_heard_gone(&self, rank: u32) -> bool {
        let of_it = |event: &&Event| event.rank == rank && event.kind != EventKind::Leads;
        let last = self.events.iter().rev().find(of_it);
        last.is_some_and(|event| {
            matches!(
                event.kind,
                EventKind::Apart | EventKind::Silent | EventKind::Stopped | EventKind::StoodIn
            )
        })
    }
}

/// What there is to count of a system. Only who leads it knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SystemUsage {
    /// Whether this engine leads the services.
    pub leads: bool,
    /// Rises with every election.
    pub term: u64,
    /// Engines that serve.
    pub joined: u64,
    /// Engines without which the system goes on: silent ones, and those that were stopped.
    pub missing: u64,
    /// Engines that an administrator has excluded.
    pub excluded: u64,
    /// All that has happened to engines.
    pub events: u64,
    /// How data is that has an erasure code.
    pub cells: CellState,
}

impl SystemUsage {
    /// What the engine on whose first xstream this is asked knows.
    pub fn of<E: Env>(env: &E) -> Self {
        let system = env.locals().get::<Desk<E>>().and_then(|desk| desk.system());
        system.map_or(Self::default(), |system| system.usage())
    }
}

impl<E: Env> System<E> {
    fn usage(&self) -> SystemUsage {
        let (chronicle, cells) = (self.chronicle.borrow(), self.cell_states());
        SystemUsage {
            leads: true,
            term: self.session.as_ref().map_or(0, Session::term),
            joined: self.engines.borrow().values().filter(|member| member.is_in).count() as u64,
            missing: chronicle.gone.len() as u64,
            excluded: self.reach.excluded.borrow().len() as u64,
            events: chronicle.events.back().map_or(0, |event| event.number),
            cells: CellState::of_all(self.engines.borrow().keys().map(|rank| cells.get(rank).copied())),
        }
    }

    /// Loads what is known of the engines, for a new leader.
    pub fn load_chronicle(&self) -> Result<(), Refusal> {
        self.reach.excluded.replace(self.register.excluded()?);
        let events = self.register.events()?;
        let leads = |event: &&Event| event.kind == EventKind::Leads;
        let leader = events.iter().rev().find(leads).map(|event| event.rank);
        let of_engines = events.iter().filter(|event| event.kind != EventKind::Leads);
        let newest: BTreeMap<u32, EventKind> = of_engines.map(|event| (event.rank, event.kind)).collect();
        let is_apart = |(rank, kind): (u32, EventKind)| (kind == EventKind::Apart).then_some(rank);
        let apart = newest.into_iter().filter_map(is_apart).collect();
        let users = self.register.users()?.into_values().filter(|user| user.revoked_until_us > 0);
        let revocations = users.map(|user| (user.revoked_until_us, user.uid)).collect();
        self.learn_revocations(&revocations);
        *self.chronicle.borrow_mut() =
            Chronicle { events: events.into(), revocations, apart, ..Chronicle::default() };
        if leader != Some(self.config.rank) {
            self.note(EventKind::Leads, self.config.rank);
        }
        Ok(())
    }

    /// Notes what has happened to an engine. It stays known if the next leader hears of it.
    pub(super) fn note(&self, kind: EventKind, rank: u32) {
        let at_ms = self.env.clock().wall().0 / 1_000_000;
        let events = &mut self.chronicle.borrow_mut().events;
        let number = events.back().map_or(1, |event| event.number + 1);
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

    /// The engines, and what they are to the system.
    pub fn members(&self, request: &MembersRequest, bytes_max: usize) -> Result<Members, Refusal> {
        self.list_cell_holders()?;
        let (engines, chronicle) = (self.engines.borrow(), self.chronicle.borrow());
        let state_of = |rank: u32| match (self.is_excluded(rank), engines.get(&rank)) {
            (true, _) => MemberState::AdminExcluded,
            (false, Some(member)) if member.is_in => MemberState::Joined,
            (false, Some(_)) => MemberState::Starting,
            (false, None) => match chronicle.gone.get(&rank) {
                Some(true) => MemberState::Stopped,
                Some(false) if chronicle.apart.contains(&rank) => MemberState::Apart,
                Some(false) => MemberState::Excluded,
                None => MemberState::Starting,
            },
        };
        let (taken, copies, cells) = (self.bytes_taken(), self.copies_by_home(), self.cell_states());
        let mut storages = (*self.register.engines()?).clone();
        storages.extend(engines.iter().map(|(rank, member)| (*rank, member.join.storage)));
        let after = request.after.map_or(Bound::Unbounded, Bound::Excluded);
        let entries = storages.range((after, Bound::Unbounded));
        let entries = entries.map(|(&rank, &storage)| {
            let state = if storage.is_nil() { MemberState::Awaited } else { state_of(rank) };
            MemberEntry {
                rank,
                storage,
                state,
                replica: self.replica_of(rank),
                copies: copies.get(&rank).cloned().unwrap_or_default(),
                drain: self.drain_of(rank),
                cells: cells.get(&rank).copied(),
                is_rebuild_stopped: self.wishes.of(rank).is_stopped,
                room: self.room_of(rank, &taken),
            }
        });
        let (members, more) = page(entries, bytes_max);
        Ok(Members { leader: self.config.rank, replicas: self.replica_count().max(1), members, more })
    }

    /// What an engine has of the metadata. Those with a replica have the lowest ranks.
    pub(super) fn replica_of(&self, rank: u32) -> ReplicaState {
        let Some(session) = &self.session else { return ReplicaState::Votes };
        let count = u64::from(self.replica_count());
        let is_there = |replica: &u64| (replica - 1) % count == u64::from(rank);
        match rank < self.replica_count() {
            true if session.voters().iter().any(is_there) => ReplicaState::Votes,
            true if session.learners().iter().any(is_there) => ReplicaState::Learns,
            _ => ReplicaState::None,
        }
    }

    /// How many engines keep the metadata; 0: this one is alone.
    pub fn replica_count(&self) -> u32 {
        self.config.system.as_ref().map_or(0, |system| system.replicas.len() as u32)
    }

    /// Takes engines out of service, or lets them in again. Returns when those that are out serve nobody.
    pub async fn exclude(&self, request: &MembersExclude, number: u64) -> Result<(), Refusal> {
        let Some(session) = &self.session else {
            let text = "this engine is alone; dmg system stop takes it out of service";
            return Err(Refusal::new(Status::INVALID, text));
        };
        self.change_system_once(number, || self.set_excluded(request))?;
        session.settled().await?;
        // Somebody may let them in again meanwhile.
        let may_serve = |rank: &u32| {
            let is_there = match *rank == self.config.rank {
                true => self.engines.borrow().contains_key(rank),
                false => !self.reach.is_out(*rank),
            };
            is_there && self.is_excluded(*rank)
        };
        let clock = self.env.clock();
        while request.is_out && !session.is_over() && request.ranks.iter().any(may_serve) {
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
        }
        session.settled().await
    }

    fn set_excluded(&self, request: &MembersExclude) -> Result<(), Refusal> {
        self.check_known(&request.ranks)?;
        for rank in &request.ranks {
            let changed = {
                let excluded = &mut self.reach.excluded.borrow_mut();
                if request.is_out { excluded.insert(*rank) } else { excluded.remove(rank) }
            };
            if changed {
                self.register.exclude(*rank, request.is_out)?;
                self.note(if request.is_out { EventKind::Excluded } else { EventKind::Readmitted }, *rank);
            }
        }
        Ok(())
    }

    pub(super) fn check_known(&self, ranks: &[u32]) -> Result<(), Refusal> {
        let known = self.register.engines()?;
        match ranks.iter().find(|rank| !known.contains_key(*rank)) {
            Some(rank) => {
                let text = format!("the system has no engine {rank}; dmg system query lists them");
                Err(Refusal::new(Status::NOT_FOUND, text))
            }
            None => Ok(()),
        }
    }

    /// Gives up the storage of an engine for lost: an empty one may take its rank. Returns how many pools have lost something.
    pub async fn give_up(self: &Rc<Self>, rank: u32, number: u64) -> Result<u32, Refusal> {
        let Some(session) = &self.session else {
            let text = "this engine is alone: format its storage anew, and nothing is left of its pools";
            return Err(Refusal::new(Status::INVALID, text));
        };
        if let Some(count) = self.system_outcome(number)? {
            // Another storage may have taken the rank since then.
            session.settled().await?;
            return Ok(count as u32);
        }
        self.check_known(&[rank])?;
        if self.engines.borrow().contains_key(&rank) || !self.reach.is_out(rank) {
            let text = format!(
                "engine {rank} is there, or was until a moment ago; stop it first if its storage is to be given up"
            );
            return Err(Refusal::new(Status::IN_USE, text));
        }
        let without_cells = self.pools_needing(rank)?;
        let mut poorer = Vec::new();
        let pools: Vec<_> = self.pools.borrow().values().cloned().collect();
        for pool in pools {
            let has_lost = match pool.has_table() {
                true => self.give_up_replicas(&pool, rank)?,
                false => pool.tables.borrow().map.targets_of(rank).next().is_some(),
            };
            if has_lost && !pool.has_table() {
                pool.apply(&Command::Lose { rank }, &self.config.limits)?;
            }
            if has_lost || without_cells.contains(&pool.uuid) {
                poorer.push(pool);
            }
        }
        self.register.give_up(rank)?;
        self.raise_features()?;
        // Whoever takes its place is wanted.
        self.wish(rank, |wish| Wish { is_drained: false, ..wish })?;
        if self.reach.excluded.borrow_mut().remove(&rank) {
            self.register.exclude(rank, false)?;
        }
        self.note(
            if poorer.is_empty() && !self.table_pools().is_empty() {
                EventKind::Replaced
            } else {
                EventKind::GivenUp
            },
            rank,
        );
        self.log_system_request(number, poorer.len() as u64)?;
        session.settled().await?;
        // What waited for it waits for nobody now.
        self.take_up_what_waits();
        let count = poorer.len() as u32;
        poorer.retain(|pool| !pool.has_table());
        self.tell_soon(poorer);
        Ok(count)
    }

    /// Has those who have taken the place of a lost replica vote instead of it. One changes at a time; it is called again and again.
    fn keep_replicas(&self, session: &Session<E>) -> Result<(), Refusal> {
        let (count, voters, learners) = (self.replica_count(), session.voters(), session.learners());
        for place in 0..count {
            let Some(successor) = self.register.successor_at(place, count)? else { continue };
            let is_at = |replica: &&u64| (**replica - 1) % u64::from(count) == u64::from(place);
            if let Some(lost) = learners.iter().filter(is_at).find(|replica| **replica != successor) {
                return session.change(MemberChange::Leave(*lost));
            }
            match voters.iter().find(is_at) {
                Some(replica) if *replica == successor => {}
                Some(lost) => return session.change(MemberChange::Leave(*lost)),
                // It may never answer, so the others do not wait for it.
                None if !voters.is_empty() => session.change(MemberChange::Vote(successor))?,
                None => {}
            }
        }
        Ok(())
    }

    /// Whether an administrator has excluded an engine.
    pub fn is_excluded(&self, rank: u32) -> bool {
        self.reach.excluded.borrow().contains(&rank)
    }

    /// An engine has stopped, and serves nobody.
    pub fn engine_left(self: &Rc<Self>, rank: u32, life: Uuid) {
        if self.engines.borrow().get(&rank).is_some_and(|member| member.join.life == life) {
            tracing::info!(rank, "an engine has stopped");
            self.end_life(rank);
            self.go_on_without(rank, true);
        }
    }

    /// Goes on without engines that are silent, for as long as this engine has the services.
    pub async fn watch_engines(self: &Rc<Self>) {
        let clock = self.env.clock();
        let begun = clock.now();
        // Of them nothing has been heard yet.
        let mut expected: Vec<u32> = self.register.engines().unwrap_or_default().keys().copied().collect();
        loop {
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
            if let Some(session) = &self.session
                && let Err(refusal) = self.keep_replicas(session)
            {
                tracing::warn!(
                    error = refusal.message,
                    "the replicas of the metadata are not those that there should be"
                );
            }
            let now = clock.now();
            let is_silent = |member: &Member| member.is_in && now.since(member.heard) > LEASE_WAITED;
            let engines = self.engines.borrow();
            let silent = engines.iter().filter(|(_, member)| is_silent(member)).map(|(rank, _)| *rank);
            let mut silent: Vec<u32> = silent.collect();
            if now.since(begun) > LEASE_WAITED {
                silent.extend(expected.drain(..).filter(|rank| !engines.contains_key(rank)));
            }
            drop(engines);
            for rank in silent {
                tracing::warn!(rank, "an engine is silent: the system goes on without it until it is back");
                self.go_on_without(rank, false);
            }
        }
    }

    /// Goes on without an engine that serves nobody.
    fn go_on_without(self: &Rc<Self>, rank: u32, has_stopped: bool) {
        self.engines.borrow_mut().remove(&rank);
        self.reach.lose(rank);
        self.chronicle.borrow_mut().gone.insert(rank, has_stopped);
        let (is_excluded, is_apart) = (self.is_excluded(rank), self.chronicle.borrow().apart.contains(&rank));
        match (has_stopped, is_apart) {
            _ if is_excluded => {}
            (true, _) => self.note(EventKind::Stopped, rank),
            (false, true) => self.note(EventKind::Apart, rank),
            (false, false) => self.note(EventKind::Silent, rank),
        }
        if let Err(refusal) = self.mark(rank, None) {
            tracing::warn!(rank, error = refusal.message, "the pools do not know yet that an engine is gone");
        }
    }

    /// Writes into the maps of the pools where the targets of an engine are, or that they are not there. Tells everybody.
    pub(super) fn mark(self: &Rc<Self>, rank: u32, join: Option<&Join>) -> Result<(), Refusal> {
        self.steer_soon();
        let pools: Vec<_> = self.pools.borrow().values().filter(|pool| !pool.has_table()).cloned().collect();
        let mut changed = Vec::new();
        for pool in pools {
            // An engine says itself that what it had is lost, so clients have to know where it is.
            let is_lost = pool.tables.borrow().lost.contains(&rank);
            let mut map = pool.tables.borrow().map.clone();
            let before = map.version();
            let targets = map.targets().iter().filter(|target| target.id.rank == rank);
            let targets: Vec<(TargetId, TargetState)> =
                targets.map(|target| (target.id, target.state)).collect();
            for (id, state) in targets {
                match join.and_then(|join| join.targets.get(id.index as usize)) {
                    Some(addresses) => {
                        map.set_addresses(id, addresses)?;
                        if state == TargetState::Down && !is_lost {
                            // It has all that it had: others have taken nothing over.
                            map.change(id, StateChange::Reintegrate)?;
                            map.change(id, StateChange::Filled)?;
                        }
                    }
                    None if state.has_place() && !is_lost => drop(map.change(id, StateChange::Exclude)?),
                    None => {}
                }
            }
            if map.version() != before {
                pool.apply(&Command::Map(map), &self.config.limits)?;
                changed.push(pool);
            }
        }
        self.tell_soon(changed);
        Ok(())
    }

    /// Tells all engines of new maps. Nobody waits for that.
    pub(super) fn tell_soon(self: &Rc<Self>, changed: Vec<Rc<PoolState<E>>>) {
        if !changed.is_empty() {
            let system = self.clone();
            self.env.scheduler().spawn(Class::Service, "tell maps", async move {
                let _ = race(system.over(), system.tell_maps(&changed)).await;
            });
        }
    }

    /// Tells all engines that are there of new maps, until they know them.
    async fn tell_maps(&self, pools: &[Rc<PoolState<E>>]) {
        let clock = self.env.clock();
        for pool in pools {
            let mut ranks = pool.targets().ranks();
            loop {
                // Who joins later hears of the map then.
                ranks.retain(|rank| self.engines.borrow().contains_key(rank));
                if ranks.is_empty() || !self.pools.borrow().contains_key(&pool.uuid) {
                    break;
                }
                let Some((left, _)) = self.tell_map_to(pool, ranks).await else { break };
                ranks = left;
                clock.sleep_until(clock.now() + TELL_AGAIN).await;
            }
        }
    }

    /// Answers a target of an engine that is in.
    pub async fn advise_engine(self: &Rc<Self>, asked: Asked) -> Result<Advice, Refusal> {
        let is_in = |member: &Member| member.is_in && member.join.life == asked.life;
        match self.engines.borrow().get(&asked.rank).is_some_and(is_in) {
            true => {}
            false => return Err(Refusal::new(Status::TRY_AGAIN, "the engine has not joined")),
        }
        let advice = match asked.question {
            Question::Report(report) => self.hear_primary(report).map(|()| Advice::Granted),
            Question::Map { vpool, version } => self.send_map(vpool, version).await.map(|()| Advice::Granted),
            Question::Stop => self.let_stop(asked.rank, asked.life).await.map(|()| Advice::Granted),
            question => self.service.advise(question).await,
        };
        match advice {
            Err(refusal) => Err(self.confirmed(refusal).await),
            advice => advice,
        }
    }
}
