//! Opening what is there, whatever it is, and files that another process has open.

use std::rc::Rc;

use daos_dsr::client::Document;
use daos_types::ObjectId;
use daos_xstream::{Time, boxed};

use crate::{
    Directory, ExtendedAttributes, File, FileType, Fs, FsError, Inode,
    directory::{
        Place,
        path::{Last, check_name, walk_to_open},
        stat, xattrs,
    },
    error::shown,
    fs::Store,
    timed::{attempts::Attempts, opening, opening::Looked},
};

/// What a name or path has led to.
pub enum Opened<T> {
    /// A directory.
    Directory(Directory<T>),
    /// A file.
    File(File<T>),
    /// A symbolic link that was not to be followed.
    Symlink,
}

/// Where a file is: what another process needs to open the same one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilePlace {
    /// The directory that has it.
    pub directory: ObjectId,
    /// Its name there.
    pub name: Vec<u8>,
    /// The file.
    pub object: ObjectId,
}

impl<T: Store> Directory<T> {
    /// Opens what has a name, whatever it is; links are not followed. Also returns its attributes.
    #[boxed]
    pub async fn open_any(&self, name: &[u8]) -> Result<(Opened<T>, Inode), FsError> {
        check_name(name)?;
        let asked = self.shared.targets.moment();
        open_as(self, name, look_up_to_open(self, name).await?, asked).await
    }

    /// The same with attributes as [`peek`](Self::peek) returns them, so that no other vpool is asked for a size.
    #[boxed]
    pub async fn open_and_peek(&self, name: &[u8]) -> Result<(Opened<T>, Inode), FsError> {
        check_name(name)?;
        open_looked(self, name, look_up_to_open(self, name).await?).await
    }
}

impl<T: Store> Fs<T> {
    /// Opens what a path leads to, whatever it is. A link at the end is followed if that is wanted. Also returns its attributes.
    pub async fn open_any(
        &self,
        path: impl AsRef<[u8]>,
        follow: bool,
    ) -> Result<(Opened<T>, Inode), FsError> {
        self.open_path(path.as_ref(), follow, Some(self.0.targets.moment())).await
    }

    /// The same with attributes as [`peek`](Directory::peek) returns them, which saves a request for a directory or a file being written.
    #[boxed]
    pub async fn open_and_peek(&self, path: &[u8], follow: bool) -> Result<(Opened<T>, Inode), FsError> {
        self.open_path(path, follow, None).await
    }

    /// The attributes are exact if the moment is given at which the caller has `asked`.
    async fn open_path(
        &self,
        path: &[u8],
        follow: bool,
        asked: Option<Time>,
    ) -> Result<(Opened<T>, Inode), FsError> {
        let last = if follow { Last::Follow } else { Last::Keep };
        let walked = walk_to_open(self.root(), path, last).await?;
        let Some(name) = walked.name else {
            let inode = walked.parent.own_inode().await?;
            return Ok((Opened::Directory(walked.parent), inode));
        };
        let looked = (walked.found.ok_or_else(|| FsError::NotFound(shown(&name)))?, walked.file);
        match asked {
            Some(asked) => open_as(&walked.parent, &name, looked, asked).await,
            None => open_looked(&walked.parent, &name, looked).await,
        }
    }

    /// Opens the file that another process has open.
    #[boxed]
    pub async fn open_placed(&self, place: &FilePlace) -> Result<File<T>, FsError> {
        let document = Rc::new(Document::open(&self.0.targets, place.directory)?);
        // Where that directory is itself is not known, and not needed.
        let own = Place { document, dkey: place.name.clone() };
        let parent = Directory::new(&self.0, place.directory, own)?;
        let file = parent.open(&place.name).await?;
        match file.object() == place.object {
            true => Ok(file),
            false => Err(FsError::NotFound(shown(&place.name))),
        }
    }
}

impl<T: Store> File<T> {
    /// Where the file is, as far as this process knows; `None` once it was removed.
    pub fn place(&self) -> Option<FilePlace> {
        let place = self.0.tracker.place().ok()?;
        Some(FilePlace { directory: place.document.id(), name: place.dkey, object: self.object() })
    }
}

/// Opens a file that was found under this name. Others may remove or replace it meanwhile, so its inode comes with it.
#[boxed]
pub(crate) async fn open_found<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    mut inode: Inode,
) -> Result<(File<T>, Inode), FsError> {
    let mut attempts = Attempts::default();
    loop {
        let file = File::reopen(directory, name, &inode)?;
        if let Some(seen) = file.0.begin_use_and_read().await? {
            return Ok((file, seen.map_or(inode, |entry| entry.inode.clone())));
        }
        attempts.note(name, &inode.object.to_bytes())?;
        inode = directory.existing(directory.read_epoch(), name).await?;
    }
}

pub(super) async fn open_rest<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    inode: Inode,
    first: Vec<u8>,
) -> Result<(Inode, Vec<u8>, Option<File<T>>), FsError> {
    if inode.file_type != FileType::File || inode.size <= first.len() as u64 {
        return Ok((inode, first, None));
    }
    if !directory.shared.tells_uses() {
        let file = File::open(directory, name, &inode)?;
        return Ok((inode, first, Some(file)));
    }
    let (mut found, mut attempts) = (inode, Attempts::default());
    loop {
        let file = File::reopen(directory, name, &found)?;
        if file.0.tracker.tell_use().await? {
            match file.0.inode_and_first().await {
                // Somebody has removed it until the target knew.
                Err(FsError::NotFound(_)) => {}
                read => {
                    let (inode, first) = read?;
                    file.0.tracker.may_be_gone.set(false);
                    return Ok((inode, first, Some(file)));
                }
            }
        }
        attempts.note(name, &found.object.to_bytes())?;
        found = directory.existing(directory.read_epoch(), name).await?;
    }
}

pub(super) async fn read_entry<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    akeys: &[&'static [u8]],
) -> Result<(Inode, Vec<u8>, ExtendedAttributes), FsError> {
    check_name(name)?;
    let found =
        stat::exact_entry(directory, name, akeys).await?.ok_or_else(|| FsError::NotFound(shown(name)))?;
    let inode = found.inode;
    let mut data = found.stored.first().to_vec();
    data.resize(inode.size.min(directory.shared.first_block()) as usize, 0);
    Ok((inode, data, xattrs::parse(name, found.stored.xattrs())?))
}

pub(crate) async fn look_up_to_open<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
) -> Result<Looked<T>, FsError> {
    opening::look_to_open(directory, name).await?.ok_or_else(|| FsError::NotFound(shown(name)))
}

/// Opens what was found, unless it is open. The inode is that of what was opened.
async fn open_looked<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    (inode, file): Looked<T>,
) -> Result<(Opened<T>, Inode), FsError> {
    Ok(match (inode.file_type, file) {
        (_, Some(file)) => (Opened::File(file), inode),
        (FileType::Directory, _) => (Opened::Directory(directory.child(name, &inode)?), inode),
        (FileType::Symlink, _) => (Opened::Symlink, inode),
        (FileType::File, _) => {
            let (file, inode) = open_found(directory, name, inode).await?;
            (Opened::File(file), inode)
        }
    })
}

#[boxed]
async fn open_as<T: Store>(
    directory: &Directory<T>,
    name: &[u8],
    looked: Looked<T>,
    asked: Time,
) -> Result<(Opened<T>, Inode), FsError> {
    let (opened, inode) = open_looked(directory, name, looked).await?;
    let inode = match (stat::exact(directory, name, inode, asked).await, &opened) {
        (Err(FsError::NotFound(_)), Opened::File(file)) => file.stat().await?,
        (inode, _) => inode?,
    };
    Ok((opened, inode))
}
