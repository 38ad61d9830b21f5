//! What a scan looks for.

use std::str::FromStr;

use crate::{FsError, Inode, Kind, Timestamp, error::shown};

/// What a scan gives. A name must meet all conditions, and the default has none.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ScanOptions {
    /// Only this kind. A purge removes pipes, sockets and devices only if this names their kind.
    pub kind: Option<Kind>,
    /// Only names that match.
    pub name: Option<NamePattern>,
    /// Only what this user owns.
    pub uid: Option<u32>,
    /// Only what this group owns.
    pub gid: Option<u32>,
    /// Only what has more bytes than this. A folder has none.
    pub larger_than: Option<u64>,
    /// Only what has fewer bytes than this.
    pub smaller_than: Option<u64>,
    /// Only what has a [`time`](Self::time) before this.
    pub older_than: Option<Timestamp>,
    /// Only what has a [`time`](Self::time) after this.
    pub newer_than: Option<Timestamp>,
    /// The time that is compared.
    pub time: TimeField,
    /// Levels of folders that are read. With 1, only the entries of the scan's own folder come.
    pub depth_max: Option<u32>,
    /// Finds out the [space](super::Found::stored_bytes) of files. That costs requests for each one that may have holes.
    pub measures: bool,
}

/// One of the times of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum TimeField {
    /// The last change of the data. Programs such as `tar` set it back.
    #[default]
    Modified,
    /// The last read on a mount, as far as that keeps it.
    Accessed,
    /// The last change of data, name or attributes.
    Changed,
    /// The latest of the three.
    Latest,
}

impl TimeField {
    fn of(self, inode: &Inode) -> Timestamp {
        match self {
            Self::Modified => inode.modification_time(),
            Self::Accessed => inode.access_time(),
            Self::Changed => inode.change_time(),
            Self::Latest => inode.modification_time().max(inode.access_time()).max(inode.change_time()),
        }
    }
}

impl FromStr for TimeField {
    type Err = FsError;

    fn from_str(text: &str) -> Result<Self, FsError> {
        match text {
            "modified" => Ok(Self::Modified),
            "accessed" => Ok(Self::Accessed),
            "changed" => Ok(Self::Changed),
            "latest" => Ok(Self::Latest),
            _ => Err(FsError::Invalid(format!(
                "{text:?} is no time of a file: write modified, accessed, changed or latest"
            ))),
        }
    }
}

/// A pattern for whole names, with `*`, `?`, `[a-z]` and `[!a-z]`. Wildcards also match a leading dot, and bytes that are not UTF-8.
#[derive(Clone, Debug)]
pub struct NamePattern(glob::Pattern);

impl FromStr for NamePattern {
    type Err = FsError;

    fn from_str(text: &str) -> Result<Self, FsError> {
        let wrong = |why: &str| FsError::Invalid(format!("the pattern {}: {why}", shown(text.as_bytes())));
        // Shells give these a meaning that they would not have here, and a purge would remove other files than were meant.
        let refused = [
            ("/", "it is compared with names, which have no slash"),
            ("[^", "write [!a] for any character but a"),
            ("[:", "write a class as a range, such as [0-9]"),
            ("\\", "write [*] for a star, and ? for a backslash"),
        ];
        match refused.into_iter().find(|(part, _)| text.contains(part)) {
            Some((_, why)) => Err(wrong(why)),
            None => glob::Pattern::new(text).map(Self).map_err(|error| wrong(error.msg)),
        }
    }
}

impl ScanOptions {
    /// The conditions that every entry answers by itself.
    pub(super) fn admits_entry(&self, name: &[u8], inode: &Inode) -> bool {
        self.kind.is_none_or(|kind| kind == inode.kind())
            && self.uid.is_none_or(|uid| uid == inode.uid)
            && self.gid.is_none_or(|gid| gid == inode.gid)
            && self.name.as_ref().is_none_or(|pattern| pattern.0.matches(&String::from_utf8_lossy(name)))
    }

    pub(super) fn admits_size_and_time(&self, inode: &Inode) -> bool {
        self.larger_than.is_none_or(|bytes| inode.size > bytes)
            && self.smaller_than.is_none_or(|bytes| inode.size < bytes)
            && self.older_than.is_none_or(|time| self.time.of(inode) < time)
            && self.newer_than.is_none_or(|time| self.time.of(inode) > time)
    }
}
