//! Stored data of release 0.1.0, which copied engines as a whole. Its records of those copies become tables of vpools.
//!
//! # Invariant
//!
//! * A replica is complete in the table only if its storage had all that was acknowledged.

use std::collections::BTreeMap;

use daos_dsm::pool_map::TargetId;
use daos_dsm_base::{
    refusal::Refusal,
    replication::table::{Row, State},
};
use daos_dsm_rdb::{Batch, Table};
use daos_xstream::Env;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{provisioner::Provisioner, upgrade::replica_on};
use crate::system::register::{Register, STORAGES};

/// The record that release 0.1.0 keeps of the storage of an engine and its copies.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Storages {
    serves: Place,
    others: Vec<Other>,
    /// So many others there shall be.
    wanted: u8,
    last_session: u64,
    turn: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Place {
    /// With the engine of its rank.
    Own,
    /// With the engine of this rank, as a copy.
    At(u32),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Other {
    place: Place,
    content: Content,
    session: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Content {
    Unknown,
    /// Maybe all that was acknowledged, but its engine could not open it.
    Damaged,
    /// All that was acknowledged until another one took over, which has acknowledged nothing.
    Former,
    Behind,
    Whole,
}

impl Storages {
    fn is_copied(&self) -> bool {
        self.wanted > 0 || self.serves != Place::Own
    }

    /// The replicas of the vpool of a target, without numbers.
    fn row(&self, id: TargetId) -> Row {
        let replica = |place: Place, state: State| {
            let engine = if let Place::At(holder) = place { holder } else { id.rank };
            replica_on(engine, id, state)
        };
        let others = self.others.iter().map(|other| match other.content {
            Content::Whole | Content::Former => replica(other.place, State::Former),
            Content::Damaged => replica(other.place, State::Damaged),
            Content::Behind | Content::Unknown => replica(other.place, State::Stale),
        });
        Row {
            revision: 0,
            replicas: [replica(self.serves, State::Former)].into_iter().chain(others).collect(),
        }
    }
}

impl<E: Env> Register<E> {
    /// Where release 0.1.0 has kept the storages of engines.
    fn storages(&self) -> Result<BTreeMap<u32, Storages>, Refusal> {
        self.by_rank(STORAGES)
    }

    /// Removes these records, once the pools have tables. The session settles it.
    fn forget_storages(&self, ranks: impl ExactSizeIterator<Item = u32>) -> Result<(), Refusal> {
        let (Self::Records(session, _), 1..) = (self, ranks.len()) else { return Ok(()) };
        let mut batch = Batch::default();
        ranks.for_each(|rank| batch.remove(Table::Main, [STORAGES, &rank.to_be_bytes()].concat()));
        session.submit(Uuid::nil(), batch)
    }
}

impl<E: Env> Provisioner<E> {
    /// Gives a table to each pool whose engines had copies. For a new leader, before it serves.
    pub fn upgrade_pools(&self) -> Result<(), Refusal> {
        let storages = self.register.storages()?;
        for pool in self.service.pools.served().values().filter(|pool| !pool.has_table()) {
            let copied = pool
                .targets()
                .ranks()
                .into_iter()
                .filter_map(|rank| storages.get(&rank).filter(|own| own.is_copied()));
            if let Some(rd_fac) = copied.map(|storages| storages.wanted).max() {
                tracing::info!(pool = %pool.uuid, rd_fac, "a pool gets a table of its vpools");
                self.give_table(pool, &|id| storages.get(&id.rank).map(|storages| storages.row(id)), rd_fac)?;
            }
        }
        self.register.forget_storages(storages.into_keys())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::decode;

    /// Engine 4 stands in for engine 2, whose own storage is being resynced. Engine 5 has a whole copy.
    #[test]
    fn only_storages_that_had_everything_become_complete_replicas() {
        let stored = [1, 4, 2, 0, 0, 8, 1, 5, 4, 9, 2, 9, 7];
        let row =
            decode::<Storages>(&stored).expect("a record of the release").row(TargetId { rank: 2, index: 1 });
        let replicas: Vec<_> =
            row.replicas.iter().map(|replica| (replica.engine, replica.core, replica.state)).collect();
        assert_eq!(replicas, [(4, 1, State::Former), (2, 1, State::Stale), (5, 1, State::Former)]);
    }
}
