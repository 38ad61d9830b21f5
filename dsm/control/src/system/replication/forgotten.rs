//! Replicas that the table has forgotten, because the metadata has gone back behind a move or a growth.
//!
//! They are found while their engine is taken in, so before a resync or a removal can reach them.

use daos_dsm::{
    client::new_uuid,
    rpc::{
        engine::Join,
        hosting::VpoolName,
        target::{Answer, InventoryOrder},
    },
};
use daos_dsm_base::{
    refusal::Refusal,
    replication::table::{Replica, Row, State},
};
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use super::{
    inspection::{Inspector, REVISION_MARGIN},
    losses::fork_text,
    sets::row_of,
};
use crate::pool_service::{Reach, command::Command, state::PoolState};

impl<E: Env> Inspector<E> {
    /// Compares the replicas of an engine with the tables. A new leader does not ask an incarnation that the tables know.
    pub async fn find_forgotten(&self, reach: &Reach<E>, join: &Join) -> Result<(), Refusal> {
        let (pools, rank) = (self.service.pools.with_table(), join.rank);
        let knows_it = |row: &Row| row.on(rank).is_some_and(|replica| replica.life == join.life);
        if !self.floors.keeps_floors()
            || pools.iter().any(|pool| pool.tables.borrow().rows.iter().any(knows_it))
        {
            return Ok(());
        }
        for pool in pools {
            for (ordinal, term) in stored_replicas(reach, rank, pool.uuid).await? {
                if !self.service.pools.served().contains_key(&pool.uuid) {
                    break;
                }
                if term < pool.floor(0).pool.first_term {
                    continue;
                }
                let vpool = VpoolName { pool: pool.uuid, ordinal };
                let stray = pool.tables.borrow().strays.get(&(ordinal, rank)).map_or(0, |stray| stray.number);
                if (ordinal as usize) < pool.tables.borrow().rows.len() {
                    self.keep_if_forgotten(&pool, vpool, join, term)?;
                } else if term > stray {
                    self.set_aside(reach, &pool, vpool, rank).await?;
                }
            }
        }
        Ok(())
    }

    /// Makes a fork of a replica that was written in `term`, if the table takes its files for absent or useless.
    fn keep_if_forgotten(
        &self,
        pool: &PoolState<E>,
        vpool: VpoolName,
        join: &Join,
        term: u64,
    ) -> Result<(), Refusal> {
        let (mut row, mut floor, engine) = (row_of(pool, vpool), pool.floor(vpool.ordinal), join.rank);
        let (known, core) = match row.on(engine) {
            None => (0, vpool.ordinal % join.targets.len() as u32),
            // No resync of it has begun. One that is forgotten has left the stamp of a term that may be older than its number.
            Some(replica) if replica.state == State::Empty && replica.life.is_nil() => (0, replica.core),
            Some(replica) if matches!(replica.state, State::Empty | State::Leaving) => {
                (replica.number, replica.core)
            }
            Some(_) => return Ok(()),
        };
        if term <= known.max(floor.left_at(engine)) {
            return Ok(());
        }
        row.revision = row.revision.max(term) + REVISION_MARGIN;
        row.replicas.retain(|replica| replica.engine != engine);
        let (state, number) = (State::Stale, row.revision);
        row.replicas.push(Replica { engine, core, state, number, life: Uuid::nil(), is_retiring: false });
        floor.add_fork(engine);
        let (rows, floors) = (vec![(vpool.ordinal, row)], vec![(vpool.ordinal, floor)]);
        pool.apply(&Command::Rows { rows, floors, map: None }, &self.service.leadership.config.limits)?;
        self.roster.chronicle.notify(engine, "Forked", &fork_text(&pool.name(), engine));
        Ok(())
    }

    /// Makes an orphan of a replica whose vpool the pool lacks. The next growth would overwrite it.
    async fn set_aside(
        &self,
        reach: &Reach<E>,
        pool: &PoolState<E>,
        vpool: VpoolName,
        rank: u32,
    ) -> Result<(), Refusal> {
        // A former leader does not know all vpools.
        self.service.leadership.leads_still().await?;
        let aside = new_uuid(&self.service.env);
        reach.ask_inventory(rank, InventoryOrder::SetAside(vpool, aside)).await?;
        let text = format!(
            "the metadata has forgotten vpool {} of pool {}; engine {rank} keeps its files as those of pool {aside}; see dmg system check",
            vpool.ordinal,
            pool.name()
        );
        self.roster.chronicle.notify(rank, "SetAside", &text);
        Ok(())
    }
}

/// The ordinals of a pool that an engine has, with their last terms. An engine whose media fail still joins.
async fn stored_replicas<E: Env>(
    reach: &Reach<E>,
    rank: u32,
    pool: Uuid,
) -> Result<Vec<(u32, u64)>, Refusal> {
    let mut all: Vec<(u32, u64)> = Vec::new();
    loop {
        let first = VpoolName { pool, ordinal: all.last().map_or(0, |(last, _)| last.saturating_add(1)) };
        let some = match reach.ask_inventory(rank, InventoryOrder::Replicas(first)).await {
            Ok(Answer::Replicas(some)) => some,
            Err(refusal) if refusal.status.retry_helps() || refusal.status == Status::NOT_LEADER => {
                return Err(refusal);
            }
            _ => Vec::new(),
        };
        all.extend_from_slice(&some);
        if some.len() < InventoryOrder::PAGE_ENTRIES {
            return Ok(all);
        }
    }
}
