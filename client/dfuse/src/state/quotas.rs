//! How far a file may grow again after it was cut.

use daos_xstream::Time;
use std::{cell::Cell, time::Duration};

/// How long a file that was shortened can be opened again, and still grow back.
const REGROWTH_FOR: Duration = Duration::from_secs(60);

/// The size that a file had before it was shortened. Its accounts were counted with that size, so it may grow back even at a limit.
///
/// Editors and shells save a file by emptying it first. Without this, a user at a limit would lose the old text and the new one.
#[derive(Default)]
pub struct Regrowth {
    pub size: Cell<u64>,
    until: Cell<Time>,
}

impl Regrowth {
    pub fn note_cut(&self, size_before: u64, now: Time) {
        self.size.update(|size| size.max(size_before));
        self.until.set(now + REGROWTH_FOR);
    }

    /// The size to which the file may grow back at this time.
    pub fn size(&self, is_open: bool, now: Time) -> u64 {
        if is_open || now <= self.until.get() { self.size.get() } else { 0 }
    }

    /// Forgets an old cut. Called only while the file is not open, so a slow writer keeps its room.
    pub fn expire(&self, now: Time) {
        if now > self.until.get() {
            self.size.set(0);
        }
    }
}
