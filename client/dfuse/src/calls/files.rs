//! Opening and closing files.

use std::rc::Rc;

use daos::fs::mount::Seen;
use daos_xstream::Env;
use rustix::fs::OFlags;

use crate::{
    calls::{Call, access_times, attributes::on_file_or_successor, flags, locks, past},
    errors::{EIO, EPERM, EROFS, ESTALE, Refused},
    fuse::abi::{FOPEN_NOFLUSH, FlushIn, OpenOut, feature},
    process::arguments::AccessTimes,
    state::{
        answers::{Opened, Outcome, Reply},
        callers::{
            Naming, {self},
        },
        files::OpenFile,
        nodes::{Access, Entry},
        pages,
        tree::Tree,
    },
};

fn writes(flags: OFlags) -> bool {
    flags.intersects(OFlags::WRONLY | OFlags::RDWR)
}

pub async fn open(tree: &Tree, call: &Call) -> Outcome {
    match open_once(tree, call).await {
        // The file was there, and its moment has expired.
        Err(ESTALE) if tree.nodes.get(call.node()).is_ok_and(|entry| entry.view.epoch.is_some()) => {
            Err(ESTALE)
        }
        // A handle has no path that could be absent.
        Err(ESTALE)
            if Box::pin(callers::naming(tree.env.clock(), call.header().pid)).await != Naming::Path =>
        {
            Err(ESTALE)
        }
        opened => tree.retries.judge(call.header().pid, opened),
    }
}

async fn open_once(tree: &Tree, call: &Call) -> Outcome {
    let (entry, flags) = (tree.nodes.get(call.node())?, OFlags::from_bits_retain(call.arguments().take()?));
    let fs = &entry.view.fs;
    if writes(flags) && entry.view.is_read_only {
        return Err(EROFS);
    }
    past::check_owner(tree, call, &entry).await?;
    let open = async || {
        let node = entry.node();
        fs.open(&node).await.map(|seen| (node, seen))
    };
    let (node, seen) = on_file_or_successor(tree, call, &entry, open).await?;
    if tree.settings.access_times != AccessTimes::Never {
        Box::pin(access_times::note_open(tree, &entry, &seen.inode, flags)).await;
    }
    entry.access.set(Access::of(&seen.inode));
    let is_forbidden =
        flags::is_immutable(&entry) || flags::is_append_only(&entry) && !flags.contains(OFlags::APPEND);
    // A concurrent call may have found the file gone, and taken its successor. Nothing waits between this look and `begin`.
    let is_replaced = node.object() != entry.node().object();
    if is_replaced || writes(flags) && is_forbidden {
        let _ = Box::pin(fs.close(&node)).await;
        return Err(if is_replaced { ESTALE } else { EPERM });
    }
    if writes(flags) {
        // Another mount may have set one.
        entry.lacks_capability.set(false);
    }
    let opened = begin(tree, call, &entry, &seen, flags).await;
    Ok(Reply { opened: Some(Opened::File(opened.handle)), ..Reply::of(&opened) })
}

/// Makes a description of a file that the library has just opened.
pub async fn begin(tree: &Tree, call: &Call, entry: &Rc<Entry>, seen: &Seen, flags: OFlags) -> OpenOut {
    if entry.opens.replace(entry.opens.get() + 1) == 0 {
        entry.regrowth.expire(tree.now());
    }
    let (caching, writes) = (pages::open(tree, entry, seen, flags).await, writes(flags));
    let handle = call.number();
    tree.files
        .insert(handle, OpenFile::new(entry, entry.node(), flags, caching))
        .record(&tree.ledger, handle);
    // Closing any descriptor ends the `fcntl` locks of its process, and only `FLUSH` tells of that.
    let needs_flush = writes || tree.features.has(feature::POSIX_LOCKS);
    OpenOut { handle, flags: caching | if needs_flush { 0 } else { FOPEN_NOFLUSH }, unused: 0 }
}

/// The description of a call that changes nothing. On a mount [without opens](Tree::is_without_opens) the kernel has none.
pub async fn to_read(tree: &Tree, call: &Call, handle: u64) -> Result<Rc<OpenFile>, Refused> {
    if handle != 0 {
        return OpenFile::get(tree, handle);
    }
    let entry = tree.nodes.get(call.node())?;
    let node = entry.node();
    // It stays open while it has its node, and so keeps what is read ahead. No engine knows of open files of the past.
    if !node.is_open() {
        entry.view.fs.open(&node).await?;
    }
    Ok(Rc::new(OpenFile::new(&entry, node, OFlags::RDONLY, 0)))
}

/// A descriptor is being closed, and the program waits.
pub async fn flush(tree: &Tree, call: &Call) -> Outcome {
    let asked: FlushIn = call.arguments().take()?;
    let file = tree.files.get(asked.handle)?;
    if file.entry.view.is_lost() {
        return if writes(file.flags) { Err(EIO) } else { Ok(Reply::default()) };
    }
    let flushed = if writes(file.flags) { file.fs().flush(&file.node).await } else { Ok(()) };
    let unlocked = locks::end_of_process(tree, &file, asked.lock_owner).await;
    flushed.map_err(Refused::from).and(unlocked).map(|()| Reply::default())
}

/// The last descriptor of a description was closed. No program waits for this.
pub async fn release(tree: &Tree, call: &Call) -> Outcome {
    close(tree, call.arguments().take()?).await.map(|()| Reply::default())
}

pub async fn close(tree: &Tree, handle: u64) -> Result<(), Refused> {
    let Some(file) = tree.files.remove(handle) else { return Ok(()) };
    tree.ledger.free(file.slot.take());
    file.entry.pages.close(file.flags, file.caching);
    if !file.entry.pages.may_be_mapped() {
        tree.originals.end(file.entry.number);
    }
    file.entry.opens.update(|opens| opens - 1);
    let unlocked = locks::end_of_description(tree, &file, handle).await;
    file.fs().close(&file.node).await.map_err(Refused::from).and(unlocked)
}
