//! The inodes that the kernel knows, by number.
//!
//! # Invariants
//!
//! * An entry lasts until the kernel has taken back all of its lookups; the root stays. The library's caches of a file end with it.
//! * A **lasting** number and its generation follow from the object, so they are the same in every mount: they are its file handle.
//! * A node whose lasting number is taken, or that lies in a snapshot, gets a **passing** one. None of those is given twice.
//! * Programs see another number, `st_ino`.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    rc::Rc,
};

use daos::{
    ObjectId,
    fs::{Inode, Kind, layout::inode_number},
};
use daos_xstream::Time;

use crate::{
    errors::{EROFS, ESTALE, Refused},
    fuse::abi::Attr,
    state::{
        locks::Locks,
        pages::Pages,
        quotas::Regrowth,
        session::{Node, View},
    },
};

mod image;

/// Number of the root, by FUSE's rules.
pub const ROOT: u64 = 1;
/// Number of the folder of snapshots, which has no entry.
pub const SNAPSHOTS: u64 = 2;

/// Passing numbers begin here.
const PASSING: u64 = 1 << 63;
/// An odd number without a pattern. Multiplying by it spreads small numbers.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

pub fn is_lasting(number: u64) -> bool {
    (SNAPSHOTS + 1..PASSING).contains(&number)
}

pub fn lasting_number(object: ObjectId) -> u64 {
    (inode_number(object) % PASSING).max(SNAPSHOTS + 1)
}

/// Tells apart the objects, and the epochs, that have one lasting number.
fn lasting_generation(view: &View, object: ObjectId) -> u32 {
    let (_, stamp, number) = object.to_parts();
    let parts = [stamp, number, view.epoch.map_or(0, |epoch| epoch.0)];
    (parts.into_iter().fold(0, |mixed: u64, part| (mixed.rotate_left(32) ^ part).wrapping_mul(SPREAD)) >> 32)
        as u32
}

/// The attributes that decide who may do what.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Access {
    pub permissions: u32,
    pub uid: u32,
    pub gid: u32,
    pub file_flags: u32,
}

impl Access {
    pub fn of(inode: &Inode) -> Self {
        Self {
            permissions: inode.permissions,
            uid: inode.uid,
            gid: inode.gid,
            file_flags: inode.file_flags(),
        }
    }
}

/// The number of a folder, and a name in it.
pub type Place = (u64, Vec<u8>);
/// A view by its address, which its entries keep from being reused, and an object in it.
type Identity = (*const View, ObjectId);

/// One inode of the kernel.
pub struct Entry {
    pub number: u64,
    pub generation: u32,
    pub ino: u64,
    pub kind: Kind,
    pub view: Rc<View>,
    /// As the kernel has heard last.
    pub access: Cell<Access>,
    /// All its attributes, as the kernel has heard them last.
    pub told: Cell<Attr>,
    /// It was seen with several names, so it may outlast the one that is known.
    pub had_links: Cell<bool>,
    /// Until when the kernel may believe any name of it.
    pub named_until: Cell<Time>,
    /// Open descriptions of the file.
    pub opens: Cell<u32>,
    /// The file is known to have no `security.capability`.
    pub lacks_capability: Cell<bool>,
    pub pages: Pages,
    pub locks: Locks,
    pub regrowth: Regrowth,
    object: ObjectId,
    node: RefCell<Node>,
    /// Where it was seen last.
    place: RefCell<Option<Place>>,
    lookups: Cell<u64>,
}

impl Entry {
    fn new((number, generation, ino): (u64, u32, u64), kind: Kind, view: &Rc<View>, node: Node) -> Self {
        Self {
            number,
            generation,
            ino,
            kind,
            view: view.clone(),
            access: Cell::default(),
            told: Cell::default(),
            had_links: Cell::new(false),
            named_until: Cell::new(Time(0)),
            opens: Cell::new(0),
            lacks_capability: Cell::new(false),
            pages: Pages::default(),
            locks: Locks::default(),
            regrowth: Regrowth::default(),
            object: node.object(),
            node: RefCell::new(node),
            place: RefCell::default(),
            lookups: Cell::new(0),
        }
    }

    pub fn node(&self) -> Node {
        self.node.borrow().clone()
    }

    pub fn place(&self) -> Option<Place> {
        self.place.borrow().clone()
    }

    /// The kernel may have a second inode for the file that this one shows, so it must cache nothing of it.
    pub fn is_stand_in(&self) -> bool {
        self.node.borrow().object() != self.object
    }

    /// Takes another way to its own file. False if `node` is not that, or if the entry has become a stand-in.
    pub fn follow(&self, node: Node) -> bool {
        let is_own = node.object() == self.object && !self.is_stand_in();
        if is_own {
            self.node.replace(node);
        }
        is_own
    }

    /// Counts a lookup that the kernel is about to hear of.
    pub fn count_lookup(&self) {
        self.lookups.update(|lookups| lookups + 1);
    }

    fn identity(&self) -> Identity {
        (Rc::as_ptr(&self.view), self.object)
    }
}

/// The `st_ino` of an inode. Those of an epoch lie far from those of the present.
pub fn ino_of(view: &View, inode: &Inode) -> u64 {
    let epoch = view.epoch.map_or(0, |epoch| epoch.0);
    inode.number().wrapping_add(epoch.wrapping_mul(SPREAD)).max(SNAPSHOTS + 1)
}

pub struct Nodes {
    entries: RefCell<HashMap<u64, Rc<Entry>>>,
    by_identity: RefCell<HashMap<Identity, Rc<Entry>>>,
    by_place: RefCell<HashMap<Place, Rc<Entry>>>,
    next_number: Cell<u64>,
    /// That of all passing numbers. It differs between mounts.
    generation: u32,
}

impl Nodes {
    pub fn new(top: &Rc<View>, generation: u32) -> Self {
        let nodes = Self {
            entries: RefCell::default(),
            by_identity: RefCell::default(),
            by_place: RefCell::default(),
            next_number: Cell::new(PASSING),
            generation,
        };
        nodes.set_root(top);
        nodes
    }

    pub fn set_root(&self, top: &Rc<View>) {
        self.entries
            .borrow_mut()
            .insert(ROOT, Rc::new(Entry::new((ROOT, 0, ROOT), Kind::Directory, top, top.fs.root())));
    }

    /// How many there are, how many of them are open, and how many owners may have locks.
    pub fn counts(&self) -> (usize, usize, usize) {
        let entries = self.entries.borrow();
        let open = entries.values().filter(|entry| entry.opens.get() > 0).count();
        (entries.len(), open, entries.values().map(|entry| entry.locks.owners()).sum())
    }

    /// Whatever can be done with the folder of snapshots is done before this is asked.
    pub fn get(&self, number: u64) -> Result<Rc<Entry>, Refused> {
        match self.entries.borrow().get(&number) {
            Some(entry) if !entry.view.is_lost() => Ok(entry.clone()),
            None if number == SNAPSHOTS => Err(EROFS),
            _ => Err(ESTALE),
        }
    }

    /// The same for a node that is to be changed.
    pub fn changeable(&self, number: u64) -> Result<Rc<Entry>, Refused> {
        let entry = self.get(number)?;
        if entry.view.is_read_only { Err(EROFS) } else { Ok(entry) }
    }

    /// The entry that was seen last at a place.
    pub fn at(&self, place: &Place) -> Option<Rc<Entry>> {
        self.by_place.borrow().get(place).cloned()
    }

    /// Counts a lookup that the kernel is about to hear of.
    pub fn found(&self, view: &Rc<View>, node: Node, inode: &Inode, place: Option<Place>) -> Rc<Entry> {
        let identity = (Rc::as_ptr(view), node.object());
        let new = || {
            let lasting = lasting_number(node.object());
            let (number, generation) = match view.is_top() && !self.entries.borrow().contains_key(&lasting) {
                true => (lasting, lasting_generation(view, node.object())),
                false => (self.next_number.replace(self.next_number.get() + 1), self.generation),
            };
            let entry =
                Rc::new(Entry::new((number, generation, ino_of(view, inode)), inode.kind(), view, node));
            self.entries.borrow_mut().insert(number, entry.clone());
            entry
        };
        let entry = self.by_identity.borrow_mut().entry(identity).or_insert_with(new).clone();
        entry.count_lookup();
        self.set_place(&entry, place);
        entry
    }

    pub fn set_place(&self, entry: &Rc<Entry>, place: Option<Place>) {
        let mut by_place = self.by_place.borrow_mut();
        let is_here = |place: &Place| by_place.get(place).is_some_and(|known| Rc::ptr_eq(known, entry));
        if *entry.place.borrow() == place && place.as_ref().is_none_or(is_here) {
            return;
        }
        if let Some(before) = entry.place.replace(place.clone()).filter(is_here) {
            by_place.remove(&before);
        }
        by_place.extend(place.map(|place| (place, entry.clone())));
    }

    /// The file of an entry has lost its name, and the entry shows its successor from now on. If the file turns up under another name,
    /// it gets a new entry.
    pub fn stand_in(&self, entry: &Entry, successor: Node) {
        self.drop_identity(entry);
        entry.node.replace(successor);
        entry.pages.distrust();
    }

    /// The entry of a folder that was seen last in another parent than this one.
    pub fn moved_folder(&self, parent: &Entry, folder: &Node) -> Option<Rc<Entry>> {
        let entry = self.by_identity.borrow().get(&(Rc::as_ptr(&parent.view), folder.object())).cloned()?;
        let has_moved = entry.place.borrow().as_ref().is_some_and(|(known, _)| *known != parent.number);
        (entry.kind == Kind::Directory && has_moved).then_some(entry)
    }

    /// Leaves an entry to those who have it. The next lookup of its file, which lies at `place` now, gets a new one.
    pub fn retire(&self, entry: &Rc<Entry>, place: Place) {
        self.set_place(entry, Some(place));
        self.drop_identity(entry);
    }

    /// For a stand-in, the kernel's other inode of the file that it shows.
    pub fn twin(&self, number: u64) -> Option<Rc<Entry>> {
        let entry = self.entries.borrow().get(&number).filter(|entry| entry.is_stand_in()).cloned()?;
        self.by_identity.borrow().get(&(Rc::as_ptr(&entry.view), entry.node().object())).cloned()
    }

    fn drop_identity(&self, entry: &Entry) {
        let mut by_identity = self.by_identity.borrow_mut();
        if by_identity.get(&entry.identity()).is_some_and(|known| known.number == entry.number) {
            by_identity.remove(&entry.identity());
        }
    }

    /// The kernel takes back lookups. `ends` sees the entry before its end.
    pub fn forget(&self, number: u64, lookups: u64, ends: impl FnOnce(&Entry)) {
        let Some(entry) = self.entries.borrow().get(&number).cloned() else { return };
        entry.lookups.update(|had| had.saturating_sub(lookups));
        if entry.lookups.get() == 0 && number != ROOT {
            ends(&entry);
            self.set_place(&entry, None);
            self.drop_identity(&entry);
            self.entries.borrow_mut().remove(&number);
        }
    }
}
