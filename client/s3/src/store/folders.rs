//! The folders on the way to a key. No symbolic link is ever followed.

use std::collections::BTreeSet;

use daos::{
    FsError, Identity,
    fs::{Attributes, ExtendedAttributes, Inode, Kind, NewEntry, Visited},
};
use linux_raw_sys::general::{FS_APPEND_FL, FS_IMMUTABLE_FL};

use super::{
    Directory, Edit, Seen,
    key::{HIDDEN, Key},
    record::{Object, Record, XATTR},
};
use crate::{
    buckets::Bucket,
    errors::{ATTEMPTS, Error, Result, error},
};

/// The owner of the gateway's own files.
pub const ROOT: Identity = Identity { uid: 0, gid: 0 };
/// In an [`Index`], the names of a key's entries begin with this byte. No UTF-8 has it, so they follow all longer keys.
pub const ENTRY: u8 = 0xff;

/// A tree in the hidden folder that has a folder for each of its keys.
#[derive(Clone, Copy)]
pub enum Index {
    Versions,
    Uploads,
}

impl Index {
    pub fn path(self, key: Option<Key<'_>>) -> impl Iterator<Item = &str> + Clone {
        let name = match self {
            Self::Versions => "versions",
            Self::Uploads => "uploads",
        };
        [HIDDEN, name].into_iter().chain(key.into_iter().flat_map(Key::parts))
    }
}

#[derive(Clone)]
pub struct Folder {
    pub directory: Directory,
    pub inode: Inode,
    pub xattrs: ExtendedAttributes,
}

/// Refuses to change what `chattr +i` or `+a` protects.
pub fn check_unprotected(inode: &Inode) -> Result {
    match inode.file_flags() & (FS_IMMUTABLE_FL | FS_APPEND_FL) {
        0 => Ok(()),
        _ => Err(error!(
            AccessDenied,
            "the file or its folder is immutable or append-only; see lsattr on a mount"
        )),
    }
}

/// A file or folder of the gateway's own. A [closed folder](Bucket::closed_folder) above it keeps others out.
pub fn own_entry(kind: Kind) -> NewEntry {
    NewEntry::new(
        kind,
        Attributes::new(if kind == Kind::Directory { 0o700 } else { 0o644 }, ROOT.uid, ROOT.gid),
    )
}

impl Folder {
    /// An entry as `user` would make it here on a mount.
    pub fn new_entry(&self, kind: Kind, user: Identity, record: &Record) -> Result<NewEntry> {
        self.check_addition()?;
        let mut new = NewEntry::new(
            kind,
            Attributes::new(if kind == Kind::Directory { 0o777 } else { 0o666 }, user.uid, user.gid),
        );
        let folder = (self.inode.permissions, self.inode.gid, self.inode.file_flags());
        new.inherit(folder, self.xattrs.get(daos::fs::acl::DEFAULT), 0o022);
        new.xattrs.insert(XATTR.to_vec(), record.to_bytes());
        Ok(new)
    }

    pub fn new_implied(&self, user: Identity) -> Result<NewEntry> {
        let NewEntry { attributes, xattrs, .. } =
            self.new_entry(Kind::Directory, user, &Record::default())?;
        self.new_entry(
            Kind::Directory,
            user,
            &Record::implied((attributes.permissions, attributes.uid, attributes.gid), &xattrs),
        )
    }

    pub fn check_removal(&self, seen: &Seen) -> Result {
        seen.inode().map_or(Ok(()), |inode| check_unprotected(inode).and(check_unprotected(&self.inode)))
    }

    pub fn check_addition(&self) -> Result {
        if self.inode.file_flags() & FS_IMMUTABLE_FL == 0 { Ok(()) } else { check_unprotected(&self.inode) }
    }

    pub fn child(&self, name: &str, (inode, xattrs): (Inode, ExtendedAttributes)) -> Result<Self> {
        Ok(Self { directory: self.directory.child(name.as_bytes(), &inode)?, inode, xattrs })
    }
}

fn is_implied(seen: &Seen) -> Result<bool> {
    Ok(Object::of(seen)?.is_some_and(|object| {
        object.is_folder() && object.record.implied.is_some() && check_unprotected(&object.inode).is_ok()
    }))
}

/// Whether a folder may give way to a key.
fn gives_way(seen: &Seen) -> Result<bool> {
    Ok(Object::of(seen)?.is_some_and(|object| object.is_hidden() && check_unprotected(&object.inode).is_ok()))
}

/// Whether a name is free, or leads to hidden folders alone.
pub async fn is_hidden_tree(parent: &Directory, name: &[u8]) -> Result<bool> {
    let (mut next, mut way, mut entered) = (Some(parent.look(name).await?), Vec::new(), BTreeSet::new());
    while let Some(seen) = next.take() {
        if let Some(inode) = seen.inode() {
            if !gives_way(&seen)? || !entered.insert(inode.object) {
                return Ok(false);
            }
            way.push(Names::after(&seen.directory().child(seen.name(), inode)?, b""));
        }
        while next.is_none()
            && let Some(names) = way.last_mut()
        {
            match names.next().await? {
                Some(name) => next = Some(names.directory.look(&name).await?),
                None => drop(way.pop()),
            }
        }
    }
    Ok(true)
}

/// Whether a folder has a regular file among its first names.
async fn begins_with_file(folder: &Directory) -> Result<bool> {
    for name in folder.names_after(b"", 8).await?.0 {
        if folder.describe(&name).await?.is_some_and(|(inode, _)| inode.kind() == Kind::File) {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Bucket {
    /// A folder of the gateway's own. The container's owner may read it on a mount, so that `du` and `tar` work in a home.
    pub fn closed_folder(&self) -> NewEntry {
        let (mut new, owner) = (own_entry(Kind::Directory), self.export.ownership.owner.uid);
        if owner != ROOT.uid {
            new.admit_reader(owner);
        }
        new
    }

    /// The last folder of a path that exists, and whether that is its end.
    pub async fn nearest_folder(&self, path: impl Iterator<Item = &str>) -> Result<(Folder, bool)> {
        let mut folder = self.root.clone();
        for name in path {
            match folder.directory.describe(name.as_bytes()).await? {
                Some(found) if found.0.kind() == Kind::Directory => folder = folder.child(name, found)?,
                _ => return Ok((folder, false)),
            }
        }
        Ok((folder, true))
    }

    pub async fn folder(&self, path: impl Iterator<Item = &str>) -> Result<Option<Folder>> {
        self.nearest_folder(path).await.map(|(folder, is_end)| is_end.then_some(folder))
    }

    /// The same, but missing folders are made. Others may remove them again while they are empty.
    pub async fn make_folders(
        &self,
        path: impl Iterator<Item = &str> + Clone,
        user: Identity,
    ) -> Result<Folder> {
        'attempt: for _ in ATTEMPTS {
            let mut folder = self.root.clone();
            for (depth, name) in path.clone().enumerate() {
                let found = match folder.directory.describe(name.as_bytes()).await? {
                    Some(found) if found.0.kind() == Kind::Directory => found,
                    Some(_) => {
                        return Err(Error::conflict(format!(
                            "{name:?} is a file or link, so no key can lie below it"
                        )));
                    }
                    None => {
                        let new = match (depth, name) {
                            (0, HIDDEN) => self.closed_folder(),
                            _ => folder.new_implied(user)?,
                        };
                        match folder.directory.make(name.as_bytes(), &new).await {
                            Err(FsError::Exists(_) | FsError::NotFound(_)) => continue 'attempt,
                            made => (made?, new.xattrs),
                        }
                    }
                };
                folder = folder.child(name, found)?;
            }
            return Ok(folder);
        }
        Err(Error::contended())
    }

    /// Removes a folder if it is empty, and still as it was seen.
    pub async fn remove_if_empty(&self, seen: &Seen) -> Result<bool> {
        let Some(inode) = seen.inode() else { return Ok(false) };
        if !seen.directory().child(seen.name(), inode)?.names_after(b"", 1).await?.0.is_empty() {
            return Ok(false);
        }
        match self.fs.edit(&[Edit::Remove(seen)]).await {
            Err(FsError::NotEmpty(_)) => Ok(false),
            removed => Ok(removed?),
        }
    }

    /// Removes the implied folders at the end of a path that have become empty. No listing shows those that stay after a failure.
    pub async fn prune(&self, path: impl Iterator<Item = &str>) {
        let _ = self.try_prune(path).await;
    }

    /// Returns the folders of the path that are left, or none if the last of them is implied and has entries.
    async fn try_prune(&self, path: impl Iterator<Item = &str>) -> Result<Vec<Seen>> {
        let (mut parent, mut way) = ((self.root.directory.clone(), self.root.inode.clone()), Vec::new());
        let mut kept = 0;
        for name in path {
            let seen = parent.0.look(name.as_bytes()).await?;
            let Some(inode) = seen.inode().cloned() else { break };
            if !is_implied(&seen)? || check_unprotected(&parent.1).is_err() {
                kept = way.len() + 1;
            }
            way.push(seen);
            parent = (parent.0.child(name.as_bytes(), &inode)?, inode);
        }
        for seen in way.split_off(kept).iter().rev() {
            if !self.remove_if_empty(seen).await? {
                return Ok(Vec::new());
            }
        }
        Ok(way)
    }

    /// The same after the deletion of an object. A folder from a mount stays, because a job may use it, and is hidden once it has no file.
    /// Hiding a folder that has entries changes no listing, so a look at its first names is enough.
    /// Tags make a folder an object of its own, as a PUT does.
    pub async fn prune_and_hide(&self, path: impl Iterator<Item = &str>) {
        let work = async {
            for seen in self.try_prune(path).await?.iter().rev() {
                let may_hide = |folder: &Object| folder.record.of.is_none() && folder.record.tags.is_empty();
                let Some(folder) = Object::of(seen)?.filter(may_hide) else { break };
                if folder.is_hidden() {
                    continue;
                }
                if begins_with_file(&seen.directory().child(seen.name(), &folder.inode)?).await? {
                    break;
                }
                self.try_set_record(seen, &Record { emptied: true, ..Record::default() }).await?;
            }
            Ok(())
        };
        let _: Result = work.await;
    }

    /// Removes a tree that has only hidden folders. False if there is anything else.
    pub async fn prune_tree(&self, parent: &Directory, name: &[u8]) -> Result<bool> {
        // Each entry on the way, and whether its folder was entered.
        let mut way = vec![(parent.look(name).await?, false)];
        let (visited, mut misses) = (Visited::default(), ATTEMPTS);
        while let Some((seen, is_entered)) = way.last_mut() {
            if let Some(inode) = seen.inode() {
                if !gives_way(seen)? {
                    return Ok(false);
                }
                let folder = seen.directory().child(seen.name(), inode)?;
                if !std::mem::replace(is_entered, true) {
                    folder.visit(&visited).await?;
                }
                if let Some(first) = folder.names_after(b"", 1).await?.0.first() {
                    way.push((folder.look(first).await?, false));
                    continue;
                }
                if !self.remove_if_empty(seen).await? {
                    return Ok(false);
                }
            } else if misses.next().is_none() {
                // A forged key that is no entry is listed again and again.
                return Ok(false);
            }
            way.pop();
        }
        Ok(true)
    }
}

/// The names of a folder in order, page by page.
pub struct Names {
    directory: Directory,
    page: std::vec::IntoIter<Vec<u8>>,
    after: Option<Vec<u8>>,
    page_size: u32,
}

impl Names {
    pub fn after(directory: &Directory, after: &[u8]) -> Self {
        Self {
            directory: directory.clone(),
            page: Vec::new().into_iter(),
            after: Some(after.to_vec()),
            page_size: 4,
        }
    }

    pub async fn next(&mut self) -> Result<Option<Vec<u8>>> {
        if let Some(after) = self.after.take_if(|_| self.page.len() == 0) {
            let (names, goes_on) = self.directory.names_after(&after, self.page_size).await?;
            self.after = names.last().filter(|_| goes_on).cloned();
            (self.page, self.page_size) = (names.into_iter(), 256);
        }
        Ok(self.page.next())
    }
}
