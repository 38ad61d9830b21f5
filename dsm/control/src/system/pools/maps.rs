//! Tells engines the maps of pools that have no table.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use daos_dsm::rpc::target::Order;
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Class, Clock, Env, Spawn, join_all, race, rpc::Status};
use uuid::Uuid;

use crate::{
    pool_service::{PoolService, Reach, state::PoolState},
    system::{ENGINES_AT_ONCE, membership::Roster},
};

/// How soon an engine is told again of a map that it has not taken.
const TELL_AGAIN: Duration = Duration::from_secs(1);

/// What an engine was told of the map of a pool.
#[derive(Clone, Copy, PartialEq, Eq)]
struct MapTold {
    /// The start of the engine: the next one knows nothing.
    life: Uuid,
    version: u32,
    /// How many engines have lost their share.
    lost: usize,
}

/// Sends pool maps to engines, as differences where it can.
pub struct Maps<E: Env> {
    service: Rc<PoolService<E>>,
    roster: Rc<Roster<E>>,
    /// Which version of a pool's map an engine has taken last, and in which life.
    maps_told: RefCell<BTreeMap<(Uuid, u32), MapTold>>,
}

impl<E: Env> Maps<E> {
    pub fn new(service: &Rc<PoolService<E>>, roster: &Rc<Roster<E>>) -> Rc<Self> {
        Rc::new(Self { service: service.clone(), roster: roster.clone(), maps_told: RefCell::default() })
    }

    /// Forgets what engines know of a pool, so that they get its whole map next.
    pub fn forget(&self, pool: Uuid) {
        self.maps_told.borrow_mut().retain(|(of, _), _| *of != pool);
    }

    /// Tells all engines of new maps. Nobody waits for that.
    pub fn tell_soon(self: &Rc<Self>, changed: Vec<Rc<PoolState<E>>>) {
        if !changed.is_empty() {
            let maps = self.clone();
            self.service.env.scheduler().spawn(Class::Service, "tell maps", async move {
                let _ = race(maps.service.leadership.over(), maps.tell_maps(&changed)).await;
            });
        }
    }

    /// Tells all engines that are there of new maps, until they know them.
    async fn tell_maps(&self, pools: &[Rc<PoolState<E>>]) {
        let clock = self.service.env.clock();
        for pool in pools {
            let mut ranks = pool.targets().ranks();
            loop {
                // Who joins later hears of the map then.
                ranks.retain(|rank| self.roster.engines.borrow().contains_key(rank));
                if ranks.is_empty() || !self.service.pools.served().contains_key(&pool.uuid) {
                    break;
                }
                let Some((left, _)) = self.tell_map_to(pool, ranks).await else { break };
                ranks = left;
                clock.sleep_until(clock.now() + TELL_AGAIN).await;
            }
        }
    }

    /// Tells every target the version of the pool map.
    pub async fn tell_map_version(&self, pool: &PoolState<E>) -> Result<(), Refusal> {
        self.tell_map_to(pool, pool.targets().ranks()).await.map_or(Ok(()), |(_, refusal)| Err(refusal))
    }

    /// The same, to these engines, some at a time. Returns those that have not taken it, and why one of them has not.
    async fn tell_map_to(&self, pool: &PoolState<E>, ranks: Vec<u32>) -> Option<(Vec<u32>, Refusal)> {
        let (mut left, mut why) = (Vec::new(), None);
        // Those that have a map get only its changes, which are small.
        let (updated, new): (Vec<u32>, Vec<u32>) =
            ranks.iter().partition(|rank| self.maps_told.borrow().contains_key(&(pool.uuid, **rank)));
        for some in [&updated[..]].into_iter().chain(new.chunks(ENGINES_AT_ONCE)) {
            let told =
                join_all(some.iter().map(|rank| self.tell_map_version_to(pool, *rank, &self.service.reach)))
                    .await;
            for (rank, told) in some.iter().zip(told) {
                if let Err(refusal) = told {
                    left.push(*rank);
                    why = Some(refusal);
                }
            }
        }
        Some((left, why?))
    }

    /// The same, to the targets of one engine. They lie together in the map.
    pub async fn tell_map_version_to(
        &self,
        pool: &PoolState<E>,
        rank: u32,
        reach: &Reach<E>,
    ) -> Result<(), Refusal> {
        match self.tell_map_changes(pool, rank, reach).await {
            // It has closed and opened the pool in between: now it gets the whole map.
            Err(refusal) if refusal.status == Status::STALE_MAP => {
                self.tell_map_changes(pool, rank, reach).await
            }
            told => told,
        }
    }

    /// Whether an engine has the newest map of a pool.
    pub fn knows_map(&self, pool: &PoolState<E>, rank: u32, life: Uuid) -> bool {
        let tables = pool.tables.borrow();
        let newest = MapTold { life, version: tables.map.version(), lost: tables.lost.len() };
        self.maps_told.borrow().get(&(pool.uuid, rank)) == Some(&newest)
    }

    async fn tell_map_changes(
        &self,
        pool: &PoolState<E>,
        rank: u32,
        reach: &Reach<E>,
    ) -> Result<(), Refusal> {
        let life = self.roster.engines.borrow().get(&rank).map(|member| member.join.life).unwrap_or_default();
        let place = (pool.uuid, rank);
        // What it has taken in this life it has still.
        let told = self.maps_told.borrow().get(&place).copied();
        let told = told.filter(|told| told.life == life).map_or(0, |told| told.version);
        let (version, lost, order, ids) = {
            let tables = pool.tables.borrow();
            let map = &tables.map;
            let is_lost = tables.lost.contains(&rank);
            let here: Vec<_> = map.targets_of(rank).filter(|_| !is_lost).collect();
            let first = here.first().map_or(0, |(_, ordinal)| *ordinal);
            let ids = here.into_iter().map(|(id, _)| id).collect();
            let (version, lost) = (map.version(), tables.lost.iter().copied().collect());
            let map = self.service.leadership.session.is_some().then(|| map.changes_since(told));
            let order = Order::MapVersion { pool: pool.uuid, version, first, map, lost };
            (version, tables.lost.len(), order, ids)
        };
        // A map that is not agreed on may never be: clients would ask for it in vain.
        pool.rdb.settled().await?;
        self.maps_told.borrow_mut().remove(&place);
        // Who is not there hears of it when he is taken in.
        if reach.to(ids).tell_those_there(order).await? {
            self.maps_told.borrow_mut().insert(place, MapTold { life, version, lost });
        }
        Ok(())
    }
}
