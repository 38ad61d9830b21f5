//! Management procedures that report on pools, space and engines.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
};

use daos_dsm::{
    access::{Capabilities, User},
    pool_map::TargetId,
    rpc::{
        clients::ContainersRequest,
        control::{
            ContainerEntry, ManagementQuery, PoolList, PoolListRequest, PoolLookup, PoolSummary,
            StorageReply, TargetSpace, page,
        },
        management,
        members::{EventsRequest, MembersRequest},
        sizes::{CacheQuery, Tiers},
        top::TopRequest,
        vpools::VpoolQuery,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::Env;
use uuid::Uuid;

use super::entry;
use crate::{
    pool_service::{
        Ask, answer,
        state::{ContainerState, PoolState},
    },
    system::System,
};

/// A summary of a pool names so many of its containers.
const CONTAINERS_NAMED: usize = 20;

impl<E: Env> System<E> {
    /// The reply, or `None` for a procedure of another group.
    pub(super) async fn manage_reports(&self, ask: &Ask<E>) -> Result<Option<Vec<u8>>, Refusal> {
        let reply = match ask.procedure {
            management::POOL_LIST => answer(&self.pool_list(ask)?),
            management::POOL_QUERY => {
                let request: PoolLookup = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.pool_summary(&request).await?)
            }
            management::POOL_TIERS => answer(&self.pool_tiers(ask)?),
            management::POOL_VPOOLS => {
                let request: VpoolQuery = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.vpools(&request, ask.responder.body_bytes_max()).await?)
            }
            management::POOL_FAULT_DOMAINS => {
                let request: VpoolQuery = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.fault_domains(&request, ask.responder.body_bytes_max())?)
            }
            management::STORAGE_QUERY => {
                let request: ManagementQuery = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.storage().await?)
            }
            management::CACHE_QUERY => {
                let request: CacheQuery = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.caches(&request).await)
            }
            management::TOP => {
                let request: ManagementQuery = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&Box::pin(self.top()).await?)
            }
            management::TOP_BY => {
                let TopRequest { identity, by, ranks } = ask.body()?;
                self.administrator(ask, identity)?;
                answer(&Box::pin(self.top_by(by, &ranks, ask.responder.body_bytes_max())).await?)
            }
            management::CONTAINERS => {
                let request: ContainersRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.service.quotas.containers(&request, ask.responder.body_bytes_max()).await?)
            }
            management::MEMBERS => {
                let request: MembersRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.members(&request, ask.responder.body_bytes_max())?)
            }
            management::MEMBERS_REMOVED => {
                let request: EventsRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                let rest = self.register.removed()?.filter(|rank| Some(u64::from(*rank)) > request.after);
                answer(&page(rest, ask.responder.body_bytes_max()))
            }
            management::MACHINES => {
                let request: EventsRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&page(self.roster.machines(request.after)?, ask.responder.body_bytes_max()))
            }
            management::EVENTS => {
                let request: EventsRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.roster.chronicle.events(&request, ask.responder.body_bytes_max()))
            }
            management::NOTICES => {
                let request: EventsRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.roster.chronicle.notices(request.after, ask.responder.body_bytes_max()))
            }
            management::FINDINGS => {
                let request: EventsRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                let rest = self.findings().await?.into_iter().skip(request.after.unwrap_or(0) as usize);
                answer(&page(rest, ask.responder.body_bytes_max()))
            }
            _ => return Ok(None),
        };
        reply.map(Some)
    }

    /// Administrators see all pools.
    fn pool_list(&self, ask: &Ask<E>) -> Result<PoolList, Refusal> {
        let request: PoolListRequest = ask.body()?;
        let identity = self.service.leadership.identity(&ask.responder, request.identity)?;
        // Others see what they may use.
        let sees_all = self.administrator(ask, request.identity).is_ok();
        let groups = ask.responder.groups();
        let sees = |pool: &PoolState<E>| {
            let granted = pool.tables.borrow().pool_rights(User::new(identity, &groups)).granted();
            sees_all || granted.permits(Capabilities::READ)
        };
        let pools = self.service.pools.served();
        let after = request.after.map_or(Unbounded, Excluded);
        let seen = pools.range((after, Unbounded)).filter(|(_, pool)| sees(pool));
        let rest = seen.map(|(_, pool)| entry(pool));
        let (pools, more) = page(rest, ask.responder.body_bytes_max());
        Ok(PoolList { pools, more })
    }

    /// Answers administrators, and users who may read the pool.
    fn pool_tiers(&self, ask: &Ask<E>) -> Result<Tiers, Refusal> {
        let request: PoolLookup = ask.body()?;
        let identity = self.service.leadership.identity(&ask.responder, request.identity)?;
        let (pool, groups) = (self.service.pools.named(&request.pool)?, ask.responder.groups());
        let tables = pool.tables.borrow();
        if !tables.pool_rights(User::new(identity, &groups)).granted().permits(Capabilities::READ) {
            self.administrator(ask, request.identity)?;
        }
        Ok(if tables.record.is_one_space { Tiers::Shared } else { Tiers::Fixed })
    }

    async fn pool_summary(&self, request: &PoolLookup) -> Result<PoolSummary, Refusal> {
        let pool = self.service.pools.named(&request.pool)?;
        let space = self.service.surveyor.space(&pool).await?;
        let tables = pool.tables.borrow();
        let containers = tables.containers.iter().filter(|(uuid, _)| !tables.destroying.contains_key(*uuid));
        let entry = |(uuid, state): (&Uuid, &ContainerState)| ContainerEntry {
            uuid: *uuid,
            label: state.record.label.clone(),
        };
        Ok(PoolSummary {
            handles: tables.handles.len() as u64,
            containers: containers.clone().count() as u64,
            first: containers.take(CONTAINERS_NAMED).map(entry).collect(),
            space,
        })
    }

    async fn storage(&self) -> Result<StorageReply, Refusal> {
        let pools: Vec<_> = self.service.pools.served().values().cloned().collect();
        let bytes_in_pools = pools.iter().map(|pool| pool.tables.borrow().record.bytes).sum();

        let on = self.roster.undrained_targets();
        let bytes_free = match self.roster.usual_rd_fac(&on) {
            0 => self.accounts.bytes_free(&on).unwrap_or_default(),
            rd_fac => self.provisioner.largest_pool(rd_fac, &on),
        };
        let all = self.roster.new_targets().into_iter().map(|target| {
            let TargetId { rank, index } = target.id;
            (target.id, TargetSpace { rank, index, ..TargetSpace::default() })
        });
        let mut targets: BTreeMap<TargetId, TargetSpace> = all.collect();
        for pool in pools {
            let spaces = self.service.surveyor.space(&pool).await?;
            let tables = pool.tables.borrow();
            let places = |space: TargetSpace| {
                let id = TargetId { rank: space.rank, index: space.index };
                match tables.map.ordinal(id).and_then(|ordinal| tables.rows.get(ordinal as usize)) {
                    Some(row) => {
                        row.kept().map(|at| (TargetId { rank: at.engine, index: at.core }, space)).collect()
                    }
                    None => vec![(id, space)],
                }
            };
            for (id, space) in spaces.into_iter().flat_map(places) {
                let Some(sum) = targets.get_mut(&id) else { continue };
                sum.scm_bytes += space.scm_bytes;
                sum.scm_bytes_free += space.scm_bytes_free;
                sum.block_bytes += space.block_bytes;
                sum.block_bytes_free += space.block_bytes_free;
                sum.history_bytes += space.history_bytes;
            }
        }
        let targets = targets.into_values().collect();
        Ok(StorageReply { bytes: self.accounts.bytes(), bytes_in_pools, bytes_free, targets })
    }
}
