//! The services of a system: who runs them, which pools there are, how they are made and destroyed.
//!
//! | | a development engine ([`alone`]) | a system of several engines ([`several`]) |
//! |---|---|---|
//! | who runs the services | the only engine | the one whose replica of the metadata leads |
//! | metadata of a pool | in the pool's own vpool | in records that replicas agree on |
//! | which pools there are | folders with a marker file | records, too |

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::Deref,
    rc::Rc,
};

use daos_types::Epoch;
use daos_xstream::{
    Class, CoreId, Env, Spawn, Time, join_all, race,
    rpc::{Endpoint, Status},
    submit_to,
};
use uuid::Uuid;

use crate::{
    pool_map::{NewTarget, TargetId},
    pool_service::{PoolService, Reach, ServiceConfig, Targets, state::PoolState},
    refusal::Refusal,
    rpc::{
        control::ContainerKind,
        engine::Join,
        target::{Order, Question},
    },
    target::{self, Ask as AskServices, ObjectService, Target},
};

mod alone;
mod apart;
mod caches;
mod cells;
mod desk;
mod features;
mod joining;
mod management;
mod members;
mod properties;
mod register;
mod resize;
mod several;
mod shares;
mod stopping;
mod table;
mod users;
mod vpools;
mod wishes;

pub use cells::ask_for_holders;
pub use members::SystemUsage;
pub use several::{enrol, take_over};
pub use stopping::{STOP_GRACE, stop_ordered};

use desk::Desk;
use members::Chronicle;
use register::Register;

/// Engines that are told something at a time, if that is not urgent.
const ENGINES_AT_ONCE: usize = 64;
/// Containers that one order to a target names.
const CONTAINERS_AT_ONCE: usize = 128;

/// The services while this engine has them.
struct System<E: Env> {
    service: Rc<PoolService<E>>,
    register: Register<E>,
    /// The engines of the system, by rank.
    engines: RefCell<BTreeMap<u32, Member>>,
    chronicle: RefCell<Chronicle>,
    /// What engines have said last.
    said: RefCell<apart::Said>,
    /// The last incarnations of each engine that began to join, the newest first.
    lives: RefCell<BTreeMap<u32, Vec<Uuid>>>,
    wishes: wishes::Wishes,
    cells: cells::Cells,
    steering: table::Steering,
    /// Which version of a pool's map an engine has taken last, and in which life.
    maps_told: RefCell<BTreeMap<(Uuid, u32), MapTold>>,
    /// Pools that grow, and the bytes that their new targets take, by rank.
    growing: RefCell<BTreeMap<Uuid, BTreeMap<u32, u64>>>,
    /// Until then no engine is taken in: time has jumped, and others may not have heard of it.
    unsettled_until: Cell<Time>,
}

/// What an engine was told of the map of a pool.
#[derive(Clone, Copy, PartialEq, Eq)]
struct MapTold {
    /// The start of the engine: the next one knows nothing.
    life: Uuid,
    version: u32,
    /// How many engines have lost their share.
    lost: usize,
}

/// An engine of the system.
struct Member {
    join: Join,
    /// Its pools are open.
    is_in: bool,
    /// When it has said last that it is there.
    heard: Time,
    /// When this incarnation began to join.
    joined: Time,
    /// The newest revocation that it knows.
    revoked_us: u64,
}

impl<E: Env> Deref for System<E> {
    type Target = PoolService<E>;

    fn deref(&self) -> &PoolService<E> {
        &self.service
    }
}

/// Starts what runs on one xstream. To be called once on every xstream of the engine, at the same time. On the service xstream (core 0)
/// it returns once the pools can be used.
pub async fn start<E: Env>(env: &E, endpoint: &Endpoint<E>, config: ServiceConfig) -> Result<(), Refusal> {
    let several = config.system.as_ref().map(|system| several::Links::open(endpoint, &config, system));
    let ask = several.as_ref().map_or_else(|| to_services(env), several::Links::to_leader);
    let target =
        Target::start(env, config.rank, config.media.clone(), config.memory_bytes, config.open_files, ask);
    if let Some(links) = &several {
        target.set_links(links.engines());
    }
    endpoint.register(ObjectService::new(env, target.clone()));
    target::start_background(env, &target, config.scrub, std::future::pending);
    if let Some(links) = several {
        return links.start(config).await;
    }
    if env.core() != CoreId(0) {
        return Ok(());
    }
    let desk = Desk::open(endpoint, None);
    alone::start(env, config, &desk).await
}

/// Ends what [`start`] began on one xstream: nothing is served any more, and nothing is left for the next start to replay.
pub async fn stop<E: Env>(env: &E) -> Result<(), Refusal> {
    if let Some(links) = env.locals().get::<several::Links<E>>() {
        links.hand_vpools_over().await;
    }
    if let Some(endpoint) = Endpoint::of(env) {
        endpoint.stop();
    }
    if let Some(links) = env.locals().get::<several::Links<E>>() {
        links.leave().await;
    }
    if let Some(desk) = env.locals().get::<Desk<E>>() {
        desk.set(None);
    }
    match env.locals().get::<Target<E>>() {
        Some(target) => target.close().await,
        None => Ok(()),
    }
}

/// How a target asks the services of its own engine: they are on core 0.
fn to_services<E: Env>(env: &E) -> AskServices {
    let env = env.clone();
    Rc::new(move |question: Question| {
        let env = env.clone();
        Box::pin(async move {
            let asked = submit_to(&env, CoreId(0), move |env: &E| {
                let desk = env.locals().get::<Desk<E>>();
                async move {
                    match desk {
                        Some(desk) => desk.advise(question).await,
                        None => Err(Status::TRY_AGAIN.into()),
                    }
                }
            });
            asked.await?
        })
    })
}

impl<E: Env> System<E> {
    /// What the services do by themselves, for as long as this engine has them.
    fn work_in_background(self: &Rc<Self>) {
        let scheduler = self.env.scheduler();
        let system = self.clone();
        scheduler.spawn(Class::Service, "evict unused handles", async move {
            let _ = race(system.over(), system.evict_unused_handles()).await;
        });
        let system = self.clone();
        scheduler.spawn(Class::Service, "scheduled snapshots", async move {
            let _ = race(system.over(), system.take_scheduled_snapshots()).await;
        });
        let system = self.clone();
        scheduler.spawn(Class::Service, "destroy containers", async move {
            let _ = race(system.over(), system.finish_destroying()).await;
        });
    }

    /// Completes when this engine has the services no more.
    async fn over(&self) {
        match &self.session {
            Some(session) => session.over().await,
            None => std::future::pending().await,
        }
    }

    /// What to answer instead of a refusal. Who was frozen may lead no more: then it rests on what is out of date.
    async fn confirmed(&self, refusal: Refusal) -> Refusal {
        match &self.session {
            Some(session) if !refusal.status.retry_helps() => {
                session.settled().await.err().unwrap_or(refusal)
            }
            _ => refusal,
        }
    }

    /// Lets go of a pool that could not be opened as a whole, or whose destruction has failed.
    async fn close_everywhere(&self, uuid: Uuid, targets: &Targets<E>) {
        if let Err(refusal) = targets.tell(Order::PoolClose { pool: uuid }).await {
            tracing::warn!(pool = %uuid, error = refusal.message, "a pool was not closed cleanly");
        }
    }

    /// The newest epoch that `targets` have of a pool.
    async fn newest(&self, pool: &PoolState<E>, targets: &Targets<E>) -> Result<Epoch, Refusal> {
        let timed: Vec<Uuid> = {
            let tables = pool.tables.borrow();
            let timed =
                tables.containers.iter().filter(|(_, state)| state.settings.kind == ContainerKind::Timed);
            timed.map(|(uuid, _)| *uuid).collect()
        };
        let mut newest = Epoch::ZERO;
        for some in timed.chunks(CONTAINERS_AT_ONCE) {
            newest = newest.max(targets.newest(pool.uuid, some.to_vec()).await?);
        }
        Ok(newest)
    }

    /// Tells every target the version of the pool map.
    async fn tell_map_version(&self, pool: &PoolState<E>) -> Result<(), Refusal> {
        self.tell_map_to(pool, pool.targets().ranks()).await.map_or(Ok(()), |(_, refusal)| Err(refusal))
    }

    /// The same, to these engines, some at a time. Returns those that have not taken it, and why one of them has not.
    async fn tell_map_to(&self, pool: &PoolState<E>, ranks: Vec<u32>) -> Option<(Vec<u32>, Refusal)> {
        let (mut left, mut why) = (Vec::new(), None);
        // Those that have a map get only its changes, which are small.
        let (updated, new): (Vec<u32>, Vec<u32>) =
            ranks.iter().partition(|rank| self.maps_told.borrow().contains_key(&(pool.uuid, **rank)));
        for some in [&updated[..]].into_iter().chain(new.chunks(ENGINES_AT_ONCE)) {
            let told =
                join_all(some.iter().map(|rank| self.tell_map_version_to(pool, *rank, &self.reach))).await;
            for (rank, told) in some.iter().zip(told) {
                if let Err(refusal) = told {
                    left.push(*rank);
                    why = Some(refusal);
                }
            }
        }
        Some((left, why?))
    }

    /// The same, to the targets of one engine. They lie together in the map.
    async fn tell_map_version_to(
        &self,
        pool: &PoolState<E>,
        rank: u32,
        reach: &Reach<E>,
    ) -> Result<(), Refusal> {
        match self.tell_map_changes(pool, rank, reach).await {
            // It has closed and opened the pool in between: now it gets the whole map.
            Err(refusal) if refusal.status == Status::STALE_MAP => {
                self.tell_map_changes(pool, rank, reach).await
            }
            told => told,
        }
    }

    /// Whether an engine has the newest map of a pool.
    fn knows_map(&self, pool: &PoolState<E>, rank: u32, life: Uuid) -> bool {
        let tables = pool.tables.borrow();
        let newest = MapTold { life, version: tables.map.version(), lost: tables.lost.len() };
        self.maps_told.borrow().get(&(pool.uuid, rank)) == Some(&newest)
    }

    async fn tell_map_changes(
        &self,
        pool: &PoolState<E>,
        rank: u32,
        reach: &Reach<E>,
    ) -> Result<(), Refusal> {
        let life = self.engines.borrow().get(&rank).map(|member| member.join.life).unwrap_or_default();
        let place = (pool.uuid, rank);
        // What it has taken in this life it has still.
        let told = self.maps_told.borrow().get(&place).copied();
        let told = told.filter(|told| told.life == life).map_or(0, |told| told.version);
        let (version, lost, order, ids) = {
            let tables = pool.tables.borrow();
            let map = &tables.map;
            let is_lost = tables.lost.contains(&rank);
            let here: Vec<_> = map.targets_of(rank).filter(|_| !is_lost).collect();
            let first = here.first().map_or(0, |(_, ordinal)| *ordinal);
            let ids = here.into_iter().map(|(id, _)| id).collect();
            let (version, lost) = (map.version(), tables.lost.iter().copied().collect());
            let map = self.session.is_some().then(|| map.changes_since(told));
            let order = Order::MapVersion { pool: pool.uuid, version, first, map, lost };
            (version, tables.lost.len(), order, ids)
        };
        // A map that is not agreed on may never be: clients would ask for it in vain.
        pool.rdb.settled().await?;
        self.maps_told.borrow_mut().remove(&place);
        // Who is not there hears of it when he is taken in.
        if reach.to(ids).tell_those_there(order).await? {
            self.maps_told.borrow_mut().insert(place, MapTold { life, version, lost });
        }
        Ok(())
    }

    /// The targets that a new pool gets: those of all engines that are there.
    fn new_targets(&self) -> Vec<NewTarget> {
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
}
