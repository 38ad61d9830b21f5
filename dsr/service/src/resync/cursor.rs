//! How far a resync has come, and the range locks that keep it apart from writes.
//!
//! # Invariants
//!
//! * Files are copied in the order of their names. A change before the cursor, or in the file that is being copied, goes to the secondary too.
//!   A change beyond it does not: it comes with the rest.
//! * No change enters a locked range.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use daos_xstream::sync::Notify;

use crate::records::part::Part;

/// The border between the files that are copied and those that are not.
pub struct Cursor {
    /// The first file that is not copied, and whether the secondary has a file of that name and size. `None`: all are copied.
    position: RefCell<Option<(String, bool)>>,
    /// The ranges that are locked or about to be, and the changes under way, by their numbers.
    locks: RefCell<BTreeMap<u64, Part>>,
    writes: RefCell<BTreeMap<u64, Rc<[Part]>>>,
    last_number: Cell<u64>,
    released: Notify,
}

/// A change is under way until this is dropped.
pub struct WriteGuard<'a> {
    cursor: &'a Cursor,
    /// Later changes have greater numbers.
    pub number: u64,
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        self.cursor.writes.borrow_mut().remove(&self.number);
        self.cursor.released.notify_all();
    }
}

/// Keeps changes out of a range until it is dropped.
pub struct RangeLock<'a> {
    cursor: &'a Cursor,
    number: u64,
    /// False while earlier changes of the range are still under way.
    is_granted: bool,
}

impl Drop for RangeLock<'_> {
    fn drop(&mut self) {
        let part = self.cursor.locks.borrow_mut().remove(&self.number);
        debug_assert!(
            !self.is_granted || part.as_ref().is_some_and(|part| !self.cursor.is_written(part)),
            "a change has entered the locked range {part:?}"
        );
        self.cursor.released.notify_all();
    }
}

impl Default for Cursor {
    fn default() -> Self {
        let (position, locks, writes, last_number, released) = Default::default();
        let cursor = Self { position, locks, writes, last_number, released };
        cursor.rewind();
        cursor
    }
}

impl Cursor {
    /// No file is copied.
    pub fn rewind(&self) {
        self.position.replace(Some((String::new(), false)));
    }

    /// The files before this one are copied. If it `exists` at the secondary, its changes go there from now on. At its end the cursor stays.
    pub fn advance(&self, path: &str, exists: bool) {
        if let Some(position) = &mut *self.position.borrow_mut() {
            assert!(position.0.as_str() <= path, "the cursor goes back from {:?} to {path:?}", position.0);
            *position = (path.to_owned(), exists);
        }
    }

    /// This file is copied, too.
    pub fn advance_beyond(&self, path: &str) {
        self.advance(&format!("{path}\0"), false);
    }

    /// All files are copied.
    pub fn finish(&self) {
        self.position.take();
    }

    pub fn is_at_start(&self) -> bool {
        self.position.borrow().as_ref().is_some_and(|(next, _)| next.is_empty())
    }

    pub fn is_at_end(&self) -> bool {
        self.position.borrow().is_none()
    }

    /// Whether the secondary has all of a file.
    pub fn has_passed(&self, path: &str) -> bool {
        self.position.borrow().as_ref().is_none_or(|(next, _)| path < next.as_str())
    }

    /// Whether changes of a file go to the secondary.
    pub fn has_reached(&self, path: &str) -> bool {
        let is_at = |(next, exists): &(String, bool)| *exists && next == path;
        self.has_passed(path) || self.position.borrow().as_ref().is_some_and(is_at)
    }

    /// The number of the next change or lock.
    pub fn next_number(&self) -> u64 {
        self.last_number.get() + 1
    }

    fn take_number(&self) -> u64 {
        self.last_number.set(self.next_number());
        self.last_number.get()
    }

    /// Returns when all changes before this one have ended.
    pub async fn until_ended(&self, number: u64) {
        while self.writes.borrow().first_key_value().is_some_and(|(first, _)| *first < number) {
            self.released.notified().await;
        }
    }

    /// Returns when none of these parts is locked. They may change until the guard is dropped.
    pub async fn enter(&self, parts: Rc<[Part]>) -> WriteGuard<'_> {
        while self.locks.borrow().values().any(|locked| parts.iter().any(|part| locked.overlaps(part))) {
            self.released.notified().await;
        }
        let number = self.take_number();
        self.writes.borrow_mut().insert(number, parts);
        WriteGuard { cursor: self, number }
    }

    /// Keeps further changes out of a part at once, and returns when those under way have ended. Locks do not exclude each other.
    pub async fn lock(&self, part: Part) -> RangeLock<'_> {
        let number = self.take_number();
        self.locks.borrow_mut().insert(number, part.clone());
        let mut lock = RangeLock { cursor: self, number, is_granted: false };
        while self.is_written(&part) {
            self.released.notified().await;
        }
        lock.is_granted = true;
        lock
    }

    fn is_written(&self, part: &Part) -> bool {
        self.writes.borrow().values().flat_map(|parts| parts.iter()).any(|written| written.overlaps(part))
    }
}
