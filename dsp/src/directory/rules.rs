//! What a folder decides about its entries: the group, ACL and flags of new ones, and whether names may come and go.
//!
//! The folder's attributes come with its lookup, so a call by path needs no request for them. An open folder, and the root, read them
//! again after a second, or after this mount has changed a folder.

use std::{borrow::Cow, cell::RefCell, rc::Rc, time::Duration};

use daos_xstream::{Time, boxed};

use super::Directory;
use crate::{
    Changes, FileType, FsError, Inode, Kind, NewEntry, Timestamp,
    attributes::{acl, flags::Access, xattrs},
    format::{inode::WITH_XATTRS, stored::Stored},
    fs::{Shared, Store},
};

const BELIEVED_FOR: Duration = Duration::from_secs(1);

/// Attributes of a folder as they were read.
pub(crate) struct Rules {
    /// Permissions, group and flags.
    own: (u32, u32, u32),
    /// The outer `None`: the extended attributes were not read.
    default_acl: Option<Option<Vec<u8>>>,
    until: Time,
    /// See [`Shared::folder_changes`].
    changes: u64,
}

/// The rules that the clones of a handle know.
pub(crate) type KnownRules = Rc<RefCell<Option<Rules>>>;

impl<T: Store> Shared<T> {
    /// Refuses a change of attributes that the flags of `inode` forbid.
    pub(crate) fn admit_change(&self, inode: &Inode, changes: &Changes, name: &[u8]) -> Result<(), FsError> {
        if let Some(access) = Access::of(changes, Timestamp::from_nanoseconds(self.now())) {
            self.protection.check((inode.object, inode.file_flags()), access, name)?;
        }
        if let Some(flags) = changes.file_flags {
            self.protection.note_set(inode.object, flags);
            self.opened(inode.object).inspect(|open| open.file_flags.set(flags));
        }
        let hands_on = changes.permissions.or(changes.gid).or(changes.file_flags).is_some()
            || !changes.xattrs.is_empty();
        if hands_on && inode.file_type == FileType::Directory {
            self.folder_changes.update(|count| count + 1);
        }
        Ok(())
    }
}

impl<T: Store> Directory<T> {
    /// Its own inode was just read. `stored` has its extended attributes.
    pub(crate) fn note_rules(&self, inode: &Inode, stored: Option<&Stored>) {
        // Damaged attributes are reported by the call that needs them.
        let xattrs = stored.and_then(|stored| xattrs::parse(b"", stored.xattrs()).ok());
        self.rules.replace(Some(Rules {
            own: (inode.permissions, inode.gid, inode.file_flags()),
            default_acl: xattrs.map(|mut xattrs| xattrs.remove(acl::DEFAULT)),
            until: self.shared.targets.moment() + BELIEVED_FOR,
            changes: self.shared.folder_changes.get(),
        }));
    }

    fn knows_rules(&self, with_acl: bool) -> bool {
        self.rules.borrow().as_ref().is_some_and(|rules| {
            (rules.default_acl.is_some() || !with_acl)
                && rules.changes == self.shared.folder_changes.get()
                && self.shared.targets.moment() < rules.until
        })
    }

    #[boxed]
    async fn read_rules(&self, with_acl: bool) -> Result<(), FsError> {
        match self.own_entry(WITH_XATTRS).await {
            Ok(found) => {
                if with_acl {
                    xattrs::parse(&self.place.dkey, found.stored.xattrs())?;
                }
                self.note_rules(&found.inode, Some(&found.stored));
            }
            // It is removed, which the call itself will find. Or it has moved, and does not say where: its last rules stay.
            Err(FsError::NotFound(_))
                if !with_acl
                    || self.rules.borrow().as_ref().is_some_and(|rules| rules.default_acl.is_some()) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn check_flags(&self, access: Access) -> Result<(), FsError> {
        let flags = self.rules.borrow().as_ref().map_or(0, |rules| rules.own.2);
        let name = if self.is_root() { b"/" } else { &self.place.dkey[..] };
        self.shared.protection.check((self.object(), flags), access, name)
    }

    /// Refuses if its flags forbid that a name is added, or changed.
    pub(crate) async fn admit(&self, access: Access) -> Result<(), FsError> {
        if !self.shared.protection.is_off.get() && !self.knows_rules(false) {
            self.read_rules(false).await?;
        }
        self.check_flags(access)
    }

    /// Refuses if flags forbid that the entry `source` of this directory gets a name in `to`, which `target` has.
    pub(crate) async fn admit_move(
        &self,
        source: (&[u8], &Inode),
        to: &Self,
        target: (&[u8], Option<&Inode>),
    ) -> Result<(), FsError> {
        self.admit(Access::Change).await?;
        to.admit(if target.1.is_some() { Access::Change } else { Access::Add }).await?;
        self.shared.protection.check_change(source.1, source.0)?;
        target.1.map_or(Ok(()), |inode| self.shared.protection.check_change(inode, target.0))
    }

    /// What becomes of an entry that is made here.
    pub(crate) async fn admit_new<'a>(&self, new: &'a NewEntry) -> Result<Cow<'a, NewEntry>, FsError> {
        if new.attributes.umask.is_some() && !self.knows_rules(true) {
            self.read_rules(true).await?;
        } else {
            self.admit(Access::Add).await?;
        }
        self.check_flags(Access::Add)?;
        Ok(self.inheriting(new))
    }

    fn inheriting<'a>(&self, new: &'a NewEntry) -> Cow<'a, NewEntry> {
        let rules = self.rules.borrow();
        let Some((umask, rules)) = new.attributes.umask.zip(rules.as_ref()) else {
            return Cow::Borrowed(new);
        };
        let mut new = new.clone();
        new.attributes.umask = None;
        if new.kind == Kind::Directory {
            // As `mkdir` of Linux: only the folder above gives the set-group-ID bit.
            new.attributes.permissions &= 0o1777;
        }
        new.inherit(rules.own, rules.default_acl.as_ref().and_then(Option::as_ref), umask);
        Cow::Owned(new)
    }
}
