//! How fast a copy is made: it gives way to applications, and an administrator can stop it.
//!
//! # Invariants
//!
//! * Whoever waits here holds no part of the storage. So no change waits for a pause.
//! * Applications slow a copy down, and never stop it.

use std::{cell::Cell, time::Duration};

use daos_xstream::{Bug, Clock, Env, Time, rpc::Endpoint, sync::Notify};

use crate::records::doubts::PIECE_BYTES;

/// Pieces that are under way at once while no application works. Both disks and the network have something to do then.
const PIECES_AT_ONCE: usize = 8;
/// Beside applications one step copies no more than this, so that a request that meets it waits little.
const SLICE_BYTES: u64 = 64 << 10;
/// Applications count as working for so long after their last request. They send none while they wait for a vpool that moves.
const WORKING_FOR: Duration = Duration::from_millis(200);
/// Beside applications a copy rests so many times as long as it has worked.
const REST_FACTOR: u32 = 2;
/// A disk that has stood still is no reason for a long rest.
const REST_MAX: Duration = Duration::from_millis(50);

/// With fewer requests in a second than this, applications leave most of a drive unused. A change counts as several.
const LIGHT_LOAD_MAX: f64 = 500.0;
const CHANGE_WEIGHT: u64 = 20;
/// The time over which they are counted.
const LOAD_WINDOW: Duration = Duration::from_millis(50);

/// How much a step of a resync may copy.
#[derive(Clone, Copy)]
pub(crate) struct Stride {
    /// Slices that are under way at once.
    pub count: usize,
    /// Bytes of each; they divide a piece.
    pub bytes: u64,
    /// Nothing gathers in the cache of the drive, whose flush would hold up reads.
    pub is_durable: bool,
}

impl Stride {
    pub const IDLE: Self = Self { count: PIECES_AT_ONCE, bytes: PIECE_BYTES, is_durable: false };
    const LIGHT: Self = Self { count: 1, bytes: 256 << 10, is_durable: true };
    const BUSY: Self = Self { count: 1, bytes: SLICE_BYTES, is_durable: false };
}

/// The pace of one sender.
#[derive(Default)]
pub struct Pace {
    is_stopped: Cell<bool>,
    changed: Notify,
    /// Requests of applications at the last look.
    requests: Cell<u64>,
    working_until: Cell<Time>,
    rate: Cell<Option<u64>>,
    changes: Cell<u64>,
    /// When the present window began, the load until then, and whether that of the window before was light.
    window: Cell<Option<(Time, u64, bool)>>,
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
        let (env, now) = (endpoint.env(), endpoint.env().clock().now());
        if self.is_idle(endpoint) {
            return PIECES_AT_ONCE;
        }
        env.clock().sleep_until(now + REST_MAX.min(worked * REST_FACTOR) * engines).await;
        1
    }

    fn is_idle<E: Env>(&self, endpoint: &Endpoint<E>) -> bool {
        let (now, requests) = (endpoint.env().clock().now(), endpoint.object_requests());
        if self.requests.replace(requests) != requests {
            self.working_until.set(now + WORKING_FOR);
        }
        now >= self.working_until.get() || endpoint.env().planted(Bug::ForgottenApplications)
    }

    /// Has a resync copy so many bytes a second on each drive, whatever applications do. `None`: it gives way to them.
    pub fn set_rate(&self, rate: Option<u64>) {
        self.rate.set(rate);
    }

    /// What so many bytes take of a drive's budget, if there is one.
    pub(crate) fn time_for(&self, bytes: u64) -> Option<Duration> {
        Some(Duration::from_secs_f64(bytes as f64 / self.rate.get()?.max(1) as f64))
    }

    pub(crate) fn note_changes(&self, count: usize) {
        self.changes.update(|changes| changes + count as u64);
    }

    /// Verifying is not booked, so it gives way to applications also with a budget.
    pub(crate) async fn rest_from_verifying<E: Env>(&self, endpoint: &Endpoint<E>, worked: Duration) {
        match self.rate.get() {
            Some(_) => _ = self.next(endpoint, worked).await,
            None => _ = self.stride(endpoint, worked).await,
        }
    }

    /// As [`next`](Self::next) for a resync, which does not rest beside a light load, or with a budget.
    pub(crate) async fn stride<E: Env>(&self, endpoint: &Endpoint<E>, worked: Duration) -> Stride {
        let (now, load) =
            (endpoint.env().clock().now(), endpoint.object_requests() + CHANGE_WEIGHT * self.changes.get());
        let (mut begun, mut before, mut is_light) = self.window.get().unwrap_or((now, load, false));
        if now.since(begun) >= LOAD_WINDOW {
            is_light = ((load - before) as f64) < LIGHT_LOAD_MAX * now.since(begun).as_secs_f64();
            (begun, before) = (now, load);
        }
        self.window.set(Some((begun, before, is_light)));
        match self.rate.get() {
            // A step has the bytes of about 4 ms.
            Some(rate) => Stride {
                count: (rate / 256 / Stride::LIGHT.bytes).clamp(1, 32) as usize,
                is_durable: !self.is_idle(endpoint),
                ..Stride::LIGHT
            },
            None if self.is_idle(endpoint) => Stride::IDLE,
            None if is_light => Stride::LIGHT,
            None => {
                self.next(endpoint, worked).await;
                Stride::BUSY
            }
        }
    }
}
