//! The engine's side of the audit log. The services decide what it says.

mod files;
#[cfg(not(test))]
mod system;
mod writer;

pub use files::{FOLDER, note_clearing};
#[cfg(not(test))]
pub(crate) use system::AuditedSystem;
#[cfg(not(test))]
pub(crate) use writer::Writer;
