//! What a caller says to make an entry of any kind, or to change several of its attributes at once.

use crate::{
    Attributes, ExtendedAttributes, FileOptions, FsError, Inode, Kind, PATH_BYTES_MAX, Presence,
    SetAttributes, Timestamp, accounting::Counted, attributes::xattrs, error::shown, file::FILE_BYTES_MAX,
    format::inode::InodeInternals,
};

/// The longest tick of the clock from which Linux takes the times of files, in nanoseconds.
const TICK: u64 = 10_000_000;

/// An entry to make. Start from [`NewEntry::new`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewEntry {
    /// What it is.
    pub kind: Kind,
    /// Permissions, owner and times.
    pub attributes: Attributes,
    /// The last access in any year, in place of that of `attributes`.
    pub accessed: Option<Timestamp>,
    /// The same for the last change of the data.
    pub modified: Option<Timestamp>,
    /// The number of a device, as in `st_rdev`.
    pub device: u64,
    /// The target of a symbolic link.
    pub target: Vec<u8>,
    /// See [`Inode::file_flags`].
    pub file_flags: u32,
    /// Extended attributes that it has from the start.
    pub xattrs: ExtendedAttributes,
    /// What of it counts for quotas.
    #[doc(hidden)]
    pub counted: Counted,
    /// [`Edit::Create`](crate::Edit::Create) makes a file at least this long. A hole follows its bytes.
    #[doc(hidden)]
    pub size_min: u64,
}

impl NewEntry {
    /// An entry with these attributes and nothing else.
    pub fn new(kind: Kind, attributes: Attributes) -> Self {
        let xattrs = ExtendedAttributes::new();
        Self {
            kind,
            attributes,
            accessed: None,
            modified: None,
            device: 0,
            target: Vec::new(),
            file_flags: 0,
            xattrs,
            counted: Counted::Whole,
            size_min: 0,
        }
    }

    /// The target, if this is a symbolic link. Refuses one that no link can have.
    pub(crate) fn link(&self) -> Result<Option<Vec<u8>>, FsError> {
        let target = &self.target;
        match self.kind {
            Kind::Symlink if target.is_empty() || target.contains(&0) => {
                Err(FsError::NotFound(format!("{}: target of a link", shown(target))))
            }
            Kind::Symlink if target.len() > PATH_BYTES_MAX => Err(FsError::NameTooLong(shown(&target[..80]))),
            Kind::Symlink => Ok(Some(target.clone())),
            _ => Ok(None),
        }
    }
}

/// Attributes that change in one step; what is `None` stays. Start from `Changes::default()`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// Permissions: the lower twelve bits of `st_mode`.
    pub permissions: Option<u32>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Bytes of a regular file.
    pub size: Option<u64>,
    /// Last access.
    pub accessed: Option<Timestamp>,
    /// Last change of the data.
    pub modified: Option<Timestamp>,
    /// See [`Inode::file_flags`].
    pub file_flags: Option<u32>,
    /// What a directory hands on to what is made in it from now on.
    pub options: Option<FileOptions>,
    /// Extended attributes to set, or with `None` to remove, each with its condition.
    pub xattrs: Vec<(Vec<u8>, Option<Vec<u8>>, Presence)>,
    /// It only notes that a regular file was read, so the time of the last change stays.
    pub is_access: bool,
    /// What of it counts for quotas.
    #[doc(hidden)]
    pub counted: Option<Counted>,
}

impl From<SetAttributes> for Changes {
    fn from(set: SetAttributes) -> Self {
        let SetAttributes { permissions, uid, gid, size, accessed, modified, options } = set;
        let [accessed, modified] = [accessed, modified].map(|time| time.map(Timestamp::from_nanoseconds));
        Self { permissions, uid, gid, size, accessed, modified, options, ..Self::default() }
    }
}

impl Changes {
    pub(crate) fn of_xattr((name, value): (&[u8], Option<&[u8]>), presence: Presence) -> Self {
        Self { xattrs: vec![(name.to_vec(), value.map(<[u8]>::to_vec), presence)], ..Self::default() }
    }

    /// The same, with the attributes of fixed length that only `earlier` changes.
    pub(crate) fn or(&self, earlier: &Self) -> Self {
        Self {
            permissions: self.permissions.or(earlier.permissions),
            uid: self.uid.or(earlier.uid),
            gid: self.gid.or(earlier.gid),
            accessed: self.accessed.or(earlier.accessed),
            modified: self.modified.or(earlier.modified),
            file_flags: self.file_flags.or(earlier.file_flags),
            ..self.clone()
        }
    }

    /// The inode after the change, made at `now`. The data of a file that is cut is left to the caller.
    pub(crate) fn applied(&self, name: &[u8], before: &Inode, now: u64) -> Result<Inode, FsError> {
        let mut inode = before.clone();
        if !self.is_access {
            inode.mark_changed(now);
        }
        if let Some(size) = self.size {
            inode.check_regular(name)?;
            if size > FILE_BYTES_MAX {
                return Err(FsError::TooLarge(shown(name)));
            }
            inode.set_dense(inode.is_dense() && size <= inode.size);
            inode.note_cut();
            // Another size is another content.
            (inode.size, inode.modified) = (size, now);
        }
        inode.permissions = self.permissions.map_or(inode.permissions, |bits| bits & 0o7777);
        inode.uid = self.uid.unwrap_or(inode.uid);
        inode.gid = self.gid.unwrap_or(inode.gid);
        inode.options = self.options.unwrap_or(inode.options);
        inode.set_file_flags(self.file_flags.unwrap_or(inode.file_flags()));
        inode.set_counted(self.counted.unwrap_or(inode.counted()));
        inode.set_times(self.accessed, self.modified)?;
        if self.modified.is_some() {
            let version = match self.size.is_some() || before.is_being_written() {
                false => before.content_version(),
                // A cut that states the present needs no stamp.
                true if before.changed < inode.modified && inode.modified <= now => inode.modified,
                true => inode.changed,
            };
            inode.set_content_version(version);
        }
        Ok(inode)
    }

    /// The same, but a change that sets what is there already keeps a `changed` of the last [`TICK`], as on a local file system.
    /// Then nothing has to be stored.
    pub(crate) fn applied_coarsely(&self, name: &[u8], before: &Inode, now: u64) -> Result<Inode, FsError> {
        let inode = self.applied(name, before, now)?;
        let is_same = self.xattrs.is_empty()
            && now.abs_diff(before.changed) < TICK
            && inode.differs_only_in_change_time(before);
        Ok(if is_same { before.clone() } else { inode })
    }

    /// The record of extended attributes after the change, if that touches them.
    pub(crate) fn xattrs_applied(&self, name: &[u8], before: &[u8]) -> Result<Option<Vec<u8>>, FsError> {
        if self.xattrs.is_empty() {
            return Ok(None);
        }
        let mut attributes = xattrs::parse(name, before)?;
        for (name, value, presence) in &self.xattrs {
            xattrs::change(&mut attributes, (name, value.as_deref()), *presence)?;
        }
        Ok(Some(xattrs::encode(&attributes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::layout;

    const MADE: u64 = 1_700_000_000_000_000_000;

    fn file() -> Inode {
        Inode::new(Kind::File, Attributes::new(0o600, 7, 7), layout::superblock_object(), MADE)
    }

    fn with_time(inode: &Inode, time: Timestamp) -> Inode {
        let changes = Changes { modified: Some(time), ..Changes::default() };
        changes.applied(b"file", inode, inode.changed + 10).expect("applied")
    }

    fn written(inode: &Inode) -> Inode {
        let mut written = inode.clone();
        (written.modified, written.changed) = (inode.changed + 10, inode.changed + 10);
        written
    }

    #[test]
    fn no_time_hides_a_write() {
        let made = Timestamp::from_nanoseconds(MADE).seconds;
        for seconds in [made, 0, -5, 1 << 33, 1 << 40, -1 << 40] {
            let time = Timestamp { seconds, nanoseconds: 0 };
            let (mut inode, mut versions) = (file(), vec![MADE]);
            for _ in 0..3 {
                inode = with_time(&written(&inode), time);
                assert_eq!(inode.modification_time(), time);
                assert!(!versions.contains(&inode.content_version()), "{time:?}");
                versions.push(inode.content_version());
            }
        }
    }

    #[test]
    fn a_time_alone_keeps_the_version() {
        let mut inode = file();
        for nanoseconds in [5, MADE + 77, MADE, 0] {
            inode = with_time(&inode, Timestamp::from_nanoseconds(nanoseconds));
            assert_eq!(inode.content_version(), MADE);
        }
    }

    #[test]
    fn a_cut_with_the_old_time_is_a_change() {
        let modified = Some(Timestamp::from_nanoseconds(MADE));
        let cut = Changes { size: Some(0), modified, ..Changes::default() };
        assert_ne!(cut.applied(b"file", &file(), MADE + 10).expect("applied").content_version(), MADE);
    }

    #[test]
    fn only_a_change_without_effect_in_the_same_tick_keeps_the_time() {
        let before = Inode::new(Kind::File, Attributes::new(0o600, 7, 7), layout::superblock_object(), TICK);
        let changed = |changes: &Changes, now| {
            changes.applied_coarsely(b"file", &before, now).expect("applied").changed
        };
        let owner = |uid| Changes { uid: Some(uid), ..Changes::default() };
        assert_eq!(changed(&owner(7), TICK + 5), TICK);
        assert_eq!(changed(&owner(7), 2 * TICK), 2 * TICK);
        assert_eq!(changed(&owner(8), TICK + 5), TICK + 5);
        assert_eq!(changed(&Changes::of_xattr((b"user.a", Some(b"1")), Presence::Any), TICK + 5), TICK + 5);
    }
}
