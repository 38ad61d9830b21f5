//! Pools and their containers: what all requests about them share.
//!
//! # Invariants
//!
//! * A request is: who asks, then one [command], then [settled](crate::rdb::Rdb::settled), then the reply. Nothing that is
//!   only proposed is visible to a client or a target.
//! * So an answer is read before the settling. What is read afterwards may have been proposed meanwhile.
//! * Targets are told by [orders](daos_dsm::rpc::target::Order), and know nothing of what is here.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    access::{Identity, Revocations},
    alias::alias_of,
    rpc::{
        control::{self, Label},
        engine::FEATURE_LEVEL,
        repeat::Repeat,
        target::{Advice, HandleInfo, Question},
    },
    timeline::ClockLog,
};
use daos_types::Epoch;
use daos_vos::MediaKind;
use daos_xstream::{
    Address, Bug, Clock, Env, PeerId, Time,
    rpc::{Responder, Status},
    sync::{Notify, Semaphore},
};
use uuid::Uuid;

use crate::{
    clock_canaries::COUNTED_GAP,
    rdb::group::Session,
    refusal::Refusal,
    target::{ScrubConfig, epoch_at},
};

mod acl_swap;
mod activity;
mod budgets;
mod calls;
pub(crate) mod command;
mod container;
mod copies;
mod credits;
mod destroy;
mod epochs;
mod eviction;
mod exports;
mod hard_quotas;
mod history;
mod identities;
mod index;
mod levels;
mod limits;
pub(crate) mod map_records;
mod old_clients;
mod once;
mod open_modes;
pub(crate) mod opening;
mod owner;
mod permissions;
mod pool;
mod quota;
mod read_only;
mod routes;
mod s3_keys;
mod schedules;
mod snapshots;
pub(crate) mod state;
mod strangers;
mod surveys;
mod targets;
pub(crate) mod time_of_day;
mod turns;
mod waits;

pub use budgets::NO_METADATA_RESERVE;
pub use copies::MirrorLag;
pub use limits::Limits;
pub(crate) use routes::{Host, Route, Routes};
pub(crate) use targets::{Reach, Targets};

use calls::Calls;
use command::Command;
use credits::for_vpool;
use index::Index;
use state::{Owner, PoolState, Removal};
use turns::Turns;
use waits::Waits;

/// How soon an eviction that failed is tried again, and, the first time, the destruction of a container.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// How the services behave.
#[derive(Clone, Debug)]
pub struct ServiceConfig {
    /// Rank of this engine.
    pub rank: u32,
    /// Identity of its storage.
    pub storage: Uuid,
    /// Path of fault domains of this engine, such as `rack3/node17`.
    pub fault_domain: String,
    /// Where heaps of pools live.
    pub media: MediaKind,
    /// Bytes that pools may take; 0 for no limit but the device's.
    pub bytes: u64,
    /// Bytes of memory for the heaps of all pools on one target; `u64::MAX` for no limit.
    pub memory_bytes: u64,
    /// Believe the identity that a client states where the kernel does not vouch for it. For development.
    pub trust_stated_identity: bool,
    /// Users who may manage pools; `None` for everybody.
    pub administrators: Option<Vec<u32>>,
    /// How long a handle is kept after its user's connection was lost, or after a restart of the engine, for the user to
    /// come back.
    pub grace: Duration,
    /// The same, where the kernel vouches for the peer: there a lost connection almost always means a dead process.
    pub grace_verified: Duration,
    /// How long nobody may believe what he has read, after somebody had to wait for the end of such a right.
    pub not_lent_for: Duration,
    /// How much clients may make a pool hold.
    pub limits: Limits,
    /// How much open files may make a target hold.
    pub open_files: crate::target::OpenFileLimits,
    /// Whether and how targets compare what they store with its checksums in the background.
    pub scrub: Option<ScrubConfig>,
    /// The system that the engine belongs to; `None`: it is alone.
    pub system: Option<SystemConfig>,
    /// A lone engine serves nobody, and writes the metadata of a system of one. Its next start may be as rank 0 of that.
    pub founds: bool,
}

/// A system of several engines, as each of them is told.
#[derive(Clone, Debug, Default)]
pub struct SystemConfig {
    /// The engines that found the system, by the addresses of their first targets; the same list for every engine.
    pub replicas: Vec<Vec<Address>>,
    /// The place of this engine in the list, if it is there.
    pub own: Option<usize>,
    /// Where the metadata is by now. Once they are seated, the list only helps to find newer contacts.
    pub contacts: daos_dsm::rpc::contacts::ContactBook,
    /// The `rd_fac` of new pools for which none is named.
    pub copies: u8,
    /// Where the engine learns whose keys are not good any more.
    pub revocations: Revocations,
    /// Bytes of the log of a new replica of the metadata; `None`: the usual 16 MiB.
    pub log_bytes: Option<u64>,
    /// The feature level of another release, for which the simulator has this engine pass.
    pub feature_level: Option<u32>,
}

impl SystemConfig {
    /// Where its metadata replicas are found.
    pub(crate) fn directory(&self) -> crate::engines::Directory<'_> {
        crate::engines::Directory { replicas: &self.replicas, own: self.own, contacts: &self.contacts }
    }
}

impl ServiceConfig {
    /// The [`FEATURE_LEVEL`] of this engine.
    pub fn feature_level(&self) -> u32 {
        self.system.as_ref().and_then(|system| system.feature_level).unwrap_or(FEATURE_LEVEL)
    }
}

impl Default for ServiceConfig {
    /// A development engine of rank 0.
    fn default() -> Self {
        Self {
            rank: 0,
            storage: Uuid::nil(),
            fault_domain: "node0".to_owned(),
            media: MediaKind::Wal,
            bytes: 0,
            memory_bytes: u64::MAX,
            trust_stated_identity: true,
            administrators: None,
            grace: Duration::from_secs(30),
            grace_verified: Duration::from_secs(1),
            not_lent_for: Duration::from_secs(5),
            limits: Limits::default(),
            open_files: crate::target::OpenFileLimits::default(),
            scrub: Some(ScrubConfig::default()),
            system: None,
            founds: false,
        }
    }
}

/// What belongs to a pool that is being made, or is not quite destroyed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reserved {
    /// Its label.
    pub label: Option<Label>,
    /// Its bytes on each engine, by rank.
    pub bytes: BTreeMap<u32, u64>,
}

/// The pools of this engine, on its service xstream.
pub(crate) struct PoolService<E: Env> {
    pub env: E,
    pub config: ServiceConfig,
    pub reach: Reach<E>,
    /// For how long this engine has the services; `None`: for as long as it lives.
    pub session: Option<Session<E>>,
    /// Changed by [`Self::add_pool`] and [`Self::remove_pool`] alone.
    pub pools: RefCell<BTreeMap<Uuid, Rc<PoolState<E>>>>,
    index: Rc<Index>,
    /// Pools that are on media and could not be opened, and why. What a client asks of one, or of something that may be
    /// in one, is answered with that, and never with "there is no such thing".
    pub broken: RefCell<BTreeMap<Uuid, Refusal>>,
    /// Pools that are being made or destroyed, with what each has of the engine meanwhile.
    pub busy: RefCell<BTreeMap<Uuid, Reserved>>,
    /// How far epochs of timed containers are ahead of the engine's clock, in milliseconds.
    pub ahead: Cell<u64>,
    /// How those epochs are related to the time of day.
    pub clock_log: RefCell<ClockLog>,
    /// A lone engine cannot read the stored one. No history ages meanwhile.
    pub is_clock_log_unread: Cell<bool>,
    /// It has been said in the log that the identity of clients is believed.
    trust_logged: Cell<bool>,
    /// Told when a handle has lost its user, or could not be closed.
    lost: Notify,
    /// Told when the destruction of a container was cut short.
    halted: Notify,
    /// Told when a container may have another schedule of snapshots.
    rescheduled: Notify,
    /// Told when a credit is recalled, or rests on margins that this leader has not seen.
    credits_due: Notify,
    /// The places of requests that wait for news of a credit.
    credit_polls: Rc<Semaphore>,
    /// When this engine got the services.
    began: Time,
    /// Requests to the system that were applied; `None` until the first one of this term.
    system_calls: RefCell<Option<Calls>>,
    turns: Turns,
    waits: Waits,
}

/// A request that is dealt with in a task.
pub(crate) struct Ask<E: Env> {
    pub procedure: u8,
    pub handle: Uuid,
    /// Present if the request is a change that names its age.
    pub repeat: Option<Repeat>,
    pub body: Vec<u8>,
    pub responder: Responder<E>,
    /// Set if it has the number of an earlier change, and so changes nothing. The audit log says that.
    pub is_known: Cell<bool>,
}

impl<E: Env> Ask<E> {
    /// The body.
    pub fn body<T: serde::de::DeserializeOwned>(&self) -> Result<T, Refusal> {
        Ok(control::decode(&self.body)?)
    }
}

/// The bytes of an answer.
pub(crate) fn answer<T: serde::Serialize>(body: &T) -> Result<Vec<u8>, Refusal> {
    Ok(control::encode(body))
}

impl<E: Env> PoolService<E> {
    /// A service without pools, which serves nobody yet.
    pub fn new(env: &E, config: ServiceConfig, reach: Reach<E>, session: Option<Session<E>>) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            config,
            reach,
            session,
            pools: RefCell::default(),
            index: Rc::default(),
            broken: RefCell::default(),
            busy: RefCell::default(),
            ahead: Cell::new(0),
            clock_log: RefCell::default(),
            is_clock_log_unread: Cell::new(false),
            trust_logged: Cell::new(false),
            lost: Notify::new(),
            halted: Notify::new(),
            rescheduled: Notify::new(),
            credits_due: Notify::new(),
            credit_polls: Semaphore::new(credits::POLLS_MAX),
            began: env.clock().now(),
            system_calls: RefCell::default(),
            turns: Turns::default(),
            waits: Waits::default(),
        })
    }

    /// The present epoch of timed containers.
    pub fn epoch_now(&self) -> Epoch {
        epoch_at(self.env.clock().now(), self.ahead.get())
    }

    /// Completes when this engine has the services no more.
    pub async fn over(&self) {
        match &self.session {
            Some(session) => session.over().await,
            None => std::future::pending().await,
        }
    }

    /// What to answer instead of a refusal. Who was frozen may lead no more: then it rests on what is out of date.
    pub async fn confirmed(&self, refusal: Refusal) -> Refusal {
        match &self.session {
            Some(session) if !refusal.status.retry_helps() => {
                session.settled().await.err().unwrap_or(refusal)
            }
            _ => refusal,
        }
    }

    /// The pools that have a table.
    pub fn table_pools(&self) -> Vec<Rc<PoolState<E>>> {
        self.pools.borrow().values().filter(|pool| pool.has_table()).cloned().collect()
    }

    /// Users have no limits of their own until an administrator can change those.
    fn limits_in_force(&self) -> Limits {
        match self.has_feature_level(2) {
            Ok(true) => self.config.limits,
            _ => Limits { user_containers: u64::MAX, user_handles: u64::MAX, ..self.config.limits },
        }
    }

    /// Applies a command to a pool.
    fn apply(&self, pool: &PoolState<E>, command: &Command) -> Result<Option<Removal>, Refusal> {
        self.within_budget((pool, None), command, || {
            self.noting_activity(pool, command, || pool.apply(command, &self.limits_in_force()))
        })
    }

    /// The same for a request that a client repeats with the same number until it is answered: it changes something once.
    fn apply_once(
        &self,
        ask: &Ask<E>,
        pool: &PoolState<E>,
        request: u64,
        command: &Command,
    ) -> Result<(), Refusal> {
        let request = if self.env.planted(Bug::ForgottenRequest) { 0 } else { request };
        ask.is_known.set(pool.calls.borrow().outcome(request).is_some());
        let apply = || pool.apply_once((request, self.env.clock().now()), command, &self.limits_in_force());
        let apply = || self.marking_strangers((pool, ask.handle), command, apply);
        let asking = (!matches!(command, Command::Owner { asking: None, .. })).then_some(ask.handle);
        self.within_budget((pool, asking), command, || self.noting_activity(pool, command, apply))
    }

    /// Answers a target.
    pub async fn advise(&self, question: Question) -> Result<Advice, Refusal> {
        match question {
            Question::Handle(handle) => Ok(Advice::Handle(self.lookup(handle).await?)),
            Question::Rewrite { handle, epoch } => {
                self.rewrite(handle, epoch)?;
                // Another leader would go on taking the epoch for flushed.
                self.leads_still().await?;
                Ok(Advice::Granted)
            }
            Question::History { pool, container, keep_ms_max, now: theirs } => {
                let pool = self.pools.borrow().get(&pool).cloned();
                let Some(pool) = pool else { return Ok(Advice::Aggregate(Vec::new())) };
                let ranges = {
                    let mut tables = pool.tables.borrow_mut();
                    if tables.destroying.contains_key(&container)
                        || tables.is_read_only()
                        || self.is_clock_log_unread.get()
                    {
                        return Ok(Advice::Aggregate(Vec::new()));
                    }
                    let (now, clock) = (self.env.clock().now(), self.epoch_now().min(theirs));
                    let (log, empty) = (self.clock_log.borrow(), ClockLog::default());
                    let log = if self.env.has_defect(COUNTED_GAP) { &empty } else { &*log };
                    tables
                        .container(container)
                        .map(|state| state.history_to_drop(now, clock, log, keep_ms_max))
                };
                // Who was frozen may lead no more, and know nothing of a snapshot. One that was just destroyed may come back.
                pool.rdb.settled().await?;
                Ok(Advice::Aggregate(ranges?))
            }
            Question::Allowance { pool, container, asker } => {
                let pool = self.pools.borrow().get(&pool).cloned().ok_or(Status::NOT_FOUND)?;
                self.renew_allowances(&pool, container, asker, None).await.map_err(for_vpool)?;
                Ok(Advice::Granted)
            }
            Question::Loan { pool, container, asker, cost } => {
                let pool = self.pools.borrow().get(&pool).cloned().ok_or(Status::NOT_FOUND)?;
                self.renew_allowances(&pool, container, asker, Some(cost)).await.map_err(for_vpool)?;
                Ok(Advice::Granted)
            }
            Question::Margin { pool, room } => {
                let pool = self.pools.borrow().get(&pool).cloned().ok_or(Status::TRY_AGAIN)?;
                self.lower_margin(&pool, room).await.map(Advice::Margin).map_err(for_vpool)
            }
            Question::Draw { pool, handle, draw, insists } => {
                let pool = self.pools.borrow().get(&pool).cloned().ok_or(Status::TRY_AGAIN)?;
                self.draw(&pool, handle, draw, insists).await.map(Advice::Drawn).map_err(for_vpool)
            }
            // It is being opened again. Its containers must not pass for destroyed.
            Question::Closed { pool, .. } if self.broken.borrow().contains_key(&pool) => {
                Err(Status::TRY_AGAIN.into())
            }
            Question::Closed { pool, container, mut handles } => {
                let pool = self.pools.borrow().get(&pool).cloned().ok_or(Status::NOT_FOUND)?;
                let sorted = (pool.tables.borrow_mut().container(container))
                    .map(|state| handles.retain(|handle| !state.handles.contains_key(handle)));
                // One that was just closed may be open under the next leader.
                pool.rdb.settled().await?;
                sorted.map(|()| Advice::Closed(handles))
            }
            Question::Evict { pool, handle } => {
                let pool = self.pools.borrow().get(&pool).cloned().ok_or(Status::TRY_AGAIN)?;
                tracing::warn!(handle = %alias_of(handle), pool = %pool.uuid, "evicting a handle whose mount does not give a write lease back");
                Box::pin(self.close(&pool, handle)).await.map(|()| Advice::Granted)
            }
            Question::Map { .. } | Question::Report(_) | Question::Stop | Question::Notice { .. } => {
                Err(Refusal::new(Status::INVALID, "only an engine of a system may ask this"))
            }
        }
    }

    /// What the service knows of a handle: for targets that have restarted. Nothing is written through a handle, or at an
    /// epoch that it holds, before that is settled: else a crash could leave writes that belong to nobody.
    async fn lookup(&self, handle: Uuid) -> Result<HandleInfo, Refusal> {
        let pool =
            self.pools_with(handle).find(|pool| pool.tables.borrow().container_of.contains_key(&handle));
        let missing =
            || self.unless_broken(Refusal::new(Status::BAD_HANDLE, "the container handle is not open"));
        let pool = pool.ok_or_else(missing)?;
        let info = pool.tables.borrow().info(pool.uuid, handle)?;
        pool.rdb.settled().await?;
        Ok(info)
    }

    /// Answers the repetition of a request to close a handle that is gone: whoever closed it may still wait for that to be
    /// settled. It asks the pool that had the handle and no other, which may have failed or be busy.
    async fn closed_before(&self, handle: Uuid) -> Result<(), Refusal> {
        let had_it = |pool: &&Rc<PoolState<E>>| pool.tables.borrow().is_being_removed(handle);
        let pool = self.pools.borrow().values().find(had_it).cloned();
        match pool {
            Some(pool) => pool.rdb.settled().await,
            None => self.leads_still().await,
        }
    }

    /// Refuses if another engine leads the services by now. Who was frozen does not know that, nor what he has never heard of.
    pub async fn leads_still(&self) -> Result<(), Refusal> {
        match &self.session {
            Some(session) => session.settled().await,
            None => Ok(()),
        }
    }

    /// What to answer about something that no open pool has: if there are pools that could not be opened, it may be there.
    pub fn unless_broken(&self, missing: Refusal) -> Refusal {
        match self.broken.borrow().first_key_value() {
            Some((pool, why)) => {
                let message = format!("{}; pool {pool} cannot be opened: {}", missing.message, why.message);
                Refusal::new(why.status, message)
            }
            None => missing,
        }
    }

    /// Refuses, for now, what is asked about a pool that is being made or destroyed.
    pub fn unless_busy(&self, uuid: Uuid) -> Result<(), Refusal> {
        match self.busy.borrow().contains_key(&uuid) {
            true => Err(Refusal::new(Status::TRY_AGAIN, "the pool is being made or destroyed")),
            false => Ok(()),
        }
    }

    /// Who asks: as the kernel says, or as the client says if that is enough here.
    pub fn identity(&self, responder: &Responder<E>, stated: Identity) -> Result<Identity, Refusal> {
        match responder.credentials() {
            Some(verified) => Ok(Identity { uid: verified.uid, gid: verified.gid }),
            None if self.config.trust_stated_identity => {
                if !self.trust_logged.replace(true) {
                    tracing::warn!(
                        uid = stated.uid,
                        gid = stated.gid,
                        "a network client states who it is and is believed, as all of them are from now on: \
                         a development engine checks nobody"
                    );
                }
                Ok(stated)
            }
            None => Err(Refusal::new(Status::ACCESS_DENIED, "nothing vouches for who you are")),
        }
    }

    /// Whether a user may manage pools.
    fn is_administrator(&self, uid: u32) -> bool {
        self.config.administrators.as_ref().is_none_or(|all| all.contains(&uid))
    }

    /// The pool in which a pool or container handle is open; notes that its user lives.
    fn pool_of(&self, handle: Uuid, responder: &Responder<E>) -> Result<Rc<PoolState<E>>, Refusal> {
        let pool = self.pools_with(handle).find(|pool| pool.tables.borrow().owners.contains_key(&handle));
        let missing = || self.unless_broken(Refusal::new(Status::BAD_HANDLE, "the handle is not open"));
        let pool = pool.ok_or_else(missing)?;
        self.used(&pool, handle, responder);
        Ok(pool)
    }

    /// Refuses the UUID of a new pool handle of `pool` (or with `container` of a container handle there) that is in use
    /// for another handle, in this pool or in any other: a UUID alone says which handle is meant.
    fn unless_taken(&self, handle: Uuid, pool: Uuid, container: Option<Uuid>) -> Result<(), Refusal> {
        for other in self.pools_with(handle) {
            let tables = other.tables.borrow();
            let here = other.uuid == pool;
            let pool_handle = tables.handles.contains_key(&handle) && !(here && container.is_none());
            let open_for = tables.container_of.get(&handle);
            let container_handle = open_for.is_some_and(|open_for| !(here && container == Some(*open_for)));
            if pool_handle || container_handle {
                return Err(Refusal::new(Status::EXISTS, "the UUID is in use for another handle"));
            }
        }
        Ok(())
    }

    /// Notes that the peer of `responder` uses a handle. A peer that has gone uses none, and its credentials have gone with it.
    fn used(&self, pool: &PoolState<E>, handle: Uuid, responder: &Responder<E>) {
        if responder.is_wanted() {
            let verified = responder.credentials().is_some();
            let owner = Owner { peer: Some(responder.peer()), verified, gone_since: None };
            pool.tables.borrow_mut().owners.insert(handle, owner);
        }
    }

    /// Refuses a new handle for a peer that has gone. It would have no owner whose end evicts it.
    fn unless_gone(responder: &Responder<E>) -> Result<(), Refusal> {
        match responder.is_wanted() {
            true => Ok(()),
            false => Err(Refusal::new(Status::CANCELED, "the client's connection has ended")),
        }
    }

    /// A connection is gone: the handles that were used over it are unused from now on.
    pub fn peer_closed(&self, peer: PeerId) {
        let now = self.env.clock().now();
        for pool in self.pools.borrow().values() {
            for owner in pool.tables.borrow_mut().owners.values_mut() {
                if owner.peer == Some(peer) {
                    owner.peer = None;
                    owner.gone_since = Some(now);
                }
            }
            // Its requests that wait for an epoch end.
            pool.committed.notify_all();
        }
        self.lost.notify_one();
    }
}
