//! Writes that the device refuses. They are repeated until it takes them, and the heap is **stalled** meanwhile.
//!
//! `docs/dev/stalls.md` has the states, and what each of them refuses.
//!
//! # Invariants
//!
//! * An attempt writes the same bytes to the same place as the one before. To recovery, all of them are one slow write.
//! * A flush is never repeated without the writes that it covers.
//! * No attempt begins once the store is closed.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use daos_xstream::{Bug, Clock, Defect, Env, MediaError, sync::Notify, timeout};

use super::{Wal, buffer::Admission};
use crate::{DiskAlarm, HeapError, StoreError};

/// Canary: a refused write counts as done after the pause.
pub const UNREPEATED_WRITE: Defect = Defect::Named("unrepeated-write");

/// From one attempt to the next.
const PAUSE: Duration = Duration::from_millis(500);

/// The tasks that write.
#[derive(Clone, Copy, Debug)]
pub(super) enum Writer {
    Log,
    Checkpoint,
}

/// Why the writers of a heap cannot go on.
#[derive(Default)]
pub(crate) struct Stalls {
    /// By [`Writer`].
    errors: RefCell<[Option<MediaError>; 2]>,
    /// The heap's user waits for the end of a stall, and is refused nothing.
    is_patient: Cell<bool>,
    pub(super) changed: Notify,
}

impl Stalls {
    pub(super) fn of(&self, writer: Writer) -> Option<MediaError> {
        self.errors.borrow()[writer as usize].clone()
    }

    fn any(&self) -> Option<MediaError> {
        self.of(Writer::Log).or_else(|| self.of(Writer::Checkpoint))
    }
}

impl<E: Env> Wal<E> {
    /// Makes attempts until one succeeds. An error: the store is closed, or no attempt can help.
    pub(super) async fn insist(
        &self,
        mut attempt: impl AsyncFnMut() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        match attempt().await {
            Ok(()) => Ok(()),
            Err(error) => Box::pin(self.repeat(Writer::Checkpoint, error, attempt)).await,
        }
    }

    /// The same for either writer, after a first attempt has failed.
    pub(super) async fn repeat(
        &self,
        writer: Writer,
        first: StoreError,
        mut attempt: impl AsyncFnMut() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let (clock, alarm) = (self.env.clock(), DiskAlarm::of(&self.env));
        let (name, mut outcome) = (format!("{} {writer:?}", self.home.series.path_of(0)), Err(first));
        while let Err(StoreError::Media(error @ (MediaError::Full(_) | MediaError::Failed(_)))) =
            outcome.clone()
        {
            self.set_stall(writer, Some(error.clone()));
            let _ = timeout(clock, clock.now() + PAUSE, self.until(|| self.check().err())).await;
            outcome = self.check();
            if outcome.is_ok() && !self.env.has_defect(UNREPEATED_WRITE) {
                // Not earlier: a primary that has lost its term fails, too, and closes at once.
                alarm.note_stall(&name, error);
                outcome = attempt().await;
            }
        }
        alarm.end_stall(&name);
        outcome.inspect(|()| self.set_stall(writer, None))
    }

    fn set_stall(&self, writer: Writer, error: Option<MediaError>) {
        self.stalls.errors.borrow_mut()[writer as usize] = error;
        self.follow_stalls();
    }

    /// See [`Store::set_patient`](crate::Store::set_patient).
    pub fn set_patient(&self, is_patient: bool) {
        if self.stalls.is_patient.replace(is_patient) != is_patient {
            self.follow_stalls();
        }
    }

    fn follow_stalls(&self) {
        if self.check().is_err() {
            return;
        }
        let refusal =
            |error: MediaError| if error.is_failure() { HeapError::ReadOnly } else { HeapError::DeviceFull };
        let admission = match self.stalls.errors.borrow().clone() {
            _ if self.stalls.is_patient.get() => Admission::All,
            [Some(error), _] => Admission::Nothing(refusal(error)),
            [None, Some(error)] => Admission::Reserved(refusal(error)),
            [None, None] => Admission::All,
        };
        // Other heaps must not wait for pages that cannot be written. The log bounds them.
        let counts = self.stalls.any().is_none() && !self.env.planted(Bug::UnlimitedDirtyPages);
        self.with_log(|log| {
            log.admission = admission;
            log.dirty.count_in(counts.then(|| self.cache().clone()));
        });
        self.wake_users();
    }

    /// Waits until `found` has something. It is asked when a stall changes, and when the store ends.
    pub(super) async fn until<T>(&self, found: impl Fn() -> Option<T>) -> T {
        loop {
            match found() {
                Some(found) => return found,
                None => self.stalls.changed.notified().await,
            }
        }
    }

    /// Returns when it is stalled.
    pub async fn stalled(&self) {
        self.until(|| self.stalls.any()).await;
    }

    /// Whether the log takes nothing more until a stall ends.
    pub fn is_blocked(&self) -> bool {
        self.stalls.of(Writer::Log).is_some()
            || self.stalls.any().is_some() && !self.with_log(|log| log.has_room())
    }

    /// As [`check`](Self::check), and refuses during a stall.
    pub fn check_unstalled(&self) -> Result<(), StoreError> {
        self.check()?;
        match self.stalls.any().filter(|_| !self.stalls.is_patient.get()) {
            None => Ok(()),
            Some(error) if error.is_failure() => Err(StoreError::ReadOnly(error.to_string())),
            Some(error) => Err(error.into()),
        }
    }

    /// The same for a wait for a frame, whose changes are visible, and may still become durable.
    pub(super) fn check_log(&self) -> Result<(), StoreError> {
        match &self.stalls.errors.borrow()[Writer::Log as usize] {
            Some(error) if !self.stalls.is_patient.get() => {
                Err(StoreError::ReadOnly(format!("writing the log: {error}")))
            }
            _ => self.check(),
        }
    }
}
