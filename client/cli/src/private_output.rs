//! Keeps what a command prints, such as a key or a container, from other users.

use std::{
    fs::{File, Permissions},
    io,
    os::{fd::AsFd, unix::fs::PermissionsExt},
};

use daos_program::output::Failure;

/// Gives standard output mode 0600 if it is a file that others may use. Call it before a secret is made or printed.
pub fn make_private() -> Result<(), Failure> {
    let restrict = || {
        let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let found = output.metadata()?;
        match found.is_file() && found.permissions().mode() & 0o077 != 0 {
            true => output.set_permissions(Permissions::from_mode(0o600)),
            false => Ok(()),
        }
    };
    restrict().map_err(|error| {
        let message = format!(
            "nothing was done: others can use the file of standard output, and its mode cannot be changed ({error}); \
             chmod 600 it first"
        );
        Failure { message, ..error.into() }
    })
}
