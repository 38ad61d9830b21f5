//! The bytes of files.
//!
//! # Invariants
//!
//! * A read is short only where the file ends: callers go on as if they had everything.
//! * A read leaves the caller's memory beyond the end alone. The exception is a file that was cut during the read, or through another mount.
//!   Then the memory between its new end and its old one may become zero.
//! * A write that succeeds has written everything. One that is refused leaves a prefix of each contiguous range, and no gap within it.

use std::{
    ffi::{c_int, c_void},
    rc::Rc,
};

use daos::fs::SetAttributes;

use crate::{
    calls::{begin, wait},
    events::Event,
    fault::{Fault, Style},
    files::{Entry, File},
    memory::{self, Memory, Out, Pieces},
    transfers::{Range, Ranges, Transfer},
    world::World,
};

/// Refuses a missing list of memory like a missing file: the call itself returns `EINVAL`, also if it has an event.
fn needed(memory: *const Pieces) -> Result<*const Pieces, Fault> {
    if memory.is_null() { Err(Fault::NO_HDL) } else { Ok(memory) }
}

/// Reads what `transfer` says.
unsafe fn read(
    (entry, read, event): (u64, *mut u64, *mut Event),
    transfer: impl FnOnce() -> Result<Transfer, Fault>,
) -> c_int {
    let prepare = || {
        let (read, transfer) = (Out::needed(read)?, transfer()?);
        if entry == 0 {
            return Err(Fault::NO_HDL);
        }
        Ok(async move |world: Rc<World>| {
            let file = world.get::<Entry>(entry)?.file()?;
            let one = async |range: Range, memory: &Memory| {
                let is_within = range.offset + range.length <= file.size_seen();
                let read = async |room| file.read(range.offset, room).await;
                match memory.fill(is_within, read).await {
                    // Another read into the same memory may have spoilt the check.
                    Err(error) if is_within && error.errno() == libc::EIO => {
                        Ok(memory.fill(false, read).await?)
                    }
                    filled => Ok(filled?),
                }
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
            return Err(Fault::NO_HDL);
        }
        Ok(async move |world: Rc<World>| {
            let file = world.get::<Entry>(entry)?.file_to_change()?;
            transfer.write(async |offset, data| Ok(file.write(offset, data).await.1?)).await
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
    unsafe { read((entry, bytes, event), || Transfer::at(offset, needed(memory)?)) }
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
    unsafe { read((entry, bytes, event), || Transfer::among(ranges, needed(memory)?)) }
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
    unsafe { write((entry, event), || Transfer::at(offset, needed(memory)?)) }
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
    unsafe { write((entry, event), || Transfer::among(ranges, needed(memory)?)) }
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
        return Ok(if end < size {
            file.punch(offset..end, 0).await
        } else {
            file.punch_end(offset..end).await
        }?);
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
