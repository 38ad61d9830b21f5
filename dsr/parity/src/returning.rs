//! An engine that was drained, or repaired elsewhere, gets its columns back. A new engine of a pool gets its share, and one outside of it is relieved.
//!
//! # Invariants
//!
//! * Only a region that lacks nothing moves a column home. The old one serves until the new one is whole.
//! * A move gives up as soon as the list of holders changes. So the repair of a lost disk begins at once.
//! * A column leaves only an engine that is no home of its region, or no engine of its pool. So no more moves than has to.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use daos_dsm::client::new_uuid;
use daos_dsm_base::refusal::Refusal;
use daos_dsr_service::Pace;
use daos_xstream::{Bug, Env, Time, rpc::Status};

use crate::{
    holders::Standing,
    region::{Column, Note, Region},
    tier::Tier,
};

/// Who has failed so often in a row is left alone for a rest, or until the list of holders changes.
const ATTEMPTS: u8 = 3;
/// The first rest, and the longest one. The time doubles with each.
const REST: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(300));

/// Why a column has not got home: an engine with a full disk, say, or a region that cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Engine(u32),
    Region(u64),
}

/// Moves that have failed.
#[derive(Default)]
pub struct Setbacks {
    counts: RefCell<BTreeMap<Cause, u8>>,
    /// When those that are left alone are tried again, and how often that was done.
    retry: Cell<(Option<Time>, u32)>,
}

impl Setbacks {
    pub fn forget(&self) {
        self.counts.take();
        self.retry.take();
    }

    /// Gives those that are left alone one more attempt, if that is due. Returns whether it was.
    pub fn expire(&self, now: Time) -> bool {
        let ((due, rounds), mut counts) = (self.retry.get(), self.counts.borrow_mut());
        if counts.values().all(|count| *count < ATTEMPTS) {
            return false;
        }
        let due = due.unwrap_or(now + REST.1.min(REST.0 * 2u32.saturating_pow(rounds)));
        if now < due {
            self.retry.set((Some(due), rounds));
            return false;
        }
        counts.values_mut().for_each(|count| *count = (*count).min(ATTEMPTS - 1));
        self.retry.set((None, rounds + 1));
        true
    }

    fn add(&self, cause: Cause, refusal: &Refusal) {
        *self.counts.borrow_mut().entry(cause).or_default() += 1;
        if self.are_too_many(cause) {
            tracing::warn!(?cause, error = refusal.message, "cells do not go back to their engine for now");
        }
    }

    fn are_too_many(&self, cause: Cause) -> bool {
        self.counts.borrow().get(&cause).is_some_and(|count| *count >= ATTEMPTS)
    }
}

/// Dice for a region, which fall the same way until this column of it is replaced.
fn turn_of(column: &Column) -> u64 {
    column.file.as_u64_pair().1
}

impl<E: Env> Tier<E> {
    /// The number of a column that can go home now, and the rank of that engine.
    pub fn way_home(&self, region: &Region) -> Option<(usize, u32)> {
        let (scope, note) = (self.scope(), region.note.borrow());
        let holders = scope.for_repairs(region.code);
        if (note.homes.is_empty() && note.columns.iter().all(|column| scope.own.has(column.rank)))
            || self.setbacks.are_too_many(Cause::Region(region.number))
            || note.columns.iter().any(|column| self.standing(region, column) != Standing::There)
            || !self.judge(&holders, region).1.is_empty()
            || self.site.env().planted(Bug::ForgottenHome)
        {
            return None;
        }
        let ranks: Vec<_> = note.columns.iter().map(|column| column.rank).collect();
        let is_fit = |rank| scope.own.has(rank) && !self.setbacks.are_too_many(Cause::Engine(rank));
        let way_in = || scope.own.way_in(region.code, &ranks, turn_of(note.columns.first()?), is_fit);
        holders.way_home(region.code, &ranks, &note.homes, is_fit).or_else(way_in)
    }

    /// Chooses the homes of a region again if its pool has grown. Its columns follow in the background.
    pub async fn spread(&self, region: &Region) -> Result<(), Refusal> {
        let (scope, columns) = (self.scope(), region.columns());
        let (count, known) = (scope.engines.len() as u32, region.note.borrow().engines);
        // The list may be older than the map, and lack the rack of a new engine.
        if columns.is_empty() || count <= known || !scope.engines.iter().all(|rank| scope.own.has(*rank)) {
            return Ok(());
        }
        let change = |note: &mut Note| {
            if known > 0 {
                if note.homes.is_empty() {
                    note.homes = columns.iter().map(|column| column.rank).collect();
                }
                scope.spread(region.code, &mut note.homes, known as usize, turn_of(&columns[0]));
            }
            note.engines = count;
        };
        Ok(self.note(region, change).await?)
    }

    /// Moves one column of a region home, if one can go. The region is due again then.
    pub async fn bring_home(
        &self,
        number: u64,
        pace: &Pace,
        gives_way: &impl Fn() -> bool,
    ) -> Result<(), Refusal> {
        self.in_service().await;
        let Some(region) = self.region(number) else { return Ok(()) };
        let Some((index, rank)) = self.way_home(&region) else { return Ok(()) };
        region.close();
        if region.is_claimed() || self.site.is_shunned(rank) {
            return Err(Refusal::new(
                Status::TRY_AGAIN,
                "it is being written, or that engine has just failed",
            ));
        }
        assert!(
            region.columns().iter().all(|column| column.rank != rank),
            "a column moves to an engine that has one of its region"
        );
        let storage = self.site.holders().all[&rank].storage;
        let column = Column { rank, storage, file: new_uuid(self.site.env()) };
        let moved = self.replace(&region, &[(index, column)], pace, gives_way).await;
        match &moved {
            Ok(()) => drop(self.setbacks.counts.borrow_mut().remove(&Cause::Engine(rank))),
            Err(_) if gives_way() => {}
            Err(refusal) if self.site.is_shunned(rank) => self.setbacks.add(Cause::Engine(rank), refusal),
            Err(refusal) => self.setbacks.add(Cause::Region(number), refusal),
        }
        moved
    }
}
