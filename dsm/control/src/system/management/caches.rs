//! The page caches of all targets, for administrators.

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        sizes::{CacheList, CacheQuery},
        target::{Answer, Order},
    },
};
use daos_xstream::{Env, join_all};

use crate::system::System;

/// Targets in one reply. Their figures fit into a message of every fabric.
const TARGETS_AT_ONCE: usize = 48;

impl<E: Env> System<E> {
    /// One page of the caches. A target that does not answer is left out.
    pub(super) async fn caches(&self, request: &CacheQuery) -> CacheList {
        let all = self.roster.new_targets().into_iter().map(|target| target.id);
        let mut rest = all.filter(|id| request.from.is_none_or(|from| *id >= from));
        let page: Vec<TargetId> = rest.by_ref().take(TARGETS_AT_ONCE).collect();
        let ask =
            async |id: TargetId| match self.service.reach.to(vec![id]).ask(Order::Cache).await.ok()?.pop()? {
                Answer::Cache(mut cache) => {
                    (cache.rank, cache.index) = (id.rank, id.index);
                    Some(cache)
                }
                _ => None,
            };
        let caches = join_all(page.into_iter().map(ask)).await.into_iter().flatten().collect();
        CacheList { caches, next: rest.next() }
    }
}
