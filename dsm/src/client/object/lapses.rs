//! Requests through a handle that may have been closed during a silence, and be [resumed](crate::client::ContainerHandle::block_resumption).

use std::time::Duration;

use daos_types::Epoch;
use daos_xstream::{Clock, Defect, Env, boxed, rpc::Status};
use uuid::Uuid;

use super::{ObjectAddress, ObjectIo};
use crate::client::DsmError;

/// A canary: a change that rests on a handle's old UUID goes on under its new one.
pub const UNPINNED_CHANGE: Defect = Defect::Named("unpinned-change");

/// Less than the time for which the service keeps the handle of a client that it cannot reach.
const SILENCE_MAX: Duration = Duration::from_secs(20);

impl<E: Env> ObjectIo<E> {
    /// The same objects, whose changes are made only under the handle's present UUID. They fail once the handle is resumed.
    #[must_use]
    pub fn pinned(&self) -> Self {
        Self { pin: Some(self.container.handle()), ..self.clone() }
    }

    /// The UUID for a request.
    #[inline]
    pub(super) fn handle_for(&self, changes: bool) -> Uuid {
        match self.pin {
            Some(pin) if changes && !self.env().has_defect(UNPINNED_CHANGE) => pin,
            _ => self.container.handle(),
        }
    }

    pub(super) fn note_open(&self) {
        self.shared.unchecked_until.set(Some(self.env().clock().now() + SILENCE_MAX));
    }

    /// Whether a change may be the first after a silence that has closed the handle.
    #[inline]
    pub(super) fn needs_check(&self) -> bool {
        if !self.container.may_resume() {
            return false;
        }
        let now = self.env().clock().now();
        let is_recent = self.shared.unchecked_until.get().is_some_and(|until| now < until);
        self.shared.unchecked_until.set(is_recent.then(|| now + SILENCE_MAX));
        !is_recent
    }

    /// Has a read renew connection and handle. A change whose first attempt met a dead connection would stay in doubt.
    #[boxed]
    pub(super) async fn check_open(&self, at: ObjectAddress) -> Result<(), DsmError> {
        match self.query(at, Epoch::MAX, None).await {
            Err(error) if matches!(error.status(), Status::TIMED_OUT | Status::BAD_HANDLE) => {
                return Err(error);
            }
            // The change hears of any other trouble by itself.
            _ => self.note_open(),
        }
        Ok(())
    }
}
