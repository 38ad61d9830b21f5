//! Tells administrators which engines fail together.

use std::collections::BTreeMap;

use daos_dsm::{
    fault_domains::FaultDomains,
    rpc::{control::page, vpools::VpoolQuery},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::Env;

use crate::system::System;

impl<E: Env> System<E> {
    /// One page of the fault domains of a pool, and whether there are more.
    pub(super) fn fault_domains(
        &self,
        request: &VpoolQuery,
        bytes_max: usize,
    ) -> Result<(FaultDomains, bool), Refusal> {
        let (pool, mut paths) = (self.service.pools.named(&request.pool)?, BTreeMap::new());
        for &rank in self.register.engines()?.keys() {
            paths.extend(self.register.fault_domain(rank)?.map(|path| (rank, path)));
        }
        let mut domains = FaultDomains::of(&paths, &self.roster.own_engines(&pool));
        let (shared, more) = page(domains.shared.into_iter().skip(request.skip as usize), bytes_max);
        domains.shared = shared.into_iter().collect();
        let weak = self.weak_data.all().into_iter().filter(|weakness| weakness.pool == pool.uuid);
        domains.encoded_may_fail = weak.map(|weakness| weakness.may_fail).min();
        Ok((domains, more))
    }
}
