//! What S3 knows of a file beyond its inode: one extended attribute with JSON.
//!
//! Programs on a mount can write and copy that attribute, and can change the file without it. So it counts only for the bytes that it names.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
};

use daos::{
    ObjectId,
    fs::{ExtendedAttributes, Inode, Kind, Timestamp, layout::inode_number},
};
use s3s::crypto::{Checksum as _, Md5};
use serde::{Deserialize, Serialize};

use super::{Directory, Seen, key::is_plain};
use crate::{
    checksums::{Checksum, hex},
    errors::Result,
};

pub const XATTR: &[u8] = b"user.s3";
/// The version of an object that was stored while versioning was not enabled.
pub const NULL_VERSION: &str = "null";

/// The metadata in which rclone keeps the MD5 of an object.
const RCLONE_MD5: &str = "md5chksum";

pub type Pairs = BTreeMap<String, String>;

/// The mode, owner and group of a folder, and the number of its other extended attributes.
pub type Access = [u32; 4];

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The file's size, and its time of modification in nanoseconds.
    #[serde(skip_serializing_if = "is_default")]
    pub of: Option<(u64, u64)>,
    /// The file's number, and the version of its content. Older records lack it.
    #[serde(skip_serializing_if = "is_default")]
    pub file: Option<(u64, u64)>,
    /// When a copy onto itself has written the record, in seconds since 1970.
    #[serde(skip_serializing_if = "is_default")]
    pub copied: Option<i64>,
    #[serde(skip_serializing_if = "is_default")]
    pub etag: String,
    #[serde(skip_serializing_if = "is_default")]
    pub checksum: Option<Checksum>,
    #[serde(skip_serializing_if = "is_default")]
    pub version: Option<String>,
    /// The multipart upload that has made it.
    #[serde(skip_serializing_if = "is_default")]
    pub upload: Option<String>,
    /// The parts of that, in runs: how many, and the size of each.
    #[serde(skip_serializing_if = "is_default")]
    pub parts: Vec<(u16, u64)>,
    #[serde(skip_serializing_if = "is_default")]
    pub part_checksums: Vec<String>,
    /// `content-type` and the like.
    #[serde(skip_serializing_if = "is_default")]
    pub headers: Pairs,
    #[serde(skip_serializing_if = "is_default")]
    pub metadata: Pairs,
    #[serde(skip_serializing_if = "is_default")]
    pub tags: Pairs,
    /// A folder that was made only for the keys below it, and goes with the last one. A change of its access makes it an ordinary one.
    #[serde(skip_serializing_if = "is_default")]
    pub implied: Option<Access>,
    /// A folder from a mount whose objects S3 has deleted. It stays on mounts, and is no object.
    #[serde(skip_serializing_if = "is_default")]
    pub emptied: bool,
}

/// How much of a record holds for a file.
#[derive(Clone, Copy)]
enum Fit {
    Whole,
    /// The file has the record's size and time, as a copy with its attributes has. Nothing proves that it has the same bytes.
    Description,
    /// The bytes have changed.
    Tags,
}

impl Record {
    pub fn read(xattrs: &ExtendedAttributes) -> Option<Self> {
        let record: Self = serde_json::from_slice(xattrs.get(XATTR)?).ok()?;
        let is_word = |text: &String| {
            text.len() <= 64 && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        let mut texts = record
            .tags
            .keys()
            .chain(record.tags.values())
            .chain(record.checksum.iter().map(|sum| &sum.1))
            .chain(&record.part_checksums);
        (record.version.iter().chain([&record.etag]).all(is_word) && texts.all(|text| is_plain(text)))
            .then_some(record)
    }

    pub fn implied((permissions, uid, gid): (u32, u32, u32), xattrs: &ExtendedAttributes) -> Self {
        Self {
            implied: Some([
                permissions,
                uid,
                gid,
                xattrs.keys().filter(|name| *name != XATTR).count() as u32,
            ]),
            ..Self::default()
        }
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("its maps have texts as keys")
    }

    /// Names the file to which an edit is going to give its bytes, and the time of this record.
    pub fn bind(&mut self, file: ObjectId) {
        self.file = self.first_version().map(|version| (inode_number(file), version));
    }

    fn first_version(&self) -> Option<u64> {
        self.of.map(|(_, time)| Inode::first_content_version(Timestamp::from_nanoseconds(time)))
    }

    fn fit(&self, inode: &Inode) -> Fit {
        let Some((_, time)) = self.of.filter(|(size, _)| *size == inode.size && !inode.is_being_written())
        else {
            return Fit::Tags;
        };
        let version = inode.content_version();
        match self.file {
            Some(named) if named == (inode.number(), version) => Fit::Whole,
            Some((number, _)) if number == inode.number() => Fit::Tags,
            // A new file can get any time without a stamp. So this proves nothing for the record of another file.
            None if version == time => Fit::Whole,
            // An older gateway has changed the tags, and dropped what it does not know.
            None if Some(version) == self.first_version() => Fit::Whole,
            _ if inode.modified == time => Fit::Description,
            _ => Fit::Tags,
        }
    }

    /// The record that holds for a regular file.
    fn fitted(mut self, inode: &Inode) -> Self {
        let (headers, metadata) = match self.fit(inode) {
            Fit::Whole => return self,
            Fit::Description => {
                self.metadata.remove(RCLONE_MD5);
                (self.headers, self.metadata)
            }
            Fit::Tags => Default::default(),
        };
        let state =
            [&inode.object.to_bytes()[..], &inode.size.to_le_bytes(), &inode.content_version().to_le_bytes()];
        let id = hex(&Md5::checksum(&state.concat()));
        // With this ending, clients take it for no MD5 of the bytes.
        let etag = match inode.is_being_written() {
            // Its bytes can change at any time, and its entry does not tell.
            true => format!("{}-1", unique_id()),
            false => format!("{id}-1"),
        };
        let version = if self.of.is_some() { self.version } else { Some(id) };
        Self { etag, version, headers, metadata, tags: self.tags, ..Self::default() }
    }

    pub fn part_checksum(&self, number: i32) -> Option<Checksum> {
        Some(Checksum(
            self.checksum.as_ref()?.0,
            self.part_checksums.get((number as usize).wrapping_sub(1))?.clone(),
        ))
    }

    pub fn part_sizes(&self) -> impl Iterator<Item = u64> + Clone {
        let sizes =
            self.parts.iter().flat_map(|(count, size)| std::iter::repeat_n(*size, usize::from(*count)));
        sizes.take(super::uploads::PARTS_MAX as usize)
    }
}

/// An ID that no gateway gives twice.
#[expect(clippy::disallowed_methods, reason = "the gateway lives in the real world")]
fn unique_id() -> String {
    hex(&Md5::checksum(&RandomState::new().hash_one(()).to_le_bytes()))
}

/// A regular file or a folder, with a record that fits it.
#[derive(Clone)]
pub struct Object {
    pub inode: Inode,
    pub record: Record,
    /// Its ETag stands for its bytes.
    pub is_settled: bool,
}

impl Object {
    /// `None` for links, pipes and devices.
    pub fn new(inode: Inode, xattrs: &ExtendedAttributes) -> Option<Self> {
        let record = Record::read(xattrs).unwrap_or_default();
        let record = match inode.kind() {
            Kind::Directory => {
                let implied = Record::implied((inode.permissions, inode.uid, inode.gid), xattrs)
                    .implied
                    .filter(|now| record.implied == Some(*now));
                Record { etag: hex(&Md5::checksum(b"")), implied, ..record }
            }
            Kind::File => record.fitted(&inode),
            _ => return None,
        };
        Some(Self { is_settled: !inode.is_being_written(), inode, record })
    }

    /// The same for an entry of `folder`. In a snapshot a file that was being written has one ETag, since its bytes stay.
    pub fn in_folder(folder: &Directory, inode: Inode, xattrs: &ExtendedAttributes) -> Option<Self> {
        let mut object = Self::new(inode, xattrs)?;
        if let Some(epoch) = folder.read_at().filter(|_| !object.is_settled) {
            let state = [&object.inode.object.to_bytes()[..], &epoch.0.to_le_bytes()];
            object.record.etag = format!("{}-1", hex(&Md5::checksum(&state.concat())));
            object.is_settled = true;
        }
        Some(object)
    }

    pub fn of(seen: &Seen) -> Result<Option<Self>> {
        let xattrs = seen.xattrs()?;
        Ok(seen.inode().and_then(|inode| Self::new(inode.clone(), &xattrs)))
    }

    pub fn is_folder(&self) -> bool {
        self.inode.kind() == Kind::Directory
    }

    /// Whether it is a folder that only the keys below it show.
    pub fn is_hidden(&self) -> bool {
        self.is_folder() && (self.record.implied.is_some() || self.record.emptied)
    }

    pub fn version(&self) -> &str {
        self.record.version.as_deref().unwrap_or(NULL_VERSION)
    }

    pub fn modified(&self) -> s3s::dto::Timestamp {
        let is_time_kept = self.record.of.is_some_and(|(_, time)| time == self.inode.modified);
        let copied = self.record.copied.filter(|_| is_time_kept);
        timestamp(copied.unwrap_or(self.inode.modification_time().seconds))
    }

    /// From when its age counts, in seconds since 1970. A file that was just copied with its old times is young.
    pub fn touched(&self) -> i64 {
        self.inode.modification_time().seconds.max(self.inode.change_time().seconds)
    }
}

/// Seconds since 1970, within the years that HTTP can name.
pub fn timestamp(seconds: i64) -> s3s::dto::Timestamp {
    const END_OF_9999: i64 = 253_402_300_799;
    (std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds.clamp(0, END_OF_9999) as u64)).into()
}
