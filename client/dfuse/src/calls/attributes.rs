//! `stat`, `chmod`, `chown`, `truncate`, `utimensat` and their like.

use std::{rc::Rc, time::Duration};

use daos::{
    FsError,
    fs::{Changes, Kind, Timestamp, mount::Seen},
};
use daos_xstream::{Class, Clock, Env, spawn_joined, timeout};

use crate::{
    calls::{Call, exports, flags, past, privileges, quotas},
    errors::{EACCES, EINVAL, EIO, EPERM, ESTALE, Refused, stale_if_gone},
    fuse::abi::{Attr, GETATTR_FH, GetattrIn, SetattrIn, opcode, valid},
    state::{
        answers::{
            Outcome, Reply, {self},
        },
        callers::{
            Naming, {self},
        },
        nodes::{Access, Entry, ROOT, SNAPSHOTS},
        pages,
        tree::Tree,
    },
};

/// How long a look at the root waits for an engine.
pub const ROOT_PATIENCE: Duration = Duration::from_secs(1);

pub async fn get(tree: &Tree, call: &Call) -> Outcome {
    let asked: GetattrIn = call.arguments().take()?;
    if call.node() == SNAPSHOTS {
        return Ok(Reply::of(&past::attributes(tree).await?));
    }
    let is_for_read = asked.flags & GETATTR_FH != 0;
    let entry = tree.nodes.get(call.node()).map_err(|refused| if is_for_read { EIO } else { refused })?;
    let size_max = entry.pages.size.max(tree.now());
    let seen = match entry.number {
        ROOT => stat_root(tree, &entry).await?,
        _ => match on_file_or_successor(tree, call, &entry, async || entry.view.fs.stat(&entry.node()).await)
            .await
        {
            // A program has it open, and this mount has removed it.
            Err(ESTALE) if entry.kind == Kind::Directory && entry.place().is_none() => {
                return Ok(Reply::of(&answers::attr_out(
                    Attr { nlink: 0, ..entry.told.get() },
                    Duration::ZERO,
                )));
            }
            seen => seen?,
        },
    };
    // The kernel's pages may come from a later open.
    if let Some(file) = is_for_read.then(|| tree.files.get(asked.handle).ok()).flatten() {
        file.check_version(file.fs().version_of(&seen))?;
    }
    Ok(Reply::of(&match is_for_read {
        true => pages::attributes_for_read(tree, &entry, asked.handle, &seen, size_max).await?,
        false => answers::attributes(tree, &entry, &seen),
    }))
}

/// While no engine answers, the root is as it was. So systemd, which looks at mount points, does not wait for an engine that it is
/// about to start.
pub async fn stat_root(tree: &Tree, root: &Rc<Entry>) -> Result<Seen, Refused> {
    let (root, known) = (root.clone(), tree.root_seen.borrow().clone());
    let stat = async move { root.view.stat_root().await };
    let seen = match known {
        None => stat.await?,
        Some(known) => {
            let stat = spawn_joined(tree.env.scheduler(), Class::Foreground, "stat of the root", stat);
            match timeout(tree.env.clock(), tree.now() + ROOT_PATIENCE, stat).await {
                Ok(Ok(seen)) => seen?,
                _ => return Ok(known),
            }
        }
    };
    tree.root_seen.replace(Some(seen.clone()));
    Ok(seen)
}

/// Runs `work` on a node. If another mount has replaced the file since the kernel looked it up, runs it on the file that has the name
/// now. The kernel would follow the path again only once, and a name that is replaced all the time must never seem absent.
///
/// The NFS server and `open_by_handle_at` name a file by its handle, and must never get another one. A caller that the mount
/// cannot see may be one of them, so it gets `ESTALE`, and the kernel follows its path again if it has one.
pub async fn on_file_or_successor<T>(
    tree: &Tree,
    call: &Call,
    entry: &Entry,
    work: impl AsyncFn() -> Result<T, FsError>,
) -> Result<T, Refused> {
    const ATTEMPTS: usize = 16;
    let naming = || Box::pin(callers::naming(tree.env.clock(), call.header().pid));
    let may_use_descriptor = call.header().opcode != opcode::OPEN && entry.opens.get() > 0;
    for _ in 0..ATTEMPTS {
        if entry.is_stand_in() {
            match naming().await {
                Naming::Path => {}
                Naming::Unknown if may_use_descriptor => {}
                Naming::Handle | Naming::Unknown => break,
            }
        }
        match work().await {
            Err(FsError::NotFound(_)) => match naming().await {
                Naming::Path => Box::pin(take_successor(tree, entry)).await?,
                Naming::Handle => Box::pin(exports::follow_move(tree, entry.number)).await?,
                Naming::Unknown => break,
            },
            done => return Ok(done?),
        }
    }
    Err(ESTALE)
}

async fn take_successor(tree: &Tree, entry: &Entry) -> Result<(), Refused> {
    let gone = entry.node().object();
    let (parent, name) = entry.place().filter(|_| entry.kind == Kind::File).ok_or(ESTALE)?;
    let parent = tree.nodes.get(parent)?;
    let (found, _) = entry.view.fs.lookup(&parent.node(), &name).await.map_err(stale_if_gone)?;
    let (node, seen) = found.ok_or(ESTALE)?;
    // The kernel has checked the caller's permissions against the old file.
    if seen.inode.kind() != Kind::File || Access::of(&seen.inode) != entry.access.get() {
        return Err(ESTALE);
    }
    match entry.opens.get() {
        0 => tree.nodes.stand_in(entry, node),
        // A concurrent call has taken a successor, and opened it.
        _ if entry.node().object() != gone => {}
        _ => return Err(ESTALE),
    }
    Ok(())
}

/// The time of day.
pub fn now(tree: &Tree) -> Timestamp {
    let wall = tree.env.clock().wall().0;
    Timestamp { seconds: (wall / 1_000_000_000) as i64, nanoseconds: (wall % 1_000_000_000) as u32 }
}

pub async fn set(tree: &Tree, call: &Call) -> Outcome {
    let asked: SetattrIn = call.arguments().take()?;
    let entry = tree.nodes.changeable(call.node())?;
    let has = |bit: u32| asked.valid & bit != 0;
    let sets_time = |time, to_now| has(time) && !has(to_now);
    let only_touches = !has(valid::MODE | valid::UID | valid::GID | valid::SIZE)
        && !sets_time(valid::ATIME, valid::ATIME_NOW)
        && !sets_time(valid::MTIME, valid::MTIME_NOW);
    if flags::is_immutable(&entry) || flags::is_append_only(&entry) && !only_touches {
        return Err(EPERM);
    }
    // The kernel's own "now" is up to a tick old, and could lie before the file's last change.
    let now = now(tree);
    let time =
        |to_now, seconds, nanoseconds| if has(to_now) { now } else { Timestamp { seconds, nanoseconds } };
    let mut changes = Changes::default();
    changes.permissions = has(valid::MODE).then_some(asked.mode & 0o7777);
    changes.uid = has(valid::UID).then_some(asked.uid);
    changes.gid = has(valid::GID).then_some(asked.gid);
    changes.size = has(valid::SIZE).then_some(asked.size);
    changes.accessed = has(valid::ATIME).then(|| time(valid::ATIME_NOW, asked.atime, asked.atimensec));
    changes.modified = has(valid::MTIME).then(|| time(valid::MTIME_NOW, asked.mtime, asked.mtimensec));
    if has(valid::KILL_SUIDGID) && changes.permissions.is_none() {
        changes.permissions = privileges::without_set_ids(call, entry.access.get());
    }
    if has(valid::GID) {
        quotas::check_group(tree, call, &entry, asked.gid).await?;
    }
    if has(valid::SIZE) {
        quotas::check_resize(tree, &entry, asked.size).await?;
        entry.pages.distrust();
    }
    let change = async || entry.view.fs.change(&entry.node(), changes.clone()).await;
    let seen = on_file_or_successor(tree, call, &entry, change).await?;
    if has(valid::SIZE) {
        entry.pages.size.note_set(seen.inode.size);
        if entry.pages.may_be_mapped() {
            tree.originals.note_zeroed(entry.number, seen.inode.size..u64::MAX);
        }
    }
    if entry.number == ROOT {
        tree.root_seen.replace(Some(seen.clone()));
    }
    Ok(Reply::of(&answers::attributes(tree, &entry, &seen)))
}

pub async fn readlink(tree: &Tree, call: &Call) -> Outcome {
    let entry = tree.nodes.get(call.node())?;
    let seen = entry.view.fs.stat(&entry.node()).await.map_err(stale_if_gone)?;
    Ok(Reply::bytes(seen.inode.link.ok_or(EINVAL)?))
}

/// `access`. The kernel asks only on a mount that is for root alone; on others it checks permissions itself.
pub async fn access(tree: &Tree, call: &Call) -> Outcome {
    const EXECUTE: u32 = 1;
    const WRITE: u32 = 2;
    let mask: u32 = call.arguments().take()?;
    if call.node() != SNAPSHOTS {
        let entry = tree.nodes.get(call.node())?;
        if mask & WRITE != 0 && flags::is_immutable(&entry) {
            return Err(EPERM);
        }
        if mask & EXECUTE != 0 && entry.kind != Kind::Directory && entry.access.get().permissions & 0o111 == 0
        {
            return Err(EACCES);
        }
    }
    Ok(Reply::default())
}
