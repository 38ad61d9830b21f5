//! What the client programs `daos`, `dmg`, `dfuse` and `daos_s3` share: the flags that find the system, the form of answers and
//! failures, and how times, users and quotas are read and shown.

#![forbid(unsafe_code)]

pub mod accounts;
pub mod durations;
pub mod moments;
pub mod output;
pub mod quotas;
pub mod system;
pub mod usage;
