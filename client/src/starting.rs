//! The wait for an engine that is starting: it has its socket, and no address file yet.
//!
//! A client that has read the address file of a killed engine may get an answer from the next engine, before the new file is written.
//! So `dmg system query` can succeed while the file is missing, and the next command must not hear that no engine runs.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use rustix::{
    io::Errno,
    net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with},
};

use crate::{
    error::shown,
    settings::{client_config, warn},
};

/// How long a client waits for the address file of an engine that is starting, unless `DAOS_TIMEOUT` is shorter.
const PATIENCE: Duration = Duration::from_secs(30);
/// A longer wait is reported, once.
const QUIET: Duration = Duration::from_secs(5);
const LOOK_INTERVAL: Duration = Duration::from_millis(2);
/// A knock takes a place in the socket's queue until the engine accepts it, so knocks are rarer than looks for the file.
const LOOKS_PER_KNOCK: u32 = 100;

/// Whether `file` is the address file of an engine that listens at its socket.
pub(crate) fn has_engine(file: &Path) -> bool {
    let knock = || {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
        connect(socket, &SocketAddrUnix::new(file.with_file_name("daos.sock"))?)
    };
    file.ends_with("daos.json") && matches!(knock(), Ok(()) | Err(Errno::AGAIN))
}

/// Waits for as long as `file` is missing and its engine is there. False: it has given up, after [`PATIENCE`] or because `goes_on`
/// said so.
#[expect(clippy::disallowed_methods, reason = "a client has no scheduler before it has found its system")]
pub(crate) fn await_address_file(file: &Path, mut goes_on: impl FnMut() -> bool) -> bool {
    let (begun, is_missing) = (Instant::now(), || matches!(file.try_exists(), Ok(false)));
    let patience = client_config(None).map_or(PATIENCE, |config| config.call_timeout.min(PATIENCE));
    let mut has_warned = false;
    while is_missing() && has_engine(file) {
        if begun.elapsed() >= patience || !goes_on() {
            return false;
        }
        if !has_warned && begun.elapsed() >= QUIET {
            has_warned = true;
            warn(&format!(
                "still waiting for the engine of {} to start; its log says what it does",
                shown(file)
            ));
        }
        (0..LOOKS_PER_KNOCK).take_while(|_| is_missing()).for_each(|_| thread::sleep(LOOK_INTERVAL));
    }
    true
}

#[cfg(test)]
mod tests {
    use daos_xstream_local::{LocalOptions, LocalServer};

    use super::*;

    #[test]
    fn only_the_missing_file_of_an_engine_that_listens_is_waited_for() {
        let folder = tempfile::tempdir().unwrap();
        let (file, socket) = (folder.path().join("daos.json"), folder.path().join("daos.sock"));
        let waits = |file: &Path| !await_address_file(file, || false);
        assert!(!waits(&file), "no socket");
        drop(std::os::unix::net::UnixListener::bind(&socket).unwrap());
        assert!(!waits(&file), "the socket of a killed engine");
        let _engine = LocalServer::bind(&socket, 1, LocalOptions::default()).unwrap();
        assert!(waits(&file));
        assert!(!waits(&folder.path().join("other.json")));
        std::fs::write(&file, "").unwrap();
        assert!(!waits(&file));
    }
}
