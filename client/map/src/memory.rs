//! Memory whose pages this process fills itself, and whose changes it sees: `userfaultfd(2)`.
//!
//! # Invariant
//!
//! * A page that is there is protected against writes, or is noted as changed.

use std::{
    collections::BTreeSet,
    io,
    ops::Range,
    os::fd::{AsRawFd, OwnedFd},
    ptr,
    sync::{Mutex, MutexGuard, PoisonError},
};

use daos::IoBuffer;
use linux_raw_sys::{general as linux, ioctl};
use rustix::{
    event::{EventfdFlags, PollFd, PollFlags, eventfd, poll},
    fs::{MemfdFlags, memfd_create},
    io::Errno,
    mm::{self, Advice, MapFlags, MprotectFlags, ProtFlags, UserfaultfdFlags},
};

use crate::{Access, forks};

/// `UFFDIO_WRITEPROTECT_MODE_WP`.
const PROTECT: u64 = 1;

pub struct Memory {
    address: usize,
    /// Whole pages.
    pub length: usize,
    pub page_bytes: usize,
    pub access: Access,
    faults: OwnedFd,
    ended: OwnedFd,
    /// Where the pages begin that were written to.
    changed: Mutex<BTreeSet<usize>>,
}

/// Pages that are being stored. They count as changed again when this is dropped.
pub struct Changed<'a> {
    memory: &'a Memory,
    pub bytes: Range<usize>,
}

impl Changed<'_> {
    /// They are stored for good.
    pub fn forget(mut self) {
        self.bytes = 0..0;
    }
}

impl Drop for Changed<'_> {
    fn drop(&mut self) {
        self.memory.changed().extend(self.bytes.clone().step_by(self.memory.page_bytes));
    }
}

impl Memory {
    pub fn new(length: usize, access: Access) -> io::Result<Self> {
        let flags = UserfaultfdFlags::CLOEXEC | UserfaultfdFlags::NONBLOCK;
        let unprivileged = flags | UserfaultfdFlags::from_bits_retain(linux::UFFD_USER_MODE_ONLY);
        // SAFETY: it governs only what is registered below, which is this memory.
        let faults = unsafe { mm::userfaultfd(flags).or_else(|_| mm::userfaultfd(unprivileged)) }?;
        let (ended, page_bytes) = (eventfd(0, EventfdFlags::CLOEXEC)?, rustix::param::page_size());
        let (length, flags) = (length.next_multiple_of(page_bytes), MapFlags::PRIVATE | MapFlags::NORESERVE);
        // SAFETY: the kernel chooses addresses that nothing has.
        let start = unsafe { mm::mmap_anonymous(ptr::null_mut(), length, ProtFlags::empty(), flags) }?;
        let address = start.expose_provenance();
        let memory = Self { address, length, page_bytes, access, faults, ended, changed: Mutex::default() };
        forks::mappings().insert(address, length);
        // SAFETY: it is that mapping. A child would read zeros where no page has come yet.
        unsafe { mm::madvise(start, length, Advice::LinuxDontFork) }?;
        memory.control(
            ioctl::UFFDIO_API,
            &mut linux::uffdio_api { api: linux::UFFD_API.into(), features: 0, ioctls: 0 },
        )?;
        let mode =
            (linux::UFFDIO_REGISTER_MODE_MISSING | memory.if_updated(linux::UFFDIO_REGISTER_MODE_WP)).into();
        let range = memory.range(0..length);
        memory.control(ioctl::UFFDIO_REGISTER, &mut linux::uffdio_register { range, mode, ioctls: 0 })?;
        let permitted = MprotectFlags::from_bits_retain(protection(access).bits());
        // SAFETY: it is that mapping. After `mlockall` the kernel would fill it with zeros as soon as it can be read.
        unsafe { mm::munlock(start, length).and_then(|()| mm::mprotect(start, length, permitted)) }?;
        Ok(memory)
    }

    pub fn start(&self) -> *mut u8 {
        ptr::with_exposed_provenance_mut(self.address)
    }

    /// Waits until a thread touches a page that is not there, and gives its place. `None`: the mapping has ended.
    pub fn next_missing(&self) -> io::Result<Option<usize>> {
        loop {
            let mut message = [0; size_of::<linux::uffd_msg>()];
            match rustix::io::read(&self.faults, &mut message) {
                Err(Errno::AGAIN | Errno::INTR) => {
                    let mut both = [&self.faults, &self.ended].map(|file| PollFd::new(file, PollFlags::IN));
                    rustix::io::retry_on_intr(|| poll(&mut both, None))?;
                    if !both[1].revents().is_empty() {
                        return Ok(None);
                    }
                    continue;
                }
                read => read?,
            };
            // SAFETY: it is plain data of that size, and only faults were asked for.
            let fault = unsafe { message.as_ptr().cast::<linux::uffd_msg>().read_unaligned().arg.pagefault };
            let page = (fault.address as usize - self.address) / self.page_bytes * self.page_bytes;
            if fault.flags & u64::from(linux::UFFD_PAGEFAULT_FLAG_WP) == 0 {
                return Ok(Some(page));
            }
            let mut changed = self.changed();
            changed.insert(page);
            self.protect(page..page + self.page_bytes, 0)?;
        }
    }

    /// Puts whole pages in their place, and lets those go on who wait for them.
    pub fn fill(&self, mut place: usize, mut pages: &[u8]) -> io::Result<()> {
        while !pages.is_empty() {
            let (linux::uffdio_range { start, len }, src) =
                (self.range(place..place + pages.len()), pages.as_ptr() as u64);
            let mode = self.if_updated(linux::UFFDIO_COPY_MODE_WP).into();
            let mut copy = linux::uffdio_copy { dst: start, src, len, mode, copy: 0 };
            match self.control(ioctl::UFFDIO_COPY, &mut copy) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let done = usize::try_from(copy.copy).unwrap_or(0);
                    (place, pages) = (place + done, &pages[done..]);
                }
                filled => return filled,
            }
        }
        Ok(())
    }

    /// Whoever touches these pages gets SIGBUS, as behind the end of a file.
    pub fn spoil(&self, bytes: Range<usize>) -> io::Result<()> {
        let (empty, place) =
            (memfd_create("daos", MemfdFlags::CLOEXEC)?, self.start().wrapping_add(bytes.start));
        let flags = MapFlags::FIXED | MapFlags::SHARED;
        // SAFETY: these are pages of this mapping, and nobody has seen them.
        unsafe { mm::mmap(place.cast(), bytes.len(), protection(self.access), flags, empty, 0) }?;
        self.wake(bytes)
    }

    /// Has those try again who wait for these pages.
    pub fn wake(&self, bytes: Range<usize>) -> io::Result<()> {
        self.control(ioctl::UFFDIO_WAKE, &mut self.range(bytes))
    }

    /// The next neighbouring pages from `from` on that were changed, at most so many bytes. The next write to one of them is seen again.
    pub fn take_changed(&self, from: usize, bytes_max: usize) -> io::Result<Option<Changed<'_>>> {
        let mut changed = self.changed();
        let Some(&first) = changed.range(from..).next() else { return Ok(None) };
        let neighbours = (first..first + bytes_max).step_by(self.page_bytes);
        let bytes =
            first..first + neighbours.take_while(|page| changed.contains(page)).count() * self.page_bytes;
        self.protect(bytes.clone(), PROTECT)?;
        changed.extract_if(bytes.clone(), |_| true).for_each(drop);
        Ok(Some(Changed { memory: self, bytes }))
    }

    /// A copy of bytes that are there.
    pub fn copy_of(&self, bytes: Range<usize>) -> IoBuffer {
        assert!(bytes.end <= self.length, "{bytes:?} of {} bytes", self.length);
        let mut copy = IoBuffer::for_overwrite(bytes.len());
        // SAFETY: they are mapped. Who writes them meanwhile has them noted as changed again.
        unsafe {
            ptr::copy_nonoverlapping(
                self.start().add(bytes.start),
                copy.as_mut_slice().as_mut_ptr(),
                bytes.len(),
            )
        };
        copy
    }

    /// Nobody touches a page any more.
    pub fn end(&self) {
        rustix::io::write(&self.ended, &1u64.to_ne_bytes()).expect("it counts to one");
    }

    fn changed(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        self.changed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn if_updated(&self, mode: u32) -> u32 {
        if self.access == Access::Update { mode } else { 0 }
    }

    fn protect(&self, bytes: Range<usize>, mode: u64) -> io::Result<()> {
        self.control(
            ioctl::UFFDIO_WRITEPROTECT,
            &mut linux::uffdio_writeprotect { range: self.range(bytes), mode },
        )
    }

    fn range(&self, bytes: Range<usize>) -> linux::uffdio_range {
        assert!(bytes.end <= self.length, "{bytes:?} of {} bytes", self.length);
        linux::uffdio_range { start: (self.address + bytes.start) as u64, len: bytes.len() as u64 }
    }

    fn control<T>(&self, request: u32, argument: &mut T) -> io::Result<()> {
        // SAFETY: each caller above passes the structure of its request, with addresses of this mapping.
        match unsafe { libc::ioctl(self.faults.as_raw_fd(), request.into(), ptr::from_mut(argument)) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

fn protection(access: Access) -> ProtFlags {
    if access == Access::Update { ProtFlags::READ | ProtFlags::WRITE } else { ProtFlags::READ }
}

impl Drop for Memory {
    fn drop(&mut self) {
        forks::mappings().remove(&self.address);
        // SAFETY: it is this mapping, and nobody has borrowed any of it.
        unsafe { mm::munmap(self.start().cast(), self.length) }.expect("it is mapped");
    }
}
