//! What a seed decides about a run before it begins.

use std::time::Duration;

use daos_dsm_base::quota_canaries::{FORGOTTEN_LOAN, FREE_REMOVAL};
use daos_dsr::class::class_by_name;
use daos_types::ObjectClass;
use daos_xstream::{
    Bug,
    Defect::{self, Listed},
    SplitMix64,
};
use daos_xstream_sim::Config;

/// What happens to the engine's media, beside crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    /// Nothing.
    Sound,
    /// Accesses fail for a while, all of them or some.
    Failing,
    /// The device is full for a while.
    Full,
    /// Bits of stored data flip, and sectors of it become unreadable.
    Decaying,
    /// A bit of the heap's file flips while the engine is down.
    Tampered,
}

/// What the seed has decided about a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// How the world behaves.
    pub world: Config,
    /// Engines. One is a development engine, several are a system.
    pub engines: usize,
    /// The pool lies on so many of them when it is made.
    pub engines_at_first: usize,
    /// An administrator has storages move.
    pub is_administered: bool,
    /// Vpools close for a while, and their engines serve on.
    pub suspends: bool,
    /// So many of them have the metadata.
    pub replicas: usize,
    /// Clients that work.
    pub clients: usize,
    /// Containers.
    pub containers: usize,
    /// Rounds of each client.
    pub rounds: u32,
    /// Faults in the safety phase.
    pub faults: u32,
    /// How long unused handles are kept.
    pub grace: Duration,
    /// Bytes of the pool.
    pub pool_bytes: u64,
    /// Longest pause of a client between operations.
    pub think_us_max: u64,
    /// What happens to media.
    pub storage: Storage,
    /// Who works beside the clients.
    pub helper: Option<Helper>,
    /// Targets aggregate meanwhile.
    pub aggregates: bool,
    /// Each vpool has one replica more than this.
    pub copies: u8,
    /// The pool is made with a table, also without copies, and has so many vpools for each target.
    pub vpools_per_target: Option<u8>,
    /// The first container asks for one copy more than the pool has.
    pub has_level: bool,
    /// One more client works on an array of this class. It has as many cells of parity as there are copies.
    pub encoded: Option<ObjectClass>,
    /// Clients share objects of a dynamic class besides.
    pub has_dynamic: bool,
    /// Clients run optimistic transactions besides.
    pub has_transfers: bool,
    /// A crowd only raises and reads its registers.
    pub has_only_registers: bool,
    /// One more client fills a container that has a quota.
    pub has_quota: bool,
    /// More clients fill the containers of an owner who has a hard quota.
    pub has_hard_quota: bool,
    /// Bytes of the log of a replica of the metadata; `None`: as in a real engine.
    pub metadata_log_bytes: Option<u64>,
    /// The memory budget of each target.
    pub memory_bytes: u64,
}

/// Bytes that a pool has on a target.
const TARGET_BYTES: u64 = 20 << 20;

/// Least and greatest time of a write and of a flush on a slow disk.
const SLOW_DISK_NS: ((u64, u64), (u64, u64)) = ((1_000_000, 30_000_000), (5_000_000, 100_000_000));

/// A client of another kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Helper {
    /// It uses a file system.
    Tree,
    /// It makes and destroys pools.
    BriefPools,
    /// It makes and destroys containers.
    BriefContainers,
    /// It is many, on one timed container.
    Crowd,
}

impl Plan {
    /// The same for longer, with what it takes to see a planted bug.
    pub fn that_provokes(self, bug: Defect) -> Self {
        let storage = if bug == Listed(Bug::SkippedChecksum) { Storage::Decaying } else { self.storage };
        let aggregates = self.aggregates || bug == Listed(Bug::AggregatedInUse);
        let helper = match bug {
            Listed(Bug::UnsettledRead) | Listed(Bug::ForgottenCall) | Listed(Bug::ForgottenDecision) => {
                Some(Helper::Crowd)
            }
            _ => self.helper,
        };
        let mut world = self.world;
        let mut think_us_max = self.think_us_max;
        if bug == Listed(Bug::UnsettledRead) {
            // So that there is time to read between a change and its place on media.
            (world.write_latency_ns, world.flush_latency_ns) = (SLOW_DISK_NS.0, (100_000_000, 500_000_000));
            think_us_max = 1_000;
        }
        let (rounds, faults) = (self.rounds * 3, self.faults * 3);
        let has_dynamic = matches!(bug, Listed(Bug::ForgottenSplit) | Listed(Bug::ForgottenWidth));
        let has_quota = bug == Listed(Bug::ForgottenLimit);
        Self {
            world,
            has_dynamic,
            has_transfers: matches!(bug, Listed(Bug::UncheckedCommit) | Listed(Bug::UncheckedRead)),
            has_only_registers: bug == Listed(Bug::UnsettledRead),
            has_quota,
            has_hard_quota: [FREE_REMOVAL, FORGOTTEN_LOAN].contains(&bug),
            rounds,
            faults,
            think_us_max,
            storage,
            aggregates,
            helper,
            ..self
        }
    }

    /// The same with several engines. Media of one may fail or be full for a while. Cells and blocks decay where there are copies.
    pub fn with_several_engines(self, seed: u64) -> Self {
        let dice = SplitMix64::new(!seed);
        let replicas = [3, 3, 5][dice.below(3) as usize];
        let engines = replicas + dice.below(3) as usize;
        let mut world = self.world;
        world.steps_max *= 10;
        // Engines set their clocks over the network: it has to be one of a cluster.
        world.network_latency_ns = Config::default().network_latency_ns;
        world.wall_error = Duration::from_millis(500);

        let storage = match self.storage {
            Storage::Decaying | Storage::Tampered => Storage::Sound,
            storage => storage,
        };
        let copies = [0, 0, 1, 2][dice.below(4) as usize];
        let is_administered = dice.below(2) == 0;
        let data = if engines >= 4 + usize::from(copies) && dice.below(2) == 0 { 4 } else { 2 };
        let encoded = class_by_name(&format!("EC_{data}P{copies}G2")).ok();
        let engines_at_first = if is_administered { (engines - 2).max(2) } else { engines };
        let vpools_per_target =
            (dice.below(3) == 0 && engines_at_first > usize::from(copies)).then(|| 1 + dice.below(2) as u8);
        let pool_bytes = TARGET_BYTES * engines_at_first as u64 * u64::from(vpools_per_target.unwrap_or(1));
        // A short log goes round within a run, and each start reads all of it.
        let metadata_log_bytes = (dice.below(16) > 0).then_some(2 << 20);
        let suspends = dice.below(3) == 0;
        let can_have_level =
            (copies > 0 || vpools_per_target.is_some()) && engines_at_first > usize::from(copies) + 1;
        Self {
            world,
            metadata_log_bytes,
            engines,
            replicas,
            engines_at_first,
            is_administered,
            suspends,
            has_level: can_have_level && dice.below(3) == 0,
            pool_bytes,
            storage,
            copies,
            vpools_per_target,
            encoded,
            ..self
        }
    }

    /// Whether the pool is made with a table.
    pub fn has_table(&self) -> bool {
        self.copies > 0 || self.vpools_per_target.is_some()
    }

    /// The highest `rd_fac` of a vpool.
    pub fn most_copies(&self) -> u8 {
        self.copies + u8::from(self.has_level)
    }

    /// The `rd_fac` of a vpool. The level follows the vpools with which the pool is made, one for each engine.
    pub fn copies_of(&self, ordinal: u64) -> u8 {
        let first = self.pool_bytes / TARGET_BYTES;
        if (first..first + self.engines_at_first as u64).contains(&ordinal) {
            self.most_copies()
        } else {
            self.copies
        }
    }

    /// Targets of each engine. With several engines one does: what clients share then lies on two of these.
    pub fn targets_of_each(&self) -> u32 {
        if self.engines == 1 { 2 } else { 1 }
    }

    /// The plan of a seed.
    pub fn new(seed: u64) -> Self {
        // The world rolls dice of its own.
        let dice = SplitMix64::new(seed);
        let slow_network = dice.below(4) == 0;
        let slow_disk = dice.below(4) == 0;
        let mut world = Config { steps_max: 20_000_000, ..Config::default() };
        world.connection_loss_ppm = [0, 0, 300, 3_000][dice.below(4) as usize];
        world.partition_breaks_ns = (100_000_000, 3_000_000_000);
        world.network_latency_ns = if slow_network { (1_000_000, 50_000_000) } else { (2_000, 200_000) };
        if slow_disk {
            (world.write_latency_ns, world.flush_latency_ns) = SLOW_DISK_NS;
        }
        Self {
            world,
            engines: 1,
            engines_at_first: 1,
            is_administered: false,
            suspends: false,
            replicas: 1,
            clients: 2 + dice.below(2) as usize,
            containers: 1 + dice.below(2) as usize,
            rounds: 2 + dice.below(3) as u32,
            faults: 3 + dice.below(6) as u32,
            grace: Duration::from_millis(1000 + dice.below(5000)),
            pool_bytes: 2 * TARGET_BYTES,
            think_us_max: [1_000, 50_000, 400_000][dice.below(3) as usize],
            storage: match dice.below(8) {
                0 => Storage::Failing,
                1 => Storage::Full,
                2 => Storage::Decaying,
                3 => Storage::Tampered,
                _ => Storage::Sound,
            },
            helper: match dice.below(6) {
                0 => Some(Helper::Tree),
                1 => Some(Helper::BriefPools),
                2 => Some(Helper::BriefContainers),
                3 | 4 => Some(Helper::Crowd),
                _ => None,
            },
            aggregates: dice.below(2) == 0,
            copies: 0,
            vpools_per_target: None,
            has_level: false,
            encoded: None,
            has_dynamic: dice.below(3) == 0,
            // Not by dice: the seeds that CI names keep their runs.
            has_transfers: seed % 4 == 2,
            has_only_registers: false,
            has_quota: dice.below(5) == 0,
            has_hard_quota: seed % 8 == 5,
            metadata_log_bytes: None,
            memory_bytes: [128 << 10, 128 << 10, 256 << 10, 1 << 20, u64::MAX][dice.below(5) as usize],
        }
    }
}
