//! Where the nodes lie that file handles name, as far as scans and the kernel have told.

use crate::state::{
    census::Census,
    nodes::{Entry, Place, is_lasting},
    session::Session,
};
use daos::{Epoch, fs::Kind};
use daos_xstream::{Time, sync::Notify};
use std::{
    cell::{Cell, RefCell},
    collections::{HashMap, HashSet},
    rc::Weak,
};

/// Places that are kept of files, and as many of folders.
const PLACES_MAX: usize = 1 << 20;
const GONE_MAX: usize = 1 << 16;

/// A map that forgets its older half when it is full.
pub struct Recent<T, const MAX: usize> {
    newer: HashMap<u64, T>,
    older: HashMap<u64, T>,
}

impl<T, const MAX: usize> Default for Recent<T, MAX> {
    fn default() -> Self {
        Self { newer: HashMap::new(), older: HashMap::new() }
    }
}

impl<T, const MAX: usize> Recent<T, MAX> {
    pub fn get(&self, number: u64) -> Option<&T> {
        self.newer.get(&number).or_else(|| self.older.get(&number))
    }

    pub fn insert(&mut self, number: u64, value: T) {
        if self.newer.len() >= MAX / 2 {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(number, value);
    }

    fn remove(&mut self, number: u64) {
        self.newer.remove(&number);
        self.older.remove(&number);
    }
}

#[derive(Default)]
pub struct Hints {
    pub files: Recent<Place, PLACES_MAX>,
    /// A part of a folder that has spread lies in that folder, without a name.
    pub folders: Recent<Place, PLACES_MAX>,
    pub gone: Recent<(), GONE_MAX>,
}

impl Hints {
    pub fn set(&mut self, number: u64, is_folder: bool, place: Place) {
        self.gone.remove(number);
        if is_folder { &mut self.folders } else { &mut self.files }.insert(number, place);
    }
}

/// What the scans have met, from the last full one on.
pub struct Scanned {
    /// After an eviction the label may lead to another container.
    pub session: Weak<Session>,
    /// The state that the last one has read.
    pub epoch: Epoch,
    pub census: Census,
}

/// Where the nodes are that the kernel has forgotten.
#[derive(Default)]
pub struct Exports {
    hints: RefCell<Hints>,
    /// The kernel has asked for a handle.
    pub is_used: Cell<bool>,
    /// The numbers that the next scan looks for.
    pub wanted: RefCell<HashSet<u64>>,
    /// When the scan under way last made progress.
    pub scanning: Cell<Option<Time>>,
    pub scanned: Notify,
    pub last: RefCell<Option<Scanned>>,
    /// How often all names were read.
    pub full_scans: Cell<u64>,
}

impl Exports {
    /// Notes where a node was last.
    pub fn note_forgotten(&self, entry: &Entry) {
        let mut hints = self.hints.borrow_mut();
        if !is_lasting(entry.number) {
            return;
        }
        match entry.place() {
            Some(_) if !self.is_used.get() => hints.gone.remove(entry.number),
            Some(place) => hints.set(entry.number, entry.kind == Kind::Directory, place),
            None if !entry.had_links.get() || entry.kind == Kind::Directory => {
                hints.gone.insert(entry.number, ());
            }
            None => {}
        }
    }

    pub fn with_hints<R>(&self, work: impl FnOnce(&mut Hints) -> R) -> R {
        self.is_used.set(true);
        work(&mut self.hints.borrow_mut())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_half_is_always_kept_and_no_more_than_the_whole() {
        let mut recent = Recent::<u64, 8>::default();
        for number in 0..100 {
            recent.insert(number, number);
            assert!((number.saturating_sub(3)..=number).all(|kept| recent.get(kept) == Some(&kept)));
            assert!(recent.newer.len() + recent.older.len() <= 8);
        }
    }
}
