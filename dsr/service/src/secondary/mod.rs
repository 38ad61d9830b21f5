//! The secondaries on one xstream. A secondary has no open store: it writes the primary's bytes to the same paths.
//!
//! # A replicated write
//!
//! 1. The [`holder`] takes the message, checks its session and checksum, and pulls the bytes if they are too many for a message.
//! 2. [`once`] answers a repeated change from memory.
//! 3. The range is marked as dirty, on media too ([`regions`]), before it changes.
//! 4. The session applies the step ([`held`], [`commit`]), and the holder answers.
//!
//! # A failover
//!
//! On the successor `Holder::end` refuses the old primary from then on, closes the files, and stores the exact dirty regions in the stamp.
//! Each other secondary answers `RESUME` with its stamp, which it keeps until the first change of the new term.
//!
//! # A resync
//!
//! `BEGIN` starts an [`undo`] log and removes the stamp. Old bytes go to that log before they are overwritten, so the replica can return to its
//! [`older_state`]. The step `Whole` writes the new stamp, and removes the log.

pub mod commit;
pub mod held;
pub mod holder;
pub mod older_state;
pub mod once;
pub mod regions;
pub mod undo;
