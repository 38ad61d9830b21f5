//! What one xstream keeps: a [`Host`], and its [`Target`]s with their vpools and the volatile copies of handles.
//!
//! ```text
//! hosting/      the host: its lease, its primaries, and the way of each request to its target
//! orders/       the orders of the control plane and of other vpools
//! handles/      the open handles, and the last call of each client
//! object/       fetches, updates and lists
//! transaction/  transactions over several vpools
//! fair/         fair shares of the core and its drives
//! load/         who and what loads the core; blocked clients
//! space/        room, quotas and the aging of history
//! health/       scrubbing, repair and the state of the disk
//! hooks/        where the layers above plug in: leases, open files, parity
//! ```
//!
//! # Invariants
//!
//! * The target knows no service. It does what [orders](daos_dsm::rpc::target::Order) say, and asks by [questions](daos_dsm::rpc::target::Question).
//! * A handle is here only because the services told so: by an order, or because this target asked on first use.
//!   What a client says about a handle is never believed.
//! * Once a handle is revoked nothing is written through it any more. Work that waited in between looks again
//!   ([`Handle::check_open`]), and an answer of the service that was under way does not bring it back.

#![forbid(unsafe_code)]

use std::{
    cell::Cell,
    rc::{Rc, Weak},
};

use daos_dsm::{
    pool_map::{PoolMap, TargetId},
    rpc::target::Advice,
};
use daos_dsm_base::{refusal::Refusal, replication::mirroring::Work};
use daos_vos::{LogUsage, Pool};
use daos_xstream::{Address, Class, Env, Spawn, Time, race, rpc::Status, sync::Semaphore};
use uuid::Uuid;

use self::{
    handles::handle_table::HandleTable,
    health::scrub::Scrubber,
    hosting::{Guest, lease::Lease},
    object::retries::Retries,
    orders::siblings::Siblings,
    shared::Shared,
    space::{accounts::Counting, aging::Aging, allowance::Allowances},
    transaction::{
        coordinator::Coordinator, decisions::Decisions, executor::Executor, participant::Participant,
    },
    vpool_table::VpoolTable,
};

mod epoch_clock;
mod fair;
mod handles;
mod health;
mod hooks;
mod hosting;
mod load;
mod object;
mod orders;
mod shared;
mod space;
mod transaction;
mod usage;
mod visit;
mod vpool_table;
mod vpools;

pub use epoch_clock::{MARGIN_MS_MAX, SPREAD_MS, TICK_MS, ahead_for, epoch_at, time_us};
pub use handles::{
    handle::Handle,
    once::{own_object, own_values, put_own},
};
pub use health::{
    marks::read_mark,
    mending::{is_block_tier, is_heap, is_log},
    scrub::{ScrubConfig, ScrubUsage},
};
pub use hooks::{
    gate::{Access, Gate, GateHost, GateRecord, Gates},
    hardware::{Hardware, offer_hardware},
    tending::{Tender, Tending},
    uses::{Caps, Chore, OpenFileLimits, OpenVpool, Reservation, UseHost, UseModule, UseTable, Uses},
};
pub use hosting::{Host, HostSetup, Orders, StartHost, start};
pub use object::{Failed, UNSETTLED_WIDTH, check_awaited, in_use::UNSTORED_END};
pub use orders::{counts::OrderCounts, peers::Peers};
pub use shared::Ask;
pub use space::aging::AgingUsage;
pub use usage::TargetUsage;

/// What a client is told that wants something of a pool whose share was lost with an engine.
const LOST: &str = "what this engine had of the pool is lost: its storage was replaced";
/// What a client is told that comes too late.
const STOPPING: &str = "the engine is stopping";

/// Serves vpools: those that an xstream has of the pools without a table, or that of one primary. A [`Host`] has several.
///
/// It opens and closes them, and hands each order to one of its parts. Each part uses only those before it.
pub struct Target<E: Env> {
    this: Weak<Self>,
    env: E,
    id: TargetId,
    /// `None` unless it is that of a primary.
    guest: Option<Guest>,
    shared: Rc<Shared<E>>,
    lease: Rc<Lease<E>>,
    pools: Rc<VpoolTable<E>>,
    handles: Rc<HandleTable<E>>,
    siblings: Rc<Siblings<E>>,
    scrubber: Rc<Scrubber<E>>,
    aging: Rc<Aging<E>>,
    retries: Rc<Retries<E>>,
    uses: Rc<dyn Uses<E>>,
    counting: Rc<Counting<E>>,
    executor: Rc<Executor<E>>,
    participant: Rc<Participant<E>>,
    decisions: Rc<Decisions<E>>,
    coordinator: Rc<Coordinator<E>>,
    allowances: Allowances,
    /// Pools are closed one after the other: whoever asks for it twice returns when it is done.
    closing: Rc<Semaphore>,
    /// What the logs of pools that are gone had done.
    past_logs: Cell<LogUsage>,
}

/// Folder of a pool's files.
pub fn pool_directory(pool: Uuid) -> String {
    format!("pools/{pool}")
}

impl<E: Env> Target<E> {
    /// A target without vpools. That of a primary needs the addresses of its engine's `xstreams`.
    fn new(
        env: &E,
        id: TargetId,
        shared: &Rc<Shared<E>>,
        guest: Option<Guest>,
        xstreams: Vec<Vec<Address>>,
    ) -> Rc<Self> {
        Rc::new_cyclic(|this| {
            let lease = Lease::new(env);
            let pools = VpoolTable::new(env, shared);
            let handles = HandleTable::new(env, shared, &pools);
            let hosted = guest.as_ref().map(|guest| guest.vpool);
            let siblings = Siblings::new(env, shared, &pools, hosted, xstreams);
            let scrubber = Scrubber::new(env, shared, &pools);
            let aging = Aging::new(env, shared, &lease, &pools, &handles);
            let retries = Retries::new(env, shared, &pools, &aging);
            let uses = (shared.use_module.attach)(UseHost {
                env: env.clone(),
                shared: shared.clone(),
                lease: lease.clone(),
                pools: pools.clone(),
                handles: handles.clone(),
                retries: retries.clone(),
                target: this.clone(),
            });
            let counting = Counting::new(env, shared, &pools, &handles, &uses);
            let executor = Executor::new(env, shared, &pools, &siblings, &aging, &retries, &uses);
            let participant = Participant::new(env, shared, &pools, &siblings, &retries, &executor);
            let decisions = Decisions::new(env, shared, &pools, &siblings, &retries, &executor, &participant);
            let coordinator = Coordinator::new(env, shared, &siblings, &executor, &decisions);
            Self {
                this: this.clone(),
                env: env.clone(),
                id,
                guest,
                shared: shared.clone(),
                lease,
                pools,
                handles,
                siblings,
                scrubber,
                aging,
                retries,
                uses,
                counting,
                executor,
                participant,
                decisions,
                coordinator,
                allowances: Allowances::default(),
                closing: Semaphore::new(1),
                past_logs: Cell::default(),
            }
        })
    }

    /// For the end of a simulated process.
    fn clear(&self) {
        self.pools.open.take();
        self.handles.clear();
    }

    /// The pools that are open here.
    pub fn pools(&self) -> Vec<Uuid> {
        self.pools.uuids()
    }

    /// The vpool of a pool.
    pub fn vpool(&self, pool: Uuid) -> Result<Pool<E>, Refusal> {
        self.pools.vpool(pool)
    }

    /// The map of a pool, in a system of several engines, once the vpool is open and the services have sent it.
    pub fn map(&self, pool: Uuid) -> Option<Rc<PoolMap>> {
        self.pools.map(pool)
    }

    /// Notes the version of the pool map, and where this engine's targets are in it.
    pub fn set_map_version(&self, pool: Uuid, version: u32, first: u32) {
        self.pools.set_map_version(pool, version, first);
    }

    /// Whether it serves clients.
    pub fn is_in_service(&self) -> bool {
        self.lease.is_in_service()
    }

    /// Refuses while it does not know whether it still belongs to its system.
    pub fn check_lease(&self) -> Result<(), Refusal> {
        self.lease.check()
    }

    /// This target, for a task.
    fn this(&self) -> Rc<Self> {
        self.this.upgrade().expect("it is borrowed")
    }

    /// Serves until then. Who had no lease before begins anew, also if nothing else has told him so.
    fn renew_lease(&self, until: Time) {
        if self.lease.renew(until) {
            self.forget_what_was_said();
        }
    }

    /// Forgets handles, allowances, and which containers have no history that may go.
    fn forget_what_was_said(&self) {
        self.handles.matching(|_| true).iter().for_each(|handle| self.handles.set_aside(handle));
        self.pools.open.borrow().values().for_each(|pool| pool.history.look_again_at_all());
        assert_eq!(self.handles.count(), 0, "a handle keeps an allowance that no recall reaches");
        self.allowances.forget(|_| true);
    }

    /// Its name in pool maps. That of a primary stays the same on every engine.
    pub fn id(&self) -> TargetId {
        self.id
    }
}

/// Starts what a target does in the background. Each task ends with a future of `ended`.
fn start_background<E: Env, F: Future<Output = ()> + 'static>(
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
    if let Some(scrub) = scrub {
        spawn(Class::Background, "scrub", Box::pin(target.scrubber.clone().run(scrub)));
    }
    if target.shared.links.borrow().is_some() {
        let doubting = target.participant.clone();
        spawn(Class::Service, "doubt promises", Box::pin(async move { doubting.doubt_promises().await }));
    }
    spawn(Class::Background, "write uses", target.uses.clone().run());
    spawn(Class::Background, "age history", Box::pin(target.aging.clone().run()));
    spawn(Class::Background, "gather extents", Box::pin(target.aging.clone().gather()));
    spawn(Class::Background, "count history", Box::pin(target.counting.clone().run()));
}

fn misunderstood(advice: &Advice) -> Refusal {
    Refusal::new(Status::INTERNAL, format!("the service answered another question: {advice:?}"))
}
