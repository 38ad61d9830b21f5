//! An engine that stops in order waits until no vpool needs it.

use std::{rc::Rc, time::Duration};

use daos_dsm::rpc::hosting::VpoolName;
use daos_dsm_base::{
    refusal::Refusal,
    replication::table::{Replica, Row, State},
};
use daos_xstream::{Clock, Env, rpc::Status};

use super::planner::Planner;

/// Engines that ask to stop within this time do not hand vpools to each other.
pub(super) const STOP_TOGETHER: Duration = Duration::from_millis(300);
/// How long the leader holds the question of an engine that stops, and how often it looks meanwhile.
const STOP_HELD: Duration = Duration::from_secs(2);
const STOP_INTERVAL: Duration = Duration::from_millis(20);

impl<E: Env> Planner<E> {
    /// Returns when no vpool needs the engines any more that are stopping. They wait for each other, because the leader needs their votes.
    pub async fn let_stop(self: &Rc<Self>, rank: u32) -> Result<(), Refusal> {
        let clock = self.service.env.clock();
        let deadline = clock.now() + STOP_HELD;
        let mut has_steered = false;
        while self.need_stopping_engines() {
            if clock.now() >= deadline {
                return Err(Refusal::new(Status::TRY_AGAIN, "vpools are still being handed over"));
            }
            clock.sleep_until(clock.now() + STOP_INTERVAL).await;
            if !has_steered && self.hosts.stopping_for(rank).is_some_and(|time| time >= STOP_TOGETHER) {
                has_steered = true;
                self.steer_soon();
            }
        }
        self.floors.note_last_floors(rank).await;
        self.service.leadership.leads_still().await
    }

    /// Whether a vpool without a primary is on its way from a stopping engine to one that stays.
    fn is_handed_over(&self, row: &Row) -> bool {
        let former = row
            .replicas
            .iter()
            .filter(|replica| replica.state == State::Former && self.hosts.has_run(replica));
        let mut stops = former.map(|replica| self.hosts.stopping_for(replica.engine).is_some());
        stops.clone().any(|stops| stops) && stops.any(|stops| !stops)
    }

    fn need_stopping_engines(&self) -> bool {
        self.service.pools.with_table().iter().any(|pool| {
            (0..).zip(&pool.tables.borrow().rows).any(|(ordinal, row)| {
                let Some(primary) = row.primary() else { return self.is_handed_over(row) };
                // It has not joined this leader yet, and has to close in order while there is a majority.
                if self.hosts.is_shutting_down() && self.roster.is_unknown(primary.engine) {
                    return true;
                }
                let progress = self.tracker.progress(VpoolName { pool: pool.uuid, ordinal });
                let is_needed = |replica: &Replica| {
                    let is_told = progress.told.is_some_and(|told| told.revision >= replica.number);
                    replica.state.is_complete()
                        || replica.state.is_mirrored()
                        || !is_told
                        || progress.served_term != primary.number
                };
                row.kept()
                    .any(|replica| self.hosts.stopping_for(replica.engine).is_some() && is_needed(replica))
            })
        })
    }
}
