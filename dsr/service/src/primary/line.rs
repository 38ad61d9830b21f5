//! How far a storage has reached its copy, while it changes.
//!
//! # Invariants
//!
//! * Files are copied in the order of their names. What changes before the line, or in the file that is being copied, changes at the copy too.
//!   What changes beyond it does not: it comes with the rest.
//! * Nobody changes a part while it is being copied.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::Range,
    rc::Rc,
};

use daos_xstream::sync::Notify;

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

    fn overlaps(&self, other: &Self) -> bool {
        let is_below = |path: &str, folder: &str| {
            path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        (is_below(&self.path, &other.path) || is_below(&other.path, &self.path))
            && self.bytes.start < other.bytes.end
            && other.bytes.start < self.bytes.end
    }
}

/// The line between what is copied and what is not.
#[derive(Default)]
pub struct Line {
    /// The first file that is not copied, and whether the copy has a file of that name and size. `None`: all are copied.
    place: RefCell<Option<(String, bool)>>,
    /// What nobody may change now, by the number of who has closed it.
    closed: RefCell<BTreeMap<u64, Part>>,
    /// What is being changed.
    changing: RefCell<BTreeMap<u64, Rc<[Part]>>>,
    last: Cell<u64>,
    moved: Notify,
}

/// A change that is being made; it has ended when this is dropped.
pub struct Passage<'a> {
    line: &'a Line,
    /// Later ones have greater numbers.
    pub number: u64,
}

impl Drop for Passage<'_> {
    fn drop(&mut self) {
        self.line.changing.borrow_mut().remove(&self.number);
        self.line.moved.notify_all();
    }
}

/// A part that nobody changes, until this is dropped.
pub struct Closed<'a>(&'a Line, u64);

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        self.0.closed.borrow_mut().remove(&self.1);
        self.0.moved.notify_all();
    }
}

impl Line {
    /// Begins at the beginning.
    pub fn start(&self) {
        *self.place.borrow_mut() = Some((String::new(), false));
    }

    /// The files before this one are copied. If it `is_there` at the copy, its changes go there from now on.
    pub fn advance(&self, path: &str, is_there: bool) {
        if let Some(place) = &mut *self.place.borrow_mut() {
            *place = (path.to_owned(), is_there);
        }
    }

    /// This file is copied, too.
    pub fn advance_beyond(&self, path: &str) {
        self.advance(&format!("{path}\0"), false);
    }

    /// Everything is copied.
    pub fn end(&self) {
        self.place.take();
    }

    /// The number of the next change.
    pub fn next_number(&self) -> u64 {
        self.last.get() + 1
    }

    /// Whether the copy has all of a file.
    pub fn has_passed(&self, path: &str) -> bool {
        self.place.borrow().as_ref().is_none_or(|(next, _)| path < next.as_str())
    }

    /// Whether changes of a file go to the copy.
    pub fn has_reached(&self, path: &str) -> bool {
        let is_open = |(next, is_there): &(String, bool)| *is_there && next == path;
        self.has_passed(path) || self.place.borrow().as_ref().is_some_and(is_open)
    }

    /// Returns when all changes before this one have ended.
    pub async fn until_ended(&self, number: u64) {
        while self.changing.borrow().first_key_value().is_some_and(|(first, _)| *first < number) {
            self.moved.notified().await;
        }
    }

    /// Returns when all these parts may be changed.
    pub async fn pass(&self, parts: Rc<[Part]>) -> Passage<'_> {
        while self.closed.borrow().values().any(|closed| parts.iter().any(|part| closed.overlaps(part))) {
            self.moved.notified().await;
        }
        let number = self.next_number();
        self.last.set(number);
        self.changing.borrow_mut().insert(number, parts);
        Passage { line: self, number }
    }

    /// Lets nobody change a part any more; returns when nobody does.
    pub async fn close(&self, part: Part) -> Closed<'_> {
        let number = self.next_number();
        self.last.set(number);
        self.closed.borrow_mut().insert(number, part.clone());
        let closed = Closed(self, number);
        while self
            .changing
            .borrow()
            .values()
            .flat_map(|parts| parts.iter())
            .any(|changing| changing.overlaps(&part))
        {
            self.moved.notified().await;
        }
        closed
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
