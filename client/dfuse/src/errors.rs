//! The errors that programs get.

use daos::{DaosError, FsError, fs::history::is_gone};
use daos_xstream::rpc::Status;
use rustix::io::Errno;

use crate::{fuse::Malformed, log::warn};

/// The number of an error, within the range that the kernel takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused(i32);

const fn of(errno: Errno) -> Refused {
    Refused(errno.raw_os_error())
}

pub const EACCES: Refused = of(Errno::ACCESS);
pub const EAGAIN: Refused = of(Errno::AGAIN);
pub const EBADF: Refused = of(Errno::BADF);
pub const EINTR: Refused = of(Errno::INTR);
pub const EINVAL: Refused = of(Errno::INVAL);
pub const EIO: Refused = of(Errno::IO);
pub const ENODATA: Refused = of(Errno::NODATA);
pub const ENOENT: Refused = of(Errno::NOENT);
pub const ENOSPC: Refused = of(Errno::NOSPC);
/// The kernel does not send this kind of request again.
pub const ENOSYS: Refused = of(Errno::NOSYS);
pub const ENOTTY: Refused = of(Errno::NOTTY);
pub const ENXIO: Refused = of(Errno::NXIO);
pub const EOPNOTSUPP: Refused = of(Errno::OPNOTSUPP);
pub const EPERM: Refused = of(Errno::PERM);
pub const ERANGE: Refused = of(Errno::RANGE);
pub const EROFS: Refused = of(Errno::ROFS);
/// The kernel follows the path again, once.
pub const ESTALE: Refused = of(Errno::STALE);
pub const EXDEV: Refused = of(Errno::XDEV);

/// No error, and no answer: the request is parked for a handover, and begins again after it.
pub const PARKED: Refused = Refused(0);

impl Refused {
    /// The kernel rejects an answer with a number of 512 or more, such as a status of DAOS's own.
    pub fn of_status(status: i32) -> Self {
        if (1..512).contains(&status) { Self(status) } else { EIO }
    }

    pub fn number(self) -> i32 {
        self.0
    }

    fn logged(status: i32, error: &dyn std::error::Error) -> Self {
        let refused = Self::of_status(status);
        if refused == EIO {
            // The program hears only "input/output error".
            warn(&format!("dfuse: {error}"));
        }
        refused
    }
}

impl From<FsError> for Refused {
    fn from(error: FsError) -> Self {
        if is_gone(&error) { ESTALE } else { Self::logged(error.errno(), &error) }
    }
}

impl From<DaosError> for Refused {
    fn from(error: DaosError) -> Self {
        match error {
            DaosError::Fs(error) => error.into(),
            _ if error.status() == Status::EPOCH_GONE.0 => ESTALE,
            _ => Self::logged(error.status(), &error),
        }
    }
}

impl From<Malformed> for Refused {
    fn from(_: Malformed) -> Self {
        EINVAL
    }
}

/// The error of a call on a node that the kernel has found earlier. If the node has gone, its path may lead to another one.
pub fn stale_if_gone(error: FsError) -> Refused {
    match error {
        FsError::NotFound(_) => ESTALE,
        error => error.into(),
    }
}
