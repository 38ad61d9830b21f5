//! Errors, in the two ways in which C hears of them.

use std::{
    ffi::{CStr, c_char, c_int},
    io::{self, Write},
};

use daos::{DaosError, DsrError, FsError};

/// Why a call failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A number of `errno.h`.
    Posix(c_int),
    /// A number of `daos_errno.h`.
    Daos(c_int),
}

/// How a call tells what became of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// `daos_*` and `d_*`: a negated number of `daos_errno.h`.
    Daos,
    /// `dfs_*` and `duns_*`: a number of `errno.h`.
    Posix,
}

macro_rules! errors {
    ($($name:ident = $code:literal $errno:ident)*) => {
        /// The numbers of `daos_errno.h` and what POSIX calls the same.
        const ERRORS: &[(c_int, c_int, &CStr)] = &[$(($code, libc::$errno, {
            const NAME: &str = concat!("DER_", stringify!($name), "\0");
            match CStr::from_bytes_with_nul(NAME.as_bytes()) {
                Ok(name) => name,
                Err(_) => panic!("a name has no zero in it"),
            }
        }),)*];

        #[allow(dead_code, reason = "programs look for all of them")]
        impl Fault {
            $(pub const $name: Self = Self::Daos($code);)*
        }
    };
}

errors! {
    NO_PERM = 1001 EPERM
    NO_HDL = 1002 EINVAL
    INVAL = 1003 EINVAL
    EXIST = 1004 EEXIST
    NONEXIST = 1005 ENOENT
    UNREACH = 1006 EHOSTUNREACH
    NOSPACE = 1007 ENOSPC
    ALREADY = 1008 EALREADY
    NOMEM = 1009 ENOMEM
    NOSYS = 1010 ENOSYS
    TIMEDOUT = 1011 ETIMEDOUT
    BUSY = 1012 EBUSY
    AGAIN = 1013 EAGAIN
    PROTO = 1014 EPROTO
    UNINIT = 1015 EIO
    TRUNC = 1016 ENOBUFS
    OVERFLOW = 1017 EOVERFLOW
    CANCELED = 1018 ECANCELED
    OOG = 1019 EIO
    HG = 1020 EIO
    UNREG = 1021 EIO
    ADDRSTR_GEN = 1022 EIO
    PMIX = 1023 EIO
    IVCB_FORWARD = 1024 EIO
    MISC = 1025 EIO
    BADPATH = 1026 EIO
    NOTDIR = 1027 ENOTDIR
    CORPC_INCOMPLETE = 1028 EIO
    NO_RAS_RANK = 1029 EIO
    NOTATTACH = 1030 EIO
    MISMATCH = 1031 EIO
    EXCLUDED = 1032 EIO
    NOREPLY = 1033 EIO
    DOS = 1034 EIO
    IO = 2001 EIO
    FREE_MEM = 2002 EIO
    ENOENT = 2003 EIO
    NOTYPE = 2004 EIO
    NOSCHEMA = 2005 EIO
    NOLOCAL = 2006 EIO
    STALE = 2007 ESTALE
    NOTLEADER = 2008 EIO
    TGT_CREATE = 2009 EIO
    EP_RO = 2010 EIO
    EP_OLD = 2011 EIO
    KEY2BIG = 2012 EIO
    REC2BIG = 2013 EIO
    IO_INVAL = 2014 EIO
    EQ_BUSY = 2015 EIO
    DOMAIN = 2016 EIO
    SHUTDOWN = 2017 EIO
    INPROGRESS = 2018 EIO
    NOTAPPLICABLE = 2019 EIO
    NOTREPLICA = 2020 EIO
    CSUM = 2021 EIO
    TX_RESTART = 2025 EIO
    DATA_LOSS = 2026 EIO
    TX_BUSY = 2028 EIO
    RF = 2031 EIO
    TX_UNCERTAIN = 2033 EIO
    NOTSUPPORTED = 2037 ENOTSUP
}

impl Fault {
    /// What a call returns, or an event says.
    pub fn code(self, style: Style) -> c_int {
        match style {
            Style::Daos => -self.daos(),
            Style::Posix => self.posix(),
        }
    }

    fn posix(self) -> c_int {
        match self {
            Self::Posix(number) => number,
            Self::Daos(number) => {
                ERRORS.iter().find(|known| known.0 == number).map_or(libc::EIO, |known| known.1)
            }
        }
    }

    fn daos(self) -> c_int {
        let number = match self {
            Self::Daos(number) => return number,
            // These two have no name of their own there, or one that is not the first.
            Self::Posix(libc::EACCES | libc::EROFS) => libc::EPERM,
            Self::Posix(libc::EINVAL) => return 1003,
            Self::Posix(number) => number,
        };
        // What POSIX calls EIO has many names.
        let known = ERRORS.iter().find(|known| known.1 == number && number != libc::EIO);
        known.map_or(2001, |known| known.0)
    }

    /// Refuses what DAOS has and this system has not. The number alone would not say what that is.
    pub fn unsupported(what: std::fmt::Arguments<'_>) -> Self {
        let _ = writeln!(io::stderr(), "daos: {what}");
        Self::NOTSUPPORTED
    }

    /// The fault of an error of a pool or container handle.
    pub fn of(error: impl Into<DaosError>) -> Self {
        error.into().into()
    }

    /// The fault that a status of the system is.
    fn of_status(status: i32) -> Self {
        match status {
            1..1000 => Self::Posix(status),
            1000 => Self::AGAIN,
            1001 => Self::STALE,
            1002 => Self::NOTLEADER,
            1003 => Self::NO_HDL,
            1004 => Self::CSUM,
            1005 => Self::PROTO,
            1018 => Self::EP_OLD,
            _ => Self::IO,
        }
    }
}

impl From<FsError> for Fault {
    fn from(error: FsError) -> Self {
        Self::Posix(error.errno())
    }
}

impl From<DsrError> for Fault {
    fn from(error: DsrError) -> Self {
        let fault = match &error {
            DsrError::Conflict => return Self::TX_RESTART,
            DsrError::ShardLost { .. } => Self::IO,
            DsrError::Target { status: libc::EFBIG, .. } => Self::REC2BIG,
            DsrError::Target { status: libc::EMSGSIZE, .. } => Self::KEY2BIG,
            DsrError::Target { status, .. } if *status != libc::EINVAL => return Self::of_status(*status),
            _ => Self::INVAL,
        };
        // The number does not say which limit it is, or which argument.
        let _ = writeln!(io::stderr(), "daos: {error}");
        fault
    }
}

impl From<DaosError> for Fault {
    fn from(error: DaosError) -> Self {
        match error {
            DaosError::NotNamed | DaosError::NoSystem { .. } | DaosError::World(_) => {
                // The number alone helps nobody. Whoever cannot read it has lost nothing.
                let _ = writeln!(io::stderr(), "daos: {error}");
                Self::UNREACH
            }
            DaosError::KeyFile { .. } => {
                let _ = writeln!(io::stderr(), "daos: {error}");
                Self::of_status(error.status())
            }
            DaosError::Fs(error) => error.into(),
            error => Self::of_status(error.status()),
        }
    }
}

/// The name of an error, from the negated number.
#[unsafe(no_mangle)]
pub extern "C" fn d_errstr(number: c_int) -> *const c_char {
    let name = match ERRORS.iter().find(|known| number.checked_neg() == Some(known.0)) {
        _ if number == 0 => c"DER_SUCCESS",
        Some(known) => known.2,
        None => c"DER_UNKNOWN",
    };
    name.as_ptr()
}

/// What an error means, from the negated number.
#[unsafe(no_mangle)]
pub extern "C" fn d_errdesc(number: c_int) -> *const c_char {
    let text = match Fault::Daos(number.saturating_neg()) {
        Fault::Daos(0) => c"success",
        Fault::NO_PERM => c"not permitted",
        Fault::NO_HDL => c"no such handle",
        Fault::INVAL => c"invalid argument",
        Fault::EXIST => c"exists already",
        Fault::NONEXIST => c"does not exist",
        Fault::UNREACH => c"the system cannot be reached",
        Fault::NOSPACE => c"no space left",
        Fault::ALREADY => c"done already",
        Fault::NOMEM => c"out of memory",
        Fault::TIMEDOUT => c"no answer in time",
        Fault::BUSY => c"in use",
        Fault::UNINIT => c"not initialised",
        Fault::TRUNC => c"the buffer is too short",
        Fault::IO => c"input or output has failed",
        Fault::EP_OLD => c"the epoch is not kept any more",
        Fault::KEY2BIG => c"the key is too long",
        Fault::REC2BIG => c"the data is too long",
        Fault::CSUM => c"the data is damaged",
        Fault::TX_RESTART => c"the transaction has to be restarted",
        Fault::NOTSUPPORTED => c"not supported",
        _ => return d_errstr(number),
    };
    text.as_ptr()
}
