//! Trees of files: on targets in memory, and on an engine in the simulator that many processes share. One program, because each
//! one takes long to compile.

use daos_sim_client as _;

mod memory;
mod model;
mod overlapping;
mod refused;
mod shared;
mod together;
