//! Engines that say that they are there: they are taken in, and get leases.
//!
//! # Invariants
//!
//! * An engine serves when it has opened its pools, and nothing has changed since it was told what it had missed.
//! * Only who still leads gives a lease. An engine that an administrator has excluded gets none.
//! * The time of the system lies beyond every epoch on the media of an engine that is in.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use daos_dsm::rpc::{
    engine::{Grant, Join, Joined, Present},
    members::EventKind,
    target::Order,
};
use daos_dsm_base::{refusal::Refusal, timeout_canaries::UNASKED_CLOCKS};
use daos_dsm_target::{MARGIN_MS_MAX, time_us};
use daos_xstream::{Bug, Clock, Env, Time, rpc::Status};
use uuid::Uuid;

use super::{
    apart::Said,
    keys::Keys,
    roster::{Member, Roster, Wish},
};
use crate::{
    pool_service::{
        PoolService, Targets,
        opening::{CLOCK_ERROR, shared_bytes},
        state::{Missed, PoolState},
    },
    system::{
        pools::Maps, register::Register, replication::Steering, seats::Seats, space::Offers, time::Jump,
    },
};

/// Leases that are asked for within such a time are given together.
const LEASES_TOGETHER: Duration = Duration::from_millis(10);
/// How often an engine that is taken in gives up what handles have left that were closed just then.
const ROUNDS_MAX: u32 = 10;
/// More than a clock gains between two joins. After such a jump all engines hear of the new time, or lose their leases, before another one
/// comes in.
const JUMP_MS: u64 = 5;
/// So many incarnations of an engine are remembered.
const LIVES_KEPT: usize = 8;

/// Takes engines in, renews their leases, and goes on without the silent ones.
pub struct Membership<E: Env> {
    pub(super) service: Rc<PoolService<E>>,
    pub(super) register: Rc<Register<E>>,
    pub(super) roster: Rc<Roster<E>>,
    pub(super) seats: Rc<Seats<E>>,
    pub(super) offers: Rc<Offers<E>>,
    pub(super) keys: Rc<Keys<E>>,
    pub(super) maps: Rc<Maps<E>>,
    pub(super) steering: Rc<Steering<E>>,
    /// What engines have said last.
    pub(super) said: RefCell<Said>,
    /// Why pools without a table have not opened at the last attempt, by rank and pool.
    pub unopened: RefCell<BTreeMap<(u32, Uuid), Refusal>>,
    /// The last incarnations of each engine that began to join, the newest first.
    lives: RefCell<BTreeMap<u32, Vec<Uuid>>>,
    jump: RefCell<Jump>,
}

impl<E: Env> Membership<E> {
    pub fn new(
        roster: &Rc<Roster<E>>,
        seats: &Rc<Seats<E>>,
        offers: &Rc<Offers<E>>,
        keys: &Rc<Keys<E>>,
        maps: &Rc<Maps<E>>,
        steering: &Rc<Steering<E>>,
    ) -> Self {
        Self {
            service: roster.service.clone(),
            register: roster.register.clone(),
            roster: roster.clone(),
            seats: seats.clone(),
            offers: offers.clone(),
            keys: keys.clone(),
            maps: maps.clone(),
            steering: steering.clone(),
            said: RefCell::default(),
            unopened: RefCell::default(),
            lives: RefCell::default(),
            jump: RefCell::default(),
        }
    }

    /// An engine is there: opens its pools, if it is new.
    pub async fn join(&self, present: &Present) -> Result<Grant, Refusal> {
        let Present { join, epoch_us, revoked_us, .. } = present;
        let arrived = self.service.env.clock().now();
        self.check_wanted(join.rank)?;
        self.check_reach(present)?;
        self.hear(join)?;
        self.follow(*epoch_us)?;
        self.note_time(present, arrived);
        let join = &self.note_capacity(join)?;
        let is_known = |member: &Member| member.is_in && member.join == *join;
        let known = self.roster.engines.borrow().get(&join.rank).is_some_and(is_known);
        if !known {
            let is_busy = |member: &Member| !member.is_in && member.join == *join;
            if self.roster.engines.borrow().get(&join.rank).is_some_and(is_busy) {
                return Err(Refusal::new(Status::TRY_AGAIN, "the engine is being taken in"));
            }
            self.check_not_removed(join.rank).await?;
            self.check_storage(present)?;
            self.begin_anew(join).await?;
        }
        // Before the session settles: a stop or a timeout that is noted later may never be agreed on.
        let has_to_stop = self.roster.has_to_stop(join.rank, join.life);
        let (lease_seconds, feature_level) =
            (self.roster.timeout.seconds(), self.roster.features.feature_level()?);
        let blocks = self.service.blocks.version();
        if let Some(session) = &self.service.leadership.session {
            // Only who still leads may give a lease: the next leader waits for those that were given before him. The other replicas are asked
            // once for all engines that ask within a moment.
            let clock = self.service.env.clock();
            let moment = LEASES_TOGETHER.as_nanos() as u64;
            clock.sleep_until(Time(clock.now().0.next_multiple_of(moment))).await;
            session.settled().await?;
        }
        self.check_wanted(join.rank)?;
        if let Some(member) = self.roster.engines.borrow_mut().get_mut(&join.rank) {
            member.revoked_us = *revoked_us;
        }
        let now = self.service.env.clock().now();
        let held_us = now.since(arrived).as_micros() as u64;
        let revocations = self.keys.revocations_after(*revoked_us);
        assert!(
            self.service.leadership.session.as_ref().is_none_or(|session| !session.is_over()),
            "only an engine that still leads gives a lease"
        );
        let joined = Joined {
            epoch_us: time_us(now, self.service.time.ahead.get()),
            held_us,
            revocations,
            has_to_stop,
        };
        Ok(Grant { blocks, ..Grant::new(joined, lease_seconds, feature_level) })
    }

    /// An engine that is in may get or give up drives. Returns what it says, with the capacity that counts now: a request may be late.
    fn note_capacity(&self, join: &Join) -> Result<Join, Refusal> {
        let mut engines = self.roster.engines.borrow_mut();
        let Some(member) = engines.get_mut(&join.rank).filter(|member| member.join.life == join.life) else {
            return Ok(join.clone());
        };
        if member.is_in && join.bytes != member.join.bytes && self.offers.may_offer_less(join) {
            self.offers.refresh_offer_soon(join.rank);
        } else if member.is_in && join.bytes > member.join.bytes {
            self.register.note_offer(join.rank, join.bytes)?;
            member.join.bytes = join.bytes;
        }
        Ok(Join { bytes: member.join.bytes, ..join.clone() })
    }

    /// No clock goes back. So if that of an engine runs faster, all follow it, and what it writes is not in their future. What an engine
    /// errs when it sets its clock is no reason: time would run away.
    pub fn follow(&self, epoch_us: u64) -> Result<(), Refusal> {
        let ahead = epoch_us.saturating_sub(self.service.env.clock().now().0 / 1000) / 1000;
        let known = self.service.time.ahead.get();
        if ahead <= known + CLOCK_ERROR.as_millis() as u64 || self.service.env.planted(Bug::ForgottenTime) {
            return Ok(());
        }
        if ahead > known + JUMP_MS {
            let behind = self
                .register
                .engines()?
                .keys()
                .copied()
                .filter(|rank| !self.service.reach.is_missed(*rank))
                .collect();
            self.jump.replace(Jump::new(
                self.service.env.clock().now(),
                self.roster.timeout.waited(),
                behind,
            ));
        }
        self.service.time.ahead.set(ahead);
        Ok(())
    }

    /// Notes whether an engine has caught up with the last jump.
    fn note_time(&self, Present { join, epoch_us, .. }: &Present, now: Time) {
        // A far engine seems behind by its round trip. One that is in gets margins for that.
        let is_in = self.roster.engines.borrow().get(&join.rank).is_some_and(|member| member.is_in);
        let slack_ms = JUMP_MS + if is_in { MARGIN_MS_MAX } else { 0 };
        let is_behind = *epoch_us != 0
            && time_us(now, self.service.time.ahead.get()).saturating_sub(*epoch_us) > slack_ms * 1000;
        if !is_behind && (*epoch_us == 0 || !self.service.env.has_defect(UNASKED_CLOCKS)) {
            self.jump.borrow_mut().note_current(join.rank);
        }
    }

    /// Keeps an engine waiting for an administrator if its storage and the metadata do not belong together.
    fn check_storage(&self, Present { join, may_hold_data, .. }: &Present) -> Result<(), Refusal> {
        let rank = join.rank;
        let text = match self.register.engines()?.get(&rank) {
            // Its pools would count as destroyed here, and their data would be removed.
            None if *may_hold_data => {
                "the system's metadata does not know this engine, which has served before; restore system/ on the metadata replicas, \
                 or lose this engine's data: daos_engine --config SERVER_FILE --clear"
                    .to_owned()
            }
            // It must not end, as others do when their claim fails: the command needs its services.
            Some(known) if rank == self.service.leadership.config.rank && join.drive_faults.is_some() && !known.is_nil() && *known != join.storage => {
                format!("this engine has new drives; give the old ones up with dmg system replace {rank}")
            }
            _ => return Ok(()),
        };
        Err(Refusal::new(Status::NOT_PERMITTED, text))
    }

    /// Takes in an engine that has started.
    async fn begin_anew(&self, join: &Join) -> Result<(), Refusal> {
        if !self.jump.borrow().admits(join.rank, self.service.env.clock().now()) {
            return Err(Refusal::new(Status::TRY_AGAIN, "the system's time has just changed"));
        }
        self.roster.features.check(join.feature_level)?;
        self.note_life(join)?;
        let rank = join.rank;
        let is_first = !self.register.engines()?.contains_key(&rank);
        self.register.claim(rank, join.storage).await?;
        self.register.note_fault_domain(rank, &join.fault_domain)?;
        self.roster.features.note(join)?;
        self.roster.raise_feature_level()?;
        self.register.note_offer(rank, join.bytes)?;
        self.service.reach.engine_count.set(self.register.engines()?.len());
        self.check_wanted(rank)?;
        if self.service.leadership.session.is_some()
            && self.register.engines()?.get(&rank) != Some(&join.storage)
        {
            return Err(Refusal::new(Status::TRY_AGAIN, "the storage was given up just now"));
        }
        let heard = self.service.env.clock().now();
        let member = Member { join: join.clone(), is_in: false, heard, joined: heard, revoked_us: 0 };
        let earlier = self.roster.engines.borrow_mut().insert(rank, member);
        let taken = match self.take_in(join).await {
            Ok(()) => self.admit(rank),
            refused => refused,
        };
        let mut engines = self.roster.engines.borrow_mut();
        // Otherwise it has started again meanwhile.
        if let Some(member) = engines.get_mut(&rank).filter(|member| member.join == *join) {
            if taken.is_ok() {
                member.is_in = true;
                member.heard = self.service.env.clock().now();
                let was_gone = self.roster.gone.borrow_mut().remove(&rank).is_some();
                // Or an earlier leader knew that it was gone, and the next one has to know that it is back.
                let was_gone = was_gone || self.roster.chronicle.is_last_heard_gone(rank);
                if is_first || was_gone || earlier.is_some_and(|earlier| earlier.join.life != join.life) {
                    self.roster.chronicle.note(EventKind::Joined, rank);
                }
            } else {
                engines.remove(&rank);
                drop(engines);
                self.service.reach.lose(rank);
                self.mark(rank, None)?;
            }
        }
        self.steering.planner.steer_soon();
        taken
    }

    /// Refuses an incarnation that another one has followed. Its request is late, and would end the terms of primaries that serve.
    fn note_life(&self, join: &Join) -> Result<(), Refusal> {
        let mut lives = self.lives.borrow_mut();
        let lives = lives.entry(join.rank).or_default();
        match lives.iter().position(|life| *life == join.life) {
            None => lives.insert(0, join.life),
            Some(0) => {}
            Some(_) => {
                return Err(Refusal::new(Status::STALE_HANDLE, "this incarnation of the engine has ended"));
            }
        }
        lives.truncate(LIVES_KEPT);
        Ok(())
    }

    /// Has the newest incarnation of an engine refused from now on. A report of it may still be on its way.
    pub(super) fn end_life(&self, rank: u32) {
        self.lives.borrow_mut().entry(rank).or_default().insert(0, Uuid::nil());
    }

    /// An engine that was taken in gets orders from now on.
    fn admit(&self, rank: u32) -> Result<(), Refusal> {
        self.roster.wish(rank, |wish| Wish { is_unawaited: false, ..wish })?;
        self.service.reach.admit(rank);
        self.review_shutdown();
        Ok(())
    }

    /// Refuses a removed engine. It does not ask again, so the removal has to be agreed on.
    async fn check_not_removed(&self, rank: u32) -> Result<(), Refusal> {
        let Err(refusal) = self.register.unless_removed(rank) else { return Ok(()) };
        self.service.leadership.leads_still().await.and(Err(refusal))
    }

    /// Refuses an engine that an administrator has excluded.
    fn check_wanted(&self, rank: u32) -> Result<(), Refusal> {
        if !self.roster.is_excluded(rank) {
            return Ok(());
        }
        let text = format!(
            "an administrator has excluded engine {rank}; unless it is being removed, dmg system clear-exclude {rank} lets it in again"
        );
        Err(Refusal::new(Status::NOT_PERMITTED, text))
    }

    /// Notes that an engine is there. Refuses who is not wanted, and another one that says the same of itself: a copy of its storage.
    fn hear(&self, join: &Join) -> Result<(), Refusal> {
        let (now, rank) = (self.service.env.clock().now(), join.rank);
        self.check_wanted(rank)?;
        let mut engines = self.roster.engines.borrow_mut();
        match engines.get_mut(&rank) {
            Some(member) if member.join.life == join.life => member.heard = now,
            Some(member)
                if member.join.targets != join.targets
                    && now.since(member.heard) < self.roster.timeout.bound() =>
            {
                let place =
                    member.join.targets.iter().flatten().next().map(ToString::to_string).unwrap_or_default();
                let text = format!("engine {rank} runs at {place}; stop it, if it is a copy of this one");
                return Err(Refusal::new(Status::IN_USE, text));
            }
            _ => {}
        }
        Ok(())
    }

    /// Has an engine open its part of a pool without a table, and remembers why its files do not let it.
    async fn open_share(
        &self,
        pool: &Rc<PoolState<E>>,
        rank: u32,
        there: &Targets<E>,
    ) -> Result<(), Refusal> {
        const OF_FILES: [Status; 5] = [
            Status::MEDIA_FAILED,
            Status::CORRUPT,
            Status::BAD_CHECKSUM,
            Status::NO_SPACE,
            Status::READ_ONLY,
        ];
        let mut opened = self.steering.floors.check_share(pool, rank, there).await;
        if opened.is_ok() {
            opened = there.tell(Order::PoolOpen { pool: pool.uuid }).await;
        }
        let mut unopened = self.unopened.borrow_mut();
        match &opened {
            Err(refusal) if OF_FILES.contains(&refusal.status) => {
                drop(unopened.insert((rank, pool.uuid), refusal.clone()))
            }
            Err(refusal) if refusal.status.retry_helps() => {}
            _ => drop(unopened.remove(&(rank, pool.uuid))),
        }
        opened
    }

    /// Has an engine open its pools, and tells it all that it has to know. On return nothing has changed since it was told.
    async fn take_in(&self, join: &Join) -> Result<(), Refusal> {
        let Join { rank, life, targets, .. } = join;
        self.service.reach.learn(*rank, *life, targets.clone());
        let reach = self.service.reach.taking_in(*rank);
        self.steering.hosts.adopt_all(&reach, *rank).await?;
        self.steering.inspector.find_forgotten(&reach, join).await?;
        let is_there = |pool: &Rc<PoolState<E>>| {
            !pool.has_table() && pool.targets().ids.iter().any(|id| id.rank == *rank)
        };
        // By pool, what the engine has given up of handles that were closed while it was away.
        let mut given_up: BTreeMap<Uuid, Vec<Missed>> = BTreeMap::new();
        // By pool, the size of its shares that the engine was told.
        let mut sizes: BTreeMap<Uuid, u64> = BTreeMap::new();
        for round in 0.. {
            let pools: Vec<_> =
                self.service.pools.served().values().filter(|pool| is_there(pool)).cloned().collect();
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
                    self.open_share(pool, *rank, &there).await?;
                }
                self.service.handles.discard_missed(pool, &there, &missed).await?;
                if known.is_none() {
                    self.service.take_up(pool, &there, false).await?;
                }
                given_up.insert(pool.uuid, missed);
            }
            for pool in &pools {
                if shared_bytes(pool).is_some_and(|bytes| sizes.insert(pool.uuid, bytes) != Some(bytes)) {
                    is_news = true;
                    let here = pool.targets().ids.into_iter().filter(|id| id.rank == *rank);
                    self.service.tell_size(pool, &reach.to(here.collect())).await?;
                }
            }
            if self.roster.engines.borrow().get(rank).is_none_or(|member| member.join != *join) {
                return Err(Refusal::new(Status::TRY_AGAIN, "the engine has stopped, or started again"));
            }
            self.mark(*rank, Some(join))?;
            for pool in pools.iter().filter(|pool| !self.maps.knows_map(pool, *rank, *life)) {
                is_news = true;
                self.maps.tell_map_version_to(pool, *rank, &reach).await?;
            }
            if !is_news {
                break;
            }
        }
        tracing::info!(rank, "an engine has joined");
        self.service.containers.take_up_what_waits();
        Ok(())
    }
}
