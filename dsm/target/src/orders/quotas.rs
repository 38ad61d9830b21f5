//! Orders that say how much room a target may give out: the allowances of containers, and the margin of a vpool.

use daos_dsm::rpc::allowances::{Cost, QuotaKind};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::Env;
use uuid::Uuid;

use crate::Target;

impl<E: Env> Target<E> {
    /// Sets what a container may take under its own quota.
    pub(super) fn allow(&self, pool: Uuid, container: Uuid, bytes: u64, favoured: (u32, u64)) {
        let bytes = bytes.saturating_add(self.extra_bytes(pool, favoured));
        self.allowances.of((pool, container), QuotaKind::None).allow(bytes);
    }

    /// Sets what a container may take under a hard quota.
    pub(super) fn grant(
        &self,
        pool: Uuid,
        container: Uuid,
        grant: Cost,
        favoured: (u32, u64),
    ) -> Result<(), Refusal> {
        self.pools.vpool(pool)?.weigh_keys();
        let bytes = grant.bytes.saturating_add(self.extra_bytes(pool, favoured));
        self.allowances.of((pool, container), QuotaKind::Hard).lend(Cost { bytes, ..grant });
        Ok(())
    }

    /// An order for all vpools of a pool favours one of them with `more` bytes.
    fn extra_bytes(&self, pool: Uuid, (ordinal, more): (u32, u64)) -> u64 {
        if ordinal == self.siblings.ordinal(pool) { more } else { 0 }
    }

    /// Raises the margin of a vpool. Returns how much is kept, and free.
    pub(super) async fn keep_margin(&self, pool: Uuid) -> Result<u64, Refusal> {
        let (margin, vpool) = (self.pools.margin(pool)?, self.pools.vpool(pool)?);
        Box::pin(margin.raise(&vpool)).await
    }
}
