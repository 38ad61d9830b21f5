//! The bytes of files.
//!
//! # Invariants
//!
//! * A read is short only where the file ends: callers go on as if they had everything.
//! * A write that succeeds has written everything. One that is refused leaves a prefix of each contiguous range, and no gap within it.

use std::{
    cell::RefCell,
    ffi::{c_int, c_void},
    rc::Rc,
    slice,
};

use daos::{FsError, IoBuffer, fs::SetAttributes};
use daos_xstream::join_all;

use crate::{
    calls::{begin, wait},
    events::Event,
    fault::{Fault, Style},
    files::{Entry, File},
    memory::{self, Memory, Out, Pieces},
    world::World,
};

/// Most bytes of one request: a cell of an array.
const PART_BYTES: u64 = 1 << 20;
/// Requests of one call that are under way at once.
const PARTS_AT_ONCE: usize = 16;

/// `daos_range_t`.
#[repr(C)]
#[derive(Clone, Copy)]
struct Range {
    offset: u64,
    length: u64,
}

/// `dfs_iod_t`.
#[repr(C)]
struct Ranges {
    count: u64,
    ranges: *const Range,
}

/// What is read or written: parts that lie within a cell each, with their memory.
struct Transfer {
    parts: Vec<(Range, Memory)>,
    /// The file's bytes are in one piece.
    is_whole: bool,
}

impl Transfer {
    fn new(ranges: &[Range], memory: Memory) -> Result<Self, Fault> {
        let mut parts = Vec::new();
        for range in ranges {
            let end = range.offset.checked_add(range.length).ok_or(Fault::Posix(libc::EFBIG))?;
            let mut offset = range.offset;
            while offset < end {
                let length = (PART_BYTES - offset % PART_BYTES).min(end - offset);
                parts.push(Range { offset, length });
                offset += length;
            }
        }
        let memory = memory.divide(parts.iter().map(|part| part.length as usize));
        Ok(Self { parts: parts.into_iter().zip(memory).collect(), is_whole: ranges.len() == 1 })
    }

    /// From memory that is one with a range from `offset` on.
    ///
    /// # Safety
    ///
    /// As for [`Memory::of`].
    unsafe fn at(offset: u64, memory: *const Pieces) -> Result<Self, Fault> {
        // SAFETY: the caller says so.
        let memory = unsafe { Memory::of(memory) }?;
        Self::new(&[Range { offset, length: memory.length() }], memory)
    }

    /// From memory that is divided among ranges.
    ///
    /// # Safety
    ///
    /// As for [`Memory::of`]; the ranges are there.
    unsafe fn among(ranges: *const Ranges, memory: *const Pieces) -> Result<Self, Fault> {
        // SAFETY: the caller says so.
        let (ranges, memory) = unsafe { (ranges.as_ref().ok_or(Fault::INVAL)?, Memory::of(memory)?) };
        let ranges = match ranges.count {
            0 => &[],
            _ if ranges.ranges.is_null() => return Err(Fault::INVAL),
            // SAFETY: so many are there.
            count => unsafe { slice::from_raw_parts(ranges.ranges, count as usize) },
        };
        let length = ranges.iter().try_fold(0u64, |sum, range| sum.checked_add(range.length));
        if length != Some(memory.length()) {
            return Err(Fault::INVAL);
        }
        Self::new(ranges, memory)
    }

    /// Writes contiguous parts from front to back, several in one call of `write`. Ranges that lie apart are written at the same time.
    async fn write<F>(self, write: impl Fn(u64, IoBuffer) -> F) -> Result<(), FsError>
    where
        F: Future<Output = (IoBuffer, Result<(), FsError>)>,
    {
        let runs: Vec<_> =
            self.parts.chunk_by(|(one, _), (next, _)| one.offset + one.length == next.offset).collect();
        let workers = runs.len().min(PARTS_AT_ONCE);
        let next = RefCell::new(runs.into_iter());
        let work = async || -> Result<(), FsError> {
            loop {
                let Some(run) = next.borrow_mut().next() else { return Ok(()) };
                for parts in run.chunks(PARTS_AT_ONCE / workers) {
                    let mut data =
                        IoBuffer::for_overwrite(parts.iter().map(|(range, _)| range.length as usize).sum());
                    let mut rest = data.as_mut_slice();
                    for (range, memory) in parts {
                        let place;
                        (place, rest) = rest.split_at_mut(range.length as usize);
                        memory.read(place);
                    }
                    write(parts[0].0.offset, data).await.1?;
                }
            }
        };
        join_all((0..workers).map(|_| work())).await.into_iter().collect()
    }

    /// Reads all parts, several at a time; returns how many bytes there were.
    async fn run(self, one: impl AsyncFn(Range, &Memory) -> Result<usize, FsError>) -> Result<u64, Fault> {
        let (next, parts) = (RefCell::new(0..self.parts.len()), &self.parts);
        let done = RefCell::new(vec![0; parts.len()]);
        let work = async || -> Result<(), FsError> {
            loop {
                let Some(index) = next.borrow_mut().next() else { return Ok(()) };
                let (range, memory) = &parts[index];
                let bytes = one(*range, memory).await?;
                done.borrow_mut()[index] = bytes as u64;
            }
        };
        for result in join_all((0..parts.len().min(PARTS_AT_ONCE)).map(|_| work())).await {
            result?;
        }
        let mut sum = 0;
        for ((range, _), bytes) in parts.iter().zip(done.into_inner()) {
            sum += bytes;
            if self.is_whole && bytes < range.length {
                // The file ended here when it was asked. What somebody has written behind that since does not count.
                break;
            }
        }
        Ok(sum)
    }
}

/// Reads what `transfer` says.
unsafe fn read(
    (entry, read, event): (u64, *mut u64, *mut Event),
    transfer: impl FnOnce() -> Result<Transfer, Fault>,
) -> c_int {
    let prepare = || {
        let (read, transfer) = (Out::needed(read)?, transfer()?);
        if entry == 0 {
            return Err(Fault::INVAL);
        }
        Ok(async move |world: Rc<World>| {
            let file = world.get::<Entry>(entry)?.file()?;
            let one = async |range: Range, memory: &Memory| {
                let room = IoBuffer::for_overwrite(range.length as usize);
                let (data, bytes) = file.read(range.offset, room).await;
                let bytes = bytes?;
                memory.write(&data.as_slice()[..bytes]);
                Ok(bytes)
            };
            read.set(transfer.run(one).await?);
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Posix, event, prepare) }
}

/// Writes what `transfer` says.
unsafe fn write(
    (entry, event): (u64, *mut Event),
    transfer: impl FnOnce() -> Result<Transfer, Fault>,
) -> c_int {
    let prepare = || {
        let transfer = transfer()?;
        if entry == 0 {
            return Err(Fault::INVAL);
        }
        Ok(async move |world: Rc<World>| {
            let file = world.get::<Entry>(entry)?.file_to_change()?;
            Ok(transfer.write(|offset, data| file.write(offset, data)).await?)
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Posix, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_read(
    _mount: u64,
    entry: u64,
    memory: *const Pieces,
    offset: u64,
    bytes: *mut u64,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says that all of it is there until the call is done.
    unsafe { read((entry, bytes, event), || Transfer::at(offset, memory)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_readx(
    _mount: u64,
    entry: u64,
    ranges: *const Ranges,
    memory: *const Pieces,
    bytes: *mut u64,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says that all of it is there until the call is done.
    unsafe { read((entry, bytes, event), || Transfer::among(ranges, memory)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_write(
    _mount: u64,
    entry: u64,
    memory: *const Pieces,
    offset: u64,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says that all of it is there until the call is done.
    unsafe { write((entry, event), || Transfer::at(offset, memory)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_writex(
    _mount: u64,
    entry: u64,
    ranges: *const Ranges,
    memory: *const Pieces,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says that all of it is there until the call is done.
    unsafe { write((entry, event), || Transfer::among(ranges, memory)) }
}

/// The transfer of one buffer, whose length `size` has.
///
/// # Safety
///
/// Both are null, or there until the call is done.
unsafe fn of_buffer(buffer: *const c_void, offset: u64, size: *mut u64) -> Result<Transfer, Fault> {
    // SAFETY: the caller says so.
    let memory = unsafe { Memory::at(buffer, memory::in_and_out(size)?.0 as usize) }?;
    Transfer::new(&[Range { offset, length: memory.length() }], memory)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_read(
    _mount: u64,
    entry: u64,
    buffer: *mut c_void,
    offset: u64,
    size: *mut u64,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says that all of it is there until the call is done.
    unsafe { read((entry, size, event), || of_buffer(buffer, offset, size)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_write(
    _mount: u64,
    entry: u64,
    buffer: *const c_void,
    offset: u64,
    size: *mut u64,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says that all of it is there until the call is done.
    unsafe { write((entry, event), || of_buffer(buffer, offset, size)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_get_size(_mount: u64, entry: u64, size: *mut u64) -> c_int {
    wait(Style::Posix, || {
        let size = Out::needed(size)?;
        Ok(async move |world: Rc<World>| {
            size.set(world.get::<Entry>(entry)?.file()?.size().await?);
            Ok(())
        })
    })
}

/// Removes a range of a file.
pub async fn punch(file: &File, offset: u64, length: u64) -> Result<(), Fault> {
    /// As a length: all that there is.
    const TO_THE_END: u64 = u64::MAX;
    let end = offset.saturating_add(length);
    if length != TO_THE_END {
        let size = file.size().await?;
        if offset >= size || length == 0 {
            return Ok(());
        }
        if end < size {
            return Ok(file.punch(offset..end, 0).await?);
        }
    }
    Ok(file.set_attributes(SetAttributes { size: Some(offset), ..SetAttributes::default() }).await?)
}

#[unsafe(no_mangle)]
extern "C" fn dfs_punch(_mount: u64, entry: u64, offset: u64, length: u64) -> c_int {
    wait(Style::Posix, || {
        Ok(async move |world: Rc<World>| {
            punch(&world.get::<Entry>(entry)?.file_to_change()?, offset, length).await
        })
    })
}
