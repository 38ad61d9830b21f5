//! What primaries ask the leader.

use std::rc::Rc;

use daos_dsm::rpc::{
    engine::CopyState,
    hosting::{PrimaryReport, VpoolName},
};
use daos_dsm_base::{
    refusal::Refusal,
    replication::table::{Event, Replica, Row},
};
use daos_xstream::{Env, rpc::Status};

use super::terms::{Terms, map_order};
use crate::pool_service::state::PoolState;

impl<E: Env> Terms<E> {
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
            self.tracker.note_setback(vpool, primary.engine);
            return self
                .sets
                .change_rows(&pool, vec![(vpool.ordinal, Event::Ended { term, is_damaged: true })]);
        }
        let is_closing = self.tracker.progress(vpool).closing.is_some_and(|(closing, _)| closing == term);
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
                        self.tracker.note_setback(vpool, replica.engine);
                    }
                    events.push((vpool.ordinal, Event::Dropped(session.session)));
                }
            }
        }
        self.tracker.progress(vpool).sessions = sessions;
        self.sets.change_rows(&pool, events)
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
        self.service.reach.at(self.hosts.host_of(vpool, primary), id).tell(order).await
    }
}
