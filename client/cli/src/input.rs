//! What the commands read whole, and how much of it they accept.

use std::{
    fs::File,
    io::{self, ErrorKind},
    os::fd::AsFd,
    path::Path,
};

use daos::{VALUE_BYTES_MAX, fs::errno};
use daos_program::output::Failure;
use daos_types::input::Limit;

const ACL_FILE: Limit = Limit { what: "an ACL file", bytes_max: 1 << 20 };
/// The value of `daos kv put`.
pub const VALUE: Limit = Limit { what: "a value", bytes_max: VALUE_BYTES_MAX };
/// The input of `daos array write`, if its length is unknown. Regular files have no limit.
pub const ARRAY_STREAM: Limit = Limit { what: "input that is no regular file", bytes_max: 1 << 30 };

/// The text of an ACL file.
pub fn acl_file(path: &Path) -> io::Result<String> {
    ACL_FILE.read_text(File::open(path)?)
}

/// A file that the command line names, or standard input.
pub struct Input {
    pub file: File,
    name: String,
}

impl Input {
    /// Opens `path`, or standard input without one.
    pub fn open(path: Option<&Path>) -> Result<Self, Failure> {
        let (opened, name) = match path {
            Some(path) => (File::open(path), path.display().to_string()),
            None => (io::stdin().as_fd().try_clone_to_owned().map(File::from), "standard input".to_owned()),
        };
        Ok(Self { file: opened.map_err(|error| failure(&name, &error))?, name })
    }

    /// All bytes of the input.
    pub fn read_whole(&self, limit: Limit) -> Result<Vec<u8>, Failure> {
        limit.read(&self.file).map_err(|error| self.failure(&error))
    }

    /// A failure that names the input.
    pub fn failure(&self, error: &io::Error) -> Failure {
        failure(&self.name, error)
    }
}

fn failure(name: &str, error: &io::Error) -> Failure {
    let own = if error.kind() == ErrorKind::FileTooLarge { errno::EINVAL } else { errno::EIO };
    Failure::new(error.raw_os_error().unwrap_or(own), format!("{name}: {error}"))
}
