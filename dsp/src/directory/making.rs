//! Making entries of every kind.

use daos_dsr::client::Record;
use daos_types::ObjectId;
use daos_xstream::{boxed, rpc::Status};

use super::{Directory, Place};
use crate::{
    Attributes, File, FsError, Inode, Kind, NewEntry, Opened,
    attributes::xattrs,
    directory::path::check_name,
    error::{errno, shown},
    file::FILE_BYTES_MAX,
    format::{
        inode::InodeInternals,
        layout::{FileOptions, akey},
    },
    fs::Store,
    namespace::in_namespace,
    timed::{Taken, uses::InUse},
};

/// What the maker of an entry knows of whether its name is free.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Free {
    Known,
    Unknown(Taken),
}

impl<T: Store> Directory<T> {
    /// Makes an empty file; there must be nothing of this name.
    #[boxed]
    pub async fn create(&self, name: &[u8], attributes: Attributes) -> Result<File<T>, FsError> {
        Ok(self.create_and_stat(name, attributes).await?.0)
    }

    /// The same; also returns what there is to know of the file.
    #[boxed]
    pub async fn create_and_stat(
        &self,
        name: &[u8],
        attributes: Attributes,
    ) -> Result<(File<T>, Inode), FsError> {
        make_file(
            self,
            name,
            &NewEntry::new(Kind::File, attributes),
            (&[], 0),
            (Free::Unknown(Taken::Checked), true),
        )
        .await
    }

    /// Makes a file of `size` bytes that begins with `first` (at most a first block): one request. The rest of its bytes
    /// is zero until it is written. With `fresh` the caller knows that there is nothing of this name, for example because
    /// it has just made the directory, and saves the request that asks.
    ///
    /// A file that is complete with that is not in use: if another process removes it, this handle finds nothing any more.
    #[boxed]
    pub async fn create_with(
        &self,
        name: &[u8],
        attributes: Attributes,
        first: &[u8],
        size: u64,
        fresh: bool,
    ) -> Result<File<T>, FsError> {
        self.create_from(name, &NewEntry::new(Kind::File, attributes), (first, size), fresh).await
    }

    /// The same for a regular file with any attributes.
    #[boxed]
    pub async fn create_from(
        &self,
        name: &[u8],
        new: &NewEntry,
        (first, size): (&[u8], u64),
        fresh: bool,
    ) -> Result<File<T>, FsError> {
        if new.kind != Kind::File {
            return Err(FsError::Invalid(format!("{}: only a regular file has bytes", shown(name))));
        }
        let free = if fresh { Free::Known } else { Free::Unknown(Taken::Checked) };
        Ok(make_file(self, name, new, (first, size), (free, size != first.len() as u64)).await?.0)
    }

    /// Makes an empty file, or opens whatever has the name, as `O_CREAT` does. Links are not followed.
    /// Also returns its attributes, as [`peek`](Self::peek) does, and whether it is new.
    #[boxed]
    pub async fn create_or_open(
        &self,
        name: &[u8],
        attributes: Attributes,
    ) -> Result<(Opened<T>, Inode, bool), FsError> {
        let (new, mut taken) = (NewEntry::new(Kind::File, attributes), Taken::Presumed);
        loop {
            match make_file(self, name, &new, (&[], 0), (Free::Unknown(taken), true)).await {
                Err(FsError::Exists(_)) => {}
                // A file that is there can be opened in an immutable folder, and in a full pool.
                Err(refusal)
                    if [errno::EPERM, errno::EDQUOT, Status::NO_SPACE.0].contains(&refusal.errno()) =>
                {
                    return match self.open_and_peek(name).await {
                        Err(FsError::NotFound(_)) => Err(refusal),
                        found => found.map(|(opened, inode)| (opened, inode, false)),
                    };
                }
                made => return made.map(|(file, inode)| (Opened::File(file), inode, true)),
            }
            match self.open_and_peek(name).await {
                // Somebody has removed it meanwhile, or the folder has spread.
                Err(FsError::NotFound(_)) => taken = Taken::Checked,
                found => return found.map(|(opened, inode)| (opened, inode, false)),
            }
        }
    }

    /// Makes a directory.
    #[boxed]
    pub async fn mkdir(&self, name: &[u8], attributes: Attributes) -> Result<Self, FsError> {
        let inode = self.mkdir_and_stat(name, attributes).await?;
        self.child(name, &inode)
    }

    /// The same, but returns what there is to know of the new directory.
    #[boxed]
    pub async fn mkdir_and_stat(&self, name: &[u8], attributes: Attributes) -> Result<Inode, FsError> {
        self.make(name, &NewEntry::new(Kind::Directory, attributes)).await
    }

    /// Makes a symbolic link that says `target`. Returns what there is to know of it.
    #[boxed]
    pub async fn symlink(
        &self,
        name: &[u8],
        target: &[u8],
        attributes: Attributes,
    ) -> Result<Inode, FsError> {
        self.make(name, &NewEntry { target: target.to_vec(), ..NewEntry::new(Kind::Symlink, attributes) })
            .await
    }

    /// What a symbolic link says.
    #[boxed]
    pub async fn readlink(&self, name: &[u8]) -> Result<Vec<u8>, FsError> {
        let inode = self.stat(name).await?;
        inode.link.ok_or_else(|| FsError::Invalid(format!("{}: not a symbolic link", shown(name))))
    }

    /// Makes an entry of any kind; there must be nothing of this name.
    #[boxed]
    pub async fn make(&self, name: &[u8], new: &NewEntry) -> Result<Inode, FsError> {
        let new = &*self.admit_new(new).await?;
        let (xattrs, inode) = (xattrs::encode_new(&new.xattrs)?, self.new_inode(name, new).await?);
        insert(self, name, &inode, (&[], &xattrs), (Free::Unknown(Taken::Checked), None)).await?;
        Ok(inode)
    }

    /// The inode of an entry that is to be made, with a new object ID.
    pub(crate) async fn new_inode(&self, name: &[u8], new: &NewEntry) -> Result<Inode, FsError> {
        new_inode_with(self, name, new, None).await
    }
}

/// The records that a new entry has beside its attributes of fixed length.
pub(crate) fn beside<'a>(inode: &'a Inode, first: &'a [u8], xattrs: &'a [u8]) -> Vec<Record<'a>> {
    let records = [
        (akey::LINK, inode.link.as_deref().unwrap_or_default()),
        (akey::DATA, first),
        (akey::XATTRS, xattrs),
    ];
    records.into_iter().filter(|(_, value)| !value.is_empty()).collect()
}

async fn make_file<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    new: &NewEntry,
    (first, size): (&[u8], u64),
    (free, uses): (Free, bool),
) -> Result<(File<T>, Inode), FsError> {
    let (shared, length) = (&directory.shared, first.len() as u64);
    if length > shared.first_block() || length > size || size > FILE_BYTES_MAX {
        return Err(FsError::TooLarge(shown(name)));
    }
    let new = &*directory.admit_new(new).await?;
    let (xattrs, mut inode) = (xattrs::encode_new(&new.xattrs)?, directory.new_inode(name, new).await?);
    // The writes that follow need no change of the entry for their mark.
    inode.size = size;
    inode.set_writing(shared.is_timed() && size > shared.first_block());
    let in_use = (uses && shared.tells_uses()).then(|| shared.uses.use_of(inode.object));
    shared.uses.end_uses_soon();
    let at = insert(directory, name, &inode, (first, &xattrs), (free, in_use.as_deref())).await?;
    let file = File::made_with(shared, at, (&inode, &beside(&inode, first, &xattrs)), in_use)?;
    if inode.is_being_written() {
        file.0.dense_until.set(length);
        file.0.made_at.set(inode.changed);
    }
    Ok((file, inode))
}

/// The same with the object ID of an earlier call, if one is given.
pub(crate) async fn new_inode_with<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    new: &NewEntry,
    reserved: Option<ObjectId>,
) -> Result<Inode, FsError> {
    let (shared, link) = (&directory.shared, new.link()?);
    // What the folder says was checked when it was said.
    shared.check_class(new.attributes.options)?;
    let mut options = new.attributes.options.or(directory.handed_on().get());
    let at = shared.parts.place_of_new(&directory.place_of(name));
    let object = match (reserved, new.kind) {
        (Some(object), _) => object,
        (_, Kind::Directory) => shared.new_directory().await?,
        (_, Kind::File) => shared.new_file(options, &at).await?,
        _ => shared.new_file(FileOptions::default(), &at).await?,
    };
    if new.kind != Kind::Directory {
        // Its object ID says class and threshold.
        options = FileOptions { chunk_bytes: options.chunk_bytes, ..FileOptions::default() };
    }
    // An entry that has inherited from its folder has no umask left.
    let umask = new.attributes.umask.filter(|_| new.kind != Kind::Symlink).unwrap_or(0);
    let attributes =
        Attributes { options, permissions: new.attributes.permissions & !umask, ..new.attributes };
    let mut inode = Inode::new(new.kind, attributes, object, shared.now());
    (inode.size, inode.link) = (link.as_ref().map_or(0, |link| link.len() as u64), link);
    inode.set_device(new.device);
    inode.set_file_flags(new.file_flags);
    shared.protection.note_set(object, new.file_flags);
    inode.set_counted(new.counted);
    inode.set_times(new.accessed, new.modified)?;
    Ok(inode)
}

async fn insert<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    inode: &Inode,
    (first, xattrs): (&[u8], &[u8]),
    manner: (Free, Option<&InUse>),
) -> Result<Place<T>, FsError> {
    check_name(name)?;
    let extra = beside(inode, first, xattrs);
    in_namespace!(directory.shared, insert(directory, name, (inode, &extra), manner).await)
}
