//! Handles whose users have lost their permissions, or whose clients are blocked.
//!
//! # Invariants
//!
//! * A change of a list or an owner is answered when the handles that it no longer allows are closed. The connection that made the change is spared:
//!   a user who gives a container away still sets the owner of its root folder.
//! * A mount with a credit is first given the time of a recall to store its changes, unless its block is immediate.
//! * Nothing is stored about this: a new leader checks all handles against the lists.

use std::{rc::Rc, time::Duration};

use daos_dsm::{
    access::{Capabilities, Resource, Rights},
    alias::alias_of,
};
use daos_dsm_base::{handle_canaries::KEPT_ACCESS, refusal::Refusal};
use daos_xstream::{Clock, Env, join_all, rpc::Status};
use uuid::Uuid;

use super::Handles;
use crate::pool_service::state::{PoolState, Tables};

/// The letters that a container handle carries. The others are checked against the present list at each use.
const CARRIED: Capabilities = Capabilities::READ
    .with(Capabilities::WRITE)
    .with(Capabilities::GET_PROPERTIES)
    .with(Capabilities::SET_PROPERTIES);
/// How long a change waits for mounts before its client has to ask again, and how often it looks.
const WAIT_MAX: Duration = Duration::from_secs(5);
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// Handles that are closed side by side.
const CLOSES_AT_ONCE: usize = 64;

impl<E: Env> PoolState<E> {
    /// Leaves the check of all handles to the next sweep. That spares a pool handle only if all who ask for the check do.
    pub(super) fn check_later(&self, spared: Uuid) {
        let is_agreed = self.check_due.get().is_none_or(|other| other == spared);
        self.check_due.set(Some(if is_agreed { spared } else { Uuid::nil() }));
    }
}

impl<E: Env> Handles<E> {
    /// Whether the client of a pool handle may no longer connect.
    fn is_shut_out(&self, tables: &Tables, pool_handle: Uuid) -> bool {
        let connection = tables.handles.get(&pool_handle);
        connection
            .is_some_and(|record| !tables.pool_rights(record.user()).granted().permits(Capabilities::READ))
            || self.blocks.of_handle(tables, pool_handle).is_some()
    }

    /// Has the sweep close the handles of blocked clients.
    pub fn close_blocked(&self) {
        self.pools.served().values().for_each(|pool| pool.check_later(Uuid::nil()));
        self.lost.notify_one();
    }

    /// Whether a container handle carries a permission that its user no longer has.
    pub fn has_lost_access(&self, tables: &Tables, container: Uuid, handle: Uuid) -> bool {
        let judge = || {
            let state = tables.containers.get(&container)?;
            let open = state.handles.get(&handle).filter(|open| !open.flags.is_left())?;
            let user = tables.handles.get(&open.pool_handle)?.user();
            let granted = Rights::of(user, Resource::Container, &state.record.ownership)
                .granted()
                .with(self.exempt(tables, (open.pool_handle, open.flags), container))
                .with(tables.kept_by(container, handle));
            let is_allowed =
                Resource::Container.implied_by(granted).permits(open.capabilities.within(CARRIED));
            Some(!is_allowed || self.is_shut_out(tables, open.pool_handle))
        };
        judge().unwrap_or(false)
    }

    /// Settles a change of the list or owner of a container, or else of the pool. Returns when the access that it takes away has ended.
    pub async fn enforce_lists(
        &self,
        pool: &Rc<PoolState<E>>,
        container: Option<Uuid>,
        asking: Uuid,
    ) -> Result<(), Refusal> {
        let spared = pool.tables.borrow().open_handle(asking).map_or(asking, |(_, open)| open.pool_handle);
        pool.rdb.settled().await?;
        let clock = self.env.clock();
        let deadline = clock.now() + WAIT_MAX;
        while let Err(refusal) = self.close_disallowed(pool, container, spared).await {
            if !refusal.status.retry_helps() || clock.now() >= deadline {
                // The client may not ask again.
                pool.check_later(spared);
                self.lost.notify_one();
                return Err(refusal);
            }
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
        }
        Ok(())
    }

    /// One attempt to close the handles that the lists do not allow: those of one container, or else all of the pool.
    /// It leaves the pool handle `spared` alone, and what was opened with it.
    pub(super) async fn close_disallowed(
        &self,
        pool: &Rc<PoolState<E>>,
        only: Option<Uuid>,
        spared: Uuid,
    ) -> Result<(), Refusal> {
        if self.env.has_defect(KEPT_ACCESS) {
            return Ok(());
        }
        let (mut handles, mut connections) = (Vec::new(), Vec::new());
        {
            let tables = pool.tables.borrow();
            let containers = only.unwrap_or(Uuid::nil())..=only.unwrap_or(Uuid::max());
            for (container, state) in tables.containers.range(containers) {
                let others = state.handles.iter().filter(|(_, open)| open.pool_handle != spared);
                let others = others.map(|(handle, _)| *handle);
                handles.extend(others.filter(|handle| self.has_lost_access(&tables, *container, *handle)));
            }
            if only.is_none() {
                let is_due = |handle: &&Uuid| **handle != spared && self.is_shut_out(&tables, **handle);
                connections.extend(tables.handles.keys().filter(is_due).copied());
            }
        }
        let count = handles.len();
        let is_immediate = |handle| {
            self.blocks.of_handle(&pool.tables.borrow(), handle).is_some_and(|block| block.is_immediate)
        };
        handles.retain(|handle| is_immediate(*handle) || !self.recalls.recall_from(pool, *handle));
        let close = async |handle: &Uuid| {
            tracing::info!(handle = %alias_of(*handle), pool = %pool.uuid, "closing a handle that has lost its access");
            self.close(pool, *handle).await
        };
        for some in handles.chunks(CLOSES_AT_ONCE) {
            join_all(some.iter().map(&close)).await.into_iter().collect::<Result<(), Refusal>>()?;
        }
        if handles.len() < count {
            let text = "the change is made, and a mount that loses its access is still storing its files";
            return Err(Refusal::new(Status::TRY_AGAIN, text));
        }
        for some in connections.chunks(CLOSES_AT_ONCE) {
            let ended = join_all(some.iter().map(|handle| self.disconnect(pool, *handle))).await;
            ended.into_iter().collect::<Result<(), Refusal>>()?;
        }
        // An earlier attempt may have removed them, and still wait for this.
        pool.rdb.settled().await
    }
}
