//! Planted bugs about requests that wait.

use daos_xstream::Defect;

/// Orders that wait may take all places between the leader and a target.
pub const SHARED_PLACES: Defect = Defect::Named("shared-places");
/// One user may have any number of orders that wait, and of management requests.
pub const UNLIMITED_WAITS: Defect = Defect::Named("unlimited-waits");
/// The targets wait for an epoch to end, and not the leader.
pub const WAITING_TARGETS: Defect = Defect::Named("waiting-targets");
/// All scheduled snapshots of one owner come before those of the next.
pub const GREEDY_SCHEDULES: Defect = Defect::Named("greedy-schedules");
