//! An open file of the media.

use std::{
    future::Future,
    os::fd::{AsRawFd, OwnedFd},
    rc::Rc,
};

use daos_xstream::{BLOCK_BYTES, Durability, IoBuffer, MediaError, MediaFile};
use io_uring::{opcode, types};

use crate::{
    media::{media_error, sync},
    ring::{Held, Kind, Ring, Transfer},
    write_back::WriteBack,
};

/// An open file, or block device, of the real world.
#[derive(Clone)]
pub struct UringFile {
    inner: Rc<Inner>,
}

struct Inner {
    ring: Rc<Ring>,
    descriptor: Rc<OwnedFd>,
    path: String,
    size: u64,
    /// `None` with direct I/O, and in memory.
    write_back: Option<WriteBack>,
    /// It lies on a tmpfs. A flush does nothing there, and the ring would hand each transfer to a thread.
    is_in_memory: bool,
}

/// The node of a block device lies on a tmpfs, too, and its bytes do not.
fn is_in_memory(descriptor: &OwnedFd) -> bool {
    rustix::fs::fstatfs(descriptor).is_ok_and(|system| system.f_type == libc::TMPFS_MAGIC)
        && rustix::fs::fstat(descriptor).is_ok_and(|file| file.st_mode & libc::S_IFMT == libc::S_IFREG)
}

impl UringFile {
    pub(crate) fn new(
        ring: Rc<Ring>,
        descriptor: Rc<OwnedFd>,
        path: String,
        size: u64,
        direct: bool,
    ) -> Self {
        let is_in_memory = is_in_memory(&descriptor);
        let write_back = (!direct && !is_in_memory).then(|| WriteBack::new(ring.clone(), descriptor.clone()));
        Self { inner: Rc::new(Inner { ring, descriptor, path, size, write_back, is_in_memory }) }
    }

    /// Whether transfers bypass the page cache, or the file lies in memory. Where the file system refuses that, they go through it; durability is the
    /// same, as it comes from flushes.
    pub fn is_direct(&self) -> bool {
        self.inner.write_back.is_none()
    }

    /// A durable write by `RWF_DSYNC`. It is the faster one for direct I/O on a block device with FUA, or without a volatile cache.
    pub fn write_dsync(
        &self,
        offset: u64,
        buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), MediaError>)> + 'static {
        self.transfer(Kind::DsyncWrite, offset, buffer)
    }

    pub(crate) fn descriptor(&self) -> &Rc<OwnedFd> {
        &self.inner.descriptor
    }

    /// Has the file system set blocks aside from the start to `size`, which becomes the file's.
    pub(crate) async fn preallocate(&self, size: u64) -> Result<(), i32> {
        self.fallocate(0, 0, size).await
    }

    /// Has the kernel zero a range. With `may_unmap` its blocks may be given back. False: the device cannot do that.
    pub async fn zero(&self, offset: u64, length: u64, may_unmap: bool) -> Result<bool, MediaError> {
        self.check(offset, length)?;
        let mode = if may_unmap { libc::FALLOC_FL_PUNCH_HOLE } else { libc::FALLOC_FL_ZERO_RANGE };
        match self.fallocate(mode | libc::FALLOC_FL_KEEP_SIZE, offset, length).await {
            Ok(()) => Ok(true),
            Err(libc::EOPNOTSUPP) => Ok(false),
            Err(errno) => Err(media_error(&self.inner.path, "zero", errno)),
        }
    }

    fn fallocate(
        &self,
        mode: i32,
        offset: u64,
        length: u64,
    ) -> impl Future<Output = Result<(), i32>> + 'static {
        let descriptor = self.descriptor().clone();
        let entry = opcode::Fallocate::new(types::Fd(descriptor.as_raw_fd()), length)
            .offset(offset)
            .mode(mode)
            .build();
        let done = self.inner.ring.operate(entry, Held { file: Some(descriptor), ..Held::default() });
        async move { done.await.1.map(drop) }
    }

    #[inline]
    fn check(&self, offset: u64, length: u64) -> Result<(), MediaError> {
        let (block, size) = (BLOCK_BYTES as u64, self.inner.size);
        let inside = offset.checked_add(length).is_some_and(|end| end <= size);
        if inside && offset.is_multiple_of(block) && length.is_multiple_of(block) {
            Ok(())
        } else {
            Err(MediaError::BadRange { offset, length, size })
        }
    }

    fn write_blocking(&self, mut offset: u64, mut bytes: &[u8]) -> Result<(), MediaError> {
        let failed = |errno| Err(media_error(&self.inner.path, "write", errno));
        while !bytes.is_empty() {
            match rustix::io::pwrite(self.descriptor(), bytes, offset) {
                Ok(0) => return failed(libc::ENOSPC),
                Ok(written) => (offset, bytes) = (offset + written as u64, &bytes[written..]),
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return failed(error.raw_os_error()),
            }
        }
        Ok(())
    }

    /// Starts at once: the transfer goes on, and its buffer lives, whatever becomes of the future.
    fn transfer(
        &self,
        kind: Kind,
        offset: u64,
        mut buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), MediaError>)> + 'static {
        let started = match self.check(offset, buffer.len() as u64) {
            // Nothing to move is no work for the device.
            Ok(()) if buffer.is_empty() => Err((buffer, Ok(()))),
            Ok(()) if self.inner.is_in_memory && self.inner.ring.may_bypass(buffer.len()) => {
                let done = match kind {
                    Kind::Read => self.read_blocking(offset, &mut buffer),
                    _ => self.write_blocking(offset, buffer.as_slice()),
                };
                Err((buffer, done))
            }
            Ok(()) => {
                let inner = self.inner.clone();
                let descriptor = inner.descriptor.clone();
                // A linked flush could take the error of another write, or miss its own.
                let (kind, since) = match &inner.write_back {
                    Some(write_back) if kind == Kind::FlushedWrite => (Kind::Write, write_back.ended()),
                    _ if inner.is_in_memory && kind != Kind::Read => (Kind::Write, 0),
                    _ => (kind, 0),
                };
                let transfer = Transfer::new(kind, descriptor.as_raw_fd(), offset, &mut buffer);
                let held = Held { buffer: Some(buffer), file: Some(descriptor), ..Held::default() };
                let done = inner.ring.transfer(transfer, held);
                Ok((inner, done, since))
            }
            Err(error) => Err((buffer, Err(error))),
        };
        async move {
            match started {
                Err(finished) => finished,
                Ok((inner, done, since)) => {
                    let (buffer, mut result) = {
                        let (held, result) = done.await;
                        (held.buffer.expect("a transfer holds its buffer"), result.map(drop))
                    };
                    if let Some(write_back) = &inner.write_back
                        && kind == Kind::FlushedWrite
                        && result.is_ok()
                    {
                        result = Box::pin(write_back.sync_since(since)).await;
                    }
                    let action = if kind == Kind::Read { "read" } else { "write" };
                    (buffer, result.map_err(|errno| media_error(&inner.path, action, errno)))
                }
            }
        }
    }
}

impl MediaFile for UringFile {
    fn size(&self) -> u64 {
        self.inner.size
    }

    fn read(
        &self,
        offset: u64,
        buffer: IoBuffer,
    ) -> impl Future<Output = (IoBuffer, Result<(), MediaError>)> + 'static {
        self.transfer(Kind::Read, offset, buffer)
    }

    fn allocate(&self, bytes: std::ops::Range<u64>) -> impl Future<Output = bool> + 'static {
        // Blocks are set aside so that their write can share a flush, and memory has none.
        let allocate = || self.fallocate(libc::FALLOC_FL_KEEP_SIZE, bytes.start, bytes.end - bytes.start);
        let allocated = (!self.inner.is_in_memory).then(allocate);
        async move {
            let Some(allocated) = allocated else { return false };
            allocated.await.is_ok()
        }
    }

    fn is_hole(&self, bytes: std::ops::Range<u64>) -> bool {
        // All reads and writes name their offset, so the file's own position is free for this.
        match rustix::fs::seek(self.descriptor(), rustix::fs::SeekFrom::Data(bytes.start)) {
            Ok(data) => data >= bytes.end,
            Err(errno) => errno == rustix::io::Errno::NXIO,
        }
    }

    fn read_blocking(&self, offset: u64, buffer: &mut IoBuffer) -> Result<(), MediaError> {
        self.check(offset, buffer.len() as u64)?;
        let failed = |errno| Err(media_error(&self.inner.path, "read", errno));
        let mut done = 0;
        while done < buffer.len() {
            match rustix::io::pread(
                self.descriptor(),
                &mut buffer.as_mut_slice()[done..],
                offset + done as u64,
            ) {
                Ok(0) => return failed(libc::EIO),
                Ok(bytes) => done += bytes,
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return failed(error.raw_os_error()),
            }
        }
        Ok(())
    }

    fn write(
        &self,
        offset: u64,
        buffer: IoBuffer,
        durability: Durability,
    ) -> impl Future<Output = (IoBuffer, Result<(), MediaError>)> + 'static {
        let kind = if durability == Durability::Durable { Kind::FlushedWrite } else { Kind::Write };
        self.transfer(kind, offset, buffer)
    }

    fn flush(&self) -> impl Future<Output = Result<(), MediaError>> + 'static {
        let inner = self.inner.clone();
        async move {
            let result = match &inner.write_back {
                None if inner.is_in_memory => Ok(()),
                None => sync(&inner.ring, &inner.descriptor, true).await,
                Some(write_back) => Box::pin(write_back.flush()).await,
            };
            result.map_err(|errno| media_error(&inner.path, "flush", errno))
        }
    }

    fn is_in_memory(&self) -> bool {
        self.inner.is_in_memory
    }

    fn flushes_durable_writes(&self) -> bool {
        // Without direct I/O they share their syncs. And a later flush could miss an error that another caller's flush has reported.
        self.is_direct() && !self.inner.is_in_memory
    }

    fn discard(&self, offset: u64, length: u64) -> impl Future<Output = Result<(), MediaError>> + 'static {
        const PUNCH: i32 = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
        let inner = self.inner.clone();
        let started = match self.check(offset, length) {
            Ok(()) if length == 0 => Err(Ok(())),
            Ok(()) => Ok(self.fallocate(PUNCH, offset, length)),
            Err(error) => Err(Err(error)),
        };
        async move {
            match started {
                Err(finished) => finished,
                Ok(done) => match done.await {
                    // To give blocks back is a kindness to the device; not every one can take it.
                    Ok(()) | Err(libc::EOPNOTSUPP) => Ok(()),
                    Err(errno) => Err(media_error(&inner.path, "discard", errno)),
                },
            }
        }
    }
}
