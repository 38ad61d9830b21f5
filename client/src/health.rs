//! The vpools of a pool, summed up: what may fail, how far resyncs are, and what each engine has.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{CopyProgress, MemberEntry, MemberState, VpoolEntry, VpoolState};

/// The sum of a pool's [vpools](crate::Client::pool_vpools).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PoolHealth {
    /// How many engines may fail now, whichever they are, so that each vpool keeps an in-sync replica.
    /// [`Tolerance`](crate::Tolerance) also counts racks, parity and the metadata.
    pub may_fail: usize,
    /// How many vpools are in each state that occurs.
    pub states: BTreeMap<VpoolState, usize>,
    /// The running resyncs together. The time is that of the oldest.
    pub resync: CopyProgress,
    /// The engines that have replicas, by rank.
    pub engines: Vec<EngineLoad>,
}

/// What an engine has of a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct EngineLoad {
    /// Rank of the engine.
    pub rank: u32,
    /// Vpools of which it has a replica, or is getting one.
    pub vpools: usize,
    /// Of these, the vpools that it serves.
    pub primaries: usize,
    /// Bytes in use in its in-sync replicas. Vpools without a primary do not count.
    pub bytes: u64,
}

impl PoolHealth {
    /// Sums up `vpools`. `members` say which engines run.
    pub fn of(vpools: &[VpoolEntry], members: &[MemberEntry]) -> Self {
        let states: BTreeMap<u32, MemberState> =
            members.iter().map(|member| (member.rank, member.state)).collect();
        let spare = |vpool: &VpoolEntry| {
            let running = vpool.in_sync.iter().filter(|rank| states.get(rank) == Some(&MemberState::Joined));
            vpool.primary.map_or(0, |_| running.count().saturating_sub(1))
        };
        let mut health =
            Self { may_fail: vpools.iter().map(spare).min().unwrap_or_default(), ..Self::default() };
        let mut engines = BTreeMap::new();
        for vpool in vpools {
            *health.states.entry(vpool.state).or_default() += 1;
            if let Some(resync) = vpool.resync {
                health.resync.done += resync.done;
                health.resync.bytes += resync.bytes;
                health.resync.elapsed_ms = health.resync.elapsed_ms.max(resync.elapsed_ms);
            }
            for &rank in &vpool.replicas {
                let load = engines.entry(rank).or_insert(EngineLoad { rank, ..EngineLoad::default() });
                load.vpools += 1;
                load.primaries += usize::from(vpool.primary == Some(rank));
                load.bytes += vpool.bytes.filter(|_| vpool.in_sync.contains(&rank)).unwrap_or_default();
            }
        }
        Self { engines: engines.into_values().collect(), ..health }
    }

    /// How many vpools are in `state`.
    pub fn count(&self, state: VpoolState) -> usize {
        self.states.get(&state).copied().unwrap_or_default()
    }

    /// How many vpools there are.
    pub fn vpools(&self) -> usize {
        self.states.values().sum()
    }

    /// What the engine of `rank` has.
    pub fn load_of(&self, rank: u32) -> EngineLoad {
        let found = self.engines.binary_search_by_key(&rank, |load| load.rank);
        found.map_or(EngineLoad { rank, ..EngineLoad::default() }, |place| self.engines[place])
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::{ReplicaState, Room};

    fn vpool(primary: Option<u32>, replicas: &[u32], in_sync: &[u32], state: &str) -> VpoolEntry {
        let resync = (state == "repairing").then_some(CopyProgress { done: 1, bytes: 10, elapsed_ms: 5 });
        let entry = json!({
            "ordinal": 0, "bytes": primary.map(|_| 10), "primary": primary, "replicas": replicas, "in_sync": in_sync,
            "state": state, "resync": resync, "rd_fac": 1,
        });
        from_value(entry).unwrap()
    }

    fn members(away: &[u32]) -> Vec<MemberEntry> {
        let member = |rank| MemberEntry {
            rank,
            storage: Default::default(),
            state: if away.contains(&rank) { MemberState::Excluded } else { MemberState::Joined },
            replica: ReplicaState::None,
            copies: Vec::new(),
            drain: None,
            is_rebuild_stopped: false,
            cells: None,
            room: Room::default(),
        };
        (0..4).map(member).collect()
    }

    #[test]
    fn the_weakest_vpool_says_what_may_fail() {
        let three = vpool(Some(0), &[0, 1, 2], &[0, 1, 2], "healthy");
        let may_fail = |other, away| PoolHealth::of(&[three.clone(), other], &members(away)).may_fail;
        assert_eq!(may_fail(three.clone(), &[3]), 2);
        assert_eq!(may_fail(three.clone(), &[2]), 1, "a replica on an absent engine protects nothing");
        assert_eq!(may_fail(vpool(Some(1), &[1, 2, 3], &[1, 2], "repairing"), &[]), 1);
        assert_eq!(may_fail(vpool(None, &[1, 2, 3], &[1, 2, 3], "unavailable"), &[]), 0);
        assert_eq!(may_fail(vpool(None, &[], &[], "lost"), &[]), 0);
    }

    #[test]
    fn an_engine_has_the_bytes_of_its_in_sync_replicas() {
        let vpools =
            [vpool(Some(0), &[0, 1], &[0, 1], "healthy"), vpool(Some(1), &[1, 2], &[1], "repairing")];
        let health = PoolHealth::of(&vpools, &members(&[]));
        let loads = [0, 1, 2, 3].map(|rank| health.load_of(rank));
        let loads = loads.map(|load| (load.vpools, load.primaries, load.bytes));
        assert_eq!(loads, [(1, 1, 10), (2, 1, 20), (1, 0, 0), (0, 0, 0)]);
        assert_eq!(json!(health.states), json!({ "healthy": 1, "repairing": 1 }));
        assert_eq!((health.resync.done, health.resync.bytes), (1, 10));
    }
}
