//! Counts each call, refuses blocked callers, and tells administrators and `daos filesystem stats` and `log` what it has counted.
//!
//! # Invariant
//!
//! * A blocked caller can still close its files and give up its locks. Its refusals change nothing for other callers.

use std::{cell::Cell, cmp::Reverse, collections::BTreeMap, pin::Pin, rc::Rc};

use daos::{
    Rates,
    clients::{ClaimedPath, Reporter},
};
use daos_program::mount_usage::{CallStats, LOG, LogLine, STATS, Stats};
use daos_xstream::{Clock, Env, Time};
use linux_raw_sys::general::F_UNLCK;

use super::{Call, kernel::Kernel};
use crate::{
    errors::{EACCES, ENODATA, ENOENT, PARKED, Refused},
    fuse::abi::{TransferIn, WRITE_CACHE, opcode::*},
    state::{
        answers::Outcome,
        nodes::{ROOT, SNAPSHOTS},
        tree::Tree,
    },
};

/// So many engines fit into an extended attribute.
const ENGINES_MAX: usize = 400;
/// The most folders above each other that a path is followed through.
const DEPTH_MAX: usize = 128;

fn name_of(opcode: u32) -> &'static str {
    match opcode {
        LOOKUP => "lookup",
        GETATTR => "getattr",
        SETATTR => "setattr",
        READLINK => "readlink",
        SYMLINK => "symlink",
        MKNOD => "mknod",
        MKDIR => "mkdir",
        UNLINK => "unlink",
        RMDIR => "rmdir",
        RENAME => "rename",
        RENAME2 => "rename2",
        LINK => "link",
        OPEN => "open",
        READ => "read",
        WRITE => "write",
        STATFS => "statfs",
        RELEASE => "release",
        FSYNC => "fsync",
        SETXATTR => "setxattr",
        GETXATTR => "getxattr",
        LISTXATTR => "listxattr",
        REMOVEXATTR => "removexattr",
        FLUSH => "flush",
        OPENDIR => "opendir",
        READDIR => "readdir",
        READDIRPLUS => "readdirplus",
        RELEASEDIR => "releasedir",
        FSYNCDIR => "fsyncdir",
        GETLK => "getlk",
        SETLK => "setlk",
        SETLKW => "setlkw",
        ACCESS => "access",
        CREATE => "create",
        IOCTL => "ioctl",
        FALLOCATE => "fallocate",
        LSEEK => "lseek",
        SYNCFS => "syncfs",
        TMPFILE => "tmpfile",
        _ => "other",
    }
}

/// Does the work of a call, unless its caller is blocked.
pub async fn metered(tree: &Tree, call: &Call, work: Pin<&mut dyn Future<Output = Outcome>>) -> Outcome {
    let (begun, requests) = (tree.now(), Cell::new(0));
    let outcome = match tree.usage.reporter.has_blocks() && Box::pin(is_blocked(tree, call)).await {
        true => Err(EACCES),
        false => tree.client.caller().traffic().counting(&requests, work).await,
    };
    if !matches!(outcome, Err(PARKED)) {
        count(tree, call, &outcome, begun, requests.get());
    }
    outcome
}

async fn is_blocked(tree: &Tree, call: &Call) -> bool {
    let header = call.header();
    let is_exempt = match header.opcode {
        FLUSH | RELEASE | RELEASEDIR => true,
        // The kernel stores the mapped pages of all users in the name of root, and nobody would hear of a refusal.
        WRITE => {
            call.arguments().take().is_ok_and(|asked: TransferIn| asked.transfer_flags & WRITE_CACHE != 0)
        }
        // Handle, owner, first and last byte come before the type.
        SETLK | SETLKW => call.arguments().take().is_ok_and(|words: [u32; 9]| words[8] == F_UNLCK),
        // After an error the kernel would drop the name for all, with the mounts below it.
        LOOKUP => name(call).is_some_and(|name| tree.nodes.at(&(call.node(), name.to_vec())).is_some()),
        _ => false,
    };
    if is_exempt {
        return false;
    }
    let caller = tree.usage.jobs.caller(header.uid, header.pid, tree.now());
    caller.await_job(tree.env.clock()).await;
    tree.usage.reporter.block_of(&caller.name()).is_some()
}

/// The name in a folder that a call is about.
fn name(call: &Call) -> Option<&[u8]> {
    let mut arguments = call.arguments();
    let before = match call.header().opcode {
        LOOKUP | UNLINK | RMDIR | SYMLINK => 0,
        MKDIR | RENAME | LINK => 8,
        CREATE | MKNOD | RENAME2 => 16,
        _ => return None,
    };
    arguments.bytes(before).ok()?;
    arguments.name().ok()
}

/// The bytes of a file that a call has read, and those that it has written.
fn bytes(call: &Call, outcome: &Outcome) -> [u64; 2] {
    match (call.header().opcode, outcome) {
        (READ, Ok(reply)) => {
            let parts = reply.data.iter().flat_map(|data| &data.parts);
            [parts.chain([&reply.body]).map(|part| part.len() as u64).sum(), 0]
        }
        (WRITE, Ok(reply)) => {
            [0, reply.body.first_chunk().map_or(0, |size| u32::from_ne_bytes(*size).into())]
        }
        _ => [0; 2],
    }
}

fn count(tree: &Tree, call: &Call, outcome: &Outcome, begun: Time, requests: u64) {
    let (usage, header, now) = (&tree.usage, call.header(), tree.now());
    if header.opcode == GETXATTR && is_own_question(call) {
        return;
    }
    let ([read, written], refused) = (bytes(call, outcome), outcome.as_ref().err().copied());
    if let Some(totals) = usage.calls.borrow_mut().get_mut(header.opcode as usize) {
        totals.latency.add(begun, now);
        totals.errors += u64::from(refused.is_some_and(|refused| refused != ENOENT && refused != ENODATA));
        totals.bytes += read + written;
        totals.requests += requests;
    }
    let caller = || usage.jobs.caller(header.uid, header.pid, now).name();
    if requests + read + written > 0 {
        usage.reporter.charge(&caller(), &call.node(), Rates::new(requests, read, written));
    }
    usage.log.add(now, || LogLine {
        time_ms: tree.env.clock().wall().0 / 1_000_000,
        uid: header.uid,
        pid: header.pid,
        job: caller().job.clone(),
        call: name_of(header.opcode).to_owned(),
        path: ClaimedPath::end_of(&path_of(tree, call.node(), name(call))),
        errno: refused.map_or(0, Refused::number),
        bytes: read + written,
        requests,
        micros: now.since(begun).as_micros() as u64,
    });
}

/// Where a node was seen last, or a name in it. An ellipsis stands for what is not known.
fn path_of(tree: &Tree, mut node: u64, name: Option<&[u8]>) -> String {
    let mut names = Vec::from_iter(name.map(<[u8]>::to_vec));
    while names.len() < DEPTH_MAX
        && let Some((above, name)) = tree.nodes.get(node).ok().and_then(|entry| entry.place())
    {
        names.push(name);
        node = above;
    }
    names.reverse();
    let start = match node {
        ROOT => "",
        SNAPSHOTS => "/.snapshots",
        _ => "…",
    };
    format!("{start}/{}", String::from_utf8_lossy(&names.join(&b'/')))
}

fn is_own_question(call: &Call) -> bool {
    let mut arguments = call.arguments();
    arguments.take::<[u32; 2]>().is_ok() && arguments.name().is_ok_and(is_xattr)
}

/// Whether an extended attribute is one of those in which the mount tells of its calls.
pub fn is_xattr(name: &[u8]) -> bool {
    name == STATS.as_bytes() || name.starts_with(LOG.as_bytes())
}

/// Its value. The log names the files of all users, so it is for root and the mount's owner.
pub fn xattr(tree: &Tree, call: &Call, name: &[u8]) -> Result<Vec<u8>, Refused> {
    let value = match name.strip_prefix(LOG.as_bytes()) {
        _ if call.node() != ROOT => return Err(ENODATA),
        None => serde_json::to_vec(&stats(tree)),
        Some(_) if ![0, rustix::process::getuid().as_raw()].contains(&call.header().uid) => {
            return Err(EACCES);
        }
        Some(from) => {
            let from = str::from_utf8(from).ok().and_then(|from| from.parse().ok()).ok_or(ENODATA)?;
            serde_json::to_vec(&tree.usage.log.page(from, tree.now()))
        }
    };
    Ok(value.expect("they are plain data"))
}

fn stats(tree: &Tree) -> Stats {
    let named = |(opcode, totals): (u32, CallStats)| {
        (totals.latency.count > 0).then(|| (name_of(opcode).to_owned(), totals))
    };
    let calls = BTreeMap::from_iter((0..).zip(*tree.usage.calls.borrow()).filter_map(named));
    let mut engines = tree.client.caller().traffic().engines();
    engines.sort_by_key(|(_, latency)| Reverse(latency.sum_ns / latency.count.max(1)));
    let engines = engines.into_iter().take(ENGINES_MAX).collect();
    Stats { container: tree.settings.name(), clock_ns: tree.now().0, calls, engines }
}

/// Reports the busiest callers and files until the mount ends.
pub async fn report(kernel: Rc<Kernel>) {
    let (tree, clock) = (&kernel.tree, kernel.tree.env.clock());
    if tree.handovers > 0 {
        // After a failure administrators see the process of the last server.
        let _ = tree.session().pool.handle().describe().await;
    }
    while !kernel.has_ended() {
        let (session, path) = (tree.session(), |node: &u64| Some(path_of(tree, *node, None)));
        if !session.is_lost() {
            tree.usage.reporter.tick(session.container.objects().io(), &path).await;
        }
        drop(session);
        clock.sleep_until(clock.now() + Reporter::<u64>::TICK).await;
    }
}
