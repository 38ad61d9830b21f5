//! Files that hold a secret. One that others can read holds none, and is refused.

use std::{os::unix::fs::PermissionsExt, path::Path};

use anyhow::Context;
use daos_types::input::Limit;
use daos_xstream_secure::Secret;

use crate::input::Input;

const PASSWORD_LENGTH_MIN: usize = 8;
const SECRET_FILE: Limit = Limit { what: "a secret file", bytes_max: 1 << 20 };
const PASSWORD_FILE: Limit = Limit { what: "a password file", bytes_max: 1 << 20 };

/// Reads the secret of a system.
pub fn read_secret(path: &Path) -> anyhow::Result<Secret> {
    read_private(path, |input| Ok(Secret::new(&SECRET_FILE.read(input)?)?))
        .with_context(|| format!("secret_file {}", path.display()))
}

/// Reads the password of the page: the first line of its file.
pub fn read_password(path: &Path) -> anyhow::Result<String> {
    let first_line = |input| {
        let text = PASSWORD_FILE.read_text(input)?;
        let password = text.lines().next().unwrap_or_default().trim();
        anyhow::ensure!(
            password.len() >= PASSWORD_LENGTH_MIN,
            "its first line has to be a password of {PASSWORD_LENGTH_MIN} characters or more"
        );
        Ok(password.to_owned())
    };
    read_private(path, first_line).with_context(|| format!("telemetry_password_file {}", path.display()))
}

/// Parses a file that only its owner may use.
pub fn read_private<T>(path: &Path, parse: impl FnOnce(Input) -> anyhow::Result<T>) -> anyhow::Result<T> {
    let input = Input::open(path)?;
    let mode = input.file.metadata()?.permissions().mode();
    // The content is judged first, so that nobody is told to chmod /dev/zero.
    let secret = parse(input)?;
    anyhow::ensure!(mode & 0o077 == 0, "mode {:o} lets others use it; chmod 600 it", mode & 0o7777);
    Ok(secret)
}
