//! The vpools of a pool, summed up by target.
//!
//! The pool map and the answers about space name vpools. Those of one engine have the indexes from 0 on, and go round its targets.
//! So do those of each level, from their first index on.

use std::collections::BTreeMap;

use crate::{TargetId, TargetSpace};

/// The target to which each vpool of a pool belongs. Its replicas may lie elsewhere.
#[derive(Clone, Debug)]
pub struct Folding {
    /// How many targets each engine has, by rank.
    targets: BTreeMap<u32, u32>,
}

impl Folding {
    /// For a pool with these vpools, and [so many](crate::Pool::vpools_per_target) for each target.
    pub fn of(vpools: impl IntoIterator<Item = TargetId>, per_target: u32) -> Self {
        let mut targets = BTreeMap::<u32, u32>::new();
        for id in vpools.into_iter().filter(|id| id.level() == 0) {
            let count = targets.entry(id.rank).or_default();
            *count = (*count).max(id.index / per_target.max(1) + 1);
        }
        Self { targets }
    }

    /// The target of a vpool. A vpool of an unknown engine counts as a target.
    pub fn target_of(&self, vpool: TargetId) -> TargetId {
        let index = vpool.index % TargetId::LEVEL_STRIDE;
        self.targets.get(&vpool.rank).map_or(vpool, |count| TargetId { index: index % count, ..vpool })
    }

    /// The space of each target, in the order of its first vpool.
    pub fn space(&self, vpools: &[TargetSpace]) -> Vec<TargetSpace> {
        let (mut targets, mut places) = (Vec::new(), BTreeMap::new());
        for vpool in vpools {
            let id = self.target_of(TargetId { rank: vpool.rank, index: vpool.index });
            let place = *places.entry(id).or_insert_with(|| {
                targets.push(TargetSpace { rank: id.rank, index: id.index, ..TargetSpace::default() });
                targets.len() - 1
            });
            let sum = &mut targets[place];
            sum.scm_bytes += vpool.scm_bytes;
            sum.scm_bytes_free += vpool.scm_bytes_free;
            sum.block_bytes += vpool.block_bytes;
            sum.block_bytes_free += vpool.block_bytes_free;
            sum.history_bytes += vpool.history_bytes;
        }
        targets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vpools_go_round_the_targets_of_their_engine() {
        let ids =
            [(5, 0), (5, 1), (5, 2), (5, 3), (2, 0), (2, 1)].map(|(rank, index)| TargetId { rank, index });
        let space = |TargetId { rank, index }| TargetSpace {
            rank,
            index,
            block_bytes: 1 << index,
            ..TargetSpace::default()
        };
        let folded = |per_target| {
            let targets = Folding::of(ids, per_target).space(&ids.map(space));
            targets.iter().map(|target| (target.rank, target.index, target.block_bytes)).collect::<Vec<_>>()
        };
        assert_eq!(folded(2), [(5, 0, 5), (5, 1, 10), (2, 0, 3)]);
        assert_eq!(Folding::of(ids, 2).target_of(TargetId { rank: 5, index: 20_003 }), ids[1]);
        assert_eq!(folded(1), [(5, 0, 1), (5, 1, 2), (5, 2, 4), (5, 3, 8), (2, 0, 1), (2, 1, 2)]);
    }
}
