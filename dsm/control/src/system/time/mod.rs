//! The time of the system, from which epochs are taken. `docs/dev/clocks.md` has the design.
//!
//! | Part | Job | Used by |
//! |---|---|---|
//! | [`Clocks`] | the leader keeps the time of day, and reports jumps of clocks | the services |
//! | [`Jump`] | which engines the leader takes in after epochs have jumped ahead | `membership` |
//! | [`TimeKeeper`] | each engine sets its epochs by the leader's answers | `several` |
//!
//! None uses another. Only the first reads a clock.

mod clocks;
mod jump;
mod time_keeping;

pub use clocks::{CLOCK_FILE, Clocks};
pub use jump::Jump;
pub use time_keeping::{ROUND_TRIP_MAX, Reading, TimeKeeper};
