//! Makes, grows and destroys pools.
//!
//! | Part | Job | Uses |
//! |---|---|---|
//! | [`Maps`] | tells engines the maps of pools that have no table | the roster |
//! | [`Orphans`] | guards the files of pools that the metadata has forgotten | the roster |
//! | [`Provisioner`] | all the rest | both, `seats`, the accounts of `space`, `replication` |
//!
//! | Files of the provisioner | For |
//! |---|---|
//! | `provisioner`, `shares`, `resize` | all pools |
//! | `making`, `levels`, `properties` | pools with a table of replicas |
//! | `upgrade`, `migration` | pools that get such a table |
//! | `leftovers` | pools without one |
//!
//! `reopening` and `tombstones` are for a lone engine.

mod leftovers;
mod levels;
mod making;
mod maps;
mod migration;
mod orphans;
mod properties;
mod provisioner;
mod reopening;
mod resize;
mod shares;
pub mod tombstones;
mod upgrade;

pub use maps::Maps;
pub use orphans::Orphans;
pub use provisioner::Provisioner;
pub use shares::bytes_by_engine;
pub use upgrade::{FIRST_TABLE, alone};
