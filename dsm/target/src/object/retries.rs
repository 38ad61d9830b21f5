//! Changes that cannot be made at once: what they wait for before their next attempt.

use std::{rc::Rc, time::Duration};

use daos_dsm_base::refusal::Refusal;
use daos_vos::{Error, Pool};
use daos_xstream::{Clock, Env};
use uuid::Uuid;

use crate::{
    Failed,
    shared::Shared,
    space::aging::{Aging, Patience},
    vpool_table::VpoolTable,
};

/// How long a change waits before it looks again at a page that is being repaired.
const REPAIR_PAUSE: Duration = Duration::from_millis(5);

/// Waits for what the changes of one target lack.
pub(crate) struct Retries<E: Env> {
    env: E,
    shared: Rc<Shared<E>>,
    pools: Rc<VpoolTable<E>>,
    aging: Rc<Aging<E>>,
}

impl<E: Env> Retries<E> {
    pub fn new(env: &E, shared: &Rc<Shared<E>>, pools: &Rc<VpoolTable<E>>, aging: &Rc<Aging<E>>) -> Rc<Self> {
        Rc::new(Self { env: env.clone(), shared: shared.clone(), pools: pools.clone(), aging: aging.clone() })
    }

    /// Does something that may lack room, as often as it takes.
    pub async fn with_room<R>(
        &self,
        vpool: &Pool<E>,
        (pool, container): (Uuid, impl Into<Option<Uuid>>),
        mut work: impl FnMut() -> Result<R, Failed>,
    ) -> Result<R, Refusal> {
        let patience = Patience::of(container);
        loop {
            match vpool.paged(&mut work).await {
                Ok(done) => return Ok(done),
                Err(failed) => self.room_after(vpool, (pool, &patience), failed).await?,
            }
        }
    }

    /// Waits for what a change has lacked; refuses it, once that is settled, if it must not be made.
    pub async fn room_after(
        &self,
        vpool: &Pool<E>,
        (pool, patience): (Uuid, &Patience),
        failed: Failed,
    ) -> Result<(), Refusal> {
        match failed {
            Failed::Store(Error::LogFull) => Ok(vpool.log_space().await?),
            Failed::Store(error @ Error::NoSpace(_)) => match self.aging.make_room(pool, patience).await? {
                true => Ok(()),
                false => Err(error.into()),
            },
            Failed::Store(Error::Repairing) => {
                self.env.clock().sleep_until(self.env.clock().now() + REPAIR_PAUSE).await;
                // A pool that was closed repairs nothing.
                Ok(vpool.log_space().await?)
            }
            Failed::Store(error) => Err(error.into()),
            Failed::Long => Err(failed.into()),
            Failed::Again => Ok(()),
            Failed::Gated => {
                self.pools.wait_at_gate(pool).await;
                Ok(())
            }
            Failed::Early => {
                let clock = self.env.clock();
                clock.sleep_until(self.shared.clock.early_until(clock.now()).unwrap_or_default()).await;
                Ok(())
            }
            Failed::Refused(refusal) => {
                // What it was refused for may not be on media yet, and a crash could take it back.
                let _ = vpool.flush().await?;
                Err(refusal)
            }
        }
    }
}
