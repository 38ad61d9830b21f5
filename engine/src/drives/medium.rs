//! How a drive of each class is inspected and claimed. These calls block.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, FileExt, FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
    time::Duration,
};

use daos_devices::{Dax, Kernel};
use daos_drives::{CLUSTER_BYTES, LABEL_BYTES, Label, LabelError};
use daos_dsm::rpc::node::DriveEntry;
use daos_engine_data::{DriveSource, dax_source, kernel_source};
use daos_machine::Contents;
use daos_types::show_size;
use daos_xstream::{BLOCK_BYTES, IoBuffer};
use rustix::{
    fs::{FallocateFlags, Mode, OFlags, SeekFrom},
    io::Errno,
};

use crate::{
    config::{Config, DriveClass, DriveConfig},
    storage::DRIVE_FILE,
};

const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// A drive without a size leaves a quarter of its file system to the engine's folder, and at most this.
const SPARE_BYTES_MAX: u64 = 8 << 30;

/// A drive that only this process may use.
pub trait Medium {
    /// Its size, in whole blocks.
    fn bytes(&self) -> u64;
    /// Writes whole blocks, durably.
    fn write_at(&self, offset: u64, bytes: &IoBuffer) -> io::Result<()>;
    /// Its first `bytes`, for the xstreams.
    fn into_source(self: Box<Self>, bytes: u64) -> io::Result<DriveSource>;
}

/// What a format would destroy.
pub enum Holding {
    Nothing,
    Labelled(Label),
    Foreign(String),
    InUse(String),
}

pub fn class_name(class: DriveClass) -> &'static str {
    match class {
        DriveClass::File => "file",
        DriveClass::Kdev => "kdev",
        #[cfg(feature = "spdk")]
        DriveClass::Nvme => "nvme",
        DriveClass::Dcpm { emulated: false } => "dcpm",
        DriveClass::Dcpm { emulated: true } => DriveEntry::EMULATED,
    }
}

/// An error, with what to do about it.
pub fn explain(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::NotFound => "it does not exist; dmg storage scan lists the drives".to_owned(),
        ErrorKind::PermissionDenied => {
            format!("{error}; the engine's user needs access, for a block device by the group disk")
        }
        ErrorKind::ResourceBusy | ErrorKind::WouldBlock => {
            "it is mounted, or another program uses it".to_owned()
        }
        _ => error.to_string(),
    }
}

/// The block device, or the file in the drive's folder.
pub fn place(drive: &DriveConfig) -> PathBuf {
    if drive.class == DriveClass::Kdev { drive.path.clone() } else { drive.path.join(DRIVE_FILE) }
}

fn open(drive: &DriveConfig, access: OFlags) -> io::Result<File> {
    let (path, is_device) = (place(drive), drive.class == DriveClass::Kdev);
    if is_device && !fs::metadata(&path)?.file_type().is_block_device() {
        return Err(io::Error::other("it is no block device; a folder needs `class: file`"));
    }
    if !is_device && !fs::symlink_metadata(&path)?.is_file() {
        return Err(io::Error::other(format!("{DRIVE_FILE} in it is no regular file; remove that")));
    }
    let flags = access | OFlags::CLOEXEC | if is_device { OFlags::empty() } else { OFlags::NOFOLLOW };
    match rustix::fs::open(&path, flags | OFlags::DIRECT, Mode::empty()) {
        Err(Errno::INVAL) => Ok(rustix::fs::open(&path, flags, Mode::empty())?.into()),
        opened => Ok(opened?.into()),
    }
}

/// Reads the label of a drive, which may be in use.
#[cfg_attr(not(feature = "spdk"), expect(unused_variables))]
pub fn label(config: &Config, drive: &DriveConfig) -> io::Result<Result<Label, LabelError>> {
    #[cfg(feature = "spdk")]
    if drive.class == DriveClass::Nvme {
        return super::nvme::label(config, drive);
    }
    let mut bytes = IoBuffer::zeroed(LABEL_BYTES);
    let length = open(drive, OFlags::RDONLY)?.read_at(bytes.as_mut_slice(), 0)?;
    Ok(Label::parse(&bytes.as_slice()[..length]))
}

pub fn inspect(config: &Config, drive: &DriveConfig) -> io::Result<Holding> {
    if drive.path.starts_with(&config.directory) && drive.path != config.directory {
        return Err(io::Error::other(
            "it lies within the engine's folder; choose a place outside `scm_mount`",
        ));
    }
    if drive.class == (DriveClass::Dcpm { emulated: false }) {
        probe_dax(&drive.path)?;
    }
    let label = match label(config, drive) {
        Err(error) if error.kind() == ErrorKind::NotFound && drive.class != DriveClass::Kdev => {
            return Ok(Holding::Nothing);
        }
        label => label?,
    };
    let contents = match drive.class {
        #[cfg(feature = "spdk")]
        DriveClass::Nvme => super::nvme::contents(config, drive)?,
        _ => daos_machine::contents(&place(drive))?,
    };
    Ok(match (contents, label) {
        (Contents::InUse(what) | Contents::Unreadable(what), _) => Holding::InUse(what),
        (Contents::Foreign(what), _) => Holding::Foreign(what),
        (_, Ok(label)) => Holding::Labelled(label),
        (Contents::Daos, Err(error)) => Holding::Foreign(format!("the data of an engine, but {error}")),
        (Contents::Blank, Err(_)) => Holding::Nothing,
    })
}

/// Opens a drive exclusively. Waits so long for somebody else to let go of it.
#[allow(clippy::disallowed_methods, reason = "no xstream that serves calls this")]
#[cfg_attr(not(feature = "spdk"), expect(unused_variables))]
pub fn claim(config: &Config, drive: &DriveConfig, mut patience: Duration) -> io::Result<Box<dyn Medium>> {
    #[cfg(feature = "spdk")]
    if drive.class == DriveClass::Nvme {
        return super::nvme::claim(config, drive);
    }
    let attempt = || match drive.class {
        DriveClass::Kdev => open(drive, OFlags::RDWR | OFlags::EXCL),
        _ => open(drive, OFlags::RDWR).and_then(|file| Ok(file.try_lock().map(|()| file)?)),
    };
    let file = loop {
        match attempt() {
            Err(error)
                if matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::WouldBlock)
                    && !patience.is_zero() =>
            {
                std::thread::sleep(LOOK_INTERVAL);
                patience = patience.saturating_sub(LOOK_INTERVAL);
            }
            file => break file?,
        }
    };
    let bytes = rustix::fs::seek(&file, SeekFrom::End(0))? / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
    if drive.class == (DriveClass::Dcpm { emulated: false }) {
        require_dax(file.try_clone()?)?;
    }
    Ok(Box::new(Claimed { file, bytes, drive: drive.clone() }))
}

fn require_dax(file: File) -> io::Result<()> {
    Dax::map(file, BLOCK_BYTES as u64, false).map(drop).map_err(|error| match error.kind() {
        ErrorKind::Unsupported => io::Error::other(
            "its file system has no DAX, so writes would not be durable; mount it with -o dax, or set `scm_emulated: true` for a trial",
        ),
        _ => error,
    })
}

/// Tries DAX with a file that has no name. If none can be made there, the claim finds out.
fn probe_dax(folder: &Path) -> io::Result<()> {
    let nearest = folder.ancestors().find(|path| path.exists()).unwrap_or(folder);
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let Ok(file) = rustix::fs::open(nearest, flags, Mode::RUSR | Mode::WUSR).map(File::from) else {
        return Ok(());
    };
    file.set_len(BLOCK_BYTES as u64)?;
    require_dax(file)
}

struct Claimed {
    file: File,
    bytes: u64,
    drive: DriveConfig,
}

impl Medium for Claimed {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn write_at(&self, offset: u64, bytes: &IoBuffer) -> io::Result<()> {
        self.file.write_all_at(bytes.as_slice(), offset).and_then(|()| self.file.sync_all())
    }

    fn into_source(self: Box<Self>, bytes: u64) -> io::Result<DriveSource> {
        Ok(match self.drive.class {
            DriveClass::Dcpm { emulated } => dax_source(Dax::map(self.file, bytes, emulated)?),
            _ => kernel_source(Kernel::new(self.file, self.drive.path.display().to_string(), bytes)?),
        })
    }
}

/// The files that a format has made in the folders of drives. They go with this value, unless they are kept.
#[derive(Default)]
pub struct NewFiles(Vec<PathBuf>);

impl NewFiles {
    /// Gives the folder of a drive its file, with all blocks allocated. One that is there does not shrink.
    pub fn prepare(&mut self, drive: &DriveConfig) -> io::Result<()> {
        if !matches!(drive.class, DriveClass::File | DriveClass::Dcpm { .. }) {
            return Ok(());
        }
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&drive.path)?;
        match rustix::fs::open(
            place(drive),
            OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC,
            Mode::RUSR | Mode::WUSR,
        ) {
            Ok(_) => self.0.push(place(drive)),
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        let (file, space) = (open(drive, OFlags::RDWR)?, rustix::fs::statvfs(&drive.path)?);
        if file.metadata()?.uid() != rustix::process::geteuid().as_raw() {
            return Err(io::Error::other(format!(
                "{DRIVE_FILE} in it belongs to another user, who could read all data; remove that"
            )));
        }
        let room = space.f_bavail.saturating_mul(space.f_frsize) + file.metadata()?.blocks() * 512;
        let bytes = drive.size.unwrap_or(room - (room / 4).min(SPARE_BYTES_MAX)).max(CLUSTER_BYTES);
        if bytes > room {
            return Err(io::Error::other(format!(
                "{} are asked for, and {} are free; make room, or choose a smaller size",
                show_size(bytes),
                show_size(room)
            )));
        }
        match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes) {
            Err(Errno::OPNOTSUPP) => file.set_len(bytes.max(file.metadata()?.len()))?,
            allocated => allocated?,
        }
        // A folder above may not be readable. Then it was not made here.
        drive.path.ancestors().flat_map(File::open::<&Path>).try_for_each(|folder| folder.sync_all())
    }

    pub fn keep(mut self) {
        self.0.clear();
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        // The error that has ended the format is the one to report.
        self.0.iter().for_each(|path| drop(fs::remove_file(path)));
    }
}
