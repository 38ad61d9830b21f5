//! Bugs that tests plant in hard quotas and credits.

use daos_xstream::Defect;

/// What a container's own quota lets pass is free under a hard quota, too.
pub const FREE_REMOVAL: Defect = Defect::Named("free-removal");
/// A loan takes no account of what other containers of the same owner hold, or were lent.
pub const FORGOTTEN_LOAN: Defect = Defect::Named("forgotten-loan");
/// A credit is granted, and nobody keeps room for it.
pub const FORGOTTEN_CREDIT: Defect = Defect::Named("forgotten-credit");
/// A vpool that opens does not read its margin.
pub const FORGOTTEN_MARGIN: Defect = Defect::Named("forgotten-margin");
/// An engine stops although mounts have not stored what they have gathered.
pub const UNRECALLED_STOP: Defect = Defect::Named("unrecalled-stop");
/// A vpool that is short of space cuts the history of all its containers alike.
pub const ONE_BOUND: Defect = Defect::Named("one-bound");
