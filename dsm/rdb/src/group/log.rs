//! The log of a replica, and its vote, on media.
//!
//! Entries lie in a ring of places, so nothing has to be removed. One record, the head, says which of them count.
//!
//! # Invariants
//!
//! * Entries and the head that names them are written in one transaction.
//! * A vote is written twice, and the second write begins when the first is on media. Damage to the newest frame of a store's
//!   log looks like a write that was torn, so a vote in one frame only could be forgotten. Entries are
//!   followed by what comes of them as soon as they are agreed on, so they do not stay in the newest frame.
//! * Entries are dropped only once they are applied. Who lags behind the oldest one gets the whole state.
//! * They take a limited part of the vpool. Whoever is dropped for that leaves an empty place.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
};

use daos_dsm_base::refusal::Refusal;
use daos_types::{KeyOrder, ObjectClass, ObjectId, ObjectType};
use daos_vos::{Error, Pool, Sealed};
use daos_xstream::{Env, rpc::Status};
use prost::Message as _;
use raft::{
    Error as RaftError, GetEntriesContext, RaftState, Storage, StorageError,
    eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot},
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    canaries::{NO_MILESTONES, OUTDATED_SNAPSHOT},
    standing::Point,
    tail::Tail,
};
use crate::{
    encoding::{decode, encode},
    store::{Change, Store},
};

const CONTAINER: Uuid = Uuid::from_u128(0xda05_0000_0000_0000_0000_0000_0000_0002);
const HEAD: &[u8] = b"head";
/// Nobody reads it: that it was written shows that the head with the same vote is not the newest frame.
const VOTE: &[u8] = b"vote";
/// Entries that have left the log, and at which terms change. Older releases ignore the record, and leave gaps in it.
const MILESTONES: &[u8] = b"milestones";
/// So many are kept, two for each term.
const MILESTONES_MAX: usize = 128;
/// Places for entries.
pub const PLACES: u64 = 1024;
/// Entries that may wait to be agreed on. The rest of the places keeps old ones, for replicas that lag.
pub const ENTRIES_OPEN_MAX: u64 = 256;
/// The part of the vpool that entries take, but for those that wait.
const PART: u64 = 16;

/// What is to be known about the entries, and what must not be forgotten.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The newest term that the replica has heard of.
    pub term: u64,
    /// For whom it has voted in that term; 0: nobody.
    pub vote: u64,
    /// The last entry that is known to be agreed on.
    pub agreed: u64,
    /// Index and term of the entry before the first that is kept.
    pub before: (u64, u64),
    /// Index of the last entry.
    pub last: u64,
    /// Who votes.
    pub voters: Vec<u64>,
    /// Who gets everything and does not vote yet.
    pub learners: Vec<u64>,
    /// Which state in the store is the replica's: it changes when the whole state was brought from another.
    pub state: u64,
}

struct Inner<E: Env> {
    store: Store<E>,
    head: RefCell<Head>,
    /// Those that the head names, and the bytes of their data.
    entries: RefCell<VecDeque<Entry>>,
    bytes: Cell<u64>,
    bytes_max: u64,
    /// Places that are to be emptied with the next write.
    left: RefCell<Vec<u64>>,
    /// The whole state as of some entry, for replicas that lag.
    snapshot: RefCell<Option<Snapshot>>,
    snapshot_wanted: Cell<bool>,
    tail: RefCell<Option<Tail>>,
    /// The record [`MILESTONES`], and whether it has to be written.
    milestones: RefCell<Vec<Point>>,
    has_new_milestones: Cell<bool>,
}

/// The log of a replica. A cheap handle.
pub struct Log<E: Env>(Rc<Inner<E>>);

impl<E: Env> Clone for Log<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// The object that holds head and entries.
fn object() -> ObjectId {
    ObjectId::new(ObjectType::KeyValue, KeyOrder::Lexical, KeyOrder::Hashed, ObjectClass(0), (0, 0, 0))
}

fn change(key: Vec<u8>, value: Vec<u8>) -> Change {
    Change { object: object(), key, value: Some(value) }
}

fn bytes_of(entry: &Entry) -> u64 {
    entry.data.len() as u64
}

/// Notes two committed neighbours if their terms differ, and returns whether they do.
fn note_change(milestones: &mut Vec<Point>, (index, term): (u64, u64), next: &Entry) -> bool {
    if term != next.term {
        milestones.extend([Point { term, index }, Point { term: next.term, index: next.index }]);
        milestones.drain(..milestones.len().saturating_sub(MILESTONES_MAX));
    }
    term != next.term
}

fn place_of(index: u64) -> Vec<u8> {
    (index % PLACES).to_be_bytes().to_vec()
}

impl<E: Env> Log<E> {
    /// Makes the log of a new replica. `voters` found the group together; without any it waits to be taken in.
    pub async fn create(pool: &Pool<E>, voters: &[u64]) -> Result<Self, Refusal> {
        let store = Store::create(pool, CONTAINER)?;
        let head = match voters {
            [] => Head::default(),
            // All founders begin with the same entry, which nobody has to bring them.
            _ => Head {
                term: 1,
                agreed: 1,
                before: (1, 1),
                last: 1,
                voters: voters.to_vec(),
                ..Head::default()
            },
        };
        let log = Self::with(store, head, VecDeque::new())?;
        let sealed = log.write(&[])?;
        let _ = pool.persisted(sealed).await?;
        Ok(log)
    }

    /// Opens the log of a replica.
    pub fn open(pool: &Pool<E>) -> Result<Self, Refusal> {
        let store = Store::open(pool, CONTAINER)?;
        let missing = || Refusal::new(Status::CORRUPT, "the log of the metadata has no head");
        let head: Head = decode(&store.get(object(), HEAD)?.ok_or_else(missing)?)?;
        let mut entries = VecDeque::new();
        for index in head.before.0 + 1..=head.last {
            let bytes = store.get(object(), &place_of(index))?;
            let entry = bytes.and_then(|bytes| Entry::decode(&bytes[..]).ok());
            match entry {
                Some(entry) if entry.index == index => entries.push_back(entry),
                _ => {
                    let message = format!("entry {index} of the metadata's log is damaged");
                    return Err(Refusal::new(Status::CORRUPT, message));
                }
            }
        }
        Self::with(store, head, entries)
    }

    fn with(store: Store<E>, head: Head, entries: VecDeque<Entry>) -> Result<Self, Refusal> {
        let milestones = store.get(object(), MILESTONES)?.map_or(Ok(Vec::new()), |bytes| decode(&bytes))?;
        Ok(Self(Rc::new(Inner {
            milestones: RefCell::new(milestones),
            has_new_milestones: Cell::new(false),
            bytes: Cell::new(entries.iter().map(bytes_of).sum()),
            bytes_max: store.pool().usage()?.arena_bytes / PART,
            left: RefCell::default(),
            store,
            head: RefCell::new(head),
            entries: RefCell::new(entries),
            snapshot: RefCell::default(),
            snapshot_wanted: Cell::new(false),
            tail: RefCell::default(),
        })))
    }

    /// The head as it is.
    pub fn head(&self) -> Head {
        self.0.head.borrow().clone()
    }

    /// The last entry.
    pub fn last(&self) -> Point {
        let last = self.0.entries.borrow().back().map(|entry| (entry.index, entry.term));
        let (index, term) = last.unwrap_or(self.0.head.borrow().before);
        Point { term, index }
    }

    /// The newest committed entries at which terms change, and the last committed one.
    pub fn milestones(&self) -> Vec<Point> {
        let (head, mut milestones) = (self.0.head.borrow(), self.0.milestones.borrow().clone());
        let mut last = head.before;
        for entry in self.0.entries.borrow().iter().take_while(|entry| entry.index <= head.agreed) {
            note_change(&mut milestones, last, entry);
            last = (entry.index, entry.term);
        }
        milestones.push(Point { term: last.1, index: last.0 });
        milestones
    }

    /// Changes the head in memory. It is written with the next entries, or by [`put`](Self::put).
    pub fn edit(&self, change: impl FnOnce(&mut Head)) {
        change(&mut self.0.head.borrow_mut());
    }

    /// Adds entries in memory; they have to be [written](Self::write) next. They replace those of the same and of later indexes. What
    /// is `applied` may go if the places are needed.
    pub fn add(&self, new: &[Entry], applied: u64) {
        let Some(first) = new.first() else { return };
        let head = &mut *self.0.head.borrow_mut();
        let entries = &mut *self.0.entries.borrow_mut();
        assert!(first.index > head.before.0 && first.index <= head.last + 1, "entries follow each other");
        let kept = (first.index - head.before.0 - 1) as usize;
        let replaced: u64 = entries.drain(kept..).map(|entry| bytes_of(&entry)).sum();
        entries.extend(new.iter().cloned());
        let mut bytes = self.0.bytes.get() - replaced + new.iter().map(bytes_of).sum::<u64>();
        // Who is just getting the whole state needs what has come since.
        let is_awaited = self.0.snapshot.borrow().is_some();
        let bytes_max = self.0.bytes_max * if is_awaited { 4 } else { 1 };
        head.last = new[new.len() - 1].index;
        while let Some(oldest) = entries.front() {
            let has_place = head.last - head.before.0 <= PLACES;
            let is_applied = oldest.index <= applied;
            if has_place && !(is_applied && bytes > bytes_max) {
                break;
            }
            assert!(is_applied, "an entry is in use: {} of {}", oldest.index, head.last);
            bytes -= bytes_of(oldest);
            if !self.0.store.pool().env().has_defect(NO_MILESTONES)
                && note_change(&mut self.0.milestones.borrow_mut(), head.before, oldest)
            {
                self.0.has_new_milestones.set(true);
            }
            head.before = (oldest.index, oldest.term);
            // Otherwise a new one takes its place at once.
            if has_place {
                self.0.left.borrow_mut().push(oldest.index);
            }
            if let (Some(oldest), Some(tail)) = (entries.pop_front(), &mut *self.0.tail.borrow_mut()) {
                tail.push(oldest);
            }
        }
        self.0.bytes.set(bytes);
    }

    /// The bytes of the entries' data, as far as the log usually keeps them.
    pub fn usual_bytes(&self) -> u64 {
        self.0.bytes.get().min(self.0.bytes_max)
    }

    /// How many entries are not applied yet, and the bytes of their data.
    pub fn waiting(&self, applied: u64) -> (u64, usize) {
        let entries = self.0.entries.borrow();
        let open = entries.iter().rev().take_while(|entry| entry.index > applied);
        open.fold((0, 0), |(count, bytes), entry| (count + 1, bytes + entry.data.len()))
    }

    /// Leaves one voter alone, in memory, so many terms later. No change of members may be made again that is among the entries. Returns
    /// what has to be [written](Self::write) next.
    pub fn leave_alone(&self, replica: u64, terms: u64) -> Vec<Entry> {
        self.edit(|head| {
            (head.voters, head.learners) = (vec![replica], Vec::new());
            (head.term, head.vote) = (head.term + terms, 0);
        });
        let entries = &mut *self.0.entries.borrow_mut();
        let changes = entries.iter_mut().filter(|entry| entry.entry_type() != EntryType::EntryNormal);
        let emptied = changes.map(|entry| {
            *entry = Entry { index: entry.index, term: entry.term, ..Entry::default() };
            entry.clone()
        });
        emptied.collect()
    }

    /// Writes the vote once more, into a record of its own: what is written as it was does not get into a store's log.
    pub fn write_vote(&self) -> Result<Sealed, Error> {
        let head = self.0.head.borrow();
        self.0.store.write(&[change(VOTE.to_vec(), encode(&(head.term, head.vote)))])
    }

    /// Writes the head, and these entries.
    pub fn write(&self, entries: &[Entry]) -> Result<Sealed, Error> {
        let mut head = self.head();
        // Others may have agreed on entries that are still to be written.
        head.agreed = head.agreed.min(head.last);
        let left = self.0.left.borrow().clone();
        let emptied = left.iter().map(|index| change(place_of(*index), Vec::new()));
        let written = entries.iter().map(|entry| change(place_of(entry.index), entry.encode_to_vec()));
        let mut changes: Vec<Change> = emptied.chain(written).collect();
        changes.push(change(HEAD.to_vec(), encode(&head)));
        if self.0.has_new_milestones.get() {
            changes.push(change(MILESTONES.to_vec(), encode(&*self.0.milestones.borrow())));
        }
        let sealed = self.0.store.write(&changes)?;
        self.0.has_new_milestones.set(false);
        self.0.left.borrow_mut().clear();
        Ok(sealed)
    }

    /// Begins anew, in memory, after the whole state was brought. The head has to be written next.
    pub fn begin_at(&self, snapshot: &Snapshot, state: u64) {
        let metadata = snapshot.metadata.clone().unwrap_or_default();
        let members = metadata.conf_state.unwrap_or_default();
        self.0.milestones.replace(self.milestones());
        self.0.has_new_milestones.set(true);
        let dropped = std::mem::take(&mut *self.0.entries.borrow_mut());
        self.0.left.borrow_mut().extend(dropped.iter().map(|entry| entry.index));
        self.0.bytes.set(0);
        self.0.tail.take();
        self.edit(|head| {
            head.before = (metadata.index, metadata.term);
            head.last = metadata.index;
            head.agreed = metadata.index;
            (head.voters, head.learners) = (members.voters, members.learners);
            head.state = state;
        });
    }

    /// Whether somebody needs the whole state, and there is none that is new enough.
    pub fn is_snapshot_wanted(&self) -> bool {
        self.0.snapshot_wanted.get()
    }

    /// Up to which entry the whole state goes that is kept for who needs it.
    pub fn snapshot_index(&self) -> Option<u64> {
        self.0.snapshot.borrow().as_ref().map(|snapshot| snapshot.get_metadata().index)
    }

    /// Keeps the whole state for who needs it, or (`None`) no more.
    pub fn set_snapshot(&self, snapshot: Option<Snapshot>) {
        self.0.snapshot_wanted.set(false);
        *self.0.snapshot.borrow_mut() = snapshot;
    }

    /// Keeps the [`Tail`] only as far as the slowest replica needs it, whose log ends at `matched`.
    pub fn trim_tail(&self, matched: Option<u64>) {
        let head = self.0.head.borrow();
        let needed =
            head.before.0.max(head.last.saturating_sub(PLACES / 2)).max(self.snapshot_index().unwrap_or(0));
        let tail = &mut *self.0.tail.borrow_mut();
        match (&mut *tail, matched) {
            (Some(tail), Some(matched)) if matched < needed => tail.trim(matched),
            _ => *tail = None,
        }
    }

    /// Index and term of the entry before the first that can be read.
    fn before(&self) -> (u64, u64) {
        self.0.tail.borrow().as_ref().map_or(self.0.head.borrow().before, |tail| tail.before)
    }

    /// Looks at an entry of the log, or of its tail.
    fn read<T>(&self, index: u64, look: impl FnOnce(&Entry) -> T) -> Option<T> {
        let (tail, entries, before) =
            (self.0.tail.borrow(), self.0.entries.borrow(), self.0.head.borrow().before.0);
        let (entries, before) = match &*tail {
            Some(tail) if index <= before => (&tail.entries, tail.before.0),
            _ => (&*entries, before),
        };
        entries.get(index.checked_sub(before + 1)? as usize).map(look)
    }

    /// Who belongs to the group.
    pub fn members(&self) -> ConfState {
        let head = self.0.head.borrow();
        ConfState { voters: head.voters.clone(), learners: head.learners.clone(), ..ConfState::default() }
    }
}

impl<E: Env> Storage for Log<E> {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let head = self.head();
        let hard_state = HardState { term: head.term, vote: head.vote, commit: head.agreed };
        Ok(RaftState::new(hard_state, self.members()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        bytes_max: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.before().0 {
            return Err(RaftError::Store(StorageError::Compacted));
        }
        let (bytes_max, mut bytes, mut found) = (bytes_max.into(), 0, Vec::new());
        for entry in (low..high).map_while(|index| self.read(index, Entry::clone)) {
            bytes += bytes_of(&entry);
            found.push(entry);
            if bytes_max.is_some_and(|most| bytes > most) {
                break;
            }
        }
        raft::util::limit_size(&mut found, bytes_max);
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let (before, term) = self.before();
        match index.checked_sub(before) {
            None => Err(RaftError::Store(StorageError::Compacted)),
            Some(0) => Ok(term),
            Some(_) => {
                self.read(index, |entry| entry.term).ok_or(RaftError::Store(StorageError::Unavailable))
            }
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.before().0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.0.head.borrow().last)
    }

    fn snapshot(&self, wanted: u64, _to: u64) -> raft::Result<Snapshot> {
        let first = self.0.head.borrow().before.0;
        let known = self.0.snapshot.borrow();
        match &*known {
            // With an older one the receiver would lack entries that are gone.
            Some(snapshot) if snapshot.get_metadata().index >= wanted.max(first) => {
                if !self.0.store.pool().env().has_defect(OUTDATED_SNAPSHOT) {
                    self.0.tail.borrow_mut().get_or_insert_with(|| Tail::after(self.0.head.borrow().before));
                }
                Ok(snapshot.clone())
            }
            _ => {
                self.0.snapshot_wanted.set(true);
                Err(RaftError::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}
