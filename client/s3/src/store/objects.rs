//! Finding objects, and storing them.
//!
//! # Invariants
//!
//! * An object gets its name, its bytes and its record in one transaction, after its sums were verified.
//! * A condition is evaluated on the entry that this transaction requires to be unchanged.

use std::rc::Rc;

use bytes::Bytes;
use daos::{
    FsError, Identity, IoBuffer, ObjectId,
    fs::{Attributes, Changes, Kind, NewEntry, Presence, Timestamp, acl},
};
use s3s::dto::ETagCondition;

use super::{
    Edit, Seen,
    folders::{Folder, Index, check_unprotected, is_hidden_tree, own_entry},
    key::Key,
    record::{NULL_VERSION, Object, Record, XATTR},
    settings::Versioning,
    transfer::{Content, Open, Source},
    versions::{Archive, Versions},
};
use crate::{
    buckets::Bucket,
    errors::{ATTEMPTS, Error, Result, error},
    memory::SMALL_PIECE,
};

pub fn matches(condition: &ETagCondition, object: &Object) -> bool {
    condition.as_etag().is_none_or(|etag| etag.value() == object.record.etag)
}

pub fn unmet(header: &str) -> Error {
    error!(PreconditionFailed, "the condition {header} does not hold")
}

/// No ETag stands for the bytes of a file that is being written.
pub fn check_settled(object: &Object) -> Result {
    object
        .is_settled
        .then_some(())
        .ok_or_else(|| error!(PreconditionFailed, "a program on a mount is writing the file"))
}

pub fn no_key() -> Error {
    let mut error = error!(NoSuchKey, "the bucket has no object with this key");
    error.0.set_headers(crate::http::headers([
        ("content-type", "application/xml"),
        ("x-amz-delete-marker", "false"),
    ]));
    error
}

/// Who stores an object, and what the key must hold.
pub struct Put<'a> {
    pub key: Key<'a>,
    pub user: Identity,
    /// The ID of the new version, if the bucket has versions.
    pub version: String,
    pub if_match: Option<ETagCondition>,
    pub if_none_match: Option<ETagCondition>,
}

impl Put<'_> {
    pub fn check(&self, current: Option<&Object>) -> Result {
        match (&self.if_match, &self.if_none_match, current) {
            (Some(_), _, None) => Err(no_key()),
            (Some(_), _, Some(object)) if object.inode.is_being_written() => check_settled(object),
            (Some(wanted), _, Some(object)) if !matches(wanted, object) => Err(unmet("If-Match")),
            (_, Some(unwanted), Some(object)) if matches(unwanted, object) => Err(unmet("If-None-Match")),
            _ => Ok(()),
        }
    }
}

/// Bytes that are complete, and that no key shows yet.
pub enum Staged {
    Small(IoBuffer),
    /// A file without a name. The targets remove it if the gateway dies.
    Unnamed(Open),
    /// The file of a multipart upload.
    Named(Box<Seen>),
}

impl Staged {
    /// The file that `to` gets with the next [`commit`](Self::commit).
    pub async fn file(&self, to: &Seen, new: &NewEntry) -> Result<ObjectId> {
        match self {
            Self::Small(_) => Ok(to.reserve(new).await?),
            Self::Unnamed(open) => Ok(open.file().object()),
            Self::Named(seen) => seen.inode().map(|inode| inode.object).ok_or_else(no_key),
        }
    }

    /// Gives the bytes a name and attributes, together with other edits. False if one of the entries has changed.
    pub async fn commit(
        &self,
        bucket: &Bucket,
        (to, new, size): (&Seen, &NewEntry, u64),
        others: Vec<Edit<'_>>,
    ) -> Result<bool> {
        let (unnamed, mut changes);
        let mut edits = others;
        let from = match self {
            Self::Small(bytes) => {
                edits.push(Edit::Create(to, new, bytes.as_slice()));
                return Ok(bucket.fs.edit(&edits).await?);
            }
            Self::Unnamed(open) => {
                unnamed = open.file().finish().await?;
                &unnamed
            }
            Self::Named(seen) => seen,
        };
        changes = Changes::default();
        (changes.size, changes.modified, changes.permissions) =
            (Some(size), new.modified, Some(new.attributes.permissions));
        (changes.uid, changes.gid) = (Some(new.attributes.uid), Some(new.attributes.gid));
        changes.counted = Some(new.counted);
        changes.xattrs = new
            .xattrs
            .iter()
            .map(|(name, value)| (name.clone(), Some(value.clone()), Presence::Any))
            .collect();
        edits.push(Edit::Publish(from, to, &changes));
        Ok(bucket.fs.edit(&edits).await?)
    }
}

/// A version of a key.
pub struct Located {
    pub seen: Seen,
    pub object: Object,
}

/// The object that `key` is, if `seen` is its path.
pub async fn object_at(seen: &Seen, key: Key<'_>) -> Result<Option<Object>> {
    let object =
        Object::of(seen)?.filter(|object| object.is_folder() == key.is_folder() && !object.is_hidden());
    match object {
        Some(object) if object.inode.is_being_written() => {
            let exact = seen
                .directory()
                .describe(seen.name())
                .await?
                .filter(|found| found.0.object == object.inode.object);
            let mut inode = object.inode;
            inode.size = exact.map_or(inode.size, |found| found.0.size);
            Ok(Object::in_folder(seen.directory(), inode, &seen.xattrs()?))
        }
        object => Ok(object),
    }
}

impl Bucket {
    pub async fn current(&self, key: Key<'_>) -> Result<Option<Located>> {
        let Some(folder) = self.folder(key.parents()).await? else { return Ok(None) };
        let seen = folder.directory.look(key.name()).await?;
        Ok(object_at(&seen, key).await?.map(|object| Located { seen, object }))
    }

    /// The ID under which clients know a current version.
    pub fn version_of<'a>(&self, object: &'a Object) -> &'a str {
        if self.settings.versioning == Versioning::Never { NULL_VERSION } else { object.version() }
    }

    /// The same for a header, which only a versioned bucket sends.
    pub fn shown_version(&self, object: &Object) -> Option<String> {
        (self.settings.versioning != Versioning::Never).then(|| object.version().to_owned())
    }

    pub async fn locate(&self, key: Key<'_>, version: Option<&str>) -> Result<Located> {
        let current = async || {
            let is_wanted = |found: &Located| version.is_none_or(|id| id == self.version_of(&found.object));
            self.current(key).await.map(|found| found.filter(is_wanted))
        };
        if let Some(found) = current().await? {
            return Ok(found);
        }
        let missing =
            || version.map_or_else(no_key, |_| error!(NoSuchVersion, "the key has no version with this ID"));
        if self.settings.versioning == Versioning::Never || key.is_folder() {
            return Err(missing());
        }
        if let Some(Folder { directory, .. }) = self.folder(Index::Versions.path(Some(key))).await? {
            let mut versions = Versions::of(&directory);
            match if let Some(id) = version { versions.find(id).await? } else { versions.next().await? } {
                Some(marker) if marker.is_marker => {
                    let mut error = version
                        .map_or_else(no_key, |_| error!(MethodNotAllowed, "this version is a delete marker"));
                    error.0.set_headers(crate::http::headers([
                        ("content-type", "application/xml"),
                        ("x-amz-delete-marker", "true"),
                        ("x-amz-version-id", &marker.id),
                    ]));
                    return Err(error);
                }
                Some(older) if version.is_some() => {
                    let seen = directory.look(&older.name()).await?;
                    if let Some(mut object) = object_at(&seen, key).await? {
                        object.record.version = Some(older.id);
                        return Ok(Located { seen, object });
                    }
                }
                _ => {}
            }
        }
        // It may have just become the current version.
        current().await?.ok_or_else(missing)
    }

    pub async fn open(self: &Rc<Self>, key: Key<'_>, version: Option<&str>) -> Result<(Object, Content)> {
        for _ in ATTEMPTS {
            let Located { seen, object } = self.locate(key, version).await?;
            if let Some(bytes) = seen
                .first_bytes()
                .get(..object.inode.size as usize)
                .filter(|_| !object.inode.is_being_written())
            {
                return Ok((object, Content::Small(Bytes::copy_from_slice(bytes))));
            }
            let Some(open) = Open::seen(self, &seen).await? else { continue };
            // A snapshot does not change.
            if !object.inode.is_being_written() || self.root.directory.read_at().is_some() {
                return Ok((object, Content::Large(open)));
            }
            if let Some(found) = Box::pin(self.freeze(object, open)).await? {
                return Ok(found);
            }
        }
        Err(Error::contended())
    }

    /// A file that is being written, as it is at one moment of this call. `None` if it has moved meanwhile.
    async fn freeze(self: &Rc<Self>, seen: Object, open: Open) -> Result<Option<(Object, Content)>> {
        // After this, closing takes away the mark of a writer that has died.
        open.file().size().await?;
        let Some(place) = open.file().place() else { return Ok(None) };
        drop(open);
        let file = match self.moment().await?.open_placed(&place).await {
            Err(FsError::NotFound(_)) => return Ok(None),
            file => file?,
        };
        let Some(mut object) = Object::new(file.stat().await?, &file.extended_attributes().await?) else {
            return Ok(None);
        };
        object.record.version = seen.record.version;
        Ok(Some((object, Content::Large(Open::past(self, file)))))
    }

    /// A file without a name, of the class that the key's folder hands on.
    pub async fn new_file(self: &Rc<Self>, key: Key<'_>) -> Result<Open> {
        let (folder, _) = self.nearest_folder(key.parents()).await?;
        Ok(Open::new(self, folder.directory.create_unnamed(&own_entry(Kind::File)).await?.0))
    }

    pub async fn stage(self: &Rc<Self>, key: Key<'_>, source: &mut Source) -> Result<Staged> {
        if source.length <= SMALL_PIECE as u64 {
            return source.read_small().await.map(Staged::Small);
        }
        let open = self.new_file(key).await?;
        source.write_to(&open, 0).await??;
        Ok(Staged::Unnamed(open))
    }

    /// Stores an object with the description in `record`. Returns its whole record.
    pub async fn put(
        self: &Rc<Self>,
        put: &Put<'_>,
        mut source: Source,
        mut record: Record,
    ) -> Result<Record> {
        if put.key.is_folder() && source.length > 0 {
            return Err(error!(
                InvalidArgument,
                "a key that ends with a slash is a folder, and cannot hold bytes"
            ));
        }
        if source.length > SMALL_PIECE as u64 {
            Box::pin(self.check_quota_ahead(put.key, put.user, source.length)).await?;
        }
        let (staged, size) = (self.stage(put.key, &mut source).await?, source.length);
        (record.etag, record.checksum) = source.verifier.finish()?;
        for attempt in ATTEMPTS {
            // Settings may have changed during a long transfer.
            let bucket = self.renewed().await?;
            let is_done = match put.key.is_folder() {
                true => bucket.try_put_folder(put, &mut record).await?,
                false => bucket.try_publish(put, (&staged, size), &mut record, (attempt == 0, None)).await?,
            };
            if is_done {
                return Ok(record);
            }
        }
        Err(Error::contended())
    }

    async fn folder_for(&self, put: &Put<'_>) -> Result<Folder> {
        match put.if_match {
            Some(_) => self.folder(put.key.parents()).await?.ok_or_else(no_key),
            None => self.make_folders(put.key.parents(), put.user).await,
        }
    }

    /// One attempt. It saves a request if it `presumes` that the key is new. `ended` is removed in the same transaction.
    pub async fn try_publish(
        &self,
        put: &Put<'_>,
        (staged, size): (&Staged, u64),
        record: &mut Record,
        (presumes, ended): (bool, Option<&Seen>),
    ) -> Result<bool> {
        let (key, folder, versioning) = (put.key, self.folder_for(put).await?, self.settings.versioning);
        let seen = match presumes && put.if_match.is_none() {
            true => folder.directory.presume_free(key.name())?,
            false => folder.directory.look(key.name()).await?,
        };
        let current = object_at(&seen, key).await?;
        if current.is_some() && self.has_new_versioning().await? {
            return Ok(false);
        }
        put.check(current.as_ref())?;
        folder.check_removal(&seen)?;
        if seen.inode().is_some() && current.is_none() {
            return self.clear_name(&folder, key).await.map(|()| false);
        }
        let now = self.gateway.now_ns();
        (record.of, record.version) =
            (Some((size, now)), (versioning == Versioning::Enabled).then(|| put.version.clone()));
        let mut new = folder.new_entry(Kind::File, put.user, record)?;
        new.modified = Some(Timestamp::from_nanoseconds(now));
        if let Some(Object { inode, .. }) = &current {
            // As after a write on a mount, the same users have access.
            new.attributes = Attributes::new(inode.permissions & 0o777, inode.uid, inode.gid);
            new.xattrs.remove(acl::ACCESS);
            new.xattrs.extend(seen.xattrs()?.remove_entry(acl::ACCESS));
        }
        match self.check_quota(key, (&new.attributes, size), current.as_ref()).await {
            // The parts of an upload were admitted, and count already.
            Err(_) if ended.is_some() => {}
            // The key may have an object, and replacing that may add nothing.
            Err(_) if presumes => return Ok(false),
            Err(error) => {
                Box::pin(self.prune(key.parents())).await;
                return Err(error);
            }
            Ok(()) => {}
        }
        let archive = match (versioning, &current) {
            (Versioning::Never, _) | (Versioning::Enabled, None) => None,
            _ => {
                let mut archive = Box::pin(Archive::open(self, key)).await?;
                Box::pin(archive.retire(current.as_ref(), versioning == Versioning::Suspended)).await?;
                Some(archive)
            }
        };
        record.bind(staged.file(&seen, &new).await?);
        new.xattrs.insert(XATTR.to_vec(), record.to_bytes());
        let others =
            archive.iter().flat_map(|archive| archive.edits(&seen)).chain(ended.map(Edit::Remove)).collect();
        let is_done = staged.commit(self, (&seen, &new, size), others).await?;
        if let Some(archive) = archive.filter(|_| is_done) {
            Box::pin(archive.tidy(self, key)).await;
        }
        Ok(is_done)
    }

    /// To be asked after a look at the key. A request that has stalled must not remove a version by outdated rules.
    pub async fn has_new_versioning(&self) -> Result<bool> {
        Ok(self.renewed().await?.settings.versioning != self.settings.versioning)
    }

    /// Frees the name of a file, if only hidden folders are in its way.
    pub async fn clear_name(&self, folder: &Folder, key: Key<'_>) -> Result {
        let conflict = || {
            Error::conflict(format!("{:?} is a folder, link or device, and cannot be a file too", key.text()))
        };
        // A key that is refused removes no folder.
        let is_free = Box::pin(is_hidden_tree(&folder.directory, key.name())).await?
            && Box::pin(self.prune_tree(&folder.directory, key.name())).await?;
        is_free.then_some(()).ok_or_else(conflict)
    }

    /// A folder has no versions.
    async fn try_put_folder(&self, put: &Put<'_>, record: &mut Record) -> Result<bool> {
        let (parent, name) = (self.folder_for(put).await?, put.key.name());
        let seen = parent.directory.look(name).await?;
        put.check(object_at(&seen, put.key).await?.as_ref())?;
        record.of = Some((0, self.gateway.now_ns()));
        match seen.inode() {
            None => {
                let new = parent.new_entry(Kind::Directory, put.user, record)?;
                if let Err(error) = self.check_quota(put.key, (&new.attributes, 0), None).await {
                    Box::pin(self.prune(put.key.parents())).await;
                    return Err(error);
                }
                match parent.directory.make(name, &new).await {
                    Err(FsError::Exists(_) | FsError::NotFound(_)) => Ok(false),
                    made => Ok(made.map(|_| true)?),
                }
            }
            Some(inode) if inode.kind() == Kind::Directory => self.try_set_record(&seen, record).await,
            Some(_) => Err(Error::conflict(format!(
                "{:?} cannot be a folder, because a file or link has its name",
                put.key.text()
            ))),
        }
    }

    /// False if the entry has changed since it was seen.
    pub async fn try_set_record(&self, seen: &Seen, record: &Record) -> Result<bool> {
        seen.inode().map_or(Ok(()), check_unprotected)?;
        Ok(self.fs.edit(&[Edit::SetXattr(seen, XATTR, &record.to_bytes())]).await?)
    }
}
