//! Where an attribute key has records, and the least or greatest key of an object.

use std::{ffi::c_int, ops::Range, rc::Rc};

use daos::{Epoch, ReadScope};
use daos_dsr::client::End;

use crate::{
    calls::begin,
    documents::Run,
    events::Event,
    fault::{Fault, Style},
    library::new_number,
    listings::{AT_BEGINNING, AT_END, Position, WITHIN},
    memory::{self, Memory, Out, Outs, Piece},
    objects::{Access, Document, check_flags},
    world::World,
};

/// `DAOS_GET_*`.
const GREATEST: u64 = 1;
const LEAST: u64 = 1 << 1;
const OF_DKEYS: u64 = 1 << 2;
const OF_AKEYS: u64 = 1 << 3;
const OF_RECORDS: u64 = 1 << 4;

fn run_of(records: &Range<u64>) -> Run {
    Run { first: records.start, count: records.end - records.start }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_list_recx(
    object: u64,
    transaction: u64,
    dkey: *const Piece,
    akey: *const Piece,
    size: *mut u64,
    count: *mut u32,
    runs: *mut Run,
    epochs: *mut [u64; 2],
    anchor: *mut Position,
    ascends: bool,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that all of it is there until the call is done.
        let (dkey, akey, (room, count), (from, anchor)) = unsafe {
            (memory::key(dkey)?, memory::key(akey)?, memory::in_and_out(count)?, memory::in_and_out(anchor)?)
        };
        let (size, epochs) = (Out::wanted(size), Outs::at(epochs, room as usize));
        let runs = Some(Outs::at(runs, room as usize)).filter(|runs| runs.count() > 0).ok_or(Fault::INVAL)?;
        Ok(async move |world: Rc<World>| {
            let access = Access::to_read(&world, object, transaction)?;
            let document = access.object.document()?;
            let left = match from.kind {
                AT_BEGINNING => {
                    let map = async |epoch| Ok(document.record_map(epoch, &dkey, &akey).await?);
                    let mut map = access.read(ReadScope::Key(&dkey), map).await?;
                    map.iter_mut().filter(|_| ascends).for_each(|map| map.runs.reverse());
                    map
                }
                WITHIN => Some(access.object.runs.borrow_mut().remove(&from.number).ok_or(Fault::INVAL)?),
                _ => None,
            };
            size.set(left.as_ref().map_or(0, |map| map.record_bytes));
            let (mut page, mut next) = (Vec::new(), Position::new(AT_END, 0));
            if let Some(mut map) = left {
                page.extend(map.runs.drain(map.runs.len().saturating_sub(runs.count())..).rev());
                if !map.runs.is_empty() {
                    next = Position::new(WITHIN, new_number());
                    access.object.runs.borrow_mut().insert(next.number, map);
                }
            }
            runs.set(page.iter().map(|(records, _)| run_of(records)));
            epochs.set(page.iter().map(|(_, epoch)| [epoch.0, u64::MAX]));
            count.set(page.len() as u32);
            anchor.set(next);
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

/// A key of a query.
enum Key {
    Given(Vec<u8>),
    /// Where it goes, and its length.
    Sought(Memory, Out<usize>),
}

impl Key {
    /// # Safety
    ///
    /// It is null, or there with its memory until the call is done.
    unsafe fn of(piece: *mut Piece, is_sought: bool) -> Result<Self, Fault> {
        // SAFETY: the caller says so.
        unsafe {
            match piece.as_ref() {
                Some(room) if is_sought && room.capacity >= size_of::<u64>() => Ok(Self::Sought(
                    Memory::at(room.start, size_of::<u64>())?,
                    Out::wanted(&raw mut (*piece).length),
                )),
                _ if is_sought => Err(Fault::INVAL),
                _ => memory::key(piece).map(Self::Given),
            }
        }
    }

    /// The key to try after `last`: of the document, or below `dkey`.
    async fn next(
        &self,
        search: &Search<'_>,
        dkey: Option<&[u8]>,
        last: Option<&[u8]>,
    ) -> Result<Option<Vec<u8>>, Fault> {
        if let Self::Given(key) = self {
            return Ok(last.is_none().then(|| key.clone()));
        }
        let beyond = last.and_then(<[u8]>::first_chunk).copied().map(u64::from_le_bytes);
        let found = search.document.outermost(search.epoch, dkey, search.end, beyond).await?;
        Ok(found.map(|key| key.to_le_bytes().to_vec()))
    }

    fn give(&self, key: &[u8]) {
        if let Self::Sought(memory, length) = self {
            memory.write(key);
            length.set(key.len());
        }
    }
}

struct Search<'a> {
    document: &'a Document,
    epoch: Epoch,
    end: End,
}

impl Search<'_> {
    /// The outermost keys. If records are wanted, keys that have some come before all that have none.
    async fn run(
        &self,
        dkeys: &Key,
        akeys: &Key,
        wants_records: bool,
    ) -> Result<Option<(Vec<u8>, Vec<u8>, Run)>, Fault> {
        let (mut first, mut last_dkey) = (None, None);
        while let Some(dkey) = dkeys.next(self, None, last_dkey.as_deref()).await? {
            let mut last_akey = None;
            while let Some(akey) = akeys.next(self, Some(&dkey), last_akey.as_deref()).await? {
                if !wants_records {
                    return Ok(Some((dkey, akey, Run::default())));
                }
                let runs = self
                    .document
                    .record_map(self.epoch, &dkey, &akey)
                    .await?
                    .map(|map| map.runs)
                    .unwrap_or_default();
                if let Some((records, _)) = if self.end == End::Least { runs.first() } else { runs.last() } {
                    return Ok(Some((dkey, akey, run_of(records))));
                }
                first.get_or_insert_with(|| (dkey.clone(), akey.clone(), Run::default()));
                last_akey = Some(akey);
            }
            last_dkey = Some(dkey);
        }
        Ok(first)
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_query_key(
    object: u64,
    transaction: u64,
    flags: u64,
    dkey: *mut Piece,
    akey: *mut Piece,
    run: *mut Run,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        check_flags(flags, GREATEST | LEAST | OF_DKEYS | OF_AKEYS | OF_RECORDS)?;
        let end = match flags & (GREATEST | LEAST) {
            _ if flags & (OF_DKEYS | OF_AKEYS | OF_RECORDS) == 0 => return Err(Fault::INVAL),
            GREATEST => End::Greatest,
            LEAST => End::Least,
            _ => return Err(Fault::INVAL),
        };
        // SAFETY: C says that they are there until the call is done.
        let (dkeys, akeys) = unsafe {
            let akeys = match flags & (OF_AKEYS | OF_RECORDS) {
                0 => Key::Given(Vec::new()),
                _ => Key::of(akey, flags & OF_AKEYS != 0)?,
            };
            (Key::of(dkey, flags & OF_DKEYS != 0)?, akeys)
        };
        let run = (flags & OF_RECORDS != 0).then(|| Out::needed(run)).transpose()?;
        Ok(async move |world: Rc<World>| {
            let access = Access::to_read(&world, object, transaction)?;
            let document = access.object.document()?;
            let scope = if let Key::Given(dkey) = &dkeys { ReadScope::Key(dkey) } else { ReadScope::Object };
            let search =
                async |epoch| Search { document, epoch, end }.run(&dkeys, &akeys, run.is_some()).await;
            let (dkey, akey, found) = access.read(scope, search).await?.ok_or(Fault::NONEXIST)?;
            dkeys.give(&dkey);
            akeys.give(&akey);
            run.iter().for_each(|run| run.set(found));
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}
