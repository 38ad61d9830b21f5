//! The interfaces by which other crates extend a target: file leases, open files, erasure coding, and the engine's hardware.
//!
//! This crate depends on none of their implementations. Each puts itself into the locals of an xstream before the target starts.

pub mod gate;
pub mod hardware;
pub mod tending;
pub mod uses;
