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

use daos_dsm::{
    pool_map::{PoolMap, TargetId},
    rpc::target::{Advice, HandleInfo, Question},
};
use daos_types::Epoch;
use daos_vos::{LogUsage, MediaKind, PageCache, Pool};
use daos_xstream::{
    Class, Clock, Env, Spawn, Time, race,
    rpc::Status,
    sync::{Notify, Semaphore},
    telemetry::{Counter, Metrics},
};
use uuid::Uuid;

use crate::{engines::Engines, mirroring::Work, refusal::Refusal};

mod accounts;
mod aging;
mod allowance;
mod disk_watch;
mod epoch_clock;
#[path = "transaction/participant.rs"]
mod far;
mod gate;
mod handle;
mod handle_table;
mod hardware;
mod holds;
mod hosting;
mod identity;
mod lease;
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
mod vpools;
mod watches;

pub use aging::AgingUsage;
pub use epoch_clock::{SPREAD_MS, TICK_MS, ahead_for, epoch_at, time_us};
pub use gate::{Access, Gate, GateHost, GateRecord, Gates};
pub use handle::Handle;
pub use hardware::{Hardware, offer_hardware};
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
use transactions::Transactions;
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
    gate: Option<Rc<dyn Gate<E>>>,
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
