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
#[doc(hidden)]
pub mod acl;
mod attempts;
mod changes;
mod content_version;
mod contents;
mod directory;
mod edits;
mod entry;
mod error;
mod extra;
mod file;
mod file_bytes;
mod file_locks;
mod folder;
mod fs;
mod gaps;
pub mod history;
pub mod ids;
mod in_use;
mod inode;
mod kind;
pub mod layout;
mod lease;
mod links;
mod locks;
pub mod mount;
mod moving;
mod old_names;
mod opened;
mod parents;
mod path;
mod removal;
mod rename;
mod reserve;
pub mod scan;
mod shrinking;
mod spread;
mod stored;
mod stored_bytes;
mod superblock;
mod timed;
mod timed_file;
mod transaction;
mod uses;
mod visited;
mod weak_map;
mod xattrs;

pub use changes::{Changes, NewEntry};
pub use directory::{Directory, Entry};
#[doc(hidden)]
pub use edits::BLIND_EDIT;
pub use edits::{Edit, Seen};
pub use error::{FsError, errno};
pub use file::{APPEND_BYTES_MAX, File};
pub use file_locks::{FileLock, LockKind};
pub use fs::{Fs, Options, Store};
pub use gaps::Seek;
pub use inode::{Attributes, FileType, Inode, SetAttributes};
pub use kind::{Kind, Timestamp};
pub use layout::FileOptions;
#[doc(hidden)]
pub use lease::wire as lease_wire;
pub use links::LINKS_MAX;
pub use moving::RenameMode;
pub use opened::{FilePlace, Opened};
pub use path::{NAME_BYTES_MAX, PATH_BYTES_MAX, SYMLINKS_MAX};
pub use superblock::{FormatOptions, Superblock};
#[doc(hidden)]
pub use visited::Visited;
pub use xattrs::{ExtendedAttributes, Presence};
