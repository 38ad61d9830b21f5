//! A simulated disk: its files, their names, and its faults.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Weak,
};

use crate::{
    image::FileImage,
    node::Loss,
    speed::Speed,
    world::{Happening, World},
};

/// A disk and its name space.
pub(crate) struct DiskState {
    pub files: RefCell<BTreeMap<u64, FileImage>>,
    pub names: RefCell<BTreeMap<String, u64>>,
    pub capacity: Cell<u64>,
    pub failed: Cell<bool>,
    /// Reads fail, and writes do not.
    pub unreadable: Cell<bool>,
    /// How many of a million accesses fail.
    pub failure_ppm: Cell<u32>,
    /// A folder whose listings fail.
    pub unlistable: Cell<Option<&'static str>>,
    /// Flushes and durable writes are acknowledged and not made durable.
    pub lies: Cell<bool>,
    /// Counts the lives of the node, so that what an earlier life has begun does not end in this one.
    pub life: Cell<u64>,
    /// Files that are open alone: since which life, and what lives for as long.
    pub claims: RefCell<BTreeMap<u64, (u64, Weak<()>)>>,
    /// Counts writes completed.
    pub order: Cell<u64>,
    /// Until then it ends nothing that is begun.
    pub hangs_until: Cell<u64>,
    /// How much was begun in this life of the node, and has ended.
    pub operations: Cell<(u64, u64)>,
    /// Of reads and writes together.
    pub speed: Speed,
}

impl Default for DiskState {
    fn default() -> Self {
        Self {
            files: RefCell::default(),
            names: RefCell::default(),
            capacity: Cell::new(u64::MAX),
            failed: Cell::new(false),
            unreadable: Cell::new(false),
            failure_ppm: Cell::new(0),
            unlistable: Cell::new(None),
            lies: Cell::new(false),
            life: Cell::new(0),
            claims: RefCell::default(),
            order: Cell::new(0),
            hangs_until: Cell::new(0),
            operations: Cell::default(),
            speed: Speed::default(),
        }
    }
}

impl DiskState {
    /// Bytes that all files take.
    pub fn used(&self) -> u64 {
        self.files.borrow().values().map(FileImage::footprint).sum()
    }

    /// Whether `more` bytes fit.
    pub fn has_room(&self, more: u64) -> bool {
        self.used().saturating_add(more) <= self.capacity.get()
    }

    /// Whether a write finds room, or needs none.
    pub fn has_room_for_write(&self, file: u64, offset: u64, length: usize) -> bool {
        if self.capacity.get() == u64::MAX {
            return true;
        }
        let growth = self.files.borrow().get(&file).map_or(0, |file| file.growth(offset, length));
        growth == 0 || self.has_room(growth)
    }

    pub fn crash(&self, world: &World, loss: Loss) {
        self.life.set(self.life.get() + 1);
        self.operations.set((0, 0));
        let order = self.order.get() + 1;
        self.order.set(order);
        let names = self.names.borrow();
        let named: BTreeSet<u64> = names.values().copied().collect();
        let mut files = self.files.borrow_mut();
        // A removed file lives on while it is open, and no longer.
        files.retain(|file, _| named.contains(file));
        for (number, file) in files.iter_mut() {
            world.record(Happening::Fault, 100, *number);
            match loss {
                Loss::Power => file.lose_power(&world.decay),
                Loss::Process => file.lose_process(&world.decay, order),
            }
        }
    }

    pub fn break_sector(&self, path: &str, offset: u64) -> bool {
        self.with(path, |file| {
            let exists = offset < file.size;
            if exists {
                file.break_sector(offset);
            }
            exists
        })
    }

    pub fn flip_bit(&self, path: &str, bit: u64) -> bool {
        self.with(path, |file| {
            let exists = bit / 8 < file.size;
            if exists {
                file.flip_bit(bit);
            }
            exists
        })
    }

    /// Where the newest write to a file began.
    pub fn newest_write(&self, path: &str) -> Option<u64> {
        let number = self.names.borrow().get(path).copied()?;
        self.files.borrow().get(&number)?.newest
    }

    /// A byte of the first 1/`part` of the blocks of a file that were ever written.
    pub fn written_byte(&self, path: &str, part: u64, choose: impl Fn(u64) -> u64) -> Option<u64> {
        let number = self.names.borrow().get(path).copied()?;
        self.files.borrow().get(&number)?.written_byte(part, choose)
    }

    /// A digest of what reads of a file see, but for sectors that were never written, or were discarded: these may hold anything.
    pub fn digest(&self, path: &str, but: &[u64]) -> Option<u32> {
        let number = self.names.borrow().get(path).copied()?;
        Some(self.files.borrow().get(&number)?.digest(but))
    }

    pub fn list_files(&self) -> Vec<(String, u64)> {
        let files = self.files.borrow();
        self.names.borrow().iter().map(|(name, number)| (name.clone(), files[number].size)).collect()
    }

    pub fn with(&self, path: &str, work: impl FnOnce(&mut FileImage) -> bool) -> bool {
        let number = self.names.borrow().get(path).copied();
        number.is_some_and(|number| self.files.borrow_mut().get_mut(&number).is_some_and(work))
    }
}
