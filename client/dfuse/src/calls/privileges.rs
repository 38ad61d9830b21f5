//! A program that is changed loses its privileges: set-ID bits and file capabilities.
//!
//! The mount removes them, and so spares the kernel a request before each write (`HANDLE_KILLPRIV_V2`).

use daos::{
    FsError,
    fs::{Changes, Presence},
};

use crate::{
    calls::Call,
    errors::Refused,
    state::{
        callers,
        nodes::{Access, Entry},
        tree::Tree,
    },
};

pub const CAPABILITY: &[u8] = b"security.capability";
pub const SETGID: u32 = 0o2000;
const SETUID: u32 = 0o4000;
const GROUP_RUNS: u32 = 0o0010;

/// The permissions without the bits that give a program other IDs; `None` if there are none.
///
/// A file that its group cannot run keeps its group's bit if the caller could have set that.
pub fn without_set_ids(call: &Call, Access { permissions, gid, .. }: Access) -> Option<u32> {
    let caller = call.header();
    let could_set = || caller.uid == 0 || caller.gid == gid || callers::is_in_group(caller.pid, gid);
    let bits =
        if permissions & (SETGID | GROUP_RUNS) == SETGID && could_set() { SETUID } else { SETUID | SETGID };
    (permissions & bits != 0).then_some(permissions & !bits)
}

/// Removes capabilities before a write, and the set-ID bits too if the writer has no right to keep them.
pub async fn remove(tree: &Tree, call: &Call, entry: &Entry, with_set_ids: bool) -> Result<(), Refused> {
    let permissions = with_set_ids.then(|| without_set_ids(call, entry.access.get())).flatten();
    if permissions.is_none() && entry.lacks_capability.get() {
        return Ok(());
    }
    Box::pin(change(tree, entry, permissions)).await
}

async fn change(tree: &Tree, entry: &Entry, permissions: Option<u32>) -> Result<(), Refused> {
    let (fs, node) = (&entry.view.fs, entry.node());
    if !entry.lacks_capability.get() && fs.xattrs(&node).await?.contains_key(CAPABILITY) {
        let mut changes = Changes::default();
        changes.xattrs.push((CAPABILITY.to_vec(), None, Presence::Any));
        match fs.change(&node, changes).await {
            // A concurrent write was faster.
            Ok(_) | Err(FsError::NoAttribute(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    entry.lacks_capability.set(true);
    if permissions.is_some() {
        let mut changes = Changes::default();
        changes.permissions = permissions;
        entry.access.set(Access::of(&fs.change(&node, changes).await?.inode));
        tree.invalidator.drop_attributes(entry.number).await;
    }
    Ok(())
}
