//! What an open file remembers of its entry, so that it changes the entry without reading it first.
//!
//! # Invariant
//!
//! * A remembered entry may be stale. Only a change whose conditions compare it rests on it, and never the decision to send nothing.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use crate::directory::entry::Read;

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
    /// The size with which its sole writer has finished the file. It ends with any change of the entry.
    finished: Cell<Option<u64>>,
}

impl<T> Remembered<T> {
    /// For a file that was seen with this time of change.
    pub(crate) fn new(changed: u64) -> Self {
        let (entry, is_whole, is_contended, finished) = Default::default();
        Self { entry, is_whole, changed: Cell::new(changed), is_contended, finished }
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
        self.finished.take();
        self.entry.replace(entry.map(Rc::new));
    }

    /// The entry is likely to be another one.
    pub(crate) fn forget(&self) {
        self.entry.take();
        self.is_whole.set(false);
    }

    /// This handle has marked the file. Nobody else is writing it.
    pub(crate) fn note_uncontended(&self) {
        self.is_contended.set(false);
    }

    pub(crate) fn note_finished(&self, size: Option<u64>) {
        self.finished.set(size);
    }

    /// The marked entry and the size of a file that its sole writer has finished.
    pub(crate) fn as_finished(&self) -> Option<(Rc<Read<T>>, u64)> {
        self.entry().zip(self.finished.get())
    }

    /// Whether the entry has all its records.
    pub(crate) fn is_whole(&self) -> bool {
        self.is_whole.get()
    }
}
