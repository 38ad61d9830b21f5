//! Management requests: the check of the caller, the part that answers, and summaries of pools.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
};

use daos_dsm::{
    access::{Capabilities, Identity, User},
    pool_map::TargetId,
    rpc::{
        clocks::SetTime,
        contacts::SetReplicas,
        control::{
            ContainerEntry, ContainerSetOwner, ManagementQuery, PoolCreate, PoolDestroy, PoolEntry,
            PoolExtend, PoolList, PoolListRequest, PoolLookup, PoolSummary, StorageReply, TargetSpace, page,
        },
        management,
        marks::AcceptLoss,
        members::{
            EventsRequest, MembersExclude, MembersRebuild, MembersReplace, MembersRequest, MembersStop,
        },
        node::NodeCall,
        properties::PropertiesRequest,
        quotas::{BudgetSet, QuotaList, QuotaSet},
        redundancy::{PoolPropertiesRequest, RedundantPoolCreate},
        sizes::{CacheQuery, PoolResize, Tiers},
        users::{UserAdd, UserList, UserRevoke},
        vpools::VpoolQuery,
    },
};
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use super::System;
use crate::{
    pool_service::{
        Ask, answer,
        state::{ContainerState, PoolState},
    },
    refusal::Refusal,
};

/// A summary of a pool names so many of its containers.
const CONTAINERS_NAMED: usize = 20;

impl<E: Env> System<E> {
    pub(super) async fn management(&self, ask: &Ask<E>) -> Result<Vec<u8>, Refusal> {
        let answer = self.manage(ask).await?;
        // An administrator may take away a disk because the copy is whole, or take a pool for destroyed.
        self.service.leadership.leads_still().await?;
        Ok(answer)
    }

    async fn manage(&self, ask: &Ask<E>) -> Result<Vec<u8>, Refusal> {
        match ask.procedure {
            management::POOL_CREATE => {
                let request: PoolCreate = ask.body()?;
                let identity = self.administrator(ask, request.identity)?;
                answer(&self.provisioner.pool_create(request, identity, None).await?)
            }
            management::POOL_CREATE_REDUNDANT => {
                let RedundantPoolCreate { pool, size, redundancy } = ask.body()?;
                let identity = self.administrator(ask, pool.identity)?;
                answer(&self.provisioner.pool_create(pool, identity, Some((size, redundancy))).await?)
            }
            management::POOL_PROPERTIES => {
                let request: PoolPropertiesRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.provisioner.pool_properties(&request, ask.request()).await?)
            }
            management::POOL_DESTROY => {
                let request: PoolDestroy = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.provisioner.pool_destroy(&request).await?)
            }
            management::POOL_LOOKUP => {
                let request: PoolLookup = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.provisioner.pool_lookup(&request)?)
            }
            management::POOL_QUERY => {
                let request: PoolLookup = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.pool_summary(&request).await?)
            }
            management::POOL_EXTEND => {
                let request: PoolExtend = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.provisioner.pool_extend(&request).await?)
            }
            management::POOL_RESIZE => {
                let request: PoolResize = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.provisioner.pool_resize(&request).await?)
            }
            management::POOL_ACCEPT_LOSS => {
                let request: AcceptLoss = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.steering.accept_loss(&request, ask.request()).await?)
            }
            management::POOL_REVERT => {
                let request: AcceptLoss = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.steering.revert(&request, ask.request()).await?)
            }
            management::POOL_TIERS => answer(&self.pool_tiers(ask)?),
            management::CACHE_QUERY => {
                let request: CacheQuery = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.caches(&request).await)
            }
            management::TOP => {
                let request: ManagementQuery = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.top().await?)
            }
            management::NODE | management::RESHAPE => {
                let NodeCall { identity, rank, request } = ask.body()?;
                self.administrator(ask, identity)?;
                answer(&self.node_request(rank, request).await?)
            }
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
            management::MEMBERS_STOP => {
                let request: MembersStop = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.maintenance.stop_engines(&request, ask.request()).await?)
            }
            management::SYSTEM_PROPERTIES => {
                let request: PropertiesRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.roster.properties(request.change, ask.request())?)
            }
            management::ALL_PROPERTIES => {
                let request: PropertiesRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&(
                    self.roster.properties(request.change, ask.request())?,
                    self.roster.timeout.seconds(),
                    self.roster.resync_rate(),
                ))
            }
            management::CONTAINER_SET_OWNER => {
                let request: ContainerSetOwner = ask.body()?;
                self.administrator(ask, request.identity)?;
                // The request has no handle, so it was admitted by the system's log, and belongs there too.
                if let Some(owner) = self.service.admission.system_outcome(ask.request())? {
                    return answer(&Identity { uid: (owner >> 32) as u32, gid: owner as u32 });
                }
                let owner = self.service.properties.set_owner_as_administrator(ask, &request).await?;
                self.service
                    .admission
                    .log_system_request(ask.request(), u64::from(owner.uid) << 32 | u64::from(owner.gid))?;
                answer(&owner)
            }
            management::QUOTA_SET => {
                let request: QuotaSet = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&Box::pin(self.service.quotas.set(ask, &request)).await?)
            }
            management::QUOTA_LIST => {
                let request: QuotaList = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&Box::pin(self.service.quotas.list(ask, &request)).await?)
            }
            management::BUDGET_SET => {
                let request: BudgetSet = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.service.quotas.budget_set(ask, &request).await?)
            }
            management::BUDGET_QUERY => answer(&self.service.quotas.budget_query(ask).await?),
            management::POOL_LIST => {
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
                answer(&PoolList { pools, more })
            }
            management::STORAGE_QUERY => {
                let request: ManagementQuery = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.storage().await?)
            }
            management::MEMBERS => {
                let request: MembersRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.members(&request, ask.responder.body_bytes_max())?)
            }
            management::SET_REPLICAS => {
                let request: SetReplicas = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.roster.set_replicas(request.ranks, ask.request())?)
            }
            management::MEMBERS_EXCLUDE => {
                let request: MembersExclude = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.maintenance.exclude(&request, ask.request()).await?)
            }
            management::MEMBERS_REPLACE => {
                let request: MembersReplace = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.maintenance.give_up(request.rank, ask.request()).await?)
            }
            management::MEMBERS_REMOVE => {
                let request: MembersReplace = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.maintenance.remove(&request).await?)
            }
            management::MEMBERS_REMOVED => {
                let request: EventsRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                let rest = self.register.removed()?.filter(|rank| Some(u64::from(*rank)) > request.after);
                answer(&page(rest, ask.responder.body_bytes_max()))
            }
            management::MEMBERS_REBUILD => {
                let request: MembersRebuild = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.maintenance.rebuild(&request.wish, ask.request()).await?)
            }
            management::EVENTS => {
                let request: EventsRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.roster.events(&request, ask.responder.body_bytes_max()))
            }
            management::NOTICES => {
                let request: EventsRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.roster.notices(request.after, ask.responder.body_bytes_max()))
            }
            management::FINDINGS => {
                let request: EventsRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                let rest = self.findings().await?.into_iter().skip(request.after.unwrap_or(0) as usize);
                answer(&page(rest, ask.responder.body_bytes_max()))
            }
            management::SET_TIME => {
                let request: SetTime = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.clocks.set_time(request.wall_ms).await?)
            }
            management::S3 => {
                let (identity, request) = ask.body()?;
                self.administrator(ask, identity)?;
                self.service.s3.serve(ask, request).await
            }
            management::S3_USERS => {
                let request: EventsRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                let users = self.service.s3.users()?.into_iter();
                self.service.s3.keys_settled().await?;
                let rest = users.filter(|(uid, _)| Some(u64::from(*uid)) > request.after);
                answer(&page(rest, ask.responder.body_bytes_max()))
            }
            management::USER_ADD => {
                let request: UserAdd = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.keys.user_add(&request, ask.request()).await?)
            }
            management::USER_LIST => {
                let request: UserList = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.keys.users(&request, ask.responder.body_bytes_max())?)
            }
            management::USER_REVOKE => {
                let request: UserRevoke = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.keys.user_revoke(&request, ask.request()).await?)
            }
            _ => Err(Status::NO_SUCH_PROCEDURE.into()),
        }
    }

    fn administrator(&self, ask: &Ask<E>, stated: Identity) -> Result<Identity, Refusal> {
        let identity = self.service.leadership.identity(&ask.responder, stated)?;
        match &self.service.leadership.config.administrators {
            Some(users) if !users.contains(&identity.uid) => {
                let users: Vec<_> = users.iter().map(u32::to_string).collect();
                let message = format!(
                    "not permitted: user {} may not manage this engine; these user IDs may: {}",
                    identity.uid,
                    users.join(", ")
                );
                Err(Refusal::new(Status::NOT_PERMITTED, message))
            }
            _ => Ok(identity),
        }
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

pub(super) fn entry<E: Env>(pool: &PoolState<E>) -> PoolEntry {
    let tables = pool.tables.borrow();
    PoolEntry {
        uuid: pool.uuid,
        label: tables.record.label.clone(),
        bytes: tables.record.bytes,
        targets: tables.map.targets().iter().filter(|target| target.id.level() == 0).count() as u32
            / tables.redundancy.map_or(1, |table| table.vpools_per_target.into()),
    }
}
