//! Engines that an administrator excludes, or whose storage is given up.

use std::{collections::BTreeSet, rc::Rc};

use daos_dsm::rpc::members::{Drain, EventKind, MembersExclude};
use daos_dsm_base::{refusal::Refusal, replication::table::Row};
use daos_xstream::{Clock, Env, rpc::Status};
use uuid::Uuid;

use super::{
    leaving::LOOK_INTERVAL,
    roster::{Roster, Wish},
};
use crate::{
    pool_service::{PoolService, command::Command, state::PoolState},
    system::{
        pools::Maps,
        register::Register,
        replication::Steering,
        seats::Seats,
        space::{Accounts, Cells, Dependents},
    },
};

/// Pools that one refusal names.
const POOLS_NAMED: usize = 8;

/// Refuses to give an engine up if these pools may need its storage.
fn unless_any_at_stake(rank: u32, pools: &[String]) -> Result<(), Refusal> {
    if pools.is_empty() {
        return Ok(());
    }
    let more = if pools.len() > POOLS_NAMED { ", ..." } else { "" };
    let text = format!(
        "nothing was changed: pool {}{more} would lose data that no running engine has; start engine {rank} and all others \
         if their disks are intact, or give that data up for good: dmg system replace --force {rank}",
        pools[..pools.len().min(POOLS_NAMED)].join(", ")
    );
    Err(Refusal::new(Status::NOT_EMPTY, text))
}

/// Takes engines out of service for administrators: stops, drains, exclusions and replacements.
pub struct Maintenance<E: Env> {
    pub service: Rc<PoolService<E>>,
    pub register: Rc<Register<E>>,
    pub roster: Rc<Roster<E>>,
    pub seats: Rc<Seats<E>>,
    pub maps: Rc<Maps<E>>,
    pub accounts: Rc<Accounts<E>>,
    pub cells: Rc<Cells<E>>,
    pub steering: Rc<Steering<E>>,
}

impl<E: Env> Maintenance<E> {
    /// Takes engines out of service, or lets them in again. Returns when those that are out serve nobody.
    pub async fn exclude(&self, request: &MembersExclude, number: u64) -> Result<(), Refusal> {
        let Some(session) = &self.service.leadership.session else {
            let text = "this engine is alone; dmg system stop takes it out of service";
            return Err(Refusal::new(Status::INVALID, text));
        };
        self.service.admission.change_system_once(number, || self.set_excluded(request))?;
        session.settled().await?;
        // Somebody may let them in again meanwhile.
        let may_serve = |rank: &u32| {
            let is_there = match *rank == self.service.leadership.config.rank {
                true => self.roster.engines.borrow().contains_key(rank),
                false => !self.service.reach.is_out(*rank),
            };
            is_there && self.roster.is_excluded(*rank)
        };
        let clock = self.service.env.clock();
        while request.is_out && !session.is_over() && request.ranks.iter().any(may_serve) {
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
        }
        session.settled().await
    }

    fn set_excluded(&self, request: &MembersExclude) -> Result<(), Refusal> {
        self.roster.check_known(&request.ranks)?;
        for rank in &request.ranks {
            let changed = {
                let excluded = &mut self.service.reach.excluded.borrow_mut();
                if request.is_out { excluded.insert(*rank) } else { excluded.remove(rank) }
            };
            if changed {
                self.register.exclude(*rank, request.is_out)?;
                self.roster
                    .chronicle
                    .note(if request.is_out { EventKind::Excluded } else { EventKind::Readmitted }, *rank);
            }
        }
        Ok(())
    }

    /// The pools that have lost something with the storage of a rank, if that is given up already.
    fn reported_losses(&self, rank: u32) -> Result<BTreeSet<Uuid>, Refusal> {
        if !self.register.engines()?.get(&rank).is_some_and(Uuid::is_nil) {
            return Ok(BTreeSet::new());
        }
        // Without a record, any lost vpool may have been on it.
        let with_lost_vpools = || {
            let pools = self.service.pools.with_table().into_iter();
            pools
                .filter(|pool| pool.tables.borrow().rows.iter().any(Row::is_lost))
                .map(|pool| pool.uuid)
                .collect()
        };
        Ok(self.register.losses()?.remove(&rank).unwrap_or_else(with_lost_vpools))
    }

    /// Gives up the storage of an engine for lost: an empty one may take its rank. Returns how many pools have lost something.
    /// Without `force` it refuses to lose anything.
    pub async fn give_up(&self, rank: u32, force: bool, number: u64) -> Result<u32, Refusal> {
        let Some(session) = &self.service.leadership.session else {
            let text = "this engine is alone: format its storage anew, and nothing is left of its pools";
            return Err(Refusal::new(Status::INVALID, text));
        };
        if let Some(count) = self.service.admission.system_outcome(number)? {
            // Another storage may have taken the rank since then.
            session.settled().await?;
            return Ok(count as u32);
        }
        self.roster.check_known(&[rank])?;
        // The leader's own rank has another storage after all its drives were replaced.
        let is_own = self.register.engines()?.get(&rank) == Some(&self.service.leadership.config.storage);
        if is_own || self.roster.engines.borrow().contains_key(&rank) || !self.service.reach.is_missed(rank) {
            let text = format!(
                "engine {rank} is there, or was until a moment ago; stop it first if its storage is to be given up"
            );
            return Err(Refusal::new(Status::IN_USE, text));
        }
        let Dependents { losing, uncounted } = self.cells.dependents_of(rank)?;
        let reported = self.reported_losses(rank)?;
        let is_drained = matches!(self.drain_of(rank), Some(Drain::Done { .. }));
        let (mut poorer, mut doubtful) = (Vec::new(), Vec::new());
        let pools: Vec<_> = self.service.pools.served().values().cloned().collect();
        let loses_vpool = |pool: &PoolState<E>| match pool.has_table() {
            true => self.steering.sets.would_lose(pool, rank),
            false => pool.tables.borrow().map.targets_of(rank).next().is_some(),
        };
        let is_at_stake = |pool: &&Rc<PoolState<E>>| {
            loses_vpool(pool)
                || self.steering.sets.may_need(pool, rank)
                || losing.contains(&pool.uuid)
                || uncounted.contains(&pool.uuid)
        };
        if !force && self.register.engines()?.get(&rank).is_some_and(|storage| !storage.is_nil()) {
            unless_any_at_stake(
                rank,
                &Vec::from_iter(pools.iter().filter(is_at_stake).map(|pool| pool.name())),
            )?;
        }
        for pool in pools {
            let has_lost = loses_vpool(&pool);
            if pool.has_table() {
                self.steering.sets.give_up_replicas(&pool, rank)?;
            } else if has_lost {
                pool.apply(&Command::Lose { rank }, &self.service.leadership.config.limits)?;
            }
            if has_lost || losing.contains(&pool.uuid) || reported.contains(&pool.uuid) {
                poorer.push(pool);
            } else if uncounted.contains(&pool.uuid) {
                doubtful.push(pool.name());
                poorer.push(pool);
            }
        }
        self.register.note_losses(rank, &poorer.iter().map(|pool| pool.uuid).collect())?;
        self.register.note_vacated(rank, is_drained && poorer.is_empty())?;
        self.register.give_up(rank)?;
        self.roster.raise_feature_level()?;
        // Whoever takes its place is wanted.
        self.roster.wish(rank, |wish| Wish { is_drained: false, ..wish })?;
        if self.service.reach.excluded.borrow_mut().remove(&rank) {
            self.register.exclude(rank, false)?;
        }
        self.roster.chronicle.note(
            if poorer.is_empty() && !self.service.pools.with_table().is_empty() {
                EventKind::Replaced
            } else {
                EventKind::GivenUp
            },
            rank,
        );
        if !doubtful.is_empty() {
            let text = format!(
                "some encoded data could not be counted when engine {rank} was given up, and may be intact; start all other engines, \
                 and run daos filesystem verify before you destroy pool {}",
                doubtful.join(", ")
            );
            self.roster.chronicle.notify(rank, "Uncounted", &text);
        }
        self.service.admission.log_system_request(number, poorer.len() as u64)?;
        session.settled().await?;
        // What waited for it waits for nobody now.
        self.service.containers.take_up_what_waits();
        let count = poorer.len() as u32;
        poorer.retain(|pool| !pool.has_table());
        self.maps.tell_soon(poorer);
        Ok(count)
    }
}
