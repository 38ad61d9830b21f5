//! The model of a file system, and the changes between two of its states.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
};

use daos::{
    Anchor, FsError,
    fs::FileType,
    history::{ChangeKind, PathChange},
};

use crate::mounts::system::Files;

/// The number of the root folder.
pub(super) const ROOT: u64 = 0;

/// A folder, and a name in it.
pub(super) type Spot = (u64, String);
/// A kind of change, its path, and the path before a move.
pub(super) type Change = (ChangeKind, String, Option<String>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) spot: Spot,
    /// `None` for a folder.
    pub(super) bytes: Option<Vec<u8>>,
}

/// Files and folders by a number that they keep for life.
#[derive(Clone, Debug, Default)]
pub(super) struct Tree(pub(super) BTreeMap<u64, Node>);

fn digest(paths: &BTreeMap<String, Option<Vec<u8>>>) -> u64 {
    let mut hasher = DefaultHasher::new();
    paths.hash(&mut hasher);
    hasher.finish()
}

/// The digest of what a mount shows.
pub(super) async fn read(files: &Files) -> Result<u64, FsError> {
    let (mut paths, mut folders) = (BTreeMap::new(), vec![String::new()]);
    while let Some(folder) = folders.pop() {
        let mut anchor = Some(Anchor::default());
        while let Some(from) = anchor {
            let page = files.list(format!("{folder}/"), &from, 100).await?;
            for entry in page.items {
                let path = format!("{folder}/{}", String::from_utf8_lossy(&entry.name));
                let is_folder = entry.inode.file_type == FileType::Directory;
                paths
                    .insert(path.clone(), if is_folder { None } else { Some(files.read_file(&path).await?) });
                folders.extend(is_folder.then_some(path));
            }
            anchor = page.next;
        }
    }
    Ok(digest(&paths))
}

pub(super) fn change_of(change: &PathChange) -> Change {
    let text = |path: &Vec<u8>| String::from_utf8_lossy(path).into_owned();
    (change.kind, text(&change.path), change.from.as_ref().map(text))
}

impl Tree {
    pub(super) fn path(&self, (folder, name): &Spot) -> String {
        format!("{}/{name}", self.0.get(folder).map_or_else(String::new, |folder| self.path(&folder.spot)))
    }

    pub(super) fn at(&self, spot: &Spot) -> Option<u64> {
        self.0.iter().find(|(_, node)| node.spot == *spot).map(|(number, _)| *number)
    }

    pub(super) fn digest(&self) -> u64 {
        digest(&self.0.values().map(|node| (self.path(&node.spot), node.bytes.clone())).collect())
    }

    /// What has changed from this state to a later one.
    pub(super) fn changes_until(&self, later: &Self) -> BTreeSet<Change> {
        let has_file =
            |tree: &Self, spot| tree.at(spot).is_some_and(|number| tree.0[&number].bytes.is_some());
        let mut changes = BTreeSet::new();
        for (number, new) in &later.0 {
            let path = later.path(&new.spot);
            let Some(old) = self.0.get(number) else {
                let replaces = new.bytes.is_some() && has_file(self, &new.spot);
                changes.insert((if replaces { ChangeKind::Changed } else { ChangeKind::Made }, path, None));
                continue;
            };
            if old.bytes != new.bytes {
                changes.insert((ChangeKind::Changed, path.clone(), None));
            }
            if old.spot != new.spot && self.path(&old.spot) != path {
                changes.insert((ChangeKind::Moved, path, Some(self.path(&old.spot))));
            }
        }
        for (_, old) in self.0.iter().filter(|(number, _)| !later.0.contains_key(number)) {
            if old.bytes.is_none() || !has_file(later, &old.spot) {
                changes.insert((ChangeKind::Removed, self.path(&old.spot), None));
            }
        }
        changes
    }
}
