//! The agent of a node without an engine, and its clients. It makes a key for whoever connects to its socket.
//!
//! # Invariants
//!
//! * The kernel says who asks. The agent reads nothing from a caller: it writes one line, and closes.

use std::{
    env,
    io::{self, ErrorKind, Read},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    time::Duration,
};

use daos_dsm::client::DsmError;
use daos_xstream::{Clock, Groups, rpc::Status};
pub use daos_xstream_secure::NodeKey;
use daos_xstream_secure::{Protected, Role, UserKey, Who};
use rustix::net::{self, AddressFamily, SocketAddrUnix, SocketFlags, SocketType, sockopt};
use serde::{Deserialize, Serialize};

use crate::{ClientClock, DaosError, error::shown};

const SOCKET: &str = "/run/daos-agent/agent.sock";
/// Enough for a key with all groups.
const ANSWER_BYTES_MAX: u64 = 16 << 10;
/// How long a client waits for its first key, and for a later one.
const FIRST_PATIENCE: Duration = Duration::from_secs(10);
const LATER_PATIENCE: Duration = Duration::from_millis(200);
/// The time between two attempts to get the first key.
const PAUSE: Duration = Duration::from_millis(100);

/// Where the agent listens: as the variable `DAOS_AGENT_SOCKET` says, or else at the usual place.
pub fn socket() -> PathBuf {
    env::var_os("DAOS_AGENT_SOCKET").filter(|path| !path.is_empty()).map_or(SOCKET.into(), PathBuf::from)
}

#[derive(Serialize, Deserialize)]
struct Answer {
    system: String,
    /// Or why there is none.
    key: Result<UserKey, String>,
}

/// The agent's line for the process at the other end of `caller`. `node` is the node's key, or why there is none.
pub fn answer(
    caller: &UnixStream,
    system: &str,
    node: Result<NodeKey, String>,
    lifetime: Duration,
) -> Vec<u8> {
    let key = node.and_then(|node| vouch(caller, &node, lifetime));
    let line = serde_json::to_string(&Answer { system: system.to_owned(), key }).expect("it is plain data");
    (line + "\n").into_bytes()
}

fn vouch(caller: &UnixStream, node: &NodeKey, lifetime: Duration) -> Result<UserKey, String> {
    let unknown = |error: io::Error| format!("the kernel does not say who asks: {error}");
    let peer = daos_xstream_local::peer_credentials(caller).map_err(|error| unknown(error.into()))?;
    let ((uid, gid), groups) = match node.claim().root_as.filter(|_| peer.uid == 0) {
        Some(account) => (account, Vec::new()),
        None => ((peer.uid, peer.gid), daos_xstream_local::peer_groups(caller).map_err(unknown)?),
    };
    // As on an engine's machine, a caller with too many groups keeps the primary one.
    let groups = Groups::besides(gid, groups).unwrap_or_default();
    // Engines check the same, and more. This tells the user sooner.
    let groups = node.claim().admit((uid, gid), &groups, &Protected::default())?;
    let serial = ClientClock::default().wall().0 / 1000;
    // It ends with the node's key at the latest, so that clients ask again after that is replaced.
    let limit = Some(node.claim().expires).filter(|expires| *expires != 0).unwrap_or(u64::MAX);
    let expires = limit.min(serial.div_ceil(1_000_000) + lifetime.as_secs());
    Ok(node.vouch(Who { role: Role::User, uid, gid, serial, expires }, groups))
}

fn ask(path: &Path, patience: Duration) -> io::Result<Answer> {
    let socket = net::socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    for direction in [sockopt::Timeout::Send, sockopt::Timeout::Recv] {
        sockopt::set_socket_timeout(&socket, direction, Some(patience / 2))?;
    }
    net::connect(&socket, &SocketAddrUnix::new(path)?)?;
    let mut line = Vec::new();
    UnixStream::from(socket).take(ANSWER_BYTES_MAX).read_to_end(&mut line)?;
    Ok(serde_json::from_slice(&line)?)
}

/// A key from the agent. `None` if this node has no agent for `system`.
pub(crate) fn first_key(system: &str, clock: &ClientClock) -> Option<Result<UserKey, DaosError>> {
    let (path, end) = (socket(), clock.now() + FIRST_PATIENCE);
    let refused = |status, message| Some(Err(DsmError::Refused { status, message }.into()));
    loop {
        match ask(&path, FIRST_PATIENCE) {
            Ok(answer) if answer.system != system => return None,
            Ok(Answer { key: Ok(key), .. }) => return Some(Ok(key)),
            Ok(Answer { key: Err(why), .. }) => {
                return refused(Status::ACCESS_DENIED, format!("this node's agent gives no key: {why}"));
            }
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            // It may be restarting.
            Err(_) if clock.now() < end => {
                daos_xstream_local::wait_readable(&[], PAUSE);
            }
            Err(error) => {
                let text = format!(
                    "the agent at {} does not answer ({error}); see systemctl status daos-agent",
                    shown(&path)
                );
                return refused(Status::TIMED_OUT, text);
            }
        }
    }
}

/// Another key from the agent at `socket`, if it answers at once.
pub(crate) fn later_key(socket: &Path, system: &str) -> Option<UserKey> {
    ask(socket, LATER_PATIENCE).ok().filter(|answer| answer.system == system)?.key.ok()
}
