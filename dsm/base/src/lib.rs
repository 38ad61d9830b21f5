//! What the service crates of DSM and DSR share. It serves no request itself.
//!
//! ```text
//! refusal.rs      errors as services answer them
//! recent.rs       handles and transactions that have ended not long ago
//! reserved.rs     containers that no client may reach
//! engines/        calls to other engines and to the leader
//! leader.rs       what the parity tier asks of the leader
//! link_test.rs    the test of a link between two engines
//! replication/    the contract between DSM and DSR: the table of vpools, its floors, and the replicator of a primary
//! user_places.rs  equal places for the waiting requests of each user
//! *_canaries.rs   planted bugs that several crates look for
//! ```

#![forbid(unsafe_code)]

pub mod engines;
pub mod handle_canaries;
pub mod leader;
pub mod link_test;
pub mod quota_canaries;
pub mod recent;
pub mod refusal;
pub mod replication;
pub mod reserved;
pub mod rogue_canaries;
pub mod timeout_canaries;
pub mod user_places;
pub mod wait_canaries;
