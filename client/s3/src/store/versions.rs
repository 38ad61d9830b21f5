//! The older versions and delete markers of a key: entries of its folder in the index of versions, newest first.
//!
//! # Invariants
//!
//! * The current version is the file at the key's path. A version moves between there and here in one transaction, without its data.
//! * Each change of the entries replaces the folder's guard file. So a change that was planned on an older listing is refused.
//! * The order of versions comes from a counter, and from no clock.

use daos::{
    FsError,
    fs::{Kind, NewEntry},
};

use super::{
    Directory, Edit, Seen,
    folders::{ENTRY, Index, Names, ROOT, own_entry},
    key::Key,
    record::{NULL_VERSION, Object},
};
use crate::{buckets::Bucket, errors::Result};

const GUARD: &[u8] = &[0xfe];

/// The name of an entry.
#[derive(Clone, PartialEq, Eq)]
pub struct Version {
    /// Falls with each new entry.
    pub rank: u64,
    pub is_marker: bool,
    pub id: String,
}

impl Version {
    pub fn name(&self) -> Vec<u8> {
        let kind = if self.is_marker { "deleted" } else { "version" };
        [&[ENTRY], format!("{:016x} {kind} {}", self.rank, self.id).as_bytes()].concat()
    }

    fn parse(name: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(name.strip_prefix(&[ENTRY])?).ok()?.split(' ');
        let (rank, kind, id) = (u64::from_str_radix(words.next()?, 16).ok()?, words.next()?, words.next()?);
        Some(Self { rank, is_marker: kind == "deleted", id: id.to_owned() })
    }
}

/// The entries of a key, newest first.
pub struct Versions(Names);

impl Versions {
    pub fn of(folder: &Directory) -> Self {
        Self(Names::after(folder, &[ENTRY]))
    }

    pub async fn next(&mut self) -> Result<Option<Version>> {
        while let Some(name) = self.0.next().await? {
            if let Some(version) = Version::parse(&name) {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }

    /// Goes on to the entry with this ID.
    pub async fn find(&mut self, id: &str) -> Result<Option<Version>> {
        loop {
            match self.next().await? {
                Some(version) if version.id != id => {}
                found => return Ok(found),
            }
        }
    }
}

/// A planned change of the entries of a key.
pub struct Archive {
    guard: Seen,
    empty_file: NewEntry,
    /// The first three entries that stay. A change removes two at most.
    pub newest: Vec<Version>,
    next_rank: u64,
    removed: Vec<Seen>,
    /// Where the current version goes.
    retired: Option<Seen>,
    marker: Option<Seen>,
    /// The entry that becomes the current version.
    promoted: Option<Seen>,
}

impl Archive {
    /// Makes the key's folder if it is missing.
    pub async fn open(bucket: &Bucket, key: Key<'_>) -> Result<Self> {
        let folder = bucket.make_folders(Index::Versions.path(Some(key)), ROOT).await?.directory;
        // Before the listing that it protects.
        let guard = folder.look(GUARD).await?;
        let (mut versions, mut newest) = (Versions::of(&folder), Vec::new());
        while newest.len() < 3
            && let Some(version) = versions.next().await?
        {
            newest.push(version);
        }
        let (next_rank, empty_file) =
            (newest.first().map_or(u64::MAX, |first| first.rank), own_entry(Kind::File));
        Ok(Self {
            guard,
            empty_file,
            newest,
            next_rank,
            removed: Vec::new(),
            retired: None,
            marker: None,
            promoted: None,
        })
    }

    /// Makes the key's folder on a full pool, in the room that is kept for removals. It may end early if others interfere.
    pub async fn make_for_marker(bucket: &Bucket, key: Key<'_>) -> Result {
        let mut folder = bucket.root.clone();
        for (depth, name) in Index::Versions.path(Some(key)).enumerate() {
            let found = match folder.directory.describe(name.as_bytes()).await? {
                Some(found) => found,
                None => {
                    let new =
                        if depth == 0 { own_entry(Kind::Directory) } else { folder.new_implied(ROOT)? };
                    match folder.directory.make_for_removal(name.as_bytes(), &new).await {
                        Ok(Some(inode)) => (inode, new.xattrs),
                        Ok(None) | Err(FsError::Exists(_) | FsError::NotFound(_)) => break,
                        Err(error) => return Err(error.into()),
                    }
                }
            };
            folder = folder.child(name, found)?;
        }
        Ok(())
    }

    /// The newest entry, if that is a delete marker.
    pub async fn newest_marker(&self) -> Result<Option<Object>> {
        let Some(marker) = self.newest.first().filter(|first| first.is_marker) else { return Ok(None) };
        Object::of(&self.guard.directory().look(&marker.name()).await?)
    }

    /// Removes the entry with this ID.
    pub async fn remove(&mut self, id: &str) -> Result<Option<(Version, &Seen)>> {
        let Some(version) = Versions::of(self.guard.directory()).find(id).await? else { return Ok(None) };
        self.removed.push(self.guard.directory().look(&version.name()).await?);
        self.newest.retain(|other| *other != version);
        Ok(Some(version).zip(self.removed.last()))
    }

    /// Adds a delete marker, or the current version.
    pub fn add(&mut self, id: &str, is_marker: bool) -> Result {
        self.next_rank = self.next_rank.saturating_sub(1);
        let version = Version { rank: self.next_rank, is_marker, id: id.to_owned() };
        *if is_marker { &mut self.marker } else { &mut self.retired } =
            Some(self.guard.directory().presume_free(&version.name())?);
        self.newest.insert(0, version);
        Ok(())
    }

    /// Makes way for a new version or marker. While versioning is suspended, that replaces the null version.
    pub async fn retire(&mut self, current: Option<&Object>, is_suspended: bool) -> Result {
        if is_suspended {
            self.remove(NULL_VERSION).await?;
        }
        let Some(object) = current.filter(|object| !is_suspended || object.version() != NULL_VERSION) else {
            return Ok(());
        };
        // A mount can bring back a file with the ID of an older version. One that is as its PUT has left it saves the search.
        let is_untouched = object.record.of.is_some()
            && object.inode.links() == 1
            && object.inode.changed.abs_diff(object.inode.modified) < 1_000_000;
        match !is_untouched && Versions::of(self.guard.directory()).find(object.version()).await?.is_some() {
            true => self.add(&format!("{:016x}{:016x}", object.inode.changed, self.next_rank), false),
            false => self.add(object.version(), false),
        }
    }

    /// Makes the newest entry the current version, unless that is a marker. Returns whether it does.
    pub async fn promote(&mut self) -> Result<bool> {
        if self.newest.first().is_some_and(|first| !first.is_marker) {
            let seen = self.guard.directory().look(&self.newest.remove(0).name()).await?;
            // If it has gone, the guard has changed too.
            self.promoted = Some(seen).filter(|seen| seen.inode().is_some());
        }
        Ok(self.promoted.is_some())
    }

    /// `current` is the key's path.
    pub fn edits<'a>(&'a self, current: &'a Seen) -> Vec<Edit<'a>> {
        let guard = if self.newest.is_empty() {
            Edit::Remove(&self.guard)
        } else {
            Edit::Create(&self.guard, &self.empty_file, b"")
        };
        let mut edits = vec![guard];
        edits.extend(self.removed.iter().map(Edit::Remove));
        edits.extend(self.retired.iter().map(|to| Edit::Move(current, to)));
        edits.extend(self.marker.iter().map(|at| Edit::Create(at, &self.empty_file, b"")));
        edits.extend(self.promoted.iter().map(|from| Edit::Move(from, current)));
        edits
    }

    /// Removes the key's folder if it has become empty.
    pub async fn tidy(&self, bucket: &Bucket, key: Key<'_>) {
        if self.newest.is_empty() {
            bucket.prune(Index::Versions.path(Some(key))).await;
        }
    }
}
