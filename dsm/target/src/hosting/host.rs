//! What concerns an xstream as a whole: its start and end, the lease and incarnation of its engine, and the orders of leaders.

use std::{
    cell::{Cell, RefCell},
    rc::{Rc, Weak},
    time::Duration,
};

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        clients::ClientName,
        engine::OrderNumber,
        gather::{Gathered, Inquiry},
        hosting,
        sizes::TargetCache,
        target::{Answer, Order},
    },
};
use daos_dsm_base::{engines::Engines, refusal::Refusal, timeout_canaries::UNCOUNTED_DRIFT};
use daos_vos::{DiskAlarm, MediaKind};
use daos_xstream::{Address, Bug, Clock, CoreId, Env, Media, Time, rpc::Status};
use uuid::Uuid;

use super::{Hosting, inventory::COMPLETE};
use crate::{
    Ask, OpenFileLimits, Orders, ScrubConfig, Target, TargetUsage,
    health::{disk_health::DiskHealth, disk_watch::DiskWatch},
    hooks::hardware,
    orders::obeyed::Obeyed,
    pool_directory,
    shared::Shared,
    time_us,
};

/// How long to wait before looking again whether another xstream's host is ready.
const START_INTERVAL: Duration = Duration::from_millis(1);
const LIVES_KEPT: usize = 16;

/// The host of the targets of one xstream. It serves no vpool itself.
pub struct Host<E: Env> {
    orders: Weak<dyn Orders>,
    pub(super) env: E,
    pub(super) shared: Rc<Shared<E>>,
    /// Serves the pools without a table. Its lease is that of the engine.
    pub(super) target: Rc<Target<E>>,
    pub(super) hosting: Hosting<E>,
    pub(super) scrub: Option<ScrubConfig>,
    /// What leaders have said.
    obeyed: Obeyed,
    /// Names this start of the engine, in a system of several.
    life: Cell<Uuid>,
    /// The last incarnations of this process, the newest first.
    pub(super) lives: RefCell<Vec<Uuid>>,
    disk: DiskWatch,
    disk_health: Rc<DiskHealth<E>>,
}

impl<E: Env> Host<E> {
    /// Makes the host of `env`'s xstream and leaves it in its locals. Its vpools share `memory_bytes` of memory.
    pub(crate) fn start(
        env: &E,
        rank: u32,
        media: MediaKind,
        memory_bytes: u64,
        open_files: OpenFileLimits,
        scrub: Option<ScrubConfig>,
        ask: Ask,
    ) -> Result<Rc<Self>, Refusal> {
        let shared = Shared::new(env, media, memory_bytes, open_files, ask)?;
        let host = Rc::new_cyclic(|this: &Weak<Self>| Self {
            orders: this.clone(),
            env: env.clone(),
            target: Target::new(env, TargetId { rank, index: env.core().0 }, &shared, None, Vec::new()),
            shared,
            hosting: Hosting::default(),
            scrub,
            obeyed: Obeyed::default(),
            life: Cell::default(),
            lives: RefCell::default(),
            disk: DiskWatch::default(),
            disk_health: DiskHealth::start(env, rank),
        });
        env.locals().insert(host.clone());
        let ending = host.clone();
        env.locals().at_end(move || ending.clear());
        Ok(host)
    }

    /// The endpoint has this host's router, and the host has the endpoint.
    fn clear(&self) {
        self.shared.shares.clear();
        self.target.clear();
        self.shared.links.take();
        self.hosting.clear();
    }

    /// Belongs to a system of several engines.
    pub(crate) fn set_links(&self, links: Rc<Engines<E>>) {
        self.shared.clock.set_one_of_many();
        self.target.lease.end();
        *self.shared.links.borrow_mut() = Some(links);
    }

    /// The host of `env`'s xstream, once it has started.
    pub async fn of(env: &E) -> Rc<Self> {
        loop {
            if let Some(host) = env.locals().get::<Self>() {
                return host;
            }
            env.clock().sleep_until(env.clock().now() + START_INTERVAL).await;
        }
    }

    /// Its orders, for callers outside the data path.
    pub fn orders(&self) -> Rc<dyn Orders> {
        self.orders.upgrade().expect("a host lives while it is borrowed")
    }

    /// The target of the pools without a table.
    pub fn target(&self) -> &Rc<Target<E>> {
        &self.target
    }

    /// Adds a line about this engine to its log, and to `dmg system events` as soon as the services answer.
    pub fn notify(&self, kind: &str, text: String) {
        self.shared.notify(kind, text);
    }

    /// How many orders have asked its vpools about their space, or that of containers.
    pub fn space_orders(&self) -> u64 {
        self.shared.orders.space.value()
    }

    /// The orders that its vpools have got.
    pub fn order_counts(&self) -> &crate::OrderCounts {
        &self.shared.orders
    }

    /// Whether the engine serves clients.
    pub fn is_in_service(&self) -> bool {
        self.target.lease.is_in_service()
    }

    /// Names this start of the engine; nil on a development engine.
    pub fn life(&self) -> Uuid {
        self.life.get()
    }

    /// How far epochs are ahead of the engine's clock, in milliseconds; 0 if nobody has said it yet.
    pub fn ahead(&self) -> u64 {
        self.shared.clock.ahead()
    }

    /// The latest time that the system may have, in microseconds; 0 if nobody has said it yet.
    pub fn latest_time_us(&self) -> u64 {
        self.time_us() + self.shared.clock.margin().end_ms.min(crate::MARGIN_MS_MAX) * 1000
    }

    /// The time of timed containers, in microseconds; 0 if nobody has said it yet.
    pub fn time_us(&self) -> u64 {
        time_us(self.env.clock().now(), self.ahead())
    }

    /// Does what a leader of the services says, unless a later one has said something.
    pub(crate) async fn obey_leader(
        self: &Rc<Self>,
        number: OrderNumber,
        order: Order,
    ) -> Result<Answer, Refusal> {
        let work = async |order| match self.obey(order).await {
            Err(refusal) if refusal.status == Status::NOT_FOUND && !self.target.lease.serves.get() => {
                Err(Refusal::new(Status::TRY_AGAIN, "the engine has not opened its pools yet"))
            }
            answer => answer,
        };
        if self.env.planted(Bug::AbsentVpool)
            && let Order::Discard { pool, .. } | Order::Drain { pool, .. } | Order::Settle { pool, .. } =
                &order
            && self.target.pools.suspended.borrow().contains(pool)
        {
            return Ok(Answer::Done);
        }
        self.obeyed.once(number, order, work).await
    }

    /// Does what an order says, or has a target do it; returns when it is done.
    pub async fn obey(self: &Rc<Self>, order: Order) -> Result<Answer, Refusal> {
        match order {
            Order::Cache => {
                let (usage, mut cache) = (self.shared.cache.usage(), TargetCache::default());
                cache.budget_bytes = usage.budget_bytes;
                cache.resident_bytes = usage.resident_bytes;
                cache.lookups = usage.lookups;
                cache.misses = usage.misses;
                cache.damaged_pages = usage.damaged_pages;
                return Ok(Answer::Cache(cache));
            }
            Order::Inquire(inquiry, peer) => {
                return Ok(Answer::Gathered(Box::new(Box::pin(self.inquire(inquiry, peer)).await)));
            }
            Order::Blocks(selectors) => Box::pin(self.shared.meters.block(&self.env, selectors)).await,
            Order::Node { request, peer } => {
                return Box::pin(hardware::answer(&self.env, request, peer)).await.map(Answer::Node);
            }
            Order::PoolClose { pool } => {
                self.close_replicas(pool).await;
                self.target.pool_close(pool).await?;
            }
            Order::Inventory(order) => return Box::pin(self.inventory(order)).await,
            Order::SharesRemove { pool } => self.replicas()?.remove_shares(pool).await?,
            Order::Hosted { vpool, term, order } => {
                return self.obey_as_host(vpool, term, order).await.inspect_err(|refusal| {
                    if matches!(refusal.status, Status::MEDIA_FAILED | Status::NO_SPACE) {
                        DiskAlarm::of(&self.env).raise();
                    }
                });
            }
            Order::Disk => return Ok(Box::pin(self.disk_health.report()).await),
            Order::PoolRemove { pool } => {
                if self.env.core() == CoreId(0) {
                    self.env.media().remove(&pool_directory(pool)).await?;
                    if let Ok(replicas) = self.replicas() {
                        self.env.media().remove(&format!("{}/{pool}", hosting::FOLDER)).await?;
                        replicas.remove_shares(pool).await?;
                    }
                    if !self.life().is_nil() {
                        self.env.media().remove(&format!("{COMPLETE}/{pool}")).await?;
                    }
                }
            }
            Order::Live { life } => self.live(life),
            Order::FeatureLevel(level) => self.shared.feature_level.set(level),
            Order::Serve => self.target.lease.serves.set(true),
            Order::Clock { ahead, until, margin } => {
                // It is leaving. Pools that it closes are not gone.
                self.target.pools.stopping.set(self.target.pools.stopping.get() || until == 0);
                self.shared.clock.set(ahead);
                if !self.env.has_defect(UNCOUNTED_DRIFT) {
                    self.shared.clock.note_lease(self.env.clock().now(), Time(until), margin);
                }
                self.renew_lease(Time(until));
            }
            Order::Report => {
                let checked = self.disk.check(self.env.media().progress(), self.env.clock().now());
                if !self.env.planted(Bug::ForgottenDisk) {
                    checked?;
                }
                let links = self.shared.links.borrow().clone();
                return Ok(Answer::Unreached(links.map(|links| links.unreached()).unwrap_or_default()));
            }
            order => return self.target.obey(order).await,
        }
        Ok(Answer::Done)
    }

    async fn inquire(&self, inquiry: Inquiry, peer: Option<(u32, Address)>) -> Gathered {
        match inquiry {
            Inquiry::Load { by, administrators } => {
                self.shared.meters.busiest(&self.env, by, administrators.as_deref()).await
            }
            Inquiry::Speeds => hardware::speeds(&self.env, self.target.id.rank, peer),
        }
    }

    /// Whether an administrator has asked for the load in the last seconds.
    pub fn is_watched(&self) -> bool {
        self.shared.meters.is_watched(self.env.clock().now())
    }

    /// Counts a request to the services for the client of a handle. `place` is its pool, and its container or nil.
    pub fn count_service_call(&self, handle: Uuid, place: (Uuid, Uuid), client: ClientName) {
        let meter = self.shared.meters.of(handle, Some(client.uid), place, self.env.clock().now());
        self.shared.meters.name(&meter, Some(client));
        meter.count_call();
    }

    /// Begins a new life: the services may have closed handles without a word to this target. It asks for each of them again.
    fn live(&self, life: Uuid) {
        if self.life.replace(life) != life {
            self.lives.borrow_mut().insert(0, life);
            self.lives.borrow_mut().truncate(LIVES_KEPT);
            self.target.forget_what_was_said();
            if !self.env.planted(Bug::LingeringPrimary) {
                self.hosting.abort_all();
            }
        }
    }

    /// Has its targets serve until then. A primary gets its first lease when it begins to serve.
    fn renew_lease(&self, until: Time) {
        self.target.renew_lease(until);
        for guest in self.hosting.guests().iter().filter(|guest| guest.lease.serves.get()) {
            guest.renew_lease(until);
        }
    }

    /// Serves nobody any more.
    pub fn end_lease(&self) {
        self.target.lease.end();
        self.hosting.guests().iter().for_each(|guest| guest.lease.end());
    }

    /// Lets go of all pools: nothing is left for the next start to replay.
    pub async fn close(&self) -> Result<(), Refusal> {
        self.target.pools.stopping.set(true);
        self.hosting.close_all().await;
        self.target.close().await
    }

    /// The usage of all its targets together. Counts include the primaries that have ended.
    pub fn usage(&self) -> TargetUsage {
        let usage = self.target.usage().and(&self.hosting.past());
        self.hosting.guests().iter().fold(usage, |sum, guest| sum.and(&guest.usage()))
    }
}
