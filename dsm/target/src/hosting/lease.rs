//! When a target may serve clients: after its start, and while its engine holds a lease.

use std::{cell::Cell, rc::Rc};

use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Bug, Clock, Env, Time, rpc::Status};

/// The right of one target to serve. Its host renews it.
pub(crate) struct Lease<E: Env> {
    env: E,
    /// Its pools are open, and it has finished what it had decided: clients are served.
    pub serves: Cell<bool>,
    /// Until when clients are served; for ever if the engine is alone.
    until: Cell<Time>,
}

impl<E: Env> Lease<E> {
    pub fn new(env: &E) -> Rc<Self> {
        Rc::new(Self { env: env.clone(), serves: Cell::new(false), until: Cell::new(Time::NEVER) })
    }

    /// Begins to serve, for as long as `other` lasts.
    pub fn begin_like(&self, other: &Self) {
        self.until.set(other.until.get());
        let has_served = self.serves.replace(true);
        assert!(!has_served, "a primary begins to serve once in its term");
    }

    /// Serves until then. True: the lease had run out, and holds again.
    pub fn renew(&self, until: Time) -> bool {
        let (before, now) = (self.until.replace(until), self.env.clock().now());
        before <= now && until > now
    }

    /// Serves nobody until it is renewed.
    pub fn end(&self) {
        self.until.set(Time(0));
    }

    /// Whether it serves clients.
    pub fn is_in_service(&self) -> bool {
        self.check_serves().and_then(|()| self.check()).is_ok()
    }

    /// Refuses what has to wait until the target has finished what it had decided before it stopped.
    pub fn check_serves(&self) -> Result<(), Refusal> {
        match self.serves.get() {
            true => Ok(()),
            false => Err(Refusal::new(Status::TRY_AGAIN, "the engine is starting")),
        }
    }

    /// Refuses what a target may not do that does not know whether it still belongs to its system.
    #[inline]
    pub fn check(&self) -> Result<(), Refusal> {
        let until = self.until.get();
        if until == Time::NEVER || self.env.clock().now() < until || self.env.planted(Bug::ForgottenLease) {
            return Ok(());
        }
        Err(Refusal::new(Status::TRY_AGAIN, "the engine does not reach its system"))
    }
}
