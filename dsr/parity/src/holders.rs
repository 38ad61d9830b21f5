//! Which engines get the columns of a region.
//!
//! # Invariants
//!
//! * An engine has one column of a region at most.
//! * Fault domains count at the first level at which engines differ: racks, if there are several.
//! * A domain has several columns only if the code still survives as many lost domains as copies do.

use std::collections::BTreeMap;

use daos_dsm::rpc::cells::CellHolder;
use uuid::Uuid;

use crate::{Code, region::Column};

/// How a column is, by what the leader says of its engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    There,
    /// It may come back.
    Away,
    /// Its storage was replaced.
    Lost,
}

/// An edition of the leader's list.
#[derive(Default)]
pub struct Holders {
    /// Nil: the leader has said nothing yet.
    pub edition: Uuid,
    pub all: BTreeMap<u32, CellHolder>,
    /// For each engine, the lowest rank in its fault domain.
    domains: BTreeMap<u32, u32>,
    copies: usize,
}

impl Holders {
    pub fn new(edition: Uuid, list: &[CellHolder], copies: u8) -> Self {
        let paths: Vec<(u32, Vec<&str>)> = list
            .iter()
            .filter_map(|holder| Some((holder.rank, holder.fault_domain.as_ref()?.split('/').collect())))
            .collect();
        let depth = paths.iter().map(|(_, path)| path.len()).max().unwrap_or(0);
        let level =
            (0..depth).find(|level| paths.iter().any(|(_, path)| path.get(*level) != paths[0].1.get(*level)));
        let mut first = BTreeMap::new();
        let domains = paths
            .iter()
            .filter_map(|(rank, path)| Some((*rank, *first.entry(path.get(level?)).or_insert(*rank))));
        let all = list.iter().map(|holder| (holder.rank, holder.clone())).collect();
        Self { edition, all, domains: domains.collect(), copies: copies.into() }
    }

    pub fn standing(&self, column: &Column) -> Standing {
        match self.all.get(&column.rank) {
            Some(holder) if holder.storage != column.storage => Standing::Lost,
            Some(holder) if !holder.targets.is_empty() => Standing::There,
            _ => Standing::Away,
        }
    }

    pub fn is_leaving(&self, rank: u32) -> bool {
        self.all.get(&rank).is_some_and(|holder| holder.is_leaving)
    }

    /// Whether an engine may have a column, beside those of `others`.
    pub fn admits(&self, code: Code, rank: u32, others: &[u32]) -> bool {
        let domain = |rank: u32| self.domains.get(&rank).copied().unwrap_or(rank);
        let neighbours = others.iter().filter(|other| domain(**other) == domain(rank)).count();
        !self.is_leaving(rank)
            && !others.contains(&rank)
            && neighbours < (code.parity / self.copies.max(1)).max(1)
    }

    /// Engines that fill a region up beside `taken`, as far as there are some. `turn` says where the search begins.
    fn fill(
        &self,
        code: Code,
        mut taken: Vec<u32>,
        turn: u64,
        is_fit: impl Fn(&CellHolder) -> bool,
    ) -> Vec<&CellHolder> {
        let mut fit: Vec<_> = self
            .all
            .values()
            .filter(|holder| is_fit(holder) && self.admits(code, holder.rank, &taken))
            .collect();
        let first = turn.checked_rem(fit.len() as u64).unwrap_or(0);
        fit.rotate_left(first as usize);
        fit.retain(|holder| {
            let is_chosen = taken.len() < code.width() && self.admits(code, holder.rank, &taken);
            taken.extend(is_chosen.then_some(holder.rank));
            is_chosen
        });
        fit
    }

    /// The same among those that are there, and `is_fit`.
    pub fn choose(
        &self,
        code: Code,
        taken: Vec<u32>,
        turn: u64,
        is_fit: impl Fn(u32) -> bool,
    ) -> Vec<&CellHolder> {
        self.fill(code, taken, turn, |holder| {
            !holder.targets.is_empty() && holder.fault_domain.is_some() && is_fit(holder.rank)
        })
    }

    /// Whether there are enough engines for a code, once those are back that are awaited.
    pub fn suffice_for(&self, code: Code) -> bool {
        self.fill(code, Vec::new(), 0, |_| true).len() == code.width()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holders(domains: &str, copies: u8) -> Holders {
        let holder = |(rank, domain): (u32, &str)| CellHolder {
            rank,
            storage: Uuid::max(),
            fault_domain: Some(domain.to_owned()),
            targets: vec![Vec::new()],
            is_leaving: false,
        };
        Holders::new(Uuid::max(), &(0..).zip(domains.split(' ')).map(holder).collect::<Vec<_>>(), copies)
    }

    #[test]
    fn no_rack_has_more_than_the_code_can_lose() {
        let (narrow, wide) = (Code { data: 2, parity: 1 }, Code { data: 4, parity: 2 });
        assert!(
            holders("/a/0 /a/1 /a/2", 1).suffice_for(narrow) && holders("/a /a /a", 1).suffice_for(narrow)
        );
        assert!(!holders("/a/0 /a/1 /b/2 /b/3", 1).suffice_for(narrow));
        let racks = "/a/0 /a/1 /b/2 /b/3 /c/4 /c/5";
        assert!(holders(racks, 1).suffice_for(wide) && !holders(racks, 2).suffice_for(wide));
        for turn in 0..6 {
            let all = holders(racks, 1);
            let mut chosen: Vec<_> =
                all.choose(narrow, vec![3], turn, |_| true).iter().map(|holder| holder.rank / 2).collect();
            chosen.sort_unstable();
            assert_eq!(chosen, [0, 2]);
        }
    }
}
