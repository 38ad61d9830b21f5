//! How much of a file is stored: `st_blocks`, by which `du` counts, and `cp` and `tar` look for holes.

use std::ops::Range;

use daos_dsr::{class::CELL_BYTES, client::Array};
use daos_xstream::{boxed, join_all};

use crate::{
    Directory, File, FsError, Inode, Kind,
    format::inode::{AKEYS, InodeInternals},
    fs::{Shared, Store},
};

/// The unit in which space is counted.
const BLOCK_BYTES: u64 = 4096;
/// Cells that have to be full for a file to count as dense, its first and its last among them.
const PROBES: u64 = 8;
/// A sparse file is measured in so many windows of so many bytes. For a larger one they are a sample.
const WINDOWS: u64 = 64;
pub(crate) const WINDOW_BYTES: u64 = 16 << 20;
/// A cell is fragmented if one reply names the extents of fewer bytes than this. That reply is the sample for the rest of the cell.
const FRAGMENTED_BYTES: u64 = 256 << 10;

/// What a measurement has found.
#[derive(Clone, Copy, Default)]
pub(crate) struct Measured {
    pub(crate) bytes: u64,
    /// The file consists of very many small writes. So `bytes` is an estimate, and was dear.
    pub(crate) is_fragmented: bool,
}

/// The space of so many bytes without holes.
pub(crate) fn rounded(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES)
}

/// At most `count` windows of `bytes` each, evenly spaced from the first to the last one that `range` touches.
fn windows(range: &Range<u64>, bytes: u64, count: u64) -> Vec<Range<u64>> {
    let all = range.end.div_ceil(bytes);
    let count = count.min(all);
    let start = |index: u64| {
        (u128::from(index) * u128::from(all - 1) / u128::from((count - 1).max(1))) as u64 * bytes
    };
    (0..count).map(start).map(|start| start.max(range.start)..(start + bytes).min(range.end)).collect()
}

impl<T: Store> Shared<T> {
    /// The bytes that a file with this inode takes, if that is known without a request.
    pub(crate) fn known_stored_bytes(&self, inode: &Inode) -> Option<u64> {
        match inode.kind() {
            Kind::File if inode.is_dense() || inode.size <= self.first_block() => Some(rounded(inode.size)),
            Kind::File => None,
            _ => Some(0),
        }
    }

    /// The bytes that a file takes. `has_first` says whether its entry holds a first block.
    pub(crate) async fn stored_bytes(&self, inode: &Inode, has_first: bool) -> Result<Measured, FsError> {
        if let Some(known) = self.known_stored_bytes(inode) {
            return Ok(Measured { bytes: known, is_fragmented: false });
        }
        let (array, range) = (Array::open(&self.targets, inode.object)?, self.first_block()..inode.size);
        let first = if has_first { self.first_block() } else { 0 };
        let (mut data, mut asked) = self.measure(&array, windows(&range, CELL_BYTES, PROBES)).await?;
        if data.bytes < asked && asked < range.end - range.start {
            (data, asked) = self.measure(&array, windows(&range, WINDOW_BYTES, WINDOWS)).await?;
        }
        let scaled =
            (u128::from(data.bytes) * u128::from(range.end - range.start) / u128::from(asked)) as u64;
        // Some programs skip a file without blocks, and a sample may miss all data.
        let least = u64::from(asked < range.end - range.start && array.size(self.read_epoch()).await? > 0);
        Ok(Measured { bytes: rounded((first + scaled).max(least)), ..data })
    }

    /// The bytes of data in some ranges, and the bytes of the ranges.
    async fn measure(&self, array: &Array<T>, ranges: Vec<Range<u64>>) -> Result<(Measured, u64), FsError> {
        let count = async |range: &Range<u64>| {
            let (mut at, mut data) = (range.start, Measured::default());
            while at < range.end {
                let (found, told) = array.places(self.read_epoch(), at..range.end).await?;
                if told <= at {
                    return Err(FsError::Corrupt("a target tells nothing about a range".to_owned()));
                }
                let bytes: u64 =
                    found.iter().map(|found| found.end.saturating_sub(found.start.max(at))).sum();
                // A sample without data would make the file look like one hole.
                if bytes > 0 && told < range.end && told - at < FRAGMENTED_BYTES {
                    let end = told.next_multiple_of(CELL_BYTES).min(range.end);
                    data = Measured {
                        bytes: data.bytes + bytes * (end - at) / (told - at),
                        is_fragmented: true,
                    };
                    at = end;
                } else {
                    (data.bytes, at) = (data.bytes + bytes, told);
                }
            }
            Ok(data)
        };
        let mut data = Measured::default();
        for part in join_all(ranges.iter().map(count)).await {
            let part = part?;
            data.bytes += part.bytes;
            data.is_fragmented |= part.is_fragmented;
        }
        Ok((data, ranges.iter().map(|range| range.end - range.start).sum()))
    }
}

impl<T: Store> Directory<T> {
    /// What [`File::stored_bytes`] says of the entry `name` with these attributes. A small file needs no request.
    pub async fn stored_bytes_of(&self, name: &[u8], inode: &Inode) -> Result<u64, FsError> {
        match self.shared.known_stored_bytes(inode) {
            Some(known) => Ok(known),
            None => self.measure_entry(name, inode).await,
        }
    }

    #[boxed]
    async fn measure_entry(&self, name: &[u8], inode: &Inode) -> Result<u64, FsError> {
        let found = self.shared.read(&self.place_of(name), self.read_epoch(), AKEYS).await?;
        let has_first = found.is_none_or(|found| !found.stored.first().is_empty());
        Ok(self.shared.stored_bytes(inode, has_first).await?.bytes)
    }
}

impl<T: Store> File<T> {
    /// The same as [`stored_bytes`](Self::stored_bytes), with attributes that were just read.
    #[boxed]
    pub async fn stored_bytes_of(&self, inode: &Inode) -> Result<u64, FsError> {
        let file = &self.0;
        if let Some(known) = file.shared.known_stored_bytes(inode) {
            return Ok(known);
        }
        let content = file.content_now(file.shared.read_epoch(), AKEYS).await?;
        Ok(file.shared.stored_bytes(inode, !content.first.is_empty()).await?.bytes)
    }

    /// The bytes that the file takes without its holes, rounded up to 4 KiB. A file whose holes eight probes miss counts as dense, and a
    /// sparse file beyond 1 GiB is estimated from a sample. So is a file of very many small writes.
    #[boxed]
    pub async fn stored_bytes(&self) -> Result<u64, FsError> {
        self.stored_bytes_of(&self.stat().await?).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_cover_a_small_range_and_sample_a_large_one() {
        assert_eq!(windows(&(4..7), 10, 8), vec![Range { start: 4, end: 7 }]);
        assert_eq!(windows(&(4..25), 10, 8), [4..10, 10..20, 20..25]);
        assert_eq!(windows(&(4..1005), 10, 3), [4..10, 500..510, 1000..1005]);
    }
}
