//! What every fabric over IP needs of the system.

use std::net::{SocketAddr, ToSocketAddrs};

use daos_xstream::{Address, FabricError};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The socket address that `address` names. Looks a host name up, which may block: names belong into configuration that
/// is read once.
pub fn resolve(address: &Address) -> Result<SocketAddr, FabricError> {
    let bad = |reason: &str| FabricError::BadAddress(format!("{address}: {reason}"));
    match address.rest().rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => {}
        _ => return Err(bad("not of the form HOST:PORT")),
    }
    let found = address.rest().to_socket_addrs().ok().and_then(|mut found| found.next());
    found.ok_or_else(|| bad("the host has no address"))
}

/// To be called before an endpoint with so many `peers` calls another one. Raises the soft limit on open files if they need that.
/// It is left alone otherwise, because programs that use `select` rely on it.
pub fn raise_file_limit_for(peers: usize) {
    /// Some systems allow a billion.
    const ENOUGH: u64 = 1 << 20;
    if peers % 64 != 63 {
        return;
    }
    let Rlimit { current: Some(current), maximum } = getrlimit(Resource::Nofile) else { return };
    let most = maximum.unwrap_or(ENOUGH).min(ENOUGH);
    // Each peer may have a twin on a data thread, and 64 more may come before the next look.
    if 2 * (peers as u64 + 64) >= current / 8 * 7
        && current < most
        && std::env::var_os("DAOS_KEEP_FILE_LIMIT").is_none_or(|value| value != "1")
    {
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(most), maximum });
    }
}
