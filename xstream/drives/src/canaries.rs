//! Planted bugs in the handling of drives that have gone back.

use daos_xstream::Defect;

/// Writes of data do not move the position of the file table.
pub const NO_PULSE: Defect = Defect::Named("no-pulse");
/// A drive that was out has to be as new as the others.
pub const ONE_FLOOR: Defect = Defect::Named("one-floor");
/// A drive with a damaged table is taken for an old image.
pub const UNREAD_MARK: Defect = Defect::Named("unread-mark");
