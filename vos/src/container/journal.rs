//! The journal: the names that have changed behind a snapshot, for when aggregation has taken the changes from their groups.
//!
//! It is one key-value store among the pool's [bookmarks](crate::bookmarks). A **note** is a key without a value. It has the **edge**,
//! which is the epoch before the aggregated range, and the name. The newest edge comes first.
//!
//! ```text
//!  span  0                                       → from u64 | to u64
//!  note  !edge u64, big-endian | object 24 | 0   all of the object
//!        !edge u64, big-endian | object 24 | 1 | key
//! ```
//!
//! # Invariants
//!
//! * While the span reaches as far as aggregation has come, each change behind its `from` has a note or an entry in a group. An
//!   exception is a name that shows nothing at either end of its range.
//! * Notes of a range are written after its epochs have become unreadable, and before the first of its entries is taken.
//! * Without a journal every answer is still right. So one that finds no space, or damage, gives its range up.
//! * A container without snapshots has none.

use std::collections::BTreeMap;

use daos_types::{
    ChangedName, Checksum, Cookie, Epoch, EpochRange, KeyOrder, NamesAnchor, ObjectClass, ObjectId,
    ObjectType,
};
use daos_xstream::{Bug, Env};
use uuid::Uuid;

use super::Container;
use crate::{
    Anchor, BOOKMARKS, Conflict, DAMAGED_PAGE, Data, Error, FetchRequest, Fetched, KeyUpdate, Pool, Update,
    Value, ValueRef,
    bookmarks::{EPOCH, WRITER},
    groups::Place,
    keys, memory,
    records::{Keys, ObjectRecord, object_tail},
    tree,
    visible::{Seen, Walk},
};

const SPAN: &[u8] = &[0];
/// With a longer key, all of its object is noted.
const KEY_BYTES_MAX: usize = 1024;
/// Notes that one step reads or writes.
const NOTES_AT_ONCE: usize = 32;
/// Objects of which a pass remembers whether they were there before its range.
const OBJECTS_KNOWN_MAX: usize = 4096;

/// An edge and a name.
type Note = (Epoch, ChangedName);
/// A key of the journal, and its value unless it is removed.
type Edit = (Vec<u8>, Option<Vec<u8>>);

/// The journal of one container.
pub(crate) struct Journal<'a, E: Env> {
    pool: &'a Pool<E>,
    object: ObjectId,
}

/// The range whose changes are being noted.
struct Noting {
    edge: Epoch,
    high: Epoch,
    unnoted: ObjectClass,
    was_there: BTreeMap<ObjectId, bool>,
}

fn prefix(edge: Epoch) -> [u8; 8] {
    (!edge.0).to_be_bytes()
}

fn key_of(edge: Epoch, (object, key): &ChangedName) -> Vec<u8> {
    let (mark, key) = (u8::from(key.is_some()), key.as_deref().unwrap_or_default());
    [&prefix(edge)[..], &object_tail(*object), &[mark], key].concat()
}

fn parse(key: &[u8]) -> Option<(Epoch, ChangedName)> {
    let (words, rest) = key.split_first_chunk::<32>()?;
    let [edge, high, middle, low] =
        std::array::from_fn(|index| u64::from_be_bytes(words.as_chunks().0[index]));
    let (mark, key) = rest.split_first()?;
    Some((Epoch(!edge), (ObjectId::from_parts(high, middle, low).ok()?, (*mark == 1).then(|| key.to_vec()))))
}

impl<'a, E: Env> Journal<'a, E> {
    pub fn of(pool: &'a Pool<E>, container: Uuid) -> Self {
        let (high, low) = container.as_u64_pair();
        let order = KeyOrder::Lexical;
        Self {
            pool,
            object: ObjectId::new(ObjectType::KeyValue, order, order, ObjectClass(1), (1, high, low)),
        }
    }

    fn store(&self) -> Result<Option<Container<E>>, Error> {
        match self.pool.container_open(BOOKMARKS) {
            Err(Error::NotFound(_)) => Ok(None),
            opened => opened.map(Some),
        }
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let Some(store) = self.store()? else { return Ok(None) };
        store.fetch(&FetchRequest { object: self.object, dkey: key, akey: None }, EPOCH, |fetched| {
            match fetched {
                Fetched::Value(ValueRef { data: Data::Inline(bytes), .. }) => Some(bytes.to_vec()),
                _ => None,
            }
        })
    }

    /// `from` and `to` of the span. A damaged one is none, unless a replica may bring it back.
    fn span(&self) -> Result<Option<[Epoch; 2]>, Error> {
        match self.get(SPAN) {
            Err(error @ Error::BadChecksum { place: DAMAGED_PAGE, .. }) if !self.pool.is_lost(&error) => {
                Err(error)
            }
            Err(Error::BadChecksum { .. } | Error::Corrupt { .. }) => Ok(None),
            stored => Ok(stored?.and_then(|bytes| match bytes.as_chunks() {
                (&[from, to], []) => Some([from, to].map(|word| Epoch(u64::from_le_bytes(word)))),
                _ => None,
            })),
        }
    }

    /// Whether journal and groups together have all changes behind `epoch`.
    pub fn covers(&self, epoch: Epoch, aggregated_to: Epoch) -> Result<bool, Error> {
        Ok(epoch >= aggregated_to
            || self.span()?.is_some_and(|[from, to]| from <= epoch && to >= aggregated_to))
    }

    /// The next notes behind the key `after` whose edges lie in `edges`, and the key to go on from.
    fn notes(&self, edges: EpochRange, after: &[u8]) -> Result<(Vec<Note>, Option<Vec<u8>>), Error> {
        let Some(store) = self.store()?.filter(|_| !edges.is_empty()) else { return Ok((Vec::new(), None)) };
        let (mut anchor, mut keys) = (Anchor::after(after.max(&prefix(edges.high)[..])), Vec::new());
        store.enumerate_keys(self.object, EPOCH, &mut anchor, NOTES_AT_ONCE, |key| keys.push(parse(key)))?;
        let notes: Option<Vec<_>> = keys.into_iter().collect();
        let mut notes = notes.ok_or(Error::Corrupt { place: "journal of changes", position: 0 })?;
        let is_over = anchor.at_end() || notes.iter().any(|(edge, _)| *edge < edges.low);
        notes.retain(|(edge, _)| edges.contains(*edge));
        Ok((notes, (!is_over).then(|| anchor.to_bytes().split_off(1))))
    }

    /// The next names that were noted between two states.
    pub fn names(
        &self,
        (older, newer): (Epoch, Epoch),
        after: &[u8],
    ) -> Result<(Vec<ChangedName>, NamesAnchor), Error> {
        match self.notes(EpochRange { low: older, high: Epoch(newer.0 - 1) }, after) {
            Err(Error::BadChecksum { .. } | Error::Corrupt { .. }) => Ok((Vec::new(), NamesAnchor::Unknown)),
            Err(error) => Err(error),
            Ok((notes, next)) => {
                let names = notes.into_iter().map(|(_, name)| name).collect();
                Ok((names, next.map_or(NamesAnchor::End, NamesAnchor::Journal)))
            }
        }
    }

    /// Sets keys, or with `None` removes them. Only new notes leave the heap's reserve alone.
    async fn write(&self, changes: &[Edit]) -> Result<(), Error> {
        let write = || {
            let mut updates = Vec::new();
            for (key, value) in changes {
                if self.get(key)? != *value {
                    let value =
                        value.as_deref().map(|bytes| Value::Inline(bytes, Checksum(daos_crc::crc32c(bytes))));
                    updates.push(KeyUpdate { key, value });
                }
            }
            let Some(store) = self.store()?.filter(|_| !updates.is_empty()) else { return Ok(()) };
            let adds_notes = updates.iter().any(|update| update.key != SPAN && update.value.is_some());
            let update = Update::KeyValue(&updates);
            store
                .batch(!adds_notes, |tx| tx.update(self.object, EPOCH, WRITER, Conflict::LastWins, &update))
                .map(drop)
        };
        self.pool.between_slices().await?;
        self.pool.cold_with_room(write).await
    }

    async fn set_span(&self, span: Option<[Epoch; 2]>) -> Result<(), Error> {
        let value = span.map(|epochs| epochs.map(|epoch| epoch.0.to_le_bytes()).concat());
        self.write(&[(SPAN.to_vec(), value)]).await
    }

    /// Removes the notes of some edges. `keep` sees them before.
    async fn take(
        &self,
        edges: EpochRange,
        mut keep: impl AsyncFnMut(Vec<ChangedName>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut after = Some(Vec::new());
        while let Some(from) = after {
            let notes;
            (notes, after) = self.pool.paged_cold(|| self.notes(edges, &from)).await?;
            if !notes.is_empty() {
                let removals: Vec<_> = notes.iter().map(|(edge, name)| (key_of(*edge, name), None)).collect();
                keep(notes.into_iter().map(|(_, name)| name).collect()).await?;
                self.write(&removals).await?;
            }
        }
        Ok(())
    }

    /// Gives back the space of what was removed.
    async fn compact(&self) -> Result<(), Error> {
        let Some(store) = self.pool.paged_cold(|| self.store()).await? else { return Ok(()) };
        Box::pin(store.aggregate(EpochRange { low: EPOCH, high: EPOCH })).await.map(drop)
    }

    /// Removes all of it.
    pub async fn remove(&self) -> Result<(), Error> {
        if self
            .pool
            .paged_cold(|| self.store()?.map(|store| store.newest_change(self.object)).transpose())
            .await?
            <= Some(Epoch::ZERO)
        {
            return Ok(());
        }
        self.set_span(None).await?;
        self.take(EpochRange::ALL, async |_| Ok(())).await?;
        self.compact().await
    }
}

impl<E: Env> Container<E> {
    pub(super) fn journal(&self) -> Journal<'_, E> {
        Journal::of(&self.0.pool, self.0.uuid)
    }

    /// Makes the span reach over a range whose aggregation is about to begin. False if it does not: nothing has to be noted then.
    pub(super) async fn extend_journal(&self, range: EpochRange) -> Result<bool, Error> {
        let (journal, pool, before) = (self.journal(), &self.0.pool, self.oldest_readable()?);
        let extend = async {
            if range.low <= Epoch(1) {
                return if range.high >= before { journal.set_span(None).await } else { Ok(()) };
            }
            pool.make_bookmarks().await?;
            let [from, to] = pool
                .paged_cold(|| journal.span())
                .await?
                .filter(|[_, to]| *to >= before)
                .unwrap_or([before; 2]);
            journal.set_span(Some([from, to.max(range.high)])).await
        };
        match extend.await {
            Ok(()) => Ok(true),
            Err(_) => self.give_up_journal(range.high.max(before)).await.map(|()| false),
        }
    }

    /// Sees to it that the span does not reach `high`, so that nobody relies on the notes.
    async fn give_up_journal(&self, high: Epoch) -> Result<(), Error> {
        let journal = self.journal();
        match self.0.pool.paged_cold(|| journal.span()).await? {
            Some([_, to]) if to >= high => journal.set_span(None).await,
            _ => Ok(()),
        }
    }

    /// Notes the changes of a range whose aggregation has begun, and moves the notes of edges that have gone with it.
    pub(super) async fn note_changes(&self, range: EpochRange, unnoted: ObjectClass) -> Result<(), Error> {
        let journal = self.journal();
        let mut noting =
            Noting { edge: Epoch(range.low.0 - 1), high: range.high, unnoted, was_there: BTreeMap::new() };
        let note_all = async {
            let gone = EpochRange { low: range.low, high: Epoch(range.high.0 - 1) };
            journal.take(gone, async |names| self.note(&mut noting, names).await).await?;
            let mut recent = (noting.edge > Epoch::ZERO).then(|| (range.low, Cookie(0), Place::default()));
            while let Some(from) = recent {
                let names;
                (names, recent) = self.0.pool.paged_cold(|| self.recent_names(range, from)).await?;
                self.note(&mut noting, names).await?;
            }
            Ok::<(), Error>(())
        };
        if note_all.await.is_err() {
            self.give_up_journal(range.high).await?;
            // The space is better used by others. What is damaged stays.
            let _ = journal.remove().await;
        }
        // The next pass tries again.
        let _ = journal.compact().await;
        Ok(())
    }

    async fn note(&self, noting: &mut Noting, mut names: Vec<ChangedName>) -> Result<(), Error> {
        if noting.edge == Epoch::ZERO || self.0.pool.env().planted(Bug::UnnotedChange) {
            return Ok(());
        }
        names.retain(|(object, _)| object.class() != noting.unnoted);
        for names in names.chunks(NOTES_AT_ONCE) {
            let mut changes = BTreeMap::new();
            for name in names {
                changes.extend(self.0.pool.paged_cold(|| self.note_of(noting, name)).await?);
            }
            self.journal().write(&Vec::from_iter(changes)).await?;
        }
        Ok(())
    }

    /// The change of the journal that a changed name calls for.
    fn note_of(&self, noting: &mut Noting, name: &ChangedName) -> Result<Option<Edit>, Error> {
        let (whole, edge, high) = ((name.0, None), noting.edge, noting.high);
        let was_there = match noting.was_there.get(&name.0) {
            Some(known) => *known,
            None => self.may_show(&whole, edge)?,
        };
        if noting.was_there.len() == OBJECTS_KNOWN_MAX {
            noting.was_there.clear();
        }
        noting.was_there.insert(name.0, was_there);
        // All of a new object is new, so one note stands for all its keys.
        let name = match &name.1 {
            Some(key) if was_there && key.len() <= KEY_BYTES_MAX => name,
            _ => &whole,
        };
        if name.1.is_some() && self.journal().get(&key_of(edge, &whole))?.is_some() {
            return Ok(None);
        }
        let counts = was_there && name.1.is_none()
            || self.may_show(name, high)?
            || was_there && self.may_show(name, edge)?;
        Ok(Some((key_of(edge, name), counts.then(Vec::new))))
    }

    /// Whether anything is visible below a name. True also where that takes long to find out.
    fn may_show(&self, (id, key): &ChangedName, epoch: Epoch) -> Result<bool, Error> {
        self.view(|view| {
            let Some(object) = keys::find_object(view.heap, view.objects, *id)? else { return Ok(false) };
            let (scratch, walk) = (&mut *self.0.scratch.borrow_mut(), &mut Walk::default());
            let Some(key) = key else {
                return Ok(view.object_is_visible(object, *id, epoch, scratch, walk)? != Seen::Invisible);
            };
            let record: &ObjectRecord = memory::read(view.heap, object)?;
            let class = Keys { order: id.dkey_order(), seed: view.seed };
            let Some(key) = tree::get(view.heap, class, record.root, &class.of(key))? else {
                return Ok(false);
            };
            let hidden = keys::punched_at(view.heap, record.punches, epoch)?;
            Ok(view.key_is_visible(key, *id, hidden, epoch, scratch, walk)? != Seen::Invisible)
        })
    }
}
