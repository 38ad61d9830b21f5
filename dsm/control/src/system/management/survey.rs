//! What `dmg system check` would find in the leader's tables and services, counted by kind for metrics.
//!
//! # Invariant
//!
//! * A survey asks no vpool. It reads the tables, and lets other tasks run in between.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use daos_dsm::{
    fault_domains::FaultDomains,
    rpc::{
        members::MemberState,
        vpools::{VpoolEntry, VpoolState},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Clock, Either, Env, Spawn, race, timeout};

use crate::{
    pool_service::state::PoolState,
    system::{System, desk::Desk},
};

/// Rows that are read before other tasks get their turn.
const ROWS_AT_ONCE: u32 = 256;
/// How long the services may take for their findings. They wait for silent engines.
const PATIENCE: Duration = Duration::from_secs(30);

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal,)*) => {
        /// A kind of finding. Each needs a rule in `engine/package/alerts.yml`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum FindingKind {
            $($(#[$doc])* $kind,)*
        }

        impl FindingKind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Its label in the metrics.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

kinds! {
    /// A pool has a vpool without any complete replica.
    DataLost = "data_lost",
    /// A pool has a vpool that no engine serves.
    DataUnavailable = "data_unavailable",
    /// A pool has a vpool with too few replicas in sync.
    LacksReplicas = "lacks_replicas",
    /// A pool needs a new replica, and gets none.
    RepairWaits = "repair_waits",
    /// The repairs and moves of a pool are stopped.
    RebuildStopped = "rebuild_stopped",
    /// A pool has replicas that share a fault domain.
    SharedDomain = "shared_domain",
    /// A pool's engines have no room to repair a further failure.
    NoRepairRoom = "no_repair_room",
    /// A pool has gone back, is forked, or was reverted.
    WentBack = "went_back",
    /// A pool has lost writes, which was accepted, or an absent engine may have further ones.
    WritesInDoubt = "writes_in_doubt",
    /// A pool does not open.
    UnopenedPool = "unopened_pool",
    /// Engines keep files of a pool that the metadata has forgotten.
    UnknownPool = "unknown_pool",
    /// A drain waits for a pool that cannot move.
    DrainWaits = "drain_waits",
    /// An access list lets users harm each other.
    Access = "access",
    /// Encoded data survives less than its pool's `rd_fac`.
    WeakEncoding = "weak_encoding",
    /// An engine keeps data copied that should be encoded.
    Unencoded = "unencoded",
    /// An engine that is needed does not serve.
    EngineOut = "engine_out",
    /// Engines differ in their number of targets, or in their feature level.
    EnginesDiffer = "engines_differ",
    /// The disk of an engine is full, or fails.
    Disk = "disk",
    /// The link of an engine is much slower than the others.
    SlowEngine = "slow_engine",
    /// A drive is much slower than the others of its kind.
    SlowDrive = "slow_drive",
    /// A link or drive is slow because it has much more work than the others.
    Overloaded = "overloaded",
    /// A metadata replica is forked or silent, or another system runs at an engine's address.
    Metadata = "metadata",
    /// The metadata replicas are being moved.
    MetadataMoves = "metadata_moves",
    /// A clock differs from the system's time.
    Clock = "clock",
    /// The clocks have jumped.
    ClockJumped = "clock_jumped",
    /// The survey has failed, so other findings may be missing.
    Unchecked = "unchecked",
}

/// The findings of one moment.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    counts: BTreeMap<FindingKind, u64>,
    /// The vpools that were looked at. The cost of a survey grows with them.
    pub vpools: u64,
}

impl Survey {
    /// Empty unless this engine leads the services. For its first xstream.
    pub async fn of<E: Env>(env: &E) -> Self {
        let Some(system) = env.locals().get::<Desk<E>>().and_then(|desk| desk.system()) else {
            return Self::default();
        };
        match race(system.service.leadership.over(), system.survey()).await {
            Either::First(_) => Self::default(),
            Either::Second(survey) => survey,
        }
    }

    /// How many findings of a kind there are.
    pub fn count(&self, kind: FindingKind) -> u64 {
        self.counts.get(&kind).copied().unwrap_or_default()
    }

    fn note(&mut self, kind: FindingKind, is_found: bool) {
        *self.counts.entry(kind).or_default() += u64::from(is_found);
    }
}

/// The engines, as all pools see them.
#[derive(Default)]
struct Engines {
    /// Paths of their fault domains.
    paths: BTreeMap<u32, String>,
    /// These are drained, or being so.
    leaving: BTreeSet<u32>,
    /// For those that serve and stay: the bytes that they offer, 0 for no limit, and the bytes that pools have taken.
    room: BTreeMap<u32, (u64, u64)>,
}

impl Engines {
    /// Whether the others of these engines could take the replicas of the largest one.
    fn can_repair_one(&self, ranks: &BTreeSet<u32>, rd_fac: u8) -> bool {
        let mut left = Vec::from_iter(ranks.iter().filter_map(|rank| self.room.get(rank).copied()));
        left.sort_unstable();
        let needed = left.pop().map_or(0, |(_, taken)| u128::from(taken));
        let free: u128 = left.iter().map(|(bytes, taken)| u128::from(bytes.saturating_sub(*taken))).sum();
        left.len() > usize::from(rd_fac) && (free >= needed || left.iter().any(|(bytes, _)| *bytes == 0))
    }
}

/// The vpools of one pool, summed up.
#[derive(Default)]
struct Summary {
    states: BTreeSet<VpoolState>,
    /// The engines that have replicas.
    ranks: BTreeSet<u32>,
    needs_a_place: bool,
    shares_a_domain: bool,
}

impl Summary {
    fn add(&mut self, vpool: &VpoolEntry, engines: &Engines, domains: &FaultDomains) {
        let kept = vpool.replicas.iter().filter(|rank| !engines.leaving.contains(rank)).count();
        let (rd_fac, in_sync) = (usize::from(vpool.rd_fac), vpool.in_sync.iter().copied());
        self.states.insert(vpool.state);
        self.ranks.extend(&vpool.replicas);
        self.needs_a_place |= vpool.primary.is_some() && kept <= rd_fac;
        self.shares_a_domain |= in_sync.len() > rd_fac && domains.to_spare(in_sync, 1) < rd_fac;
    }

    fn has(&self, states: &[VpoolState]) -> bool {
        states.iter().any(|state| self.states.contains(state))
    }
}

impl<E: Env> System<E> {
    async fn survey(&self) -> Survey {
        let (mut survey, clock) = (Survey::default(), self.service.env.clock());
        let of_tables = self.survey_tables(&mut survey).await;
        let found = timeout(clock, clock.now() + PATIENCE, self.findings_by_kind()).await;
        let found = found.ok().and_then(Result::ok);
        survey.note(FindingKind::Unchecked, of_tables.is_err() || found.is_none());
        found.into_iter().flatten().for_each(|(kind, _)| survey.note(kind, true));
        survey
    }

    async fn survey_tables(&self, survey: &mut Survey) -> Result<(), Refusal> {
        let engines = self.survey_engines(survey)?;
        let pools = Vec::from_iter(self.service.pools.served().values().cloned());
        for pool in pools {
            survey.vpools += pool.tables.borrow().map.targets().len() as u64;
            match pool.has_table() {
                true => self.survey_rows(&pool, &engines, survey).await,
                false => self.survey_shares(&pool, survey),
            }
            self.service.env.scheduler().yield_now().await;
        }
        Ok(())
    }

    fn survey_engines(&self, survey: &mut Survey) -> Result<Engines, Refusal> {
        let mut engines = Engines::default();
        for member in self.member_entries(None)? {
            let (rank, has_joined) = (member.rank, member.state == MemberState::Joined);
            survey.note(FindingKind::EngineOut, !has_joined && !member.is_retired());
            survey.note(FindingKind::Unencoded, member.cells.is_some_and(|cells| cells.lacks_engines));
            engines.paths.extend(self.register.fault_domain(rank)?.map(|path| (rank, path)));
            if member.drain.is_some() {
                engines.leaving.insert(rank);
            } else if has_joined {
                engines.room.insert(rank, (member.room.bytes, member.room.storage_bytes));
            }
        }
        let running = self.roster.engines.borrow();
        let shapes = running.values().map(|member| (member.join.targets.len(), member.join.feature_level));
        survey.note(FindingKind::EnginesDiffer, BTreeSet::from_iter(shapes).len() > 1);
        Ok(engines)
    }

    /// A pool without a table.
    fn survey_shares(&self, pool: &PoolState<E>, survey: &mut Survey) {
        let (ranks, tables) = (pool.targets().ranks(), pool.tables.borrow());
        let is_away = |rank: &u32| !tables.lost.contains(rank) && self.roster.life_of(*rank).is_none();
        survey.note(FindingKind::DataLost, !tables.lost.is_empty());
        survey.note(FindingKind::DataUnavailable, ranks.iter().any(is_away));
    }

    async fn survey_rows(&self, pool: &PoolState<E>, engines: &Engines, survey: &mut Survey) {
        use VpoolState::{Degraded, Lost, Moving, Repairing, Unavailable};
        let domains = FaultDomains::of(&engines.paths, &self.roster.own_engines(pool));
        let (is_paused, rd_fac) = (self.roster.is_paused(&pool.tables.borrow().map), pool.rd_fac());
        let (mut pool_has, mut ordinal) = (Summary::default(), 0);
        // The pool may be destroyed meanwhile. The steering would then begin to keep its vpools again.
        let is_served = || self.service.pools.served().contains_key(&pool.uuid);
        while is_served() && (ordinal as usize) < pool.tables.borrow().rows.len() {
            pool_has.add(
                &self.steering.status.vpool_entry(pool, ordinal, None, is_paused),
                engines,
                &domains,
            );
            ordinal += 1;
            if ordinal % ROWS_AT_ONCE == 0 {
                self.service.env.scheduler().yield_now().await;
            }
        }
        if !is_served() {
            return;
        }
        let waits = match is_paused {
            true => pool_has.needs_a_place || pool_has.has(&[Degraded]),
            false => pool_has.needs_a_place && !pool_has.has(&[Moving, Repairing]),
        };
        let is_whole = !pool_has.has(&[Degraded, Repairing, Unavailable, Lost]);
        survey.note(FindingKind::DataLost, pool_has.has(&[Lost]));
        survey.note(FindingKind::DataUnavailable, pool_has.has(&[Unavailable]));
        survey.note(FindingKind::LacksReplicas, pool_has.has(&[Degraded, Repairing]));
        survey.note(FindingKind::RepairWaits, waits);
        survey.note(FindingKind::RebuildStopped, is_paused);
        survey.note(FindingKind::SharedDomain, pool_has.shares_a_domain);
        survey.note(
            FindingKind::NoRepairRoom,
            is_whole && rd_fac > 0 && !engines.can_repair_one(&pool_has.ranks, rd_fac),
        );
    }
}
