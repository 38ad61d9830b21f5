//! The messages of `/dev/fuse`, version 7.39, in the byte order of the machine. `linux/fuse.h` defines them.

use zerocopy::{FromBytes, Immutable, IntoBytes};

pub const VERSION_MAJOR: u32 = 7;
pub const VERSION_MINOR: u32 = 39;
/// Linux 3.15. All structures have had their present size since.
pub const VERSION_MINOR_MIN: u32 = 23;

/// Kinds of requests.
pub mod opcode {
    pub const LOOKUP: u32 = 1;
    pub const FORGET: u32 = 2;
    pub const GETATTR: u32 = 3;
    pub const SETATTR: u32 = 4;
    pub const READLINK: u32 = 5;
    pub const SYMLINK: u32 = 6;
    pub const MKNOD: u32 = 8;
    pub const MKDIR: u32 = 9;
    pub const UNLINK: u32 = 10;
    pub const RMDIR: u32 = 11;
    pub const RENAME: u32 = 12;
    pub const LINK: u32 = 13;
    pub const OPEN: u32 = 14;
    pub const READ: u32 = 15;
    pub const WRITE: u32 = 16;
    pub const STATFS: u32 = 17;
    pub const RELEASE: u32 = 18;
    pub const FSYNC: u32 = 20;
    pub const SETXATTR: u32 = 21;
    pub const GETXATTR: u32 = 22;
    pub const LISTXATTR: u32 = 23;
    pub const REMOVEXATTR: u32 = 24;
    pub const FLUSH: u32 = 25;
    pub const INIT: u32 = 26;
    pub const OPENDIR: u32 = 27;
    pub const READDIR: u32 = 28;
    pub const RELEASEDIR: u32 = 29;
    pub const FSYNCDIR: u32 = 30;
    pub const GETLK: u32 = 31;
    pub const SETLK: u32 = 32;
    pub const SETLKW: u32 = 33;
    pub const ACCESS: u32 = 34;
    pub const CREATE: u32 = 35;
    pub const INTERRUPT: u32 = 36;
    pub const IOCTL: u32 = 39;
    pub const BATCH_FORGET: u32 = 42;
    pub const FALLOCATE: u32 = 43;
    pub const READDIRPLUS: u32 = 44;
    pub const RENAME2: u32 = 45;
    pub const LSEEK: u32 = 46;
    pub const SYNCFS: u32 = 50;
    pub const TMPFILE: u32 = 51;
}

/// What the kernel offers at `INIT`, and the mount asks for.
pub mod feature {
    pub const ASYNC_READ: u64 = 1 << 0;
    pub const POSIX_LOCKS: u64 = 1 << 1;
    pub const EXPORT_SUPPORT: u64 = 1 << 4;
    pub const BIG_WRITES: u64 = 1 << 5;
    pub const DONT_MASK: u64 = 1 << 6;
    pub const FLOCK_LOCKS: u64 = 1 << 10;
    pub const HAS_IOCTL_DIR: u64 = 1 << 11;
    pub const AUTO_INVAL_DATA: u64 = 1 << 12;
    pub const DO_READDIRPLUS: u64 = 1 << 13;
    pub const ASYNC_DIO: u64 = 1 << 15;
    pub const PARALLEL_DIROPS: u64 = 1 << 18;
    pub const POSIX_ACL: u64 = 1 << 20;
    pub const MAX_PAGES: u64 = 1 << 22;
    pub const CACHE_SYMLINKS: u64 = 1 << 23;
    pub const HANDLE_KILLPRIV_V2: u64 = 1 << 28;
    pub const SETXATTR_EXT: u64 = 1 << 29;
    pub const INIT_EXT: u64 = 1 << 30;
    pub const DIRECT_IO_ALLOW_MMAP: u64 = 1 << 36;
    pub const HAS_RESEND: u64 = 1 << 39;
}

/// Bits of [`SetattrIn::valid`].
pub mod valid {
    pub const MODE: u32 = 1 << 0;
    pub const UID: u32 = 1 << 1;
    pub const GID: u32 = 1 << 2;
    pub const SIZE: u32 = 1 << 3;
    pub const ATIME: u32 = 1 << 4;
    pub const MTIME: u32 = 1 << 5;
    pub const ATIME_NOW: u32 = 1 << 7;
    pub const MTIME_NOW: u32 = 1 << 8;
    pub const KILL_SUIDGID: u32 = 1 << 11;
}

pub const FOPEN_DIRECT_IO: u32 = 1 << 0;
pub const FOPEN_KEEP_CACHE: u32 = 1 << 1;
pub const FOPEN_CACHE_DIR: u32 = 1 << 3;
pub const FOPEN_NOFLUSH: u32 = 1 << 5;
pub const FOPEN_PARALLEL_DIRECT_WRITES: u32 = 1 << 6;
pub const GETATTR_FH: u32 = 1 << 0;
pub const LK_FLOCK: u32 = 1 << 0;
pub const WRITE_CACHE: u32 = 1 << 0;
/// `READ_LOCKOWNER` and `WRITE_LOCKOWNER`. Only transfers that pass the page cache by have it.
pub const TRANSFER_LOCKOWNER: u32 = 1 << 1;
pub const WRITE_KILL_SUIDGID: u32 = 1 << 2;
pub const FSYNC_FDATASYNC: u32 = 1 << 0;
pub const SETXATTR_ACL_KILL_SGID: u32 = 1 << 0;

pub const NOTIFY_INVAL_INODE: i32 = 2;
pub const NOTIFY_STORE: i32 = 4;
pub const NOTIFY_RESEND: i32 = 7;

/// A bit of a request's number: the kernel has sent it before.
pub const UNIQUE_RESEND: u64 = 1 << 63;
/// From the number of one request to that of the next.
pub const UNIQUE_STEP: usize = 2;

/// Declares structures without padding, and checks the size of each.
macro_rules! messages {
    ($($name:ident, $bytes:literal { $($field:ident: $type:ty),* $(,)? })*) => {$(
        #[derive(Clone, Copy, Debug, Default, FromBytes, IntoBytes, Immutable)]
        #[repr(C)]
        pub struct $name { $(pub $field: $type),* }
        const _: () = assert!(size_of::<$name>() == $bytes);
    )*};
}

messages! {
    InHeader, 40 { len: u32, opcode: u32, unique: u64, node: u64, uid: u32, gid: u32, pid: u32, unused: u32 }
    OutHeader, 16 { len: u32, error: i32, unique: u64 }
    InitIn, 16 { major: u32, minor: u32, max_readahead: u32, flags: u32 }
    InitOut, 64 {
        major: u32, minor: u32, max_readahead: u32, flags: u32, max_background: u16,
        congestion_threshold: u16, max_write: u32, time_gran: u32, max_pages: u16, map_alignment: u16,
        flags2: u32, unused: [u32; 7],
    }
    Attr, 88 {
        ino: u64, size: u64, blocks: u64, atime: i64, mtime: i64, ctime: i64, atimensec: u32, mtimensec: u32,
        ctimensec: u32, mode: u32, nlink: u32, uid: u32, gid: u32, rdev: u32, blksize: u32, flags: u32,
    }
    EntryOut, 128 {
        node: u64, generation: u64, entry_valid: u64, attr_valid: u64, entry_valid_nsec: u32,
        attr_valid_nsec: u32, attr: Attr,
    }
    AttrOut, 104 { attr_valid: u64, attr_valid_nsec: u32, unused: u32, attr: Attr }
    ForgetOne, 16 { node: u64, lookups: u64 }
    GetattrIn, 16 { flags: u32, unused: u32, handle: u64 }
    SetattrIn, 88 {
        valid: u32, unused: u32, handle: u64, size: u64, lock_owner: u64, atime: i64, mtime: i64, ctime: i64,
        atimensec: u32, mtimensec: u32, ctimensec: u32, mode: u32, unused2: u32, uid: u32, gid: u32,
        unused3: u32,
    }
    MknodIn, 16 { mode: u32, rdev: u32, umask: u32, unused: u32 }
    MkdirIn, 8 { mode: u32, umask: u32 }
    CreateIn, 16 { flags: u32, mode: u32, umask: u32, open_flags: u32 }
    OpenOut, 16 { handle: u64, flags: u32, unused: u32 }
    FlushIn, 24 { handle: u64, unused: u64, lock_owner: u64 }
    TransferIn, 40 {
        handle: u64, offset: u64, size: u32, transfer_flags: u32, lock_owner: u64, open_flags: u32,
        unused: u32,
    }
    SizeOut, 8 { size: u32, unused: u32 }
    FsyncIn, 16 { handle: u64, flags: u32, unused: u32 }
    FallocateIn, 32 { handle: u64, offset: u64, length: u64, mode: u32, unused: u32 }
    LseekIn, 24 { handle: u64, offset: i64, whence: u32, unused: u32 }
    Lock, 24 { first: u64, last: u64, kind: u32, pid: u32 }
    LockIn, 48 { handle: u64, owner: u64, lock: Lock, flags: u32, unused: u32 }
    IoctlIn, 32 { handle: u64, flags: u32, command: u32, argument: u64, in_size: u32, out_size: u32 }
    IoctlOut, 16 { result: i32, flags: u32, in_iovs: u32, out_iovs: u32 }
    Dirent, 24 { ino: u64, next_offset: u64, name_len: u32, kind: u32 }
    StatfsOut, 80 {
        blocks: u64, bfree: u64, bavail: u64, files: u64, ffree: u64, bsize: u32, namelen: u32, frsize: u32,
        unused: [u32; 7],
    }
    InvalInode, 24 { node: u64, offset: i64, len: i64 }
    StoreOut, 24 { node: u64, offset: u64, size: u32, unused: u32 }
}
