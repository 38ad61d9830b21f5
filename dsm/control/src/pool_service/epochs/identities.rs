//! Identities of snapshots. A system that is restored from a backup uses its epochs again, so an epoch alone names no state.
//!
//! # Invariant
//!
//! * An epoch with the same identity has the same data. The identity is drawn after the epoch has settled, and changes with each
//!   accepted loss.

use daos_dsm::{
    access::Capabilities,
    rpc::history::{IdentityRequest, SnapshotIdentity},
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::Table;
use daos_types::Epoch;
use daos_xstream::{Env, Rng};
use serde::de::DeserializeOwned;

use super::Epochs;
use crate::{
    pool_service::{Ask, command::Command, state::PoolState},
    records::{self, Kind},
};

/// Identities of one container that outlast their snapshots. The oldest goes first.
const REMEMBERED_MAX: usize = 64;

fn stored<E: Env, T: Default + DeserializeOwned>(pool: &PoolState<E>, key: &[u8]) -> Result<T, Refusal> {
    pool.rdb.get(Table::Main, key)?.map_or_else(|| Ok(T::default()), |bytes| records::decode(&bytes))
}

impl<E: Env> Epochs<E> {
    pub async fn snapshot_identity(&self, ask: &Ask<E>) -> Result<SnapshotIdentity, Refusal> {
        let IdentityRequest { epoch, remembers } = ask.body()?;
        if remembers {
            self.handles.open_for_snapshots(ask)?;
        }
        let needed = if remembers { Capabilities::NONE } else { Capabilities::READ };
        let (pool, container) = self.pools.open_container(ask, needed)?;
        let mut remembered: Vec<(Epoch, u64)> =
            stored(&pool, &records::key(Kind::Identities, &[container.as_bytes()]))?;
        let earlier = remembered.iter().find(|(other, _)| *other == epoch).map(|(_, number)| *number);
        let present =
            pool.tables.borrow_mut().container(container)?.snapshots.get(&epoch).map(|record| record.request);
        if let (true, None, Some(number)) = (remembers, earlier, present) {
            remembered.push((epoch, number));
            remembered.drain(..remembered.len().saturating_sub(REMEMBERED_MAX));
            self.commands.apply(&pool, &Command::Identities { container, remembered })?;
        }
        let past: u64 = stored(&pool, records::PAST)?;
        pool.rdb.settled().await?;
        Ok(earlier
            .or(present)
            .map_or(SnapshotIdentity::Absent, |number| SnapshotIdentity::Known(number ^ past)))
    }

    /// Gives all snapshots of a pool new identities, so that no stream goes on from one of them, and no copy in the pool takes one.
    /// To be called before a pool serves data that has gone back. The pool's store settles it.
    pub fn renew_snapshot_identities(&self, pool: &PoolState<E>) -> Result<(), Refusal> {
        self.commands.apply(pool, &Command::Past(self.env.rng().next_u64())).map(drop)
    }
}
