//! POSIX namespace in a container: directories are document objects, small files live in their directory entry, large
//! ones in an array object.
//!
//! [`mount`] adds caches and write-back, under leases that the crate `daos-dsp-service` grants on the engines.
//!
//! In a **timed** container (the usual kind) many processes change one tree; see [`mod@timed`]. In a **transactional** one the
//! tree belongs to one client at a time, or to a job whose processes co-operate: what follows is about that.
//!
//! # Invariants
//!
//! * Every change goes into the epoch held at the moment; [`Fs::sync`] moves to the next epoch, waits for what is under
//!   way in the old one, flushes and commits it. So a committed epoch holds whole operations only, and after a crash the
//!   tree is the one of the last sync.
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
pub mod scan;
mod timed;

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
pub use fs::{Fs, Options, Store};
#[doc(hidden)]
pub use timed::{appends::BLIND_APPEND, cuts::UNSIZED_CUT, edits::BLIND_EDIT};
#[doc(hidden)]
pub use timed::{closing::KEPT_MARK, opening::OVERSTAYED_PROMISE, sizes::UNNOTICED_CUT};
pub use timed::{
    edits::{Edit, Seen},
    file_locks::{FileLock, LockKind},
    rename::RenameMode,
};
