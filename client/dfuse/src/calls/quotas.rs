//! Quotas of users, groups and folders: the calls that they refuse, and the extended attributes that show sizes.

use std::{iter::successors, rc::Rc};

use daos::fs::{
    Kind, NewEntry,
    accounting::{Account, Exceeded, Resource},
};
use daos_program::usage::{
    QUOTA_XATTR, SIZE_XATTRS, {self},
};

use crate::{
    calls::Call,
    errors::{ENODATA, Refused},
    state::{
        callers,
        nodes::{Entry, ROOT},
        tree::Tree,
    },
};

/// Deeper paths are taken for a circle, which moves by other clients can make of what this mount knows.
const DEPTH_MAX: usize = 4096;

/// The accounts of an entry that is a folder, and of the folders above it, where it was seen last.
fn folders(tree: &Tree, entry: &Entry) -> Vec<Account> {
    let parent = |entry: &Entry| tree.nodes.get(entry.place()?.0).ok();
    let above = Vec::from_iter(successors(parent(entry), |entry| parent(entry)).take(DEPTH_MAX));
    let reaches_root = above.last().map_or(entry.number, |top| top.number) == ROOT;
    let hidden = if reaches_root { entry.view.above_root() } else { Vec::new() };
    let own = (entry.kind == Kind::Directory).then(|| entry.node().object());
    own.into_iter()
        .chain(above.iter().map(|one| one.node().object()))
        .chain(hidden)
        .map(Account::Folder)
        .collect()
}

fn check(
    tree: &Tree,
    exceeded: &Exceeded,
    (uid, gid): (u32, u32),
    entry: &Entry,
    resource: Resource,
) -> Result<(), Refused> {
    exceeded.check([Account::User(uid), Account::Group(gid)], resource)?;
    if exceeded.has_folders() {
        exceeded.check(folders(tree, entry), resource)?;
    }
    Ok(())
}

/// `None` if no limit is reached.
async fn exceeded(tree: &Tree) -> Option<Rc<Exceeded>> {
    Some(tree.session().watch.exceeded().await).filter(|exceeded| !exceeded.is_empty())
}

/// Refuses a change that makes a file reach up to `end`, if it grows by that and is at a quota.
pub async fn check_growth(tree: &Tree, file: &Entry, end: u64) -> Result<(), Refused> {
    check_end(tree, file, |_| end).await
}

/// The same for so many bytes at the end of the file.
pub async fn check_append(tree: &Tree, file: &Entry, length: u64) -> Result<(), Refused> {
    check_end(tree, file, |size| size.saturating_add(length)).await
}

/// The same for a new size. A file that gets shorter may [grow back](Regrowth).
pub async fn check_resize(tree: &Tree, file: &Entry, size: u64) -> Result<(), Refused> {
    if file.opens.get() == 0 {
        file.regrowth.expire(tree.now());
    }
    // Far from all limits, the size that the kernel has heard last saves a request.
    let seen = match exceeded(tree).await {
        Some(_) => Box::pin(file.view.fs.stat(&file.node())).await.ok(),
        None => None,
    };
    let before = seen.map_or(file.told.get().size, |seen| seen.inode.size);
    if size < before {
        file.regrowth.note_cut(before, tree.now());
    }
    check_growth(tree, file, size).await
}

/// `end` makes the end of the change from the size of the file.
async fn check_end(tree: &Tree, file: &Entry, end: impl Fn(u64) -> u64) -> Result<(), Refused> {
    let (Some(exceeded), access) = (exceeded(tree).await, file.access.get()) else { return Ok(()) };
    let linked = match exceeded.has_folders() && file.had_links.get() {
        // Limits are soft: a record that cannot be read refuses no write.
        true => file.view.files.folders_of_linked(file.node().object()).await.unwrap_or_default(),
        false => Vec::new(),
    };
    let check_for = |owner| {
        check(tree, &exceeded, owner, file, Resource::Bytes)?;
        Ok(exceeded.check(linked.iter().copied(), Resource::Bytes)?)
    };
    let as_known: Result<(), Refused> = check_for((access.uid, access.gid));
    if as_known.is_ok() {
        return Ok(());
    }
    // The change itself reports a file that has gone.
    match Box::pin(file.view.fs.stat(&file.node())).await {
        Ok(seen) if end(seen.inode.size) > seen.inode.size.max(file.regrowth.size.get()) => {
            check_for((seen.inode.uid, seen.inode.gid))
        }
        _ => Ok(()),
    }
}

/// Refuses a new entry in a folder.
pub async fn check_new(tree: &Tree, parent: &Entry, new: &NewEntry) -> Result<(), Refused> {
    let Some(exceeded) = exceeded(tree).await else { return Ok(()) };
    check(tree, &exceeded, (new.attributes.uid, new.attributes.gid), parent, Resource::Files)
}

/// Refuses a name in the folder `to` for what lies at `from`, if that brings it below a folder at its quota.
pub async fn check_arrival(tree: &Tree, from: &Entry, to: &Entry) -> Result<(), Refused> {
    let Some(exceeded) = exceeded(tree).await.filter(|exceeded| exceeded.has_folders()) else {
        return Ok(());
    };
    let (left, mut entered) = (folders(tree, from), folders(tree, to));
    // A file without a name comes from no folder, so each of these is new to it.
    entered.retain(|folder| !left.contains(folder));
    Ok(Resource::ALL
        .into_iter()
        .try_for_each(|resource| exceeded.check(entered.iter().copied(), resource))?)
}

/// Refuses to give an entry to a group at its quota. Root may.
pub async fn check_group(tree: &Tree, call: &Call, entry: &Entry, gid: u32) -> Result<(), Refused> {
    let is_checked = call.header().uid != 0 && gid != entry.access.get().gid;
    let Some(exceeded) = exceeded(tree).await.filter(|_| is_checked) else { return Ok(()) };
    Ok(Resource::ALL.into_iter().try_for_each(|resource| exceeded.check([Account::Group(gid)], resource))?)
}

/// Whether this is one of the attributes here. No listing has them, so `cp` and `rsync` do not copy them.
pub fn is_xattr(name: &[u8]) -> bool {
    SIZE_XATTRS.iter().chain([&QUOTA_XATTR]).any(|own| own.as_bytes() == name)
}

/// The value of one.
pub async fn xattr(tree: &Tree, call: &Call, name: &[u8]) -> Result<Vec<u8>, Refused> {
    let entry = tree.nodes.get(call.node()).map_err(|_| ENODATA)?;
    let files = &entry.view.files;
    let Some(index) = SIZE_XATTRS.iter().position(|own| own.as_bytes() == name) else {
        let (header, session) = (call.header(), tree.session());
        let groups = [header.gid].into_iter().chain(callers::groups(header.pid));
        let accounts = usage::accounts_of(header.uid, groups, folders(tree, &entry));
        let quotas = files.quotas_of(&accounts).await?;
        let report =
            usage::report(tree.settings.container_name(), (&session.container, files), usage::own(quotas))
                .await?;
        return Ok(serde_json::to_vec(&report).expect("plain data"));
    };
    if entry.kind != Kind::Directory {
        return Err(ENODATA);
    }
    let numbers = usage::size_numbers(files, entry.node().object()).await?.ok_or(ENODATA)?;
    Ok(numbers[index].to_string().into_bytes())
}
