//! Engines as the hosts of replicas: whether they are there, and how orders and sessions reach a replica.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    pool_map::TargetId,
    rpc::{
        hosting::{HostOrder, Opening, SessionTo, VpoolName},
        target::Order,
    },
};
use daos_dsm_base::{
    engines::over_network,
    refusal::Refusal,
    replication::table::{Presence, Replica, Row, State},
};
use daos_xstream::{Address, Bug, Clock, Env, Time};
use uuid::Uuid;

use crate::{
    pool_service::{Host, PoolService, Reach, state::PoolState},
    system::{membership::Roster, register::Register},
};

/// One that is still there after this time is taken to stay.
const STOP_MAX: Duration = Duration::from_secs(30);
/// A leader that still has its majority so long after the last word of a shutdown goes on.
const SHUTDOWN_MAX: Duration = Duration::from_secs(4);

/// The engines, as hosts of replicas.
pub struct Hosts<E: Env> {
    service: Rc<PoolService<E>>,
    register: Rc<Register<E>>,
    roster: Rc<Roster<E>>,
    /// Engines that have asked to stop: their incarnation, and since when.
    stopping: RefCell<BTreeMap<u32, (Uuid, Time)>>,
    /// When an engine has first and last asked for a stop that takes the majority of the metadata.
    shutdown: Cell<Option<(Time, Time)>>,
    away_since: RefCell<BTreeMap<u32, Time>>,
}

impl<E: Env> Hosts<E> {
    pub(super) fn new(
        service: &Rc<PoolService<E>>,
        register: &Rc<Register<E>>,
        roster: &Rc<Roster<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            service: service.clone(),
            register: register.clone(),
            roster: roster.clone(),
            stopping: RefCell::default(),
            shutdown: Cell::default(),
            away_since: RefCell::default(),
        })
    }

    pub(super) fn presence(&self, rank: u32, delay: Duration) -> Result<Presence, Refusal> {
        let (now, mut away_since) = (self.service.env.clock().now(), self.away_since.borrow_mut());
        if let Some(life) = self.roster.life_of(rank) {
            away_since.remove(&rank);
            return Ok(Presence::In(life));
        }
        if self.roster.is_unknown(rank) {
            return Ok(Presence::Unknown);
        }
        let is_gone = now.since(*away_since.entry(rank).or_insert(now)) >= delay
            || self.roster.wishes.of(rank).is_unawaited
            || self.register.engines()?.get(&rank).is_some_and(Uuid::is_nil);
        Ok(if is_gone { Presence::Gone } else { Presence::Away })
    }

    /// For how long an engine has wanted to stop. In a shutdown all running engines count: none will serve, and each primary should close in order.
    pub fn stopping_for(&self, rank: u32) -> Option<Duration> {
        let with_all = self.roster.life_of(rank).and(self.shutdown_since());
        Some(
            self.service.env.clock().now().since(self.asked_to_stop(rank).into_iter().chain(with_all).min()?),
        )
    }

    fn asked_to_stop(&self, rank: u32) -> Option<Time> {
        let (life, since) = self.stopping.borrow().get(&rank).copied()?;
        let is_recent = self.service.env.clock().now().since(since) < STOP_MAX;
        (self.roster.life_of(rank) == Some(life) && is_recent).then_some(since)
    }

    /// The running engines that have asked to stop.
    pub fn asking_to_stop(&self) -> BTreeSet<u32> {
        self.stopping.borrow().keys().copied().filter(|rank| self.asked_to_stop(*rank).is_some()).collect()
    }

    fn shutdown_since(&self) -> Option<Time> {
        let (first, last) = self.shutdown.get()?;
        (self.service.env.clock().now().since(last) < SHUTDOWN_MAX).then_some(first)
    }

    /// Whether the engines that are stopping take the majority of the metadata with them.
    pub fn is_shutting_down(&self) -> bool {
        self.shutdown_since().is_some()
    }

    /// Notes that an incarnation has asked to stop, unless that is known.
    pub fn note_stopping(&self, rank: u32, life: Uuid) {
        if self.asked_to_stop(rank).is_none() {
            self.stopping.borrow_mut().insert(rank, (life, self.service.env.clock().now()));
        }
    }

    /// Notes that a stop takes the majority of the metadata.
    pub fn note_shutdown(&self) {
        let now = self.service.env.clock().now();
        self.shutdown.set(Some((self.shutdown_since().unwrap_or(now), now)));
    }

    /// The metadata keeps its majority after all.
    pub fn end_shutdown(&self) {
        self.shutdown.take();
    }

    /// Whether the engine of a replica has run ever since its term or session began.
    pub fn has_run(&self, replica: &Replica) -> bool {
        self.roster.life_of(replica.engine) == Some(replica.life)
    }

    /// The xstream of a replica. One of an upgraded pool has the number of its target, which its engine may not have.
    pub fn host_of(&self, vpool: VpoolName, replica: &Replica) -> Host {
        let xstreams = self
            .roster
            .engines
            .borrow()
            .get(&replica.engine)
            .map_or(u32::MAX, |member| member.join.targets.len() as u32);
        Host {
            xstream: TargetId { rank: replica.engine, index: replica.core % xstreams },
            vpool,
            term: replica.number,
        }
    }

    /// Addresses of the xstream of a replica, if its engine is there.
    fn addresses_of(&self, replica: &Replica) -> Vec<Address> {
        let engines = self.roster.engines.borrow();
        let member = engines.get(&replica.engine).filter(|member| member.is_in);
        member
            .and_then(|member| member.join.targets.get(replica.core as usize % member.join.targets.len()))
            .cloned()
            .unwrap_or_default()
    }

    /// Those of them that the map may name. A client takes a vpool for near if its home is, and a local address can lead to another
    /// engine there.
    pub(super) fn published(&self, id: TargetId, primary: &Replica) -> Vec<Address> {
        let (engines, mut addresses) = (self.roster.engines.borrow(), self.addresses_of(primary));
        if id.rank != primary.engine {
            let others = engines.iter().filter(|(rank, _)| **rank != primary.engine);
            let is_shared = |address: &Address| {
                others
                    .clone()
                    .any(|(_, member)| member.join.targets.iter().flatten().any(|other| other == address))
            };
            addresses.retain(|address| address.fabric() != "local" || !is_shared(address));
        }
        addresses
    }

    pub(super) fn if_running(&self, replica: &Replica) -> Option<SessionTo> {
        Some(self.session_to(&Replica { life: self.roster.life_of(replica.engine)?, ..*replica }))
    }

    /// The replicas that have files and get no writes.
    pub(super) fn to_consult(&self, row: &Row) -> Vec<SessionTo> {
        let idle = row
            .kept()
            .filter(|replica| matches!(replica.state, State::Stale | State::Behind | State::Damaged));
        idle.filter(|_| !self.service.env.planted(Bug::UnaskedReplica))
            .filter_map(|replica| self.if_running(replica))
            .collect()
    }

    /// The way to a secondary, if its engine is there.
    pub(super) fn session_to(&self, replica: &Replica) -> SessionTo {
        let is_there = self.roster.life_of(replica.engine) == Some(replica.life);
        SessionTo {
            session: replica.number,
            engine: replica.engine,
            life: replica.life,
            addresses: if is_there { over_network(&self.addresses_of(replica)) } else { Vec::new() },
            is_behind: replica.state == State::CatchingUp,
        }
    }

    /// What the primary of a row has to know to begin.
    pub fn opening(&self, id: TargetId, row: &Row, primary: &Replica, rd_fac: u8) -> Opening {
        let complete = row
            .replicas
            .iter()
            .filter(|replica| replica.state == State::Former && replica.engine != primary.engine)
            .filter(|_| !self.service.env.planted(Bug::ForgottenHeir));
        let siblings =
            self.roster.engines.borrow().get(&primary.engine).map(|member| member.join.targets.clone());
        Opening {
            id,
            rd_fac,
            siblings: siblings.unwrap_or_default().iter().map(|addresses| over_network(addresses)).collect(),
            secondaries: row.kept().count().saturating_sub(1) as u8,
            sessions: complete.filter_map(|replica| self.if_running(replica)).collect(),
            behind: self.to_consult(row),
            make: None,
        }
    }

    /// Has the xstream of a replica move its files to where vpools with a table lie, unless that was done.
    pub(super) async fn adopt(
        &self,
        reach: &Reach<E>,
        pool: &PoolState<E>,
        ordinal: u32,
        replica: &Replica,
    ) -> Result<(), Refusal> {
        if pool.tables.borrow().redundancy.is_some_and(|table| table.is_upgraded) {
            let id = pool.tables.borrow().map.targets()[ordinal as usize].id;
            reach
                .ask_host(self.host_of(VpoolName { pool: pool.uuid, ordinal }, replica), HostOrder::Adopt(id))
                .await?;
        }
        Ok(())
    }

    /// The same for all replicas of an engine that is being taken in. What it has besides is removed.
    pub async fn adopt_all(&self, reach: &Reach<E>, rank: u32) -> Result<(), Refusal> {
        for pool in self.service.pools.with_table() {
            if pool.tables.borrow().redundancy.is_none_or(|table| !table.is_upgraded) {
                continue;
            }
            let rows = pool.tables.borrow().rows.clone();
            pool.rdb.settled().await?;
            for (ordinal, replica) in
                (0..).zip(&rows).filter_map(|(ordinal, row)| Some((ordinal, row.on(rank)?)))
            {
                self.adopt(reach, &pool, ordinal, replica).await?;
            }
            reach.to(vec![TargetId { rank, index: 0 }]).tell(Order::SharesRemove { pool: pool.uuid }).await?;
        }
        Ok(())
    }
}
