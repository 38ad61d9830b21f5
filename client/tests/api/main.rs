//! The client's calls, from many processes, on an engine in the simulator. One program, because each one takes long to compile.

use daos_sim_client as _;

mod common;
mod conditions;
mod dynamic;
mod forced_rollbacks;
mod forged_records;
mod forged_trees;
mod future_sizes;
mod history;
mod interrupted_undos;
mod long_fetches;
mod long_scans;
mod pool_maps;
mod reference;
mod restoring;
mod shared_bytes;
mod shared_files;
mod simulated;
mod starving;
mod tidying;
mod transactions;
mod whole_operations;
