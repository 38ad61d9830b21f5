//! Frees the blocks of large arrays of the past, and keeps all else of their time. See [`crate::extents::hollow`].
//!
//! # Invariants
//!
//! * One transaction hollows an extent, raises [`Container::whole_from`] above it, and gives the pool the format for both.
//! * A change is dealt with whole, so what a removal has hidden goes together.

use std::ops::Range;

use daos_types::{Epoch, ObjectId, ObjectType};
use daos_xstream::{Defect, Env};

use super::{
    Container,
    census::Counted,
    hiding::{Scope, Stretch, Walked},
    view_of,
};
use crate::{
    ARRAY_BYTES_MAX, EndSearch, Error,
    editor::Editor,
    epochs::SliceSize,
    extents::{self, Windows, hollow},
    memory,
    past::Past,
    records::{AGED, Extent, POOL_VERSION_HOLLOW, STORED},
    space::raise_version,
};

/// Extents are hollowed although a snapshot shows them.
pub const HOLLOWED_SNAPSHOT: Defect = Defect::Named("hollowed-snapshot");
/// A hollow extent reads as zeros.
pub const HOLLOW_AS_HOLE: Defect = Defect::Named("hollow-as-hole");

/// Which hidden extents are hollowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hollowed {
    /// Those of arrays that were longer than this.
    pub beyond_bytes: u64,
    /// Also those that are older than the container's history.
    pub takes_aged: bool,
}

/// The block and the epoch of an extent.
type Key = (u64, u64);

impl<E: Env> Container<E> {
    /// No state from this epoch on has lost data by [`hollow`](Self::hollow), and neither has a snapshot that it knew of.
    pub fn whole_from(&self) -> Result<Epoch, Error> {
        self.view(|view| Ok(Past::read(view.heap, self.0.record)?.whole_from))
    }

    /// Frees the blocks of the extents of array objects that some changes have hidden wholly, and that no snapshot shows.
    /// Their bytes cannot be read any more. The caller picks epochs that it could aggregate.
    pub async fn hollow(&self, mut stretch: Stretch<'_>, which: Hollowed) -> Result<Walked, Error> {
        if self.pool().env().has_defect(HOLLOWED_SNAPSHOT) {
            stretch.snapshots = &[];
        }
        let mut changes = self.changes_of(stretch).await?;
        while let Some((epoch, scope)) = changes.next().await? {
            let (object, range) = match scope {
                Scope::Object(object) if object.object_type() == ObjectType::Array => {
                    (object, 0..ARRAY_BYTES_MAX)
                }
                Scope::Bytes { object, keys: None, range, .. } => (object, range),
                _ => continue,
            };
            changes.bytes += self.hollow_below(object, range, stretch.before(epoch), which).await?;
        }
        Ok(changes.walked())
    }

    /// Hollows what showed in a range right before a change, and no longer does.
    async fn hollow_below(
        &self,
        object: ObjectId,
        range: Range<u64>,
        before: Counted,
        which: Hollowed,
    ) -> Result<u64, Error> {
        let (mut windows, mut is_large, mut freed) = (Windows::new(range), false, 0);
        let next = |windows: &mut Windows| self.next_dead(object, windows, before, which);
        while let Some(dead) = self.walk_step(&mut windows, next).await? {
            if !dead.is_empty() && !is_large {
                if self.end_at(object, before.at).await? <= which.beyond_bytes {
                    break;
                }
                is_large = true;
            }
            let mut rest = &dead[..];
            while !rest.is_empty() {
                let slice = |editor: &mut Editor<'_, '_>, size: SliceSize| {
                    let count = rest.len().min(size.entries);
                    Ok((count, self.hollow_slice(editor, object, &rest[..count], before.at.next())?))
                };
                let ((count, bytes), _) = self.next_slice(slice).await?;
                (rest, freed) = (&rest[count..], freed + bytes);
            }
        }
        Ok(freed)
    }

    /// The dead extents of the next window; `None` at the end.
    fn next_dead(
        &self,
        object: ObjectId,
        windows: &mut Windows,
        before: Counted,
        which: Hollowed,
    ) -> Result<Option<Vec<Key>>, Error> {
        self.view(|view| {
            let (Some(head), hidden) = view.array(object, None, before.at)? else { return Ok(None) };
            let scratch = &mut *self.0.scratch.borrow_mut();
            if windows.next(view.heap, head, (hidden.max(before.since.0), before.at.0), scratch)?.is_none() {
                return Ok(None);
            }
            let mut places = Vec::from_iter(scratch.segments.iter().map(|segment| segment.extent));
            places.dedup();
            let (epoch, mut dead) = (before.at.next(), Vec::new());
            let epochs = (view.array(object, None, epoch)?.1, epoch.0);
            for place in places.into_iter().filter(|place| *place != 0) {
                let extent: &Extent = memory::read(view.heap, place)?;
                let is_wanted = extent.flags & STORED != 0 && (which.takes_aged || extent.flags & AGED == 0);
                if is_wanted && hollow::is_dead(view.heap, head, place, epochs, scratch)? {
                    dead.push((extents::block_of(extent.start, extent.end), extent.epoch));
                }
            }
            Ok(Some(dead))
        })
    }

    async fn end_at(&self, object: ObjectId, epoch: Epoch) -> Result<u64, Error> {
        let mut search = EndSearch::default();
        loop {
            let step = |search: &mut EndSearch| self.array_end(object, None, epoch, search);
            if let Some(end) = self.walk_step(&mut search, step).await? {
                return Ok(end);
            }
            self.pool().between_slices().await?;
        }
    }

    /// Hollows those of some extents that are still dead at `epoch`. Returns their bytes.
    fn hollow_slice(
        &self,
        editor: &mut Editor<'_, '_>,
        object: ObjectId,
        keys: &[Key],
        epoch: Epoch,
    ) -> Result<u64, Error> {
        let (pool, scratch, mut freed) = (&self.pool().0, &mut *self.0.scratch.borrow_mut(), 0);
        let view = view_of(editor.heap(), self.0.record, pool.seed, &pool.pins)?;
        let (Some(&head), hidden) = view.array(object, None, epoch)? else { return Ok(0) };
        for &(block, written) in keys {
            if let Some(place) = extents::get(editor.heap(), head.extents, &extents::key_of(block, written))?
                && hollow::is_dead(editor.heap(), &head, place, (hidden, epoch.0), scratch)?
            {
                freed += hollow::hollow(editor, place)?;
            }
        }
        let mut past = Past::read(editor.heap(), editor.container)?;
        if freed > 0 && past.whole_from < epoch {
            past.whole_from = epoch;
            past.write(editor)?;
            raise_version(editor.tx, POOL_VERSION_HOLLOW)?;
        }
        Ok(freed)
    }
}
