//! What the client programs `daos`, `dmg`, `dfuse` and `daos_s3` share.
//!
//! That is the flags that find the system, the form of answers and failures, and the notation of times, users and quotas.
//! It is also what `daos` asks a mount for a user without a key.

#![forbid(unsafe_code)]

pub mod accounts;
pub mod durations;
pub mod entries;
pub mod moments;
pub mod mount_usage;
pub mod mounts;
pub mod output;
pub mod quotas;
pub mod system;
pub mod undo;
pub mod usage;
