//! Checks of a target's storage: whether the disk works, whether a folder holds the right vpool in its newest state, and whether
//! the data matches its checksums. `speeds` times the engine's drives and its link.

pub mod disk_health;
pub mod disk_watch;
pub mod identity;
pub mod marks;
pub mod mending;
pub mod scrub;
pub mod speeds;
