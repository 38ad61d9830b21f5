//! Changes the replica sets of vpools: the rows of a [table](daos_dsm_base::replication::table), with the floors, routes and map that follow from them.
//!
//! # Invariants
//!
//! * A row is agreed on before an engine hears of it. So no write is acknowledged without a replica that the table has in sync.
//! * A term ends in the table only after it has ended at its primary, or with the lease of that engine.
//! * Routes and the pool map change in the same step as the rows.

use std::{collections::BTreeMap, rc::Rc};

use daos_dsm::{
    pool_map::{PoolMap, StateChange, TargetState},
    rpc::hosting::VpoolName,
};
use daos_dsm_base::{
    refusal::Refusal,
    replication::{
        mirroring::Replication,
        table::{Event, Policy, Replica, Row, State},
    },
};
use daos_xstream::{Bug, Env, rpc::Status, sync::Notify};
use uuid::Uuid;

use super::{hosts::Hosts, inspection::Inspector, tracker::Tracker};
use crate::{
    pool_service::{PoolService, Route, command::Command, state::PoolState},
    system::membership::Roster,
};

/// Their rows and floors fit into one change of the metadata.
const EVENTS_AT_ONCE: usize = 512;

pub(super) fn row_of<E: Env>(pool: &PoolState<E>, vpool: VpoolName) -> Row {
    pool.tables.borrow().rows[vpool.ordinal as usize].clone()
}

/// Applies events to the replica sets of vpools.
pub struct ReplicaSets<E: Env> {
    service: Rc<PoolService<E>>,
    roster: Rc<Roster<E>>,
    hosts: Rc<Hosts<E>>,
    tracker: Rc<Tracker<E>>,
    inspector: Rc<Inspector<E>>,
    /// Told when the planner has something new to look at.
    pub(super) wake: Notify,
}

impl<E: Env> ReplicaSets<E> {
    pub(super) fn new(
        service: &Rc<PoolService<E>>,
        roster: &Rc<Roster<E>>,
        hosts: &Rc<Hosts<E>>,
        tracker: &Rc<Tracker<E>>,
        inspector: &Rc<Inspector<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            service: service.clone(),
            roster: roster.clone(),
            hosts: hosts.clone(),
            tracker: tracker.clone(),
            inspector: inspector.clone(),
            wake: Notify::default(),
        })
    }

    pub fn policy(&self) -> Result<Rc<dyn Policy>, Refusal> {
        let text = "this engine is alone; rd_fac takes a system of several engines (mgmt_svc_replicas in the server files)";
        let replication = self
            .service
            .env
            .locals()
            .get::<Replication>()
            .filter(|_| self.service.leadership.session.is_some());
        Ok(replication.ok_or_else(|| Refusal::new(Status::INVALID, text))?.policy.clone())
    }

    /// Applies events to the rows of a pool; those that come late change nothing. The caller settles it.
    pub(super) fn change_rows(&self, pool: &PoolState<E>, events: Vec<(u32, Event)>) -> Result<(), Refusal> {
        if !self.service.pools.served().contains_key(&pool.uuid) {
            return Err(Refusal::new(Status::NOT_FOUND, "the pool was destroyed"));
        }
        if events.len() > EVENTS_AT_ONCE {
            return events.chunks(EVENTS_AT_ONCE).try_for_each(|some| self.change_rows(pool, some.to_vec()));
        }
        let (policy, mut changed) = (self.policy()?, BTreeMap::<u32, Row>::new());
        let mut floors = BTreeMap::new();
        for (ordinal, event) in events {
            let (tables, vpool) = (pool.tables.borrow(), VpoolName { pool: pool.uuid, ordinal });
            let before = changed.get(&ordinal).unwrap_or(&tables.rows[ordinal as usize]);
            if let Event::Dropped(session) = event
                && before
                    .replicas
                    .iter()
                    .any(|replica| (replica.number, replica.state) == (session, State::InSync))
                && self.service.env.planted(Bug::UnrecordedDrop)
            {
                continue;
            }
            let Some(mut row) = policy.apply(before, &event) else { continue };
            assert!(row.revision > before.revision, "each change of {vpool} raises its revision: {event:?}");
            if row.primary().is_none() && self.service.env.planted(Bug::StaleHeir) {
                let stale = row.replicas.iter_mut().filter(|replica| replica.state == State::Stale);
                stale.for_each(|replica| replica.state = State::Former);
            }
            tracing::debug!(%vpool, ?event, ?row, "a vpool changes");
            if let (Event::Appoint { .. }, Some(primary)) = (&event, row.primary()) {
                assert!(
                    before.primary().is_none() && primary.number > before.revision,
                    "a term of {vpool} begins after the last one has ended, with a higher number"
                );
                assert_eq!(
                    self.roster.life_of(primary.engine),
                    Some(primary.life),
                    "a term of {vpool} goes to an incarnation that has joined"
                );
                let mut progress = self.tracker.progress(vpool);
                if std::mem::take(&mut progress.has_closed_cleanly) {
                    progress.clean_term = primary.number;
                }
                (progress.told, progress.sessions) = (None, Vec::new());
            }
            // The resync of the replica that replaces it has had this one to ask, or it never had files.
            if let Event::Remove(engine) = event
                && before.on(engine).is_some_and(|replica| {
                    replica.state == State::InSync
                        || (replica.state, replica.life) == (State::Empty, Uuid::nil())
                })
            {
                self.tracker.progress(vpool).salvaged.extend(row.on(engine).map(|replica| replica.number));
            }
            self.inspector.follow(
                vpool,
                floors.entry(ordinal).or_insert_with(|| pool.floor(ordinal)),
                (before, &row),
                &event,
            );
            changed.insert(ordinal, row);
        }
        if changed.is_empty() {
            return Ok(());
        }
        let (map, ordinals) = (self.map_after(pool, &changed)?, changed.keys().copied().collect::<Vec<_>>());
        let floors = floors.into_iter().filter(|(ordinal, floor)| *floor != pool.floor(*ordinal)).collect();
        pool.apply(
            &Command::Rows { rows: changed.into_iter().collect(), floors, map },
            &self.service.leadership.config.limits,
        )?;
        ordinals.into_iter().for_each(|ordinal| self.set_route(pool, ordinal, false));
        self.wake.notify_one();
        Ok(())
    }

    /// The map that fits these rows, if it is another one.
    fn map_after(&self, pool: &PoolState<E>, rows: &BTreeMap<u32, Row>) -> Result<Option<PoolMap>, Refusal> {
        let (tables, mut after) = (pool.tables.borrow(), None::<PoolMap>);
        for (ordinal, row) in rows {
            let target = &tables.map.targets()[*ordinal as usize];
            let can_serve = |replica: &Replica| {
                replica.state.is_complete() && self.roster.life_of(replica.engine).is_some()
            };
            let addresses = match row.serving() {
                Some(primary) => {
                    Some(self.hosts.published(target.id, primary)).filter(|there| !there.is_empty())
                }
                None => row.is_lost().then(Vec::new),
            };
            let is_restarted = |primary: &Replica| {
                let before = tables.rows[*ordinal as usize].on(primary.engine);
                before.is_some_and(|before| !before.life.is_nil() && before.life != primary.life)
            };
            if row.primary().is_some_and(is_restarted) {
                after.get_or_insert_with(|| tables.map.clone()).renew(*ordinal);
            }
            let changes = match target.state {
                TargetState::Down if row.serving().is_some() => {
                    &[StateChange::Reintegrate, StateChange::Filled][..]
                }
                TargetState::UpIn if row.primary().is_none() && !row.replicas.iter().any(can_serve) => {
                    &[StateChange::Exclude]
                }
                _ => &[],
            };
            if let Some(addresses) = addresses.filter(|addresses| *addresses != target.addresses) {
                after.get_or_insert_with(|| tables.map.clone()).set_addresses(target.id, &addresses)?;
            }
            for change in changes {
                after.get_or_insert_with(|| tables.map.clone()).change(target.id, *change)?;
            }
        }
        Ok(after)
    }

    /// `is_planned`: the planner has appointed a primary if it could.
    pub(super) fn set_route(&self, pool: &PoolState<E>, ordinal: u32, is_planned: bool) {
        let (tables, vpool) = (pool.tables.borrow(), VpoolName { pool: pool.uuid, ordinal });
        let row = &tables.rows[ordinal as usize];
        let route = match row.serving() {
            Some(primary) if self.tracker.progress(vpool).served_term == primary.number => {
                Route::Served(self.hosts.host_of(vpool, primary))
            }
            Some(_) => Route::Starting,
            None if row.primary().is_some() || !is_planned => Route::Changing,
            None if row.kept().any(|replica| self.roster.is_unknown(replica.engine)) => Route::Changing,
            None if self.inspector.is_deciding(pool, vpool) => Route::Changing,
            None => Route::Unserved,
        };
        pool.routes.set(tables.map.targets()[ordinal as usize].id, route);
    }

    /// Has dropped secondaries that have missed no write take the place of replicas that cannot serve. Returns whether there are any.
    pub(super) fn choose_equal_replicas(&self, pool: &PoolState<E>) -> Result<bool, Refusal> {
        let choice = |(ordinal, row): (u32, &Row)| {
            Some((
                ordinal,
                Event::Choose(self.inspector.stand_by(pool, VpoolName { pool: pool.uuid, ordinal }, row)?),
            ))
        };
        let events: Vec<_> = (0..).zip(&pool.tables.borrow().rows).filter_map(choice).collect();
        let has_any = !events.is_empty();
        self.change_rows(pool, events).map(|()| has_any)
    }

    /// The vpools whose only complete replica is on this engine, each with the engine of a secondary that can take over all the same.
    fn only_on(&self, pool: &PoolState<E>, rank: u32) -> Vec<(u32, Option<u32>)> {
        let if_only = |(ordinal, row): (u32, &Row)| {
            let complete = row.replicas.iter().filter(|replica| replica.state.is_complete());
            let equal = || self.inspector.equal_replica(pool, VpoolName { pool: pool.uuid, ordinal }, row);
            complete.map(|replica| replica.engine).eq([rank]).then(|| (ordinal, equal()))
        };
        (0..).zip(&pool.tables.borrow().rows).filter_map(if_only).collect()
    }

    /// Whether a pool would lose a vpool with the storage of an engine.
    pub fn would_lose(&self, pool: &PoolState<E>, rank: u32) -> bool {
        self.only_on(pool, rank).iter().any(|(_, equal)| equal.is_none())
    }

    /// Whether an engine may have the last usable replica of a vpool. Replicas on absent engines may be lost, too.
    pub fn may_need(&self, pool: &PoolState<E>, rank: u32) -> bool {
        let is_needed = |(ordinal, row): (u32, &Row)| {
            let vpool = VpoolName { pool: pool.uuid, ordinal };
            let stands_in = |replica: &Replica| {
                replica.engine != rank && self.inspector.is_usable(pool, vpool, row, replica)
            };
            row.on(rank).is_some_and(|own| !matches!(own.state, State::Empty | State::Leaving))
                && !row.replicas.iter().any(stands_in)
                && self.inspector.equal_replica(pool, vpool, row).is_none()
        };
        (0..).zip(&pool.tables.borrow().rows).any(is_needed)
    }

    /// Forgets the replicas of an engine whose storage is given up.
    pub fn give_up_replicas(&self, pool: &PoolState<E>, rank: u32) -> Result<(), Refusal> {
        let choices = self.only_on(pool, rank).into_iter();
        let choices = choices.filter_map(|(ordinal, equal)| Some((ordinal, Event::Choose(equal?))));
        let count = pool.tables.borrow().rows.len() as u32;
        self.change_rows(
            pool,
            choices.chain((0..count).map(|ordinal| (ordinal, Event::GivenUp(rank)))).collect(),
        )
    }
}
