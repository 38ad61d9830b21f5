//! Planted bugs in the handling of metadata replicas that have gone back.

use daos_xstream::Defect;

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
