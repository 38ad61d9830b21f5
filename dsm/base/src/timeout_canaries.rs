//! Bugs that tests plant around the time until an engine counts as dead.

use daos_xstream::Defect;

/// The bound falls together with the timeout, although longer leases still run.
pub const EARLY_BOUND: Defect = Defect::Named("early-bound");
/// A replica that has taken over believes its bound, although it may have missed a rise.
pub const STALE_BOUND: Defect = Defect::Named("stale-bound");
/// After a rise, an engine that was known to be gone may have a lease again.
pub const UNSETTLING_RISE: Defect = Defect::Named("unsettling-rise");
/// An engine trusts its clock throughout a long lease.
pub const UNCOUNTED_DRIFT: Defect = Defect::Named("uncounted-drift");
/// A start of all engines, or a jump of time, waits for the end of leases although all engines answer.
pub const UNASKED_CLOCKS: Defect = Defect::Named("unasked-clocks");
/// An engine with a long lease waits no longer for a slow leader than one with the default.
pub const FIXED_HASTE: Defect = Defect::Named("fixed-haste");
/// An engine trusts a clock that it has set over a long round trip.
pub const NO_MARGIN: Defect = Defect::Named("no-margin");
/// A new leader gives out the time of such a clock.
pub const SLOW_LEADER: Defect = Defect::Named("slow-leader");
/// An engine that is too far to set its clock stays in, and keeps its primaries.
pub const FAR_MEMBER: Defect = Defect::Named("far-member");
