//! The inodes that the kernel knows, by number.
//!
//! # Invariants
//!
//! * A node is known until the kernel has taken back all of its lookups; the root stays. The library's caches of a file end with it.
//! * It has an [`Entry`], or it [rests](resting). Its record in the ledger is written whenever its place or its lookups change.
//! * A **lasting** number and its generation follow from the object, so they are the same in every mount: they are its file handle.
//! * A node whose lasting number is taken, or that lies in a snapshot, gets a **passing** one. None of those is given twice.
//! * Programs see another number, `st_ino`.

use std::{
    cell::{Cell, RefCell},
    collections::{HashMap, VecDeque},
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
        ledger::{Ledger, Record, Slot},
        locks::Locks,
        pages::Pages,
        quotas::Regrowth,
        session::{Node, View},
    },
};

mod image;
mod resting;

pub use resting::NodeRecord;
use resting::Rested;

/// Number of the root, by FUSE's rules.
pub const ROOT: u64 = 1;
/// Number of the folder of snapshots, which has no entry.
pub const SNAPSHOTS: u64 = 2;

/// Passing numbers begin here.
const PASSING: u64 = 1 << 63;
/// More passing numbers than one server gives.
const PASSING_OF_SERVER: u64 = 1 << 40;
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
    slot: Cell<Slot>,
    /// It was asked for since it was last considered for a rest.
    is_used: Cell<bool>,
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
            slot: Cell::default(),
            is_used: Cell::new(false),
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

    fn identity(&self) -> Identity {
        (Rc::as_ptr(&self.view), self.object)
    }
}

/// The `st_ino` of an inode. Those of an epoch lie far from those of the present.
pub fn ino_of(view: &View, object: ObjectId) -> u64 {
    let epoch = view.epoch.map_or(0, |epoch| epoch.0);
    inode_number(object).wrapping_add(epoch.wrapping_mul(SPREAD)).max(SNAPSHOTS + 1)
}

pub struct Nodes {
    entries: RefCell<HashMap<u64, Rc<Entry>>>,
    by_identity: RefCell<HashMap<Identity, Rc<Entry>>>,
    by_place: RefCell<HashMap<Place, Rc<Entry>>>,
    /// The files that have entries, in the order in which they are considered for a rest. Some may have gone.
    awake: RefCell<VecDeque<u64>>,
    rested: RefCell<Rested>,
    next_number: Cell<u64>,
    /// That of all passing numbers. It differs between mounts.
    generation: u32,
    ledger: Rc<Ledger>,
}

impl Nodes {
    pub fn new(top: &Rc<View>, generation: u32, ledger: Rc<Ledger>) -> Self {
        let (entries, by_identity, by_place, awake, rested) = Default::default();
        let nodes = Self {
            entries,
            by_identity,
            by_place,
            awake,
            rested,
            next_number: Cell::new(PASSING),
            generation,
            ledger,
        };
        nodes.set_root(top);
        nodes
    }

    pub fn set_root(&self, top: &Rc<View>) {
        self.entries
            .borrow_mut()
            .insert(ROOT, Rc::new(Entry::new((ROOT, 0, ROOT), Kind::Directory, top, top.root())));
    }

    /// The next passing number, and the generation of those.
    pub fn passing(&self) -> (u64, u32) {
        (self.next_number.get(), self.generation)
    }

    /// Gives none of the passing numbers that a killed server may have given since it had come so far.
    pub fn follow_killed(&mut self, (next, generation): (u64, u32)) {
        (self.next_number, self.generation) = (Cell::new(next + PASSING_OF_SERVER), generation);
    }

    /// How many there are, how many of them are open, and how many owners may have locks.
    pub fn counts(&self) -> (usize, usize, usize) {
        let entries = self.entries.borrow();
        let open = entries.values().filter(|entry| entry.opens.get() > 0).count();
        (
            entries.len() + self.rested.borrow().len(),
            open,
            entries.values().map(|entry| entry.locks.owners()).sum(),
        )
    }

    /// Whatever can be done with the folder of snapshots is done before this is asked.
    pub fn get(&self, number: u64) -> Result<Rc<Entry>, Refused> {
        match self.any(number) {
            Some(entry) if !entry.view.is_lost() => Ok(entry),
            None if number == SNAPSHOTS => Err(EROFS),
            _ => Err(ESTALE),
        }
    }

    /// The same, also if it is stale.
    pub fn any(&self, number: u64) -> Option<Rc<Entry>> {
        let awake = self.entries.borrow().get(&number).cloned();
        awake.or_else(|| self.wake(number)).inspect(|entry| entry.is_used.set(true))
    }

    /// The same for a node that is to be changed.
    pub fn changeable(&self, number: u64) -> Result<Rc<Entry>, Refused> {
        let entry = self.get(number)?;
        if entry.view.is_read_only { Err(EROFS) } else { Ok(entry) }
    }

    /// The entry that was seen last at a place.
    pub fn at(&self, place: &Place) -> Option<Rc<Entry>> {
        let awake = self.by_place.borrow().get(place).cloned();
        awake.or_else(|| {
            let number = self.rested.borrow().at(place)?;
            self.wake(number)
        })
    }

    fn with_identity(&self, identity: Identity) -> Option<Rc<Entry>> {
        let awake = self.by_identity.borrow().get(&identity).cloned();
        awake.or_else(|| {
            let number = self.rested.borrow().with_identity(identity)?;
            self.wake(number)
        })
    }

    /// Counts a lookup that the kernel is about to hear of.
    pub fn found(&self, view: &Rc<View>, node: Node, inode: &Inode, place: Option<Place>) -> Rc<Entry> {
        let object = node.object();
        let entry = self.with_identity((Rc::as_ptr(view), object)).unwrap_or_else(|| {
            let lasting = lasting_number(object);
            let is_taken = self.entries.borrow().contains_key(&lasting) || self.rested.borrow().has(lasting);
            let (number, generation) = match view.is_top() && !is_taken {
                true => (lasting, lasting_generation(view, object)),
                false => (self.next_number.replace(self.next_number.get() + 1), self.generation),
            };
            self.add(
                Entry::new((number, generation, ino_of(view, object)), inode.kind(), view, node.clone()),
                true,
            )
        });
        entry.access.set(Access::of(inode));
        entry.had_links.update(|had| had || inode.links() > 1);
        entry.is_used.set(true);
        self.move_to(&entry, place);
        self.count_lookup(&entry);
        entry
    }

    fn add(&self, entry: Entry, has_identity: bool) -> Rc<Entry> {
        let entry = Rc::new(entry);
        self.entries.borrow_mut().insert(entry.number, entry.clone());
        self.by_identity.borrow_mut().extend(has_identity.then(|| (entry.identity(), entry.clone())));
        self.awake.borrow_mut().extend((entry.kind != Kind::Directory).then_some(entry.number));
        entry
    }

    /// Counts a lookup that the kernel is about to hear of.
    pub fn count_lookup(&self, entry: &Entry) {
        entry.lookups.update(|lookups| lookups + 1);
        self.record(entry);
    }

    /// Brings the record of an entry in the ledger up to date.
    pub fn record(&self, entry: &Entry) {
        // The kernel has forgotten one without lookups.
        if entry.number != ROOT && entry.lookups.get() > 0 {
            let record = || Record::Node(entry.number, entry.view.name(), self.record_of(entry));
            entry.slot.set(self.ledger.put(entry.slot.get(), record));
        }
    }

    pub fn set_place(&self, entry: &Rc<Entry>, place: Option<Place>) {
        self.move_to(entry, place);
        self.record(entry);
    }

    fn move_to(&self, entry: &Rc<Entry>, place: Option<Place>) {
        let mut by_place = self.by_place.borrow_mut();
        let is_here = |place: &Place| by_place.get(place).is_some_and(|known| Rc::ptr_eq(known, entry));
        if *entry.place.borrow() == place && place.as_ref().is_none_or(is_here) {
            return;
        }
        if let Some(before) = entry.place.replace(place.clone()).filter(is_here) {
            by_place.remove(&before);
        }
        if let Some(place) = place {
            self.rested.borrow_mut().vacate(&place);
            by_place.insert(place, entry.clone());
        }
    }

    /// The file of an entry has lost its name, and the entry shows its successor from now on. If the file turns up under another name,
    /// it gets a new entry.
    pub fn stand_in(&self, entry: &Entry, successor: Node) {
        self.drop_identity(entry);
        entry.node.replace(successor);
        entry.pages.distrust();
        self.record(entry);
    }

    /// The entry of a folder that was seen last in another parent than this one.
    pub fn moved_folder(&self, parent: &Entry, folder: &Node) -> Option<Rc<Entry>> {
        let entry = self.with_identity((Rc::as_ptr(&parent.view), folder.object()))?;
        let has_moved = entry.place.borrow().as_ref().is_some_and(|(known, _)| *known != parent.number);
        (entry.kind == Kind::Directory && has_moved).then_some(entry)
    }

    /// Leaves an entry to those who have it. The next lookup of its file, which lies at `place` now, gets a new one.
    pub fn retire(&self, entry: &Rc<Entry>, place: Place) {
        self.drop_identity(entry);
        self.set_place(entry, Some(place));
    }

    /// For a stand-in, the kernel's other inode of the file that it shows.
    pub fn twin(&self, number: u64) -> Option<Rc<Entry>> {
        let entry = self.entries.borrow().get(&number).filter(|entry| entry.is_stand_in()).cloned()?;
        self.with_identity((Rc::as_ptr(&entry.view), entry.node().object()))
    }

    fn has_identity(&self, entry: &Entry) -> bool {
        self.by_identity.borrow().get(&entry.identity()).is_some_and(|known| known.number == entry.number)
    }

    fn drop_identity(&self, entry: &Entry) {
        if self.has_identity(entry) {
            self.by_identity.borrow_mut().remove(&entry.identity());
        }
    }

    /// Takes an entry out of all tables.
    fn remove(&self, entry: &Rc<Entry>) {
        self.move_to(entry, None);
        self.drop_identity(entry);
        self.entries.borrow_mut().remove(&entry.number);
    }

    /// The kernel takes back lookups. Returns the entry if those were the last; `ends` sees it before its end.
    pub fn forget(&self, number: u64, lookups: u64, ends: impl FnOnce(&Entry)) -> Option<Rc<Entry>> {
        let entry = self.any(number)?;
        entry.lookups.update(|had| had.saturating_sub(lookups));
        if entry.lookups.get() > 0 || number == ROOT {
            self.record(&entry);
            return None;
        }
        ends(&entry);
        self.remove(&entry);
        self.ledger.free(entry.slot.take());
        Some(entry)
    }
}
