//! Deleting objects, versions and delete markers.

use daos::Identity;

use super::{
    Edit, Seen,
    folders::{Folder, Index},
    key::Key,
    objects::{object_at, unmet},
    record::{NULL_VERSION, Object, Record},
    settings::Versioning,
    versions::Archive,
};
use crate::{
    buckets::Bucket,
    errors::{ATTEMPTS, Error, Result},
};

/// Where the version stands that a deletion is about.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    Current,
    /// An older version or marker.
    Superseded,
    /// The newest entry of a key without a file, and whether it is the only one.
    Newest {
        is_alone: bool,
    },
}

pub struct Delete<'a> {
    pub key: Key<'a>,
    pub version: Option<&'a str>,
    pub user: Identity,
    /// Must hold for what is deleted, in the transaction that deletes it.
    pub condition: &'a dyn Fn(&Object, Standing) -> bool,
    /// A versioned bucket gets a marker even for a key without an object.
    pub marks_absent: bool,
}

impl Delete<'_> {
    fn check(&self, object: Option<&Object>, standing: Standing) -> Result {
        object
            .is_none_or(|object| (self.condition)(object, standing))
            .then_some(())
            .ok_or_else(|| unmet("If-Match"))
    }
}

/// The ID of the delete marker that a deletion has made, found or removed.
pub type Marker = Option<String>;

/// What a deletion has done.
#[derive(Default)]
struct Deleted {
    marker: Marker,
    /// The key's file or folder has left its path.
    has_left: bool,
}

impl Bucket {
    /// A key or version that does not exist is no error.
    pub async fn delete(&self, delete: &Delete<'_>) -> Result<Marker> {
        for _ in ATTEMPTS {
            let bucket = self.renewed().await?;
            let outcome = match bucket.settings.versioning == Versioning::Never || delete.key.is_folder() {
                true => bucket.try_delete_plain(delete).await?,
                false => Box::pin(bucket.try_delete_versioned(delete)).await?,
            };
            if let Some(Deleted { marker, has_left }) = outcome {
                match has_left {
                    true => self.prune_and_hide(delete.key.parents()).await,
                    false => self.prune(delete.key.parents()).await,
                }
                return Ok(marker);
            }
        }
        Err(Error::contended())
    }

    /// `None` if others were faster.
    async fn try_delete_plain(&self, delete: &Delete<'_>) -> Result<Option<Deleted>> {
        let Some(folder) = self.folder(delete.key.parents()).await? else {
            return Ok(Some(Deleted::default()));
        };
        let seen = folder.directory.look(delete.key.name()).await?;
        let object = object_at(&seen, delete.key)
            .await?
            .filter(|_| delete.version.is_none_or(|id| id == NULL_VERSION));
        let Some(object) = object else { return Ok(Some(Deleted::default())) };
        if self.has_new_versioning().await? {
            return Ok(None);
        }
        delete.check(Some(&object), Standing::Current)?;
        folder.check_removal(&seen)?;
        let deleted = Deleted { marker: None, has_left: true };
        if !object.is_folder() {
            return Ok(self.fs.edit(&[Edit::Remove(&seen)]).await?.then_some(deleted));
        }
        // The keys below it stay.
        let implied =
            Record::implied((object.inode.permissions, object.inode.uid, object.inode.gid), &seen.xattrs()?);
        let is_done = self.try_set_record(&seen, &implied).await?;
        self.prune(delete.key.parts()).await;
        Ok(is_done.then_some(deleted))
    }

    /// The entry of a key, or of the first folder on its way that is missing. While that stays as it is, so does the key's object.
    async fn deciding_entry(&self, key: Key<'_>) -> Result<(Folder, Seen, bool)> {
        let mut folder = self.root.clone();
        for name in key.parents() {
            let seen = folder.directory.look(name.as_bytes()).await?;
            match Object::of(&seen)?.filter(Object::is_folder) {
                Some(object) => folder = folder.child(name, (object.inode, seen.xattrs()?))?,
                None => return Ok((folder, seen, false)),
            }
        }
        let seen = folder.directory.look(key.name()).await?;
        Ok((folder, seen, true))
    }

    /// `None` if others were faster.
    async fn try_delete_versioned(&self, delete: &Delete<'_>) -> Result<Option<Deleted>> {
        let key = delete.key;
        let (folder, seen, is_key) = self.deciding_entry(key).await?;
        let current = if is_key { object_at(&seen, key).await? } else { None };
        if self.has_new_versioning().await? {
            return Ok(None);
        }
        let takes_current =
            current.as_ref().is_some_and(|object| delete.version.is_none_or(|id| id == object.version()));
        if takes_current {
            delete.check(current.as_ref(), Standing::Current)?;
            folder.check_removal(&seen)?;
        }
        let of_path = if takes_current { Edit::Remove(&seen) } else { Edit::Keep(&seen) };
        // A full pool has no room for that folder. No version gets into it while the current one stays as it is.
        // A free path proves less: a version can have come and gone.
        let adds_no_entry = if delete.version.is_some() {
            current.is_some()
        } else {
            current.is_none() && !delete.marks_absent
        };
        if adds_no_entry && self.folder(Index::Versions.path(Some(key))).await?.is_none() {
            return Ok(self
                .fs
                .edit(&[of_path])
                .await?
                .then_some(Deleted { marker: None, has_left: takes_current }));
        }
        let mut archive = match Archive::open(self, key).await {
            // Markers of keys without an object would have no end.
            Err(error) if error.is_full() && takes_current => {
                return Archive::make_for_marker(self, key).await.map(|()| None);
            }
            opened => opened?,
        };
        let (mut marker, mut is_newest) = (None, false);
        match delete.version {
            None if current.is_none() && !delete.marks_absent => {
                let standing = Standing::Newest { is_alone: archive.newest.len() == 1 };
                delete.check(archive.newest_marker().await?.as_ref(), standing)?;
                marker = archive.newest.first().filter(|first| first.is_marker).map(|first| first.id.clone());
            }
            None => {
                let is_enabled = self.settings.versioning == Versioning::Enabled;
                archive.retire(current.as_ref(), !is_enabled).await?;
                archive.add(
                    marker.insert(if is_enabled { self.gateway.new_id() } else { NULL_VERSION.to_owned() }),
                    true,
                )?;
            }
            Some(_) if takes_current => is_newest = true,
            Some(id) => {
                let is_first =
                    current.is_none() && archive.newest.first().is_some_and(|first| first.id == id);
                let standing = if is_first {
                    Standing::Newest { is_alone: archive.newest.len() == 1 }
                } else {
                    Standing::Superseded
                };
                if let Some((version, entry)) = archive.remove(id).await? {
                    delete.check(Object::of(entry)?.as_ref(), standing)?;
                    (is_newest, marker) =
                        (is_first && version.is_marker, version.is_marker.then_some(version.id));
                }
            }
        }
        let promotes = is_newest && archive.promote().await?;
        if promotes && current.is_none() {
            folder.check_addition()?;
            if !is_key {
                return self.make_folders(key.parents(), delete.user).await.map(|_| None);
            }
            if seen.inode().is_some() {
                return self.clear_name(&folder, key).await.map(|()| None);
            }
        }
        let mut edits = archive.edits(&seen);
        edits.extend((!promotes).then_some(of_path));
        if !self.fs.edit(&edits).await? {
            return Ok(None);
        }
        archive.tidy(self, key).await;
        Ok(Some(Deleted { marker, has_left: takes_current && !promotes }))
    }
}
