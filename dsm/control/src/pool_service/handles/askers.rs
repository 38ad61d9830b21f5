//! Which vpools have a container handle, so that its close costs no more than its use.
//!
//! The open of a timed container tells no vpool. Each one asks on first use, and the leader notes its name in memory.
//!
//! | State | Who may have the handle | Entered by |
//! |---|---|---|
//! | narrow | the vpools that have asked | the open |
//! | spreading | any vpool; orders install it on all | one asker too many |
//! | wide | any vpool | the end of the spreading, a question without a name, any other open, or a new leader |
//!
//! # Invariants
//!
//! * A vpool is noted in the step that finds the handle open. So each close that begins later reaches it.
//! * A close waits for the end of the spreading. Else an install could reach a primary that has opened after the revocation.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use daos_dsm::{
    alias::alias_of,
    pool_map::TargetId,
    rpc::target::{Advice, Order},
};
use daos_dsm_base::{
    handle_canaries::{LATE_ASKER, LATE_SPREAD, LOST_ASKERS, UNNAMED_ASKER},
    refusal::Refusal,
};
use daos_xstream::{Class, Env, Spawn, race, rpc::Status, sync::Notify};
use uuid::Uuid;

use super::{Handles, opening::installation};
use crate::pool_service::{Targets, state::PoolState};

/// A handle that more vpools ask for is installed on all: relays do that for less than their questions would cost the leader.
const ASKERS_MAX: usize = 64;

enum State {
    Narrow(BTreeSet<TargetId>),
    Spreading,
}

/// The askers of a pool's container handles.
#[derive(Default)]
pub struct Askers {
    /// A wide handle has no entry.
    states: RefCell<BTreeMap<Uuid, State>>,
    spread: Notify,
}

impl Askers {
    /// Notes a new handle that no vpool is told of.
    pub(super) fn begin(&self, handle: Uuid) {
        let before = self.states.borrow_mut().insert(handle, State::Narrow(BTreeSet::new()));
        assert!(before.is_none(), "the askers of an open handle were forgotten");
    }

    pub(super) fn is_narrow(&self, handle: Uuid) -> bool {
        matches!(self.states.borrow().get(&handle), Some(State::Narrow(_)))
    }

    /// Whether any vpool may have a handle, and no spreading is under way.
    pub(super) fn is_wide(&self, handle: Uuid) -> bool {
        !self.states.borrow().contains_key(&handle)
    }

    /// Drops the list of a handle, which is wide then, or closed.
    pub(super) fn forget(&self, handle: Uuid) {
        self.states.borrow_mut().remove(&handle);
        self.spread.notify_all();
    }

    /// Notes a vpool that asks. True: it is one too many, and the caller has to spread the handle.
    fn note(&self, handle: Uuid, vpool: TargetId) -> bool {
        let mut states = self.states.borrow_mut();
        let Some(State::Narrow(askers)) = states.get_mut(&handle) else { return false };
        askers.insert(vpool);
        let is_full = askers.len() > ASKERS_MAX;
        if is_full {
            states.insert(handle, State::Spreading);
        }
        is_full
    }
}

impl<E: Env> Handles<E> {
    /// What a vpool has to know of a handle. An engine of release 0.4.0 names no `asker` before its first lease.
    ///
    /// Nothing is written through a handle, or at an epoch that it holds, before that is settled. Else a crash could leave writes
    /// that belong to nobody.
    pub async fn lookup(&self, handle: Uuid, asker: Option<TargetId>) -> Result<Advice, Refusal> {
        let pool = self
            .pools
            .pools_with(handle)
            .find(|pool| pool.tables.borrow().container_of.contains_key(&handle));
        let missing =
            || self.pools.unless_broken(Refusal::new(Status::BAD_HANDLE, "the container handle is not open"));
        let pool = pool.ok_or_else(missing)?;
        let info = pool.tables.borrow().info(pool.uuid, handle)?;
        let client = self.client_for_targets(&pool, handle)?;
        if self.env.has_defect(LATE_ASKER) {
            pool.rdb.settled().await?;
        }
        match asker {
            Some(vpool) if pool.askers.note(handle, vpool) => {
                self.spread(&pool, handle, installation(info, client.clone()))
            }
            None if pool.askers.is_narrow(handle) && !self.env.has_defect(UNNAMED_ASKER) => {
                pool.askers.forget(handle)
            }
            _ => {}
        }
        pool.rdb.settled().await?;
        Ok(client.map_or(Advice::Handle(info), |client| Advice::HandleOf(info, client)))
    }

    /// Installs a handle on all vpools, in the background. A vpool that this misses asks for it.
    fn spread(&self, pool: &Rc<PoolState<E>>, handle: Uuid, order: Order) {
        let (pool, leadership) = (pool.clone(), self.leadership.clone());
        self.env.scheduler().spawn(Class::Service, "spread a handle", async move {
            let install = async {
                let installed = async {
                    pool.rdb.settled().await?;
                    pool.targets().tell(order).await
                };
                if let Err(refusal) = installed.await {
                    tracing::debug!(handle = %alias_of(handle), error = refusal.message, "a handle was not installed on all vpools");
                }
            };
            let _ = race(leadership.over(), install).await;
            pool.askers.forget(handle);
        });
    }

    /// The vpools that may have a handle.
    pub(super) async fn holders(&self, pool: &PoolState<E>, handle: Uuid) -> Targets<E> {
        loop {
            match pool.askers.states.borrow().get(&handle) {
                Some(State::Narrow(askers)) => return pool.targets_among(askers.iter().copied()),
                Some(State::Spreading) if !self.env.has_defect(LATE_SPREAD) => {}
                None if self.env.has_defect(LOST_ASKERS) => return pool.some_targets(Vec::new()),
                _ => return pool.targets(),
            }
            pool.askers.spread.notified().await;
        }
    }
}
