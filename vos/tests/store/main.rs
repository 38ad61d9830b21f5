//! The whole store, on simulated media. One program, because each one takes long to compile.

mod blocks;
mod census;
mod claims;
mod corruption;
mod crash;
mod crash_points;
mod damaged_pages;
mod destroy;
mod differences;
mod dropped;
mod gathering;
mod golden;
mod handles;
mod hollow;
mod listings;
mod misses;
mod model;
mod overwritten_blocks;
mod paging;
mod past;
mod pressure;
mod removed_extents;
mod scrub;
mod slices;
mod space;
mod stalls;
mod support;
mod transactions;
#[path = "../../umem/tests/support/mod.rs"]
mod world;
