//! What the leader asks engines about their disks.

use std::time::Duration;

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        notices::Finding,
        target::{Answer, Order},
    },
};
use daos_xstream::{Clock, Env, join_all, timeout};

use super::nodes::Nodes;

/// How long a silent engine is waited for.
const PATIENCE: Duration = Duration::from_secs(1);

impl<E: Env> Nodes<E> {
    async fn ask_disk(&self, rank: u32) -> Option<Answer> {
        self.roster.life_of(rank)?;
        let (clock, first) =
            (self.service.env.clock(), self.service.reach.to(vec![TargetId { rank, index: 0 }]));
        timeout(clock, clock.now() + PATIENCE, first.ask(Order::Disk)).await.ok()?.ok()?.pop()
    }

    /// For how long the disk of an engine has taken writes again. `None`: it does not, or it always has.
    pub async fn disk_recovered_for(&self, rank: u32) -> Option<Duration> {
        let Answer::Disk { fault: None, recovered_ms } = self.ask_disk(rank).await? else { return None };
        recovered_ms.map(Duration::from_millis)
    }

    /// One for each engine whose disk is full or fails.
    pub async fn disk_findings(&self) -> Vec<Finding> {
        let ranks: Vec<u32> = self.roster.engines.borrow().keys().copied().collect();
        let finding = async |rank| match self.ask_disk(rank).await? {
            Answer::Disk { fault, .. } => Some(Finding::fault(&fault?)),
            _ => None,
        };
        join_all(ranks.into_iter().map(finding)).await.into_iter().flatten().collect()
    }
}
