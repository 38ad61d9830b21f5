//! The model of a file system, and its sums.

use std::collections::BTreeMap;

use daos::ObjectId;
use daos_dsp::accounting::Account;

/// Bytes, files and folders.
pub(super) type Sums = BTreeMap<Account, [u64; 3]>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Node {
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// `None` for a folder.
    pub(super) size: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) struct Tree {
    /// The root has the empty path.
    pub(super) paths: BTreeMap<String, ObjectId>,
    /// All but the root. Those without a path are orphans.
    pub(super) nodes: BTreeMap<ObjectId, Node>,
}

pub(super) fn is_below(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.starts_with('/'))
}

impl Tree {
    pub(super) fn is_folder(&self, path: &str) -> bool {
        self.nodes.get(&self.paths[path]).is_none_or(|node| node.size.is_none())
    }

    pub(super) fn has_name(&self, object: ObjectId) -> bool {
        self.paths.values().any(|named| *named == object)
    }

    /// Removes a name if it is there, and with the last one its node.
    pub(super) fn remove(&mut self, path: &str) {
        if let Some(object) = self.paths.remove(path).filter(|object| !self.has_name(*object)) {
            self.nodes.remove(&object);
        }
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) {
        self.remove(to);
        let moved = |(path, object): (String, ObjectId)| match path == from || is_below(&path, from) {
            true => (format!("{to}{}", &path[from.len()..]), object),
            false => (path, object),
        };
        self.paths = std::mem::take(&mut self.paths).into_iter().map(moved).collect();
    }

    /// Of all folders, and of the users and groups that own something.
    pub(super) fn sums(&self) -> Sums {
        let folders = Vec::from_iter(self.paths.iter().filter(|(path, _)| self.is_folder(path)));
        let mut sums = Sums::from_iter(folders.iter().map(|(_, folder)| (Account::Folder(**folder), [0; 3])));
        for (object, node) in &self.nodes {
            let names = self.paths.iter().filter(|(_, named)| *named == object).map(|(path, _)| path);
            let name = names
                .min_by_key(|path| path.rsplit_once('/').map(|(folder, _)| self.paths[folder].to_parts().2));
            let above = folders.iter().filter(|(folder, _)| name.is_some_and(|name| is_below(name, folder)));
            let above = above.map(|(_, folder)| Account::Folder(**folder));
            for account in above.chain([Account::User(node.uid), Account::Group(node.gid)]) {
                let sum = sums.entry(account).or_default();
                sum[0] += node.size.unwrap_or(0);
                sum[if node.size.is_some() { 1 } else { 2 }] += 1;
            }
        }
        sums
    }
}
