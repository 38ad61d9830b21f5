//! The space of a vpool: its size, which changes get room, and how room comes back.
//!
//! | Part | Job |
//! |---|---|
//! | [`allocation`] | makes, grows and reports a pool's space on this target |
//! | [`cost`] | says what a change is charged |
//! | [`allowance`] | keeps a container within its quotas |
//! | [`margin`] | keeps room free for what mounts have gathered |
//! | [`admission`] | admits a change under both |
//! | [`accounts`] | counts how much of each container is history |
//! | [`aging`] | aggregates history, and chooses what goes early when space is short |
//! | [`advised`] | knows which advice about history still counts |
//! | [`rounds`] | times the rounds of counting and aging, and asks their questions in batches |

pub mod accounts;
mod admission;
mod advised;
pub mod aging;
pub mod allocation;
pub mod allowance;
pub mod cost;
pub mod margin;
mod rounds;
