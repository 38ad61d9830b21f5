//! A range of bytes in the files of a vpool.

use std::ops::Range;

/// Part of a file, or of all files in a folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub path: String,
    pub bytes: Range<u64>,
}

impl Part {
    /// All of what is at a path.
    pub fn all(path: &str) -> Self {
        Self { path: path.to_owned(), bytes: 0..u64::MAX }
    }

    /// The same, from and to a multiple of so many bytes.
    pub fn around(&self, bytes: u64) -> Self {
        let Range { start, end } = self.bytes;
        let end = end.checked_next_multiple_of(bytes).unwrap_or(u64::MAX);
        Self { path: self.path.clone(), bytes: start / bytes * bytes..end }
    }

    /// The same, and so many bytes behind it.
    pub fn and_ahead(&self, bytes: u64) -> Self {
        Self { path: self.path.clone(), bytes: self.bytes.start..self.bytes.end.saturating_add(bytes) }
    }

    /// Whether the two have a byte in common.
    pub fn overlaps(&self, other: &Self) -> bool {
        let is_below = |path: &str, folder: &str| {
            path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        (is_below(&self.path, &other.path) || is_below(&other.path, &self.path))
            && self.bytes.start < other.bytes.end
            && other.bytes.start < self.bytes.end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_overlaps_what_is_in_it() {
        let part = |path: &str, bytes| Part { path: path.to_owned(), bytes };
        assert!(part("a/b", 3..4).overlaps(&Part::all("a")) && Part::all("a").overlaps(&part("a/b", 3..4)));
        assert!(
            !part("a/b", 3..4).overlaps(&Part::all("a/bc")) && !Part::all("a/b").overlaps(&Part::all("a/bc"))
        );
        assert!(!part("a", 3..4).overlaps(&part("a", 4..9)) && part("a", 3..5).overlaps(&part("a", 4..9)));
    }
}
