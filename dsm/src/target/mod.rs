//! What one xstream keeps for its target: vpools, and the volatile copies of handles.
//!
//! # Invariants
//!
//! * The target knows no service. It does what [orders](Order) say, and asks by [questions](Question).
//! * A handle is here only because the services told so: by an order when it was opened, or because this target asked
//!   (after a restart). What a client says about a handle is never believed.
//! * Once a handle is revoked nothing is written through it any more. Work that waited in between looks again
//!   ([`Handle::check_open`]), and an answer of the service that was under way does not bring it back.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    rc::{Rc, Weak},
    time::Duration,
};

use daos_types::Epoch;
use daos_vos::{Error, LogUsage, MediaKind, PageCache, Pool};
use daos_xstream::{
    Bug, Class, Clock, Env, Spawn, Time, race,
    rpc::Status,
    sync::{Notify, Semaphore},
    telemetry::{Counter, Metrics},
};
use uuid::Uuid;

use crate::{
    engines::Engines,
    mirroring::Work,
    pool_map::{PoolMap, TargetId},
    rdb::is_reserved,
    refusal::{Refusal, reserved},
    rpc::target::{Advice, HandleInfo, Question},
};

mod accounts;
mod aging;
mod allowance;
mod disk_watch;
mod epoch_clock;
mod far;
mod handle;
mod holds;
mod hosting;
mod identity;
mod ledger;
mod mending;
mod notes;
mod obeyed;
mod object;
mod once;
mod orders;
mod peers;
mod recent;
mod scrub;
mod settling;
mod space;
mod tending;
mod transactions;
mod under_way;
mod usage;
mod users;
mod visit;

pub use aging::AgingUsage;
pub use epoch_clock::{SPREAD_MS, TICK_MS, ahead_for, epoch_at, time_us};
pub use handle::Handle;
pub use ledger::{Caps, OpenFileLimits};
pub use mending::{is_block_tier, is_heap, is_log};
pub use scrub::{ScrubConfig, ScrubUsage};
pub use tending::{Tender, Tending};
pub use usage::TargetUsage;

use accounts::{Accounts, Counting};
use aging::{Aging, History};
use allowance::Allowances;
use disk_watch::DiskWatch;
use epoch_clock::EpochClock;
use hosting::{Guest, Hosting};
use ledger::Ledger;
use obeyed::Obeyed;
pub(crate) use object::{Failed, ObjectService, check_awaited};
pub(crate) use peers::Peers;
use recent::Recent;
use scrub::{Health, Scrubber};
use settling::Settling;
use tending::Tended;
use transactions::{Phase, Transactions};
use usage::with_counts;
use users::Users;

/// What a client is told that wants something of a pool whose share was lost with an engine.
const LOST: &str = "what this engine had of the pool is lost: its storage was replaced";
/// What a client is told that comes too late.
const STOPPING: &str = "the engine is stopping";
/// How long to wait before looking again whether another xstream's target is ready.
const START_INTERVAL: Duration = Duration::from_millis(1);

/// An answer of the services that is under way.
pub type Asking = Pin<Box<dyn Future<Output = Result<Advice, Refusal>>>>;
/// How a target asks the services, wherever they are.
pub type Ask = Rc<dyn Fn(Question) -> Asking>;

struct TargetPool<E: Env> {
    vpool: Pool<E>,
    map_version: Rc<Cell<u32>>,
    /// Ordinal of the engine's first target in the pool map.
    first: Cell<u32>,
    /// The map, if there are other engines.
    map: RefCell<Option<Rc<PoolMap>>>,
    /// Ranks of the engines whose shares are lost for good.
    lost: RefCell<Vec<u32>>,
    health: Rc<Health>,
    history: Rc<History>,
    accounts: Rc<RefCell<Accounts>>,
    settling: Rc<Settling>,
    users: Rc<Users>,
    transactions: Rc<Transactions>,
    tended: Option<Tended>,
}

/// Bytes of objects that a target has taken and given.
#[derive(Clone)]
pub struct Traffic {
    /// Bytes of updates that were made.
    pub written: Counter,
    /// Bytes of what fetches found.
    pub read: Counter,
}

impl Traffic {
    fn new(metrics: &Metrics) -> Self {
        Self {
            written: metrics.counter("engine_bytes_written_total", "Bytes of values and extents written."),
            read: metrics.counter("engine_bytes_read_total", "Bytes of values and extents read."),
        }
    }
}

/// What the target of an xstream shares with those of the primaries that it hosts.
struct Shared {
    media: MediaKind,
    /// Holds the resident pages of all vpools.
    cache: PageCache,
    ask: Ask,
    clock: EpochClock,
    traffic: Traffic,
    ledger: Rc<Ledger>,
    /// One vpool is scrubbed at a time.
    scrubbing: Rc<Semaphore>,
}

/// The target of one xstream, or of a primary that it [hosts](hosting).
pub struct Target<E: Env> {
    this: Weak<Self>,
    env: E,
    id: TargetId,
    shared: Rc<Shared>,
    /// `None` for the target of the xstream.
    guest: Option<Guest>,
    hosting: Hosting<E>,
    pools: RefCell<BTreeMap<Uuid, TargetPool<E>>>,
    handles: RefCell<BTreeMap<Uuid, Rc<Handle<E>>>>,
    /// Handles that were closed.
    revoked: Recent,
    /// Pools are closed one after the other: whoever asks for it twice returns when it is done.
    closing: Rc<Semaphore>,
    stopping: Cell<bool>,
    /// Its pools are open, and it has finished what it had decided: clients are served.
    serves: Cell<bool>,
    /// Until when clients are served; for ever if the engine is alone.
    lease: Cell<Time>,
    /// What leaders have said.
    obeyed: Obeyed,
    /// Names this start of the engine, in a system of several.
    life: Cell<Uuid>,
    /// Pools that are being made or opened.
    opening: RefCell<BTreeSet<Uuid>>,
    /// Pools whose vpool was closed alone. It is not lost, and nobody answers for it.
    suspended: RefCell<BTreeSet<Uuid>>,
    /// Told when the map of a pool is another one.
    maps_changed: Notify,
    /// The way to other engines, if there are any.
    links: RefCell<Option<Rc<Engines<E>>>>,
    /// What the logs of pools that are gone had done.
    past_logs: Cell<LogUsage>,
    scrubber: Scrubber,
    aging: Aging,
    allowances: Allowances,
    counting: Counting,
    /// Containers that were destroyed in this life of the engine, after their pools: what comes late must not bring them back.
    destroyed: RefCell<BTreeSet<(Uuid, Uuid)>>,
    disk: DiskWatch,
}

/// Folder of a pool's files.
pub fn pool_directory(pool: Uuid) -> String {
    format!("pools/{pool}")
}

impl<E: Env> Target<E> {
    /// Makes the target of `env`'s xstream and leaves it in its locals. Its vpools share `memory_bytes` of memory.
    pub fn start(
        env: &E,
        rank: u32,
        media: MediaKind,
        memory_bytes: u64,
        open_files: OpenFileLimits,
        ask: Ask,
    ) -> Rc<Self> {
        let shared = Shared {
            media,
            cache: PageCache::new(memory_bytes.max(PageCache::BYTES_MIN)),
            ask,
            clock: EpochClock::default(),
            // A world without metrics counts into the void.
            traffic: Traffic::new(
                &env.locals().get::<Metrics>().map(|metrics| (*metrics).clone()).unwrap_or_default(),
            ),
            ledger: Ledger::new(open_files),
            scrubbing: Semaphore::new(1),
        };
        let target = Self::new(env, TargetId { rank, index: env.core().0 }, Rc::new(shared), None);
        env.locals().insert(target.clone());
        let ending = target.clone();
        env.locals().at_end(move || ending.clear());
        target
    }

    fn new(env: &E, id: TargetId, shared: Rc<Shared>, guest: Option<Guest>) -> Rc<Self> {
        Rc::new_cyclic(|this| Self {
            this: this.clone(),
            env: env.clone(),
            id,
            shared,
            guest,
            hosting: Hosting::default(),
            pools: RefCell::default(),
            handles: RefCell::default(),
            revoked: Recent::default(),
            closing: Semaphore::new(1),
            stopping: Cell::new(false),
            serves: Cell::new(false),
            lease: Cell::new(Time::NEVER),
            obeyed: Obeyed::default(),
            life: Cell::default(),
            opening: RefCell::default(),
            suspended: RefCell::default(),
            maps_changed: Notify::new(),
            links: RefCell::default(),
            past_logs: Cell::default(),
            scrubber: Scrubber::default(),
            aging: Aging::default(),
            allowances: Allowances::default(),
            counting: Counting::default(),
            destroyed: RefCell::default(),
            disk: DiskWatch::default(),
        })
    }

    /// The endpoint has this target's service, and the target has the endpoint.
    fn clear(&self) {
        drop((self.pools.take(), self.handles.take(), self.links.take()));
        self.hosting.clear();
    }

    /// This target, for a task.
    fn this(&self) -> Rc<Self> {
        self.this.upgrade().expect("it is borrowed")
    }

    /// The target of `env`'s xstream, once it has started.
    pub async fn of(env: &E) -> Rc<Self> {
        loop {
            if let Some(target) = env.locals().get::<Self>() {
                return target;
            }
            env.clock().sleep_until(env.clock().now() + START_INTERVAL).await;
        }
    }

    /// Belongs to a system of several engines.
    pub fn set_links(&self, links: Rc<Engines<E>>) {
        self.shared.clock.set_one_of_many();
        self.lease.set(Time(0));
        *self.links.borrow_mut() = Some(links);
    }

    /// Names this start of the engine; nil on a development engine.
    pub fn life(&self) -> Uuid {
        self.life.get()
    }

    /// The pools that are open here.
    pub fn pools(&self) -> Vec<Uuid> {
        self.pools.borrow().keys().copied().collect()
    }

    /// Whether it serves clients.
    pub fn is_in_service(&self) -> bool {
        self.check_serves().and_then(|()| self.check_lease()).is_ok()
    }

    /// Refuses what has to wait until the target has finished what it had decided before it stopped.
    fn check_serves(&self) -> Result<(), Refusal> {
        match self.serves.get() {
            true => Ok(()),
            false => Err(Refusal::new(Status::TRY_AGAIN, "the engine is starting")),
        }
    }

    /// Refuses what a target may not do that does not know whether it still belongs to its system.
    #[inline]
    pub fn check_lease(&self) -> Result<(), Refusal> {
        let until = self.lease.get();
        if until == Time::NEVER || self.env.clock().now() < until || self.env.planted(Bug::ForgottenLease) {
            return Ok(());
        }
        Err(Refusal::new(Status::TRY_AGAIN, "the engine does not reach its system"))
    }

    /// Serves nobody any more.
    pub(crate) fn end_lease(&self) {
        self.lease.set(Time(0));
        self.hosting.guests().iter().for_each(|guest| guest.end_lease());
    }

    /// Begins a new life: the services may have closed handles without a word to this target. It asks for each of them again.
    fn live(&self, life: Uuid) {
        if self.life.replace(life) != life {
            self.forget_what_was_said();
            if !self.env.planted(Bug::LingeringPrimary) {
                self.hosting.abort_all();
            }
        }
    }

    /// Serves until then. Who had no lease before begins anew, also if nothing else has told him so.
    fn renew_lease(&self, until: Time) {
        let (before, now) = (self.lease.replace(until), self.env.clock().now());
        if before <= now && until > now {
            self.forget_what_was_said();
        }
        self.hosting
            .guests()
            .iter()
            .filter(|guest| guest.serves.get())
            .for_each(|guest| guest.renew_lease(until));
    }

    /// Forgets handles, allowances, and which containers have no history that may go.
    fn forget_what_was_said(&self) {
        self.handles_where(|_| true).iter().for_each(|handle| self.set_aside(handle));
        self.pools.borrow().values().for_each(|pool| pool.history.look_again_at_all());
        self.allowances.forget(|_| true);
    }

    /// Asks the services.
    async fn ask(&self, question: Question) -> Result<Advice, Refusal> {
        (self.shared.ask)(question).await
    }

    /// Asks what is known of a handle that a client uses, and keeps it.
    async fn handle_asked(&self, handle: Uuid) -> Result<HandleInfo, Refusal> {
        match self.ask(Question::Handle(handle)).await? {
            Advice::Handle(info) => Ok(info),
            other => Err(misunderstood(&other)),
        }
    }

    /// Announces a write at an epoch that a handle has flushed; returns when it may be made, at once.
    async fn announce(&self, handle: &Handle<E>, epoch: Epoch) -> Result<(), Refusal> {
        let ask = async |handle, epoch| self.ask(Question::Rewrite { handle, epoch }).await.map(drop);
        handle.announce(epoch, ask).await
    }

    /// The epoch of a change that is made now in a timed container.
    pub fn epoch_now(&self) -> Result<Epoch, Refusal> {
        let epoch = self.shared.clock.epoch(self.env.clock().now());
        epoch.ok_or_else(|| Refusal::new(Status::TRY_AGAIN, "the engine is starting"))
    }

    /// The epoch of a change that is made now, unless other engines may not have come to it.
    fn epoch_of_change(&self) -> Result<Epoch, Failed> {
        match self.shared.clock.early_until(self.env.clock().now()) {
            Some(_) => Err(Failed::Early),
            None => Ok(self.epoch_now()?),
        }
    }

    /// How far epochs are ahead of the engine's clock, in milliseconds; 0 if nobody has said it yet.
    pub(crate) fn ahead(&self) -> u64 {
        self.shared.clock.ahead()
    }

    /// The time of timed containers, in microseconds; 0 if nobody has said it yet.
    pub(crate) fn time_us(&self) -> u64 {
        time_us(self.env.clock().now(), self.ahead())
    }

    /// The transactions of a pool's vpool.
    fn transactions(&self, pool: Uuid) -> Result<Rc<Transactions>, Refusal> {
        let pool = if self.env.planted(Bug::SharedPromises) { self.pools()[0] } else { pool };
        let found = self.pools.borrow().get(&pool).map(|pool| pool.transactions.clone());
        found.ok_or_else(|| self.absence(pool))
    }

    fn directory(&self, pool: Uuid) -> String {
        match &self.guest {
            Some(guest) => guest.vpool.folder(),
            None => format!("{}/{}", pool_directory(pool), self.env.core().0),
        }
    }

    async fn pool_open(&self, uuid: Uuid) -> Result<(), Refusal> {
        if self.pools.borrow().contains_key(&uuid) && !self.suspended.borrow().contains(&uuid) {
            return Ok(());
        }
        let open = async {
            let directory = self.directory(uuid);
            identity::check(uuid, self.id, &directory, Pool::read_heap_uuid(&self.env, &directory).await?)?;
            let cache = match self.env.planted(Bug::UnsharedCache) {
                true => &PageCache::new(self.shared.cache.usage().budget_bytes),
                false => &self.shared.cache,
            };
            let vpool = Pool::open_cached(&self.env, &directory, cache).await?;
            let users = Users::load(&vpool, &self.shared.ledger).await?;
            let transactions = self.load_transactions(&vpool).await?;
            self.keep(uuid, vpool, users, transactions)
        };
        self.one_at_a_time(uuid, open).await
    }

    /// Makes or opens a pool, unless that is under way: the order of a former leader may be.
    async fn one_at_a_time(
        &self,
        uuid: Uuid,
        work: impl Future<Output = Result<(), Refusal>>,
    ) -> Result<(), Refusal> {
        if !self.opening.borrow_mut().insert(uuid) {
            return Err(Refusal::new(Status::TRY_AGAIN, "the pool is being made or opened"));
        }
        let done = work.await;
        self.opening.borrow_mut().remove(&uuid);
        done
    }

    /// Lets go of a pool: of its handles first.
    async fn pool_close(&self, uuid: Uuid) -> Result<(), Refusal> {
        if self.opening.borrow().contains(&uuid) {
            return Err(Refusal::new(Status::TRY_AGAIN, "the pool is being made or opened"));
        }
        let handles: Vec<_> = self.handles_where(|handle| handle.pool == uuid);
        match self.check_mapped(uuid) {
            Ok(()) => handles.into_iter().for_each(|handle| self.revoke(handle)),
            // A growth was lost with its leader, and is made again. The handles stay open.
            Err(_) => handles.iter().for_each(|handle| self.set_aside(handle)),
        }
        self.suspended.borrow_mut().remove(&uuid);
        self.close_vpool(uuid).await
    }

    /// Closes a pool's vpool while the engine's other ones serve on. Its handles are asked for again when it is back.
    async fn vpool_suspend(&self, uuid: Uuid) -> Result<(), Refusal> {
        if self.suspended.borrow().contains(&uuid) && !self.opening.borrow().contains(&uuid) {
            return Ok(());
        }
        let transactions = self.transactions(uuid)?;
        self.check_serves()?;
        transactions.check_serving()?;
        if !self.has_other_engines(uuid) {
            return Err(Refusal::new(Status::INVALID, "the vpools of a pool with one engine close together"));
        }
        if !transactions.unpromised.borrow().is_empty() && !self.env.planted(Bug::UnpromisedSibling) {
            return Err(Refusal::new(
                Status::TRY_AGAIN,
                "a transaction from before the pool grew is under way",
            ));
        }
        self.pool_vacate(uuid).await
    }

    /// The same, whatever its transactions are at: all vpools of the pool close.
    async fn pool_vacate(&self, uuid: Uuid) -> Result<(), Refusal> {
        self.suspended.borrow_mut().insert(uuid);
        self.handles_where(|handle| handle.pool == uuid).iter().for_each(|handle| self.set_aside(handle));
        self.one_at_a_time(uuid, self.close_vpool(uuid)).await
    }

    /// Ends the work of a vpool that has no handles, and closes it.
    async fn close_vpool(&self, uuid: Uuid) -> Result<(), Refusal> {
        self.transactions(uuid).iter().for_each(|transactions| transactions.enter(Phase::Closed));
        self.allowances.forget(|(pool, _)| pool == uuid);
        let _alone = self.closing.acquire().await;
        self.write_last_uses(uuid).await;
        let pool = self.pools.borrow_mut().remove(&uuid);
        match pool {
            Some(pool) => {
                pool.history.give_up();
                self.scrubber.let_go(uuid).await;
                self.aging.let_go(uuid).await;
                self.counting.visit.let_go(uuid).await;
                if let Some(tended) = pool.tended {
                    tended.end().await;
                }
                let outcome = pool.vpool.close().await;
                self.past_logs.set(with_counts(self.past_logs.get(), &pool.vpool.log_usage()));
                Ok(outcome?)
            }
            None => Ok(()),
        }
    }

    /// Lets go of all pools: nothing is left for the next start to replay.
    pub async fn close(&self) -> Result<(), Refusal> {
        self.stopping.set(true);
        self.hosting.close_all().await;
        let pools: Vec<Uuid> = self.pools.borrow().keys().copied().collect();
        let mut outcome = Ok(());
        for pool in pools {
            outcome = outcome.and(self.pool_close(pool).await);
        }
        outcome
    }

    fn keep(
        &self,
        uuid: Uuid,
        vpool: Pool<E>,
        users: Users,
        transactions: Transactions,
    ) -> Result<(), Refusal> {
        let pool = TargetPool {
            tended: Tended::begin(self, &vpool)?,
            vpool,
            map_version: Rc::default(),
            first: Cell::new(0),
            map: RefCell::default(),
            lost: RefCell::default(),
            health: Health::unknown(self.env.clock().now()),
            history: Rc::default(),
            accounts: Rc::default(),
            settling: Rc::default(),
            users: Rc::new(users),
            transactions: Rc::new(transactions),
        };
        self.suspended.borrow_mut().remove(&uuid);
        self.pools.borrow_mut().insert(uuid, pool);
        self.scrubber.pools_changed();
        self.aging.pools_changed();
        Ok(())
    }

    /// The pool that is to be scrubbed next, and when.
    fn next_to_scrub(&self) -> Option<(Uuid, Time)> {
        let pools = self.pools.borrow();
        pools.iter().map(|(uuid, pool)| (*uuid, pool.health.due())).min_by_key(|(_, due)| *due)
    }

    /// What the scrubber knows of a pool, if the target has it.
    fn health_of(&self, pool: Uuid) -> Option<Rc<Health>> {
        self.pools.borrow().get(&pool).map(|pool| pool.health.clone())
    }

    /// The vpool of a pool.
    pub fn vpool(&self, pool: Uuid) -> Result<Pool<E>, Refusal> {
        let found = self.pools.borrow().get(&pool).map(|pool| pool.vpool.clone());
        found.ok_or_else(|| self.absence(pool))
    }

    /// The map of a pool, in a system of several engines, once the vpool is open and the services have sent it.
    pub fn map(&self, pool: Uuid) -> Option<Rc<PoolMap>> {
        self.pools.borrow().get(&pool)?.map.borrow().clone()
    }

    /// Why the target has no vpool of a pool.
    fn absence(&self, pool: Uuid) -> Refusal {
        if self.stopping.get() {
            Refusal::new(Status::SHUTTING_DOWN, STOPPING)
        } else if self.suspended.borrow().contains(&pool) {
            Refusal::new(Status::TRY_AGAIN, "the vpool is not served here at the moment")
        } else {
            Refusal::new(Status::NOT_FOUND, format!("this target holds no part of pool {pool}"))
        }
    }

    /// Whether an engine of several has no part of a pool that it should have: it serves when all its pools are open.
    fn has_lost(&self, pool: Uuid) -> bool {
        self.links.borrow().is_some()
            && self.vpool(pool).is_err_and(|refusal| refusal.status == Status::NOT_FOUND)
    }

    /// Notes the version of the pool map, and where this engine's targets are in it.
    pub fn set_map_version(&self, pool: Uuid, version: u32, first: u32) {
        if let Some(pool) = self.pools.borrow().get(&pool) {
            pool.map_version.set(pool.map_version.get().max(version));
            pool.first.set(first);
        }
    }

    /// The handle, if the target knows it.
    pub fn handle(&self, handle: Uuid) -> Option<Rc<Handle<E>>> {
        self.handles.borrow().get(&handle).cloned()
    }

    /// Keeps a handle that the service tells of, or changes what is known of it. The container's store is made if this is
    /// the first that the target hears of the container.
    pub fn install(&self, info: &HandleInfo) -> Result<Rc<Handle<E>>, Refusal> {
        if self.stopping.get() {
            return Err(Refusal::new(Status::SHUTTING_DOWN, STOPPING));
        }
        self.check_serves()?;
        if self.revoked.has(info.handle) {
            return Err(Refusal::new(Status::BAD_HANDLE, "the handle was closed"));
        }
        if is_reserved(info.container) {
            return Err(reserved());
        }
        if let Some(handle) = self.handle(info.handle) {
            if (handle.pool, handle.container_uuid) != (info.pool, info.container) {
                return Err(Refusal::new(Status::EXISTS, "the handle is open for another container"));
            }
            handle.learn(info);
            return Ok(handle);
        }
        if self.has_lost(info.pool) {
            return Err(Refusal::new(Status::MEDIA_FAILED, LOST));
        }
        let (vpool, transactions) = (self.vpool(info.pool)?, self.transactions(info.pool)?);
        transactions.check_serving()?;
        // One of the same UUID may have been made since.
        self.destroyed.borrow_mut().remove(&(info.pool, info.container));
        let container = match vpool.container_open(info.container) {
            Err(Error::NotFound(_)) => {
                let _ = vpool.container_create(info.container)?;
                vpool.container_open(info.container)?
            }
            result => result?,
        };
        let shared =
            self.pools.borrow().get(&info.pool).map(|pool| (pool.settling.clone(), pool.map_version.clone()));
        let (settling, map_version) = shared.unwrap_or_default();
        let has_quota = info.has_quota && !self.env.planted(Bug::ForgottenLimit);
        let allowance = self.allowances.of((info.pool, info.container), has_quota);
        let handle = Rc::new(Handle::new(
            info,
            container,
            self.shared.traffic.clone(),
            (settling, transactions),
            map_version,
            allowance,
        ));
        self.handles.borrow_mut().insert(info.handle, handle.clone());
        self.identify(&handle);
        Ok(handle)
    }

    /// Refuses a handle from now on.
    fn revoke(&self, handle: Uuid) {
        if let Some(known) = self.handles.borrow_mut().remove(&handle) {
            let stopping = self.stopping.get();
            known.revoke(if stopping { Status::SHUTTING_DOWN } else { Status::BAD_HANDLE });
        }
        self.revoked.note(handle);
    }

    /// Forgets a handle. It is asked for again if somebody uses it.
    fn set_aside(&self, handle: &Uuid) {
        if let Some(known) = self.handles.borrow_mut().remove(handle) {
            known.revoke(Status::TRY_AGAIN);
        }
    }

    fn handles_where(&self, wanted: impl Fn(&Handle<E>) -> bool) -> Vec<Uuid> {
        let handles = self.handles.borrow();
        handles.iter().filter(|(_, handle)| wanted(handle)).map(|(uuid, _)| *uuid).collect()
    }
}

/// Starts what a target does in the background. Each task ends with a future of `ended`.
pub fn start_background<E: Env, F: Future<Output = ()> + 'static>(
    env: &E,
    target: &Rc<Target<E>>,
    scrub: Option<ScrubConfig>,
    ended: impl Fn() -> F,
) {
    let spawn = |class, name, work: Work<()>| {
        let ended = ended();
        env.scheduler().spawn(class, name, async move {
            let _ = race(ended, work).await;
        });
    };
    target.hosting.scrub.set(scrub);
    if let Some(scrub) = scrub {
        spawn(Class::Background, "scrub", Box::pin(scrub::run(env.clone(), target.clone(), scrub)));
    }
    if target.links.borrow().is_some() {
        let doubting = target.clone();
        spawn(Class::Service, "doubt promises", Box::pin(async move { doubting.doubt_promises().await }));
    }
    spawn(Class::Background, "write uses", Box::pin(users::run(env.clone(), target.clone())));
    spawn(Class::Background, "age history", Box::pin(aging::run(env.clone(), target.clone())));
    spawn(Class::Background, "gather extents", Box::pin(aging::gather(env.clone(), target.clone())));
    spawn(Class::Background, "count history", Box::pin(accounts::run(env.clone(), target.clone())));
}

fn misunderstood(advice: &Advice) -> Refusal {
    Refusal::new(Status::INTERNAL, format!("the service answered another question: {advice:?}"))
}
