//! Bugs that tests plant in hard quotas.

use daos_xstream::Defect;

/// What a container's own quota lets pass is free under a hard quota, too.
pub const FREE_REMOVAL: Defect = Defect::Named("free-removal");
/// A loan takes no account of what other containers of the same owner hold, or were lent.
pub const FORGOTTEN_LOAN: Defect = Defect::Named("forgotten-loan");
