//! The failures of a replica count no more once its disk has recovered.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use daos_xstream::{Clock, Env, join_all};

use super::{Progress, SETBACKS_COUNT, Setback, Steering, planner::UNFIT_AFTER};
use crate::table::{Replica, State};

const INTERVAL: Duration = Duration::from_secs(1);

impl<E: Env> Steering<E> {
    /// Asks the engines that have setbacks about their disks, for ever.
    pub(super) async fn keep_pardoning(&self) -> Infallible {
        let clock = self.service.env.clock();
        loop {
            clock.sleep_until(clock.now() + INTERVAL).await;
            let mut ranks = BTreeSet::new();
            for progress in self.vpools.borrow().values() {
                let counting =
                    progress.setbacks.iter().filter(|(rank, setback)| self.counts(**rank, setback));
                ranks.extend(counting.map(|(rank, _)| *rank));
            }
            join_all(ranks.into_iter().map(|rank| self.pardon(rank))).await;
        }
    }

    /// Whether a setback of an engine still counts.
    pub(super) fn counts(&self, rank: u32, setback: &Setback) -> bool {
        setback.count > 0
            && self.roster.life_of(rank) == Some(setback.life)
            && self.service.env.clock().now().since(setback.last) < SETBACKS_COUNT
    }

    /// Whether a replica only waits for its removal from a disk that keeps failing. Nothing waits for that.
    pub(super) fn is_abandoned(&self, progress: &Progress, replica: &Replica) -> bool {
        let is_unfit =
            |setback: &Setback| setback.count >= UNFIT_AFTER && self.counts(replica.engine, setback);
        replica.state == State::Leaving && progress.setbacks.get(&replica.engine).is_some_and(is_unfit)
    }

    async fn pardon(&self, rank: u32) {
        let Some(recovered_for) = self.nodes.disk_recovered_for(rank).await else { return };
        for progress in self.vpools.borrow_mut().values_mut() {
            let Some(setback) = progress.setbacks.get_mut(&rank).filter(|setback| setback.count > 0) else {
                continue;
            };
            let age = self.service.env.clock().now().since(setback.last);
            // The room may be that of this very replica. It must not move out and in all the time.
            let probation = INTERVAL * 4u32.saturating_pow(setback.pardons);
            if age + INTERVAL >= recovered_for.max(probation) {
                (setback.count, setback.pardons) = (0, setback.pardons + 1);
                self.cells.note_recovered(rank);
            }
        }
    }
}
