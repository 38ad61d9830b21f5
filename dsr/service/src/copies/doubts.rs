//! Where two storages may differ.
//!
//! # Invariant
//!
//! * Whatever was changed in one of them and may not have come to the other is in doubt. What is not in doubt is equal, and nobody compares it.

use std::{collections::BTreeMap, ops::Range};

use serde::{Deserialize, Serialize};

use super::line::Part;

/// Storages are compared in pieces of this size.
pub const PIECE_BYTES: u64 = 1 << 20;
/// So many are told apart.
const PIECES_MAX: usize = 1 << 16;
/// Stands for all pieces of a file, or of a folder.
const ALL: u64 = u64::MAX;

/// Pieces of files, each with the number of the last change there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Doubts {
    files: BTreeMap<String, BTreeMap<u64, u64>>,
    pieces: usize,
    /// Everything is in doubt that was not changed since this change.
    before: u64,
}

fn pieces_of(bytes: &Range<u64>) -> Range<u64> {
    match bytes.end {
        _ if bytes.is_empty() => 0..0,
        u64::MAX => ALL..ALL,
        end => bytes.start / PIECE_BYTES..end.div_ceil(PIECE_BYTES),
    }
}

impl Doubts {
    /// Nothing is known to be equal.
    pub fn everything() -> Self {
        Self { before: 1, ..Self::default() }
    }

    /// How many pieces are in doubt; `None`: everything may be.
    pub fn count(&self) -> Option<usize> {
        (self.before == 0).then_some(self.pieces)
    }

    /// The same with what lies around it, up to a multiple of so many bytes.
    pub fn around(&self, bytes: u64) -> Self {
        let mut around = Self { before: self.before, ..Self::default() };
        for (path, pieces) in &self.files {
            for piece in pieces.keys() {
                let part = match *piece {
                    ALL => Part::all(path),
                    piece => {
                        Part { path: path.clone(), bytes: piece * PIECE_BYTES..(piece + 1) * PIECE_BYTES }
                    }
                };
                if !around.names(&part) {
                    around.touch(&part.around(bytes), 0);
                }
            }
        }
        around
    }

    /// Whether all is equal.
    pub fn is_none(&self) -> bool {
        self.pieces == 0 && self.before == 0
    }

    /// Files with something in doubt; `None`: any may have.
    pub fn paths(&self) -> Option<impl Iterator<Item = &String>> {
        (self.before == 0).then(|| self.files.keys())
    }

    /// A change touches a part: a range of bytes, or a file or folder with all it holds.
    pub fn touch(&mut self, part: &Part, change: u64) {
        let mut touch = |piece| {
            let file = match self.files.get_mut(&part.path) {
                Some(file) => file,
                None => self.files.entry(part.path.clone()).or_default(),
            };
            // Changes may come late.
            let last = file.entry(piece).or_insert_with(|| {
                self.pieces += 1;
                change
            });
            *last = change.max(*last);
        };
        match pieces_of(&part.bytes) {
            Range { start: ALL, .. } => touch(ALL),
            pieces => pieces.for_each(&mut touch),
        }
        if self.pieces > PIECES_MAX {
            *self = Self { before: self.before.max(change + 1), ..Self::default() };
        }
    }

    /// Whether the piece that begins at `offset` is in doubt.
    pub fn has(&self, path: &str, offset: u64) -> bool {
        let is_in = |path: &str, piece| self.files.get(path).is_some_and(|file| file.contains_key(&piece));
        let folders = path.match_indices('/').map(|(end, _)| &path[..end]);
        self.before > 0
            || is_in(path, offset / PIECE_BYTES)
            || is_in(path, ALL)
            || folders.into_iter().any(|folder| is_in(folder, ALL))
    }

    /// The ranges in doubt of the file at `path`, which has so many bytes.
    pub fn ranges(&self, path: &str, bytes: u64) -> Vec<Range<u64>> {
        let piece = |piece: u64| piece * PIECE_BYTES..bytes.min((piece + 1) * PIECE_BYTES);
        // No piece begins there, so it is in doubt only with the whole file.
        if self.has(path, u64::MAX - 1) {
            return std::iter::once(0..bytes).collect();
        }
        let pieces = self.files.get(path).into_iter().flat_map(BTreeMap::keys);
        pieces.map(|number| piece(*number)).filter(|range| !range.is_empty()).collect()
    }

    /// Whether all of a range of bytes is named here. A file as a whole never is.
    pub fn names(&self, part: &Part) -> bool {
        let pieces = pieces_of(&part.bytes);
        let Some(file) = self.files.get(&part.path) else { return pieces.is_empty() && pieces.start != ALL };
        pieces.start != ALL && pieces.into_iter().all(|piece| file.contains_key(&piece))
    }

    /// What was changed before this change, and not since, has come to both.
    pub fn settle(&mut self, change: u64) {
        for file in self.files.values_mut() {
            file.retain(|_, last| *last >= change);
        }
        self.files.retain(|_, file| !file.is_empty());
        self.pieces = self.files.values().map(BTreeMap::len).sum();
        if self.before <= change {
            self.before = 0;
        }
    }

    /// The same for another session, whose changes have other numbers: all of this is older than they are.
    pub fn anew(mut self) -> Self {
        self.files.values_mut().flat_map(BTreeMap::values_mut).for_each(|change| *change = 0);
        self
    }

    /// What is in doubt of a folder, under its next name.
    pub fn moved(&self, from: &str, to: &str) -> Self {
        let mut moved = Self { before: self.before, ..Self::default() };
        for (path, pieces) in &self.files {
            if let Some(rest) = path.strip_prefix(from).filter(|rest| rest.starts_with('/')) {
                moved.pieces += pieces.len();
                moved.files.insert(format!("{to}{rest}"), pieces.clone());
            }
        }
        if self.before == 0 && self.has(&format!("{from}/"), 0) {
            moved.touch(&Part::all(to), 0);
        }
        moved
    }

    /// With what is in doubt there, too.
    pub fn and(mut self, other: Self) -> Self {
        for (path, pieces) in other.files {
            let file = self.files.entry(path).or_default();
            for (piece, change) in pieces {
                let last = file.entry(piece).or_default();
                *last = change.max(*last);
            }
        }
        self.pieces = self.files.values().map(BTreeMap::len).sum();
        self.before = self.before.max(other.before);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(path: &str, bytes: Range<u64>) -> Part {
        Part { path: path.to_owned(), bytes }
    }

    #[test]
    fn pieces_are_in_doubt_until_they_are_settled() {
        let mut doubts = Doubts::default();
        doubts.touch(&part("a/b", 0..1), 1);
        doubts.touch(&part("a/b", PIECE_BYTES - 1..PIECE_BYTES + 1), 2);
        doubts.touch(&part("a/b", 5..5), 3);
        assert!(
            doubts.has("a/b", 0) && doubts.has("a/b", PIECE_BYTES) && !doubts.has("a/b", 2 * PIECE_BYTES)
        );
        assert!(
            doubts.names(&part("a/b", 7..PIECE_BYTES + 9)) && !doubts.names(&part("a/b", 0..PIECE_BYTES * 3))
        );
        doubts.touch(&part("a/b", PIECE_BYTES..PIECE_BYTES + 1), 4);
        doubts.settle(3);
        assert!(!doubts.has("a/b", 0) && doubts.has("a/b", PIECE_BYTES));
        doubts.settle(5);
        assert!(doubts.is_none());
    }

    #[test]
    fn a_new_folder_is_in_doubt_with_all_it_holds() {
        let mut doubts = Doubts::default();
        doubts.touch(&Part::all("a/b"), 1);
        assert!(doubts.has("a/b/c", 0) && doubts.has("a/b", 7 << 30) && !doubts.has("a/bc", 0));
        assert!(!doubts.names(&Part::all("a/b")), "whoever makes it says so each time");
    }

    #[test]
    fn if_there_is_too_much_everything_is_in_doubt() {
        let mut doubts = Doubts::default();
        doubts.touch(&part("a", 0..PIECE_BYTES * (PIECES_MAX as u64 + 1)), 9);
        assert!(doubts.has("b", 0));
        doubts.touch(&part("c", 0..1), 10);
        doubts.settle(10);
        assert!(!doubts.has("b", 0) && doubts.has("c", 0));
        assert!(Doubts::default().and(Doubts::everything()).has("d", 0));
    }
}
