//! Counts failures by fault domain: engines of one rack fail together.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The fault domains that count for a pool: those of the first level at which its engines differ. By default each engine is one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FaultDomains {
    /// For each engine that shares its domain with one of a lower rank: the lowest rank there.
    pub shared: BTreeMap<u32, u32>,
    /// So many domains may fail for the pool's encoded data, if its code or its places set a limit below `rd_fac`.
    pub encoded_may_fail: Option<u8>,
}

impl FaultDomains {
    /// Those of a pool on the engines `own`, from the `fault_path` of each engine.
    pub fn of(paths: &BTreeMap<u32, String>, own: &[u32]) -> Self {
        let own =
            Vec::from_iter(own.iter().filter_map(|rank| Some(Vec::from_iter(paths.get(rank)?.split('/')))));
        let depth = own.iter().map(Vec::len).max().unwrap_or(0);
        let level = (0..depth).find(|level| own.iter().any(|path| path.get(*level) != own[0].get(*level)));
        let mut lowest = BTreeMap::new();
        let shared = paths.iter().filter_map(|(&rank, path)| {
            let first = *lowest.entry(Vec::from_iter(path.split('/').take(level? + 1))).or_insert(rank);
            (first != rank).then_some((rank, first))
        });
        Self { shared: shared.collect(), encoded_may_fail: None }
    }

    /// How many domains may fail, whichever they are, so that `needed` of these engines stay.
    pub fn to_spare(&self, ranks: impl Iterator<Item = u32>, needed: usize) -> usize {
        domains_to_spare(ranks.map(|rank| self.shared.get(&rank).copied().unwrap_or(rank)), needed)
    }
}

/// How many domains may fail, whichever they are, so that `needed` parts stay. `parts` has the domain of each.
pub fn domains_to_spare(parts: impl Iterator<Item = u32>, needed: usize) -> usize {
    let mut parts = Vec::from_iter(parts);
    parts.sort_unstable();
    let mut sizes = Vec::from_iter(parts.chunk_by(u32::eq).map(<[u32]>::len));
    sizes.sort_unstable();
    let mut left = parts.len();
    let may_fail = |size: &usize| {
        left -= size;
        left >= needed
    };
    sizes.into_iter().rev().take_while(may_fail).count()
}
