//! Fetches.
//!
//! # Invariant
//!
//! * Records are given only with the size that was read in the same round. Memory for missing ones is left alone.

use std::{ffi::c_int, rc::Rc};

use daos::{Epoch, Found, ReadScope, Wanted};

use super::{Descriptor, Item, Kind, Run, has_dkey};
use crate::{
    calls::begin,
    events::Event,
    fault::{Fault, Style},
    memory::{self, Out, Outs, Piece, Pieces, Room},
    objects::{Access, Document, check_flags, condition},
    world::World,
};

/// `DAOS_IOMF_DETAIL`.
const WITH_RUNS: u32 = 1;

/// `daos_iom_t`.
#[repr(C)]
#[derive(Clone, Copy)]
struct Map {
    kind: u32,
    capacity: u32,
    count: u32,
    flags: u32,
    size: u64,
    lowest: Run,
    highest: Run,
    runs: *mut Run,
}

// SAFETY: the caller leaves the memory for its runs to one call until that is done.
unsafe impl Send for Map {}

/// An attribute key that is fetched.
struct Asked {
    item: Item,
    /// `None`: only the size is wanted.
    room: Option<Room>,
    map: Option<(Map, Out<Map>)>,
}

/// What it holds.
struct Answer {
    /// Of the value, or of a record; `None` if the key holds nothing of that kind.
    size: Option<u64>,
    /// The value, or each run.
    found: Vec<Found>,
}

impl Asked {
    fn has_room_for(&self, size: u64) -> bool {
        self.room.as_ref().is_some_and(|room| self.item.bytes(size) <= room.memory.length())
    }

    /// What to read if its records have `record_bytes`; 0 if that is not known.
    fn wanted(&self, record_bytes: u64) -> Vec<Wanted<'_>> {
        let akey = &self.item.akey[..];
        let runs = self.item.runs.iter().filter(|_| record_bytes > 0 && self.has_room_for(record_bytes));
        let records =
            runs.map(|run| Wanted::Records { akey, record_bytes, first: run.first, count: run.count });
        match self.item.kind {
            Kind::Single => vec![Wanted::Value(akey)],
            Kind::Array => [Wanted::RecordSize(akey)].into_iter().chain(records).collect(),
            Kind::Any => vec![Wanted::RecordSize(akey), Wanted::Value(akey)],
        }
    }

    fn answer(&self, mut found: Vec<Found>) -> Answer {
        let value = |found: &Found| found.data.first().map(|whole| whole.end as u64);
        match self.item.kind {
            Kind::Single => Answer { size: value(&found[0]), found },
            Kind::Array => Answer { size: found.remove(0).record_size(), found },
            Kind::Any => Answer { size: found[0].record_size().or(value(&found[1])), found: Vec::new() },
        }
    }

    /// Hands an answer to the caller.
    fn give(&self, Answer { size, found }: Answer) -> Result<(), Fault> {
        let Some(room) = self.room.as_ref().filter(|_| self.item.kind != Kind::Any) else {
            self.item.size_out.set(size.unwrap_or(0));
            return self.give_map(size.unwrap_or(0), Vec::new());
        };
        if let Some(size) = size.filter(|size| !self.has_room_for(*size)) {
            self.item.size_out.set(size);
            return Err(Fault::REC2BIG);
        }
        let (mut data, mut runs, mut start) = (Vec::new(), Vec::new(), 0);
        let firsts = self.item.runs.iter().map(|run| run.first).chain([0]);
        for (found, first) in found.iter().zip(firsts) {
            let Some(size) = size.filter(|size| *size > 0) else { break };
            for bytes in &found.data {
                data.push((start + bytes.start, &found.bytes[bytes.clone()]));
                runs.push(Run { first: first + bytes.start as u64 / size, count: bytes.len() as u64 / size });
            }
            start += found.bytes.len();
        }
        let size = size.filter(|_| !data.is_empty()).unwrap_or(0);
        self.item.size_out.set(size);
        room.filled(data.last().map_or(0, |(offset, bytes)| offset + bytes.len()));
        room.memory.write_runs(data);
        self.give_map(size, runs)
    }

    fn give_map(&self, size: u64, mut runs: Vec<Run>) -> Result<(), Fault> {
        let Some((map, out)) = &self.map else { return Ok(()) };
        runs.sort_by_key(|run| run.first);
        let [lowest, highest] = [runs.first(), runs.last()].map(|run| run.copied().unwrap_or_default());
        let mut map =
            Map { kind: self.item.kind as u32, count: runs.len() as u32, size, lowest, highest, ..*map };
        if map.flags & WITH_RUNS != 0 {
            if map.runs.is_null() && !runs.is_empty() {
                (map.runs, map.capacity) =
                    (memory::allocated(&vec![0; size_of_val(&runs[..])])?.cast(), map.count);
            }
            Outs::at(map.runs, map.capacity as usize).set(runs);
        }
        out.set(map);
        Ok(())
    }
}

/// Reads all keys, again for as long as records have another size than was assumed.
async fn read(document: &Document, epoch: Epoch, dkey: &[u8], asked: &[Asked]) -> Result<Vec<Answer>, Fault> {
    let mut sizes: Vec<u64> = asked.iter().map(|asked| asked.item.size).collect();
    loop {
        let wanted: Vec<_> = asked.iter().zip(&sizes).map(|(asked, size)| asked.wanted(*size)).collect();
        let mut found = document.read(epoch, dkey, &wanted.concat()).await?.into_iter();
        let answer =
            |(asked, wanted): (&Asked, &Vec<_>)| asked.answer(found.by_ref().take(wanted.len()).collect());
        let (answers, mut is_right): (Vec<_>, _) = (asked.iter().zip(&wanted).map(answer).collect(), true);
        for ((asked, answer), assumed) in asked.iter().zip(&answers).zip(&mut sizes) {
            if let (Kind::Array, Some(size), Some(_)) = (asked.item.kind, answer.size, &asked.room) {
                is_right &= std::mem::replace(assumed, size) == size;
            }
        }
        if is_right {
            return Ok(answers);
        }
    }
}

async fn fetch(access: Access, flags: u64, dkey: &[u8], asked: &[Asked]) -> Result<(), Fault> {
    let document = access.object.document()?;
    let look = async |epoch| {
        let answers = read(document, epoch, dkey, asked).await?;
        if flags & condition::DKEY_FETCH == 0 || answers.iter().any(|answer| answer.size.is_some()) {
            return Ok(Some(answers));
        }
        // The key may have come since the first look.
        match has_dkey(document, epoch, dkey).await? {
            true => Box::pin(read(document, epoch, dkey, asked)).await.map(Some),
            false => Ok(None),
        }
    };
    let answers = access.read(ReadScope::Key(dkey), look).await?.ok_or(Fault::NONEXIST)?;
    if asked.iter().zip(&answers).any(|(asked, answer)| asked.item.flags != 0 && answer.size.is_none()) {
        return Err(Fault::NONEXIST);
    }
    // All sizes are told, even if one buffer is too short.
    let given: Vec<_> = asked.iter().zip(answers).map(|(asked, answer)| asked.give(answer)).collect();
    given.into_iter().collect()
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_fetch(
    object: u64,
    transaction: u64,
    flags: u64,
    dkey: *const Piece,
    count: u32,
    descriptors: *mut Descriptor,
    lists: *mut Pieces,
    maps: *mut Map,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        check_flags(flags, condition::DKEY_FETCH | condition::AKEY_FETCH | condition::PER_AKEY)?;
        // SAFETY: C says that all of it is there until the call is done.
        let (dkey, items) =
            unsafe { (memory::key(dkey)?, Item::all(descriptors, count, flags, condition::AKEY_FETCH)?) };
        // SAFETY: the same. Lists and maps are null, or there is one for each descriptor.
        let ask = |(index, item)| unsafe {
            let room = (!lists.is_null()).then(|| Room::of(lists.add(index))).transpose()?;
            let map = (!maps.is_null()).then(|| memory::in_and_out(maps.add(index))).transpose()?;
            Ok(Asked { item, room: room.filter(|room| room.memory.length() > 0), map })
        };
        let asked = items.into_iter().enumerate().map(ask).collect::<Result<Vec<_>, Fault>>()?;
        Ok(async move |world: Rc<World>| {
            fetch(Access::to_read(&world, object, transaction)?, flags, &dkey, &asked).await
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}
