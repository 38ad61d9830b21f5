//! Who holds cells, as the leader knows it.
//!
//! Each primary keeps its own account of where its cells lie, and repairs them. The leader only says which engines are there.
//!
//! # Invariants
//!
//! * A new leader hears all of this again. Only fault domains are stored: a rack that is away must still count.
//! * Vpools move between engines. So a count names its primaries and their terms, and is believed only if the tables have just these there.
//! * No drain ends, no stop is allowed and no storage is given up as harmless while a vpool that may have cells is not counted.
//!   Such a vpool is awaited for [`RETURN_MAX`] before a storage is given up, so that a failover is not reported as a loss.
//! * An engine is drained when all have said that it has none of their cells.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    client::new_uuid,
    rpc::{
        cells::{CellCount, CellHolder, CellState, Holders, HoldersAsked, Primaries},
        control::page,
        engine::procedure,
        hosting::VpoolName,
    },
};
use daos_dsm_base::{
    engines::over_network,
    refusal::Refusal,
    replication::table::{Row, State},
};
use daos_xstream::{Bug, Clock, Defect, Env, Time, rpc::Status};
use uuid::Uuid;

use crate::{
    pool_service::{PoolService, Route},
    system::{
        membership::{Properties, Roster, ranks},
        register::Register,
        several::Links,
    },
};

/// Bytes of holders in one answer.
const PAGE_BYTES: usize = 3 << 10;
/// The narrowest code has so many columns, each on another engine.
const WIDTH_MIN: usize = 3;

/// How long after an engine has left or joined its vpools may still come back by themselves. The `engine_timeout` adds to it.
const RETURN_MAX: Duration = Duration::from_secs(15);

/// A storage is given up at once although a vpool is about to be counted.
pub const HASTY_VERDICT: Defect = Defect::Named("hasty-verdict");

/// The pools whose encoded data depends on the storage of one engine.
pub struct Dependents {
    /// These lose data with it.
    pub losing: BTreeSet<Uuid>,
    /// These may: not all their cells could be counted.
    pub uncounted: BTreeSet<Uuid>,
}

/// What the counts have to cover, by the tables as they are now.
#[derive(Default)]
struct Census {
    /// By engine.
    primaries: BTreeMap<u32, Primaries>,
    /// Some vpool is between two primaries.
    is_changing: bool,
    /// Pools that may have cells, with a vpool that no engine can serve, and so none can count.
    unavailable: BTreeSet<Uuid>,
}

/// Asks the leader who holds cells. For the first xstream of an engine that serves.
pub async fn ask_for_holders<E: Env>(env: &E, asked: &HoldersAsked) -> Result<Holders, Refusal> {
    let links = env.locals().get::<Links<E>>().ok_or(Status::TRY_AGAIN)?;
    match links.system() {
        Some(system) => system.cells.cell_holders(asked).await,
        None => links.engines().ask_leader(procedure::HOLDERS, asked).await,
    }
}

/// What the leader has heard of cells.
pub struct Cells<E: Env> {
    service: Rc<PoolService<E>>,
    register: Rc<Register<E>>,
    roster: Rc<Roster<E>>,
    properties: Rc<Properties<E>>,
    /// The newest edition of the list, and that.
    list: RefCell<(Uuid, Vec<CellHolder>)>,
    /// What each engine has counted last, and by which edition.
    said: RefCell<BTreeMap<u32, (Uuid, CellCount)>>,
    /// Engines that are leaving, and were found to have no cell that anybody needs. Moves of vpools do not change that.
    /// With each the other engines that were away then: they may come back with a list by which it still takes cells.
    released: RefCell<BTreeMap<u32, Vec<u32>>>,
    /// Engines whose replicas fail again and again: in which incarnation, and since when.
    failing: RefCell<BTreeMap<u32, (Uuid, Time)>>,
    /// Those of them whose cells do not wait for the repair delay.
    unawaited: RefCell<BTreeSet<u32>>,
    /// When each was there last, and in which fault domain.
    seen: RefCell<BTreeMap<u32, (Time, Option<String>)>>,
    /// The incarnation of each that has joined, if any, and since when this leader knows that.
    lives: RefCell<BTreeMap<u32, (Option<Uuid>, Time)>>,
}

impl<E: Env> Cells<E> {
    pub fn new(
        service: &Rc<PoolService<E>>,
        register: &Rc<Register<E>>,
        roster: &Rc<Roster<E>>,
        properties: &Rc<Properties<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            service: service.clone(),
            register: register.clone(),
            roster: roster.clone(),
            properties: properties.clone(),
            list: RefCell::default(),
            said: RefCell::default(),
            released: RefCell::default(),
            failing: RefCell::default(),
            unawaited: RefCell::default(),
            seen: RefCell::default(),
            lives: RefCell::default(),
        })
    }

    /// Notes that a replica of this incarnation of an engine has failed too often.
    pub fn note_failing(&self, rank: u32, life: Uuid, now: Time) {
        self.failing.borrow_mut().entry(rank).or_insert((life, now));
    }

    /// Has the cells of the engines that are failing now repaired at once.
    pub fn give_up_failing(&self) {
        self.unawaited.replace(self.failing_engines().into_keys().collect());
    }

    /// Notes that the disk of an engine takes writes again.
    pub fn note_recovered(&self, rank: u32) {
        self.failing.borrow_mut().remove(&rank);
    }

    /// Answers an engine that is in.
    pub async fn cell_holders(&self, asked: &HoldersAsked) -> Result<Holders, Refusal> {
        if !self
            .roster
            .engines
            .borrow()
            .get(&asked.rank)
            .is_some_and(|member| member.is_in && member.join.life == asked.life)
        {
            return Err(Refusal::new(Status::TRY_AGAIN, "the engine has not joined"));
        }
        let is_destroyed = |pool: &Uuid| {
            self.register.is_buried(*pool)
                && !self.service.pools.served().contains_key(pool)
                && !self.service.pools.busy.borrow().contains_key(pool)
        };
        let destroyed: Vec<Uuid> = asked.pools.iter().copied().filter(is_destroyed).collect();
        self.list_cell_holders()?;
        if let Some(count) = &asked.count {
            self.said.borrow_mut().insert(asked.rank, (asked.edition, count.clone()));
            self.released
                .borrow_mut()
                .retain(|rank, _| !count.used.iter().flatten().any(|used| used == rank));
        }
        let (edition, (holders, more)) = {
            let (edition, list) = &*self.list.borrow();
            let news = list.iter().filter(|_| *edition != asked.edition).skip(asked.skip as usize);
            (*edition, page(news.cloned(), PAGE_BYTES))
        };
        if let Some(session) =
            self.service.leadership.session.as_ref().filter(|_| !destroyed.is_empty() || !holders.is_empty())
        {
            // A former leader does not know all pools. A storage that was given up may be back under the next one.
            session.settled().await?;
        }
        let has_tables = self.service.pools.served().values().any(|pool| pool.has_table());
        Ok(Holders { edition, holders, more, has_tables, destroyed })
    }

    /// Has all engines fetch the list again, and the paused pools with it.
    pub fn begin_edition(&self) {
        self.list.borrow_mut().0 = new_uuid(&self.service.env);
    }

    /// Brings the list up to date.
    pub fn list_cell_holders(&self) -> Result<(), Refusal> {
        let (now, engines, mut seen) =
            (self.service.env.clock().now(), self.roster.engines.borrow(), self.seen.borrow_mut());
        let (delay, failing) = (self.properties.repair_delay()?, self.failing_engines());
        let gone_back = self.roster.chronicle.lately_gone_back();
        let holder = |(&rank, &storage): (&u32, &Uuid)| {
            let join = engines.get(&rank).map(|member| &member.join);
            let targets = join.map(|join| join.targets.clone());
            let (last, fault_domain) = match seen.entry(rank) {
                Entry::Occupied(seen) => seen.into_mut(),
                Entry::Vacant(unseen) => {
                    let stored = self.register.fault_domain(rank)?;
                    unseen.insert((now, stored.filter(|_| !self.service.env.planted(Bug::ForgottenRack))))
                }
            };
            *last = if targets.is_some() { now } else { *last };
            *fault_domain = join.map(|join| join.fault_domain.clone()).or(fault_domain.take());
            self.note_life(rank, now);
            let wish = self.roster.wishes.of(rank);
            let useless_since = if targets.is_none() { Some(*last) } else { failing.get(&rank).copied() };
            let is_unawaited = wish.is_unawaited || self.unawaited.borrow().contains(&rank);
            let is_given_up = useless_since.is_some_and(|since| is_unawaited || now.since(since) >= delay);
            let targets = targets.iter().flatten().map(|addresses| over_network(addresses)).collect();
            Ok(CellHolder {
                rank,
                storage,
                fault_domain: fault_domain.clone().filter(|_| !wish.is_drained),
                targets,
                is_leaving: wish.is_drained || self.register.is_vacated(rank) || is_given_up,
                is_stopped: wish.is_stopped,
                lacks_drive_in: join
                    .filter(|join| join.drive_faults > Some(0) || gone_back.contains(&rank))
                    .map(|join| join.life),
            })
        };
        // Cells on an engine that is not listed would be waited for.
        let mut storages = (*self.register.engines()?).clone();
        storages.extend(self.register.removed()?.map(|rank| (rank, Uuid::nil())));
        let list = storages.iter().map(holder).collect::<Result<Vec<_>, Refusal>>()?;
        if list != self.list.borrow().1 {
            let is_leaving = |rank: &u32| list.iter().any(|holder| holder.rank == *rank && holder.is_leaving);
            self.released.borrow_mut().retain(|rank, _| is_leaving(rank));
            self.list.replace((new_uuid(&self.service.env), list));
        }
        Ok(())
    }

    fn note_life(&self, rank: u32, now: Time) {
        let (life, mut lives) = (self.roster.life_of(rank), self.lives.borrow_mut());
        if lives.get(&rank).is_none_or(|(known, _)| *known != life) {
            lives.insert(rank, (life, now));
        }
    }

    /// Engines that run, but whose replicas keep failing and none is in sync; and since when. Their cells are no better off.
    fn failing_engines(&self) -> BTreeMap<u32, Time> {
        let mut failing = self.failing.borrow_mut();
        failing.retain(|rank, (life, _)| {
            let is_sound = |row: &Row| {
                row.on(*rank).is_some_and(|replica| matches!(replica.state, State::Serving | State::InSync))
            };
            self.roster.life_of(*rank) == Some(*life)
                && !self
                    .service
                    .pools
                    .with_table()
                    .iter()
                    .any(|pool| pool.tables.borrow().rows.iter().any(is_sound))
                && !self.service.env.planted(Bug::EndlessWait)
        });
        self.unawaited.borrow_mut().retain(|rank| failing.contains_key(rank));
        failing.iter().map(|(rank, (_, since))| (*rank, *since)).collect()
    }

    fn census(&self) -> Census {
        let mut census = Census::default();
        for pool in self.service.pools.with_table() {
            let mut is_unavailable = false;
            for (ordinal, row) in (0..).zip(&pool.tables.borrow().rows).filter(|(_, row)| !row.is_lost()) {
                let vpool = VpoolName { pool: pool.uuid, ordinal };
                let primary = row.primary().filter(|primary| self.roster.life_of(primary.engine).is_some());
                let is_held = || {
                    pool.routes.of(pool.tables.borrow().map.targets()[ordinal as usize].id) == Route::Unserved
                };
                match primary {
                    Some(primary) => {
                        let there = census.primaries.entry(primary.engine).or_default();
                        *there = there.and(Primaries::one(vpool, primary.number));
                    }
                    None if self.roster.available(row).is_empty() || is_held() => is_unavailable = true,
                    None => census.is_changing = true,
                }
            }
            census
                .unavailable
                .extend((is_unavailable && self.may_have_cells(pool.uuid)).then_some(pool.uuid));
        }
        if self.service.env.planted(Bug::UncountedVpool) {
            let said = self.said.borrow();
            let primaries = said.iter().map(|(rank, (_, count))| (*rank, count.primaries)).collect();
            return Census { primaries, ..Census::default() };
        }
        census
    }

    /// Whether a pool may have cells, by what the holders have said.
    fn may_have_cells(&self, pool: Uuid) -> bool {
        let (said, edition) = (self.said.borrow(), self.list.borrow().0);
        let holds = |rank: &u32| {
            let (known, count) = said.get(rank)?;
            let holds = count.held.as_ref()?.contains(&pool);
            (holds || *known == edition || self.roster.life_of(*rank).is_none()).then_some(holds)
        };
        let answers: Vec<_> = self.register.engines().unwrap_or_default().keys().map(holds).collect();
        answers.contains(&Some(true)) || answers.iter().filter(|answer| answer.is_none()).count() >= WIDTH_MIN
    }

    /// The last counts of the engines that are in, and whether each covers just the primaries that are there now.
    fn counts(&self, census: &Census) -> BTreeMap<u32, (Uuid, CellCount, bool)> {
        let said = self.said.borrow();
        let count_of = |(rank, (edition, count)): (&u32, &(Uuid, CellCount))| {
            let is_complete = count.primaries == census.primaries.get(rank).copied().unwrap_or_default();
            self.roster.life_of(*rank).map(|_| (*rank, (*edition, count.clone(), is_complete)))
        };
        said.iter().filter_map(count_of).collect()
    }

    /// How the cells of each engine's primaries are. One that is away has none; one that has not said it yet is missing.
    pub fn cell_states(&self) -> BTreeMap<u32, CellState> {
        let (census, edition) = (self.census(), self.list.borrow().0);
        let counts = self.counts(&census);
        let is_uncounted = |rank: &u32| !counts.get(rank).is_some_and(|(.., is_complete)| *is_complete);
        let misses_some =
            census.is_changing || !census.unavailable.is_empty() || census.primaries.keys().any(is_uncounted);
        let state_of = |rank: u32| match counts.get(&rank) {
            Some((known, count, true)) if *known == edition && !misses_some => Some(count.state),
            Some((_, count, _)) => Some(count.state.in_doubt()),
            None => (!census.primaries.contains_key(&rank)).then(CellState::default),
        };
        let ranks = self.register.engines().unwrap_or_default();
        ranks.keys().filter_map(|rank| Some((*rank, state_of(*rank)?))).collect()
    }

    /// Refuses until the cells of each vpool that can be served were counted in its present term, and since the engines last changed.
    /// Returns the counts, and the pools that they do not cover.
    fn counted(&self) -> Result<(Vec<CellCount>, BTreeSet<Uuid>), Refusal> {
        self.list_cell_holders()?;
        let (census, edition) = (self.census(), self.list.borrow().0);
        let counts = self.counts(&census);
        let is_current = |(known, count, is_complete): &(Uuid, CellCount, bool)| {
            *is_complete && (*known == edition || count.state.bytes == 0)
        };
        let is_awaited =
            |rank: &u32| self.roster.life_of(*rank).is_some() && !counts.get(rank).is_some_and(is_current);
        let with_cells =
            counts.iter().filter(|(_, (_, count, _))| count.state.bytes > 0).map(|(rank, _)| rank);
        // Holders that have not spoken yet may show that a pool has no cells.
        let is_silent = |rank: &u32| {
            self.roster.life_of(*rank).is_some()
                && counts.get(rank).is_none_or(|(known, ..)| *known != edition)
        };
        if census.is_changing
            || census.primaries.keys().chain(with_cells).any(is_awaited)
            || (!census.unavailable.is_empty() && self.roster.engines.borrow().keys().any(is_silent))
        {
            return Err(Refusal::new(Status::TRY_AGAIN, "the engines are counting their cells"));
        }
        Ok((counts.into_values().map(|(_, count, _)| count).collect(), census.unavailable))
    }

    /// How many more engines encoded data can do without; `None` if there is none. Refuses while cells are being counted.
    pub fn cells_may_lose(&self) -> Result<Option<u8>, Refusal> {
        let (counts, unavailable) = self.counted()?;
        let unknown = (!unavailable.is_empty()).then_some(0);
        Ok(counts.iter().filter_map(|count| count.state.may_fail).chain(unknown).min())
    }

    /// The pools that lose data with the cells of an engine, or may. Refuses while cells are being counted, or may soon be.
    pub fn dependents_of(&self, holder: u32) -> Result<Dependents, Refusal> {
        let (counts, mut uncounted) = self.counted()?;
        for pool in self.service.pools.with_table().iter().filter(|pool| uncounted.contains(&pool.uuid)) {
            if let Some(rank) = self.awaited_engine(&pool.tables.borrow().rows, holder) {
                let text = format!(
                    "the encoded data of pool {} cannot be counted until engine {rank} serves again; start it, or try again in some seconds",
                    pool.name()
                );
                return Err(Refusal::new(Status::TRY_AGAIN, text));
            }
        }
        if counts.iter().any(|count| count.needed.is_none()) {
            uncounted.extend(self.service.pools.served().keys().filter(|pool| self.may_have_cells(**pool)));
        }
        let needed = counts.iter().flat_map(|count| count.needed.iter().flatten());
        let losing = needed.filter(|(rank, _)| *rank == holder).map(|(_, pool)| *pool).collect();
        Ok(Dependents { losing, uncounted })
    }

    /// An engine that has just left or joined, and may yet serve a vpool of these. None if one of them is lost with `holder` anyway.
    fn awaited_engine(&self, rows: &[Row], holder: u32) -> Option<u32> {
        let others = |row: &Row| {
            ranks(
                row.replicas.iter().filter(|replica| replica.state.is_complete() && replica.engine != holder),
            )
        };
        if rows.iter().any(|row| !row.is_lost() && others(row).is_empty())
            || self.service.env.has_defect(HASTY_VERDICT)
        {
            return None;
        }
        let (now, lives) = (self.service.env.clock().now(), self.lives.borrow());
        let patience = RETURN_MAX + self.roster.timeout.waited();
        let is_recent = |rank: &u32| lives.get(rank).is_some_and(|(_, since)| now.since(*since) < patience);
        let is_unserved =
            |row: &&Row| row.primary().is_none_or(|primary| self.roster.life_of(primary.engine).is_none());
        rows.iter().filter(is_unserved).flat_map(others).find(is_recent)
    }

    /// Whether an engine is leaving, and nobody needs a cell that it has.
    pub fn is_released(&self, holder: u32) -> bool {
        let is_leaving = |listed: &CellHolder| listed.rank == holder && listed.is_leaving;
        if self.list_cell_holders().is_err() || !self.list.borrow().1.iter().any(is_leaving) {
            return false;
        }
        let is_away = |rank: &u32| *rank != holder && self.roster.life_of(*rank).is_none();
        if self.released.borrow().get(&holder).is_some_and(|unasked| unasked.iter().all(is_away)) {
            return true;
        }
        let (census, edition) = (self.census(), self.list.borrow().0);
        let (counts, has_tables) = (self.counts(&census), !self.service.pools.with_table().is_empty());
        // An engine without primaries may get one. By then it has to know that this holder takes no cells.
        let lets_go = |rank: &u32| match counts.get(rank) {
            Some((known, count, is_complete)) if has_tables || count.state.bytes > 0 => {
                *is_complete
                    && *known == edition
                    && count.used.as_ref().is_some_and(|used| !used.contains(&holder))
            }
            _ => !has_tables || self.roster.life_of(*rank).is_none(),
        };
        let is_released = !census.is_changing
            && census.unavailable.is_empty()
            && self.roster.engines.borrow().keys().all(lets_go);
        let unasked = || self.list.borrow().1.iter().map(|listed| listed.rank).filter(is_away).collect();
        self.released.borrow_mut().extend(is_released.then(|| (holder, unasked())));
        is_released
    }
}
