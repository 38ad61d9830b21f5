//! The service half of DSP: the leases under which mounts cache.

#![forbid(unsafe_code)]

mod leases;

pub use leases::offer;
