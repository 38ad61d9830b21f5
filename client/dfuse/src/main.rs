//! `dfuse`: mounts the files of a container, for programs that know nothing of it.
//!
//! # Invariants
//!
//! * Threads of `fuser` read what the kernel asks. One of them at a time has the client, and carries out what all have read.
//! * What a call has acknowledged is on media: the mount keeps back no data, and nobody has to wait for its end.
//! * The kernel caches neither names nor attributes nor bytes, so every mount sees at once what another has done: unless `--cache`
//!   lets it, or nothing can change.
//! * Whatever ends the mount, files are closed, and the pool forgets the mount.

#![forbid(unsafe_code)]

mod answers;
mod arguments;
mod background;
mod caching;
mod files;
mod kernel;
mod listing;
mod locks;
mod nodes;
mod past;
mod run;
mod tree;
mod xattrs;

use std::process::ExitCode;

use daos_cli::output::{parse, warn};

use crate::arguments::Dfuse;

fn main() -> ExitCode {
    let arguments: Dfuse = match parse("dfuse") {
        Ok(arguments) => arguments,
        Err(code) => return code,
    };
    let outcome = arguments.mount().and_then(|mount| match arguments.foreground || background::is_inside() {
        true => run::run(&arguments, &mount),
        false => background::start(),
    });
    match outcome {
        Ok(code) => code,
        Err(failure) => {
            warn(&format!("dfuse: {}", failure.message));
            ExitCode::FAILURE
        }
    }
}
