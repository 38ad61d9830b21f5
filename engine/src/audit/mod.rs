//! The engine's side of the audit log. The services decide what it says.

mod files;
#[cfg(not(test))]
mod system;
mod writer;

pub use files::FOLDER;
#[cfg(not(test))]
pub use system::AuditedSystem;
#[cfg(not(test))]
pub use writer::Writer;
