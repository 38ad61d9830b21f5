//! Requests about budgets of metadata.

use daos_dsm::{
    access::{Capabilities, User},
    rpc::quotas::{BUDGETS_AT_ONCE, BudgetQuery, BudgetSet, QuotaAmount, QuotaSubject},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Status};

use super::Quotas;
use crate::pool_service::{Ask, command::Command};

fn unless_user(subject: QuotaSubject) -> Result<(), Refusal> {
    match subject {
        QuotaSubject::User(_) | QuotaSubject::DefaultUser => Ok(()),
        _ => Err(Refusal::new(Status::INVALID, "only users have a budget of metadata")),
    }
}

impl<E: Env> Quotas<E> {
    /// Changes a budget, for a caller that was verified to be an administrator.
    pub async fn budget_set(&self, ask: &Ask<E>, request: &BudgetSet) -> Result<QuotaAmount, Refusal> {
        let (pool, BudgetSet { subject, limit, .. }) = (self.pools.named(&request.pool)?, request);
        self.pools.unless_busy(pool.uuid)?;
        unless_user(*subject)?;
        let command = Command::Budget { subject: *subject, limit: *limit };
        self.admission.change_system_once(ask.request(), || {
            self.commands.apply_once(ask, &pool, ask.request(), &command)
        })?;
        let after = self.budgets.metadata_of(&pool, *subject)?;
        pool.rdb.settled().await.map(|()| after)
    }

    /// Use and budget of some users. Users who may connect to the pool get their own, and administrators get all.
    pub async fn budget_query(&self, ask: &Ask<E>) -> Result<Vec<QuotaAmount>, Refusal> {
        let BudgetQuery { identity, pool, subjects } = ask.body()?;
        let (identity, pool) =
            (self.leadership.identity(&ask.responder, identity)?, self.pools.named(&pool)?);
        if subjects.len() > BUDGETS_AT_ONCE {
            return Err(Refusal::new(Status::INVALID, format!("ask for {BUDGETS_AT_ONCE} users at most")));
        }
        if !self.leadership.is_administrator(identity.uid) {
            let groups = ask.responder.groups();
            pool.tables.borrow().pool_rights(User::new(identity, &groups)).require(Capabilities::READ)?;
            if subjects.iter().any(|subject| *subject != QuotaSubject::User(identity.uid)) {
                let text = "only administrators see how much metadata other users hold";
                return Err(Refusal::new(Status::NOT_PERMITTED, text));
            }
        }
        let amount = |subject| unless_user(subject).and_then(|()| self.budgets.metadata_of(&pool, subject));
        let amounts = subjects.into_iter().map(amount).collect::<Result<_, _>>()?;
        pool.rdb.settled().await.map(|()| amounts)
    }
}
