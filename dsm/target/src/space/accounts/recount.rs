//! Counts a container's history at once, for a client that would otherwise refuse something for lack of room.
//!
//! # Invariants
//!
//! * A target makes one such count at a time. An answer waits [`PATIENCE`] for it, and then has the last count.
//! * What aggregation had given back before the answer shows as free space of the pool.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::rpc::target::Held;
use daos_dsm_base::refusal::Refusal;
use daos_vos::{Error, Pool, ScrubRate};
use daos_xstream::{Clock, Env, Time, sync::Semaphore, timeout};
use uuid::Uuid;

use super::{Counting, REST_FACTOR, Totals};

/// Half a million records a second.
const RATE: ScrubRate = ScrubRate { bytes_per_second: 512 << 20 };
const PATIENCE: Duration = Duration::from_secs(2);

/// The recounts of one target.
pub(super) struct Recounts {
    one_at_a_time: Rc<Semaphore>,
    /// A count was given up. Until then no large container is tried.
    rests_until: Cell<Time>,
}

impl Default for Recounts {
    fn default() -> Self {
        Self { one_at_a_time: Semaphore::new(1), rests_until: Cell::default() }
    }
}

impl<E: Env> Counting<E> {
    /// What the target holds of a container now.
    pub async fn recount(&self, pool: Uuid, container: Uuid) -> Result<Held, Refusal> {
        let clock = self.env.clock();
        let work = async |vpool: &Pool<E>| {
            let counted = timeout(clock, clock.now() + PATIENCE, self.count_now(vpool, container)).await;
            let mut held = self.held(pool, container)?;
            match counted {
                Ok(Ok(Some(visible_bytes))) => {
                    held.history_bytes = held.data_bytes.saturating_sub(visible_bytes)
                }
                // Nothing was ever written here, or a page is damaged.
                Ok(Ok(None) | Err(_)) => {}
                Err(_) => self.recounts.rests_until.set(clock.now() + PATIENCE * REST_FACTOR),
            }
            let _ = vpool.flush().await?;
            Ok(held)
        };
        self.visit.of(&self.pools, pool, work).await.unwrap_or_else(|| Err(self.pools.absence(pool)))
    }

    /// The bytes of the newest state; `None` during a rest.
    async fn count_now(&self, vpool: &Pool<E>, container: Uuid) -> Result<Option<u64>, Error> {
        let _alone = self.recounts.one_at_a_time.acquire().await;
        let store = vpool.paged(|| vpool.container_open(container)).await?;
        let is_resting = self.env.clock().now() < self.recounts.rests_until.get();
        if is_resting && vpool.paged(|| Totals::of(&store)).await?.is_large() {
            return Ok(None);
        }
        Ok(Some(store.census(RATE).await?.visible_bytes))
    }
}
