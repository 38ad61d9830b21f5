//! What the successor of a killed server can learn from neither the kernel nor the engines. The keeper holds it in files in memory.
//!
//! The *ledger* has a record for each node, open file and lock that the kernel knows of. The [`Will`] has the rest.
//! Two more files go with it: the [originals](crate::state::originals) of mapped pages, and the [`Heads`] of requests.
//!
//! # Invariants
//!
//! * A record is written before the answer that tells the kernel of it. That of a lock goes before the lock does.
//! * Only the program that has written them reads both, so they are no format.
//! * A ledger that cannot be written is emptied, and its mount then ends with its server.

use std::{
    cell::RefCell,
    fs::File,
    io::{self, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::FileExt,
    },
    rc::Rc,
};

use daos::Epoch;
use rustix::fs::{MemfdFlags, Mode, OFlags, memfd_create};
use serde::{Deserialize, Serialize};

use crate::{
    fuse::{Device, Features, Heads, abi::feature},
    log::warn,
    process::{arguments::Mount, handover::image::damaged, keeper::link::Report, orders::Orders},
    state::{
        locks::LockRecord,
        nodes::NodeRecord,
        originals::ExtentRecord,
        session::{Past, Way},
    },
};

mod slots;

pub use slots::Slot;
use slots::Slots;

#[derive(Serialize, Deserialize)]
pub enum Record {
    /// The first record of each ledger. So an empty file is none.
    Whole,
    Node(u64, ViewName, NodeRecord),
    File(FileRecord),
    Lock(LockRecord),
    Originals(ExtentRecord),
    /// Before Linux 6.9: requests that are under way have about this number, or a record of their own.
    Reached(u64),
    Request(u64),
}

/// Names a view beyond its server.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ViewName {
    /// An eviction ends it, and a restart does not.
    pub life: u32,
    pub past: Option<Past>,
}

/// An open file description.
#[derive(Serialize, Deserialize)]
pub struct FileRecord {
    pub handle: u64,
    pub node: u64,
    pub flags: u32,
    pub caching: u32,
    pub version: Option<u64>,
}

/// What changes seldom. It is replaced as a whole.
#[derive(Clone, Serialize, Deserialize)]
pub struct Will {
    /// The pool and container handles that have the locks.
    pub handles: Vec<u8>,
    /// During a restart: those that are to get the locks.
    pub heir: Option<Vec<u8>>,
    /// During a restart: those that have had them, and may be open still.
    pub former: Option<Vec<u8>>,
    pub life: u32,
    pub epoch: Option<Epoch>,
    pub is_read_only: bool,
    pub way: Way,
    pub features: u64,
    pub residents: Vec<u32>,
    pub handovers: u64,
    pub restarts: u64,
    /// The next passing number when this was written, and the generation of those.
    pub passing: (u64, u32),
}

pub struct Ledger {
    /// `None`: it is off, and keeps no record.
    book: RefCell<Option<Book>>,
    pub originals: Rc<File>,
}

struct Book {
    slots: Slots,
    heads: File,
    orders: Rc<Orders>,
    device: OwnedFd,
}

impl Ledger {
    /// That of a mount with write-back is off: a restart would hide the loss of its buffers.
    pub fn of_mount(
        mount: &Mount,
        orders: &Rc<Orders>,
        device: &mut Device,
        features: Features,
        originals: Option<OwnedFd>,
    ) -> io::Result<Self> {
        let file = |name| memfd_create(name, MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING).map(File::from);
        let originals =
            originals.map_or_else(|| file("dfuse-originals"), |inherited| Ok(inherited.into()))?;
        if mount.writes_back && !mount.is_read_only {
            return Ok(Self::off(originals));
        }
        let slots = Slots::open(file("dfuse-ledger")?, |_, _| Ok(()))?;
        let ledger = Self::of(slots, [originals, file("dfuse-heads")?], orders, device, features)?;
        ledger.put(Slot::default(), || Record::Whole);
        Ok(ledger)
    }

    pub fn off(originals: File) -> Self {
        Self { book: RefCell::default(), originals: originals.into() }
    }

    /// Goes on with the ledger of a killed server. Returns its records too.
    pub fn open(
        files: [OwnedFd; 3],
        orders: &Rc<Orders>,
        device: &mut Device,
        features: Features,
    ) -> io::Result<(Self, Vec<(Slot, Record)>)> {
        let ([file, originals, heads], mut records) = (files.map(File::from), Vec::new());
        let slots = Slots::open(file, |slot, bytes| {
            records.push((slot, postcard::from_bytes(bytes).map_err(|_| damaged())?));
            Ok(())
        })?;
        if !matches!(records.first(), Some((_, Record::Whole))) {
            return Err(io::Error::other("the killed server could not note the state of the mount"));
        }
        let ledger = Self::of(slots, [originals, heads], orders, device, features)?;
        ledger.is_on().then_some((ledger, records)).ok_or_else(damaged)
    }

    fn of(
        slots: Slots,
        [originals, heads]: [File; 2],
        orders: &Rc<Orders>,
        device: &mut Device,
        features: Features,
    ) -> io::Result<Self> {
        let book =
            Book { slots, heads, orders: orders.clone(), device: device.as_fd().try_clone_to_owned()? };
        let ledger = Self { book: RefCell::new(Some(book)), originals: originals.into() };
        if !features.has(feature::HAS_RESEND) {
            device.heads = ledger.write(|book| Heads::map(&book.heads).map(Some));
        }
        Ok(ledger)
    }

    pub fn is_on(&self) -> bool {
        self.book.borrow().is_some()
    }

    /// Replaces the record in a slot. Returns where it lies now.
    pub fn put(&self, slot: Slot, record: impl FnOnce() -> Record) -> Slot {
        let encode = |buffer: &mut Vec<u8>| {
            postcard::to_extend(&record(), buffer).expect("plain data");
        };
        self.write(|book| book.slots.put(slot, encode))
    }

    pub fn free(&self, slot: Slot) {
        self.write(|book| book.slots.free(slot));
    }

    /// Gives the keeper a will, and all else that a successor needs.
    pub fn leave(&self, will: &Will) {
        self.write(|book| {
            let mut file = File::from(memfd_create("dfuse-will", MemfdFlags::CLOEXEC)?);
            file.write_all(&postcard::to_vec(will).expect("plain data"))?;
            // The file at the program's path may be of another release by then.
            let program = rustix::fs::open("/proc/self/exe", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
            let descriptors = [
                program.as_fd(),
                book.device.as_fd(),
                file.as_fd(),
                book.slots.file.as_fd(),
                self.originals.as_fd(),
                book.heads.as_fd(),
            ];
            book.orders.report_with(&Report::Keep, &descriptors)
        });
    }

    fn write<T: Default>(&self, write: impl FnOnce(&mut Book) -> io::Result<T>) -> T {
        let mut book = self.book.borrow_mut();
        let Some(written) = book.as_mut().map(write) else { return T::default() };
        written.unwrap_or_else(|error| {
            warn(&format!("dfuse: this mount will end if its server is killed: {error}"));
            book.take().inspect(|book| book.slots.file.set_len(0).expect("a file in memory can shrink"));
            T::default()
        })
    }
}

impl Will {
    pub fn read(file: OwnedFd) -> io::Result<Self> {
        let file = File::from(file);
        let mut bytes = vec![0; file.metadata()?.len() as usize];
        file.read_exact_at(&mut bytes, 0)?;
        postcard::from_bytes(&bytes).map_err(|_| damaged())
    }
}
