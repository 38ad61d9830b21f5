//! The locks of open files, and the unlocks under way.

use crate::{
    process::handover::{
        image::{FileImage, OwnerImage},
        tables::{Export, Import},
    },
    state::files::OpenFile,
};
use daos::fs::LockKind;
use daos_xstream::sync::Notify;
use std::{
    cell::{Cell, RefCell},
    io,
    rc::Rc,
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    pub kind: LockKind,
    pub id: u64,
}

impl Owner {
    fn image(self) -> OwnerImage {
        OwnerImage { is_flock: self.kind == LockKind::Flock, id: self.id }
    }

    fn restore(OwnerImage { is_flock, id }: OwnerImage) -> Self {
        Self { kind: if is_flock { LockKind::Flock } else { LockKind::Range }, id }
    }
}

/// The locks of one inode.
#[derive(Default)]
pub struct Locks {
    /// Owners that may have a lock, each with the description through which it asked last.
    pub owners: RefCell<Vec<(Owner, u64)>>,
    /// Unlocks for closed descriptors that are under way.
    pub ending: Cell<u32>,
}

impl Locks {
    pub fn owners(&self) -> usize {
        self.owners.borrow().len()
    }

    pub fn image(&self) -> Vec<(OwnerImage, u64)> {
        self.owners.borrow().iter().map(|(owner, through)| (owner.image(), *through)).collect()
    }

    pub fn restore(image: Vec<(OwnerImage, u64)>) -> Self {
        let owners = image.into_iter().map(|(owner, through)| (Owner::restore(owner), through));
        Self { owners: RefCell::new(owners.collect()), ending: Cell::new(0) }
    }

    pub fn has(&self, owner: Owner) -> bool {
        self.owners.borrow().iter().any(|(known, _)| *known == owner)
    }

    pub fn remove(&self, owner: Owner) {
        self.owners.borrow_mut().retain(|(known, _)| *known != owner);
    }
}

/// The unlocks of a mount.
#[derive(Default)]
pub struct Unlocks {
    pub done: Notify,
    /// Those for closed descriptors that have failed.
    pub owed: RefCell<Vec<(Rc<OpenFile>, Owner)>>,
    /// Those are being made again, without a call.
    pub are_repeated: Cell<bool>,
}

impl Unlocks {
    pub fn image(&self, export: &mut Export) -> Vec<(FileImage, OwnerImage)> {
        self.owed.borrow().iter().map(|(file, owner)| (file.image(export), owner.image())).collect()
    }

    pub fn restore(&self, image: Vec<(FileImage, OwnerImage)>, import: &Import) -> io::Result<()> {
        for (file, owner) in image {
            self.owed.borrow_mut().push((Rc::new(OpenFile::restore(&file, import)?), Owner::restore(owner)));
        }
        Ok(())
    }
}
