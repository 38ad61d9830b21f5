//! Arrays of records. Record `n` begins at byte `n` times the size of a record.

use std::{cell::Cell, ffi::c_int, rc::Rc};

use daos::{ArrayShape, DsrError, Epoch, ExtentKind, IoBuffer, ObjectId, ReadScope, ShortId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    calls::{begin, wait},
    containers::Container,
    events::Event,
    fault::{Fault, Style},
    global::{Parcel, unpack},
    memory::{self, Memory, Out, Piece, Pieces},
    objects::{self, Access, Array, Object, allows_changes},
    transactions::{Transaction, begin_change},
    transfers::{Range, Transfer},
    world::World,
};

/// `DAOS_OT_ARRAY`, whose shape is stored; `DAOS_OT_ARRAY_ATTR`; `DAOS_OT_ARRAY_BYTE`.
const WITH_SHAPE: u8 = 11;
const WITHOUT_SHAPE: u8 = 12;
const OF_BYTES: u8 = 13;

/// `daos_array_iod_t`.
#[repr(C)]
struct Descriptor {
    count: u64,
    ranges: *const Range,
    short: u64,
    read: u64,
}

/// What other processes need to open the same array.
#[derive(Serialize, Deserialize)]
struct Global {
    container: Uuid,
    array: ObjectId,
    record_bytes: u64,
    chunk_records: u64,
    is_writable: bool,
    /// The opposite of [`Object::zeroes_beyond_end`].
    #[serde(default)]
    is_stored: bool,
}

fn shape_of(record_bytes: u64, chunk_records: u64) -> Result<ArrayShape, Fault> {
    (record_bytes > 0 && chunk_records > 0)
        .then_some(ArrayShape { record_bytes, chunk_records })
        .ok_or(Fault::INVAL)
}

/// A copy of the ranges of a descriptor, in records.
///
/// # Safety
///
/// It is null, or there with its ranges.
unsafe fn ranges_of(descriptor: *const Descriptor) -> Result<Vec<Range>, Fault> {
    // SAFETY: the caller says so. Its results may not be set yet, so they are not read.
    unsafe {
        Out::needed(descriptor.cast_mut())?;
        memory::array((*descriptor).ranges, (*descriptor).count as usize)
    }
}

fn in_bytes(records: &[Range], shape: ArrayShape) -> Result<Vec<Range>, Fault> {
    let scaled = |range: &Range| {
        let end = range.offset.checked_add(range.length)?.checked_mul(shape.record_bytes)?;
        let length = range.length * shape.record_bytes;
        (end <= 1 << 63).then_some(Range { offset: end - length, length })
    };
    records.iter().filter(|range| range.length > 0).map(|range| scaled(range).ok_or(Fault::INVAL)).collect()
}

/// Where the shape of an array comes from.
enum Source {
    /// It is stored now.
    New(ArrayShape),
    /// It was stored, and the caller is told.
    Stored(Out<u64>, Out<u64>),
    /// The caller knows it.
    Given(ArrayShape),
}

async fn shape_from(source: Source, access: &Access) -> Result<ArrayShape, Fault> {
    let array = Array::open(access.object.container.open.objects(), access.object.id)?;
    match source {
        Source::Given(shape) => Ok(shape),
        Source::Stored(record_bytes, chunk_records) => {
            let stored = access.read(ReadScope::Shape, async |epoch| Ok(array.shape(epoch).await?)).await?;
            let shape = stored.ok_or(Fault::NONEXIST)?;
            record_bytes.set(shape.record_bytes);
            chunk_records.set(shape.chunk_records);
            Ok(shape)
        }
        Source::New(shape) => {
            let create = async |transaction: &Transaction| match transaction
                .read(array.id(), ReadScope::Shape, array.shape(Epoch::MAX))
                .await?
            {
                Some(_) => Ok(Err(Fault::EXIST)),
                None => transaction.set_shape(array.id(), Some(shape)).map(Ok),
            };
            access.transact(create).await.map(|()| shape)
        }
    }
}

/// # Safety
///
/// As for [`begin`].
unsafe fn open(
    (container, id, transaction, mode): (u64, ShortId, u64, u32),
    source: Result<Source, Fault>,
    handle: *mut u64,
    event: *mut Event,
) -> c_int {
    let changed = if matches!(source, Ok(Source::Stored(..) | Source::Given(_))) { 0 } else { transaction };
    let prepare = || {
        let (source, handle, is_writable) = (source?, Out::needed(handle)?, allows_changes(mode)?);
        match (&source, id.type_number()) {
            (Source::New(_) | Source::Stored(..), WITH_SHAPE..=OF_BYTES)
            | (Source::Given(_), WITHOUT_SHAPE) => {}
            (Source::Given(ArrayShape { record_bytes: 1, .. }), OF_BYTES) => {}
            _ => return Err(Fault::INVAL),
        }
        Ok(async move |world: Rc<World>| {
            let object = Rc::new(Object::open(&world, container, id, is_writable).await?);
            let access = Access::new(&world, object.clone(), transaction, matches!(source, Source::New(_)))?;
            object.zeroes_beyond_end.set(matches!(source, Source::Given(_)));
            object.shape.set(Some(shape_from(source, &access).await?));
            drop(access);
            handle.set(world.keep(container, Rc::into_inner(object).expect("nobody else knows it"))?);
            Ok(())
        })
    };
    // SAFETY: the caller says so.
    unsafe { begin_change(changed, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_array_create(
    container: u64,
    id: ShortId,
    transaction: u64,
    record_bytes: u64,
    chunk_records: u64,
    handle: *mut u64,
    event: *mut Event,
) -> c_int {
    let source = shape_of(record_bytes, chunk_records).map(Source::New);
    // SAFETY: the event is the caller's.
    unsafe { open((container, id, transaction, 0), source, handle, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_array_open(
    container: u64,
    id: ShortId,
    transaction: u64,
    mode: u32,
    record_bytes: *mut u64,
    chunk_records: *mut u64,
    handle: *mut u64,
    event: *mut Event,
) -> c_int {
    let source = Source::Stored(Out::wanted(record_bytes), Out::wanted(chunk_records));
    // SAFETY: the event is the caller's.
    unsafe { open((container, id, transaction, mode), Ok(source), handle, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_array_open_with_attr(
    container: u64,
    id: ShortId,
    transaction: u64,
    mode: u32,
    record_bytes: u64,
    chunk_records: u64,
    handle: *mut u64,
    event: *mut Event,
) -> c_int {
    let source = shape_of(record_bytes, chunk_records).map(Source::Given);
    // SAFETY: the event is the caller's.
    unsafe { open((container, id, transaction, mode), source, handle, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_array_close(array: u64, event: *mut Event) -> c_int {
    // SAFETY: the event is the caller's.
    unsafe { objects::daos_obj_close(array, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_array_local2global(array: u64, global: *mut Piece) -> c_int {
    wait(Style::Daos, || {
        // SAFETY: it is there while this lasts.
        let parcel = unsafe { Parcel::at(global) }?;
        Ok(async move |world: Rc<World>| {
            let object = world.get::<Object>(array)?;
            let ArrayShape { record_bytes, chunk_records } = object.array()?.1;
            let (container, is_writable) = (object.container.open.handle().container(), object.is_writable);
            let is_stored = !object.zeroes_beyond_end.get();
            parcel.fill(&Global {
                container,
                array: object.id,
                record_bytes,
                chunk_records,
                is_writable,
                is_stored,
            })
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_array_global2local(
    number: u64,
    global: Piece,
    mode: u32,
    handle: *mut u64,
) -> c_int {
    wait(Style::Daos, || {
        // SAFETY: it is there while this lasts.
        let global: Global = unsafe { unpack(global) }?;
        let (shape, handle) = (shape_of(global.record_bytes, global.chunk_records)?, Out::needed(handle)?);
        let is_writable = if mode == 0 { global.is_writable } else { allows_changes(mode)? };
        Ok(async move |world: Rc<World>| {
            let container = world.get::<Container>(number)?;
            if container.open.handle().container() != global.container {
                return Err(Fault::INVAL);
            }
            let object = Object::new(container, global.array, is_writable)?;
            object.shape.set(Some(shape));
            object.zeroes_beyond_end.set(!global.is_stored);
            handle.set(world.keep(number, object)?);
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_array_get_attr(
    array: u64,
    chunk_records: *mut u64,
    record_bytes: *mut u64,
) -> c_int {
    wait(Style::Daos, || {
        let (chunk_records, record_bytes) = (Out::needed(chunk_records)?, Out::needed(record_bytes)?);
        Ok(async move |world: Rc<World>| {
            let shape = world.get::<Object>(array)?.array()?.1;
            chunk_records.set(shape.chunk_records);
            record_bytes.set(shape.record_bytes);
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
extern "C" fn daos_array_update_chunk_size(array: u64, chunk_records: u64) -> c_int {
    wait(Style::Daos, || {
        Ok(async move |world: Rc<World>| {
            let object = world.get::<Object>(array)?;
            object.shape.set(Some(shape_of(object.array()?.1.record_bytes, chunk_records)?));
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_array_write(
    array: u64,
    transaction: u64,
    descriptor: *const Descriptor,
    memory: *const Pieces,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that all of it is there until the call is done.
        let (records, memory) = unsafe { (ranges_of(descriptor)?, Memory::of(memory)?) };
        Ok(async move |world: Rc<World>| {
            let access = Access::to_change(&world, array, transaction)?;
            let (array, shape) = access.object.array()?;
            let write = async |offset, data: IoBuffer| {
                Ok(match access.transaction() {
                    Some(transaction) => {
                        Box::pin(transaction.write(array.id(), offset, data.as_slice())).await
                    }
                    None => array.write(Epoch::MAX, offset, data).await.1,
                }?)
            };
            Transfer::divided(&in_bytes(&records, shape)?, memory)?.write(write).await
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin_change(transaction, event, prepare) }
}

/// Fills memory from ranges of bytes, and returns how many of their records lie beyond the end of the array.
async fn read(access: &Access, ranges: &[Range], memory: Memory) -> Result<u64, Fault> {
    let (array, shape) = access.object.array()?;
    let end = ranges.iter().map(|range| range.offset + range.length).max().unwrap_or(0);
    let (transfer, reached) = (Transfer::divided(ranges, memory)?, Cell::new(0));
    // As in DAOS, only arrays of bytes read as zeros where nothing was written.
    let fills_holes = ShortId::type_number_of(array.id()) == OF_BYTES;
    let read_all = async |epoch| {
        let one = async |range: Range, memory: &Memory| {
            let (room, found) =
                array.read(epoch, range.offset, IoBuffer::for_overwrite(range.length as usize)).await;
            let mut data = found?.extents;
            data.retain(|extent| extent.kind == ExtentKind::Data);
            reached.update(|end| end.max(data.last().map_or(0, |last| last.range.end)));
            let is_full = data.last().is_some_and(|last| last.range.end == range.offset + range.length);
            let within = |offset: u64| (offset - range.offset) as usize;
            let runs = data.iter().map(|extent| within(extent.range.start)..within(extent.range.end));
            match fills_holes {
                true if access.object.zeroes_beyond_end.get() || is_full => memory.write(room.as_slice()),
                true => {
                    let size = Box::pin(array.size(epoch)).await?;
                    memory.write(
                        &room.as_slice()[..within(size.clamp(range.offset, range.offset + range.length))],
                    );
                }
                false => memory.write_runs(runs.map(|run| (run.start, &room.as_slice()[run]))),
            }
            Ok(room.len())
        };
        transfer.run(one).await
    };
    let start = ranges.iter().map(|range| range.offset).min().unwrap_or(0);
    access.read(ReadScope::Bytes(start..end), read_all).await?;
    if reached.get() == end {
        return Ok(0);
    }
    let size = records_of(access).await?;
    let records =
        ranges.iter().map(|range| [range.offset, range.length].map(|bytes| bytes / shape.record_bytes));
    Ok(records.map(|[first, count]| (first + count).saturating_sub(size).min(count)).sum())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_array_read(
    array: u64,
    transaction: u64,
    descriptor: *mut Descriptor,
    memory: *const Pieces,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that all of it is there until the call is done.
        let (records, memory, short, whole) = unsafe {
            let (records, memory) = (ranges_of(descriptor)?, Memory::of(memory)?);
            (
                records,
                memory,
                Out::wanted(&raw mut (*descriptor).short),
                Out::wanted(&raw mut (*descriptor).read),
            )
        };
        Ok(async move |world: Rc<World>| {
            let access = Access::to_read(&world, array, transaction)?;
            let beyond = read(&access, &in_bytes(&records, access.object.array()?.1)?, memory).await?;
            short.set(beyond);
            whole.set(records.iter().map(|range| range.length).sum::<u64>() - beyond);
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_array_punch(
    array: u64,
    transaction: u64,
    descriptor: *const Descriptor,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that it is there.
        let records = unsafe { ranges_of(descriptor) }?;
        Ok(async move |world: Rc<World>| {
            let access = Access::to_change(&world, array, transaction)?;
            let (array, shape) = access.object.array()?;
            for Range { offset, length } in in_bytes(&records, shape)? {
                match access.transaction() {
                    Some(transaction) => transaction.punch_range(array.id(), offset..offset + length)?,
                    None => array.punch_range(Epoch::MAX, offset, offset + length).await?,
                }
            }
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin_change(transaction, event, prepare) }
}

async fn records_of(access: &Access) -> Result<u64, Fault> {
    let (array, shape) = access.object.array()?;
    access
        .read(ReadScope::Object, async |epoch| Ok(array.size(epoch).await?.div_ceil(shape.record_bytes)))
        .await
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_array_get_size(
    array: u64,
    transaction: u64,
    size: *mut u64,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        let size = Out::needed(size)?;
        Ok(async move |world: Rc<World>| {
            size.set(records_of(&Access::to_read(&world, array, transaction)?).await?);
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_array_stat(
    array: u64,
    transaction: u64,
    answer: *mut [u64; 2],
    event: *mut Event,
) -> c_int {
    let prepare = || {
        let answer = Out::needed(answer)?;
        Ok(async move |world: Rc<World>| {
            let access = Access::to_read(&world, array, transaction)?;
            // The size comes second, so it has all changes of that epoch.
            let epoch = access.newest_change().await?;
            answer.set([records_of(&access).await?, epoch]);
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_array_set_size(
    array: u64,
    transaction: u64,
    records: u64,
    event: *mut Event,
) -> c_int {
    let resize = async move |world: Rc<World>| {
        let access = Access::to_change(&world, array, transaction)?;
        let (array, shape) = access.object.array()?;
        let size =
            in_bytes(&[Range { offset: 0, length: records }], shape)?.first().map_or(0, |all| all.length);
        access.transact(async |transaction| transaction.set_size(array.id(), size).await.map(Ok)).await
    };
    // SAFETY: the event is the caller's.
    unsafe { begin_change(transaction, event, || Ok(resize)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_array_destroy(array: u64, transaction: u64, event: *mut Event) -> c_int {
    let destroy = async move |world: Rc<World>| {
        let access = Access::to_change(&world, array, transaction)?;
        let id = access.object.array()?.0.id();
        // The bytes go first: a new array of this ID must not find them.
        access.punch().await?;
        access.transact(async |transaction| Ok::<_, DsrError>(Ok(transaction.set_shape(id, None)?))).await
    };
    // SAFETY: the event is the caller's.
    unsafe { begin_change(transaction, event, || Ok(destroy)) }
}
