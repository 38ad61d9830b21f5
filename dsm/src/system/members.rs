//! The engines of a system, as the leader of its services knows them.
//!
//! # Invariants
//!
//! * The leader goes on without an engine when its lease has surely ended, and not before, whatever the reason is.
//! * What the maps of pools say of an engine follows: its targets are `DOWN` after the end of its lease. They are `UP_IN` again before it
//!   serves.
//! * An engine that an administrator has excluded gets no lease, from whichever leader.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Bound,
    rc::Rc,
    time::Duration,
};

use daos_types::Epoch;
use daos_xstream::{Bug, Class, Clock, Env, Spawn, Time, race, rpc::Status};
use uuid::Uuid;

use super::{Desk, Member, System, wishes::Wish};
use crate::{
    pool_map::{StateChange, TargetId, TargetState},
    pool_service::{
        Targets,
        command::Command,
        state::{Missed, PoolState},
    },
    rdb::group::{MemberChange, Session},
    refusal::Refusal,
    rpc::{
        control::page,
        engine::{Asked, CopyAsked, Join, Joined, LEASE, LEASE_WAITED, Present},
        members::{
            Event, EventKind, Events, EventsRequest, MemberEntry, MemberState, Members, MembersExclude,
            MembersRequest, ReplicaState,
        },
        target::{Advice, Order},
    },
    target::{ahead_for, time_us},
};

/// How often it is looked who is silent.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Leases that are asked for within such a time are given together.
const LEASES_TOGETHER: Duration = Duration::from_millis(10);
/// How often an engine that is taken in gives up what handles have left that were closed just then.
const ROUNDS_MAX: u32 = 10;
/// How soon an engine is told again of a map that it has not taken.
const TELL_AGAIN: Duration = Duration::from_secs(1);
/// How closely clocks agree.
const CLOCK_ERROR: Duration = Duration::from_millis(2);
/// Time jumps only for an engine whose media are further ahead. For others it waits: while it jumps, clocks differ.
const AHEAD_MAX_MS: u64 = 2000;
/// More than a clock gains between two joins. After such a jump all engines hear of the new time, or lose their leases, before another one
/// comes in.
const JUMP_MS: u64 = 5;
/// Events that are kept.
const EVENTS_MAX: usize = 1000;

/// What is known of engines that are not there, and what has happened.
#[derive(Default)]
pub struct Chronicle {
    /// An administrator does not want them.
    excluded: BTreeSet<u32>,
    /// The system goes on without them. True: they had said that they stop.
    gone: BTreeMap<u32, bool>,
    /// They and others do not reach each other, so they have to stay out.
    pub apart: BTreeSet<u32>,
    events: VecDeque<Event>,
    /// Users whose keys are revoked, by the time until when.
    pub revocations: BTreeMap<u64, u32>,
}

impl Chronicle {
    /// Whether the last that was heard of an engine is that it has gone.
    fn is_last_heard_gone(&self, rank: u32, stands_in: bool) -> bool {
        let of_it = |event: &&Event| event.rank == rank && event.kind != EventKind::Leads;
        let last = self.events.iter().rev().find(of_it);
        last.is_some_and(|event| {
            matches!(event.kind, EventKind::Apart | EventKind::Silent | EventKind::Stopped)
                || (event.kind == EventKind::StoodIn && !stands_in)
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
        let chronicle = self.chronicle.borrow();
        SystemUsage {
            leads: true,
            term: self.session.as_ref().map_or(0, Session::term),
            joined: self.engines.borrow().values().filter(|member| member.is_in).count() as u64,
            missing: chronicle.gone.len() as u64,
            excluded: chronicle.excluded.len() as u64,
            events: chronicle.events.back().map_or(0, |event| event.number),
        }
    }

    /// Loads what is known of the engines, for a new leader.
    pub fn load_chronicle(&self) -> Result<(), Refusal> {
        let (excluded, events) = (self.register.excluded()?, self.register.events()?);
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
            Chronicle { excluded, events: events.into(), revocations, apart, ..Chronicle::default() };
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
        let (engines, chronicle) = (self.engines.borrow(), self.chronicle.borrow());
        let state_of = |rank: u32| match (chronicle.excluded.contains(&rank), engines.get(&rank)) {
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
                copies: self.copies_of(rank),
                drain: self.drain_of(rank),
                is_rebuild_stopped: self.wishes.of(rank).is_stopped,
            }
        });
        let (members, more) = page(entries, bytes_max);
        Ok(Members { leader: self.config.rank, replicas: self.replica_count().max(1), members, more })
    }

    /// What an engine has of the metadata. Those with a replica have the lowest ranks.
    fn replica_of(&self, rank: u32) -> ReplicaState {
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
    pub async fn exclude(&self, request: &MembersExclude) -> Result<(), Refusal> {
        let Some(session) = &self.session else {
            let text = "this engine is alone; dmg system stop takes it out of service";
            return Err(Refusal::new(Status::INVALID, text));
        };
        self.check_known(&request.ranks)?;
        if let Some(rank) =
            request.ranks.iter().find(|rank| request.is_out && self.wishes.of(**rank).is_drained)
        {
            let text = format!("engine {rank} is drained, and others serve under its rank; stop it instead");
            return Err(Refusal::new(Status::INVALID, text));
        }
        for rank in &request.ranks {
            let changed = {
                let excluded = &mut self.chronicle.borrow_mut().excluded;
                if request.is_out { excluded.insert(*rank) } else { excluded.remove(rank) }
            };
            if changed {
                self.register.exclude(*rank, request.is_out)?;
                self.note(if request.is_out { EventKind::Excluded } else { EventKind::Readmitted }, *rank);
            }
        }
        session.settled().await?;
        // Somebody may let them in again meanwhile.
        let may_serve = |rank: &u32| {
            let is_there = match *rank == self.config.rank {
                true => self.engines.borrow().contains_key(rank),
                false => !self.reach.is_out(*rank),
            };
            is_there && self.chronicle.borrow().excluded.contains(rank)
        };
        let clock = self.env.clock();
        while request.is_out && !session.is_over() && request.ranks.iter().any(may_serve) {
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
        }
        session.settled().await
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
    pub async fn give_up(self: &Rc<Self>, rank: u32) -> Result<u32, Refusal> {
        let Some(session) = &self.session else {
            let text = "this engine is alone: format its storage anew, and nothing is left of its pools";
            return Err(Refusal::new(Status::INVALID, text));
        };
        self.check_known(&[rank])?;
        let holder = self.whole_copy_of(rank);
        let is_there = |holder| self.engines.borrow().contains_key(&holder);
        let is_served = self.is_stood_in(rank) && holder.is_some_and(is_there);
        if !is_served && (is_there(rank) || !self.reach.is_out(rank)) {
            let text = format!(
                "engine {rank} is there, or was until a moment ago; stop it first if its storage is to be given up"
            );
            return Err(Refusal::new(Status::IN_USE, text));
        }
        if let Some(holder) = holder.filter(|_| !is_served) {
            let text = format!(
                "engine {holder} has a copy of what engine {rank} has stored, and serves it as soon as it can; start it if it is gone, or give it up first"
            );
            return Err(Refusal::new(Status::IN_USE, text));
        }
        let mut lost = self.served_at(rank);
        if let Some(served) = lost.iter().find(|served| is_there(**served) || !self.reach.is_out(**served)) {
            let text = format!(
                "what engine {served} has stored is served beside engine {rank}; stop that one first"
            );
            return Err(Refusal::new(Status::IN_USE, text));
        }
        // With it goes what it alone has of others.
        lost.retain(|served| !self.copies.of(*served).has_another());
        self.lose_copies_at(rank)?;
        match is_served {
            // An empty engine gets everything from the copy.
            true => self.forget_storage(rank)?,
            false => lost.push(rank),
        }
        let mut poorer = Vec::new();
        let pools: Vec<_> = self.pools.borrow().values().cloned().collect();
        for pool in pools {
            let lies_on = |rank: &&u32| {
                pool.tables.borrow().map.targets().iter().any(|target| target.id.rank == **rank)
            };
            let here: Vec<u32> = lost.iter().filter(lies_on).copied().collect();
            for rank in &here {
                pool.apply(&Command::Lose { rank: *rank }, &self.config.limits)?;
            }
            if !here.is_empty() {
                poorer.push(pool);
            }
        }
        lost.iter().try_for_each(|rank| self.lose_storages(*rank))?;
        self.register.give_up(rank)?;
        // Whoever takes its place is wanted.
        self.wish(rank, |wish| Wish { is_drained: false, ..wish })?;
        if self.chronicle.borrow_mut().excluded.remove(&rank) {
            self.register.exclude(rank, false)?;
        }
        self.note(if lost.is_empty() { EventKind::Replaced } else { EventKind::GivenUp }, rank);
        session.settled().await?;
        // What waited for it waits for nobody now.
        self.take_up_what_waits();
        let count = poorer.len() as u32;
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

    /// An engine is there: opens its pools, if it is new.
    pub async fn join(self: &Rc<Self>, present: &Present) -> Result<Joined, Refusal> {
        let Present { join, epoch_us, revoked_us, .. } = present;
        let arrived = self.env.clock().now();
        self.check_wanted(join.rank)?;
        self.check_reach(present)?;
        self.check_copies(join.rank, present.copies.as_ref())?;
        self.check_staying(join.rank)?;
        self.hear(join)?;
        self.follow(*epoch_us);
        let is_known = |member: &Member| member.is_in && member.join == *join;
        let known = self.engines.borrow().get(&join.rank).is_some_and(is_known);
        if !known {
            let is_busy = |member: &Member| !member.is_in && member.join == *join;
            if self.engines.borrow().get(&join.rank).is_some_and(is_busy) {
                return Err(Refusal::new(Status::TRY_AGAIN, "the engine is being taken in"));
            }
            self.begin_anew(join, present.copies.as_ref()).await?;
        }
        if let Some(session) = &self.session {
            // Only who still leads may give a lease: the next leader waits for those that were given before him. The other replicas are asked
            // once for all engines that ask within a moment.
            let clock = self.env.clock();
            let moment = LEASES_TOGETHER.as_nanos() as u64;
            clock.sleep_until(Time(clock.now().0.next_multiple_of(moment))).await;
            session.settled().await?;
        }
        self.check_wanted(join.rank)?;
        if let Some(member) = self.engines.borrow_mut().get_mut(&join.rank) {
            member.revoked_us = *revoked_us;
        }
        let now = self.env.clock().now();
        let held_us = now.since(arrived).as_micros() as u64;
        let revocations = self.revocations_after(*revoked_us);
        Ok(Joined { epoch_us: time_us(now, self.ahead.get()), held_us, revocations })
    }

    /// No clock goes back. So if that of an engine runs faster, all follow it, and what it writes is not in their future. What an engine
    /// errs when it sets its clock is no reason: time would run away.
    fn follow(&self, epoch_us: u64) {
        let ahead = epoch_us.saturating_sub(self.env.clock().now().0 / 1000) / 1000;
        let known = self.ahead.get();
        if ahead <= known + CLOCK_ERROR.as_millis() as u64 || self.env.planted(Bug::ForgottenTime) {
            return;
        }
        if ahead > known + JUMP_MS {
            self.unsettled_until.set(self.env.clock().now() + LEASE_WAITED);
        }
        self.ahead.set(ahead);
    }

    /// Takes in an engine that has started.
    async fn begin_anew(self: &Rc<Self>, join: &Join, copies: Option<&CopyAsked>) -> Result<(), Refusal> {
        if self.env.clock().now() < self.unsettled_until.get() {
            return Err(Refusal::new(Status::TRY_AGAIN, "the system's time has just changed"));
        }
        let rank = join.rank;
        let is_first = !self.register.engines()?.contains_key(&rank);
        // The rank belongs to the storage that is copied, and not to the copy.
        let stands_in = copies.is_some_and(|copies| copies.stands_in);
        if !stands_in {
            self.register.claim(rank, join.storage).await?;
        }
        self.check_wanted(rank)?;
        if self.session.is_some() && !stands_in && self.register.engines()?.get(&rank) != Some(&join.storage)
        {
            return Err(Refusal::new(Status::TRY_AGAIN, "the storage was given up just now"));
        }
        let heard = self.env.clock().now();
        let member =
            Member { join: join.clone(), is_in: false, stands_in, begun: heard, heard, revoked_us: 0 };
        let earlier = self.engines.borrow_mut().insert(rank, member);
        let taken = match self.take_in(join).await {
            Ok(()) => self.admit(rank, copies),
            refused => refused,
        };
        let mut engines = self.engines.borrow_mut();
        // Otherwise it has started again meanwhile.
        if let Some(member) = engines.get_mut(&rank).filter(|member| member.join == *join) {
            if taken.is_ok() {
                member.is_in = true;
                member.heard = self.env.clock().now();
                let was_gone = self.chronicle.borrow_mut().gone.remove(&rank).is_some();
                // Or an earlier leader knew that it was gone, and the next one has to know that it is back.
                let was_gone = was_gone || self.chronicle.borrow().is_last_heard_gone(rank, stands_in);
                if is_first || was_gone || earlier.is_some_and(|earlier| earlier.join.life != join.life) {
                    self.note(if stands_in { EventKind::StoodIn } else { EventKind::Joined }, rank);
                }
            } else {
                engines.remove(&rank);
                drop(engines);
                self.reach.lose(rank);
                self.mark(rank, None)?;
                if taken
                    .as_ref()
                    .is_err_and(|refusal| matches!(refusal.status, Status::CORRUPT | Status::MEDIA_FAILED))
                {
                    self.replace_damaged(rank)?;
                }
            }
        }
        taken
    }

    /// An engine that was taken in gets orders from now on, and its copy lacks what comes of them.
    fn admit(&self, rank: u32, copies: Option<&CopyAsked>) -> Result<(), Refusal> {
        // That may have taken long, and another storage have taken over.
        self.check_copies(rank, copies)?;
        self.begin_uncopied(rank, copies)?;
        if !self.is_stood_in(rank) {
            self.wish(rank, |wish| Wish { is_unawaited: false, ..wish })?;
        }
        self.reach.admit(rank);
        self.has_room_again(rank);
        Ok(())
    }

    /// Whether an administrator has excluded an engine.
    pub fn is_excluded(&self, rank: u32) -> bool {
        self.chronicle.borrow().excluded.contains(&rank)
    }

    /// Refuses an engine that an administrator has excluded.
    fn check_wanted(&self, rank: u32) -> Result<(), Refusal> {
        if !self.is_excluded(rank) {
            return Ok(());
        }
        let text = format!(
            "an administrator has excluded engine {rank}; dmg system clear-exclude {rank} lets it in again"
        );
        Err(Refusal::new(Status::NOT_PERMITTED, text))
    }

    /// Notes that an engine is there. Refuses who is not wanted, and another one that says the same of itself: a copy of its storage.
    fn hear(&self, join: &Join) -> Result<(), Refusal> {
        let (now, rank) = (self.env.clock().now(), join.rank);
        self.check_wanted(rank)?;
        let mut engines = self.engines.borrow_mut();
        match engines.get_mut(&rank) {
            Some(member) if member.join.life == join.life => member.heard = now,
            Some(member) if member.join.targets != join.targets && now.since(member.heard) < LEASE => {
                let place =
                    member.join.targets.iter().flatten().next().map(ToString::to_string).unwrap_or_default();
                let text = format!("engine {rank} runs at {place}; stop it, if it is a copy of this one");
                return Err(Refusal::new(Status::IN_USE, text));
            }
            _ => {}
        }
        Ok(())
    }

    /// An engine has stopped, and serves nobody.
    pub fn engine_left(self: &Rc<Self>, rank: u32, life: Uuid) {
        let is_it = |member: &&Member| member.join.life == life;
        let stands_in = self.engines.borrow().get(&rank).filter(is_it).map(|member| member.stands_in);
        if let Some(stands_in) = stands_in {
            tracing::info!(rank, stands_in, "an engine has stopped");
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
            self.fill_gaps();
            for rank in silent {
                tracing::warn!(rank, "an engine is silent: the system goes on without it until it is back");
                self.go_on_without(rank, false);
            }
        }
    }

    /// Goes on without an engine that serves nobody.
    fn go_on_without(self: &Rc<Self>, rank: u32, has_stopped: bool) {
        let stood_in = self.engines.borrow_mut().remove(&rank).is_some_and(|member| member.stands_in);
        self.reach.lose(rank);
        self.chronicle.borrow_mut().gone.insert(rank, has_stopped);
        let (is_excluded, is_apart) = {
            let chronicle = self.chronicle.borrow();
            (chronicle.excluded.contains(&rank), chronicle.apart.contains(&rank))
        };
        match (has_stopped, is_apart) {
            _ if is_excluded || self.wishes.is_leaving(rank, self.copies.of(rank).serves) => {}
            // The engine itself is back.
            (true, _) if stood_in && self.waiting(rank).is_some() => {}
            (true, _) => self.note(EventKind::Stopped, rank),
            (false, true) => self.note(EventKind::Apart, rank),
            (false, false) => self.note(EventKind::Silent, rank),
        }
        if let Err(refusal) = self.change_storage(rank).and_then(|()| self.mark(rank, None)) {
            tracing::warn!(rank, error = refusal.message, "the pools do not know yet that an engine is gone");
        }
    }

    /// Writes into the maps of the pools where the targets of an engine are, or that they are not there. Tells everybody.
    fn mark(self: &Rc<Self>, rank: u32, join: Option<&Join>) -> Result<(), Refusal> {
        let pools: Vec<_> = self.pools.borrow().values().cloned().collect();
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

    /// Has an engine open its pools, and tells it all that it has to know. On return nothing has changed since it was told.
    async fn take_in(self: &Rc<Self>, join: &Join) -> Result<(), Refusal> {
        let Join { rank, life, targets, .. } = join;
        self.reach.learn(*rank, *life, targets.clone());
        let reach = self.reach.taking_in(*rank);
        let is_there = |pool: &Rc<PoolState<E>>| pool.targets().ids.iter().any(|id| id.rank == *rank);
        // By pool, what the engine has given up of handles that were closed while it was away.
        let mut given_up: BTreeMap<Uuid, Vec<Missed>> = BTreeMap::new();
        for round in 0.. {
            let pools: Vec<_> = self.pools.borrow().values().filter(|pool| is_there(pool)).cloned().collect();
            let mut is_news = false;
            for pool in &pools {
                let missed = pool.tables.borrow_mut().missed_discards()?;
                let known = given_up.get(&pool.uuid);
                // Where handles are closed all the time, the sweep looks after the last ones.
                if known == Some(&missed) || (known.is_some() && round >= ROUNDS_MAX) {
                    continue;
                }
                is_news = true;
                let here = pool.targets().ids.into_iter().filter(|id| id.rank == *rank);
                let there = reach.to(here.collect());
                if known.is_none() {
                    there.tell(Order::PoolOpen { pool: pool.uuid }).await?;
                }
                self.discard_missed(pool, &there, &missed).await?;
                if known.is_none() {
                    self.take_up(pool, &there).await?;
                }
                given_up.insert(pool.uuid, missed);
                if let Some(member) = self.engines.borrow_mut().get_mut(rank) {
                    member.begun = self.env.clock().now();
                }
            }
            if self.engines.borrow().get(rank).is_none_or(|member| member.join != *join) {
                return Err(Refusal::new(Status::TRY_AGAIN, "the engine has stopped, or started again"));
            }
            self.mark(*rank, Some(join))?;
            for pool in pools.iter().filter(|pool| !self.knows_map(pool, *rank, *life)) {
                is_news = true;
                self.tell_map_version_to(pool, *rank, &reach).await?;
            }
            if !is_news {
                break;
            }
        }
        tracing::info!(rank, "an engine has joined");
        self.take_up_what_waits();
        Ok(())
    }

    /// Takes up a pool on an engine that has just opened it.
    async fn take_up(&self, pool: &Rc<PoolState<E>>, there: &Targets<E>) -> Result<(), Refusal> {
        self.take_up_closes(pool, there).await?;
        // What was acknowledged from memory may be gone there.
        if !self.env.planted(Bug::ForgottenRestart) {
            let containers = &mut pool.tables.borrow_mut().containers;
            containers.values_mut().for_each(|container| container.epochs.interrupt());
        }
        self.go_beyond(self.newest(pool, there).await?).await;
        Ok(())
    }

    /// Returns when it is later than an epoch that an engine has on its media.
    async fn go_beyond(&self, newest: Epoch) {
        let clock = self.env.clock();
        if newest.0 > self.epoch_now().0 + AHEAD_MAX_MS {
            tracing::warn!(%newest, "an engine holds epochs of the future; time goes on from there");
            let (now, wall_ms) = (clock.now(), clock.wall().0 / 1_000_000);
            self.ahead.set(ahead_for(now, wall_ms, newest).max(self.ahead.get()));
        }
        while self.epoch_now() <= newest {
            clock.sleep_until(clock.now() + CLOCK_ERROR).await;
        }
    }

    /// Answers a target of an engine that is in.
    pub async fn advise_engine(&self, asked: Asked) -> Result<Advice, Refusal> {
        let is_in = |member: &Member| member.is_in && member.join.life == asked.life;
        match self.engines.borrow().get(&asked.rank).is_some_and(is_in) {
            true => {}
            false => return Err(Refusal::new(Status::TRY_AGAIN, "the engine has not joined")),
        }
        match self.service.advise(asked.question).await {
            Err(refusal) => Err(self.confirmed(refusal).await),
            advice => advice,
        }
    }
}
