//! The containers of a pool with their owners and sizes, for administrators.

use std::ops::Bound::{Excluded, Unbounded};

use daos_dsm::rpc::{
    clients::{ContainerDetails, ContainersRequest},
    control::page,
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::Env;
use uuid::Uuid;

use super::{
    Quotas,
    loans::{Weighing, weigh},
};
use crate::pool_service::state::ContainerState;

impl<E: Env> Quotas<E> {
    /// One page, and whether there are more. It recalls no credit, and waits for no vpool that is not served.
    pub async fn containers(
        &self,
        request: &ContainersRequest,
        bytes_max: usize,
    ) -> Result<(Vec<ContainerDetails>, bool), Refusal> {
        let pool = self.pools.named(&request.pool)?;
        let is_partial = pool.targets().miss_one();
        // The sizes are not known yet, and must fit.
        let widest = |(uuid, state): (&Uuid, &ContainerState)| ContainerDetails {
            uuid: *uuid,
            label: state.record.label.clone(),
            ownership: state.record.ownership.clone(),
            data_bytes: u64::MAX,
            history_bytes: u64::MAX,
            snapshots: state.snapshots.len() as u64,
            handles: state.handles.values().filter(|open| !open.flags.is_left()).count() as u64,
            is_partial,
        };
        let (mut containers, more) = {
            let tables = pool.tables.borrow();
            let rest = tables.containers.range((request.after.map_or(Unbounded, Excluded), Unbounded));
            page(rest.filter(|(uuid, _)| !tables.destroying.contains_key(*uuid)).map(widest), bytes_max)
        };
        let uuids = Vec::from_iter(containers.iter().map(|container| container.uuid));
        let weights = weigh(&pool, &uuids, Weighing::Report).await?;
        for container in &mut containers {
            let weight = &weights[&container.uuid];
            (container.data_bytes, container.history_bytes) = (weight.data_bytes, weight.history_bytes);
            container.is_partial |= pool.targets().miss_one();
        }
        Ok((containers, more))
    }
}
