//! What an open file remembers of its entry, so that it changes the entry without reading it first.
//!
//! A handle that marks a file is its *sole* writer until somebody reads the entry. The entry's vpool notices that. While nobody has,
//! the file ends where the entry or this handle's writes do, and the array need not be asked.
//!
//! # Invariants
//!
//! * A remembered entry may be stale. Only a change whose conditions compare it rests on it, and never the decision to send nothing.
//! * A handle knows where its writes end only if each of them has succeeded.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use daos_xstream::Defect;

use crate::directory::entry::Read;

/// A canary: a sole writer takes a write that was given up for one that has changed nothing.
pub const ASSUMED_END: Defect = Defect::Named("assumed-end");

/// The memory of one open file.
pub(crate) struct Remembered<T> {
    /// As it was last read or written, with its first block.
    entry: RefCell<Option<Rc<Read<T>>>>,
    /// That has the extended attributes, too.
    is_whole: Cell<bool>,
    /// The time of the last change that is known.
    changed: Cell<u64>,
    /// The last read has found a change of somebody else. A refusal costs more than a read, so each change reads first.
    is_contended: Cell<bool>,
    /// This handle has marked the file, and this mount has not read the entry since.
    is_sole: Cell<bool>,
    /// Where this handle's writes to the array end, since it has marked the file.
    reached: Cell<u64>,
    /// Writes to the array that are under way, have failed, or were given up.
    unfinished: Cell<u64>,
}

impl<T> Remembered<T> {
    /// For a file that was seen with this time of change.
    pub(crate) fn new(changed: u64) -> Self {
        let (entry, is_whole, is_contended, is_sole, reached, unfinished) = Default::default();
        Self { entry, is_whole, changed: Cell::new(changed), is_contended, is_sole, reached, unfinished }
    }

    /// The entry for the next change, unless it is better to read it.
    pub(crate) fn entry(&self) -> Option<Rc<Read<T>>> {
        self.entry.borrow().clone().filter(|_| !self.is_contended.get())
    }

    /// This handle has made the entry.
    pub(crate) fn note_made(&self, entry: Read<T>) {
        self.note_written(Some(entry));
        self.is_whole.set(true);
    }

    pub(crate) fn note_read(&self, entry: &Rc<Read<T>>) {
        self.is_contended.set(self.changed.replace(entry.inode.changed) != entry.inode.changed);
        self.is_whole.set(false);
        self.entry.replace(Some(entry.clone()));
    }

    /// This mount has changed the entry to this one.
    pub(crate) fn note_written(&self, entry: Option<Read<T>>) {
        entry.iter().for_each(|entry| self.changed.set(entry.inode.changed));
        self.entry.replace(entry.map(Rc::new));
    }

    /// The entry is likely to be another one.
    pub(crate) fn forget(&self) {
        self.entry.take();
        self.is_whole.set(false);
        self.end_sole();
    }

    /// This handle has marked the file, and armed its entry.
    pub(crate) fn begin_sole(&self) {
        self.is_contended.set(false);
        self.is_sole.set(true);
        self.reached.set(0);
    }

    pub(crate) fn end_sole(&self) {
        self.is_sole.set(false);
    }

    /// A write to the array begins.
    pub(crate) fn begin_write(&self) {
        self.unfinished.update(|count| count + 1);
    }

    /// It has succeeded, and has written up to `end`.
    pub(crate) fn finish_write(&self, end: u64) {
        self.unfinished.update(|count| count.saturating_sub(1));
        self.reached.update(|reached| reached.max(end));
    }

    /// The marked entry, and the size that the file has if nobody has read the entry.
    pub(crate) fn sole(&self) -> Option<(Rc<Read<T>>, u64)> {
        let knows_end = self.is_sole.get() && self.unfinished.get() == 0;
        let entry = self.entry().filter(|entry| knows_end && entry.inode.writing)?;
        let size = entry.inode.size.max(self.reached.get());
        Some((entry, size))
    }

    /// The same, if the entry has all its records.
    pub(crate) fn sole_and_whole(&self) -> Option<(Rc<Read<T>>, u64)> {
        self.sole().filter(|_| self.is_whole.get())
    }
}
