//! Planted bugs in the handling of drives that are flushed, have gone back, grow, or are emptied.

use daos_xstream::Defect;

/// Writes of data do not move the position of the file table.
pub const NO_PULSE: Defect = Defect::Named("no-pulse");
/// A drive that was out has to be as new as the others.
pub const ONE_FLOOR: Defect = Defect::Named("one-floor");
/// A drive with a damaged table is taken for an old image.
pub const UNREAD_MARK: Defect = Defect::Named("unread-mark");
/// A device that is shorter than its drive has grown is used.
pub const SHORT_DEVICE: Defect = Defect::Named("short-device");
/// Writes go to clusters while those are copied.
pub const UNHELD_WRITE: Defect = Defect::Named("unheld-write");
/// Clusters are copied before the writes to them have ended.
pub const UNAWAITED_WRITE: Defect = Defect::Named("unawaited-write");
/// A move is recorded before its copy is durable.
pub const UNFLUSHED_MOVE: Defect = Defect::Named("unflushed-move");
/// A write keeps its pin while it waits for the manager.
pub const KEPT_ROUTE: Defect = Defect::Named("kept-route");
/// A cluster that could not be read is moved all the same.
pub const UNREAD_SECTOR: Defect = Defect::Named("unread-sector");
/// A drive is dropped while transfers still use it.
pub const EARLY_DROP: Defect = Defect::Named("early-drop");
/// A label is erased while the table still names its drive.
pub const EARLY_ERASE: Defect = Defect::Named("early-erase");
/// A write counts as durable after a flush that began before its end.
pub const EARLIER_FLUSH: Defect = Defect::Named("earlier-flush");
/// Only one of the writes that share a flush hears of its failure.
pub const UNSHARED_ERROR: Defect = Defect::Named("unshared-error");
