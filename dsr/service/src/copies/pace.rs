//! How fast a copy is made: it gives way to applications, and an administrator can stop it.
//!
//! # Invariants
//!
//! * Whoever waits here holds no part of the storage. So no change waits for a pause.
//! * Applications slow a copy down, and never stop it.

use std::{cell::Cell, time::Duration};

use daos_xstream::{Bug, Clock, Env, Time, rpc::Endpoint, sync::Notify};

/// Pieces that are under way at once while no application works. Both disks and the network have something to do then.
pub(super) const PIECES_AT_ONCE: usize = 8;
/// Beside applications one step copies no more than this, so that a request that meets it waits little.
pub(super) const SLICE_BYTES: u64 = 64 << 10;
/// Applications count as working for so long after their last request. They send none while they wait for a vpool that moves.
const WORKING_FOR: Duration = Duration::from_millis(200);
/// Beside applications a copy rests so many times as long as it has worked.
const REST_FACTOR: u32 = 2;
/// A disk that has stood still is no reason for a long rest.
const REST_MAX: Duration = Duration::from_millis(50);

/// The pace of one sender.
#[derive(Default)]
pub struct Pace {
    is_stopped: Cell<bool>,
    changed: Notify,
    /// Requests of applications at the last look.
    requests: Cell<u64>,
    working_until: Cell<Time>,
}

impl Pace {
    /// Stops copying where it is, or lets it go on.
    pub fn stop(&self, is_stopped: bool) {
        self.is_stopped.set(is_stopped);
        self.changed.notify_all();
    }

    /// Whether an administrator has stopped it.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.get()
    }

    /// Returns when it is not stopped.
    pub async fn started(&self) {
        while self.is_stopped.get() {
            self.changed.notified().await;
        }
    }

    /// Gives way to applications, after a step that has taken so long. Returns how many pieces the next step may have.
    pub async fn next<E: Env>(&self, endpoint: &Endpoint<E>, worked: Duration) -> usize {
        self.next_of_many(endpoint, worked, 1).await
    }

    /// The same for work that all engines do at once, and of which each step keeps so many `engines` busy. So each is busy for as many others.
    pub async fn next_of_many<E: Env>(
        &self,
        endpoint: &Endpoint<E>,
        worked: Duration,
        engines: u32,
    ) -> usize {
        let (env, requests) = (endpoint.env(), endpoint.object_requests());
        let now = env.clock().now();
        if self.requests.replace(requests) != requests {
            self.working_until.set(now + WORKING_FOR);
        }
        if now >= self.working_until.get() || env.planted(Bug::ForgottenApplications) {
            return PIECES_AT_ONCE;
        }
        env.clock().sleep_until(now + REST_MAX.min(worked * REST_FACTOR) * engines).await;
        1
    }
}
