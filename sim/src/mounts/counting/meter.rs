//! Counts what the engines do for one call.
//!
//! A row makes its call [`CALLS`] times, and waits after each until the engines are quiet. Some calls cost less, because two objects happen to
//! share a vpool. Some cost more, because a timer fires meanwhile. The typical call lies between them, and is the same at all sizes.

use std::{cell::RefCell, rc::Rc, time::Duration};

use daos_dsm::rpc::object::PROMISE_TERM;
use daos_dsm_target::Host;
use daos_xstream::{Clock, Env, rpc::Endpoint, telemetry::Registry};
use daos_xstream_sim::{SimEnv, Simulation};

use super::Done;
use crate::mounts::system::System;

pub(super) const CALLS: usize = 25;
/// The place of the typical call when all are sorted by cost. It is above the median, because four vpools make many calls cheap.
const TYPICAL: usize = 15;
const POLL: Duration = Duration::from_micros(500);
/// Longer than a change waits at the start of a tick.
const QUIET: Duration = Duration::from_millis(10);
/// Lets the promises of the last row end.
const BETWEEN_ROWS: Duration = Duration::from_millis(150);

/// What the engines do for a call, and for the work that it leaves behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// Requests of clients, to vpools and to the leader.
    pub requests: u64,
    /// Orders of the leader to vpools, without those about space and marks.
    pub orders: u64,
    /// Orders about space.
    pub space: u64,
    /// Steps of transactions, from one vpool to another.
    pub steps: u64,
    /// Commits of the logs of vpools.
    pub commits: u64,
    /// Bytes of all messages.
    pub bytes: u64,
}

impl Cost {
    /// Its figures, in the order of the fields.
    pub fn figures(&self) -> [u64; 6] {
        [self.requests, self.orders, self.space, self.steps, self.commits, self.bytes]
    }

    fn from_figures(figure: impl Fn(usize) -> u64) -> Self {
        let [requests, orders, space, steps, commits, bytes] = std::array::from_fn(figure);
        Self { requests, orders, space, steps, commits, bytes }
    }
}

/// The costs of one kind of call.
#[derive(Clone, Debug)]
pub struct Row {
    /// The kind of client, and its call.
    pub call: String,
    /// Each figure is that of a typical call.
    pub typical: Cost,
    /// The mean over all calls, rounded down. It shows a cost that is rare and high.
    pub mean: Cost,
}

pub(super) struct Meter {
    sim: Simulation,
    client: SimEnv,
    xstreams: Vec<(Endpoint<SimEnv>, Rc<Host<SimEnv>>)>,
    /// The metrics of the service xstreams.
    services: Registry,
    rows: RefCell<Vec<Row>>,
}

impl Meter {
    pub(super) fn new(system: &System, client: SimEnv) -> Self {
        let (services, mut xstreams) = (Registry::default(), Vec::new());
        for (rank, (engine, cores)) in system.engines.iter().zip(&system.cores).enumerate() {
            for core in 0..*cores {
                let env = engine.env(core);
                let endpoint = Endpoint::of(&env).expect("the engine serves");
                if core == 0 {
                    endpoint.measure(&services.scope(&[("rank", rank.to_string())]));
                }
                xstreams.push((endpoint, env.locals().get().expect("the engine serves")));
            }
        }
        Self { sim: system.sim.clone(), client, xstreams, services, rows: RefCell::default() }
    }

    pub(super) fn rows(&self) -> Vec<Row> {
        self.rows.take()
    }

    /// Adds a row. `make` gets the number of the call.
    pub(super) async fn row(&self, call: &str, make: impl AsyncFn(usize) -> Done) -> Done {
        self.prepared_row(call, async |number| self.cost_of(make(number)).await).await
    }

    /// The same for calls that must not gain from a promise that the last one has got.
    pub(super) async fn slow_row(&self, call: &str, make: impl AsyncFn(usize) -> Done) -> Done {
        let count = async |number| {
            self.sleep(PROMISE_TERM).await;
            self.cost_of(make(number)).await
        };
        self.prepared_row(call, count).await
    }

    /// The same for calls that need more work than is to be counted.
    pub(super) async fn prepared_row(&self, call: &str, count: impl AsyncFn(usize) -> Done<Cost>) -> Done {
        self.sleep(BETWEEN_ROWS).await;
        let mut costs = Vec::new();
        for number in 0..CALLS {
            costs.push(Box::pin(count(number)).await.map_err(|error| format!("{call}: {error}"))?);
        }
        self.add_row(call, &costs);
        Ok(())
    }

    pub(super) async fn cost_of(&self, call: impl Future<Output = Done>) -> Done<Cost> {
        let before = self.totals().figures();
        call.await?;
        let after = self.totals_when_quiet().await.figures();
        Ok(Cost::from_figures(|column| after[column] - before[column]))
    }

    fn add_row(&self, call: &str, costs: &[Cost]) {
        let sorted = |column: usize| {
            let mut figures: Vec<u64> = costs.iter().map(|cost| cost.figures()[column]).collect();
            figures.sort_unstable();
            figures
        };
        self.rows.borrow_mut().push(Row {
            call: call.to_owned(),
            typical: Cost::from_figures(|column| sorted(column)[TYPICAL]),
            mean: Cost::from_figures(|column| sorted(column).iter().sum::<u64>() / CALLS as u64),
        });
    }

    async fn sleep(&self, time: Duration) {
        self.client.clock().sleep_until(self.client.clock().now() + time).await;
    }

    /// The totals from just after the last request or order, so without the heartbeats of the quiet time.
    async fn totals_when_quiet(&self) -> Cost {
        loop {
            let events = self.events();
            self.sleep(POLL).await;
            if self.events() != events {
                continue;
            }
            let (totals, begun) = (self.totals(), self.sim.elapsed());
            while self.events() == events {
                if self.sim.elapsed() - begun >= QUIET {
                    return totals;
                }
                self.sleep(POLL).await;
            }
        }
    }

    /// The figures that are cheap to read.
    fn events(&self) -> Cost {
        let mut cost = Cost::default();
        for (endpoint, host) in &self.xstreams {
            let orders = host.order_counts();
            cost.requests += endpoint.object_requests();
            cost.orders += orders.other.value();
            cost.space += orders.space.value();
            cost.steps += orders.transaction.value();
        }
        cost
    }

    fn totals(&self) -> Cost {
        let answered =
            |module| self.services.durations("engine_operations_seconds", "module", module).count();
        let events = self.events();
        Cost {
            requests: events.requests + ["management", "pool", "container"].map(answered).iter().sum::<u64>(),
            commits: self.xstreams.iter().map(|(_, host)| host.usage().log.commits).sum(),
            bytes: self.sim.messages().1,
            ..events
        }
    }
}
