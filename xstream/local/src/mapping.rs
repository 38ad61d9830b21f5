//! Memory that outlives its process.

use std::{fs::File, io, ptr::null_mut};

use rustix::{
    fs::{SealFlags, fcntl_add_seals},
    mm::{MapFlags, ProtFlags, mmap},
};

/// Gives a memfd that allows seals a fixed size, and maps it until this process ends.
///
/// Other processes may use the file only after that end. This process may use the file only through the mapping.
pub fn map_for_life(file: &File, bytes: usize) -> io::Result<&'static mut [u8]> {
    file.set_len(bytes as u64)?;
    fcntl_add_seals(file, SealFlags::SHRINK)?;
    let (access, flags) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::SHARED | MapFlags::POPULATE);
    // SAFETY: The kernel chooses a free address. The mapping is never removed, its file cannot shrink, and it has no other user.
    Ok(unsafe {
        std::slice::from_raw_parts_mut(mmap(null_mut(), bytes, access, flags, file, 0)?.cast(), bytes)
    })
}
