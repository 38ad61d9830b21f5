//! A system that has grown from one engine gets three replicas of its metadata. Otherwise one disk would take all pools.

use std::{collections::BTreeSet, rc::Rc};

use daos_dsm_base::refusal::Refusal;
use daos_xstream::Env;

use super::Seats;

/// The fewest replicas of which one may fail.
const REPLICAS: usize = 3;

impl<E: Env> Seats<E> {
    /// Begins that move once there are three engines, unless the seats were ever chosen.
    pub fn spread_metadata(self: &Rc<Self>) -> Result<(), Refusal> {
        let is_due = self.founders() == 1 && !self.is_seated() && self.of_several()?.1.spreads_metadata;
        // Not between the restarts of an upgrade.
        if !is_due || !self.service.leadership.has_feature_level(4)? {
            return Ok(());
        }
        let ranks = self.far_apart();
        if ranks.len() == REPLICAS && ranks.contains(&self.service.leadership.config.rank) {
            self.want_seats(ranks, "the system has three engines now, and")?;
            self.keep_seats();
        }
        Ok(())
    }

    /// The first running engines, in as many racks and then machines as there are.
    fn far_apart(&self) -> Vec<u32> {
        let (engines, mut racks, mut machines) =
            (self.roster.engines.borrow(), BTreeSet::new(), BTreeSet::new());
        let stays = |rank: u32| !self.roster.wishes.of(rank).is_drained && !self.roster.is_excluded(rank);
        let mut all = Vec::new();
        for (rank, member) in engines.iter().filter(|(rank, member)| member.is_in && stays(**rank)) {
            let path = member.join.fault_domain.as_str();
            let rack = path.split('/').find(|name| !name.is_empty());
            all.push((!racks.insert(rack), !machines.insert(path), *rank));
        }
        all.sort_unstable();
        all.into_iter().take(REPLICAS).map(|(.., rank)| rank).collect()
    }
}
