//! A block device or a file, through the io_uring of each xstream.

use std::{
    fs::File,
    io::{self, Seek, SeekFrom},
    ops::Range,
    os::{
        fd::AsRawFd,
        unix::fs::{FileTypeExt, MetadataExt},
    },
    rc::Rc,
    sync::Arc,
};

use daos_drives::{Device, Source, write_zeros};
use daos_xstream::{Copied, Doing, Durability, Env, IoBuffer, MediaError, MediaFile, Transfer};
use daos_xstream_uring::{UringFile, UringMedia};
use rustix::fs::{Mode, OFlags, fcntl_getfl, major, minor, open};

use crate::needs_no_flush;

/// A drive that the kernel serves.
pub struct Kernel {
    file: File,
    path: String,
    bytes: u64,
    /// A file keeps its blocks, or others could take them.
    may_unmap: bool,
    /// Durable writes use `RWF_DSYNC` instead of a flush.
    uses_dsync: bool,
}

impl Kernel {
    /// The first `bytes` of an open file or block device.
    pub fn new(file: File, path: String, bytes: u64) -> io::Result<Self> {
        let metadata = file.metadata()?;
        let (is_block_device, number) = (metadata.file_type().is_block_device(), metadata.rdev());
        let folder = format!("/sys/dev/block/{}:{}", major(number), minor(number));
        let uses_dsync = is_block_device && needs_no_flush(folder.as_ref());
        Ok(Self { file, path, bytes, may_unmap: is_block_device, uses_dsync })
    }

    /// Linux reports a failed write-back once to each open file. So without direct I/O each core opens its own.
    fn for_one_core(&self) -> io::Result<File> {
        let flags = fcntl_getfl(&self.file)?;
        if flags.contains(OFlags::DIRECT) {
            return self.file.try_clone();
        }
        let path = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        Ok(open(path, flags & OFlags::RWMODE | OFlags::CLOEXEC, Mode::empty())?.into())
    }

    fn failed(&self, error: &io::Error) -> MediaError {
        MediaError::Failed(format!("{}: {error}", self.path))
    }
}

impl<E: Env<Media = Copied<UringMedia>>> Source<E> for Kernel {
    fn attach(self: Arc<Self>, env: &E) -> Result<Rc<dyn Device>, MediaError> {
        let file = self.for_one_core().map_err(|error| self.failed(&error))?;
        let file = env.media().own().base().adopt(file.into(), self.path.clone(), self.bytes);
        Ok(Rc::new(Attached {
            uses_dsync: self.uses_dsync && file.is_direct(),
            file,
            may_unmap: self.may_unmap,
            _source: self,
        }))
    }

    fn measure(&self) -> Result<u64, MediaError> {
        (&self.file).seek(SeekFrom::End(0)).map_err(|error| self.failed(&error))
    }

    fn widen(self: Arc<Self>, bytes: u64) -> Result<Arc<dyn Source<E>>, MediaError> {
        let file = self.file.try_clone().map_err(|error| self.failed(&error))?;
        Ok(Arc::new(Self { file, path: self.path.clone(), bytes, ..*self }))
    }
}

struct Attached {
    file: UringFile,
    may_unmap: bool,
    /// Durable writes use `RWF_DSYNC` instead of a flush.
    uses_dsync: bool,
    /// Its open file has the lock of the drive.
    _source: Arc<Kernel>,
}

/// A page cache drops what it has no room for, and tells one caller. The other files of the drive would not hear of their loss,
/// so the drive has to fail.
fn cache_is_lost(error: MediaError) -> MediaError {
    match error {
        MediaError::Full(path) => MediaError::Failed(format!(
            "{path}: its disk is full, and without direct I/O that can lose writes; make room, and restart the engine"
        )),
        other => other,
    }
}

impl Device for Attached {
    fn read(&self, offset: u64, buffer: IoBuffer) -> Transfer {
        Box::pin(self.file.read(offset, buffer))
    }

    fn read_blocking(&self, offset: u64, buffer: &mut IoBuffer) -> Result<(), MediaError> {
        self.file.read_blocking(offset, buffer)
    }

    fn write(&self, offset: u64, buffer: IoBuffer, durability: Durability) -> Transfer {
        if self.uses_dsync && durability == Durability::Durable {
            return Box::pin(self.file.write_dsync(offset, buffer));
        }
        let written = self.file.write(offset, buffer, durability);
        if self.file.is_direct() || durability != Durability::Durable {
            return Box::pin(written);
        }
        Box::pin(async move {
            let (buffer, written) = written.await;
            (buffer, written.map_err(cache_is_lost))
        })
    }

    fn flush(&self) -> Doing {
        let (flushed, is_direct) = (self.file.flush(), self.file.is_direct());
        Box::pin(async move { if is_direct { flushed.await } else { flushed.await.map_err(cache_is_lost) } })
    }

    fn flushes_durable_writes(&self) -> bool {
        !self.uses_dsync
    }

    fn zero(self: Rc<Self>, bytes: Range<u64>) -> Doing {
        Box::pin(async move {
            // On a block device this is the command Write Zeroes, never a bare discard.
            match self.file.zero(bytes.start, bytes.end - bytes.start, self.may_unmap).await? {
                true => Ok(()),
                false => write_zeros(&*self, bytes).await,
            }
        })
    }
}
