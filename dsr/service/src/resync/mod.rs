//! The primary makes a secondary equal, while applications go on writing.
//!
//! # A resync
//!
//! 1. The [placer](crate::placer) gives the replica a session. `Mirror::set` picks a sender, and `Sender::copy_to` greets the secondary.
//! 2. The plan ([`progress`]) says what to compare: the dirty regions of both sides, what the list of [absences](crate::records::absences) has, or
//!    everything. Such records are trusted only if the secondary's disk has not gone back ([`marks`]).
//! 3. A cursor moves through the files in the order of their names ([`filling`]). Writes to files that it has reached go to the secondary, too.
//!    Each range is verified, locked, compared by its hash, and sent if it differs. [`pace`] and [`budget`] leave room for applications.
//! 4. Every five seconds the secondary stores what is left, so a resync that breaks off goes on from there.
//! 5. The step `Whole` gives the secondary its stamp. The mirror reports it as in sync, and the leader stores that.
//!
//! # After a failover
//!
//! A secondary that stays in sync differs from the new primary only in writes that were never acknowledged. [`levelling`] reconciles those
//! regions. That secondary has no undo log, so it gets only blocks that were verified after they were found to differ ([`differences`]).

pub mod budget;
pub mod differences;
pub mod filling;
pub mod levelling;
pub mod marks;
pub mod pace;
pub mod progress;
