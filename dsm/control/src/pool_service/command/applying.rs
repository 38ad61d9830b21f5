//! The way of a request's command to its pool: within its payer's budget, and with the records that go into the same batch.

use std::rc::Rc;

use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Bug, Clock, Env};

use super::Command;
use crate::pool_service::{
    Ask,
    budgets::Budgets,
    leadership::Leadership,
    state::{PoolState, Removal},
    time_of_day::TimeOfDay,
};

/// Applies the commands of requests.
pub struct Commands<E: Env> {
    env: E,
    pub(super) leadership: Rc<Leadership<E>>,
    pub(super) time: Rc<TimeOfDay<E>>,
    budgets: Rc<Budgets<E>>,
}

impl<E: Env> Commands<E> {
    pub fn new(
        env: &E,
        leadership: &Rc<Leadership<E>>,
        time: &Rc<TimeOfDay<E>>,
        budgets: &Rc<Budgets<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            leadership: leadership.clone(),
            time: time.clone(),
            budgets: budgets.clone(),
        })
    }

    /// Applies a command to a pool.
    pub fn apply(&self, pool: &PoolState<E>, command: &Command) -> Result<Option<Removal>, Refusal> {
        self.budgets.within_budget((pool, None), command, || {
            self.noting_activity(pool, command, || pool.apply(command, &self.leadership.config.limits))
        })
    }

    /// The same for a request that a client repeats with the same number until it is answered: it changes something once.
    pub fn apply_once(
        &self,
        ask: &Ask<E>,
        pool: &PoolState<E>,
        request: u64,
        command: &Command,
    ) -> Result<(), Refusal> {
        let request = if self.env.planted(Bug::ForgottenRequest) { 0 } else { request };
        ask.is_known.set(pool.calls.borrow().outcome(request).is_some());
        let apply =
            || pool.apply_once((request, self.env.clock().now()), command, &self.leadership.config.limits);
        let apply = || self.marking_strangers((pool, ask.handle), command, apply);
        let asking = (!matches!(command, Command::Owner { asking: None, .. })).then_some(ask.handle);
        self.budgets.within_budget((pool, asking), command, || self.noting_activity(pool, command, apply))
    }
}
