//! Pools of the system: made on all targets or on none, and destroyed.

use std::{cell::RefCell, collections::BTreeSet, rc::Rc};

use daos_dsm::{
    access::{Acl, Identity, Ownership},
    pool_map::{PoolMap, TargetId},
    rpc::{
        control::{Label, Name, PoolCreate, PoolDestroy, PoolEntry, PoolLookup},
        redundancy::Redundancy,
        sizes::PoolSize,
        target::Order,
    },
};
use daos_dsm_base::{refusal::Refusal, replication::table::Row};
use daos_dsm_rdb::{Batch, Room, Table};
use daos_xstream::{Bug, Clock, Env, Media, Time, join_all, race, rpc::Status};
use uuid::Uuid;

use super::{maps::Maps, orphans::Orphans, shares::bytes_by_engine, tombstones};
use crate::{
    pool_service::{PoolService, Reserved, Targets, map_records, state::PoolState},
    records::{self, PoolRecord},
    system::{
        management::entry,
        membership::Roster,
        register::Register,
        replication::{Steering, reserved_by},
        several::RETRY_INTERVAL,
        space::Accounts,
    },
};

/// Makes, grows and destroys pools.
pub struct Provisioner<E: Env> {
    pub service: Rc<PoolService<E>>,
    pub register: Rc<Register<E>>,
    pub roster: Rc<Roster<E>>,
    pub maps: Rc<Maps<E>>,
    pub accounts: Rc<Accounts<E>>,
    pub steering: Rc<Steering<E>>,
    pub orphans: Orphans<E>,
    /// Pools and ranks whose [leftovers](super::leftovers) this leader has dealt with.
    pub cleared: RefCell<BTreeSet<(Uuid, u32)>>,
}

impl<E: Env> Provisioner<E> {
    pub async fn pool_create(
        &self,
        request: PoolCreate,
        asking: Identity,
        redundant: Option<(PoolSize, Redundancy)>,
    ) -> Result<PoolEntry, Refusal> {
        let uuid = request.uuid;
        self.service.pools.unless_busy(uuid)?;
        let known = self.service.pools.served().get(&uuid).cloned();
        if let Some(pool) = known {
            // The reply to an earlier request was lost, perhaps with its leader.
            self.orphans.announce(uuid, pool.targets().ranks()).await;
            return Ok(entry(&pool));
        }
        if let Some(why) = self.service.pools.broken.borrow().get(&uuid) {
            // It was made, and what is left of it must not be overwritten.
            return Err(why.clone());
        }
        if self.service.admission.system_outcome(request.number())?.is_some() {
            let text = format!(
                "pool {uuid} was created by an earlier attempt of this request, and has been destroyed since"
            );
            return Err(Refusal::new(Status::NOT_FOUND, text));
        }
        if let Some(label) = &request.label
            && self.service.pools.named(&Name::Label(label.clone())).is_ok()
        {
            return Err(Refusal::new(Status::EXISTS, format!("there is a pool {label} already")));
        }
        self.unless_label_busy(request.label.as_ref())?;
        self.unless_pool_awaits_drive()?;
        if let Some(session) = &self.service.leadership.session {
            session.check_room(Room::ToAddLittle)?;
        }
        let targets = self.roster.targets_on(&request.ranks)?;
        if targets.is_empty() {
            let engines = self.roster.engines.borrow();
            let is_coming = engines.keys().any(|rank| !self.roster.wishes.of(*rank).is_drained);
            return Err(match engines.is_empty() || is_coming {
                true => Refusal::new(Status::TRY_AGAIN, "the engines are still joining their leader"),
                false => {
                    Refusal::new(Status::NO_SPACE, "all running engines are drained; see dmg system query")
                }
            });
        }
        if let Some((_, named)) = redundant {
            self.check_named(named, &targets)?;
        }
        let usual = Some(self.roster.usual_rd_fac(&targets))
            .filter(|rd_fac| *rd_fac > 0 || self.needs_table(self.roster.has_drives(&targets)));
        if let Some(redundant) =
            redundant.or(usual.map(|rd_fac| (PoolSize::Bytes(request.bytes), Redundancy::new(rd_fac))))
        {
            return self.create_redundant((request, asking), redundant, &targets).await;
        }
        let create = self.share_of_new(&request, &targets)?;
        let map = PoolMap::new(uuid, &targets)?;
        let bytes = bytes_by_engine(&map, request.bytes);
        self.service.pools.busy.borrow_mut().insert(uuid, Reserved { label: request.label.clone(), bytes });
        let result = self.pool_make(&request, asking, create, &map).await;
        if result.is_err() {
            self.pool_remove(uuid, &self.targets_of(&map)).await;
        }
        self.service.pools.busy.borrow_mut().remove(&uuid);
        result
    }

    /// Whether a pool needs a table even with one replica. Without one, a damaged pool or a lost drive keeps its whole engine out.
    pub(super) fn needs_table(&self, has_drives: bool) -> bool {
        self.steering.sets.policy().is_ok()
            && (has_drives || self.service.leadership.has_feature_level(4) == Ok(true))
    }

    /// A closed pool may come back with its drive. Its label and size are not known until then, so neither may be given away.
    pub(super) fn unless_pool_awaits_drive(&self) -> Result<(), Refusal> {
        let lacks_drive = self.service.env.media().capacity().is_some_and(|capacity| capacity.faults > 0);
        match self.service.pools.broken.borrow().keys().next().filter(|_| lacks_drive) {
            None => Ok(()),
            Some(pool) => Err(Refusal::new(
                Status::MEDIA_FAILED,
                format!(
                    "pool {pool} is closed while a drive is out, and keeps its label and space. \
                     Bring the drive back and restart the engine, or give the data up: dmg pool destroy --force {pool}"
                ),
            )),
        }
    }

    /// Refuses, for now, what is asked about a pool of a label that is being made or destroyed.
    fn unless_label_busy(&self, label: Option<&Label>) -> Result<(), Refusal> {
        match label {
            Some(label)
                if self
                    .service
                    .pools
                    .busy
                    .borrow()
                    .values()
                    .any(|busy| busy.label.as_ref() == Some(label)) =>
            {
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
        let told = self.maps.tell_map_version(&pool).await;
        self.register.complete(map).await?;
        let entry = entry(&pool);
        self.service.pools.add(pool.clone());
        // An engine that has started again meanwhile did not know of the pool. One that is not there opens it when it is back.
        if let Err(refusal) = pool.targets().tell(Order::PoolOpen { pool: uuid }).await {
            tracing::info!(pool = %uuid, error = refusal.message, "a new pool is not open everywhere yet");
        }
        // The pool may not have been open there before. An engine that starts again from now on is told when it is taken in.
        if told.is_err()
            && let Err(refusal) = self.maps.tell_map_version(&pool).await
        {
            tracing::info!(pool = %uuid, error = refusal.message, "not everybody has the map of a new pool yet");
        }
        self.orphans.announce(uuid, targets.ranks()).await;
        Ok(entry)
    }

    /// Stores the metadata of a new pool.
    pub async fn store_pool(
        &self,
        request: &PoolCreate,
        asking: Identity,
        map: &PoolMap,
    ) -> Result<Rc<PoolState<E>>, Refusal> {
        let uuid = request.uuid;
        let owner = request.owner.unwrap_or(asking);
        let acl = request.acl.clone().unwrap_or_else(Acl::of_new_pool);
        let record = PoolRecord {
            label: request.label.clone(),
            ownership: Ownership { owner, acl },
            bytes: request.bytes,
            is_one_space: request.scm_bytes.is_none(),
        };
        let rdb = self.register.create(uuid).await?;
        let mut batch = Batch::default();
        batch.put(Table::Main, records::POOL.to_vec(), records::encode(&record));
        if self.service.leadership.has_feature_level(4)? {
            batch.put(Table::Main, records::LIST_MIGRATED.to_vec(), Vec::new());
        }
        for part in map_records::put(map, None) {
            rdb.submit(part)?;
        }
        rdb.submit(batch)?;
        rdb.settled().await?;
        Ok(PoolState::new(
            uuid,
            (rdb, self.service.reach.clone()),
            record,
            map.clone(),
            self.service.env.clock().now(),
        ))
    }

    fn targets_of(&self, map: &PoolMap) -> Targets<E> {
        self.service.reach.to(map.targets().iter().map(|target| target.id).collect())
    }

    pub fn pool_lookup(&self, request: &PoolLookup) -> Result<Uuid, Refusal> {
        if let Name::Label(label) = &request.pool {
            self.unless_label_busy(Some(label))?;
        }
        Ok(self.service.pools.named(&request.pool)?.uuid)
    }

    pub async fn pool_destroy(&self, request: &PoolDestroy) -> Result<(), Refusal> {
        let uuid = request.pool;
        let broken = self.service.pools.broken.borrow().get(&uuid).cloned();
        if let Some(refusal) = broken {
            if !request.force {
                let message = format!("{}; --force removes it with all it holds", refusal.message);
                return Err(Refusal::new(refusal.status, message));
            }
            return self.destroy_broken(uuid).await;
        }
        self.service.pools.unless_busy(uuid)?;
        self.accounts.unless_growing(uuid)?;
        // What is not there has been destroyed, by a request whose reply was lost, or forgotten.
        let Ok(pool) = self.service.pools.named(&Name::Uuid(uuid)) else {
            return self.orphans.destroy(uuid, request.force).await;
        };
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
        self.service.admission.log_system_request(PoolCreate::number_for(uuid), 0)?;
        self.service.pools.busy.borrow_mut().insert(pool.uuid, Reserved { label, bytes });
        tombstones::note(&self.service, uuid).await;
        // From then on it is gone for the next start; only then nobody is told of it any more.
        let map = pool.tables.borrow().map.clone();
        let mut rows = pool.tables.borrow().rows.clone();
        rows.push(Row { revision: 0, replicas: pool.tables.borrow().strays.values().copied().collect() });
        let result = self.note_holders(uuid, &rows);
        let result = if result.is_ok() { self.register.revoke(&map).await } else { result };
        self.service.pools.remove(pool.uuid);
        pool.committed.notify_all();
        match &result {
            Ok(()) => self.pool_remove(pool.uuid, &pool.targets()).await,
            // It may be gone or not. What would be acknowledged from now on might not be there after the next start, so
            // nothing is.
            Err(error) => {
                let message = format!("its destruction failed half-way ({error})");
                self.service
                    .pools
                    .broken
                    .borrow_mut()
                    .insert(pool.uuid, Refusal::new(Status::MEDIA_FAILED, message));
                self.service.abandon_pool(pool.uuid, &pool.targets()).await;
            }
        }
        self.service.pools.busy.borrow_mut().remove(&pool.uuid);
        result
    }

    /// Destroys a pool that could not be opened.
    async fn destroy_broken(&self, uuid: Uuid) -> Result<(), Refusal> {
        self.service.pools.unless_busy(uuid)?;
        self.service.pools.busy.borrow_mut().insert(uuid, Reserved::default());
        let result = self.register.revoke_folder(uuid).await;
        if result.is_ok() {
            self.service.pools.broken.borrow_mut().remove(&uuid);
            self.pool_remove(uuid, &self.service.reach.own()).await;
        }
        self.service.pools.busy.borrow_mut().remove(&uuid);
        result
    }

    /// Takes a pool off every target, and its files off media. What stays because media or an engine fails is removed later: the
    /// pool is not complete.
    pub async fn pool_remove(&self, uuid: Uuid, targets: &Targets<E>) {
        self.maps.forget(uuid);
        self.steering.forget(uuid);
        let removed = async {
            let mut ids = self.register.with_earlier(uuid, targets.ids.clone())?;
            if self.service.env.planted(Bug::HastyRemoval) {
                targets.tell(Order::PoolClose { pool: uuid }).await?;
                targets.tell(Order::PoolRemove { pool: uuid }).await?;
                return self.register.forget(uuid).await;
            }
            ids.retain(|id| !self.register.is_removed(id.rank));
            ids.sort_by_key(|id| id.rank);
            let engines = ids.chunk_by(|one, other| one.rank == other.rank);
            // One engine that knows the pool as complete speaks for all.
            let checks =
                join_all(engines.clone().map(|there| self.orphans.check_removal(uuid, there[0].rank))).await;
            let removals = engines.zip(checks).map(async |(there, check)| {
                check.and(self.orphans.unless_disputed(uuid))?;
                self.remove_from(uuid, there).await
            });
            join_all(removals).await.into_iter().collect::<Result<(), _>>()?;
            self.register.forget(uuid).await
        };
        if let Err(refusal) = removed.await {
            tracing::warn!(pool = %uuid, error = refusal.message, "a pool was not removed cleanly");
            if self.service.leadership.session.is_none() {
                self.remove_later(uuid);
            }
        }
    }

    /// Takes a pool off one engine. Only one that has itself closed it removes it: one that is being taken in may have it open (seed 7381).
    pub(super) async fn remove_from(&self, pool: Uuid, targets: &[TargetId]) -> Result<(), Refusal> {
        let rank = targets[0].rank;
        // A pool that has a table may name more vpools than the engine has xstreams.
        let xstreams =
            self.roster.engines.borrow().get(&rank).map_or(usize::MAX, |member| member.join.targets.len());
        let there = self.service.reach.to(targets
            .iter()
            .copied()
            .filter(|id| (id.index as usize) < xstreams)
            .collect());
        let close = async |id: &TargetId| {
            self.service.reach.to(vec![*id]).tell_those_there(Order::PoolClose { pool }).await
        };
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

    /// Removes pools that are not complete, announces the others, and upgrades stored ones, until this engine has the services no more.
    pub async fn remove_what_is_left(&self) {
        let (mut upgrades_due, mut are_lists_migrated) = (Time::default(), false);
        while let Some(session) =
            self.service.leadership.session.as_ref().filter(|session| !session.is_over())
        {
            for (pool, targets) in self.register.pools().await.unwrap_or_default().1 {
                // It may have been made since the list was.
                if self.service.pools.busy.borrow().contains_key(&pool)
                    || !self.register.is_left_over(pool)
                    || self.orphans.is_disputed(pool)
                {
                    continue;
                }
                self.service.pools.busy.borrow_mut().insert(pool, Reserved::default());
                self.pool_remove(pool, &self.service.reach.to(targets)).await;
                self.service.pools.busy.borrow_mut().remove(&pool);
            }
            self.orphans.announce_again().await;
            if !are_lists_migrated && self.service.leadership.has_feature_level(4) == Ok(true) {
                let pools = self.service.pools.served();
                let failures =
                    pools.values().filter_map(|pool| self.service.properties.migrate_list(pool).err());
                are_lists_migrated = failures.count() == 0;
            }
            self.give_tables(&mut upgrades_due).await;
            self.remove_leftovers().await;
            let clock = self.service.env.clock();
            let _ = race(session.over(), clock.sleep_until(clock.now() + RETRY_INTERVAL)).await;
        }
    }
}
