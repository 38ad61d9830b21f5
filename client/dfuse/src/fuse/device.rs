//! `/dev/fuse`: each read gives one request, and each write is one answer.

use std::{
    io::{
        IoSlice, {self},
    },
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use daos::Bytes;
use rustix::io::Errno;
use zerocopy::{FromBytes, IntoBytes};

use super::{
    Heads,
    abi::{InHeader, NOTIFY_RESEND, OutHeader},
};

/// Most bytes of one read or write of a file.
pub(super) const TRANSFER_BYTES_MAX: u32 = 1 << 20;
/// The kernel refuses to read into less than the longest write with its headers.
const BUFFER_BYTES: usize = TRANSFER_BYTES_MAX as usize + 4096;
/// A request up to this size is copied out of the buffer. A larger one keeps the buffer until it is done.
const COPIED_BYTES_MAX: usize = 64 << 10;
/// Enough for the writes of a busy mount, and for what it gathers of them.
const SPARE_BUFFERS_MAX: usize = 64;

/// Buffers for requests to come. One thread may fill a buffer, and another one drop it.
#[derive(Default)]
struct Spare(Mutex<Stack>);

#[derive(Default)]
struct Stack {
    buffers: Vec<Vec<u8>>,
    /// So many of the lowest ones have not been used since the last [`Device::free_idle_buffers`].
    idle: usize,
}

impl Spare {
    fn stack(&self) -> MutexGuard<'_, Stack> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self) -> Vec<u8> {
        let mut stack = self.stack();
        let spare = stack.buffers.pop();
        stack.idle = stack.idle.min(stack.buffers.len());
        drop(stack);
        spare.unwrap_or_else(|| vec![0; BUFFER_BYTES])
    }

    fn keep(&self, buffer: Vec<u8>) {
        let buffers = &mut self.stack().buffers;
        if buffers.len() < SPARE_BUFFERS_MAX {
            buffers.push(buffer);
        }
    }

    fn free_idle(&self) {
        let Stack { buffers, idle } = &mut *self.stack();
        buffers.drain(..*idle);
        *idle = buffers.len();
    }
}

/// The buffer of a large request. It is spare again when it is dropped.
struct Filled {
    buffer: Vec<u8>,
    len: usize,
    home: Arc<Spare>,
}

impl AsRef<[u8]> for Filled {
    fn as_ref(&self) -> &[u8] {
        &self.buffer[..self.len]
    }
}

impl Drop for Filled {
    fn drop(&mut self) {
        self.home.keep(std::mem::take(&mut self.buffer));
    }
}

/// The connection to the kernel of one mount. Any thread may read a request, and any may answer it.
pub struct Device {
    descriptor: OwnedFd,
    spare: Arc<Spare>,
    /// Only if the kernel cannot send requests again.
    pub heads: Option<Heads>,
}

/// The result of a read of the device.
pub enum Received {
    Request(Request),
    Nothing,
    /// The file system was unmounted, or its connection was aborted.
    End,
}

impl Device {
    /// Takes a mounted descriptor. Reads do not block from now on.
    pub fn new(descriptor: OwnedFd) -> io::Result<Self> {
        rustix::io::ioctl_fionbio(&descriptor, true)?;
        Ok(Self { descriptor, spare: Arc::default(), heads: None })
    }

    /// Frees the buffers that no request has used since the last call.
    pub fn free_idle_buffers(&self) {
        self.spare.free_idle();
    }

    /// Reads the next request, if there is one.
    pub fn receive(&self) -> io::Result<Received> {
        let mut buffer = self.spare.take();
        let read = match &self.heads {
            Some(heads) => heads.read(self.as_fd(), &mut buffer),
            None => rustix::io::read(&self.descriptor, &mut buffer[..]),
        };
        let read = match read {
            Ok(len) if len > COPIED_BYTES_MAX => {
                Ok(Bytes::from_owner(Filled { buffer, len, home: self.spare.clone() }))
            }
            read => {
                let copy = read.map(|len| Bytes::copy_from_slice(&buffer[..len]));
                self.spare.keep(buffer);
                copy
            }
        };
        let bytes = match read {
            Ok(bytes) => bytes,
            // ENOENT: the request was withdrawn while it was read.
            Err(Errno::AGAIN | Errno::INTR | Errno::NOENT) => return Ok(Received::Nothing),
            Err(Errno::NODEV | Errno::CONNABORTED) => return Ok(Received::End),
            Err(error) => return Err(error.into()),
        };
        Request::new(bytes).map(Received::Request)
    }

    /// Answers a request with a body in parts. Fails if the kernel no longer waits for it.
    pub fn answer_with_parts(&self, unique: u64, parts: &[Bytes]) -> Result<(), Errno> {
        let len = size_of::<OutHeader>() + parts.iter().map(Bytes::len).sum::<usize>();
        let header = OutHeader { len: len as u32, error: 0, unique };
        let slices =
            [header.as_bytes()].into_iter().chain(parts.iter().map(|part| &part[..])).map(IoSlice::new);
        rustix::io::writev(self, &Vec::from_iter(slices)).map(drop)
    }

    /// Answers a request with a body or an error number. Fails if the kernel no longer waits for it.
    pub fn answer(&self, unique: u64, answer: Result<&[u8], i32>) -> Result<(), Errno> {
        match answer {
            Ok(body) => send(self.as_fd(), unique, 0, body),
            Err(number) => send(self.as_fd(), unique, -number, &[]),
        }
    }

    /// Has the kernel send again what was read and not answered. It takes Linux 6.9.
    pub fn resend(&self) -> Result<(), Errno> {
        send(self.as_fd(), 0, NOTIFY_RESEND, &[])
    }
}

impl AsFd for Device {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

/// Writes one message. In a notification `unique` is 0, and `error` is its kind.
pub(super) fn send(device: BorrowedFd<'_>, unique: u64, error: i32, body: &[u8]) -> Result<(), Errno> {
    let header = OutHeader { len: (size_of::<OutHeader>() + body.len()) as u32, error, unique };
    rustix::io::writev(device, &[IoSlice::new(header.as_bytes()), IoSlice::new(body)]).map(drop)
}

/// One request of the kernel.
#[derive(Clone)]
pub struct Request {
    pub header: InHeader,
    bytes: Bytes,
}

impl Request {
    pub fn new(bytes: Bytes) -> io::Result<Self> {
        let (header, _) = InHeader::read_from_prefix(&bytes)
            .map_err(|_| io::Error::other("the kernel sent a request without a header"))?;
        Ok(Self { header, bytes })
    }

    /// With its header.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn arguments(&self) -> Arguments<'_> {
        Arguments(&self.bytes[size_of::<InHeader>()..])
    }

    /// Some bytes of its [arguments](Self::arguments), without a copy.
    pub fn share(&self, part: &[u8]) -> Bytes {
        self.bytes.slice_ref(part)
    }
}

/// A request is shorter than its kind requires.
#[derive(Debug, PartialEq, Eq)]
pub struct Malformed;

/// The unread part of a request.
pub struct Arguments<'a>(&'a [u8]);

impl<'a> Arguments<'a> {
    pub fn take<T: FromBytes>(&mut self) -> Result<T, Malformed> {
        let (value, rest) = T::read_from_prefix(self.0).map_err(|_| Malformed)?;
        self.0 = rest;
        Ok(value)
    }

    /// A string, without the zero byte that ends it.
    pub fn name(&mut self) -> Result<&'a [u8], Malformed> {
        let end = self.0.iter().position(|byte| *byte == 0).ok_or(Malformed)?;
        let name = &self.0[..end];
        self.0 = &self.0[end + 1..];
        Ok(name)
    }

    pub fn bytes(&mut self, len: u32) -> Result<&'a [u8], Malformed> {
        self.0.split_off(..len as usize).ok_or(Malformed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_buffers_that_no_request_uses_are_freed() {
        let spare = Spare::default();
        [(); 3].map(|()| spare.take()).into_iter().for_each(|buffer| spare.keep(buffer));
        spare.free_idle();
        spare.keep(spare.take());
        spare.free_idle();
        assert_eq!(spare.stack().buffers.len(), 1);
    }

    #[test]
    fn arguments_end_with_the_request() {
        let mut arguments = Arguments(b"\x07\x07name\0rest");
        assert_eq!(arguments.take::<u16>(), Ok(0x0707));
        assert_eq!(arguments.name(), Ok(&b"name"[..]));
        assert_eq!(arguments.name(), Err(Malformed));
        assert_eq!(arguments.take::<u64>(), Err(Malformed));
        assert_eq!(arguments.bytes(5), Err(Malformed));
        assert_eq!(arguments.bytes(4), Ok(&b"rest"[..]));
    }
}
