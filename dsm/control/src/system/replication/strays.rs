//! Replicas of vpools that have no row: a growth is making them, or was cut short.
//!
//! # Invariants
//!
//! * A replica is recorded before it is made, and until it has a row or its files are removed.
//! * A term that serves has a higher number than the strays of its vpool. Metadata that has gone back tells them apart by that.
//! * Strays are removed only by who has marked the pool as growing.

use std::rc::Rc;

use daos_dsm::rpc::hosting::{HostOrder, VpoolName};
use daos_dsm_base::{
    refusal::Refusal,
    replication::table::{Replica, Row, State},
};
use daos_xstream::{Class, Env, Spawn, join_all, race, rpc::Status};

use super::hosts::Hosts;
use crate::{
    pool_service::{PoolService, command::Command, state::PoolState},
    system::{membership::Roster, space::Accounts},
};

/// Records and removes replicas that have no row.
pub struct Strays<E: Env> {
    pub(super) service: Rc<PoolService<E>>,
    pub(super) roster: Rc<Roster<E>>,
    pub(super) accounts: Rc<Accounts<E>>,
    pub(super) hosts: Rc<Hosts<E>>,
}

impl<E: Env> Strays<E> {
    /// Records the replicas of these rows, which are to follow the pool's last one.
    pub async fn note_strays(&self, pool: &PoolState<E>, rows: &mut [Row]) -> Result<(), Refusal> {
        assert!(
            self.accounts.is_growing(pool.uuid),
            "strays are made only while their pool is marked as growing"
        );
        let (first, mut added) = (pool.tables.borrow().rows.len() as u32, Vec::new());
        for (ordinal, row) in (first..).zip(rows) {
            for (number, replica) in (row.revision..).zip(&row.replicas) {
                added.push((ordinal, Replica { state: State::Leaving, number, ..*replica }));
            }
            row.revision += row.replicas.len() as u64;
        }
        pool.apply(&Command::Strays { added, removed: Vec::new() }, &self.service.leadership.config.limits)?;
        pool.rdb.settled().await
    }

    /// Gives these new rows the strays of earlier attempts, as replicas that leave.
    pub fn take_strays_in(&self, pool: &PoolState<E>, rows: &mut [Row]) {
        let tables = pool.tables.borrow();
        for ((ordinal, engine), stray) in &tables.strays {
            if let Some(row) = rows.get_mut(*ordinal as usize - tables.rows.len())
                && row.replicas.iter().all(|replica| replica.engine != *engine)
            {
                row.replicas.push(*stray);
            }
        }
    }

    /// The strays on engines that run, each with its ordinal.
    fn reachable_strays(&self, pool: &PoolState<E>) -> Vec<(u32, Replica)> {
        let tables = pool.tables.borrow();
        let strays = tables.strays.iter().filter(|((_, engine), _)| self.roster.life_of(*engine).is_some());
        strays.map(|((ordinal, _), stray)| (*ordinal, *stray)).collect()
    }

    /// Removes the strays on engines that run, as far as their disks let them.
    pub async fn remove_strays(&self, pool: &PoolState<E>) -> Result<(), Refusal> {
        assert!(
            self.accounts.is_growing(pool.uuid),
            "strays are removed only while their pool is marked as growing"
        );
        let remove = async |(ordinal, stray): (u32, Replica)| {
            let host = self.hosts.host_of(VpoolName { pool: pool.uuid, ordinal }, &stray);
            match self.service.reach.ask_host(host, HostOrder::Remove).await {
                // It stays recorded, like one on an engine that is away.
                Err(refusal) if matches!(refusal.status, Status::MEDIA_FAILED | Status::NO_SPACE) => {
                    return Ok(());
                }
                answer => drop(answer?),
            }
            let removed = vec![(ordinal, stray.engine)];
            pool.apply(
                &Command::Strays { added: Vec::new(), removed },
                &self.service.leadership.config.limits,
            )
            .map(drop)
        };
        join_all(self.reachable_strays(pool).into_iter().map(remove)).await.into_iter().collect()
    }

    /// The same in the background, unless the pool is growing.
    pub(super) fn begin_removing_strays(self: &Rc<Self>, pool: &Rc<PoolState<E>>) {
        if self.reachable_strays(pool).is_empty() || self.accounts.unless_growing(pool.uuid).is_err() {
            return;
        }
        self.accounts.begin_growth(pool.uuid);
        let (strays, pool) = (self.clone(), pool.clone());
        self.service.env.scheduler().spawn(Class::Service, "remove strays", async move {
            // The planner begins again for what is left.
            let _ = race(strays.service.leadership.over(), strays.remove_strays(&pool)).await;
            strays.accounts.end_growth(pool.uuid);
        });
    }
}
