//! Gives a table to pools that have none: to those whose engines were copied as a whole, and to those that get an `rd_fac`.
//!
//! # Invariants
//!
//! * A pool has its table, or none, from one change of the metadata on. Files move only after that, and each move can be repeated.
//! * A replica is complete in the table only if its storage had all that was acknowledged.

use std::{collections::BTreeMap, rc::Rc};

use daos_dsm::{pool_map::TargetId, rpc::target::Order};
use daos_xstream::{Clock, Env, rpc::Status};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    pool_service::state::PoolState,
    rdb::records::TableRecord,
    refusal::Refusal,
    system::pools::Provisioner,
    table::{Replica, Row, State},
};

/// The record that release 0.1.0 keeps of the storage of an engine and its copies.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Storages {
    serves: Place,
    others: Vec<Other>,
    /// So many others there shall be.
    wanted: u8,
    last_session: u64,
    turn: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Place {
    /// With the engine of its rank.
    #[default]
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
            Replica { engine, core: id.index, state, number: 0, life: Uuid::nil(), is_retiring: false }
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

impl<E: Env> Provisioner<E> {
    /// Gives a table to each pool whose engines had copies. For a new leader, before it serves.
    pub fn upgrade_pools(&self) -> Result<(), Refusal> {
        let storages = self.register.storages()?;
        for pool in self.service.pools.borrow().values().filter(|pool| !pool.has_table()) {
            let copied = pool
                .targets()
                .ranks()
                .into_iter()
                .filter_map(|rank| storages.get(&rank).filter(|own| own.is_copied()));
            if let Some(rd_fac) = copied.map(|storages| storages.wanted).max() {
                tracing::info!(pool = %pool.uuid, rd_fac, "a pool gets a table of its vpools");
                self.give_table(pool, &storages, rd_fac)?;
            }
        }
        self.register.forget_storages(storages.into_keys())
    }

    fn give_table(
        &self,
        pool: &PoolState<E>,
        storages: &BTreeMap<u32, Storages>,
        rd_fac: u8,
    ) -> Result<(), Refusal> {
        let (mut map, lost) = (pool.tables.borrow().map.clone(), pool.tables.borrow().lost.clone());
        let (mut rows, alone) = (Vec::new(), Storages::default());
        for id in map.targets().iter().map(|target| target.id).collect::<Vec<_>>() {
            if lost.contains(&id.rank) {
                map.change(id, daos_dsm::pool_map::StateChange::Exclude)?;
                map.set_addresses(id, &[])?;
            }
            rows.push(if lost.contains(&id.rank) {
                Row::default()
            } else {
                storages.get(&id.rank).unwrap_or(&alone).row(id)
            });
        }
        self.number(&mut rows);
        pool.store_table(TableRecord { rd_fac, vpools_per_target: 1, is_upgraded: true }, rows, map)
    }

    /// The same for a pool without copies, while it serves.
    pub(super) async fn upgrade_pool(&self, pool: &Rc<PoolState<E>>, rd_fac: u8) -> Result<(), Refusal> {
        self.accounts.unless_growing(pool.uuid)?;
        self.accounts.growing.borrow_mut().insert(pool.uuid, BTreeMap::new());
        let (targets, lives) = (pool.targets(), || {
            pool.targets().ranks().into_iter().map(|rank| self.roster.life_of(rank)).collect::<Vec<_>>()
        });
        let before = lives();
        let upgraded = async {
            if before.contains(&None) {
                let text = "an engine of the pool is not there; a pool without copies gets its first rd_fac only while all of them run";
                return Err(Refusal::new(Status::NOT_FOUND, text));
            }
            // From here on no target answers for its share, and none takes it for lost.
            targets.tell(Order::PoolVacate { pool: pool.uuid }).await?;
            match lives() == before {
                true => self.give_table(pool, &BTreeMap::new(), rd_fac),
                false => Err(Refusal::new(Status::TRY_AGAIN, "an engine has started again meanwhile")),
            }
        };
        let upgraded = upgraded.await;
        if upgraded.is_err() && !before.contains(&None) {
            self.reopen(pool).await;
        }
        self.accounts.growing.borrow_mut().remove(&pool.uuid);
        upgraded
    }

    /// Has the engines open a pool again, until they have or this leader's time is over.
    async fn reopen(&self, pool: &PoolState<E>) {
        while self.service.leads_still().await.is_ok() {
            self.maps.forget(pool.uuid);
            let opened = pool.targets().tell_those_there(Order::PoolOpen { pool: pool.uuid }).await;
            pool.tables
                .borrow_mut()
                .containers
                .values_mut()
                .for_each(|container| container.epochs.interrupt());
            if !opened
                .and(self.maps.tell_map_version(pool).await)
                .is_err_and(|refusal| refusal.status.retry_helps())
            {
                return;
            }
            self.service
                .env
                .clock()
                .sleep_until(self.service.env.clock().now() + crate::system::several::JOIN_INTERVAL)
                .await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::records::decode;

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
