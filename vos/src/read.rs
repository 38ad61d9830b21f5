//! Reading at an epoch: single values, and arrays.
//!
//! # Cost of a single value
//!
//! Take 10^6 dkeys of one akey each (hashed, 64-byte values). Inner nodes come from the second-level cache. Then come
//! two misses that wait for each other:
//!
//! 1. the lines of the leaf, asked for together
//! 2. the block with dkey, akey, version and value (2.5 lines), asked for together

use std::{
    mem::offset_of,
    ops::{ControlFlow, Range},
    rc::Rc,
};

use daos_types::{Checksum, Epoch, ObjectId, ObjectType};
use daos_umem::Heap;

use crate::{
    ARRAY_BYTES_MAX, BlockRef, Data, Error, Fetched, Piece, PieceData, ValueRef,
    blocks::Pins,
    extents::{self, EndSearch, ExtentSource, Holder, Scratch},
    keys::{self, dkey_punches, punched_at},
    memory,
    records::{
        ArrayHead, Extent, KeyRecord, Keys, Kind, ObjectRecord, PUNCHED, STORED, Version, Versions, key_of,
    },
    tree, versions,
};

/// A container as a reader sees it.
#[derive(Clone, Copy)]
pub(crate) struct View<'h> {
    pub heap: &'h Heap,
    /// Root word of the tree of objects.
    pub objects: u64,
    pub seed: u64,
    pub pins: &'h Rc<Pins>,
}

/// Which single value to fetch.
#[derive(Clone, Copy, Debug)]
pub struct FetchRequest<'a> {
    /// The object.
    pub object: ObjectId,
    /// Distribution key, or the key of a KV.
    pub dkey: &'a [u8],
    /// Attribute key; `None` for a KV.
    pub akey: Option<&'a [u8]>,
}

impl<'h> View<'h> {
    #[inline]
    fn object(&self, id: ObjectId, wanted: ObjectType) -> Result<Option<u64>, Error> {
        if id.object_type() != wanted {
            return Err(Error::WrongType("the object is of another type than the request"));
        }
        keys::find_object(self.heap, self.objects, id)
    }

    fn class(&self, order: daos_types::KeyOrder) -> Keys {
        Keys { order, seed: self.seed }
    }

    /// The single value that `request` names.
    #[inline]
    pub fn fetch(&self, request: &FetchRequest<'_>, epoch: Epoch) -> Result<Fetched<ValueRef<'h>>, Error> {
        Ok(match self.version(request, epoch)? {
            Fetched::Value(place) => Fetched::Value(self.value(place, memory::read(self.heap, place)?)?),
            Fetched::Punched(epoch) => Fetched::Punched(epoch),
            Fetched::Miss => Fetched::Miss,
        })
    }

    /// Where the version lies that `request` names.
    #[inline]
    pub fn version(&self, request: &FetchRequest<'_>, epoch: Epoch) -> Result<Fetched<u64>, Error> {
        let wanted = if request.akey.is_some() { ObjectType::Document } else { ObjectType::KeyValue };
        let Some(object) = self.object(request.object, wanted)? else { return Ok(Fetched::Miss) };
        let record: &ObjectRecord = memory::read(self.heap, object)?;
        let mut hidden = punched_at(self.heap, record.punches, epoch)?;
        let class = self.class(request.object.dkey_order());
        let mut key = tree::get(self.heap, class, record.root, &class.of(request.dkey))?;
        if let (Some(akey), Some(dkey)) = (request.akey, key) {
            hidden = hidden.max(punched_at(self.heap, dkey_punches(self.heap, dkey)?, epoch)?);
            let class = self.class(request.object.akey_order());
            let akeys: u64 = *memory::read(self.heap, keys::akeys_place(self.heap, dkey)?)?;
            key = find_akey(self.heap, class, akeys, akey)?;
        }
        let version = match key {
            None => None,
            Some(key) => {
                let key: &KeyRecord = memory::read(self.heap, key)?;
                if key.kind() == Kind::Array {
                    return Err(Error::WrongType("the akey holds an array"));
                }
                tree::floor(self.heap, Versions, key.root, epoch.0.into())?
            }
        };
        let Some(place) = version else { return Ok(punched_or_miss(hidden)) };
        let version: &Version = memory::read(self.heap, place)?;
        Ok(if version.epoch < hidden {
            Fetched::Punched(Epoch(hidden))
        } else if version.flags & PUNCHED != 0 {
            Fetched::Punched(Epoch(version.epoch))
        } else {
            Fetched::Value(place)
        })
    }

    fn value(&self, place: u64, version: &Version) -> Result<ValueRef<'h>, Error> {
        let checksum = Checksum(version.checksum);
        let data = if version.flags & STORED != 0 {
            let position = versions::stored_position(self.heap, place)?;
            let chunks = vec![(version.length, checksum)];
            let place = (position, 0, u64::from(version.length));
            Data::Stored(BlockRef::new((self.pins, self.heap.sealed()), place, chunks))
        } else {
            let bytes = versions::inline_bytes(self.heap, place)?;
            if daos_crc::crc32c(bytes) != version.checksum {
                return Err(Error::BadChecksum { place: "value", position: place });
            }
            Data::Inline(bytes)
        };
        Ok(ValueRef { epoch: Epoch(version.epoch), length: u64::from(version.length), checksum, data })
    }

    /// Visits what is visible in `range` of an array object, or of an akey's array.
    pub fn fetch_array(
        &self,
        id: ObjectId,
        keys: Option<(&[u8], &[u8])>,
        range: Range<u64>,
        epoch: Epoch,
        scratch: &mut Scratch,
        visit: &mut dyn FnMut(Piece<'h>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        check_range(&range)?;
        let (head, hidden) = self.array(id, keys, epoch)?;
        extents::resolve(self.heap, head, range, (hidden, epoch.0), scratch)?;
        for segment in &scratch.segments {
            visit(self.piece(segment.start..segment.end, segment.extent, hidden)?)?;
        }
        Ok(())
    }

    /// The same until `visit` breaks, in windows. Extents far beyond that place cost nothing.
    pub fn fetch_array_front(
        &self,
        id: ObjectId,
        keys: Option<(&[u8], &[u8])>,
        range: Range<u64>,
        epoch: Epoch,
        scratch: &mut Scratch,
        visit: &mut dyn FnMut(Piece<'h>) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        check_range(&range)?;
        let (head, hidden) = self.array(id, keys, epoch)?;
        let mut window = range.clone();
        while !window.is_empty() {
            let end = extents::resolve_front(self.heap, head, window.clone(), (hidden, epoch.0), scratch)?;
            // The window may cut its last extent, so the next window begins with that.
            let (segments, next) = match scratch.segments.split_last() {
                Some((last, others)) if end < range.end && !others.is_empty() => (others, last.start),
                _ => (&scratch.segments[..], end),
            };
            for segment in segments {
                if visit(self.piece(segment.start..segment.end, segment.extent, hidden)?).is_break() {
                    return Ok(());
                }
            }
            window = next..end.saturating_add((end - window.start).saturating_mul(2)).min(range.end);
        }
        Ok(())
    }

    /// What the extent at this place (0: none) shows of `range`.
    #[inline]
    fn piece(&self, range: Range<u64>, extent: u64, hidden: u64) -> Result<Piece<'h>, Error> {
        if extent == 0 {
            return Ok(Piece { range, content: punched_or_miss(hidden) });
        }
        let at = Epoch(memory::read::<Extent>(self.heap, extent)?.epoch);
        let content = match extents::locate(self.heap, extent, range.clone())? {
            ExtentSource::Punched => Fetched::Punched(at),
            source => Fetched::Value(PieceData { epoch: at, data: self.data_of(source, &range) }),
        };
        Ok(Piece { range, content })
    }

    fn data_of(&self, source: ExtentSource<'h>, range: &Range<u64>) -> Data<'h> {
        match source {
            ExtentSource::Inline(bytes) => Data::Inline(bytes),
            ExtentSource::Punched => Data::Inline(&[]),
            ExtentSource::Stored { position, skip, covering, checksums: (chunk_bytes, checksums) } => {
                let chunk = u64::from(chunk_bytes);
                let mut start = covering.0;
                let chunks = checksums
                    .iter()
                    .map(|&checksum| {
                        let end = ((start / chunk + 1) * chunk).min(covering.1);
                        let length = (end - start) as u32;
                        start = end;
                        (length, Checksum(checksum))
                    })
                    .collect();
                let place = (position, skip, range.end - range.start);
                Data::Stored(BlockRef::new((self.pins, self.heap.sealed()), place, chunks))
            }
        }
    }

    /// The end of the last byte of data of an array; 0 if there is none. `None`: go on with the same search.
    pub fn array_end(
        &self,
        id: ObjectId,
        keys: Option<(&[u8], &[u8])>,
        epoch: Epoch,
        search: &mut EndSearch,
        scratch: &mut Scratch,
    ) -> Result<Option<u64>, Error> {
        let (head, hidden) = self.array(id, keys, epoch)?;
        let Some(head) = head else { return Ok(Some(0)) };
        extents::highest_end(self.heap, head, (hidden, epoch.0), search, scratch, &mut 0)
    }

    /// The head of an array, if there is one, and the epoch of the newest punch above it (0: none).
    pub fn array(
        &self,
        id: ObjectId,
        keys: Option<(&[u8], &[u8])>,
        epoch: Epoch,
    ) -> Result<(Option<&'h ArrayHead>, u64), Error> {
        let wanted = if keys.is_some() { ObjectType::Document } else { ObjectType::Array };
        let Some(object) = self.object(id, wanted)? else { return Ok((None, 0)) };
        let record: &ObjectRecord = memory::read(self.heap, object)?;
        let mut hidden = punched_at(self.heap, record.punches, epoch)?;
        let Some((dkey, akey)) = keys else {
            return Ok((self.head(Holder::Object(object))?, hidden));
        };
        let class = self.class(id.dkey_order());
        let Some(dkey) = tree::get(self.heap, class, record.root, &class.of(dkey))? else {
            return Ok((None, hidden));
        };
        hidden = hidden.max(punched_at(self.heap, dkey_punches(self.heap, dkey)?, epoch)?);
        let akeys: u64 = *memory::read(self.heap, keys::akeys_place(self.heap, dkey)?)?;
        let Some(key) = find_akey(self.heap, self.class(id.akey_order()), akeys, akey)? else {
            return Ok((None, hidden));
        };
        if memory::read::<KeyRecord>(self.heap, key)?.kind() != Kind::Array {
            return Err(Error::WrongType("the akey holds single values"));
        }
        Ok((self.head(Holder::Akey(key))?, hidden))
    }

    fn head(&self, holder: Holder) -> Result<Option<&'h ArrayHead>, Error> {
        let place: u64 = *memory::read(self.heap, holder.head_place())?;
        if place == 0 { Ok(None) } else { memory::read(self.heap, place).map(Some) }
    }

    /// The epoch of an object's newest change; 0 if there is no such object.
    pub fn newest_change(&self, id: ObjectId) -> Result<Epoch, Error> {
        let Some(object) = keys::find_object(self.heap, self.objects, id)? else { return Ok(Epoch::ZERO) };
        Ok(Epoch(memory::read::<ObjectRecord>(self.heap, object)?.newest))
    }

    /// The upper layer's metadata of an object; empty if it has none.
    pub fn metadata(&self, id: ObjectId) -> Result<&'h [u8], Error> {
        let object = keys::find_object(self.heap, self.objects, id)?.ok_or(Error::NotFound("object"))?;
        let record: &ObjectRecord = memory::read(self.heap, object)?;
        if record.metadata == 0 {
            return Ok(&[]);
        }
        memory::read_slice(self.heap, record.metadata, record.metadata_bytes)
    }
}

/// Finds an akey; where a dkey has only one, its hash is not needed.
#[inline]
fn find_akey(heap: &Heap, class: Keys, root: u64, akey: &[u8]) -> Result<Option<u64>, Error> {
    if let tree::Root::Record(record) = tree::Root::decode(root)? {
        return Ok((key_of(heap, record)? == akey).then_some(record));
    }
    tree::get(heap, class, root, &class.of(akey))
}

fn check_range(range: &Range<u64>) -> Result<(), Error> {
    if range.end > ARRAY_BYTES_MAX || range.start > range.end {
        return Err(Error::Invalid("the range reaches beyond 2^63"));
    }
    Ok(())
}

fn punched_or_miss<T>(hidden: u64) -> Fetched<T> {
    if hidden == 0 { Fetched::Miss } else { Fetched::Punched(Epoch(hidden)) }
}

/// Place of the root word of the tree of objects in a container record.
pub(crate) fn objects_place(container: u64) -> u64 {
    container + offset_of!(crate::records::ContainerRecord, objects) as u64
}
