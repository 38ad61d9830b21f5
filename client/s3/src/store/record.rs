//! What S3 knows of a file beyond its inode: one extended attribute with JSON.
//!
//! Programs on a mount can write that attribute, and can change the file without it. So its sums count only for the size and time that it names.

use std::collections::BTreeMap;

use daos::fs::{ExtendedAttributes, Inode, Kind};
use s3s::crypto::{Checksum as _, Md5};
use serde::{Deserialize, Serialize};

use super::{Seen, key::is_plain};
use crate::{
    checksums::{Checksum, hex},
    errors::Result,
};

pub const XATTR: &[u8] = b"user.s3";
/// The version of an object that was stored while versioning was not enabled.
pub const NULL_VERSION: &str = "null";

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

    /// What does not depend on the bytes.
    pub fn description(self) -> Self {
        Self { headers: self.headers, metadata: self.metadata, tags: self.tags, ..Self::default() }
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

/// A regular file or a folder, with a record that fits it.
#[derive(Clone)]
pub struct Object {
    pub inode: Inode,
    pub record: Record,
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
            Kind::File if record.of == Some((inode.size, inode.modified)) && !inode.is_being_written() => {
                record
            }
            Kind::File => {
                let state =
                    [&inode.object.to_bytes()[..], &inode.size.to_le_bytes(), &inode.modified.to_le_bytes()]
                        .concat();
                let id = hex(&Md5::checksum(&state));
                // With this ending, clients take it for no MD5 of the bytes.
                Record {
                    etag: format!("{id}-1"),
                    version: if record.of.is_some() { record.version.clone() } else { Some(id) },
                    ..record.description()
                }
            }
            _ => return None,
        };
        Some(Self { inode, record })
    }

    pub fn of(seen: &Seen) -> Result<Option<Self>> {
        let xattrs = seen.xattrs()?;
        Ok(seen.inode().and_then(|inode| Self::new(inode.clone(), &xattrs)))
    }

    pub fn is_folder(&self) -> bool {
        self.inode.kind() == Kind::Directory
    }

    pub fn version(&self) -> &str {
        self.record.version.as_deref().unwrap_or(NULL_VERSION)
    }

    pub fn modified(&self) -> s3s::dto::Timestamp {
        timestamp(self.inode.modification_time().seconds)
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
