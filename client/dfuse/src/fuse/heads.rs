//! The beginnings of the last `RELEASE` requests, in a file in memory.
//!
//! No program hears that a `RELEASE` has failed, and before Linux 6.9 the kernel cannot send one again. So the read of the device itself
//! puts the beginning of each request where the successor of a killed server finds it.
//!
//! # Invariant
//!
//! * A `RELEASE` is overwritten only after more others than the kernel has under way at once.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, IoSliceMut},
    os::fd::BorrowedFd,
    sync::{Mutex, MutexGuard, PoisonError},
};

use daos_xstream_local::map_for_life;
use rustix::io::Errno;
use zerocopy::FromBytes;

use super::abi::{InHeader, opcode};

/// Enough for the header and the handle.
const HEAD_BYTES: usize = 64;
const HEADS: usize = 4096;

/// The place for the next read comes first.
pub struct Heads(Mutex<VecDeque<&'static mut [u8]>>);

impl Heads {
    pub fn map(file: &File) -> io::Result<Self> {
        Ok(Self(Mutex::new(map_for_life(file, HEADS * HEAD_BYTES)?.chunks_mut(HEAD_BYTES).collect())))
    }

    fn places(&self) -> MutexGuard<'_, VecDeque<&'static mut [u8]>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The handles of the descriptions that were closed last.
    pub fn released(&self) -> Vec<u64> {
        self.places().iter().filter_map(|head| released(head)).collect()
    }

    /// Reads a request into `buffer`.
    pub(super) fn read(&self, device: BorrowedFd<'_>, buffer: &mut [u8]) -> Result<usize, Errno> {
        let head = self.places().pop_front().expect("there are more places than threads");
        let (start, rest) = buffer.split_at_mut(HEAD_BYTES);
        let read = rustix::io::readv(device, &mut [IoSliceMut::new(head), IoSliceMut::new(rest)]);
        start.copy_from_slice(head);
        match read.is_ok() && released(head).is_some() {
            true => self.places().push_back(head),
            false => self.places().push_front(head),
        }
        read
    }
}

fn released(head: &[u8]) -> Option<u64> {
    let (header, arguments) = InHeader::read_from_prefix(head).ok()?;
    let (handle, _) = u64::read_from_prefix(arguments).ok()?;
    (header.opcode == opcode::RELEASE).then_some(handle)
}
