//! What a call is about: an open entry, a name in an open folder, or a path.

use std::{
    ffi::{c_char, c_int},
    rc::Rc,
};

use daos::{
    FsError, ObjectId,
    fs::{Changes, ExtendedAttributes, FileType, Inode, SYMLINKS_MAX},
};

use crate::{
    fault::Fault,
    files::{Directory, Entry, File, stat_of},
    folders::{Folder, entry_or_folder},
    memory,
    mounts::Mount,
    world::World,
};

/// Something that has attributes.
#[derive(Clone)]
pub enum What {
    File(File),
    Folder(Directory),
    /// Whatever has this name.
    Child(Directory, Vec<u8>),
    /// An open link. It is gone once something else has its name.
    Link(Directory, Vec<u8>, ObjectId),
}

impl What {
    pub async fn stat(&self) -> Result<Inode, FsError> {
        match self {
            Self::File(file) => file.stat().await,
            Self::Folder(directory) => directory.own_inode().await,
            Self::Child(directory, name) => directory.stat(name).await,
            Self::Link(directory, name, object) => Some(directory.stat(name).await?)
                .filter(|inode| inode.object == *object)
                .ok_or_else(|| FsError::NotFound("the link was replaced".to_owned())),
        }
    }

    /// Its `struct stat`.
    pub async fn full_stat(&self) -> Result<libc::stat, FsError> {
        self.stat_of(&self.stat().await?).await
    }

    /// The same from attributes that were just read.
    pub async fn stat_of(&self, inode: &Inode) -> Result<libc::stat, FsError> {
        let stored_bytes = match self {
            Self::File(file) => file.stored_bytes_of(inode).await?,
            Self::Child(directory, name) => directory.stored_bytes_of(name, inode).await?,
            Self::Folder(_) | Self::Link(..) => 0,
        };
        Ok(stat_of(inode, stored_bytes))
    }

    pub async fn apply(&self, changes: &Changes) -> Result<(), FsError> {
        match self {
            Self::File(file) => file.apply(changes).await,
            Self::Folder(directory) => directory.apply_own(changes).await,
            Self::Child(directory, name) => directory.apply(name, changes).await,
            Self::Link(..) if changes.size.is_some() => {
                Err(FsError::Invalid("a link cannot be cut".to_owned()))
            }
            Self::Link(directory, name, _) => {
                self.stat().await?;
                directory.apply(name, changes).await
            }
        }
    }

    pub async fn xattrs(&self) -> Result<ExtendedAttributes, FsError> {
        match self {
            Self::File(file) => file.extended_attributes().await,
            Self::Folder(directory) => directory.extended_attributes().await,
            Self::Child(directory, name) => {
                directory.extended_attributes_of(name, directory.peek(name).await?.object).await
            }
            Self::Link(directory, name, object) => directory.extended_attributes_of(name, *object).await,
        }
    }
}

/// A name in a folder, or without one the folder itself.
pub struct Place {
    pub folder: Folder,
    pub name: Option<Vec<u8>>,
    /// The path ends with a slash, so it means a folder.
    pub has_slash: bool,
}

/// The path of the folder and the last name. A path that ends with the root, `.` or `..` has no such name.
pub fn split(path: &[u8]) -> (&[u8], Option<&[u8]>) {
    let path = &path[..path.iter().rposition(|byte| *byte != b'/').map_or(0, |last| last + 1)];
    let slash = path.iter().rposition(|byte| *byte == b'/');
    match slash.map(|slash| (&path[..slash], &path[slash + 1..])) {
        None | Some((_, b"." | b"..")) => (path, None),
        Some((folder, name)) => (folder, Some(name)),
    }
}

impl Place {
    /// Where a path of a program leads. A link at its end is not followed.
    pub async fn of_path(world: &World, mount: u64, path: &[u8]) -> Result<Self, Fault> {
        let mount = world.get::<Mount>(mount)?;
        Self::within(&mount, &mount.path(path)?).await
    }

    /// The same for a path without the mount's prefix.
    pub async fn within(mount: &Rc<Mount>, path: &[u8]) -> Result<Self, Fault> {
        let (has_slash, (path, name)) = (path.ends_with(b"/"), split(path));
        let directory = mount.fs.open_directory([path, b"/"].concat()).await?;
        let folder = Folder { mount: mount.clone(), directory, path: path.to_vec() };
        Ok(Self { folder, name: name.map(<[u8]>::to_vec), has_slash })
    }

    /// The same for a path from an open folder, wherever that is by now.
    async fn below(folder: &Folder, path: &[u8]) -> Result<Self, Fault> {
        let relative = [b"./", path].concat();
        let (way, name) = split(&relative);
        let directory = match folder.directory.open_path(&[way, b"/"].concat()).await {
            // The way leads up from a folder that does not know its parent.
            Err(FsError::NotPermitted(_)) => {
                folder.check_path().await?;
                return Self::within(&folder.mount, &folder.path_of(path)).await;
            }
            opened => opened?,
        };
        let folder = Folder { mount: folder.mount.clone(), directory, path: folder.path_of(way) };
        Ok(Self { folder, name: name.map(<[u8]>::to_vec), has_slash: path.ends_with(b"/") })
    }

    /// Where a link at this place leads, if that is wanted or a slash asks for it. The last name may be absent.
    pub async fn followed(self, follows: bool) -> Result<Self, Fault> {
        self.followed_to_make(follows, false).await
    }

    /// The same. If the caller `makes_file`, a slash is refused.
    pub async fn followed_to_make(mut self, follows: bool, makes_file: bool) -> Result<Self, Fault> {
        for _ in 0..=SYMLINKS_MAX {
            let has_slash = self.has_slash;
            let Some(name) = self.name.as_ref().filter(|_| follows || has_slash) else { return Ok(self) };
            if makes_file && has_slash {
                return Err(Fault::Posix(libc::EISDIR));
            }
            let link = match self.folder.directory.peek(name).await {
                Err(FsError::NotFound(_)) => None,
                Ok(inode) if has_slash && inode.file_type == FileType::File => return Err(Fault::NOTDIR),
                found => found?.link,
            };
            let Some(link) = link else { return Ok(self) };
            self = match link.starts_with(b"/") {
                true => Self::within(&self.folder.mount, &link).await?,
                false => Self::below(&self.folder, &link).await?,
            };
            self.has_slash |= has_slash;
        }
        Err(Fault::Posix(libc::ELOOP))
    }

    fn what(self) -> (Rc<Mount>, What) {
        let Folder { mount, directory, .. } = self.folder;
        match self.name {
            Some(name) => (mount, What::Child(directory, name)),
            None => (mount, What::Folder(directory)),
        }
    }
}

/// How a call names its subject.
pub enum Subject {
    Open(u64),
    Child { mount: u64, parent: u64, name: Option<Vec<u8>>, follows: bool },
    Path { mount: u64, path: Vec<u8>, follows: bool },
}

impl Subject {
    /// A name in a folder. `flags` may have `O_NOFOLLOW`.
    ///
    /// # Safety
    ///
    /// The name is null, or ends with a zero.
    pub unsafe fn child(
        (mount, parent): (u64, u64),
        name: *const c_char,
        flags: c_int,
    ) -> Result<Self, Fault> {
        // SAFETY: the caller says so.
        let name = unsafe { entry_or_folder(name) }?;
        Ok(Self::Child { mount, parent, name, follows: flags & libc::O_NOFOLLOW == 0 })
    }

    /// The same for a path.
    ///
    /// # Safety
    ///
    /// As for [`child`](Self::child).
    pub unsafe fn path(mount: u64, path: *const c_char, flags: c_int) -> Result<Self, Fault> {
        // SAFETY: the caller says so.
        let path = unsafe { memory::bytes(path) }?;
        Ok(Self::Path { mount, path, follows: flags & libc::O_NOFOLLOW == 0 })
    }

    pub async fn find(self, world: &World) -> Result<(Rc<Mount>, What), Fault> {
        let (place, follows) = match self {
            Self::Open(entry) => {
                let entry = world.get::<Entry>(entry)?;
                return Ok((entry.mount.clone(), entry.what()?));
            }
            Self::Child { mount, parent, name, follows } => {
                (Place { folder: Folder::of(world, mount, parent)?, name, has_slash: false }, follows)
            }
            Self::Path { mount, path, follows } => (Place::of_path(world, mount, &path).await?, follows),
        };
        Ok(place.followed(follows).await?.what())
    }
}
