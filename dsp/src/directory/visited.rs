//! The guard of all walks that go from folder to folder by handles.
//!
//! A folder has one entry. But a writer of the container can store any entry through the object interface: one that leads back up,
//! or two for each folder of a chain. A walk would then never end. A [scan](crate::scan) has no handles, and skips such an entry.
//!
//! # Invariants
//!
//! * A walk of a tree that does not change enters each folder once at most, whatever its entries say.
//! * A folder that moves during a walk may be entered again, and so may all below it.
//! * The first visit of a folder costs no request. Memory grows with the folders.

use std::{cell::RefCell, collections::BTreeMap};

use daos_dsr::client::Document;
use daos_types::ObjectId;
use daos_xstream::boxed;

use crate::{
    Directory, FsError, directory::Place, error::shown, format::inode::akeys_without_data, fs::Store,
};

/// The folders that one walk has entered. See [`Directory::visit`].
#[derive(Default)]
pub struct Visited(RefCell<BTreeMap<ObjectId, Visit>>);

/// The entry through which a folder was last entered.
#[derive(Clone)]
struct Visit {
    parent: ObjectId,
    name: Box<[u8]>,
    /// Visits through this entry.
    by_entry: u32,
    /// Visits through any entry.
    all: u32,
}

impl<T: Store> Directory<T> {
    /// A walk calls this before it lists a folder. Fails with [`FsError::Corrupt`] at a second entry of a folder that it has entered.
    #[boxed]
    pub async fn visit(&self, visited: &Visited) -> Result<(), FsError> {
        let (parent, name) = (self.place.document.id(), self.place.dkey[..].into());
        let mut visit = Visit { parent, name, by_entry: 1, all: 1 };
        let earlier = visited.0.borrow().get(&self.object()).cloned();
        if let Some(earlier) = earlier {
            visit.all = earlier.all.saturating_add(1);
            let is_forged = if (earlier.parent, &earlier.name) == (parent, &visit.name) {
                // Each visit of the parent gives a name once, unless two of its shards have that name.
                visit.by_entry = earlier.by_entry.saturating_add(1);
                visited.0.borrow().get(&parent).is_none_or(|parent| parent.all < visit.by_entry)
            } else {
                Box::pin(has_both_entries(self, &earlier)).await?
            };
            if is_forged {
                return Err(FsError::Corrupt(format!(
                    "{}: a second entry of folder {}, so the folders are no tree; remove that key from object {parent}",
                    shown(&visit.name),
                    self.object(),
                )));
            }
        }
        visited.0.borrow_mut().insert(self.object(), visit);
        Ok(())
    }
}

/// Whether the entry of this handle and an earlier one lead here at the same moment.
async fn has_both_entries<T: Store>(directory: &Directory<T>, earlier: &Visit) -> Result<bool, FsError> {
    let document = Document::open(&directory.shared.targets, earlier.parent)?.into();
    let other = Place { document, dkey: earlier.name.to_vec() };
    let mut changed = Vec::new();
    // A move there and back between these reads gives the first entry another time of change.
    for place in [&other, &directory.place, &other] {
        match directory.shared.read(place, directory.read_epoch(), akeys_without_data()).await? {
            Some(read) if read.inode.object == directory.object() => changed.push(read.inode.changed),
            _ => return Ok(false),
        }
    }
    Ok(changed[0] == changed[2])
}
