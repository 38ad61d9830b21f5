//! The stored format of a file system: which objects it has, and the records of its superblock, folders and entries.

mod content_version;
mod extra;
pub(crate) mod folder;
pub mod ids;
pub(crate) mod inode;
pub(crate) mod kind;
pub mod layout;
pub(crate) mod shrinking;
pub(crate) mod stored;
pub(crate) mod superblock;
