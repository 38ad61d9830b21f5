//! Small writes leave the heap: after aggregation, runs of small extents move to the block tier.
//!
//! Aggregation notes the *windows* of arrays in which it has kept an extent in the arena. For each window the runs are listed, written in one
//! piece, listed again, and replaced if their bytes are the same. [`crate::extents::gather`] says what a run is.
//!
//! # Invariants
//!
//! * The bytes are durable on the block tier before one transaction gives up the old extents.
//! * The backlog is only a hint, and volatile. A window that it has lost is noted again when its next change is aggregated.
//! * Gathering never makes the block tier short of space.

use std::{collections::BTreeSet, ops::Bound};

use daos_types::{Epoch, EpochRange, ObjectId};
use daos_umem::Heap;
use daos_xstream::{Bug, Env};
use uuid::Uuid;

use super::Container;
use crate::{
    ARRAY_BYTES_MAX, Error, Pool,
    editor::Editor,
    extents::{Holder, gather::Runs},
    keys, memory,
    past::Past,
    records::{ContainerRecord, Extent, KeyRecord, Keys, Kind, ObjectRecord, key_of, object_id},
    tree,
};

/// Arrays that end before this stay in the heap, and so does a window with fewer bytes there.
const BYTES_MIN: u64 = 32 << 10;
/// The length of a window, as a multiple of that.
const WINDOW_FACTOR: u64 = 8;
/// Memory of the backlog: enough for the windows of 4 GiB.
const BACKLOG_BYTES_MAX: usize = 16_384 * size_of::<Window>();
/// This part of the block tier is left to applications. With less than an eighth free, history would have to go.
const SPARED_PART: u64 = 7;

/// A window of an array in one aggregated range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Window {
    container: Uuid,
    object: ObjectId,
    /// Dkey and akey of a document's array.
    keys: Option<(Vec<u8>, Vec<u8>)>,
    /// The first epoch of the range. Its end moves on with every aggregation.
    low: Epoch,
    start: u64,
}

impl Window {
    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.keys.as_ref().map_or(0, |(dkey, akey)| dkey.len() + akey.len())
    }

    /// What has its array now, in the container whose record lies at `container`.
    fn holder(&self, heap: &Heap, container: u64, seed: u64) -> Result<Option<Holder>, Error> {
        let objects = memory::read::<ContainerRecord>(heap, container)?.objects;
        let Some(object) = keys::find_object(heap, objects, self.object)? else { return Ok(None) };
        let Some((dkey, akey)) = &self.keys else { return Ok(Some(Holder::Object(object))) };
        let find = |order, root, key: &[u8]| {
            let class = Keys { order, seed };
            tree::get(heap, class, root, &class.of(key))
        };
        let dkeys = memory::read::<ObjectRecord>(heap, object)?.root;
        let Some(dkey) = find(self.object.dkey_order(), dkeys, dkey)? else { return Ok(None) };
        let akeys: u64 = *memory::read(heap, keys::akeys_place(heap, dkey)?)?;
        let Some(akey) = find(self.object.akey_order(), akeys, akey)? else { return Ok(None) };
        Ok((memory::read::<KeyRecord>(heap, akey)?.kind() == Kind::Array).then_some(Holder::Akey(akey)))
    }
}

/// The windows of a pool that may have runs.
pub(crate) struct Backlog {
    windows: BTreeSet<Window>,
    memory_bytes: usize,
    bytes_min: u64,
}

impl Default for Backlog {
    fn default() -> Self {
        Self { windows: BTreeSet::new(), memory_bytes: 0, bytes_min: BYTES_MIN }
    }
}

impl Backlog {
    fn insert(&mut self, window: Window) {
        let memory_bytes = self.memory_bytes + window.memory_bytes();
        if memory_bytes <= BACKLOG_BYTES_MAX && self.windows.insert(window) {
            self.memory_bytes = memory_bytes;
        }
    }

    fn take_after(&mut self, last: Option<&Window>) -> Option<Window> {
        let after = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let window = self.windows.range(after).next()?.clone();
        self.windows.remove(&window);
        self.memory_bytes -= window.memory_bytes();
        Some(window)
    }

    /// Notes that the aggregation of `range` keeps an extent in the arena.
    pub fn note(
        editor: &mut Editor<'_, '_>,
        holder: Holder,
        extent: &Extent,
        range: EpochRange,
    ) -> Result<(), Error> {
        let (heap, bytes_min) = (editor.heap(), editor.cache.backlog.bytes_min);
        if extent.end < bytes_min {
            return Ok(());
        }
        let (object, keys) = match holder {
            Holder::Object(object) => (object, None),
            Holder::Akey(akey) => {
                let dkey = editor.read::<KeyRecord>(akey)?.parent;
                let keys = (key_of(heap, dkey)?.into(), key_of(heap, akey)?.into());
                (keys::object_of_key(heap, akey)?, Some(keys))
            }
        };
        let window = Window {
            container: Uuid::from_bytes(editor.read::<ContainerRecord>(editor.container)?.uuid),
            object: object_id(editor.read(object)?, object)?,
            keys,
            low: range.low,
            start: extent.start - extent.start % (bytes_min * WINDOW_FACTOR),
        };
        editor.cache.backlog.insert(window);
        Ok(())
    }
}

/// What has become of a window.
enum Outcome {
    /// It has nothing to move.
    Done,
    /// So many bytes have moved. There may be more.
    Moved(u64),
    /// It has changed while its runs were written.
    Changed,
}

impl<E: Env> Pool<E> {
    /// Moves runs of small extents from the heap to the block tier, where aggregation has left some since the last call. Returns how many
    /// bytes have moved. No reader can tell, except by the epochs of pieces, as after aggregation.
    ///
    /// Where space is short, the work waits for a later call. Damaged extents stay where they are. An error means that media failed.
    pub async fn gather(&self) -> Result<u64, Error> {
        let backlog = || std::cell::RefMut::map(self.0.cache.borrow_mut(), |cache| &mut cache.backlog);
        if self.0.blocks.is_none() {
            *backlog() = Backlog::default();
        }
        let (mut moved, mut last) = (0, None);
        loop {
            let Some(window) = backlog().take_after(last.as_ref()) else { return Ok(moved) };
            loop {
                match self.gather_window(&window).await {
                    Ok(Outcome::Moved(bytes)) => {
                        moved += bytes;
                        continue;
                    }
                    Ok(Outcome::Done) | Err(Error::NotFound(_) | Error::TooLarge) => {}
                    // The scrubber reports it.
                    Err(Error::BadChecksum { .. } | Error::Corrupt { .. }) => {}
                    Ok(Outcome::Changed) | Err(Error::LogFull) => backlog().insert(window.clone()),
                    Err(error) => {
                        backlog().insert(window);
                        return if matches!(error, Error::NoSpace(_)) { Ok(moved) } else { Err(error) };
                    }
                }
                break;
            }
            last = Some(window);
        }
    }

    /// Makes [`gather`](Self::gather) take runs from so many bytes on: at least one, and no more than by default. For simulators, whose arrays
    /// are short.
    pub fn set_gather_bytes_min(&self, bytes: u64) {
        self.0.cache.borrow_mut().backlog.bytes_min = bytes.clamp(1, BYTES_MIN);
    }

    async fn gather_window(&self, window: &Window) -> Result<Outcome, Error> {
        self.between_slices().await?;
        let usage = self.paged(|| self.usage()).await?;
        let bytes = if usage.shared_bytes > 0 { usage.shared_bytes } else { usage.block_bytes };
        let room = usage.block_bytes_free.saturating_sub(bytes / SPARED_PART);
        if room == 0 {
            return Err(Error::NoSpace("block tier"));
        }
        let container = self.paged(|| self.container_open(window.container)).await?;
        container.gather(window, room).await
    }
}

impl<E: Env> Container<E> {
    /// Moves the runs of a window, if they fit into `room` bytes.
    async fn gather(&self, window: &Window, room: u64) -> Result<Outcome, Error> {
        let pool = self.pool();
        let bytes_min = pool.0.cache.borrow().backlog.bytes_min;
        let list = || self.view(|view| self.runs_of(view.heap, window, bytes_min));
        let Some(buffer) = pool.paged_cold(list).await?.map(|(_, runs)| runs.to_buffer()) else {
            return Ok(Outcome::Done);
        };
        if buffer.len() as u64 > room {
            return Err(Error::NoSpace("block tier"));
        }
        let (written, stored) =
            pool.store_checked(buffer, (0, 0), Box::default(), crate::blocks::Due::Now).await;
        let stored = stored?;
        pool.log_space().await?;
        let is_hasty = pool.env().planted(Bug::HastyGathering);
        let swap = |editor: &mut Editor<'_, '_>| {
            let listed = self.runs_of(editor.heap(), window, bytes_min)?;
            let Some((holder, runs)) = listed.filter(|(_, runs)| runs.are_in(&written) || is_hasty) else {
                return Ok(Outcome::Changed);
            };
            runs.replace(editor, holder, stored.position)?;
            editor.publish(&stored)?;
            Ok(Outcome::Moved(runs.data_bytes()))
        };
        let (outcome, _) = pool.paged(|| self.check().and_then(|()| self.edit_reserved(swap))).await?;
        if let (Outcome::Moved(_), Ok(tier)) = (&outcome, pool.far_tier()) {
            tier.note_gathered(window.object);
        }
        Ok(outcome)
    }

    fn runs_of(&self, heap: &Heap, window: &Window, bytes_min: u64) -> Result<Option<(Holder, Runs)>, Error> {
        let Some(holder) = window.holder(heap, self.0.record, self.pool().0.seed)? else { return Ok(None) };
        // Only the end of this range can be read, whatever has been aggregated since the window was noted.
        let epochs =
            Past::read(heap, self.0.record)?.widened(EpochRange { low: window.low, high: window.low });
        let range = window.start..(window.start + bytes_min * WINDOW_FACTOR).min(ARRAY_BYTES_MAX);
        let runs = Runs::list(heap, holder, (range, epochs), bytes_min, &mut self.0.scratch.borrow_mut())?;
        Ok(runs.map(|runs| (holder, runs)))
    }
}
