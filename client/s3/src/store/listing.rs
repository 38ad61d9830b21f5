//! The keys of a tree in the order of S3, from any place on, without an index.
//!
//! Folders are sorted by name, and keys bytewise: `a.txt` comes before `a/b`. So a subfolder waits until its name with a slash is due.

use std::collections::BTreeMap;

use daos::fs::{NAME_BYTES_MAX, Visited};
use daos_xstream::join_all;

use super::{
    Directory,
    folders::{ENTRY, Index},
    key::{HIDDEN, KEY_BYTES_MAX, fault_of},
    record::Object,
};
use crate::{buckets::Bucket, errors::Result};

/// Entries that are fetched at once. It begins with few, because a listing with a delimiter needs one key of each subfolder.
const BATCH: std::ops::Range<u32> = 2..128;

/// The place right behind a key.
pub fn after(key: &str) -> Vec<u8> {
    [key.as_bytes(), &[0]].concat()
}

/// The place behind all keys with a prefix.
pub fn beyond(prefix: &str) -> Vec<u8> {
    [prefix.as_bytes(), &[0xff]].concat()
}

/// A folder on the way down.
struct Level {
    directory: Directory,
    /// Its key with a slash; empty for the root.
    path: String,
    /// All names up to this one are dealt with. `None` after the last.
    listed: Option<Vec<u8>>,
    /// By the rest of their keys.
    due: BTreeMap<String, Object>,
    batch: u32,
}

/// The part of `key` that names an entry of the folder `path`, and whether more follows.
fn part_in<'a>(path: &str, key: &'a [u8]) -> (&'a [u8], bool) {
    let rest = key.strip_prefix(path.as_bytes()).unwrap_or_default();
    let part = rest.split(|byte| *byte == b'/').next().unwrap_or_default();
    (&part[..part.len().min(NAME_BYTES_MAX)], part.len() < rest.len())
}

impl Level {
    fn new(directory: Directory, path: String) -> Self {
        Self { directory, path, listed: Some(Vec::new()), due: BTreeMap::new(), batch: BATCH.start }
    }

    /// The next names that may lead to keys with `prefix` from `from` on.
    async fn next_names(&mut self, listed: Vec<u8>, prefix: &str, from: &[u8]) -> Result<Vec<Vec<u8>>> {
        let ((wanted, is_exact), (start, _)) =
            (part_in(&self.path, prefix.as_bytes()), part_in(&self.path, from));
        if is_exact {
            return Ok(vec![wanted.to_vec()]);
        }
        if start > &listed[..] {
            self.listed = Some(start.to_vec());
            // The keys in a folder `a` lie behind `a.txt`.
            let ends = (1..=start.len()).filter(|end| start.get(*end).is_none_or(|byte| *byte < b'/'));
            return Ok(ends.map(|end| start[..end].to_vec()).filter(|name| *name > listed).collect());
        }
        let (mut names, goes_on) = self.directory.names_after(&listed, self.batch).await?;
        self.batch = BATCH.end.min(self.batch * 4);
        let is_wanted = |name: &Vec<u8>| name.starts_with(wanted) && name[0] != ENTRY;
        self.listed = names.last().filter(|last| goes_on && is_wanted(last)).cloned();
        names.retain(is_wanted);
        Ok(names)
    }

    /// Fetches entries until the first of `due` is the next in order.
    async fn fill(&mut self, prefix: &str, from: &[u8], is_index: bool) -> Result {
        while let Some(listed) = self
            .listed
            .take_if(|listed| self.due.keys().next().is_none_or(|first| first.as_bytes() > &listed[..]))
        {
            let names = self
                .next_names(listed, prefix, from)
                .await?
                .into_iter()
                .filter_map(|name| String::from_utf8(name).ok());
            let is_key =
                |name: &String| fault_of(name).is_none() && (name != HIDDEN || !self.path.is_empty());
            let names: Vec<String> = names.filter(is_key).collect();
            let found = join_all(names.iter().map(|name| self.directory.describe(name.as_bytes()))).await;
            for (name, found) in names.into_iter().zip(found) {
                let Some(mut object) =
                    found?.and_then(|(inode, xattrs)| Object::in_folder(&self.directory, inode, &xattrs))
                else {
                    continue;
                };
                (
                    object.record.headers,
                    object.record.metadata,
                    object.record.parts,
                    object.record.part_checksums,
                ) = Default::default();
                if object.is_folder() {
                    self.due.insert(format!("{name}/"), object.clone());
                }
                if object.is_folder() == is_index {
                    self.due.insert(name, object);
                }
            }
        }
        Ok(())
    }
}

/// A key, and what it leads to.
pub struct Found {
    pub key: String,
    pub object: Object,
    /// In an [`Index`]: the folder with the key's entries.
    pub entries: Option<Directory>,
}

pub struct Walk {
    levels: Vec<Level>,
    visited: Visited,
    prefix: String,
    /// Keys before this place are left out.
    from: Vec<u8>,
    is_index: bool,
}

impl Walk {
    /// The objects of a bucket, or the keys that have entries in one of its indexes.
    pub async fn new(bucket: &Bucket, index: Option<Index>, prefix: &str) -> Result<Self> {
        let root = bucket.folder(index.into_iter().flat_map(|index| index.path(None))).await?;
        let visited = Visited::default();
        if let Some(root) = &root {
            root.directory.visit(&visited).await?;
        }
        let levels = root.map(|root| Level::new(root.directory, String::new())).into_iter().collect();
        Ok(Self {
            levels,
            visited,
            prefix: prefix.to_owned(),
            from: prefix.into(),
            is_index: index.is_some(),
        })
    }

    pub fn skip_to(&mut self, place: &[u8]) {
        if place > &self.from[..] {
            self.from = place.to_vec();
            self.levels.retain(|level| place < &beyond(&level.path)[..]);
        }
    }

    pub async fn next(&mut self) -> Result<Option<Found>> {
        while let Some(level) = self.levels.last_mut() {
            level.fill(&self.prefix, &self.from, self.is_index).await?;
            let Some((rest, object)) = level.due.pop_first() else {
                self.levels.pop();
                continue;
            };
            let key = format!("{}{rest}", level.path);
            let is_wanted = key.starts_with(&self.prefix) && key.as_bytes() >= &self.from[..];
            let mut entries = None;
            let is_key = match rest.strip_suffix('/') {
                _ if key.len() > KEY_BYTES_MAX => false,
                Some(name)
                    if is_wanted || self.from.starts_with(key.as_bytes()) && self.from < beyond(&key) =>
                {
                    let mut below =
                        Level::new(level.directory.child(name.as_bytes(), &object.inode)?, key.clone());
                    below.directory.visit(&self.visited).await?;
                    below.fill(&self.prefix, &self.from, self.is_index).await?;
                    // A folder from a mount is an object only while no key shows it.
                    let is_object =
                        !object.is_hidden() && (object.record.of.is_some() || below.due.is_empty());
                    self.levels.push(below);
                    is_object && !self.is_index
                }
                None if is_wanted && self.is_index => {
                    let folder = entries.insert(level.directory.child(rest.as_bytes(), &object.inode)?);
                    !folder.names_after(&[ENTRY], 1).await?.0.is_empty()
                }
                _ => true,
            };
            if is_wanted && is_key {
                return Ok(Some(Found { key, object, entries }));
            }
        }
        Ok(None)
    }
}
