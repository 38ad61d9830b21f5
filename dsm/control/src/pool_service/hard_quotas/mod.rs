//! Hard quotas: limits of users, groups and containers that only administrators change.
//!
//! ```text
//! ledger.rs    the limits, and what each user and group holds
//! loans.rs     how the room below a limit is lent to targets
//! requests.rs  changes of limits and owners; reports
//! ```
//!
//! `docs/dev/decisions/quotas.md` has the reasons.

mod ledger;
mod loans;
mod requests;

pub use ledger::{Debt, Ledger, QuotaRecord};
pub use loans::Locks;
