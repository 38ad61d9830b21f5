//! Hard quotas and budgets of metadata. The calls are for administrators, unless they say otherwise.

use daos_xstream::{Env, rpc::module};

use super::Service;
use crate::{
    client::DsmError,
    rpc::{
        control::Name,
        management,
        quotas::{
            BUDGETS_AT_ONCE, BudgetQuery, BudgetSet, QuotaAmount, QuotaChange, QuotaLimit, QuotaList,
            QuotaPage, QuotaSet, QuotaSubject, QuotaUse, SubjectName,
        },
    },
};

impl<E: Env> Service<E> {
    /// Changes the limits of a subject in a pool. Returns its use and limits.
    pub async fn quota_set(
        &self,
        pool: Name,
        subject: SubjectName,
        change: QuotaChange,
    ) -> Result<QuotaUse, DsmError> {
        let request = QuotaSet { identity: self.identity(), pool, subject, change };
        self.change(module::MANAGEMENT, management::QUOTA_SET, &request).await
    }

    /// Changes a user's budget of metadata in a pool. Returns the use and the budget.
    pub async fn budget_set(
        &self,
        pool: Name,
        subject: QuotaSubject,
        limit: QuotaLimit,
    ) -> Result<QuotaAmount, DsmError> {
        let request = BudgetSet { identity: self.identity(), pool, subject, limit };
        self.change(module::MANAGEMENT, management::BUDGET_SET, &request).await
    }

    /// How much metadata each of these users holds, and may. Users of the pool may ask for themselves.
    pub async fn budget_query(
        &self,
        pool: Name,
        subjects: &[QuotaSubject],
    ) -> Result<Vec<QuotaAmount>, DsmError> {
        let mut all = Vec::new();
        for some in subjects.chunks(BUDGETS_AT_ONCE) {
            let request =
                BudgetQuery { identity: self.identity(), pool: pool.clone(), subjects: some.to_vec() };
            let amounts: Vec<QuotaAmount> =
                self.call(module::MANAGEMENT, management::BUDGET_QUERY, &request).await?;
            all.extend(amounts);
        }
        Ok(all)
    }

    /// The defaults of a pool, all who own a container or have a limit there, and its containers that have one.
    pub async fn quota_list(&self, pool: Name) -> Result<Vec<QuotaUse>, DsmError> {
        let (mut all, mut request) = (Vec::new(), QuotaList { identity: self.identity(), pool, after: None });
        loop {
            let (some, more): QuotaPage =
                self.call(module::MANAGEMENT, management::QUOTA_LIST, &request).await?;
            request.after = some.last().map(|last| last.subject).filter(|_| more);
            all.extend(some);
            if request.after.is_none() {
                return Ok(all);
            }
        }
    }
}
