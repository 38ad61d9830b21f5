//! The locks of open files, and the unlocks under way.

use crate::{
    process::handover::{
        image::{FileImage, OwnerImage},
        tables::{Export, Import},
    },
    state::{
        files::OpenFile,
        ledger::{Ledger, Record, Slot},
    },
};
use daos::fs::{FileLock, LockKind, LockSet};
use daos_xstream::sync::Notify;
use serde::{Deserialize, Serialize};
use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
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

/// A lock in the ledger. It counts as long as the description does through which it was taken.
#[derive(Serialize, Deserialize)]
pub struct LockRecord {
    pub through: u64,
    lock: Lock,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Lock {
    is_flock: bool,
    owner: u64,
    process: u32,
    bytes: (u64, u64),
    exclusive: bool,
}

impl Lock {
    fn of((kind, FileLock { owner, process, first, last, exclusive }): (LockKind, FileLock)) -> Self {
        Self { is_flock: kind == LockKind::Flock, owner, process, bytes: (first, last), exclusive }
    }

    fn owner(self) -> Owner {
        Owner::restore(OwnerImage { is_flock: self.is_flock, id: self.owner })
    }
}

impl LockRecord {
    pub fn is_exclusive(&self) -> bool {
        self.lock.exclusive
    }
}

/// The locks that were granted, and their records with the description that each names.
#[derive(Default)]
struct Granted {
    set: LockSet,
    slots: HashMap<(Lock, u64), Slot>,
}

/// The locks of one inode.
#[derive(Default)]
pub struct Locks {
    /// Owners that may have a lock, each with the description through which it asked last.
    pub owners: RefCell<Vec<(Owner, u64)>>,
    /// Unlocks for closed descriptors that are under way.
    pub ending: Cell<u32>,
    /// Only with a ledger.
    granted: RefCell<Option<Box<Granted>>>,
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
        Self { owners: RefCell::new(owners.collect()), ..Self::default() }
    }

    /// Changes the granted locks, and their records. The new ones are written before the old ones go.
    pub fn record(&self, ledger: &Ledger, change: impl FnOnce(&mut LockSet)) {
        if !ledger.is_on() {
            return;
        }
        let mut granted = self.granted.take().unwrap_or_default();
        change(&mut granted.set);
        let (mut before, owners) = (std::mem::take(&mut granted.slots), self.owners.borrow());
        for lock in granted.set.iter().map(Lock::of) {
            // An owner that is not listed has closed the file.
            let Some(&(_, through)) = owners.iter().find(|(owner, _)| *owner == lock.owner()) else {
                continue;
            };
            let put = || ledger.put(Slot::default(), || Record::Lock(LockRecord { through, lock }));
            granted.slots.insert((lock, through), before.remove(&(lock, through)).unwrap_or_else(put));
        }
        before.into_values().for_each(|slot| ledger.free(slot));
        self.granted.replace(Some(granted).filter(|granted| granted.set.iter().next().is_some()));
    }

    /// Takes in the record of a killed server. Returns a slot that is not needed.
    pub fn revive(&self, slot: Slot, LockRecord { through, lock }: LockRecord) -> Option<Slot> {
        let (owner, Lock { process, bytes: (first, last), exclusive, .. }) = (lock.owner(), lock);
        self.remove(owner);
        self.owners.borrow_mut().push((owner, through));
        let mut granted = self.granted.borrow_mut();
        let granted = granted.get_or_insert_default();
        granted.set.lock(owner.kind, FileLock { owner: owner.id, process, first, last, exclusive });
        granted.slots.insert((lock, through), slot)
    }

    pub fn granted(&self) -> Option<LockSet> {
        self.granted.borrow().as_ref().map(|granted| granted.set.clone())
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
