//! Records that belong to no pool.
//!
//! A system keeps them among its own records. A lone engine has no such records, and keeps a copy in each pool that it has then.
//! Lookups and removals cover both places, so the records survive when a lone engine becomes a system.

use std::rc::Rc;

use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::Rdb;
use daos_xstream::Env;
use uuid::Uuid;

use super::{leadership::Leadership, pools::Pools};

/// The stores of such records.
pub struct SystemRecords<E: Env> {
    leadership: Rc<Leadership<E>>,
    pools: Rc<Pools<E>>,
}

impl<E: Env> SystemRecords<E> {
    pub fn new(leadership: &Rc<Leadership<E>>, pools: &Rc<Pools<E>>) -> Self {
        Self { leadership: leadership.clone(), pools: pools.clone() }
    }

    fn own(&self) -> Option<Rdb<E>> {
        self.leadership.session.clone().map(|session| Rdb::agreed(session, Uuid::nil()))
    }

    /// Visits each store that may have such records.
    pub fn in_all(&self, visit: impl FnMut(&Rdb<E>) -> Result<(), Refusal>) -> Result<(), Refusal> {
        self.own().iter().chain(self.pools.served().values().map(|pool| &pool.rdb)).try_for_each(visit)
    }

    /// Visits each store that gets a new one.
    pub fn add(&self, mut put: impl FnMut(&Rdb<E>) -> Result<(), Refusal>) -> Result<(), Refusal> {
        match self.own() {
            Some(rdb) => put(&rdb),
            None => self.in_all(put),
        }
    }

    /// Returns when all changes so far are stored for good.
    pub async fn settled(&self) -> Result<(), Refusal> {
        if let Some(session) = &self.leadership.session {
            return session.settled().await;
        }
        let pools: Vec<_> = self.pools.served().values().cloned().collect();
        for pool in pools {
            pool.rdb.settled().await?;
        }
        Ok(())
    }
}
