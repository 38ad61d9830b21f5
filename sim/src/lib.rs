//! Cluster simulator: a whole engine, its disk and its clients in one process, on one seed.
//!
//! The services and the client halves are the real ones; world, network and disk are `daos-xstream-sim`'s. Clients do random
//! work while faults happen (**safety phase**). Then faults stop and everything must get done (**liveness phase**). Then all
//! that is stored is compared with a model that was kept outside the world, once more after a last loss of power.
//!
//! # Invariants
//!
//! * A run is a function of code and seed: two runs of one seed have one hash.
//! * The model learns only what clients were told, and when faults happened; it never looks into the engine.
//! * A checker may doubt; it never guesses. What nobody was told the fate of may be there or not, until a read shows which.

#![forbid(unsafe_code)]

use daos_sim_client as _;

mod administrator;
mod aggregation;
mod audit;
mod brief_containers;
mod brief_pools;
mod canary;
pub mod clock_steps;
mod cluster;
mod copies;
mod crowd;
mod decay;
pub mod disks;
mod dynamic;
mod encoded;
mod faults;
mod hard_quota;
mod hits;
pub mod machines;
mod model;
pub mod mounts;
mod objects;
mod plan;
mod quota;
mod registers;
mod run;
pub mod scale;
mod seats;
mod suspension;
mod timeouts;
mod transfers;
mod tree;
mod violation;
mod workload;

pub use canary::{CANARIES, Canary};
pub use encoded::columns_on;
pub use hits::{Hit, Hits};
pub use run::{Options, Outcome, run};
pub use violation::{Rule, Violation};
