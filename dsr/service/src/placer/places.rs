//! Which engine gets a further replica.
//!
//! # Invariants
//!
//! * A replica goes only to an engine of the pool that runs, and has room for the whole vpool.
//! * Replicas of a vpool share as few fault domains as they can. After that an engine keeps to few partners, and then loads are even.

use daos_dsm_base::replication::table::{Event, Hints, Replica, Row, State};
use uuid::Uuid;

use super::round::{Placer, per_target};

/// An engine shares vpools with about so many others, at most. More repair faster, and more pairs of failures lose data then.
const PARTNERS_MAX: usize = 16;

/// How many fault domains two paths have in common.
pub fn domains_shared(one: &str, other: &str) -> usize {
    one.split('/').zip(other.split('/')).take_while(|(one, other)| one == other).count()
}

impl Placer {
    /// The most fault domains that an engine shares with a staying replica of a vpool. That on `without` does not count.
    pub fn shared(&self, ordinal: usize, rank: u32, without: Option<u32>) -> usize {
        let others =
            self.staying(ordinal).filter(|other| other.engine != rank && Some(other.engine) != without);
        let own = &self.engine(rank).fault_domain;
        others.map(|other| domains_shared(own, &self.engine(other.engine).fault_domain)).max().unwrap_or(0)
    }

    /// How many partnerships beyond the limit a replica on an engine would begin. That on `without` does not count.
    pub fn excess_partners(&self, ordinal: usize, rank: u32, without: Option<u32>) -> usize {
        let own = &self.loads[&rank].partners;
        let is_excess = |other: &&Replica| {
            Some(other.engine) != without
                && !own.contains_key(&other.engine)
                && own.len().max(self.loads[&other.engine].partners.len()) >= PARTNERS_MAX
        };
        self.staying(ordinal).filter(is_excess).count()
    }

    fn has_room(&self, rank: u32) -> bool {
        self.engine(rank).free_bytes.is_none_or(|free| free >= self.view.replica_bytes)
    }

    /// The engines that can take a further replica of some vpool.
    pub fn takers(&self) -> impl Iterator<Item = u32> {
        let can_take =
            |rank: &u32| self.is_up(*rank) && !self.engine(*rank).is_drained && self.has_room(*rank);
        self.view.engines.keys().copied().filter(can_take)
    }

    /// Whether an engine can take a replica of a vpool.
    pub fn can_take(&self, ordinal: usize, rank: u32) -> bool {
        let own = self.row(ordinal).on(rank);
        self.is_up(rank)
            && !self.is_barred(ordinal, rank)
            && own.map_or_else(|| self.has_room(rank), |replica| replica.state == State::Leaving)
    }

    /// The best engine for one more replica of a vpool, or for one in place of that on `without`.
    pub fn best_place(&self, ordinal: usize, without: Option<u32>) -> Option<u32> {
        let (row, generation, count) = (self.row(ordinal), self.generation(ordinal), self.places.len());
        let source = row
            .primary()
            .or(row.replicas.first())
            .map_or(self.view.homes[ordinal].rank, |first| first.engine);
        let secondaries = &self.loads[&source].secondaries;
        // New vpools: each engine chooses half of its partners, and is chosen by as many. A limit on the sum would leave the last
        // engines without a choice, and the loads uneven.
        let is_sated = count > PARTNERS_MAX + 1 && secondaries.len() >= PARTNERS_MAX / 2;
        let excess = |rank: u32| match row.primary() {
            None => usize::from(is_sated && !secondaries.contains_key(&rank)),
            Some(_) => self.excess_partners(ordinal, rank, without),
        };
        // Each vpool that two engines share is one that the survivor has to send alone. In a large pool the fewest would mean new partners.
        let in_common = |rank: &u32| {
            self.loads[&source].partners.get(rank).copied().filter(|_| count <= PARTNERS_MAX + 1)
        };
        let cost = |rank: &u32| {
            let (load, engine) = (&self.loads[rank], self.engine(*rank));
            (
                self.shared(ordinal, *rank, without),
                excess(*rank),
                per_target(load.replicas[generation], engine),
                per_target(load.replicas.iter().sum(), engine),
                load.transfers,
                secondaries.get(rank).copied().unwrap_or_default(),
                in_common(rank),
                (self.places[rank] + count - self.places[&source]) % count,
            )
        };
        self.view.engines.keys().copied().filter(|rank| self.can_take(ordinal, *rank)).min_by_key(cost)
    }

    /// Reserves room for a replica, and returns its xstream.
    fn reserve(&mut self, ordinal: usize, rank: u32) -> u32 {
        let (bytes, home, is_new) =
            (self.view.replica_bytes, self.view.homes[ordinal], self.row(ordinal).on(rank).is_none());
        let engine = self.view.engines.get_mut(&rank).expect("it was chosen from these");
        let has_room = !is_new || engine.free_bytes.is_none_or(|free| free >= bytes);
        assert!(
            engine.life().is_some() && has_room,
            "a replica goes to engine {rank}, which is away or full"
        );
        engine.free_bytes = engine.free_bytes.map(|free| if is_new { free - bytes } else { free });
        let (targets, cores) = (engine.targets.max(1), &self.loads[&rank].cores);
        let count =
            |core: &u32| (cores.get(core).copied().unwrap_or_default(), *core != home.index % targets);
        if home.rank == rank { home.index % targets } else { (0..targets).min_by_key(count).unwrap_or(0) }
    }

    /// Gives a vpool a replica on an engine that can take it.
    pub fn add(&mut self, ordinal: usize, engine: u32) {
        let core = self.reserve(ordinal, engine);
        self.change(ordinal, Event::Add { engine, core });
    }

    /// The replicas of the vpools that have no row yet, as engine and xstream. Until the pool grows the first of each is at home if it
    /// can be. The homes of a growth are only on the new engines, and it has to lie on all.
    pub fn place_new(mut self) -> Option<Vec<Vec<(u32, u32)>>> {
        let (first, count) = (self.view.rows.len(), self.view.homes.len());
        self.view.rows.resize(count, Row::default());
        self.view.hints.resize(count, Hints::default());
        // Each engine has its turn before any has its next one. Then the last one finds a place that is as good.
        let mut new: Vec<usize> = (first..count).collect();
        new.sort_by_key(|ordinal| self.view.homes[*ordinal].index);
        let (wanted, has_grown) = (new.first().map_or(0, |ordinal| self.wanted(*ordinal)), self.has_grown());
        for round in 0..wanted {
            for &ordinal in &new {
                let home = Some(self.view.homes[ordinal].rank)
                    .filter(|home| !has_grown && round == 0 && self.can_take(ordinal, *home));
                let engine = home.or_else(|| self.best_place(ordinal, None))?;
                let core = self.reserve(ordinal, engine);
                self.count(ordinal, -1);
                let replica = Replica {
                    engine,
                    core,
                    state: State::Former,
                    number: 0,
                    life: Uuid::nil(),
                    is_retiring: false,
                };
                self.view.rows[ordinal].replicas.push(replica);
                self.count(ordinal, 1);
            }
        }
        let places = |row: &Row| row.replicas.iter().map(|replica| (replica.engine, replica.core)).collect();
        Some(self.view.rows[first..].iter().map(places).collect())
    }
}
