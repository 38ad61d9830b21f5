//! `mount -o remount`: changes what the kernel enforces of a mount that runs.

use std::{fs::File, process::ExitCode};

use daos_program::output::Failure;
use serde_json::Value;

use crate::{calls::xattrs::STATE, fuse::mounting, process::arguments::Mount};

pub fn remount(mount: &Mount) -> Result<ExitCode, Failure> {
    let place = &mount.mountpoint;
    let refuse = |what: &str| Failure::new(22, format!("cannot remount {}: {what}", place.display()));
    let mut state = vec![0; 4096];
    let length = rustix::fs::getxattr(place, STATE, &mut state[..])
        .map_err(|error| refuse(&format!("no mount of dfuse answers there ({error})")))?;
    let state: Value = serde_json::from_slice(&state[..length]).unwrap_or_default();
    if state["read_only"] == true && !mount.is_read_only {
        return Err(refuse("it was mounted read-only; unmount it, and mount it again"));
    }
    if state["write_back"] == !mount.writes_back && mount.names_mode {
        return Err(refuse("write-back cannot be switched; unmount it, and mount it again"));
    }
    let words = mount.options.iter().map(String::as_str).chain(mount.is_read_only.then_some("ro"));
    mounting::remount(place, words).map_err(|error| refuse(&error.to_string()))?;
    // The kernel does not ask a FUSE file system to store what it has gathered.
    File::open(place)?.sync_all().map_err(|error| refuse(&format!("changes were not stored ({error})")))?;
    Ok(ExitCode::SUCCESS)
}
