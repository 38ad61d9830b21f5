//! The primary makes a secondary equal, while applications go on writing.
//!
//! # A resync
//!
//! 1. The [placer](crate::placer) gives the replica a session. `Mirror::set` picks a sender, and `Sender::resync` greets the secondary.
//! 2. The plan ([`progress`]) says what to compare: the dirty regions of both sides, what the list of [absences](crate::records::absences) has, or
//!    everything. Such records are trusted only if the secondary's disk has not gone back ([`marks`]).
//! 3. A [`cursor`] moves through the files in the order of their names ([`transfer`]). Writes to files that it has reached go to the secondary, too.
//!    Each range is verified, locked, compared by its hash, and sent if it differs. [`pace`] and [`budget`] leave room for applications.
//! 4. Every five seconds the secondary stores what is left, so a resync that breaks off goes on from there.
//! 5. The step `Whole` gives the secondary its stamp, and the [link](crate::primary::link) is `InSync`. The mirror reports it, and the leader stores that.
//!
//! # After a failover
//!
//! A secondary that stays in sync differs from the new primary only in writes that were never acknowledged. [`reconcile`] makes those
//! regions equal. That secondary has no undo log, so it gets only blocks that were verified after they were found to differ ([`differences`]).

pub mod budget;
pub mod cursor;
pub mod differences;
pub mod marks;
pub mod pace;
pub mod progress;
pub mod reconcile;
pub mod transfer;

use std::cell::Cell;

use self::{cursor::Cursor, pace::Pace};

/// What a sender keeps for its resyncs.
#[derive(Default)]
pub struct Resync {
    pub cursor: Cursor,
    pub pace: Pace,
    /// Of the newest resync: the bytes that it has passed, and those of all files.
    copied: Cell<(u64, u64)>,
    bytes_to_compare: Cell<u64>,
}

impl Resync {
    fn begin(&self, bytes: u64, bytes_to_compare: u64) {
        self.copied.set((0, bytes));
        self.bytes_to_compare.set(bytes_to_compare);
    }

    fn note_copied(&self, bytes: u64) {
        self.copied.update(|(done, all)| (done + bytes, all));
    }

    pub fn copied(&self) -> (u64, u64) {
        self.copied.get()
    }

    pub fn bytes_to_compare(&self) -> u64 {
        self.bytes_to_compare.get()
    }
}
