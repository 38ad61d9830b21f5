//! Extents move between the block tier and the far tier, while they are used.
//!
//! # Invariants
//!
//! * Only the position of an extent changes. No reader of any epoch can tell.
//! * An extent that has changed since it was listed stays where it is.

use std::ops::ControlFlow;

use daos_types::{Checksum, ObjectClass, ObjectId, ObjectType};
use daos_umem::Heap;
use daos_xstream::{Env, IoBuffer};

use super::{FarBlocks, FarPlace, regions};
use crate::{
    BlockRef, Container, Error,
    editor::Editor,
    extents, memory,
    records::{
        ArrayHead, ContainerRecord, EXTENT_BYTES, Extent, Extents, ObjectRecord, Objects, STORED, object_id,
        object_tail,
    },
    tree::{self, Bound, KeyClass, Probe},
};

/// Extents that one call looks at.
const SLICE_EXTENTS: usize = 256;

/// An extent of an array whose bytes are not in the arena. While this lives they stay where they are.
pub struct Movable {
    object: ObjectId,
    /// Its key in the tree, or that of a view of it.
    key: u128,
    position: u64,
    /// All its bytes.
    pub bytes: BlockRef,
}

/// How far the extents of an array are listed.
#[derive(Clone, Copy, Debug, Default)]
pub struct MoveAnchor {
    after: Option<u128>,
    /// All are.
    pub is_at_end: bool,
}

/// The tree of an array's extents.
fn extents_of(heap: &Heap, container: u64, object: ObjectId) -> Result<Option<u64>, Error> {
    assert_eq!(object.object_type(), ObjectType::Array, "only arrays move");
    let objects = memory::read::<ContainerRecord>(heap, container)?.objects;
    let Some(record) = tree::get(heap, Objects, objects, &Objects::of(object, &object_tail(object)))? else {
        return Ok(None);
    };
    match memory::read::<ObjectRecord>(heap, record)?.root {
        0 => Ok(None),
        head => Ok(Some(memory::read::<ArrayHead>(heap, head)?.extents)),
    }
}

/// The offset of the extent that has the data of the one at `place`, that extent, and its position; `None` if it has none.
fn stored_owner(heap: &Heap, place: u64) -> Result<Option<(u64, Extent, u64)>, Error> {
    let place = extents::owner_of(heap, place)?;
    let owner: Extent = *memory::read(heap, place)?;
    (owner.flags & STORED != 0 && !extents::hollow::is_hollow(heap, place)?)
        .then(|| Ok((place, owner, extents::stored_position(heap, place)?)))
        .transpose()
}

/// Gives an extent another position, and frees the old one. Returns whether it was still there.
fn repoint(editor: &mut Editor<'_, '_>, extent: &Movable, position: u64) -> Result<bool, Error> {
    let (heap, old) = (editor.heap(), (extent.position, extent.bytes.len()));
    let Some(root) = extents_of(heap, editor.container, extent.object)? else { return Ok(false) };
    let Some(place) = tree::get(heap, Extents, root, &Probe::number(extent.key))? else { return Ok(false) };
    // Its blocks are pinned, so no other data has this position.
    let same = stored_owner(heap, place)?.filter(|(_, owner, at)| (*at, owner.end - owner.start) == old);
    let Some((place, ..)) = same else { return Ok(false) };
    editor.write(place + EXTENT_BYTES, &position)?;
    editor.freed_blocks.push(old);
    Ok(true)
}

impl<E: Env> Container<E> {
    /// The next array of a class that `is_wanted`. Objects of another class are passed by all at once.
    pub fn next_array(
        &self,
        mut after: Option<ObjectId>,
        is_wanted: impl Fn(ObjectClass) -> bool,
    ) -> Result<Option<ObjectId>, Error> {
        let record = self.checked_record()?;
        let heap = self.pool().0.store.heap();
        let objects = memory::read::<ContainerRecord>(&heap, record)?.objects;
        loop {
            let (tail, mut next) = (after.map(object_tail).unwrap_or_default(), None);
            let probe = after.map(|object| Objects::of(object, &tail));
            let _ = tree::scan(
                &heap,
                Objects,
                objects,
                probe.as_ref().map_or(Bound::First, Bound::After),
                &mut |place| {
                    next = Some(object_id(memory::read(&heap, place)?, place)?);
                    Ok(ControlFlow::Break(()))
                },
            )?;
            let is_other =
                |object: &ObjectId| object.object_type() != ObjectType::Array || !is_wanted(object.class());
            let Some(other) = next.filter(is_other) else { return Ok(next) };
            let last = ObjectId::from_parts(other.to_parts().0 | u64::from(u32::MAX), u64::MAX, u64::MAX);
            after = Some(last.expect("only bits of the caller differ"));
        }
    }

    /// Where the last extent of an array ends, of whatever epoch.
    pub fn recorded_end(&self, object: ObjectId) -> Result<u64, Error> {
        let record = self.checked_record()?;
        let heap = self.pool().0.store.heap();
        let root = extents_of(&heap, record, object)?;
        root.map_or(Ok(0), |root| Ok(tree::summary(&heap, Extents, root)?.end))
    }

    /// The next extents of an array, until they have `bytes` bytes. `is_wanted` is asked about their region; `None` is the block tier.
    pub fn movable(
        &self,
        object: ObjectId,
        anchor: &mut MoveAnchor,
        bytes: u64,
        is_wanted: impl Fn(Option<u64>) -> bool,
    ) -> Result<Vec<Movable>, Error> {
        let (record, pool) = (self.checked_record()?, &self.pool().0);
        let (heap, after) = (pool.store.heap(), anchor.after.map(Probe::number));
        let (mut found, mut seen, mut taken) = (Vec::<Movable>::new(), 0, 0);
        anchor.is_at_end = true;
        let Some(root) = extents_of(&heap, record, object)? else { return Ok(found) };
        let _ = tree::scan(
            &heap,
            Extents,
            root,
            after.as_ref().map_or(Bound::First, Bound::After),
            &mut |place| {
                if seen == SLICE_EXTENTS || taken >= bytes {
                    anchor.is_at_end = false;
                    return Ok(ControlFlow::Break(()));
                }
                let key = Extents.probe(&heap, place)?.prefix;
                (anchor.after, seen) = (Some(key), seen + 1);
                if let Some((place, owner, position)) = stored_owner(&heap, place)?
                    && is_wanted(FarPlace::of(position).map(|place| place.region))
                    && found.iter().all(|other| other.position != position)
                    && let Some((chunk_bytes, checksums)) = extents::recorded_checksums(&heap, place)?
                {
                    let (whole, length) = (owner.start..owner.end, owner.end - owner.start);
                    let chunks = (0..).map(|index| extents::chunk_range(&whole, chunk_bytes, index));
                    let chunks = checksums
                        .into_iter()
                        .zip(chunks)
                        .map(|(sum, chunk)| ((chunk.end - chunk.start) as u32, sum));
                    let bytes =
                        BlockRef::new((&pool.pins, heap.sealed()), (position, 0, length), chunks.collect());
                    found.push(Movable { object, key, position, bytes });
                    taken += length;
                }
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok(found)
    }

    /// Has an extent name far blocks, which hold its bytes from `offset` on. Returns whether it was still there.
    pub fn move_far(&self, extent: &Movable, to: &FarBlocks, offset: u64) -> Result<bool, Error> {
        self.checked_record()?;
        let place = FarPlace { offset: to.place.offset + offset, ..to.place };
        let moved = self.edit(|editor| {
            let is_moved = repoint(editor, extent, place.position())?;
            if is_moved {
                regions::mark(editor.tx, place, extent.bytes.len(), true)?;
            }
            Ok(is_moved)
        });
        Ok(moved?.0)
    }

    /// Writes the bytes of an extent to the block tier, and has it name those. Returns whether it was still there.
    pub async fn move_near(&self, extent: &Movable, bytes: IoBuffer) -> Result<bool, Error> {
        assert_eq!(bytes.len() as u64, extent.bytes.len(), "the bytes of this extent");
        let stored = self
            .pool()
            .store_checked(bytes, (0, 0), Box::<[Checksum]>::default(), crate::blocks::Due::Now)
            .await
            .1?;
        self.pool().log_space().await?;
        let swap = |editor: &mut Editor<'_, '_>| {
            let is_moved = repoint(editor, extent, stored.position)?;
            if is_moved {
                editor.publish(&stored)?;
            }
            Ok(is_moved)
        };
        Ok(self.pool().paged(|| self.checked_record().and_then(|_| self.edit(swap))).await?.0)
    }
}
