//! Attributes of files and directories, and how they are stored with a directory entry.

use daos_dsr::{class, client::Record};
use daos_types::{ObjectId, ObjectType};
use zerocopy::{FromBytes, IntoBytes};

use crate::{
    Counted, FILE_BYTES_MAX, FsError, Kind, Timestamp,
    error::shown,
    extra::{Extra, WideTime},
    layout::{self, DENSE, FileOptions, WAS_WIDE, WRITING, akey},
    stored::Stored,
};

/// What an entry is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FileType {
    /// A file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
}

impl FileType {
    /// Its bits in `st_mode`.
    #[inline]
    pub fn mode_bits(self) -> u32 {
        match self {
            Self::File => Kind::File,
            Self::Directory => Kind::Directory,
            Self::Symlink => Kind::Symlink,
        }
        .mode_bits()
    }
}

/// Attributes that the maker of a file chooses. Times are nanoseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attributes {
    /// Permissions: the lower twelve bits of `st_mode`.
    pub permissions: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Last access; `None` is now.
    pub accessed: Option<u64>,
    /// Last change of the data; `None` is now.
    pub modified: Option<u64>,
    /// What the directory does not decide.
    pub options: FileOptions,
    /// With a umask the entry is made as on a local disk: it inherits group, default ACL and flags from its directory, and without
    /// such an ACL it loses these permissions. With `None` it gets exactly what is stated here, as a copy does.
    pub umask: Option<u32>,
}

impl Attributes {
    /// Exactly these permissions, owner and group, and the time of the call.
    #[inline]
    pub fn new(permissions: u32, uid: u32, gid: u32) -> Self {
        let options = FileOptions::default();
        Self { permissions, uid, gid, accessed: None, modified: None, options, umask: None }
    }
}

/// Attributes to change; what is `None` stays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SetAttributes {
    /// Permissions: the lower twelve bits of `st_mode`.
    pub permissions: Option<u32>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Bytes of a file.
    pub size: Option<u64>,
    /// Last access.
    pub accessed: Option<u64>,
    /// Last change of the data.
    pub modified: Option<u64>,
    /// What a directory hands on to what is made in it from now on.
    pub options: Option<FileOptions>,
}

/// What is known of a file, directory or link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inode {
    /// What it is.
    pub file_type: FileType,
    /// Permissions: the lower twelve bits of `st_mode`.
    pub permissions: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Bytes of a file, or of a link's target; 0 for a directory.
    pub size: u64,
    /// Last access, nanoseconds since 1970.
    pub accessed: u64,
    /// Last change of the data.
    pub modified: u64,
    /// Last change of the attributes.
    pub changed: u64,
    /// The array of a file's bytes, the document of a directory's entries; links have an ID of their own, too.
    pub object: ObjectId,
    /// Of a directory: what it hands on to what is made in it.
    pub options: FileOptions,
    /// Whether somebody may have written beyond `size`, so that the array has to be asked.
    pub(crate) writing: bool,
    /// Target of a symbolic link.
    pub link: Option<Vec<u8>>,
    pub(crate) kind: Kind,
    /// The file is known to have no holes.
    pub(crate) is_dense: bool,
    /// Its array may have a stored width, however small the file is.
    pub(crate) was_wide: bool,
    pub(crate) counted: Counted,
    pub(crate) extra: Extra,
}

/// What an entry may have.
pub const ALL: [&[u8]; 13] = [
    akey::MODE,
    akey::UID,
    akey::GID,
    akey::SIZE,
    akey::ATIME,
    akey::MTIME,
    akey::CTIME,
    akey::OBJECT,
    akey::FLAGS,
    akey::LINK,
    akey::EXTRA,
    akey::DATA,
    akey::XATTRS,
];

/// Attributes and first block.
pub const AKEYS: &[&[u8]] = ALL.split_at(12).0;

/// Attributes and extended attributes.
pub const WITH_XATTRS: &[&[u8]] = &{
    let mut akeys = [akey::XATTRS; 12];
    akeys.split_at_mut(11).0.copy_from_slice(ALL.split_at(11).0);
    akeys
};

/// The akeys without the first block.
#[inline]
pub fn akeys_without_data() -> &'static [&'static [u8]] {
    &AKEYS[..11]
}

/// Records that own their values.
pub type Fields = Vec<(&'static [u8], Vec<u8>)>;

/// Borrows the fields as records.
#[inline]
pub fn records_of(fields: &Fields) -> Vec<Record<'_>> {
    fields.iter().map(|(akey, value)| (*akey, &value[..])).collect()
}

impl Inode {
    /// A new inode of this kind, without bytes.
    #[doc(hidden)]
    #[inline]
    pub fn new(kind: Kind, attributes: Attributes, object: ObjectId, now: u64) -> Self {
        Self {
            file_type: kind.file_type(),
            permissions: attributes.permissions & 0o7777,
            uid: attributes.uid,
            gid: attributes.gid,
            size: 0,
            accessed: attributes.accessed.unwrap_or(now),
            modified: attributes.modified.unwrap_or(now),
            changed: now,
            object,
            options: attributes.options,
            writing: false,
            link: None,
            kind,
            is_dense: false,
            was_wide: false,
            counted: Counted::Whole,
            extra: Extra::default(),
        }
    }

    /// What it is. Unlike `file_type`, this tells pipes, sockets and devices from regular files.
    #[inline]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// The number of a device, as in `st_rdev`.
    #[inline]
    pub fn device(&self) -> u64 {
        self.extra.device.get()
    }

    /// The flags that `chattr` sets, as in `FS_IOC_GETFLAGS`.
    #[inline]
    pub fn file_flags(&self) -> u32 {
        self.extra.file_flags.get()
    }

    /// What programs should read and write at once: `st_blksize`.
    #[inline]
    pub fn block_bytes(&self) -> u32 {
        self.options.chunk_bytes.unwrap_or(128 << 10)
    }

    /// Whether somebody may be writing the file. Its bytes then change without its times.
    #[inline]
    pub fn is_being_written(&self) -> bool {
        self.writing
    }

    /// How many names it has. For a directory see `Directory::links`.
    #[inline]
    pub fn links(&self) -> u32 {
        self.extra.links.get().max(1)
    }

    /// The last access, in any year.
    #[inline]
    pub fn access_time(&self) -> Timestamp {
        self.extra.accessed.with(self.accessed)
    }

    /// The last change of the data, in any year.
    #[inline]
    pub fn modification_time(&self) -> Timestamp {
        self.extra.modified.with(self.modified)
    }

    /// The last change of the attributes.
    #[inline]
    pub fn change_time(&self) -> Timestamp {
        Timestamp::from_nanoseconds(self.changed)
    }

    #[doc(hidden)]
    pub fn set_times(
        &mut self,
        accessed: Option<Timestamp>,
        modified: Option<Timestamp>,
    ) -> Result<(), FsError> {
        if accessed.iter().chain(&modified).any(|time| time.nanoseconds >= 1_000_000_000) {
            return Err(FsError::Invalid("a time with 10^9 nanoseconds or more".to_owned()));
        }
        if let Some(time) = accessed {
            (self.accessed, self.extra.accessed) = (time.to_nanoseconds(), WideTime::of(time));
        }
        if let Some(time) = modified {
            (self.modified, self.extra.modified) = (time.to_nanoseconds(), WideTime::of(time));
        }
        Ok(())
    }

    #[doc(hidden)]
    #[inline]
    pub fn is_in_table(&self) -> bool {
        self.extra.links.get() > 0
    }

    /// The same with another count of names, changed at `now`.
    #[doc(hidden)]
    #[inline]
    pub fn with_links(&self, links: u32, now: u64) -> Self {
        let mut inode = Self { extra: Extra { links: links.into(), ..self.extra }, ..self.clone() };
        inode.changed = self.change_of_name(now);
        inode
    }

    /// The time of change after a rename or link at `now`. That of a marked file hardly moves, or it would hide the time of its writes.
    pub fn change_of_name(&self, now: u64) -> u64 {
        self.next_change(if self.writing { 0 } else { now })
    }

    /// Each change gets a later `changed`, whichever client's clock it has. Caches rely on that.
    #[doc(hidden)]
    #[inline]
    pub fn mark_changed(&mut self, now: u64) {
        self.changed = self.next_change(now);
    }

    #[doc(hidden)]
    #[inline]
    pub fn next_change(&self, now: u64) -> u64 {
        now.max(self.changed.saturating_add(1))
    }

    /// Refuses what has no bytes to change.
    #[doc(hidden)]
    pub fn check_regular(&self, name: &[u8]) -> Result<(), FsError> {
        match self.kind {
            Kind::File => Ok(()),
            Kind::Directory => Err(FsError::IsADirectory(shown(name))),
            Kind::Symlink => Err(FsError::Invalid(format!("{}: a symbolic link", shown(name)))),
            _ => Err(FsError::Invalid(format!("{}: a pipe, socket or device has no bytes", shown(name)))),
        }
    }

    /// The `st_mode` of it.
    #[inline]
    pub fn mode(&self) -> u32 {
        self.file_type.mode_bits() | self.permissions
    }

    /// A number that is the same as long as it lives, and different from that of others.
    #[inline]
    pub fn number(&self) -> u64 {
        layout::inode_number(self.object)
    }

    /// What the attributes say; `None` if there is no entry.
    #[doc(hidden)]
    pub fn decode(stored: &Stored) -> Result<Option<Self>, FsError> {
        let corrupt = |what: &str| FsError::Corrupt(format!("stored attribute {what} makes no sense"));
        let number_32 = |akey: &[u8], name: &str| {
            let bytes = stored.get(akey).map(<[u8; 4]>::try_from).transpose().map_err(|_| corrupt(name))?;
            Ok::<_, FsError>(bytes.map(u32::from_le_bytes))
        };
        let number_64 = |akey: &[u8], name: &str| {
            let bytes = stored.get(akey).map(<[u8; 8]>::try_from).transpose().map_err(|_| corrupt(name))?;
            Ok::<_, FsError>(bytes.map_or(0, u64::from_le_bytes))
        };
        let Some(mode) = number_32(akey::MODE, "mode")? else { return Ok(None) };
        let kind = Kind::of_mode(mode).ok_or_else(|| corrupt("mode"))?;
        let file_type = kind.file_type();
        let extra =
            stored.get(akey::EXTRA).map(Extra::read_from_bytes).transpose().map_err(|_| corrupt("extra"))?;
        let object = stored.get(akey::OBJECT).and_then(ObjectId::from_bytes).ok_or_else(|| corrupt("oid"))?;
        let wanted = if file_type == FileType::Directory { ObjectType::Document } else { ObjectType::Array };
        if object.object_type() != wanted {
            return Err(corrupt("oid"));
        }
        let size = number_64(akey::SIZE, "size")?;
        if size > FILE_BYTES_MAX {
            return Err(corrupt("size"));
        }
        let flags = number_32(akey::FLAGS, "flags")?.unwrap_or(0);
        let link = stored.get(akey::LINK).map(<[u8]>::to_vec);
        if link.is_some() != (file_type == FileType::Symlink) {
            return Err(corrupt("link"));
        }
        Ok(Some(Self {
            file_type,
            permissions: mode & 0o7777,
            uid: number_32(akey::UID, "uid")?.unwrap_or(0),
            gid: number_32(akey::GID, "gid")?.unwrap_or(0),
            size: link.as_ref().map_or(size, |link| link.len() as u64),
            accessed: number_64(akey::ATIME, "atime")?,
            modified: number_64(akey::MTIME, "mtime")?,
            changed: number_64(akey::CTIME, "ctime")?,
            object,
            options: FileOptions::of_flags(flags),
            writing: flags & WRITING != 0,
            link,
            kind,
            is_dense: flags & DENSE != 0,
            was_wide: mode & WAS_WIDE != 0,
            counted: Counted::of_mode(mode),
            extra: extra.unwrap_or_default(),
        }))
    }

    /// The records that make this of `before`.
    #[doc(hidden)]
    pub fn fields_unlike(&self, before: &Self) -> Fields {
        let (after, before) = (self.encode(), before.encode());
        let differing = after.all().into_iter().zip(before.all()).filter(|(after, before)| after != before);
        differing.map(|((akey, value), _)| (akey, value.to_vec())).collect()
    }

    /// To be called before a cut: the size tells no more afterwards whether the array has widened.
    #[doc(hidden)]
    #[inline]
    pub fn note_cut(&mut self) {
        /// No array widens before this offset.
        const NARROW_BYTES: u64 = 1 << 20;
        let class = self.object.class();
        self.was_wide |= class != class::fixed(class) && (self.writing || self.size > NARROW_BYTES);
    }

    /// The records that store it.
    #[doc(hidden)]
    pub fn encode(&self) -> EncodedInode {
        let flag = |is_set: bool, flag: u32| if is_set { flag } else { 0 };
        EncodedInode {
            mode: (flag(self.was_wide, WAS_WIDE)
                | self.counted.mode_bits()
                | self.kind.mode_bits()
                | self.permissions)
                .to_le_bytes(),
            uid: self.uid.to_le_bytes(),
            gid: self.gid.to_le_bytes(),
            size: self.size.to_le_bytes(),
            times: [self.accessed, self.modified, self.changed].map(u64::to_le_bytes),
            object: self.object.to_bytes(),
            flags: (self.options.to_flags() | flag(self.writing, WRITING) | flag(self.is_dense, DENSE))
                .to_le_bytes(),
            extra: self.extra,
            has_size: self.file_type == FileType::File && self.size > 0,
        }
    }
}

/// Access to the private fields of an [`Inode`], for `daos_dsp`. It is a trait so that applications, which cannot import it, cannot set them.
pub trait InodeInternals {
    /// Whether the file is known to have no holes.
    fn is_dense(&self) -> bool;
    /// Whether the array may have a stored width, however small the file is.
    fn was_wide(&self) -> bool;
    /// How the file counts for quotas.
    fn counted(&self) -> Counted;
    /// Whether both have the same record of [`akey::EXTRA`].
    fn has_same_extra(&self, other: &Self) -> bool;
    /// Whether all attributes but the change time are equal.
    fn differs_only_in_change_time(&self, other: &Self) -> bool;
    /// Sets or clears the mark that [`Inode::is_being_written`] reports.
    fn set_writing(&mut self, writing: bool);
    /// Records whether the file is known to have no holes.
    fn set_dense(&mut self, is_dense: bool);
    /// Sets how the file counts for quotas.
    fn set_counted(&mut self, counted: Counted);
    /// Sets [`Inode::device`].
    fn set_device(&mut self, device: u64);
    /// Sets [`Inode::file_flags`].
    fn set_file_flags(&mut self, file_flags: u32);
}

impl InodeInternals for Inode {
    #[inline]
    fn is_dense(&self) -> bool {
        self.is_dense
    }

    #[inline]
    fn was_wide(&self) -> bool {
        self.was_wide
    }

    #[inline]
    fn counted(&self) -> Counted {
        self.counted
    }

    #[inline]
    fn has_same_extra(&self, other: &Self) -> bool {
        self.extra == other.extra
    }

    #[inline]
    fn differs_only_in_change_time(&self, other: &Self) -> bool {
        Self { changed: other.changed, ..self.clone() } == *other
    }

    #[inline]
    fn set_writing(&mut self, writing: bool) {
        self.writing = writing;
    }

    #[inline]
    fn set_dense(&mut self, is_dense: bool) {
        self.is_dense = is_dense;
    }

    #[inline]
    fn set_counted(&mut self, counted: Counted) {
        self.counted = counted;
    }

    #[inline]
    fn set_device(&mut self, device: u64) {
        self.extra.device = device.into();
    }

    #[inline]
    fn set_file_flags(&mut self, file_flags: u32) {
        self.extra.file_flags = file_flags.into();
    }
}

/// Bytes of the attributes, for records to borrow.
pub struct EncodedInode {
    mode: [u8; 4],
    uid: [u8; 4],
    gid: [u8; 4],
    size: [u8; 8],
    times: [[u8; 8]; 3],
    object: [u8; 24],
    flags: [u8; 4],
    extra: Extra,
    has_size: bool,
}

impl EncodedInode {
    /// The records, also those that have their default.
    pub fn all(&self) -> [(&'static [u8], &[u8]); 10] {
        [
            (akey::MODE, &self.mode),
            (akey::UID, &self.uid),
            (akey::GID, &self.gid),
            (akey::SIZE, &self.size),
            (akey::FLAGS, &self.flags),
            (akey::ATIME, &self.times[0]),
            (akey::MTIME, &self.times[1]),
            (akey::CTIME, &self.times[2]),
            (akey::OBJECT, &self.object),
            (akey::EXTRA, self.extra.as_bytes()),
        ]
    }

    /// The records; attributes that have their default are left out.
    #[inline]
    pub fn records(&self) -> Vec<Record<'_>> {
        let is_needed = |(akey, _): &Record<'_>| match *akey {
            akey::SIZE => self.has_size,
            akey::FLAGS => self.flags != [0; 4],
            akey::EXTRA => self.extra != Extra::default(),
            _ => true,
        };
        self.all().into_iter().filter(is_needed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stored::Form;

    /// What an entry states was believed whatever it was, and then allocated, or added to an offset.
    #[test]
    fn a_size_that_no_file_can_have_is_refused() {
        let (mode, object) =
            (FileType::File.mode_bits() | 0o644, crate::layout::file_object(daos_dsr::class::S1, 1, 1));
        let decode = |size: u64| {
            let (mode, object, size) = (mode.to_le_bytes(), object.to_bytes(), size.to_le_bytes());
            let records = [(akey::MODE, &mode[..]), (akey::OBJECT, &object), (akey::SIZE, &size)];
            Inode::decode(&Stored::written(Form::Packed, &records))
        };
        let inode = decode(FILE_BYTES_MAX).expect("it can have that").expect("an entry");
        assert_eq!(inode.size, FILE_BYTES_MAX);
        for size in [FILE_BYTES_MAX + 1, u64::MAX] {
            assert!(matches!(decode(size), Err(FsError::Corrupt(_))), "{size}");
        }
    }
}
