//! Bugs that a rogue user in the simulator must find.

use daos_xstream::Defect;

/// A container opens for reading whatever its access list says.
pub const UNLISTED_OPEN: Defect = Defect::Named("unlisted-open");
/// A target lets a handle write that was opened for reading.
pub const UNCHECKED_READER: Defect = Defect::Named("unchecked-reader");
/// A wait for an epoch outlasts its deadline and its caller.
pub const ENDLESS_WAIT: Defect = Defect::Named("endless-wait");
/// The removal that a note asks for is tried for ever, although it can never be made.
pub const STUBBORN_REMOVAL: Defect = Defect::Named("stubborn-removal");
