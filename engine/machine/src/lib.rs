//! The hardware of a storage node, and a layout of engines that suits it.
//!
//! # Invariants
//!
//! * Nothing here writes to a device or to a file.
//! * Scans read `sys`, `proc` and `dev` below a given root, and [`propose`] reads nothing. So tests use trees of other machines.
//! * A device counts as blank only if it was read. Texts of devices are not escaped here.

#![forbid(unsafe_code)]

mod contents;
mod drives;
mod interfaces;
mod layout;
mod mounts;
mod numa;
mod sysfs;

pub use contents::{Contents, contents, occupant};
pub use drives::{Drive, DriveKind, drive_at, drives};
pub use interfaces::{Interface, InterfaceAddress, interfaces, own_addresses};
pub use layout::{EngineLayout, Layout, Machine, PROVIDER_USUAL, propose, shown_provider, targets_for};
pub use numa::{NumaNode, numa_nodes};
