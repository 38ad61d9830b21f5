//! One term of a vpool's primary.
//!
//! ```text
//! Opening ──► Open ──► Serving ──► Draining ──► Closing ──► Ended
//!    └─────────┴──────────┴──── aborted, failed ───┘
//! ```
//!
//! # Invariants
//!
//! * Phases follow each other in this order. Only a primary that is serving takes requests of clients.
//! * From the moment when it is closing, none of its errors reaches a client as final: the next primary has the answer.
//! * It has closed cleanly only if all that it acknowledged, also from memory, is on the media of every replica in sync.

use std::{
    cell::{Cell, OnceCell, RefCell},
    rc::{Rc, Weak},
    time::Duration,
};

use daos_dsm::rpc::{
    engine::CopyState,
    hosting::{Mirroring, Opening, PrimaryReport, SessionReport, SessionTo, VpoolName},
    marks::Mark,
    target::{Answer, Order, Question},
};
use daos_dsm_base::{
    refusal::Refusal,
    replication::mirroring::{Mirror, MirrorNews, Replicas},
};
use daos_xstream::{Bug, Class, Clock, Either, Env, Media, Spawn, race, rpc::Status, sync::Notify, timeout};

use super::{Guest, ended};
use crate::{Host, Target, health::marks, start_background};

/// How long transactions may take to end before the vpool closes. The next primary finishes the others.
const DRAIN_MAX: Duration = Duration::from_millis(60);
const DRAIN_INTERVAL: Duration = Duration::from_millis(1);
/// How long the checkpoint before a close may take, and how long the close itself.
const CLOSE_MAX: Duration = Duration::from_secs(3);
/// How long an engine that has just joined may need for its first lease.
const LEASE_MAX: Duration = Duration::from_secs(1);
const LEASE_INTERVAL: Duration = Duration::from_millis(2);
/// How often the progress of a resync is reported, and how soon a report is repeated that has not arrived.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const REPORT_AGAIN: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Opening,
    /// The store is open, and takes orders.
    Open,
    Serving,
    /// It takes no new work, and lets its transactions end.
    Draining,
    Closing,
    Ended,
}

/// Why a primary closes. A later reason overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Closing {
    InOrder,
    /// At once, as in a crash.
    Aborted,
    /// The same, because its drive has failed.
    Failed,
}

pub(super) struct Primary<E: Env> {
    pub vpool: VpoolName,
    pub term: u64,
    pub target: Rc<Target<E>>,
    host: Weak<Host<E>>,
    phase: Cell<Phase>,
    closing: Cell<Option<Closing>>,
    mirror: OnceCell<Rc<dyn Mirror>>,
    /// The engines whose replicas have stayed in sync, or why the store has not opened.
    opened: RefCell<Option<Result<Vec<u32>, Refusal>>>,
    /// The newest list of secondaries that it was told.
    revision: Cell<u64>,
    /// What was durable when the store had closed.
    last_mark: Cell<Option<Mark>>,
    has_background: Cell<bool>,
    changed: Notify,
    /// There is something to report.
    news: Notify,
}

impl<E: Env> Primary<E> {
    /// Begins to open the vpool.
    pub fn begin(
        host: &Rc<Host<E>>,
        replicas: Rc<dyn Replicas>,
        vpool: VpoolName,
        term: u64,
        opening: Opening,
    ) -> Rc<Self> {
        let guest = Guest::new(vpool, term, opening.rd_fac);
        let target = Target::new(&host.env, opening.id, &host.shared, Some(guest), opening.siblings.clone());
        target.lease.end();
        let primary = Rc::new(Self {
            vpool,
            term,
            target,
            host: Rc::downgrade(host),
            phase: Cell::new(Phase::Opening),
            closing: Cell::new(None),
            mirror: OnceCell::new(),
            opened: RefCell::default(),
            revision: Cell::new(0),
            last_mark: Cell::new(None),
            has_background: Cell::new(false),
            changed: Notify::new(),
            news: Notify::new(),
        });
        let living = primary.clone();
        host.env
            .scheduler()
            .spawn(Class::Service, "primary", async move { living.live(&*replicas, opening).await });
        primary
    }

    fn guest(&self) -> &Guest {
        self.target.guest.as_ref().expect("the target of a primary is a guest")
    }

    fn enter(&self, phase: Phase) {
        self.phase.set(self.phase.get().max(phase));
        if phase >= Phase::Draining {
            self.guest().stop_taking_requests();
        }
        if phase >= Phase::Closing {
            self.guest().is_withdrawn.set(true);
            self.target.lease.serves.set(false);
            self.target.lease.end();
        }
        let now = self.phase.get();
        assert!(
            now == Phase::Serving || !self.guest().takes_requests(),
            "a primary takes requests while {now:?}"
        );
        self.changed.notify_all();
    }

    async fn until(&self, is_so: impl Fn(&Self) -> bool) {
        while !is_so(self) {
            self.changed.notified().await;
        }
    }

    /// Returns when it has let go of its files.
    pub async fn until_ended(&self) {
        self.until(|primary| primary.phase.get() == Phase::Ended).await;
    }

    /// Returns when the store is open, with the engines whose replicas have stayed in sync.
    pub async fn until_open(&self) -> Result<Vec<u32>, Refusal> {
        self.until(|primary| primary.opened.borrow().is_some()).await;
        let opened = self.opened.borrow().clone().expect("it was awaited");
        opened.and_then(|resumed| self.check_open().map(|()| resumed))
    }

    /// What is durable on all replicas in sync, once the store has opened.
    pub fn mark(&self) -> Option<Mark> {
        let since_opening = |[found, now]: [Mark; 2]| Mark { earlier_frame: found.frame, ..now };
        self.last_mark.get().or_else(|| self.target.marks(self.vpool.pool).map(since_opening))
    }

    /// Whether it has taken this list of secondaries before, or a later one.
    pub fn knows(&self, told: &Mirroring) -> bool {
        told.revision <= self.revision.get()
    }

    fn check_open(&self) -> Result<(), Refusal> {
        match self.phase.get() {
            Phase::Opening => Err(Refusal::new(Status::TRY_AGAIN, "the vpool is being opened")),
            Phase::Open | Phase::Serving | Phase::Draining => Ok(()),
            Phase::Closing | Phase::Ended => Err(ended()),
        }
    }

    /// Has it close. Unless that is in order, it serves nobody and writes nothing from this step on.
    pub fn close(&self, why: Closing) {
        self.closing.set(self.closing.get().max(Some(why)));
        if why != Closing::InOrder {
            self.enter(Phase::Closing);
            self.mirror.get().inspect(|mirror| mirror.fence());
        }
        self.changed.notify_all();
    }

    /// Carries out an order of the leader. What meets the close is repeated at the next primary.
    pub async fn obey(&self, order: Order) -> Result<Answer, Refusal> {
        self.check_open()?;
        // A pool whose destruction has failed half-way is closed through its primaries.
        if let (Order::PoolClose { pool }, Some(host)) = (&order, self.host.upgrade()) {
            host.replicas()?.close_pool(*pool, host.time_us()).await;
        }
        let answer = Box::pin(self.target.obey(order)).await;
        self.check_open().and(answer)
    }

    /// The same for a message of another vpool.
    pub async fn obey_peer(&self, order: Order) -> Result<Answer, Refusal> {
        self.check_open()?;
        if self.phase.get() == Phase::Draining && matches!(order, Order::Promise { .. }) {
            return Err(ended());
        }
        let answer = Box::pin(self.target.obey_peer(order)).await;
        answer.or_else(|refusal| self.check_open().and(Err(refusal)))
    }

    /// Finishes what was decided in earlier terms, and serves.
    pub async fn serve(self: &Rc<Self>) -> Result<(), Refusal> {
        self.check_open()?;
        let (host, clock) = (self.host.upgrade().ok_or_else(ended)?, self.target.env.clock());
        let deadline = clock.now() + LEASE_MAX;
        while host.target.lease.check().is_err() && clock.now() < deadline {
            clock.sleep_until(clock.now() + LEASE_INTERVAL).await;
        }
        if !self.has_background.replace(true) {
            let primary = self.clone();
            start_background(&host.env, &self.target, host.scrub, move || {
                let primary = primary.clone();
                async move { primary.until_ended().await }
            });
        }
        let recovered = self.target.decisions.recover(self.vpool.pool).await;
        // A former leader may have ordered the close. This answer is all that the new one hears of it.
        if self.closing.get() == Some(Closing::InOrder) {
            self.until_ended().await;
        }
        self.check_open().and(recovered)?;
        // An engine that has never had a lease does not notice that the leader has gone on without it.
        host.target.lease.check()?;
        if self.phase.get() == Phase::Open {
            self.target.lease.begin_like(&host.target.lease);
            self.guest().begin_taking_requests();
            self.enter(Phase::Serving);
        }
        Ok(())
    }

    /// Takes a list of secondaries, and reports: a new leader knows nothing of the sessions.
    pub fn mirror(&self, told: &Mirroring, consulted: &[SessionTo], may_have_fork: bool) {
        let Some(mirror) = self.mirror.get().filter(|_| told.revision >= self.revision.get()) else { return };
        self.revision.set(told.revision);
        self.guest().set_rd_fac(told.rd_fac);
        self.guest().may_have_fork.set(may_have_fork);
        mirror.consult(consulted);
        mirror.set(&told.sessions, told.is_paused);
        if self.phase.get() >= Phase::Draining {
            mirror.cancel_resyncs();
        }
        self.news.notify_one();
    }

    /// See [`Mirror::follow`].
    pub fn follow(&self, policy: daos_dsm::rpc::hosting::ResyncPolicy) {
        self.mirror
            .get()
            .filter(|_| policy.revision == self.revision.get())
            .inspect(|mirror| mirror.follow(policy));
    }

    /// See [`Mirror::salvage`]. A store that closes has verified nothing.
    pub fn salvage(&self, replica: &SessionTo) -> bool {
        self.phase.get() == Phase::Serving && self.mirror.get().is_some_and(|mirror| mirror.salvage(replica))
    }

    fn hear(&self, news: MirrorNews) {
        match news {
            // The leader drops no secondary before this store has proved sound.
            MirrorNews::SecondaryLost if self.phase.get() < Phase::Serving => self.close(Closing::Aborted),
            MirrorNews::DriveFailed if self.phase.get() >= Phase::Serving => self.close(Closing::Failed),
            _ => {}
        }
        self.changed.notify_all();
        self.news.notify_one();
    }

    async fn live(self: &Rc<Self>, replicas: &dyn Replicas, opening: Opening) {
        let (vpool, term) = (self.vpool, self.term);
        let opened = self.open(replicas, opening).await;
        let opened = if self.closing.get().is_some() { Err(ended()) } else { opened };
        match &opened {
            Ok(_) => self.enter(Phase::Open),
            Err(refusal) => {
                tracing::warn!(%vpool, term, error = refusal.message, "a vpool has not opened here");
                self.close(Closing::Aborted);
            }
        }
        self.opened.replace(Some(opened));
        self.changed.notify_all();
        let closed = async {
            self.until(|primary| primary.closing.get().is_some()).await;
            (self.phase.get() >= Phase::Serving, self.shut().await)
        };
        let Either::First((has_served, is_clean)) = race(closed, self.keep_reporting()).await;
        if let Some(mirror) = self.mirror.get() {
            mirror.end(!has_served || self.closing.get() == Some(Closing::Failed)).await;
        }
        tracing::info!(%vpool, term, is_clean, "this engine serves a vpool no more");
        self.host.upgrade().inspect(|host| host.hosting.remove(self, is_clean));
        self.enter(Phase::Ended);
        let (clock, life) = (self.target.env.clock(), self.host.upgrade().map(|host| host.life()));
        let is_same_life = || self.host.upgrade().map(|host| host.life()) == life;
        while self.closing.get() == Some(Closing::Failed) && is_same_life() && self.report().await.is_err() {
            clock.sleep_until(clock.now() + REPORT_AGAIN).await;
        }
    }

    async fn open(self: &Rc<Self>, replicas: &dyn Replicas, opening: Opening) -> Result<Vec<u32>, Refusal> {
        let listening = Rc::downgrade(self);
        let listener = Box::new(move |news| drop(listening.upgrade().inspect(|primary| primary.hear(news))));
        let mirror = replicas.begin(self.vpool, self.term, opening.secondaries.into(), listener).await?;
        let mirror = self.mirror.get_or_init(|| mirror);
        if self.closing.get().is_some() {
            return Err(ended());
        }
        let Some(make) = opening.make else {
            let resumed = mirror.resume(opening.sessions.clone()).await;
            // An old page must not pass for the answer of a replica in sync, whose own page the resync would then cover.
            if resumed.is_empty() {
                mirror.consult(&[opening.sessions, opening.behind].concat());
            }
            let opened = self.target.pool_open(self.vpool.pool).await;
            mirror.consult(&[]);
            return opened.map(|_| resumed);
        };
        // An earlier attempt may have left files. The resyncs remove those of the secondaries.
        self.target.env.media().remove(&self.vpool.folder()).await?;
        mirror.set(&opening.sessions, false);
        let have_ended = || mirror.reports().iter().all(|report| report.state != CopyState::None);
        self.until(|primary| have_ended() || primary.closing.get().is_some()).await;
        if mirror.reports().iter().any(|report| report.state != CopyState::Whole) {
            return Err(Refusal::new(
                Status::TRY_AGAIN,
                "an engine does not take a replica of the new vpool",
            ));
        }
        Box::pin(self.target.obey(*make)).await?;
        Ok(opening.sessions.iter().map(|session| session.engine).collect())
    }

    /// Closes the store. Returns whether that was clean.
    async fn shut(&self) -> bool {
        let (clock, is_in_order) = (self.target.env.clock(), || self.closing.get() == Some(Closing::InOrder));
        if let Some(mirror) = self.mirror.get().filter(|_| is_in_order()) {
            mirror.cancel_resyncs();
            // While it serves, so that little is left to write when clients wait.
            if let Ok(store) = self.target.pools.vpool(self.vpool.pool) {
                let _ = timeout(clock, clock.now() + CLOSE_MAX, store.checkpoint()).await;
            }
            self.enter(Phase::Draining);
            let deadline = clock.now() + DRAIN_MAX;
            while self.target.pools.has_transactions(self.vpool.pool) && clock.now() < deadline {
                clock.sleep_until(clock.now() + DRAIN_INTERVAL).await;
            }
        }
        if self.target.env.planted(Bug::UnflushedMove) {
            self.mirror.get().inspect(|mirror| mirror.fence());
        }
        self.enter(Phase::Closing);
        let close = async {
            let store = self.target.pools.vpool(self.vpool.pool).ok();
            let closed = self.target.close().await;
            self.last_mark.set(store.map(|store| marks::in_term(self.term, store.marks()[1])));
            if let Some(mirror) = self.mirror.get().filter(|_| closed.is_ok() && is_in_order()) {
                mirror.settle().await;
            }
            closed.is_ok() || self.target.env.planted(Bug::UnflushedMove)
        };
        // A secondary may have died.
        let give_up = async {
            clock.sleep_until(clock.now() + CLOSE_MAX).await;
            self.close(Closing::Aborted);
            std::future::pending::<std::convert::Infallible>().await
        };
        let Either::First(is_closed) = race(close, give_up).await;
        is_closed && is_in_order()
    }

    fn sessions(&self) -> Vec<SessionReport> {
        self.mirror.get().map(|mirror| mirror.reports()).unwrap_or_default()
    }

    async fn report(&self) -> Result<(), Refusal> {
        let has_failed = self.phase.get() == Phase::Ended;
        let report =
            PrimaryReport { vpool: self.vpool, term: self.term, sessions: self.sessions(), has_failed };
        self.target.shared.ask(Question::Report(report)).await.map(drop)
    }

    async fn keep_reporting(&self) -> std::convert::Infallible {
        let clock = self.target.env.clock();
        loop {
            match self.sessions().iter().any(|session| session.state == CopyState::None) {
                true => drop(timeout(clock, clock.now() + PROGRESS_INTERVAL, self.news.notified()).await),
                false => self.news.notified().await,
            }
            while !self.sessions().is_empty() && self.report().await.is_err() {
                clock.sleep_until(clock.now() + REPORT_AGAIN).await;
            }
        }
    }
}
