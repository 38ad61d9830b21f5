//! What may fail now, by all that a pool needs: replicas, cells, and the majority of the metadata.

use std::collections::BTreeSet;

use crate::{CellState, FaultDomains, MemberEntry, MemberState, ReplicaState, VpoolEntry};

/// How many [fault domains](FaultDomains) may fail now, whichever they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tolerance {
    /// Each vpool keeps an in-sync replica. It is `rd_fac` at most.
    pub replicas: usize,
    /// Encoded data stays readable, too.
    pub data: usize,
    /// The metadata keeps its majority. A drained engine does not count, because it may be switched off at any time.
    pub metadata: usize,
}

impl Tolerance {
    /// That of some vpools of a pool.
    pub fn of(vpools: &[VpoolEntry], members: &[MemberEntry], domains: &FaultDomains) -> Self {
        let running = members.iter().filter(|member| member.state == MemberState::Joined);
        let ranks = BTreeSet::from_iter(running.clone().map(|member| member.rank));
        let spare = |vpool: &VpoolEntry| {
            let in_sync = vpool.in_sync.iter().copied().filter(|rank| ranks.contains(rank));
            vpool.primary.map_or(0, |_| domains.to_spare(in_sync, 1).min(vpool.rd_fac.into()))
        };
        let replicas = vpools.iter().map(spare).min().unwrap_or_default();
        // An engine counts the cells of its primaries. Until it has, nothing may fail.
        let primaries = BTreeSet::from_iter(vpools.iter().filter_map(|vpool| vpool.primary));
        let counting =
            members.iter().filter(|member| member.cells.is_some() || primaries.contains(&member.rank));
        let encoded =
            [CellState::of_all(counting.map(|member| member.cells)).may_fail, domains.encoded_may_fail];
        let votes = |member: &&MemberEntry| member.replica == ReplicaState::Votes;
        let voters = running.filter(votes).filter(|member| member.drain.is_none()).map(|member| member.rank);
        Self {
            replicas,
            data: encoded.into_iter().flatten().map(usize::from).fold(replicas, usize::min),
            metadata: domains.to_spare(voters, members.iter().filter(votes).count() / 2 + 1),
        }
    }

    /// So many may fail while the pool goes on serving all its data.
    pub fn may_fail(self) -> usize {
        self.data.min(self.metadata)
    }
}
