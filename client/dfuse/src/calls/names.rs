//! Finding, adding, moving and removing the names of existing nodes.

use daos::{
    FsError,
    fs::{Attributes, RenameMode},
};
use daos_xstream::{Clock, Env, Time};
use rustix::fs::RenameFlags;

use crate::{
    calls::{Call, exports, flags, past, quotas},
    errors::{EINVAL, EPERM, EROFS, EXDEV, Refused},
    fuse::abi::{AttrOut, opcode},
    state::{
        answers::{
            Outcome, Reply, {self},
        },
        callers,
        nodes::{Access, Entry, SNAPSHOTS},
        tree::Tree,
    },
};

pub async fn lookup(tree: &Tree, call: &Call) -> Outcome {
    let name = call.arguments().name()?;
    if matches!(name, b"." | b"..") {
        return Box::pin(exports::lookup(tree, call, name)).await;
    }
    if call.node() == SNAPSHOTS || past::is_folder(tree, call.node(), name) {
        return Box::pin(lookup_past(tree, call.node(), name)).await;
    }
    let parent = tree.nodes.get(call.node())?;
    let (mut found, mut until) = parent.view.fs.lookup(&parent.node(), name).await?;
    if let Some(moved) = found.as_ref().and_then(|(node, _)| tree.nodes.moved_folder(&parent, node)) {
        // The kernel moves a folder's old name here under a lock that a rename holds already. That rename would fail with ESTALE.
        if Box::pin(callers::is_renaming(tree.env.clock(), call.header().pid)).await {
            tree.nodes.retire(&moved, (parent.number, name.to_vec()));
        }
        (found, until) = parent.view.fs.lookup(&parent.node(), name).await?;
    }
    let Some((node, seen)) = found else {
        let valid = answers::believed(tree, &parent, until);
        return Ok(Reply::of(&answers::entry_out(0, valid, AttrOut::default())));
    };
    let entry = tree.nodes.found(&parent.view, node, &seen.inode, Some((parent.number, name.to_vec())));
    Ok(Reply::entry(&answers::named(tree, &entry, &seen, until)))
}

async fn lookup_past(tree: &Tree, parent: u64, name: &[u8]) -> Outcome {
    if parent == SNAPSHOTS { past::lookup(tree, name).await } else { past::entry(tree).await }
}

pub async fn link(tree: &Tree, call: &Call) -> Outcome {
    let mut arguments = call.arguments();
    let (file, name) = (tree.nodes.get(arguments.take()?)?, arguments.name()?);
    let parent = tree.nodes.changeable(call.node())?;
    if file.view.epoch.is_some() {
        return Err(EXDEV);
    }
    if flags::is_immutable(&parent) {
        return Err(EPERM);
    }
    flags::unless_protected(file.access.get())?;
    quotas::check_arrival(tree, &file, &parent).await?;
    let (seen, until) = parent.view.fs.link(&file.node(), &parent.node(), name).await?;
    sync_if_wanted(&parent).await?;
    let entry =
        tree.nodes.found(&parent.view, file.node(), &seen.inode, Some((parent.number, name.to_vec())));
    Ok(Reply::entry(&answers::named(tree, &entry, &seen, until)))
}

/// `unlink` and `rmdir`.
pub async fn remove(tree: &Tree, call: &Call) -> Outcome {
    let (parent, name) = (tree.nodes.changeable(call.node())?, call.arguments().name()?);
    unless_kept(tree, &parent, name).await?;
    let removed = tree.nodes.at(&(parent.number, name.to_vec()));
    match call.header().opcode {
        opcode::RMDIR => parent.view.fs.rmdir(&parent.node(), name).await?,
        _ => parent.view.fs.unlink(&parent.node(), name).await?,
    }
    removed.inspect(|removed| tree.nodes.set_place(removed, None));
    sync_if_wanted(&parent).await?;
    Ok(Reply::default())
}

pub async fn rename(tree: &Tree, call: &Call) -> Outcome {
    let mut arguments = call.arguments();
    let (from, to) = (tree.nodes.changeable(call.node())?, tree.nodes.changeable(arguments.take()?)?);
    let [bits, _]: [u32; 2] =
        if call.header().opcode == opcode::RENAME2 { arguments.take()? } else { [0; 2] };
    let (name, new_name, asked) = (arguments.name()?, arguments.name()?, RenameFlags::from_bits_retain(bits));
    let mode = match asked - RenameFlags::WHITEOUT {
        RenameFlags::NOREPLACE => RenameMode::NoReplace,
        RenameFlags::EXCHANGE => RenameMode::Exchange,
        other if other.is_empty() => RenameMode::Replace,
        _ => return Err(EINVAL),
    };
    let header = call.header();
    let whiteout = asked.contains(RenameFlags::WHITEOUT).then(|| Attributes::new(0, header.uid, header.gid));
    if flags::is_immutable(&to) {
        return Err(EPERM);
    }
    unless_kept(tree, &from, name).await?;
    unless_kept(tree, &to, new_name).await?;
    if from.number != to.number {
        quotas::check_arrival(tree, &from, &to).await?;
        if mode == RenameMode::Exchange {
            quotas::check_arrival(tree, &to, &from).await?;
        }
    }
    let (old, new) = ((from.number, name.to_vec()), (to.number, new_name.to_vec()));
    let (moved, other) = (tree.nodes.at(&old), tree.nodes.at(&new));
    from.view.fs.rename((&from.node(), name), (&to.node(), new_name), mode, whiteout).await?;
    let exchanges = asked.contains(RenameFlags::EXCHANGE);
    other.as_ref().inspect(|other| tree.nodes.set_place(other, exchanges.then_some(old)));
    moved.as_ref().inspect(|moved| tree.nodes.set_place(moved, Some(new)));
    sync_if_wanted(if flags::is_synchronous(&from) { &from } else { &to }).await?;
    outlast_old_name(tree, moved.as_deref(), &to, new_name).await;
    if exchanges {
        outlast_old_name(tree, other.as_deref(), &from, name).await;
    }
    Ok(Reply::default())
}

/// The kernel moves a name with its time-out. Waits that out, unless the library vouches as long for the new name.
async fn outlast_old_name(tree: &Tree, moved: Option<&Entry>, parent: &Entry, name: &[u8]) {
    let believed_until = moved.map_or(Time(0), |moved| moved.named_until.get());
    if believed_until <= tree.now() || !tree.settings.believed.is_zero() {
        return;
    }
    let vouched_until = parent.view.fs.lookup(&parent.node(), name).await.map_or(Time(0), |(_, until)| until);
    if vouched_until < believed_until {
        tree.env.clock().sleep_until(believed_until).await;
    }
}

/// Refuses if there is such a name, and it must not be removed.
async fn unless_kept(tree: &Tree, parent: &Entry, name: &[u8]) -> Result<(), Refused> {
    if past::is_folder(tree, parent.number, name) {
        return Err(EROFS);
    }
    // The kernel has just looked it up, but only one name of each node is remembered.
    let access = match tree.nodes.at(&(parent.number, name.to_vec())) {
        Some(entry) => entry.access.get(),
        None => match Box::pin(parent.view.fs.lookup(&parent.node(), name)).await? {
            (Some((_, seen)), _) => Access::of(&seen.inode),
            (None, _) => return Ok(()),
        },
    };
    flags::unless_protected(parent.access.get()).and(flags::unless_protected(access))
}

/// Stores a change of a folder whose flags ask for that.
pub async fn sync_if_wanted(folder: &Entry) -> Result<(), FsError> {
    if flags::is_synchronous(folder) { Box::pin(folder.view.fs.sync_all()).await } else { Ok(()) }
}
