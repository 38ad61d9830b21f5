//! Hard quotas of a pool.

use daos_dsm::rpc::quotas::{QuotaAmount, QuotaChange, QuotaLimit, QuotaSubject, QuotaUse, SubjectName};
use daos_xstream::Env;

use crate::{Client, Container, DaosError, Pool, client::name};

impl<E: Env> Client<E> {
    /// Changes the limits of a user, a group or a default. They hold for open handles when this returns. For administrators.
    pub async fn pool_set_quota(
        &self,
        pool: &str,
        subject: QuotaSubject,
        change: QuotaChange,
    ) -> Result<QuotaUse, DaosError> {
        Ok(self.service.quota_set(name(pool)?, SubjectName::Subject(subject), change).await?)
    }

    /// The same for a container, by label or UUID. Its owner cannot lift this quota.
    pub async fn container_set_quota(
        &self,
        pool: &str,
        container: &str,
        change: QuotaChange,
    ) -> Result<QuotaUse, DaosError> {
        Ok(self.service.quota_set(name(pool)?, SubjectName::Container(name(container)?), change).await?)
    }

    /// Changes how many bytes of metadata a user, or the default user, may hold. Returns the use and the budget. For administrators.
    pub async fn pool_set_metadata_budget(
        &self,
        pool: &str,
        subject: QuotaSubject,
        limit: QuotaLimit,
    ) -> Result<QuotaAmount, DaosError> {
        Ok(self.service.budget_set(name(pool)?, subject, limit).await?)
    }

    /// How many bytes of metadata each of these users holds, and may. Only administrators may ask for other users.
    pub async fn pool_metadata_budgets(
        &self,
        pool: &str,
        subjects: &[QuotaSubject],
    ) -> Result<Vec<QuotaAmount>, DaosError> {
        Ok(self.service.budget_query(name(pool)?, subjects).await?)
    }

    /// The defaults of a pool, all who own a container or have a limit there, and its containers that have one. For administrators.
    pub async fn pool_quotas(&self, pool: &str) -> Result<Vec<QuotaUse>, DaosError> {
        Ok(self.service.quota_list(name(pool)?).await?)
    }
}

impl<E: Env> Pool<E> {
    /// Your own use and limits, then those of your groups and containers that have a hard quota.
    /// Empty until all engines have a release with hard quotas.
    pub async fn quotas(&self) -> Result<Vec<QuotaUse>, DaosError> {
        Ok(self.handle().quotas().await?)
    }
}

impl<E: Env> Container<E> {
    /// The hard quotas that limit the container's space: of its owner, its group and itself, as far as they have one.
    pub async fn quotas(&self) -> Result<Vec<QuotaUse>, DaosError> {
        Ok(self.handle().quotas().await?)
    }
}
