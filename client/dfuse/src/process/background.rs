//! A mount in the background: the same program once more, whose first word says that the files are there.
//!
//! So the shell's next command finds them, and an error is told by the command that was typed. The program that stays keeps
//! neither terminal nor pipes.

use std::{
    env,
    io::{
        Read, Write, {self},
    },
    process::{Command, ExitCode, Stdio},
};

use daos_program::output::Failure;

use crate::process::keeper::program;

/// In the environment of the program that stays.
const MARK: &str = "DFUSE_IN_BACKGROUND";
const READY: &str = "ready";

/// Whether this is the program that stays.
pub fn is_inside() -> bool {
    env::var_os(MARK).is_some()
}

fn failed(error: io::Error) -> Failure {
    Failure::new(error.raw_os_error().unwrap_or(5), format!("cannot go to the background: {error}"))
}

/// Starts the program that stays, and waits until it has mounted. With `is_premounted` it inherits standard input.
pub fn start(is_premounted: bool) -> Result<ExitCode, Failure> {
    let mut child = Command::new(program::own_path().map_err(failed)?)
        .args(env::args_os().skip(1))
        .env(MARK, "1")
        .stdin(if is_premounted { Stdio::inherit() } else { Stdio::null() })
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    let (output, errors) = (child.stdout.take().expect("piped"), child.stderr.take().expect("piped"));
    let mut said = String::new();
    output.take(READY.len() as u64).read_to_string(&mut said).map_err(failed)?;
    if said == READY {
        // Passes on the warnings so far. The pipe stays open, so the copy ends with an error when it is empty.
        if rustix::io::ioctl_fionbio(&errors, true).is_ok() {
            let _ = io::copy(&mut { errors }, &mut io::stderr());
        }
        return Ok(ExitCode::SUCCESS);
    }
    io::copy(&mut { errors }, &mut io::stderr()).map_err(failed)?;
    child.wait().map_err(failed)?;
    Ok(ExitCode::FAILURE)
}

/// Leaves the terminal and the working folder.
pub fn detach() -> io::Result<()> {
    // Who leads a group of processes cannot leave it, and need not.
    let _ = rustix::process::setsid();
    env::set_current_dir("/")
}

/// Says that the files are there, and leaves the terminal. From here on nobody reads what this program prints.
pub fn mounted() -> io::Result<()> {
    detach()?;
    io::stdout().write_all(READY.as_bytes())?;
    io::stdout().flush()
}
