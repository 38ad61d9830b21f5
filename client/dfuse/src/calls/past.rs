//! The folder of snapshots: `.snapshots/NAME` at the root of a mount shows the tree as it was. No listing has it.
//!
//! It also has each moment of the history, unlisted, as `@EPOCH` and as `@2027-01-05T18:22:30Z`. The kernel checks the modes of that
//! time, and their owner may have closed them since. So a file or folder of a moment opens only to a user who owned it then, and
//! owns it still if it is there.

use std::{rc::Rc, time::Duration};

use daos::{
    DaosError, Epoch, FsError, SnapshotEntry,
    fs::{accounting::is_own_snapshot, mount::Seen},
};

use daos_program::moments::fixed_time;

use crate::{
    calls::Call,
    errors::{EACCES, ENOENT, Refused},
    fuse::abi::{Attr, AttrOut, EntryOut},
    state::{
        answers::{
            Outcome, Reply, {self},
        },
        nodes::{Entry, ROOT, SNAPSHOTS},
        session::{Past, View},
        tree::Tree,
    },
};

const NAME: &[u8] = b".snapshots";
/// How long the kernel believes the name of a moment.
const MOMENT_BELIEVED: Duration = Duration::from_secs(10);

/// Whether this is the place of that folder. A mount that shows the past of a timed container has none.
pub fn is_folder(tree: &Tree, parent: u64, name: &[u8]) -> bool {
    let has_past = || {
        let session = tree.session();
        session.top.epoch.is_none() || !session.container.handle().is_timed()
    };
    (parent, name) == (ROOT, NAME) && has_past()
}

/// Attributes of the folder: those of the root, but that nobody can change it.
pub async fn attributes(tree: &Tree) -> Result<AttrOut, Refused> {
    let root = tree.nodes.get(ROOT)?;
    let attr = answers::attr(SNAPSHOTS, &root.view.stat_root().await?);
    // One link tells `find` that the folders in it are not counted.
    let attr = Attr { mode: attr.mode & !0o7777 | 0o555, nlink: 1, ..attr };
    Ok(answers::attr_out(attr, tree.settings.believed))
}

/// The answer to a lookup of the folder.
pub async fn entry(tree: &Tree) -> Outcome {
    Ok(Reply::of(&answers::entry_out(SNAPSHOTS, tree.settings.believed, attributes(tree).await?)))
}

/// The snapshots, with their names in the folder. That of accounting lasts only for a round, and is left out.
pub async fn list(tree: &Tree) -> Result<Vec<(Vec<u8>, Epoch)>, Refused> {
    let name = |snapshot: &SnapshotEntry| match &snapshot.name {
        Some(name) => name.as_str().as_bytes().to_vec(),
        None => snapshot.epoch.to_string().into_bytes(),
    };
    let list = tree.session().container.snapshot_list().await?;
    Ok(list
        .iter()
        .filter(|snapshot| !is_own_snapshot(snapshot))
        .map(|snapshot| (name(snapshot), snapshot.epoch))
        .collect())
}

/// The answer to a lookup in the folder.
pub async fn lookup(tree: &Tree, name: &[u8]) -> Outcome {
    let past = match name.strip_prefix(b"@") {
        Some(moment) => Past::Moment(moment_named(tree, moment).await?),
        None => {
            Past::Snapshot(list(tree).await?.into_iter().find(|(known, _)| known == name).ok_or(ENOENT)?.1)
        }
    };
    let (view, seen) = root_of(tree, past).await?;
    Ok(Reply::entry(&found(tree, &view, &seen)))
}

/// The epoch of a moment, once nothing changes in it. A time such as "5 minutes ago" is none: one `cp` would mix several.
async fn moment_named(tree: &Tree, name: &[u8]) -> Result<Epoch, Refused> {
    let (name, session) = (str::from_utf8(name).map_err(|_| ENOENT)?, tree.session());
    let (container, handle) = (&session.container, session.container.handle());
    let epoch = match fixed_time(name) {
        Some(time) if handle.is_timed() => container.timeline().await?.epoch_at(time),
        _ => Epoch(name.parse().map_err(|_| ENOENT)?),
    };
    // Between its snapshots a received container shows parts of two.
    let is_whole =
        match session.top.is_read_only && handle.copy_state().await.map_err(DaosError::from)?.is_some() {
            true => container.snapshots().await?.contains(&epoch),
            false => session.settled.reach(container, epoch).await?,
        };
    if is_whole { Ok(epoch) } else { Err(ENOENT) }
}

/// Whether a user may see all of the past: root, and the user whose key the mount has.
pub fn is_privileged(uid: u32) -> bool {
    uid == 0 || uid == rustix::process::geteuid().as_raw()
}

/// Refuses a caller to whom a node of a moment does not open.
#[inline]
pub async fn check_owner(tree: &Tree, call: &Call, entry: &Entry) -> Result<(), Refused> {
    let uid = call.header().uid;
    if !entry.view.is_moment || is_privileged(uid) {
        return Ok(());
    }
    let check = async {
        if entry.view.fs.stat(&entry.node()).await?.inode.uid != uid {
            return Err(EACCES);
        }
        let place = entry.place();
        let seen = place
            .as_ref()
            .and_then(|(parent, name)| Some((tree.nodes.get(*parent).ok()?.node().object(), &name[..])));
        let top = tree.session().top.clone();
        let now = top.files.inode_of_object(entry.node().object(), seen).await?;
        if now.is_none_or(|now| now.uid == uid) { Ok(()) } else { Err(EACCES) }
    };
    Box::pin(check).await
}

/// The root of a snapshot or moment.
pub async fn root_of(tree: &Tree, past: Past) -> Result<(Rc<View>, Seen), Refused> {
    let view = tree.session().view_of(past).await.map_err(|error| match error {
        // The container is younger.
        DaosError::Fs(FsError::NotMountable(_)) if matches!(past, Past::Moment(_)) => ENOENT,
        error => error.into(),
    })?;
    let seen = view.fs.stat(&view.root()).await?;
    Ok((view, seen))
}

/// Counts a lookup of that root. Its name is not believed for ever, since a snapshot can be destroyed, and a moment expires.
pub fn found(tree: &Tree, view: &Rc<View>, seen: &Seen) -> EntryOut {
    let entry = tree.nodes.found(view, view.root(), &seen.inode, None);
    let believed = if view.is_moment { MOMENT_BELIEVED } else { tree.settings.believed };
    let named = answers::entry_out(entry.number, believed, answers::attributes(tree, &entry, seen));
    EntryOut { generation: entry.generation.into(), ..named }
}
