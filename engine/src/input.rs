//! Opens the files that an administrator names. A pipe is welcome, as in `--config <(...)`, but it cannot hold up a start.

use std::{
    fs::File,
    io::{self, ErrorKind, Read},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    time::Duration,
};

use daos_xstream::Time;
use daos_xstream_uring::now;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::OFlags,
};

/// How long a pipe or a device has to deliver all of its content.
const PATIENCE: Duration = Duration::from_secs(5);

/// A file whose reads fail when they would wait beyond [`PATIENCE`]. Reads of regular files never fail that way.
pub struct Input {
    pub file: File,
    deadline: Time,
}

impl Input {
    pub fn open(path: &Path) -> io::Result<Self> {
        // Without the flag, opening a FIFO waits for a writer.
        let file =
            File::options().read(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(path)?;
        Ok(Self { file, deadline: now() + PATIENCE })
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = Timespec::try_from(self.deadline.since(now())).expect("a few seconds");
        if poll(&mut [PollFd::new(&self.file, PollFlags::IN)], Some(&left))? == 0 {
            let message =
                format!("a pipe or device must deliver its content within {} s", PATIENCE.as_secs());
            return Err(io::Error::new(ErrorKind::TimedOut, message));
        }
        self.file.read(buffer)
    }
}
