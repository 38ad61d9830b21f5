//! How many replicas each vpool has, and which resyncs run.
//!
//! # Invariants
//!
//! * A replica is removed only when enough others are in sync without it.
//! * The vpools with the fewest complete replicas get room and resyncs first.

use std::cmp::Reverse;

use daos_dsm_base::replication::table::{Engine, Event, Replica, State};

use super::round::{Placer, per_target};

/// Resyncs that an engine takes part in at once, as source or as destination. Each has up to 8 MiB under way on its drive.
fn resyncs_max(engine: &Engine) -> u32 {
    (engine.targets / 2).clamp(2, 6)
}

impl Placer {
    /// The vpools with a steady primary, the least redundant first.
    fn by_urgency(&self) -> Vec<usize> {
        let mut served: Vec<usize> =
            self.ordinals().filter(|ordinal| self.steady_primary(*ordinal).is_some()).collect();
        served.sort_by_key(|ordinal| {
            self.row(*ordinal).kept().filter(|replica| replica.state.is_complete()).count()
        });
        served
    }

    /// Gives vpools the replicas that they lack.
    pub fn repair(&mut self) {
        let has_takers = !self.view.is_paused && self.takers().next().is_some();
        let mut lacking = self.by_urgency();
        lacking.retain(|ordinal| self.staying(*ordinal).count() < self.wanted(*ordinal));
        let sources: Vec<u32> =
            lacking.iter().filter_map(|ordinal| Some(self.row(*ordinal).primary()?.engine)).collect();
        // An engine that will be read much should be written little, whichever vpool comes first.
        sources.iter().for_each(|source| self.loads.entry(*source).or_default().transfers += 1);
        for (ordinal, source) in lacking.into_iter().zip(sources) {
            self.loads.entry(source).or_default().transfers -= 1;
            while self.staying(ordinal).count() < self.wanted(ordinal) {
                let can_stay =
                    |replica: &&Replica| replica.is_retiring && !self.is_barred(ordinal, replica.engine);
                let retiring = self.row(ordinal).kept().find(can_stay).map(|replica| replica.engine);
                if let Some(engine) = retiring {
                    self.change(ordinal, Event::Keep(engine));
                } else if has_takers && let Some(engine) = self.best_place(ordinal, None) {
                    self.add(ordinal, engine);
                } else {
                    break;
                }
            }
        }
    }

    /// Removes the replicas that are too many.
    pub fn shed(&mut self) {
        for ordinal in self
            .ordinals()
            .filter(|ordinal| self.row(*ordinal).kept().count() > self.wanted(*ordinal))
            .collect::<Vec<_>>()
        {
            let is_sound = |replica: &&Replica| {
                replica.state.is_complete() && self.engine(replica.engine).life() == Some(replica.life)
            };
            if self.steady_primary(ordinal).is_none()
                || self.staying(ordinal).filter(is_sound).count() < self.wanted(ordinal)
            {
                continue;
            }
            let (generation, home) = (self.generation(ordinal), self.view.homes[ordinal].rank);
            let worth = |replica: &Replica| {
                let load =
                    per_target(self.loads[&replica.engine].replicas[generation], self.engine(replica.engine));
                let shared = self.shared(ordinal, replica.engine, None);
                (
                    self.stays(ordinal, replica) && is_sound(&replica),
                    Reverse(shared),
                    Reverse(load),
                    replica.engine == home,
                    replica.state.is_primary(),
                )
            };
            let mut all: Vec<Replica> = self.row(ordinal).kept().copied().collect();
            all.retain(|replica| !self.view.hints[ordinal].held.contains(&replica.engine));
            if all.len() <= self.wanted(ordinal) {
                continue;
            }
            all.sort_by_key(worth);
            // One at a time: the next one may share less then.
            match all[0] {
                Replica { state: State::Serving, .. } if self.stays(ordinal, &all[0]) => {
                    self.change(ordinal, Event::Retire(all[0].engine))
                }
                Replica { state: State::Serving, .. }
                    if self.stays(ordinal, &all[1]) && is_sound(&&all[1]) => {}
                Replica { state: State::Serving, .. } => self.change(ordinal, Event::Remove(all[1].engine)),
                Replica { engine, .. } => self.change(ordinal, Event::Remove(engine)),
            }
            let row = self.row(ordinal);
            let complete = row.kept().filter(|replica| replica.state.is_complete()).count();
            assert!(complete >= self.wanted(ordinal), "a removal leaves too few replicas in sync: {row:?}");
        }
    }

    /// Begins the resyncs that the engines have room for.
    pub fn begin_resyncs(&mut self) {
        let mut waiting = self.by_urgency();
        waiting.retain(|ordinal| {
            self.row(*ordinal).replicas.iter().any(|replica| replica.state.awaits_resync())
        });
        for ordinal in waiting {
            let row = self.row(ordinal).clone();
            let source = row.primary().map_or(0, |primary| primary.engine);
            let has_enough = self.staying(ordinal).count() >= self.wanted(ordinal);
            for replica in row.replicas.iter().filter(|replica| replica.state.awaits_resync()) {
                let is_free = |rank: u32| {
                    self.is_up(rank) && self.engine(rank).resyncs < resyncs_max(self.engine(rank))
                };
                let has_to_wait = (self.view.is_paused && replica.state == State::Empty)
                    || self.view.hints[ordinal].resting.contains(&replica.engine)
                    || self.view.hints[ordinal].held.contains(&replica.engine);
                let is_due = (self.stays(ordinal, replica) || !has_enough) && !has_to_wait;
                // Paused resyncs keep their places, and must not keep a returning engine from catching up.
                let has_room = self.is_up(replica.engine)
                    && (self.view.is_paused || (is_free(source) && is_free(replica.engine)));
                if let Some(life) = self.engine(replica.engine).life().filter(|_| is_due && has_room) {
                    self.change(ordinal, Event::Sync { engine: replica.engine, life });
                    for rank in [source, replica.engine] {
                        self.view.engines.entry(rank).and_modify(|engine| engine.resyncs += 1);
                    }
                }
            }
        }
    }
}
