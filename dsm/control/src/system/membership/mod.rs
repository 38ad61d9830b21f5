//! Which engines belong to the system, which of them are in, and what administrators want of them.
//!
//! | Part | Job | Uses |
//! |---|---|---|
//! | `Chronicle` | events and notices | |
//! | `Features` | the feature level of the system | |
//! | `EngineTimeout` | the length of leases | |
//! | [`Roster`] | the engines that run, their incarnations, their machines and their desired state | it holds those three |
//! | [`Properties`] | the properties of the system | the roster |
//! | [`Nodes`] | asks engines about their drives and links | the roster |
//! | [`Keys`] | the keys of users; engines hear of revocations with their leases | the roster |
//! | [`BlockFollower`] | in each engine: hears of blocked clients with its lease | |
//! | [`Membership`] | takes engines in, renews their leases, and goes on without silent ones | the roster, the keys, `seats`, the offers of `space`, `replication`, the maps of `pools` |
//! | [`Maintenance`] | stops, drains, excludes, replaces and removes engines | the roster, `seats`, `replication`, `space`, the maps of `pools` |

mod apart;
mod blocks;
mod chronicle;
mod disks;
mod engine_timeout;
mod features;
mod joining;
mod keys;
mod leaving;
mod machines;
mod maintenance;
mod nodes;
mod notices;
mod pauses;
mod properties;
mod removal;
mod roster;
pub mod stopping;
mod wishes;

pub use blocks::BlockFollower;
pub use engine_timeout::SECONDS_MAX;
pub use features::{MISFIT, granted_level};
pub use joining::Membership;
pub use keys::Keys;
pub use maintenance::Maintenance;
pub use nodes::Nodes;
pub use pauses::ask_for_paused_pools;
pub use properties::Properties;
pub use removal::REUSED_RANK;
pub use roster::{Member, Roster, Wish, ranks};
pub use stopping::{STOP_GRACE, listed, stop_ordered};
pub use wishes::EARLY_DRAIN;
