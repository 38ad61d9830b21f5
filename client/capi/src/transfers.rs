//! Reads and writes of files and arrays, cut into requests.

use std::{cell::RefCell, slice};

use daos::IoBuffer;
use daos_xstream::join_all;

use crate::{
    fault::Fault,
    memory::{Memory, Pieces},
};

/// Most bytes of one request: a cell of an array.
const PART_BYTES: u64 = 1 << 20;
/// Requests of one call that are under way at once.
const PARTS_AT_ONCE: usize = 16;

/// `daos_range_t`.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Range {
    pub offset: u64,
    pub length: u64,
}

/// `dfs_iod_t`.
#[repr(C)]
pub struct Ranges {
    count: u64,
    ranges: *const Range,
}

/// What is read or written: parts that lie within a cell each, with their memory.
pub struct Transfer {
    parts: Vec<(Range, Memory)>,
    /// The file's bytes are in one piece.
    is_whole: bool,
}

impl Transfer {
    pub fn new(ranges: &[Range], memory: Memory) -> Result<Self, Fault> {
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
    pub unsafe fn at(offset: u64, memory: *const Pieces) -> Result<Self, Fault> {
        // SAFETY: the caller says so.
        let memory = unsafe { Memory::of(memory) }?;
        Self::new(&[Range { offset, length: memory.length() }], memory)
    }

    /// From memory that is divided among ranges.
    ///
    /// # Safety
    ///
    /// As for [`Memory::of`]; the ranges are there.
    pub unsafe fn among(ranges: *const Ranges, memory: *const Pieces) -> Result<Self, Fault> {
        // SAFETY: the caller says so.
        let (ranges, memory) = unsafe { (ranges.as_ref().ok_or(Fault::INVAL)?, Memory::of(memory)?) };
        let ranges = match ranges.count {
            0 => &[],
            _ if ranges.ranges.is_null() => return Err(Fault::INVAL),
            // SAFETY: so many are there.
            count => unsafe { slice::from_raw_parts(ranges.ranges, count as usize) },
        };
        Self::divided(ranges, memory)
    }

    /// The same with both at hand. Refuses memory that is not as long as the ranges.
    pub fn divided(ranges: &[Range], memory: Memory) -> Result<Self, Fault> {
        let length = ranges.iter().try_fold(0u64, |sum, range| sum.checked_add(range.length));
        if length != Some(memory.length()) {
            return Err(Fault::INVAL);
        }
        Self::new(ranges, memory)
    }

    /// Writes contiguous parts from front to back, several in one call of `write`. Ranges that lie apart are written at the same time.
    pub async fn write(self, write: impl AsyncFn(u64, IoBuffer) -> Result<(), Fault>) -> Result<(), Fault> {
        let runs: Vec<_> =
            self.parts.chunk_by(|(one, _), (next, _)| one.offset + one.length == next.offset).collect();
        let workers = runs.len().min(PARTS_AT_ONCE);
        let next = RefCell::new(runs.into_iter());
        let work = async || -> Result<(), Fault> {
            loop {
                let Some(run) = next.borrow_mut().next() else { return Ok(()) };
                for parts in run.chunks(PARTS_AT_ONCE / workers) {
                    let memories = parts.iter().map(|(_, memory)| memory);
                    Memory::as_data(memories, async |data| write(parts[0].0.offset, data).await).await?;
                }
            }
        };
        join_all((0..workers).map(|_| work())).await.into_iter().collect()
    }

    /// Reads all parts, several at a time; returns how many bytes there were.
    pub async fn run(self, one: impl AsyncFn(Range, &Memory) -> Result<usize, Fault>) -> Result<u64, Fault> {
        let (next, parts) = (RefCell::new(0..self.parts.len()), &self.parts);
        let done = RefCell::new(vec![0; parts.len()]);
        let work = async || -> Result<(), Fault> {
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
