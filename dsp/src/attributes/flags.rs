//! The flags of `chattr`: which a folder hands on, and which changes they forbid.
//!
//! Flags are judged as they were read for the call, like permissions on a local disk. A [`Mount`](crate::mount::Mount) leaves that to its
//! caller, because it stores changes long after they were allowed.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
};

use daos_types::ObjectId;

use crate::{Changes, Fs, FsError, Inode, Kind, Timestamp, error::shown};

const SYNC: u32 = 0x8;
const IMMUTABLE: u32 = 0x10;
const APPEND_ONLY: u32 = 0x20;
const NO_DUMP: u32 = 0x40;
const NO_ACCESS_TIME: u32 = 0x80;
const DIRECTORY_SYNC: u32 = 0x1_0000;
/// The flags that keep an entry from being changed or removed.
pub(crate) const PROTECTING: u32 = IMMUTABLE | APPEND_ONLY;

/// The flags of a new entry in a folder with these.
pub(crate) fn inherited(folder: u32, kind: Kind) -> u32 {
    match kind {
        Kind::Directory => folder & (SYNC | NO_DUMP | NO_ACCESS_TIME | DIRECTORY_SYNC),
        Kind::File => folder & (SYNC | NO_DUMP | NO_ACCESS_TIME),
        _ => 0,
    }
}

/// What a call does to a file or folder.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// It appends bytes, adds a name, or sets the times to the present.
    Add,
    /// Any other change.
    Change,
}

impl Access {
    /// What a change of attributes amounts to. `None`: no flag forbids it.
    pub(crate) fn of(changes: &Changes, now: Timestamp) -> Option<Self> {
        let free = Changes { file_flags: changes.file_flags, counted: changes.counted, ..Changes::default() };
        // As `touch` does, which Linux allows for an append-only file.
        let present = changes.modified.filter(|time| time.seconds.abs_diff(now.seconds) <= 1);
        let is_touch = *changes == Changes { accessed: present, modified: present, ..free.clone() };
        (!changes.is_access && *changes != free).then_some(if is_touch { Self::Add } else { Self::Change })
    }
}

/// Whose flags a mounted file system obeys.
#[derive(Default)]
pub(crate) struct Protection {
    pub(crate) is_off: Cell<bool>,
    /// The protected entries that a copy has made, and has yet to fill. `None`: this is no copy.
    copied: RefCell<Option<BTreeSet<ObjectId>>>,
}

impl Protection {
    /// Refuses what the `flags` of `object` forbid. `name` is for the message.
    #[inline]
    pub(crate) fn check(
        &self,
        (object, flags): (ObjectId, u32),
        access: Access,
        name: &[u8],
    ) -> Result<(), FsError> {
        match flags & if access == Access::Add { IMMUTABLE } else { PROTECTING } {
            0 => Ok(()),
            forbidding => self.refuse(object, forbidding, name),
        }
    }

    /// Refuses to change, move or remove a protected entry.
    #[inline]
    pub(crate) fn check_change(&self, inode: &Inode, name: &[u8]) -> Result<(), FsError> {
        self.check((inode.object, inode.file_flags()), Access::Change, name)
    }

    #[cold]
    fn refuse(&self, object: ObjectId, flags: u32, name: &[u8]) -> Result<(), FsError> {
        if self.is_off.get() || self.copied.borrow().as_ref().is_some_and(|copied| copied.contains(&object)) {
            return Ok(());
        }
        let (what, letter) = if flags & IMMUTABLE != 0 { ("immutable", 'i') } else { ("append-only", 'a') };
        let name = if name.is_empty() { "the file".to_owned() } else { shown(name) };
        Err(FsError::NotPermitted(format!(
            "{name} is {what}; root can end that with chattr -{letter} on a mount"
        )))
    }

    /// This mount gives an entry these flags.
    #[inline]
    pub(crate) fn note_set(&self, object: ObjectId, flags: u32) {
        if flags & PROTECTING != 0 {
            self.copied.borrow_mut().iter_mut().for_each(|copied| _ = copied.insert(object));
        }
    }
}

impl<T> Fs<T> {
    /// From now on the flags that this mount sets do not bind it. So a copy can fill an immutable folder that it has made.
    #[doc(hidden)]
    pub fn begin_copy(&self) {
        self.0.protection.copied.borrow_mut().get_or_insert_default();
    }
}
