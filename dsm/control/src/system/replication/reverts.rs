//! `dmg pool revert`: vpools that have lost all complete replicas go on from an older state, and their pool becomes read-only.
//!
//! # Invariant
//!
//! * The pool has no writer any more when such a vpool serves. Its old state knows nothing of later object IDs and transactions.

use std::time::Duration;

use daos_dsm::rpc::{
    hosting::{HostOrder, VpoolName},
    marks::AcceptLoss,
    target::Answer,
};
use daos_dsm_base::{
    refusal::Refusal,
    replication::{
        floor::Heard,
        table::{Event, Replica, Row, State},
    },
};
use daos_xstream::{Clock, Env, rpc::Status};

use super::{
    losses::{Recovery, vpools_text},
    sets::row_of,
};
use crate::pool_service::{Host, state::PoolState};

/// How long the answer waits for the vpools to serve, and how often it looks.
const OPENING: (Duration, Duration) = (Duration::from_secs(5), Duration::from_millis(20));

impl<E: Env> Recovery<E> {
    /// The row of a vpool whose complete replicas were all given up, or cannot be read by their running engines.
    fn if_lost(&self, pool: &PoolState<E>, vpool: VpoolName) -> Option<Row> {
        let row = Some(row_of(pool, vpool)).filter(|row| row.primary().is_none())?;
        let is_lost = |replica: &Replica| match self.inspector.heard(&self.tracker.progress(vpool), replica) {
            Heard::Nothing => self.roster.life_of(replica.engine).is_some(),
            heard => heard.mark().is_some_and(|mark| mark.frame == 0),
        };
        row.replicas.iter().filter(|replica| replica.state.is_complete()).all(is_lost).then_some(row)
    }

    /// Has the stale replicas of a lost vpool undo their resyncs. Returns the engine of the newest.
    async fn newest_older_state(
        &self,
        pool: &PoolState<E>,
        vpool: VpoolName,
        keep: Option<u32>,
    ) -> Result<Option<u32>, Refusal> {
        let Some(row) = self.if_lost(pool, vpool) else { return Ok(None) };
        let (id, mut newest) = (pool.tables.borrow().map.targets()[vpool.ordinal as usize].id, None);
        pool.rdb.settled().await?;
        let is_wanted = |replica: &&Replica| {
            replica.state == State::Stale && keep.is_none_or(|keep| keep == replica.engine)
        };
        for replica in row.replicas.iter().filter(is_wanted) {
            let engine = replica.engine;
            if self.roster.life_of(engine).is_none() {
                let text = format!(
                    "engine {engine} has an older state of vpool {}, and is away; start it, give it up, or name another engine with --keep",
                    vpool.ordinal
                );
                return Err(Refusal::new(Status::INVALID, text));
            }
            let host = Host { term: row.revision, ..self.hosts.host_of(vpool, replica) };
            match self.service.reach.ask_host(host, HostOrder::Revert(id)).await {
                Ok(Answer::Inspected { mark, .. }) if mark.frame > 0 => {
                    newest = newest.max(Some((mark.term, mark.frame, engine)))
                }
                Ok(_) => {}
                Err(refusal) if refusal.status.retry_helps() || refusal.status == Status::NOT_LEADER => {
                    return Err(refusal);
                }
                Err(refusal) => {
                    let text = format!(
                        "the replica of vpool {vpool} on engine {engine} cannot be reverted: {}",
                        refusal.message
                    );
                    self.roster.chronicle.notify(engine, "NoUndo", &text);
                }
            }
        }
        Ok(newest.map(|(.., engine)| engine))
    }

    fn set_read_only(&self, pool: &PoolState<E>, is_read_only: bool) -> Result<(), Refusal> {
        let mut floor = pool.floor(0);
        floor.pool.is_read_only = is_read_only;
        self.floors.store_floors(pool, vec![(0, floor)])
    }

    /// Has the replica on this engine serve. Newer ones that cannot be read now keep their files, as forks.
    fn go_on_from(&self, pool: &PoolState<E>, vpool: VpoolName, engine: u32) -> Result<(), Refusal> {
        let mut newer = row_of(pool, vpool).replicas;
        newer.retain(|replica| {
            replica.state.is_complete()
                && self.inspector.heard(&self.tracker.progress(vpool), replica) == Heard::Nothing
        });
        let mut floor = pool.floor(vpool.ordinal);
        newer.iter().for_each(|replica| floor.add_fork(replica.engine));
        self.floors.store_floors(pool, vec![(vpool.ordinal, floor)])?;
        self.tracker.progress(vpool).has_closed_cleanly = false;
        self.sets.change_rows(pool, vec![(vpool.ordinal, Event::Choose(engine))])
    }

    /// Returns how many vpools go on. The caller settles it.
    pub async fn revert(&self, request: &AcceptLoss, number: u64) -> Result<u32, Refusal> {
        let _alone = self.reverting.acquire().await;
        if let Some(count) = self.service.admission.system_outcome(number)? {
            return Ok(count as u32);
        }
        let pool = self.service.pools.named(&request.pool)?;
        let (rows, name, mut chosen) = (pool.tables.borrow().rows.len() as u32, pool.name(), Vec::new());
        for vpool in (0..rows).map(|ordinal| VpoolName { pool: pool.uuid, ordinal }) {
            let before = row_of(&pool, vpool);
            chosen.extend(
                self.newest_older_state(&pool, vpool, request.keep)
                    .await?
                    .map(|engine| (vpool, before, engine)),
            );
        }
        if chosen.is_empty() {
            let remedy = match request.keep {
                Some(rank) => format!(" on engine {rank}; leave --keep out to take the newest"),
                None if pool.tables.borrow().is_read_only() => {
                    "; it is reverted already, so save its files".to_owned()
                }
                None => "; if an engine is lost for good, run dmg system replace first".to_owned(),
            };
            let text = format!("pool {name} has no lost vpool with an older state{remedy}");
            return Err(Refusal::new(Status::INVALID, text));
        }
        // A missing drive may come back at any moment.
        let check = || match chosen
            .iter()
            .all(|(vpool, before, _)| self.if_lost(&pool, *vpool).as_ref() == Some(before))
        {
            true => Ok(()),
            false => Err(Refusal::from(Status::TRY_AGAIN)),
        };
        check()?;
        let was_read_only = pool.tables.borrow().is_read_only();
        self.set_read_only(&pool, true)?;
        if let Err(refusal) = self.service.handles.close_writers(&pool).await.and_then(|()| check()) {
            return self.set_read_only(&pool, was_read_only).and(Err(refusal));
        }
        self.service.epochs.renew_snapshot_identities(&pool)?;
        chosen.iter().try_for_each(|(vpool, _, engine)| self.go_on_from(&pool, *vpool, *engine))?;
        let text = format!(
            "an administrator has reverted {} of pool {name} to an older state",
            vpools_text(chosen.len())
        );
        self.roster.chronicle.notify(chosen[0].2, "Reverted", &text);
        self.service.admission.log_system_request(number, chosen.len() as u64)?;
        // Until then the pool map calls them lost, and clients do not wait for them.
        let (clock, is_served) = (self.service.env.clock(), |vpool| row_of(&pool, vpool).serving().is_some());
        let deadline = clock.now() + OPENING.0;
        while clock.now() < deadline && !chosen.iter().all(|(vpool, ..)| is_served(*vpool)) {
            clock.sleep_until(clock.now() + OPENING.1).await;
        }
        Ok(chosen.len() as u32)
    }
}
