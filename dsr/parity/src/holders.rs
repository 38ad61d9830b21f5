//! Which engines get the columns of a region.
//!
//! # Invariants
//!
//! * An engine has one column of a region at most.
//! * Any two engines share regions equally often. So all take part in a repair.
//! * Fault domains count at the first level at which engines differ: racks, if there are several.
//! * A domain has several columns only if the code still survives as many lost domains as copies do.
//! * A region that is older than the racks, and cannot spread over them, still gets a column for each that it loses.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use daos_dsm::{fault_domains::domains_to_spare, rpc::cells::CellHolder};
use daos_dsr::placement::hash;
use uuid::Uuid;

use crate::{Code, region::Column};

/// How a column is, by what the leader says of its engine. The best comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    There,
    /// It may come back.
    Away,
    /// Its storage was replaced.
    Lost,
}

/// An edition of the leader's list.
#[derive(Clone, Default)]
pub struct Holders {
    /// Nil: the leader has said nothing yet.
    pub(crate) edition: Uuid,
    pub(crate) all: Rc<BTreeMap<u32, CellHolder>>,
    /// The pools to which a stop of their engines applies; `None`: all.
    pub(crate) paused: Option<BTreeSet<Uuid>>,
    /// Those of `all` that may get new columns, in order.
    ranks: Vec<u32>,
    /// For each engine, the lowest rank in its fault domain.
    domains: BTreeMap<u32, u32>,
    copies: usize,
    /// The same list, in which each engine is a fault domain.
    by_engine: Option<Rc<Self>>,
}

impl Holders {
    /// The list of this edition, in a system with so many copies.
    pub fn new(edition: Uuid, list: &[CellHolder], copies: u8) -> Self {
        let all: BTreeMap<_, _> = list.iter().map(|holder| (holder.rank, holder.clone())).collect();
        let ranks = all.keys().copied().collect();
        Self { edition, all: Rc::new(all), ..Self::default() }.among(ranks, copies)
    }

    /// The same list, of which only these engines get new columns. The level of the fault domains is that at which these differ.
    fn among(&self, mut ranks: Vec<u32>, copies: u8) -> Self {
        ranks.retain(|rank| self.all.contains_key(rank));
        ranks.sort_unstable();
        let paths: Vec<(u32, Vec<&str>)> = self
            .all
            .values()
            .filter_map(|holder| Some((holder.rank, holder.fault_domain.as_ref()?.split('/').collect())))
            .collect();
        let own: Vec<_> = paths
            .iter()
            .filter(|(rank, _)| ranks.binary_search(rank).is_ok())
            .map(|(_, path)| path)
            .collect();
        let depth = own.iter().map(|path| path.len()).max().unwrap_or(0);
        let level = (0..depth).find(|level| own.iter().any(|path| path.get(*level) != own[0].get(*level)));
        let mut first = BTreeMap::new();
        let domains = paths.iter().filter_map(|(rank, path)| {
            Some((*rank, *first.entry(&path[..path.len().min(level? + 1)]).or_insert(*rank)))
        });
        let (edition, all) = (self.edition, self.all.clone());
        let by_engine = Self { edition, ranks, all, copies: copies.into(), ..Self::default() };
        Self { domains: domains.collect(), by_engine: Some(Rc::new(by_engine.clone())), ..by_engine }
    }

    /// The list by which a region is repaired that has columns on these engines.
    pub fn for_region(self: Rc<Self>, code: Code, mut ranks: Vec<u32>) -> Rc<Self> {
        ranks.retain(|rank| !self.is_leaving(*rank));
        let is_crowded = (0..ranks.len()).any(|at| !self.admits(code, ranks[at], &ranks[..at]));
        self.by_engine.clone().filter(|_| is_crowded && !self.suffice_for(code)).unwrap_or(self)
    }

    pub(crate) fn standing(&self, column: &Column) -> Standing {
        match self.all.get(&column.rank) {
            Some(holder) if holder.storage != column.storage => Standing::Lost,
            Some(holder) if !holder.targets.is_empty() => Standing::There,
            _ => Standing::Away,
        }
    }

    /// Whether an engine is one of those that may get new columns.
    pub(crate) fn has(&self, rank: u32) -> bool {
        self.ranks.binary_search(&rank).is_ok()
    }

    pub(crate) fn is_leaving(&self, rank: u32) -> bool {
        self.all.get(&rank).is_some_and(|holder| holder.is_leaving)
    }

    /// How many fault domains may fail, whichever they are, if `needed` of the columns on these engines have to stay.
    pub(crate) fn domains_to_spare(&self, ranks: impl Iterator<Item = u32>, needed: usize) -> usize {
        domains_to_spare(ranks.map(|rank| self.domains.get(&rank).copied().unwrap_or(rank)), needed)
    }

    /// Whether an engine may have a column, beside those of `others`.
    pub fn admits(&self, code: Code, rank: u32, others: &[u32]) -> bool {
        let domain = |rank: u32| self.domains.get(&rank).copied().unwrap_or(rank);
        let neighbours = others.iter().filter(|other| domain(**other) == domain(rank)).count();
        !self.is_leaving(rank)
            && !others.contains(&rank)
            && neighbours < (code.parity / self.copies.max(1)).max(1)
    }

    /// Engines that fill a region up beside `taken`, as far as there are some. They are drawn by the dice `turn`. If few fit, all are tried.
    fn fill(
        &self,
        code: Code,
        mut taken: Vec<u32>,
        turn: u64,
        is_fit: impl Fn(&CellHolder) -> bool,
    ) -> Vec<&CellHolder> {
        let (count, missing) = (self.ranks.len() as u64, code.width().saturating_sub(taken.len()));
        let draws = (0..4 * code.width() as u64)
            .filter_map(|draw| hash::mix(hash::mix(turn) ^ draw).checked_rem(count));
        let places = draws.chain((0..count).map(|place| (turn % count + place) % count));
        let given = taken.len();
        let is_chosen = |holder: &&CellHolder| {
            let is_chosen = is_fit(holder) && self.admits(code, holder.rank, &taken);
            taken.extend(is_chosen.then_some(holder.rank));
            is_chosen
        };
        let chosen = places
            .map(|place| &self.all[&self.ranks[place as usize]])
            .filter(is_chosen)
            .take(missing)
            .collect();
        debug_assert!(
            (given..taken.len()).all(|at| !taken[..at].contains(&taken[at])),
            "an engine gets a second column of a region"
        );
        chosen
    }

    /// The same among those that are there, and `is_fit`.
    pub fn choose(
        &self,
        code: Code,
        taken: Vec<u32>,
        turn: u64,
        is_fit: impl Fn(u32) -> bool,
    ) -> Vec<&CellHolder> {
        self.fill(code, taken, turn, |holder| takes_columns(holder) && is_fit(holder.rank))
    }

    /// Of a region on these engines: the number of a column that is on none of its `homes`, and a home that may have it.
    pub(crate) fn way_home(
        &self,
        code: Code,
        ranks: &[u32],
        homes: &[u32],
        is_fit: impl Fn(u32) -> bool,
    ) -> Option<(usize, u32)> {
        (0..ranks.len()).filter(|index| !homes.contains(&ranks[*index])).find_map(|index| {
            let others = [&ranks[..index], &ranks[index + 1..]].concat();
            let may_have = |home: &&u32| {
                is_fit(**home)
                    && self.has(**home)
                    && self.all.get(home).is_some_and(takes_columns)
                    && self.admits(code, **home, &others)
            };
            Some((index, *homes.iter().find(may_have)?))
        })
    }

    /// Of a region on these engines: the number of a column that lies elsewhere, and one of the list's engines that may have it.
    pub(crate) fn way_in(
        &self,
        code: Code,
        ranks: &[u32],
        turn: u64,
        is_fit: impl Fn(u32) -> bool,
    ) -> Option<(usize, u32)> {
        (0..ranks.len()).filter(|index| !self.has(ranks[*index]) && self.suffice_for(code)).find_map(
            |index| {
                let others = [&ranks[..index], &ranks[index + 1..]].concat();
                Some((index, self.choose(code, others, turn, &is_fit).first()?.rank))
            },
        )
    }

    /// Whether there are enough engines for a code, once those are back that are awaited.
    pub fn suffice_for(&self, code: Code) -> bool {
        self.fill(code, Vec::new(), 0, |_| true).len() == code.width()
    }
}

/// An edition of the list, as one pool sees it.
pub struct Scope {
    /// Only the pool's engines get new columns.
    pub own: Rc<Holders>,
    /// All engines do.
    pub system: Rc<Holders>,
    /// Ranks of the pool's engines, in the order in which it has got them.
    pub engines: Vec<u32>,
    pub vpools: usize,
    /// The pool's `rd_fac`.
    pub copies: u8,
    /// An administrator has stopped its repairs.
    pub is_stopped: bool,
}

impl Scope {
    pub fn new(list: &Holders, engines: Vec<u32>, vpools: usize, copies: u8) -> Self {
        let is_stopped =
            engines.iter().any(|rank| list.all.get(rank).is_some_and(|holder| holder.is_stopped));
        let [own, system] = [&engines, &list.ranks].map(|ranks| Rc::new(list.among(ranks.clone(), copies)));
        Self { own, system, engines, vpools, copies, is_stopped }
    }

    /// Differs whenever a region may belong elsewhere.
    pub fn version(&self) -> (Uuid, usize, u8) {
        (self.own.edition, self.vpools, self.copies)
    }

    /// Whether the pool makes new regions of a code.
    pub fn encodes(&self, code: Code) -> bool {
        self.copies > 0 && self.own.suffice_for(code)
    }

    /// The list for regions that exist: other engines are borrowed while the pool has too few.
    pub fn for_repairs(&self, code: Code) -> Rc<Holders> {
        if self.own.suffice_for(code) { self.own.clone() } else { self.system.clone() }
    }

    /// Gives each engine after the first `known` ones its fair chance to replace one of a region's homes: reservoir sampling.
    pub fn spread(&self, code: Code, homes: &mut [u32], known: usize, turn: u64) {
        for (place, rank) in (1..).zip(&self.engines).skip(known) {
            let (dice, width) = ((hash::mix(hash::mix(turn) ^ place) % place) as usize, homes.len());
            let fits = |index: &usize| {
                self.own.admits(code, *rank, &[&homes[..*index], &homes[*index + 1..]].concat())
            };
            if let Some(index) =
                (dice..dice + width).map(|index| index % width).find(fits).filter(|_| dice < width)
            {
                homes[index] = *rank;
            }
        }
    }
}

fn takes_columns(holder: &CellHolder) -> bool {
    !holder.targets.is_empty() && holder.fault_domain.is_some()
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
            is_stopped: false,
            lacks_drive_in: None,
        };
        Holders::new(Uuid::max(), &(0..).zip(domains.split(' ')).map(holder).collect::<Vec<_>>(), copies)
    }

    /// Columns lay on neighbouring ranks. So ten engines did the whole repair, however many there were.
    #[test]
    fn all_engines_share_regions_with_each_one() {
        let (all, code) = (holders(&["/a"; 60].join(" "), 2), Code { data: 4, parity: 2 });
        let regions = (0..2000).map(|turn| all.choose(code, Vec::new(), turn, |_| true));
        let shared = regions.filter(|columns| columns.iter().any(|holder| holder.rank == 7)).flatten();
        assert_eq!(shared.map(|holder| holder.rank).collect::<std::collections::BTreeSet<_>>().len(), 60);
    }

    #[test]
    fn a_column_goes_home_unless_that_crowds_a_rack() {
        let (all, code) = (holders("/a/0 /a/1 /b/2 /c/3 /d/4", 1), Code { data: 2, parity: 1 });
        assert_eq!(all.way_home(code, &[0, 4, 3], &[0, 2, 3], |_| true), Some((1, 2)));
        assert_eq!(all.way_home(code, &[2, 0, 3], &[0, 2, 3], |_| true), None);
        assert_eq!(all.way_home(code, &[0, 4, 3], &[0, 1, 3], |_| true), None);
    }

    #[test]
    fn a_pool_uses_its_own_engines_and_borrows_only_for_repairs() {
        let (all, code) = (holders("/a/0 /b/1 /c/2 /a/3 /b/4 /c/5", 1), Code { data: 2, parity: 1 });
        let (small, large) = (Scope::new(&all, vec![0, 1], 2, 1), Scope::new(&all, vec![0, 1, 2], 3, 1));
        assert!(!small.encodes(code) && small.for_repairs(code).suffice_for(code));
        assert!(large.encodes(code) && !Scope::new(&all, vec![0, 1, 2], 3, 0).encodes(code));
        for turn in 0..20 {
            assert!(large.own.choose(code, Vec::new(), turn, |_| true).iter().all(|holder| holder.rank < 3));
            assert_eq!(small.own.way_in(code, &[0, 4, 5], turn, |_| true), None);
            assert_eq!(large.own.way_in(code, &[0, 4, 5], turn, |_| true), Some((1, 1)), "not into rack c");
        }
    }

    #[test]
    fn new_engines_become_the_homes_of_their_share() {
        let code = Code { data: 2, parity: 1 };
        let (scope, mut counts) =
            (Scope::new(&holders(&["/a"; 6].join(" "), 1), (0..6).collect(), 6, 1), [0; 6]);
        for turn in 0..2000 {
            let mut homes = [0, 1, 2];
            scope.spread(code, &mut homes, 3, turn);
            homes.iter().for_each(|home| counts[*home as usize] += 1);
        }
        assert!(counts.iter().all(|count| (900..1100).contains(count)), "{counts:?}");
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
