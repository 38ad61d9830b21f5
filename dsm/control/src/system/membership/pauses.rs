//! The pools whose repairs and moves an administrator has stopped.
//!
//! # Invariant
//!
//! * A pool is paused if one of its engines is marked, and the list of paused pools has it. Stored metadata may have
//!   marks and no list. Then the marks decide alone.

use std::collections::BTreeSet;

use daos_dsm::rpc::engine::procedure;
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Batch, Table};
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use super::{maintenance::Maintenance, roster::Roster};
use crate::{
    records::{decode, encode},
    system::several::Links,
};

/// Key of the list, among the records of the system.
const PAUSED: &[u8] = b"paused pools";
/// The list fits into one record, and into a message of every fabric.
const PAUSED_MAX: usize = 200;

/// Asks the leader for the list. For the first xstream of an engine that serves.
pub async fn ask_for_paused_pools<E: Env>(env: &E) -> Result<Option<BTreeSet<Uuid>>, Refusal> {
    let links = env.locals().get::<Links<E>>().ok_or(Status::TRY_AGAIN)?;
    if let Some(system) = links.system() {
        return system.roster.paused_pools();
    }
    links.engines().ask_leader_hastily(procedure::PAUSED_POOLS, &()).await
}

impl<E: Env> Roster<E> {
    pub fn paused_pools(&self) -> Result<Option<BTreeSet<Uuid>>, Refusal> {
        let Some(session) = &self.service.leadership.session else { return Ok(None) };
        session.get(Uuid::nil(), Table::Main, PAUSED)?.map(|bytes| decode(&bytes)).transpose()
    }
}

impl<E: Env> Maintenance<E> {
    /// Puts a pool on the list, or takes it off. Returns the engines of the listed pools. The session settles it.
    pub(super) fn list_as_paused(&self, pool: Uuid, is_paused: bool) -> Result<BTreeSet<u32>, Refusal> {
        let Some(session) = &self.service.leadership.session else { return Ok(BTreeSet::new()) };
        let pools = self.service.pools.served();
        let paused = pools.values().filter(|pool| self.roster.is_paused(&pool.tables.borrow().map));
        let mut list: BTreeSet<Uuid> = paused.map(|pool| pool.uuid).collect();
        let is_news = if is_paused { list.insert(pool) } else { list.remove(&pool) };
        if list.len() > PAUSED_MAX {
            if is_paused {
                let text = format!(
                    "{PAUSED_MAX} pools can be stopped at most; resume one with dmg pool rebuild start"
                );
                return Err(Refusal::new(Status::INVALID, text));
            }
            // Only stored marks without a list pause so many. All of those pools go on.
            list.clear();
        }
        if is_news {
            let mut batch = Batch::default();
            batch.put(Table::Main, PAUSED.to_vec(), encode(&list));
            session.submit(Uuid::nil(), batch)?;
            self.cells.begin_edition();
        }
        Ok(list.iter().flat_map(|pool| pools[pool].targets().ranks()).collect())
    }
}
