//! A mapped file on persistent memory. A write is a copy with flush and fence, without a system call.
//!
//! # Invariants
//!
//! * All blocks of the file are allocated before it is mapped. So a full file system raises no SIGBUS.
//! * No reference into the mapping exists. Bytes are copied in and out.

use std::{fs::File, future::ready, io, ops::Range, rc::Rc, sync::Arc};

use daos_drives::{CLUSTER_BYTES, Device, Source};
use daos_pmem::LibPmem;
use daos_xstream::{Doing, Durability, Env, IoBuffer, MediaError, Spawn, Transfer};
use rustix::{
    fs::{FallocateFlags, fallocate},
    mm::{MapFlags, ProtFlags, mmap, munmap},
};

/// A drive on persistent memory.
pub struct Dax {
    address: *mut u8,
    bytes: u64,
    /// It holds the lock.
    file: File,
    is_emulated: bool,
    library: &'static LibPmem,
}

// SAFETY: the mapping belongs to no thread. The layer above gives a cluster to one file, whose owner orders the transfers to it.
unsafe impl Send for Dax {}
// SAFETY: as above.
unsafe impl Sync for Dax {}

impl Dax {
    /// Maps the first `bytes` of a file. Unless it `is_emulated`, a file system without DAX gives [`io::ErrorKind::Unsupported`].
    pub fn map(file: File, bytes: u64, is_emulated: bool) -> io::Result<Self> {
        let library = LibPmem::load().map_err(io::Error::other)?;
        fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
        let flags = if is_emulated { MapFlags::SHARED } else { MapFlags::SHARED_VALIDATE | MapFlags::SYNC };
        // SAFETY: a new mapping at an address of the kernel's choice touches nothing in use.
        let address = unsafe {
            mmap(std::ptr::null_mut(), bytes as usize, ProtFlags::READ | ProtFlags::WRITE, flags, &file, 0)
        }?;
        Ok(Self { address: address.cast(), bytes, file, is_emulated, library })
    }

    /// The address of `length` mapped bytes.
    fn at(&self, offset: u64, length: usize) -> Result<*mut u8, MediaError> {
        let length = length as u64;
        match offset.checked_add(length).is_some_and(|end| end <= self.bytes) {
            true => Ok(self.address.wrapping_add(offset as usize)),
            false => Err(MediaError::BadRange { offset, length, size: self.bytes }),
        }
    }
}

impl Drop for Dax {
    fn drop(&mut self) {
        // SAFETY: this is the mapping that `map` made, and every user of it holds this value.
        let _ = unsafe { munmap(self.address.cast(), self.bytes as usize) };
    }
}

impl<E: Env> Source<E> for Dax {
    fn attach(self: Arc<Self>, env: &E) -> Result<Rc<dyn Device>, MediaError> {
        Ok(Rc::new(Attached { dax: self, env: env.clone() }))
    }

    fn measure(&self) -> Result<u64, MediaError> {
        self.file.metadata().map(|file| file.len()).map_err(|error| MediaError::Failed(error.to_string()))
    }

    fn widen(self: Arc<Self>, bytes: u64) -> Result<Arc<dyn Source<E>>, MediaError> {
        let wider = self.file.try_clone().and_then(|file| Self::map(file, bytes, self.is_emulated));
        Ok(Arc::new(wider.map_err(|error| MediaError::Failed(format!("it cannot be mapped: {error}")))?))
    }
}

struct Attached<E> {
    dax: Arc<Dax>,
    env: E,
}

impl<E: Env> Device for Attached<E> {
    fn read(&self, offset: u64, mut buffer: IoBuffer) -> Transfer {
        let read = self.read_blocking(offset, &mut buffer);
        Box::pin(ready((buffer, read)))
    }

    fn read_blocking(&self, offset: u64, buffer: &mut IoBuffer) -> Result<(), MediaError> {
        let (from, to) = (self.dax.at(offset, buffer.len())?, buffer.as_mut_slice());
        // SAFETY: `at` has checked the range, and the buffer lies outside the mapping.
        unsafe { std::ptr::copy_nonoverlapping(from, to.as_mut_ptr(), to.len()) };
        Ok(())
    }

    fn write(&self, offset: u64, buffer: IoBuffer, _: Durability) -> Transfer {
        let written = self.dax.at(offset, buffer.len()).map(|to| {
            // SAFETY: as for a read.
            unsafe { (self.dax.library.memcpy_nodrain)(to, buffer.as_slice().as_ptr(), buffer.len()) };
            (self.dax.library.drain)();
        });
        let pause = self.env.scheduler().should_yield().then(|| self.env.scheduler().yield_now());
        // A writer that never has to wait would keep the core.
        Box::pin(async move {
            if let Some(pause) = pause {
                pause.await;
            }
            (buffer, written)
        })
    }

    fn flush(&self) -> Doing {
        Box::pin(ready(Ok(())))
    }

    fn zero(self: Rc<Self>, bytes: Range<u64>) -> Doing {
        Box::pin(async move {
            for offset in bytes.step_by(CLUSTER_BYTES as usize) {
                let to = self.dax.at(offset, CLUSTER_BYTES as usize)?;
                // SAFETY: `at` has checked the range.
                unsafe { (self.dax.library.memset_nodrain)(to, 0, CLUSTER_BYTES as usize) };
                (self.dax.library.drain)();
                self.env.scheduler().yield_now().await;
            }
            Ok(())
        })
    }
}
