//! The same file calls through a mount or through the library. A call that finds no name returns `None`, or does nothing.

use std::ops::Range;

use daos_dsp::{
    Attributes, Changes, Directory, File, FsError, Kind, NewEntry, Opened, RenameMode,
    mount::{Mount, Node},
};
use daos_dsr::client::Container;
use daos_types::ObjectId;
use daos_xstream::IoBuffer;
use daos_xstream_sim::SimEnv;

use crate::mounts::system::Files;

/// All files lie in these.
pub(super) const FOLDERS: [&str; 2] = ["even", "odd"];

/// One of the names that files get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot(pub(super) usize);

impl Slot {
    fn folder(self) -> usize {
        self.0 % FOLDERS.len()
    }

    fn name(self) -> Vec<u8> {
        self.0.to_string().into_bytes()
    }

    pub(super) fn path(self) -> String {
        format!("/{}/{}", FOLDERS[self.folder()], self.0)
    }
}

/// A client, with its [`FOLDERS`].
pub(super) enum Access {
    Library(Files, Vec<Directory<Container<SimEnv>>>),
    Mount(Mount<SimEnv>, Vec<Node<SimEnv>>),
}

pub(super) enum Handle {
    Library(File<Container<SimEnv>>),
    Mount(Mount<SimEnv>, Node<SimEnv>),
}

/// Another client may have made or removed the name meanwhile.
fn unless_raced<T>(result: Result<T, FsError>) -> Result<Option<T>, FsError> {
    match result {
        Err(FsError::NotFound(_) | FsError::Exists(_)) => Ok(None),
        result => result.map(Some),
    }
}

impl Access {
    pub(super) async fn of_library(files: Files) -> Result<Self, FsError> {
        let mut folders = Vec::new();
        for name in FOLDERS {
            folders.push(files.open_directory(name).await?);
        }
        Ok(Self::Library(files, folders))
    }

    pub(super) async fn of_mount(mount: Mount<SimEnv>) -> Result<Self, FsError> {
        let mut folders = Vec::new();
        for name in FOLDERS {
            folders.push(mount.lookup(&mount.root(), name.as_bytes()).await?.0.expect("the folders stay").0);
        }
        Ok(Self::Mount(mount, folders))
    }

    /// With attributes, it makes the file if the name is free.
    pub(super) async fn open(&self, slot: Slot, new: Option<Attributes>) -> Result<Option<Handle>, FsError> {
        let name = slot.name();
        match self {
            Self::Library(_, folders) => {
                let folder = &folders[slot.folder()];
                let opened = match new {
                    Some(new) => Some(folder.create_or_open(&name, new).await?.0),
                    None => unless_raced(folder.open_and_peek(&name).await)?.map(|(opened, _)| opened),
                };
                Ok(opened.map(|opened| match opened {
                    Opened::File(file) => Handle::Library(file),
                    _ => unreachable!("only files are made"),
                }))
            }
            Self::Mount(mount, folders) => {
                let folder = &folders[slot.folder()];
                let node = match (mount.lookup(folder, &name).await?.0, new) {
                    (Some((node, _)), _) => unless_raced(mount.open(&node).await)?.map(|_| node),
                    (None, Some(new)) => {
                        let made = mount.create(folder, &name, NewEntry::new(Kind::File, new)).await;
                        unless_raced(made)?.map(|(node, ..)| node)
                    }
                    (None, None) => None,
                };
                Ok(node.map(|node| Handle::Mount(mount.clone(), node)))
            }
        }
    }

    /// The file that has a name, and its size.
    pub(super) async fn stat(&self, slot: Slot) -> Result<Option<(ObjectId, u64)>, FsError> {
        let inode = match self {
            Self::Library(_, folders) => unless_raced(folders[slot.folder()].stat(&slot.name()).await)?,
            Self::Mount(mount, folders) => {
                mount.lookup(&folders[slot.folder()], &slot.name()).await?.0.map(|(_, seen)| seen.inode)
            }
        };
        Ok(inode.map(|inode| (inode.object, inode.size)))
    }

    /// Returns the file that was removed, if that is known.
    pub(super) async fn remove(&self, slot: Slot) -> Result<Option<ObjectId>, FsError> {
        match self {
            Self::Library(_, folders) => {
                let (folder, name) = (&folders[slot.folder()], slot.name());
                let Some(inode) = unless_raced(folder.peek(&name).await)? else { return Ok(None) };
                let is_removed = unless_raced(folder.unlink_of(&name, inode.object).await)? == Some(true);
                Ok(is_removed.then_some(inode.object))
            }
            Self::Mount(mount, folders) => {
                unless_raced(mount.unlink(&folders[slot.folder()], &slot.name()).await).map(|_| None)
            }
        }
    }

    pub(super) async fn rename(&self, from: Slot, to: Slot) -> Result<(), FsError> {
        let renamed = match self {
            Self::Library(files, _) => files.rename(from.path(), to.path()).await,
            Self::Mount(mount, folders) => {
                let (old, new) = (&folders[from.folder()], &folders[to.folder()]);
                mount.rename((old, &from.name()), (new, &to.name()), RenameMode::Replace, None).await
            }
        };
        unless_raced(renamed).map(drop)
    }

    pub(super) async fn end(&self) -> Result<(), FsError> {
        match self {
            Self::Library(..) => Ok(()),
            Self::Mount(mount, _) => mount.end().await,
        }
    }
}

impl Handle {
    pub(super) fn object(&self) -> ObjectId {
        match self {
            Self::Library(file) => file.object(),
            Self::Mount(_, node) => node.object(),
        }
    }

    pub(super) async fn read(&self, range: &Range<u64>) -> Result<Vec<u8>, FsError> {
        let length = (range.end - range.start) as usize;
        let bytes = match self {
            Self::Library(file) => file.read_bytes(range.start, length).await?,
            Self::Mount(mount, node) => mount.read(node, range.start, length).await?,
        };
        Ok(bytes.into())
    }

    pub(super) async fn size(&self) -> Result<u64, FsError> {
        match self {
            Self::Library(file) => file.size().await,
            Self::Mount(mount, node) => Ok(mount.stat(node).await?.inode.size),
        }
    }

    pub(super) async fn write(&self, offset: u64, data: &[u8]) -> Result<(), FsError> {
        match self {
            Self::Library(file) => file.write_at(offset, data).await,
            Self::Mount(mount, node) => {
                // After a short write the next one tells the reason.
                let mut written = 0;
                while written < data.len() {
                    written += mount.write(node, offset + written as u64, &data[written..]).await?;
                }
                Ok(())
            }
        }
    }

    /// Only the library tells where an append has written.
    pub(super) async fn append(file: &File<Container<SimEnv>>, data: &[u8]) -> Result<Range<u64>, FsError> {
        file.append(IoBuffer::copy_of(data)).await.1
    }

    pub(super) async fn change(&self, changes: Changes) -> Result<(), FsError> {
        match self {
            Self::Library(file) => file.apply(&changes).await,
            Self::Mount(mount, node) => mount.change(node, changes).await.map(drop),
        }
    }

    pub(super) async fn sync(&self) -> Result<(), FsError> {
        match self {
            Self::Library(file) => file.sync().await,
            Self::Mount(mount, node) => mount.sync(node, false).await,
        }
    }

    pub(super) async fn close(self) -> Result<(), FsError> {
        match self {
            Self::Library(file) => file.close().await,
            Self::Mount(mount, node) => mount.close(&node).await,
        }
    }
}
