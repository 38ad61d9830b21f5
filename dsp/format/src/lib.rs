//! The stored format of a file system, and the messages of its leases. Client and engine share this crate, and it does no I/O.
//!
//! | Module | Defines |
//! |---|---|
//! | [`layout`] | the objects of a file system, and the akeys of an entry |
//! | [`superblock`] | the parameters of a file system |
//! | [`inode`], [`kind`] | the attributes of a file or folder |
//! | [`stored`], [`shrinking`] | the records of an entry, and the conditions for changing them |
//! | [`folder`] | the records that a folder keeps about itself |
//! | [`lease`] | the messages between a mount and the lease service |
//!
//! `daos_dsp` exports [`layout`] and some types to applications. Their items that only `daos_dsp` needs are `#[doc(hidden)]`.
//! The setters of an inode's private fields are in [`inode::InodeInternals`], which it does not export.

#![forbid(unsafe_code)]

mod content_version;
mod counted;
pub mod error;
mod extra;
pub mod folder;
pub mod inode;
pub mod kind;
pub mod layout;
#[doc(hidden)]
pub mod lease;
mod limits;
pub mod shrinking;
pub mod stored;
pub mod superblock;

pub use counted::Counted;
pub use limits::{FILE_BYTES_MAX, LINKS_MAX, NAME_BYTES_MAX, PATH_BYTES_MAX};

use error::FsError;
use inode::{FileType, Inode};
use kind::{Kind, Timestamp};
