//! A model of the leader: it takes the steps of the policy, checks each, and does the work that follows in a random order.

use std::collections::{BTreeMap, BTreeSet};

use daos_dsm::pool_map::TargetId;
use daos_dsm_base::replication::table::{
    Engine, Event, Hints, Policy, Presence, Replica, Row, State, Step, View,
};
use daos_xstream::SplitMix64;
use uuid::Uuid;

use crate::placer::Scattering;

/// No test needs nearly so many rounds, unless the policy goes in circles.
const ROUNDS_MAX: usize = 400;
/// No engine takes part in more resyncs at once.
const RESYNCS_MAX: u32 = 6;

/// An engine that joins the pool.
#[derive(Clone, Copy)]
pub struct Machine {
    pub rack: u32,
    pub targets: u32,
    /// How many replicas it has room for.
    pub room: Option<u64>,
}

/// So many engines of one size, in one rack, with room for everything.
pub fn alike(count: usize, targets: u32) -> Vec<Machine> {
    vec![Machine { rack: 0, targets, room: None }; count]
}

pub struct Leader {
    pub view: View,
    pub machines: Vec<Machine>,
    pub random: SplitMix64,
    /// Source and destination of each resync so far.
    pub transfers: Vec<(u32, u32)>,
    per_target: u32,
    lives: u128,
}

impl Leader {
    /// A pool at rest; `None` if it does not fit.
    pub fn try_new(seed: u64, machines: &[Machine], per_target: u32, rd_fac: u8) -> Option<Self> {
        let mut leader = Self::empty(seed, per_target, rd_fac);
        leader.grow(machines).then_some(())?;
        leader.settle();
        Some(leader)
    }

    pub fn new(machines: &[Machine], per_target: u32, rd_fac: u8) -> Self {
        Self::try_new(0, machines, per_target, rd_fac).expect("the pool fits")
    }

    pub fn empty(seed: u64, per_target: u32, rd_fac: u8) -> Self {
        let view = View {
            rows: Vec::new(),
            hints: Vec::new(),
            homes: Vec::new(),
            generations: Vec::new(),
            engines: BTreeMap::new(),
            rd_fac,
            replica_bytes: 1,
            is_paused: false,
        };
        let random = SplitMix64::new(seed);
        Self { view, machines: Vec::new(), random, transfers: Vec::new(), per_target, lives: 0 }
    }

    /// Adds engines, without vpools.
    pub fn join(&mut self, machines: &[Machine]) {
        for machine in machines {
            let rank = self.machines.len() as u32;
            let engine = Engine {
                presence: Presence::Away,
                is_lively: false,
                fault_domain: format!("rack{}/node{rank}", machine.rack),
                targets: machine.targets,
                free_bytes: machine.room,
                is_drained: false,
                is_stopping: false,
                resyncs: 0,
            };
            self.view.engines.insert(rank, engine);
            self.machines.push(*machine);
            self.start(rank);
        }
    }

    /// Adds engines and their vpools, if these fit.
    pub fn grow(&mut self, machines: &[Machine]) -> bool {
        let (before, first) = (self.view.clone(), self.machines.len());
        self.join(machines);
        for (rank, machine) in (first as u32..).zip(machines) {
            let homes = (0..machine.targets * self.per_target).map(|index| TargetId { rank, index });
            self.view.homes.extend(homes);
        }
        self.view.generations.push(self.view.homes.len() as u32);
        let Some(places) = Scattering.place(self.view.clone()) else {
            self.view = before;
            self.machines.truncate(first);
            return false;
        };
        for places in places {
            assert_eq!(BTreeSet::from_iter(places.iter().map(|place| place.0)).len(), self.wanted());
            let replica = |(number, (engine, core))| {
                assert!(core < self.view.engines[&engine].targets);
                Replica { engine, core, state: State::Former, number, life: Uuid::nil(), is_retiring: false }
            };
            let replicas = (0..).zip(places).map(replica).collect();
            self.view.rows.push(Row { revision: self.wanted() as u64, replicas });
            self.view.hints.push(Hints::default());
        }
        self.account();
        true
    }

    pub fn wanted(&self) -> usize {
        usize::from(self.view.rd_fac) + 1
    }

    pub fn engine(&mut self, rank: u32) -> &mut Engine {
        self.view.engines.get_mut(&rank).unwrap()
    }

    /// Starts an engine in a new incarnation, whose failures are not held against it.
    pub fn start(&mut self, rank: u32) {
        self.lives += 1;
        self.set_presence(rank, Presence::In(Uuid::from_u128(self.lives)));
        for hints in &mut self.view.hints {
            hints.resting.remove(&rank);
            hints.unfit.remove(&rank);
        }
    }

    pub fn set_presence(&mut self, rank: u32, presence: Presence) {
        let engine = self.engine(rank);
        (engine.presence, engine.is_stopping) = (presence, false);
        engine.is_lively = engine.life().is_some();
    }

    pub fn is_alive(&self, replica: &Replica) -> bool {
        self.view.engines[&replica.engine].life() == Some(replica.life)
    }

    /// Changes a row, unless the event is late.
    pub fn happen(&mut self, ordinal: usize, event: &Event) -> bool {
        let Some(row) = Scattering.apply(&self.view.rows[ordinal], event) else { return false };
        let hints = &mut self.view.hints[ordinal];
        hints.is_closing &= row.serving().is_some();
        if matches!(event, Event::Opened { .. }) {
            hints.heir = None;
        }
        self.view.rows[ordinal] = row;
        true
    }

    /// Brings the free bytes and the resyncs of the engines up to date.
    pub fn account(&mut self) {
        for (engine, machine) in self.view.engines.values_mut().zip(&self.machines) {
            (engine.free_bytes, engine.resyncs) = (machine.room, 0);
        }
        for row in &self.view.rows {
            for replica in &row.replicas {
                let engine = self.view.engines.get_mut(&replica.engine).unwrap();
                engine.free_bytes = engine.free_bytes.map(|free| free.checked_sub(1).expect("it has room"));
                if replica.state.is_resyncing() {
                    engine.resyncs += 1;
                    self.view.engines.get_mut(&row.primary().unwrap().engine).unwrap().resyncs += 1;
                }
            }
        }
    }

    /// Takes the steps of one plan, and returns them.
    pub fn plan(&mut self) -> Vec<(u32, Step)> {
        self.account();
        let (steps, begun) = (Scattering.plan(self.view.clone()), self.transfers.len());
        for (ordinal, step) in &steps {
            let ordinal = *ordinal as usize;
            match step {
                Step::Change(event) => {
                    self.check(ordinal, event);
                    if let Event::Sync { engine, .. } = event {
                        self.transfers.push((self.view.rows[ordinal].serving().unwrap().engine, *engine));
                    }
                    assert!(self.happen(ordinal, event), "{event:?} for {:?}", self.view.rows[ordinal]);
                }
                Step::HandOver(heir) => {
                    let (row, hints) = (&self.view.rows[ordinal], &mut self.view.hints[ordinal]);
                    assert!(row.serving().is_some() && !hints.is_closing);
                    assert!(heir.is_none_or(|heir| row.on(heir).unwrap().state == State::InSync));
                    (hints.is_closing, hints.heir) = (true, *heir);
                }
            }
        }
        self.account();
        let is_overrun = |rank: u32| self.view.engines[&rank].resyncs > RESYNCS_MAX;
        assert!(
            self.view.is_paused
                || !self.transfers[begun..].iter().any(|(from, to)| is_overrun(*from) || is_overrun(*to))
        );
        steps
    }

    /// What the policy must never propose.
    fn check(&self, ordinal: usize, event: &Event) {
        let row = &self.view.rows[ordinal];
        match *event {
            Event::Remove(engine) => {
                let is_sound = |replica: &&Replica| replica.state.is_complete() && self.is_alive(replica);
                let others = row.replicas.iter().filter(|other| other.engine != engine).filter(is_sound);
                assert!(others.count() >= self.wanted(), "{event:?} leaves too few of {row:?}");
            }
            Event::Add { engine, core } => {
                let to = &self.view.engines[&engine];
                assert!(to.life().is_some() && !to.is_drained && !to.is_stopping && core < to.targets);
                assert!(!self.view.is_paused && !self.view.hints[ordinal].unfit.contains(&engine));
            }
            Event::Ended { .. } => {
                let primary = row.primary().unwrap();
                assert!(!self.is_alive(primary));
                assert_ne!(self.view.engines[&primary.engine].presence, Presence::Unknown);
            }
            Event::Appoint { engine, life } | Event::Sync { engine, life } => {
                assert_eq!(self.view.engines[&engine].life(), Some(life))
            }
            _ => {}
        }
    }

    /// The ends of the work that a row calls for.
    fn due(&self, ordinal: usize) -> Vec<Event> {
        let (row, life) = (&self.view.rows[ordinal], |rank: u32| self.view.engines[&rank].life());
        let has_source = row.primary().is_some_and(|primary| self.is_alive(primary));
        let end = |replica: &Replica| match replica.state {
            State::Opening if has_source => {
                let former = row.replicas.iter().filter(|other| other.state == State::Former);
                let resumed = former.filter_map(|other| Some((other.engine, life(other.engine)?))).collect();
                Some(Event::Opened { term: replica.number, resumed })
            }
            State::Serving if has_source && self.view.hints[ordinal].is_closing => {
                Some(Event::Ended { term: replica.number, is_damaged: false })
            }
            State::Syncing if self.view.is_paused => None,
            State::Syncing | State::CatchingUp if has_source && self.is_alive(replica) => {
                Some(Event::Synced(replica.number))
            }
            State::Leaving => life(replica.engine).map(|_| Event::Removed(replica.number)),
            _ => None,
        };
        row.replicas.iter().filter_map(end).collect()
    }

    /// Ends each piece of work with a chance of so many in four. Returns whether there was any.
    pub fn work(&mut self, chance: u64) -> bool {
        let mut was_busy = false;
        for ordinal in 0..self.view.rows.len() {
            for event in self.due(ordinal) {
                was_busy = true;
                if self.random.below(4) < chance {
                    self.happen(ordinal, &event);
                }
            }
        }
        was_busy
    }

    /// Plans and works until nothing is left to do.
    pub fn settle(&mut self) {
        for round in 0.. {
            let steps = self.plan();
            if !self.work(3) && steps.is_empty() {
                return;
            }
            assert!(round < ROUNDS_MAX, "planning does not come to rest: {steps:?}");
        }
    }

    /// An engine is lost, and its vpools are repaired.
    pub fn lose(&mut self, rank: u32) {
        for presence in [Presence::Away, Presence::Gone] {
            self.set_presence(rank, presence);
            self.settle();
        }
    }

    /// How many replicas of the first so many vpools each engine keeps.
    pub fn replicas(&self, vpools: usize) -> Vec<usize> {
        let mut counts = vec![0; self.machines.len()];
        let kept = self.view.rows[..vpools].iter().flat_map(Row::kept);
        kept.for_each(|replica| counts[replica.engine as usize] += 1);
        counts
    }

    /// The engine that serves each vpool.
    pub fn primaries(&self) -> Vec<u32> {
        self.view.rows.iter().map(|row| row.serving().expect("it is served").engine).collect()
    }
}
