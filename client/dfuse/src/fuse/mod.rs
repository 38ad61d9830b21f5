//! Linux's FUSE protocol: the device, its messages, and mounting. Nothing here knows DAOS.
//!
//! The crates for FUSE read the device on threads of their own, or lack parts of the protocol. Here the caller polls the device from
//! its own event loop, so a request that is answered from memory costs one read and one write.

pub mod abi;
mod control;
mod device;
mod handshake;
mod heads;
mod invalidation;
pub mod mounting;

pub use control::Control;
pub use device::{Arguments, Device, Malformed, Received, Request};
pub use handshake::{Features, handshake};
pub use heads::Heads;
pub use invalidation::{Invalidator, exit_between_invalidations};
