//! Where things are in a container that holds a file system. Part of the format: nothing here changes its meaning.
//!
//! ```text
//! object (caller's 160 bits)   holds
//! 0.0.0                        superblock: document; dkey "superblock" (see `superblock`), dkey "root": root's attributes
//! 0.0.1                        root directory
//! 0.0.2                        orphans: entries of files that are removed while open, by object ID
//! 0.0.3                        limits of users, groups and folders (see `accounting`)
//! 0.0.4, 0.0.5                 reserved
//! 0.0.6                        locks of files, by object ID; only in timed containers
//! 0.0.7                        table of links: inodes that have had a second name, by object ID; only in timed containers
//! 0.0.8                        sums of users, groups and folders (see `accounting`)
//! N.STAMP.NUMBER               files and directories; STAMP is not 0, and N leads to targets with room
//! ```
//!
//! A directory is a document: dkey = name in lexical order, akeys = attributes, named below. Where the superblock says that they
//! are packed, one akey has all of them (see `stored`). A file's bytes up to the superblock's `first_block_bytes` are the value of
//! akey `data`; the rest are in an array at the file's own offsets.
//!
//! In a timed container a directory also keeps something of itself, below dkey `/`, which is no name: that it is there, and times.

use daos_types::{KeyOrder, ObjectClass, ObjectId, ObjectType, Threshold};

/// Names of the akeys of an entry. Integers are little-endian.
pub mod akey {
    /// Type and permissions, as in `st_mode`: 4 bytes. An entry without it (or [`ATTRIBUTES`]) is none.
    pub const MODE: &[u8] = b"mode";
    /// Owner: 4 bytes.
    pub const UID: &[u8] = b"uid";
    /// Group: 4 bytes.
    pub const GID: &[u8] = b"gid";
    /// Bytes of a file: 8 bytes. Absent is 0.
    pub const SIZE: &[u8] = b"size";
    /// Last access, nanoseconds since 1970: 8 bytes.
    pub const ATIME: &[u8] = b"atime";
    /// Last change of the data.
    pub const MTIME: &[u8] = b"mtime";
    /// Last change of the attributes.
    pub const CTIME: &[u8] = b"ctime";
    /// Object ID of the file's array or of the directory's document: 24 bytes.
    pub const OBJECT: &[u8] = b"oid";
    /// [`super::WRITING`] and [`super::FileOptions`]: 4 bytes. Absent is 0.
    pub const FLAGS: &[u8] = b"flags";
    /// Target of a symbolic link.
    pub const LINK: &[u8] = b"link";
    /// All attributes but the first block, where they are packed.
    pub const ATTRIBUTES: &[u8] = b"attributes";
    /// Extended attributes: for each, the length of its name (2 bytes) and of its value (4 bytes), name and value.
    pub const XATTRS: &[u8] = b"xattrs";
    /// Device number, file flags, count of names, and times beyond the range of the fields above: 40 bytes. Absent is all zeros.
    pub const EXTRA: &[u8] = b"extra";
    /// First block of a file; shorter than the file's first block where zeros follow.
    pub const DATA: &[u8] = b"data";
}

/// Flag: somebody may have written beyond the stored size, so that the array has to be asked.
pub const WRITING: u32 = 1;
/// Flag: the file has no holes. Without it, its targets have to be asked how much of it is stored.
pub const DENSE: u32 = 2;
/// Bits above the type in the mode of a file: accounting leaves out its bytes, or the file itself.
pub(crate) const UNCOUNTED_BYTES: u32 = 1 << 16;
pub(crate) const UNCOUNTED_FILE: u32 = 1 << 17;
/// Another: the file was cut, and its array may have stored a width before.
pub(crate) const WAS_WIDE: u32 = 1 << 18;
/// The type in the mode of an entry that points to the table of links. No file has it.
#[doc(hidden)]
pub const POINTER_MODE: u32 = 0o160_000;

/// In the number of a file's ID: the bits from [`HOME_SHIFT`] on are the ordinal of its home.
const HAS_HOME: u64 = 1 << 63;
const HOME_SHIFT: u32 = 40;

/// The number for the ID of a file whose *home* is the vpool at `ordinal`: the one that knows its uses. That is where its entry is made.
#[doc(hidden)]
#[inline]
pub fn number_with_home(number: u64, ordinal: u32) -> u64 {
    let home = u64::from(ordinal) << HOME_SHIFT;
    let fits = number >> HOME_SHIFT == 0 && u64::from(ordinal) < HAS_HOME >> HOME_SHIFT;
    if fits { HAS_HOME | home | number } else { number }
}

/// The number that an object was given, and its home. Without one, the first shard of a file's array knows its uses.
#[doc(hidden)]
#[inline]
pub fn number_and_home(object: ObjectId) -> (u64, Option<u32>) {
    match object.to_parts() {
        (_, _, number) if number & HAS_HOME == 0 => (number, None),
        (_, _, number) => (number % (1 << HOME_SHIFT), Some(((number ^ HAS_HOME) >> HOME_SHIFT) as u32)),
    }
}

/// The [number](crate::Inode::number) of the file or folder with this object.
#[inline]
pub fn inode_number(object: ObjectId) -> u64 {
    let ((_, stamp, _), (number, _)) = (object.to_parts(), number_and_home(object));
    // Numbers of one mount differ; those of different mounts are kept apart by the stamp.
    if stamp == 0 { number } else { (stamp << 40).wrapping_add(number) }
}

/// Whether a document holds the entries of a directory.
#[doc(hidden)]
#[inline]
pub fn is_folder(document: ObjectId) -> bool {
    !matches!(document.to_parts(), (_, 0, 0 | 2..))
}

/// What the maker of a file may choose beside its attributes. A directory hands it on to what is made in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileOptions {
    /// Class of files that are made in a directory; `None` for the file system's own. A file has its class in its object ID.
    pub class: Option<ObjectClass>,
    /// Bytes that programs should read and write at once: a power of two; `None` for the file system's own.
    pub chunk_bytes: Option<u32>,
    /// The size from which files get parity instead of copies, if their class has some. A file has it in its object ID.
    pub threshold: Threshold,
}

impl FileOptions {
    const THRESHOLD_SHIFT: u32 = 2;
    const CHUNK_SHIFT: u32 = 8;
    const CLASS_SHIFT: u32 = 16;

    /// What the flags of an entry say. Bits 2 to 7 are the threshold. The second byte is the logarithm of the chunk's size, and the upper half is the class.
    #[doc(hidden)]
    #[inline]
    pub fn of_flags(flags: u32) -> Self {
        let (chunk, class) = (flags >> Self::CHUNK_SHIFT & 0xff, (flags >> Self::CLASS_SHIFT) as u16);
        Self {
            class: (class != 0).then_some(ObjectClass(class)),
            chunk_bytes: (chunk != 0).then(|| 1u32.checked_shl(chunk)).flatten(),
            threshold: Threshold::from_bits((flags >> Self::THRESHOLD_SHIFT) as u8),
        }
    }

    /// The flags that say it.
    #[doc(hidden)]
    #[inline]
    pub fn to_flags(self) -> u32 {
        let class = self.class.map_or(0, |class| u32::from(class.0));
        let (chunk, threshold) = (self.chunk_bytes.map_or(0, u32::trailing_zeros), self.threshold.to_bits());
        class << Self::CLASS_SHIFT
            | chunk << Self::CHUNK_SHIFT
            | u32::from(threshold) << Self::THRESHOLD_SHIFT
    }

    /// The same, with the other's where this one says nothing.
    #[must_use]
    #[inline]
    pub fn or(self, other: Self) -> Self {
        Self {
            class: self.class.or(other.class),
            chunk_bytes: self.chunk_bytes.or(other.chunk_bytes),
            threshold: self.threshold.or(other.threshold),
        }
    }
}

/// dkey of the superblock object: the file system's parameters.
pub const SUPERBLOCK_DKEY: &[u8] = b"superblock";
/// dkey of the superblock object: attributes of the root directory, which has no entry anywhere.
pub const ROOT_DKEY: &[u8] = b"root";

/// Object of the superblock: its class is fixed, since nothing says another yet.
#[inline]
pub fn superblock_object() -> ObjectId {
    directory_object(daos_dsr::class::S1, 0, 0)
}

/// Object of the root directory.
#[inline]
pub fn root_object(class: ObjectClass) -> ObjectId {
    directory_object(class, 0, 1)
}

/// Document of files that were removed while somebody had them open.
#[inline]
pub fn orphans_object(class: ObjectClass) -> ObjectId {
    directory_object(class, 0, 2)
}

/// Document of the locks of all files: dkey = object ID of the file.
#[inline]
pub fn locks_object(class: ObjectClass) -> ObjectId {
    daos_dsr::class::object_id(ObjectType::Document, daos_dsr::class::fixed(class), (0, 0, 6))
}

/// Document of the inodes that have had a second name: dkey = object ID of the file, as text.
#[inline]
pub fn links_object(class: ObjectClass) -> ObjectId {
    directory_object(daos_dsr::class::fixed(class), 0, 7)
}

/// Document of the limits of users, groups and folders.
#[doc(hidden)]
#[inline]
pub fn limits_object() -> ObjectId {
    directory_object(daos_dsr::class::S1, 0, 3)
}

/// Document of their sums. It has one shard, so that one vpool decides each change.
#[doc(hidden)]
#[inline]
pub fn sums_object() -> ObjectId {
    directory_object(daos_dsr::class::S1, 0, 8)
}

/// Object of a directory.
#[inline]
pub fn directory_object(class: ObjectClass, stamp: u64, number: u64) -> ObjectId {
    ObjectId::new(ObjectType::Document, KeyOrder::Lexical, KeyOrder::Lexical, class, (0, stamp, number))
}

/// Object of a file's bytes beyond the first block.
#[inline]
pub fn file_object(class: ObjectClass, stamp: u64, number: u64) -> ObjectId {
    ObjectId::new(ObjectType::Array, KeyOrder::Hashed, KeyOrder::Hashed, class, (0, stamp, number))
}
