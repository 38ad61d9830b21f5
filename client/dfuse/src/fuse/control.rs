//! A mount's folder in the kernel's file system `fusectl`.

use std::{io, os::fd::OwnedFd};

use rustix::{
    fs::{AtFlags, Mode, OFlags, fstat, open, openat, statat},
    mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen},
};

const USUAL_PLACE: &str = "/sys/fs/fuse/connections";

/// It stays bound to its connection, although a later mount may get the same device number.
pub struct Control {
    top: OwnedFd,
    name: String,
    abort: OwnedFd,
}

impl Control {
    /// `device` is `MAJOR:MINOR`. Without the privilege to mount, this needs `fusectl` at its usual place.
    pub fn open(device: &str) -> io::Result<Self> {
        let minor = device.strip_prefix("0:").ok_or(io::ErrorKind::InvalidInput)?;
        let private = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC).and_then(|context| {
            fsconfig_create(&context)?;
            fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())
        });
        let top = private.or_else(|_| open(USUAL_PLACE, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()))?;
        let name = format!("{minor}/abort");
        let abort = openat(&top, &name, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Self { top, name, abort })
    }

    /// Whether the device number still belongs to this connection.
    pub fn is_current(&self) -> bool {
        let files = (statat(&self.top, &self.name, AtFlags::empty()), fstat(&self.abort));
        matches!(files, (Ok(present), Ok(own)) if present.st_ino == own.st_ino)
    }

    /// Fails all calls on the mount, those under way and all later ones.
    pub fn abort(&self) -> io::Result<()> {
        Ok(rustix::io::write(&self.abort, b"1").map(drop)?)
    }
}
