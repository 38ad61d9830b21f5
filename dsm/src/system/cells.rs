//! Who holds cells, as the leader knows it.
//!
//! Each target keeps its own account of where its cells lie, and repairs them. The leader only says which engines are there.
//!
//! # Invariants
//!
//! * A new leader hears all of this again. Only fault domains are stored: a rack that is away must still count.
//! * An engine is drained when all have said that it has none of their cells.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
};

use daos_xstream::{Bug, Clock, Env, Time, rpc::Status};
use uuid::Uuid;

use super::{System, several::Links};
use crate::{
    client::new_uuid,
    engines::over_network,
    refusal::Refusal,
    rpc::{
        cells::{CellHolder, CellState, Holders, HoldersAsked},
        control::page,
        engine::procedure,
    },
    table::Row,
};

/// Bytes of holders in one answer.
const PAGE_BYTES: usize = 3 << 10;

/// What the leader has heard of cells.
#[derive(Default)]
pub struct Cells {
    /// The newest edition of the list, and that.
    list: RefCell<(Uuid, Vec<CellHolder>)>,
    /// What each engine has said last.
    said: RefCell<BTreeMap<u32, HoldersAsked>>,
    /// When each was there last, and in which fault domain.
    seen: RefCell<BTreeMap<u32, (Time, Option<String>)>>,
}

/// Asks the leader who holds cells. For the first xstream of an engine that serves.
pub async fn ask_for_holders<E: Env>(env: &E, asked: &HoldersAsked) -> Result<Holders, Refusal> {
    let links = env.locals().get::<Links<E>>().ok_or(Status::TRY_AGAIN)?;
    match links.system() {
        Some(system) => system.cell_holders(asked).await,
        None => links.engines().ask_leader(procedure::HOLDERS, asked).await,
    }
}

impl<E: Env> System<E> {
    /// Answers an engine that is in.
    pub(super) async fn cell_holders(&self, asked: &HoldersAsked) -> Result<Holders, Refusal> {
        if !self
            .engines
            .borrow()
            .get(&asked.rank)
            .is_some_and(|member| member.is_in && member.join.life == asked.life)
        {
            return Err(Refusal::new(Status::TRY_AGAIN, "the engine has not joined"));
        }
        let is_destroyed =
            |pool: &Uuid| !self.pools.borrow().contains_key(pool) && !self.busy.borrow().contains_key(pool);
        let destroyed: Vec<Uuid> = asked.pools.iter().copied().filter(is_destroyed).collect();
        if asked.state.is_some() {
            self.cells.said.borrow_mut().insert(asked.rank, asked.clone());
        }
        self.list_cell_holders()?;
        let (edition, (holders, more)) = {
            let (edition, list) = &*self.cells.list.borrow();
            let news = list.iter().filter(|_| *edition != asked.edition).skip(asked.skip as usize);
            (*edition, page(news.cloned(), PAGE_BYTES))
        };
        if let Some(session) = self.session.as_ref().filter(|_| !destroyed.is_empty() || !holders.is_empty())
        {
            // A former leader does not know all pools. A storage that was given up may be back under the next one.
            session.settled().await?;
        }
        Ok(Holders { edition, holders, more, is_stopped: self.wishes.of(asked.rank).is_stopped, destroyed })
    }

    /// Brings the list up to date.
    pub(super) fn list_cell_holders(&self) -> Result<(), Refusal> {
        let (now, engines, mut seen) =
            (self.env.clock().now(), self.engines.borrow(), self.cells.seen.borrow_mut());
        let delay = self.repair_delay()?;
        let holder = |(&rank, &storage): (&u32, &Uuid)| {
            let join = engines.get(&rank).map(|member| &member.join);
            let targets = join.map(|join| join.targets.clone());
            let (last, fault_domain) = match seen.entry(rank) {
                Entry::Occupied(seen) => seen.into_mut(),
                Entry::Vacant(unseen) => {
                    let stored = self.register.fault_domain(rank)?;
                    unseen.insert((now, stored.filter(|_| !self.env.planted(Bug::ForgottenRack))))
                }
            };
            *last = if targets.is_some() { now } else { *last };
            *fault_domain = join.map(|join| join.fault_domain.clone()).or(fault_domain.take());
            let wish = self.wishes.of(rank);
            let is_given_up = targets.is_none() && (wish.is_unawaited || now.since(*last) >= delay);
            let targets = targets.iter().flatten().map(|addresses| over_network(addresses)).collect();
            Ok(CellHolder {
                rank,
                storage,
                fault_domain: fault_domain.clone().filter(|_| !wish.is_drained),
                targets,
                is_leaving: wish.is_drained || is_given_up,
            })
        };
        let list = self.register.engines()?.iter().map(holder).collect::<Result<Vec<_>, Refusal>>()?;
        if list != self.cells.list.borrow().1 {
            self.cells.list.replace((new_uuid(&self.env), list));
        }
        Ok(())
    }

    /// How the cells of an engine's targets are.
    pub(super) fn cells_of(&self, rank: u32) -> Option<CellState> {
        let said = self.cells.said.borrow();
        let HoldersAsked { edition, state, .. } = said.get(&rank)?;
        state.map(|state| if *edition == self.cells.list.borrow().0 { state } else { state.in_doubt() })
    }

    /// Refuses while an engine that serves has not counted its cells since the engines last changed.
    pub(super) fn check_cells_counted(&self) -> Result<(), Refusal> {
        self.list_cell_holders()?;
        let (said, edition) = (self.cells.said.borrow(), self.cells.list.borrow().0);
        let has_counted =
            |said: &HoldersAsked| said.edition == edition || said.state.is_some_and(|state| state.bytes == 0);
        let is_awaited = |rank: &u32| self.serves_vpools(*rank) && !said.get(rank).is_some_and(has_counted);
        if self.engines.borrow().iter().any(|(rank, member)| member.is_in && is_awaited(rank)) {
            return Err(Refusal::new(Status::TRY_AGAIN, "the engines are counting their cells"));
        }
        Ok(())
    }

    /// The pools that lose data with the cells of an engine. Refuses while one that serves has not counted its own.
    pub(super) fn pools_needing(&self, holder: u32) -> Result<BTreeSet<Uuid>, Refusal> {
        self.check_cells_counted()?;
        let said = self.cells.said.borrow();
        let needed = said.values().flat_map(|said| &said.needed);
        Ok(needed.filter(|(rank, _)| *rank == holder).map(|(_, pool)| *pool).collect())
    }

    /// Whether nobody needs a cell that an engine has.
    pub(super) fn is_released(&self, holder: u32) -> bool {
        let (said, engines) = (self.cells.said.borrow(), self.register.engines().unwrap_or_default());
        let mut owners = engines.keys().filter(|rank| self.serves_vpools(**rank));
        owners.all(|rank| said.get(rank).is_some_and(|said| said.released.contains(&holder)))
    }

    /// Whether an engine has the primary of a vpool.
    fn serves_vpools(&self, rank: u32) -> bool {
        let is_there = |row: &Row| row.primary().is_some_and(|primary| primary.engine == rank);
        self.table_pools().iter().any(|pool| pool.tables.borrow().rows.iter().any(is_there))
    }
}
