//! `dfuse --upgrade`: asks the keepers of mounts to replace their servers.
//!
//! # Invariants
//!
//! * It does not look into a mount. So a hanging one does not hold it up, and the idle times of autofs go on.
//! * Any user can name a socket like a keeper's. Only one of root, or of the mount's user, is believed.
//! * A user whose mounts are slow to fail delays those of others once.
#![expect(clippy::disallowed_methods, reason = "the command lives in the real world")]

use std::{
    collections::BTreeSet,
    fs, io,
    path::Path,
    process::ExitCode,
    sync::{Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

use daos_program::mounts::{Mounted, mounts};
use daos_program::output::{Answer, Failure, finish, finish_partly, table};
use daos_xstream_local::peer_credentials;
use rustix::{
    io::Errno,
    net::{
        SocketAddrUnix, SocketFlags, sockopt, {self},
    },
    process::geteuid,
};
use serde::Serialize;
use serde_json::json;

use crate::{
    fuse::mounting,
    process::keeper::link::{
        Heard, Link, Outcome, Request, {self},
    },
};

/// Each mount has two clients during its handover.
const MOUNTS_AT_ONCE: usize = 4;
const CONNECTING_MAX: Duration = Duration::from_secs(2);
/// A keeper begins when the handover for an earlier command is over.
const BEGINNING_MAX: Duration = Duration::from_secs(10);
/// More than the limits of all steps of a handover together.
const ANSWER_MAX: Duration = Duration::from_secs(150);

const NO_KEEPER: &str =
    "its dfuse has died, runs in another network namespace, or is older than release 0.4.0";

#[derive(Serialize)]
struct Row {
    mountpoint: String,
    container: String,
    #[serde(flatten)]
    result: Verdict,
}

#[derive(Serialize)]
#[serde(tag = "result", rename_all = "snake_case")]
enum Verdict {
    Upgraded {
        from: String,
        to: String,
        program: String,
        pid: u32,
        paused_ms: u64,
    },
    Failed {
        reason: String,
    },
    /// It has no keeper here.
    LeftAlone {
        reason: String,
    },
}

/// Upgrades the mounts at `places`; without any, all. A mount without a keeper is a failure only if it was named.
pub fn upgrade(places: &[String], json: bool) -> ExitCode {
    let rows = match chosen(places).and_then(|mounts| Ok(upgrade_each(mounts)?)) {
        Ok(rows) => rows,
        Err(failure) => return finish("dfuse", json, Err(failure)),
    };
    let has_failed = |row: &&Row| match row.result {
        Verdict::Upgraded { .. } => false,
        Verdict::Failed { .. } => true,
        Verdict::LeftAlone { .. } => !places.is_empty(),
    };
    let failed = rows.iter().filter(has_failed).count();
    let answer = Answer::new(json!({"mounts": rows, "failed": failed}), text_of(&rows));
    if failed == 0 {
        return finish("dfuse", json, Ok(answer));
    }
    let failure = Failure::new(5, format!("mounts that were not upgraded: {failed} of {}", rows.len()));
    finish_partly("dfuse", json, answer, failure)
}

fn text_of(rows: &[Row]) -> String {
    let line = |row: &Row| {
        let result = match &row.result {
            Verdict::Upgraded { from, to, program, paused_ms, .. } => {
                format!("upgraded from {from} to {to} of {program}; calls waited {paused_ms} ms")
            }
            Verdict::Failed { reason } => format!("not upgraded: {reason}"),
            Verdict::LeftAlone { reason } => format!("left alone: {reason}"),
        };
        vec![row.mountpoint.clone(), row.container.clone(), result]
    };
    let head = ["Mount point", "Container", "Result"].map(str::to_owned).to_vec();
    match rows {
        [] => "you have no mount to upgrade".to_owned(),
        _ => table(&Vec::from_iter([head].into_iter().chain(rows.iter().map(line)))),
    }
}

/// The mounts at these places. Without any, all that the caller may upgrade, root's first.
fn chosen(places: &[String]) -> Result<Vec<Mounted>, Failure> {
    let (mut mounts, mut devices) = (mounts()?, BTreeSet::new());
    mounts.retain(|mount| devices.insert(mount.device.clone()));
    mounts.sort_by_key(|mount| mount.user);
    let may_upgrade = |mount: &Mounted| geteuid().is_root() || geteuid().as_raw() == mount.user;
    let mut named = BTreeSet::new();
    for place in places {
        let refuse = |status, what: &str| Failure::new(status, format!("{place}: {what}"));
        let device = mounting::device_at(Path::new(place))
            .map_err(|error| refuse(error.raw_os_error().unwrap_or(5), &error.to_string()))?;
        match mounts.iter().find(|mount| mount.device == device) {
            Some(mount) if may_upgrade(mount) => named.insert(device),
            Some(_) => return Err(refuse(1, "only root and the user who has mounted it can upgrade it")),
            None => {
                return Err(refuse(22, "no mount of dfuse is there; findmnt --types fuse.dfuse lists them"));
            }
        };
    }
    mounts.retain(|mount| if places.is_empty() { may_upgrade(mount) } else { named.contains(&mount.device) });
    Ok(mounts)
}

fn upgrade_each(mounts: Vec<Mounted>) -> io::Result<Vec<Row>> {
    let sockets = fs::read("/proc/net/unix")?;
    let sockets = String::from_utf8_lossy(&sockets);
    let names = BTreeSet::from_iter(sockets.lines().filter_map(|line| Some(line.split_once(" @")?.1)));
    let (left, rows) = (Mutex::new(mounts.into_iter()), Mutex::new(Vec::new()));
    let slow_users = Mutex::new(BTreeSet::new());
    let next = || left.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || {
        while let Some(mount) = next() {
            let (begun, slow) =
                (Instant::now(), || slow_users.lock().unwrap_or_else(PoisonError::into_inner));
            let is_passed_over = mount.user != geteuid().as_raw() && slow().contains(&mount.user);
            let result = match is_passed_over {
                true => Verdict::Failed { reason: "another mount of its user has not answered".to_owned() },
                false => verdict(&mount, &names),
            };
            if matches!(result, Verdict::Failed { .. }) && begun.elapsed() >= CONNECTING_MAX {
                slow().insert(mount.user);
            }
            let row =
                Row { mountpoint: mount.place.display().to_string(), container: mount.container, result };
            rows.lock().unwrap_or_else(PoisonError::into_inner).push(row);
        }
    };
    thread::scope(|scope| (0..MOUNTS_AT_ONCE).for_each(|_| drop(scope.spawn(work))));
    let mut rows = rows.into_inner().unwrap_or_else(PoisonError::into_inner);
    rows.sort_by(|one, other| one.mountpoint.cmp(&other.mountpoint));
    Ok(rows)
}

/// `names` are those of all abstract sockets.
fn verdict(mount: &Mounted, names: &BTreeSet<&str>) -> Verdict {
    let reason = match ask(mount, names) {
        Ok(Some(Outcome::Upgraded { from, to, program, pid, paused_ms })) => {
            return Verdict::Upgraded { from, to, program, pid, paused_ms };
        }
        Ok(Some(Outcome::Failed { reason })) => reason,
        Ok(None) => return Verdict::LeftAlone { reason: NO_KEEPER.to_owned() },
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            "its dfuse is stopped or busy; try again".to_owned()
        }
        Ok(Some(Outcome::Begun)) | Err(_) => "the mount has ended".to_owned(),
    };
    Verdict::Failed { reason }
}

/// `None`: it has no keeper.
fn ask(mount: &Mounted, names: &BTreeSet<&str>) -> io::Result<Option<Outcome>> {
    let Some(keeper) = connect(mount, names)? else { return Ok(None) };
    let hear = |time| {
        sockopt::set_socket_timeout(&keeper, sockopt::Timeout::Recv, Some(time))?;
        match keeper.receive()? {
            Heard::Message(outcome, _) => Ok(Some(outcome)),
            Heard::Unknown | Heard::End => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
        }
    };
    keeper.send(&Request::Upgrade, &[])?;
    hear(BEGINNING_MAX).and_then(|_| hear(ANSWER_MAX))
}

/// Passes over the sockets of strangers. It waits only if no other socket is the keeper's, and a queue is full.
fn connect(mount: &Mounted, names: &BTreeSet<&str>) -> io::Result<Option<Link>> {
    let (prefix, deadline) = (link::name_prefix(&mount.device), Instant::now() + CONNECTING_MAX);
    while Instant::now() < deadline {
        let mut is_full = false;
        for name in names.range(prefix.as_str()..).take_while(|name| name.starts_with(&prefix)) {
            let keeper = Link(link::socket(SocketFlags::NONBLOCK)?);
            let connected = SocketAddrUnix::new_abstract_name(name.as_bytes())
                .and_then(|name| net::connect(&keeper, &name));
            is_full |= connected == Err(Errno::AGAIN);
            let peer = connected.and_then(|()| peer_credentials(&keeper));
            if peer.is_ok_and(|peer| peer.uid == 0 || peer.uid == mount.user) {
                rustix::io::ioctl_fionbio(&keeper, false)?;
                return Ok(Some(keeper));
            }
        }
        if !is_full {
            return Ok(None);
        }
        thread::sleep(Duration::from_millis(1));
    }
    Err(io::ErrorKind::WouldBlock.into())
}
