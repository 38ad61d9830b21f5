//! The service half of DSP: the leases under which mounts cache, and the files that are open.

#![forbid(unsafe_code)]

use daos_xstream::Env;

mod leases;
mod open_files;

pub use leases::{BROKEN_PROMISE, ENDLESS_PROMISES, FORGOTTEN_PROMISES, LEASED_PROMISE, RESUMED_STALE_LEASE};
pub use open_files::{
    EARLY_WIDTH_REMOVAL, NARROW_REMOVAL, OVERTAKEN_OPEN, REARMED_MARK, UNNOTICED_READER, UNNOTICED_USE,
    UNREAD_NOTES, UNSTORED_NOTE, UNSTORED_WRITER, UNTAKEN_TURN,
};

/// Has every vpool of this xstream grant leases and keep track of open files. To be called before its services start.
pub fn offer<E: Env>(env: &E) {
    leases::offer(env);
    open_files::offer(env);
}
