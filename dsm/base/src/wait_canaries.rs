//! Planted bugs about requests that wait.

use daos_xstream::Defect;

/// Orders that wait may take all places between the leader and a target.
pub const SHARED_PLACES: Defect = Defect::Named("shared-places");
/// One user may have any number of orders and questions that wait, and of management requests.
pub const UNLIMITED_WAITS: Defect = Defect::Named("unlimited-waits");
/// The targets wait for an epoch to end, and not the leader.
pub const WAITING_TARGETS: Defect = Defect::Named("waiting-targets");
/// All scheduled snapshots of one owner come before those of the next.
pub const GREEDY_SCHEDULES: Defect = Defect::Named("greedy-schedules");
/// A gathered change waits for its loan, although its credit could pay.
pub const LOAN_BEFORE_CREDIT: Defect = Defect::Named("loan-before-credit");
/// No bug, but a fault: an aggregation that the leader orders takes longer than its time limit.
pub const SLOW_AGGREGATION: Defect = Defect::Named("slow-aggregation");
