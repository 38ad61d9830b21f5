//! One round of planning for one pool: its view, the loads of its engines, and the steps so far.
//!
//! # Invariant
//!
//! * The rows and loads here are those after the steps so far. So twenty repairs do not all choose the same empty engine.

use std::collections::BTreeMap;

use daos_dsm_base::replication::table::{Engine, Event, Presence, Replica, Row, State, Step, View};

use super::states;

/// What the plan puts on one engine. Replicas that are on their way out do not count.
#[derive(Clone, Debug, Default)]
pub struct Load {
    /// Replicas of each generation of vpools. Those of one generation hold about as much data each.
    pub replicas: Vec<u32>,
    /// The same of primaries.
    pub primaries: Vec<u32>,
    /// Replicas on each xstream.
    pub cores: BTreeMap<u32, u32>,
    /// The secondaries of its primaries, by their engines.
    pub secondaries: BTreeMap<u32, u32>,
    /// The vpools that it shares with each other engine, in any role.
    pub partners: BTreeMap<u32, u32>,
    /// Resyncs that it takes part in, or will.
    pub transfers: u32,
}

/// A count for each target of an engine, so that engines of different sizes compare.
pub fn per_target(count: u32, engine: &Engine) -> u64 {
    (u64::from(count) << 20) / u64::from(engine.targets.max(1))
}

pub struct Placer {
    pub view: View,
    pub loads: BTreeMap<u32, Load>,
    /// The place of each engine in the order of ranks.
    pub places: BTreeMap<u32, usize>,
    /// The engines that get primaries in hand-overs, by ordinal.
    heirs: BTreeMap<usize, u32>,
    steps: Vec<(u32, Step)>,
}

impl Placer {
    pub fn new(view: View) -> Self {
        let none = vec![0; view.generations.len()];
        let load = Load { replicas: none.clone(), primaries: none, ..Load::default() };
        let loads = view.engines.keys().map(|rank| (*rank, load.clone())).collect();
        let places = view.engines.keys().copied().zip(0..).collect();
        let heir = |ordinal: usize| {
            view.hints[ordinal].heir.filter(|_| view.hints[ordinal].is_closing).map(|heir| (ordinal, heir))
        };
        let heirs = (0..view.rows.len()).filter_map(heir).collect();
        let mut placer = Self { view, loads, places, heirs, steps: Vec::new() };
        placer.ordinals().for_each(|ordinal| placer.count(ordinal, 1));
        placer
    }

    pub fn into_steps(self) -> Vec<(u32, Step)> {
        self.steps
    }

    pub fn ordinals(&self) -> std::ops::Range<usize> {
        0..self.view.rows.len()
    }

    pub fn row(&self, ordinal: usize) -> &Row {
        #[cfg(test)]
        super::tests::count_look();
        &self.view.rows[ordinal]
    }

    pub fn engine(&self, rank: u32) -> &Engine {
        #[cfg(test)]
        super::tests::count_look();
        &self.view.engines[&rank]
    }

    pub fn generation(&self, ordinal: usize) -> usize {
        self.view.generations.partition_point(|end| *end as usize <= ordinal)
    }

    /// How many replicas a vpool shall have.
    pub fn wanted(&self, ordinal: usize) -> usize {
        self.view.wanted(ordinal)
    }

    /// Whether the pool has got further engines. A level is a generation, too, but of the same engines.
    pub fn has_grown(&self) -> bool {
        let ends = &self.view.generations;
        ends[..ends.len().saturating_sub(1)].iter().any(|first| self.view.homes[*first as usize].level() == 0)
    }

    /// Whether an engine runs, and will for a while.
    pub fn is_up(&self, rank: u32) -> bool {
        self.engine(rank).life().is_some() && !self.engine(rank).is_stopping
    }

    /// Whether a vpool should have no replica on an engine.
    pub fn is_barred(&self, ordinal: usize, rank: u32) -> bool {
        let engine = self.engine(rank);
        engine.is_drained
            || engine.presence == Presence::Gone
            || self.view.hints[ordinal].unfit.contains(&rank)
    }

    /// The replicas of a vpool that are to stay.
    pub fn staying(&self, ordinal: usize) -> impl Iterator<Item = &Replica> + Clone {
        self.row(ordinal).kept().filter(move |replica| self.stays(ordinal, replica))
    }

    pub fn stays(&self, ordinal: usize, replica: &Replica) -> bool {
        replica.state != State::Leaving && !replica.is_retiring && !self.is_barred(ordinal, replica.engine)
    }

    /// The primary of a vpool, if it serves and goes on to.
    pub fn steady_primary(&self, ordinal: usize) -> Option<Replica> {
        let is_steady = |primary: &Replica| {
            !self.view.hints[ordinal].is_closing && self.engine(primary.engine).life() == Some(primary.life)
        };
        self.row(ordinal).serving().copied().filter(is_steady)
    }

    /// Adds a row to the loads, or takes it out.
    pub fn count(&mut self, ordinal: usize, sign: i32) {
        let (generation, row) = (self.generation(ordinal), self.row(ordinal));
        let first = row.primary().or(row.replicas.first()).map(|primary| primary.engine);
        let primary = self.heirs.get(&ordinal).copied().or(row.primary().map(|primary| primary.engine));
        let staying: Vec<Replica> = self.staying(ordinal).copied().collect();
        let add = |count: &mut u32| *count = count.strict_add_signed(sign);
        let tally = |counts: &mut BTreeMap<u32, u32>, rank: u32| {
            let count = counts.entry(rank).or_default();
            add(count);
            if *count == 0 {
                counts.remove(&rank);
            }
        };
        let loads = &mut self.loads;
        for replica in &staying {
            let load = loads.get_mut(&replica.engine).expect("replicas lie on the pool's engines");
            add(&mut load.replicas[generation]);
            add(load.cores.entry(replica.core).or_default());
            for other in staying.iter().filter(|other| other.engine != replica.engine) {
                tally(&mut load.partners, other.engine);
            }
            let is_filling = !replica.state.is_complete();
            if is_filling {
                add(&mut load.transfers);
            }
            if let Some(source) =
                first.filter(|first| *first != replica.engine).and_then(|first| loads.get_mut(&first))
            {
                tally(&mut source.secondaries, replica.engine);
                if is_filling {
                    add(&mut source.transfers);
                }
            }
        }
        if let Some(load) = primary.and_then(|primary| loads.get_mut(&primary)) {
            add(&mut load.primaries[generation]);
        }
    }

    /// Takes a step that the state of the vpool allows.
    pub fn change(&mut self, ordinal: usize, event: Event) {
        let after = states::apply(self.row(ordinal), &event);
        let after = after.unwrap_or_else(|| panic!("{event:?} was planned for {:?}", self.row(ordinal)));
        self.count(ordinal, -1);
        if matches!(event, Event::Ended { .. }) {
            self.heirs.remove(&ordinal);
        }
        self.view.rows[ordinal] = after;
        self.count(ordinal, 1);
        self.steps.push((ordinal as u32, Step::Change(event)));
    }

    /// Has the primary of a vpool close in order.
    pub fn hand_to(&mut self, ordinal: usize, heir: Option<u32>) {
        let row = self.row(ordinal);
        let is_in_sync = |engine| row.on(engine).is_some_and(|replica| replica.state == State::InSync);
        assert!(
            row.serving().is_some() && heir.is_none_or(is_in_sync),
            "a hand-over to {heir:?} needs a primary that serves, and a successor in sync: {row:?}"
        );
        self.count(ordinal, -1);
        self.heirs.extend(heir.map(|heir| (ordinal, heir)));
        self.view.hints[ordinal].is_closing = true;
        self.count(ordinal, 1);
        self.steps.push((ordinal as u32, Step::HandOver(heir)));
    }
}
