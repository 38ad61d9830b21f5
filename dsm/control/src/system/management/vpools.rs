//! Where the replicas of vpools are.

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        control::page,
        target::{Answer, Order, Space},
        vpools::{VpoolEntry, VpoolList, VpoolQuery, VpoolState},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::Env;

use crate::system::System;

/// Most vpools that are asked for their size for one reply.
const VPOOLS_AT_ONCE: usize = 64;

impl<E: Env> System<E> {
    /// One page of the vpools of a pool.
    pub(super) async fn vpools(&self, request: &VpoolQuery, bytes_max: usize) -> Result<VpoolList, Refusal> {
        let pool = self.service.pools.named(&request.pool)?;
        let (ids, lost, count) = {
            let tables = pool.tables.borrow();
            let rest = tables.map.targets().iter().skip(request.skip as usize);
            let ids: Vec<TargetId> = rest.take(VPOOLS_AT_ONCE).map(|target| target.id).collect();
            (ids, tables.lost.clone(), tables.map.targets().len())
        };
        let kept = pool.some_targets(ids.iter().copied().filter(|id| !lost.contains(&id.rank)).collect());
        let mut spaces = kept.ask_those_there(Order::PoolSpace { pool: pool.uuid }).await?.into_iter();
        if pool.has_table() {
            self.steering.planner.steer_now(&pool)?;
        }
        let is_paused = self.roster.is_paused(&pool.tables.borrow().map);
        let entry = |(id, ordinal): (&TargetId, u32)| {
            if lost.contains(&id.rank) {
                return VpoolEntry::new(ordinal, VpoolState::Lost);
            }
            let bytes = match spaces.next().flatten() {
                Some(Answer::Space(Space { scm, block, .. })) => Some(scm.0 - scm.1 + block.0 - block.1),
                _ => None,
            };
            if pool.has_table() {
                return self.steering.status.vpool_entry(&pool, ordinal, bytes, is_paused);
            }
            let primary = self.roster.life_of(id.rank).map(|_| id.rank);
            let state = if primary.is_some() { VpoolState::Healthy } else { VpoolState::Unavailable };
            let mut entry = VpoolEntry::new(ordinal, state);
            (entry.bytes, entry.primary) = (bytes, primary);
            (entry.replicas, entry.in_sync) = (vec![id.rank], vec![id.rank]);
            entry
        };
        let (vpools, _) = page(ids.iter().zip(request.skip..).map(entry), bytes_max);
        Ok(VpoolList { more: request.skip as usize + vpools.len() < count, vpools })
    }
}
