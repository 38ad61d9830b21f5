//! The failures of a replica count no more once its disk has recovered.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use daos_xstream::{Clock, Env, join_all};

use super::tracker::Tracker;

const INTERVAL: Duration = Duration::from_secs(1);

impl<E: Env> Tracker<E> {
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
