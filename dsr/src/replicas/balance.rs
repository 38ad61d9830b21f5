//! Moves of replicas: to engines that have too few, and out of fault domains that they share.
//!
//! Vpools that were made together fill alike. So each generation is spread evenly by its count, and no bytes are measured.
//!
//! # Invariants
//!
//! * Each move makes the loads more even, or a vpool safer. So moves come to an end, and nothing moves twice for one cause.
//! * Nothing moves while an engine is expected back, or a vpool lacks a replica that could be made.

use std::collections::{BTreeMap, BTreeSet};

use daos_dsm::table::{Event, Presence};

use super::{
    placer::{Placer, per_target},
    places::domains_shared,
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
        self.spread_over_domains();
        (0..self.view.generations.len()).for_each(|generation| self.even_out(generation));
    }

    /// Whether a vpool has its replicas, and nothing else.
    fn can_move(&self, ordinal: usize) -> bool {
        self.steady_primary(ordinal).is_some() && self.staying(ordinal).count() == self.wanted()
    }

    fn move_replica(&mut self, ordinal: usize, from: u32, to: u32) {
        self.change(ordinal, Event::Retire(from));
        self.add(ordinal, to);
    }

    fn spread_over_domains(&mut self) {
        let mut paths = self.view.engines.values().map(|engine| engine.fault_domain.as_str());
        let first = paths.next().unwrap_or_default();
        let by_all = paths.map(|path| domains_shared(first, path)).min().unwrap_or(0);
        for ordinal in self.ordinals().filter(|ordinal| self.can_move(*ordinal)).collect::<Vec<_>>() {
            let crowded = self.staying(ordinal).map(|replica| {
                (self.shared(ordinal, replica.engine, None), !replica.state.is_primary(), replica.engine)
            });
            if let Some((shared, _, from)) = crowded.max().filter(|(shared, ..)| *shared > by_all)
                && let Some(to) = self
                    .best_place(ordinal, Some(from))
                    .filter(|to| self.shared(ordinal, *to, Some(from)) < shared)
            {
                self.move_replica(ordinal, from, to);
            }
        }
    }

    fn even_out(&mut self, generation: usize) {
        let mut open: BTreeSet<u32> = self
            .view
            .engines
            .iter()
            .filter(|(rank, engine)| self.is_up(**rank) && !engine.is_drained)
            .map(|(rank, _)| *rank)
            .collect();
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
                let fits = |ordinal: &&usize| {
                    self.row(**ordinal)
                        .on(*from)
                        .is_some_and(|replica| replica.state.is_complete() && !replica.is_retiring)
                        && self.can_take(**ordinal, to)
                        && self.shared(**ordinal, to, Some(*from)) <= self.shared(**ordinal, *from, None)
                };
                let cost = |ordinal: &&usize| {
                    let (home, row) = (self.view.homes[**ordinal].rank, self.row(**ordinal));
                    let source = row.primary().map_or(home, |primary| primary.engine);
                    let shares = self.loads[&source].partners.get(&to).copied().unwrap_or_default();
                    (home != to, home == *from, source == *from, shares)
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
