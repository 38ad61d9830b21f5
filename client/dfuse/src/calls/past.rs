//! The folder of snapshots: `.snapshots/NAME` at the root of a mount shows the tree as it was. No listing has it.

use std::rc::Rc;

use daos::{
    Epoch, SnapshotEntry,
    fs::{accounting::is_own_snapshot, mount::Seen},
};

use crate::{
    errors::Refused,
    fuse::abi::{Attr, AttrOut, EntryOut},
    state::{
        answers::{
            Outcome, Reply, {self},
        },
        nodes::{ROOT, SNAPSHOTS},
        session::View,
        tree::Tree,
    },
};

const NAME: &[u8] = b".snapshots";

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
    let attr = answers::attr(SNAPSHOTS, &root.view.fs.stat(&root.node()).await?);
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

/// The root of a snapshot.
pub async fn root_of(tree: &Tree, epoch: Epoch) -> Result<(Rc<View>, Seen), Refused> {
    let view = tree.session().snapshot(epoch).await?;
    let seen = view.fs.stat(&view.fs.root()).await?;
    Ok((view, seen))
}

/// Counts a lookup of that root. Its name is not believed for ever, since the snapshot can be destroyed.
pub fn found(tree: &Tree, view: &Rc<View>, seen: &Seen) -> EntryOut {
    let entry = tree.nodes.found(view, view.fs.root(), &seen.inode, None);
    let named =
        answers::entry_out(entry.number, tree.settings.believed, answers::attributes(tree, &entry, seen));
    EntryOut { generation: entry.generation.into(), ..named }
}
