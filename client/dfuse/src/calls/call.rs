//! A request under way, and when its caller stops waiting for it.
//!
//! # Invariants
//!
//! * Work is never cancelled. A call that is given up is answered with an error, and its work runs to the end.
//! * A change of a node begins only after the work of all calls that changed it and were given up.
//! * Only a fatal signal ends a call early: no program gets `EINTR` for a change that then happens. Any signal ends a wait for a lock.

use std::{cell::Cell, time::Duration};

use daos::{Bytes, ClientClock};
use daos_xstream::{Clock, Time, sync::Notify, timeout};

use crate::{
    errors::{EINTR, EIO, Refused},
    fuse::{
        Arguments, Request,
        abi::{InHeader, UNIQUE_RESEND, opcode},
    },
    state::{callers, nodes::ROOT},
};

/// How often a signalled caller is looked at. The kernel reports only the first signal, and `SIGKILL` may follow a harmless one.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How long an interrupted wait for a lock lets the attempt under way finish.
const LOCK_GRACE: Duration = Duration::from_millis(500);

pub struct Call {
    request: Request,
    /// When the work began, or last showed that the engines answer.
    active_at: Cell<Time>,
    interrupted_at: Cell<Option<Time>>,
    interruption: Notify,
    is_given_up: Cell<bool>,
    /// Of a wait for a lock: its owner had none before. After a handover the owner is noted already.
    pub had_no_locks: Cell<bool>,
}

impl Call {
    pub fn new(request: Request, now: Time) -> Self {
        Self {
            request,
            active_at: Cell::new(now),
            interrupted_at: Cell::new(None),
            interruption: Notify::new(),
            is_given_up: Cell::new(false),
            had_no_locks: Cell::new(false),
        }
    }

    pub fn request(&self) -> &Request {
        &self.request
    }

    pub fn header(&self) -> &InHeader {
        &self.request.header
    }

    /// No other request of the mount has it. One that is sent again keeps it.
    pub fn number(&self) -> u64 {
        self.header().unique & !UNIQUE_RESEND
    }

    /// Whether a killed server has read it, and may have carried it out.
    pub fn is_resent(&self) -> bool {
        self.header().unique & UNIQUE_RESEND != 0
    }

    /// The number of the node that the request is about.
    pub fn node(&self) -> u64 {
        self.header().node
    }

    pub fn is_stat_of_root(&self) -> bool {
        (self.node(), self.header().opcode) == (ROOT, opcode::GETATTR)
    }

    /// The files and folders that the request may change.
    pub fn changed_nodes(&self) -> impl Iterator<Item = u64> + use<> {
        use opcode::*;
        let (changes, other) = match self.header().opcode {
            RENAME | RENAME2 => (true, self.arguments().take().ok()),
            CREATE | MKNOD | MKDIR | SYMLINK | LINK | UNLINK | RMDIR => (true, None),
            WRITE | FALLOCATE | SETATTR | SETXATTR | REMOVEXATTR | IOCTL => (true, None),
            _ => (false, None),
        };
        changes.then_some(self.node()).into_iter().chain(other)
    }

    pub fn arguments(&self) -> Arguments<'_> {
        self.request.arguments()
    }

    /// See [`Request::share`].
    pub fn share(&self, part: &[u8]) -> Bytes {
        self.request.share(part)
    }

    /// Restarts the time-out.
    pub fn keep_waiting(&self, now: Time) {
        self.active_at.set(now);
    }

    pub fn interrupt(&self, now: Time) {
        self.interrupted_at.set(Some(now));
        self.interruption.notify_all();
    }

    pub fn is_interrupted(&self) -> bool {
        self.interrupted_at.get().is_some()
    }

    /// The kernel has been answered with an error, and will not hear the result.
    pub fn is_given_up(&self) -> bool {
        self.is_given_up.get()
    }

    /// Returns when the caller is to wait no longer, with the error for it.
    pub async fn give_up(&self, clock: &ClientClock, patience: Duration) -> Refused {
        let InHeader { opcode, pid, .. } = *self.header();
        // A killed process closes its files, and no interrupt comes for that.
        let is_watched = || self.is_interrupted() || opcode == opcode::FLUSH;
        let deadline = || self.active_at.get() + patience;
        let refused = loop {
            let next = if is_watched() { deadline().min(clock.now() + LOOK_EVERY) } else { deadline() };
            let _ = timeout(clock, next, self.interruption.notified()).await;
            let now = clock.now();
            let is_grace_over = self.interrupted_at.get().is_some_and(|at| now >= at + LOCK_GRACE);
            if opcode == opcode::SETLKW && is_grace_over || is_watched() && callers::is_killed(pid) {
                break EINTR;
            }
            if now >= deadline() {
                break EIO;
            }
        };
        self.is_given_up.set(true);
        refused
    }
}
