//! Settled epochs, and handles of read-only copies.
//!
//! # Invariants
//!
//! * Every read through a handle of a copy is of one received snapshot. The handle moves on to the next in one step, and never back.

use std::time::Duration;

use daos_types::Epoch;
use daos_xstream::{Bug, Clock, Env, Time, boxed, rpc::Status};

use super::{ContainerHandle, DsmError};
use crate::rpc::{
    container,
    control::ContainerProperties,
    history::{CONFINED, CopySet, CopyState, IS_COPY, IdentityRequest, Settle, SnapshotIdentity},
};

/// How long a reader of a copy stays with a snapshot before it asks for a newer one.
const SHOWN_FOR: Duration = Duration::from_millis(500);

/// Which state a handle reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum View {
    /// The newest one.
    Present,
    /// This snapshot of a copy, until it has asked again at that time.
    Copy(Epoch, Time),
    /// The newest one, of a copy that was promoted while the handle was open. Targets may still know that as a reader.
    Promoted,
}

impl View {
    /// That of a new handle. A container that was received may have been promoted since.
    pub(super) fn of(properties: &ContainerProperties) -> Self {
        if properties.span & CONFINED == 0 { Self::Present } else { Self::Copy(Epoch::ZERO, Time(0)) }
    }
}

impl<E: Env> ContainerHandle<E> {
    /// An epoch in which nothing changes any more: `epoch` once that is so, or with [`Epoch::MAX`] the present one. It waits for the
    /// end of a tick at most, and keeps no history. With `drains`, the present one has what mounts had gathered.
    pub async fn settle(&self, epoch: Epoch, drains: bool) -> Result<Epoch, DsmError> {
        self.call(container::SETTLE, &Settle { epoch, drains }).await
    }

    /// The identity of the snapshot of an epoch. With `remembers`, the epoch keeps it when that snapshot is destroyed.
    pub async fn snapshot_identity(
        &self,
        epoch: Epoch,
        remembers: bool,
    ) -> Result<SnapshotIdentity, DsmError> {
        self.call(container::SNAPSHOT_IDENTITY, &IdentityRequest { epoch, remembers }).await
    }

    /// What the container shows, if it is a read-only copy.
    pub async fn copy_state(&self) -> Result<Option<CopyState>, DsmError> {
        if self.properties().span & CONFINED == 0 {
            return Ok(None);
        }
        let asked = self.caller().env().clock().now();
        let state: Option<CopyState> = self.call(container::COPY_GET_WHOLE, &()).await?;
        self.0.view.update(|view| match (view, &state) {
            (View::Copy(known, _), Some(state)) => View::Copy(known.max(state.shown), asked + SHOWN_FOR),
            (View::Copy(_, Time(0)) | View::Present, _) => View::Present,
            _ => View::Promoted,
        });
        Ok(state)
    }

    /// Changes what a copy shows, or with `None` makes it writable. The handle must be [claimed](crate::client::PoolHandle::container_claim).
    pub async fn copy_set(&self, state: Option<CopyState>) -> Result<(), DsmError> {
        let request = self.0.pool.new_request();
        self.change(container::COPY_SET, request, &CopySet { state, request }).await
    }

    /// Has all targets forget their notes about objects in use. They remove nothing for those afterwards. The handle must be claimed.
    pub async fn forget_notes(&self) -> Result<(), DsmError> {
        self.call(container::FORGET_NOTES, &()).await
    }

    /// Whether it reads a copy, as far as it knows without asking. What it reads may then change without any notice.
    #[inline]
    pub fn may_be_copy(&self) -> bool {
        self.0.view.get() != View::Present
    }

    /// The snapshot that it reads, if it reads a copy.
    pub async fn shown(&self) -> Result<Option<Epoch>, DsmError> {
        if self.shown_now().is_none() {
            self.copy_state().await?;
        }
        Ok(self.shown_last())
    }

    /// The same without a request. `None` if it takes one.
    pub(in crate::client) fn shown_now(&self) -> Option<Option<Epoch>> {
        let is_old =
            matches!(self.0.view.get(), View::Copy(_, until) if until <= self.caller().env().clock().now());
        (!is_old).then(|| self.shown_last())
    }

    /// The snapshot that it read when it asked last, if it reads a copy.
    pub fn shown_last(&self) -> Option<Epoch> {
        match self.0.view.get() {
            View::Copy(shown, _) if !self.caller().env().planted(Bug::UnpinnedCopy) => Some(shown),
            _ => None,
        }
    }

    /// The same for a request about an object. Refuses one that `changes` a copy.
    #[boxed]
    pub(in crate::client) async fn epoch_to_read(&self, changes: bool) -> Result<Option<Epoch>, DsmError> {
        match self.shown().await? {
            Some(_) if changes => {
                Err(DsmError::Refused { status: Status::READ_ONLY, message: IS_COPY.to_owned() })
            }
            None if changes && self.0.view.get() == View::Promoted => {
                let message = "the container was a read-only copy when it was opened; open or mount it again"
                    .to_owned();
                Err(DsmError::Refused { status: Status::READ_ONLY, message })
            }
            shown => Ok(shown),
        }
    }
}
