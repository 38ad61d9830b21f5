//! Nodes that the kernel knows, and that have no entry for now. They take a fifth of the memory.
//!
//! Idle files rest once there are many. After a restart all nodes do. Whatever asks for one wakes it, without a request.
//!
//! # Invariant
//!
//! * An entry rests only if no call has it, and its record has all that is still of use.

use std::{
    cell::Cell,
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    rc::Rc,
};

use daos::{
    ObjectId,
    fs::{Kind, mount::Whereabouts},
};
use daos_xstream::Time;
use serde::{Deserialize, Serialize};

use super::{Access, Entry, Identity, Nodes, Place, ROOT, ino_of, lasting_number};
use crate::{
    fuse::abi::Attr,
    state::{
        ledger::{Record, Slot},
        pages::{ClosedPages, Pages},
        session::View,
    },
};

/// Files with an entry, unless more are in use. Each takes 2 KB, and up to 4 KiB for its first block.
const AWAKE_MAX: usize = 8192;
/// Files that one request puts to rest, and that it looks at in vain. A listing wakes many at once.
const RESTS_AT_ONCE: usize = 1024;
const MISSES_AT_ONCE: usize = 16;

/// What a successor needs to know of a node. The order and the types of the fields are part of the format of an image.
#[derive(Clone, Serialize, Deserialize)]
pub struct NodeRecord {
    generation: u32,
    /// Its bits of `st_mode`.
    kind: u32,
    object: ObjectId,
    /// Of a stand-in: the file that it shows.
    shown: Option<Box<ObjectId>>,
    place: Option<(u64, Box<[u8]>)>,
    /// The document of its entry, if the kernel has found it by a handle, and does not know its folder.
    document: Option<Box<ObjectId>>,
    lookups: u64,
    /// Permissions, user, group and flags.
    access: [u32; 4],
    had_links: bool,
    has_identity: bool,
}

impl NodeRecord {
    pub fn is_folder(&self) -> bool {
        self.kind == Kind::Directory.mode_bits()
    }
}

struct Resting {
    record: NodeRecord,
    view: Rc<View>,
    pages: ClosedPages,
    slot: Slot,
}

/// The nodes that rest.
#[derive(Default)]
pub(super) struct Rested {
    all: HashMap<u64, Box<Resting>>,
    /// Only those whose number does not follow from their object.
    by_identity: HashMap<Identity, u64>,
    /// By the hash of the place. If two collide, one is found only by its next lookup.
    by_place: HashMap<u64, u64>,
    hasher: RandomState,
}

impl Resting {
    fn identity(&self) -> Option<Identity> {
        self.record.has_identity.then_some((Rc::as_ptr(&self.view), self.record.object))
    }

    fn place(&self) -> Option<(u64, &[u8])> {
        self.record.place.as_ref().map(|(parent, name)| (*parent, &name[..]))
    }
}

impl Rested {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn has(&self, number: u64) -> bool {
        self.all.contains_key(&number)
    }

    pub(super) fn with_identity(&self, identity: Identity) -> Option<u64> {
        let lasting = lasting_number(identity.1);
        let is_lasting = self.all.get(&lasting).is_some_and(|resting| resting.identity() == Some(identity));
        if is_lasting { Some(lasting) } else { self.by_identity.get(&identity).copied() }
    }

    pub(super) fn at(&self, (parent, name): &Place) -> Option<u64> {
        let place = (*parent, &name[..]);
        self.by_place
            .get(&self.hasher.hash_one(place))
            .copied()
            .filter(|number| self.all[number].place() == Some(place))
    }

    /// Another node has this place now.
    pub(super) fn vacate(&mut self, (parent, name): &Place) {
        if !self.by_place.is_empty() {
            self.by_place.remove(&self.hasher.hash_one((*parent, &name[..])));
        }
    }

    /// Returns the slot of an earlier record of the number.
    fn insert(&mut self, number: u64, resting: Resting, has_place: bool) -> Option<Slot> {
        let earlier = self.remove(number).map(|(earlier, _)| earlier.slot);
        self.by_identity.extend(
            resting
                .identity()
                .filter(|(_, object)| lasting_number(*object) != number)
                .map(|identity| (identity, number)),
        );
        self.by_place
            .extend(resting.place().filter(|_| has_place).map(|place| (self.hasher.hash_one(place), number)));
        self.all.insert(number, Box::new(resting));
        earlier
    }

    /// Also tells whether it was the last one seen at its place.
    fn remove(&mut self, number: u64) -> Option<(Resting, bool)> {
        let resting = *self.all.remove(&number)?;
        if let Some(identity) =
            resting.identity().filter(|identity| self.by_identity.get(identity) == Some(&number))
        {
            self.by_identity.remove(&identity);
        }
        let hash = resting
            .place()
            .map(|place| self.hasher.hash_one(place))
            .filter(|hash| self.by_place.get(hash) == Some(&number));
        Some((resting, hash.and_then(|hash| self.by_place.remove(&hash)).is_some()))
    }
}

impl Nodes {
    pub(super) fn record_of(&self, entry: &Entry) -> NodeRecord {
        let Access { permissions, uid, gid, file_flags } = entry.access.get();
        let is_unknown = |(parent, _): &Place| {
            !self.entries.borrow().contains_key(parent) && !self.rested.borrow().has(*parent)
        };
        NodeRecord {
            document: entry
                .place
                .borrow()
                .as_ref()
                .is_some_and(is_unknown)
                .then(|| Box::new(entry.node().document())),
            generation: entry.generation,
            kind: entry.kind.mode_bits(),
            object: entry.object,
            shown: entry.is_stand_in().then(|| Box::new(entry.node().object())),
            place: entry.place.borrow().as_ref().map(|(parent, name)| (*parent, name[..].into())),
            lookups: entry.lookups.get(),
            access: [permissions, uid, gid, file_flags],
            had_links: entry.had_links.get(),
            has_identity: self.has_identity(entry),
        }
    }

    /// Puts the files to rest that were not asked for lately, if too many have entries.
    #[inline]
    pub fn rest_some(&self, now: Time) {
        let (mut rests, mut misses) = (0, 0);
        while self.awake.borrow().len() > AWAKE_MAX && rests < RESTS_AT_ONCE && misses < MISSES_AT_ONCE {
            let number = self.awake.borrow_mut().pop_front().expect("it has many");
            let entry = self.entries.borrow().get(&number).cloned();
            match entry {
                Some(entry) if entry.is_used.take() => self.awake.borrow_mut().push_back(number),
                Some(entry) if !self.may_rest(&entry, now) || !entry.view.fs.rest(&entry.node.borrow()) => {
                    self.awake.borrow_mut().push_back(number);
                    misses += 1;
                }
                Some(entry) => self.rest(&entry, entry.view.clone()),
                None => {}
            }
            rests += 1;
        }
    }

    fn has_place(&self, entry: &Rc<Entry>) -> bool {
        let (place, by_place) = (entry.place.borrow(), self.by_place.borrow());
        place.as_ref().and_then(|place| by_place.get(place)).is_some_and(|known| Rc::ptr_eq(known, entry))
    }

    fn may_rest(&self, entry: &Rc<Entry>, now: Time) -> bool {
        // The caller has it, and the table of numbers.
        let holders = 2 + usize::from(self.has_identity(entry)) + usize::from(self.has_place(entry));
        Rc::strong_count(entry) == holders
            && entry.place.borrow().is_some()
            && entry.locks.owners() == 0
            && entry.named_until.get() < now
            && entry.pages.size.max(now) == entry.pages.size.newest()
            && entry.regrowth.size(false, now) == 0
    }

    fn rest(&self, entry: &Rc<Entry>, view: Rc<View>) {
        let resting = Resting {
            record: self.record_of(entry),
            view,
            pages: entry.pages.closed(),
            slot: entry.slot.take(),
        };
        let has_place = self.has_place(entry);
        self.remove(entry);
        // A call that still has the entry writes no record of it.
        entry.lookups.set(0);
        self.rested.borrow_mut().insert(entry.number, resting, has_place);
    }

    /// Gives a node that rests an entry again, and so the folders above it.
    pub(super) fn wake(&self, number: u64) -> Option<Rc<Entry>> {
        let (mut way, mut next) = (Vec::new(), Some(number));
        while let Some((number, resting)) =
            next.and_then(|number| Some((number, self.rested.borrow_mut().remove(number)?)))
        {
            next = resting.0.place().map(|(parent, _)| parent);
            way.push((number, resting));
        }
        way.into_iter()
            .rev()
            .map(|(number, (resting, has_place))| self.entry_of(number, resting, has_place))
            .last()?
    }

    fn entry_of(
        &self,
        number: u64,
        Resting { record, view, pages, slot }: Resting,
        has_place: bool,
    ) -> Option<Rc<Entry>> {
        let (kind, [permissions, uid, gid, file_flags]) = (Kind::of_mode(record.kind)?, record.access);
        let place = record.place.map(|(parent, name)| (parent, name.into_vec()));
        let parent = place.as_ref().and_then(|(parent, _)| self.entries.borrow().get(parent).cloned());
        let parent = parent.filter(|parent| Rc::ptr_eq(&parent.view, &view)).map(|parent| parent.node());
        let seen = Whereabouts {
            name: parent.as_ref().zip(place.as_ref().map(|(_, name)| &name[..])),
            entry: record.document.map(|document| *document).zip(place.as_ref().map(|(_, name)| &name[..])),
            is_linked: record.had_links && kind != Kind::Directory,
        };
        let node = view
            .fs
            .node_at(record.shown.map_or(record.object, |shown| *shown), kind == Kind::Directory, seen)
            .ok()?;
        let ino = ino_of(&view, record.object);
        let entry = Entry {
            access: Cell::new(Access { permissions, uid, gid, file_flags }),
            told: Cell::new(Attr { ino, mode: record.kind | permissions, uid, gid, ..Attr::default() }),
            had_links: Cell::new(record.had_links),
            pages: Pages::of_closed(pages, (self.next_number.get() >> 40).wrapping_mul(4099) as u16),
            object: record.object,
            lookups: Cell::new(record.lookups),
            slot: Cell::new(slot),
            ..Entry::new((number, record.generation, ino), kind, &view, node)
        };
        let entry = self.add(entry, record.has_identity);
        match has_place {
            true => self.move_to(&entry, place),
            false => drop(entry.place.replace(place)),
        }
        Some(entry)
    }

    /// So many records of another server are about to come.
    pub fn reserve(&self, count: usize) {
        let Rested { all, by_place, .. } = &mut *self.rested.borrow_mut();
        all.reserve(count);
        by_place.reserve(count);
    }

    /// Takes in the record of another server. It gets a slot if it has none.
    pub fn revive(&self, number: u64, view: &Rc<View>, record: NodeRecord, slot: Option<Slot>) {
        let slot = slot.unwrap_or_else(|| {
            self.ledger.put(Slot::default(), || Record::Node(number, view.name(), record.clone()))
        });
        let resting = Resting { record, view: view.clone(), pages: ClosedPages::default(), slot };
        let is_taken =
            |(parent, name): (u64, &[u8])| self.by_place.borrow().contains_key(&(parent, name.to_vec()));
        let has_place = !resting.place().is_some_and(is_taken);
        // The kill has come while a record moved to another slot.
        self.rested
            .borrow_mut()
            .insert(number, resting, has_place)
            .inspect(|earlier| self.ledger.free(*earlier));
    }

    /// Those with an entry come first.
    pub fn numbers(&self) -> Vec<u64> {
        self.entries.borrow().keys().chain(self.rested.borrow().all.keys()).copied().collect()
    }

    /// Visits the nodes that rest.
    pub fn each_resting(&self, mut visit: impl FnMut(u64, &Rc<View>, &NodeRecord)) {
        self.rested
            .borrow()
            .all
            .iter()
            .for_each(|(number, resting)| visit(*number, &resting.view, &resting.record));
    }

    /// Has all nodes belong to a view of the same epoch as the one that was lost.
    pub fn move_all(&self, view: &Rc<View>) {
        let entries =
            Vec::from_iter(self.entries.borrow().values().filter(|entry| entry.number != ROOT).cloned());
        entries.iter().for_each(|entry| self.rest(entry, view.clone()));
        for (number, resting) in self.rested.take().all {
            self.rested.borrow_mut().insert(number, Resting { view: view.clone(), ..*resting }, true);
        }
    }
}
