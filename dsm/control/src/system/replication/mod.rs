//! The leader's side of pools that have their own redundancy: it keeps their [tables](crate::table), and has engines do what these say.
//!
//! ```text
//! engines come and go ──► planner ── events ──► rows ── terms ──► orders to hosts
//! administrators      ──►    ▲                    ▲                      │
//!                            └──── reports ───────┴──────────────────────┘
//! ```
//!
//! # Invariants
//!
//! * A row is agreed on before an engine hears of it. So no write is acknowledged without a replica that the table has in sync.
//! * A term ends in the table only after it has ended at its primary, or with the lease of that engine.
//! * Routes and the pool map change in the same step as the rows.

use std::{
    cell::{Cell, RefCell, RefMut},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    pool_map::{PoolMap, StateChange, TargetId, TargetState},
    rpc::{
        hosting::{SessionReport, VpoolName},
        marks::Mark,
    },
};
use daos_xstream::{
    Address, Bug, Clock, Env, Time,
    rpc::Status,
    sync::{Notify, Semaphore},
};
use uuid::Uuid;

use super::{
    membership::{Nodes, Properties, Roster},
    register::Register,
    space::{Accounts, Cells},
};
use crate::{
    mirroring::Replication,
    pool_service::{Host, PoolService, Route, command::Command, state::PoolState},
    refusal::Refusal,
    table::{Event, Policy, Presence, Replica, Row, State},
};

mod engines;
mod floors;
mod forgotten;
mod inspection;
mod losses;
mod pardons;
mod planner;
mod questions;
mod requests;
mod reverts;
mod space;
mod strays;
mod terms;

pub use inspection::{BELIEVED_ROW, OVERWRITTEN_FORK};
pub use space::{keeps_reserve, largest_vpool, replica_counts, reserved_by};

/// Their rows and floors fit into one change of the metadata.
const EVENTS_AT_ONCE: usize = 512;
/// How long the failures of a replica count.
const SETBACKS_COUNT: Duration = Duration::from_secs(600);

/// How far the engines have done what a row says.
#[derive(Default)]
pub struct Progress {
    /// The last term whose primary this leader has brought to serve.
    served_term: u64,
    /// What that primary has heard of its secondaries.
    told: Option<terms::Told>,
    tasks: BTreeSet<terms::Task>,
    /// The last term that was told to close in order, and the engine that is to follow.
    closing: Option<(u64, Option<u32>)>,
    /// The last term has closed cleanly, and no other one has begun.
    pub has_closed_cleanly: bool,
    /// A term that has begun with all that the one before had acknowledged, also from memory.
    clean_term: u64,
    sessions: Vec<SessionReport>,
    /// By engine.
    setbacks: BTreeMap<u32, Setback>,
    /// The same.
    inspections: BTreeMap<u32, inspection::Inspection>,
    /// When a complete replica first answered, since a term has served.
    asking_since: Option<Time>,
    /// The incarnations whose replicas were known to be as far as the primary's when it was appointed.
    alike: Vec<Uuid>,
    /// All incarnations that ran then.
    present: Vec<Uuid>,
    /// The mark of a primary that has just opened.
    opened_at: Option<Mark>,
    /// The engines whose secondaries were in sync and are dropped, while no order has told the primary so.
    untold_drops: Vec<u32>,
    /// The removals of replicas that have nothing which the primary lacks.
    salvaged: BTreeSet<u64>,
}

/// Failures of one replica.
#[derive(Clone, Copy)]
struct Setback {
    /// A restart of the engine may have mended the cause.
    life: Uuid,
    count: u32,
    /// How often the count was cleared because the disk had recovered.
    pardons: u32,
    last: Time,
}

/// Carries the tables out. A new leader finds out again all that this knows beside the rows.
pub(super) struct Steering<E: Env> {
    service: Rc<PoolService<E>>,
    register: Rc<Register<E>>,
    roster: Rc<Roster<E>>,
    properties: Rc<Properties<E>>,
    nodes: Rc<Nodes<E>>,
    accounts: Rc<Accounts<E>>,
    cells: Rc<Cells<E>>,
    vpools: RefCell<BTreeMap<VpoolName, Progress>>,
    /// Engines that have asked to stop: their incarnation, and since when.
    stopping: RefCell<BTreeMap<u32, (Uuid, Time)>>,
    away_since: RefCell<BTreeMap<u32, Time>>,
    /// The system has the feature level for floors.
    has_floors: Cell<bool>,
    /// The ordinals that have gone back in pools without a table, by pool and engine.
    shares_behind: RefCell<BTreeMap<(Uuid, u32), Vec<u32>>>,
    /// The planner has begun.
    is_running: Cell<bool>,
    wake: Notify,
    /// Held by a request to revert a pool. Its repetition waits for the outcome.
    reverting: Rc<Semaphore>,
}

impl<E: Env> Steering<E> {
    pub fn new(
        service: &Rc<PoolService<E>>,
        register: &Rc<Register<E>>,
        roster: &Rc<Roster<E>>,
        properties: &Rc<Properties<E>>,
        nodes: &Rc<Nodes<E>>,
        accounts: &Rc<Accounts<E>>,
        cells: &Rc<Cells<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            service: service.clone(),
            register: register.clone(),
            roster: roster.clone(),
            properties: properties.clone(),
            nodes: nodes.clone(),
            accounts: accounts.clone(),
            cells: cells.clone(),
            vpools: RefCell::default(),
            stopping: RefCell::default(),
            away_since: RefCell::default(),
            has_floors: Cell::default(),
            shares_behind: RefCell::default(),
            is_running: Cell::default(),
            wake: Notify::default(),
            reverting: Semaphore::new(1),
        })
    }

    pub fn progress(&self, vpool: VpoolName) -> RefMut<'_, Progress> {
        RefMut::map(self.vpools.borrow_mut(), |vpools| vpools.entry(vpool).or_default())
    }

    /// Forgets a pool that is destroyed.
    pub fn forget(&self, pool: Uuid) {
        self.vpools.borrow_mut().retain(|vpool, _| vpool.pool != pool);
        self.shares_behind.borrow_mut().retain(|(other, _), _| *other != pool);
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

    fn presence(&self, rank: u32, delay: Duration) -> Result<Presence, Refusal> {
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
    fn published(&self, id: TargetId, primary: &Replica) -> Vec<Address> {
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

    fn note_setback(&self, vpool: VpoolName, engine: u32) {
        let (Some(life), now) = (self.roster.life_of(engine), self.service.env.clock().now()) else { return };
        let mut progress = self.progress(vpool);
        let before = progress
            .setbacks
            .get(&engine)
            .filter(|last| last.life == life && now.since(last.last) < SETBACKS_COUNT);
        let (count, pardons) = before.map_or((1, 0), |before| (before.count + 1, before.pardons));
        progress.setbacks.insert(engine, Setback { life, count, pardons, last: now });
        if count >= planner::UNFIT_AFTER {
            self.cells.note_failing(engine, life, now);
        }
    }

    /// Applies events to the rows of a pool; those that come late change nothing. The caller settles it.
    fn change_rows(&self, pool: &PoolState<E>, events: Vec<(u32, Event)>) -> Result<(), Refusal> {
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
            if row.primary().is_none() && self.service.env.planted(Bug::StaleHeir) {
                let stale = row.replicas.iter_mut().filter(|replica| replica.state == State::Stale);
                stale.for_each(|replica| replica.state = State::Former);
            }
            tracing::debug!(%vpool, ?event, ?row, "a vpool changes");
            if let (Event::Appoint { .. }, Some(primary)) = (&event, row.primary()) {
                let mut progress = self.progress(vpool);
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
                self.progress(vpool).salvaged.extend(row.on(engine).map(|replica| replica.number));
            }
            self.follow(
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
                Some(primary) => Some(self.published(target.id, primary)).filter(|there| !there.is_empty()),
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
    fn set_route(&self, pool: &PoolState<E>, ordinal: u32, is_planned: bool) {
        let (tables, vpool) = (pool.tables.borrow(), VpoolName { pool: pool.uuid, ordinal });
        let row = &tables.rows[ordinal as usize];
        let route = match row.serving() {
            Some(primary) if self.progress(vpool).served_term == primary.number => {
                Route::Served(self.host_of(vpool, primary))
            }
            Some(_) => Route::Starting,
            None if row.primary().is_some() || !is_planned => Route::Changing,
            None if row.kept().any(|replica| self.roster.is_unknown(replica.engine)) => Route::Changing,
            None if self.is_deciding(pool, vpool) => Route::Changing,
            None => Route::Unserved,
        };
        pool.routes.set(tables.map.targets()[ordinal as usize].id, route);
    }
}
