//! The sums of a scan, by folder or owner.

use std::collections::BTreeMap;

use daos_xstream::Env;

use super::{Found, Scan};
use crate::{FileType, FsError};

/// How sums are grouped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupBy {
    /// By folder, down to so many levels below the scan's own. Each sum includes the folders below it.
    Folder(u32),
    /// By owner.
    User,
    /// By owning group.
    Group,
}

/// What a sum is of.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The path of a folder.
    Folder(Vec<u8>),
    /// A user or a group.
    Owner(u32),
}

/// A sum. A file with several names counts once, under the first one that was found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// The sizes of files and symbolic links, or their space if the scan [measures](super::ScanOptions::measures).
    pub bytes: u64,
    /// Everything but folders.
    pub files: u64,
    /// Folders. The sum of a folder does not count that folder.
    pub folders: u64,
}

impl Usage {
    fn of(found: &Found) -> Self {
        let folders = u64::from(found.inode.file_type == FileType::Directory);
        Self { bytes: found.stored_bytes.unwrap_or(found.inode.size), files: 1 - folders, folders }
    }

    fn add(&mut self, other: Self) {
        // Two sparse files can be too large for it.
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.files += other.files;
        self.folders += other.folders;
    }
}

/// The sums of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UsageReport {
    /// Of all that it has found.
    pub total: Usage,
    /// Of each folder below its own, or of each owner.
    pub rows: BTreeMap<Subject, Usage>,
}

/// The paths of the folders that hold a name, from the first level below `top` on.
fn folders_above(path: &[u8], top: usize) -> impl Iterator<Item = &[u8]> {
    (top + 1..path.len()).filter(|end| path[*end] == b'/').map(|end| &path[..end])
}

impl<E: Env> Scan<E> {
    /// Sums up all matches that are yet to come. `report` hears how many names were looked at.
    pub async fn usage(mut self, by: GroupBy, mut report: impl FnMut(u64)) -> Result<UsageReport, FsError> {
        self.has_folder_times = self.options.older_than.or(self.options.newer_than).is_some();
        let (mut sums, top) = (UsageReport::default(), self.path.len());
        while let Some(page) = self.next().await? {
            // The names of a folder mostly come together, and then need one look at the rows.
            let is_same_row = |one: &Found, other: &Found| match by {
                GroupBy::Folder(_) => one.parent == other.parent,
                GroupBy::User => one.inode.uid == other.inode.uid,
                GroupBy::Group => one.inode.gid == other.inode.gid,
            };
            page.chunk_by(is_same_row).for_each(|run| sums.add(run, by, top));
            report(self.seen);
        }
        Ok(sums)
    }
}

impl UsageReport {
    /// Adds names of one folder, or one owner. The scan's own path has `top` bytes.
    fn add(&mut self, run: &[Found], by: GroupBy, top: usize) {
        let mut sum = Usage::default();
        run.iter().filter(|found| !found.is_repeated).for_each(|found| sum.add(Usage::of(found)));
        self.total.add(sum);
        let mut add = |subject, sum| self.rows.entry(subject).or_default().add(sum);
        match by {
            GroupBy::User => add(Subject::Owner(run[0].inode.uid), sum),
            GroupBy::Group => add(Subject::Owner(run[0].inode.gid), sum),
            GroupBy::Folder(depth) => {
                let above = Vec::from_iter(folders_above(&run[0].path, top).take(depth as usize));
                above.iter().for_each(|path| add(Subject::Folder(path.to_vec()), sum));
                // An empty folder has a row too.
                let has_row = |found: &&Found| {
                    above.len() < depth as usize && found.inode.file_type == FileType::Directory
                };
                for folder in run.iter().filter(has_row) {
                    add(Subject::Folder(folder.path.clone()), Usage::default());
                }
            }
        }
    }
}
