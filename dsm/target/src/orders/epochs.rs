//! Orders about epochs, for commits, snapshots and aggregation: which one is the newest, and whether one is durable and readable.

use std::time::Duration;

use daos_dsm_base::{refusal::Refusal, wait_canaries::SLOW_AGGREGATION};
use daos_types::Epoch;
use daos_vos::Error;
use daos_xstream::{Bug, Clock, Env, Spawn, rpc::Status, timeout};
use uuid::Uuid;

use crate::Target;

/// How long transactions may take to end of which a snapshot is to show all or nothing.
const SETTLE_MAX: Duration = Duration::from_secs(10);
/// How long an order waits for an aggregation. That goes on without it.
const AGING_MAX: Duration = Duration::from_secs(60);

impl<E: Env> Target<E> {
    /// Makes every change of a pool so far durable.
    pub(super) async fn flush(&self, pool: Uuid) -> Result<(), Refusal> {
        if self.env.planted(Bug::EarlyFlush) {
            return Ok(());
        }
        let _ = self.pools.vpool(pool)?.flush().await?;
        Ok(())
    }

    /// The newest epoch that any of the containers has ever held.
    pub(super) async fn newest(&self, pool: Uuid, containers: &[Uuid]) -> Result<Epoch, Refusal> {
        let vpool = self.pools.vpool(pool)?;
        let mut newest = Epoch::ZERO;
        for container in containers {
            let read = || {
                let store = vpool.container_open(*container)?;
                // What was aggregated may have been newer than all that is left.
                newest = newest.max(store.oldest_readable()?);
                store.newest()
            };
            match vpool.paged(read).await {
                Ok(found) => newest = newest.max(found),
                Err(Error::NotFound(_)) => {}
                Err(error) if vpool.is_lost(&error) => {}
                Err(error) => return Err(error.into()),
            }
            if self.env.scheduler().should_yield() {
                self.env.scheduler().yield_now().await;
            }
        }
        Ok(newest)
    }

    /// Returns once no change gets `epoch` or an earlier one any more, and all that have one are on media.
    pub(super) async fn settle(&self, pool: Uuid, epoch: Epoch) -> Result<(), Refusal> {
        self.lease.check_serves()?;
        // The clock of this engine may be behind that of the one who asks.
        while self.shared.epoch_now()? <= epoch {
            let (clock, end) = (self.env.clock(), self.shared.clock.end_of(epoch));
            if end > clock.now() + SETTLE_MAX {
                let text = format!("epoch {epoch} is yet to come on engine {}", self.id.rank);
                return Err(Refusal::new(Status::TRY_AGAIN, text));
            }
            clock.sleep_until(end).await;
        }
        let text = "a transaction of that time waits for an engine that is not there";
        self.await_decided(pool, epoch, (SETTLE_MAX, text)).await?;
        self.flush(pool).await
    }

    pub(super) async fn await_aging<T>(
        &self,
        aged: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let clock = self.env.clock();
        let late = |_| Refusal::new(Status::TRY_AGAIN, "history is still being aggregated");
        let aged = async {
            if self.env.has_defect(SLOW_AGGREGATION) {
                std::future::pending::<()>().await;
            }
            aged.await
        };
        timeout(clock, clock.now() + AGING_MAX, aged).await.map_err(late)?
    }

    /// Returns once the transactions are done that a pool's vpool has decided up to `epoch`. Refuses with `text` after `patience`.
    pub(super) async fn await_decided(
        &self,
        pool: Uuid,
        epoch: Epoch,
        (patience, text): (Duration, &str),
    ) -> Result<(), Refusal> {
        let (own, clock) = (self.pools.transactions(pool)?, self.env.clock());
        own.check_serving()?;
        let wait = timeout(clock, clock.now() + patience, own.under_way.wait(epoch));
        own.run(async { wait.await.map_err(|_| Refusal::new(Status::TRY_AGAIN, text)) }).await
    }

    /// Refuses unless the epoch of a new snapshot can be read, and no aggregation under way will change that.
    pub(super) async fn keep_readable(
        &self,
        pool: Uuid,
        container: Uuid,
        epoch: Epoch,
    ) -> Result<(), Refusal> {
        // Later advice knows of the snapshot.
        if !self.env.planted(Bug::HastySnapshot) {
            self.await_aging(self.aging.follow_advice(pool, container)).await?;
        }
        self.check_readable(pool, container, epoch)?;
        let whole_from = self.whole_from(pool, container)?;
        if epoch < whole_from {
            let text = format!(
                "large files of epoch {epoch} were dropped for lack of space: the oldest whole epoch is {whole_from}"
            );
            return Err(Refusal::new(Status::EPOCH_GONE, text));
        }
        Ok(())
    }

    /// From this epoch on no data of a container was dropped.
    pub(super) fn whole_from(&self, pool: Uuid, container: Uuid) -> Result<Epoch, Refusal> {
        match self.pools.vpool(pool)?.container_open(container) {
            Err(Error::NotFound(_)) => Ok(Epoch::ZERO),
            store => Ok(store?.whole_from()?),
        }
    }

    fn check_readable(&self, pool: Uuid, container: Uuid, epoch: Epoch) -> Result<(), Refusal> {
        match self.pools.vpool(pool)?.container_open(container) {
            Ok(store) => Ok(store.check_readable(epoch)?),
            // Nothing was ever written here.
            Err(Error::NotFound(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
