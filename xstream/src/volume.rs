//! A second place for files, which is chosen when the engine runs: its drives.
//!
//! # Invariant
//!
//! * A path belongs either to the volume or to the media below it, for as long as the volume is mounted.

use std::{cell::RefCell, future::Future, ops::Range, pin::Pin, rc::Rc};

use futures_util::future::Either;

use crate::{
    Capacity, Doing, Durability, FileCommit, IoBuffer, Media, MediaError, MediaFile, OpenOptions, commit,
    join_all,
};

/// The unit in which files get space on drives, and give it back, in bytes.
pub const CLUSTER_BYTES: u64 = 1 << 20;

/// A read or a write that is under way.
pub type Transfer = Pin<Box<dyn Future<Output = (IoBuffer, Result<(), MediaError>)>>>;

/// The result of a call to a [`Volume`].
pub type Outcome<T> = Pin<Box<dyn Future<Output = Result<T, MediaError>>>>;

/// [`Media`] as a trait object.
pub trait Volume {
    /// Whether a path belongs to it.
    fn holds(&self, path: &str) -> bool;
    /// See [`Media::open`].
    fn open(&self, path: &str, options: OpenOptions) -> Outcome<Rc<dyn VolumeFile>>;
    /// See [`Media::remove`].
    fn remove(&self, path: &str) -> Doing;
    /// See [`Media::rename`].
    fn rename(&self, from: &str, to: &str) -> Doing;
    /// See [`Media::list`].
    fn list(&self, path: &str) -> Outcome<Vec<String>>;
    /// See [`Media::room`].
    fn room(&self) -> u64;
    /// See [`Media::capacity`].
    fn capacity(&self) -> Capacity;
}

/// [`MediaFile`] as a trait object.
pub trait VolumeFile {
    /// See [`MediaFile::size`].
    fn size(&self) -> u64;
    /// See [`MediaFile::read`].
    fn read(self: Rc<Self>, offset: u64, buffer: IoBuffer) -> Transfer;
    /// See [`MediaFile::read_blocking`].
    fn read_blocking(&self, offset: u64, buffer: &mut IoBuffer) -> Result<(), MediaError>;
    /// See [`MediaFile::write`].
    fn write(self: Rc<Self>, offset: u64, buffer: IoBuffer, durability: Durability) -> Transfer;
    /// A bit for each drive that has a part of the file.
    fn drives(&self) -> u64;
    /// See [`MediaFile::drive_at`].
    fn drive_at(&self, offset: u64) -> u8;
    /// Flushes these drives of the file's volume.
    fn flush(self: Rc<Self>, drives: u64) -> Doing;
    /// See [`MediaFile::flushes_durable_writes`].
    fn flushes_durable_writes(&self) -> bool;
    /// See [`MediaFile::allocate`].
    fn allocate(self: Rc<Self>, bytes: Range<u64>) -> Doing;
    /// See [`MediaFile::discard`].
    fn discard(self: Rc<Self>, offset: u64, length: u64) -> Doing;
    /// See [`MediaFile::allocated_bytes`].
    fn allocated_bytes(&self) -> u64;
    /// See [`MediaFile::is_hole`].
    fn is_hole(&self, bytes: Range<u64>) -> bool;
}

/// Media, and the volume that may be mounted over them.
#[derive(Clone)]
pub struct Mounted<M> {
    base: M,
    volume: Rc<RefCell<Option<Rc<dyn Volume>>>>,
}

/// An open file of [`Mounted`] media.
#[derive(Clone)]
pub enum MountedFile<F> {
    /// It lies on the media below.
    Base(F),
    /// It lies on the volume.
    Volume(Rc<dyn VolumeFile>),
}

impl<M> Mounted<M> {
    pub(crate) fn new(base: M) -> Self {
        Self { base, volume: Rc::default() }
    }

    /// The media below the volume.
    pub fn base(&self) -> &M {
        &self.base
    }

    /// Sends the paths that `volume` holds there from now on.
    pub fn mount(&self, volume: Rc<dyn Volume>) {
        assert!(self.volume.replace(Some(volume)).is_none(), "one volume is mounted at most");
    }

    /// Lets go of the volume, which holds its world.
    pub(crate) fn unmount(&self) {
        self.volume.take();
    }

    fn volume_of(&self, path: &str) -> Option<Rc<dyn Volume>> {
        self.volume.borrow().clone().filter(|volume| volume.holds(path))
    }
}

impl<M: Media> Media for Mounted<M> {
    type File = MountedFile<M::File>;

    async fn open(&self, path: &str, options: OpenOptions) -> Result<Self::File, MediaError> {
        match self.volume_of(path) {
            Some(volume) => volume.open(path, options).await.map(MountedFile::Volume),
            None => self.base.open(path, options).await.map(MountedFile::Base),
        }
    }

    async fn remove(&self, path: &str) -> Result<(), MediaError> {
        match self.volume_of(path) {
            Some(volume) => volume.remove(path).await,
            None => self.base.remove(path).await,
        }
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), MediaError> {
        match (self.volume_of(from), self.volume_of(to)) {
            (Some(volume), Some(_)) => volume.rename(from, to).await,
            (None, None) => self.base.rename(from, to).await,
            _ => Err(MediaError::Failed(format!("only one of {from} and {to} lies on the drives"))),
        }
    }

    async fn list(&self, path: &str) -> Result<Vec<String>, MediaError> {
        match self.volume_of(path) {
            Some(volume) => volume.list(path).await,
            None => self.base.list(path).await,
        }
    }

    fn progress(&self) -> Option<u64> {
        // A volume watches each of its drives. One that hangs must not count against the whole engine.
        self.base.progress().filter(|_| self.volume.borrow().is_none())
    }

    fn room(&self) -> Option<u64> {
        self.volume.borrow().as_ref().map(|volume| volume.room())
    }

    fn capacity(&self) -> Option<Capacity> {
        self.volume.borrow().as_ref().map(|volume| volume.capacity())
    }
}

impl<F: MediaFile> MediaFile for MountedFile<F> {
    fn size(&self) -> u64 {
        match self {
            Self::Base(file) => file.size(),
            Self::Volume(file) => file.size(),
        }
    }

    fn read(
        &self,
        offset: u64,
        buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), MediaError>)> + 'static {
        match self {
            Self::Base(file) => Either::Left(file.read(offset, buffer)),
            Self::Volume(file) => Either::Right(file.clone().read(offset, buffer)),
        }
    }

    fn read_blocking(&self, offset: u64, buffer: &mut IoBuffer) -> Result<(), MediaError> {
        match self {
            Self::Base(file) => file.read_blocking(offset, buffer),
            Self::Volume(file) => file.read_blocking(offset, buffer),
        }
    }

    fn write(
        &self,
        offset: u64,
        buffer: IoBuffer,
        durability: Durability,
    ) -> impl Future<Output = (IoBuffer, Result<(), MediaError>)> + 'static {
        match self {
            Self::Base(file) => Either::Left(file.write(offset, buffer, durability)),
            Self::Volume(file) => Either::Right(file.clone().write(offset, buffer, durability)),
        }
    }

    fn flush(&self) -> impl Future<Output = Result<(), MediaError>> + 'static {
        match self {
            Self::Base(file) => Either::Left(file.flush()),
            Self::Volume(file) => Either::Right(file.clone().flush(file.drives())),
        }
    }

    async fn commit(mut files: Vec<FileCommit<Self>>) -> Result<(), MediaError> {
        let on_volume = |part: &FileCommit<Self>| match &part.file {
            Self::Volume(file) if part.flushes || file.flushes_durable_writes() => Some(file.clone()),
            _ => None,
        };
        let flushed: Option<Vec<_>> = files.iter().map(on_volume).collect();
        let Some(flushed) = flushed.filter(|all| all.len() > 1) else {
            return commit::file_by_file(files).await;
        };
        // One flush of a drive covers all its files.
        let written = join_all(files.iter_mut().map(|file| file.write(Durability::Volatile))).await;
        written.into_iter().collect::<Result<(), _>>()?;
        flushed[0].clone().flush(flushed.iter().fold(0, |drives, file| drives | file.drives())).await
    }

    fn drive_at(&self, offset: u64) -> u8 {
        match self {
            Self::Base(file) => file.drive_at(offset),
            Self::Volume(file) => file.drive_at(offset),
        }
    }

    fn is_on_drives(&self) -> bool {
        matches!(self, Self::Volume(_))
    }

    fn is_in_memory(&self) -> bool {
        matches!(self, Self::Base(file) if file.is_in_memory())
    }

    fn flushes_durable_writes(&self) -> bool {
        match self {
            Self::Base(file) => file.flushes_durable_writes(),
            Self::Volume(file) => file.flushes_durable_writes(),
        }
    }

    fn allocate(&self, bytes: Range<u64>) -> impl Future<Output = bool> + 'static {
        match self {
            Self::Base(file) => Either::Left(file.allocate(bytes)),
            Self::Volume(file) => {
                let allocated = file.clone().allocate(bytes);
                Either::Right(async move { allocated.await.is_ok() })
            }
        }
    }

    fn discard(&self, offset: u64, length: u64) -> impl Future<Output = Result<(), MediaError>> + 'static {
        match self {
            Self::Base(file) => Either::Left(file.discard(offset, length)),
            Self::Volume(file) => Either::Right(file.clone().discard(offset, length)),
        }
    }

    fn allocated_bytes(&self) -> u64 {
        match self {
            Self::Base(file) => file.allocated_bytes(),
            Self::Volume(file) => file.allocated_bytes(),
        }
    }

    fn is_hole(&self, bytes: Range<u64>) -> bool {
        match self {
            Self::Base(file) => file.is_hole(bytes),
            Self::Volume(file) => file.is_hole(bytes),
        }
    }
}
