//! Making files, folders, symbolic links and special files, and what they inherit from their folder.

use std::rc::Rc;

use daos::{
    FsError,
    fs::{Attributes, Changes, Kind, NewEntry, acl, mount::Seen},
};
use daos_xstream::{Time, both};
use rustix::fs::OFlags;
use zerocopy::IntoBytes;

use crate::{
    calls::{Call, files, flags, names::sync_if_wanted, quotas},
    errors::{EINVAL, EPERM, ESTALE, Refused},
    fuse::abi::{CreateIn, MkdirIn, MknodIn, opcode},
    process::arguments::FOR_EVER,
    state::{
        answers::{
            Opened, Outcome, Reply, {self},
        },
        nodes::{Access, Entry},
        session::Node,
        tree::Tree,
    },
};

/// What the caller makes in `parent`, with what it inherits there: a group, a default ACL in place of the umask, and flags.
async fn new_entry(
    tree: &Tree,
    call: &Call,
    parent: &Entry,
    kind: Kind,
    mode: u32,
    umask: u32,
) -> Result<NewEntry, Refused> {
    let (fs, node) = (&parent.view.fs, parent.node());
    let (folder, xattrs) = match both(fs.stat(&node), fs.xattrs(&node)).await {
        // Another mount has moved the folder. A program that is in there can still work.
        (Err(FsError::NotFound(_)), _) | (_, Err(FsError::NotFound(_))) => {
            (parent.access.get(), Default::default())
        }
        (folder, xattrs) => (Access::of(&folder?.inode), xattrs?),
    };
    parent.access.set(folder);
    if flags::is_immutable(parent) {
        return Err(EPERM);
    }
    let mut new = NewEntry::new(kind, Attributes::new(mode & 0o7777, call.header().uid, call.header().gid));
    new.inherit((folder.permissions, folder.gid, folder.file_flags), xattrs.get(acl::DEFAULT), umask);
    quotas::check_new(tree, parent, &new).await?;
    Ok(new)
}

/// `mkdir`, `mknod` and `symlink`.
pub async fn make(tree: &Tree, call: &Call) -> Outcome {
    let (parent, mut arguments) = (tree.nodes.changeable(call.node())?, call.arguments());
    let (kind, MknodIn { mode, rdev, umask, .. }) = match call.header().opcode {
        opcode::MKDIR => {
            let MkdirIn { mode, umask } = arguments.take()?;
            (Kind::Directory, MknodIn { mode, umask, ..MknodIn::default() })
        }
        opcode::SYMLINK => (Kind::Symlink, MknodIn { mode: 0o777, ..MknodIn::default() }),
        _ => {
            let asked: MknodIn = arguments.take()?;
            (Kind::of_mode(asked.mode).ok_or(EINVAL)?, asked)
        }
    };
    let (name, mut new) = (arguments.name()?, new_entry(tree, call, &parent, kind, mode, umask).await?);
    match kind {
        Kind::Symlink => new.target = arguments.name()?.to_vec(),
        Kind::CharDevice | Kind::BlockDevice => new.device = rdev.into(),
        _ => {}
    }
    let (node, seen, until) = parent.view.fs.make(&parent.node(), name, new).await?;
    sync_if_wanted(&parent).await?;
    let entry = tree.nodes.found(&parent.view, node, &seen.inode, Some((parent.number, name.to_vec())));
    Ok(Reply::entry(&answers::named(tree, &entry, &seen, until)))
}

/// `open` with `O_CREAT`, of a name that the kernel takes to be free.
pub async fn create(tree: &Tree, call: &Call) -> Outcome {
    tree.retries.judge(call.header().pid, create_or_open(tree, call).await)
}

async fn create_or_open(tree: &Tree, call: &Call) -> Outcome {
    let (parent, mut arguments) = (tree.nodes.changeable(call.node())?, call.arguments());
    let (asked, name): (CreateIn, _) = (arguments.take()?, arguments.name()?);
    let (fs, flags) = (&parent.view.fs, OFlags::from_bits_retain(asked.flags));
    // The size of a file that was there already.
    let ((node, seen, until), old_size) = loop {
        let new = new_entry(tree, call, &parent, Kind::File, asked.mode, asked.umask).await?;
        match fs.create(&parent.node(), name, new).await {
            Err(FsError::Exists(_)) if !flags.contains(OFlags::EXCL) => {
                if let Some((opened, size)) = Box::pin(open_instead(call, &parent, name, flags)).await? {
                    break (opened, Some(size));
                }
            }
            made => break (made?, None),
        }
    };
    if let Err(error) = sync_if_wanted(&parent).await {
        let _ = Box::pin(fs.close(&node)).await;
        return Err(error.into());
    }
    let entry = tree.nodes.found(&parent.view, node, &seen.inode, Some((parent.number, name.to_vec())));
    entry.lacks_capability.set(old_size.is_none());
    if let Some(size) = old_size.filter(|size| *size > seen.inode.size) {
        entry.regrowth.note_cut(size, tree.now());
    }
    Ok(created(tree, call, entry, (&seen, Some(until)), flags).await)
}

/// Opens the file that another mount has just made; `None` if that has gone again. The kernel takes it to be new, and does not check
/// the caller's permissions. So only the caller's own files are opened here; for others the kernel looks again.
///
/// Also returns the size that the file had.
async fn open_instead(
    call: &Call,
    parent: &Entry,
    name: &[u8],
    flags: OFlags,
) -> Result<Option<((Node, Seen, Time), u64)>, Refused> {
    let fs = &parent.view.fs;
    let (Some((node, seen)), until) = fs.lookup(&parent.node(), name).await? else { return Ok(None) };
    let reads = if flags.contains(OFlags::WRONLY) { 0 } else { 0o400 };
    let needed =
        reads | if flags.intersects(OFlags::WRONLY | OFlags::RDWR | OFlags::TRUNC) { 0o200 } else { 0 };
    let access = Access::of(&seen.inode);
    let is_own = access.uid == call.header().uid && access.permissions & needed == needed;
    if seen.inode.kind() != Kind::File || !is_own || flags::unless_protected(access).is_err() {
        return Err(ESTALE);
    }
    let mut seen = match fs.open(&node).await {
        Err(FsError::NotFound(_)) => return Ok(None),
        opened => opened?,
    };
    let size = seen.inode.size;
    if flags.contains(OFlags::TRUNC) {
        let mut changes = Changes::default();
        changes.size = Some(0);
        seen = match fs.change(&node, changes).await {
            Ok(seen) => seen,
            Err(error) => {
                let _ = fs.close(&node).await;
                return Err(error.into());
            }
        };
    }
    Ok(Some(((node, seen, until), size)))
}

/// `open` with `O_TMPFILE`.
pub async fn create_unnamed(tree: &Tree, call: &Call) -> Outcome {
    let (parent, asked): (_, CreateIn) = (tree.nodes.changeable(call.node())?, call.arguments().take()?);
    let new = new_entry(tree, call, &parent, Kind::File, asked.mode, asked.umask).await?;
    let (node, seen) = parent.view.fs.create_unnamed(&parent.node(), new).await?;
    let entry = tree.nodes.found(&parent.view, node, &seen.inode, None);
    entry.lacks_capability.set(true);
    Ok(created(tree, call, entry, (&seen, None), OFlags::from_bits_retain(asked.flags)).await)
}

/// `until` is how long its name is vouched for, if it has one.
async fn created(
    tree: &Tree,
    call: &Call,
    entry: Rc<Entry>,
    (seen, until): (&Seen, Option<Time>),
    flags: OFlags,
) -> Reply {
    let opened = files::begin(tree, call, &entry, seen, flags).await;
    let mut named = answers::named(tree, &entry, seen, until.unwrap_or(Time(0)));
    if until.is_none() {
        // No path leads to this dentry. But overlayfs of Linux 6.1 keeps it, and would have its made-up name looked up.
        named.entry_valid = FOR_EVER.as_secs();
    }
    Reply {
        data: None,
        body: [named.as_bytes(), opened.as_bytes()].concat().into(),
        lookups: vec![entry.number],
        opened: Some(Opened::File(opened.handle)),
    }
}
