//! The time until an engine counts as dead, and its changes while leases run. `docs/dev/engine-timeout.md` has the design.
//!
//! | State | Holds | Ends |
//! |---|---|---|
//! | steady | bound = timeout | when the timeout falls. A rise takes the bound along |
//! | falling | bound > timeout | when one leader has waited out the bound since the last change |
//!
//! # Invariant
//!
//! * No lease that still runs is longer than the stored bound.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::rpc::{
    engine::{LEASE, lease_waited},
    properties::SystemProperties,
};
use daos_dsm_base::{
    refusal::Refusal,
    timeout_canaries::{EARLY_BOUND, STALE_BOUND, UNSETTLING_RISE},
};
use daos_dsm_rdb::{Batch, Table};
use daos_xstream::{Clock, Env, Time, rpc::Status};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    pool_service::PoolService,
    records::{decode, encode},
};

const KEY: &[u8] = b"property engine_timeout";
pub const SECONDS_MAX: u64 = *SystemProperties::ENGINE_TIMEOUT_SECONDS.end();

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Record {
    /// `None` is the default.
    seconds: Option<u64>,
    bound_seconds: u64,
    /// That of the metadata in which it was stored.
    generation: u64,
}

/// The leader's view of the property.
pub struct EngineTimeout<E: Env> {
    service: Rc<PoolService<E>>,
    record: Cell<Record>,
    /// Each lease that was asked for since then has the present timeout.
    since: Cell<Time>,
}

impl<E: Env> EngineTimeout<E> {
    pub fn new(service: &Rc<PoolService<E>>) -> Self {
        let record = Cell::new(Record { seconds: None, bound_seconds: LEASE.as_secs(), generation: 0 });
        Self { service: service.clone(), record, since: Cell::new(service.env.clock().now()) }
    }

    /// For a new leader, before it takes any engine for gone.
    pub fn load(&self) -> Result<(), Refusal> {
        let Some(session) = &self.service.leadership.session else { return Ok(()) };
        if let Some(bytes) = session.get(Uuid::nil(), Table::Main, KEY)? {
            self.record.set(decode(&bytes)?);
            // A replica that has taken over may have missed a rise.
            if self.record.get().generation != session.generation()
                && !self.service.env.has_defect(STALE_BOUND)
            {
                self.store(self.seconds(), SECONDS_MAX)?;
            }
        }
        self.service.reach.settle_after(self.waited());
        Ok(())
    }

    /// The property, which is the length of new leases. It has to be settled before an engine hears of it.
    pub fn seconds(&self) -> Option<u64> {
        self.record.get().seconds
    }

    /// The longest lease that may run.
    pub fn bound(&self) -> Duration {
        Duration::from_secs(self.record.get().bound_seconds)
    }

    /// After so long a silence an engine surely has no lease.
    pub fn waited(&self) -> Duration {
        lease_waited(self.bound())
    }

    /// Changes the property. The session settles it.
    pub fn set(&self, seconds: Option<u64>) -> Result<(), Refusal> {
        let invalid = |text: &str| Err(Refusal::new(Status::INVALID, text));
        if self.service.leadership.session.is_none() {
            return invalid("this engine is alone, so nobody takes it for dead");
        }
        if seconds.is_some_and(|seconds| !SystemProperties::ENGINE_TIMEOUT_SECONDS.contains(&seconds)) {
            return invalid("engine_timeout is out of range; choose from 2s to 30s");
        }
        if seconds == self.seconds() {
            return Ok(());
        }
        let running = if self.service.env.has_defect(EARLY_BOUND) { 0 } else { self.bound().as_secs() };
        self.store(seconds, or_default(seconds).max(running))?;
        if self.service.env.has_defect(UNSETTLING_RISE) {
            self.service.reach.settle_after(self.waited());
        }
        Ok(())
    }

    /// Lowers the bound if all longer leases have ended.
    pub fn end_fall(&self) -> Result<(), Refusal> {
        let (timeout, now) = (or_default(self.seconds()), self.service.env.clock().now());
        match self.bound().as_secs() > timeout && now.since(self.since.get()) > self.waited() {
            true => self.store(self.seconds(), timeout),
            false => Ok(()),
        }
    }

    fn store(&self, seconds: Option<u64>, bound_seconds: u64) -> Result<(), Refusal> {
        assert!(bound_seconds >= or_default(seconds), "the bound covers new leases");
        let session = self.service.leadership.session.as_ref().expect("a lone engine has no timeout");
        let (record, mut batch) =
            (Record { seconds, bound_seconds, generation: session.generation() }, Batch::default());
        batch.put(Table::Main, KEY.to_vec(), encode(&record));
        session.submit(Uuid::nil(), batch)?;
        self.record.set(record);
        self.since.set(self.service.env.clock().now());
        Ok(())
    }
}

fn or_default(seconds: Option<u64>) -> u64 {
    seconds.unwrap_or(LEASE.as_secs())
}
