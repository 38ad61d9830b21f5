//! The engine's folder: who may use it, how it is formatted, and what it remembers.
//!
//! ```text
//! DIR/engine.lock        locked by the running engine; holds the number of its process
//! DIR/superblock.json    what this storage is; written when it is formatted, gets its rank or new contacts, or grows
//! DIR/daos.json          where clients reach the running engine; removed when it stops
//! DIR/daos.sock          socket of the `local` fabric; removed when it stops
//! DIR/pools/UUID/N/      target N's share of a pool: heap, log, blocks
//! DIR/vpools/POOL/N/     replicas of the vpools of pools that have a table
//! DIR/copies/RANK/       what release 0.1.0 has stored of other engines, until it has moved there
//! DIR/system/            the metadata of a system of several engines, where this one keeps a copy of it; a lone engine's `clock`
//! DIR/audit/             the audit log, which outlasts a format
//! DIR/drives.*           of an engine with drives, on which pools, vpools, copies and cells then lie
//! ```
//!
//! # Invariants
//!
//! * One engine per folder, by the kernel's lock on `engine.lock`: it goes with the process, however that ends.
//! * The folder is the engine's user's and nobody else may write to it; no link in it is followed. What only the engine needs is for it
//!   alone (0600, folders 0700), its locks among it: whoever can open a file can lock it. `daos.json` and `daos.sock` are for
//!   everybody who can reach the folder: a client is told apart by who it is, not by what it can see.
//! * Storage without a valid superblock is never written to, except by an explicit format, and what lies in `pools/` without a
//!   superblock is not taken for nothing.
//! * The superblock appears whole or not at all: it is written beside its place, flushed, and renamed. A format that fails
//!   removes what it has made.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use daos_types::{input::Limit, show_size};
use daos_xstream::rpc::Status;
use serde::Serialize;
use uuid::Uuid;

use crate::config::Config;

mod released;
mod superblock;

pub use released::released_in;
pub use superblock::{Superblock, superblock_in};

/// Version of the superblock and of the folder's layout.
const FORMAT_VERSION: u32 = 4;
/// The one file in the folder of a drive of class `file` or `dcpm`.
pub(crate) const DRIVE_FILE: &str = "daos.drive";
const LOCK_FILE: Limit = Limit { what: "a lock file", bytes_max: 4096 };
/// The names that an engine's folder can hold.
const OURS: [&str; 20] = [
    "engine.lock",
    "superblock.json",
    "superblock.json.new",
    "daos.json",
    "daos.json.new",
    "daos.sock",
    "daos.sock.lock",
    "pools",
    "vpools",
    "system",
    "copies",
    "complete",
    crate::audit::FOLDER,
    daos_parity::FOLDER,
    daos_drives::WITNESS,
    "drives.released",
    "drives.released.new",
    DRIVE_FILE,
    // A crash or a failing disk leaves the file of a disk test.
    "disk-probe",
    // A fresh file system has this folder at its root.
    "lost+found",
];

/// A folder that this process, and no other, uses.
pub struct Storage {
    directory: PathBuf,
    // Held for its lock.
    _lock: File,
}

/// Why the storage cannot be used. Nothing on it was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// Another engine has it.
    #[error("{0}: another engine uses this folder; stop it (dmg system stop) or choose another --dir")]
    InUse(PathBuf),
    /// It is not formatted.
    #[error("{0}: not formatted; run `dmg storage format`, or start with --dev")]
    NotFormatted(PathBuf),
    /// It holds something that is not ours.
    #[error("{directory}: not empty and not DAOS storage (it holds {found:?}); choose an empty folder")]
    Foreign {
        /// The folder.
        directory: PathBuf,
        /// A name in it.
        found: String,
    },
    /// It is no folder.
    #[error("{0}: not a folder; choose another --dir")]
    NoFolder(PathBuf),
    /// Somebody else owns it, or may write to it.
    #[error("{directory}: {why}; an engine needs a folder of its own that nobody else may write to")]
    NotOurs {
        /// The folder.
        directory: PathBuf,
        /// Whose it is.
        why: String,
    },
    /// A name of ours is a link.
    #[error("{0}: a symbolic link, and an engine follows none in its folder; remove it")]
    Link(PathBuf),
    /// There are pools, and no superblock.
    #[error(
        "{0}: superblock.json is missing although pools/ holds something; restore it from a copy, or remove pools/ if that data may be \
         lost"
    )]
    SuperblockMissing(PathBuf),
    /// The superblock does not match its checksum, or cannot be read as one.
    #[error(
        "{path}: the superblock is damaged ({why}); restore it from a copy, or format anew, which loses all data"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What does not fit.
        why: String,
    },
    /// A newer or unknown format.
    #[error(
        "{path}: format version {found} is unknown to this engine (it knows up to {FORMAT_VERSION}); use the engine that wrote it"
    )]
    UnknownFormat {
        /// The file.
        path: PathBuf,
        /// The version that it states.
        found: u32,
    },
    /// It is formatted for something else than what was asked for.
    #[error(
        "{directory}: formatted with {what}; start with that, or lose all data there: daos_engine --config SERVER_FILE --clear"
    )]
    Mismatch {
        /// The folder.
        directory: PathBuf,
        /// What it is formatted with.
        what: String,
    },
    /// It is formatted already.
    #[error(
        "{0}: formatted already, and what it holds is there; to lose all of it stop the engine, then run dmg storage format --force"
    )]
    Formatted(PathBuf),
    /// The sizes do not fit on the device.
    #[error(
        "{directory}: the disk is too small: {} are asked for, and {} are free; make room and try again, or choose a smaller \
         size (scm_size and bdev_size, or --size) and start the engine with it",
        show_size(*need),
        show_size(*free)
    )]
    TooLarge {
        /// The folder.
        directory: PathBuf,
        /// Bytes asked for.
        need: u64,
        /// Bytes free.
        free: u64,
    },
    /// A larger capacity does not fit on the device.
    #[error(
        "{directory}: the disk is too small to grow to {}: it has room for {}; make room, or choose a smaller bdev_size (or --size)",
        show_size(*need),
        show_size(*room)
    )]
    CannotGrow {
        /// The folder.
        directory: PathBuf,
        /// The capacity that was asked for.
        need: u64,
        /// Bytes that the folder has already, and free bytes.
        room: u64,
    },
    /// A drive cannot be used as it is.
    #[error("{0}")]
    Drives(String),
    /// The file system failed.
    #[error("{path}: {error}")]
    Io {
        /// What was touched.
        path: PathBuf,
        /// How it failed.
        error: io::Error,
    },
}

impl StorageError {
    /// The status that says the same to a client.
    pub fn status(&self) -> Status {
        use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        match self {
            Self::Formatted(_) => Status::EXISTS,
            Self::InUse(_) => Status::IN_USE,
            Self::NotFormatted(_) => Status::NOT_FORMATTED,
            Self::Foreign { .. } | Self::SuperblockMissing(_) => Status::NOT_EMPTY,
            Self::NoFolder(_) => Status::NOT_DIRECTORY,
            Self::NotOurs { .. } | Self::Link(_) => Status::NOT_PERMITTED,
            Self::Damaged { .. } | Self::UnknownFormat { .. } => Status::CORRUPT,
            Self::Mismatch { .. } | Self::Drives(_) => Status::INVALID,
            Self::TooLarge { .. } | Self::CannotGrow { .. } => Status::NO_SPACE,
            Self::Io { error, .. } => match error.kind() {
                StorageFull | QuotaExceeded => Status::NO_SPACE,
                ReadOnlyFilesystem => Status::READ_ONLY,
                PermissionDenied => Status::ACCESS_DENIED,
                _ => Status::MEDIA_FAILED,
            },
        }
    }
}

impl Storage {
    /// Takes the folder for this process; makes it if it is not there.
    pub fn lock(directory: &Path) -> Result<Self, StorageError> {
        let failed = |error| StorageError::Io { path: directory.to_owned(), error };
        if !directory.exists() {
            make_folder(directory).map_err(failed)?;
        }
        check_folder(directory, rustix::process::geteuid().as_raw())?;
        let lock_path = directory.join("engine.lock");
        let lock =
            open_regular(OpenOptions::new().create(true).truncate(false).read(true).write(true), &lock_path)
                .map_err(|error| at(lock_path, error))?;
        // An earlier version made it readable for everybody.
        lock.set_permissions(fs::Permissions::from_mode(0o600)).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {
                // For those who find it locked. Without it they only know less, so a full disk does no harm here.
                let _ = (&lock).write_all(format!("{:<10}\n", std::process::id()).as_bytes());
                Ok(Self { directory: directory.to_owned(), _lock: lock })
            }
            Err(TryLockError::WouldBlock) => Err(StorageError::InUse(directory.to_owned())),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }

    /// The process that locked the folder last, if that is known.
    pub fn holder(directory: &Path) -> Option<u32> {
        let file = open_regular(OpenOptions::new().read(true), &directory.join("engine.lock")).ok()?;
        LOCK_FILE.read_text(file).ok()?.trim().parse().ok()
    }

    /// The folder.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Reads the superblock.
    pub fn superblock(&self) -> Result<Superblock, StorageError> {
        superblock_in(&self.directory)
    }

    /// Checks that the storage is what `config` asks for, formats it if it is empty and may be, lets it grow, and returns what it is.
    pub fn open_or_format(&self, config: &Config, uuid: Uuid) -> Result<Superblock, StorageError> {
        let mut superblock = match self.superblock() {
            Err(StorageError::NotFormatted(_)) if config.format_when_empty => {
                self.format(config, uuid, false)?
            }
            other => other?,
        };
        superblock.check(config)?;
        if let Some(upgraded) = superblock.upgraded() {
            self.write_superblock(&upgraded)?;
            superblock = upgraded;
        }
        let Some(grown) = superblock.grown(config) else { return Ok(superblock) };
        match check_room(&self.directory, &grown) {
            Ok(()) => self.write_superblock(&grown)?,
            // A development engine goes on with the capacity that it has.
            Err(error) if config.format_when_empty => {
                tracing::warn!("{error}");
                return Ok(superblock);
            }
            Err(error) => return Err(error),
        }
        tracing::info!(
            "the capacity grows from {} to {}",
            show_size(superblock.capacity()),
            show_size(grown.capacity())
        );
        Ok(grown)
    }

    /// Formats the storage; with `force` also over data, which is lost.
    pub fn format(&self, config: &Config, uuid: Uuid, force: bool) -> Result<Superblock, StorageError> {
        match self.superblock() {
            _ if force => {}
            Err(StorageError::NotFormatted(_)) => {}
            Err(error) => return Err(error),
            Ok(_) => return Err(StorageError::Formatted(self.directory.clone())),
        }
        let failed = |error| StorageError::Io { path: self.directory.clone(), error };
        let pools = self.directory.join("pools");
        let has_data = |folder: &str| {
            fs::read_dir(self.directory.join(folder)).is_ok_and(|mut entries| entries.next().is_some())
        };
        if !force && (has_data("pools") || has_data("vpools")) {
            return Err(StorageError::SuperblockMissing(self.directory.clone()));
        }
        let space = rustix::fs::statvfs(&self.directory).map_err(|error| failed(error.into()))?;
        let free = space.f_bavail.saturating_mul(space.f_frsize);
        if config.drives.is_empty() && config.size > free {
            return Err(StorageError::TooLarge {
                directory: self.directory.clone(),
                need: config.size,
                free,
            });
        }
        let rank = config.membership.as_ref().map_or(Some(0), |membership| membership.own);
        let superblock = Superblock::new(config, uuid, rank);
        self.clear()?;
        let made = fs::DirBuilder::new().mode(0o700).create(&pools).map_err(failed);
        made.and_then(|()| self.write_superblock(&superblock)).inspect_err(|_| {
            // The first error is the one to report. An empty `pools` that stays does not hinder the next format.
            let _ = self.clear();
        })?;
        Ok(superblock)
    }

    /// Removes all data.
    pub fn clear(&self) -> Result<(), StorageError> {
        let failed = |error| StorageError::Io { path: self.directory.clone(), error };
        if let Some(superblock) = self.superblock().ok().filter(|superblock| superblock.has_drives) {
            self.release_drives(superblock.uuid)?;
        }
        // The superblock goes first: storage that is being cleared must not look whole.
        remove_if_there(&self.directory.join("superblock.json")).map_err(failed)?;
        sync_folder(&self.directory).map_err(failed)?;
        for folder in ["pools", "vpools", "system", "copies", "complete", daos_parity::FOLDER] {
            match fs::remove_dir_all(self.directory.join(folder)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Notes the rank that the system has given to this storage.
    pub fn set_rank(&self, superblock: &Superblock, rank: u32) -> Result<Superblock, StorageError> {
        assert!(superblock.rank.is_none(), "a rank is for life");
        let mut superblock = superblock.clone();
        superblock.rank = Some(rank);
        self.write_superblock(&superblock)?;
        Ok(superblock)
    }

    pub(crate) fn write_superblock(&self, superblock: &Superblock) -> Result<(), StorageError> {
        let path = self.directory.join("superblock.json");
        write_whole(&path, &superblock.sealed(), 0o600).map_err(|error| StorageError::Io { path, error })
    }

    /// Tells clients where the engine is.
    pub fn publish(&self, addresses: &impl Serialize) -> Result<(), StorageError> {
        let text = serde_json::to_vec_pretty(addresses).expect("addresses are plain data");
        // Whoever starts engines may have a place where everybody looks. It goes with the engine.
        let usual = std::env::var_os("RUNTIME_DIRECTORY").map(PathBuf::from);
        for folder in [Some(self.directory.clone()), usual].into_iter().flatten() {
            let path = folder.join("daos.json");
            write_whole(&path, &text, 0o644).map_err(|error| StorageError::Io { path, error })?;
        }
        Ok(())
    }

    /// Takes back what only a running engine leaves in its folder. Returns whether its addresses were there.
    pub fn withdraw(&self) -> bool {
        let was_published = self.directory.join("daos.json").exists();
        // The lock of the socket is free or held by this process: the folder is ours.
        for name in ["daos.json", "daos.sock", "daos.sock.lock"] {
            if let Err(error) = remove_if_there(&self.directory.join(name)) {
                tracing::warn!("{name}: {error}");
            }
        }
        was_published
    }
}

/// Checks that the disk has room for the capacity of `grown`.
pub fn check_room(directory: &Path, grown: &Superblock) -> Result<(), StorageError> {
    let failed = |error| StorageError::Io { path: directory.to_owned(), error };
    let space = rustix::fs::statvfs(directory).map_err(|error| failed(error.into()))?;
    let room =
        space.f_bavail.saturating_mul(space.f_frsize).saturating_add(bytes_below(directory).map_err(failed)?);
    match grown.capacity() {
        need if need > room => Err(StorageError::CannotGrow { directory: directory.to_owned(), need, room }),
        _ => Ok(()),
    }
}

/// What an engine's own files in its folder take of the disk.
pub fn bytes_below(folder: &Path) -> io::Result<u64> {
    // Only root may read `lost+found`.
    let own = OURS.iter().filter(|name| **name != "lost+found").map(|name| folder.join(name));
    fs::metadata(folder)?;
    own.filter(|path| path.exists()).map(|path| bytes_of(&path)).sum()
}

fn bytes_of(path: &Path) -> io::Result<u64> {
    let found = fs::symlink_metadata(path)?;
    match found.is_dir() {
        true => fs::read_dir(path)?.map(|entry| bytes_of(&entry?.path())).sum(),
        false => Ok(found.blocks() * 512),
    }
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

pub(crate) fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Opens a regular file, never through a link. A new file is for this user alone.
pub(crate) fn open_regular(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    // Without NONBLOCK, opening a FIFO waits for its other end.
    let flags = rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK;
    let file = options.mode(0o600).custom_flags(flags.bits().cast_signed()).open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("not a regular file; remove it")) }
}

fn at(path: PathBuf, error: io::Error) -> StorageError {
    match rustix::io::Errno::from_io_error(&error) {
        Some(rustix::io::Errno::LOOP) => StorageError::Link(path),
        _ => StorageError::Io { path, error },
    }
}

/// Makes a folder and those above it that are not there, so that they stay.
fn make_folder(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|folder| !folder.exists()).collect();
    fs::DirBuilder::new().recursive(true).mode(0o755).create(path)?;
    for folder in missing.into_iter().filter(|folder| !folder.as_os_str().is_empty()) {
        let parent = folder.parent().filter(|parent| !parent.as_os_str().is_empty());
        sync_folder(parent.unwrap_or(Path::new(".")))?;
    }
    Ok(())
}

/// Checks that an engine that runs as user `us` may take the folder. Nothing is changed.
pub fn check_folder(directory: &Path, us: u32) -> Result<(), StorageError> {
    let failed = |error| StorageError::Io { path: directory.to_owned(), error };
    let not_ours = |why: String| Err(StorageError::NotOurs { directory: directory.to_owned(), why });
    let found = fs::metadata(directory).map_err(failed)?;
    if !found.is_dir() {
        return Err(StorageError::NoFolder(directory.to_owned()));
    }
    // Others could put anything into a folder that they may write to, or take everything out of it.
    if found.uid() != us {
        return not_ours(format!("belongs to user {}, and the engine runs as {us}", found.uid()));
    }
    if found.mode() & 0o022 != 0 {
        return not_ours(format!("mode {:o} lets others write to it (chmod go-w)", found.mode() & 0o7777));
    }
    // An engine has taken this folder before. It removes only its own files, so others may lie beside them.
    if ["engine.lock", "superblock.json"].iter().any(|name| directory.join(name).is_file()) {
        return Ok(());
    }
    for entry in fs::read_dir(directory).map_err(failed)? {
        let found = entry.map_err(failed)?.file_name().to_string_lossy().into_owned();
        if !OURS.contains(&found.as_str()) {
            return Err(StorageError::Foreign { directory: directory.to_owned(), found });
        }
    }
    Ok(())
}

fn write_whole(path: &Path, text: &[u8], mode: u32) -> io::Result<()> {
    let mut beside = path.as_os_str().to_owned();
    beside.push(".new");
    // Whatever is there is a leftover, or a link: it goes, and is not written through.
    remove_if_there(Path::new(&beside))?;
    let mut file = OpenOptions::new().create_new(true).write(true).mode(mode).open(&beside)?;
    let written = file.write_all(text).and_then(|()| file.sync_all());
    written.and_then(|()| fs::rename(&beside, path)).inspect_err(|_| {
        let _ = fs::remove_file(&beside);
    })?;
    sync_folder(path.parent().unwrap_or(Path::new(".")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Fabrics;

    fn config(directory: &Path, targets: u32) -> Config {
        let fabrics = Fabrics { local: true, network: None };
        Config::development(directory.to_owned(), targets, 1 << 30, fabrics).unwrap()
    }

    #[test]
    fn a_second_engine_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let first = Storage::lock(folder.path()).unwrap();
        assert!(matches!(Storage::lock(folder.path()), Err(StorageError::InUse(_))));
        drop(first);
        Storage::lock(folder.path()).unwrap();
    }

    #[test]
    fn a_folder_with_other_things_is_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("thesis.tex"), "years").unwrap();
        assert!(matches!(Storage::lock(folder.path()), Err(StorageError::Foreign { .. })));
        assert!(!folder.path().join("engine.lock").exists());
    }

    /// A note in its folder made an engine call its own data "not DAOS storage".
    #[test]
    fn a_stray_file_does_not_hinder_an_engine_and_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let (config, note) = (config(folder.path(), 2), folder.path().join("note.txt"));
        let start = || Storage::lock(folder.path()).unwrap().open_or_format(&config, Uuid::nil()).unwrap();
        let (formatted, bytes) = (start(), bytes_below(folder.path()).unwrap());
        fs::write(&note, "hello").unwrap();
        assert_eq!((start(), bytes_below(folder.path()).unwrap()), (formatted, bytes));
        Storage::lock(folder.path()).unwrap().clear().unwrap();
        start();
        assert!(note.exists());
    }

    #[test]
    fn what_was_formatted_is_found_again() {
        let folder = tempfile::tempdir().unwrap();
        let storage = Storage::lock(folder.path()).unwrap();
        let formatted = storage.open_or_format(&config(folder.path(), 2), Uuid::from_u128(7)).unwrap();
        assert_eq!(storage.open_or_format(&config(folder.path(), 2), Uuid::from_u128(8)).unwrap(), formatted);
        assert_eq!(
            (formatted.memory_bytes_per_target, formatted.block_bytes_per_target),
            (128 << 20, 384 << 20)
        );
        let other = storage.open_or_format(&config(folder.path(), 3), Uuid::nil());
        assert!(matches!(other, Err(StorageError::Mismatch { .. })));
        assert!(matches!(
            storage.format(&config(folder.path(), 3), Uuid::nil(), false),
            Err(StorageError::Formatted(_))
        ));
    }

    #[test]
    fn only_an_explicit_format_writes_to_unformatted_storage() {
        let folder = tempfile::tempdir().unwrap();
        let storage = Storage::lock(folder.path()).unwrap();
        let mut config = config(folder.path(), 2);
        config.format_when_empty = false;
        let outcome = storage.open_or_format(&config, Uuid::nil());
        assert!(matches!(outcome, Err(StorageError::NotFormatted(_))));
        config.size = u64::MAX;
        assert!(matches!(storage.format(&config, Uuid::nil(), false), Err(StorageError::TooLarge { .. })));
    }

    /// `daos.json.new` was written through a link, to wherever it led; locks could be held by whoever could read them.
    #[test]
    fn links_in_the_folder_are_not_followed() {
        let outside = tempfile::tempdir().unwrap();
        let victim = outside.path().join("victim");
        fs::write(&victim, "years").unwrap();
        let folder = tempfile::tempdir().unwrap();
        let link = |name: &str| std::os::unix::fs::symlink(&victim, folder.path().join(name)).unwrap();
        let remove = |name: &str| fs::remove_file(folder.path().join(name)).unwrap();
        link("engine.lock");
        assert!(matches!(Storage::lock(folder.path()), Err(StorageError::Link(_))));
        remove("engine.lock");
        let storage = Storage::lock(folder.path()).unwrap();
        link("superblock.json");
        assert!(matches!(storage.superblock(), Err(StorageError::Link(_))));
        remove("superblock.json");
        link("superblock.json.new");
        link("daos.json.new");
        storage.open_or_format(&config(folder.path(), 2), Uuid::from_u128(7)).unwrap();
        storage.publish(&"here").unwrap();
        assert_eq!(fs::read_to_string(&victim).unwrap(), "years");
        let mode = |name: &str| fs::symlink_metadata(folder.path().join(name)).unwrap().mode() & 0o777;
        assert_eq!([mode("engine.lock"), mode("superblock.json"), mode("pools")], [0o600, 0o600, 0o700]);
        assert_eq!(mode("daos.json") | 0o044, 0o644, "whoever may come in may read it");
    }

    /// An engine that had ended during a test of its disk took the test's folder for a stranger's, and did not start.
    #[test]
    fn the_remains_of_a_disk_test_are_accepted() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("disk-probe")).unwrap();
        drop(Storage::lock(folder.path()).unwrap());
    }

    /// Anybody could have replaced everything in a folder that all may write to.
    #[test]
    fn a_folder_that_others_may_write_to_is_refused() {
        let above = tempfile::tempdir().unwrap();
        let folder = above.path().join("new").join("engine");
        drop(Storage::lock(&folder).unwrap());
        for (mode, fits) in [(0o777, false), (0o1777, false), (0o775, false), (0o755, true), (0o700, true)] {
            fs::set_permissions(&folder, fs::Permissions::from_mode(mode)).unwrap();
            match Storage::lock(&folder) {
                Ok(_) => assert!(fits, "{mode:o}"),
                Err(StorageError::NotOurs { .. }) => assert!(!fits, "{mode:o}"),
                Err(other) => panic!("{mode:o}: {other}"),
            }
        }
    }

    /// A development engine took a folder whose superblock had been lost for an empty one, and removed its pools.
    #[test]
    fn pools_without_a_superblock_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let storage = Storage::lock(folder.path()).unwrap();
        let config = config(folder.path(), 2);
        storage.open_or_format(&config, Uuid::from_u128(7)).unwrap();
        let pool = folder.path().join("pools").join("a pool");
        fs::create_dir(&pool).unwrap();
        fs::remove_file(folder.path().join("superblock.json")).unwrap();
        for outcome in
            [storage.open_or_format(&config, Uuid::nil()), storage.format(&config, Uuid::nil(), false)]
        {
            let error = outcome.unwrap_err();
            assert!(matches!(error, StorageError::SuperblockMissing(_)), "{error}");
        }
        assert!(pool.exists());
        storage.format(&config, Uuid::nil(), true).unwrap();
        assert!(!pool.exists());
    }

    /// An engine that is alone keeps the metadata of pools in them, others do not: neither finds what the other has.
    #[test]
    fn storage_belongs_to_one_place_in_one_system() {
        let folder = tempfile::tempdir().unwrap();
        let storage = Storage::lock(folder.path()).unwrap();
        let place = |own| Some(crate::config::Membership { replicas: vec!["a:1".into(), "b:1".into()], own });
        let with = |membership| Config { membership, ..config(folder.path(), 2) };
        let refused = |config: &Config| match storage.open_or_format(config, Uuid::nil()) {
            Err(StorageError::Mismatch { what, .. }) => what,
            other => panic!("{other:?}"),
        };
        storage.open_or_format(&with(None), Uuid::from_u128(7)).unwrap();
        assert!(refused(&with(place(Some(0)))).contains("alone"));
        storage.format(&with(place(Some(1))), Uuid::from_u128(8), true).unwrap();
        assert!(refused(&with(None)).contains("several"));
        assert!(refused(&with(place(Some(0)))).contains("rank 1"));
        // One that the system knows and the list does not gets its rank from the system, once.
        let new = storage.format(&with(place(None)), Uuid::from_u128(9), true).unwrap();
        assert_eq!(new.rank, None);
        storage.set_rank(&new, 5).unwrap();
        assert_eq!(storage.open_or_format(&with(place(None)), Uuid::nil()).unwrap().rank, Some(5));
    }

    #[test]
    fn bdev_size_may_grow_and_scm_size_leaves_the_capacity_alone() {
        let folder = tempfile::tempdir().unwrap();
        let storage = Storage::lock(folder.path()).unwrap();
        let start = |scm_mib: u64, bdev_mib: u64| {
            let (memory_size, size) = (scm_mib << 20, (scm_mib + bdev_mib) << 20);
            let config = Config { memory_size, size, format_when_empty: false, ..config(folder.path(), 2) };
            storage.open_or_format(&config, Uuid::nil()).map(|superblock| superblock.capacity() >> 20)
        };
        storage.format(&config(folder.path(), 2), Uuid::from_u128(7), false).unwrap();
        assert_eq!([start(256, 768), start(4096, 768), start(64, 768)].map(Result::unwrap), [1024; 3]);
        assert_eq!(start(64, 1024).unwrap(), 1280);
        let error = start(256, 768).unwrap_err();
        assert!(error.to_string().contains("a `bdev_size` of 1.00 GiB, not 768"), "{error}");
        assert!(matches!(start(64, 1 << 40), Err(StorageError::CannotGrow { .. })));
        assert_eq!(storage.superblock().unwrap().capacity(), 1280 << 20);
    }

    #[test]
    fn a_development_engine_grows_to_a_larger_size_that_fits() {
        let folder = tempfile::tempdir().unwrap();
        let storage = Storage::lock(folder.path()).unwrap();
        let start = |size: u64| {
            let config = Config { size, memory_size: size / 4, ..config(folder.path(), 2) };
            storage.open_or_format(&config, Uuid::from_u128(7)).unwrap().capacity()
        };
        assert_eq!([1 << 30, 2 << 30, 1 << 30, 1 << 60].map(start), [1 << 30, 2 << 30, 2 << 30, 2 << 30]);
    }

    #[test]
    fn every_flipped_bit_of_a_superblock_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let storage = Storage::lock(folder.path()).unwrap();
        let formatted = storage.open_or_format(&config(folder.path(), 2), Uuid::from_u128(7)).unwrap();
        let path = folder.path().join("superblock.json");
        let text = fs::read(&path).unwrap();
        for bit in 0..text.len() * 8 {
            let mut flipped = text.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, &flipped).unwrap();
            match storage.superblock() {
                // White space between the fields carries nothing.
                Ok(found) => assert_eq!(found, formatted, "bit {bit}"),
                Err(StorageError::Damaged { .. } | StorageError::UnknownFormat { .. }) => {}
                Err(other) => panic!("bit {bit}: {other}"),
            }
        }
    }
}
