//! Errors of requests, in the terms of S3.

use daos::{DaosError, FsError};
use daos_dsm::client::DsmError;
use daos_xstream::rpc::Status;
use hyper::StatusCode;
use s3s::{S3Error, S3ErrorCode};

pub type Result<T = ()> = std::result::Result<T, Error>;

/// An [`S3Error`] that errors of the storage convert to.
#[derive(Debug)]
pub struct Error(pub S3Error);

/// An error with a code of S3, and a message.
macro_rules! error {
    ($code:ident, $($message:tt)+) => {
        $crate::errors::Error(s3s::s3_error!($code, $($message)+))
    };
}
pub(crate) use error;

impl Error {
    /// An error with a code that `s3s` does not list.
    pub fn custom(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), message.into());
        error.set_status_code(status);
        Self(error)
    }

    /// A key cannot be stored beside what the file system has.
    pub fn conflict(message: String) -> Self {
        Self::custom(StatusCode::CONFLICT, "KeyConflict", message)
    }

    pub fn contended() -> Self {
        error!(SlowDown, "others kept changing this key, and nothing was changed; try again")
    }

    pub fn is_full(&self) -> bool {
        self.0.status_code() == Some(StatusCode::INSUFFICIENT_STORAGE)
    }

    pub fn message(&self) -> &str {
        self.0.message().unwrap_or(self.0.code().as_str())
    }
}

/// How often a change is tried that others overtake.
pub const ATTEMPTS: std::ops::Range<u32> = 0..256;

impl From<DaosError> for Error {
    fn from(error: DaosError) -> Self {
        use rustix::io::Errno;
        let is = |errno: Errno| error.status() == errno.raw_os_error();
        match Status(error.status()) {
            Status::NO_SPACE => {
                // No object has the first bytes of a failed write.
                let message = error.to_string();
                let reason = message.split("; the first ").next().unwrap_or_default();
                Self::custom(StatusCode::INSUFFICIENT_STORAGE, "InsufficientStorage", reason)
            }
            _ if is(Errno::DQUOT) => Self::custom(StatusCode::FORBIDDEN, "QuotaExceeded", error.to_string()),
            _ if is(Errno::ROFS) => error!(AccessDenied, "{error}"),
            _ if is(Errno::TOOBIG) => error!(MetadataTooLarge, "{error}"),
            Status::ACCESS_DENIED | Status::NOT_PERMITTED => {
                error!(AccessDenied, "the gateway was refused: {error}")
            }
            status if status == Status::CORRUPT || is(Errno::UCLEAN) => error!(InternalError, "{error}"),
            _ => error!(ServiceUnavailable, "{error}"),
        }
    }
}

impl From<FsError> for Error {
    fn from(error: FsError) -> Self {
        DaosError::from(error).into()
    }
}

impl From<DsmError> for Error {
    fn from(error: DsmError) -> Self {
        DaosError::from(error).into()
    }
}
