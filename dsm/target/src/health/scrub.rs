//! The scrubber of a target: compares what its pools hold with its checksums, in the background, for ever.
//!
//! # Invariants
//!
//! * One pool at a time, so the rate is that of the target, however many pools there are.
//! * What is right in memory or in a copy is written anew. Other damage is counted and told; reads of it fail, scrubbed or not.
//! * A restart neither begins a pass nor ends one. It repeats the last seconds of a pass that was under way.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos_vos::{Fault, Pool, ScrubCounters, ScrubPosition, ScrubRate};
use daos_xstream::{Bug, Clock, Env, Time, WallTime, race, sync::Notify};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{shared::Shared, visit::Visit, vpool_table::VpoolTable};

/// Faults of one pass that are logged one by one.
const FAULTS_LOGGED: u64 = 20;
/// How soon a pass that media cut short is begun again, if the period is not shorter.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);
/// The bookmark with a pool's [`Progress`].
const BOOKMARK: &str = "scrub";
/// How often the position of a pass is stored.
const STORE_INTERVAL: Duration = Duration::from_secs(10);
/// A longer position is not stored: it has very long keys. A later one is.
const POSITION_BYTES_MAX: usize = 16 << 10;

/// When and how fast targets are scrubbed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubConfig {
    /// From the beginning of a pass over a pool to that of the next. The first begins when the pool is made.
    pub period: Duration,
    /// How fast one target is read.
    pub rate: ScrubRate,
}

impl Default for ScrubConfig {
    /// Once a week, as DAOS does, with 8 MiB/s.
    fn default() -> Self {
        Self { period: Duration::from_secs(7 * 24 * 3600), rate: ScrubRate { bytes_per_second: 8 << 20 } }
    }
}

/// What the scrubber stores in a pool. Times are those of the wall clock, in nanoseconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Progress {
    /// When the newest pass began.
    began: u64,
    /// Where it stands, and how many faults it has found so far. `None`: it has ended.
    under_way: Option<(Vec<u8>, u64)>,
    /// When the last whole pass ended; 0 if none has.
    last_end: u64,
    /// How long it took.
    last_took: u64,
    /// What it found.
    last_faults: u64,
}

impl Progress {
    /// That of a pool. `None`: there is none, or it cannot be read; then a pass is due.
    async fn load<E: Env>(vpool: &Pool<E>) -> Option<Self> {
        let bytes = vpool.bookmark(BOOKMARK).await.ok()??;
        postcard::from_bytes(&bytes).ok().filter(|_| !vpool.env().planted(Bug::ForgottenScrub))
    }

    /// A pool that cannot be written is scrubbed all the same.
    async fn store<E: Env>(&self, vpool: &Pool<E>) {
        let bytes = postcard::to_vec(self).expect("plain numbers");
        if let Err(error) = vpool.set_bookmark(BOOKMARK, &bytes).await {
            tracing::debug!(pool = %vpool.uuid(), %error, "the position of the scrubber was not stored");
        }
    }

    /// The time since the newest pass began.
    fn age(&self, now: WallTime) -> Duration {
        Duration::from_nanos(now.0.saturating_sub(self.began))
    }
}

/// What the scrubber knows of a pool.
#[derive(Debug)]
pub(crate) struct Health {
    /// When the next pass begins.
    due: Cell<Time>,
    /// Faults that the last pass found; while the next one is under way, that one if it has found more.
    faults: Cell<u64>,
    /// `None` until the stored progress has been read.
    progress: RefCell<Option<Progress>>,
}

impl Health {
    /// Of a pool that has just been opened.
    pub fn unknown(now: Time) -> Rc<Self> {
        Rc::new(Self { due: Cell::new(now), faults: Cell::new(0), progress: RefCell::default() })
    }

    /// When the next pass begins.
    pub fn due(&self) -> Time {
        self.due.get()
    }

    /// Whether the last pass found something.
    pub fn is_damaged(&self) -> bool {
        self.faults.get() > 0
    }
}

/// What the scrubber of a target has done.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubUsage {
    /// Passes over a pool that came to their end.
    pub passes: u64,
    /// Passes that media cut short.
    pub passes_failed: u64,
    /// Records looked at.
    pub records: u64,
    /// Bytes compared with their checksums.
    pub bytes: u64,
    /// Faults found.
    pub faults: u64,
    /// Pools in which the last pass found something.
    pub damaged_pools: u64,
    /// How long the last whole pass took.
    pub last_pass: Duration,
    /// When it ended.
    pub last_pass_end: WallTime,
}

/// The scrubber of one target.
pub(crate) struct Scrubber<E: Env> {
    env: E,
    shared: Rc<Shared<E>>,
    pools: Rc<VpoolTable<E>>,
    counters: ScrubCounters,
    last: Cell<ScrubUsage>,
    changed: Notify,
    pub visit: Visit,
}

impl<E: Env> Scrubber<E> {
    pub fn new(env: &E, shared: &Rc<Shared<E>>, pools: &Rc<VpoolTable<E>>) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            shared: shared.clone(),
            pools: pools.clone(),
            counters: ScrubCounters::default(),
            last: Cell::default(),
            changed: Notify::default(),
            visit: Visit::default(),
        })
    }

    /// Pools have come.
    pub fn pools_changed(&self) {
        self.changed.notify_all();
    }

    /// Has the next pass over a pool begin as soon as it can, also under the next primary.
    pub async fn hasten(&self, pool: Uuid) {
        let store = async |vpool: &Pool<E>| {
            let last = Progress::load(vpool).await.unwrap_or_default();
            Progress { began: 0, under_way: None, ..last }.store(vpool).await;
        };
        self.visit.of(&self.pools, pool, store).await;
        self.health_of(pool).inspect(|health| health.due.set(self.env.clock().now()));
        self.changed.notify_all();
    }

    /// Waits until a pool that the target no longer has is no longer read.
    pub async fn let_go(&self, pool: Uuid) {
        self.visit.let_go(pool).await;
    }

    /// What it has done; `damaged_pools` is left to who knows the pools.
    pub fn usage(&self) -> ScrubUsage {
        ScrubUsage {
            passes: self.counters.passes.get(),
            records: self.counters.records.get(),
            bytes: self.counters.bytes.get(),
            faults: self.counters.faults.get(),
            ..self.last.get()
        }
    }

    /// The pool that is to be scrubbed next, and when.
    fn next_to_scrub(&self) -> Option<(Uuid, Time)> {
        let pools = self.pools.open.borrow();
        pools.iter().map(|(uuid, pool)| (*uuid, pool.health.due())).min_by_key(|(_, due)| *due)
    }

    /// What the scrubber knows of a pool, if the target has it.
    fn health_of(&self, pool: Uuid) -> Option<Rc<Health>> {
        self.pools.open.borrow().get(&pool).map(|pool| pool.health.clone())
    }

    /// Scrubs the pools of a target for ever.
    pub async fn run(self: Rc<Self>, config: ScrubConfig) {
        let changed = &self.changed;
        loop {
            let now = self.env.clock().now();
            match self.next_to_scrub() {
                Some((pool, due)) if due <= now => {
                    let _turn = self.shared.scrubbing.acquire().await;
                    self.pass(pool, config).await;
                }
                next => {
                    let due = next.map_or(Time::NEVER, |(_, due)| due);
                    let _ = race(changed.notified(), self.env.clock().sleep_until(due)).await;
                }
            }
        }
    }

    /// Reads what the scrubber has stored in a pool that has just been opened.
    async fn recall(&self, pool: Uuid, health: &Health, period: Duration) {
        let clock = self.env.clock();
        let stored = self.visit.of(&self.pools, pool, Progress::load).await.flatten();
        health.progress.replace(Some(stored.clone().unwrap_or_default()));
        let Some(progress) = stored else { return };
        match progress.under_way {
            Some((_, found)) => health.faults.set(progress.last_faults.max(found)),
            None => {
                health.faults.set(progress.last_faults);
                health.due.set(clock.now() + period.saturating_sub(progress.age(clock.wall())));
            }
        }
        if progress.last_end > self.last.get().last_pass_end.0 {
            let (last_pass, last_pass_end) =
                (Duration::from_nanos(progress.last_took), WallTime(progress.last_end));
            self.last.set(ScrubUsage { last_pass, last_pass_end, ..self.last.get() });
        }
    }

    /// Scrubs one pool, or the rest of it, unless it is closed meanwhile.
    async fn pass(&self, pool: Uuid, config: ScrubConfig) {
        let clock = self.env.clock();
        let Some(health) = self.health_of(pool) else { return };
        let Some(mut progress) = health.progress.take() else {
            return self.recall(pool, &health, config.period).await;
        };
        let resumed = progress.under_way.take();
        let resumed =
            resumed.and_then(|(position, found)| Some((ScrubPosition::from_bytes(&position)?, found)));
        if resumed.is_none() {
            progress.began = clock.wall().0;
        }
        let (began, earlier) = (clock.now(), progress.age(clock.wall()));
        health.due.set(began + config.period.saturating_sub(earlier));
        let (position, found) = resumed.unwrap_or_default();
        let found = Cell::new(found);
        let tell = |fault: &Fault| {
            found.set(found.get() + 1);
            health.faults.set(health.faults.get().max(found.get()));
            if found.get() <= FAULTS_LOGGED {
                tracing::error!(
                    %pool,
                    target = self.env.core().0,
                    "the scrubber found damage: {}: {}; reads of it fail: restore it from elsewhere, and check the device",
                    fault.place,
                    fault.what
                );
            }
        };
        let renewed = self.counters.renewed.get();
        let work = async |vpool: &Pool<E>| {
            let mut stored = began;
            let store = async |position: &ScrubPosition| {
                if clock.now().since(stored) < STORE_INTERVAL {
                    return;
                }
                let position = position.to_bytes();
                if position.len() <= POSITION_BYTES_MAX {
                    Progress { under_way: Some((position, found.get())), ..progress }.store(vpool).await;
                    stored = clock.now();
                }
            };
            vpool.scrub_from(position, config.rate, &self.counters, tell, store).await
        };
        let outcome = self.visit.of(&self.pools, pool, work).await;
        let renewed = self.counters.renewed.get() - renewed;
        if renewed > 0 {
            tracing::warn!(%pool, target = self.env.core().0, pages = renewed, "metadata had decayed on media, and is written anew; check the device");
        }
        match outcome {
            None => {}
            Some(Ok(())) => {
                health.faults.set(found.get());
                let (last_pass, last_pass_end) = (earlier + clock.now().since(began), clock.wall());
                self.last.set(ScrubUsage { last_pass, last_pass_end, ..self.last.get() });
                match found.get() {
                    0 => {
                        tracing::debug!(%pool, target = self.env.core().0, ?last_pass, "scrubbed: no damage")
                    }
                    faults => {
                        tracing::error!(%pool, target = self.env.core().0, faults, ?last_pass, "scrubbed: damage");
                    }
                }
                let (last_end, last_took) = (last_pass_end.0, last_pass.as_nanos() as u64);
                progress = Progress { last_end, last_took, last_faults: found.get(), ..progress };
                self.visit.of(&self.pools, pool, async |vpool| progress.store(vpool).await).await;
            }
            Some(Err(error)) => {
                let last = self.last.get();
                self.last.set(ScrubUsage { passes_failed: last.passes_failed + 1, ..last });
                health.due.set(self.env.clock().now() + RETRY_INTERVAL.min(config.period));
                tracing::warn!(%pool, target = self.env.core().0, %error, "scrubbing was cut short; it will be tried again");
            }
        }
        let other = health.progress.replace(Some(progress));
        assert!(other.is_none(), "two passes have scrubbed one vpool at a time");
    }
}
