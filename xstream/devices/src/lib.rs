//! The real drives below `daos_drives`.

mod dax;
mod kernel;
#[cfg(feature = "spdk")]
mod spdk;
mod write_cache;

pub use dax::Dax;
pub use kernel::Kernel;
#[cfg(feature = "spdk")]
pub use spdk::{Nvme, NvmeAddress, Spdk};
pub use write_cache::needs_no_flush;
