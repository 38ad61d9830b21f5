//! When a target may serve clients: after its start, and while its engine holds a lease.

use daos_xstream::{Bug, Clock, Env, Time, rpc::Status};
use uuid::Uuid;

use super::Target;
use crate::refusal::Refusal;

impl<E: Env> Target<E> {
    /// Whether it serves clients.
    pub fn is_in_service(&self) -> bool {
        self.check_serves().and_then(|()| self.check_lease()).is_ok()
    }

    /// Refuses what has to wait until the target has finished what it had decided before it stopped.
    pub(super) fn check_serves(&self) -> Result<(), Refusal> {
        match self.serves.get() {
            true => Ok(()),
            false => Err(Refusal::new(Status::TRY_AGAIN, "the engine is starting")),
        }
    }

    /// Refuses what a target may not do that does not know whether it still belongs to its system.
    #[inline]
    pub fn check_lease(&self) -> Result<(), Refusal> {
        let until = self.lease.get();
        if until == Time::NEVER || self.env.clock().now() < until || self.env.planted(Bug::ForgottenLease) {
            return Ok(());
        }
        Err(Refusal::new(Status::TRY_AGAIN, "the engine does not reach its system"))
    }

    /// Serves nobody any more.
    pub(crate) fn end_lease(&self) {
        self.lease.set(Time(0));
        self.hosting.guests().iter().for_each(|guest| guest.end_lease());
    }

    /// Begins a new life: the services may have closed handles without a word to this target. It asks for each of them again.
    pub(super) fn live(&self, life: Uuid) {
        if self.life.replace(life) != life {
            self.forget_what_was_said();
            if !self.env.planted(Bug::LingeringPrimary) {
                self.hosting.abort_all();
            }
        }
    }

    /// Serves until then. Who had no lease before begins anew, also if nothing else has told him so.
    pub(super) fn renew_lease(&self, until: Time) {
        let (before, now) = (self.lease.replace(until), self.env.clock().now());
        if before <= now && until > now {
            self.forget_what_was_said();
        }
        self.hosting
            .guests()
            .iter()
            .filter(|guest| guest.serves.get())
            .for_each(|guest| guest.renew_lease(until));
    }

    /// Forgets handles, allowances, and which containers have no history that may go.
    fn forget_what_was_said(&self) {
        self.handles_where(|_| true).iter().for_each(|handle| self.set_aside(handle));
        self.pools.borrow().values().for_each(|pool| pool.history.look_again_at_all());
        self.allowances.forget(|_| true);
    }
}
