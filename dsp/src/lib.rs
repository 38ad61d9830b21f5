//! POSIX namespace in a container: directories are document objects, small files live in their directory entry, large
//! ones in an array object.
//!
//! [`mount`] adds caches and write-back, under leases that the crate `daos-dsp-service` grants on the engines.
//!
//! The usual container is **timed**: many processes change one tree, and the targets choose the epochs. The modules describe that kind.
//! In a **transactional** container the tree belongs to one client or job, which commits epochs. Its code is in `transactional/`.
//! A public call checks its arguments, and then goes to the `Namespace` of its kind. Reading is shared.
//!
//! # Invariants
//!
//! * Each change of the tree is one transaction, with conditions on the records that it was built from. Others see it at once,
//!   and it is durable when its call returns.
//! * An entry is there if and only if it has a `mode` attribute. A name is 1 to 255 bytes without `/` and NUL, and neither
//!   `.` nor `..`.
//! * An object ID is given to one file or directory only, also across crashes (see [`mod@ids`]).
//! * An operation that fails says so with the errno that POSIX has for it ([`FsError::errno`]).

#![forbid(unsafe_code)]

pub mod accounting;
mod attributes;
mod directory;
mod file;
mod fs;
pub mod history;
pub mod ids;
mod lease;
pub mod mount;
mod namespace;
pub mod scan;
mod timed;
mod transactional;

use daos_dsp_format::{self as format, error};

#[doc(hidden)]
pub use attributes::acl;
pub use attributes::{
    changes::{Changes, NewEntry},
    xattrs::{ExtendedAttributes, Presence},
};
#[doc(hidden)]
pub use directory::visited::Visited;
pub use directory::{
    Directory, Entry,
    opened::{FilePlace, Opened},
    path::SYMLINKS_MAX,
};
pub use error::{FsError, errno};
#[doc(hidden)]
pub use file::ASSUMED_END;
pub use file::{APPEND_BYTES_MAX, File, gaps::Seek};
#[doc(hidden)]
pub use format::lease as lease_wire;
#[doc(hidden)]
pub use format::stored::file_of_entry;
pub use format::{
    LINKS_MAX, NAME_BYTES_MAX, PATH_BYTES_MAX,
    inode::{Attributes, FileType, Inode, SetAttributes},
    kind::{Kind, Timestamp},
    layout::{self, FileOptions},
    superblock::{FormatOptions, Superblock},
};
pub use fs::{Fs, Options, Store, opening::OpenFlags};
#[doc(hidden)]
pub use timed::lock_heirs::{LockSet, UNBEQUEATHED_LOCKS};
#[doc(hidden)]
pub use timed::{appends::BLIND_APPEND, cuts::UNSIZED_CUT, edits::BLIND_EDIT};
#[doc(hidden)]
pub use timed::{closing::KEPT_MARK, opening::OVERSTAYED_PROMISE, sizes::UNNOTICED_CUT};
pub use timed::{
    drafts::{DRAFTS_AT_ONCE, Draft, Replace},
    edits::{Edit, Seen},
    file_locks::{FileLock, LockKind},
    rename::RenameMode,
};
