//! Limits on names and sizes.

use daos_dsr::client::ARRAY_BYTES_MAX;

/// Longest name, in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// Longest path, and longest target of a symbolic link, in bytes.
pub const PATH_BYTES_MAX: usize = 4095;
/// Most names of one file.
pub const LINKS_MAX: u32 = 65_000;
/// Most bytes of a file.
pub const FILE_BYTES_MAX: u64 = ARRAY_BYTES_MAX >> 1;
/// Most bytes that a file system may store with an entry.
pub(crate) const FIRST_BLOCK_BYTES_MAX: u32 = 64 << 10;
