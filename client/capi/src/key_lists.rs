//! Listings of keys, and their anchors.
//!
//! # Invariants
//!
//! * An anchor says by itself where to go on, in any process. Only one behind a long key needs the handle that gave it.
//! * A call that fails leaves its anchor as it was.

use std::{ffi::c_int, rc::Rc};

use daos::{Anchor, Epoch, Page, ReadScope};
use daos_dsr::client::KeysOf;

use crate::{
    calls::{begin, wait},
    documents::{has_dkey, have_akeys},
    events::Event,
    fault::{Fault, Style},
    library::new_number,
    listings::{AT_BEGINNING, AT_END, Position, WITHIN},
    memory::{self, Out, Outs, Piece, Pieces, Room},
    objects::{Access, Object},
    world::World,
};

/// `daos_key_desc_t`.
#[repr(C)]
struct KeyLength {
    bytes: u64,
    unused: u32,
}

/// Where a listing goes on.
#[derive(Clone, Default)]
struct Cursor {
    shard: u32,
    /// It ends with this shard.
    is_split: bool,
    /// `place` is a key, which comes first if it is there. Otherwise it is the target's anchor.
    is_at_key: bool,
    place: Vec<u8>,
}

impl Cursor {
    /// `None` at the end.
    fn of(object: &Object, position: &Position) -> Result<Option<Self>, Fault> {
        let bytes = match (position.kind, position.number) {
            (AT_BEGINNING, _) => return Ok(Some(Self::default())),
            (AT_END, _) => return Ok(None),
            (WITHIN, 0) => position.held()?.to_vec(),
            (WITHIN, number) => object.places.borrow().get(&number).cloned().ok_or(Fault::INVAL)?,
            _ => return Err(Fault::INVAL),
        };
        let (&[flags, a, b, c, d], place) = bytes.split_first_chunk().ok_or(Fault::INVAL)?;
        let (shard, place) = (u32::from_le_bytes([a, b, c, d]), place.to_vec());
        Ok(Some(Self { shard, is_split: flags & 1 != 0, is_at_key: flags & 2 != 0, place }))
    }

    fn to_position(&self, object: &Object) -> Position {
        let flags = u8::from(self.is_split) | u8::from(self.is_at_key) << 1;
        let bytes = [&[flags], &self.shard.to_le_bytes()[..], &self.place].concat();
        Position::holding(&bytes).unwrap_or_else(|| {
            let number = new_number();
            object.places.borrow_mut().insert(number, bytes);
            Position::new(WITHIN, number)
        })
    }

    fn at(&self, anchor: &Anchor) -> Self {
        Self { is_at_key: false, place: anchor.to_bytes().to_vec(), ..*self }
    }

    /// The next keys of the object, or of its `dkey`, and where to go on. There are none only at the end.
    async fn page(
        mut self,
        (object, dkey): (&Object, Option<&[u8]>),
        epoch: Epoch,
        keys_max: u32,
    ) -> Result<(Vec<Vec<u8>>, Option<Self>), Fault> {
        if self.is_at_key {
            let (document, next) = (object.document()?, self.at(&KeysOf::anchor_after(&self.place)));
            let is_there = match dkey {
                Some(dkey) => have_akeys(document, epoch, dkey, &[&self.place]).await?[0],
                None => has_dkey(document, epoch, &self.place).await?,
            };
            if is_there {
                return Ok((vec![self.place], Some(next)));
            }
            self = next;
        }
        loop {
            let (anchor, mut last_shard) = (Anchor::from_bytes(&self.place), self.shard);
            let Page { items, next } = match (object.kv(), dkey) {
                (Ok(kv), None) => kv.list(epoch, &anchor, keys_max).await?,
                _ => {
                    let document = object.document()?;
                    if dkey.is_none() && !self.is_split {
                        last_shard = document.shards_and_place_of(b"").await?.0 - 1;
                    }
                    document
                        .list_shard(
                            epoch,
                            dkey.map_or(KeysOf::Shard(self.shard), KeysOf::Dkey),
                            &anchor,
                            keys_max,
                        )
                        .await?
                }
            };
            let next_shard =
                (self.shard < last_shard).then(|| Self { shard: self.shard + 1, ..Self::default() });
            match next.map(|next| self.at(&next)).or(next_shard) {
                Some(next) if items.is_empty() => self = next,
                next => return Ok((items, next)),
            }
        }
    }
}

/// Where the keys of a page go.
struct Destination {
    lengths: Outs<KeyLength>,
    room: Room,
    count: Out<u32>,
}

/// Returns where to go on.
async fn list(
    access: &Access,
    dkey: Option<&[u8]>,
    from: Cursor,
    to: &Destination,
) -> Result<Option<Cursor>, Fault> {
    let fitting = |keys: &[Vec<u8>]| {
        let ends = keys.iter().scan(0, |end, key| {
            *end += key.len() as u64;
            Some(*end)
        });
        ends.take_while(|end| *end <= to.room.memory.length()).count()
    };
    let page = async |epoch| {
        let mut keys_max = to.lengths.count();
        loop {
            let (keys, next) = from.clone().page((&access.object, dkey), epoch, keys_max as u32).await?;
            keys_max = fitting(&keys);
            if keys_max == keys.len() || keys_max == 0 {
                return Ok((keys, next));
            }
        }
    };
    let (keys, next) = access.read(dkey.map_or(ReadScope::Object, ReadScope::Key), page).await?;
    to.lengths.set(keys.iter().map(|key| KeyLength { bytes: key.len() as u64, unused: 0 }));
    if fitting(&keys) < keys.len() {
        return Err(Fault::KEY2BIG);
    }
    let bytes = keys.concat();
    to.room.memory.write(&bytes);
    to.room.filled(bytes.len());
    to.count.set(keys.len() as u32);
    Ok(next)
}

/// Lists the keys of an object, or those below `dkey` if there is one.
///
/// # Safety
///
/// All is null, or there until the call is done.
unsafe fn call(
    (object, transaction, dkey): (u64, u64, Option<*const Piece>),
    (count, lengths, memory): (*mut u32, *mut KeyLength, *mut Pieces),
    anchor: *mut Position,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: the caller says so.
        let (dkey, (room, count), (from, anchor)) = unsafe {
            (
                dkey.map(|dkey| memory::key(dkey)).transpose()?,
                memory::in_and_out(count)?,
                memory::in_and_out(anchor)?,
            )
        };
        let to = Destination {
            lengths: Outs::at(lengths, room as usize),
            // SAFETY: the caller says so.
            room: unsafe { Room::of(memory) }?,
            count,
        };
        if to.lengths.count() == 0 {
            return Err(Fault::INVAL);
        }
        Ok(async move |world: Rc<World>| {
            let access = Access::to_read(&world, object, transaction)?;
            let Some(cursor) = Cursor::of(&access.object, &from)? else {
                to.count.set(0);
                return Ok(());
            };
            let next = list(&access, dkey.as_deref(), cursor, &to).await?;
            access.object.places.borrow_mut().remove(&from.number);
            anchor.set(next.map_or(Position::new(AT_END, 0), |next| next.to_position(&access.object)));
            Ok(())
        })
    };
    // SAFETY: the caller says so.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_list_dkey(
    object: u64,
    transaction: u64,
    count: *mut u32,
    lengths: *mut KeyLength,
    memory: *mut Pieces,
    anchor: *mut Position,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says that all of it is there until the call is done.
    unsafe { call((object, transaction, None), (count, lengths, memory), anchor, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_kv_list(
    kv: u64,
    transaction: u64,
    count: *mut u32,
    lengths: *mut KeyLength,
    memory: *mut Pieces,
    anchor: *mut Position,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says that all of it is there until the call is done.
    unsafe { call((kv, transaction, None), (count, lengths, memory), anchor, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_list_akey(
    object: u64,
    transaction: u64,
    dkey: *const Piece,
    count: *mut u32,
    lengths: *mut KeyLength,
    memory: *mut Pieces,
    anchor: *mut Position,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says that all of it is there until the call is done.
    unsafe { call((object, transaction, Some(dkey)), (count, lengths, memory), anchor, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_key2anchor(
    object: u64,
    transaction: u64,
    dkey: *const Piece,
    akey: *const Piece,
    anchor: *mut Position,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that they are there.
        let (dkey, akey) =
            unsafe { (memory::key(dkey)?, (!akey.is_null()).then(|| memory::key(akey)).transpose()?) };
        let anchor = Out::needed(anchor)?;
        Ok(async move |world: Rc<World>| {
            let object = Access::to_read(&world, object, transaction)?.object;
            let (_, shard) = object.document()?.shards_and_place_of(&dkey).await?;
            let cursor = Cursor { shard, is_split: false, is_at_key: true, place: akey.unwrap_or(dkey) };
            anchor.set(cursor.to_position(&object));
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

/// The beginning of each shard of a document.
async fn beginnings(world: &World, object: u64) -> Result<Vec<Position>, Fault> {
    let object = world.get::<Object>(object)?;
    let (shards, _) = object.document()?.shards_and_place_of(b"").await?;
    Ok((0..shards)
        .map(|shard| Cursor { shard, is_split: true, ..Cursor::default() }.to_position(&object))
        .collect())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_anchor_split(object: u64, count: *mut u32, anchors: *mut Position) -> c_int {
    wait(Style::Daos, || {
        // SAFETY: C says that it is there.
        let (asked, count) = unsafe { memory::in_and_out(count) }?;
        let anchors = Outs::at(anchors, asked as usize);
        Ok(async move |world: Rc<World>| {
            let all = beginnings(&world, object).await?;
            if asked != 0 && asked as usize != all.len() {
                return Err(Fault::INVAL);
            }
            count.set(all.len() as u32);
            anchors.set(all);
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_anchor_set(object: u64, index: u32, anchor: *mut Position) -> c_int {
    wait(Style::Daos, || {
        let anchor = Out::needed(anchor)?;
        Ok(async move |world: Rc<World>| {
            anchor.set(*beginnings(&world, object).await?.get(index as usize).ok_or(Fault::INVAL)?);
            Ok(())
        })
    })
}
