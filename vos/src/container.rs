//! A container: objects, and their history.

mod batch;
mod census;
mod changed;
mod gathering;
mod hiding;
mod history;
mod hollowing;
mod journal;

use std::{
    cell::{Cell, RefCell},
    mem::offset_of,
    ops::{ControlFlow, Range},
    rc::Rc,
};

use daos_types::{Epoch, EpochRange, ObjectId, Writer};
use daos_umem::{Heap, Sealed};
use daos_xstream::Env;
use uuid::Uuid;

use crate::{
    Anchor, Change, Conflict, ContainerUsage, Error, Fetched, Piece, Pool, Punch, RecordedExtent, Update,
    ValueRef,
    blocks::{Pins, Reservation},
    editor::Editor,
    error::from_heap,
    extents::{EndSearch, Scratch},
    memory,
    past::Past,
    read::{FetchRequest, View, objects_place},
    records::{ContainerRecord, Counts},
    write::{self, Terms},
};
pub use batch::Batch;
pub use census::Census;
pub(crate) use gathering::Backlog;
pub use hiding::{Stretch, Walked};
pub use hollowing::{HOLLOW_AS_HOLE, HOLLOWED_SNAPSHOT, Hollowed};
pub(crate) use journal::Journal;

/// Dkey and akey of a document's array; `None` for an array object.
pub type ArrayKeys<'a> = Option<(&'a [u8], &'a [u8])>;

/// A container. A handle: clones share it.
///
/// Everything here is synchronous on memory: a change is visible when the call returns, and durable when
/// [`Pool::persisted`] has confirmed the position it returned. A visitor that is handed borrowed data must not call back
/// into the pool to change it (that panics); reading is fine.
pub struct Container<E: Env>(Rc<Inner<E>>);

struct Inner<E: Env> {
    pool: Pool<E>,
    uuid: Uuid,
    record: u64,
    /// Value of the pool's generation when `record` was last known to be there, and `aggregated_to` to be right.
    generation: Cell<u64>,
    /// The newest epoch that aggregation has come to. States before it may be gone.
    aggregated_to: Cell<Epoch>,
    scratch: RefCell<Scratch>,
}

impl<E: Env> Clone for Container<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<E: Env> Container<E> {
    /// The container whose record lies at `record`.
    pub(crate) fn new(pool: Pool<E>, uuid: Uuid, record: u64) -> Result<Self, Error> {
        let container = Self::to_destroy(pool, uuid, record);
        container.0.aggregated_to.set(Past::read(&container.0.pool.0.store.heap(), record)?.aggregated_to());
        Ok(container)
    }

    /// A handle that knows nothing of the container's past, which may be damaged.
    pub(crate) fn to_destroy(pool: Pool<E>, uuid: Uuid, record: u64) -> Self {
        let (generation, aggregated_to) = (Cell::new(pool.0.generation.get()), Cell::new(Epoch::ZERO));
        Self(Rc::new(Inner { pool, uuid, record, generation, aggregated_to, scratch: RefCell::default() }))
    }

    /// Identifies it.
    pub fn uuid(&self) -> Uuid {
        self.0.uuid
    }

    /// The pool it is in.
    pub fn pool(&self) -> &Pool<E> {
        &self.0.pool
    }

    /// Refuses a handle of a container that was destroyed.
    #[inline]
    fn check(&self) -> Result<(), Error> {
        if self.0.generation.get() == self.0.pool.0.generation.get() { Ok(()) } else { self.look_again() }
    }

    /// Some container was destroyed or aggregated since: sees whether it was this one.
    #[cold]
    fn look_again(&self) -> Result<(), Error> {
        let pool = &self.0.pool.0;
        let heap = pool.store.heap();
        let found = self.0.pool.find_container(&heap, self.0.uuid)?;
        // Another may have been made with the same UUID.
        if found != Some(self.0.record)
            || memory::read::<ContainerRecord>(&heap, self.0.record)?.destroying != 0
        {
            return Err(Error::NotFound("container"));
        }
        self.0.pool.check_usable(self.0.record)?;
        self.0.aggregated_to.set(Past::read(&heap, self.0.record)?.aggregated_to());
        self.0.generation.set(pool.generation.get());
        Ok(())
    }

    /// Makes one atomic change of one object at `epoch`.
    pub fn update(
        &self,
        object: ObjectId,
        epoch: Epoch,
        writer: Writer,
        conflict: Conflict,
        update: &Update<'_>,
    ) -> Result<Sealed, Error> {
        self.check()?;
        let terms = Terms { epoch, writer, conflict };
        self.edit(|editor| write::update(editor, object, terms, update)).map(|((), sealed)| sealed)
    }

    /// Makes a negative entry at `epoch`.
    pub fn punch(
        &self,
        object: ObjectId,
        epoch: Epoch,
        writer: Writer,
        conflict: Conflict,
        punch: &Punch<'_>,
    ) -> Result<Sealed, Error> {
        self.check()?;
        let terms = Terms { epoch, writer, conflict };
        self.edit_reserved(|editor| write::punch(editor, object, terms, punch)).map(|((), sealed)| sealed)
    }

    /// Sets the upper layer's metadata of an object that exists: at most 64 bytes, not versioned, gone with the object.
    pub fn set_metadata(&self, object: ObjectId, bytes: &[u8]) -> Result<Sealed, Error> {
        self.check()?;
        self.edit(|editor| write::set_metadata(editor, object, bytes)).map(|((), sealed)| sealed)
    }

    /// Makes several changes, of any objects, in one transaction: all of them, or (if `change` or one of them fails) none.
    pub fn transaction<R, X: From<Error>>(
        &self,
        change: impl FnOnce(&mut Batch<'_, '_, '_>) -> Result<R, X>,
    ) -> Result<(R, Sealed), X> {
        self.batch(false, change)
    }

    /// As [`transaction`](Self::transaction), for changes without which nothing can be given back, such as removals: they may
    /// use the heap's reserve.
    pub fn reserved_transaction<R, X: From<Error>>(
        &self,
        change: impl FnOnce(&mut Batch<'_, '_, '_>) -> Result<R, X>,
    ) -> Result<(R, Sealed), X> {
        self.batch(true, change)
    }

    fn batch<R, X: From<Error>>(
        &self,
        reserved: bool,
        change: impl FnOnce(&mut Batch<'_, '_, '_>) -> Result<R, X>,
    ) -> Result<(R, Sealed), X> {
        self.check()?;
        let mut failure = None;
        let (scratch, pins) = (&self.0.scratch, &self.0.pool.0.pins);
        let result = self.edit(|editor| {
            if reserved {
                editor.tx.use_reserve();
            }
            let mut batch = Batch { editor, scratch, pins, failed: false };
            let done = change(&mut batch).map_err(|error| {
                failure = Some(error);
                Error::Invalid("the transaction was abandoned")
            })?;
            if batch.failed {
                return Err(Error::Invalid(
                    "a change of the transaction has failed, so none of them is made",
                ));
            }
            Ok(done)
        });
        result.map_err(|error| failure.take().unwrap_or_else(|| error.into()))
    }

    /// As [`edit`](Self::edit), for changes that give space back in the end: they may use the heap's reserve.
    fn edit_reserved<R>(
        &self,
        change: impl FnOnce(&mut Editor<'_, '_>) -> Result<R, Error>,
    ) -> Result<(R, Sealed), Error> {
        self.edit(|editor| {
            editor.tx.use_reserve();
            change(editor)
        })
    }

    /// One transaction of the heap over this container: undone if `change` fails.
    pub(crate) fn edit<R>(
        &self,
        change: impl FnOnce(&mut Editor<'_, '_>) -> Result<R, Error>,
    ) -> Result<(R, Sealed), Error> {
        let pool = &self.0.pool.0;
        let mut heap = self.0.pool.heap_to_change()?;
        let mut cache = pool.cache.borrow_mut();
        let space = pool.blocks.as_ref().map(|blocks| blocks.space.borrow());
        let mut tx = heap.begin();
        let container = (self.0.record, self.0.aggregated_to.get());
        let mut editor = Editor::new(&mut tx, container, pool.seed, &mut cache, space.as_deref());
        let result = change(&mut editor).and_then(|result| editor.finish().map(|()| result));
        let (published, freed) = (std::mem::take(&mut editor.published), std::mem::take(&mut editor.freed));
        drop(editor);
        let sealed = result.and_then(|result| tx.seal().map(|sealed| (result, sealed)).map_err(from_heap));
        drop(space);
        match &sealed {
            Ok((_, sealed)) => {
                published.iter().for_each(Reservation::published);
                if let (false, Some(blocks)) = (freed.is_empty(), &pool.blocks) {
                    let mut space = blocks.space.borrow_mut();
                    freed.into_iter().for_each(|freed| space.settle(freed, *sealed));
                }
            }
            // The group that it remembers may have been made by what was undone.
            Err(_) => cache.group = None,
        }
        drop(heap);
        sealed.map_err(|error| self.0.pool.name_full_space(error))
    }

    /// The offset of its record, unless it is destroyed.
    pub(crate) fn checked_record(&self) -> Result<u64, Error> {
        self.check().map(|()| self.0.record)
    }

    /// The container as a reader sees it.
    #[inline]
    fn view<R>(&self, read: impl FnOnce(View<'_>) -> Result<R, Error>) -> Result<R, Error> {
        self.check()?;
        let pool = &self.0.pool.0;
        let heap = pool.store.heap();
        read(view_of(&heap, self.0.record, pool.seed, &pool.pins)?)
    }

    /// As [`view`](Self::view), for a reader of the state at `epoch`.
    #[inline]
    fn view_at<R>(&self, epoch: Epoch, read: impl FnOnce(View<'_>) -> Result<R, Error>) -> Result<R, Error> {
        self.view(|view| {
            if epoch < self.0.aggregated_to.get() {
                Past::read(view.heap, self.0.record)?.check_read(epoch)?;
            }
            read(view)
        })
    }

    /// Fetches a single value: the newest change at or before `epoch`.
    #[inline]
    pub fn fetch<R>(
        &self,
        request: &FetchRequest<'_>,
        epoch: Epoch,
        visit: impl FnOnce(Fetched<ValueRef<'_>>) -> R,
    ) -> Result<R, Error> {
        self.view_at(epoch, |view| view.fetch(request, epoch).map(visit))
    }

    /// Reads `range` of an array as it is at `epoch`. The pieces cover it exactly, in order.
    pub fn fetch_array(
        &self,
        object: ObjectId,
        keys: ArrayKeys<'_>,
        range: Range<u64>,
        epoch: Epoch,
        mut visit: impl FnMut(Piece<'_>),
    ) -> Result<(), Error> {
        self.view_at(epoch, |view| {
            let mut scratch = self.0.scratch.borrow_mut();
            view.fetch_array(object, keys, range, epoch, &mut scratch, &mut |piece| {
                visit(piece);
                Ok(())
            })
        })
    }

    /// The same, until `visit` breaks. The cost follows the pieces that are visited, and not the extents of the whole range.
    /// Where a range has very many extents, one of them may come in two pieces.
    pub fn fetch_array_front(
        &self,
        object: ObjectId,
        keys: ArrayKeys<'_>,
        range: Range<u64>,
        epoch: Epoch,
        mut visit: impl FnMut(Piece<'_>) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        self.view_at(epoch, |view| {
            view.fetch_array_front(object, keys, range, epoch, &mut self.0.scratch.borrow_mut(), &mut visit)
        })
    }

    /// The end of the last byte of data of an array at `epoch`; 0 if there is none. `None` where very many extents are removed: the call
    /// has looked at as many as fit into a slice of time, and the next one goes on with the same search. What is written or discarded at
    /// or before that epoch between two calls, above the place that they have come to, is not seen: an array whose data moves up
    /// meanwhile may be found empty. In a committed epoch nothing changes.
    pub fn array_end(
        &self,
        object: ObjectId,
        keys: ArrayKeys<'_>,
        epoch: Epoch,
        search: &mut EndSearch,
    ) -> Result<Option<u64>, Error> {
        self.view_at(epoch, |view| {
            view.array_end(object, keys, epoch, search, &mut self.0.scratch.borrow_mut())
        })
    }

    /// The epoch of an object's newest change, even if that was discarded; 0 if nothing is left of the object.
    pub fn newest_change(&self, object: ObjectId) -> Result<Epoch, Error> {
        self.view(|view| view.newest_change(object))
    }

    /// The upper layer's metadata of an object.
    pub fn metadata<R>(&self, object: ObjectId, visit: impl FnOnce(&[u8]) -> R) -> Result<R, Error> {
        self.view(|view| view.metadata(object).map(visit))
    }

    /// Lists up to `limit` objects with something visible at `epoch`, after `anchor`. As of all listings here: there may be
    /// fewer, and none at all, where much is invisible at that epoch; only [`Anchor::at_end`] tells the end.
    pub fn enumerate_objects(
        &self,
        epoch: Epoch,
        anchor: &mut Anchor,
        limit: usize,
        mut visit: impl FnMut(ObjectId),
    ) -> Result<(), Error> {
        self.view_at(epoch, |view| {
            let mut scratch = self.0.scratch.borrow_mut();
            view.objects(epoch, anchor, limit, &mut scratch, &mut |id| visit(id))
        })
    }

    /// Lists up to `limit` keys of a KV, or dkeys of a document, with something visible at `epoch`, after `anchor`; in the
    /// order of the object's type.
    pub fn enumerate_keys(
        &self,
        object: ObjectId,
        epoch: Epoch,
        anchor: &mut Anchor,
        limit: usize,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<(), Error> {
        self.view_at(epoch, |view| {
            let mut scratch = self.0.scratch.borrow_mut();
            view.keys(object, None, epoch, anchor, limit, &mut scratch, &mut |key| visit(key))
        })
    }

    /// Lists up to `limit` akeys of a dkey with something visible at `epoch`, after `anchor`.
    pub fn enumerate_akeys(
        &self,
        object: ObjectId,
        dkey: &[u8],
        epoch: Epoch,
        anchor: &mut Anchor,
        limit: usize,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<(), Error> {
        self.view_at(epoch, |view| {
            let mut scratch = self.0.scratch.borrow_mut();
            view.keys(object, Some(dkey), epoch, anchor, limit, &mut scratch, &mut |key| visit(key))
        })
    }

    /// Lists up to `limit` dkeys of a document, or `only` one, that were punched up to `epoch`. Each comes with the epochs of its
    /// last 16 punches, newest first. Punches before which no state can be read any more are left out.
    pub fn enumerate_punches(
        &self,
        (object, only): (ObjectId, Option<&[u8]>),
        epoch: Epoch,
        anchor: &mut Anchor,
        limit: usize,
        mut visit: impl FnMut(&[u8], &[Epoch]),
    ) -> Result<(), Error> {
        self.view(|view| {
            let epochs = EpochRange { low: self.0.aggregated_to.get().next(), high: epoch };
            view.punches((object, only), epochs, anchor, limit, &mut visit)
        })
    }

    /// Lists up to `limit` extents of an array that were recorded in `epochs` and meet `range`, after `anchor`. The order
    /// is that of the tree of extents, not of offsets.
    pub fn enumerate_extents(
        &self,
        object: ObjectId,
        keys: ArrayKeys<'_>,
        range: Range<u64>,
        epochs: EpochRange,
        anchor: &mut Anchor,
        limit: usize,
        mut visit: impl FnMut(RecordedExtent<'_>),
    ) -> Result<(), Error> {
        self.view_at(epochs.high, |view| {
            view.extents(object, keys, (range, epochs), anchor, limit, &mut |extent| visit(extent))
        })
    }

    /// Lists up to `limit` changes made in `epochs`, oldest epoch first, after `anchor`. [`Error::EpochGone`] if one of these epochs was
    /// aggregated: its changes are not known any more.
    pub fn changes(
        &self,
        epochs: EpochRange,
        anchor: &mut Anchor,
        limit: usize,
        mut visit: impl FnMut(Change<'_>),
    ) -> Result<(), Error> {
        self.view(|view| {
            if epochs.low <= self.0.aggregated_to.get() {
                Past::read(view.heap, self.0.record)?.check_changes(epochs)?;
            }
            let by_epoch = self.0.record + offset_of!(ContainerRecord, by_epoch) as u64;
            let by_epoch: u64 = *memory::read(view.heap, by_epoch)?;
            view.changes(by_epoch, epochs, anchor, limit, &mut |change| visit(change))
        })
    }

    /// What the container holds.
    pub fn usage(&self) -> Result<ContainerUsage, Error> {
        self.view(|view| {
            let record: &ContainerRecord = memory::read(view.heap, self.0.record)?;
            let Counts { objects, records, data_bytes } = record.counts;
            Ok(ContainerUsage { objects, records, data_bytes })
        })
    }
}

#[inline]
fn view_of<'h>(heap: &'h Heap, record: u64, seed: u64, pins: &'h Rc<Pins>) -> Result<View<'h>, Error> {
    Ok(View { heap, objects: *memory::read(heap, objects_place(record))?, seed, pins })
}
