//! The addresses of the system, as the first server has read them. The keeper holds them for successors, in a file in memory.
//!
//! So an upgrade does not depend on a path that was typed weeks ago.

use std::{
    fs::File,
    io::{
        Seek, Write, {self},
    },
    os::fd::OwnedFd,
};

use daos::System;
use rustix::fs::{MemfdFlags, memfd_create};

/// The file has the format of `daos.json`.
pub fn save(system: &System) -> io::Result<OwnedFd> {
    let mut file = File::from(memfd_create("dfuse-addresses", MemfdFlags::CLOEXEC)?);
    file.write_all(&serde_json::to_vec(system)?)?;
    Ok(file.into())
}

pub fn load(file: OwnedFd) -> io::Result<System> {
    let mut file = File::from(file);
    file.rewind()?;
    Ok(serde_json::from_reader(io::BufReader::new(file))?)
}
