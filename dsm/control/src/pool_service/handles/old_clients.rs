//! Clients of release 0.1.0, whose mounts cache under a right instead of leases.
//!
//! The right to believe what was read, without asking again: for who is sure that nobody else writes.
//!
//! # Invariants
//!
//! * It is lent for a moment, and only while nobody else has the container open for writing. Who opens it so has to wait until
//!   all that was lent is over. So nobody has to be asked to give it back, and nobody who is silent is in the way for long.
//! * Who had to wait does not wait again soon: for some seconds nothing is lent.
//! * The holder counts from before he asked, and gets less than others wait. So his time ends first.
//! * What was lent before a restart is not known. So, if anybody has the container open, it counts as lent just before.

use std::time::Duration;

use daos_dsm::{
    access::Capabilities,
    rpc::control::{ContainerKind, RightToCache},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Bug, Clock, Env};
use uuid::Uuid;

use super::Handles;
use crate::pool_service::{
    Ask,
    state::{ContainerState, PoolState},
};

/// How long it is lent.
const LENT: Duration = Duration::from_millis(500);
/// How long others wait. The rest is for answers that are on their way from the holder to who believes them, and for clocks that
/// do not run alike.
pub const WAITED_FOR: Duration = Duration::from_millis(600);

/// Whether somebody other than the owner of `handle` can write.
fn others_write(state: &ContainerState, handle: Uuid) -> bool {
    state.handles.iter().any(|(other, open)| {
        // Several processes use a shared handle.
        (*other != handle || open.flags.is_shared()) && open.capabilities.permits(Capabilities::WRITE)
    })
}

impl<E: Env> Handles<E> {
    pub async fn right_to_cache(&self, ask: &Ask<E>) -> Result<RightToCache, Refusal> {
        let (pool, container) = self.pools.open_container(ask, Capabilities::READ)?;
        let lent = {
            let mut tables = pool.tables.borrow_mut();
            let is_copy = tables.copies.contains_key(&container);
            let state = tables.container(container)?;
            let now = self.env.clock().now();
            let is_lent = state.settings.kind == ContainerKind::Timed
                && !is_copy
                && now >= state.lent_from
                && !others_write(state, ask.handle);
            if is_lent {
                assert!(
                    state.cached_until <= now + WAITED_FOR,
                    "writers wait until all that was lent is over"
                );
                state.cached_until = now + WAITED_FOR;
            }
            if is_lent { LENT } else { Duration::ZERO }
        };
        // A crash could bring a handle back whose end it rests on.
        pool.rdb.settled().await?;
        Ok(RightToCache { milliseconds: lent.as_millis() as u64 })
    }

    /// Waits until nobody believes any more what the owner of `handle` may change. Nothing is lent while he has it open.
    pub(super) async fn wait_for_caches(
        &self,
        pool: &PoolState<E>,
        container: Uuid,
        handle: Uuid,
    ) -> Result<(), Refusal> {
        let until = {
            let mut tables = pool.tables.borrow_mut();
            let state = tables.container(container)?;
            let writes =
                state.handles.get(&handle).is_some_and(|own| own.capabilities.permits(Capabilities::WRITE));
            if !writes || state.cached_until <= self.env.clock().now() {
                return Ok(());
            }
            state.lent_from = state.cached_until + self.leadership.config.not_lent_for;
            state.cached_until
        };
        if !self.env.planted(Bug::ForgottenRight) {
            self.env.clock().sleep_until(until).await;
        }
        Ok(())
    }
}
