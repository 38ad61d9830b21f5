//! Credits: room in a pool, and under its quotas, that is kept for the changes which mounts have gathered.
//!
//! ```text
//! book.rs      the credits of a pool, and how much its vpools keep free
//! granting.rs  the requests of holders; where the room for a new credit comes from
//! recall.rs    the questions of vpools that lack room; recalls, and the eviction of holders that do not comply
//! ```
//!
//! `docs/dev/decisions/credits.md` has the reasons.

mod book;
mod granting;
mod recall;

pub use book::{Book, CreditRecord, Embargo};
pub(super) use granting::POLLS_MAX;
pub use recall::Drained;
pub(super) use recall::{for_vpool, recalling, to_keep};
