//! An administrator changes the time until an engine counts as dead, while all else goes on.

use std::{cell::Cell, time::Duration};

use daos_dsm::rpc::{
    engine::{LEASE, lease_waited},
    properties::SystemProperty,
};
use daos_xstream::{Clock, Env};

use crate::cluster::Cluster;

/// Most faults end within 6 s, so most leases should, too.
const SECONDS: [Option<u64>; 8] = [None, None, Some(2), Some(3), Some(4), Some(5), Some(10), Some(30)];
/// The next fault comes within 0.6 s. A change comes before it, or soon after.
const DELAY_US_MAX: u64 = 1_200_000;

/// What was asked for.
#[derive(Default)]
pub struct State {
    longest_seconds: Cell<Option<u64>>,
}

impl State {
    /// The longest that a leader may wait for a silent engine.
    pub fn waited(&self) -> Duration {
        lease_waited(self.longest_seconds.get().map_or(LEASE, Duration::from_secs))
    }
}

impl Cluster {
    /// Begins a change. Neither the next fault nor the next change waits for it.
    pub(crate) fn change_timeout(&self) {
        let seconds = SECONDS[self.sim.choose(SECONDS.len() as u64) as usize];
        let delay = Duration::from_micros(self.sim.choose(DELAY_US_MAX));
        self.shared.timeouts.longest_seconds.update(|longest| longest.max(seconds));
        self.admin.start(|env| {
            let shared = self.shared.clone();
            async move {
                env.clock().sleep_until(env.clock().now() + delay).await;
                // Media may fail.
                let outcome = shared
                    .service(&env)
                    .system_set_property(SystemProperty::EngineTimeoutSeconds(seconds))
                    .await;
                shared.log(|| format!("-- engine_timeout is set to {seconds:?}: {:?}", outcome.map(drop)));
            }
        });
    }
}
