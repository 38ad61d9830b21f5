//! Planted bugs in the handling of metadata replicas that move, or have gone back.

use daos_xstream::Defect;

/// The leader keeps no entries for a replica that installs a snapshot.
pub const OUTDATED_SNAPSHOT: Defect = Defect::Named("outdated-snapshot");
/// Replicas do not pass their contacts on, so one that has missed a move cannot answer the new leader.
pub const UNKNOWN_LEADER: Defect = Defect::Named("unknown-leader");
/// A replica ends while others still count its vote.
pub const EARLY_RETIREMENT: Defect = Defect::Named("early-retirement");
/// An empty replica gets the number of the lost one.
pub const REUSED_NUMBER: Defect = Defect::Named("reused-number");
/// A replica that has taken over keeps the seats of the lost ones.
pub const OLD_SEATS: Defect = Defect::Named("old-seats");
/// Engines answer requests that name another system.
pub const ANY_SYSTEM: Defect = Defect::Named("any-system");
/// A heartbeat commits entries that its leader has never sent.
pub const TRUSTED_HEARTBEAT: Defect = Defect::Named("trusted-heartbeat");
/// A leader does not send again what a replica has acknowledged and lost.
pub const KEPT_PROGRESS: Defect = Defect::Named("kept-progress");
/// After a start of all, the first majority elects a leader at once.
pub const HASTY_ELECTION: Defect = Defect::Named("hasty-election");
/// A replica that has just started supports any log that is as new as its own.
pub const OLD_LOG_SUPPORTED: Defect = Defect::Named("old-log-supported");
/// A replica acts in a term that it had left, or had voted in, before it went back.
pub const FORGOTTEN_TERM: Defect = Defect::Named("forgotten-term");
/// An election without an absent voter uses a term that this voter knows with other entries.
pub const REPEATED_TERM: Defect = Defect::Named("repeated-term");
/// Entries that leave the log leave no milestones, so a snapshot overwrites a forked replica.
pub const NO_MILESTONES: Defect = Defect::Named("no-milestones");
/// A lone engine founds with the metadata that an earlier attempt has copied.
pub const STALE_FOUNDING: Defect = Defect::Named("stale-founding");
/// The log's head gets ahead of the state by several changes of members.
pub const HEAD_FAR_AHEAD: Defect = Defect::Named("head-far-ahead");
/// A fault, and no bug: a learner ends when its head has lost a voter, before its state has that entry. Otherwise only a full log parts the two.
pub const CRASH_AFTER_HEAD: Defect = Defect::Named("crash-after-head");
