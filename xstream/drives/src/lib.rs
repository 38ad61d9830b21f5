//! Files on the drives of one engine. `docs/dev/format.md` has the layout, and `docs/dev/decisions/drives.md` the reasons.
//!
//! A file is a name, a size and a sparse list of clusters. One file table names them all, and every drive has a copy of it.
//! The first xstream changes the table. Each xstream reads and writes data by itself.
//!
//! # Invariants
//!
//! * A cluster is zeroed or copied, and recorded durably before its file may use it.
//! * A cluster is used again only when its release is durable and all transfers to it have ended.
//! * A file with a cluster on a drive that is out is an error, and never absent.
//! * A drive that is out stays out until the engine starts again.

#![forbid(unsafe_code)]

mod allocation;
pub mod canaries;
mod device;
mod extents;
mod file;
mod flush_gate;
mod frame;
mod growth;
mod inode;
mod journal;
mod label;
mod loading;
mod manager;
mod membership;
mod moving;
mod namespace;
mod placement;
mod ports;
mod pulse;
mod removal;
mod set;
pub mod simulated;
mod space;
mod table;
mod volume;
mod witness;

pub use daos_xstream::CLUSTER_BYTES;
pub use device::{Device, Found, Source, write_zeros};
pub use label::{BYTES_MIN, LABEL_BYTES, Label, LabelError, Roles};
pub use manager::Manager;
pub use membership::{DriveReport, State};
pub use placement::FOLDERS;
pub use ports::{Counts, Traffic};
pub use removal::{Removal, Unfit};
pub use table::check_records;
pub use witness::WITNESS;

const BLOCK: u64 = daos_xstream::BLOCK_BYTES as u64;
