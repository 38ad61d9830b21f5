//! Admission of requests that change metadata: each is applied at most once, and only while its caller waits.
//!
//! # Invariants
//!
//! * A request with a handle is logged in its pool's [`Calls`], and one without a handle in the system's.
//! * A repeat that the log may have forgotten is refused, and never applied.
//! * A leader applies no change that was sent before its term: another leader may have answered a later attempt.

use std::{cell::RefMut, rc::Rc, time::Duration};

use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Batch, Table};
use daos_dsm_target::check_awaited;
use daos_xstream::{Bug, Clock, Env, rpc::Status};
use uuid::Uuid;

use super::{
    Admission,
    calls::{Calls, KNOWN_MAX},
};
use crate::pool_service::{Ask, state::PoolState};

/// What the keys of the system's log begin with, among the records of the system.
const SYSTEM_PREFIX: &[u8] = b"c ";

impl<E: Env> Admission<E> {
    /// Refuses a change that must not be applied now. To be called on arrival, and again after a wait that precedes the change.
    pub fn admit(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        if ask.repeat.is_none() {
            return Ok(());
        }
        check_awaited(&self.env, &ask.responder)?;
        if ask.responder.sent() < self.began {
            let text = "the request was sent before this engine became the leader: nothing was changed";
            return Err(Refusal::new(Status::TIMED_OUT, text));
        }
        self.check_remembered(ask)
    }

    /// Refuses a repeat if an earlier attempt may have been applied and forgotten.
    fn check_remembered(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        let span = Duration::from_micros(ask.repeat.map_or(0, |repeat| repeat.span_us.get()));
        if ask.request() == 0 || span.is_zero() || self.env.planted(Bug::ForgottenAge) {
            return Ok(());
        }
        let now = self.env.clock().now();
        // The caller's clock may run slower than this one by a thousandth.
        let age = (span + span / 1000 + now.since(ask.responder.deadline()))
            .saturating_sub(ask.responder.deadline().since(now));
        let is_known = |calls: &Calls| calls.outcome(ask.request()).is_some() || calls.covers(age, now);
        let is_known = match ask.handle.is_nil() {
            true => is_known(&*self.system_calls()?),
            false => is_known(&self.pools.pool_of(ask.handle, &ask.responder)?.calls.borrow()),
        };
        if is_known {
            return Ok(());
        }
        let text = format!(
            "an earlier attempt of this request got no reply, and {KNOWN_MAX} other changes have followed, so its outcome is unknown; \
             check the current state, and repeat the request if it is still needed"
        );
        Err(Refusal::new(Status::CANCELED, text))
    }

    /// The outcome of a request to the system, if it was applied before.
    pub fn system_outcome(&self, request: u64) -> Result<Option<u64>, Refusal> {
        if request == 0 || self.env.planted(Bug::ForgottenRequest) {
            return Ok(None);
        }
        Ok(self.system_calls()?.outcome(request))
    }

    /// Logs that a request to the system was applied. The session settles it. An engine that is alone keeps this log in memory only.
    pub fn log_system_request(&self, request: u64, outcome: u64) -> Result<(), Refusal> {
        let mut calls = self.system_calls()?;
        if request == 0 || calls.outcome(request).is_some() {
            return Ok(());
        }
        calls.store((request, outcome), self.env.clock().now(), Batch::default(), |batch| {
            self.leadership.session.as_ref().map_or(Ok(()), |session| session.submit(Uuid::nil(), batch))
        })
    }

    /// How many handles an eviction has closed, if it was applied before.
    pub fn eviction_outcome(&self, pool: &PoolState<E>, request: u64) -> Result<Option<u64>, Refusal> {
        let stored =
            pool.calls.borrow().outcome(request).filter(|_| !self.env.planted(Bug::ForgottenRequest));
        Ok(self.system_outcome(request)?.or(stored))
    }

    /// Logs an eviction. A lone engine also puts it into the pool's log, which outlasts a restart. The caller settles it.
    pub fn log_eviction(&self, pool: &PoolState<E>, request: u64, count: u64) -> Result<(), Refusal> {
        let mut calls = pool.calls.borrow_mut();
        if self.leadership.session.is_none() && request != 0 && calls.outcome(request).is_none() {
            let now = self.env.clock().now();
            match calls.store((request, count), now, Batch::default(), |batch| pool.rdb.submit(batch)) {
                // The handles are closed, so a full pool must not make the eviction fail.
                Err(refusal) if refusal.status == Status::NO_SPACE => {}
                stored => stored?,
            }
        }
        self.log_system_request(request, count)
    }

    /// Makes a change of the system that does not suspend, unless this request has made it before.
    pub fn change_system_once(
        &self,
        request: u64,
        change: impl FnOnce() -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        if self.system_outcome(request)?.is_none() {
            change()?;
            self.log_system_request(request, 0)?;
        }
        Ok(())
    }

    /// Does work of several steps in a pool, unless this request has finished it before. The caller settles it.
    pub async fn work_once(
        &self,
        ask: &Ask<E>,
        pool: &Rc<PoolState<E>>,
        work: impl Future<Output = Result<(), Refusal>>,
    ) -> Result<(), Refusal> {
        let request = ask.request();
        let is_new = || pool.calls.borrow().outcome(request).is_none();
        ask.is_known.set(!is_new());
        if is_new() || self.env.planted(Bug::ForgottenRequest) {
            work.await?;
        }
        if request == 0 || !is_new() {
            return Ok(());
        }
        let now = self.env.clock().now();
        pool.calls.borrow_mut().store((request, 0), now, Batch::default(), |batch| pool.rdb.submit(batch))
    }

    /// The system's log; loaded at its first use in a term.
    fn system_calls(&self) -> Result<RefMut<'_, Calls>, Refusal> {
        let mut loaded = self.system_calls.borrow_mut();
        if loaded.is_none() {
            let mut calls = Calls::new(SYSTEM_PREFIX.to_vec(), self.began);
            if let Some(session) = &self.leadership.session {
                for key in session.keys(Uuid::nil(), Table::Main, SYSTEM_PREFIX)? {
                    if let Some(value) = session.get(Uuid::nil(), Table::Main, &key)? {
                        calls.load(&key, &value)?;
                    }
                }
            }
            *loaded = Some(calls);
        }
        Ok(RefMut::map(loaded, |calls| calls.as_mut().expect("it was loaded above")))
    }
}
