//! The past of a container through a mount, with the caller's own permissions.
//!
//! # Invariant
//!
//! * No symbolic link is followed below the mount's root, and no other mount is entered. So another user cannot lead a restore elsewhere.

mod copying;
pub mod planning;

use std::{io, os::fd::OwnedFd, path::Path};

use daos::{
    Epoch,
    history::{Removal, RemovalSource, RemovalsCursor},
};
use daos_program::{
    output::Failure,
    undo::{self, Question},
};
use rustix::{
    fs::{AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, Stat},
    io::Errno,
};
use serde::de::DeserializeOwned;

const FOLDER: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY);
/// Epochs of one question.
const TIMES_AT_ONCE: usize = 1000;

/// A mount. Paths are those below its root, and begin with a slash.
pub struct Mounted {
    root: OwnedFd,
    /// Any folder that the caller may list, for the questions that are about none.
    desk: OwnedFd,
}

fn open_below(root: &OwnedFd, path: &[u8], flags: OFlags) -> Result<OwnedFd, Errno> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    rustix::fs::openat2(root, [b".", path].concat(), flags | OFlags::CLOEXEC, Mode::empty(), resolve)
}

/// A path's folder, and its last name.
fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (b"", b"."),
    }
}

fn joined(folder: &[u8], name: &[u8]) -> Vec<u8> {
    [folder, b"/", name].concat()
}

/// The names in a folder, with their types.
fn names_in(folder: OwnedFd) -> Result<Vec<(Vec<u8>, FileType)>, Errno> {
    let named = |entry: rustix::fs::DirEntry| (entry.file_name().to_bytes().to_vec(), entry.file_type());
    let mut names = Dir::new(folder)?.map(|entry| entry.map(named)).collect::<Result<Vec<_>, _>>()?;
    names.retain(|(name, _)| name != b"." && name != b"..");
    Ok(names)
}

impl Mounted {
    pub fn new(root: &Path, path: &str) -> Result<Self, Failure> {
        let root =
            rustix::fs::open(root, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).map_err(io::Error::from)?;
        let mut above = Path::new(path)
            .ancestors()
            .map(|above| open_below(&root, above.as_os_str().as_encoded_bytes(), FOLDER));
        let desk = above.find_map(Result::ok).ok_or_else(|| failure(path.as_bytes(), Errno::ACCESS))?;
        Ok(Self { root, desk })
    }

    pub fn ask<T: DeserializeOwned>(&self, question: &Question) -> Result<T, Failure> {
        undo::ask(&self.desk, question)
    }

    /// The time of each epoch, in milliseconds.
    pub fn times(&self, epochs: &[Epoch]) -> Result<Vec<u64>, Failure> {
        let mut times = Vec::new();
        for some in epochs.chunks(TIMES_AT_ONCE) {
            times.extend(self.ask::<Vec<u64>>(&Question::Times(some.to_vec()))?);
        }
        times.resize(epochs.len(), 0);
        Ok(times)
    }

    /// An epoch with its name in `.snapshots`: that of its snapshot, if it has one.
    pub fn past_of(&self, epoch: Epoch) -> Result<(Epoch, String), Failure> {
        Ok(match self.ask::<(Epoch, String)>(&Question::Snapshot(epoch.to_string())) {
            Ok(named)
                if named.0 == epoch && self.stat(format!("/.snapshots/{}", named.1).as_bytes()).is_ok() =>
            {
                named
            }
            _ => (epoch, format!("@{epoch}")),
        })
    }

    fn open(&self, path: &[u8], flags: OFlags) -> Result<OwnedFd, Errno> {
        open_below(&self.root, path, flags)
    }

    fn stat(&self, path: &[u8]) -> Result<Stat, Errno> {
        let (folder, name) = split(path);
        rustix::fs::statat(
            self.open(folder, OFlags::PATH)?,
            if name.is_empty() { b"." } else { name },
            AtFlags::SYMLINK_NOFOLLOW,
        )
    }

    /// `None` if nothing is there that the caller can reach.
    pub fn is_folder(&self, path: &str) -> Option<bool> {
        self.stat(path.as_bytes()).ok().map(|stat| FileType::from_raw_mode(stat.st_mode).is_dir())
    }

    /// Refuses a path that is closed to the caller, so that this is not taken for one without removals.
    pub fn check_readable(&self, path: &str) -> Result<(), Failure> {
        match self.open(path.as_bytes(), FOLDER) {
            Ok(_) | Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(()),
            Err(error) => Err(failure(path.as_bytes(), error)),
        }
    }

    /// A folder that a search passes by if it is closed to the caller, or has gone meanwhile.
    fn open_folder(&self, path: &[u8]) -> Result<Option<OwnedFd>, Failure> {
        match self.open(path, FOLDER) {
            Ok(folder) => Ok(Some(folder)),
            Err(Errno::ACCESS | Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::STALE | Errno::XDEV) => {
                Ok(None)
            }
            Err(error) => Err(failure(path, error)),
        }
    }
}

fn failure(path: &[u8], error: Errno) -> Failure {
    let message = format!("{}: {}", String::from_utf8_lossy(path), io::Error::from(error));
    Failure { is_gone: error == Errno::STALE, ..Failure::new(error.raw_os_error(), message) }
}

/// The path of something of the past.
fn at_moment(epoch: Epoch, path: &[u8]) -> Vec<u8> {
    [format!("/.snapshots/@{epoch}").as_bytes(), path].concat()
}

/// A folder is its path; that of a removed one leads through a moment.
impl RemovalSource for Mounted {
    type Folder = Vec<u8>;
    type Error = Failure;

    fn root(&self) -> Vec<u8> {
        Vec::new()
    }

    async fn removals(&self, folder: &Vec<u8>, only: Option<&[u8]>) -> Result<Vec<Removal>, Failure> {
        let Some(folder) = self.open_folder(folder)? else { return Ok(Vec::new()) };
        let (mut all, mut next) = (Vec::new(), Some(RemovalsCursor::default()));
        while let Some(cursor) = next {
            let page: Vec<Removal>;
            (page, next) = match undo::ask(&folder, &Question::Removals(only.map(<[u8]>::to_vec), cursor)) {
                Err(failure) if failure.is_gone => break,
                listed => listed?,
            };
            all.extend(page);
        }
        Ok(all)
    }

    async fn subfolders(
        &self,
        folder: &Vec<u8>,
        only: Option<&[u8]>,
    ) -> Result<Vec<(Vec<u8>, Vec<u8>)>, Failure> {
        let names = match only {
            // The caller may pass through a folder that it cannot list.
            Some(name) => vec![(name.to_vec(), FileType::Directory)],
            None => self
                .open_folder(folder)?
                .map_or(Ok(Vec::new()), names_in)
                .map_err(|error| failure(folder, error))?,
        };
        let folders = names.into_iter().filter(|(_, kind)| kind.is_dir());
        Ok(folders.map(|(name, _)| (name.clone(), joined(folder, &name))).collect())
    }

    async fn enter(&self, parent: &Vec<u8>, removal: &Removal) -> Result<Option<Vec<u8>>, Failure> {
        let Some(then) = self.path_at(parent, removal.before()).await? else { return Ok(None) };
        let folder = at_moment(removal.before(), &joined(&then, &removal.name));
        Ok(self.open_folder(&folder)?.map(|_| folder))
    }

    async fn path_at(&self, folder: &Vec<u8>, epoch: Epoch) -> Result<Option<Vec<u8>>, Failure> {
        self.open_folder(folder)?.map_or(Ok(None), |folder| undo::ask(folder, &Question::PathAt(epoch)))
    }
}
