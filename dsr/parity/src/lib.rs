//! Erasure code: large data of classes `EC_*` lies in cells on several engines, instead of on its target and in the copies of that.
//!
//! ```text
//!             column 0   column 1   column 2       a region of `EC_2P1`: each column is a file on another engine
//!   row 0     data       data       parity
//!   row 1     data       data       parity         store → `Tier` → `Site` ───► `Shelf` → media, in cells/
//! ```
//!
//! The store of a target names rows as its *far tier*. Its heap has their checksums, and says where the columns are. That heap is copied as ever.
//! So each new primary knows every cell, and history, snapshots and transactions need nothing new.
//!
//! # Invariants
//!
//! * A row is written once, and all its cells are on media before a record names it. So parity always fits its data.
//! * A cell is used only if it has its checksum.
//! * Whatever a holder is told stays right for ever. So it may come late, twice, or from an engine whose term has ended.
//! * New regions lie on the engines of their pool. Other engines are borrowed only for repairs, while the pool has too few.
//!
//! The reasons are in `docs/dev/decisions/parity.md`.

#![forbid(unsafe_code)]

mod encoding;
mod holders;
mod probing;
mod reading;
mod region;
mod repair;
mod returning;
mod shelf;
mod site;
mod tier;
mod watch;
mod writing;

pub use daos_code::{CELL_BYTES, Code};
pub use holders::Holders;
pub use shelf::FOLDER;
pub use site::{SiteConfig, start};
