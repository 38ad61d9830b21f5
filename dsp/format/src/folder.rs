//! What a folder of a timed container keeps of itself, below [`OWN_DKEY`] of its document and of its parts.
//!
//! Its times lie there because they change with every entry, in the same step. So does an index of its subfolders, which gives `nlink`
//! without a counter that concurrent `mkdir` calls would fight over.

use daos_dsr::client::{Condition, Record};
use daos_types::ObjectId;

use crate::{FileType, Inode};

/// dkey of a directory's document that is no entry. No name has a slash.
pub const OWN_DKEY: &[u8] = b"/";
/// akey below it: the directory is there.
pub const ALIVE: &[u8] = b"alive";
/// akey below it: the object IDs of its parts, 24 bytes each.
pub const PARTS: &[u8] = b"parts";
/// akey below it: the object ID of the folder that has its entry, and its name there. A part has that of its folder, and no name.
/// It is missing or outdated in folders stored or moved by release 0.1.0.
pub const UP: &[u8] = b"up";
/// akey below it: each subfolder has an [`index_key`]. Folders stored by release 0.1.0 lack it.
pub const INDEXED: &[u8] = b"indexed";
/// akey below it, in a wide folder: a number that each new name replaces with another.
pub const ADDED: &[u8] = b"added";
/// What a new folder or part has below [`OWN_DKEY`].
pub const NEW_FOLDER: &[Record<'static>] = &[(ALIVE, b"1"), (INDEXED, b"1")];

/// The akey that says that a subfolder has its entry in this document.
#[inline]
pub fn index_key(subfolder: ObjectId) -> Vec<u8> {
    [&b"/"[..], &subfolder.to_bytes()].concat()
}

/// The record of [`UP`].
#[inline]
pub fn up_to(folder: ObjectId, name: &[u8]) -> Vec<u8> {
    [&folder.to_bytes()[..], name].concat()
}

/// The condition that a directory is there.
#[inline]
pub fn alive() -> Vec<Condition<'static>> {
    vec![Condition::Holds(ALIVE, b"1")]
}

/// The times that a change of a folder's entries gives it.
#[derive(Clone, Copy)]
pub struct Touch {
    /// The folder's modification time.
    pub modified: u64,
    /// The folder's change time.
    pub changed: u64,
}

impl Touch {
    /// Sets both times to `now`.
    #[inline]
    pub fn at(now: u64) -> Self {
        Self { modified: now, changed: now }
    }

    /// The record of [`akey::MTIME`](crate::layout::akey::MTIME): the time, and when it was set.
    #[inline]
    pub fn record(self) -> Vec<u8> {
        [self.modified.to_le_bytes(), self.changed.to_le_bytes()].concat()
    }
}

/// How the entry of a name changes: which subfolder it was, and which it becomes.
#[derive(Clone, Copy, Default)]
pub struct NameChange {
    /// The name was free.
    pub is_new: bool,
    /// The subfolder that had the name.
    pub leaves: Option<ObjectId>,
    /// The subfolder that gets the name.
    pub comes: Option<ObjectId>,
}

/// The object of an inode that is a folder.
#[inline]
pub fn subfolder(inode: &Inode) -> Option<ObjectId> {
    (inode.file_type == FileType::Directory).then_some(inode.object)
}

/// The times that a folder keeps of itself. Those of its entry count where it keeps none.
#[derive(Clone, Copy, Default)]
pub struct OwnTimes {
    /// The folder was not removed.
    pub is_alive: bool,
    /// The folder has [`PARTS`].
    pub is_spread: bool,
    /// The access time, if it was set.
    pub accessed: Option<u64>,
    /// With the time at which it was set.
    pub modified: Option<(u64, u64)>,
    /// The change time; 0 if the folder keeps none.
    pub changed: u64,
}

impl OwnTimes {
    /// Gives these times to the inode from the folder's entry.
    #[inline]
    pub fn apply(&self, inode: &mut Inode) {
        inode.accessed = self.accessed.unwrap_or(inode.accessed);
        inode.modified = self.modified.map_or(inode.modified, |(time, _)| time);
        // Its entry knows of moves.
        inode.changed = self.changed.max(inode.changed);
    }

    /// Records a change of the folder's entries.
    #[inline]
    pub fn touch(&mut self, touch: Touch) {
        self.modified = Some((touch.modified, touch.changed));
        self.changed = self.changed.max(touch.changed);
    }
}
