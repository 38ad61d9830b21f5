//! What each handle does on one xstream, and whose handles are refused there.
//!
//! Requests only count. Rates are computed when an administrator asks, over the time since an earlier question.
//!
//! # Invariant
//!
//! * A request costs one comparison here, unless somebody watches or a block exists.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::{
    clients::{ClientName, Selector},
    gather::Gathered,
    top::{Rates, SPAN_MAX, SPAN_MIN, Subject, Sums, TopBy},
};
use daos_xstream::{Clock, Env, Spawn, Time, sync::Semaphore};
use uuid::Uuid;

use super::{reports::Reports, samples::Samples};

/// Meters that are looked at before other tasks get their turn.
const METERS_AT_ONCE: usize = 256;

/// The work of one handle.
pub struct Meter {
    pub(super) uid: Option<u32>,
    /// Pool and container. That of a pool handle is nil.
    pub(super) place: (Uuid, Uuid),
    pub(super) client: RefCell<Option<ClientName>>,
    /// The block that its client matches.
    pub(super) block: RefCell<Option<Rc<Selector>>>,
    calls: Cell<u64>,
    queued: Cell<u64>,
    read_bytes: Cell<u64>,
    written_bytes: Cell<u64>,
    /// Those of the last measurement.
    rates: Cell<Rates>,
}

impl Meter {
    #[inline]
    pub fn count_call(&self) {
        self.calls.update(|count| count + 1);
    }

    /// A call has to wait for its turn.
    pub fn count_queued(&self) {
        self.queued.update(|count| count + 1);
    }

    #[inline]
    pub fn count_read(&self, bytes: u64) {
        self.read_bytes.update(|sum| sum.wrapping_add(bytes));
    }

    #[inline]
    pub fn count_written(&self, bytes: u64) {
        self.written_bytes.update(|sum| sum.wrapping_add(bytes));
    }

    fn take_counts(&self) -> Rates {
        let mut counts = Rates::new(self.calls.take(), self.read_bytes.take(), self.written_bytes.take());
        counts.queued = self.queued.take();
        counts
    }

    fn subject(&self, by: TopBy) -> Option<Subject> {
        let client = self.client.borrow();
        match by {
            TopBy::User => self.uid.map(Subject::User),
            TopBy::Job => Some(Subject::Job(self.uid?, client.as_ref().and_then(ClientName::job).cloned())),
            TopBy::Node => {
                Some(Subject::Node(self.uid?, client.as_ref().and_then(ClientName::host).cloned()))
            }
            TopBy::Client => client.clone().map(Subject::Client),
            TopBy::Container => (!self.place.1.is_nil()).then_some(Subject::Container(self.place)),
            TopBy::File => None,
        }
    }

    fn follow(&self, blocks: &[Rc<Selector>]) {
        let client = self.client.borrow();
        let block = blocks.iter().find(|block| match &*client {
            Some(client) => block.selects(client),
            None => ***block == Selector { uid: self.uid, ..Selector::default() },
        });
        self.block.replace(block.cloned());
    }
}

/// The meters of one xstream.
pub struct Meters {
    /// By handle.
    all: RefCell<BTreeMap<Uuid, Rc<Meter>>>,
    /// The number of entries at which the unused ones are removed.
    sweep_at: Cell<usize>,
    /// When the last measurement ended, and whether it was short enough to count.
    measured: Cell<Option<(Time, bool)>>,
    /// One walk over the meters at a time.
    turn: Rc<Semaphore>,
    /// Requests may have to be sampled or refused.
    pub(super) is_alert: Cell<bool>,
    pub(super) blocks: RefCell<Vec<Rc<Selector>>>,
    pub(super) samples: Samples,
    pub(super) reports: Reports,
}

impl Meters {
    pub fn new() -> Self {
        let (all, sweep_at, measured, is_alert, blocks, samples, reports) = Default::default();
        Self { all, sweep_at, measured, turn: Semaphore::new(1), is_alert, blocks, samples, reports }
    }

    /// Whether rates were asked for in the last seconds.
    pub fn is_watched(&self, now: Time) -> bool {
        self.measured.get().is_some_and(|(at, _)| now.since(at) <= SPAN_MAX)
    }

    /// The meter of a handle. It outlives the handle while rates are asked for, so that short programs show.
    pub fn of(&self, handle: Uuid, uid: Option<u32>, place: (Uuid, Uuid), now: Time) -> Rc<Meter> {
        let mut all = self.all.borrow_mut();
        if !self.is_watched(now) && all.len() >= self.sweep_at.get() {
            all.retain(|_, meter| Rc::strong_count(meter) > 1);
            self.sweep_at.set(2 * all.len());
        }
        // Clients choose the UUIDs of handles, and another one may have had this.
        if let Some(known) = all.get(&handle).filter(|known| (known.uid, known.place) == (uid, place)) {
            return known.clone();
        }
        let (client, block, calls, queued, read_bytes, written_bytes, rates) = Default::default();
        let meter =
            Rc::new(Meter { uid, place, client, block, calls, queued, read_bytes, written_bytes, rates });
        all.insert(handle, meter.clone());
        meter
    }

    /// Notes whose handle a meter counts.
    pub fn name(&self, meter: &Meter, client: Option<ClientName>) {
        if client.is_some() {
            meter.client.replace(client);
        }
        meter.follow(&self.blocks.borrow());
    }

    /// Refuses the handles of these clients from now on, and of no others.
    pub async fn block<E: Env>(&self, env: &E, selectors: Vec<Selector>) {
        let _alone = self.turn.acquire().await;
        self.blocks.replace(selectors.into_iter().map(Rc::new).collect());
        self.is_alert.set(true);
        self.walk(env, |meter| {
            meter.follow(&self.blocks.borrow());
            true
        })
        .await;
    }

    /// The busiest of the last seconds. Only `administrators` are believed about their callers.
    pub async fn busiest<E: Env>(&self, env: &E, by: TopBy, administrators: Option<&[u32]>) -> Gathered {
        let _alone = self.turn.acquire().await;
        let now = env.clock().now();
        let span = self.measured.get().map_or(Duration::MAX, |(at, _)| now.since(at));
        if span >= SPAN_MIN {
            self.measure(env, now, span).await;
        }
        if self.measured.get().is_none_or(|(_, counts)| !counts) {
            return Gathered { targets: 1, measuring_targets: 1, ..Gathered::default() };
        }
        let mut sums = Sums::default();
        self.walk(env, |meter| {
            let rates = Some(meter.rates.get()).filter(|rates| *rates != Rates::default());
            if let Some((rates, subject)) = rates.and_then(|rates| Some((rates, meter.subject(by)?))) {
                sums.add(subject, None, rates);
            }
            true
        })
        .await;
        let measured = if by == TopBy::File { self.samples.ranking() } else { sums.ranked(0) };
        let reported = self.reports.ranking(by, administrators, now);
        Gathered { targets: 1, measured, reported, ..Gathered::default() }
    }

    /// Ends a measurement of this span, and begins the next.
    async fn measure<E: Env>(&self, env: &E, now: Time, span: Duration) {
        self.measured.set(Some((now, span <= SPAN_MAX)));
        self.is_alert.set(true);
        self.samples.measure(span);
        self.walk(env, |meter| {
            let counts = meter.take_counts();
            meter.rates.set(counts.gathered_over(span));
            Rc::strong_count(meter) > 1 || counts != Rates::default()
        })
        .await;
    }

    /// Shows all meters to `keeps`, some at a time.
    async fn walk<E: Env>(&self, env: &E, mut keeps: impl FnMut(&Rc<Meter>) -> bool) {
        let mut after = Unbounded;
        loop {
            let (mut last, mut unused) = (None, Vec::new());
            for (handle, meter) in self.all.borrow().range((after, Unbounded)).take(METERS_AT_ONCE) {
                last = Some(*handle);
                unused.extend((!keeps(meter)).then_some(*handle));
            }
            unused.iter().for_each(|handle| drop(self.all.borrow_mut().remove(handle)));
            let Some(last) = last else { return };
            after = Excluded(last);
            env.scheduler().yield_now().await;
        }
    }
}
