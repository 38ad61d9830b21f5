//! Open files.

use crate::{
    errors::{EIO, ENOENT, ESTALE, Refused},
    process::handover::{
        image::FileImage,
        tables::{Export, Import},
    },
    state::{
        answers::Outcome,
        ledger::{FileRecord, Ledger, Record, Slot},
        nodes::Entry,
        session::{FileSystem, Node},
        tree::Tree,
    },
};
use rustix::fs::OFlags;
use std::{
    cell::{Cell, RefCell},
    collections::HashSet,
    io,
    rc::Rc,
};

/// An open file description.
pub struct OpenFile {
    pub entry: Rc<Entry>,
    pub node: Node,
    pub flags: OFlags,
    /// Its `FOPEN_*` flags.
    pub caching: u32,
    /// In a received container: the file's [version](Node::version) at the open.
    pub version: Option<u64>,
    pub slot: Cell<Slot>,
}

impl OpenFile {
    /// A description of a file that the library has just opened.
    pub fn new(entry: &Rc<Entry>, node: Node, flags: OFlags, caching: u32) -> Self {
        Self { entry: entry.clone(), version: node.version(), node, flags, caching, slot: Cell::default() }
    }

    pub fn record(&self, ledger: &Ledger, handle: u64) {
        let (node, flags, caching, version) =
            (self.entry.number, self.flags.bits(), self.caching, self.version);
        self.slot.set(
            ledger
                .put(self.slot.get(), || Record::File(FileRecord { handle, node, flags, caching, version })),
        );
    }

    /// The description with this number, unless its container handle was evicted, or a restart has not found its file.
    pub fn get(tree: &Tree, handle: u64) -> Result<Rc<Self>, Refused> {
        let file = tree.files.get(handle)?;
        match (file.entry.view.is_lost(), file.node.is_open()) {
            (true, _) => Err(EIO),
            (false, false) => Err(ESTALE),
            (false, true) => Ok(file),
        }
    }

    pub fn fs(&self) -> &FileSystem {
        &self.entry.view.fs
    }

    /// Refuses a read of a received file whose version is another one than at the open. The program would get parts of two snapshots.
    pub fn check_version(&self, now: Option<u64>) -> Result<(), Refused> {
        if self.version.zip(now).is_none_or(|(opened, now)| opened == now) { Ok(()) } else { Err(ESTALE) }
    }

    pub fn image(&self, export: &mut Export) -> FileImage {
        let (entry, node) = (export.entry(&self.entry), export.node(&self.entry.view, self.node.clone()));
        FileImage { entry, node, flags: self.flags.bits(), caching: self.caching }
    }

    pub fn restore(image: &FileImage, import: &Import) -> io::Result<Self> {
        let ((entry, view), flags) = (import.entry(image.entry)?, OFlags::from_bits_retain(image.flags));
        let node = import.node(*view, image.node)?.1;
        Ok(Self::new(entry, node, flags, image.caching))
    }
}

/// Threads for which the kernel follows a path again, because something on it had gone.
#[derive(Default)]
pub struct Retries(RefCell<HashSet<u32>>);

impl Retries {
    /// The kernel repeats an `open` only once. After that the program is better told that there is no such file.
    pub fn judge(&self, thread: u32, opened: Outcome) -> Outcome {
        const THREADS_MAX: usize = 1024;
        let mut threads = self.0.borrow_mut();
        let is_second = threads.remove(&thread);
        match opened {
            Err(ESTALE) if is_second => Err(ENOENT),
            Err(ESTALE) => {
                if threads.len() >= THREADS_MAX {
                    threads.clear();
                }
                threads.insert(thread);
                Err(ESTALE)
            }
            opened => opened,
        }
    }
}
