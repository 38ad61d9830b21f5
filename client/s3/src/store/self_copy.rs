//! A copy of an object onto itself, by which S3 changes metadata and adds checksums.
//!
//! # Invariants
//!
//! * The file keeps its bytes, holes, names, times of access and modification, and other attributes. Only its record changes.
//! * Where the old version has to stay, a copy of the file becomes that version, in the same transaction.

use std::rc::Rc;

use daos::fs::{Attributes, Kind, NewEntry};
use futures_util::TryStreamExt;

use super::{
    Edit, Seen,
    folders::check_unprotected,
    objects::{Located, Put, Staged, no_key},
    record::{NULL_VERSION, Object, Record, XATTR},
    settings::Versioning,
    transfer::{Source, Stream},
    versions::Archive,
};
use crate::{
    buckets::Bucket,
    checksums::{Algorithm, Checksum, Verifier},
    errors::{ATTEMPTS, Error, Result},
};

fn attributes_of(object: &Object) -> Attributes {
    Attributes::new(object.inode.permissions & 0o777, object.inode.uid, object.inode.gid)
}

/// The entry that makes a copy of an object's bytes an older version with its record, at `to`.
async fn older_version(Located { seen, object }: &Located, copy: &Staged, to: &Seen) -> Result<NewEntry> {
    let (mut new, mut record) = (NewEntry::new(Kind::File, attributes_of(object)), object.record.clone());
    record.of = Some((object.inode.size, object.inode.modified));
    record.bind(copy.file(to, &new).await?);
    (new.modified, new.xattrs) = (Some(object.inode.modification_time()), seen.xattrs()?);
    new.xattrs.insert(XATTR.to_vec(), record.to_bytes());
    Ok(new)
}

impl Bucket {
    /// Gives a file the headers, metadata and tags of `description`, and a checksum of `algorithm`. Returns its whole record.
    pub async fn copy_onto_itself(
        self: &Rc<Self>,
        put: &Put<'_>,
        description: Record,
        algorithm: Option<Algorithm>,
    ) -> Result<Record> {
        assert!(put.if_match.is_some(), "the ETag keeps a checksum and a copy true for all attempts");
        let (mut added, mut copy) = (None, None);
        for _ in ATTEMPTS {
            let bucket = self.renewed().await?;
            let current = bucket.current(put.key).await?.ok_or_else(no_key)?;
            let (object, versioning) = (&current.object, bucket.settings.versioning);
            put.check(Some(object))?;
            check_unprotected(&object.inode)?;
            let has = |sum: &Checksum| Some(sum.0) == algorithm && !sum.1.contains('-');
            if algorithm.is_some() && !added.iter().chain(&object.record.checksum).any(has) {
                added = bucket.checksum(put, algorithm).await?;
                continue;
            }
            let keeps_version = match versioning {
                Versioning::Never => false,
                Versioning::Enabled => true,
                Versioning::Suspended => object.version() != NULL_VERSION,
            };
            if keeps_version && copy.is_none() {
                let size = object.inode.size;
                bucket.check_quota(put.key, (&attributes_of(object), size), Some(object)).await?;
                let mut source =
                    Source::new(bucket.bytes(put).await?, size, Verifier::new(None, None, None)?)?;
                copy = Some(bucket.stage(put.key, &mut source).await?);
                continue;
            }
            if bucket.has_new_versioning().await? {
                continue;
            }
            let Record { headers, metadata, tags, .. } = description.clone();
            let mut record = Record {
                of: Some((object.inode.size, object.inode.modified)),
                file: Some((object.inode.number(), object.inode.content_version())),
                copied: Some(self.gateway.now()),
                version: (versioning == Versioning::Enabled).then(|| self.gateway.new_id()),
                upload: None,
                headers,
                metadata,
                tags,
                ..object.record.clone()
            };
            if added.is_some() {
                (record.checksum, record.part_checksums) = (added.clone(), Vec::new());
            }
            let is_done = match versioning {
                Versioning::Never => bucket.try_set_record(&current.seen, &record).await?,
                _ => bucket.try_add_version(put, &current, &record, copy.as_ref()).await?,
            };
            if is_done {
                return Ok(record);
            }
        }
        Err(Error::contended())
    }

    /// The bytes of the object that `put` has its condition on.
    async fn bytes(self: &Rc<Self>, put: &Put<'_>) -> Result<Stream> {
        let (object, content) = self.open(put.key, None).await?;
        put.check(Some(&object))?;
        Ok(content.read(Some(&object), 0..object.inode.size))
    }

    async fn checksum(
        self: &Rc<Self>,
        put: &Put<'_>,
        algorithm: Option<Algorithm>,
    ) -> Result<Option<Checksum>> {
        let (mut bytes, mut verifier) = (self.bytes(put).await?, Verifier::new(None, None, algorithm)?);
        while let Some(piece) = bytes.try_next().await? {
            verifier.update(&piece);
        }
        Ok(verifier.finish()?.1)
    }

    /// Gives the file the record of a new version. False if an entry has changed.
    async fn try_add_version(
        &self,
        put: &Put<'_>,
        current: &Located,
        record: &Record,
        copy: Option<&Staged>,
    ) -> Result<bool> {
        let (mut archive, record) = (Archive::open(self, put.key).await?, record.to_bytes());
        archive.retire(Some(&current.object), self.settings.versioning == Versioning::Suspended).await?;
        let (mut edits, mut retired) = (vec![Edit::SetXattr(&current.seen, XATTR, &record)], None);
        for edit in archive.edits(&current.seen) {
            match edit {
                Edit::Move(_, to) => retired = Some(to),
                edit => edits.push(edit),
            }
        }
        let is_done = match retired {
            None => self.fs.edit(&edits).await?,
            Some(to) => {
                let copy = copy.expect("a version that stays was copied");
                let new = older_version(current, copy, to).await?;
                copy.commit(self, (to, &new, current.object.inode.size), edits).await?
            }
        };
        if is_done {
            archive.tidy(self, put.key).await;
        }
        Ok(is_done)
    }
}
