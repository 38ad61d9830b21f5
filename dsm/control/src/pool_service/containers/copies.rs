//! Read-only copies of containers, and the claimed handle that receives into one or rolls a container back.
//!
//! # Invariants
//!
//! * A container has one claimed handle at most. While it is open, no other writer is let in.
//! * Targets take changes of a copy from its claimed handle only.
//! * The snapshot that a copy shows exists, and is never followed by an older one.

use std::rc::Rc;

use daos_dsm::{
    access::Capabilities,
    rpc::{
        history::{CopySet, CopyState, KEPT_BYTES_MAX},
        target::Order,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_types::Epoch;
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use super::Containers;
use crate::pool_service::{
    Ask,
    command::{Command, Open},
    state::{OpenHandle, PoolState, Tables},
};

/// How far a mirrored container is behind its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorLag {
    /// `POOL/CONTAINER`.
    pub name: String,
    /// The age of the moment that it shows.
    pub lag_seconds: u64,
    /// From one round of its mirror to the next.
    pub every_seconds: u64,
}

impl Tables {
    /// The epoch that a handle reads at most, if it is one of a copy and does not receive.
    pub fn shown_to(&self, handle: Uuid) -> Option<Epoch> {
        let (container, open) = self.open_handle(handle).ok()?;
        self.copies.get(&container).filter(|_| !open.flags.is_claimed()).map(|copy| copy.shown)
    }

    /// Refuses what would change a copy, unless the handle receives.
    pub fn unless_copy(&self, handle: Uuid) -> Result<(), Refusal> {
        match self.shown_to(handle) {
            Some(_) => Err(Refusal::new(Status::READ_ONLY, daos_dsm::rpc::history::IS_COPY)),
            None => Ok(()),
        }
    }

    /// Refuses to give up the snapshot that a copy shows.
    pub fn unless_shown(&self, container: Uuid, epoch: Epoch) -> Result<(), Refusal> {
        let message =
            "the copy shows this snapshot, and the next stream is based on it; receive a newer one first";
        match self.copies.get(&container).is_some_and(|copy| copy.shown == epoch && epoch != Epoch::ZERO) {
            true => Err(Refusal::new(Status::IN_USE, message)),
            false => Ok(()),
        }
    }

    /// What targets let a handle do.
    pub fn capabilities_at_targets(&self, container: Uuid, open: &OpenHandle) -> Capabilities {
        let is_reader = self.copies.contains_key(&container) && !open.flags.is_claimed();
        match open.capabilities {
            both if is_reader && both.permits(Capabilities::READ) => Capabilities::READ,
            _ if is_reader => Capabilities::NONE,
            own => own,
        }
    }

    /// Refuses a new handle that a claimed one is in the way of, and a claimed one beside other writers.
    pub fn check_claims(&self, new: &Open) -> Result<(), Refusal> {
        let is_copy = self.copies.contains_key(&new.container);
        let writes = |capabilities: Capabilities| capabilities.permits(Capabilities::WRITE) && !is_copy;
        let is_in_the_way = |open: &OpenHandle| match (open.flags.is_claimed(), new.flags.is_claimed()) {
            _ if open.flags.is_left() => false,
            (true, claims) => claims || writes(new.capabilities),
            (false, claims) => claims && !new.force && writes(open.capabilities),
        };
        let Some(state) = self
            .containers
            .get(&new.container)
            .filter(|_| new.flags.is_claimed() || writes(new.capabilities))
        else {
            return Ok(());
        };
        let others: Vec<_> = state.handles.iter().filter(|(_, open)| is_in_the_way(open)).collect();
        let is_ending = |(handle, open): &(&Uuid, &OpenHandle)| self.is_ending(handle, open);
        let message = match others.len() {
            0 => return Ok(()),
            _ if others.iter().any(|(_, open)| open.flags.is_claimed()) => {
                "a rollback, receive or mirror of the container is under way; wait for its end".to_owned()
            }
            count => {
                format!("others have the container open for writing ({count}); stop them, or use --force")
            }
        };
        let message = format!("{message}. {}", self.clients_named(others.iter().map(|(_, open)| *open)));
        Err(Refusal::new(
            if others.iter().all(is_ending) { Status::TRY_AGAIN } else { Status::IN_USE },
            message,
        ))
    }

    /// Checks a handle that has just been let in.
    pub fn assert_sole_claim(&self, new: &Open) {
        let handles = self.containers[&new.container].handles.values();
        let claims = handles.filter(|open| open.flags.is_claimed() && !open.flags.is_left());
        assert!(!new.flags.is_claimed() || claims.count() == 1, "a container has one claimed handle at most");
    }

    /// Refuses a state that a copy cannot get.
    pub fn check_copy_change(&mut self, container: Uuid, state: Option<&CopyState>) -> Result<(), Refusal> {
        let Some(before) = self.copies.get(&container).map(|copy| copy.shown) else {
            return Err(Refusal::new(Status::INVALID, "the container is no read-only copy"));
        };
        let Some(CopyState { shown, kept, .. }) = state else { return Ok(()) };
        let is_newer = *shown > before && self.container(container)?.snapshots.contains_key(shown);
        match (*shown == before || is_newer) && kept.len() <= KEPT_BYTES_MAX {
            true => Ok(()),
            false => Err(Refusal::new(
                Status::INVALID,
                "a copy shows a snapshot, and never an older one than before",
            )),
        }
    }
}

impl<E: Env> Containers<E> {
    /// The pool and container of a request that takes a claimed handle.
    fn claimed_container(&self, ask: &Ask<E>) -> Result<(Rc<PoolState<E>>, Uuid), Refusal> {
        let (pool, container) = self.pools.open_container(ask, Capabilities::WRITE)?;
        let is_claimed = pool.tables.borrow().open_handle(ask.handle)?.1.flags.is_claimed();
        match is_claimed {
            true => Ok((pool, container)),
            false => Err(Refusal::new(
                Status::NOT_PERMITTED,
                "the handle was not opened for a rollback or a receive",
            )),
        }
    }

    pub async fn copy_get(&self, ask: &Ask<E>) -> Result<Option<CopyState>, Refusal> {
        let (pool, container) = self.pools.open_container(ask, Capabilities::NONE)?;
        let state = pool.tables.borrow().copies.get(&container).cloned();
        pool.rdb.settled().await?;
        Ok(state)
    }

    pub async fn copy_set(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        let CopySet { state, request } = ask.body()?;
        let (pool, container) = self.claimed_container(ask)?;
        self.commands.apply_once(ask, &pool, request, &Command::Copy { container, state })?;
        pool.rdb.settled().await?;
        self.time.rescheduled.notify_one();
        Ok(())
    }

    /// The lag of each container that a mirror keeps up to date.
    pub fn mirror_lags(&self) -> Vec<MirrorLag> {
        let (now_ms, mut lags) = (self.time.time_of_day_ms(), Vec::new());
        for pool in self.pools.served().values() {
            let tables = pool.tables.borrow();
            // A copy shows no moment before its first round has ended.
            for (uuid, copy) in
                tables.copies.iter().filter(|(_, copy)| copy.every_seconds > 0 && copy.taken_ms > 0)
            {
                let label = tables.containers.get(uuid).and_then(|state| state.record.label.as_ref());
                let name = format!(
                    "{}/{}",
                    pool.name(),
                    label.map_or_else(|| uuid.to_string(), ToString::to_string)
                );
                let lag_seconds = now_ms.saturating_sub(copy.taken_ms) / 1000;
                lags.push(MirrorLag { name, lag_seconds, every_seconds: copy.every_seconds });
            }
        }
        lags
    }

    /// Has the targets drop the notes of a rollback or a receive.
    pub async fn forget_notes(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        let (pool, container) = self.claimed_container(ask)?;
        let order = Order::ForgetNotes { pool: pool.uuid, container };
        pool.targets_for(container).tell(order).await
    }
}
