//! Pools of the system: made on all targets or on none, listed, destroyed.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    rc::Rc,
};

use daos_xstream::{Bug, Clock, Env, join_all, rpc::Status};
use uuid::Uuid;

use super::{System, shares::bytes_by_engine, table::reserved_by};
use crate::{
    access::{Acl, Capabilities, Identity, Ownership, User},
    pool_map::{PoolMap, TargetId},
    pool_service::{
        Ask, Reserved, Targets, answer, map_records,
        state::{ContainerState, PoolState},
    },
    rdb::{
        Batch, Room, Table,
        records::{self, PoolRecord},
    },
    refusal::Refusal,
    rpc::{
        control::{
            ContainerEntry, ContainerSetOwner, Label, ManagementQuery, Name, PoolCreate, PoolDestroy,
            PoolEntry, PoolExtend, PoolList, PoolListRequest, PoolLookup, PoolSummary, StorageReply,
            TargetSpace, page,
        },
        management,
        members::{
            EventsRequest, MembersExclude, MembersRebuild, MembersReplace, MembersRequest, MembersStop,
        },
        properties::PropertiesRequest,
        redundancy::{PoolPropertiesRequest, Redundancy, RedundantPoolCreate},
        sizes::{CacheQuery, PoolResize, PoolSize, Tiers},
        target::Order,
        users::{UserAdd, UserList, UserRevoke},
        vpools::VpoolQuery,
    },
    table::Row,
};

/// A summary of a pool names so many of its containers.
const CONTAINERS_NAMED: usize = 20;

impl<E: Env> System<E> {
    pub(super) async fn management(self: &Rc<Self>, ask: &Ask<E>) -> Result<Vec<u8>, Refusal> {
        let answer = self.manage(ask).await?;
        // An administrator may take away a disk because the copy is whole, or take a pool for destroyed.
        self.leads_still().await?;
        Ok(answer)
    }

    async fn manage(self: &Rc<Self>, ask: &Ask<E>) -> Result<Vec<u8>, Refusal> {
        match ask.procedure {
            management::POOL_CREATE => {
                let request: PoolCreate = ask.body()?;
                let identity = self.administrator(ask, request.identity)?;
                answer(&self.pool_create(request, identity, None).await?)
            }
            management::POOL_CREATE_REDUNDANT => {
                let RedundantPoolCreate { pool, size, redundancy } = ask.body()?;
                let identity = self.administrator(ask, pool.identity)?;
                answer(&self.pool_create(pool, identity, Some((size, redundancy))).await?)
            }
            management::POOL_PROPERTIES => {
                let request: PoolPropertiesRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.pool_properties(&request, ask.request()).await?)
            }
            management::POOL_DESTROY => {
                let request: PoolDestroy = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.pool_destroy(&request).await?)
            }
            management::POOL_LOOKUP => {
                let request: PoolLookup = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.pool_lookup(&request)?)
            }
            management::POOL_QUERY => {
                let request: PoolLookup = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.pool_summary(&request).await?)
            }
            management::POOL_EXTEND => {
                let request: PoolExtend = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.pool_extend(&request).await?)
            }
            management::POOL_RESIZE => {
                let request: PoolResize = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.pool_resize(&request).await?)
            }
            management::POOL_TIERS => answer(&self.pool_tiers(ask)?),
            management::CACHE_QUERY => {
                let request: CacheQuery = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.caches(&request).await)
            }
            management::POOL_VPOOLS => {
                let request: VpoolQuery = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.vpools(&request, ask.responder.body_bytes_max()).await?)
            }
            management::MEMBERS_STOP => {
                let request: MembersStop = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.stop_engines(&request, ask.request()).await?)
            }
            management::SYSTEM_PROPERTIES => {
                let request: PropertiesRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.properties(request.change, ask.request())?)
            }
            management::CONTAINER_SET_OWNER => {
                let request: ContainerSetOwner = ask.body()?;
                self.administrator(ask, request.identity)?;
                // The request has no handle, so it was admitted by the system's log, and belongs there too.
                if let Some(owner) = self.system_outcome(ask.request())? {
                    return answer(&Identity { uid: (owner >> 32) as u32, gid: owner as u32 });
                }
                let owner = self.set_owner_as_administrator(&request).await?;
                self.log_system_request(ask.request(), u64::from(owner.uid) << 32 | u64::from(owner.gid))?;
                answer(&owner)
            }
            management::POOL_LIST => {
                let request: PoolListRequest = ask.body()?;
                let identity = self.identity(&ask.responder, request.identity)?;
                // Others see what they may use.
                let sees_all = self.administrator(ask, request.identity).is_ok();
                let groups = ask.responder.groups();
                let sees = |pool: &PoolState<E>| {
                    let granted = pool.tables.borrow().pool_rights(User::new(identity, &groups)).granted();
                    sees_all || granted.permits(Capabilities::READ)
                };
                let pools = self.pools.borrow();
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
            management::MEMBERS_EXCLUDE => {
                let request: MembersExclude = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.exclude(&request, ask.request()).await?)
            }
            management::MEMBERS_REPLACE => {
                let request: MembersReplace = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.give_up(request.rank, ask.request()).await?)
            }
            management::MEMBERS_REBUILD => {
                let request: MembersRebuild = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.rebuild(&request.wish, ask.request()).await?)
            }
            management::EVENTS => {
                let request: EventsRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.events(&request, ask.responder.body_bytes_max()))
            }
            management::USER_ADD => {
                let request: UserAdd = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.user_add(&request, ask.request()).await?)
            }
            management::USER_LIST => {
                let request: UserList = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.users(&request, ask.responder.body_bytes_max())?)
            }
            management::USER_REVOKE => {
                let request: UserRevoke = ask.body()?;
                self.administrator(ask, request.identity)?;
                answer(&self.user_revoke(&request, ask.request()).await?)
            }
            _ => Err(Status::NO_SUCH_PROCEDURE.into()),
        }
    }

    fn administrator(&self, ask: &Ask<E>, stated: Identity) -> Result<Identity, Refusal> {
        let identity = self.identity(&ask.responder, stated)?;
        match &self.config.administrators {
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

    async fn pool_create(
        self: &Rc<Self>,
        request: PoolCreate,
        asking: Identity,
        redundant: Option<(PoolSize, Redundancy)>,
    ) -> Result<PoolEntry, Refusal> {
        let uuid = request.uuid;
        self.unless_busy(uuid)?;
        if let Some(pool) = self.pools.borrow().get(&uuid) {
            // The reply to an earlier request was lost.
            return Ok(entry(pool));
        }
        if let Some(why) = self.broken.borrow().get(&uuid) {
            // It was made, and what is left of it must not be overwritten.
            return Err(why.clone());
        }
        if self.system_outcome(request.number())?.is_some() {
            let text = format!(
                "pool {uuid} was created by an earlier attempt of this request, and has been destroyed since"
            );
            return Err(Refusal::new(Status::NOT_FOUND, text));
        }
        if let Some(label) = &request.label
            && self.pool_named(&Name::Label(label.clone())).is_ok()
        {
            return Err(Refusal::new(Status::EXISTS, format!("there is a pool {label} already")));
        }
        self.unless_label_busy(request.label.as_ref())?;
        if let Some(session) = &self.session {
            session.check_room(Room::ToAdd)?;
        }
        let targets = self.targets_on(&request.ranks)?;
        if let Some((_, named)) = redundant {
            self.check_named(named, &targets)?;
        }
        let usual = Some(self.usual_rd_fac(&targets)).filter(|rd_fac| *rd_fac > 0);
        if let Some(redundant) =
            redundant.or(usual.map(|rd_fac| (PoolSize::Bytes(request.bytes), Redundancy::new(rd_fac))))
        {
            return self.create_redundant((request, asking), redundant, &targets).await;
        }
        let create = self.share_of_new(&request, &targets)?;
        let map = PoolMap::new(uuid, &targets)?;
        let bytes = bytes_by_engine(&map, request.bytes);
        self.busy.borrow_mut().insert(uuid, Reserved { label: request.label.clone(), bytes });
        let result = self.pool_make(&request, asking, create, &map).await;
        if result.is_err() {
            self.pool_remove(uuid, &self.targets_of(&map)).await;
        }
        self.busy.borrow_mut().remove(&uuid);
        result
    }

    /// Refuses, for now, what is asked about a pool of a label that is being made or destroyed.
    fn unless_label_busy(&self, label: Option<&Label>) -> Result<(), Refusal> {
        match label {
            Some(label) if self.busy.borrow().values().any(|busy| busy.label.as_ref() == Some(label)) => {
                let message = format!("a pool {label} is being made or destroyed");
                Err(Refusal::new(Status::TRY_AGAIN, message))
            }
            _ => Ok(()),
        }
    }

    async fn pool_make(
        &self,
        request: &PoolCreate,
        asking: Identity,
        create: Order,
        map: &PoolMap,
    ) -> Result<PoolEntry, Refusal> {
        let (uuid, targets) = (request.uuid, self.targets_of(map));
        self.register.begin(map).await?;
        // What an attempt before a restart, or of another leader, may have left.
        targets.tell(Order::PoolClose { pool: uuid }).await?;
        targets.tell(Order::PoolRemove { pool: uuid }).await?;
        targets.tell(create).await?;
        let pool = self.store_pool(request, asking, map).await?;
        let told = self.tell_map_version(&pool).await;
        self.register.complete(map).await?;
        let entry = entry(&pool);
        self.pools.borrow_mut().insert(uuid, pool.clone());
        // An engine that has started again meanwhile did not know of the pool. One that is not there opens it when it is back.
        if let Err(refusal) = pool.targets().tell(Order::PoolOpen { pool: uuid }).await {
            tracing::info!(pool = %uuid, error = refusal.message, "a new pool is not open everywhere yet");
        }
        // The pool may not have been open there before. An engine that starts again from now on is told when it is taken in.
        if told.is_err()
            && let Err(refusal) = self.tell_map_version(&pool).await
        {
            tracing::info!(pool = %uuid, error = refusal.message, "not everybody has the map of a new pool yet");
        }
        Ok(entry)
    }

    /// Stores the metadata of a new pool.
    pub(super) async fn store_pool(
        &self,
        request: &PoolCreate,
        asking: Identity,
        map: &PoolMap,
    ) -> Result<Rc<PoolState<E>>, Refusal> {
        let uuid = request.uuid;
        let owner = request.owner.unwrap_or(asking);
        let acl = request.acl.clone().unwrap_or_else(Acl::initial);
        let record = PoolRecord {
            label: request.label.clone(),
            ownership: Ownership { owner, acl },
            bytes: request.bytes,
            is_one_space: request.scm_bytes.is_none(),
        };
        let rdb = self.register.create(uuid).await?;
        let mut batch = Batch::default();
        batch.put(Table::Main, records::POOL.to_vec(), records::encode(&record));
        for part in map_records::put(map, None) {
            rdb.submit(part)?;
        }
        rdb.submit(batch)?;
        rdb.settled().await?;
        Ok(PoolState::new(uuid, (rdb, self.reach.clone()), record, map.clone(), self.env.clock().now()))
    }

    fn targets_of(&self, map: &PoolMap) -> Targets<E> {
        self.reach.to(map.targets().iter().map(|target| target.id).collect())
    }

    /// Bytes that pools may take of all engines; 0 for no limit.
    fn bytes(&self) -> u64 {
        let engines = self.engines.borrow();
        let each = || engines.values().map(|member| member.join.bytes / (1 + u64::from(member.join.copies)));
        if each().any(|bytes| bytes == 0) { 0 } else { each().sum() }
    }

    fn pool_lookup(&self, request: &PoolLookup) -> Result<Uuid, Refusal> {
        if let Name::Label(label) = &request.pool {
            self.unless_label_busy(Some(label))?;
        }
        Ok(self.pool_named(&request.pool)?.uuid)
    }

    /// Answers administrators, and users who may read the pool.
    fn pool_tiers(&self, ask: &Ask<E>) -> Result<Tiers, Refusal> {
        let request: PoolLookup = ask.body()?;
        let identity = self.identity(&ask.responder, request.identity)?;
        let (pool, groups) = (self.pool_named(&request.pool)?, ask.responder.groups());
        let tables = pool.tables.borrow();
        if !tables.pool_rights(User::new(identity, &groups)).granted().permits(Capabilities::READ) {
            self.administrator(ask, request.identity)?;
        }
        Ok(if tables.record.is_one_space { Tiers::Shared } else { Tiers::Fixed })
    }

    async fn pool_summary(&self, request: &PoolLookup) -> Result<PoolSummary, Refusal> {
        let pool = self.pool_named(&request.pool)?;
        let space = self.space(&pool).await?;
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

    async fn pool_destroy(&self, request: &PoolDestroy) -> Result<(), Refusal> {
        let uuid = request.pool;
        let broken = self.broken.borrow().get(&uuid).cloned();
        if let Some(refusal) = broken {
            if !request.force {
                let message = format!("{}; --force removes it with all it holds", refusal.message);
                return Err(Refusal::new(refusal.status, message));
            }
            return self.destroy_broken(uuid).await;
        }
        self.unless_busy(uuid)?;
        self.unless_growing(uuid)?;
        // What is not there has been destroyed, by a request whose reply was lost.
        let Ok(pool) = self.pool_named(&Name::Uuid(uuid)) else { return Ok(()) };
        let (handles, containers, label, bytes) = {
            let tables = pool.tables.borrow();
            let containers = tables.containers.len() - tables.destroying.len();
            let bytes = reserved_by(&tables);
            (tables.handles.len(), containers, tables.record.label.clone(), bytes)
        };
        if !request.force && containers > 0 {
            let message = format!("the pool holds {containers} containers; --force removes them with it");
            return Err(Refusal::new(Status::NOT_EMPTY, message));
        }
        if !request.force && handles > 0 {
            let message = format!(
                "{handles} connections to the pool are open; close them, end them with dmg pool evict, or --force"
            );
            return Err(Refusal::new(Status::IN_USE, message));
        }
        // A repeat of its creation must not bring it back.
        self.log_system_request(PoolCreate::number_for(uuid), 0)?;
        self.busy.borrow_mut().insert(pool.uuid, Reserved { label, bytes });
        // From then on it is gone for the next start; only then nobody is told of it any more.
        let map = pool.tables.borrow().map.clone();
        let mut rows = pool.tables.borrow().rows.clone();
        rows.push(Row { revision: 0, replicas: pool.tables.borrow().strays.values().copied().collect() });
        let result = self.note_holders(uuid, &rows);
        let result = if result.is_ok() { self.register.revoke(&map).await } else { result };
        self.pools.borrow_mut().remove(&pool.uuid);
        pool.committed.notify_all();
        match &result {
            Ok(()) => self.pool_remove(pool.uuid, &pool.targets()).await,
            // It may be gone or not. What would be acknowledged from now on might not be there after the next start, so
            // nothing is.
            Err(error) => {
                let message = format!("its destruction failed half-way ({error})");
                self.broken.borrow_mut().insert(pool.uuid, Refusal::new(Status::MEDIA_FAILED, message));
                self.close_everywhere(pool.uuid, &pool.targets()).await;
            }
        }
        self.busy.borrow_mut().remove(&pool.uuid);
        result
    }

    /// Destroys a pool that could not be opened.
    async fn destroy_broken(&self, uuid: Uuid) -> Result<(), Refusal> {
        self.unless_busy(uuid)?;
        self.busy.borrow_mut().insert(uuid, Reserved::default());
        let result = self.register.revoke_folder(uuid).await;
        if result.is_ok() {
            self.broken.borrow_mut().remove(&uuid);
            self.pool_remove(uuid, &self.reach.own()).await;
        }
        self.busy.borrow_mut().remove(&uuid);
        result
    }

    /// Takes a pool off every target, and its files off media. What stays because media or an engine fails is removed later: the
    /// pool is not complete.
    pub(super) async fn pool_remove(&self, uuid: Uuid, targets: &Targets<E>) {
        self.maps_told.borrow_mut().retain(|(pool, _), _| *pool != uuid);
        self.steering.forget(uuid);
        let removed = async {
            let mut ids = self.register.with_earlier(uuid, targets.ids.clone())?;
            if self.env.planted(Bug::HastyRemoval) {
                targets.tell(Order::PoolClose { pool: uuid }).await?;
                targets.tell(Order::PoolRemove { pool: uuid }).await?;
                return self.register.forget(uuid).await;
            }
            ids.sort_by_key(|id| id.rank);
            let engines = ids.chunk_by(|one, other| one.rank == other.rank);
            let removals = engines.map(|there| self.remove_from(uuid, there));
            join_all(removals).await.into_iter().collect::<Result<(), _>>()?;
            self.register.forget(uuid).await
        };
        if let Err(refusal) = removed.await {
            tracing::warn!(pool = %uuid, error = refusal.message, "a pool was not removed cleanly");
        }
    }

    /// Takes a pool off one engine. Only one that has itself closed it removes it: one that is being taken in may have it open (seed 7381).
    async fn remove_from(&self, pool: Uuid, targets: &[TargetId]) -> Result<(), Refusal> {
        let rank = targets[0].rank;
        // A pool that has a table may name more vpools than the engine has xstreams.
        let xstreams =
            self.engines.borrow().get(&rank).map_or(usize::MAX, |member| member.join.targets.len());
        let there =
            self.reach.to(targets.iter().copied().filter(|id| (id.index as usize) < xstreams).collect());
        let close =
            async |id: &TargetId| self.reach.to(vec![*id]).tell_those_there(Order::PoolClose { pool }).await;
        for closed in join_all(there.ids.iter().map(close)).await {
            match closed {
                Ok(true) => {}
                Ok(false) => {
                    return Err(Refusal::new(Status::TRY_AGAIN, format!("engine {rank} is not there")));
                }
                Err(refusal) if refusal.status.retry_helps() => return Err(refusal),
                Err(refusal) => {
                    tracing::warn!(%pool, error = refusal.message, "a pool was not closed cleanly")
                }
            }
        }
        there.tell(Order::PoolRemove { pool }).await
    }

    async fn storage(&self) -> Result<StorageReply, Refusal> {
        let pools: Vec<_> = self.pools.borrow().values().cloned().collect();
        let bytes_in_pools = pools.iter().map(|pool| pool.tables.borrow().record.bytes).sum();

        let on = self.undrained_targets();
        let bytes_free = match self.usual_rd_fac(&on) {
            0 => self.bytes_free(&on).unwrap_or_default(),
            rd_fac => self.largest_pool(rd_fac, &on),
        };
        let all = self.new_targets().into_iter().map(|target| {
            let TargetId { rank, index } = target.id;
            (target.id, TargetSpace { rank, index, ..TargetSpace::default() })
        });
        let mut targets: BTreeMap<TargetId, TargetSpace> = all.collect();
        for pool in pools {
            let spaces = self.space(&pool).await?;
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
        Ok(StorageReply { bytes: self.bytes(), bytes_in_pools, bytes_free, targets })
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
