//! What primaries, and engines that stop, ask the leader.

use std::{rc::Rc, time::Duration};

use daos_dsm::rpc::{
    engine::CopyState,
    hosting::{PrimaryReport, VpoolName},
};
use daos_xstream::{Clock, Env, rpc::Status};
use uuid::Uuid;

use super::{Steering, planner::STOP_TOGETHER, terms::map_order};
use crate::{
    pool_service::state::PoolState,
    refusal::Refusal,
    table::{Event, Replica, Row},
};

/// How long the leader holds the question of an engine that stops, and how often it looks meanwhile.
const STOP_HELD: Duration = Duration::from_secs(2);
const STOP_INTERVAL: Duration = Duration::from_millis(20);

impl<E: Env> Steering<E> {
    fn row_named(&self, vpool: VpoolName) -> Option<(Rc<PoolState<E>>, Row)> {
        let pool = self.service.pools.served().get(&vpool.pool).cloned()?;
        let row = pool.tables.borrow().rows.get(vpool.ordinal as usize).cloned()?;
        Some((pool, row))
    }

    /// Takes the news of a primary. It need not be settled: a new leader has each primary report again.
    pub fn hear_primary(&self, report: PrimaryReport) -> Result<(), Refusal> {
        let PrimaryReport { vpool, term, sessions, has_failed } = report;
        let Some((pool, row)) = self.row_named(vpool) else { return Ok(()) };
        let Some(primary) = row.primary().filter(|primary| primary.number == term) else { return Ok(()) };
        if has_failed {
            tracing::error!(%vpool, engine = primary.engine, "a drive refuses writes; another replica takes over");
            self.note_setback(vpool, primary.engine);
            return self.change_rows(&pool, vec![(vpool.ordinal, Event::Ended { term, is_damaged: true })]);
        }
        let is_closing = self.progress(vpool).closing.is_some_and(|(closing, _)| closing == term);
        let mut events = Vec::new();
        for session in &sessions {
            let is_its =
                |replica: &&Replica| replica.number == session.session && replica.state.is_mirrored();
            let Some(replica) = row.replicas.iter().find(is_its) else { continue };
            match session.state {
                CopyState::None => {}
                CopyState::Whole => events.push((vpool.ordinal, Event::Synced(session.session))),
                CopyState::Lost => {
                    if !is_closing && self.roster.life_of(replica.engine) == Some(replica.life) {
                        self.note_setback(vpool, replica.engine);
                    }
                    events.push((vpool.ordinal, Event::Dropped(session.session)));
                }
            }
        }
        self.progress(vpool).sessions = sessions;
        self.change_rows(&pool, events)
    }

    /// Sends a primary what is new in the map of its pool.
    pub async fn send_map(&self, vpool: VpoolName, version: u32) -> Result<(), Refusal> {
        let (pool, row) = self.row_named(vpool).ok_or(Status::NOT_FOUND)?;
        let (id, newest) = {
            let map = &pool.tables.borrow().map;
            (map.targets()[vpool.ordinal as usize].id, map.version())
        };
        let Some(primary) = row.serving().filter(|_| newest > version) else { return Ok(()) };
        let order = map_order(&pool, version);
        pool.rdb.settled().await?;
        self.service.reach.at(self.host_of(vpool, primary), id).tell(order).await
    }

    /// Returns when no vpool needs the engines any more that are stopping. They wait for each other, because the leader needs their votes.
    pub async fn let_stop(self: &Rc<Self>, rank: u32, life: Uuid) -> Result<(), Refusal> {
        let clock = self.service.env.clock();
        let deadline = clock.now() + STOP_HELD;
        if self.stopping_for(rank).is_none() {
            self.stopping.borrow_mut().insert(rank, (life, clock.now()));
        }
        while self.need_stopping_engines() {
            if clock.now() >= deadline {
                return Err(Refusal::new(Status::TRY_AGAIN, "vpools are still being handed over"));
            }
            clock.sleep_until(clock.now() + STOP_INTERVAL).await;
            if self.stopping_for(rank).is_some_and(|time| (STOP_TOGETHER..2 * STOP_TOGETHER).contains(&time))
            {
                self.steer_soon();
            }
        }
        self.note_last_floors(rank).await;
        self.service.leadership.leads_still().await
    }

    fn need_stopping_engines(&self) -> bool {
        self.service.pools.with_table().iter().any(|pool| {
            (0..).zip(&pool.tables.borrow().rows).any(|(ordinal, row)| {
                let Some(primary) = row.primary() else { return false };
                let progress = self.progress(VpoolName { pool: pool.uuid, ordinal });
                let is_needed = |replica: &Replica| {
                    let is_told = progress.told.is_some_and(|told| told.revision >= replica.number);
                    replica.state.is_complete()
                        || replica.state.is_mirrored()
                        || !is_told
                        || progress.served_term != primary.number
                };
                row.kept().any(|replica| self.stopping_for(replica.engine).is_some() && is_needed(replica))
            })
        })
    }
}
