//! How many requests a client has sent to targets, and how long each engine has taken.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::poll_fn,
    pin::Pin,
    rc::Rc,
    time::Duration,
};

use daos_xstream::Time;
use serde::{Deserialize, Serialize};

/// A maximum is forgotten after this time.
const MAXIMUM_KEPT: Duration = Duration::from_secs(60);

/// Totals of one kind of call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latency {
    /// Calls that have ended.
    pub count: u64,
    /// The sum of their times, in nanoseconds.
    pub sum_ns: u64,
    /// The longest of the calls that ended within a minute before the last one.
    pub max_ns: u64,
    #[serde(skip)]
    max_ended: Time,
}

impl Latency {
    /// Counts a call.
    pub fn add(&mut self, begun: Time, ended: Time) {
        let took_ns = ended.0.saturating_sub(begun.0);
        self.count += 1;
        self.sum_ns = self.sum_ns.wrapping_add(took_ns);
        if took_ns >= self.max_ns || ended > self.max_ended + MAXIMUM_KEPT {
            (self.max_ns, self.max_ended) = (took_ns, ended);
        }
    }
}

pub(super) type SharedLatency = Rc<RefCell<Latency>>;

/// The requests of one client to targets.
#[derive(Default)]
pub struct Traffic {
    sent: Cell<u64>,
    /// `None`: requests are not timed.
    engines: RefCell<Option<BTreeMap<String, SharedLatency>>>,
}

impl Traffic {
    #[inline]
    pub(super) fn count(&self) {
        self.sent.update(|sent| sent + 1);
    }

    /// Runs `work`, and adds the requests that it sends to `requests`. Those of the tasks that it spawns do not count.
    pub fn counting<'a, T>(
        &'a self,
        requests: &'a Cell<u64>,
        mut work: Pin<&'a mut dyn Future<Output = T>>,
    ) -> impl Future<Output = T> + 'a {
        poll_fn(move |context| {
            let before = self.sent.get();
            let polled = work.as_mut().poll(context);
            requests.update(|requests| requests + (self.sent.get() - before));
            polled
        })
    }

    /// Times the requests over all connections that are made from now on.
    pub fn time_engines(&self) {
        self.engines.borrow_mut().get_or_insert_default();
    }

    /// The times by engine. Its name is its rank, or its address without the port if the client's addresses do not list it.
    pub fn engines(&self) -> Vec<(String, Latency)> {
        self.engines
            .borrow()
            .iter()
            .flatten()
            .map(|(name, latency)| (name.clone(), *latency.borrow()))
            .collect()
    }

    pub(super) fn of_engine(&self, name: impl FnOnce() -> String) -> Option<SharedLatency> {
        Some(self.engines.borrow_mut().as_mut()?.entry(name()).or_default().clone())
    }
}
