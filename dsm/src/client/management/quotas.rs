//! Hard quotas. All calls are for administrators.

use daos_xstream::{Env, rpc::module};

use super::{Service, if_too_old};
use crate::{
    client::DsmError,
    rpc::{
        control::Name,
        management,
        quotas::{QuotaChange, QuotaList, QuotaPage, QuotaSet, QuotaUse, SubjectName},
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
        self.change(module::MANAGEMENT, management::QUOTA_SET, &request).await.map_err(if_too_old)
    }

    /// The defaults of a pool, all who own a container or have a limit there, and its containers that have one.
    pub async fn quota_list(&self, pool: Name) -> Result<Vec<QuotaUse>, DsmError> {
        let (mut all, mut request) = (Vec::new(), QuotaList { identity: self.identity(), pool, after: None });
        loop {
            let (some, more): QuotaPage =
                self.call(module::MANAGEMENT, management::QUOTA_LIST, &request).await.map_err(if_too_old)?;
            request.after = some.last().map(|last| last.subject).filter(|_| more);
            all.extend(some);
            if request.after.is_none() {
                return Ok(all);
            }
        }
    }
}
