//! The agent of a node without an engine, and its clients. It makes a key for whoever connects to its socket.
//!
//! # Invariants
//!
//! * The kernel says who asks. The agent reads nothing from a caller: it writes one line, and closes.
//! * A client keeps the user of its first key, also after `setuid`.

use std::{
    env,
    io::{self, ErrorKind, Read},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use daos_dsm::client::DsmError;
use daos_xstream::{Clock, Groups, Time, WallTime, rpc::Status};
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
/// The time between two questions of a client.
const PAUSE: Duration = Duration::from_secs(1);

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
    let peer = sockopt::socket_peercred(caller).map_err(|error| unknown(error.into()))?;
    let ((uid, gid), groups) = match node.claim().root_as.filter(|_| peer.uid.is_root()) {
        Some(account) => (account, Vec::new()),
        None => (
            (peer.uid.as_raw(), peer.gid.as_raw()),
            daos_xstream_local::peer_groups(caller).map_err(unknown)?,
        ),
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
                daos_xstream_local::wait_readable(&[], PAUSE / 10);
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

/// A client's newest key from the agent. All its threads share it.
pub(crate) struct Renewal {
    socket: PathBuf,
    /// With the end of the pause after the last question.
    newest: Mutex<(UserKey, Time)>,
}

impl Renewal {
    pub fn of(key: UserKey) -> Self {
        Self { socket: socket(), newest: Mutex::new((key, Time(0))) }
    }

    /// The key for a new connection. The agent is asked if half of the last one's life is over, or an engine has refused it.
    pub fn key(&self, system: &str, clock: &ClientClock, was_refused: bool) -> UserKey {
        let (key, pause_end) = &mut *self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        if (was_refused || is_half_over(key.who(), clock.wall())) && clock.now() >= *pause_end {
            let answer = ask(&self.socket, LATER_PATIENCE).ok().filter(|answer| answer.system == system);
            if let Some(Ok(new)) = answer.map(|answer| answer.key)
                && new.who().uid == key.who().uid
            {
                *key = new;
            }
            *pause_end = clock.now() + PAUSE;
        }
        key.clone()
    }
}

/// Its serial is the time at which it was made.
fn is_half_over(who: Who, now: WallTime) -> bool {
    now.0 / 1000 >= who.serial.midpoint(who.expires.saturating_mul(1_000_000))
}

#[cfg(test)]
mod tests {
    use std::{io::Write, os::unix::net::UnixListener, thread};

    use daos_xstream_secure::{NodeClaim, Secret};

    use super::*;

    fn key_of(uid: u32, serial: u64) -> UserKey {
        let claim =
            NodeClaim { subject: 1, serial: 1, expires: 0, uids: (1, 9), gids: (1, 9), root_as: None };
        let node = Secret::new(&[b'x'; 32]).unwrap().give_to_node(claim);
        node.vouch(Who { role: Role::User, uid, gid: uid, serial, expires: 1 }, Groups::default())
    }

    #[test]
    fn a_renewal_after_setuid_does_not_change_the_user() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("agent.sock");
        let agent = UnixListener::bind(&socket).unwrap();
        let renewed = |uid| {
            let renewal = Renewal { socket: socket.clone(), ..Renewal::of(key_of(7, 1)) };
            let line = serde_json::to_vec(&Answer { system: "s".into(), key: Ok(key_of(uid, 2)) }).unwrap();
            thread::scope(|scope| {
                // On a busy machine the client may have given up.
                scope.spawn(|| agent.accept().unwrap().0.write_all(&line).is_ok());
                renewal.key("s", &ClientClock::default(), true)
            })
        };
        assert!((0..20).any(|_| renewed(7) == key_of(7, 2)));
        assert!((0..20).all(|_| renewed(8) == key_of(7, 1)));
    }
}
