//! The label of a drive, and the layout that follows from it. A label never changes.

use std::ops::Range;

use daos_xstream::{BLOCK_BYTES, IoBuffer};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::CLUSTER_BYTES;

/// The smallest drive, in bytes.
pub const BYTES_MIN: u64 = 64 << 20;
/// Bytes at the start of a drive that hold the label, twice.
pub const LABEL_BYTES: usize = 2 * BLOCK_BYTES;

const MAGIC: &[u8; 8] = b"DAOSDRIV";
const VERSION: u32 = 1;
/// Characters of the system's name that a label keeps.
const NAME_MAX: usize = 256;

/// What may lie on a drive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    /// Logs.
    pub wal: bool,
    /// Heaps.
    pub meta: bool,
    /// Blocks and cells.
    pub data: bool,
}

impl Roles {
    /// All three.
    pub const ALL: Self = Self { wal: true, meta: true, data: true };
}

/// What a drive says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// Name of the system.
    pub system: String,
    /// Identity of the engine's storage.
    pub engine: Uuid,
    /// Identity of the drive. Each format gives it a new one.
    pub drive: Uuid,
    /// What may lie on it.
    pub roles: Roles,
    /// Clusters of the whole drive at its format, and of each of the two areas for the file table.
    pub(crate) clusters: u32,
    area_clusters: u32,
}

/// Why bytes are no label.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LabelError {
    /// The drive is blank, or holds something else.
    #[error("it has no label")]
    Absent,
    /// Neither copy matches its checksum.
    #[error("its label is damaged")]
    Damaged,
    /// A later release has written it.
    #[error("its format version {0} is unknown to this engine; use the engine that wrote it")]
    UnknownVersion(u32),
}

impl Label {
    /// The label of a new drive of `bytes`, which are at least [`BYTES_MIN`].
    pub fn new(system: &str, engine: Uuid, drive: Uuid, roles: Roles, bytes: u64) -> Self {
        assert!(bytes >= BYTES_MIN, "the caller has refused a drive of {bytes} bytes");
        let clusters = u32::try_from(bytes / CLUSTER_BYTES).unwrap_or(u32::MAX);
        let system = system.chars().take(NAME_MAX).collect();
        Self { system, engine, drive, roles, clusters, area_clusters: (clusters / 256).clamp(2, 2048) }
    }

    /// Reads the first [`LABEL_BYTES`] of a drive.
    pub fn parse(bytes: &[u8]) -> Result<Self, LabelError> {
        let ([first, second, ..], _) = bytes.as_chunks() else { return Err(LabelError::Absent) };
        // A few wrong bits in the magic number are decay. Anything else there means that the drive has a new owner.
        if first.iter().zip(MAGIC).map(|(found, right)| (found ^ right).count_ones()).sum::<u32>() > 8 {
            return Err(LabelError::Absent);
        }
        Self::parse_copy(first)
            .or_else(|error| if error == LabelError::Damaged { Self::parse_copy(second) } else { Err(error) })
    }

    fn parse_copy(block: &[u8; BLOCK_BYTES]) -> Result<Self, LabelError> {
        if block[8..12] != daos_crc::crc32c(&block[12..]).to_le_bytes() {
            return Err(LabelError::Damaged);
        }
        let version = u32::from_le_bytes([block[12], block[13], block[14], block[15]]);
        if version != VERSION {
            return Err(LabelError::UnknownVersion(version));
        }
        let fits =
            |label: &Self| (1..=4095).contains(&label.area_clusters) && !label.data_clusters().is_empty();
        postcard::from_bytes(&block[16..]).ok().filter(fits).ok_or(LabelError::Damaged)
    }

    /// The first [`LABEL_BYTES`] of the drive.
    pub fn to_bytes(&self) -> IoBuffer {
        let mut block = [0; BLOCK_BYTES];
        block[..8].copy_from_slice(MAGIC);
        block[12..16].copy_from_slice(&VERSION.to_le_bytes());
        postcard::to_slice(self, &mut block[16..]).expect("a label fits into a block");
        let checksum = daos_crc::crc32c(&block[12..]);
        block[8..12].copy_from_slice(&checksum.to_le_bytes());
        IoBuffer::copy_of(&block.repeat(2))
    }

    /// Bytes of the drive at its format.
    pub fn bytes(&self) -> u64 {
        u64::from(self.clusters) * CLUSTER_BYTES
    }

    /// Bytes that pools may take. The rest covers clusters that files use in part, or get ahead of time.
    pub fn bytes_offered(&self) -> u64 {
        self.bytes_offered_of(self.clusters)
    }

    /// The same for a drive that has grown to so many clusters.
    pub(crate) fn bytes_offered_of(&self, clusters: u32) -> u64 {
        if self.roles.data {
            self.data_clusters_of(clusters).len() as u64 * 15 / 16 * CLUSTER_BYTES
        } else {
            0
        }
    }

    pub(crate) fn area_bytes(&self) -> u64 {
        u64::from(self.area_clusters) * CLUSTER_BYTES
    }

    /// The offsets of the clusters that a file table of up to 16 MiB uses. A format writes them, so that a thin device allocates them.
    pub fn table_offsets(&self) -> Vec<u64> {
        let bytes = self.area_bytes().min(32 * CLUSTER_BYTES);
        let starts = [self.area_offset(0), self.area_offset(1)];
        starts.into_iter().flat_map(|start| (start..start + bytes).step_by(CLUSTER_BYTES as usize)).collect()
    }

    /// Where area 0 or 1 of the file table begins.
    pub(crate) fn area_offset(&self, area: u64) -> u64 {
        CLUSTER_BYTES + area * self.area_bytes()
    }

    /// The clusters that files get. The last one stays zero: tools look for signatures there, and a user's bytes must not pass for one.
    pub(crate) fn data_clusters(&self) -> Range<u32> {
        self.data_clusters_of(self.clusters)
    }

    /// The same for a drive that has grown to so many clusters.
    pub(crate) fn data_clusters_of(&self, clusters: u32) -> Range<u32> {
        self.area_clusters.saturating_mul(2).saturating_add(1)..clusters.saturating_sub(1)
    }
}
