//! Moves of replicas: to engines that have too few, out of fault domains that they share, and out of the way of a repair.
//!
//! Vpools that were made together fill alike. So each generation is spread evenly by its count, and no bytes are measured.
//!
//! # Invariants
//!
//! * Each move makes the loads more even, or a vpool safer, or room for a repair. So moves come to an end.
//! * Nothing moves while an engine is expected back, or a vpool lacks a replica that could be made.

use std::collections::{BTreeMap, BTreeSet};

use daos_dsm_base::replication::table::{Event, Presence, Replica, State};

use super::{
    places::domains_shared,
    round::{Placer, per_target},
};

impl Placer {
    pub fn balance_replicas(&mut self) {
        let is_settled = |rank: &u32| self.is_up(*rank) || self.engine(*rank).presence == Presence::Gone;
        let is_calm = |ordinal: usize| {
            let row = self.row(ordinal);
            row.is_lost()
                || (row.serving().is_some()
                    && self.staying(ordinal).all(|replica| replica.state.is_complete()))
        };
        if self.view.is_paused || !self.view.engines.keys().all(is_settled) || !self.ordinals().all(is_calm) {
            return;
        }
        if let Some((ordinal, from, to)) = self.move_that_makes_room() {
            return self.move_replica(ordinal, from, to);
        }
        self.spread_over_domains();
        (0..self.view.generations.len()).for_each(|generation| self.even_out(generation));
    }

    /// Whether a vpool has its replicas, and nothing else.
    fn can_move(&self, ordinal: usize) -> bool {
        self.steady_primary(ordinal).is_some() && self.staying(ordinal).count() == self.wanted(ordinal)
    }

    fn move_replica(&mut self, ordinal: usize, from: u32, to: u32) {
        let shared = self.shared(ordinal, from, None);
        self.change(ordinal, Event::Retire(from));
        self.add(ordinal, to);
        assert!(
            self.staying(ordinal).count() == self.wanted(ordinal) && self.shared(ordinal, to, None) <= shared,
            "a move from engine {from} to {to} makes a vpool less safe: {:?}",
            self.row(ordinal)
        );
    }

    /// A repair is stuck if only engines that have the vpool already have room. Another vpool then moves there from a full engine.
    /// Returns that vpool, and the engines from and to which it moves.
    fn move_that_makes_room(&self) -> Option<(usize, u32, u32)> {
        let lacks = |ordinal: &usize| {
            self.steady_primary(*ordinal).is_some() && self.staying(*ordinal).count() < self.wanted(*ordinal)
        };
        let lacking: Vec<usize> = self.ordinals().filter(lacks).collect();
        let is_needed = |rank: u32| {
            lacking
                .iter()
                .any(|ordinal| self.row(*ordinal).on(rank).is_none() && !self.is_barred(*ordinal, rank))
        };
        let frees_room = |replica: &Replica| {
            (replica.is_retiring || replica.state == State::Leaving) && is_needed(replica.engine)
        };
        if lacking.is_empty() || self.view.rows.iter().flat_map(|row| &row.replicas).any(frees_room) {
            return None;
        }
        self.takers().find_map(|to| {
            let mut movable = self.ordinals().filter(|ordinal| self.can_move(*ordinal));
            movable.find_map(|ordinal| {
                let mut engines = self.staying(ordinal).map(|replica| replica.engine);
                Some((ordinal, engines.find(|from| self.fits(ordinal, *from, to) && is_needed(*from))?, to))
            })
        })
    }

    /// Whether the replica on one engine can move to another, and leave its vpool as safe as it is.
    fn fits(&self, ordinal: usize, from: u32, to: u32) -> bool {
        self.row(ordinal).on(from).is_some_and(|replica| replica.state.is_complete() && !replica.is_retiring)
            && self.can_take(ordinal, to)
            && self.shared(ordinal, to, Some(from)) <= self.shared(ordinal, from, None)
    }

    fn spread_over_domains(&mut self) {
        // For each depth, one engine with room from each fault domain.
        let mut domains = BTreeMap::<usize, Vec<u32>>::new();
        for ordinal in self.ordinals().filter(|ordinal| self.can_move(*ordinal)).collect::<Vec<_>>() {
            let crowded = self.staying(ordinal).map(|replica| {
                (self.shared(ordinal, replica.engine, None), !replica.state.is_primary(), replica.engine)
            });
            let Some((shared @ 1.., _, from)) = crowded.max() else { continue };
            // Most vpools that share a domain have no other, and that is seen without a look at each engine.
            let domains = domains.entry(shared).or_insert_with(|| self.one_taker_of_each_domain(shared));
            let path = |rank: u32| self.engine(rank).fault_domain.as_str();
            let is_unused = |rank: &u32| {
                self.staying(ordinal)
                    .all(|replica| domains_shared(path(*rank), path(replica.engine)) < shared)
            };
            if domains.iter().any(is_unused)
                && let Some(to) = self
                    .best_place(ordinal, Some(from))
                    .filter(|to| self.shared(ordinal, *to, Some(from)) < shared)
            {
                self.move_replica(ordinal, from, to);
            }
        }
    }

    fn one_taker_of_each_domain(&self, depth: usize) -> Vec<u32> {
        let domain = |rank: u32| Vec::from_iter(self.engine(rank).fault_domain.split('/').take(depth));
        BTreeMap::from_iter(self.takers().map(|rank| (domain(rank), rank))).into_values().collect()
    }

    fn even_out(&mut self, generation: usize) {
        let mut open: BTreeSet<u32> = self.takers().collect();
        let mut movable: Option<BTreeMap<u32, Vec<usize>>> = None;
        loop {
            // The load of an engine with so many replicas more.
            let load = |rank: u32, more: u32| {
                let (replicas, engine) = (&self.loads[&rank].replicas, self.engine(rank));
                (
                    per_target(replicas[generation] + more, engine),
                    per_target(replicas.iter().sum::<u32>() + more, engine),
                )
            };
            let Some(to) = open.iter().copied().min_by_key(|rank| load(*rank, 1)) else { return };
            let mut fuller: Vec<u32> =
                self.view.engines.keys().copied().filter(|rank| load(*rank, 0).0 > load(to, 1).0).collect();
            if fuller.is_empty() {
                return;
            }
            fuller.sort_by_key(|rank| std::cmp::Reverse(load(*rank, 0)));
            let movable = movable.get_or_insert_with(|| self.movable(generation));
            let best_of = |from: &u32| {
                let fits = |ordinal: &&usize| self.fits(**ordinal, *from, to);
                let cost = |ordinal: &&usize| {
                    let (home, row) = (self.view.homes[**ordinal].rank, self.row(**ordinal));
                    let source = row.primary().map_or(home, |primary| primary.engine);
                    let shares = self.loads[&source].secondaries.get(&to).copied().unwrap_or_default();
                    (
                        home != to,
                        home == *from,
                        self.excess_partners(**ordinal, to, Some(*from)),
                        source == *from,
                        shares,
                    )
                };
                Some((*movable.get(from)?.iter().filter(fits).min_by_key(cost)?, *from))
            };
            match fuller.iter().find_map(best_of) {
                Some((ordinal, from)) => self.move_replica(ordinal, from, to),
                None => drop(open.remove(&to)),
            }
        }
    }

    /// The vpools of a generation that can move, by the engines of their replicas.
    fn movable(&self, generation: usize) -> BTreeMap<u32, Vec<usize>> {
        let mut movable = BTreeMap::<u32, Vec<usize>>::new();
        for ordinal in self
            .ordinals()
            .filter(|ordinal| self.generation(*ordinal) == generation && self.can_move(*ordinal))
        {
            self.staying(ordinal)
                .for_each(|replica| movable.entry(replica.engine).or_default().push(ordinal));
        }
        movable
    }
}
