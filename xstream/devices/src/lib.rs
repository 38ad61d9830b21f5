//! The real drives below `daos_drives`.

mod dax;
mod kernel;

pub use dax::Dax;
pub use kernel::Kernel;
