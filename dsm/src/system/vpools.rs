//! Where the replicas of vpools are. Unless a pool has a table, all vpools of a rank have the same places.

use std::rc::Rc;

use daos_xstream::Env;

use super::{
    System,
    storages::{Other, Place},
};
use crate::{
    pool_map::TargetId,
    refusal::Refusal,
    rpc::{
        control::page,
        target::{Answer, Order, Space},
        vpools::{VpoolEntry, VpoolList, VpoolQuery, VpoolState},
    },
};

/// Most vpools that are asked for their size for one reply.
const VPOOLS_AT_ONCE: usize = 64;

#[derive(Clone, Copy, Debug)]
pub(super) struct Replica {
    pub engine: u32,
    pub is_in_sync: bool,
    /// Its engine runs, and can serve or resync it.
    pub is_online: bool,
}

/// The replicas of the vpools of one rank.
#[derive(Clone, Debug)]
pub(super) struct Replicas {
    primary: Option<u32>,
    all: Vec<Replica>,
    /// How many there should be, the primary included.
    wanted: usize,
    /// An administrator has stopped resyncs.
    is_paused: bool,
}

impl Replicas {
    /// The engines that could serve now.
    pub fn available(&self) -> impl Iterator<Item = u32> {
        self.all
            .iter()
            .filter(|replica| replica.is_in_sync && replica.is_online)
            .map(|replica| replica.engine)
    }

    fn state(&self) -> VpoolState {
        let is_resyncing =
            !self.is_paused && self.all.iter().any(|replica| replica.is_online && !replica.is_in_sync);
        match (self.primary, self.available().count() >= self.wanted, is_resyncing) {
            (None, ..) => VpoolState::Unavailable,
            (_, true, false) => VpoolState::Healthy,
            (_, true, true) => VpoolState::Moving,
            (_, false, true) => VpoolState::Repairing,
            (_, false, false) => VpoolState::Degraded,
        }
    }

    fn entry(&self, ordinal: u32, bytes: Option<u64>) -> VpoolEntry {
        let in_sync = self.all.iter().filter(|replica| replica.is_in_sync);
        VpoolEntry {
            ordinal,
            bytes,
            primary: self.primary,
            replicas: self.all.iter().map(|replica| replica.engine).collect(),
            in_sync: in_sync.map(|replica| replica.engine).collect(),
            state: self.state(),
            resync: None,
        }
    }
}

impl<E: Env> System<E> {
    pub(super) fn replicas(&self, rank: u32) -> Replicas {
        let storages = self.copies.of(rank);
        let is_served = self.engines.borrow().get(&rank).is_some_and(|member| member.is_in);
        let is_online = |place: Place| self.targets_at(rank, place).is_some();
        let first = Replica {
            engine: storages.serves.engine(rank),
            is_in_sync: true,
            is_online: is_served || is_online(storages.serves),
        };
        let secondary = |other: &Other| Replica {
            engine: other.place.engine(rank),
            is_in_sync: other.can_serve(),
            is_online: is_online(other.place),
        };
        let mut all: Vec<Replica> = storages.others.iter().map(secondary).chain([first]).collect();
        all.sort_by_key(|replica| replica.engine);
        Replicas {
            primary: is_served.then_some(first.engine),
            all,
            wanted: 1 + usize::from(storages.wanted),
            is_paused: self.wishes.of(rank).is_stopped,
        }
    }

    /// One page of the vpools of a pool.
    pub(super) async fn vpools(
        self: &Rc<Self>,
        request: &VpoolQuery,
        bytes_max: usize,
    ) -> Result<VpoolList, Refusal> {
        let pool = self.pool_named(&request.pool)?;
        let (ids, lost, count) = {
            let tables = pool.tables.borrow();
            let rest = tables.map.targets().iter().skip(request.skip as usize);
            let ids: Vec<TargetId> = rest.take(VPOOLS_AT_ONCE).map(|target| target.id).collect();
            (ids, tables.lost.clone(), tables.map.targets().len())
        };
        let kept = pool.some_targets(ids.iter().copied().filter(|id| !lost.contains(&id.rank)).collect());
        let mut spaces = kept.ask_those_there(Order::PoolSpace { pool: pool.uuid }).await?.into_iter();
        if pool.has_table() {
            self.steer_now(&pool)?;
        }
        let is_paused = self.is_paused(&pool.tables.borrow().map);
        let entry = |(id, ordinal): (&TargetId, u32)| {
            if lost.contains(&id.rank) {
                let (replicas, in_sync, state) = (Vec::new(), Vec::new(), VpoolState::Lost);
                return VpoolEntry {
                    ordinal,
                    bytes: None,
                    primary: None,
                    replicas,
                    in_sync,
                    state,
                    resync: None,
                };
            }
            let bytes = match spaces.next().flatten() {
                Some(Answer::Space(Space { scm, block, .. })) => Some(scm.0 - scm.1 + block.0 - block.1),
                _ => None,
            };
            match pool.has_table() {
                true => self.vpool_entry(&pool, ordinal, bytes, is_paused),
                false => self.replicas(id.rank).entry(ordinal, bytes),
            }
        };
        let (vpools, _) = page(ids.iter().zip(request.skip..).map(entry), bytes_max);
        Ok(VpoolList { more: request.skip as usize + vpools.len() < count, vpools })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each replica is `s` (in sync) or `o` (out of sync); a capital letter if its engine runs. The first one is the primary if it runs.
    fn state_of(replicas: &str, wanted: usize, is_paused: bool) -> VpoolState {
        let replica = |(engine, letter): (u32, char)| Replica {
            engine,
            is_in_sync: letter.eq_ignore_ascii_case(&'s'),
            is_online: letter.is_uppercase(),
        };
        let all: Vec<Replica> = (0..).zip(replicas.chars()).map(replica).collect();
        Replicas { primary: all[0].is_online.then_some(0), all, wanted, is_paused }.state()
    }

    #[test]
    fn the_state_follows_from_the_replicas() {
        use VpoolState::{Degraded, Healthy, Moving, Repairing, Unavailable};
        for (replicas, wanted, state, paused) in [
            ("S", 1, Healthy, Healthy),
            ("SS", 2, Healthy, Healthy),
            ("SSo", 2, Healthy, Healthy),
            ("SSO", 2, Moving, Healthy),
            ("SO", 2, Repairing, Degraded),
            ("SSO", 3, Repairing, Degraded),
            ("Ss", 2, Degraded, Degraded),
            ("So", 2, Degraded, Degraded),
            ("sS", 2, Unavailable, Unavailable),
        ] {
            let found = [false, true].map(|is_paused| state_of(replicas, wanted, is_paused));
            assert_eq!(found, [state, paused], "{replicas} of {wanted}");
        }
    }
}
