//! A system of several engines.
//!
//! Every engine tells the leader again and again that it is there. The leader opens its pools, and then it is in.
//!
//! # Invariants
//!
//! * The services run where the leading replica of the metadata is, and end with its session. Until then nobody else has them.
//! * A target does nothing that an older leader says, once a newer one has said something. A leader tells every target something
//!   before it counts on it. So the orders of two leaders never mix.
//! * An engine serves only while it has a lease, which the leader renews. The leader goes on without an engine whose lease has surely
//!   ended. When that one is back it begins a new life: it asks again for all that it knew of handles.
//! * An engine serves nobody before it has the time of the leader, and has finished what it had decided before it stopped.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    convert::Infallible,
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    access::Revocations,
    client::new_uuid,
    rpc::{
        engine::{Asked, Grant, Join, Joined, LEASE, LEASE_WAITED, Present, REVOCATIONS_AT_ONCE, procedure},
        target::{Advice, Margin, Order, Question},
    },
};
use daos_dsm_base::{
    engines::Engines,
    handle_canaries::UNGATHERED_QUESTIONS,
    refusal::Refusal,
    timeout_canaries::{FAR_MEMBER, FIXED_HASTE, NO_MARGIN, SLOW_LEADER, UNASKED_CLOCKS},
};
use daos_dsm_rdb::group::{self, Group, Session};
use daos_dsm_target::{Ask, Host, ahead_for};
use daos_types::Epoch;
use daos_xstream::{
    Address, Bug, Class, Clock, CoreId, Either, Env, Media, Spawn, Time, race,
    rpc::{Endpoint, Status},
    sync::Notify,
    timeout,
};
use uuid::Uuid;

use super::{
    System,
    alone::describe,
    batches::{Gathered, ask_together},
    desk::Desk,
    incoming::Incoming,
    membership::{BlockFollower, MISFIT, granted_level, stopping},
    register::Register,
    seats::Keeper,
    time::{ROUND_TRIP_MAX, Reading, TimeKeeper},
};
use crate::pool_service::{
    PoolService, Reach, ServiceConfig, SystemConfig, Targets, opening::CLOCK_ERROR, state::PoolState,
};

/// How often an engine says that it is there.
pub const JOIN_INTERVAL: Duration = Duration::from_millis(250);
/// How soon it tries again if nobody has heard it.
const JOIN_AGAIN: Duration = Duration::from_millis(20);
/// An engine leaves if so many grants in a row come too late to set its clock by.
const LATE_GRANTS_MAX: u32 = 30;
/// How soon the services are started again if the metadata could not be loaded, and how often what is left of pools is looked for.
pub const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often an engine that is not taken in says why.
const COMPLAINT_INTERVAL: Duration = Duration::from_secs(10);

/// The ways of one xstream to the other engines, and theirs to it.
pub struct Links<E: Env> {
    pub(super) env: E,
    endpoint: Endpoint<E>,
    pub(super) engines: Rc<Engines<E>>,
    pub(super) rank: u32,
    revocations: Revocations,
    /// The engine is stopping: it does not join any more.
    pub is_leaving: Cell<bool>,
    /// That of the last grant; 0 before the first.
    pub(super) feature_level: Cell<u32>,
    /// It was elected, and has found that its release does not fit the system.
    misfit: RefCell<Option<Refusal>>,
    /// Where the engines are that have asked this one for a lease while it had no services, by rank.
    pub(super) seeking: RefCell<BTreeMap<u32, Vec<Address>>>,
    pub(super) gathered: Gathered,
    pub(super) blocks: BlockFollower,
}

/// An engine's own view of its lease.
struct Lease {
    /// What the engine says of itself, with its present incarnation.
    join: Join,
    /// Until when it may serve.
    until: Option<Time>,
    /// Of the last grant.
    length: Duration,
    /// The engine has begun to serve, in this incarnation or an earlier one.
    serves: bool,
    time: TimeKeeper,
    /// Grants in a row that came too late to set the clock by.
    late_grants: u32,
}

impl<E: Env> Links<E> {
    /// Opens them.
    pub fn open(endpoint: &Endpoint<E>, config: &ServiceConfig, system: &SystemConfig) -> Rc<Self> {
        let env = endpoint.env().clone();
        let engines =
            Engines::of(endpoint, system.directory(), (env.core() == CoreId(0)).then_some(config.rank));
        let is_leaving = Cell::new(false);
        let (endpoint, revocations) = (endpoint.clone(), system.revocations.clone());
        let rank = config.rank;
        let (feature_level, misfit, seeking, gathered, blocks) = Default::default();
        let links = Rc::new(Self {
            env,
            endpoint,
            engines,
            rank,
            revocations,
            is_leaving,
            feature_level,
            misfit,
            seeking,
            gathered,
            blocks,
        });
        links.env.locals().insert(links.clone());
        links.endpoint.register(Rc::new(Incoming(links.clone())));
        links
    }

    /// The way to the other engines.
    pub fn engines(&self) -> Rc<Engines<E>> {
        self.engines.clone()
    }

    /// How the target of this xstream asks the services.
    pub fn to_leader(self: &Rc<Self>) -> Ask {
        let links = self.clone();
        Rc::new(move |question: Question| {
            let links = links.clone();
            Box::pin(async move {
                match question {
                    Question::Batch { routines, is_urgent: false }
                        if !links.env.has_defect(UNGATHERED_QUESTIONS) =>
                    {
                        ask_together(&links.env, routines).await
                    }
                    question => links.ask(question).await,
                }
            })
        })
    }

    pub(super) async fn ask(&self, question: Question) -> Result<Advice, Refusal> {
        let host = Host::of(&self.env).await;
        let life = host.life();
        let asked = Asked { rank: self.rank, life, question };
        let advice = match self.system() {
            Some(system) => system.advise_engine(asked).await,
            // Calls of clients wait for these, and they are asked again anyway.
            None if matches!(asked.question, Question::Map { .. } | Question::Report(_)) => {
                self.engines.ask_leader_hastily(procedure::QUESTION, &asked).await
            }
            None => match race(self.engines.ask_leader(procedure::QUESTION, &asked), self.await_lead()).await
            {
                Either::First(advice) => advice,
                // The first xstream does not call itself: it would ask the others until its time is over.
                Either::Second(system) => system.advise_engine(asked).await,
            },
        };
        match host.life() == life {
            true => advice,
            // What it says may have changed while this engine was not there.
            false => Err(Refusal::new(Status::TRY_AGAIN, "the engine was cut off from its system")),
        }
    }

    /// The world of this xstream.
    pub fn env(&self) -> &E {
        &self.env
    }

    /// The services, if they are on this xstream.
    pub fn system(&self) -> Option<Rc<System<E>>> {
        self.env.locals().get::<Desk<E>>()?.system()
    }

    /// The services, as soon as they are on this xstream.
    async fn await_lead(&self) -> Rc<System<E>> {
        match self.env.locals().get::<Desk<E>>() {
            Some(desk) => desk.await_system().await,
            None => std::future::pending().await,
        }
    }

    /// Takes part in the system: with a replica of the metadata if this engine shall have one. On the first xstream returns once the
    /// engine is in.
    pub async fn start(self: &Rc<Self>, config: ServiceConfig) -> Result<(), Refusal> {
        if self.env.core() != CoreId(0) {
            return Ok(());
        }
        // Before anything takes time: whoever asks meanwhile must not hear that there is no such service.
        let desk = Desk::open(&self.endpoint, Some(self.engines()));
        let join = Join { life: new_uuid(&self.env), ..describe(&self.env, &config).await? };
        Reach::new(&self.env, self.rank, None).own().tell(Order::Live { life: join.life }).await?;
        let description = config.description.clone();
        let keeper = Keeper::start(self, &self.endpoint, config, desk, &join).await?;
        let links = self.clone();
        self.env.scheduler().spawn(
            Class::Service,
            "follow blocks",
            async move { links.follow_blocks().await },
        );
        let (decided, outcome) = (Rc::new(Notify::new()), Rc::new(RefCell::new(Ok(()))));
        let (links, told, result) = (self.clone(), decided.clone(), outcome.clone());
        self.env.scheduler().spawn(Class::Service, "join", async move {
            let Err(refusal) = links.stay(join, &told, &keeper).await;
            *result.borrow_mut() = Err(refusal);
            told.notify_one();
        });
        decided.notified().await;
        outcome.replace(Ok(()))?;
        if let Some(description) = description {
            let links = self.clone();
            let describe = async move { links.describe_machine(description).await };
            self.env.scheduler().spawn(Class::Service, "describe the machine", describe);
        }
        Ok(())
    }

    /// Has the services whenever the replica of this engine leads.
    pub(super) async fn lead(&self, group: &Rc<Group<E>>, config: &ServiceConfig, desk: &Desk<E>) {
        loop {
            let Some(session) = group.session() else {
                group.changed().await;
                continue;
            };
            self.engines.lead(session.term());
            match System::load(&self.env, config, &self.engines, &session).await {
                Ok(system) => {
                    assert!(desk.system().is_none(), "the services of an earlier session have ended");
                    desk.set(Some(system.clone()));
                    system.work_in_background();
                    system.steering.planner.steer_soon();
                    system.seats.keep_seats();
                    let watching = system.clone();
                    self.env.scheduler().spawn(Class::Service, "watch engines", async move {
                        let _ = race(watching.service.leadership.over(), watching.membership.watch_engines())
                            .await;
                    });
                    let _ = race(system.service.leadership.over(), system.provisioner.remove_what_is_left())
                        .await;
                    desk.set(None);
                    system.service.pools.served().values().for_each(|pool| pool.committed.notify_all());
                }
                Err(refusal) if refusal.status == MISFIT => return drop(self.misfit.replace(Some(refusal))),
                Err(_) if session.is_over() => {}
                Err(refusal) => {
                    tracing::error!(error = refusal.message, "the services cannot start; they try again");
                    self.env.clock().sleep_until(self.env.clock().now() + RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Serves nobody any more, and says so: the others need not wait until they miss this engine.
    pub async fn leave(&self) {
        let host = Host::of(&self.env).await;
        self.is_leaving.set(true);
        host.end_lease();
        if self.env.core() != CoreId(0) || host.life().is_nil() {
            return;
        }
        let own = Reach::new(&self.env, self.rank, None).own();
        let told = own.tell(Order::Clock { ahead: 0, until: 0, margin: Margin::default() }).await;
        // Who leads himself is missed by the next leader.
        if told.is_ok() && self.system().is_none() {
            let left = self.engines.ask_leader::<_, ()>(procedure::LEAVE, &(self.rank, host.life())).await;
            if let Err(refusal) = left {
                tracing::info!(
                    error = refusal.message,
                    "the system will notice that this engine has stopped"
                );
            }
        }
    }

    /// Says for ever that this engine is there. Ends if it is not the one that it takes itself for.
    async fn stay(&self, join: Join, is_in: &Notify, keeper: &Rc<Keeper<E>>) -> Result<Infallible, Refusal> {
        let (own, clock) = (Reach::new(&self.env, self.rank, None).own(), self.env.clock());
        let host = Host::of(&self.env).await;
        let (mut held_data, mut next_complaint) = (None, clock.now() + COMPLAINT_INTERVAL);
        let mut lease = Lease {
            join,
            until: None,
            length: LEASE,
            serves: false,
            time: TimeKeeper::default(),
            late_grants: 0,
        };
        loop {
            keeper.follow_seats();
            if held_data.is_none() {
                held_data = group::holds_data(&self.env).await.ok();
            }
            let faults = lease.join.drive_faults;
            if !self.env.planted(Bug::UnreportedDrive) {
                lease.join = lease.join.with_capacity(self.env.media().capacity());
            }
            if lease.join.drive_faults != faults {
                // Each replica here is resumed or resynced then, an idle one too. That finds those on the drive.
                tracing::warn!("this engine has lost a drive, and joins its system again");
                self.begin_incarnation(&mut lease, &own).await?;
            }
            let mut asked = clock.now();
            let joined = match own.unreached().await {
                _ if self.is_leaving.get() => Err(Status::SHUTTING_DOWN.into()),
                Ok(unreached) => {
                    asked = clock.now();
                    let (epoch_us, revoked_us) = (host.time_us(), self.revocations.newest_us());
                    let may_hold_data = held_data != Some(false) || lease.serves;
                    let present =
                        Present { join: lease.join.clone(), epoch_us, revoked_us, unreached, may_hold_data };
                    self.renew(&present, lease.length).await
                }
                // It says nothing, and is missed.
                Err(refusal) => Err(refusal),
            };
            let now = clock.now();
            if self.is_leaving.get() {
                return std::future::pending().await;
            }
            let is_replaced = joined.as_ref().is_err_and(|refusal| refusal.status == Status::STALE_HANDLE);
            if (is_replaced || lease.until.is_some_and(|end| now >= end))
                && !self.env.planted(Bug::ForgottenLease)
            {
                // The others have gone on without it. An answer does not change that: it may be an old one.
                tracing::warn!("this engine was cut off from its system, and joins it again");
                self.begin_incarnation(&mut lease, &own).await?;
                continue;
            }
            let pause = match joined.and_then(|grant| Ok((granted_level(&grant)?, grant))) {
                Ok((feature_level, Grant { joined, lease_seconds, blocks, .. })) => {
                    self.blocks.hear(blocks);
                    let Joined { epoch_us, held_us, revocations, has_to_stop } = joined;
                    if self.feature_level.replace(feature_level) != feature_level {
                        own.tell(Order::FeatureLevel(feature_level)).await?;
                    }
                    lease.length = lease_seconds.map_or(LEASE, Duration::from_secs);
                    if has_to_stop {
                        stopping::take_order(&self.env);
                    }
                    // Before it has a lease, or has it for longer.
                    self.revocations.learn(&revocations);
                    if revocations.len() == REVOCATIONS_AT_ONCE {
                        continue;
                    }
                    let round_trip = now.since(asked).saturating_sub(Duration::from_micros(held_us));
                    let until = asked + lease.length;
                    if now < until && (round_trip <= ROUND_TRIP_MAX || lease.serves) {
                        let reading = Reading { epoch_us, round_trip, arrived: now };
                        self.take_lease(&mut lease, until, reading, (&host, &own), is_in).await?;
                    } else if lease.serves
                        || lease.late_grants < LATE_GRANTS_MAX
                        || self.env.has_defect(FAR_MEMBER)
                    {
                        lease.late_grants += 1;
                    } else {
                        self.stay_out_while_far(round_trip, keeper).await;
                        self.begin_incarnation(&mut lease, &own).await?;
                        lease.late_grants = 0;
                    }
                    // It had to open pools, for instance, or somebody was slow.
                    if lease.until.is_some() { JOIN_INTERVAL } else { Duration::ZERO }
                }
                Err(refusal) => pause_after(refusal, now, &mut next_complaint)?,
            };
            clock.sleep_until(clock.now() + pause).await;
        }
    }

    /// Gives this engine a new incarnation, which has no lease.
    async fn begin_incarnation(&self, lease: &mut Lease, own: &Targets<E>) -> Result<(), Refusal> {
        lease.join.life = new_uuid(&self.env);
        own.tell(Order::Live { life: lease.join.life }).await?;
        lease.until = None;
        Ok(())
    }

    /// Gives all targets the leader's time and a lease. They begin to serve, unless they do.
    async fn take_lease(
        &self,
        lease: &mut Lease,
        until: Time,
        reading: Reading,
        (host, own): (&Host<E>, &Targets<E>),
        is_in: &Notify,
    ) -> Result<(), Refusal> {
        let (ahead, margin) = lease.time.take(reading, host.ahead());
        let margin = if self.env.has_defect(NO_MARGIN) { Margin::default() } else { margin };
        own.tell(Order::Clock { ahead, until: until.0, margin }).await?;
        (lease.until, lease.late_grants) = (Some(until), 0);
        if !lease.serves {
            assert!(host.ahead() > 0, "an engine has the time of the leader before it serves");
            lease.serves = self.serve().await;
            if lease.serves {
                is_in.notify_one();
            }
        }
        Ok(())
    }

    /// Lets the leader miss this engine, so that its copies serve. Returns when the leader is near enough to set the clock by.
    async fn stay_out_while_far(&self, round_trip: Duration, keeper: &Rc<Keeper<E>>) {
        let text = format!(
            "engine {} stays out until a round trip to the leader takes at most {ROUND_TRIP_MAX:?}, and not {round_trip:.0?}; \
             relieve the network and both machines",
            self.rank
        );
        tracing::warn!("{text}");
        // If this is lost, the log has it.
        let _ = self.ask(Question::Notice { kind: "TooFar".to_owned(), text }).await;
        let clock = self.env.clock();
        while self.system().is_none() {
            clock.sleep_until(clock.now() + JOIN_INTERVAL).await;
            keeper.follow_seats();
            let asked = clock.now();
            // Only the leader answers this, and at once.
            let answer =
                self.engines.ask_leader_hastily::<_, Option<Vec<Uuid>>>(procedure::PAUSED_POOLS, &()).await;
            if answer.is_ok() && clock.now().since(asked) <= ROUND_TRIP_MAX {
                return;
            }
        }
    }

    /// Asks for a lease. Half of what the last one had beyond the default may go into waiting for a slow leader.
    async fn renew(&self, present: &Present, length: Duration) -> Result<Grant, Refusal> {
        let (hasty, clock) = (self.join(present).await, self.env.clock());
        let is_slow = hasty.as_ref().is_err_and(|refusal| refusal.status == Status::TIMED_OUT);
        if !is_slow || length <= LEASE || self.env.has_defect(FIXED_HASTE) {
            return hasty;
        }
        let patient = race(self.await_lead(), self.engines.ask_leader_patiently(procedure::JOIN, present));
        match timeout(clock, clock.now() + (length - LEASE) / 2, patient).await {
            Ok(Either::Second(answer)) => answer,
            _ => hasty,
        }
    }

    /// Tells the leader that this engine is there.
    async fn join(&self, present: &Present) -> Result<Grant, Refusal> {
        self.misfit.borrow().clone().map_or(Ok(()), Err)?;
        match self.system() {
            Some(system) => system.membership.join(present).await,
            None => self.engines.ask_leader(procedure::JOIN, present).await,
        }
    }

    /// Finishes what this engine had decided before it stopped, then serves.
    async fn serve(&self) -> bool {
        let own = Reach::new(&self.env, self.rank, None).own();
        for pool in Host::of(&self.env).await.target().pools() {
            if let Err(refusal) = own.tell(Order::Recover { pool }).await {
                tracing::error!(%pool, error = refusal.message, "a transaction cannot be finished yet; nobody is served");
                return false;
            }
        }
        own.tell(Order::Serve).await.is_ok()
    }
}

/// How long an engine waits after the leader has refused it a lease. An error: it gives up.
fn pause_after(refusal: Refusal, now: Time, next_complaint: &mut Time) -> Result<Duration, Refusal> {
    if matches!(refusal.status, Status::EXISTS | MISFIT) {
        tracing::error!(error = refusal.message, "the system does not take this engine");
        return Err(refusal);
    }
    let is_unwanted = matches!(refusal.status, Status::NOT_PERMITTED | Status::MEDIA_FAILED);
    if now >= *next_complaint {
        let error = refusal.message;
        tracing::warn!(error, "this engine cannot join its system; it tries again");
        *next_complaint = now + COMPLAINT_INTERVAL;
    }
    Ok(if is_unwanted { JOIN_INTERVAL } else { JOIN_AGAIN })
}

impl<E: Env> System<E> {
    /// Loads what was agreed on. No engine is in yet.
    async fn load(
        env: &E,
        config: &ServiceConfig,
        engines: &Rc<Engines<E>>,
        session: &Session<E>,
    ) -> Result<Rc<Self>, Refusal> {
        let reach = Reach::new(env, config.rank, Some(engines.clone()));
        let register = Register::Records(session.clone(), RefCell::default());
        let system =
            Self::new(PoolService::new(env, config.clone(), reach.clone(), Some(session.clone())), register);
        system.roster.features.begin()?;
        system.seats.load_seats().await?;
        system.roster.load()?;
        system.keys.load_revocations()?;
        reach.engine_count.set(system.register.engines()?.len());
        system.clocks.begin(system.time_of_the_last_leader(engines, session).await?, Epoch::ZERO).await?;
        if !env.has_defect(SLOW_LEADER) {
            // This engine's clock may be slow, and the others still serve by that of the last leader.
            system.membership.follow(Host::of(env).await.latest_time_us())?;
        }
        let now = env.clock().now();
        for uuid in system.register.pools().await?.0 {
            let rdb = system.register.open(uuid).await?;
            let pool = PoolState::load(uuid, rdb, reach.clone(), now).await?;
            system.service.pools.add(pool);
        }
        system.service.blocks.load()?;
        system.provisioner.upgrade_pools()?;
        Ok(system)
    }

    /// How far ahead of this engine's clock epochs are. The time of the last leader goes on: engines may serve by it still.
    /// `None`: no engine has it.
    async fn time_of_the_last_leader(
        &self,
        engines: &Engines<E>,
        session: &Session<E>,
    ) -> Result<Option<u64>, Refusal> {
        let (clock, host) = (self.service.env.clock(), Host::of(&self.service.env).await);
        let begun = clock.now();
        if self.service.env.planted(Bug::ForgottenTime) {
            return Ok(Some(ahead_for(begun, clock.wall().0 / 1_000_000, Epoch::ZERO)));
        }
        let mut told = BTreeMap::new();
        while host.ahead() == 0 {
            let is_long = clock.now().since(begun) > LEASE_WAITED
                && self.roster.timeout.bound() > LEASE
                && !self.service.env.has_defect(UNASKED_CLOCKS);
            match self.service.env.locals().get::<Links<E>>().filter(|_| is_long) {
                // Rather than wait for the end of long leases, it asks the engines without a replica, too.
                Some(links) => {
                    let unheard =
                        links.seeking.take().into_iter().filter(|(rank, _)| !told.contains_key(rank));
                    let unheard = Vec::from_iter(unheard.map(|(_, addresses)| addresses));
                    told.extend(engines.times_of(&unheard, CLOCK_ERROR).await);
                }
                None => told = engines.times(CLOCK_ERROR).await,
            }
            if let Some(ahead) = told.values().copied().max().filter(|ahead| *ahead > 0) {
                return Ok(Some(ahead));
            }
            let (all, now) = (self.register.engines()?, clock.now());
            // Then nobody serves: all have started since.
            let is_forgotten = all
                .keys()
                .all(|rank| *rank == self.service.leadership.config.rank || told.contains_key(rank));
            if is_forgotten || now.since(begun) > self.roster.timeout.waited() {
                return Ok(None);
            }
            let _ = race(session.over(), clock.sleep_until(now + JOIN_AGAIN)).await;
            session.settled().await?;
        }
        Ok(Some(host.ahead()))
    }
}
