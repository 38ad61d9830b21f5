//! What each user does in each container on one xstream.
//!
//! Requests only count. Rates are computed when an administrator asks, over the time since an earlier question.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_dsm::rpc::{
    target::HandleInfo,
    top::{Busiest, Rates, SPAN_MAX, SPAN_MIN},
};
use daos_xstream::Time;
use uuid::Uuid;

/// Counts since the last measurement.
#[derive(Default)]
pub struct Meter {
    calls: Cell<u64>,
    queued: Cell<u64>,
    read_bytes: Cell<u64>,
    written_bytes: Cell<u64>,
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

    fn take_rates(&self, span: Duration) -> Rates {
        let rate = |count: &Cell<u64>| (count.take() as f64 / span.as_secs_f64()).ceil() as u64;
        let mut rates = Rates::default();
        (rates.calls, rates.queued) = (rate(&self.calls), rate(&self.queued));
        (rates.read_bytes, rates.written_bytes) = (rate(&self.read_bytes), rate(&self.written_bytes));
        rates
    }
}

/// User, pool and container.
type Key = (Option<u32>, Uuid, Uuid);

/// The meters of one xstream.
#[derive(Default)]
pub struct Meters {
    all: RefCell<BTreeMap<Key, Rc<Meter>>>,
    /// The number of entries at which the unused ones are removed.
    sweep_at: Cell<usize>,
    /// When the last measurement ended, and its result if it was recent enough.
    measured: RefCell<Option<(Time, Option<Busiest>)>>,
}

impl Meters {
    /// The meter of a new handle. It outlives the handle while rates are asked for, so that short programs show.
    pub fn of(&self, info: &HandleInfo, now: Time) -> Rc<Meter> {
        let is_watched = self.measured.borrow().as_ref().is_some_and(|(at, _)| now.since(*at) <= SPAN_MAX);
        if !is_watched && self.all.borrow().len() >= self.sweep_at.get() {
            self.sweep();
        }
        self.all.borrow_mut().entry((info.uid, info.pool, info.container)).or_default().clone()
    }

    /// The busiest of the last seconds. `None`: the measurement has only begun.
    pub fn busiest(&self, now: Time) -> Option<Busiest> {
        let mut measured = self.measured.borrow_mut();
        let span = match &*measured {
            Some((at, result)) if now.since(*at) < SPAN_MIN => return result.clone(),
            Some((at, _)) => now.since(*at),
            None => Duration::MAX,
        };
        let (mut users, mut containers) = (Vec::new(), Vec::new());
        for ((uid, pool, container), meter) in self.all.borrow().iter() {
            let rates = meter.take_rates(span);
            users.extend(uid.map(|uid| (uid, rates)));
            containers.push(((*pool, *container), rates));
        }
        self.sweep();
        let result = (span <= SPAN_MAX).then(|| Busiest::of(users, containers));
        *measured = Some((now, result.clone()));
        result
    }

    fn sweep(&self) {
        let mut all = self.all.borrow_mut();
        all.retain(|_, meter| Rc::strong_count(meter) > 1);
        self.sweep_at.set(2 * all.len());
    }
}
