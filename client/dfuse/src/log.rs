//! Messages of a mount. In the background nobody reads its standard error, so they also go to the system's log.

use std::{env, os::unix::net::UnixDatagram, process};

use crate::process::background;

/// Names another socket than that of the system's log, for tests.
const SOCKET: &str = "DFUSE_LOG_SOCKET";
/// Facility "daemon", severity "warning".
const PRIORITY: u8 = 3 * 8 + 4;

/// Never waits: a log that is absent or full loses the message.
pub fn warn(message: &str) {
    daos_program::output::warn(message);
    if background::is_inside() {
        let text: String = message
            .trim_start_matches("dfuse: ")
            .chars()
            .map(|c| if c.is_control() { ' ' } else { c })
            .collect();
        let line = format!("<{PRIORITY}>dfuse[{}]: {text}", process::id());
        let _ = UnixDatagram::unbound().and_then(|socket| {
            socket.set_nonblocking(true)?;
            socket.send_to(line.as_bytes(), env::var_os(SOCKET).unwrap_or_else(|| "/dev/log".into()))
        });
    }
}
