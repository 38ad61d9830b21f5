//! `dfuse`: mounts the files of a container, for programs that know nothing of it.
//!
//! [`fuse`] speaks the protocol. [`calls`] answers requests from the [`state`] of the mount. [`process`] starts, replaces and ends it.
//!
//! # Invariants
//!
//! * The process that is started is the [`keeper`](process::keeper). Its child, the server, does the work, and can be replaced under the mount, also after a crash.
//! * One thread of the server runs the client all the time, and reads and answers the kernel's requests. It never blocks in the kernel.
//!   Data threads only move bytes for it.
//! * What a call has acknowledged is on media, unless the mount has `--write-back`. The NFS server gets what it takes for stable.
//! * The kernel believes names, attributes and pages only as long as the library vouches for them. So every mount sees at once what
//!   another has done: unless `--cache` allows more, or nothing can change.
//! * Whatever ends the mount, files are closed, and the pool forgets the mount.

#![forbid(unsafe_code)]

mod calls;
mod errors;
mod fuse;
mod log;
mod process;
mod state;

use std::process::ExitCode;

use daos_program::output::{finish, parse};

use crate::{
    log::warn,
    process::{arguments::Dfuse, background, keeper, remount, run, upgrade},
};

fn main() -> ExitCode {
    let arguments: Dfuse = match parse("dfuse") {
        Ok(arguments) => arguments,
        Err(code) => return code,
    };
    if let Err(failure) = arguments.check_places() {
        _ = finish("dfuse", arguments.system.json, Err(failure));
        return ExitCode::from(2);
    }
    if arguments.upgrade {
        return upgrade::upgrade(&arguments.places, arguments.system.json);
    }
    let outcome = arguments.mount().and_then(|mount| match arguments.foreground || background::is_inside() {
        _ if mount.is_remount => remount::remount(&mount),
        _ if arguments.serve => run::run(&arguments, &mount),
        true => keeper::keep(arguments.premounted),
        false => background::start(arguments.premounted),
    });
    match outcome {
        Ok(code) => code,
        Err(failure) => {
            warn(&format!("dfuse: {}", failure.message));
            ExitCode::FAILURE
        }
    }
}
